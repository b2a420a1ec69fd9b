//! Detects a store that has lost records, by comparing it with the memory of other nodes.
//!
//! A log can lose its end or be rolled back as a whole, for instance by a restored backup, without
//! any trace on its own disk. So every message that depends on promises or votes reports the number
//! of these *pledges* in the sender's store. The receivers remember the highest number, and write
//! it to disk with their next commit. With each heartbeat, the leader sends all the numbers that it
//! remembers, including its own.
//!
//! A starting node does not vote until a quorum, including itself, remembers no more pledges than
//! its store holds. Answers to an earlier start of the node do not count. Later answers and the
//! leader's numbers are still checked. A node that holds fewer pledges than others remember stops
//! for good, because its lost votes may have decided something. Learning is not a pledge, so
//! restarts cannot make up the number.
//!
//! At the edge of a star network, a node reaches only the hub, and the hub needs its vote. So after
//! the time for which a sign of life counts, one answer is enough if its sender has passed this
//! check itself. Any answer would not do: two old copies that start together would confirm each
//! other. A node that has not passed yet seals its answers with [`Incarnation::NONE`].
//!
//! A store that has never voted first asks which stores of its node the others know. If they know
//! an earlier store, somebody ran `format` where `replace` was needed. The empty store lacks the
//! promises of the earlier one, so it must never vote. An empty store asks about
//! [`Incarnation::NONE`], because nodes of release 0.1.0 forget the earlier store as soon as the
//! new store gives its number. The store waits for the answers of all others, or for the time for
//! which a sign of life counts. Otherwise, if several members start empty, the answer of an empty
//! member could arrive first and suffice. A store that a node has created by itself waits without
//! a timeout: see `founding`.
//!
//! A node that joins asks before its first vote, too: its store may be an old copy from the time
//! when the node was a learner.
//!
//! Not detected: lost pledges that were reported only to members that are unreachable now. Such
//! pledges were made just before a leader died, or before a power cut of all nodes.
//!
//! Also not detected: an old copy of a node that has been the only member since. When it learns of
//! that time, it has nobody to ask.

use bytes::Bytes;

use super::voting::{Recalling, VotingState};
use crate::paxos::ballot::{Incarnation, NodeId};
use crate::paxos::durable::{Effects, Record};
use crate::paxos::leader::Leadership;
use crate::paxos::message::{Pledged, Recall, Recollection, Seal};
use crate::paxos::notice::Notice;
use crate::paxos::replica::Replica;

impl Replica {
    /// Notes the number of promises and votes that a peer's store has reported.
    pub(crate) fn hear_pledges(&mut self, node: NodeId, store: Incarnation, pledges: u64) {
        let is_peer = node != self.config.node && self.config.is_member(node);
        if self.config.recalls && is_peer && self.acceptor.state.heard(node, store) < pledges {
            let known = self.heard.entry(node).or_insert((store, pledges));
            *known = (store, pledges).max(*known);
        }
    }

    /// The number of promises and votes that this node remembers of a peer's store.
    pub(crate) fn remembered(&self, node: NodeId, store: Incarnation) -> u64 {
        let pending = self.heard.get(&node).filter(|(of, _)| *of == store);
        let written = self.acceptor.state.heard(node, store);
        pending.map_or(0, |(_, pledges)| *pledges).max(written)
    }

    /// Whether a member's store replaces a lost one and may not vote yet, as far as this node
    /// knows. A store that has voted or follows this leader may vote.
    #[must_use]
    pub fn rejoins(&self, node: NodeId) -> bool {
        let follows =
            matches!(&self.leadership, Leadership::Lead(lead) if lead.pulse.has_echo_of(node));
        let store = self.acceptor.state.incarnation(node).filter(|_| !follows);
        store.is_some_and(|store| {
            self.acceptor.state.has_testified(node, store) && self.remembered(node, store) == 0
        })
    }

    /// Records the newly reported numbers, which costs nothing if there is a commit anyway.
    pub(crate) fn write_heard(&mut self, fx: &mut Effects) {
        for (node, (incarnation, pledges)) in std::mem::take(&mut self.heard) {
            let state = &mut self.acceptor.state;
            let is_newest = state.incarnation(node) == Some(incarnation);
            if is_newest && state.heard(node, incarnation) < pledges {
                fx.record(state, Record::Heard { node, incarnation, pledges });
            }
        }
    }

    /// Sends all known numbers of promises and votes from the leader to its peers, once durable.
    pub(crate) fn tell_pledges(&mut self, fx: &mut Effects) {
        if !self.config.recalls {
            return;
        }
        let state = &self.acceptor.state;
        let known = |node: NodeId| {
            let store = state.incarnation(node)?;
            let pledges = self.remembered(node, store);
            (pledges > 0).then_some((node, store, pledges))
        };
        let pledged = Pledged {
            incarnation: self.config.incarnation,
            pledges: state.pledges(),
            others: self.config.peers().filter_map(known).collect(),
        };
        // A learner must know the numbers before its answers can confirm a store.
        for peer in self.config.peers().chain(self.config.learners()) {
            fx.send(peer, pledged.clone());
        }
    }

    pub(crate) fn on_pledged(&mut self, from: NodeId, pledged: &Pledged, fx: &mut Effects) {
        self.meet(from, pledged.incarnation, fx);
        self.hear_pledges(from, pledged.incarnation, pledged.pledges);
        for (node, store, pledges) in &pledged.others {
            self.meet(*node, *store, fx);
            self.hear_pledges(*node, *store, *pledges);
            if (*node, *store) == (self.config.node, self.config.incarnation) {
                self.compare(from, *pledges, fx);
            }
        }
    }

    pub(crate) fn ask_recollections(&mut self, fx: &mut Effects) {
        // A change of members can lower the number of needed answers.
        let has_enough = self.has_enough_answers();
        let VotingState::Recalling(recalling) = &mut self.voting else { return };
        let has_one = recalling.answers.keys().any(|peer| recalling.has_final_answer_of(*peer));
        if has_enough || (has_one && self.now >= self.config.timing.reach_ticks) {
            self.pass_recalling(fx);
            return;
        }
        if self.now < recalling.due {
            return;
        }
        recalling.due = self.now + self.config.interval_for_all(self.config.timing.heartbeat_ticks);
        let incarnation = recalling.of;
        let address = self.config.address.clone().filter(|_| incarnation != Incarnation::NONE);
        let life = self.config.seed;
        for peer in self.config.peers().filter(|peer| !recalling.has_final_answer_of(*peer)) {
            fx.send_early(peer, Recall { incarnation, life, address: address.clone() });
        }
    }

    /// Whether this node waits for answers about a store, and enough members have answered.
    fn has_enough_answers(&self) -> bool {
        let VotingState::Recalling(recalling) = &self.voting else { return false };
        let is_own = recalling.of == self.config.incarnation;
        let needed = if is_own { self.config.quorum() } else { usize::from(self.config.members) };
        // The last other member may have left before it answered.
        let is_alone = self.config.peers().next().is_none();
        is_alone || (!recalling.answers.is_empty() && recalling.answers.len() + 1 >= needed)
    }

    /// Ends the wait for answers: this node may now vote, or asks about its own store next.
    fn pass_recalling(&mut self, fx: &mut Effects) {
        let VotingState::Recalling(recalling) = &self.voting else { return };
        if recalling.of == self.config.incarnation {
            self.voting = VotingState::Full;
        } else {
            self.voting = VotingState::Recalling(Recalling::about(self.config.incarnation));
            self.ask_recollections(fx);
        }
    }

    /// Reports how many promises and votes this node remembers of a peer's store. A replacement
    /// store that may not vote yet does not answer, because it remembers nothing.
    ///
    /// A store that is newer than the recorded one is not recorded here, because its question does
    /// not prove that anybody admitted it. The answer names the recorded store. Nodes of release
    /// 0.1.0 do not read that name, so the answer carries a wrong start number, which makes them
    /// drop the answer.
    pub(crate) fn on_recall(&mut self, from: NodeId, recall: &Recall, fx: &mut Effects) {
        let (of, known) = (recall.incarnation, self.acceptor.state.incarnation(from));
        let earlier = known.filter(|known| *known != Incarnation::NONE && *known < of);
        if of != Incarnation::NONE && earlier.is_none() {
            self.meet(from, of, fx);
            self.note_address(from, of, recall.address.as_ref(), fx);
        }
        if self.acceptor.state.is_fit() {
            let life = if earlier.is_some() { !recall.life } else { recall.life };
            let pledges = self.remembered(from, of);
            let mut seal = self.confirmed_seal();
            if self.is_founding() {
                // This store may lack earlier ones, so it must not spread the stores that it knows.
                seal.known.retain(|(node, _)| *node == from);
                return fx.send(from, Recollection { of, life, pledges, seal });
            }
            fx.send_early(from, Recollection { of, life, pledges, seal });
            // Perhaps the node could not promise before this answer.
            self.prepare(from, fx);
        }
    }

    /// The seal for an answer, which names this node's store only once it has passed the check.
    /// Until then the store may be an old copy, which confirms nothing alone. Or it may be
    /// unadmitted, and peers that read its number would forget the earlier store.
    pub(crate) fn confirmed_seal(&self) -> Seal {
        let mut seal = self.acceptor.seal(&self.config);
        if matches!(self.voting, VotingState::Recalling(_) | VotingState::Founding(_)) {
            seal.incarnation = Incarnation::NONE;
        }
        seal
    }

    pub(crate) fn on_recollection(
        &mut self,
        from: NodeId,
        recollection: &Recollection,
        fx: &mut Effects,
    ) {
        let (mine, of) = (self.config.incarnation, recollection.of);
        if of != mine && of != Incarnation::NONE {
            return;
        }
        if let Some(earlier) = self.other_store(&recollection.seal) {
            self.voting = VotingState::Gone;
            fx.notify(Notice::Unadmitted { by: from, earlier });
            return;
        }
        self.admit(from, &recollection.seal, fx);
        self.compare(from, recollection.pledges, fx);
        if let VotingState::Recalling(recalling) = &mut self.voting
            && recalling.of == of
            && recollection.life == self.config.seed
        {
            recalling.answers.insert(from, recollection.seal.incarnation);
            if self.has_enough_answers() {
                self.pass_recalling(fx);
            }
        }
    }

    /// The other store of this node that a peer knows, if this node's own store has never voted.
    pub(super) fn other_store(&self, seal: &Seal) -> Option<Incarnation> {
        let is_new = self.acceptor.state.pledges() == 0 && self.acceptor.state.is_fit();
        let mut own = seal.known.iter().filter(|(node, _)| *node == self.config.node);
        let (_, known) = own.next().filter(|_| is_new)?;
        let is_other = *known != Incarnation::NONE && *known != self.config.incarnation;
        is_other.then_some(*known)
    }

    /// Stops this node for good if a peer remembers more promises and votes than this store holds.
    pub(crate) fn compare(&mut self, by: NodeId, told: u64, fx: &mut Effects) {
        let held = self.acceptor.state.pledges();
        if told > held {
            self.voting = VotingState::Gone;
            fx.notify(Notice::Forgot { by, told, held });
        }
    }

    /// Records a peer's address if it differs from the known one.
    pub(crate) fn note_address(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        address: Option<&Bytes>,
        fx: &mut Effects,
    ) {
        let state = &mut self.acceptor.state;
        let known = state.moved().find(|(moved, _)| *moved == node).map(|(_, at)| at);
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
    use crate::paxos::{AcceptorState, Config, Envelope, Input, Persister, Timing};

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

        /// Lets a node ask for a long time. Only these peers answer. Returns whether it votes.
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

    /// Fails if the only member waits for an answer, because it started before its peer left.
    #[test]
    fn a_node_that_is_left_alone_needs_no_answer() {
        let mut five = Five::start();
        let mut members = five.0[0].0.config().present();
        members.number = 4;
        members.seats.truncate(1);
        five.step(NodeId(0), Input::Members(crate::paxos::Slot(0), members));
        assert!(five.asks(0, &[]));
    }

    /// Fails if a node votes on because the leader's answer to its question was lost.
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
            let message = Pledged { incarnation: STORE, pledges: 1, others: vec![report] }.into();
            five.step(me, Input::Message(Envelope { from: leader, to: me, message }));
            assert_eq!(five.asks(me.0, &[]), votes, "{report:?}");
        }
    }
}
