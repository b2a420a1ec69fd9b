//! The messages of a transfer. They are part of the wire protocol, so new variants go at the end.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Load;
use crate::paxos::{Members, Slot};
use crate::rsm::Extent;

/// A message of a transfer between two nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TransferMessage {
    /// Requests an offer of the newest snapshot.
    WantOffer,
    /// Offers the newest snapshot of this node.
    Offer(Offer),
    /// Not sent any more. The variant keeps the numbers of the following ones.
    WantSnapshot(Slot, u64),
    /// Not sent any more, like `WantSnapshot`.
    SnapshotChunk(Slot, u64, Bytes),
    /// A probe, which detects lost requests and keeps the offer alive. The slot identifies it.
    WantArchive(Slot),
    /// The answer to a probe: its slot, and no entries.
    ArchiveChunk(Slot, Vec<(Slot, Bytes)>),
    /// Offers a snapshot taken after a reconfiguration, with its configuration and the first slot
    /// in which that applies. The receiver needs these members to count quorums correctly.
    OfferAmong(Offer, Slot, Members),
    /// Requests a range of a stream that belongs to the offer of this slot.
    WantRange(Slot, Stream, Range<u64>),
    /// The answer to `WantRange`: its slot and stream, the offset, the bytes, and the source's
    /// load.
    RangeChunk(Slot, Stream, u64, Bytes, Load),
}

/// One of the two byte streams of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stream {
    /// The encoded snapshot.
    Snapshot,
    /// The entries of the archive. The extent is what the receiver held at its request, from where
    /// the source can find the range.
    Archive(Extent),
}

/// The description of a snapshot that a node offers to others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Offer {
    /// The first slot that the snapshot does not include.
    pub(super) slot: Slot,
    /// The length of the snapshot, in bytes.
    pub(super) bytes: u64,
    /// The hash of the snapshot's bytes.
    pub(super) hash: u64,
    /// The extent of the archive that belongs to the snapshot.
    pub(super) archive: Extent,
}

impl TransferMessage {
    /// Attaches the configuration, if any, to an offer. Other messages are unchanged.
    pub(in crate::node) fn among(self, members: Option<(Slot, &Members)>) -> TransferMessage {
        match (self, members) {
            (TransferMessage::Offer(offer), Some((since, members))) => {
                TransferMessage::OfferAmong(offer, since, members.clone())
            }
            (message, _) => message,
        }
    }

    /// Returns the slot of the snapshot that a plain offer describes.
    pub(in crate::node) fn offered_slot(&self) -> Option<Slot> {
        if let TransferMessage::Offer(offer) = self { Some(offer.slot) } else { None }
    }

    /// Returns the slot of the snapshot whose bytes this message requests.
    pub(in crate::node) fn snapshot_to_read(&self) -> Option<Slot> {
        match self {
            TransferMessage::WantSnapshot(slot, _)
            | TransferMessage::WantRange(slot, Stream::Snapshot, _) => Some(*slot),
            _ => None,
        }
    }

    /// Splits an offer into a plain offer and its configuration, if any.
    pub(in crate::node) fn without_members(self) -> (TransferMessage, Option<(Slot, Members)>) {
        match self {
            TransferMessage::OfferAmong(offer, since, members) => {
                (TransferMessage::Offer(offer), Some((since, members)))
            }
            message => (message, None),
        }
    }
}

impl Stream {
    pub(crate) fn is_snapshot(self) -> bool {
        self == Stream::Snapshot
    }
}
