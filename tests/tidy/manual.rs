//! Checks the manual against itself and against the sources.
//!
//! `links` follows every link. `limits` compares `docs/limits.md` with the constants, which
//! `constants` evaluates.

mod constants;
mod limits;
mod links;

use std::path::{Path, PathBuf};

/// Returns the absolute path of a file or folder of the repository.
fn in_root(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

fn read(path: &Path) -> String {
    let bytes = std::fs::read(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns Markdown without its inline code.
fn without_code(text: &str) -> String {
    text.split('`').step_by(2).collect()
}

/// Fails if an operator who gets an alert finds no remedy for it.
#[test]
fn troubleshooting_has_every_alert() {
    let page = read(&in_root("docs/troubleshooting.md"));
    let rules = read(&in_root("packaging/alerts.yml"));
    let names = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: Indelible"));
    let mut names: Vec<&str> = names.collect();
    assert!(names.contains(&"NoLeader"), "the alerts were not found");
    names.retain(|name| !page.contains(&format!("`{name}`")));
    assert_eq!(names, [""; 0], "docs/troubleshooting.md lacks these alerts");
}

/// Fails if `inspect --records` can print a kind of record that the manual does not explain.
#[test]
fn audit_explains_every_record() {
    let page = read(&in_root("docs/audit.md"));
    let source = read(&in_root("src/paxos/durable/record.rs"));
    let lines = source.lines().skip_while(|line| *line != "pub enum Record {");
    let variants = lines.take_while(|line| *line != "}").filter_map(|line| {
        let (name, _) = line.strip_prefix("    ")?.split_once([' ', '('])?;
        name.starts_with(char::is_uppercase).then_some(name)
    });
    let unexplained = variants.filter(|name| !page.contains(&format!("| `{name} ")));
    // A repair adds `Lost` in memory, and no log contains it.
    assert_eq!(Vec::from_iter(unexplained), ["Lost"]);
}

/// Fails if the manual and `--help` list different exit statuses.
#[test]
fn troubleshooting_has_every_exit_status() {
    let statuses = |text: &str| -> Vec<u8> {
        let first_words =
            text.lines().filter_map(|line| line.trim_start_matches('|').split_whitespace().next());
        first_words.filter_map(|word| word.parse().ok()).collect()
    };
    let in_help = statuses(&read(&in_root("src/cli/common/exit.rs")));
    assert!(in_help.contains(&78), "the table of --help was not found");
    assert_eq!(statuses(&read(&in_root("docs/troubleshooting.md"))), in_help);
}

/// Fails if a function on the path of a vote or of a restart is renamed or moved.
#[test]
fn architecture_names_existing_functions() {
    let page = read(&in_root("docs/architecture.md"));
    let sections = page.split("\n## ").filter(|section| section.starts_with("The path of a "));
    let lines = Vec::from_iter(sections.flat_map(str::lines));
    assert!(lines.len() > 10, "the two lists were not found");
    for line in lines {
        let Some((before, after)) = line.split_once("` in [`") else {
            assert!(!line.starts_with(char::is_numeric), "this step names no function: {line}");
            continue;
        };
        let function = before.rsplit('`').next().unwrap_or_default();
        let file = after.split('`').next().unwrap_or_default();
        assert!(after.contains(&format!("](../src/{file})")), "the link differs: {line}");
        let source = read(&in_root(&format!("src/{file}")));
        let is_defined = ['(', '<'].iter().any(|it| source.contains(&format!("fn {function}{it}")));
        assert!(is_defined, "src/{file} has no function `{function}`");
    }
}
