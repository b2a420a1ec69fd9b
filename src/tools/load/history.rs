//! The acknowledgments of a chat load, for a comparison with the log after a fault.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::paxos::Slot;

/// The shortest message that has room for its number.
pub(crate) const MESSAGE_BYTES_MIN: usize = 16;

/// The acknowledgments of all clients, in the order of their arrival.
#[derive(Debug, Default)]
pub(crate) struct History(Mutex<Vec<(Placement, Instant)>>);

/// A message of the load, and its slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Placement {
    pub(crate) number: u64,
    pub(crate) slot: Slot,
}

/// The acknowledged messages that a log does not hold exactly once, in their slots.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{lost} lost and {duplicated} duplicated; the first is message {}, which was acknowledged in \
     slot {}",
    first.number, first.slot
)]
pub(crate) struct Mismatch {
    lost: u64,
    duplicated: u64,
    first: Placement,
}

impl Placement {
    /// Reads the number with which the text of each message of a load begins.
    pub(crate) fn of(slot: Slot, text: &[u8]) -> Option<Placement> {
        let digits = text.split(|byte| *byte == b' ').next()?;
        Some(Placement { number: str::from_utf8(digits).ok()?.parse().ok()?, slot })
    }
}

impl History {
    pub(super) fn record(&self, placement: Placement) {
        self.entries().push((placement, Instant::now()));
    }

    fn entries(&self) -> MutexGuard<'_, Vec<(Placement, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn count(&self) -> u64 {
        self.entries().len() as u64
    }

    /// Returns the slot after the last acknowledged message.
    pub(crate) fn end(&self) -> Slot {
        self.entries().iter().map(|(it, _)| it.slot.next()).max().unwrap_or_default()
    }

    /// Returns the longest time between two acknowledgments, of which the later came after `since`.
    pub(crate) fn longest_pause(&self, since: Instant) -> Duration {
        let entries = self.entries();
        let pauses = entries.windows(2).filter(|pair| pair[1].1 >= since);
        pauses.map(|pair| pair[1].1 - pair[0].1).max().unwrap_or_default()
    }

    /// Checks that a log holds each acknowledged message exactly once, in its acknowledged slot.
    pub(crate) fn check(&self, mut log: Vec<Placement>) -> Result<(), Mismatch> {
        log.sort_unstable();
        let mut mismatch = None;
        for (acknowledged, _) in self.entries().iter() {
            let from = log.partition_point(|it| it.number < acknowledged.number);
            let copies = &log[from..log.partition_point(|it| it.number <= acknowledged.number)];
            if copies != [*acknowledged] {
                let first = Mismatch { lost: 0, duplicated: 0, first: *acknowledged };
                let mismatch = mismatch.get_or_insert(first);
                mismatch.lost += u64::from(!copies.contains(acknowledged));
                mismatch.duplicated += u64::from(copies.len() > 1);
            }
        }
        mismatch.map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn placed((number, slot): (u64, u64)) -> Placement {
        Placement { number, slot: Slot(slot) }
    }

    /// Fails if a missing, moved or repeated message passes, or if an unacknowledged one fails.
    #[test]
    fn each_acknowledged_message_must_be_in_its_slot_once() {
        let history = History::default();
        [(1, 0), (0, 2)].into_iter().for_each(|it| history.record(placed(it)));
        assert_eq!(history.end(), Slot(3));
        let check = |log: &[(u64, u64)]| {
            let checked = history.check(log.iter().copied().map(placed).collect());
            checked.map_err(|it| (it.lost, it.duplicated, it.first.number))
        };
        assert_eq!(check(&[(1, 0), (7, 1), (0, 2)]), Ok(()));
        assert_eq!(check(&[]), Err((2, 0, 1)));
        assert_eq!(check(&[(1, 0), (0, 1)]), Err((1, 0, 0)));
        assert_eq!(check(&[(1, 0), (0, 2), (1, 3)]), Err((0, 1, 1)));
    }

    /// Fails if a pause of the warm-up counts, or if one that ends after the warm-up does not.
    #[test]
    fn the_longest_pause_excludes_the_warm_up() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let entries = [0, 50, 80, 81, 101].map(|ms| (placed((ms, ms)), at(ms)));
        let history = History(Mutex::new(entries.into()));
        assert_eq!(history.longest_pause(at(60)), Duration::from_millis(30));
    }
}
