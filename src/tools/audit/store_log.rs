//! The log of one store, with the position of each record.

use super::reader::Reader;
use super::refuted::{self, Exhibit, Place, Refuted};
use crate::paxos::{AcceptorState, Ballot, Command, Incarnation, NodeId, Record, Slot};

/// The log of one store, checked record by record against the rules for acceptors.
#[derive(Clone, Debug)]
pub struct StoreLog<'a> {
    name: String,
    node: NodeId,
    incarnation: Incarnation,
    records: &'a [(u64, Record)],
    pub(super) state: AcceptorState,
    /// The first slot of the cluster's log, which is not 0 after a restore.
    pub(super) first_slot: Slot,
    /// The slot below which votes may have been lost, through damage or with a replaced store.
    lost_below: Slot,
    /// Whether damage may have taken any record, even one that no repair could replace.
    pub(super) is_incomplete: bool,
    pub(super) read: Read,
}

/// The number of records in a log, by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Read {
    /// The number of all records.
    pub records: u64,
    /// The number of promises, without those that an acceptance implies.
    pub promises: u64,
    /// The number of accepted runs.
    pub runs: u64,
    /// The number of accepted runs whose predecessor was trimmed and cannot be checked.
    pub unfollowed: u64,
    /// The number of trims.
    pub trims: u64,
}

impl Read {
    pub(super) fn add(&mut self, other: Read) {
        self.records += other.records;
        self.promises += other.promises;
        self.runs += other.runs;
        self.unfollowed += other.unfollowed;
        self.trims += other.trims;
    }
}

impl<'a> StoreLog<'a> {
    /// Reads the log of a node's store. `records` are in order, each with the sequence number at
    /// which its commit begins. If the first number is not 0, the log was trimmed.
    ///
    /// # Errors
    ///
    /// Returns the first record that a correct acceptor could not have written.
    pub fn read(
        name: &str,
        store: (NodeId, Incarnation),
        records: &'a [(u64, Record)],
    ) -> Result<StoreLog<'a>, Refuted> {
        Reader::new(StoreLog::unread(name, store, records)).read()
    }

    /// Like [`read`](StoreLog::read), for a log that is too damaged to vote from. Its end may be
    /// lost, and each [`Record::Lost`] may stand for records of any kind.
    pub(crate) fn read_incomplete(
        name: &str,
        store: (NodeId, Incarnation),
        records: &'a [(u64, Record)],
    ) -> Result<StoreLog<'a>, Refuted> {
        let log = StoreLog::unread(name, store, records);
        Reader::new(StoreLog { is_incomplete: true, lost_below: Slot(u64::MAX), ..log }).read()
    }

    fn unread(
        name: &str,
        (node, incarnation): (NodeId, Incarnation),
        records: &'a [(u64, Record)],
    ) -> StoreLog<'a> {
        StoreLog {
            name: name.to_owned(),
            node,
            incarnation,
            records,
            state: AcceptorState::default(),
            first_slot: Slot(0),
            lost_below: Slot(0),
            is_incomplete: false,
            read: Read::default(),
        }
    }

    /// Sets the slot at which a restored cluster began. Earlier slots are not part of its log.
    pub(crate) fn with_first_slot(self, first_slot: Slot) -> StoreLog<'a> {
        StoreLog { first_slot, ..self }
    }

    /// The name of the store in reports.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The node that the store belongs to.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// The incarnation of the store.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// The acceptor state that results from replaying the log.
    #[must_use]
    pub fn state(&self) -> &AcceptorState {
        &self.state
    }

    /// The number of records that were read, by kind.
    #[must_use]
    pub fn counts(&self) -> Read {
        self.read
    }

    /// A lower bound on the number of members: the highest node id in this log, plus one.
    #[must_use]
    pub fn members(&self) -> u16 {
        let peers = self.state.incarnations().into_iter().map(|(node, _)| node);
        let owner = self.state.promised().map(|ballot| ballot.node);
        let highest = peers.chain(owner).chain([self.node]).max();
        highest.map_or(0, |node| node.0.saturating_add(1))
    }

    /// The first slot that the log still holds.
    pub(super) fn trimmed(&self) -> Slot {
        self.state.trimmed()
    }

    /// The slot below which the node may have cast votes that this log lacks. The missing votes
    /// were in a lost store, or in a damaged part of this log.
    pub(super) fn lost_below(&self) -> Slot {
        if self.state.is_fit() { self.lost_below } else { Slot(u64::MAX) }
    }

    pub(super) fn lose_below(&mut self, slot: Slot) {
        self.lost_below = self.lost_below.max(slot);
    }

    /// The slot below which the log may lack votes of its node, after a trim, damage or loss.
    pub(super) fn unknown_below(&self) -> Slot {
        self.state.trimmed().max(self.lost_below())
    }

    /// The decided mark: the first slot that this log does not know to be decided.
    pub(super) fn mark(&self) -> Slot {
        self.state.mark()
    }

    pub(super) fn records(&self) -> &'a [(u64, Record)] {
        self.records
    }

    /// Shows a record in a counterexample. If `slot` is given, shows only the value in this slot.
    pub(super) fn exhibit(&self, at: usize, slot: Option<Slot>) -> Exhibit {
        let (value, record) = &self.records[at];
        let earlier = self.records[..at].iter().rev().take_while(|(other, _)| other == value);
        let place = Place { value: *value, record: earlier.count() };
        self.show(Some(place), refuted::record(record, slot))
    }

    /// Creates evidence for a counterexample from a description, without a log position.
    pub(super) fn remark(&self, words: impl Into<String>) -> Exhibit {
        self.show(None, words.into())
    }

    fn show(&self, place: Option<Place>, words: String) -> Exhibit {
        Exhibit { store: self.name.clone(), node: self.node, place, words }
    }

    /// Shows the records that hold the value of a decided slot and mark it as decided.
    pub(super) fn decision(&self, slot: Slot) -> Vec<Exhibit> {
        let vote = self.state.vote(slot);
        let holds = |record: &Record| {
            vote.is_some_and(|vote| {
                values(record).any(|(ballot, at, command)| {
                    (ballot, at) == (vote.ballot, slot) && *command == vote.command
                })
            })
        };
        let held = self.records.iter().position(|(_, record)| holds(record));
        let marks = |record: &Record| record.mark().is_some_and(|mark| mark > slot);
        let marked = self.records.iter().position(|(_, record)| marks(record));
        let mut shown: Vec<usize> = held.into_iter().chain(marked).collect();
        shown.dedup();
        shown.into_iter().map(|at| self.exhibit(at, Some(slot))).collect()
    }
}

/// The values in a record, with their slots and ballots. Learned values have no ballot.
fn values(record: &Record) -> Box<dyn Iterator<Item = (Option<Ballot>, Slot, &Command)> + '_> {
    match record {
        Record::Accepted(run) => {
            Box::new(run.iter().map(|(slot, command)| (Some(run.ballot), slot, command)))
        }
        Record::Learned { first, commands } => {
            Box::new((first.0..).zip(commands).map(|(slot, command)| (None, Slot(slot), command)))
        }
        Record::Imported { accepted, .. } => {
            Box::new(accepted.iter().map(|it| (Some(it.ballot), it.slot, &it.command)))
        }
        _ => Box::new(std::iter::empty()),
    }
}
