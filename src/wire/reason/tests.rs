//! Tests that the texts of this release and of the previous one parse as their reasons.

use super::*;

/// Each reason with sample values for its fields, and the sentence that release 0.11.0 sends.
const RELEASED: [(Reason, &[&str], &str); REASONS.len()] = [
    (
        Reason::UnknownAuthority,
        &["my certs/ca.crt"],
        "my certs/ca.crt does not have the authority of the node's certificate: get the new ca.crt",
    ),
    (Reason::TlsRequired, &[], "this node requires TLS: give --certs"),
    (
        Reason::OtherMember,
        &["1", "a.room, b.room", "node-1.room"],
        "the certificate of node 1 is for a.room, b.room, not for node-1.room",
    ),
    (Reason::ClientOnly, &["ann"], "the certificate for ann is only that of a client"),
    (Reason::NoHostName, &[], "the certificate has no host name"),
    (
        Reason::OtherSession,
        &["ann"],
        "ann did not begin this session: the certificate of its client is needed",
    ),
    (Reason::PeerAbsent, &[], "it has no certificate"),
    (Reason::PeerUnsigned, &[], "no authority in ca.crt has signed the certificate"),
    (Reason::PeerExpired, &[], "the certificate has ended"),
    (Reason::PeerNotYetValid, &[], "the certificate is not valid yet: compare the clocks"),
    (
        Reason::PeerUsage,
        &[],
        "the certificate is for another use: members need one for servers and clients, and \
         clients one for clients",
    ),
    (Reason::PeerInvalid, &["Revoked"], "the certificate is wrong: Revoked"),
    (Reason::OwnAbsent, &[], "it requires a certificate"),
    (
        Reason::OwnUnsigned,
        &[],
        "none of the authorities that it trusts has signed this certificate",
    ),
    (Reason::OwnExpired, &[], "this certificate has ended, or is not valid yet"),
    (Reason::OwnInvalid, &["AccessDenied"], "it does not accept this certificate: AccessDenied"),
    (
        Reason::NotAdmin,
        &["hand over; \"ann\" is none (admins: none)"],
        "only admins may hand over; \"ann\" is none (admins: none)",
    ),
    (Reason::Denied, &["bob"], "bob is denied"),
    (Reason::NoTls, &[], "it does not speak TLS (give --tls prefer while the cluster moves)"),
    (Reason::OtherCluster, &["\"hall\", not \"room\""], "this is cluster \"hall\", not \"room\""),
    (Reason::OtherProtocol, &["3", "4"], "this node speaks protocol 3, not 4"),
    (
        Reason::Full,
        &[": this node has 9 places"],
        "too many clients are connected: this node has 9 places",
    ),
    (Reason::NotJoined, &[], "this node has not joined yet"),
    (Reason::Crowded, &[], "too many callers at a time have not said who they are"),
    (Reason::AlreadyMember, &["1"], "node 1 is a member already"),
    (Reason::OtherId, &["3", "5"], "the next id is 3, not 5"),
    (Reason::LastReplica, &["1"], "node 1 is the only member that can lead"),
    (
        Reason::TooManyWitnesses,
        &["1", "2", "a witness"],
        "1 of 2 members would be a witness: a majority needs a replica",
    ),
    (Reason::Busy, &[], "another change is under way"),
    (Reason::Rejoining, &["1"], "node 1 rejoins: wait for it"),
    (Reason::FetchingSnapshot, &["1"], "node 1 still fetches a snapshot: wait for it"),
    (Reason::Holes, &["5..7"], "slots 5..7 are left empty: heal them first"),
    (Reason::LearnerSilent, &["3"], "node 3 cannot vote yet: it does not answer"),
    (
        Reason::MemberSilent,
        &["1 and 2", "2"],
        "nothing has changed: 1 and 2 would be the members, and node 2 does not answer",
    ),
    (
        Reason::MembersSilent,
        &["0, 1 and 2", "1 and 2"],
        "nothing has changed: 0, 1 and 2 would be the members, and nodes 1 and 2 do not answer",
    ),
];

/// Fails if a sentence of either release parses as another reason, with or without a prefix.
#[test]
fn both_wordings_parse_as_their_reason() {
    for ((reason, fields, released), (defined, ..)) in RELEASED.into_iter().zip(REASONS) {
        assert_eq!(reason, *defined);
        let values: Vec<&dyn Display> = fields.iter().map(|field| field as _).collect();
        for sentence in [released.to_owned(), reason.format(&values)] {
            let by_client = format!("{BY_CLIENT}{sentence}");
            assert_eq!(with_address("[::1]:7", &by_client), format!("[::1]:7: {by_client}"));
            let prefixes = ["", "a:1 rejected the request: ", BY_PEER, NOT_CONNECTED];
            let reported = prefixes.map(|prefix| format!("{prefix}{sentence}"));
            for reported in reported.into_iter().chain([format!("a:1: {by_client}"), by_client]) {
                assert_eq!(Reason::parse(&reported), Some(reason), "{reported}");
            }
        }
    }
}

/// Fails if a template changes. Release 0.11.0 parses exactly these, and its clients would
/// otherwise retry a permanent rejection.
#[test]
fn the_templates_are_those_that_the_previous_release_parses() {
    let templates: Vec<&str> = REASONS.iter().map(|(_, _, text)| *text).collect();
    let released = include_str!("../../../tests/fixtures/rejections.txt");
    assert_eq!(templates, released.lines().collect::<Vec<_>>());
}

/// Fails if a reason's kind differs from the kind that the words of its text imply.
#[test]
fn each_reason_has_its_released_kind() {
    for (reason, _, sentence) in RELEASED {
        let has = |words: &[&str]| words.iter().any(|words| sentence.contains(words));
        let kinds = [
            (Kind::Permission, has(&["only admins may ", " is denied"])),
            (Kind::Plaintext, has(&["does not speak TLS"])),
            (Kind::Certificate, has(&["certificate", "requires TLS"])),
            (Kind::Cluster, has(&["this is cluster "])),
        ];
        for (kind, is_of_kind) in kinds {
            assert_eq!(reason.kind() == kind, is_of_kind, "{reason:?} as {kind:?}");
        }
        assert_eq!(reason.is_permanent(), kinds.iter().any(|(_, is)| *is), "{reason:?}");
    }
}

/// Fails if a part of a sentence is enough for a match, or if a name may contain blanks.
#[test]
fn text_of_users_does_not_choose_the_reason() {
    for (_, _, text) in RELEASED {
        let cases = [
            (format!("this is cluster \"room\", not {text:?}"), Some(Reason::OtherCluster)),
            (
                format!("this is cluster \"a rejected the request: {text}\", not \"b\""),
                Some(Reason::OtherCluster),
            ),
            (
                format!(
                    "only admins may speak under another name, such as {text:?}; \"a\" is none"
                ),
                Some(Reason::NotAdmin),
            ),
            (Reason::UnknownAuthority.format(&[&text]), Some(Reason::UnknownAuthority)),
            (format!("node 3: {text:?} is not HOST:PORT"), None),
        ];
        for (sentence, reason) in cases {
            assert_eq!(Reason::parse(&sentence), reason, "{sentence}");
            assert_eq!(Reason::parse(&with_address("a:1", &sentence)), reason, "{sentence}");
        }
    }
    let others = ["certificates.example:1 does not answer: no", "access is denied here", ""];
    for sentence in others.into_iter().chain(["the connection to a:1 broke: access is denied"]) {
        assert_eq!(Reason::parse(sentence), None, "{sentence}");
    }
}
