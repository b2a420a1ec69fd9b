//! Lists the segments of sled's file, and searches the bytes of one segment for frames.

use std::io;
use std::ops::Range;

use super::Source;
use super::format::{Frame, SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::storage::disk::blocks::{self, BLOCK_BYTES, Blocks};

/// A segment that may hold frames which sled needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Segment {
    pub(super) number: u64,
    pub(super) offset: u64,
    pub(super) has_header: bool,
}

/// The used segments of a file.
#[derive(Debug, Default)]
pub(super) struct Segments {
    /// The segments in the order of their numbers.
    pub(super) used: Vec<Segment>,
    /// The position up to which the headers say that the file was durable.
    pub(super) durable: u64,
    pub(super) has_unreadable_header: bool,
}

/// One segment in memory.
#[derive(Default)]
pub(super) struct Buffer {
    pub(super) blocks: Blocks,
    /// Whether any part of the file so far was unreadable.
    pub(super) has_failed: bool,
}

impl Segments {
    pub(super) fn list(source: &impl Source, buffer: &mut Buffer) -> io::Result<Segments> {
        let segment_bytes = source.segment_bytes() as u64;
        let mut segments = Segments::default();
        for offset in (0..source.bytes()?).step_by(source.segment_bytes()) {
            if let Some(header) = read_header(source, offset)? {
                let number = header.position / segment_bytes;
                segments.used.push(Segment { number, offset, has_header: true });
                segments.durable = segments.durable.max(header.durable);
                continue;
            }
            buffer.fill(source, offset)?;
            segments.has_unreadable_header |= buffer.blocks.is_unreadable(0..SEGMENT_HEADER_BYTES);
            // A reused segment may still hold older frames, but they come last.
            let first = buffer.find_frame(SEGMENT_HEADER_BYTES..usize::MAX);
            let number = first.map(|(_, frame)| frame.segment);
            let number = number.filter(|number| *number < u64::MAX / segment_bytes);
            let segment = number.map(|number| Segment { number, offset, has_header: false });
            segments.used.extend(segment);
        }
        segments.used.sort_unstable();
        Ok(segments)
    }

    /// Whether sled may have begun a segment with this number, although the list has none.
    pub(super) fn may_lack(&self, number: u64) -> bool {
        let (with_header, without): (Vec<&Segment>, Vec<_>) =
            self.used.iter().partition(|segment| segment.has_header);
        let next = with_header.last().map_or(0, |newest| newest.number + 1);
        number <= next + without.len() as u64 && self.used.iter().all(|it| it.number != number)
    }

    /// Replaces the segment at the same offset.
    pub(super) fn correct(&mut self, segment: Segment) {
        self.used.retain(|listed| listed.offset != segment.offset);
        self.used.push(segment);
        self.used.sort_unstable();
    }
}

/// Returns the header at `offset`; `None` if it is invalid, incomplete or unreadable.
fn read_header(source: &impl Source, offset: u64) -> io::Result<Option<SegmentHeader>> {
    let mut header = [0; SEGMENT_HEADER_BYTES];
    if offset + SEGMENT_HEADER_BYTES as u64 > source.bytes()? {
        return Ok(None);
    }
    match blocks::read_exact(source, &mut header, offset) {
        Err(error) if blocks::is_unreadable(&error) => Ok(None),
        read => read.map(|()| SegmentHeader::parse(&header)),
    }
}

impl Buffer {
    /// Reads the segment at `offset`, which the end of the file may cut short.
    pub(super) fn fill(&mut self, source: &impl Source, offset: u64) -> io::Result<()> {
        let end = source.bytes()?.clamp(offset, offset + source.segment_bytes() as u64);
        self.blocks.fill(source, offset..end)?;
        self.has_failed |= !self.blocks.unreadable.is_empty();
        Ok(())
    }

    /// Finds the first intact frame of any segment that begins at one of these offsets.
    pub(super) fn find_frame(&self, offsets: Range<usize>) -> Option<(usize, Frame<'_>)> {
        let bytes = &self.blocks.bytes;
        let searched = bytes.get(offsets.start..offsets.end.min(bytes.len()))?;
        let starts = (offsets.start..).step_by(BLOCK_BYTES);
        for (block, start) in searched.chunks(BLOCK_BYTES).zip(starts) {
            // Most of a new segment is zeros. The kind, which is the fifth byte, is never zero.
            if *block == [0; BLOCK_BYTES][..block.len()] {
                continue;
            }
            for at in start.saturating_sub(4).max(offsets.start)..start + block.len() {
                if let Some(frame) = Frame::parse(&bytes[at..])
                    && frame.is_plausible(bytes.len() - at)
                    && frame.is_intact()
                {
                    return Some((at, frame));
                }
            }
        }
        None
    }
}
