//! Keeps retired words out of identifiers and messages, so that both use the field's terms.
//!
//! A released name cannot change. It is allowed if the manual lists it among the released names.

use std::collections::BTreeSet;
use std::path::Path;

use crate::lexer::tokens;
use crate::texts::{self, Text};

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
const EXEMPT: [&str; 1] = ["tests/released"];

/// Like [`RETIRED`], for the texts that people read.
const RETIRED_IN_TEXTS: [(&str, &str); 15] = [
    ("ledger ledgers", "write-ahead log"),
    ("pledge pledges pledged pledging", "promise, vote"),
    ("suffrage", "voting status"),
    ("testify testifies testified testifying testimony testimonies", "report"),
    ("patience", "timeout"),
    ("canvass canvasses canvassed canvassing", "pre-vote"),
    ("parcel parcels", "transfer message"),
    ("pulse pulses", "heartbeat, ping"),
    ("heir heirs", "transfer target"),
    ("ghost ghosts", "stale node"),
    ("rig rigs", "test cluster, harness"),
    ("seat seats seated", "member"),
    ("folder folders", "directory"),
    ("damaged", "corrupted"),
    ("refuse refuses refused refusing refusal refusals", "reject, error"),
];

/// The phrases that must keep a retired word, each with the path below which it is allowed.
const EXEMPT_PHRASES: [(&str, &str); 7] = [
    // The operating system's name for the error.
    ("", "connection refused"),
    ("", "Connection refused"),
    // Stored in trace files.
    ("src/node/trace", "a request, refused for lack of room"),
    // Values in the output of `sim --pairs --json`.
    ("src/sim/report/effects.rs", "refused session"),
    ("src/sim/report/effects.rs", "damaged file"),
    // A value in the ROLE column of `status`, which the help explains.
    ("src/cli/admin/status.rs", "canvassing (pre-vote)"),
    // The name of a record type.
    ("src/apps/replay/show.rs", "Testified {node}"),
];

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

/// Returns a complaint for each retired word in a text of this file, except in `{placeholders}`.
fn complaints_about(file: &Path, text: &Text) -> Vec<String> {
    let exempt = EXEMPT_PHRASES.iter().filter(|(path, _)| file.starts_with(path));
    let rest = exempt.fold(text.content.clone(), |rest, (_, phrase)| rest.replace(phrase, ""));
    let complaint = |word: &str| {
        let word = word.to_lowercase();
        let mut retired = RETIRED_IN_TEXTS.iter();
        let (_, term) = retired.find(|(forms, _)| forms.split(' ').any(|form| form == word))?;
        Some(format!("{}:{}: `{word}`: use {term}", file.display(), text.line))
    };
    // A compound name, such as that of a metric or an alert, counts as one word.
    let is_separator = |letter: char| !letter.is_alphanumeric() && letter != '_';
    let prose = rest.split(['{', '}']).step_by(2);
    prose.flat_map(|part| part.split(is_separator)).filter_map(complaint).collect()
}

/// Returns the identifiers in the first column of the table of nonstandard names.
fn released_names() -> BTreeSet<&'static str> {
    let guide = include_str!("../../.github/CONTRIBUTING.md");
    let (_, table) = guide.split_once("## Nonstandard names").expect("the table is in the guide");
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

#[test]
fn texts_have_no_retired_words() {
    let mut complaints = Vec::new();
    for (file, texts) in texts::by_file(Path::new(env!("CARGO_MANIFEST_DIR"))) {
        complaints.extend(texts.iter().flat_map(|text| complaints_about(&file, text)));
    }
    assert!(complaints.is_empty(), "\n{}\n", complaints.join("\n"));
}

#[test]
fn a_retired_word_is_found_in_each_kind_of_text() {
    let cases = [
        ("a.rs", r#"fn f() { warn!("{node} refuses"); }"#),
        ("a.rs", r#"const A: &str = "failed:\nDamaged";"#),
        ("a.rs", "#[cfg(test)] mod tests;\nconst A: &str = \"damaged file\";"),
        ("a.rs", "/// Lists a folder.\n#[must_use] #[derive(clap::Args)] struct A;"),
        ("a.rs", "#[derive(ToSchema)] struct A {\n/// The folder.\na: u8 }"),
        ("a.rs", "/// Lists a folder.\n#[utoipa::path(get)] fn f() {}"),
        ("a.js", "show(`${name} was refused`);"),
        ("a.py", r#"raise Invalid(f"{name} was refused")"#),
        ("a.html", "<p>Choose a folder</p>"),
        ("a.yml", "summary: The history is damaged"),
    ];
    for (file, source) in cases {
        assert_eq!(count_complaints(file, source), 1, "{source}");
    }
}

#[test]
fn a_retired_word_is_allowed_in_names_comments_tests_and_exempt_phrases() {
    let cases = [
        ("a.rs", r#"fn f() { warn!("{folder} is in their way"); json!({ "refused": 1 }); }"#),
        ("a.rs", "/// A \"damaged file\".\nstruct A;\n#[derive(clap::Args)] struct B;"),
        ("a.rs", r#"#[cfg(test)] mod tests { const A: &str = "a folder"; }"#),
        ("a.rs", r#"const A: &str = "failed: connection refused";"#),
        ("src/sim/report/effects.rs", r#"const A: &str = "damaged file";"#),
        ("a.js", "// Shows \"a refusal\".\nshow(refusal, `Error: ${refusal}`);"),
        ("a.yml", "- alert: ClientsRefused\n  expr: clients_refused_total > 0"),
    ];
    for (file, source) in cases {
        assert_eq!(count_complaints(file, source), 0, "{source}");
    }
}

fn count_complaints(file: &str, source: &str) -> usize {
    let file = Path::new(file);
    texts::in_file(file, source).iter().flat_map(|text| complaints_about(file, text)).count()
}
