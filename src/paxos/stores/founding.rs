//! Decides whether a store that a node has created by itself (`node --init`, or the library's
//! `open_or_format`) may vote.
//!
//! Such a *founding* store is either the first store of a member of a new cluster, or an empty
//! volume in place of a store that has voted. Only the other founding members can tell which. So
//! the store needs two answers from **each** of them, and no timeout ends the wait:
//!
//! 1. It asks about [`Incarnation::NONE`], which no receiver records. If an answer names another
//!    store of this node, the node stops for good.
//! 2. It asks about its own incarnation, until each answer names it, and until it has recorded the
//!    store of each other member.
//!
//! Then the node removes the mark from its store, which is an ordinary one from then on. A node
//! that restarts with the mark begins again with the first round.
//!
//! **Why this is safe.** Before a founding store votes, each other founding member has it on disk:
//! a founding store answers only after its commit, and has all others on disk when it loses its
//! mark. A replacement store takes these records over with its testimonies. So as long as one
//! founding member keeps its store or replaces it properly, that member stops each emptied one in
//! the first round, or does not answer. Nobody records a node that was removed, so it never ends
//! the second round.
//!
//! Stores that `format` has made, and those of earlier releases, answer before their commit and may
//! not know each member. So a store in the first round answers no question of the second: if one of
//! several emptied members is known, none of them votes.
//!
//! Not detected: the loss of the stores of all founding members, unless a member that has joined
//! later calls first.

use std::collections::BTreeSet;

use super::voting::VotingState;
use crate::paxos::ballot::{Incarnation, NodeId};
use crate::paxos::durable::Effects;
use crate::paxos::election::Election;
use crate::paxos::message::{Message, Recall, Recollection};
use crate::paxos::notice::Notice;
use crate::paxos::replica::Replica;

/// The progress of a founding store.
#[derive(Clone, Debug)]
pub(crate) struct Founding {
    /// The store in question: [`Incarnation::NONE`] in the first round, and then this node's own.
    of: Incarnation,
    /// The members whose answer in this round is missing.
    awaited: BTreeSet<NodeId>,
    /// The time at which they are asked again.
    due: u64,
}

impl Replica {
    /// Withholds the vote of a replica that has just started on a founding store.
    pub(crate) fn begin_founding(&mut self) {
        self.begin_round(Incarnation::NONE);
    }

    /// The members for which a founding store waits; `None` for any other store. If the set is
    /// empty, the node removes the store's mark and calls [`end_founding`](Replica::end_founding).
    pub(crate) fn awaited_founders(&self) -> Option<&BTreeSet<NodeId>> {
        let VotingState::Founding(founding) = &self.voting else { return None };
        Some(&founding.awaited)
    }

    /// Begins to vote. All records so far and the removal of the mark must be durable.
    pub(crate) fn end_founding(&mut self) {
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
        let (incarnation, life) = (founding.of, self.config.seed);
        let address = self.config.address.clone().filter(|_| incarnation != Incarnation::NONE);
        for peer in &founding.awaited {
            fx.send_early(*peer, Recall { incarnation, life, address: address.clone() });
        }
    }

    /// Handles all messages to a founding store, which learns no slot and so stays empty.
    pub(crate) fn on_founding_message(&mut self, from: NodeId, message: Message, fx: &mut Effects) {
        let VotingState::Founding(founding) = &self.voting else { return };
        if let Message::Removed(removed) = &message {
            self.on_removed(removed, fx);
        } else if !self.config.is_member(from) {
            // The sender has joined, so the cluster has a history.
            self.voting = VotingState::Gone;
            fx.notify(Notice::Unadmitted { by: from, earlier: Incarnation::NONE });
        } else if let Message::Recollection(answer) = &message {
            self.on_founders_answer(from, answer, fx);
        } else if let Message::Recall(recall) = &message
            && (recall.incarnation == Incarnation::NONE || founding.of != Incarnation::NONE)
        {
            self.on_recall(from, recall, fx);
        }
    }

    fn on_founders_answer(&mut self, from: NodeId, answer: &Recollection, fx: &mut Effects) {
        let VotingState::Founding(Founding { of, .. }) = self.voting else { return };
        if let Some(earlier) = self.other_store(&answer.seal) {
            self.voting = VotingState::Gone;
            fx.notify(Notice::Unadmitted { by: from, earlier });
            return;
        }
        if (answer.of, answer.life) != (of, self.config.seed) {
            return;
        }
        if of != Incarnation::NONE {
            self.admit(from, &answer.seal, fx);
            self.compare(from, answer.pledges, fx);
            let is_recorded_there = answer.seal.known.contains(&(self.config.node, of));
            let is_recorded_here = self.acceptor.state.incarnation(from) > Some(Incarnation::NONE);
            if !(is_recorded_there && is_recorded_here) {
                return;
            }
        }
        let VotingState::Founding(founding) = &mut self.voting else { return };
        founding.awaited.remove(&from);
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
        AcceptorState, Canvass, Change, Config, Envelope, Input, Members, Persister, Record, Slot,
        Timing,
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

    /// Runs three nodes for an hour, and delivers the messages that `passes`. Returns the state of
    /// each: `votes`, `waits` or `stops`.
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
        nodes.map(|(replica, _)| match (replica.may_vote(), replica.is_gone()) {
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

    /// Each case fails without one condition: that all answer, that an earlier store is fatal, that
    /// the first round confirms nobody, and that the others have recorded this store.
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

    /// Fails if an answer leaves before the record that it reports.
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

    /// Fails if an emptied member waits for founders that have left, although a successor calls.
    #[test]
    fn a_call_of_a_later_member_proves_a_history() {
        let mut replica = founding(0, NEW);
        let message = Canvass { round: 1, decided: Slot(9) }.into();
        drop(replica.step(Input::Message(Envelope { from: NodeId(3), to: NodeId(0), message })));
        assert!(replica.is_gone());
    }
}
