//! Keeps retired words out of identifiers, so that the code uses the field's terms.
//!
//! A released name cannot change. It is allowed if the manual lists it among the released names.

use std::collections::BTreeSet;
use std::path::Path;

use crate::lexer::tokens;

/// The inflections of each retired word, and the term to use instead.
const RETIRED: [(&str, &str); 24] = [
    ("rig rigs", "test cluster, harness"),
    ("seat seats seated", "member"),
    ("ledger ledgers", "log"),
    ("pledge pledges pledged", "commitment"),
    ("patience", "timeout"),
    ("standing standings", "status"),
    ("canvass canvassed canvassing", "pre-vote"),
    ("parcel parcels", "transfer message"),
    ("draft drafts drafted", "pending snapshot"),
    ("pulse pulses", "heartbeat, ping"),
    ("testimony testimonies", "recovery response"),
    ("recollection recollections", "rollback report"),
    ("camera shot shots film", "observer, observation"),
    ("ghost ghosts", "stale node"),
    ("wish wishes", "request"),
    ("heir heirs", "transfer target"),
    ("figures", "stats"),
    ("locker lockers poller pollers", "client"),
    ("shelf shelves", "archive"),
    ("fate fates", "effect"),
    ("note noted", "record, log"),
    ("hear hears", "on"),
    ("tell tells", "send"),
    ("obey obeys", "run"),
];

/// The places that must name released items.
const EXEMPT: [&str; 3] = ["src/compat.rs", "tests/released", "tests/released_paths.rs"];

/// Splits an identifier into lower-case words, at underscores and changes to upper case.
fn words(identifier: &str) -> Vec<String> {
    let (mut spaced, mut after_lower) = (String::new(), false);
    for letter in identifier.chars() {
        if letter.is_uppercase() && after_lower {
            spaced.push(' ');
        }
        after_lower = letter.is_lowercase();
        spaced.push(if letter.is_alphabetic() { letter.to_ascii_lowercase() } else { ' ' });
    }
    spaced.split_whitespace().map(str::to_owned).collect()
}

/// Returns the term that should replace a retired word of this identifier.
fn replacement(identifier: &str) -> Option<&'static str> {
    let words = words(identifier);
    let is_used = |forms: &str| forms.split(' ').any(|form| words.iter().any(|word| word == form));
    RETIRED.iter().find(|(forms, _)| is_used(forms)).map(|(_, term)| *term)
}

/// Returns the identifiers in the first column of the manual's table of released names.
fn released_names() -> BTreeSet<&'static str> {
    let manual = include_str!("../../docs/protocol.md");
    let (_, table) = manual.split_once("### Released names").expect("the table is in the manual");
    let cells = table.lines().filter_map(|row| row.split('|').nth(1));
    let code = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
    code.filter_map(|path| path.rsplit("::").next()).collect()
}

#[test]
fn identifiers_have_no_retired_words() {
    let (root, released) = (Path::new(env!("CARGO_MANIFEST_DIR")), released_names());
    let mut complaints = Vec::new();
    let folders = ["src", "tests", "benches", "examples"];
    for path in folders.into_iter().flat_map(|folder| crate::sources(&root.join(folder))) {
        let name = path.strip_prefix(root).expect("below the root");
        if EXEMPT.iter().any(|exempt| name.starts_with(exempt)) {
            continue;
        }
        let source = std::fs::read_to_string(&path).expect("a source file is UTF-8");
        for token in tokens(&source).iter().filter(|it| !released.contains(it.text.as_str())) {
            if let Some(term) = replacement(&token.text) {
                let place = format!("{}:{}", name.display(), token.line);
                complaints.push(format!("{place}: `{}`: use {term}", token.text));
            }
        }
    }
    assert!(complaints.is_empty(), "\n{}\n", complaints.join("\n"));
}

#[test]
fn a_retired_word_counts_in_any_case_but_not_inside_another_word() {
    for identifier in ["patience", "DIAL_PATIENCE", "NoHeir", "on_canvass_answer", "rig2"] {
        assert!(replacement(identifier).is_some(), "{identifier}");
    }
    for identifier in ["snapshot", "their_vote", "heartbeat", "Origin", "outstanding"] {
        assert_eq!(replacement(identifier), None, "{identifier}");
    }
}
