//! Retention at a node: the removal of cut entries from the disk.
//!
//! The executor decides what is cut (`rsm::retention`). A node removes cut entries only when no
//! stored snapshot needs them, and no receiver of a transfer. A restart may fall back to the older
//! snapshot, so the files of a cut go after two more snapshots.
//!
//! An idle cluster takes no snapshots. A replica whose snapshots hold cut entries back therefore
//! asks the leader to make a snapshot due, through the log, so that snapshots stay at equal slots.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::Node;
use super::node_message::NodeMessage;
use super::snapshot_codec::decode_head;
use super::transfer::Offered;
use crate::paxos::{Command, Input, Retain, Slot, Wal};
use crate::rsm::{ArchiveError, Extent, SnapshotBytes, SnapshotToken, StateMachine};
use crate::wire::client::Refusal;

/// The least time between two snapshots for the sake of a cut: this many election timeouts, and a
/// tick for each [`SNAPSHOT_BYTES_PER_TICK`] of the snapshot.
const PAUSE_ELECTIONS: u64 = 2;
const SNAPSHOT_BYTES_PER_TICK: u64 = 8 << 10;

/// The entries that this node's snapshots need.
#[derive(Clone, Debug, Default)]
pub(super) struct Reclaim {
    /// The first slot of the archive that each stored snapshot needs, by the snapshot's slot.
    bases: BTreeMap<Slot, Slot>,
    /// The slot from which the stored archive has no gap.
    first_stored: Slot,
    /// The tick of this node's last snapshot, or of its last request for one.
    asked_at: u64,
    /// The tick before which this node proposes no further snapshot.
    proposes_at: u64,
}

impl Reclaim {
    /// Records a new durable snapshot. The store has kept only it and `older`.
    pub(super) fn on_stored(&mut self, new: &Offered, older: Option<SnapshotToken>, now: u64) {
        self.bases.retain(|slot, _| Some(*slot) == older.map(SnapshotToken::slot));
        self.bases.insert(new.slot(), new.base().end);
        self.asked_at = now;
    }

    /// Records a received snapshot, below whose base the archive may have a gap.
    pub(super) fn on_installed(&mut self, base: Extent) {
        self.first_stored = self.first_stored.max(base.end);
    }

    /// Records that the store has no snapshots any more.
    pub(super) fn on_dropped(&mut self) {
        self.bases.clear();
    }

    pub(super) fn first_stored(&self) -> Slot {
        self.first_stored
    }

    /// The slot of the newest snapshot, if it follows a cut. An older one may need removed entries.
    pub(super) fn newest_cut_snapshot(&self) -> Slot {
        let newest = self.bases.last_key_value().filter(|(_, base)| **base > Slot(0));
        newest.map_or(Slot(0), |(slot, _)| *slot)
    }

    /// The first slot of the archive that any stored snapshot needs.
    pub(super) fn first_needed(&self) -> Slot {
        self.bases.values().copied().min().unwrap_or_default()
    }
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Reads the bases of the snapshots with which this node has started.
    pub(super) fn find_bases(
        &mut self,
        stored: Vec<(Slot, SnapshotBytes)>,
    ) -> Result<(), ArchiveError> {
        let (reclaim, archive) = (&mut self.schedule.reclaim, self.executor.archive().extent());
        for (slot, bytes) in stored {
            // A witness may have discarded the archive of a copy.
            let head = decode_head(&bytes)?.filter(|(it, _)| it.archive.entries <= archive.entries);
            let base = head.map_or(Slot(0), |(head, _)| head.base().end);
            reclaim.bases.insert(slot, base);
            reclaim.first_stored = reclaim.first_stored.max(base);
        }
        Ok(())
    }

    /// Answers a query, unless it asks for entries that are cut.
    pub(super) fn query(&self, query: &[u8]) -> Result<Bytes, Refusal> {
        if self.replica.lacks_state() {
            return Err(Refusal::Busy);
        }
        self.executor.archive().unless_cut(|| self.executor.query(query)).map_err(Refusal::Gone)
    }

    /// Removes a batch of the cut entries that nothing needs. Asks for a snapshot if the stored
    /// ones hold others back.
    pub(super) fn tick_retention(&mut self) -> Result<Option<Input>, Arc<ArchiveError>> {
        let needed = self.schedule.reclaim.first_needed();
        let below = needed.min(self.schedule.receivers.first_archived().unwrap_or(needed));
        if below > Slot(0) {
            self.executor.archive_mut().remove_before(below)?;
        }
        let is_wanted = self.holds_history_back() && self.schedule.pending.is_empty();
        let (now, reclaim) = (self.schedule.now, &mut self.schedule.reclaim);
        reclaim.first_stored = reclaim.first_stored.max(below);
        if !is_wanted || self.replica.is_behind() {
            return Ok(None);
        }
        let config = self.replica.config();
        let bytes = self.schedule.offered.as_ref().map_or(0, Offered::length);
        let pause =
            config.timing.election_ticks * PAUSE_ELECTIONS + bytes / SNAPSHOT_BYTES_PER_TICK;
        let Some(leader) = self.replica.leader().filter(|_| now >= reclaim.asked_at + pause) else {
            return Ok(None);
        };
        reclaim.asked_at = now;
        Ok(match leader == config.node {
            true => self.propose_snapshot(),
            false => Some(Input::Transfer(leader, NodeMessage::WantSnapshot.encode())),
        })
    }

    /// Whether a stored snapshot needs entries that are cut by now.
    fn holds_history_back(&self) -> bool {
        self.schedule.pace.snapshot_slots != u64::MAX
            && self.schedule.reclaim.first_needed() < self.executor.retention().base().end
    }

    /// Makes this node take the snapshot that a command asks for, if that lets it remove entries.
    pub(super) fn force_snapshot_after_cut(&mut self, command: &Command) {
        if *command == Command::Retain(Retain::Snapshot) && self.holds_history_back() {
            self.schedule.log_limit.force_next();
        }
    }

    /// Proposes a snapshot. Requests of several members within an election timeout share one.
    pub(super) fn propose_snapshot(&mut self) -> Option<Input> {
        let (now, reclaim) = (self.schedule.now, &mut self.schedule.reclaim);
        if now < reclaim.proposes_at || !self.replica.is_ready() {
            return None;
        }
        reclaim.proposes_at = now + self.replica.config().timing.election_ticks;
        Some(Input::Own(Command::Retain(Retain::Snapshot)))
    }
}
