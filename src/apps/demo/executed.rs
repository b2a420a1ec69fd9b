//! Checks that the replicas' executed logs are equal and match the clients' acknowledgements.
//!
//! A separate process, `indelible verify`, compares the logs with each other.

use std::collections::BTreeMap;
use std::path::Path;

use super::{Error, program};
use crate::tools::load::storm::Acknowledgement;

/// Runs `indelible verify` on the log files in `folder`, and returns its output.
///
/// # Errors
///
/// If a log file is neither identical to the longest log nor a prefix of it.
pub(super) fn verify(program: &Path, folder: &Path, logs: &[String]) -> Result<String, Error> {
    let args = ["verify"].into_iter().chain(logs.iter().map(String::as_str));
    program::run(program, folder, args)?.success("verify")
}

/// Checks that an executed log holds each acknowledged message once, at its slot, and no others.
///
/// # Errors
///
/// A description of the first difference.
pub(super) fn check(log: &str, acknowledged: &[Acknowledgement]) -> Result<(), String> {
    let by_slot: BTreeMap<u64, String> =
        acknowledged.iter().map(|it| (it.slot, it.line())).collect();
    if by_slot.len() < acknowledged.len() {
        return Err("two messages were acknowledged for the same log slot".to_owned());
    }
    let mut executed = log.lines();
    for line in by_slot.values() {
        match executed.next() {
            Some(found) if found == line => (),
            Some(found) => {
                return Err(format!(
                    "expected the acknowledged message {} next in the log, but found {}",
                    describe(line),
                    describe(found)
                ));
            }
            None => {
                return Err(format!(
                    "message {} was acknowledged but not executed",
                    describe(line)
                ));
            }
        }
    }
    match executed.next() {
        Some(found) => {
            Err(format!("message {} was executed but not acknowledged", describe(found)))
        }
        None => Ok(()),
    }
}

/// Formats a log line for an error message: `"2: hello" (slot 57)`.
pub(super) fn describe(line: &str) -> String {
    match line.split_once(' ') {
        Some((slot, text)) => format!("\"{text}\" (slot {slot})"),
        None => format!("\"{line}\""),
    }
}

/// Returns the whole lines of a log, without a torn last line.
pub(super) fn whole_lines(log: &str) -> &str {
    &log[..log.rfind('\n').map_or(0, |at| at + 1)]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a missing line, an extra line, or two messages in one slot go unnoticed.
    #[test]
    fn the_check_can_fail_in_each_of_its_parts() {
        let acknowledged = |client, number, slot| Acknowledgement { client, number, slot };
        // Acknowledgements need not arrive in the order of the log.
        let two = [acknowledged(1, 0, 3), acknowledged(0, 0, 0)];
        let log = "0 0: message 0\n3 1: message 0\n";
        assert_eq!(check(log, &two), Ok(()));
        let cases = [
            ("0 0: message 0\n", "but not executed"),
            ("0 0: message 0\n2 1: message 0\n", "expected the acknowledged"),
            ("0 0: message 0\n3 1: message 0\n4 1: message 0\n", "not acknowledged"),
            ("0 0: message 0\n1 0: message 0\n3 1: message 0\n", "expected the acknowledged"),
        ];
        for (log, why) in cases {
            assert!(check(log, &two).is_err_and(|output| output.contains(why)), "{log}");
        }
        let shared = [acknowledged(0, 0, 0), acknowledged(1, 0, 0)];
        assert!(
            check("0 0: message 0\n", &shared)
                .is_err_and(|output| output.contains("same log slot"))
        );
    }

    #[test]
    fn a_torn_line_does_not_count() {
        assert_eq!(["", "a", "a\nb", "a\nb\n"].map(whole_lines), ["", "", "a\n", "a\nb\n"]);
    }
}
