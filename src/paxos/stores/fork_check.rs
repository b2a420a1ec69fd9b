//! Stops an old copy of a store that has passed the rollback check in an outdated configuration.
//!
//! An old disk image and the store of a removed member can form a majority of an earlier
//! configuration. While partitioned from the rest, the two stores confirm each other and decide
//! their own slots: the log *forks*. No protocol can prevent that. But the fork must stop at its
//! first contact with a member of a later configuration, before any node learns its values.
//!
//! After the first reconfiguration, a node therefore sends a [`ForkCheck`] to a peer before the two
//! exchange decided values. The receiver stops for good if
//!
//! - the sender has seen more promises and votes from the receiver's store than the store holds, or
//! - the receiver has decided a slot of a configuration that it does not know, or
//! - the receiver has decided other requests than the sender in its last slots.
//!
//! Each condition proves that the receiver's log is not the cluster's. The check is not part of the
//! safety argument, because nodes before protocol 5 do not run it.

use super::voting::VotingState;
use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::command::{ClientId, Command, RequestNumber};
use crate::paxos::durable::Effects;
use crate::paxos::message::{CatchUpAsk, ForkCheck, Message, PreVoteAnswer};
use crate::paxos::notice::Notice;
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
        let configuration = self.config.configuration();
        let since = self.config.since();
        // Before the first reconfiguration, no configuration is outdated.
        if configuration == 0 || !self.config.recalls {
            return;
        }
        // From `since` on, the configuration number alone reveals a fork. A node that has not
        // caught up to `since` sends no requests, because its own log may be the fork.
        let can_compare = reported < since && since <= self.learner.decided();
        let end = if can_compare { reported } else { Slot(0) };
        let state = &self.acceptor.state;
        let last = state.votes(Slot(end.0.saturating_sub(COMPARED_SLOTS)));
        let last = last.take_while(|(slot, _)| *slot < end);
        let requests = last.map(|(slot, vote)| (slot, request_of(&vote.command))).collect();
        let pledges = state.incarnation(to).map(|store| (store, self.remembered(to, store)));
        fx.send_early(to, ForkCheck { configuration, since, pledges, requests });
    }

    pub(crate) fn on_fork_check(&mut self, from: NodeId, check: &ForkCheck, fx: &mut Effects) {
        let state = &self.acceptor.state;
        let decided = self.learner.decided();
        let is_outdated = self.config.configuration() < check.configuration;
        let differs = |(slot, request): &(Slot, _)| {
            // An undecided vote may differ from the decision without any fork.
            *slot < decided
                && state.vote(*slot).is_some_and(|own| request_of(&own.command) != *request)
        };
        // A node that has decided all slots below `since` has decided the reconfiguration. If it
        // does not know the new members, it has decided something else in that slot.
        if is_outdated && (check.since <= decided || check.requests.iter().any(differs)) {
            self.voting = VotingState::Stopped;
            fx.notify(Notice::Forgot { by: from, told: 0, held: state.commitments() });
        } else if let Some((store, pledges)) = check.pledges
            && store == self.config.incarnation
        {
            // An old copy may have passed its rollback check among peers that knew too little.
            self.check_commitments(from, pledges, fx);
        }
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
        for _ in 0..5 {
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
