//! Turns the texts of a trace, and the errors of its parser, into messages for people.
//!
//! Traces of release 0.11.0 and earlier store some texts in a different wording.

/// The phrases of step-down reasons as earlier traces store them, each with its displayed text.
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

/// Returns the text to display for a command in a trace.
///
/// Only a whole label is translated. A user's text is always stored with other words, such as
/// `NAME: TEXT` or `NAME joins`, so it never equals a label.
pub(crate) fn command_label(stored: &str) -> String {
    let number_between = |prefix: &str, suffix: &str| -> Option<u64> {
        stored.strip_circumfix(prefix, suffix)?.parse().ok()
    };
    if let Some(version) = number_between("version ", " of the service begins") {
        return format!("activate service version {version}");
    }
    if let Some(slot) = number_between("cut before slot ", "") {
        return format!("truncate history before slot {slot}");
    }
    let displayed = match stored {
        "a request, refused for lack of room" => "rejected request (resource limit reached)",
        "a check of the time" => "record the current time",
        "the time is set back" => "set the cluster clock back",
        "snapshot after a cut" => "snapshot after history truncation",
        other => other,
    };
    displayed.to_owned()
}

/// Returns the message for a line of a trace file that the JSON parser rejected.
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
            ("the members have changed", "the membership changed"),
            (
                "another member knows a later view or later slots",
                "another member has a higher ballot or a more recent log",
            ),
            (
                "it has lost its majority: no answer from node 1, node 2",
                "it lost its quorum after receiving no response from node 1, node 2",
            ),
            ("its event loop stalled for 900 ms", "its event loop stalled for 900 ms"),
        ];
        for (stored, displayed) in cases {
            assert_eq!(step_down_reason(stored), displayed);
        }
    }

    /// Fails if a label is not translated, or if a user's text that contains a label is changed.
    #[test]
    fn only_whole_command_labels_are_translated() {
        let cases = [
            ("a request, refused for lack of room", "rejected request (resource limit reached)"),
            ("a check of the time", "record the current time"),
            ("the time is set back", "set the cluster clock back"),
            ("version 2 of the service begins", "activate service version 2"),
            ("cut before slot 4120", "truncate history before slot 4120"),
            ("snapshot after a cut", "snapshot after history truncation"),
        ];
        for (stored, displayed) in cases {
            assert_eq!(command_label(stored), displayed);
            let from_users = [
                format!("ann: {stored}"),
                format!("{stored}: {stored}"),
                format!("{stored} joins"),
                format!("{stored} acknowledges the results up to poll 3"),
                format!("lock {stored}"),
            ];
            for text in from_users {
                assert_eq!(command_label(&text), text);
            }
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
