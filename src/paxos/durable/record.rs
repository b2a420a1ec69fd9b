//! The records of a log. Each record changes what an acceptor has promised, accepted or learnt.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::paxos::ballot::{Ballot, Incarnation, NodeId, Slot};
use crate::paxos::command::Command;
use crate::paxos::members::Members;
use crate::paxos::message::{PValue, Run};

/// A change of an acceptor's state, as written to the log. New variants are only added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    /// The acceptor promised this ballot and will accept nothing below it.
    Promised(Ballot),
    /// The acceptor accepted a run of commands, and thereby promised the run's ballot.
    Accepted(Run),
    /// Decided values received from a peer, contiguous from the decided mark. Decided values
    /// replace accepted ones and raise the decided mark.
    Learned {
        /// The slot of the first command, which is at or below the decided mark.
        first: Slot,
        /// The decided commands.
        commands: Vec<Command>,
    },
    /// The new decided mark: every slot below is decided, and its decided value is on this disk.
    Decided(Slot),
    /// The newest known store of a peer.
    Incarnation {
        /// The peer.
        node: NodeId,
        /// The number of the peer's store.
        incarnation: Incarnation,
    },
    /// Drops the slots below `below` from the log, because a snapshot covers them. The record also
    /// repeats the acceptor state that the dropped records held.
    Trimmed {
        /// The lowest slot that the log still holds.
        below: Slot,
        /// The decided mark: at or above `below`.
        mark: Slot,
        /// The highest ballot promised.
        promised: Option<Ballot>,
        /// The contiguous range of slots that this node accepted in the ballot of its latest vote.
        chain: Option<Chain>,
        /// The newest known store of each peer.
        incarnations: Vec<(NodeId, Incarnation)>,
        /// The number of the first record that remains in the log, set by the log itself.
        first_record: u64,
    },
    /// The store's count of promises and votes, and its right to vote. Written after a trim, and as
    /// the first record of a replacement store.
    Standing {
        /// The number of promises and votes made.
        pledges: u64,
        /// Whether this store may vote.
        votes: bool,
    },
    /// The number of promises and votes that a peer's store has reported, for the rollback check.
    Heard {
        /// The peer.
        node: NodeId,
        /// The peer's store.
        incarnation: Incarnation,
        /// The peer's store has made at least this number of promises and votes.
        pledges: u64,
    },
    /// A peer's store has an address that differs from the cluster file.
    Moved {
        /// The peer.
        node: NodeId,
        /// The peer's store.
        incarnation: Incarnation,
        /// The address, encoded by the `Node`.
        address: Bytes,
    },
    /// This node sent a recovery response to a peer's replacement store. From now on, no vote of
    /// this node forms a quorum with a vote of the peer's lost store.
    Testified {
        /// The peer.
        node: NodeId,
        /// The peer's replacement store.
        incarnation: Incarnation,
    },
    /// The acceptor state that a replacement store recovered from its peers, in order to vote.
    Imported {
        /// The highest ballot that any of the peers has promised.
        promised: Option<Ballot>,
        /// The furthest-reaching chain of accepted slots in the peers' highest ballot.
        chain: Option<Chain>,
        /// The values that the peers accepted in the chain's ballot, at or above the decided mark.
        accepted: Vec<PValue>,
    },
    /// A placeholder for the damaged middle of a repaired log; never written to a log. The slots
    /// from the decided mark up to `below` are decided, but their values are lost.
    Lost {
        /// An exclusive upper bound on the slots in the lost records.
        below: Slot,
        /// The highest ballot that the lost records can have promised.
        promised: Option<Ballot>,
        /// The highest ballot of a vote in the lost records; `None` if they held no vote.
        accepted_in: Option<Ballot>,
        /// The number of promises and votes made before the end of the damage.
        pledges: u64,
    },
    /// These members decide all slots from `at` on. The record may be written before the earlier
    /// slots are known here. The record also promises the lowest ballot of the new configuration.
    Members {
        /// The first slot that the members decide.
        at: Slot,
        /// The members.
        members: Members,
    },
}

impl Record {
    /// The ballot that this record promises, if any.
    #[must_use]
    pub(crate) fn promised(&self) -> Option<Ballot> {
        match self {
            Record::Promised(ballot) => Some(*ballot),
            Record::Accepted(run) => Some(run.ballot),
            Record::Trimmed { promised, .. } | Record::Imported { promised, .. } => *promised,
            Record::Lost { promised, accepted_in, .. } => (*promised).max(*accepted_in),
            Record::Members { members, .. } => Some(Ballot::lowest(members.number)),
            Record::Learned { .. }
            | Record::Decided(_)
            | Record::Incarnation { .. }
            | Record::Standing { .. }
            | Record::Heard { .. }
            | Record::Moved { .. }
            | Record::Testified { .. } => None,
        }
    }

    /// The decided mark that this record sets, if any.
    #[must_use]
    pub(crate) fn mark(&self) -> Option<Slot> {
        match self {
            Record::Learned { first, commands } => Some(first.plus(commands.len() as u64)),
            Record::Decided(mark) | Record::Trimmed { mark, .. } => Some(*mark),
            Record::Promised(_)
            | Record::Accepted(_)
            | Record::Incarnation { .. }
            | Record::Standing { .. }
            | Record::Heard { .. }
            | Record::Moved { .. }
            | Record::Testified { .. }
            | Record::Imported { .. }
            | Record::Lost { .. }
            | Record::Members { .. } => None,
        }
    }

    /// The slot below which a `Trimmed` record drops the log; `None` for other records.
    #[must_use]
    pub(crate) fn trimmed_below(&self) -> Option<Slot> {
        if let Record::Trimmed { below, .. } = self { Some(*below) } else { None }
    }

    /// Whether this record changes the latest chain of accepted commands.
    #[must_use]
    pub(crate) fn has_run(&self) -> bool {
        matches!(self, Record::Accepted(_) | Record::Imported { .. })
    }

    /// Whether this record holds a vote for a slot below this one.
    pub(crate) fn has_vote_below(&self, slot: Slot) -> bool {
        if let Record::Imported { accepted, .. } = self {
            return accepted.iter().any(|pvalue| pvalue.slot < slot);
        }
        matches!(self, Record::Accepted(run) if run.first < slot)
    }

    /// The total number of promises and votes that this record states, if any.
    #[must_use]
    pub(crate) fn commitments(&self) -> Option<u64> {
        if let Record::Standing { pledges, .. } | Record::Lost { pledges, .. } = self {
            Some(*pledges)
        } else {
            None
        }
    }

    /// Whether this record names the given store of the given peer.
    #[must_use]
    pub(crate) fn names_store(&self, store: (NodeId, Incarnation)) -> bool {
        match self {
            Record::Incarnation { node, incarnation }
            | Record::Heard { node, incarnation, .. }
            | Record::Moved { node, incarnation, .. }
            | Record::Testified { node, incarnation } => (*node, *incarnation) == store,
            Record::Trimmed { incarnations, .. } => incarnations.contains(&store),
            Record::Promised(_)
            | Record::Accepted(_)
            | Record::Learned { .. }
            | Record::Decided(_)
            | Record::Standing { .. }
            | Record::Imported { .. }
            | Record::Lost { .. }
            | Record::Members { .. } => false,
        }
    }
}

/// The slots in which an acceptor holds every proposal of the ballot of its latest vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chain {
    /// The ballot of the proposals.
    pub ballot: Ballot,
    /// The first slot of the range.
    pub from: Slot,
    /// The slot after the range.
    pub end: Slot,
}
