//! Compares the master's output with the expected output of a test case.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

/// The result of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OutputMatch {
    /// The same bytes, except for the newline of the last line.
    Equal,
    /// The same set of lines, ignoring order, repeats and surrounding whitespace. The grader
    /// accepts this.
    SameLines,
    /// The sets of lines differ.
    Wrong,
}

/// Number of lines to show of a diff.
const DIFF_LINES_MAX: usize = 20;

/// Number of characters to show of a line.
const DIFF_COLUMNS_MAX: usize = 80;

/// Compares an output with the expected output, by the rules of the grader.
pub(crate) fn compare(answer: &[u8], expected: &[u8]) -> OutputMatch {
    if lines(answer) == lines(expected) {
        OutputMatch::Equal
    } else if stripped(answer) == stripped(expected) {
        OutputMatch::SameLines
    } else {
        OutputMatch::Wrong
    }
}

/// Says how many lines the output lacks, and how many it has too many, each after a newline. A
/// comparison of sets notices neither if the lines are repeats, as in the logs of two clients.
pub(crate) fn count_differences(expected: &[u8], answer: &[u8]) -> String {
    let (expected, answer) = (lines(expected), lines(answer));
    let mut awaited: BTreeMap<&[u8], usize> = BTreeMap::new();
    for line in &expected {
        *awaited.entry(line.trim_ascii()).or_default() += 1;
    }
    let mut extra = 0;
    for line in &answer {
        match awaited.get_mut(line.trim_ascii()) {
            Some(count) if *count > 0 => *count -= 1,
            _ => extra += 1,
        }
    }
    let missing: usize = awaited.values().sum();
    let mut text = String::new();
    // Writing to a string cannot fail.
    if missing > 0 {
        let _ = write!(text, "\n      missing lines: {missing} of {} expected", expected.len());
    }
    if extra > 0 {
        let _ = write!(text, "\n      extra lines: {extra} of {} printed", answer.len());
    }
    text
}

/// Returns the first lines that differ, each after a newline: `-` for the expected line, `+` for
/// the actual one.
pub(crate) fn diff(expected: &[u8], answer: &[u8]) -> String {
    let (expected, answer) = (lines(expected), lines(answer));
    let mut diff = String::new();
    let mut shown = 0;
    for at in 0..expected.len().max(answer.len()) {
        let (old, new) = (expected.get(at), answer.get(at));
        if old == new {
            continue;
        }
        for (sign, line) in [('-', old), ('+', new)] {
            if let Some(line) = line {
                // Writing to a string cannot fail.
                let _ = write!(diff, "\n      {sign} {:>4}: {}", at + 1, visible(line));
            }
        }
        shown += 1;
        if shown == DIFF_LINES_MAX {
            diff.push_str("\n      ...");
            break;
        }
    }
    diff
}

fn lines(text: &[u8]) -> Vec<&[u8]> {
    let body = text.strip_suffix(b"\n").unwrap_or(text);
    if body.is_empty() && text.len() <= 1 {
        // Empty text has no lines, while a lone newline is one empty line.
        return vec![&b""[..]; text.len()];
    }
    body.split(|byte| *byte == b'\n').collect()
}

fn stripped(text: &[u8]) -> BTreeSet<&[u8]> {
    lines(text).into_iter().map(<[u8]>::trim_ascii).collect()
}

fn visible(line: &[u8]) -> String {
    let text: String = String::from_utf8_lossy(line).escape_debug().collect();
    match text.char_indices().nth(DIFF_COLUMNS_MAX) {
        Some((end, _)) => format!("{}... ({} bytes)", &text[..end], line.len()),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_compared_as_the_grader_does() {
        let cases: [(&[u8], &[u8], OutputMatch); 9] = [
            (b"0 0: a\n1 1: b\n", b"0 0: a\n1 1: b\n", OutputMatch::Equal),
            (b"0 0: a\n1 1: b\n", b"0 0: a\n1 1: b", OutputMatch::Equal),
            (b"", b"", OutputMatch::Equal),
            (b"1 1: b\n0 0: a\n", b"0 0: a\n1 1: b\n", OutputMatch::SameLines),
            (b"0 0: a \n", b"0 0: a\n", OutputMatch::SameLines),
            (b"0 0: a\n\n", b"0 0: a\n", OutputMatch::Wrong),
            (b"\n", b"", OutputMatch::Wrong),
            (b"0 0: a\n", b"0 0: a\n1 1: b\n", OutputMatch::Wrong),
            (b"0 0: b\n", b"0 0: a\n", OutputMatch::Wrong),
        ];
        for (answer, expected, matched) in cases {
            let names = (answer.escape_ascii(), expected.escape_ascii());
            assert_eq!(compare(answer, expected), matched, "{} / {}", names.0, names.1);
        }
    }

    /// Fails if repeats are counted once, or if another order counts as a difference.
    #[test]
    fn missing_and_extra_repeats_are_counted() {
        let counted = |answer: &[u8]| count_differences(b"a\nb\na\nb\n", answer).trim().to_owned();
        assert_eq!(counted(b"a\nb\n"), "missing lines: 2 of 4 expected");
        assert_eq!(counted(b"a\nb\na\nb\nb\n"), "extra lines: 1 of 5 printed");
        assert_eq!(counted(b"b \nb\na\na"), "");
    }

    #[test]
    fn a_diff_shows_what_differs_and_ends() {
        let text = diff(b"a\nb\nc\n", b"a\nx\xff\nc\nd\n");
        assert_eq!(text, "\n      -    2: b\n      +    2: x\u{fffd}\n      +    4: d");
        let long = diff(&[b'a'; 5000], &b"b\n".repeat(100));
        assert!(long.contains("(5000 bytes)") && long.ends_with("..."), "{long}");
        assert!(long.lines().count() < 50);
    }
}
