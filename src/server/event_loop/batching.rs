//! The events of clients that wait for the next commit.
//!
//! A commit takes as long for a hundred requests as for one, and each disk does one at a time. So
//! new requests wait until the earlier ones are decided, unless the votes come from far away.
//!
//! Clients that were just answered often ask again at once. The thread makes a few short pauses for
//! them, as long as each pause brings more. Otherwise half of the clients would always miss a
//! commit, and there would be twice as many.
//!
//! Both waits grow with the *cost* of a commit: its duration here, or the time until a decision if
//! that is shorter. Long requests fill a commit by themselves, and do not wait.

use std::time::{Duration, Instant};

use crate::node::Event;

/// The longest wait for votes on a fast disk.
const VOTES_DELAY: Duration = Duration::from_millis(1);

/// The shortest pause. The system makes it longer, to 60 us or so.
const PAUSE: Duration = Duration::from_micros(1);

/// The longest pause, whatever a commit costs.
const PAUSE_MAX: Duration = Duration::from_millis(1);

/// The maximum number of pauses before a commit, on a fast disk and on a slow one.
const PAUSES_MAX: (usize, usize) = (3, 8);

/// The cost of a commit from which on the disks count as slow.
const SLOW: Duration = Duration::from_millis(2);

/// The size of requests that are worth a commit of their own, in bytes.
const FULL_BYTES: usize = 256 << 10;

/// The events, and what decides when the node handles them.
#[derive(Debug)]
pub(crate) struct Batcher {
    events: Vec<Event>,
    bytes: usize,
    /// The time at which the node last handled such events.
    handled: Instant,
    /// Whether those events were undecided at the last look.
    is_open: bool,
    /// The time that the last decision took, or a lower bound of it.
    decision: Duration,
    /// The durations of the last commits.
    commits: [Duration; 4],
    /// The number of answered clients that have not asked again.
    expected: usize,
    /// The number of events at the start of each pause.
    pauses: Vec<usize>,
}

impl Batcher {
    pub(crate) fn new() -> Batcher {
        Batcher {
            events: Vec::new(),
            bytes: 0,
            handled: Instant::now(),
            is_open: false,
            decision: Duration::ZERO,
            commits: [Duration::ZERO; 4],
            expected: 0,
            pauses: Vec::with_capacity(PAUSES_MAX.1),
        }
    }

    /// Adds an event that came in a message of this size.
    pub(crate) fn add(&mut self, event: Event, bytes: usize) {
        self.expected = self.expected.saturating_sub(1);
        self.bytes += bytes;
        self.events.push(event);
    }

    /// Notes that a client was answered, and may ask again soon.
    pub(crate) fn expect_one(&mut self) {
        self.expected += 1;
    }

    /// Notes the duration of a commit.
    pub(crate) fn note_commit(&mut self, took: Duration) {
        self.commits.rotate_right(1);
        self.commits[0] = took;
    }

    /// The duration of a commit: the shortest of the last ones, which leaves out single stalls.
    pub(crate) fn commit_time(&self) -> Duration {
        self.commits.into_iter().min().unwrap_or_default()
    }

    /// The cost of a commit, if the disks are slow.
    fn slow_cost(&self) -> Option<Duration> {
        Some(self.commit_time().min(self.decision)).filter(|cost| *cost >= SLOW)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Waits for a moment if answered clients are about to ask again. Returns whether it did.
    pub(crate) fn pause(&self) -> bool {
        let pauses = !self.pauses.is_empty();
        if pauses {
            std::thread::sleep(self.slow_cost().map_or(PAUSE, |cost| PAUSE_MAX.min(cost / 16)));
        }
        pauses
    }

    /// Returns the events, unless they should wait for votes or for more events.
    pub(crate) fn take(&mut self, is_deciding: bool) -> Vec<Event> {
        let waited = self.handled.elapsed();
        if is_deciding {
            // Requests that overlap would hide slow decisions, so the wait begins as for those.
            self.decision = self.decision.max(waited).max(SLOW);
        } else if self.is_open {
            self.decision = waited;
        }
        self.is_open = is_deciding;
        if self.bytes >= FULL_BYTES {
            return self.take_all();
        }
        let cost = self.slow_cost();
        if self.events.is_empty() || is_deciding && waited < cost.map_or(VOTES_DELAY, |it| it * 2) {
            return Vec::new();
        }
        let count = self.events.len();
        let brought_more = self.pauses.last().is_none_or(|before| *before < count);
        let pauses_max = if cost.is_some() { PAUSES_MAX.1 } else { PAUSES_MAX.0 };
        if self.expected > 0 && brought_more && self.pauses.len() < pauses_max {
            self.pauses.push(count);
            return Vec::new();
        }
        self.take_all()
    }

    /// Returns all events.
    pub(crate) fn take_all(&mut self) -> Vec<Event> {
        self.pauses.clear();
        (self.expected, self.bytes, self.is_open) = (0, 0, true);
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
        batcher.add(Event::Heal, 0);
        assert!(batcher.take(true).is_empty());
        assert_eq!(batcher.take(false).len(), 1, "all earlier ones are decided");
        batcher.add(Event::Heal, 0);
        batcher.handled -= VOTES_DELAY;
        assert_eq!(batcher.take(true).len(), 1, "the votes take too long");
    }

    /// Fails if requests overlap on slow disks, where each would then wait for two commits; or if
    /// they wait for votes that are slow for another reason, or although they fill a commit.
    #[test]
    fn the_wait_for_votes_grows_with_the_cost_of_a_commit() {
        let waits = |commit_s, bytes| {
            let mut batcher = Batcher::new();
            (0..4).for_each(|_| batcher.note_commit(Duration::from_secs(commit_s)));
            batcher.handled -= 40 * VOTES_DELAY;
            batcher.add(Event::Heal, bytes);
            batcher.take(true).is_empty()
        };
        assert!(waits(100, 0));
        assert!(!waits(0, 0));
        assert!(!waits(100, FULL_BYTES));
    }

    /// Fails if a client that never asks again delays the others.
    #[test]
    fn pauses_last_as_long_as_they_bring_more() {
        let mut batcher = Batcher::new();
        let mut pauses_of = |arrivals: &[usize]| {
            (0..9).for_each(|_| batcher.expect_one());
            for (pause, count) in arrivals.iter().enumerate() {
                (0..*count).for_each(|_| batcher.add(Event::Heal, 0));
                if !batcher.take(false).is_empty() {
                    return pause;
                }
            }
            panic!("it waits for ever");
        };
        assert_eq!(pauses_of(&[9]), 0, "all are there");
        assert_eq!(pauses_of(&[1, 0]), 1);
        assert_eq!(pauses_of(&[1, 1, 0]), 2);
        assert_eq!(pauses_of(&[1, 1, 1, 1]), PAUSES_MAX.0);
    }
}
