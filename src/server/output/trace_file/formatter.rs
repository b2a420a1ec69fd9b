//! The formatter of a trace: formats events as lines, and adds the time.
//!
//! A busy node decides and applies thousands of slots a second, and these events carry only a slot
//! number. The formatter merges consecutive slots into one line, because a line for each slot would
//! cost more than all other lines together.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::node::trace::annotation::{Annotation, Details, TextOf};
use crate::node::trace::{Line, LineEncoder, Sent};
use crate::paxos::{Envelope, Observed, Slot};

/// The minimum interval between two timestamp lines. A message between nodes takes longer, so
/// timestamps still order a send before its receipt.
const TIME_STEP: Duration = Duration::from_micros(20);

/// Formats events as lines.
pub(super) struct Formatter {
    encoder: LineEncoder,
    /// The start time, as a monotonic instant and in microseconds since 1970. Timestamps are
    /// offsets from it, so a change of the system clock does not reorder the trace.
    start: (Instant, u64),
    /// The time of the last timestamp line.
    stamped: Duration,
    /// The slots that are not written yet.
    executed: Option<Executed>,
    /// The source of the texts of commands. Without it, the trace names no command.
    text_of: Option<TextOf>,
}

/// A run of consecutive slots that were decided and applied, with the time at which it began.
struct Executed {
    at: Duration,
    first: Slot,
    end: Slot,
    /// Whether the slot `end` is decided, too.
    is_ahead: bool,
}

impl Formatter {
    pub(super) fn new(text_of: Option<TextOf>) -> Formatter {
        let start = read_clocks();
        let encoder = LineEncoder::default();
        Formatter { encoder, start, stamped: Duration::ZERO, executed: None, text_of }
    }

    /// Appends the line for an event, after a timestamp line if time has passed. A start event
    /// comes before its timestamp, because a trace must begin with a start. Decided and applied
    /// slots may be buffered until the next event, or until `finish`.
    pub(super) fn write(&mut self, observed: Observed<'_>, lines: &mut Vec<u8>) {
        if self.executed.as_mut().is_some_and(|executed| executed.add(observed)) {
            return;
        }
        self.finish(lines);
        let now = self.start.0.elapsed();
        match observed {
            Observed::Decided(slot) => {
                let (first, end) = (slot, slot);
                self.executed = Some(Executed { at: now, first, end, is_ahead: true });
            }
            Observed::Started(..) => {
                self.encoder.line(observed).write(lines);
                self.write_details(observed, lines);
                self.write_time(now, lines);
            }
            _ => {
                self.pass_time(now, lines);
                self.write_details(observed, lines);
                self.encoder.line(observed).write(lines);
            }
        }
    }

    /// Appends the line for a message that fault injection has dropped.
    pub(super) fn write_lost(&mut self, lost: &Envelope, lines: &mut Vec<u8>) {
        self.finish(lines);
        self.pass_time(self.start.0.elapsed(), lines);
        self.write_details(Observed::Sent(lost), lines);
        Line::Lost(Sent::of(lost)).write(lines);
    }

    /// Appends the line for a message to a peer, which was queued or dropped at the time `at`.
    pub(super) fn write_sent(
        &mut self,
        envelope: &Envelope,
        at: Instant,
        is_dropped: bool,
        lines: &mut Vec<u8>,
    ) {
        self.finish(lines);
        self.pass_time(at - self.start.0, lines);
        if let Some(details) = Details::of(Observed::Sent(envelope), self.text_of) {
            Annotation::Details(Details { is_dropped, ..details }).write(lines);
        }
        Line::Sent(Sent::of(envelope)).write(lines);
    }

    /// Appends an annotation with its exact time. With an older time, a receipt could seem to
    /// precede the sending of its message.
    pub(super) fn write_annotation(&mut self, annotation: &Annotation, lines: &mut Vec<u8>) {
        self.finish(lines);
        self.write_time(self.start.0.elapsed(), lines);
        annotation.write(lines);
    }

    fn write_details(&self, observed: Observed<'_>, lines: &mut Vec<u8>) {
        if let Some(details) = Details::of(observed, self.text_of) {
            Annotation::Details(details).write(lines);
        }
    }

    /// Appends the buffered run of decided and applied slots.
    pub(super) fn finish(&mut self, lines: &mut Vec<u8>) {
        let Some(Executed { at, first, end, is_ahead }) = self.executed.take() else { return };
        self.pass_time(at, lines);
        if first < end {
            Line::Executed(first, end).write(lines);
        }
        if is_ahead {
            Line::Decided(end).write(lines);
        }
    }

    fn pass_time(&mut self, now: Duration, lines: &mut Vec<u8>) {
        if now >= self.stamped + TIME_STEP {
            self.write_time(now, lines);
        }
    }

    fn write_time(&mut self, now: Duration, lines: &mut Vec<u8>) {
        Line::At(self.start.1 + now.as_micros() as u64).write(lines);
        self.stamped = now;
    }
}

/// Returns one moment as a monotonic instant and in microseconds since 1970.
fn read_clocks() -> (Instant, u64) {
    let read = || {
        let instant = Instant::now();
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        (instant.elapsed(), instant, since.as_micros() as u64)
    };
    // If the thread is preempted between the two clocks, the whole trace is shifted against those
    // of its peers. So the quickest of several readings counts.
    let (_, instant, us) = read().min(read()).min(read());
    (instant, us)
}

impl Executed {
    /// Extends the run if the event decides or applies its next slot. Returns whether it did.
    fn add(&mut self, observed: Observed<'_>) -> bool {
        match observed {
            Observed::Decided(slot) if !self.is_ahead && slot == self.end => self.is_ahead = true,
            Observed::Applied(slot) if self.is_ahead && slot == self.end => {
                (self.end, self.is_ahead) = (slot.next(), false);
            }
            _ => return false,
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::{Record, testing};

    fn written(formatter: &mut Formatter, observed: &[Observed<'_>]) -> Vec<Line> {
        let mut text = Vec::new();
        observed.iter().for_each(|observed| formatter.write(*observed, &mut text));
        formatter.finish(&mut text);
        let lines = text.split_inclusive(|byte| *byte == b'\n');
        lines.map(|line| Line::read(line).expect("a line")).collect()
    }

    /// Fails if an ordinary trace holds the text of a command.
    #[test]
    fn texts_are_written_only_on_request() {
        let record = Record::Learned { first: Slot(3), commands: vec![testing::command(1)] };
        let secret: TextOf = |_| Some("secret".to_owned().into());
        for text_of in [None, Some(secret)] {
            let mut text = Vec::new();
            Formatter::new(text_of).write(Observed::Recorded(&record), &mut text);
            let mut lines = text.split_inclusive(|byte| *byte == b'\n');
            assert!(lines.all(|line| Line::read(line).is_ok()), "released programs read on");
            assert_eq!(String::from_utf8_lossy(&text).contains("secret"), text_of.is_some());
        }
    }

    /// Fails if the time is missing after a pause, or if each line has a time.
    #[test]
    fn lines_that_follow_at_once_share_a_time() {
        let mut formatter = Formatter::new(None);
        let mut lines = |stamped| {
            formatter.stamped = stamped;
            written(&mut formatter, &[Observed::Synced]).len()
        };
        std::thread::sleep(TIME_STEP);
        assert_eq!([lines(Duration::ZERO), lines(Duration::from_secs(3600))], [2, 1]);
    }

    /// Fails if merging hides a slot that is skipped, applied twice or applied too early. Also
    /// fails if the merged line is written after a later event.
    #[test]
    fn only_consecutive_slots_are_merged() {
        use Observed::{Applied, Decided, Synced};
        let mut formatter =
            Formatter { stamped: Duration::from_secs(3600), ..Formatter::new(None) };
        let in_turn = [5, 6, 7].map(|it| [Decided(Slot(it)), Applied(Slot(it))]).concat();
        assert_eq!(written(&mut formatter, &in_turn), [Line::Executed(Slot(5), Slot(8))]);
        let then = [Decided(Slot(1)), Applied(Slot(1)), Decided(Slot(2)), Synced];
        let lines = [Line::Executed(Slot(1), Slot(2)), Line::Decided(Slot(2)), Line::Synced(0)];
        assert_eq!(written(&mut formatter, &then), lines);
        let wrong = [Decided(Slot(1)), Decided(Slot(2)), Applied(Slot(1)), Applied(Slot(1))];
        let (decided, applied) = (|it| Line::Decided(Slot(it)), Line::Applied(Slot(1)));
        assert_eq!(
            written(&mut formatter, &wrong),
            [decided(1), decided(2), applied.clone(), applied]
        );
    }
}
