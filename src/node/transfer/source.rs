//! The source's side of a transfer: answers each request from a durable snapshot and the archive.

use std::ops::Range;

use bytes::Bytes;

use super::entry_stream::Encoder;
use super::{Load, Offer, RANGE_BYTES_MAX, Stream, TransferMessage};
use crate::node::snapshot_codec::Opened;
use crate::paxos::Slot;
use crate::rsm::{Archive, ArchiveError, Extent, Rolling, SnapshotBytes};

/// A snapshot that this node can send to others.
#[derive(Clone, Debug)]
pub(in crate::node) struct Offered {
    offer: Offer,
    bytes: SnapshotBytes,
    /// The entries of the archive that the snapshot does not need.
    base: Extent,
}

impl Offered {
    /// Reads through a snapshot to compute its hash.
    pub(in crate::node) fn new(
        Opened { head, bytes, .. }: Opened,
    ) -> Result<Offered, ArchiveError> {
        let mut hash = Rolling::default();
        bytes.pieces().try_for_each(|piece| piece.map(|piece| hash.mix(&piece)))?;
        Ok(Offered::with_hash(head.applied, (head.base(), head.archive), hash.value(), bytes))
    }

    pub(in crate::node) fn with_hash(
        slot: Slot,
        (base, archive): (Extent, Extent),
        hash: u64,
        bytes: SnapshotBytes,
    ) -> Offered {
        Offered { offer: Offer { slot, bytes: bytes.length(), hash, archive }, bytes, base }
    }

    pub(in crate::node) fn base(&self) -> Extent {
        self.base
    }

    pub(in crate::node) fn length(&self) -> u64 {
        self.offer.bytes
    }

    pub(in crate::node) fn slot(&self) -> Slot {
        self.offer.slot
    }

    /// Returns a range of the snapshot's bytes, or less if the snapshot ends before. A read error
    /// is left with the archive.
    fn read(&self, range: Range<u64>, archive: &Archive) -> Bytes {
        let length = range.end.saturating_sub(range.start) as usize;
        archive.or_fault(self.bytes.read(range.start, length)).unwrap_or_default()
    }
}

impl Stream {
    /// Whether a source with this snapshot holds the stream of the offer at `slot`.
    pub(super) fn is_held(self, slot: Slot, snapshot: &Offered) -> bool {
        match self {
            Stream::Snapshot => slot == snapshot.slot(),
            Stream::Archive(held) => slot <= snapshot.slot() && held.end >= snapshot.base.end,
        }
    }
}

/// Answers a request of another node from a snapshot and the archive. `encoder` is that node's
/// position in the archive.
pub(in crate::node) fn serve(
    asked: &TransferMessage,
    newest: &Offered,
    (archive, encoder): (&Archive, &mut Encoder),
    chunk_bytes: usize,
    load: Load,
) -> Option<TransferMessage> {
    match asked {
        TransferMessage::WantOffer => Some(TransferMessage::Offer(newest.offer)),
        TransferMessage::WantSnapshot(slot, from) if *slot == newest.offer.slot => {
            let from = (*from).min(newest.offer.bytes);
            Some(TransferMessage::SnapshotChunk(
                *slot,
                from,
                newest.read(from..from + chunk_bytes as u64, archive),
            ))
        }
        TransferMessage::WantRange(slot, stream, range) if stream.is_held(*slot, newest) => {
            let from = range.start;
            let range = from..range.end.min(from.saturating_add(RANGE_BYTES_MAX));
            let bytes = match stream {
                Stream::Snapshot => newest.read(range, archive),
                Stream::Archive(held) => encoder.read(archive, *held, range),
            };
            Some(TransferMessage::RangeChunk(*slot, *stream, from, bytes, load))
        }
        // Another snapshot has replaced the requested one.
        TransferMessage::WantSnapshot(..) | TransferMessage::WantRange(..) => {
            Some(TransferMessage::Offer(newest.offer))
        }
        TransferMessage::WantArchive(from) if *from < newest.base.end => {
            Some(TransferMessage::Offer(newest.offer))
        }
        TransferMessage::WantArchive(from) => {
            // Add one more entry to a page of large entries, since each chunk costs a round trip.
            let mut entries = archive.stored_page(*from, chunk_bytes);
            let is_large = |body: &Bytes| (chunk_bytes / 4..chunk_bytes).contains(&body.len());
            if let Some((last, _)) = entries.last().filter(|(_, body)| is_large(body)) {
                entries.extend(archive.stored_page(last.next(), 0));
            }
            Some(TransferMessage::ArchiveChunk(*from, entries))
        }
        TransferMessage::Offer(_)
        | TransferMessage::SnapshotChunk(..)
        | TransferMessage::ArchiveChunk(..)
        | TransferMessage::OfferAmong(..)
        | TransferMessage::RangeChunk(..) => None,
    }
}
