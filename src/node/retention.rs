//! Retention at a node: an admin's orders, and the removal of cut entries from the disk.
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
use super::membership::list;
use super::node_message::NodeMessage;
use super::snapshot_codec::decode_head;
use super::transfer::Offered;
use crate::paxos::{Command, Input, Retain, Slot, Wal};
use crate::rsm::call::Call;
use crate::rsm::retention::Retention;
use crate::rsm::{ArchiveError, Extent, SnapshotBytes, SnapshotToken, StateMachine};
use crate::wire::client::{NoChange, Refusal};
use crate::wire::protocol::RETENTION;
use crate::wire::retention::{History, RetentionReport};

/// The least time between two snapshots for the sake of a cut: this many election timeouts, and a
/// tick for each [`SNAPSHOT_BYTES_PER_TICK`] of the snapshot.
const PAUSE_ELECTIONS: u64 = 2;
const SNAPSHOT_BYTES_PER_TICK: u64 = 8 << 10;

/// The number of places at which the existing history is dated, and the bytes read at each.
const DATES: u64 = 128;
const DATE_PAGE_BYTES: usize = 16 << 10;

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

    pub(super) fn first_stored(&self) -> Slot {
        self.first_stored
    }

    /// The slot of the newest snapshot, if it follows a cut. An older one may need removed entries.
    pub(super) fn newest_cut_snapshot(&self) -> Slot {
        let newest = self.bases.last_key_value().filter(|(_, base)| **base > Slot(0));
        newest.map_or(Slot(0), |(slot, _)| *slot)
    }

    /// The first slot of the archive that any stored snapshot needs.
    fn first_needed(&self) -> Slot {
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

    /// Reports the history at the leader, and what an order would leave of it.
    /// Proposes the order, unless it is a preview. The order takes effect when it is decided.
    ///
    /// # Errors
    ///
    /// If this node does not lead, or if the service or a member cannot follow the order.
    pub(crate) fn retain(
        &mut self,
        order: Option<Retain>,
        is_preview: bool,
    ) -> Result<RetentionReport, NoChange> {
        if !self.replica.is_ready() || self.replica.is_changing() {
            let why = format!("node {} does not lead now", self.replica.config().node.0);
            return Err(NoChange { why, passes: true });
        }
        let (applied, mut planned) = (self.applied(), self.executor.retention().clone());
        let current = self.history(&planned);
        let Some(order) = order else { return Ok(RetentionReport::new(applied, current, current)) };
        let order = self.admit_order(order).map_err(|why| NoChange { why, passes: false })?;
        let (archive, time_ms) = (self.executor.archive(), self.executor.time_ms());
        planned.step(Some(&order), applied, time_ms, archive);
        planned.step(None, applied, time_ms.max(self.time_ms()), archive);
        let planned = self.history(&planned);
        if !is_preview {
            self.first.push(Input::Own(Command::Retain(order)));
        }
        Ok(RetentionReport::new(applied, current, planned))
    }

    /// Checks an admin's order, and adds the dates of the existing history to a policy.
    fn admit_order(&self, order: Retain) -> Result<Retain, String> {
        Call::of("check_cut").run(|| self.executor.machine().check_cut())?;
        let older: Vec<_> = self.peer_versions.without(self.replica.config(), RETENTION).collect();
        // After an earlier command of this protocol, only programs that know it can run a member.
        if !older.is_empty() && !self.executor.sessions().is_extended() {
            let has_connected = |node| self.peer_versions.has_connected(node);
            let (older, silent): (Vec<_>, Vec<_>) =
                older.iter().partition(|it| has_connected(**it));
            let (step, nodes) =
                if older.is_empty() { ("start or remove", silent) } else { ("upgrade", older) };
            let plural = if nodes.len() > 1 { "s" } else { "" };
            return Err(format!(
                "retention needs release 0.4.0 or later on every member: {step} node{plural} {}",
                list(&nodes)
            ));
        }
        match order {
            Retain::Policy(policy, _) => Ok(Retain::Policy(
                policy,
                policy.max_age_ms.map(|_| self.dates()).unwrap_or_default(),
            )),
            Retain::Before(slot) if slot > self.applied() => {
                Err(format!("the log ends at slot {}, before slot {slot}", self.applied()))
            }
            order => Ok(order),
        }
    }

    /// Dates the history at evenly spaced slots, as far as its entries record their times.
    fn dates(&self) -> Vec<(Slot, u64)> {
        let (archive, machine) = (self.executor.archive(), self.executor.machine());
        let (mut from, end) = (archive.first(), archive.extent().end.min(self.applied()));
        let (stride, mut dates) = (end.0.saturating_sub(from.0) / DATES, Vec::new());
        let time_of = |(slot, entry): &(Slot, Bytes)| {
            let time_ms = Call::of("entry_time_ms").at(*slot).run(|| machine.entry_time_ms(entry));
            Some((slot.next(), time_ms?))
        };
        while from < end {
            let page = archive.page(from, DATE_PAGE_BYTES);
            let Some((next, _)) = page.first() else { break };
            let date = page.iter().find_map(time_of);
            from = date.map_or(next.next(), |(slot, _)| slot).plus(stride);
            let latest = dates.last().map_or(0, |(_, time_ms)| *time_ms);
            dates.extend(date.map(|(slot, time_ms)| (slot, time_ms.max(latest))));
        }
        dates
    }

    /// Measures the history that a state of the retention keeps.
    fn history(&self, retention: &Retention) -> History {
        let (archive, first) = (self.executor.archive(), retention.first());
        let (cut, all) =
            (archive.prefix(retention.base(), &|_, slot| slot < first), archive.extent());
        History::new(retention.policy(), first, all.entries - cut.entries, all.size() - cut.size())
    }
}
