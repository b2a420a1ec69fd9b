//! Tells clients that the answer to a query has changed
//! ([`ToNode::Watch`](crate::wire::client::ToNode::Watch)).
//!
//! The report is only a hint, after which the client reads again. So any replica may give it from
//! its own state, without a quorum.
//!
//! A service does not say what a command has changed, so the queries are repeated after each
//! applied batch. However many there are, that takes a small share of the event loop's time.
//!
//! A gateway also reads again after 30 s without a hint.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::paxos::Slot;
use crate::server::connection::reply_queue::ReplyQueue;
use crate::wire::client::{FromNode, WATCH_TTL};

/// The limits past which a watch is refused. Its client then polls.
const WATCHES_MAX: usize = 4096;
const QUERY_BYTES_MAX: usize = 2048;

/// The time after which the checks of one turn end.
const SLICE: Duration = Duration::from_micros(200);

/// The pause after checks, as a multiple of their duration.
const PAUSE_FACTOR: u32 = 30;

/// The longest pause. Checks also take long if the thread was preempted.
const PAUSE_MAX: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(crate) struct Watch {
    pub(crate) id: u64,
    pub(crate) query: Bytes,
    /// The checksum of the answer that the client has.
    pub(crate) known: u32,
    pub(crate) replies: ReplyQueue,
    pub(crate) since: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Watches {
    /// The watches, ascending by the applied slot at their last check.
    queue: VecDeque<(Option<Slot>, Watch)>,
    paused_until: Option<Instant>,
}

impl Watches {
    pub(super) fn add(&mut self, watch: Watch) {
        self.queue.retain(|(_, it)| !it.replies.is_same(&watch.replies) || it.query != watch.query);
        if self.queue.len() < WATCHES_MAX && watch.query.len() <= QUERY_BYTES_MAX {
            self.queue.push_front((None, watch));
        } else {
            let result = Err(exceeded_limit(watch.query.len()));
            watch.replies.send(&FromNode::Done { id: watch.id, result });
        }
    }

    pub(super) fn has_unchecked(&self, applied: Slot) -> bool {
        self.queue.front().is_some_and(|(checked, _)| *checked != Some(applied))
    }

    /// Ends the watches whose answers have changed, or are refused (`None`).
    pub(super) fn check(&mut self, applied: Slot, answer: impl Fn(&[u8]) -> Option<Bytes>) {
        if !self.has_unchecked(applied) || self.paused_until > Some(Instant::now()) {
            return;
        }
        let mut spent = Duration::ZERO;
        while spent < SLICE
            && let Some((_, watch)) = self.queue.pop_front_if(|(at, _)| *at != Some(applied))
        {
            let start = Instant::now();
            let checksum = answer(&watch.query).map(|answer| crc32fast::hash(&answer));
            spent += start.elapsed();
            if checksum == Some(watch.known) {
                self.queue.push_back((Some(applied), watch));
            } else {
                watch.replies.send(&FromNode::Done { id: watch.id, result: Ok(()) });
            }
        }
        self.paused_until = Some(Instant::now() + PAUSE_MAX.min(spent * PAUSE_FACTOR));
    }

    /// Drops the watches that no client waits for.
    pub(super) fn expire(&mut self, now: Instant) {
        self.queue.retain(|(_, it)| now < it.since + WATCH_TTL && !it.replies.is_closed());
    }
}

/// Returns the error for a rejected watch whose query has this length.
fn exceeded_limit(query_bytes: usize) -> String {
    if query_bytes > QUERY_BYTES_MAX {
        format!("cannot add the watch: the query exceeds {QUERY_BYTES_MAX} bytes")
    } else {
        format!("cannot add the watch: this node is at its limit of {WATCHES_MAX} watches")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::connection::reply_queue::tests::client;

    /// Fails if an idle node repeats a query, if an equal answer is reported, or if a repeated or
    /// abandoned watch keeps its place.
    #[tokio::test]
    async fn a_watch_lasts_until_its_answer_changes() {
        let (_client, replies) = client().await;
        let since = Instant::now();
        let known = crc32fast::hash(b"free");
        let watch = || Watch { id: 1, query: "q".into(), known, replies: replies.clone(), since };
        let mut watches = Watches::default();
        watches.add(watch());
        watches.add(watch());
        for (applied, answer, left) in [(1, "free", 1), (2, "free", 1), (2, "", 1), (3, "held", 0)]
        {
            watches.paused_until = None;
            watches.check(Slot(applied), |_| Some(answer.into()));
            assert_eq!((watches.queue.len(), replies.take_has_sent()), (left, left == 0));
        }
        watches.add(watch());
        watches.expire(since + WATCH_TTL);
        assert!(watches.queue.is_empty());
    }

    /// Fails if the error names the wrong limit.
    #[test]
    fn a_rejection_names_the_exceeded_limit() {
        assert_eq!(exceeded_limit(2049), "cannot add the watch: the query exceeds 2048 bytes");
        assert_eq!(
            exceeded_limit(2048),
            "cannot add the watch: this node is at its limit of 4096 watches"
        );
    }
}
