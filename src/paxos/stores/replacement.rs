//! Replaces the lost store of a member without breaking any promise that the lost store gave.
//!
//! The replacement store has a newer incarnation and must not vote at first. The store sends a
//! recovery request ([`Rejoin`]) to all other members. Each voting member records the new store,
//! and then responds with its promise, its votes and its decided mark. The replacement needs
//! responses from a quorum of other members, and all values below their highest decided mark. The
//! replacement then imports the following in one commit:
//!
//! - the highest promise in the responses;
//! - the chain that reaches furthest in the highest ballot, and all values accepted in that ballot
//!   at or above the decided mark;
//! - the right to vote.
//!
//! **Why this is safe.** Let A be the members that responded, and Q a quorum whose votes or
//! promises decided something, including those of the lost store. Both are quorums, and the
//! replaced member is not in A, so another member m belongs to both A and Q. If m voted for Q after
//! its response, the vote named the new store. A node that counts that vote drops the vote of the
//! lost store, so Q is not a quorum. (For this reason, m records the new store before it responds.
//! Echoes and pre-vote answers also name the known stores, and votes already collected are
//! dropped.) Hence m voted for Q before its response, and the response contains the vote:
//!
//! - If Q *promised* a ballot, m had promised it, and the new store imports the promise.
//! - If Q *accepted* a command in ballot b, m had accepted the command or reported a decided mark
//!   above its slot. In the second case, the new store has learnt the command as decided.
//!   Otherwise, let b' be the highest ballot in which any member of A voted; b' is at or above b.
//!   An acceptor that voted in b' holds all earlier proposals of b', or has a decided mark above
//!   them (see `acceptor`). Ballot b' had adopted the command (P2c, as for the scout), so the new
//!   store imports the command.
//!
//! The new store may import votes that the lost store never cast. Those votes are harmless, because
//! another acceptor cast the same votes for proposals of that ballot.
//!
//! **Why n - q + 1 responses are not enough**, although A and Q would still intersect. For even n,
//! that number is one less than a quorum. Suppose that a store declared lost still runs, unnoticed,
//! and responds to another member's new store. The stale store has a successor. Only the members
//! that responded to the successor know of it. If none of these members is in A, the stale store
//! and the new store form a quorum that excludes the successor. In contrast, two quorums of
//! responses always share a member that was not replaced. That member's response names the
//! successor. A cluster of two therefore cannot replace a member, and in a cluster of four all
//! other members must respond.
//!
//! A replaced member responds only once it may vote. By the same argument, its response then covers
//! its lost store too. If a member is replaced *after* it responded, its response is dropped, as a
//! vote would be. The new store never uses ballots of the lost store, because a ballot contains the
//! incarnation. A lost store that reappears stops as soon as it learns of the new one.
//!
//! A reconfiguration restarts the recovery, and only responses given in the new configuration
//! count. Otherwise Q and A need not intersect.
//!
//! A reconfiguration also names the newest store of each member, to prevent the following case. The
//! store of node 1 is replaced in a cluster of 0, 1 and 2, and its old machine keeps running. Node
//! 3 joins, and node 0 leaves. Node 3 might not know of the replacement, and would decide a slot
//! with the old machine, while node 2 and the new store decide the same slot. The leader that
//! proposes the list knows every store that has voted since an earlier configuration: majorities of
//! consecutive configurations intersect, and every promise names the stores that its sender knows.
//!
//! After a crash before the commit, the store asks again. Older responses remain valid, because
//! their senders' later votes never form a quorum with votes of the lost store.

use std::collections::BTreeMap;

use super::voting::{Admission, Rejoining, VotingState};
use crate::paxos::ballot::{Ballot, NodeId, Slot};
use crate::paxos::durable::{Effects, Record};
use crate::paxos::election::Election;
use crate::paxos::message::{PValue, RecoveryResponse, Rejoin, RollbackReport};
use crate::paxos::notice::Notice;
use crate::paxos::replica::Replica;

impl Replica {
    pub(crate) fn request_recovery(&mut self, fx: &mut Effects) {
        let VotingState::Rejoining(rejoining) = &mut self.voting else { return };
        // A joining node needs no recovery, because its first store replaces no other.
        if !self.config.is_member(self.config.node) || self.config.is_first_store() {
            return;
        }
        if self.now >= rejoining.due {
            rejoining.due = self.now + self.config.timing.heartbeat_ticks * 2;
            let incarnation = self.config.incarnation;
            let address = &self.config.address;
            let silent = self.config.peers().filter(|peer| !rejoining.has(*peer));
            for peer in silent {
                fx.send_early(peer, Rejoin { incarnation, address: address.clone() });
            }
        }
        // The responses may have been complete for a while, and waited only for catch-up.
        self.import(fx);
    }

    /// Answers a replacement store's recovery request, or reports that a newer store exists.
    pub(crate) fn on_rejoin(&mut self, from: NodeId, rejoin: &Rejoin, fx: &mut Effects) {
        let to = rejoin.incarnation;
        // The new store is recorded before the response, so that every later vote of this node
        // names it, and cancels the votes of the lost store.
        if self.record_store(from, to, fx) == Admission::Replaced {
            // The asker has itself been replaced. It stops when it sees its successor in the seal.
            let mut seal = self.acceptor.seal(&self.config);
            seal.known.retain(|(node, _)| *node == from);
            fx.send_early(from, RollbackReport { of: to, life: 0, pledges: 0, seal });
            return;
        }
        self.record_address(from, to, rejoin.address.as_ref(), fx);
        // The response counts as a commitment, so that a rollback to before it is detected. A
        // repeated request needs no second record.
        if !self.acceptor.state.has_testified(from, to) {
            let record = Record::Testified { node: from, incarnation: to };
            fx.record(&mut self.acceptor.state, record);
        }
        // As for a promise: a higher mark shortens the list of votes.
        self.acceptor.raise_mark(self.learner.decided(), fx);
        let state = &self.acceptor.state;
        let response = RecoveryResponse {
            to,
            promised: state.promised(),
            mark: state.mark(),
            chain: state.present_chain(),
            accepted: state.accepted(),
            remembered: self.remembered(from, to),
            pledges: state.commitments(),
            seal: self.acceptor.seal(&self.config),
        };
        // After the commit, or a crash could make this node forget the new store.
        fx.send(from, response);
    }

    pub(crate) fn on_recovery_response(
        &mut self,
        from: NodeId,
        response: RecoveryResponse,
        fx: &mut Effects,
    ) {
        // A response to an earlier store may predate that store's votes. A response from a replaced
        // store omits what its own replacement has done.
        if response.to != self.config.incarnation
            || self.admit(from, &response.seal, fx) == Admission::Replaced
        {
            return;
        }
        self.on_commitments(from, response.seal.incarnation, response.pledges);
        // The response lists no votes below its mark, so those slots must come by catch-up.
        self.learner.on_hint(from, response.mark);
        // This store may be a copy from before its recovery, and have voted since.
        self.check_commitments(from, response.remembered, fx);
        // Quorums of different configurations need not intersect, so only responses from the
        // current one count. A node's promise always lies in its newest configuration.
        let given_in = response.promised.unwrap_or(Ballot::lowest(0));
        let is_later = self.catch_up_if_later_ballot(from, given_in, fx);
        if is_later || given_in.configuration() < self.config.configuration() {
            return;
        }
        if let VotingState::Rejoining(rejoining) = &mut self.voting {
            rejoining.responses.insert(from, response);
            self.import(fx);
        }
    }

    /// Completes the recovery and starts to vote, once a quorum has responded and this node has
    /// caught up to the highest decided mark in the responses.
    fn import(&mut self, fx: &mut Effects) {
        let VotingState::Rejoining(rejoining) = &self.voting else { return };
        let needed = self.config.recovery_quorum();
        // With fewer responses, a quorum that included the lost store could be missed. Below the
        // mark, only the decided values can stand in for the lost votes.
        if rejoining.responses.len() < needed || self.learner.decided() < rejoining.mark() {
            return;
        }
        assert!(!self.acceptor.state.is_fit(), "a store recovers only once");
        let imported = rejoining.imported(self.learner.decided().max(self.acceptor.state.mark()));
        // The mark takes the place of the votes below it.
        self.acceptor.raise_mark(self.learner.decided(), fx);
        fx.record(&mut self.acceptor.state, imported);
        self.voting = VotingState::Full;
        // Wait as after a restart, because the imported promise may belong to a live leader.
        self.election = Election::new(&self.config, self.acceptor.promised(), self.now);
        fx.notify(Notice::Rejoined);
    }
}

impl Rejoining {
    fn has(&self, node: NodeId) -> bool {
        self.responses.contains_key(&node)
    }

    /// The highest decided mark in the recovery responses.
    fn mark(&self) -> Slot {
        self.responses.values().map(|response| response.mark).max().unwrap_or_default()
    }

    /// Merges the recovery responses into one `Imported` record, for a log with this decided mark.
    fn imported(&self, mark: Slot) -> Record {
        let all = || self.responses.values();
        // The lost store may have been part of the quorum for any of these promises.
        let promised = all().filter_map(|response| response.promised).max();
        // As in phase 1, the highest ballot holds every command that may be decided.
        let chains = all().filter_map(|response| response.chain);
        let chain = chains.max_by_key(|chain| (chain.ballot, chain.end));
        // No single response need list all of that ballot's votes, because their marks differ.
        let listed = all().flat_map(|response| &response.accepted);
        let highest = listed.filter(|p| chain.is_some_and(|chain| chain.ballot == p.ballot));
        // As in the acceptor: a vote below the mark may differ from the decision.
        let undecided = highest.filter(|p| p.slot >= mark);
        let accepted: BTreeMap<Slot, &PValue> = undecided.map(|p| (p.slot, p)).collect();
        Record::Imported { promised, chain, accepted: accepted.into_values().cloned().collect() }
    }
}
