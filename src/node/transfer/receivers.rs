//! The source's side of snapshot transfers: retains the data that each receiver still needs.
//!
//! A transfer on a slow link can outlast several snapshots of its source. The receiver would
//! restart for ever if the source dropped the offered snapshot, or trimmed the slots after it. The
//! source therefore retains both for as long as the receiver sends requests.

use std::collections::BTreeMap;

use super::entry_stream::Encoder;
use super::message::{Stream, TransferMessage};
use super::source::Offered;
use crate::paxos::probe::is_probe;
use crate::paxos::{NodeId, Slot};

/// The peers that fetch a snapshot from this node, or the slots after it.
#[derive(Clone, Debug, Default)]
pub(super) struct Receivers {
    retained: BTreeMap<NodeId, Receiver>,
    /// A position outlasts the retention of the log, because the transfer goes on.
    positions: BTreeMap<NodeId, Position>,
}

/// A receiver's position in the archive.
#[derive(Clone, Debug, Default)]
struct Position {
    encoder: Encoder,
    used_at: u64,
}

#[derive(Clone, Debug)]
struct Receiver {
    /// The offered snapshot, until the receiver has installed it.
    snapshot: Option<Offered>,
    /// The first slot that the receiver needs from the log.
    needs: Slot,
    /// The tick of the receiver's last request.
    received_at: u64,
}

/// The bytes of its snapshot that a silent receiver is expected to store and restore in a tick.
const INSTALL_BYTES_PER_TICK: u64 = 32 << 10;

impl Receivers {
    /// Records a receiver's request, and returns the snapshot from which to serve it.
    pub(super) fn on_request(
        &mut self,
        from: NodeId,
        request: &TransferMessage,
        newest: &Offered,
        now: u64,
    ) -> Offered {
        if let Some(receiver) = self.retained.get_mut(&from) {
            receiver.received_at = now;
            // A receiver stays with its snapshot although a newer one exists, or it would begin
            // again at each snapshot.
            if let Some(pinned) = &receiver.snapshot
                && continues(request, pinned)
            {
                return pinned.clone();
            }
        }
        // The receiver begins with the newest snapshot, so that and the log after it must stay. Its
        // position in the archive belongs to an earlier transfer.
        if needs_retention_of(request, newest) {
            let receiver =
                Receiver { snapshot: Some(newest.clone()), needs: newest.slot(), received_at: now };
            self.retained.insert(from, receiver);
            self.positions.remove(&from);
        }
        newest.clone()
    }

    /// Returns a receiver's position in the archive.
    pub(super) fn encoder(&mut self, from: NodeId, now: u64) -> &mut Encoder {
        let position = self.positions.entry(from).or_default();
        position.used_at = now;
        &mut position.encoder
    }

    /// Records that a peer has requested the log from `slot` on.
    pub(super) fn on_catch_up_ask(&mut self, from: NodeId, slot: Slot, now: u64) {
        // Only a transfer makes this node retain slots. Other lagging peers have the log's margin.
        let Some(receiver) = self.retained.get_mut(&from) else { return };
        receiver.received_at = now;
        // A receiver asks for the slots after the snapshot only once it has installed that. A probe
        // names a slot beyond all logs, which says nothing about the receiver.
        if receiver.needs <= slot && !is_probe(slot) {
            receiver.snapshot = None;
            receiver.needs = slot;
        }
    }

    /// Drops the receivers without a request for `timeout` ticks. Returns whether there were any.
    pub(super) fn expire(&mut self, now: u64, timeout: u64) -> bool {
        self.positions.retain(|_, position| now < position.used_at + timeout);
        let before = self.retained.len();
        self.retained.retain(|_, Receiver { snapshot, received_at, .. }| {
            // A receiver sends nothing while it installs its snapshot, so that gets more time.
            let install = snapshot.as_ref().map_or(0, Offered::length) / INSTALL_BYTES_PER_TICK;
            now < *received_at + timeout + install
        });
        // Positions do not count: the caller wants to know whether it can trim more of the log.
        self.retained.len() < before
    }

    /// Drops each receiver whose first needed slot fails `can_keep`.
    pub(super) fn retain(&mut self, can_keep: impl Fn(Slot) -> bool) {
        self.retained.retain(|_, receiver| can_keep(receiver.needs));
    }

    /// Returns the first slot of the archive that any receiver may need.
    pub(super) fn first_archived(&self) -> Option<Slot> {
        // A receiver that has installed its snapshot has all entries.
        self.retained.values().filter_map(|it| Some(it.snapshot.as_ref()?.base().end)).min()
    }

    /// Returns the first slot that any receiver needs.
    pub(super) fn first_needed(&self) -> Option<Slot> {
        self.retained.values().map(|receiver| receiver.needs).min()
    }
}

/// Whether a request continues the transfer of this snapshot. Single requests for entries name no
/// snapshot.
fn continues(request: &TransferMessage, snapshot: &Offered) -> bool {
    match request {
        TransferMessage::WantSnapshot(slot, _) => *slot == snapshot.slot(),
        TransferMessage::WantRange(slot, stream, _) => {
            *slot == snapshot.slot() && snapshot.holds(*slot, *stream)
        }
        _ => false,
    }
}

/// Whether a request makes the receiver depend on the newest snapshot from now on.
fn needs_retention_of(request: &TransferMessage, newest: &Offered) -> bool {
    match request {
        TransferMessage::WantOffer
        | TransferMessage::WantSnapshot(..)
        | TransferMessage::WantRange(_, Stream::Snapshot, _) => true,
        // The receiver has a snapshot already. It is offered another only if its entries are cut.
        TransferMessage::WantRange(slot, stream, _) => !newest.holds(*slot, *stream),
        // The same for a single request. A probe names a slot beyond any base.
        TransferMessage::WantArchive(from) => *from < newest.base().end,
        TransferMessage::Offer(_)
        | TransferMessage::SnapshotChunk(..)
        | TransferMessage::ArchiveChunk(..)
        | TransferMessage::OfferAmong(..)
        | TransferMessage::RangeChunk(..) => false,
    }
}
