//! Checks the nodes' claims about their snapshots. Witnesses trim their logs by these claims, so
//! the trims are checked too.
//!
//! A claim must be true when it is sent: the sender has a durable snapshot and archive up to the
//! claimed slot, and also a newer snapshot. A witness may trim only slots that a quorum has
//! claimed, or that its own snapshot covers. A claim counts only if the witness knows no newer
//! store of the sender. The check counts every claim that was ever sent, received or not.

use std::collections::{BTreeMap, BTreeSet};

use super::membership::Membership;
use super::votes::Store;
use crate::paxos::{Envelope, Incarnation, Message, NodeId, Record, Slot};
use crate::rsm::SnapshotStore;
use crate::sim::faults::scenario::Scenario;
use crate::sim::world::archive::SimArchive;
use crate::sim::world::disk::Disk;

/// The claims that each store has made about its snapshots.
#[derive(Debug)]
pub(crate) struct SnapshotCoverage {
    witnesses: BTreeSet<NodeId>,
    claimed: BTreeMap<Store, Slot>,
}

impl SnapshotCoverage {
    pub(crate) fn new(scenario: &Scenario) -> SnapshotCoverage {
        SnapshotCoverage {
            witnesses: scenario.witnesses.iter().copied().map(NodeId).collect(),
            claimed: BTreeMap::new(),
        }
    }

    pub(crate) fn add_witness(&mut self, node: NodeId) {
        self.witnesses.insert(node);
    }

    /// Checks and records the claim in an outgoing message.
    pub(crate) fn released(&mut self, disk: &Disk, archive: &SimArchive, envelope: &Envelope) {
        let holds = match &envelope.message {
            Message::Holds(holds) => holds,
            Message::HoldsAmong(among) => &among.holds,
            _ => return,
        };
        let older = archive.kept().ok().and_then(|all| all.get(1).map(|(slot, _)| *slot));
        // A claim may have waited for a commit while its sender dropped its snapshots.
        let older = older.or_else(|| archive.drops().pop().flatten());
        let (from, below) = (envelope.from, holds.below);
        assert!(
            older >= Some(below),
            "{from} claims to have all slots below {below}, but its second-newest snapshot (slot: \
             {older:?}) does not cover them"
        );
        let claimed = self.claimed.entry(disk.store()).or_default();
        *claimed = below.max(*claimed);
    }

    /// Checks the trims among the records that a witness has written.
    pub(crate) fn written(
        &self,
        membership: &Membership,
        (disk, archive): (&Disk, &SimArchive),
        written: &[Record],
    ) {
        if !self.witnesses.contains(&disk.node()) {
            return;
        }
        let known = disk.inspect(|image| image.members().map_or(0, |(_, it)| it.number));
        // A trim may precede a membership change in the same commit.
        let has_entered = written.iter().any(|record| matches!(record, Record::Members { .. }));
        let before = known - u32::from(has_entered && known > 0);
        let quorum = membership.quorum(known).min(membership.quorum(before));
        for (nth, record) in written.iter().enumerate() {
            if let Record::Trimmed { below, .. } = record {
                self.check_trim((disk, archive), quorum, *below, &written[nth..]);
            }
        }
    }

    /// Checks one trim of a witness. Stores recorded after the trim do not count as known.
    fn check_trim(
        &self,
        (witness, archive): (&Disk, &SimArchive),
        quorum: usize,
        below: Slot,
        after: &[Record],
    ) {
        let (me, copies) = (witness.node(), archive.kept().unwrap_or_default());
        let has_copy = copies.first().is_some_and(|(slot, _)| *slot >= below);
        let is_newest = |(node, store): &Store| {
            let newest = witness.inspect(|image| image.incarnation(*node));
            newest.is_none_or(|newest| newest <= *store || after.contains(&met(*node, newest)))
        };
        let claims = self
            .claimed
            .iter()
            .filter(|(store, claimed)| store.0 != me && **claimed >= below && is_newest(store));
        let holders: BTreeSet<NodeId> = claims.map(|((node, _), _)| *node).collect();
        assert!(
            has_copy || holders.len() >= quorum,
            "witness {me} trimmed its log below slot {below}, but the nodes that have those slots \
             ({holders:?}) are not a quorum"
        );
    }
}

fn met(node: NodeId, incarnation: Incarnation) -> Record {
    Record::Incarnation { node, incarnation }
}
