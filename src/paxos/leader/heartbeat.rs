//! A leader's heartbeats, their acknowledgements (*echoes*), and the reads that wait for them.
//!
//! A leader stays in its role while it has had recent contact with a quorum of followers, however
//! long the round trips are. That check serves only liveness, because another node may have been
//! elected since an echo was sent. A read is answered after a quorum has echoed a heartbeat *sent
//! after the read arrived* (Ongaro 6.4). These echoes prove that no other leader had decided
//! anything newer.
//!
//! All waiting reads share the next round of heartbeats. On a fast link, that begins when the
//! previous round is confirmed. On a slow one, several rounds are in flight, so that a read takes
//! about one round trip. Clocks decide only when a round begins, never what it confirms.
//!
//! A *periodic* round goes to every member and learner once per heartbeat interval. The extra
//! rounds for reads can be as fast as the nearest quorum, and would saturate the link to a slower
//! member. So they skip a member that has many of them unanswered, and all learners. If the member
//! that was answering them fails, the reads in flight wait for the next periodic round.

use std::collections::{BTreeMap, VecDeque};

use crate::paxos::ballot::{Incarnation, NodeId, Slot};
use crate::paxos::notice::ReadId;

/// A leader's heartbeat rounds in one ballot.
#[derive(Clone, Debug)]
pub(crate) struct Heartbeats {
    me: NodeId,
    quorum: usize,
    round: u64,
    /// The latest rounds, ascending.
    began: VecDeque<Round>,
    echoes: BTreeMap<NodeId, Echoed>,
    /// The number of decided slots that each connected peer lacked at its last echo.
    lags: BTreeMap<NodeId, u64>,
    /// The time of the next periodic round. Rounds for reads do not postpone it.
    next_at: u64,
    /// The rounds for reads that each peer was sent and has not echoed, ascending.
    unanswered: BTreeMap<NodeId, VecDeque<u64>>,
    /// Reads that arrived after the latest round began.
    waiting: Vec<(ReadId, Slot)>,
    /// The unconfirmed rounds that have reads, ascending.
    in_flight: VecDeque<(Round, Vec<(ReadId, Slot)>)>,
    /// Confirmed reads that wait until every slot below their index is decided.
    confirmed: Vec<(ReadId, Slot)>,
}

#[derive(Clone, Copy, Debug)]
struct Round {
    number: u64,
    sent_at: u64,
}

#[derive(Clone, Debug)]
struct Echoed {
    round: u64,
    sent_at: u64,
    /// The time of the last contact with the peer.
    contact_at: u64,
    incarnation: Incarnation,
}

/// The number of heartbeat rounds whose send times are remembered.
const ROUNDS_MAX: usize = 32;

/// The minimum time between two rounds that are in flight for reads, in ticks.
const SPACING_MIN: u64 = 4;

/// The number of rounds that reads keep in flight on a slow link.
const ROUNDS_PER_TRIP: u64 = 8;

/// The maximum number of unanswered rounds for reads per peer. It must exceed the number that reads
/// begin within one round trip, or it would delay them on a link with high latency.
const UNANSWERED_MAX: usize = 32;

impl Heartbeats {
    /// Starts the heartbeats of a newly elected leader. Each promise counts as an echo.
    pub(crate) fn new(
        me: NodeId,
        quorum: usize,
        promised: impl IntoIterator<Item = (NodeId, Incarnation)>,
        now: u64,
    ) -> Heartbeats {
        // Otherwise the leader would lack a quorum at its first tick, and step down. Round 0
        // precedes every read, so a promise confirms none.
        let echoed = |(node, incarnation)| {
            (node, Echoed { round: 0, sent_at: now, contact_at: now, incarnation })
        };
        Heartbeats {
            me,
            quorum,
            round: 0,
            began: VecDeque::new(),
            echoes: promised.into_iter().map(echoed).collect(),
            lags: BTreeMap::new(),
            next_at: now,
            unanswered: BTreeMap::new(),
            waiting: Vec::new(),
            in_flight: VecDeque::new(),
            confirmed: Vec::new(),
        }
    }

    /// Whether a heartbeat is due, either by the clock or because a read waits for a round.
    pub(crate) fn is_due(&self, now: u64) -> bool {
        self.is_periodic_due(now) || (self.has_waiting_reads() && now >= self.next_read_round_at())
    }

    /// Whether a round that begins now is a periodic one.
    pub(crate) fn is_periodic_due(&self, now: u64) -> bool {
        now >= self.next_at
    }

    /// The time of the next periodic round.
    pub(crate) fn next_periodic_at(&self) -> u64 {
        self.next_at
    }

    /// Whether reads wait for the next round to begin.
    pub(crate) fn has_waiting_reads(&self) -> bool {
        !self.waiting.is_empty()
    }

    fn next_read_round_at(&self) -> u64 {
        let (Some((oldest, _)), Some((newest, _))) =
            (self.in_flight.front(), self.in_flight.back())
        else {
            return 0;
        };
        // The rounds in flight span about a round trip, so a slower link gets no more of them.
        newest.sent_at + SPACING_MIN.max((newest.sent_at - oldest.sent_at) / ROUNDS_PER_TRIP)
    }

    /// Begins a heartbeat round and returns its number.
    pub(crate) fn begin(&mut self, now: u64, interval: u64) -> u64 {
        self.round += 1;
        let round = Round { number: self.round, sent_at: now };
        self.began.push_back(round);
        if self.began.len() > ROUNDS_MAX {
            self.began.pop_front();
        }
        if self.is_periodic_due(now) {
            self.next_at = now + interval;
        }
        // Reads that wait for an earlier round keep it, since any later echo confirms them too. If
        // they moved to each new round, a slow link might never confirm them.
        if self.has_waiting_reads() {
            self.in_flight.push_back((round, std::mem::take(&mut self.waiting)));
        }
        self.round
    }

    /// Returns whether to send the latest round, which is for reads, to a peer. If so, counts the
    /// round as unanswered.
    pub(crate) fn admit_read_round(&mut self, peer: NodeId) -> bool {
        let unanswered = self.unanswered.entry(peer).or_default();
        let has_room = unanswered.len() < UNANSWERED_MAX;
        if has_room {
            unanswered.push_back(self.round);
        }
        has_room
    }

    /// Records an echo of a round of this ballot.
    pub(crate) fn on_echo(&mut self, from: NodeId, round: u64, incarnation: Incarnation) {
        // A round that was never sent shows that the peer follows, but must confirm no read.
        let round = if round <= self.round { round } else { 0 };
        // Earlier rounds have arrived or are lost, so the echo of a periodic round clears them all.
        if let Some(unanswered) = self.unanswered.get_mut(&from) {
            unanswered.retain(|sent| *sent > round);
        }
        let began = self.began.iter().find(|began| began.number == round);
        // A forgotten round was sent no earlier than the last one that the peer has echoed.
        let earlier = || self.echoes.get(&from).map_or(0, |echoed| echoed.sent_at);
        let sent_at = began.map_or_else(earlier, |began| began.sent_at);
        // A late echo must not take back what a newer one has confirmed.
        if self.echoes.get(&from).is_none_or(|echoed| echoed.round < round) {
            self.echoes.insert(from, Echoed { round, sent_at, contact_at: sent_at, incarnation });
        }
    }

    /// Records contact with a peer. Ignored unless the peer has promised or echoed this ballot.
    pub(crate) fn on_contact(&mut self, from: NodeId, now: u64) {
        self.echoes.entry(from).and_modify(|echoed| echoed.contact_at = now);
    }

    /// Whether a peer has echoed a heartbeat that was sent after `time`. If so, all messages sent
    /// to the peer up to `time` have arrived or are lost.
    pub(crate) fn has_echo_after(&self, node: NodeId, time: u64) -> bool {
        self.echoes.get(&node).is_some_and(|echoed| echoed.sent_at > time)
    }

    /// Whether the newest known store of a peer has promised or echoed this ballot.
    pub(crate) fn has_echo_of(&self, node: NodeId) -> bool {
        self.echoes.contains_key(&node)
    }

    /// Records how many decided slots a peer lacked when it echoed a heartbeat.
    pub(crate) fn record_lag(&mut self, from: NodeId, slots: u64) {
        self.lags.insert(from, slots);
    }

    /// Forgets the lag of a peer whose connection broke. The peer's earlier echoes still count.
    pub(crate) fn on_disconnect(&mut self, node: NodeId) {
        self.lags.remove(&node);
    }

    /// The number of decided slots that a peer lacks. `None` if the peer is silent: it has not
    /// answered since a heartbeat that was sent at least `timeout` ticks ago.
    pub(crate) fn lag(&self, node: NodeId, now: u64, timeout: u64) -> Option<u64> {
        let latest = now.saturating_sub(timeout);
        // Silence counts from a heartbeat, so that a pause of the leader is not blamed on the peer.
        let due = self.began.iter().rev().find(|round| round.sent_at <= latest);
        let due_at = due.map_or(latest, |round| round.sent_at);
        if self.echoes.get(&node)?.contact_at < due_at {
            return None;
        }
        self.lags.get(&node).copied()
    }

    /// Whether a follower of this ballot has been silent for more than `ticks` ticks.
    pub(crate) fn is_silent(&self, node: NodeId, now: u64, ticks: u64) -> bool {
        node != self.me && self.echoes.get(&node).is_some_and(|it| it.contact_at + ticks < now)
    }

    /// Whether a quorum, including this node, has made contact in the last `reach` ticks.
    pub(crate) fn has_recent_quorum(&self, now: u64, reach: u64) -> bool {
        self.count(|echoed| echoed.contact_at + reach >= now) >= self.quorum
    }

    /// Adds a read that may be answered once every slot below `index` is applied here.
    pub(crate) fn read(&mut self, id: ReadId, index: Slot) {
        // The read must not join a round in flight, whose echoes may be older than the read.
        self.waiting.push((id, index));
    }

    /// Removes and returns the reads that a quorum has confirmed and whose index is decided.
    pub(crate) fn ready(&mut self, decided: Slot) -> Vec<(ReadId, Slot)> {
        // A newer leader needs the promise of a member of this quorum, which would then not have
        // echoed. So no newer leader had decided anything when the reads arrived.
        let is_confirmed = |round| self.count(|echoed| echoed.round >= round) >= self.quorum;
        let rounds = self.in_flight.iter().take_while(|(it, _)| is_confirmed(it.number)).count();
        self.confirmed.extend(self.in_flight.drain(..rounds).flat_map(|(_, reads)| reads));
        // The index of a new leader includes adopted slots, which may still be undecided.
        self.confirmed.extract_if(.., |(_, index)| *index <= decided).collect()
    }

    /// Returns all waiting reads, for a leader that steps down.
    pub(crate) fn into_reads(self) -> impl Iterator<Item = ReadId> {
        let in_flight = self.in_flight.into_iter().flat_map(|(_, reads)| reads);
        self.waiting.into_iter().chain(in_flight).chain(self.confirmed).map(|(id, _)| id)
    }

    /// Drops the echoes of a node's older stores, because a newer store is known.
    pub(crate) fn drop_replaced(&mut self, node: NodeId, older_than: Incarnation) {
        self.echoes.retain(|from, echoed| *from != node || echoed.incarnation >= older_than);
    }

    /// The number of members that satisfy a condition. The leader itself always counts.
    fn count(&self, satisfies: impl Fn(&Echoed) -> bool) -> usize {
        // The leader's own promise is among the echoes, and must not count twice.
        let others = self.echoes.iter().filter(|(node, _)| **node != self.me);
        1 + others.filter(|(_, echoed)| satisfies(echoed)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORE: Incarnation = Incarnation(1);

    fn new_heartbeats() -> Heartbeats {
        Heartbeats::new(NodeId(0), 2, [(NodeId(1), STORE)], 100)
    }

    #[test]
    fn a_recent_quorum_counts_from_the_last_contact() {
        let mut heartbeats = new_heartbeats();
        assert!(heartbeats.has_recent_quorum(150, 50), "a finished phase 1 counts");
        assert!(!heartbeats.has_recent_quorum(151, 50));
        assert_eq!(heartbeats.begin(110, 10), 1);
        heartbeats.on_contact(NodeId(2), 140);
        assert!(!heartbeats.has_recent_quorum(151, 50), "node 2 has not followed this ballot");
        heartbeats.on_echo(NodeId(2), 1, STORE);
        heartbeats.on_contact(NodeId(2), 150);
        assert!(heartbeats.has_recent_quorum(200, 50), "however long the round trip was");
        assert!(!heartbeats.has_recent_quorum(201, 50));
    }

    #[test]
    fn a_read_waits_for_a_round_that_began_after_it() {
        let mut heartbeats = new_heartbeats();
        heartbeats.begin(100, 10);
        heartbeats.read(ReadId(7), Slot(3));
        heartbeats.on_echo(NodeId(1), 1, STORE);
        assert_eq!(heartbeats.ready(Slot(9)), [], "round 1 began before the read");
        assert!(heartbeats.is_due(101), "so another is due at once");
        heartbeats.begin(101, 10);
        heartbeats.on_echo(NodeId(1), 1, STORE);
        assert_eq!(heartbeats.ready(Slot(9)), [], "an echo of the earlier round");
        heartbeats.on_echo(NodeId(1), 2, STORE);
        assert_eq!(heartbeats.ready(Slot(2)), [], "the index is not decided yet");
        assert_eq!(heartbeats.ready(Slot(3)), [(ReadId(7), Slot(3))]);
        assert_eq!(heartbeats.ready(Slot(3)), [], "once");
    }

    /// Fails if a live peer counts as silent after a pause of the leader or a burst of heartbeats.
    /// Also fails if a dead peer counts as alive.
    #[test]
    fn a_peer_that_echoed_the_last_heartbeat_answers() {
        let mut heartbeats = new_heartbeats();
        assert_eq!(heartbeats.lag(NodeId(1), 100, 20), None, "no echo yet");
        heartbeats.begin(100, 10);
        heartbeats.on_echo(NodeId(1), 1, STORE);
        heartbeats.record_lag(NodeId(1), 7);
        assert_eq!(heartbeats.lag(NodeId(1), 119, 20), Some(7));
        assert_eq!(heartbeats.lag(NodeId(1), 900, 20), Some(7), "no heartbeat was sent since");
        heartbeats.begin(900, 10);
        assert_eq!(heartbeats.lag(NodeId(1), 919, 20), Some(7), "the echo may be under way");
        assert_eq!(heartbeats.lag(NodeId(1), 920, 20), None);
        for _ in 0..ROUNDS_MAX {
            heartbeats.begin(921, 10);
        }
        assert_eq!(heartbeats.lag(NodeId(1), 922, 20), None, "many reads, and a dead peer");
        let last = heartbeats.begin(922, 10);
        heartbeats.on_echo(NodeId(1), last, STORE);
        assert_eq!(heartbeats.lag(NodeId(1), 930, 20), Some(7));
        heartbeats.on_disconnect(NodeId(1));
        assert_eq!(heartbeats.lag(NodeId(1), 930, 20), None, "its connection broke");
    }

    #[test]
    fn reads_that_arrive_meanwhile_share_the_next_round() {
        let mut heartbeats = new_heartbeats();
        heartbeats.read(ReadId(1), Slot(0));
        heartbeats.begin(100, 10);
        heartbeats.read(ReadId(2), Slot(0));
        heartbeats.read(ReadId(3), Slot(0));
        assert!(!heartbeats.is_due(101), "one round at a time on a fast link");
        heartbeats.on_echo(NodeId(1), 1, STORE);
        assert_eq!(heartbeats.ready(Slot(0)), [(ReadId(1), Slot(0))]);
        heartbeats.begin(102, 10);
        heartbeats.on_echo(NodeId(2), 2, STORE);
        assert_eq!(heartbeats.ready(Slot(0)).len(), 2);
    }

    /// A read arrives at each tick. Fails if it waits for two round trips, if an older round
    /// confirms it, if rounds are many, or if echoes of forgotten rounds confirm nothing.
    #[test]
    fn a_read_takes_about_one_round_trip() {
        for trip in [2, 40, 200, 3000] {
            let mut heartbeats = new_heartbeats();
            let mut echoes = VecDeque::new();
            let mut answered = 0;
            for now in 100..100 + 5 * trip {
                while let Some((_, round)) = echoes.pop_front_if(|(at, _)| *at <= now) {
                    heartbeats.on_echo(NodeId(1), round, STORE);
                }
                for (ReadId(since), _) in heartbeats.ready(Slot(0)) {
                    assert!((trip..=trip + 4 + trip / 8).contains(&(now - since)), "{trip}");
                    answered += 1;
                }
                heartbeats.read(ReadId(now), Slot(0));
                if heartbeats.is_due(now) {
                    echoes.push_back((now + trip, heartbeats.begin(now, trip)));
                    // The first round trip has more rounds, the longer it is.
                    assert!(heartbeats.admit_read_round(NodeId(1)) || trip > 200, "{trip}");
                }
            }
            assert!(answered > 3 * trip, "{trip}: {answered} reads");
            assert!(echoes.len() as u64 <= (trip / 2).min(10), "{trip}: {} rounds", echoes.len());
        }
    }

    /// Fails if a silent peer keeps getting rounds for reads, or gets none after it has answered.
    #[test]
    fn rounds_for_reads_skip_a_peer_until_it_answers() {
        let mut heartbeats = new_heartbeats();
        let (near, far) = (NodeId(1), NodeId(2));
        let mut sent_to_far = 0;
        for _ in 0..1000 {
            let round = heartbeats.begin(100, 50);
            assert!(heartbeats.admit_read_round(near));
            heartbeats.on_echo(near, round, STORE);
            sent_to_far += usize::from(heartbeats.admit_read_round(far));
        }
        assert_eq!(sent_to_far, UNANSWERED_MAX);
        assert!(heartbeats.is_periodic_due(150));
        let periodic = heartbeats.begin(150, 50);
        heartbeats.on_echo(far, periodic, STORE);
        assert!(heartbeats.admit_read_round(far));
    }

    /// Fails if constant reads postpone the periodic round, which skipped peers depend on.
    #[test]
    fn rounds_for_reads_do_not_postpone_the_periodic_round() {
        let mut heartbeats = new_heartbeats();
        let mut periodic = Vec::new();
        for now in 100..250 {
            if heartbeats.is_periodic_due(now) {
                periodic.push(now);
            }
            heartbeats.begin(now, 50);
        }
        assert_eq!(periodic, [100, 150, 200]);
    }
}
