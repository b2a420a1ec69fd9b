//! The log line of a node that has caught up by learner sync: the slots, their source and the time.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use super::LOG_TARGET;
use crate::paxos::{Fetched, NodeId, Replica};
use crate::text;

/// Sums up the chunks of each catch-up.
#[derive(Debug, Default)]
pub(super) struct CatchUpLog {
    /// The number of slots from each peer that earlier calls have seen.
    seen: BTreeMap<NodeId, u64>,
    /// The time at which the node learned that it is behind.
    behind_since: Option<Instant>,
    pending: Option<Summary>,
}

/// The chunks of one catch-up.
#[derive(Debug, PartialEq, Eq)]
struct Summary {
    /// The range from the first to the last fetched slot. Some slots in it may have been decided by
    /// this node's own votes, or covered by a snapshot.
    range: Range<u64>,
    by_peer: BTreeMap<NodeId, u64>,
    /// The time until the last chunk arrived.
    took: Duration,
}

impl CatchUpLog {
    /// Logs a line if the node has fetched slots, and now lacks none.
    pub(super) fn log(&mut self, replica: &Replica) {
        let Some(summary) =
            self.observe(replica.fetched(), replica.lag() > 0, replica.may_vote(), Instant::now)
        else {
            return;
        };
        let (slots, took_us) = (summary.slots(), summary.took.as_micros() as u64);
        tracing::info!(target: LOG_TARGET, slots, took_us, "{}", summary.sentence());
    }

    /// Returns the summary of a catch-up that has just ended.
    fn observe(
        &mut self,
        fetched: &Fetched,
        is_behind: bool,
        may_vote: bool,
        now: impl Fn() -> Instant,
    ) -> Option<Summary> {
        if is_behind {
            self.behind_since.get_or_insert_with(&now);
        }
        if fetched.by_peer != self.seen {
            self.add(fetched, now());
        }
        // A node without a vote gets all decisions by catch-up, and would log at every heartbeat.
        if is_behind || (!may_vote && self.pending.is_some()) {
            return None;
        }
        self.behind_since = None;
        self.pending.take()
    }

    fn add(&mut self, fetched: &Fetched, now: Instant) {
        let new_slots = fetched.total() - self.seen.values().sum::<u64>();
        let first = fetched.end.0 - new_slots;
        let summary = self.pending.get_or_insert_with(|| Summary {
            range: first..first,
            by_peer: BTreeMap::new(),
            took: Duration::ZERO,
        });
        summary.range.end = fetched.end.0;
        summary.took = now - *self.behind_since.get_or_insert(now);
        for (peer, total) in &fetched.by_peer {
            let count = total - self.seen.insert(*peer, *total).unwrap_or(0);
            if count > 0 {
                *summary.by_peer.entry(*peer).or_default() += count;
            }
        }
    }
}

impl Summary {
    fn slots(&self) -> u64 {
        self.by_peer.values().sum()
    }

    fn sentence(&self) -> String {
        let (count, range) = (self.slots(), text::inclusive(self.range.clone()));
        let slots =
            if count == 1 { format!("slot {range}") } else { format!("{count} slots ({range})") };
        let peers = Vec::from_iter(self.by_peer.keys().map(|peer| peer.0.to_string()));
        let nodes = if peers.len() == 1 { "node" } else { "nodes" };
        let ms = self.took.as_secs_f64() * 1000.0;
        format!(
            "caught up by learner sync: fetched {slots} from {nodes} {} in {ms:.1} ms",
            peers.join(", ")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::Slot;

    /// Fails if each chunk gets a line, if a line includes an earlier catch-up or the time before
    /// it, or if a node without a vote logs at each heartbeat.
    #[test]
    fn each_catch_up_gets_one_line() {
        let (mut log, mut fetched, start) =
            (CatchUpLog::default(), Fetched::default(), Instant::now());
        // The time, the peer and its chunk, whether the node is behind and votes, and the line.
        let steps = [
            (0, None, true, true, None),
            (5, None, false, true, None),
            (10, None, true, true, None),
            (12, Some((0, 4..10)), true, true, None),
            (13, Some((2, 10..12)), false, true, Some("8 slots (4-11) from nodes 0, 2 in 3.0 ms")),
            (14, None, false, true, None),
            (20, None, true, false, None),
            (21, Some((2, 30..31)), false, false, None),
            (99, None, false, true, Some("slot 30 from node 2 in 1.0 ms")),
        ];
        for (ms, chunk, is_behind, may_vote, expected) in steps {
            if let Some((peer, Range { start, end })) = chunk {
                *fetched.by_peer.entry(NodeId(peer)).or_default() += end - start;
                fetched.end = Slot(end);
            }
            let now = || start + Duration::from_millis(ms);
            let line = log.observe(&fetched, is_behind, may_vote, now).map(|it| it.sentence());
            let expected = expected.map(|it| format!("caught up by learner sync: fetched {it}"));
            assert_eq!(line, expected, "at {ms} ms");
        }
    }
}
