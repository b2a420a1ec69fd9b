//! The source's side of snapshot transfers: retains the data that each receiver still needs.
//!
//! A transfer on a slow link can outlast several snapshots of its source. The receiver would
//! restart for ever if the source dropped the offered snapshot, or trimmed the slots after it. The
//! source therefore retains both for as long as the receiver sends requests.

use std::collections::BTreeMap;

use super::entry_stream::Encoder;
use super::{Offered, Stream, TransferMessage};
use crate::paxos::probe::is_probe;
use crate::paxos::{NodeId, Slot};

/// The peers that fetch a snapshot from this node, or the slots after it.
#[derive(Clone, Debug, Default)]
pub(in crate::node) struct Receivers {
    retained: BTreeMap<NodeId, Receiver>,
    /// Each receiver's position in the archive, with the tick of its last use. A position outlasts
    /// the retention of the log, because the transfer goes on.
    encoders: BTreeMap<NodeId, (Encoder, u64)>,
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
    pub(in crate::node) fn on_request(
        &mut self,
        from: NodeId,
        request: &TransferMessage,
        newest: &Offered,
        now: u64,
    ) -> Offered {
        let pinned = self.retained.get_mut(&from).and_then(|receiver| {
            receiver.received_at = now;
            receiver.snapshot.clone()
        });
        let is_offered = match (request, pinned) {
            (
                TransferMessage::WantSnapshot(slot, _)
                | TransferMessage::WantRange(slot, Stream::Snapshot, _),
                Some(it),
            ) if it.slot() == *slot => return it,
            (TransferMessage::WantRange(slot, stream @ Stream::Archive(_), _), pinned) => {
                match pinned.filter(|it| it.slot() == *slot && stream.is_held(*slot, it)) {
                    Some(pinned) => return pinned,
                    None => !stream.is_held(*slot, newest),
                }
            }
            (TransferMessage::WantArchive(from), _) => *from < newest.base().end,
            (
                TransferMessage::WantOffer
                | TransferMessage::WantSnapshot(..)
                | TransferMessage::WantRange(..),
                _,
            ) => true,
            _ => false,
        };
        if is_offered {
            let (snapshot, needs) = (Some(newest.clone()), newest.slot());
            self.retained.insert(from, Receiver { snapshot, needs, received_at: now });
            self.encoders.remove(&from);
        }
        newest.clone()
    }

    /// Returns a receiver's position in the archive.
    pub(in crate::node) fn encoder(&mut self, from: NodeId, now: u64) -> &mut Encoder {
        let (encoder, used_at) = self.encoders.entry(from).or_default();
        *used_at = now;
        encoder
    }

    /// Records that a peer has requested the log from `slot` on.
    pub(in crate::node) fn on_catch_up_ask(&mut self, from: NodeId, slot: Slot, now: u64) {
        if let Some(receiver) = self.retained.get_mut(&from) {
            receiver.received_at = now;
            if receiver.needs <= slot && !is_probe(slot) {
                (receiver.snapshot, receiver.needs) = (None, slot);
            }
        }
    }

    /// Drops the receivers without a request for `timeout` ticks. Returns whether there were any.
    /// A receiver sends nothing while it installs its snapshot, so that gets additional time.
    pub(in crate::node) fn expire(&mut self, now: u64, timeout: u64) -> bool {
        self.encoders.retain(|_, (_, used_at)| now < *used_at + timeout);
        let before = self.retained.len();
        self.retained.retain(|_, Receiver { snapshot, received_at, .. }| {
            let install = snapshot.as_ref().map_or(0, Offered::length) / INSTALL_BYTES_PER_TICK;
            now < *received_at + timeout + install
        });
        self.retained.len() < before
    }

    /// Drops each receiver whose first needed slot fails `can_keep`.
    pub(in crate::node) fn retain(&mut self, can_keep: impl Fn(Slot) -> bool) {
        self.retained.retain(|_, receiver| can_keep(receiver.needs));
    }

    /// Returns the first slot of the archive that any receiver may need.
    pub(in crate::node) fn first_archived(&self) -> Option<Slot> {
        self.retained.values().filter_map(|it| Some(it.snapshot.as_ref()?.base().end)).min()
    }

    /// Returns the first slot that any receiver needs.
    pub(in crate::node) fn first_needed(&self) -> Option<Slot> {
        self.retained.values().map(|receiver| receiver.needs).min()
    }
}
