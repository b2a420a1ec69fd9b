//! Group commit: holds back client events, so that many of them share one commit.
//!
//! A commit takes as long for a hundred requests as for one, and a disk runs one commit at a time.
//! New requests therefore wait, up to a time limit, until earlier requests are decided.
//!
//! Clients often send their next request right after a reply. The event loop pauses briefly for
//! these requests, and pauses again while each pause adds events. Without pauses, half of the
//! clients would miss each commit, which would double the number of commits.
//!
//! Both waits grow with the *cost* of a commit: its local duration, or the decision latency if that
//! is shorter. A batch does not wait if it has `FULL_BYTES`, or an urgent event.

use std::time::{Duration, Instant};

use crate::node::NodeInput;

/// The maximum time that new requests wait for the votes on earlier ones, on a fast disk.
const VOTES_DELAY: Duration = Duration::from_millis(1);

/// The shortest pause before a commit. The kernel rounds the sleep up to about 60 us.
const PAUSE_MIN: Duration = Duration::from_micros(1);

/// The longest pause before a commit, however slow the disk is.
const PAUSE_MAX: Duration = Duration::from_millis(1);

/// The maximum number of pauses before a commit, on a fast disk and on a slow one.
const PAUSES_MAX: (usize, usize) = (3, 8);

/// Disks count as slow if a commit costs at least this long.
const SLOW_COMMIT_COST: Duration = Duration::from_millis(2);

/// The batch size in bytes at which requests are committed without further waiting.
const FULL_BYTES: usize = 256 << 10;

/// Buffers client events, and decides when to release them as a batch.
#[derive(Debug)]
pub(crate) struct Batcher {
    events: Vec<NodeInput>,
    bytes: usize,
    is_urgent: bool,
    /// The time at which the last batch was released.
    released_at: Instant,
    /// Whether the last batch was still undecided at the previous call of `take`.
    is_undecided: bool,
    /// The time that the last decision took, or a lower bound of it.
    decision: Duration,
    /// The durations of the last commits.
    commits: [Duration; 4],
    /// The number of clients that got a reply and have not sent their next request yet.
    expected: usize,
    /// The number of events at the start of each pause.
    pauses: Vec<usize>,
}

impl Batcher {
    pub(crate) fn new() -> Batcher {
        Batcher {
            events: Vec::new(),
            bytes: 0,
            is_urgent: false,
            released_at: Instant::now(),
            is_undecided: false,
            decision: Duration::ZERO,
            commits: [Duration::ZERO; 4],
            expected: 0,
            pauses: Vec::with_capacity(PAUSES_MAX.1),
        }
    }

    /// Adds an event to the batch. `bytes` is the size of its message.
    pub(crate) fn add(&mut self, event: impl Into<NodeInput>, bytes: usize) {
        self.expected = self.expected.saturating_sub(1);
        self.bytes += bytes;
        self.events.push(event.into());
    }

    /// Adds an event, and makes the next call of [`Batcher::take`] release the whole batch.
    pub(crate) fn add_urgent(&mut self, event: impl Into<NodeInput>) {
        self.is_urgent = true;
        self.events.push(event.into());
    }

    /// Records that a client got a reply, and may send its next request soon.
    pub(crate) fn expect_request(&mut self) {
        self.expected += 1;
    }

    /// Records the duration of a commit.
    pub(crate) fn record_commit(&mut self, took: Duration) {
        self.commits.rotate_right(1);
        self.commits[0] = took;
    }

    /// Estimates the commit duration as the minimum of the last four, which ignores single stalls.
    pub(crate) fn commit_time(&self) -> Duration {
        self.commits.into_iter().min().unwrap_or_default()
    }

    /// The cost of a commit, if the disks are slow.
    fn slow_cost(&self) -> Option<Duration> {
        Some(self.commit_time().min(self.decision)).filter(|cost| *cost >= SLOW_COMMIT_COST)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Sleeps briefly if more client requests are expected. Returns whether it slept.
    pub(crate) fn pause(&self) -> bool {
        let pauses = !self.pauses.is_empty();
        if pauses {
            std::thread::sleep(self.slow_cost().map_or(PAUSE_MIN, |cost| PAUSE_MAX.min(cost / 16)));
        }
        pauses
    }

    /// Returns the batch, or nothing while the batch should wait for votes or for more events.
    pub(crate) fn take(&mut self, is_deciding: bool) -> Vec<NodeInput> {
        let waited = self.released_at.elapsed();
        if is_deciding {
            // Assume a slow decision until one is measured: overlapping batches would hide it.
            self.decision = self.decision.max(waited).max(SLOW_COMMIT_COST);
        } else if self.is_undecided {
            self.decision = waited;
        }
        self.is_undecided = is_deciding;
        if self.is_urgent || self.bytes >= FULL_BYTES {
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

    /// Returns the whole batch without waiting.
    pub(crate) fn take_all(&mut self) -> Vec<NodeInput> {
        self.pauses.clear();
        self.is_urgent = false;
        (self.expected, self.bytes, self.is_undecided) = (0, 0, true);
        self.released_at = Instant::now();
        std::mem::take(&mut self.events)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Event;

    /// Fails if requests wait for votes that do not come, or if they do not wait at all.
    #[test]
    fn new_requests_wait_for_the_votes_on_earlier_ones() {
        let mut batcher = Batcher::new();
        batcher.released_at += Duration::from_secs(1);
        batcher.add(Event::Heal, 0);
        assert!(batcher.take(true).is_empty());
        assert_eq!(batcher.take(false).len(), 1, "all earlier ones are decided");
        batcher.add(Event::Heal, 0);
        batcher.released_at -= VOTES_DELAY;
        assert_eq!(batcher.take(true).len(), 1, "the votes take too long");
    }

    /// Fails if an urgent event waits for votes, or if later batches no longer wait.
    #[test]
    fn an_urgent_event_releases_only_its_own_batch() {
        let mut batcher = Batcher::new();
        let mut take_while_deciding = |add: fn(&mut Batcher)| {
            batcher.released_at += Duration::from_secs(3600);
            add(&mut batcher);
            batcher.take(true).len()
        };
        assert_eq!(take_while_deciding(|batcher| batcher.add(Event::Heal, 0)), 0);
        assert_eq!(take_while_deciding(|batcher| batcher.add_urgent(Event::Skip(1))), 2);
        assert_eq!(take_while_deciding(|batcher| batcher.add(Event::Heal, 0)), 0);
    }

    /// Fails if batches overlap on slow disks, so that each request waits for two commits. Also
    /// fails if a batch waits long on a fast disk, or although it is full.
    #[test]
    fn the_wait_for_votes_grows_with_the_cost_of_a_commit() {
        let waits = |commit_s, bytes| {
            let mut batcher = Batcher::new();
            (0..4).for_each(|_| batcher.record_commit(Duration::from_secs(commit_s)));
            batcher.released_at -= 40 * VOTES_DELAY;
            batcher.add(Event::Heal, bytes);
            batcher.take(true).is_empty()
        };
        assert!(waits(100, 0));
        assert!(!waits(0, 0));
        assert!(!waits(100, FULL_BYTES));
    }

    /// Fails if a client that never asks again delays the others.
    #[test]
    fn batching_waits_only_while_more_requests_arrive() {
        let mut batcher = Batcher::new();
        let mut pauses_of = |arrivals: &[usize]| {
            (0..9).for_each(|_| batcher.expect_request());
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
