//! Compares the logs of two nodes, to find a copy of a store that has decided other values.
//!
//! Old disk images, or one and the store of a removed member, can form a majority. While they are
//! partitioned from the rest, they confirm each other and decide their own slots: the log *forks*.
//! No protocol can prevent that. But the two sides must not learn each other's values.
//!
//! A starting node therefore sends a [`ForkCheck`] to all peers. After the first reconfiguration,
//! every node also sends one before it exchanges decided values. The check contradicts the
//! receiver's store if
//!
//! - the sender has seen more promises and votes from that store than it holds, or
//! - the receiver has decided a slot of a configuration that it does not know, or
//! - the receiver has decided other requests than the sender in its last slots.
//!
//! The sender may itself be the copy, so `dispute` decides which of the two stops.
//!
//! The check is not part of the safety argument.

use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::command::{ClientId, Command, RequestNumber};
use crate::paxos::durable::Effects;
use crate::paxos::message::{CatchUpAsk, ForkCheck, Message, PreVoteAnswer};
use crate::paxos::probe::is_probe;
use crate::paxos::replica::Replica;

/// The number of slots whose requests are compared.
const COMPARED_SLOTS: u64 = 64;

impl Replica {
    /// Sends a fork check in reply to a catch-up request or a pre-vote answer. The second case
    /// finds a forked log of exactly this node's length, which never needs catch-up.
    pub(crate) fn send_fork_check_if_due(&self, from: NodeId, message: &Message, fx: &mut Effects) {
        if let Message::CanvassAnswer(PreVoteAnswer { decided, .. })
        | Message::CatchUpAsk(CatchUpAsk { from: decided }) = message
            && !is_probe(*decided)
        {
            self.send_fork_check(from, *decided, fx);
        }
    }

    /// Sends a fork check to a peer, with the requests decided in the last slots below `reported`.
    pub(crate) fn send_fork_check(&self, to: NodeId, reported: Slot, fx: &mut Effects) {
        // An unconfirmed store may be a copy from any time, which only its requests can show.
        let is_unconfirmed = self.is_in_rollback_check() || self.awaits_confirmation_by(to);
        // Otherwise, from `since` on, the configuration number alone reveals a fork.
        let end = if is_unconfirmed || reported < self.config.since() { reported } else { Slot(0) };
        let check = self.fork_check(to, end);
        // Before the first reconfiguration, no configuration is outdated.
        if self.config.recalls && (check.configuration > 0 || !check.requests.is_empty()) {
            fx.send_early(to, check);
        }
    }

    /// Returns a fork check with the requests in the last decided slots below `end`.
    pub(super) fn fork_check(&self, to: NodeId, end: Slot) -> ForkCheck {
        let configuration = self.config.configuration();
        let since = self.config.since();
        let decided = self.learner.decided();
        // A node that has not caught up to `since` sends no requests: its own log may be the fork.
        let end = if since <= decided { end.min(decided) } else { Slot(0) };
        let state = &self.acceptor.state;
        let last = state.votes(Slot(end.0.saturating_sub(COMPARED_SLOTS)));
        let last = last.take_while(|(slot, _)| *slot < end);
        let requests = last.map(|(slot, vote)| (slot, request_of(&vote.command))).collect();
        let pledges = state.incarnation(to).map(|store| (store, self.remembered(to, store)));
        ForkCheck { configuration, since, pledges, requests }
    }

    /// Whether this store and the sender of a check cannot both be the cluster's.
    pub(super) fn is_contradicted_by(&self, check: &ForkCheck) -> bool {
        let state = &self.acceptor.state;
        let decided = self.learner.decided();
        let differs = check.requests.iter().any(|(slot, request)| {
            // An undecided vote may differ from the decision without any fork.
            *slot < decided
                && state.vote(*slot).is_some_and(|own| request_of(&own.command) != *request)
        });
        // A node that has decided all slots below `since` has decided the reconfiguration. If it
        // does not know the new members, it has decided something else in that slot.
        let configuration = self.config.configuration();
        if configuration < check.configuration && (check.since <= decided || differs) {
            return true;
        }
        // Only a member that knows this very store counts, and no stranger with the same name.
        let Some((store, told)) = check.pledges else { return false };
        let is_fork = configuration == check.configuration && differs;
        store == self.config.incarnation && (is_fork || told > state.commitments())
    }
}

fn request_of(command: &Command) -> Option<(ClientId, RequestNumber)> {
    command.request().map(|request| (request.client, request.number))
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;
    use crate::paxos::doubles::NullWal;
    use crate::paxos::testing::command;
    use crate::paxos::{
        AcceptorState, Ballot, Change, Config, Envelope, Heartbeat, Incarnation, Input,
        MemberEntry, Members, Persister, Record, Timing,
    };

    const STORE: Incarnation = Incarnation(1);
    const OLD: NodeId = NodeId(1);
    const NEW: NodeId = NodeId(3);

    fn config(node: NodeId) -> Config {
        Config::new(node, STORE, 3, Timing::from_election(400))
    }

    fn learned(first: u64, numbers: impl IntoIterator<Item = u64>) -> Record {
        Record::Learned { first: Slot(first), commands: numbers.into_iter().map(command).collect() }
    }

    /// Returns node 3, which joined in slots 10 and 11, has decided 20 slots, and has seen seven
    /// commitments of node 1.
    fn current() -> Replica {
        let address = bytes::Bytes::new();
        let member =
            MemberEntry { id: NEW, address, is_witness: false, votes: false, store: STORE };
        let mut members = Members::first(&config(NEW));
        let mut records = vec![learned(0, 0..10)];
        for (slot, change) in [(10, Change::Learn(member)), (11, Change::Vote(NEW))] {
            members = members.after(&change).expect("node 3 joins");
            let commands = vec![Command::Members(members.clone())];
            records.push(Record::Members { at: Slot(slot + 1), members: members.clone() });
            records.push(Record::Learned { first: Slot(slot), commands });
        }
        records.push(learned(12, 12..20));
        records.push(Record::Heard { node: OLD, incarnation: STORE, pledges: 7 });
        Replica::recover(config(NEW), AcceptorState::replay(records))
    }

    /// Connects node 3 to node 1, whose log has the first five slots, then `requests`, and
    /// `pledges` commitments. Returns node 1's final decided slot, or `None` if node 1 has stopped.
    fn after_contact(requests: std::ops::Range<u64>, pledges: u64) -> Option<u64> {
        let count = Record::Standing { pledges, votes: true };
        let state = AcceptorState::replay([learned(0, 0..5), learned(5, requests), count]);
        let old = Replica::recover(config(OLD), state);
        let decided = old.decided();
        let mut nodes = [old, current()].map(|replica| (replica, Persister::new(NullWal)));
        let mut step = |node: NodeId, input| {
            let (replica, persister) = &mut nodes[usize::from(node == NEW)];
            let sent = persister.persist(replica.step(input)).expect("cannot fail").into_messages();
            sent.into_iter().filter(|envelope| [OLD, NEW].contains(&envelope.to))
        };
        // Node 1 leads among the old members, and node 3 has just started.
        let (ballot, digests) = (Ballot::above(None, OLD, STORE), Vec::new());
        let message = Heartbeat { ballot, round: 1, watermark: decided, decided, digests }.into();
        let mut sent = VecDeque::from([Envelope { from: OLD, to: NEW, message }]);
        for _ in 0..8 {
            while let Some(envelope) = sent.pop_front() {
                sent.extend(step(envelope.to, Input::Message(envelope)));
            }
            [OLD, NEW]
                .into_iter()
                .for_each(|it| sent.extend(step(it, Input::Tick { elapsed: 500 })));
        }
        let [(old, _), (current, _)] = nodes;
        assert!(!current.is_stopped());
        assert_eq!(current.decided(), Slot(20), "nothing is learnt from a fork");
        (!old.is_stopped()).then_some(old.decided().0)
    }

    /// Lets two old copies elect a leader, and then meet the current store of node 2, which
    /// remembers 50 commitments of each. Returns which nodes have stopped.
    fn stopped_after_meeting(
        requests: std::ops::Range<u64>,
        pledges: u64,
        is_starting: bool,
    ) -> [bool; 3] {
        let mut nodes = [0, 1, 2].map(|node| {
            let mut records = vec![learned(0, 0..5), Record::Standing { pledges, votes: true }];
            if node == 2 {
                let heard = |node| Record::Heard { node, incarnation: STORE, pledges: 50 };
                records.extend([learned(5, 5..9), heard(NodeId(0)), heard(NodeId(1))]);
            } else {
                records.push(learned(5, requests.clone()));
            }
            let replica = Replica::recover(config(NodeId(node)), AcceptorState::replay(records));
            (replica, Persister::new(NullWal))
        });
        for round in 0..200 {
            let is_up = |node: NodeId| node.0 < 2 || round >= 100;
            let tick = |node| (NodeId(node), Input::Tick { elapsed: 50 });
            let mut inputs = VecDeque::from([0, 1, 2].map(tick));
            while let Some((node, input)) = inputs.pop_front() {
                let (replica, persister) = &mut nodes[usize::from(node.0)];
                if !is_up(node) {
                    continue;
                }
                let mut sent =
                    persister.persist(replica.step(input)).expect("cannot fail").into_messages();
                sent.retain(|it| is_starting || !matches!(it.message, Message::ForkCheck(_)));
                inputs.extend(sent.into_iter().map(|it| (it.to, Input::Message(it))));
            }
        }
        nodes.map(|(replica, _)| replica.is_stopped())
    }

    /// Fails if a follower keeps its higher counts to itself, or if a starting node sends no
    /// requests. Without `is_starting`, the current store has only been cut off.
    #[test]
    fn a_majority_of_old_copies_stops_when_it_meets_the_current_store() {
        assert_eq!(stopped_after_meeting(5..6, 50, true), [false; 3], "they only lag");
        assert_eq!(stopped_after_meeting(5..6, 10, false), [true, true, false], "by the counts");
        assert_eq!(stopped_after_meeting(100..110, 60, true), [true, true, false], "by the logs");
    }

    /// Each assertion fails if one condition of the fork check is removed.
    #[test]
    fn a_fork_stops_at_the_first_contact_and_a_lagging_store_does_not() {
        assert_eq!(after_contact(5..8, 7), Some(20), "it only lags");
        assert_eq!(after_contact(5..8, 6), None, "an old copy that has decided nothing yet");
        assert_eq!(after_contact(100..103, 50), None, "a fork that ends before the change");
        assert_eq!(after_contact(100..110, 50), None, "a fork that ends after the change");
        assert_eq!(after_contact(100..200, 50), None, "a fork that is longer than the log");
    }
}
