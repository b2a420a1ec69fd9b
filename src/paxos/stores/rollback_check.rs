//! The rollback check: detects a store that has lost records, by asking the other nodes.
//!
//! A log can lose its tail or be rolled back without any trace on its disk, for instance if a disk
//! image is restored. Every promise and vote therefore carries the number of *commitments*
//! (promises and votes) in the sender's store. Receivers remember the highest count, and write it
//! with their next commit. The leader sends all counts that it knows with each periodic
//! heartbeat, and a follower that remembers a higher one sends its own counts to all.
//!
//! A starting node votes only after a quorum, including itself, has answered. No answer may report
//! more commitments than the store holds. Answers to an earlier run of the process do not count.
//! Later answers and the leader's counts are still checked. A node that holds fewer commitments
//! than a peer remembers stops for good, because its lost votes may have decided a slot. Learning a
//! value is not a commitment, so restarts cannot raise the count and hide the loss.
//!
//! In a star-shaped partition, an outer node reaches only the hub, and the hub needs its vote.
//! After `reach_ticks`, a single answer is therefore enough, if it comes from a node that has
//! passed the check. Without that condition, two old copies that start together would confirm each
//! other. A node that has not passed yet names its own store as [`Incarnation::NONE`].
//!
//! A store that has never voted first asks which stores of its node the peers know. If they know an
//! earlier store, the operator ran `format` where `replace` was needed. The empty store lacks the
//! earlier store's promises, so it must never vote. The empty store asks about
//! [`Incarnation::NONE`], because release 0.1.0 forgets the earlier store as soon as it sees a new
//! incarnation. The store waits for all peers, or for `reach_ticks`. Otherwise the answer of
//! another empty member could arrive first and suffice. A store that the node formatted
//! automatically waits without a timeout: see `founding`.
//!
//! A joining node also runs the check before its first vote, because its store may be an old copy
//! from its time as a learner.
//!
//! Not detected: lost commitments that were reported only to members that are unreachable now. Such
//! commitments were made just before a leader died, or before a power cut of all nodes. Also not
//! detected: an old copy of a node that later became the only member, and so has no peer to ask;
//! and an old copy whose count the answering peers have lost with a corrupted commit of their logs.

use bytes::Bytes;

use super::voting::{RollbackCheck, VotingState};
use crate::paxos::ballot::{Incarnation, NodeId};
use crate::paxos::config::Config;
use crate::paxos::durable::{Effects, Record};
use crate::paxos::leader::Leadership;
use crate::paxos::message::{CommitmentReport, Recall, RollbackReport, Seal};
use crate::paxos::notice::Notice;
use crate::paxos::replica::Replica;

impl Recall {
    /// This node's question about one of its stores, or about [`Incarnation::NONE`].
    pub(super) fn about(incarnation: Incarnation, config: &Config) -> Recall {
        // Peers record an address together with its store, and `NONE` names no store.
        let address = if incarnation == Incarnation::NONE { None } else { config.address.clone() };
        Recall { incarnation, life: config.seed, address }
    }
}

impl Replica {
    /// Remembers the number of promises and votes that a peer's store has reported.
    pub(crate) fn on_commitments(&mut self, node: NodeId, store: Incarnation, count: u64) {
        // A starting node may hear the leader of a fork, whose counts would stop the true stores.
        if self.is_in_rollback_check() {
            return;
        }
        let is_peer = node != self.config.node && self.config.is_member(node);
        if self.config.recalls && is_peer && self.acceptor.state.heard(node, store) < count {
            // Kept in memory until a commit is due anyway, so that a vote costs no second sync.
            let known = self.peer_commitments.entry(node).or_insert((store, count));
            // A newer store wins even with a lower count. For one store, the count only grows.
            *known = (store, count).max(*known);
        }
    }

    /// The number of promises and votes that this node remembers of a peer's store.
    pub(crate) fn remembered(&self, node: NodeId, store: Incarnation) -> u64 {
        let pending = self.peer_commitments.get(&node).filter(|(of, _)| *of == store);
        let written = self.acceptor.state.heard(node, store);
        pending.map_or(0, |(_, count)| *count).max(written)
    }

    /// Whether a peer's store with this count is replaced, or lacks votes that this node remembers.
    pub(super) fn is_outdated(&self, node: NodeId, store: Incarnation, count: u64) -> bool {
        Some(store) < self.acceptor.state.incarnation(node) || count < self.remembered(node, store)
    }

    /// Whether a member's store is a replacement that is still recovering, as far as this node
    /// knows. A store that has voted, or that follows this leader, has finished its recovery.
    #[must_use]
    pub fn rejoins(&self, node: NodeId) -> bool {
        let follows =
            matches!(&self.leadership, Leadership::Lead(lead) if lead.heartbeats.has_echo_of(node));
        if follows {
            return false;
        }
        let Some(store) = self.acceptor.state.incarnation(node) else { return false };
        // Only a replacement asks for a recovery response, and its first vote reports a count.
        self.acceptor.state.has_testified(node, store) && self.remembered(node, store) == 0
    }

    /// Writes the peers' newly reported counts of promises and votes to the log.
    pub(crate) fn record_peer_commitments(&mut self, fx: &mut Effects) {
        for (node, (incarnation, pledges)) in std::mem::take(&mut self.peer_commitments) {
            let state = &mut self.acceptor.state;
            // The store may have been replaced since it reported the count.
            let is_newest = state.incarnation(node) == Some(incarnation);
            if is_newest && state.heard(node, incarnation) < pledges {
                fx.record(state, Record::Heard { node, incarnation, pledges });
            }
        }
    }

    /// Sends all known counts of promises and votes to the followers, after the next commit.
    pub(crate) fn send_commitments(&mut self, fx: &mut Effects) {
        if !self.config.recalls {
            return;
        }
        let state = &self.acceptor.state;
        let known = |node: NodeId| {
            let store = state.incarnation(node)?;
            let pledges = self.remembered(node, store);
            (pledges > 0).then_some((node, store, pledges))
        };
        // Votes go only to the leader. Passing their counts on lets any peer reveal a rollback.
        let report = CommitmentReport {
            incarnation: self.config.incarnation,
            pledges: state.commitments(),
            others: self.config.peers().filter_map(known).collect(),
        };
        // Learners need the counts too, because they answer rollback checks once they are promoted.
        for peer in self.config.peers().chain(self.config.learners()) {
            fx.send(peer, report.clone());
        }
    }

    pub(crate) fn on_commitment_report(
        &mut self,
        from: NodeId,
        report: &CommitmentReport,
        fx: &mut Effects,
    ) {
        let own = (from, report.incarnation, report.pledges);
        let knows_more =
            report.others.iter().chain([&own]).any(|(node, store, pledges)| {
                (1..self.remembered(*node, *store)).contains(pledges)
            });
        self.record_store(from, report.incarnation, fx);
        self.on_commitments(from, report.incarnation, report.pledges);
        // The counts of a stale clone are those of other clones, and would stop the true members.
        let is_credible = !self.is_outdated(from, report.incarnation, report.pledges);
        for (node, store, pledges) in &report.others {
            let is_own = (*node, *store) == (self.config.node, self.config.incarnation);
            if is_credible {
                // Followers exchange few messages, so they learn of each other's new stores here.
                self.record_store(*node, *store, fx);
                self.on_commitments(*node, *store, *pledges);
                // The rollback check may have ended without the answer of the peer that knew most.
                if is_own {
                    self.check_commitments(from, *pledges, fx);
                }
            } else if is_own && *pledges > self.acceptor.state.commitments() {
                self.open_dispute(from, Some((*store, *pledges)));
            }
        }
        // A majority of old copies passes the rollback check, and then asks nobody any more. The
        // report may also be merely late, so each peer compares the count with its own store.
        // Answers to other senders than the leader would answer each other without end.
        let is_confirmed = !self.is_stopped() && !self.is_in_rollback_check();
        if knows_more && self.leader() == Some(from) && is_confirmed {
            self.send_commitments(fx);
        }
    }

    pub(crate) fn request_rollback_reports(&mut self, fx: &mut Effects) {
        // A reconfiguration can lower the number of answers needed.
        let has_enough = self.has_enough_answers();
        let is_suspected = self.is_rollback_suspected();
        let VotingState::RollbackCheck(check) = &mut self.voting else { return };
        let has_one = check.answers.keys().any(|peer| check.has_final_answer_of(*peer));
        // In a star-shaped partition no quorum can answer, but the hub needs this node's vote. The
        // one answer must be final, or two old copies could confirm each other.
        let is_answered = has_enough || (has_one && self.now >= self.config.timing.reach_ticks);
        if is_answered && !is_suspected {
            self.finish_rollback_round(fx);
            return;
        }
        if self.now < check.due {
            return;
        }
        check.due = self.now + self.config.interval_for_all(self.config.timing.heartbeat_ticks);
        let of = check.of;
        // A peer that answered during its own check is asked again, for an answer that is final.
        let asked = self.config.peers().filter(|peer| !check.has_final_answer_of(*peer));
        for peer in Vec::from_iter(asked) {
            self.send_recall(peer, of, fx);
        }
    }

    /// Asks a peer how many promises and votes it has seen from this node's store `of`.
    pub(crate) fn send_recall(&self, peer: NodeId, of: Incarnation, fx: &mut Effects) {
        // First, so that a peer on the other side of a fork does not confirm this store.
        self.send_fork_check(peer, self.learner.decided(), fx);
        fx.send_early(peer, Recall::about(of, &self.config));
    }

    /// Whether a rollback check is running and enough members have answered it.
    fn has_enough_answers(&self) -> bool {
        let VotingState::RollbackCheck(check) = &self.voting else { return false };
        let is_own = check.of == self.config.incarnation;
        // A store that has never voted waits for all peers. A quorum could consist of empty stores,
        // none of which knows the earlier store of this node.
        let needed = if is_own { self.config.quorum() } else { usize::from(self.config.members) };
        // The last peer may have been removed before it answered.
        let is_alone = self.config.peers().next().is_none();
        is_alone || (!check.answers.is_empty() && check.answers.len() + 1 >= needed)
    }

    /// Ends a round of the rollback check. The node then votes, or asks about its own store.
    fn finish_rollback_round(&mut self, fx: &mut Effects) {
        let VotingState::RollbackCheck(check) = &self.voting else { return };
        if check.of == self.config.incarnation {
            assert!(self.acceptor.state.is_fit(), "a replacement store votes only after recovery");
            self.voting = VotingState::Full;
        } else {
            // No peer knows an earlier store. This one may still be a copy from before its first
            // vote, which only the peers' counts can show.
            self.voting = VotingState::RollbackCheck(RollbackCheck::about(self.config.incarnation));
            self.request_rollback_reports(fx);
        }
    }

    /// Answers a peer's rollback check with the number of promises and votes seen from its store. A
    /// replacement store that is still recovering does not answer, because it has no counts.
    ///
    /// If the request names a newer store, this node does not record that store: the request does
    /// not prove a proper replacement. The answer names the recorded store. Release 0.1.0 ignores
    /// that name, so the answer also carries a wrong `life`. That release then drops the answer.
    pub(crate) fn on_recall(&mut self, from: NodeId, recall: &Recall, fx: &mut Effects) {
        let of = recall.incarnation;
        let known = self.acceptor.state.incarnation(from);
        let earlier = known.filter(|known| *known != Incarnation::NONE && *known < of);
        // Recording a store that was formatted by mistake would erase the evidence against it.
        if of != Incarnation::NONE && earlier.is_none() {
            self.record_store(from, of, fx);
            self.record_address(from, of, recall.address.as_ref(), fx);
        }
        // A recovering store would answer 0 for every peer, and so confirm any old copy.
        if self.acceptor.state.is_fit() {
            // With a wrong `life`, the answer confirms nothing, but its count can stop the asker.
            let confirms = earlier.is_none() && !self.disputes.contains_key(&from);
            let life = if confirms { recall.life } else { !recall.life };
            let pledges = self.remembered(from, of);
            let mut seal = self.confirmed_seal();
            if self.is_founding() {
                // This new store might not know earlier stores, so it names only the asker's.
                seal.known.retain(|(node, _)| *node == from);
                // After the commit, because the asker may vote once all founders have recorded it.
                return fx.send(from, RollbackReport { of, life, pledges, seal });
            }
            fx.send_early(from, RollbackReport { of, life, pledges, seal });
            // The peer may have ignored an earlier Prepare, because it could not vote yet.
            self.send_prepare(from, fx);
        }
    }

    /// Returns a seal that names this node's store only if the store has passed the rollback check.
    /// An unchecked store may be an old copy, so its answer alone must confirm nothing. If the
    /// store was formatted by mistake, its incarnation would make peers forget the earlier store.
    pub(crate) fn confirmed_seal(&self) -> Seal {
        let mut seal = self.acceptor.seal(&self.config);
        if matches!(self.voting, VotingState::RollbackCheck(_) | VotingState::Founding(_)) {
            seal.incarnation = Incarnation::NONE;
        }
        seal
    }

    pub(crate) fn on_rollback_report(
        &mut self,
        from: NodeId,
        report: &RollbackReport,
        fx: &mut Effects,
    ) {
        let of = report.of;
        // The count of another store of this node says nothing about this store.
        if of != self.config.incarnation && of != Incarnation::NONE {
            return;
        }
        // This store is empty, and lacks whatever the other store has promised.
        if let Some(earlier) = self.other_store(&report.seal) {
            self.voting = VotingState::Stopped;
            fx.notify(Notice::Unadmitted { by: from, earlier });
            return;
        }
        self.admit(from, &report.seal, fx);
        // Even after the check has ended: a late answer can still reveal a rollback.
        self.check_commitments(from, report.pledges, fx);
        // An answer to an earlier run of the process may predate the votes that the store has lost.
        let is_current = report.life == self.config.seed;
        if !is_current || self.disputes.contains_key(&from) {
            return;
        }
        self.restarts.on_confirmed(from);
        if let VotingState::RollbackCheck(check) = &mut self.voting
            && check.of == of
        {
            check.answers.insert(from, report.seal.incarnation);
            if self.has_enough_answers() && !self.is_rollback_suspected() {
                self.finish_rollback_round(fx);
            }
        }
    }

    /// If this store has never voted, returns any other store of this node that `seal` names.
    pub(super) fn other_store(&self, seal: &Seal) -> Option<Incarnation> {
        let is_new = self.acceptor.state.commitments() == 0 && self.acceptor.state.is_fit();
        // A replacement store has a predecessor by design, and a store that has voted has passed
        // this test before.
        if !is_new {
            return None;
        }
        let (_, known) = seal.known.iter().find(|(node, _)| *node == self.config.node)?;
        let is_other = *known != Incarnation::NONE && *known != self.config.incarnation;
        is_other.then_some(*known)
    }

    /// Stops this node for good if a peer remembers more promises and votes than this store holds.
    pub(crate) fn check_commitments(&mut self, by: NodeId, told: u64, fx: &mut Effects) {
        let held = self.acceptor.state.commitments();
        // Counts are reported only once they are durable, so no crash explains a lower one. The
        // lost votes may have decided a slot.
        if told > held {
            self.voting = VotingState::Stopped;
            fx.notify(Notice::Forgot { by, told, held });
        }
    }

    /// Records a peer's address if it differs from the known one.
    pub(crate) fn record_address(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        address: Option<&Bytes>,
        fx: &mut Effects,
    ) {
        let state = &mut self.acceptor.state;
        let known = state.moved().find(|(moved, _)| *moved == node).map(|(_, at)| at);
        // A replaced store that still runs must not redirect the messages for its replacement.
        if let Some(address) = address
            && known != Some(address)
            && state.incarnation(node) == Some(incarnation)
        {
            let address = address.clone();
            fx.record(state, Record::Moved { node, incarnation, address: address.clone() });
            fx.notify(Notice::Moved(node, address));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::doubles::NullWal;
    use crate::paxos::{
        AcceptorState, Config, Envelope, ForkCheck, Input, Persister, Slot, Timing,
    };

    const STORE: Incarnation = Incarnation(1);
    const HELD: u64 = 7;

    /// Five members that have voted before, and have just started.
    struct Five(Vec<(Replica, Persister<NullWal>)>);

    impl Five {
        fn start() -> Five {
            let start = |node| {
                let config = Config::new(NodeId(node), STORE, 5, Timing::from_election(400));
                let state =
                    AcceptorState::replay([Record::Standing { pledges: HELD, votes: true }]);
                (Replica::recover(config, state), Persister::new(NullWal))
            };
            Five((0..5).map(start).collect())
        }

        fn step(&mut self, node: NodeId, input: Input) -> Vec<Envelope> {
            let (replica, persister) = &mut self.0[usize::from(node.0)];
            persister.persist(replica.step(input)).expect("cannot fail").into_messages()
        }

        /// Runs a node's rollback check, in which only `peers` answer. Returns whether it may vote.
        fn asks(&mut self, node: u16, peers: &[u16]) -> bool {
            for _ in 0..2 {
                let mut questions = self.step(NodeId(node), Input::Tick { elapsed: 1000 });
                questions.retain(|question| peers.contains(&question.to.0));
                for question in questions {
                    for answer in self.step(question.to, Input::Message(question)) {
                        self.step(answer.to, Input::Message(answer));
                    }
                }
            }
            self.0[usize::from(node)].0.may_vote()
        }
    }

    #[test]
    fn one_answer_is_enough_only_from_a_confirmed_store() {
        let mut five = Five::start();
        assert!(!five.asks(0, &[1]) && !five.asks(1, &[0]), "both may be old copies");
        assert!(five.asks(1, &[2]), "three are a quorum");
        assert!(five.asks(0, &[1]), "the hub of a star needs this vote");
    }

    /// Fails if a store votes although a peer's unverified fork check says that it has lost votes,
    /// or if it still waits after that peer has agreed with it.
    #[test]
    fn a_suspected_store_waits_for_the_end_of_the_dispute() {
        let mut five = Five::start();
        let (to, from) = (NodeId(0), NodeId(4));
        let (since, pledges) = (Slot(0), Some((STORE, HELD + 1)));
        let message = ForkCheck { configuration: 0, since, pledges, requests: Vec::new() }.into();
        let mut in_flight = vec![Envelope { from, to, message }];
        for (reached, votes) in [(3, false), (4, true)] {
            for _ in 0..5 {
                while let Some(envelope) = in_flight.pop() {
                    if envelope.to.0 <= reached {
                        in_flight.extend(five.step(envelope.to, Input::Message(envelope)));
                    }
                }
                in_flight = five.step(to, Input::Tick { elapsed: 100 });
            }
            assert_eq!(five.0[0].0.may_vote(), votes);
        }
    }

    /// Fails if a quorum is enough for an empty store. The last peer may be the only one that knows
    /// an earlier store of this node.
    #[test]
    fn a_store_that_has_never_voted_waits_for_all_peers() {
        let mut five = Five::start();
        let config = five.0[0].0.config().clone();
        let empty = AcceptorState::replay([Record::Standing { pledges: 0, votes: true }]);
        five.0[0].0 = Replica::recover(config, empty);
        let mut in_flight = five.step(NodeId(0), Input::Tick { elapsed: 1 });
        while let Some(envelope) = in_flight.pop() {
            if envelope.to != NodeId(4) {
                in_flight.extend(five.step(envelope.to, Input::Message(envelope)));
            }
        }
        assert!(!five.0[0].0.may_vote());
        assert!(five.asks(0, &[1, 2, 3, 4]));
    }

    /// Fails if the last remaining member still waits for the answer of a removed peer.
    #[test]
    fn a_node_that_is_left_alone_needs_no_answer() {
        let mut five = Five::start();
        let mut members = five.0[0].0.config().present();
        members.number = 4;
        members.seats.truncate(1);
        five.step(NodeId(0), Input::Members(Slot(0), members));
        assert!(five.asks(0, &[]));
    }

    /// Fails if a rolled-back node keeps voting because the leader's answer to its check was lost.
    #[test]
    fn a_node_stops_if_the_leader_remembers_more_of_its_store() {
        let (me, leader) = (NodeId(0), NodeId(3));
        for (report, votes) in [
            ((me, STORE, HELD), true),
            ((me, STORE, HELD + 1), false),
            ((me, Incarnation::NONE, HELD + 1), true),
            ((NodeId(1), STORE, HELD + 1), true),
        ] {
            let mut five = Five::start();
            assert!(five.asks(me.0, &[1, 2]));
            let message =
                CommitmentReport { incarnation: STORE, pledges: 1, others: vec![report] }.into();
            five.step(me, Input::Message(Envelope { from: leader, to: me, message }));
            assert_eq!(five.asks(me.0, &[]), votes, "{report:?}");
        }
    }
}
