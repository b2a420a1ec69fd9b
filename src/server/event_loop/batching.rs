//! The events of clients that wait for the next commit.
//!
//! A commit takes as long for a hundred requests as for one, and during a commit the node's thread
//! sees no vote. So new requests wait until the earlier ones are decided, up to [`VOTES_DELAY`].
//!
//! Clients that were just answered often ask again at once. The thread makes a few short pauses for
//! them, as long as each pause brings more. Otherwise half of the clients would always miss a
//! commit, and there would be twice as many.

use std::time::{Duration, Instant};

use crate::node::Event;

/// The longest wait for votes. Slower votes come from far away, and waiting for them would cost
/// more than a commit.
const VOTES_DELAY: Duration = Duration::from_millis(1);

/// The length of a pause. The system makes it longer, to 60 us or so.
const PAUSE: Duration = Duration::from_micros(1);

const PAUSES_MAX: usize = 3;

/// The events, and what decides when the node handles them.
#[derive(Debug)]
pub(crate) struct Batcher {
    events: Vec<Event>,
    /// The time at which the node last handled such events.
    handled: Instant,
    /// The number of answered clients that have not asked again.
    expected: usize,
    /// The number of events at the start of each pause.
    pauses: Vec<usize>,
}

impl Batcher {
    pub(crate) fn new() -> Batcher {
        Batcher {
            events: Vec::new(),
            handled: Instant::now(),
            expected: 0,
            pauses: Vec::with_capacity(PAUSES_MAX),
        }
    }

    pub(crate) fn add(&mut self, event: Event) {
        self.expected = self.expected.saturating_sub(1);
        self.events.push(event);
    }

    /// Notes that a client was answered, and may ask again soon.
    pub(crate) fn expect_one(&mut self) {
        self.expected += 1;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Waits for a moment if answered clients are about to ask again. Returns whether it did.
    pub(crate) fn pause(&self) -> bool {
        let pauses = !self.pauses.is_empty();
        if pauses {
            std::thread::sleep(PAUSE);
        }
        pauses
    }

    /// Returns the events, unless they should wait for votes or for more events.
    pub(crate) fn take(&mut self, is_deciding: bool) -> Vec<Event> {
        let waits = is_deciding && self.handled.elapsed() < VOTES_DELAY;
        if self.events.is_empty() || waits {
            return Vec::new();
        }
        let count = self.events.len();
        let brought_more = self.pauses.last().is_none_or(|before| *before < count);
        if self.expected > 0 && brought_more && self.pauses.len() < PAUSES_MAX {
            self.pauses.push(count);
            return Vec::new();
        }
        self.take_all()
    }

    /// Returns all events.
    pub(crate) fn take_all(&mut self) -> Vec<Event> {
        self.pauses.clear();
        self.expected = 0;
        self.handled = Instant::now();
        std::mem::take(&mut self.events)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if requests wait for votes that do not come, or if they do not wait at all.
    #[test]
    fn new_requests_wait_for_the_votes_on_earlier_ones() {
        let mut batcher = Batcher::new();
        batcher.handled += Duration::from_secs(1);
        batcher.add(Event::Heal);
        assert!(batcher.take(true).is_empty());
        assert_eq!(batcher.take(false).len(), 1, "all earlier ones are decided");
        batcher.add(Event::Heal);
        batcher.handled -= VOTES_DELAY;
        assert_eq!(batcher.take(true).len(), 1, "the votes take too long");
    }

    /// Fails if a client that never asks again delays the others.
    #[test]
    fn pauses_last_as_long_as_they_bring_more() {
        let mut batcher = Batcher::new();
        let mut pauses_of = |arrivals: &[usize]| {
            (0..9).for_each(|_| batcher.expect_one());
            for (pause, count) in arrivals.iter().enumerate() {
                (0..*count).for_each(|_| batcher.add(Event::Heal));
                if !batcher.take(false).is_empty() {
                    return pause;
                }
            }
            panic!("it waits for ever");
        };
        assert_eq!(pauses_of(&[9]), 0, "all are there");
        assert_eq!(pauses_of(&[1, 0]), 1);
        assert_eq!(pauses_of(&[1, 1, 0]), 2);
        assert_eq!(pauses_of(&[1, 1, 1, 1]), PAUSES_MAX);
    }
}
