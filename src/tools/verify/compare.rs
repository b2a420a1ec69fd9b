//! Compares executed logs by reading them in lockstep, line by line.
//!
//! A log may begin later than the others: the output of `chat --from`, or a replica after a cut of
//! the history. All logs are then compared from that log's first slot on.

use crate::rsm::Rolling;
use crate::services::chat::Message;

/// A log that returns its lines in order.
pub(super) trait Lines {
    /// Returns the name of the log.
    fn name(&self) -> String;

    /// Whether the log comes from a running replica.
    fn is_live(&self) -> bool;

    /// Reads the next line, without its newline; returns `false` at the end of the log. Not called
    /// again after the end or an error.
    fn next(&mut self, line: &mut Vec<u8>) -> Result<bool, String>;

    /// Returns the slot below which retention has cut the log. Known after the first line.
    fn cut(&self) -> Option<u64> {
        None
    }

    /// Returns the length of an unfinished last line in bytes.
    fn torn(&self) -> u64;
}

/// The result of a comparison.
#[derive(Debug)]
pub(crate) struct Comparison {
    /// All logs in the given order.
    pub(crate) logs: Vec<Log>,
    /// First slot that is compared, if a file begins later than another log, or history is cut.
    pub(crate) from: Option<u64>,
    /// Checksum of the common prefix of all readable logs.
    pub(crate) common: Checksum,
    /// First line that differs.
    pub(crate) difference: Option<Difference>,
}

/// A log that was compared.
#[derive(Debug)]
pub(crate) struct Log {
    pub(crate) name: String,
    pub(crate) is_live: bool,
    /// Checksum of all lines of the log.
    pub(crate) whole: Checksum,
    /// Length of an unfinished last line in bytes. That line is not compared.
    pub(crate) torn: u64,
    /// Error that has ended the reading early.
    pub(crate) error: Option<String>,
    has_ended: bool,
    /// First line whose slot does not ascend, with its line number. A valid log has no such line.
    pub(crate) disorder: Option<(u64, Vec<u8>)>,
    /// Slot of the first line.
    pub(crate) first_slot: Option<u64>,
    last_slot: Option<u64>,
    /// Number of lines before the first slot that is compared.
    skipped: u64,
}

/// The length and the hash of a prefix of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Checksum {
    pub(crate) lines: u64,
    /// Hash of the lines with their newlines.
    pub(crate) hash: Rolling,
}

/// Extends checksums by a line. Logs that agree repeat each step of the slow hash, so the last step
/// is remembered.
#[derive(Default)]
struct Hasher {
    before: Option<Checksum>,
    line: Vec<u8>,
    after: Checksum,
}

/// A line that is not the same in all logs.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Difference {
    /// Number of the line, from 1.
    pub(crate) line: u64,
    /// Each version of the line, and the logs that have it.
    pub(crate) sides: Vec<(Vec<u8>, Vec<usize>)>,
}

/// The verdict on a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// No log could be read.
    Unknown,
    /// All logs have the same lines.
    Identical,
    /// Every log is a prefix of the longest log.
    Prefix,
    /// Two logs have different lines at the same position.
    Differ,
    /// A file is not an executed log, because its slots do not ascend.
    Disorder,
}

/// Reads all logs to their ends.
pub(super) fn compare(sources: &mut [impl Lines]) -> Comparison {
    let logs = sources.iter().map(Log::of).collect();
    let mut found = Comparison { logs, from: None, common: Checksum::default(), difference: None };
    let mut lines = vec![Vec::new(); sources.len()];
    let mut hasher = Hasher::default();
    let mut open: Vec<usize> = (0..sources.len()).collect();
    open.retain(|at| found.logs[*at].read(&mut sources[*at], &mut lines[*at], &mut hasher));
    found.from = latest_begin(&found.logs).max(sources.iter().filter_map(Lines::cut).max());
    open.retain(|at| {
        let log = &mut found.logs[*at];
        while log.last_slot.is_some() && log.last_slot < found.from {
            log.skipped += 1;
            if !log.read(&mut sources[*at], &mut lines[*at], &mut hasher) {
                return false;
            }
        }
        true
    });
    while let Some(first) = open.first() {
        let is_same = open.iter().all(|at| have_same_content(&lines[*at], &lines[*first]));
        if found.difference.is_none() && !is_same {
            found.difference = Some(difference(found.logs[*first].whole.lines, &open, &lines));
        }
        if found.difference.is_none() && !found.logs.iter().any(|log| log.has_ended) {
            found.common = hasher.extend(found.common, &lines[*first]);
        }
        open.retain(|at| found.logs[*at].read(&mut sources[*at], &mut lines[*at], &mut hasher));
    }
    for (log, source) in found.logs.iter_mut().zip(sources) {
        log.torn = source.torn();
    }
    found
}

/// Returns the first slot of the file that begins last, if another log begins earlier.
fn latest_begin(logs: &[Log]) -> Option<u64> {
    let first = logs.iter().filter_map(|log| log.first_slot).min();
    let files = logs.iter().filter(|log| !log.is_live);
    files.filter_map(|log| log.first_slot).max().filter(|last| Some(*last) > first)
}

impl Comparison {
    /// Returns the verdict. A log with a read error is compared up to that error.
    pub(crate) fn verdict(&self) -> Verdict {
        if self.difference.is_some() {
            Verdict::Differ
        } else if self.logs.iter().any(|log| log.disorder.is_some()) {
            Verdict::Disorder
        } else if self.read().next().is_none() {
            Verdict::Unknown
        } else if self.read().all(|log| self.behind(log) == 0) {
            Verdict::Identical
        } else {
            Verdict::Prefix
        }
    }

    /// Returns the number of lines that a log lacks compared with the longest.
    pub(crate) fn behind(&self, log: &Log) -> u64 {
        let longest = self.read().map(Log::compared).max();
        longest.unwrap_or(0).saturating_sub(log.compared())
    }

    /// Returns the first slot of a log that begins later than another.
    pub(crate) fn late_begin(&self, log: &Log) -> Option<u64> {
        let first = self.logs.iter().filter_map(|log| log.first_slot).min();
        log.first_slot.filter(|slot| Some(*slot) > first)
    }

    /// Returns the logs that could be read to their ends.
    pub(crate) fn read(&self) -> impl Iterator<Item = &Log> {
        self.logs.iter().filter(|log| log.error.is_none())
    }
}

impl Log {
    fn of(source: &impl Lines) -> Log {
        Log {
            name: source.name(),
            is_live: source.is_live(),
            whole: Checksum::default(),
            torn: 0,
            error: None,
            has_ended: false,
            disorder: None,
            first_slot: None,
            last_slot: None,
            skipped: 0,
        }
    }

    /// Reads the next line; returns `false` if there is none.
    fn read(&mut self, source: &mut impl Lines, line: &mut Vec<u8>, hasher: &mut Hasher) -> bool {
        match source.next(line) {
            Ok(true) => {
                self.whole = hasher.extend(self.whole, line);
                self.record_slot(line);
                return true;
            }
            Ok(false) => self.has_ended = true,
            Err(error) => self.error = Some(error),
        }
        false
    }

    /// Returns the number of lines that are compared.
    fn compared(&self) -> u64 {
        self.whole.lines - self.skipped
    }

    fn record_slot(&mut self, line: &[u8]) {
        let slot = slot_of(line);
        let ascends = slot.is_some() && slot > self.last_slot;
        if !ascends && self.disorder.is_none() {
            self.disorder = Some((self.whole.lines, line.to_owned()));
        }
        self.first_slot = self.first_slot.or(slot);
        self.last_slot = slot.max(self.last_slot);
    }
}

impl Hasher {
    fn extend(&mut self, before: Checksum, line: &[u8]) -> Checksum {
        if self.before != Some(before) || self.line != line {
            let mut hash = before.hash;
            hash.mix(line);
            hash.mix(b"\n");
            self.before = Some(before);
            line.clone_into(&mut self.line);
            self.after = Checksum { lines: before.lines + 1, hash };
        }
        self.after
    }
}

/// Returns the slot at the beginning of a line.
fn slot_of(line: &[u8]) -> Option<u64> {
    let digits = line.split(|byte| *byte == b' ').next()?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Whether two lines have the same content. `chat` and an executed log print the same message in
/// different ways, and editors change blanks at the end of a line.
fn have_same_content(one: &[u8], other: &[u8]) -> bool {
    if one.trim_ascii_end() == other.trim_ascii_end() {
        return true;
    }
    let messages = Message::read(one).zip(Message::read(other));
    messages.is_some_and(|((slot, one), (at, other))| slot == at && one.is_like(&other))
}

fn difference(line: u64, open: &[usize], lines: &[Vec<u8>]) -> Difference {
    let mut sides: Vec<(Vec<u8>, Vec<usize>)> = Vec::new();
    for at in open {
        match sides.iter_mut().find(|(text, _)| have_same_content(text, &lines[*at])) {
            Some((_, logs)) => logs.push(*at),
            None => sides.push((lines[*at].clone(), vec![*at])),
        }
    }
    Difference { line, sides }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Lines from memory; `!` is an error.
    struct Text(&'static str, std::str::Lines<'static>);

    impl Lines for Text {
        fn name(&self) -> String {
            self.0.to_owned()
        }

        fn is_live(&self) -> bool {
            false
        }

        fn next(&mut self, line: &mut Vec<u8>) -> Result<bool, String> {
            let next = self.1.next();
            *line = next.unwrap_or_default().as_bytes().to_owned();
            if next == Some("!") { Err("broken".to_owned()) } else { Ok(next.is_some()) }
        }

        fn torn(&self) -> u64 {
            0
        }
    }

    /// Compares logs in memory.
    pub(crate) fn compare_texts(logs: &[&'static str]) -> Comparison {
        let mut logs: Vec<Text> = logs.iter().map(|text| Text(text, text.lines())).collect();
        compare(&mut logs)
    }

    /// Fails if the first or last line is not compared, if a log that ended counts as an empty line
    /// or a failed log as a short one, if only the first log is compared with the others, or if
    /// slots are compared as text.
    #[test]
    fn logs_are_identical_prefixes_different_or_none() {
        let cases: [(&[&str], Verdict, u64, Option<u64>); 15] = [
            (&["", ""], Verdict::Identical, 0, None),
            (&["0 a\n1 b\n", "0 a\n1 b\n"], Verdict::Identical, 2, None),
            (&["0 a\n1 b\n", "0 a\n1 b\n", "0 a\n1 b\n"], Verdict::Identical, 2, None),
            (&["9 a\n10 b\n", "9 a\n10 b\n"], Verdict::Identical, 2, None),
            (&["0 a\n1 b\n", "0 a\n"], Verdict::Prefix, 1, None),
            (&["", "0 a\n3 b\n", "0 a\n"], Verdict::Prefix, 0, None),
            (&["0 a\n1 b\n", "0 a\n1 c\n"], Verdict::Differ, 1, Some(2)),
            (&["0 x\n1 b\n", "0 a\n1 b\n"], Verdict::Differ, 0, Some(1)),
            (&["0 a\n", "0 a\n1 b\n2 c\n", "0 a\n1 b\n2 d\n"], Verdict::Differ, 1, Some(3)),
            (&["0 a\n1 b\n2 c\n", "0 a\n2 c\n"], Verdict::Differ, 1, Some(2)),
            (&["0 a\n0 a\n", "0 a\n0 a\n"], Verdict::Disorder, 2, None),
            (&["0 a\nhello\n", "0 a\n"], Verdict::Disorder, 1, None),
            (&["0 a\n1 b\n", "0 a\n!\n", "0 a\n1 b\n"], Verdict::Identical, 2, None),
            (&["!\n", "!\n"], Verdict::Unknown, 0, None),
            (&["0 a\n1 b\n", "0 b\n!\n"], Verdict::Differ, 0, Some(1)),
        ];
        for (logs, verdict, common, line) in cases {
            let found = compare_texts(logs);
            assert_eq!(found.verdict(), verdict, "{logs:?}");
            assert_eq!(found.common.lines, common, "{logs:?}");
            assert_eq!(found.difference.as_ref().map(|it| it.line), line, "{logs:?}");
        }
    }

    /// Fails if lines are compared only as text, or so loosely that other messages pass.
    #[test]
    fn a_list_that_chat_printed_is_the_log_that_a_node_wrote() {
        let logged = "0 a\\u{3a}b: C:\\u{5c}x\\u{9}y\n1 a: \n";
        assert_eq!(
            compare_texts(&[logged, "0 a:b: C:\\x\ty  \n1 a:\n"]).verdict(),
            Verdict::Identical
        );
        assert_eq!(compare_texts(&[logged, "0 a:b: C:\\x y\n1 a: \n"]).verdict(), Verdict::Differ);
        assert_eq!(compare_texts(&[logged, "0 a:b: C:\\x\ty\n2 a: \n"]).verdict(), Verdict::Differ);
        assert_eq!(compare_texts(&["0 a\\u{3a} b: c\n", "0 a: b: c\n"]).verdict(), Verdict::Differ);
    }

    #[test]
    fn each_log_is_read_to_its_end_and_hashed_and_each_side_is_named() {
        let found = compare_texts(&["0 a\n1 b\n2 x\n", "0 a\n1 c\n", "0 a\n1 b\n"]);
        let lines: Vec<u64> = found.logs.iter().map(|log| log.whole.lines).collect();
        assert_eq!(lines, [3, 2, 2]);
        let whole = |bytes: &[u8]| {
            let mut hash = Rolling::default();
            hash.mix(bytes);
            hash
        };
        assert_eq!(found.logs[0].whole.hash, whole(b"0 a\n1 b\n2 x\n"));
        assert_eq!(found.common.hash, whole(b"0 a\n"));
        let sides = vec![(b"1 b".to_vec(), vec![0, 2]), (b"1 c".to_vec(), vec![1])];
        assert_eq!(found.difference, Some(Difference { line: 2, sides }));
        assert_eq!(found.behind(&found.logs[1]), 1);
    }

    /// Fails if a remembered hash is reused for a different line, or after different lines.
    #[test]
    fn hash_of_a_log_does_not_depend_on_other_logs() {
        let texts = ["0 a\n1 b\n2 c\n", "0 a\n1 x\n2 c\n"];
        for (log, text) in compare_texts(&texts).logs.iter().zip(texts) {
            let mut expected = Rolling::default();
            expected.mix(text.as_bytes());
            assert_eq!(log.whole.hash, expected, "{text}");
        }
    }
}
