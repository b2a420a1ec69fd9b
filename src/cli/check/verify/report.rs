//! Formats the result of `indelible verify`.

use serde_json::{Value, json};

use crate::cli::common::table::table;
use crate::text::terminal::harmless;
use crate::tools::verify::{Comparison, Difference, Log, Verdict};

/// Number of bytes to show of a line that differs, around the first different byte.
const SHOWN_BYTES: usize = 160;

/// Returns a table with a row for each log, and the verdict.
pub(super) fn text(found: &Comparison) -> String {
    let rows = found.logs.iter().map(|log| {
        let is_unread = log.error.is_some() && log.whole.lines == 0;
        let (lines, hash) = match is_unread {
            true => ("-".to_owned(), "-".to_owned()),
            false => (log.whole.lines.to_string(), hash(log)),
        };
        [harmless(log.name.as_bytes()), lines, hash, notes(found, log)]
    });
    let mut text = format!("{}\n{}", table(&["LOG", "LINES", "HASH", ""], rows), why(found));
    for (side, logs) in sides(found) {
        text.push_str(&format!("\n  {}: {side}", harmless(logs.join(", ").as_bytes())));
    }
    text
}

/// Returns the comparison as one JSON object.
pub(super) fn json(found: &Comparison) -> String {
    let log = |log: &Log| -> Value {
        json!({
            "log": log.name,
            "live": log.is_live,
            "lines": log.whole.lines,
            "hash": hash(log),
            "begins": log.first_slot,
            "behind": found.behind(log),
            "torn": log.torn,
            "error": log.error,
            "disorder": log.disorder.as_ref().map(|(line, _)| line),
        })
    };
    let side = |(text, logs): (String, Vec<&str>)| json!({ "logs": logs, "text": text });
    let difference = found.difference.as_ref().map(|difference| {
        let sides: Vec<Value> = sides(found).into_iter().map(side).collect();
        json!({ "line": difference.line, "sides": sides })
    });
    let common = found.common;
    json!({
        "verdict": word(found.verdict()),
        "logs": found.logs.iter().map(log).collect::<Vec<_>>(),
        "from": found.from,
        "common": { "lines": common.lines, "hash": format!("{:016x}", common.hash.value()) },
        "difference": difference,
    })
    .to_string()
}

/// Returns the verdict in one line.
fn why(found: &Comparison) -> String {
    let verdict = word(found.verdict());
    match found.verdict() {
        Verdict::Unknown => format!("{verdict}: no log could be read"),
        Verdict::Identical => {
            format!("{verdict}: {} lines{}{}", found.common.lines, begin(found), limits(found))
        }
        Verdict::Prefix => {
            let behind = found.read().filter(|log| found.behind(log) > 0);
            let behind: Vec<String> = behind
                .map(|log| format!("{} is {}", harmless(log.name.as_bytes()), late(found, log)))
                .collect();
            let hash = found.common.hash.value();
            let (lines, begin) = (found.common.lines, begin(found));
            let common = format!("{lines} lines in common{begin}, hash {hash:016x}");
            format!("{verdict}: {} ({common}){}", behind.join(", "), limits(found))
        }
        Verdict::Differ => {
            format!("{verdict}: the first line that is not the same is {}", differing_line(found))
        }
        Verdict::Disorder => {
            let first = found.logs.iter().find_map(|log| Some((log, log.disorder.as_ref()?)));
            let detail = first.map(|(log, (line, text))| {
                let text = harmless(&text[..text.len().min(SHOWN_BYTES)]);
                format!("{} line {line}: slots must ascend: {text}", harmless(log.name.as_bytes()))
            });
            format!("{verdict}: {}", detail.unwrap_or_default())
        }
    }
}

/// Returns the error message, if the logs differ or one of them is invalid.
pub(super) fn error(found: &Comparison) -> Option<String> {
    match found.verdict() {
        Verdict::Differ => Some(format!("the logs differ at {}", differing_line(found))),
        Verdict::Disorder => {
            let log = found.logs.iter().find(|log| log.disorder.is_some())?;
            let (line, _) = log.disorder.as_ref()?;
            Some(format!(
                "{} is not a valid log: the slot number on line {line} is missing, repeated or \
                 out of order",
                harmless(log.name.as_bytes())
            ))
        }
        Verdict::Unknown | Verdict::Identical | Verdict::Prefix => None,
    }
}

/// Returns the position of the first line that differs, such as "line 2".
fn differing_line(found: &Comparison) -> String {
    let line = found.difference.as_ref().map_or(0, |difference| difference.line);
    // Name the log, because line numbers differ between logs that start at different slots.
    let of = found.from.and_then(|_| sides(found).first()?.1.first().copied());
    let of = of.map(|name| format!(" of {}", harmless(name.as_bytes())));
    let of = of.unwrap_or_default();
    format!("line {line}{of}")
}

fn word(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Unknown => "unknown",
        Verdict::Identical => "identical",
        Verdict::Prefix => "prefix",
        Verdict::Differ => "differ",
        Verdict::Disorder => "no executed log",
    }
}

/// Returns " from slot N on" if the comparison skips the beginning of some log.
fn begin(found: &Comparison) -> String {
    found.from.map_or_else(String::new, |slot| format!(" from slot {slot} on"))
}

/// Returns a caveat for the verdict if some log could not be read.
fn limits(found: &Comparison) -> &'static str {
    let is_whole = found.logs.iter().all(|log| log.error.is_none());
    if is_whole { "" } else { ", of the logs that could be read" }
}

fn hash(log: &Log) -> String {
    format!("{:016x}", log.whole.hash.value())
}

fn late(found: &Comparison, log: &Log) -> String {
    let behind = found.behind(log);
    format!("{behind} line{} behind", if behind == 1 { "" } else { "s" })
}

fn notes(found: &Comparison, log: &Log) -> String {
    let mut notes = Vec::new();
    notes.extend(found.late_begin(log).map(|slot| format!("begins at slot {slot}")));
    if let Some(error) = &log.error {
        notes.push(format!("({})", harmless(error.as_bytes())));
    } else if found.behind(log) > 0 {
        notes.push(late(found, log));
    }
    if log.torn > 0 {
        notes.push(format!("ignored an incomplete last line of {} bytes", log.torn));
    }
    notes.join("; ")
}

/// Returns each version of the line that differs, and the logs that have it.
fn sides(found: &Comparison) -> Vec<(String, Vec<&str>)> {
    let Some(Difference { sides, .. }) = &found.difference else { return Vec::new() };
    let texts: Vec<&[u8]> = sides.iter().map(|(text, _)| text.as_slice()).collect();
    let from = first_difference(&texts).saturating_sub(SHOWN_BYTES / 2);
    let shown = |text: &[u8]| {
        let from = from.min(text.len());
        let to = (from + SHOWN_BYTES).min(text.len());
        let (before, after) =
            (if from > 0 { ".." } else { "" }, if to < text.len() { ".." } else { "" });
        format!("{before}{}{after}", harmless(&text[from..to]))
    };
    let names = |logs: &[usize]| logs.iter().map(|at| found.logs[*at].name.as_str()).collect();
    sides.iter().map(|(text, logs)| (shown(text), names(logs))).collect()
}

/// Returns the position of the first byte that is not the same in all texts.
fn first_difference(texts: &[&[u8]]) -> usize {
    let Some((first, others)) = texts.split_first() else { return 0 };
    let same = |other: &&[u8]| first.iter().zip(*other).take_while(|(a, b)| a == b).count();
    others.iter().map(same).min().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tools::verify::compare_texts;

    /// One log begins later than the others. Fails if it is compared with their first lines, or if
    /// its late start hides a difference.
    #[test]
    fn a_log_that_begins_later_is_compared_from_there() {
        let cases: [(&[&str], &str); 5] = [
            (&["0 a\n3 b\n7 c\n", "3 b\n7 c\n"], "identical: 2 lines from slot 3 on"),
            (
                &["3 b\n7 c\n", "0 a\n3 b\n", "0 a\n3 b\n7 c\n"],
                "is 1 line behind (1 lines in common from slot 3 on",
            ),
            (&["0 a\n3 b\n", "7 c\n"], "is 1 line behind (0 lines in common from slot 7 on"),
            (&["0 a\n3 b\n", "3 c\n"], "differ: the first line that is not the same is line 2 of "),
            (&["0 a\n3 b\n", "2 b\n3 b\n"], "differ: the first line that is not the same is line "),
        ];
        for (logs, expected) in cases {
            let text = super::why(&compare_texts(logs));
            assert!(text.contains(expected), "{logs:?}: {text}");
        }
        let text = super::text(&compare_texts(cases[0].0));
        assert!(text.contains("begins at slot 3"), "{text}");
    }

    #[test]
    fn the_error_names_the_first_bad_line() {
        assert_eq!(error(&compare_texts(&["0 a\n", "0 a\n"])), None);
        let different = error(&compare_texts(&["0 a\n", "0 b\n"]));
        assert_eq!(different.as_deref(), Some("the logs differ at line 1"));
        let mut repeated = compare_texts(&["0 a\n0 a\n", "0 a\n0 a\n"]);
        repeated.logs[0].name = "0.log".to_owned();
        let expected = "0.log is not a valid log: the slot number on line 2 is missing, repeated \
                        or out of order";
        assert_eq!(error(&repeated).as_deref(), Some(expected));
    }

    /// Fails if an unreadable log is shown as an empty log.
    #[test]
    fn an_unread_log_has_no_length_and_no_hash() {
        let text = super::text(&compare_texts(&["!", "0 a\n!"]));
        let rows: Vec<Vec<&str>> =
            text.lines().map(|row| row.split_whitespace().collect()).collect();
        assert_eq!(rows[1], ["!", "-", "-", "(broken)"]);
        assert!(rows[2].contains(&"1") && !rows[2].contains(&"-"), "{text}");
    }

    #[test]
    fn the_place_that_differs_is_shown_of_long_lines() {
        let (a, b) = (b"abcdef".as_slice(), b"abxdef".as_slice());
        assert_eq!(first_difference(&[a, b]), 2);
        assert_eq!(first_difference(&[a, a, b]), 2);
        assert_eq!(first_difference(&[a, b"abcd".as_slice()]), 4);
    }
}
