//! The sentences with which release 0.11.0 rejects a request, where they differ from today's.

use super::Reason;

/// Each reason with the template that the previous release sends for it.
pub(super) const TEXTS: &[(Reason, &str)] = &[
    (
        Reason::UnknownAuthority,
        "{file..} does not have the authority of the node's certificate: get the new ca.crt",
    ),
    (Reason::TlsRequired, "this node requires TLS: give --certs"),
    (Reason::ClientOnly, "the certificate for {name} is only that of a client"),
    (
        Reason::OtherSession,
        "{name} did not begin this session: the certificate of its client is needed",
    ),
    (Reason::NoHostName, "the certificate has no host name"),
    (Reason::PeerAbsent, "it has no certificate"),
    (Reason::PeerUnsigned, "no authority in ca.crt has signed the certificate"),
    (Reason::PeerExpired, "the certificate has ended"),
    (
        Reason::PeerUsage,
        "the certificate is for another use: members need one for servers and clients, \
         and clients one for clients",
    ),
    (Reason::PeerInvalid, "the certificate is wrong: {fault..}"),
    (Reason::OwnAbsent, "it requires a certificate"),
    (Reason::OwnUnsigned, "none of the authorities that it trusts has signed this certificate"),
    (Reason::OwnExpired, "this certificate has ended, or is not valid yet"),
    (Reason::OwnInvalid, "it does not accept this certificate: {alert..}"),
    (Reason::Denied, "{name} is denied"),
    (Reason::NoTls, "it does not speak TLS (give --tls prefer while the cluster moves)"),
    (Reason::OtherProtocol, "this node speaks protocol {supported}, not {requested}"),
    (Reason::NotJoined, "this node has not joined yet"),
    (Reason::Crowded, "too many callers at a time have not said who they are"),
    (Reason::AlreadyMember, "node {node} is a member already"),
    (Reason::OtherId, "the next id is {next}, not {given}"),
    (Reason::LastReplica, "node {node} is the only member that can lead"),
    (
        Reason::TooManyWitnesses,
        "{some} of {all} members would be {noun..}: a majority needs a replica",
    ),
    (Reason::Busy, "another change is under way"),
    (Reason::Rejoining, "node {node} rejoins: wait for it"),
    (Reason::FetchingSnapshot, "node {node} still fetches a snapshot: wait for it"),
    (Reason::Holes, "slots {range} are left empty: heal them first"),
    (Reason::LearnerSilent, "node {node} cannot vote yet: it does not answer"),
    (
        Reason::MemberSilent,
        "nothing has changed: {all..} would be the members, and node {node} does not answer",
    ),
    (
        Reason::MembersSilent,
        "nothing has changed: {all..} would be the members, and nodes {nodes..} do not answer",
    ),
];
