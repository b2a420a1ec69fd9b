//! Checks the test names and filters in [`LONG`], [`FULL_ONLY`], the Makefile and the manual.
//!
//! A test runner accepts a filter that matches nothing, so a renamed test would go unnoticed. The
//! check is in this binary because many system tests get their names at run time.

use std::fs;
use std::path::Path;

use libtest_mimic::{Failed, Trial};

use crate::LONG;
use crate::support::entries;
use crate::support::tier::FULL_ONLY;

pub(crate) fn tests() -> Vec<Trial> {
    vec![Trial::test("filters::every_listed_name_matches_a_test", listed_names)]
}

/// Fails if a list still names a test that was renamed or removed.
fn listed_names() -> Result<(), Failed> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut names: Vec<String> = crate::tests().iter().map(|it| it.name().to_owned()).collect();
    let mut stale = Vec::new();
    for &prefix in LONG.iter().chain(FULL_ONLY) {
        if !names.iter().any(|name| name.starts_with(prefix)) {
            stale.push(format!("LONG or FULL_ONLY: {prefix}"));
        }
    }
    names.extend(test_functions(&root.join("src"), "")?);
    names.extend(test_functions(&root.join("tests/tidy"), "")?);
    for file in ["Makefile", "docs/faults.md", "docs/guarantees.md", "docs/testing.md"] {
        let text = fs::read_to_string(root.join(file))?;
        let filters = filters_in(&text, file == "docs/faults.md");
        assert!(!filters.is_empty(), "no test names were found in {file}");
        for filter in filters {
            if !names.iter().any(|name| name.contains(filter)) {
                stale.push(format!("{file}: {filter}"));
            }
        }
    }
    assert!(stale.is_empty(), "these names match no test:\n{}", stale.join("\n"));
    Ok(())
}

/// Returns the names that end in `::` or follow a word that introduces a test. If the text
/// `has_lists` of tests in parentheses, also returns their items.
fn filters_in(text: &str, has_lists: bool) -> Vec<&str> {
    let is_in_name = |it: char| matches!(it, 'a'..='z' | '0'..='9' | '_' | ':');
    let (mut filters, mut previous, mut is_listed) = (Vec::new(), "", false);
    for word in text.split_whitespace().filter(|word| *word != "\\") {
        let name = word.trim_matches(['(', ')', '`', '\'', ',', '.']);
        let is_name = name.starts_with(char::is_alphabetic) && name.chars().all(is_in_name);
        let is_introduced =
            matches!(previous, "--skip" | "--nocapture" | "$(SYSTEM_BENCH)" | "Test:" | "Tests:");
        is_listed |= has_lists && word.starts_with("(`");
        if is_name && (is_introduced || is_listed || name.ends_with("::")) {
            filters.push(name);
        }
        is_listed &= !word.contains(')');
        previous = word;
    }
    filters
}

/// Returns the paths of the test functions below a directory. The paths omit inline modules.
fn test_functions(directory: &Path, parent: &str) -> Result<Vec<String>, Failed> {
    let mut names = Vec::new();
    for path in entries(directory)? {
        let stem = path.file_stem().unwrap_or_default().to_string_lossy();
        let module = if stem == "mod" { parent.to_owned() } else { format!("{parent}{stem}::") };
        if path.is_dir() {
            names.extend(test_functions(&path, &module)?);
        } else if path.extension().is_some_and(|it| it == "rs") {
            let source = fs::read_to_string(&path)?.replace("#[tokio::test", "#[test");
            let tests = source.split("#[test").skip(1);
            let functions = tests.filter_map(|test| test.split_once("fn ")?.1.split_once('('));
            names.extend(functions.map(|(name, _)| format!("{module}{name}")));
        }
    }
    Ok(names)
}
