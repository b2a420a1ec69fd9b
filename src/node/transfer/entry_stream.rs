//! The archive as a stream of bytes, so that a receiver can request several chunks ahead, and an
//! entry may be longer than a frame.
//!
//! Each entry is its slot and its length, as little-endian `u64`, and then its body. The offset of
//! an entry follows from the extent before it, so offsets are the same on all nodes.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::TransferFailed;
use crate::paxos::Slot;
use crate::rsm::{Archive, Extent};

const HEADER_BYTES: usize = 16;

/// The number of chunks that are read at once, because each read loads a whole segment.
const READ_AHEAD_CHUNKS: usize = 4;

/// Returns the length of the stream of an archive with this extent.
pub(super) fn length(extent: Extent) -> u64 {
    extent.entries.saturating_mul(HEADER_BYTES as u64).saturating_add(extent.bytes)
}

/// The source's position in the stream. It only saves reads: each request says where to begin.
#[derive(Clone, Debug, Default)]
pub(super) struct Encoder {
    /// The bytes of the stream from `offset` on, which end before the entry of slot `next`.
    buffer: BytesMut,
    offset: u64,
    next: Slot,
}

impl Encoder {
    /// Returns a range of the stream, or less if the archive ends before. The range lies behind the
    /// entries of the extent `held`.
    pub(super) fn read(&mut self, archive: &Archive, held: Extent, range: Range<u64>) -> Bytes {
        // The buffer cannot go back, and a position before `held` may lie among removed entries.
        if !(length(held)..=range.start).contains(&self.offset) {
            *self = Encoder { buffer: BytesMut::new(), offset: length(held), next: held.end };
        }
        let wanted = range.end.saturating_sub(range.start) as usize;
        loop {
            // Reads begin at an entry, and the range may begin several pages after that one.
            let skipped = range.start.saturating_sub(self.offset).min(self.buffer.len() as u64);
            self.buffer.advance(skipped as usize);
            self.offset += skipped;
            if self.buffer.len() >= wanted || !self.fill(archive, wanted * READ_AHEAD_CHUNKS) {
                break;
            }
        }
        let bytes = self.buffer.split_to(wanted.min(self.buffer.len())).freeze();
        self.offset += bytes.len() as u64;
        bytes
    }

    /// Adds a page of the archive to the buffer. Returns false at the end of the archive.
    fn fill(&mut self, archive: &Archive, bytes_max: usize) -> bool {
        let page = archive.stored_page(self.next, bytes_max);
        self.buffer.reserve(page.iter().map(|(_, body)| HEADER_BYTES + body.len()).sum());
        for (slot, body) in &page {
            self.buffer.put_u64_le(slot.0);
            self.buffer.put_u64_le(body.len() as u64);
            self.buffer.put_slice(body);
            self.next = slot.next();
        }
        !page.is_empty()
    }
}

/// The receiver's end of the stream.
#[derive(Clone, Debug, Default)]
pub(super) struct Decoder {
    /// The beginning of an entry whose rest has not arrived.
    partial: BytesMut,
}

impl Decoder {
    /// The offset of the first byte that has not arrived.
    pub(super) fn offset(&self, archive: &Archive) -> u64 {
        length(archive.extent()) + self.partial.len() as u64
    }

    /// Takes the next bytes of the stream, and appends all complete entries to the archive.
    ///
    /// # Errors
    ///
    /// Fails if an entry is out of order, or does not lie below the slot `end`.
    pub(super) fn append(
        &mut self,
        bytes: &[u8],
        archive: &mut Archive,
        end: Slot,
    ) -> Result<(), TransferFailed> {
        self.partial.extend_from_slice(bytes);
        while let Some(mut header) = self.partial.get(..HEADER_BYTES) {
            let slot = Slot(header.get_u64_le());
            let length = header.get_u64_le();
            // Such a header means that this archive's entries differ from the source's, so that the
            // offset has pointed into the middle of an entry.
            if !(archive.extent().end..end).contains(&slot) {
                return Err(TransferFailed);
            }
            if ((self.partial.len() - HEADER_BYTES) as u64) < length {
                break;
            }
            self.partial.advance(HEADER_BYTES);
            archive.append(slot, self.partial.split_to(length as usize).freeze());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the bytes of a range depend on the ranges that were read before it.
    #[test]
    fn range_reads_are_independent_of_earlier_reads() {
        let (mut archive, mut extents) = (Archive::default(), vec![Extent::default()]);
        for (slot, bytes) in [(1, 0), (2, 90), (7, 3), (8, 0), (20, 11)] {
            archive.append(Slot(slot), vec![slot as u8; bytes].into());
            extents.push(archive.extent());
        }
        let whole = Encoder::default().read(&archive, extents[0], 0..1000);
        assert_eq!(whole.len() as u64, length(archive.extent()));
        let (mut encoder, mut rng) = (Encoder::default(), fastrand::Rng::with_seed(0));
        for _ in 0..1000 {
            let held = extents[rng.usize(..5)];
            let start = rng.usize(length(held) as usize..whole.len());
            let end = start + rng.usize(1..30);
            let read = encoder.read(&archive, held, start as u64..end as u64);
            assert_eq!(read, whole[start..end.min(whole.len())]);
        }
        let (mut decoder, mut copy) = (Decoder::default(), Archive::default());
        whole.chunks(7).for_each(|it| decoder.append(it, &mut copy, Slot(21)).expect("in order"));
        assert_eq!(copy.extent(), archive.extent());
        assert_eq!(decoder.append(&whole, &mut copy, Slot(21)), Err(TransferFailed));
    }
}
