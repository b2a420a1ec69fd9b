//! The durable state of an acceptor.
//!
//! The state changes only through a [`Record`], applied by replay or by
//! [`Effects::record`](super::Effects::record). No other module can change the fields.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::record::{Chain, Record};
use crate::paxos::ballot::{Ballot, Incarnation, NodeId, Slot};
use crate::paxos::command::Command;
use crate::paxos::members::Members;
use crate::paxos::message::{PValue, Run};

/// The content of one slot on this disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vote {
    /// The ballot in which the value was accepted; `None` for a decided value received from a peer.
    pub ballot: Option<Ballot>,
    /// The value.
    pub command: Command,
}

/// This node's knowledge of a peer's store.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Peer {
    incarnation: Incarnation,
    /// The highest number of promises and votes that the peer's store has reported.
    commitments: u64,
    /// The address of the peer, if it differs from the cluster file.
    address: Option<Bytes>,
    /// Whether this node has sent a recovery response to the peer's store.
    has_responded: bool,
}

/// Everything that an acceptor must never forget. Only [`Effects::record`](super::Effects::record)
/// can change this state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AcceptorState {
    promised: Option<Ballot>,
    chain: Option<Chain>,
    votes: BTreeMap<Slot, Vote>,
    mark: Slot,
    trimmed: Slot,
    peers: BTreeMap<NodeId, Peer>,
    /// The number of promises and votes ever recorded, trimmed records included.
    commitments: u64,
    /// Whether this store replaces a lost one, and must not vote until it has recovered.
    is_recovering: bool,
    /// The configurations that decide the slots in this log, keyed by their first slot. Empty if
    /// the members have never changed.
    members: BTreeMap<Slot, Members>,
}

impl AcceptorState {
    /// Builds the state from the records of a log, in order.
    #[must_use]
    pub fn replay(records: impl IntoIterator<Item = Record>) -> AcceptorState {
        AcceptorState::default().then(records)
    }

    /// Applies further records to this state.
    #[must_use]
    pub(crate) fn then(mut self, records: impl IntoIterator<Item = Record>) -> AcceptorState {
        for record in records {
            self.apply(record);
        }
        self
    }

    /// The highest ballot promised, by a promise or a vote. This ballot only grows (A1).
    #[must_use]
    #[doc(hidden)]
    pub fn promised(&self) -> Option<Ballot> {
        self.promised
    }

    /// The contiguous range of slots that this node accepted in the ballot of its latest vote.
    #[must_use]
    #[doc(hidden)]
    pub fn chain(&self) -> Option<Chain> {
        self.chain
    }

    /// The chain, unless its ballot belongs to an earlier configuration. A vote above the last slot
    /// of its configuration can never decide anything.
    #[must_use]
    pub(crate) fn present_chain(&self) -> Option<Chain> {
        self.chain.filter(|chain| self.is_present(chain.ballot))
    }

    fn is_present(&self, ballot: Ballot) -> bool {
        ballot.configuration() == self.members().map_or(0, |(_, members)| members.number)
    }

    /// The newest known configuration, with its first slot; `None` before any reconfiguration.
    #[must_use]
    pub(crate) fn members(&self) -> Option<(Slot, &Members)> {
        self.members.last_key_value().map(|(at, members)| (*at, members))
    }

    /// The configuration that decides `slot`, with its first slot; `None` for the initial members.
    #[must_use]
    pub(crate) fn members_at(&self, slot: Slot) -> Option<(Slot, &Members)> {
        self.members.range(..=slot).next_back().map(|(at, members)| (*at, members))
    }

    /// Whether this configuration, starting at `at`, is new to the log and fits its order.
    pub(crate) fn lacks_members(&self, at: Slot, members: &Members) -> bool {
        // Only a faulty peer could send a list without voters.
        if members.voters().next().is_none() {
            return false;
        }
        let earlier = self.members.range(..=at).next_back();
        let later = self.members.range(at..).next();
        // Numbers must rise with the slots. That also refuses a list that is already recorded.
        earlier.is_none_or(|(_, it)| it.number < members.number)
            && later.is_none_or(|(_, it)| it.number > members.number)
    }

    /// The durable decided mark. Every slot below is decided, and its value is on this disk.
    #[must_use]
    #[doc(hidden)]
    pub fn mark(&self) -> Slot {
        self.mark
    }

    /// The first slot whose decided value is not on this disk. The slot is below the decided mark
    /// only if the log was damaged, in which case the missing values must be fetched again.
    #[must_use]
    pub(crate) fn known(&self) -> Slot {
        let mut next = self.trimmed;
        for (slot, _) in self.votes(next) {
            // A gap below the mark is damage. Above the mark, a value is only a vote.
            if slot != next || next >= self.mark {
                break;
            }
            next = next.next();
        }
        next.min(self.mark)
    }

    /// Whether this state can result from damaging and repairing a log with the state `whole`. A
    /// repair loses only decided values and reports from peers.
    #[cfg(feature = "sim")]
    #[must_use]
    pub(crate) fn is_repair_of(&self, whole: &AcceptorState) -> bool {
        let plain = |state: &AcceptorState| AcceptorState {
            votes: state.votes.range(state.mark..).map(|(s, vote)| (*s, vote.clone())).collect(),
            peers: state
                .peers
                .iter()
                .map(|(node, peer)| (*node, Peer { commitments: 0, address: None, ..peer.clone() }))
                .collect(),
            chain: state.chain.map(|chain| Chain { from: Slot(0), end: Slot(0), ..chain }),
            ..state.clone()
        };
        // A repair may swap a vote and a learnt value, if their commands are equal.
        let same = |(slot, vote): (Slot, &Vote)| {
            let held = whole.vote(slot).filter(|held| held.command == vote.command);
            held.is_some_and(|held| {
                vote.ballot.is_none() || held.ballot.is_none() || vote.ballot == held.ballot
            })
        };
        plain(self) == plain(whole) && self.votes(Slot(0)).all(same)
    }

    /// The lowest slot that the log still holds.
    #[must_use]
    #[doc(hidden)]
    pub fn trimmed(&self) -> Slot {
        self.trimmed
    }

    /// The content of a slot.
    #[must_use]
    pub(crate) fn vote(&self, slot: Slot) -> Option<&Vote> {
        self.votes.get(&slot)
    }

    /// The contents of all slots from `from` on, in ascending order.
    #[doc(hidden)]
    pub fn votes(&self, from: Slot) -> impl Iterator<Item = (Slot, &Vote)> {
        self.votes.range(from..).map(|(slot, vote)| (*slot, vote))
    }

    /// The slot after the highest slot with any content, or the decided mark if that is higher.
    #[must_use]
    #[doc(hidden)]
    pub fn end(&self) -> Slot {
        let held = self.votes.last_key_value().map_or(Slot(0), |(slot, _)| slot.next());
        held.max(self.mark)
    }

    /// The pvalues for a Promise: all votes of the current configuration from the decided mark on.
    ///
    /// # Panics
    ///
    /// If a learnt value lies above the decided mark. A `Learned` record always raises the mark.
    #[must_use]
    pub(crate) fn accepted(&self) -> Vec<PValue> {
        let pvalue = |(slot, vote): (Slot, &Vote)| {
            let ballot = vote.ballot.expect("a learned value lies below the mark");
            self.is_present(ballot).then(|| PValue { ballot, slot, command: vote.command.clone() })
        };
        self.votes(self.mark).filter_map(pvalue).collect()
    }

    /// The number of *commitments* that this store has made: promises, accepted runs, recovery
    /// responses, and its own recovery. The number only grows, so a lower one reveals lost records.
    #[must_use]
    #[doc(hidden)]
    pub fn commitments(&self) -> u64 {
        self.commitments
    }

    /// Whether this store may vote. A store that replaces a lost one must recover first.
    #[must_use]
    #[doc(hidden)]
    pub fn is_fit(&self) -> bool {
        !self.is_recovering
    }

    /// The newest recorded store of a peer.
    #[must_use]
    pub(crate) fn incarnation(&self, node: NodeId) -> Option<Incarnation> {
        self.peers.get(&node).map(|peer| peer.incarnation)
    }

    /// The newest recorded store of each peer.
    #[must_use]
    pub(crate) fn incarnations(&self) -> Vec<(NodeId, Incarnation)> {
        self.peers.iter().map(|(node, peer)| (*node, peer.incarnation)).collect()
    }

    /// The number of promises and votes that a peer's store reported; 0 if it was replaced.
    #[must_use]
    pub(crate) fn heard(&self, node: NodeId, incarnation: Incarnation) -> u64 {
        let newest = self.peers.get(&node).filter(|peer| peer.incarnation == incarnation);
        newest.map_or(0, |peer| peer.commitments)
    }

    /// Whether this node has recorded a recovery response to the given store of a peer.
    #[must_use]
    pub(crate) fn has_testified(&self, node: NodeId, incarnation: Incarnation) -> bool {
        let newest = self.peers.get(&node).filter(|peer| peer.incarnation == incarnation);
        newest.is_some_and(|peer| peer.has_responded)
    }

    /// The peers whose addresses differ from the cluster file, with their addresses.
    pub(crate) fn moved(&self) -> impl Iterator<Item = (NodeId, &Bytes)> {
        self.peers.iter().filter_map(|(node, peer)| Some((*node, peer.address.as_ref()?)))
    }

    /// Returns the records that drop all slots below `below` and preserve the rest of the state.
    /// The caller must write them in one commit, after a snapshot that covers those slots is
    /// durable. The decided mark rises to `below` if it was lower.
    #[must_use]
    #[doc(hidden)]
    pub fn trim(&self, below: Slot) -> Vec<Record> {
        // The promise and the chain may stand only in the records that the trim removes. Without
        // them, this node could vote below its promise, or report too low a ballot to a scout.
        let trimmed = Record::Trimmed {
            below,
            mark: self.mark.max(below),
            promised: self.promised,
            chain: self.chain,
            incarnations: self.incarnations(),
            first_record: 0,
        };
        let mut records = vec![trimmed];
        for (node, peer) in &self.peers {
            let node = *node;
            let incarnation = peer.incarnation;
            if peer.commitments > 0 {
                records.push(Record::Heard { node, incarnation, pledges: peer.commitments });
            }
            if let Some(address) = peer.address.clone() {
                records.push(Record::Moved { node, incarnation, address });
            }
            if peer.has_responded {
                records.push(Record::Testified { node, incarnation });
            }
        }
        // Without these, a restart would fall back to the initial members.
        for (at, members) in self.members.range(self.first_members(below)..) {
            records.push(Record::Members { at: *at, members: members.clone() });
        }
        // Last, because it resets the count that each repeated `Testified` has raised. A store that
        // is still recovering must not gain the vote by a trim.
        records.push(Record::Standing { pledges: self.commitments, votes: self.is_fit() });
        records
    }

    /// The first slot of the configuration that decides slot `below`.
    fn first_members(&self, below: Slot) -> Slot {
        self.members_at(below).map_or(Slot(0), |(at, _)| at)
    }

    /// A state that no record can produce, for testing the invariant that forbids it.
    #[cfg(test)]
    pub(in crate::paxos) fn with_a_vote_above_its_promise() -> AcceptorState {
        let ballot = crate::paxos::testing::ballot(1, 0);
        let chain = Chain { ballot, from: Slot(0), end: Slot(1) };
        AcceptorState { chain: Some(chain), ..AcceptorState::default() }
    }

    pub(super) fn apply(&mut self, record: Record) {
        let promised_before = self.promised;
        let mark_before = self.mark;
        let trimmed_before = self.trimmed;
        match record {
            Record::Promised(ballot) => {
                self.commitments += 1;
                self.promised = self.promised.max(Some(ballot));
            }
            Record::Accepted(run) => self.accept(run),
            Record::Learned { first, commands } => self.learn(first, commands),
            Record::Decided(mark) => self.mark = self.mark.max(mark),
            Record::Incarnation { node, incarnation } => self.add_store(node, incarnation),
            Record::Trimmed { below, mark, promised, chain, incarnations, first_record: _ } => {
                self.votes = self.votes.split_off(&below);
                self.trimmed = self.trimmed.max(below);
                self.mark = self.mark.max(mark);
                self.promised = self.promised.max(promised);
                self.chain = chain;
                incarnations.into_iter().for_each(|(node, store)| self.add_store(node, store));
                // The configuration that decides the first remaining slot stays, however old it is.
                self.members = self.members.split_off(&self.first_members(self.trimmed));
            }
            Record::Standing { pledges, votes } => {
                self.commitments = pledges;
                self.is_recovering = !votes;
            }
            Record::Heard { node, incarnation, pledges } => {
                self.add_store(node, incarnation);
                self.update_peer(node, incarnation, |peer| {
                    peer.commitments = peer.commitments.max(pledges)
                });
            }
            Record::Moved { node, incarnation, address } => {
                self.add_store(node, incarnation);
                self.update_peer(node, incarnation, |peer| peer.address = Some(address));
            }
            Record::Lost { below, promised, accepted_in, pledges } => {
                let mark = self.mark;
                // The lost records may have replaced the votes in these slots. An older vote would
                // pass for the decided value once the mark covers it.
                self.votes.retain(|slot, _| *slot < mark || *slot >= below);
                // A1: the promises in the lost records still bind this node.
                self.promised = self.promised.max(promised).max(accepted_in);
                if let Some(ballot) = accepted_in {
                    // The lost records leave a gap, so the chain of accepted commands starts again.
                    self.chain = Some(Chain { ballot, from: below, end: below });
                }
                self.commitments = pledges;
            }
            Record::Testified { node, incarnation } => {
                // A store that forgot this response could vote alongside the lost store again, so
                // the rollback check must count it.
                self.commitments += 1;
                self.add_store(node, incarnation);
                self.update_peer(node, incarnation, |peer| peer.has_responded = true);
            }
            Record::Imported { promised, chain, accepted } => {
                self.commitments += 1;
                self.promised = self.promised.max(promised);
                self.chain = chain;
                for PValue { ballot, slot, command } in accepted {
                    // Below the mark, this store already has the decided value.
                    if slot >= self.mark {
                        self.votes.insert(slot, Vote { ballot: Some(ballot), command });
                    }
                }
                self.is_recovering = false;
            }
            Record::Members { at, members } => {
                // This promise makes the acceptor refuse all ballots of earlier configurations.
                self.promised = self.promised.max(Some(Ballot::lowest(members.number)));
                self.members.insert(at, members);
                self.members = self.members.split_off(&self.first_members(self.trimmed));
            }
        }
        assert!(self.promised >= promised_before, "A1: the promise only grows");
        assert!(self.mark >= mark_before, "the decided mark only grows");
        assert!(self.trimmed >= trimmed_before, "the trim point only grows");
    }

    /// Records a peer's store if it is new, and drops all knowledge of the peer's older store.
    fn add_store(&mut self, node: NodeId, incarnation: Incarnation) {
        if self.incarnation(node) < Some(incarnation) {
            self.peers.insert(
                node,
                Peer { incarnation, commitments: 0, address: None, has_responded: false },
            );
        }
    }

    fn update_peer(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        update: impl FnOnce(&mut Peer),
    ) {
        // A record about a replaced store says nothing about its replacement.
        if let Some(peer) = self.peers.get_mut(&node)
            && peer.incarnation == incarnation
        {
            update(peer);
        }
    }

    fn accept(&mut self, run: Run) {
        self.commitments += 1;
        // A vote is also a promise, since the Prepare may never have arrived. Without it, a lower
        // ballot could overwrite this vote.
        self.promised = self.promised.max(Some(run.ballot));
        self.chain = Some(match self.chain {
            Some(chain) if chain.ballot == run.ballot && run.after == chain.end => {
                Chain { end: run.end(), ..chain }
            }
            // A vote covers the whole chain, so a chain must span neither a gap nor two ballots.
            Some(_) | None => Chain { ballot: run.ballot, from: run.after, end: run.end() },
        });
        for (slot, command) in (run.first.0..).map(Slot).zip(run.commands) {
            // Never overwrite a decided value (A3). Releases before 0.7.0 recorded such commands.
            if slot >= self.mark {
                self.votes.insert(slot, Vote { ballot: Some(run.ballot), command });
            }
        }
    }

    fn learn(&mut self, first: Slot, commands: Vec<Command>) {
        for (slot, command) in (first.0..).map(Slot).zip(commands) {
            // Below the decided mark, a damaged log may lack the value.
            if slot >= self.mark || !self.votes.contains_key(&slot) {
                self.votes.insert(slot, Vote { ballot: None, command });
                self.mark = self.mark.max(slot.next());
            }
        }
    }
}
