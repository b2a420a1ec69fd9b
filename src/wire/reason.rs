//! Formats and parses the refusal texts that programs act on.
//!
//! A refusal is sent as a sentence, which the receiver parses to choose retries, exit statuses and
//! advice. These texts are therefore part of the protocol.
//!
//! A sentence must match a whole template. Names, addresses and paths appear only in the template's
//! fields, so user input cannot change which reason is recognized.
//!
//! Three types format their own texts: `rsm::Caller`, `paxos::members::Impossible` and
//! `node::Unchanged`. Tests check that these parse as the right reason.

use std::fmt::Display;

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
        UnknownAuthority =
            "the node's certificate is not signed by any CA in {file..}; get the cluster's \
             current ca.crt",
        TlsRequired = "this node requires TLS; pass --certs",
        OtherMember = "the certificate of node {node} is for {found..}, not for {name}",
        ClientOnly = "the certificate for {name} is a client certificate, not a node certificate",
        NoHostName = "the certificate of the client has no DNS name in subjectAltName",
        OtherSession =
            "{name} does not own this session; use the certificate of the client that started it",
        // Faults that this side finds in the certificate of the other side.
        PeerAbsent = "the remote side presented no certificate",
        PeerUnsigned = "the certificate is not signed by any CA in ca.crt",
        PeerExpired = "the certificate has expired",
        PeerNotYetValid = "the certificate is not valid yet: compare the clocks",
        PeerUsage =
            "the certificate has the wrong extended key usage: members need serverAuth and \
             clientAuth, and clients need clientAuth",
        PeerInvalid = "the certificate is invalid: {fault..}",
        // TLS alerts that the other side sends about this side's certificate.
        OwnAbsent = "a client certificate is required",
        OwnUnsigned =
            "the certificate on this machine is not signed by any CA that the remote side trusts",
        OwnExpired = "the certificate on this machine has expired or is not valid yet",
        OwnInvalid = "the certificate on this machine was not accepted: TLS alert {alert..}",
    }
    Permission {
        NotAdmin = "only admins may {what..}",
        Denied = "access denied for \"{name}\"",
    }
    Plaintext {
        NoTls =
            "the node does not use TLS (pass --tls prefer while the cluster is migrating to TLS)",
    }
    Cluster {
        OtherCluster = "this is cluster {difference..}",
    }
    Connection {
        OtherProtocol =
            "protocol version mismatch: the server uses version {supported}, but the client \
             requested version {requested}",
        Full = "too many clients are connected{limit..}",
        NotJoined = "this node has not joined the cluster yet",
        Crowded = "too many connections are waiting to complete the handshake",
    }
    Reconfiguration {
        AlreadyMember = "node {node} is already a member",
        OtherId = "the next node ID is {next}, not {given}",
        LastReplica = "node {node} is the only member that can be the leader",
        TooManyWitnesses =
            "the membership was not changed: {some} of {all} members would be {noun..}, but \
             replicas must outnumber witnesses",
        Busy = "another membership change or leadership transfer is in progress",
        Rejoining = "node {node} is still rejoining; wait for it to finish",
        FetchingSnapshot = "node {node} is still fetching a snapshot; wait for it to finish",
        Holes = "slots {range} were left empty and must be filled first",
        LearnerSilent = "node {node} cannot vote yet: it is not responding",
        MemberSilent =
            "the membership was not changed: the new members would be {all..}, but node {node} is \
             not responding",
        MembersSilent =
            "the membership was not changed: the new members would be {all..}, but nodes \
             {nodes..} are not responding",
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
    /// may begin with one of this module's prefixes, or with the address from [`with_address`].
    pub(crate) fn parse(sentence: &str) -> Option<Reason> {
        let sentence = without_prefix(sentence);
        REASONS.iter().find(|(_, _, text)| matches(text, sentence)).map(|(reason, ..)| *reason)
    }

    /// Returns the sentence for this reason, with a value for each field.
    pub(crate) fn format(self, fields: &[&dyn Display]) -> String {
        fill(self.text(), fields)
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

/// Whether the whole sentence matches the template.
fn matches(template: &str, sentence: &str) -> bool {
    let mut parts = parts(template).peekable();
    let Some(mut rest) = parts.next().and_then(|first| sentence.strip_prefix(first)) else {
        return false;
    };
    while let (Some(name), Some(literal)) = (parts.next(), parts.next()) {
        let split = match parts.peek() {
            Some(_) => rest.split_once(literal),
            None => rest.strip_suffix(literal).map(|field| (field, "")),
        };
        match split {
            Some((field, after)) if name.ends_with("..") || !field.contains(' ') => rest = after,
            _ => return false,
        }
    }
    rest.is_empty()
}

/// Returns a rejection as clients report it: with the node's address.
pub(crate) fn with_address(address: &str, sentence: &str) -> String {
    let rejected = if sentence.starts_with(BY_CLIENT) { "" } else { " rejected the request" };
    format!("{address}{rejected}: {sentence}")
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
