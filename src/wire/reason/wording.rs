//! The wording in which rejections are shown to people.
//!
//! The texts that peers exchange never change, so each is translated where it is displayed.

use super::{Reason, fields_of, fill, without_prefix};

/// Each text of the protocol with its displayed text. Both have the same fields in the same order.
///
/// `PeerNotYetValid` and `OtherCluster` must have no entry: callers search messages for them.
const TEXTS: &[(&str, &str)] = &[
    (
        Reason::UnknownAuthority.text(),
        "the node's certificate is not signed by any CA in {file..}; get the cluster's current \
         ca.crt",
    ),
    (Reason::TlsRequired.text(), "this node requires TLS; pass --certs"),
    (
        Reason::ClientOnly.text(),
        "the certificate for {name} is a client certificate, not a node certificate",
    ),
    (
        Reason::OtherSession.text(),
        "{name} does not own this session; use the certificate of the client that started it",
    ),
    (Reason::NoHostName.text(), "the certificate of the client has no DNS name in subjectAltName"),
    (Reason::PeerAbsent.text(), "the remote side presented no certificate"),
    (Reason::PeerUnsigned.text(), "the certificate is not signed by any CA in ca.crt"),
    (Reason::PeerExpired.text(), "the certificate has expired"),
    (
        Reason::PeerUsage.text(),
        "the certificate has the wrong extended key usage: members need serverAuth and clientAuth, \
         and clients need clientAuth",
    ),
    (Reason::PeerInvalid.text(), "the certificate is invalid: {fault..}"),
    (Reason::OwnAbsent.text(), "a client certificate is required"),
    (
        Reason::OwnUnsigned.text(),
        "the certificate on this machine is not signed by any CA that the remote side trusts",
    ),
    (Reason::OwnExpired.text(), "the certificate on this machine has expired or is not valid yet"),
    (
        Reason::OwnInvalid.text(),
        "the certificate on this machine was not accepted: TLS alert {alert..}",
    ),
    (Reason::Denied.text(), "access denied for \"{name}\""),
    (
        Reason::NoTls.text(),
        "the node does not use TLS (pass --tls prefer while the cluster is migrating to TLS)",
    ),
    (
        Reason::OtherProtocol.text(),
        "protocol version mismatch: the server uses version {supported}, but the client requested \
         version {requested}",
    ),
    (Reason::NotJoined.text(), "this node has not joined the cluster yet"),
    (Reason::Crowded.text(), "too many connections are waiting to complete the handshake"),
    (Reason::AlreadyMember.text(), "node {node} is already a member"),
    (Reason::OtherId.text(), "the next node ID is {next}, not {given}"),
    (Reason::LastReplica.text(), "node {node} is the only member that can be the leader"),
    (
        Reason::TooManyWitnesses.text(),
        "the membership was not changed: {some} of {all} members would be {noun..}, but replicas \
         must outnumber witnesses",
    ),
    (Reason::Busy.text(), "another membership change or leadership transfer is in progress"),
    (Reason::Rejoining.text(), "node {node} is still rejoining; wait for it to finish"),
    (
        Reason::FetchingSnapshot.text(),
        "node {node} is still fetching a snapshot; wait for it to finish",
    ),
    (Reason::Holes.text(), "slots {range} were left empty and must be filled first"),
    (Reason::LearnerSilent.text(), "node {node} cannot vote yet: it is not responding"),
    (
        Reason::MemberSilent.text(),
        "the membership was not changed: the new members would be {all..}, but node {node} is not \
         responding",
    ),
    (
        Reason::MembersSilent.text(),
        "the membership was not changed: the new members would be {all..}, but nodes {nodes..} are \
         not responding",
    ),
    // The texts of `rsm::Caller`, `Impossible`, `Unchanged` and `NoSuccessor`.
    (
        "only admins may speak under another name, such as {name..} is none (admins: {admins..})",
        "only admins may act on behalf of another user, such as {name..} is not an admin (admins: \
         {admins..})",
    ),
    (
        "only admins may {what..} is none (admins: {admins..})",
        "only admins may {what..} is not an admin (admins: {admins..})",
    ),
    (
        "node {node} joins as a {kind}: go on {with} --witness, or remove it first",
        "node {node} is already joining as a {kind}; run the command again {with} --witness, or \
         remove the node first",
    ),
    (
        "node {node} is no member: members {all..}",
        "node {node} is not a member (the members are {all..})",
    ),
    ("node {node} does not lead", "node {node} is not the leader"),
    (
        "node {node} cannot vote yet: it lags by {count} slots",
        "node {node} cannot vote yet because it is {count} slots behind; wait for it to catch up",
    ),
    (
        "node {node} cannot become the leader: it does not answer",
        "node {node} cannot become the leader: it is not responding",
    ),
];

/// Returns the text to display for a rejection, which may have one of the known prefixes. An
/// unknown text is returned unchanged. [`Reason::parse`] also recognizes the displayed text.
pub(crate) fn readable(sentence: &str) -> String {
    let reason = without_prefix(sentence);
    let prefix = sentence.strip_suffix(reason).unwrap_or_default();
    match TEXTS.iter().find_map(|(sent, shown)| translate(reason, sent, shown)) {
        Some(shown) => format!("{prefix}{shown}"),
        None => sentence.to_owned(),
    }
}

/// Returns the protocol's text for a displayed text without a prefix.
pub(super) fn original(sentence: &str) -> Option<String> {
    TEXTS.iter().find_map(|(sent, shown)| translate(sentence, shown, sent))
}

fn translate(sentence: &str, from: &str, to: &str) -> Option<String> {
    Some(fill(to, &fields_of(from, sentence)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a displayed text loses a field, or is mistaken for a different text.
    #[test]
    fn each_displayed_text_translates_back() {
        for (sent, shown) in TEXTS {
            let values = &["1", "2", "3"][..sent.matches('{').count()];
            let (sent, shown) = (fill(sent, values), fill(shown, values));
            assert_eq!(readable(&sent), shown);
            assert_eq!(readable(&shown), shown);
            assert_eq!(Reason::parse(&shown), Reason::parse(&sent), "{shown}");
            assert_eq!(original(&shown), Some(sent));
        }
    }
}
