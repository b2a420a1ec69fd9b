//! Reads single entries, through an index in memory of the blocks of each segment.
//!
//! A segment file has no index, so a page costs a read of the whole file, however short it is. Here
//! only the first read of a segment does. Later ones read one *block*: a few whole entries.
//!
//! The index is built without checksums, so it is only a hint. An entry counts if its own checksum
//! and slot are right. In any other case, the caller reads a page, which reports the damage.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::Segments;
use crate::paxos::Slot;
use crate::storage::archive::file::SEGMENT;
use crate::storage::archive::segment;

/// The maximum size of a block of several entries.
const BLOCK_BYTES: usize = 16 << 10;

/// The maximum number of indexed segments. Each takes at most 3 KiB of memory.
const SEGMENTS_MAX: usize = 4096;

/// The blocks of some segments, by the first slot of the segment.
#[derive(Debug, Default)]
pub(super) struct BlockIndex(BTreeMap<Slot, Box<[Block]>>);

#[derive(Debug)]
struct Block {
    /// The slot of its last entry.
    last: Slot,
    /// Its place in the file.
    bytes: Range<usize>,
}

impl BlockIndex {
    /// Forgets all segments. Call this when entries may move or go.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Indexes a segment, given the slot and the place of each entry.
    fn insert(&mut self, start: Slot, entries: impl Iterator<Item = (Slot, Range<usize>)>) {
        let mut blocks: Vec<Block> = Vec::new();
        for (slot, bytes) in entries {
            match blocks.last_mut() {
                Some(block) if bytes.end - block.bytes.start <= BLOCK_BYTES => {
                    block.last = slot;
                    block.bytes.end = bytes.end;
                }
                Some(_) | None => blocks.push(Block { last: slot, bytes }),
            }
        }
        // The oldest segment is the least likely to be read again, and retention removes it first.
        if self.0.len() == SEGMENTS_MAX && !self.0.contains_key(&start) {
            self.0.pop_first();
        }
        self.0.insert(start, blocks.into());
    }

    /// Returns the place of the block that would hold a slot, if the index reaches that far.
    fn find(&self, start: Slot, slot: Slot) -> Option<Range<usize>> {
        let blocks = self.0.get(&start)?;
        let block = blocks.get(blocks.partition_point(|block| block.last < slot))?;
        Some(block.bytes.clone())
    }
}

impl Segments {
    /// Implements [`ArchiveStore::indexed_entry`](crate::rsm::ArchiveStore::indexed_entry).
    pub(in crate::storage::archive) fn indexed_entry(&mut self, slot: Slot) -> Option<Bytes> {
        // No index reaches this far, so the last segment would be read in vain.
        if slot >= self.extent.end {
            return None;
        }
        let index = self.count_up_to(slot).checked_sub(1)?;
        let start = self.starts[index];
        // The segment is not indexed, or has grown since.
        if self.blocks.find(start, slot).is_none() {
            let segment = self.segment(index).ok()?;
            self.blocks.insert(start, segment.places());
        }
        let place = self.blocks.find(start, slot)?;
        let block = self.files.read_range(&SEGMENT.path(&self.folder, start), place).ok()?;
        segment::find(&block, self.fingerprint, slot).map(Bytes::copy_from_slice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the index grows with the history.
    #[test]
    fn full_index_evicts_the_oldest_segment() {
        let mut index = BlockIndex::default();
        for start in (0..=SEGMENTS_MAX as u64).map(Slot) {
            index.insert(start, std::iter::once((start, 0..1)));
        }
        assert_eq!(index.0.len(), SEGMENTS_MAX);
        assert_eq!(index.find(Slot(0), Slot(0)), None);
    }
}
