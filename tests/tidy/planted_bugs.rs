//! The planted bugs of `tests/sabotage/*.toml`, which the simulator or a directed test must find.
//!
//! This file reads the bugs and checks that they still apply. `plant` writes them into the sources,
//! `program` builds and runs these sources, and `runner` is `make sabotage`. `CONTRIBUTING.md`
//! describes the format.

mod plant;
mod program;
mod runner;

use std::path::{Path, PathBuf};

use serde::Deserialize;

/// The number of seeds within which the simulator must find a bug that has no directed test.
const SEEDS: u64 = 5_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Bug {
    /// A number of three digits, a hyphen, and some words.
    name: String,
    /// The mistake, its effect, and the check that should fail.
    description: String,
    /// The name of a unit test that fails with this bug, if few seeds find it.
    test: Option<String>,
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

/// Returns the errors in names, descriptions, seeds and tests. The bugs must be in the order of
/// their numbers, and `code` must hold all unit tests.
fn entry_errors(bugs: &[Bug], code: &str) -> Vec<String> {
    let error = |(at, bug): (usize, &Bug)| {
        let words = bug.name.strip_prefix(&format!("{:03}-", bug.number()));
        let tests = bug.test.as_ref().map(|test| code.matches(&format!("fn {test}(")).count());
        let why = if bug.number() == 0 || words.is_none_or(str::is_empty) {
            "expected a name like 007-some-words".to_owned()
        } else if at > 0 && bugs[at - 1].number() == bug.number() {
            format!("{} has the same number", bugs[at - 1].name)
        } else if bug.description.trim().is_empty() {
            "it has no description".to_owned()
        } else if bug.edit.is_empty() {
            "it has no edit".to_owned()
        } else if bug.seed.is_some_and(|seed| seed >= SEEDS) {
            format!("its seed must be below {SEEDS}")
        } else if bug.test.is_some() && (bug.seed.is_some() || bug.wal) {
            "a bug with a test has neither `seed` nor `wal`".to_owned()
        } else {
            let count = tests.filter(|count| *count != 1)?;
            format!("{count} functions in src have the name of its test")
        };
        Some(format!("{}: {why}", bug.name))
    };
    bugs.iter().enumerate().filter_map(error).collect()
}

#[test]
fn every_planted_bug_applies_exactly_once() {
    let bugs = load();
    assert!(bugs.len() >= 156, "only {} bugs were found", bugs.len());
    let read = |path| std::fs::read_to_string(path).expect("a source file is UTF-8");
    let code: String = crate::sources(&root().join("src")).into_iter().map(read).collect();
    let mut errors = entry_errors(&bugs, &code);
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
    let code = "fn one() {} fn two() {} fn two() {}";
    let errors = |text: &str| entry_errors(&parse(Path::new("x.toml"), text), code);
    let with = |lines: &str| EXAMPLE.replace("description", &format!("{lines}\ndescription"));
    assert_eq!(errors(&with("seed = 4999")), [""; 0]);
    assert_eq!(errors(&with("test = 'one'")), [""; 0]);
    let invalid = [
        ("no number", EXAMPLE.replace("001", "000")),
        ("a number twice", EXAMPLE.repeat(2)),
        ("no words", EXAMPLE.replace("001-a", "001-")),
        ("no description", EXAMPLE.replace("Wrong.", "")),
        ("no edit", "bug = [{ name = '001-a', description = 'Wrong.', edit = [] }]".to_owned()),
        ("a late seed", with("seed = 5000")),
        ("a missing test", with("test = 'three'")),
        ("an ambiguous test", with("test = 'two'")),
        ("a test and a seed", with("test = 'one'\nseed = 1")),
    ];
    for (what, text) in invalid {
        assert_eq!(errors(&text).len(), 1, "{what}");
    }
}
