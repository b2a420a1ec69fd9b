//! The file of the simulated sled, in sled's real format, so that it can be corrupted byte by byte.
//!
//! Like the real file, it keeps obsolete values until their segment is reused, and then has stale
//! frames after its end. Each value has a leaf of its own; `tests::salvaged` covers splits and
//! merges with the real sled. Unlike sled, it erases nothing at a start, so stale frames last.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::ops::Range;

use rustix::io::Errno;

use crate::storage::disk::blocks::{BLOCK_BYTES, Readable};
use crate::storage::wal::sled_file::format::{
    CAP, FRAME_HEADER_BYTES_MAX, FREE, Index, LINK, NODE,
};
use crate::storage::wal::sled_file::pages::FIRST_LEAF;
use crate::storage::wal::sled_file::{Source, padding};

pub(super) const SEGMENT_BYTES: usize = 128 << 10;

const PADDING_LEAF: u64 = FIRST_LEAF + 1;

const PADDING_KEY: &[u8] = b"padding";

/// The first tag, which is far from those that messages imitate.
const FIRST_TAG: u64 = 1 << 60;

/// Frames are identified by their *positions*, which are their offsets until a segment is reused.
#[derive(Clone, Debug, Default)]
pub(super) struct SledBytes {
    bytes: Vec<u8>,
    /// The position of the next frame.
    end: usize,
    /// The segments that the file still holds, by their numbers.
    segments: BTreeMap<usize, Segment>,
    /// The numbers of the segments without a current frame, each with the position since when.
    free: VecDeque<(usize, usize)>,
    /// The position up to which the newest segment's header says that the file is durable.
    durable: usize,
    pages: Vec<Page>,
    /// Whether a segment has begun since the last cleaning.
    pub(super) is_cleaning_due: bool,
    /// The positions of all frames that the file still holds.
    pub(super) frames: Vec<usize>,
    /// The positions of those frames that remove a value.
    pub(super) removals: Vec<usize>,
    /// The positions at which the flushes end.
    pub(super) flushes: Vec<usize>,
    unreadable: Range<usize>,
    /// The end of the file at the last start.
    indexed_end: usize,
}

#[derive(Clone, Debug)]
struct Segment {
    offset: usize,
    /// The content of the first block before the segment began.
    old_start: Vec<u8>,
}

#[derive(Clone, Debug, Default)]
struct Page {
    value: Option<Vec<u8>>,
    /// The numbers of the segments that have the page's current frames.
    segments: BTreeSet<usize>,
}

impl SledBytes {
    pub(super) fn new() -> SledBytes {
        let mut file = SledBytes::default();
        file.pages.resize(PADDING_LEAF as usize + 1, Page::default());
        (0..=PADDING_LEAF).for_each(|page| file.rewrite(page));
        file.flush();
        file
    }

    /// Does what opening a log does: writes the index, and then flushes once.
    pub(super) fn start(&mut self) {
        self.indexed_end = self.end;
        self.flush();
    }

    pub(super) fn index(&self) -> Index {
        let frames = self.frames.iter().filter(|at| **at < self.indexed_end);
        Index { end: self.indexed_end as u64, frames: frames.map(|at| *at as u64).collect() }
    }

    pub(super) fn end(&self) -> usize {
        self.end
    }

    pub(super) fn flushes_since_start(&self) -> usize {
        self.flushes.iter().filter(|end| **end > self.indexed_end).count()
    }

    pub(super) fn change(&mut self, number: u64, value: Option<&[u8]>) {
        // The last leaf stays empty, so that linking it to a new neighbor copies no value.
        while self.pages.len() as u64 <= leaf_of(number + 1) {
            let new = self.pages.len() as u64;
            self.pages.push(Page::default());
            self.rewrite(new);
            self.rewrite(if new == leaf_of(1) { FIRST_LEAF } else { new - 1 });
        }
        self.link(leaf_of(number), &number.to_be_bytes(), value);
        if value.is_none() {
            self.removals.extend(self.frames.last());
        }
    }

    pub(super) fn flush(&mut self) {
        self.flush_with_tag(FIRST_TAG.wrapping_add(self.flushes.len() as u64));
    }

    pub(super) fn flush_with_tag(&mut self, tag: u64) {
        if std::mem::take(&mut self.is_cleaning_due) {
            self.clean();
        }
        let padding = padding::with_tag(tag);
        if self.flushes.len() % 10 == 9 {
            self.pages[PADDING_LEAF as usize].value = Some(padding);
            self.rewrite(PADDING_LEAF);
        } else {
            self.link(PADDING_LEAF, PADDING_KEY, Some(&padding));
        }
        self.flushes.push(self.end);
    }

    /// Returns the frame that sled would write next for this value.
    pub(super) fn imitate(&self, number: u64, value: &[u8]) -> Vec<u8> {
        self.frame(LINK, leaf_of(number), &link(&number.to_be_bytes(), Some(value)))
    }

    pub(super) fn imitate_padding(&self, tag: u64) -> Vec<u8> {
        self.frame(LINK, PADDING_LEAF, &link(PADDING_KEY, Some(&padding::with_tag(tag))))
    }

    /// Calls `change` with each piece of the file that holds some of these positions.
    pub(super) fn overwrite(&mut self, positions: Range<usize>, mut change: impl FnMut(&mut [u8])) {
        for (number, segment) in &self.segments {
            let start = number * SEGMENT_BYTES;
            let [from, to] = [positions.start, positions.end].map(|position| {
                let within = position.clamp(start, start + SEGMENT_BYTES) - start;
                self.bytes.len().min(segment.offset + within)
            });
            if from < to {
                change(&mut self.bytes[from..to]);
            }
        }
    }

    pub(super) fn make_unreadable(&mut self, block: usize) {
        if let Some(segment) = self.segments.get(&(block / SEGMENT_BYTES)) {
            let offset = segment.offset + block % SEGMENT_BYTES;
            self.unreadable = offset..offset + BLOCK_BYTES;
        }
    }

    /// Undoes the write of the first block of a position's segment, and returns that block's end.
    pub(super) fn undo_segment_start(&mut self, position: usize) -> usize {
        let number = position / SEGMENT_BYTES;
        let block = number * SEGMENT_BYTES..number * SEGMENT_BYTES + BLOCK_BYTES;
        let old = self.segments[&number].old_start.clone();
        self.overwrite(block.clone(), |bytes| bytes.copy_from_slice(&old[..bytes.len()]));
        block.end
    }

    /// Whether the newest segment has replaced an older one.
    #[cfg(test)]
    pub(super) fn is_in_reused_segment(&self) -> bool {
        self.segments.values().next_back().is_some_and(|it| it.old_start != [0; BLOCK_BYTES])
    }

    /// Frees the oldest segment that is at most half full, by moving its pages.
    fn clean(&mut self) {
        let newest = self.end / SEGMENT_BYTES;
        let pages_in = |number: usize| {
            (0_u64..).zip(&self.pages).filter(move |(_, page)| page.segments.contains(&number))
        };
        let is_worthwhile = |number: &usize| {
            let bytes: usize = pages_in(*number).flat_map(|(_, it)| &it.value).map(Vec::len).sum();
            bytes <= SEGMENT_BYTES / 2 && self.free.iter().all(|(free, _)| free != number)
        };
        let mut older = self.segments.range(..newest).map(|(number, _)| *number);
        let Some(number) = older.find(is_worthwhile) else { return };
        for page in Vec::from_iter(pages_in(number).map(|(page, _)| page)) {
            self.rewrite(page);
        }
        self.free.push_back((number, self.end));
    }

    fn link(&mut self, page: u64, key: &[u8], value: Option<&[u8]>) {
        self.pages[page as usize].value = value.map(<[u8]>::to_vec);
        self.append(LINK, page, &link(key, value));
    }

    /// Writes a frame that replaces all earlier frames of a page.
    fn rewrite(&mut self, page: u64) {
        self.pages[page as usize].segments.clear();
        if page < FIRST_LEAF {
            return self.append(FREE, page, &[]);
        }
        let value = self.pages[page as usize].value.as_deref();
        let body = if page == PADDING_LEAF {
            leaf(0, [PADDING_KEY, &[]], value)
        } else {
            let number = page.saturating_sub(PADDING_LEAF);
            let next = Some(leaf_of(number + 1)).filter(|next| *next < self.pages.len() as u64);
            leaf(next.unwrap_or(0), [&number.to_be_bytes(), &(number + 1).to_be_bytes()], value)
        };
        self.append(NODE, page, &body);
    }

    fn append(&mut self, kind: u8, page: u64, body: &[u8]) {
        let left = SEGMENT_BYTES - self.end % SEGMENT_BYTES;
        // The margin leaves room for the frame that ends a segment.
        if left < body.len() + 3 * FRAME_HEADER_BYTES_MAX {
            let mut cap = self.frame(CAP, u64::MAX, &vec![0; left - FRAME_HEADER_BYTES_MAX]);
            cap.resize(left, 0);
            self.write(&cap);
        }
        if self.end.is_multiple_of(SEGMENT_BYTES) {
            self.begin_segment();
        }
        self.pages[page as usize].segments.insert(self.end / SEGMENT_BYTES);
        self.frames.push(self.end);
        self.write(&self.frame(kind, page, body));
    }

    fn begin_segment(&mut self) {
        // Like sled, reuse a segment only after a header has said that its replacement is durable.
        let reused = self.free.pop_front_if(|(_, since)| *since <= self.durable);
        let reused = reused.and_then(|(number, _)| {
            self.frames.retain(|at| at / SEGMENT_BYTES != number);
            self.removals.retain(|at| at / SEGMENT_BYTES != number);
            self.segments.remove(&number)
        });
        let offset = reused.map_or(self.bytes.len(), |segment| segment.offset);
        let old_start = self.bytes.get(offset..offset + BLOCK_BYTES).unwrap_or(&[0; BLOCK_BYTES]);
        let segment = Segment { offset, old_start: old_start.to_vec() };
        self.segments.insert(self.end / SEGMENT_BYTES, segment);
        self.is_cleaning_due = true;
        self.durable = self.flushes.last().copied().unwrap_or(0);
        let fields = [self.end as i64, self.durable as i64 - 1];
        let fields = fields.map(|it| (it ^ i64::MAX).to_le_bytes()).concat();
        self.write(&[&(!crc32fast::hash(&fields)).to_le_bytes(), fields.as_slice()].concat());
    }

    fn write(&mut self, bytes: &[u8]) {
        let from = self.segments[&(self.end / SEGMENT_BYTES)].offset + self.end % SEGMENT_BYTES;
        self.bytes.resize(self.bytes.len().max(from + bytes.len()), 0);
        self.bytes[from..from + bytes.len()].copy_from_slice(bytes);
        self.end += bytes.len();
    }

    fn frame(&self, kind: u8, page: u64, body: &[u8]) -> Vec<u8> {
        let mut header = vec![kind];
        for field in [body.len() as u64, (self.end / SEGMENT_BYTES) as u64, page] {
            put_number(&mut header, field);
        }
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(body);
        hasher.update(&header);
        [&(!hasher.finalize()).to_le_bytes(), header.as_slice(), body].concat()
    }
}

impl Source for SledBytes {
    fn segment_bytes(&self) -> usize {
        SEGMENT_BYTES
    }

    fn bytes(&self) -> io::Result<u64> {
        Ok(self.bytes.len() as u64)
    }
}

impl Readable for SledBytes {
    fn read(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        let range = at as usize..at as usize + bytes.len();
        if range.start < self.unreadable.end && self.unreadable.start < range.end {
            return Err(Errno::IO.into());
        }
        bytes.copy_from_slice(&self.bytes[range]);
        Ok(())
    }
}

/// The page of the leaf for the value with this number.
fn leaf_of(number: u64) -> u64 {
    if number == 0 { FIRST_LEAF } else { PADDING_LEAF + number }
}

/// Encodes a leaf with these bounds, whose only key, if any, is the lower bound.
fn leaf(next: u64, [low, high]: [&[u8]; 2], value: Option<&[u8]>) -> Vec<u8> {
    let mut body = Vec::new();
    put_number(&mut body, next);
    // The leaf is not merging, and its keys share no prefix.
    body.extend([0; 3]);
    put_string(&mut body, low);
    put_string(&mut body, high);
    body.extend([0, u8::from(value.is_some())]);
    if let Some(value) = value {
        put_string(&mut body, low);
        put_string(&mut body, value);
    }
    body
}

/// Encodes the body of a frame that sets or removes a key.
fn link(key: &[u8], value: Option<&[u8]>) -> Vec<u8> {
    let mut body = vec![u8::from(value.is_none())];
    [key].into_iter().chain(value).for_each(|string| put_string(&mut body, string));
    body
}

fn put_string(bytes: &mut Vec<u8>, string: &[u8]) {
    put_number(bytes, string.len() as u64);
    bytes.extend_from_slice(string);
}

/// Uses only the shortest and the longest of sled's encodings of an integer.
fn put_number(bytes: &mut Vec<u8>, number: u64) {
    match u8::try_from(number) {
        Ok(small @ ..=240) => bytes.push(small),
        Ok(_) | Err(_) => {
            bytes.push(u8::MAX);
            bytes.extend(number.to_le_bytes());
        }
    }
}
