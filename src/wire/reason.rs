//! Formats and parses the refusal texts that programs act on.
//!
//! A refusal is sent as a sentence, which the receiver parses to choose retries, exit statuses and
//! advice. These texts are therefore part of the protocol. [`readable`] rewords them for display.
//!
//! A sentence must match a whole template. Names, addresses and paths appear only in the template's
//! fields, so user input cannot change which reason is recognized.
//!
//! Three types format their own texts: `rsm::Caller`, `paxos::members::Impossible` and
//! `node::Unchanged`. Tests check that these parse as the right reason.

mod wording;

use std::fmt::Display;

pub(crate) use wording::readable;

/// The categories of refusals. If members refuse for different reasons, the first category wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// The client lacks a permission.
    Permission,
    /// Only the caller uses TLS.
    Plaintext,
    /// The certificate of one end is missing or not accepted.
    Certificate,
    /// The node belongs to another cluster.
    Cluster,
    /// The node does not accept this connection, but may accept another one.
    Connection,
    /// The leader does not allow this reconfiguration.
    Reconfiguration,
}

/// Defines [`Reason`] from the text of each variant, grouped by [`Kind`].
macro_rules! reasons {
    ($($kind:ident { $($name:ident = $text:literal,)* })*) => {
        /// The reason for a refusal.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Reason { $($($name,)*)* }

        /// The reasons in the order of their variants, which is also the order of matching.
        const REASONS: &[(Reason, Kind, &str)] = &[$($((Reason::$name, Kind::$kind, $text),)*)*];
    };
}

// A field `{name}` is one word, and a field `{name..}` is any text.
reasons! {
    Certificate {
        // This template must come first, because it begins with a path, which may be any text.
        UnknownAuthority =
            "{file..} does not have the authority of the node's certificate: get the new ca.crt",
        TlsRequired = "this node requires TLS: give --certs",
        OtherMember = "the certificate of node {node} is for {found..}, not for {name}",
        ClientOnly = "the certificate for {name} is only that of a client",
        NoHostName = "the certificate has no host name",
        OtherSession = "{name} did not begin this session: the certificate of its client is needed",
        // Faults that this side finds in the certificate of the other side.
        PeerAbsent = "it has no certificate",
        PeerUnsigned = "no authority in ca.crt has signed the certificate",
        PeerExpired = "the certificate has ended",
        PeerNotYetValid = "the certificate is not valid yet: compare the clocks",
        PeerUsage = "the certificate is for another use: members need one for servers and clients, \
                     and clients one for clients",
        PeerInvalid = "the certificate is wrong: {fault..}",
        // TLS alerts that the other side sends about this side's certificate.
        OwnAbsent = "it requires a certificate",
        OwnUnsigned = "none of the authorities that it trusts has signed this certificate",
        OwnExpired = "this certificate has ended, or is not valid yet",
        OwnInvalid = "it does not accept this certificate: {alert..}",
    }
    Permission {
        NotAdmin = "only admins may {what..}",
        Denied = "{name} is denied",
    }
    Plaintext {
        NoTls = "it does not speak TLS (give --tls prefer while the cluster moves)",
    }
    Cluster {
        OtherCluster = "this is cluster {difference..}",
    }
    Connection {
        OtherProtocol = "this node speaks protocol {supported}, not {requested}",
        Full = "too many clients are connected{limit..}",
        NotJoined = "this node has not joined yet",
        Crowded = "too many callers at a time have not said who they are",
    }
    Reconfiguration {
        AlreadyMember = "node {node} is a member already",
        OtherId = "the next id is {next}, not {given}",
        LastReplica = "node {node} is the only member that can lead",
        TooManyWitnesses = "{some} of {all} members would be {noun..}: a majority needs a replica",
        Busy = "another change is under way",
        Rejoining = "node {node} rejoins: wait for it",
        FetchingSnapshot = "node {node} still fetches a snapshot: wait for it",
        Holes = "slots {range} are left empty: heal them first",
        LearnerSilent = "node {node} cannot vote yet: it does not answer",
        MemberSilent =
            "nothing has changed: {all..} would be the members, and node {node} does not answer",
        MembersSilent =
            "nothing has changed: {all..} would be the members, and nodes {nodes..} do not answer",
    }
}

/// The prefix of a reason if the client refuses the node.
pub(crate) const BY_CLIENT: &str = "this client rejected the node: ";

/// The prefix of a reason if a peer refuses a node's hello.
pub(crate) const BY_PEER: &str = "connection rejected: ";

/// The prefix of a reason if a node cannot open a connection to a peer.
pub(crate) const NOT_CONNECTED: &str = "not connected: ";

impl Reason {
    /// Returns the reason that a sentence states, or `None` for an unknown sentence. The sentence
    /// may begin with one of this module's prefixes, or with the address from [`with_address`]. It
    /// may also have the wording of [`readable`].
    pub(crate) fn parse(sentence: &str) -> Option<Reason> {
        let sentence = without_prefix(sentence);
        let find = |text: &str| {
            REASONS.iter().map(|(reason, ..)| *reason).find(|reason| reason.fields(text).is_some())
        };
        find(sentence).or_else(|| find(&wording::original(sentence)?))
    }

    /// Returns the sentence for this reason, with a value for each field.
    pub(crate) fn format(self, fields: &[&dyn Display]) -> String {
        fill(self.text(), fields)
    }

    /// Returns the values of the fields, if the whole sentence is the text of this reason.
    pub(crate) fn fields(self, sentence: &str) -> Option<Vec<&str>> {
        fields_of(self.text(), sentence)
    }

    pub(crate) fn kind(self) -> Kind {
        REASONS[self as usize].1
    }

    /// Whether a retry is useless, because the refusal persists until the settings change.
    pub(crate) fn is_permanent(self) -> bool {
        match self.kind() {
            Kind::Permission | Kind::Plaintext | Kind::Certificate | Kind::Cluster => true,
            Kind::Connection | Kind::Reconfiguration => false,
        }
    }

    const fn text(self) -> &'static str {
        REASONS[self as usize].2
    }
}

/// Splits a template into literals and names of fields, which alternate.
fn parts(template: &str) -> impl Iterator<Item = &str> + Clone {
    template.split(['{', '}'])
}

/// Returns the template's sentence, with a value for each field.
fn fill(template: &str, fields: &[impl Display]) -> String {
    let mut literals = parts(template).step_by(2);
    debug_assert_eq!(literals.clone().count(), fields.len() + 1, "the fields of {template:?}");
    let first = literals.next().unwrap_or_default().to_owned();
    fields.iter().zip(literals).fold(first, |all, (field, next)| format!("{all}{field}{next}"))
}

/// Returns the values of the fields, if the whole sentence matches the template.
fn fields_of<'s>(template: &str, sentence: &'s str) -> Option<Vec<&'s str>> {
    let mut parts = parts(template).peekable();
    let (mut rest, mut fields) = (sentence.strip_prefix(parts.next()?)?, Vec::new());
    while let (Some(name), Some(literal)) = (parts.next(), parts.next()) {
        let (field, after) = match parts.peek() {
            Some(_) => rest.split_once(literal)?,
            None => (rest.strip_suffix(literal)?, ""),
        };
        if field.contains(' ') && !name.ends_with("..") {
            return None;
        }
        fields.push(field);
        rest = after;
    }
    rest.is_empty().then_some(fields)
}

/// Returns a rejection as clients report it: with the node's address, and in readable wording.
pub(crate) fn with_address(address: &str, sentence: &str) -> String {
    let rejected = if sentence.starts_with(BY_CLIENT) { "" } else { " rejected the request" };
    format!("{address}{rejected}: {}", readable(sentence))
}

fn without_prefix(sentence: &str) -> &str {
    let after_address = sentence.split_once(' ').and_then(|(address, rest)| {
        let by_client = rest.strip_prefix(BY_CLIENT).filter(|_| address.ends_with(':'));
        by_client.or_else(|| rest.strip_prefix("rejected the request: "))
    });
    let after = |prefix| sentence.strip_prefix(prefix);
    let after_prefix = [BY_CLIENT, BY_PEER, NOT_CONNECTED].into_iter().find_map(after);
    after_prefix.or(after_address).unwrap_or(sentence)
}

#[cfg(test)]
mod tests;
