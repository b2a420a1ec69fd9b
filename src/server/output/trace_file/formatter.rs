//! The formatter of a trace: formats events as lines, and adds the time.
//!
//! A busy node decides and applies thousands of slots a second, and these events carry nothing but
//! the number of the slot. So the formatter joins them: a line for each slot would cost more than
//! all other lines together.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::node::trace::{Line, Sent, Teller};
use crate::paxos::{Envelope, Observed, Slot};

/// The shortest time between two lines with a time. A message between two nodes takes longer, so
/// the times show which event is the cause of another.
const TIME_STEP: Duration = Duration::from_micros(20);

/// Formats events as lines.
pub(super) struct Formatter {
    teller: Teller,
    /// The start of the clock, also in microseconds since 1970. A change of the system clock does
    /// not reorder the trace.
    start: (Instant, u64),
    /// The time of the last line with a time.
    told: Duration,
    /// The slots that are not written yet.
    executed: Option<Executed>,
}

/// Slots that were decided and applied in turn, from this time on.
struct Executed {
    at: Duration,
    first: Slot,
    end: Slot,
    /// Whether the slot `end` is decided, too.
    is_ahead: bool,
}

impl Default for Formatter {
    fn default() -> Formatter {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let start = (Instant::now(), since.as_micros() as u64);
        Formatter { teller: Teller::default(), start, told: Duration::ZERO, executed: None }
    }
}

impl Formatter {
    /// Appends the line of an event. A line with the time precedes it if time has passed. It
    /// follows a start, because a trace begins with a start. Decided and applied slots may wait for
    /// the next event, or for `finish`.
    pub(super) fn write(&mut self, heard: Observed<'_>, lines: &mut Vec<u8>) {
        if self.executed.as_mut().is_some_and(|executed| executed.add(heard)) {
            return;
        }
        self.finish(lines);
        let now = self.start.0.elapsed();
        match heard {
            Observed::Decided(slot) => {
                let (first, end) = (slot, slot);
                self.executed = Some(Executed { at: now, first, end, is_ahead: true });
            }
            Observed::Started(..) => {
                self.teller.line(heard).write(lines);
                self.write_time(now, lines);
            }
            _ => {
                self.pass_time(now, lines);
                self.teller.line(heard).write(lines);
            }
        }
    }

    /// Appends the line of a message that is lost on purpose.
    pub(super) fn write_lost(&mut self, lost: &Envelope, lines: &mut Vec<u8>) {
        self.finish(lines);
        self.pass_time(self.start.0.elapsed(), lines);
        Line::Lost(Sent::of(lost)).write(lines);
    }

    /// Appends the slots that wait for more.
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
        if now >= self.told + TIME_STEP {
            self.write_time(now, lines);
        }
    }

    fn write_time(&mut self, now: Duration, lines: &mut Vec<u8>) {
        Line::At(self.start.1 + now.as_micros() as u64).write(lines);
        self.told = now;
    }
}

impl Executed {
    /// Returns whether the event continues the slots.
    fn add(&mut self, heard: Observed<'_>) -> bool {
        match heard {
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

    fn written(formatter: &mut Formatter, heard: &[Observed<'_>]) -> Vec<Line> {
        let mut text = Vec::new();
        heard.iter().for_each(|heard| formatter.write(*heard, &mut text));
        formatter.finish(&mut text);
        let lines = text.split_inclusive(|byte| *byte == b'\n');
        lines.map(|line| Line::read(line).expect("a line")).collect()
    }

    /// Fails if the time is missing after a pause, or if each line has a time.
    #[test]
    fn lines_that_follow_at_once_share_a_time() {
        let mut formatter = Formatter::default();
        let mut lines = |told| {
            formatter.told = told;
            written(&mut formatter, &[Observed::Synced]).len()
        };
        std::thread::sleep(TIME_STEP);
        assert_eq!([lines(Duration::ZERO), lines(Duration::from_secs(3600))], [2, 1]);
    }

    /// Fails if joined slots hide a slot that is left out, applied twice or applied too early, or
    /// if they move behind a later event.
    #[test]
    fn only_slots_in_turn_are_joined() {
        use Observed::{Applied, Decided, Synced};
        let mut formatter = Formatter { told: Duration::from_secs(3600), ..Formatter::default() };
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
