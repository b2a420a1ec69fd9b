//! Finds the intact frames in sled's file, and divides them into stretches at each break.
//!
//! A hole that two flushes follow is damage, and any other may be a torn end, which sled erases. So
//! the scan must miss no flush, or acknowledged commits are lost. It must not invent one either, or
//! an intact store is refused.
//!
//! # Authentic frames
//!
//! After a hole, the scan searches for the next frame byte by byte, and so may find an imitation
//! inside a user's message. A frame is *authentic* only if one of these facts shows that sled wrote
//! it at that position, and is otherwise *doubtful*:
//!
//! - It begins a segment, or follows an authentic frame whose length is confirmed.
//! - The index lists it.
//! - It ends an unbroken chain of frames that is longer than any value. An imitation of that length
//!   would have to enclose the header of another value, whose checksum no client can predict.
//! - It is a padding whose tag is a little above that of the newest authentic one.
//!
//! No proof extends backward: an imitation at the end of a value also leads to an authentic frame.
//!
//! # Counted tags
//!
//! The first tag of a file is random, and each flush adds one. No client ever sees a tag. Each
//! flush takes more than a block, so the tag rises by at most one per block, plus one. Every real
//! padding is within that window, and a guess is not. The first intact padding after a hole thus
//! ends the doubt, and its tag also reveals the flushes that the hole has swallowed.
//!
//! A tag proves that sled wrote a frame, but not that the frame is current. So the frame must also
//! have its segment's number, and `salvage` checks its values like any others.
//!
//! - **A restart** continues from the tag that sled has recovered. After a torn flush, or in a
//!   restored copy, the same tags are issued again. But sled zeroes everything beyond its end
//!   before the first flush is synced. If a crash interrupts that, the remains are of the one torn
//!   flush, and a tag counts only once.
//! - **A moved page.** sled writes each tenth padding as a whole leaf, and copies that leaf when it
//!   cleans a segment. Either proves as much as any padding. A copy has a known tag, and is no
//!   flush. Nor is the last padding of release 0.10.0 or earlier, which stays in a leaf of the log.
//!   If a tear has destroyed the original's tag, the copy counts, which errs toward damage.
//! - **An upgrade** continues from the last random tag of the earlier release. That tag is as
//!   secret as the id of a run in the tail.
//! - **A downgrade** writes random tags again, which prove nothing. A doubtful padding outside the
//!   window is therefore dismissed as an imitation only if counted tags have appeared since the
//!   last start, which is where the index ends.
//! - **A rewritten file** is a new file, with a new first tag. Its index covers all copied values
//!   before the node writes anything, and a hole below the end of the index is always damage.
//! - **Before the first padding** that the scan meets, there is no window.
//!
//! Where tags cannot decide, a doubtful padding counts as a flush, unless a stale frame follows it
//! before an authentic one does. Such a padding may be part of an obsolete message in an intact
//! file. Damage within one value's length of the end of a reused segment then passes for a torn
//! end, and only the high-water mark reveals it.
//!
//! # Stale frames
//!
//! sled does not erase a segment that it reuses. The *stale* frames of the earlier use have a lower
//! number. An authentic frame with a higher number shows that the write of the new header was lost.
//! The file is then scanned again, with a hole in place of that header. Without such a frame, the
//! overwritten part is damage in the earlier use. With counted tags, it hides at most one flush.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use super::Source;
use super::format::{Content, FRAME_HEADER_BYTES_MAX, Frame, Index, SEGMENT_HEADER_BYTES};
use super::padding::{Padding, Paddings};
use super::pages::Pages;
use super::segments::{Buffer, Segment, Segments};
use crate::storage::wal::device::BLOCK_BYTES;
use crate::storage::wal::group::VALUE_BYTES_MAX;

/// The length of the frame that ends a flush, with the longest header.
const PADDING_FRAME_BYTES_MAX: u64 = (BLOCK_BYTES + 2 * FRAME_HEADER_BYTES_MAX) as u64;

/// Consecutive intact frames, between which sled has written nothing else.
#[derive(Debug, Default)]
pub(super) struct Stretch {
    pub(super) pages: Pages,
    /// Whether the frames might be imitations.
    pub(super) is_doubtful: bool,
    /// The number of flushes that end in this stretch, or that its tags reveal.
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

struct Scanner<'a> {
    index: &'a Index,
    segment_bytes: u64,
    /// The number of the oldest segment that a power cut can have torn.
    oldest_tearable: u64,
    stretches: Vec<Stretch>,
    /// The stretch that the next frame continues; `None` after a break.
    open: Option<Stretch>,
    paddings: Paddings,
    has_authentic_frame: bool,
    /// The segments as they would be if the frames with an unexpected number were the current ones.
    alternatives: BTreeSet<Segment>,
}

/// Reads the whole file, one segment at a time.
pub(super) fn scan(source: &impl Source, index: &Index) -> io::Result<Scan> {
    let segment_bytes = source.segment_bytes() as u64;
    let mut buffer = Buffer::default();
    let mut segments = Segments::list(source, &mut buffer)?;
    // At its start, sled overwrites such segments with zeros, and a crash may interrupt that.
    segments.used.retain(|segment| {
        let positions = segment.number * segment_bytes..(segment.number + 1) * segment_bytes;
        positions.end > index.end || index.frames.range(positions).next().is_some()
    });
    let mut corrected_offsets = BTreeSet::new();
    loop {
        let mut scanner = Scanner::new(index, segment_bytes, segments.durable / segment_bytes);
        scanner.read_file(source, &segments, &mut buffer)?;
        // A segment is corrected only once, so the loop ends.
        scanner.alternatives.retain(|segment| {
            segments.may_lack(segment.number) && !corrected_offsets.contains(&segment.offset)
        });
        let Some(segment) = scanner.find_authentic_alternative(source, &mut buffer)? else {
            let stretches = scanner.stretches;
            return Ok(Scan { stretches, has_unreadable_block: buffer.has_failed });
        };
        corrected_offsets.insert(segment.offset);
        segments.correct(segment);
    }
}

impl<'a> Scanner<'a> {
    fn new(index: &'a Index, segment_bytes: u64, oldest_tearable: u64) -> Scanner<'a> {
        Scanner {
            index,
            segment_bytes,
            oldest_tearable,
            stretches: Vec::new(),
            open: Some(Stretch::default()),
            paddings: Paddings::default(),
            has_authentic_frame: false,
            alternatives: BTreeSet::new(),
        }
    }

    fn read_file(
        &mut self,
        source: &impl Source,
        segments: &Segments,
        buffer: &mut Buffer,
    ) -> io::Result<()> {
        // sled reuses no segment from this one on.
        let oldest_required = self.oldest_tearable.max(self.index.end / self.segment_bytes);
        let mut expected = 0;
        for segment in &segments.used {
            if segment.number > oldest_required.max(expected) {
                self.add_hole(oldest_required.max(expected) * self.segment_bytes, false);
            } else if segment.number < expected {
                // A misdirected write has copied a header, so the true segment cannot be read.
                self.add_hole(segment.number * self.segment_bytes, true);
            } else if segment.number > expected {
                self.close();
            }
            buffer.fill(source, segment.offset)?;
            self.read_segment(*segment, buffer);
            expected = segment.number + 1;
        }
        if self.open.is_some() {
            // The next segment may have begun, with all its frames in its unreadable first block.
            self.add_hole(expected * self.segment_bytes, segments.has_unreadable_header);
        }
        Ok(())
    }

    /// Returns the newest of the alternatives that has an authentic frame.
    fn find_authentic_alternative(
        &self,
        source: &impl Source,
        buffer: &mut Buffer,
    ) -> io::Result<Option<Segment>> {
        for segment in self.alternatives.iter().rev() {
            let mut trial = Scanner::new(self.index, self.segment_bytes, self.oldest_tearable);
            trial.paddings = self.paddings.clone();
            buffer.fill(source, segment.offset)?;
            trial.read_segment(*segment, buffer);
            if trial.has_authentic_frame {
                return Ok(Some(*segment));
            }
        }
        Ok(None)
    }

    fn read_segment(&mut self, segment: Segment, buffer: &Buffer) {
        let blocks = &buffer.blocks;
        let start = segment.number * self.segment_bytes;
        if !segment.has_header {
            self.add_hole(start, blocks.is_unreadable(0..SEGMENT_HEADER_BYTES));
        }
        let mut at = SEGMENT_HEADER_BYTES;
        // Where the current chain of frames began, unless it is known to be authentic.
        let mut doubtful_from = None;
        loop {
            let position = start + at as u64;
            let frame = blocks.bytes.get(at..).and_then(Frame::parse);
            let frame = frame.filter(|frame| frame.segment == segment.number);
            let end = at + frame.as_ref().map_or(0, |frame| frame.bytes().len());
            // The zeros that stand for an unreadable block may match the checksum.
            let is_unreadable = blocks.is_unreadable(at..end.max(at + FRAME_HEADER_BYTES_MAX));
            if let Some(frame) = &frame
                && !is_unreadable
                && frame.is_intact()
                && let Some(content) = frame.content()
            {
                let padding = Padding::of(frame, &content, position);
                doubtful_from.take_if(|from| {
                    end - *from > VALUE_BYTES_MAX
                        || self.index.frames.contains(&position)
                        || padding.is_some_and(|padding| self.paddings.prove(padding))
                });
                let is_cap = matches!(content, Content::Cap);
                let stretch = self.count_frame(&content, padding, doubtful_from.is_some());
                stretch.pages.apply(frame.page, content, segment.offset + at as u64);
                if is_cap && doubtful_from.is_none() {
                    return;
                }
                at = end;
                continue;
            }
            if at + FRAME_HEADER_BYTES_MAX >= self.segment_bytes as usize {
                return;
            }
            self.add_broken_frame(position..start + end as u64, is_unreadable);
            if doubtful_from.is_none()
                && let Some(frame) = frame.filter(Frame::has_confirmed_length)
            {
                self.paddings.add_torn(&frame);
                // The segment's next use may have overwritten just this frame.
                self.find_alternatives(segment, buffer, at..end);
                at = end;
                continue;
            }
            let Some(next) = self.search(segment, buffer, at) else { return };
            at = next;
            doubtful_from = Some(next);
        }
    }

    /// Returns the offset of the next intact frame of this segment, after the hole at `hole`.
    fn search(&mut self, segment: Segment, buffer: &Buffer, hole: usize) -> Option<usize> {
        let mut from = hole;
        loop {
            let (at, frame) = buffer.find_frame(from..usize::MAX)?;
            if frame.segment == segment.number {
                if at > hole {
                    return Some(at);
                }
                from = at + 1;
                continue;
            }
            self.add_alternative(segment, frame.segment);
            // This frame is left from an earlier use of the segment. sled has partly overwritten
            // the one before it, so the doubtful frames may be users' messages in an intact file.
            while self.stretches.pop_if(|stretch| stretch.is_doubtful).is_some() {}
            from = at + frame.bytes().len();
        }
    }

    fn find_alternatives(&mut self, segment: Segment, buffer: &Buffer, mut offsets: Range<usize>) {
        while let Some((at, frame)) = buffer.find_frame(offsets.clone()) {
            self.add_alternative(segment, frame.segment);
            offsets.start = at + frame.bytes().len();
        }
    }

    /// Records that a frame in `segment` has this number, unless that makes the frame stale.
    fn add_alternative(&mut self, segment: Segment, number: u64) {
        // Without a header, the segment may have too high a number, from an imitation.
        if number > segment.number || number >= self.oldest_tearable {
            self.alternatives.insert(Segment { number, has_header: false, ..segment });
        }
    }

    /// Counts the flushes that a frame shows, and returns the stretch to which the frame belongs.
    fn count_frame(
        &mut self,
        content: &Content,
        padding: Option<Padding>,
        is_doubtful: bool,
    ) -> &mut Stretch {
        self.has_authentic_frame |= !is_doubtful;
        if self.open.as_ref().is_some_and(|stretch| stretch.is_doubtful != is_doubtful) {
            self.close();
        }
        let stretch =
            self.open.get_or_insert_with(|| Stretch { is_doubtful, ..Stretch::default() });
        if let Some(padding) = padding {
            let flushes = self.paddings.add(padding, is_doubtful, self.index.end);
            stretch.flushes += flushes;
            stretch.has_open_flush &= flushes == 0;
        } else {
            stretch.has_open_flush |= matches!(content, Content::Set(..) | Content::Remove(_));
        }
        stretch
    }

    fn close(&mut self) {
        self.stretches.extend(self.open.take());
    }

    fn add_hole(&mut self, position: u64, is_unreadable: bool) {
        self.add_broken_frame(position..position, is_unreadable);
    }

    /// Adds the hole of a frame with these positions, which are empty if its header is lost.
    fn add_broken_frame(&mut self, frame: Range<u64>, is_unreadable: bool) {
        let position = frame.start;
        // The first write after a start can tear the last block that the index covers. That block
        // normally holds a padding. After a torn flush, it holds the end of a frame of any length.
        // No padding follows that frame, so its flush was never acknowledged before that start.
        let last_block = self.index.end.saturating_sub(BLOCK_BYTES as u64 - 1)..=self.index.end;
        let is_indexed =
            position + PADDING_FRAME_BYTES_MAX < self.index.end && !last_block.contains(&frame.end);
        let was_durable = position / self.segment_bytes < self.oldest_tearable;
        let is_damage = is_unreadable || is_indexed || was_durable;
        let hole = Hole { position, is_damage, is_unreadable };
        let stretch = self.open.take().unwrap_or_default();
        self.stretches.push(Stretch { hole: Some(hole), ..stretch });
    }
}
