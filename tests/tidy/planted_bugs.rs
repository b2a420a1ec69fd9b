//! The planted bugs of `tests/sabotage/*.toml`, which test the simulator: it must find them all.
//!
//! This file reads the bugs and checks that they still apply. `plant` writes them into the sources,
//! and `runner` is `make sabotage`. `docs/testing.md` describes the format.

mod plant;
mod runner;

use std::path::{Path, PathBuf};

use serde::Deserialize;

/// The number of seeds within which the simulator must find a bug.
const SEEDS: u64 = 1_000;

/// The same for a bug that is marked as rare.
const SEEDS_IF_RARE: u64 = 20_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Bug {
    /// A number of three digits, a hyphen, and some words.
    name: String,
    /// The mistake, its effect, and the check that should fail.
    description: String,
    /// The reason why few seeds find this bug.
    rare: Option<String>,
    /// Whether the simulation of the write-ahead log runs this code, and not that of a cluster.
    #[serde(default)]
    wal: bool,
    /// A seed that fails with this bug. `make sabotage SEEDS=new` writes it.
    seed: Option<u64>,
    append: Option<Append>,
    edit: Vec<Edit>,
    /// The TOML file that lists this bug.
    #[serde(skip)]
    list: PathBuf,
}

/// A replacement within the body of one function.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Edit {
    file: String,
    find: String,
    replace: String,
}

/// Items that the edits need in order to compile. They are added whether the bug is on or off.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Append {
    file: String,
    items: String,
}

impl Bug {
    /// Returns the number in the name, or 0 if there is none.
    fn number(&self) -> usize {
        self.name.split_once('-').and_then(|(number, _)| number.parse().ok()).unwrap_or(0)
    }

    fn seed_limit(&self) -> u64 {
        if self.rare.is_some() { SEEDS_IF_RARE } else { SEEDS }
    }
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read_source(file: &str) -> Option<String> {
    std::fs::read_to_string(root().join(file)).ok()
}

fn parse(list: &Path, text: &str) -> Vec<Bug> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct List {
        bug: Vec<Bug>,
    }
    let List { bug } = toml::from_str(text).unwrap_or_else(|e| panic!("{}: {e}", list.display()));
    bug.into_iter().map(|bug| Bug { list: list.to_owned(), ..bug }).collect()
}

/// Returns all bugs in the order of their numbers.
fn load() -> Vec<Bug> {
    let entries = std::fs::read_dir(root().join("tests/sabotage")).expect("the folder of bugs");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    let lists = paths.filter(|path| path.extension().is_some_and(|e| e == "toml"));
    let read = |list: PathBuf| parse(&list, &std::fs::read_to_string(&list).expect("UTF-8"));
    let mut bugs: Vec<Bug> = lists.flat_map(read).collect();
    bugs.sort_by_key(Bug::number);
    bugs
}

/// Returns the errors in names, descriptions and seeds. Numbers run from 001 without a gap, so no
/// bug is lost unnoticed.
fn entry_errors(bugs: &[Bug]) -> Vec<String> {
    let error = |(at, bug): (usize, &Bug)| {
        let prefix = format!("{:03}-", at + 1);
        let why = if bug.name.strip_prefix(&prefix).is_none_or(str::is_empty) {
            format!("expected the name {prefix}SOME-WORDS")
        } else if bug.description.trim().is_empty() {
            "it has no description".to_owned()
        } else if bug.edit.is_empty() {
            "it has no edit".to_owned()
        } else if bug.seed.is_some_and(|seed| seed >= bug.seed_limit()) {
            format!("its seed must be below {}", bug.seed_limit())
        } else {
            return None;
        };
        Some(format!("{}: {why}", bug.name))
    };
    bugs.iter().enumerate().filter_map(error).collect()
}

#[test]
fn every_planted_bug_applies_exactly_once() {
    let bugs = load();
    assert!(bugs.len() >= 149, "only {} bugs were found", bugs.len());
    let mut errors = entry_errors(&bugs);
    errors.extend(plant::plant(&bugs, read_source).err().unwrap_or_default());
    assert!(errors.is_empty(), "in tests/sabotage:\n{}\n", errors.join("\n"));
}

/// A valid list of one bug, which tests vary.
const EXAMPLE: &str = r#"
[[bug]]
name = "001-a"
description = "Wrong."
[[bug.edit]]
file = "src/x.rs"
find = "b(1, 2)"
replace = "d()"
"#;

#[test]
fn invalid_entries_are_reported() {
    let errors = |text: &str| entry_errors(&parse(Path::new("x.toml"), text));
    let with = |lines: &str| EXAMPLE.replace("description", &format!("{lines}\ndescription"));
    assert_eq!(errors(&with("seed = 999")), [""; 0]);
    assert_eq!(errors(&with("seed = 1000\nrare = 'Seldom.'")), [""; 0]);
    let invalid = [
        ("a gap", EXAMPLE.replace("001", "002")),
        ("a number twice", EXAMPLE.repeat(2)),
        ("no words", EXAMPLE.replace("001-a", "001-")),
        ("no description", EXAMPLE.replace("Wrong.", "")),
        ("no edit", "bug = [{ name = '001-a', description = 'Wrong.', edit = [] }]".to_owned()),
        ("a late seed", with("seed = 1000")),
    ];
    for (what, text) in invalid {
        assert_eq!(errors(&text).len(), 1, "{what}");
    }
}
