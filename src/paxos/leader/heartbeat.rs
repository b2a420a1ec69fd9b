//! The pulse of a leader: its heartbeats, their echoes, and the reads that wait for an echo.
//!
//! A leader is *in touch* while it has recently heard from a quorum that follows it, however long
//! the round trips are. That serves liveness only, because another node may have led since an echo
//! was sent. A read is answered after a quorum has echoed a heartbeat that was *sent after the read
//! arrived* (Ongaro 6.4). Before that echo, another leader may have decided something newer. All
//! waiting reads share one round of heartbeats. No clock is trusted.

use std::collections::{BTreeMap, VecDeque};

use crate::paxos::ballot::{Incarnation, NodeId, Slot};
use crate::paxos::notice::ReadId;

/// The heartbeat rounds of one ballot, kept by its leader.
#[derive(Clone, Debug)]
pub(crate) struct Heartbeats {
    me: NodeId,
    quorum: usize,
    round: u64,
    /// The latest rounds, ascending, each with its start time.
    began: VecDeque<(u64, u64)>,
    echoes: BTreeMap<NodeId, Echoed>,
    /// The number of decided slots that each connected peer lacked at its last echo.
    lags: BTreeMap<NodeId, u64>,
    next_at: u64,
    /// Reads that arrived after the current round began.
    waiting: Vec<(ReadId, Slot)>,
    /// The current round, with the reads that it will confirm.
    in_round: Option<(u64, Vec<(ReadId, Slot)>)>,
    /// Confirmed reads that wait until every slot below their index is decided.
    confirmed: Vec<(ReadId, Slot)>,
}

#[derive(Clone, Debug)]
struct Echoed {
    round: u64,
    sent_at: u64,
    /// The time of the peer's last sign of life.
    heard_at: u64,
    incarnation: Incarnation,
}

/// The number of rounds kept. An echo of an older round is too late to prove anything.
const ROUNDS_KEPT: usize = 32;

impl Heartbeats {
    /// The pulse of a leader that has just finished phase 1. Each promise counts as an echo.
    pub(crate) fn new(
        me: NodeId,
        quorum: usize,
        promised: impl IntoIterator<Item = (NodeId, Incarnation)>,
        now: u64,
    ) -> Heartbeats {
        let echoed = |(node, incarnation)| {
            (node, Echoed { round: 0, sent_at: now, heard_at: now, incarnation })
        };
        Heartbeats {
            me,
            quorum,
            round: 0,
            began: VecDeque::new(),
            echoes: promised.into_iter().map(echoed).collect(),
            lags: BTreeMap::new(),
            next_at: now,
            waiting: Vec::new(),
            in_round: None,
            confirmed: Vec::new(),
        }
    }

    /// Whether a heartbeat is due, either by the clock or because a read waits for a round.
    pub(crate) fn is_due(&self, now: u64) -> bool {
        now >= self.next_at || (self.in_round.is_none() && !self.waiting.is_empty())
    }

    /// Begins a round and returns its number.
    pub(crate) fn begin(&mut self, now: u64, interval: u64) -> u64 {
        self.round += 1;
        self.began.push_back((self.round, now));
        if self.began.len() > ROUNDS_KEPT {
            self.began.pop_front();
        }
        self.next_at = now + interval;
        if self.in_round.is_none() && !self.waiting.is_empty() {
            self.in_round = Some((self.round, std::mem::take(&mut self.waiting)));
        }
        self.round
    }

    /// Records an echo of a round of this ballot.
    pub(crate) fn on_echo(&mut self, from: NodeId, round: u64, incarnation: Incarnation) {
        let began = self.began.iter().find(|(number, _)| *number == round);
        let (round, sent_at) = began.copied().unwrap_or_default();
        if self.echoes.get(&from).is_none_or(|echoed| echoed.round < round) {
            self.echoes.insert(from, Echoed { round, sent_at, heard_at: sent_at, incarnation });
        }
    }

    /// Notes a sign of life of a peer. It counts only if the peer has followed this ballot.
    pub(crate) fn hear(&mut self, from: NodeId, now: u64) {
        self.echoes.entry(from).and_modify(|echoed| echoed.heard_at = now);
    }

    /// Whether a peer has echoed a heartbeat that was sent after this time. Then everything sent to
    /// the peer until that time has arrived, or is lost.
    pub(crate) fn has_echo_after(&self, node: NodeId, time: u64) -> bool {
        self.echoes.get(&node).is_some_and(|echoed| echoed.sent_at > time)
    }

    /// Whether the newest known store of a peer has followed this ballot.
    pub(crate) fn has_echo_of(&self, node: NodeId) -> bool {
        self.echoes.contains_key(&node)
    }

    /// Notes how many decided slots a peer lacked when it echoed a heartbeat.
    pub(crate) fn note_lag(&mut self, from: NodeId, slots: u64) {
        self.lags.insert(from, slots);
    }

    /// Notes that the connection from a peer broke. The earlier echoes of the peer still count.
    pub(crate) fn lose(&mut self, node: NodeId) {
        self.lags.remove(&node);
    }

    /// The number of decided slots that a peer lacks. `None` if the peer is silent since the last
    /// heartbeat that had `patience` ticks to come back.
    pub(crate) fn lag(&self, node: NodeId, now: u64, patience: u64) -> Option<u64> {
        let latest = now.saturating_sub(patience);
        let due = self.began.iter().rev().find(|(_, sent_at)| *sent_at <= latest);
        let due_at = due.map_or(latest, |(_, sent_at)| *sent_at);
        let echoed = self.echoes.get(&node).filter(|echoed| echoed.heard_at >= due_at);
        echoed.and(self.lags.get(&node)).copied()
    }

    /// Whether a peer that has followed this ballot was not heard in the last `ticks` ticks.
    pub(crate) fn is_silent(&self, node: NodeId, now: u64, ticks: u64) -> bool {
        node != self.me && self.echoes.get(&node).is_some_and(|it| it.heard_at + ticks < now)
    }

    /// Whether a quorum, including this node, was heard in the last `reach` ticks.
    pub(crate) fn is_in_touch(&self, now: u64, reach: u64) -> bool {
        self.count(|echoed| echoed.heard_at + reach >= now) >= self.quorum
    }

    /// Adds a read that may be answered once every slot below `index` is applied here.
    pub(crate) fn read(&mut self, id: ReadId, index: Slot) {
        self.waiting.push((id, index));
    }

    /// Removes and returns the reads that may be answered once `decided` slots are decided.
    pub(crate) fn ready(&mut self, decided: Slot) -> Vec<(ReadId, Slot)> {
        if let Some((round, reads)) = self.in_round.take() {
            if self.count(|echoed| echoed.round >= round) >= self.quorum {
                self.confirmed.extend(reads);
            } else {
                self.in_round = Some((round, reads));
            }
        }
        self.confirmed.extract_if(.., |(_, index)| *index <= decided).collect()
    }

    /// Returns all waiting reads, for a leader that steps down.
    pub(crate) fn into_reads(self) -> impl Iterator<Item = ReadId> {
        let in_round = self.in_round.into_iter().flat_map(|(_, reads)| reads);
        self.waiting.into_iter().chain(in_round).chain(self.confirmed).map(|(id, _)| id)
    }

    /// Drops the echoes of a node's older stores, because a newer store is known.
    pub(crate) fn forget(&mut self, node: NodeId, older_than: Incarnation) {
        self.echoes.retain(|from, echoed| *from != node || echoed.incarnation >= older_than);
    }

    /// The number of members that satisfy a condition. The leader itself always counts.
    fn count(&self, satisfies: impl Fn(&Echoed) -> bool) -> usize {
        let others = self.echoes.iter().filter(|(node, _)| **node != self.me);
        1 + others.filter(|(_, echoed)| satisfies(echoed)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORE: Incarnation = Incarnation(1);

    fn pulse() -> Heartbeats {
        Heartbeats::new(NodeId(0), 2, [(NodeId(1), STORE)], 100)
    }

    #[test]
    fn in_touch_counts_from_the_last_sign_of_life_of_a_follower() {
        let mut pulse = pulse();
        assert!(pulse.is_in_touch(150, 50), "a finished phase 1 counts");
        assert!(!pulse.is_in_touch(151, 50));
        assert_eq!(pulse.begin(110, 10), 1);
        pulse.hear(NodeId(2), 140);
        assert!(!pulse.is_in_touch(151, 50), "node 2 has not followed this ballot");
        pulse.on_echo(NodeId(2), 1, STORE);
        pulse.hear(NodeId(2), 150);
        assert!(pulse.is_in_touch(200, 50), "however long the round trip was");
        assert!(!pulse.is_in_touch(201, 50));
    }

    #[test]
    fn a_read_waits_for_a_round_that_began_after_it() {
        let mut pulse = pulse();
        pulse.begin(100, 10);
        pulse.read(ReadId(7), Slot(3));
        pulse.on_echo(NodeId(1), 1, STORE);
        assert_eq!(pulse.ready(Slot(9)), [], "round 1 began before the read");
        assert!(pulse.is_due(101), "so another is due at once");
        pulse.begin(101, 10);
        pulse.on_echo(NodeId(1), 1, STORE);
        assert_eq!(pulse.ready(Slot(9)), [], "an echo of the earlier round");
        pulse.on_echo(NodeId(1), 2, STORE);
        assert_eq!(pulse.ready(Slot(2)), [], "the index is not decided yet");
        assert_eq!(pulse.ready(Slot(3)), [(ReadId(7), Slot(3))]);
        assert_eq!(pulse.ready(Slot(3)), [], "once");
    }

    /// Fails if a peer counts as silent because the leader itself stood still or sends many
    /// heartbeats, or if a dead peer counts as alive.
    #[test]
    fn a_peer_that_echoed_the_last_heartbeat_answers() {
        let mut pulse = pulse();
        assert_eq!(pulse.lag(NodeId(1), 100, 20), None, "no echo yet");
        pulse.begin(100, 10);
        pulse.on_echo(NodeId(1), 1, STORE);
        pulse.note_lag(NodeId(1), 7);
        assert_eq!(pulse.lag(NodeId(1), 119, 20), Some(7));
        assert_eq!(pulse.lag(NodeId(1), 900, 20), Some(7), "no heartbeat was sent since");
        pulse.begin(900, 10);
        assert_eq!(pulse.lag(NodeId(1), 919, 20), Some(7), "the echo may be under way");
        assert_eq!(pulse.lag(NodeId(1), 920, 20), None);
        for _ in 0..ROUNDS_KEPT {
            pulse.begin(921, 10);
        }
        assert_eq!(pulse.lag(NodeId(1), 922, 20), None, "many reads, and a dead peer");
        let last = pulse.begin(922, 10);
        pulse.on_echo(NodeId(1), last, STORE);
        assert_eq!(pulse.lag(NodeId(1), 930, 20), Some(7));
        pulse.lose(NodeId(1));
        assert_eq!(pulse.lag(NodeId(1), 930, 20), None, "its connection broke");
    }

    #[test]
    fn reads_that_arrive_meanwhile_share_the_next_round() {
        let mut pulse = pulse();
        pulse.read(ReadId(1), Slot(0));
        pulse.begin(100, 10);
        pulse.read(ReadId(2), Slot(0));
        pulse.read(ReadId(3), Slot(0));
        assert!(!pulse.is_due(101), "one round at a time");
        pulse.on_echo(NodeId(1), 1, STORE);
        assert_eq!(pulse.ready(Slot(0)), [(ReadId(1), Slot(0))]);
        pulse.begin(102, 10);
        pulse.on_echo(NodeId(2), 2, STORE);
        assert_eq!(pulse.ready(Slot(0)).len(), 2);
    }
}
