//! Decides whether a new store (`format`, `node --init`, `open_or_format`) may vote.
//!
//! Such a *founding* store is either the first store of a member of a new cluster, or an empty
//! volume in place of a store that has voted. Only the other founding members know which. The store
//! therefore needs two answers from **each** of them, and the wait has no timeout:
//!
//! 1. The store asks about [`Incarnation::NONE`], which no receiver records. If an answer names
//!    another store of this node, the node stops for good.
//! 2. The store asks about its own incarnation. This round ends when each answer names that
//!    incarnation, and the store has recorded the store of each other member.
//!
//! The node then clears the founding flag, which makes the store an ordinary one. A node that
//! restarts with the flag still set begins again with the first round.
//!
//! **Why this is safe.** Before a founding store votes, each other founding member has recorded it
//! durably. A founding store answers only after its commit, and clears its flag only after
//! recording all other stores. A replacement store recovers these records. Suppose that one
//! founding member keeps or properly replaces its store. That member stops each wiped store in the
//! first round, or does not answer. A removed node never ends the second round, since no member
//! records it.
//!
//! Stores made by `format --majority` or by earlier releases answer before their commit, and might
//! not know each member. A store in the first round therefore ignores requests of the second round:
//! if one of several wiped members is recognized, none of them votes.
//!
//! Not detected: the loss of all founding members' stores, unless a later member connects first.

use std::collections::BTreeSet;

use super::voting::VotingState;
use crate::paxos::ballot::{Incarnation, NodeId, Slot};
use crate::paxos::durable::Effects;
use crate::paxos::election::Election;
use crate::paxos::leader::Leadership;
use crate::paxos::message::{Message, Recall, RollbackReport};
use crate::paxos::notice::Notice;
use crate::paxos::replica::Replica;

/// The progress of a founding store.
#[derive(Clone, Debug)]
pub(crate) struct Founding {
    /// The store asked about: [`Incarnation::NONE`] in the first round, then this node's own.
    of: Incarnation,
    /// The members whose answer in this round is missing.
    awaited: BTreeSet<NodeId>,
    /// The time at which the awaited members are asked again.
    due: u64,
}

impl Replica {
    /// Withholds the vote of a replica that has just started on a founding store.
    pub(crate) fn begin_founding(&mut self) {
        self.begin_round(Incarnation::NONE);
    }

    /// Treats an empty store like a founding one, because it may stand in place of a lost store.
    /// Has no effect on any other store.
    pub(crate) fn require_confirmation(&mut self) {
        let is_checked_by_timeout =
            matches!(self.voting, VotingState::RollbackCheck(_) | VotingState::Full);
        let is_idle = matches!(self.leadership, Leadership::None);
        if self.is_empty_first_store() && is_checked_by_timeout && is_idle {
            self.begin_founding();
        }
    }

    /// Whether the store was made as a member's first, and has neither promised nor learned.
    pub(crate) fn is_empty_first_store(&self) -> bool {
        let state = &self.acceptor.state;
        state.is_fit() && state.promised().is_none() && self.decided() == Slot(0)
    }

    /// Whether this node has founded a cluster of one, in which no client has written yet. The
    /// commands for which `is_from_member` holds are the node's own, and do not count.
    pub(crate) fn is_unused_cluster_of_one(&self, is_from_member: fn(&[u8]) -> bool) -> bool {
        let (config, state) = (self.config(), &self.acceptor.state);
        let is_alone = config.members == 1 && config.configuration() == 0;
        let mut requests = state.votes(Slot(0)).filter_map(|(_, vote)| vote.command.request());
        is_alone && state.trimmed() == Slot(0) && requests.all(|it| is_from_member(&it.body))
    }

    /// The members for which a founding store waits; `None` for any other store. Once the set is
    /// empty, the node clears the founding flag and calls [`end_founding`](Replica::end_founding).
    pub(crate) fn awaited_founders(&self) -> Option<&BTreeSet<NodeId>> {
        let VotingState::Founding(founding) = &self.voting else { return None };
        Some(&founding.awaited)
    }

    /// Starts to vote. All records so far, and the cleared founding flag, must be durable.
    pub(crate) fn end_founding(&mut self) {
        assert!(self.awaited_founders().is_some_and(BTreeSet::is_empty), "all founders answered");
        self.voting = VotingState::Full;
        self.election = Election::new(&self.config, self.acceptor.promised(), self.now);
    }

    pub(crate) fn is_founding(&self) -> bool {
        matches!(self.voting, VotingState::Founding(_))
    }

    fn begin_round(&mut self, of: Incarnation) {
        let awaited = self.config.peers().collect();
        self.voting = VotingState::Founding(Founding { of, awaited, due: 0 });
    }

    pub(crate) fn ask_founders(&mut self, fx: &mut Effects) {
        let VotingState::Founding(founding) = &mut self.voting else { return };
        if self.now < founding.due {
            return;
        }
        founding.due = self.now + self.config.interval_for_all(self.config.timing.heartbeat_ticks);
        for peer in &founding.awaited {
            fx.send_early(*peer, Recall::about(founding.of, &self.config));
        }
    }

    /// Handles every message to a founding store. The store learns no slots, so it stays empty.
    pub(crate) fn on_founding_message(&mut self, from: NodeId, message: Message, fx: &mut Effects) {
        let VotingState::Founding(founding) = &self.voting else { return };
        if let Message::Removed(removed) = &message {
            self.on_removed(removed, fx);
        } else if !self.config.is_member(from) {
            // The sender joined in a reconfiguration, so the cluster is not new.
            self.voting = VotingState::Stopped;
            fx.notify(Notice::Unadmitted { by: from, earlier: Incarnation::NONE });
        } else if let Message::Recollection(answer) = &message {
            self.on_founders_answer(from, answer, fx);
        } else if let Message::Recall(recall) = &message
            && (recall.incarnation == Incarnation::NONE || founding.of != Incarnation::NONE)
        {
            // Founding stores must answer each other, or no new cluster could start. The second
            // round of a peer is answered only after this store's first, so that wiped stores do
            // not confirm each other.
            self.on_recall(from, recall, fx);
        }
    }

    fn on_founders_answer(&mut self, from: NodeId, answer: &RollbackReport, fx: &mut Effects) {
        let VotingState::Founding(Founding { of, .. }) = self.voting else { return };
        // This is a wiped volume. Even a late answer proves that, so the round does not matter.
        if let Some(earlier) = self.other_store(&answer.seal) {
            self.voting = VotingState::Stopped;
            fx.notify(Notice::Unadmitted { by: from, earlier });
            return;
        }
        // An answer to the other round, or to an earlier run of the process, confirms nothing now.
        if answer.of != of || answer.life != self.config.seed {
            return;
        }
        if of != Incarnation::NONE {
            self.admit(from, &answer.seal, fx);
            self.check_commitments(from, answer.pledges, fx);
            // Each of the two must know the other's store, in order to recognize a later wipe.
            let is_recorded_there = answer.seal.known.contains(&(self.config.node, of));
            let is_recorded_here = self.acceptor.state.incarnation(from) > Some(Incarnation::NONE);
            if !(is_recorded_there && is_recorded_here) {
                return;
            }
        }
        // The checks above may have stopped this node.
        let VotingState::Founding(founding) = &mut self.voting else { return };
        founding.awaited.remove(&from);
        // All members must answer, because a majority could consist of wiped volumes. The `Node`
        // ends the second round, since it must first clear the flag on disk.
        if founding.awaited.is_empty() && of == Incarnation::NONE {
            self.begin_round(self.config.incarnation);
            self.ask_founders(fx);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;
    use crate::paxos::doubles::NullWal;
    use crate::paxos::{
        AcceptorState, Change, Config, Envelope, Input, Members, Persister, PreVote, Record, Timing,
    };

    const OLD: Incarnation = Incarnation(1);
    const NEW: Incarnation = Incarnation(2);

    fn config(node: u16, store: Incarnation) -> Config {
        Config::new(NodeId(node), store, 3, Timing::from_election(400))
    }

    fn founding(node: u16, store: Incarnation) -> Replica {
        let mut replica = Replica::recover(config(node, store), AcceptorState::default());
        replica.begin_founding();
        replica
    }

    /// Node 2 on an ordinary store that has voted.
    fn survivor(records: impl IntoIterator<Item = Record>) -> Replica {
        let state = AcceptorState::replay([Record::Standing { pledges: 7, votes: true }]);
        Replica::recover(config(2, OLD), state.then(records))
    }

    fn knows(node: u16, incarnation: Incarnation) -> Record {
        Record::Incarnation { node: NodeId(node), incarnation }
    }

    /// Runs three nodes for an hour, and delivers only the messages for which `passes` is true.
    /// Returns the state of each node: `votes`, `waits` or `stops`.
    fn run(replicas: [Replica; 3], passes: impl Fn(&Envelope) -> bool) -> [&'static str; 3] {
        let mut nodes = replicas.map(|replica| (replica, Persister::new(NullWal)));
        let mut step = |node: NodeId, input| {
            let (replica, persister) = &mut nodes[usize::from(node.0)];
            let sent = persister.persist(replica.step(input)).expect("cannot fail").into_messages();
            if replica.awaited_founders().is_some_and(BTreeSet::is_empty) {
                replica.end_founding();
            }
            sent
        };
        for _ in 0..6 {
            let tick = |node| step(NodeId(node), Input::Tick { elapsed: 600_000 });
            let mut sent: VecDeque<Envelope> = (0..3).flat_map(tick).collect();
            while let Some(envelope) = sent.pop_front() {
                if passes(&envelope) {
                    sent.extend(step(envelope.to, Input::Message(envelope)));
                }
            }
        }
        nodes.map(|(replica, _)| match (replica.may_vote(), replica.is_stopped()) {
            (true, _) => "votes",
            (false, false) => "waits",
            (false, true) => "stops",
        })
    }

    /// Fails if a timeout or a majority ends the wait, or if the second round is left out.
    #[test]
    fn a_new_cluster_needs_both_answers_of_all_members() {
        let new = || [0, 1, 2].map(|node| founding(node, OLD));
        assert_eq!(run(new(), |_| true), ["votes"; 3]);
        assert_eq!(run(new(), |it| it.to != NodeId(2)), ["waits"; 3]);
        let is_unrecorded = |it: &Envelope| {
            let is_second = matches!(&it.message, Message::Recall(it) if it.incarnation == OLD);
            is_second && it.to == NodeId(2)
        };
        assert_eq!(run(new(), |it| !is_unrecorded(it)), ["waits"; 3], "node 2 knows nobody");
        let mixed = [founding(0, OLD), founding(1, OLD), survivor([])];
        assert_eq!(run(mixed, |_| true), ["votes"; 3], "`format` made one store");
    }

    /// Each case tests one rule: all members must answer, an earlier store stops the node, the
    /// first round confirms no store, and the peers must have recorded this store.
    #[test]
    fn two_emptied_stores_never_vote() {
        let emptied = |records: Vec<Record>, passes: fn(&Envelope) -> bool| {
            let states = run([founding(0, NEW), founding(1, NEW), survivor(records)], passes);
            [states[0], states[1]]
        };
        let both = || vec![knows(0, OLD), knows(1, OLD)];
        assert_eq!(emptied(both(), |it| it.from != NodeId(2)), ["waits"; 2]);
        assert_eq!(emptied(both(), |_| true), ["stops"; 2]);
        let hides = |it: &Envelope| (it.from, it.to) != (NodeId(2), NodeId(0));
        assert_eq!(emptied(vec![knows(0, OLD)], hides), ["waits"; 2], "node 1 is unknown");
        let remove = |members: Members, node| {
            members.after(&Change::Remove(NodeId(node))).expect("a member")
        };
        let members = [0, 1].into_iter().fold(Members::first(&config(2, OLD)), remove);
        let removed = vec![Record::Members { at: Slot(5), members }];
        assert_eq!(emptied(removed, |_| true), ["waits"; 2], "both were removed and forgotten");
    }

    /// Fails if an answer is sent before the record that it reports is durable.
    #[test]
    fn the_second_answer_waits_for_the_commit() {
        let mut replica = founding(0, OLD);
        replica.begin_round(OLD);
        let message = Recall { incarnation: OLD, life: 1, address: None }.into();
        let (from, to) = (NodeId(1), NodeId(0));
        let mut effects = replica.step(Input::Message(Envelope { from, to, message }));
        let mut persister = Persister::new(NullWal);
        assert_eq!(persister.release_early(&mut effects).into_messages(), []);
        assert_eq!(persister.persist(effects).expect("cannot fail").into_messages().len(), 1);
    }

    /// Fails if a wiped node still waits for removed members after contact with a newer member.
    #[test]
    fn a_message_from_a_later_member_stops_a_founding_store() {
        let mut replica = founding(0, NEW);
        let message = PreVote { round: 1, decided: Slot(9) }.into();
        drop(replica.step(Input::Message(Envelope { from: NodeId(3), to: NodeId(0), message })));
        assert!(replica.is_stopped());
    }
}
