//! Compares every number of `docs/limits.md` with the constant that `limits.toml` names for it.

use std::collections::BTreeMap;

use super::constants::Constants;
use super::{in_root, read, without_code};
use crate::sources;

/// The units of the page, in bytes or milliseconds.
const UNITS: [(&str, u64); 6] = [
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("s", 1000),
    ("minute minutes", 60_000),
    ("hour hours", 3_600_000),
    ("days", 86_400_000),
];

/// Returns the numbers of a line, each multiplied by its unit. Inline code does not count.
fn numbers(line: &str) -> Vec<u64> {
    let text = without_code(line).replace(',', "");
    let words = text.split(|it: char| !it.is_alphanumeric() && it != '.');
    let words: Vec<&str> = words.map(|word| word.trim_end_matches('.')).collect();
    let mut numbers = Vec::new();
    for (at, word) in words.iter().enumerate() {
        if !word.starts_with(|it: char| it.is_ascii_digit()) {
            continue;
        }
        let next = words.get(at + 1).copied();
        let unit = UNITS.iter().find(|(names, _)| names.split(' ').any(|it| Some(it) == next));
        let (whole, decimals) = word.split_once('.').unwrap_or((word, ""));
        let digits: u64 = format!("{whole}{decimals}").parse().expect("a blank precedes a unit");
        let scale: u64 = decimals.chars().map(|_| 10).product();
        numbers.push(digits * unit.map_or(1, |(_, factor)| *factor) / scale);
    }
    numbers
}

/// Fails if a constant or a number changes alone, if a number has no constant, or if a row is gone.
#[test]
fn documented_limits_match_the_constants() {
    let rows = read(&in_root("tests/tidy/manual/limits.toml"));
    let mut rows: BTreeMap<String, Vec<String>> =
        toml::from_str(&rows).expect("a list for each row");
    let mut constants = Constants::default();
    for file in [sources(&in_root("src")), sources(&in_root("tests/system"))].concat() {
        constants.add(&file, &read(&file));
    }
    let mut complaints = Vec::new();
    for line in read(&in_root("docs/limits.md")).lines() {
        let first_cell = line.split('|').nth(1).unwrap_or_default().trim();
        let mut expected = Vec::new();
        for entry in rows.remove(first_cell).unwrap_or_default() {
            let (file, expression) = entry.split_once(": ").expect("FILE: EXPRESSION");
            assert!(in_root(file).exists(), "{file} has moved: correct limits.toml");
            expected.extend(constants.numbers(&in_root(file), expression));
        }
        let stated = numbers(line);
        if stated != expected {
            complaints.push(format!("{line}\n  states {stated:?}; limits.toml gives {expected:?}"));
        }
    }
    complaints.extend(rows.keys().map(|row| format!("docs/limits.md lacks the row {row}")));
    assert!(complaints.is_empty(), "\n{}\n", complaints.join("\n"));
}

/// Fails if the alert for a full table can name one for which the page has no remedy.
#[test]
fn every_table_has_a_row() {
    let page = read(&in_root("docs/limits.md"));
    let mut tables = Vec::new();
    for file in [sources(&in_root("src/rsm")), sources(&in_root("src/services"))].concat() {
        for call in read(&file).split("TableUsage::new(").skip(1) {
            let name = call.trim_start().strip_prefix('"').and_then(|it| it.split('"').next());
            tables.extend(name.map(|name| format!("`{name}`")));
        }
    }
    assert!(tables.len() > 10, "the tables were not found");
    tables.retain(|table| !page.contains(&format!("\n| {table} |")));
    assert_eq!(tables, [""; 0], "docs/limits.md lacks these tables");
}

#[test]
fn numbers_have_their_units() {
    let row = "| `429` | 1,024, or 1.5 MiB; 20 in 5 s, then 2 sessions for 1 hour. |";
    assert_eq!(numbers(row), [1024, 3 << 19, 20, 5000, 2, 3_600_000]);
}
