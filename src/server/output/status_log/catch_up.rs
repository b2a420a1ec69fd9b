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

/// The snapshots and chunks of one catch-up.
#[derive(Debug, Default, PartialEq, Eq)]
struct Summary {
    /// The range from the first to the last fetched slot. Some slots in it may have been decided by
    /// this node's own votes, or covered by a snapshot.
    range: Range<u64>,
    by_peer: BTreeMap<NodeId, u64>,
    /// The peer that sent the last snapshot, if the node needed one.
    snapshot_source: Option<NodeId>,
    /// The time until the last chunk arrived, or the snapshot was installed.
    took: Duration,
}

/// The state of a replica that decides whether its catch-up has ended.
#[derive(Clone, Copy)]
struct Progress {
    is_behind: bool,
    /// The source of an installed snapshot, until it has sent the slots after that snapshot.
    snapshot_source: Option<NodeId>,
    may_vote: bool,
}

impl CatchUpLog {
    /// Logs a line if the node has fetched slots or a snapshot, and now lacks no slot.
    pub(super) fn log(&mut self, replica: &Replica) {
        let progress = Progress {
            is_behind: replica.lag() > 0,
            snapshot_source: replica.snapshot_source(),
            may_vote: replica.may_vote(),
        };
        let Some(summary) = self.observe(replica.fetched(), progress, Instant::now) else { return };
        let (slots, took_us) = (summary.slots(), summary.took.as_micros() as u64);
        // `tools::local::restart` reads this field.
        let needed_snapshot = summary.snapshot_source.is_some();
        let sentence = summary.sentence();
        tracing::info!(target: LOG_TARGET, slots, took_us, needed_snapshot, "{sentence}");
    }

    /// Returns the summary of a catch-up that has just ended.
    fn observe(
        &mut self,
        fetched: &Fetched,
        Progress { is_behind, snapshot_source, may_vote }: Progress,
        now: impl Fn() -> Instant,
    ) -> Option<Summary> {
        if is_behind {
            self.behind_since.get_or_insert_with(&now);
        }
        if fetched.by_peer != self.seen {
            self.add(fetched, now());
        }
        // A snapshot can remove all known lag although later slots exist, so the catch-up lasts
        // until the source has responded. A witness also copies snapshots without being behind.
        if let (Some(since), Some(_)) = (self.behind_since, snapshot_source) {
            let summary = self.pending.get_or_insert_default();
            summary.snapshot_source = snapshot_source;
            summary.took = now() - since;
            return None;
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
        let summary = self.pending.get_or_insert_default();
        if summary.by_peer.is_empty() {
            summary.range.start = fetched.end.0 - new_slots;
        }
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
        let snapshot = self.snapshot_source.map(|peer| format!("a snapshot from node {}", peer.0));
        let parts = Vec::from_iter(snapshot.into_iter().chain(self.describe_slots()));
        let ms = self.took.as_secs_f64() * 1000.0;
        format!("caught up by learner sync: fetched {} in {ms:.1} ms", parts.join(" and "))
    }

    fn describe_slots(&self) -> Option<String> {
        let range = || text::inclusive(self.range.clone());
        let slots = match self.slots() {
            0 => return None,
            1 => format!("slot {}", range()),
            count => format!("{count} slots ({})", range()),
        };
        let peers = Vec::from_iter(self.by_peer.keys().map(|peer| peer.0.to_string()));
        let nodes = if peers.len() == 1 { "node" } else { "nodes" };
        Some(format!("{slots} from {nodes} {}", peers.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::Slot;

    const CURRENT: Progress = Progress { is_behind: false, snapshot_source: None, may_vote: true };
    const BEHIND: Progress = Progress { is_behind: true, ..CURRENT };
    const INSTALLED: Progress = Progress { snapshot_source: Some(NodeId(1)), ..CURRENT };

    /// The time in milliseconds, a peer with its chunk, the replica's state, and the logged line.
    type Step = (u64, Option<(u16, Range<u64>)>, Progress, Option<&'static str>);

    fn check(steps: impl IntoIterator<Item = Step>) {
        let (mut log, mut fetched, start) =
            (CatchUpLog::default(), Fetched::default(), Instant::now());
        for (ms, chunk, progress, expected) in steps {
            if let Some((peer, Range { start, end })) = chunk {
                *fetched.by_peer.entry(NodeId(peer)).or_default() += end - start;
                fetched.end = Slot(end);
            }
            let now = || start + Duration::from_millis(ms);
            let line = log.observe(&fetched, progress, now).map(|it| it.sentence());
            let expected = expected.map(|it| format!("caught up by learner sync: fetched {it}"));
            assert_eq!(line, expected, "at {ms} ms");
        }
    }

    /// Fails if each chunk gets a line, if a line includes an earlier catch-up or the time before
    /// it, or if a node without a vote logs at each heartbeat.
    #[test]
    fn each_catch_up_gets_one_line() {
        check([
            (0, None, BEHIND, None),
            (5, None, CURRENT, None),
            (10, None, BEHIND, None),
            (12, Some((0, 4..10)), BEHIND, None),
            (13, Some((2, 10..12)), CURRENT, Some("8 slots (4-11) from nodes 0, 2 in 3.0 ms")),
            (14, None, CURRENT, None),
            (20, None, Progress { may_vote: false, ..BEHIND }, None),
            (21, Some((2, 30..31)), Progress { may_vote: false, ..CURRENT }, None),
            (99, None, CURRENT, Some("slot 30 from node 2 in 1.0 ms")),
        ]);
    }

    /// Fails if the clock restarts after a transfer, if a transfer that no slots follow is added to
    /// a later catch-up, or if a witness's copy of a snapshot counts as a catch-up.
    #[test]
    fn the_time_includes_a_snapshot_transfer() {
        let both = "a snapshot from node 1 and 2 slots (50-51) from node 1 in 231.0 ms";
        check([
            (0, None, BEHIND, None),
            (230, None, INSTALLED, None),
            (231, Some((1, 50..52)), CURRENT, Some(both)),
            (300, None, BEHIND, None),
            (400, None, INSTALLED, None),
            (401, None, CURRENT, Some("a snapshot from node 1 in 100.0 ms")),
            (500, None, INSTALLED, None),
            (501, None, CURRENT, None),
            (900, None, BEHIND, None),
            (901, Some((0, 99..100)), CURRENT, Some("slot 99 from node 0 in 1.0 ms")),
        ]);
    }
}
