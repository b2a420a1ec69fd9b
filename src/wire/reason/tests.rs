//! Tests that each text parses as its reason, and as no other.

use super::*;

/// Returns each reason with its sentence. A field that takes any text gets several words.
fn sentences() -> impl Iterator<Item = (Reason, String)> {
    REASONS.iter().map(|(reason, _, template)| {
        let names = parts(template).skip(1).step_by(2);
        let values = names.map(|name| if name.ends_with("..") { "0, 1 and 2" } else { "ann" });
        (*reason, fill(template, &Vec::from_iter(values)))
    })
}

/// Fails if a sentence parses as another reason, with or without a prefix.
#[test]
fn each_sentence_parses_as_its_reason() {
    for (reason, sentence) in sentences() {
        let by_client = format!("{BY_CLIENT}{sentence}");
        assert_eq!(with_address("[::1]:7", &by_client), format!("[::1]:7: {by_client}"));
        let prefixes = ["", "a:1 rejected the request: ", BY_PEER, NOT_CONNECTED];
        let reported = prefixes.map(|prefix| format!("{prefix}{sentence}"));
        for reported in reported.into_iter().chain([format!("a:1: {by_client}"), by_client]) {
            assert_eq!(Reason::parse(&reported), Some(reason), "{reported}");
        }
    }
}

/// Fails if a template changes. The previous release parses exactly these, and its clients
/// would otherwise retry a permanent rejection.
#[test]
fn the_templates_are_those_that_the_previous_release_parses() {
    let templates: Vec<&str> = REASONS.iter().map(|(_, _, text)| *text).collect();
    let released = include_str!("../../../tests/fixtures/rejections.txt");
    assert_eq!(templates, released.lines().collect::<Vec<_>>());
}

/// Fails if a reason's kind differs from the kind that the words of its text imply.
#[test]
fn each_reason_has_its_released_kind() {
    for (reason, sentence) in sentences() {
        let has = |words: &[&str]| words.iter().any(|words| sentence.contains(words));
        let kinds = [
            (Kind::Permission, has(&["only admins may ", "access denied"])),
            (Kind::Plaintext, has(&["does not use TLS"])),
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
    for (_, text) in sentences() {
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
