//! Finds the intact frames in sled's file, and divides them into stretches at each break.
//!
//! After damage, the scan searches for the next frame byte by byte, and so may find an imitation
//! inside a user's message. A frame is *authentic* only if one of these facts shows that sled wrote
//! it at that position:
//!
//! - It begins a segment, or follows an authentic frame whose length is confirmed.
//! - The index lists it.
//! - It ends an unbroken chain of frames that is longer than any value. An imitation of that length
//!   would have to enclose the header of another value, whose checksum no client can predict.

use std::io;
use std::ops::Range;

use super::Source;
use super::format::{
    Content, FRAME_HEADER_BYTES_MAX, Frame, Index, SEGMENT_HEADER_BYTES, SegmentHeader,
};
use super::pages::Pages;
use crate::storage::disk::verdict::Verdict;
use crate::storage::wal::device::BLOCK_BYTES;
use crate::storage::wal::group::VALUE_BYTES_MAX;

/// How often a block is read before it counts as unreadable.
const READ_ATTEMPTS: usize = 3;

/// The length of the frame that ends a flush, with the longest header.
const PADDING_FRAME_BYTES_MAX: u64 = (BLOCK_BYTES + 2 * FRAME_HEADER_BYTES_MAX) as u64;

/// The number of random bytes with which a padding begins. The rest is zeros.
const PADDING_TAG_BYTES: usize = 8;

/// Consecutive intact frames, between which sled has written nothing else.
#[derive(Debug, Default)]
pub(super) struct Stretch {
    pub(super) pages: Pages,
    /// Whether the frames might be imitations.
    pub(super) is_doubtful: bool,
    /// The number of flushes that end in this stretch.
    pub(super) flushes: usize,
    /// Whether a key has changed after the last of these flushes.
    pub(super) has_open_flush: bool,
    /// The break that follows; `None` if no frame that sled still needs is missing there.
    pub(super) hole: Option<Hole>,
}

/// A place without a valid frame: damage, a torn write, or the end of the file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hole {
    pub(super) position: u64,
    /// Whether something other than the later flushes shows that no power cut has left this hole.
    pub(super) is_damage: bool,
    pub(super) is_unreadable: bool,
}

/// The result of a scan.
#[derive(Debug)]
pub(super) struct Scan {
    /// The stretches in the order of their writing. The last one has a hole.
    pub(super) stretches: Vec<Stretch>,
    pub(super) has_unreadable_block: bool,
}

/// A segment that may hold frames which sled needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Segment {
    number: u64,
    offset: u64,
    has_header: bool,
}

struct Scanner<'a> {
    index: &'a Index,
    segment_bytes: u64,
    /// The number of the oldest segment that a power cut can have torn.
    oldest_tearable: u64,
    stretches: Vec<Stretch>,
    /// The stretch that the next frame continues; `None` after a break.
    open: Option<Stretch>,
    last_padding: [u8; PADDING_TAG_BYTES],
}

/// Reads the whole file once, one segment at a time.
pub(super) fn scan(source: &impl Source, index: &Index) -> io::Result<Scan> {
    let segment_bytes = source.segment_bytes() as u64;
    let mut buffer = Buffer::default();
    let (mut segments, durable) = list_segments(source, &mut buffer)?;
    // At its start, sled overwrites such segments with zeros, and a crash may interrupt that.
    segments.retain(|segment| {
        let positions = segment.number * segment_bytes..(segment.number + 1) * segment_bytes;
        positions.end > index.end || index.frames.range(positions).next().is_some()
    });
    let mut scanner = Scanner {
        index,
        segment_bytes,
        oldest_tearable: durable / segment_bytes,
        stretches: Vec::new(),
        open: Some(Stretch::default()),
        last_padding: [0; PADDING_TAG_BYTES],
    };
    // sled reuses no segment from this one on.
    let oldest_required = durable.max(index.end) / segment_bytes;
    let mut expected = 0;
    for segment in segments {
        if segment.number > oldest_required.max(expected) {
            scanner.add_hole(oldest_required.max(expected) * segment_bytes, false);
        } else if segment.number < expected {
            // A misdirected write has copied a header, so the true segment cannot be read.
            scanner.add_hole(segment.number * segment_bytes, true);
        } else if segment.number > expected {
            scanner.close();
        }
        buffer.fill(source, segment.offset)?;
        scanner.read_segment(segment, &buffer);
        expected = segment.number + 1;
    }
    if scanner.open.is_some() {
        scanner.add_hole(expected * segment_bytes, false);
    }
    Ok(Scan { stretches: scanner.stretches, has_unreadable_block: buffer.has_failed })
}

/// Lists the used segments in the order of their numbers. Also returns the position up to which
/// their headers say that the file was durable.
fn list_segments(source: &impl Source, buffer: &mut Buffer) -> io::Result<(Vec<Segment>, u64)> {
    let segment_bytes = source.segment_bytes();
    let mut segments = Vec::new();
    let mut durable = 0;
    let file_bytes = source.bytes()?;
    for offset in (0..file_bytes).step_by(segment_bytes) {
        // An unreadable header is left to `fill`, which finds and records the block.
        let mut header = [0; SEGMENT_HEADER_BYTES];
        let is_complete = offset + SEGMENT_HEADER_BYTES as u64 <= file_bytes;
        if is_complete
            && try_read(source, &mut header, offset, READ_ATTEMPTS)?
            && let Some(header) = SegmentHeader::parse(&header)
        {
            let number = header.position / segment_bytes as u64;
            segments.push(Segment { number, offset, has_header: true });
            durable = durable.max(header.durable);
            continue;
        }
        buffer.fill(source, offset)?;
        // A reused segment may still hold older frames, but they come last.
        let first = buffer.find_frame(SEGMENT_HEADER_BYTES);
        let number = first.map(|(_, frame)| frame.segment);
        let number = number.filter(|number| *number < u64::MAX / segment_bytes as u64);
        segments.extend(number.map(|number| Segment { number, offset, has_header: false }));
    }
    segments.sort_unstable();
    Ok((segments, durable))
}

impl Scanner<'_> {
    fn read_segment(&mut self, segment: Segment, buffer: &Buffer) {
        let start = segment.number * self.segment_bytes;
        if !segment.has_header {
            self.add_hole(start, buffer.is_unreadable(0..SEGMENT_HEADER_BYTES));
        }
        let mut at = SEGMENT_HEADER_BYTES;
        // Where the current chain of frames began, unless it is known to be authentic.
        let mut doubtful_from = None;
        loop {
            let frame = buffer.bytes.get(at..).and_then(Frame::parse);
            let frame = frame.filter(|frame| frame.segment == segment.number);
            let end = at + frame.as_ref().map_or(0, |frame| frame.bytes().len());
            // The zeros that stand for an unreadable block may match the checksum.
            let is_unreadable = buffer.is_unreadable(at..end.max(at + FRAME_HEADER_BYTES_MAX));
            if let Some(frame) = &frame
                && !is_unreadable
                && frame.is_intact()
                && let Some(content) = frame.content()
            {
                let is_listed = || self.index.frames.contains(&(start + at as u64));
                doubtful_from.take_if(|from| end - *from > VALUE_BYTES_MAX || is_listed());
                let is_cap = matches!(content, Content::Cap);
                self.add_frame(frame, content, segment.offset + at as u64, doubtful_from.is_some());
                if is_cap && doubtful_from.is_none() {
                    return;
                }
                at = end;
                continue;
            }
            if at + FRAME_HEADER_BYTES_MAX >= self.segment_bytes as usize {
                return;
            }
            self.add_hole(start + at as u64, is_unreadable);
            if doubtful_from.is_none() && frame.is_some_and(|frame| frame.has_confirmed_length()) {
                at = end;
                continue;
            }
            let Some(next) = self.search(segment.number, buffer, at) else { return };
            at = next;
            doubtful_from = Some(next);
        }
    }

    /// Returns the offset of the next intact frame of this segment, after the hole at `hole`.
    fn search(&mut self, number: u64, buffer: &Buffer, hole: usize) -> Option<usize> {
        let mut from = hole;
        loop {
            let (at, frame) = buffer.find_frame(from)?;
            if frame.segment == number {
                if at > hole {
                    return Some(at);
                }
                from = at + 1;
                continue;
            }
            // This frame is left from an earlier use of the segment. sled has partly overwritten
            // the one before it, so the doubtful frames may be users' messages in an intact file.
            while self.stretches.pop_if(|stretch| stretch.is_doubtful).is_some() {}
            from = at + frame.bytes().len();
        }
    }

    fn add_frame(&mut self, frame: &Frame<'_>, content: Content, offset: u64, is_doubtful: bool) {
        if self.open.as_ref().is_some_and(|stretch| stretch.is_doubtful != is_doubtful) {
            self.close();
        }
        let stretch =
            self.open.get_or_insert_with(|| Stretch { is_doubtful, ..Stretch::default() });
        let tag = |value: &Range<usize>| padding_tag(&frame.bytes()[value.clone()]);
        let padding = match &content {
            Content::Set(_, value) => tag(value),
            Content::Leaf(_, values) => values.last().and_then(|(_, value)| tag(value)),
            Content::OtherPage
            | Content::Remove(_)
            | Content::Merge
            | Content::Cap
            | Content::Nothing => None,
        };
        match padding {
            // With the same tag, sled has only moved the padding's page.
            Some(tag) if tag == self.last_padding => (),
            Some(tag) => {
                self.last_padding = tag;
                stretch.flushes += 1;
                stretch.has_open_flush = false;
            }
            None => {
                stretch.has_open_flush |= matches!(content, Content::Set(..) | Content::Remove(_));
            }
        }
        stretch.pages.apply(frame.page, content, offset);
    }

    fn close(&mut self) {
        self.stretches.extend(self.open.take());
    }

    fn add_hole(&mut self, position: u64, is_unreadable: bool) {
        // The first write after a start can tear the last padding that the index covers.
        let is_indexed = position + PADDING_FRAME_BYTES_MAX < self.index.end;
        let was_durable = position / self.segment_bytes < self.oldest_tearable;
        let is_damage = is_unreadable || is_indexed || was_durable;
        let hole = Hole { position, is_damage, is_unreadable };
        let stretch = self.open.take().unwrap_or_default();
        self.stretches.push(Stretch { hole: Some(hole), ..stretch });
    }
}

/// Returns the random bytes of a padding; `None` for any other value.
fn padding_tag(value: &[u8]) -> Option<[u8; PADDING_TAG_BYTES]> {
    let (tag, rest) = value.split_first_chunk()?;
    (value.len() == BLOCK_BYTES && is_zero(rest)).then_some(*tag)
}

/// Whether these bytes, of at most one block, are all zeros.
fn is_zero(bytes: &[u8]) -> bool {
    *bytes == [0; BLOCK_BYTES][..bytes.len()]
}

/// One segment in memory, with zeros in place of unreadable blocks.
#[derive(Default)]
struct Buffer {
    bytes: Vec<u8>,
    /// The offsets of the unreadable blocks in `bytes`.
    unreadable: Vec<usize>,
    /// Whether any part of the file so far was unreadable.
    has_failed: bool,
}

impl Buffer {
    /// Reads the segment at `offset`, which the end of the file may cut short.
    fn fill(&mut self, source: &impl Source, offset: u64) -> io::Result<()> {
        let left = source.bytes()?.saturating_sub(offset);
        self.bytes.resize(left.min(source.segment_bytes() as u64) as usize, 0);
        self.unreadable.clear();
        if try_read(source, &mut self.bytes, offset, 1)? {
            return Ok(());
        }
        for (block, at) in self.bytes.chunks_mut(BLOCK_BYTES).zip((0..).step_by(BLOCK_BYTES)) {
            if !try_read(source, block, offset + at as u64, READ_ATTEMPTS)? {
                block.fill(0);
                self.unreadable.push(at);
                self.has_failed = true;
            }
        }
        Ok(())
    }

    fn is_unreadable(&self, bytes: Range<usize>) -> bool {
        self.unreadable.iter().any(|block| *block < bytes.end && block + BLOCK_BYTES > bytes.start)
    }

    /// Finds the first intact frame of any segment, at or after the offset `from`.
    fn find_frame(&self, from: usize) -> Option<(usize, Frame<'_>)> {
        for (block, start) in
            self.bytes.get(from..)?.chunks(BLOCK_BYTES).zip((from..).step_by(BLOCK_BYTES))
        {
            // Most of a new segment is zeros. The kind, which is the fifth byte, is never zero.
            if is_zero(block) {
                continue;
            }
            for at in start.saturating_sub(4).max(from)..start + block.len() {
                if let Some(frame) = Frame::parse(&self.bytes[at..]).filter(Frame::is_intact) {
                    return Some((at, frame));
                }
            }
        }
        None
    }
}

/// Returns `false` if the disk fails each attempt to read these bytes.
fn try_read(source: &impl Source, bytes: &mut [u8], at: u64, attempts: usize) -> io::Result<bool> {
    for _ in 0..attempts {
        match source.read(bytes, at) {
            Ok(()) => return Ok(true),
            Err(error) if Verdict::of(&error) == Verdict::Failed => (),
            // A lack of memory or of permissions says nothing about the file's content.
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}
