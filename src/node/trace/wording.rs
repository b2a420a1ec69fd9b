//! Turns the texts of a trace, and the errors of its parser, into messages for people.

/// The phrases of step-down reasons as traces store them, each with its displayed text.
const STEP_DOWN_PHRASES: [(&str, &str); 5] = [
    ("the members have changed", "the membership changed"),
    ("has handed over to", "transferred leadership to"),
    ("has begun a later view", "started an election with a higher ballot"),
    ("knows a later view or later slots", "has a higher ballot or a more recent log"),
    ("has lost its majority: no answer from", "lost its quorum after receiving no response from"),
];

/// Returns the text to display for the reason why a leader stepped down.
pub(crate) fn step_down_reason(stored: &str) -> String {
    match STEP_DOWN_PHRASES.iter().find(|(phrase, _)| stored.contains(phrase)) {
        Some((phrase, displayed)) => stored.replace(phrase, displayed),
        None => stored.to_owned(),
    }
}

/// Returns the message for a line of a trace file that the JSON parser rejected.
#[cfg_attr(not(feature = "cli"), allow(dead_code, reason = "only the CLI reads trace files"))]
pub(crate) fn invalid_line(number: impl std::fmt::Display, json_error: &str) -> String {
    // The parser sees one line at a time, so the position that it reports is not a file position.
    let cause = json_error.rsplit_once(" at line ").map_or(json_error, |(cause, _)| cause);
    format!("line {number} is not a valid trace line (JSON error: {cause})")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::trace::Line;

    /// Fails if a node ID is lost, or if a reason without a translation is changed.
    #[test]
    fn step_down_reasons_keep_their_values() {
        let cases = [
            ("it has handed over to node 2", "it transferred leadership to node 2"),
            ("node 1 has begun a later view", "node 1 started an election with a higher ballot"),
            ("its event loop stalled for 900 ms", "its event loop stalled for 900 ms"),
        ];
        for (stored, displayed) in cases {
            assert_eq!(step_down_reason(stored), displayed);
        }
    }

    /// Fails if the parser's "line 1" appears next to the line number in the file.
    #[test]
    fn an_invalid_line_is_reported_with_one_line_number() {
        let error = Line::read(b"hello\n").expect_err("not JSON");
        let expected = "line 212 is not a valid trace line (JSON error: expected value)";
        assert_eq!(invalid_line(212, &error), expected);
    }
}
