//! The file of the simulated sled, in sled's real format, so that it can be corrupted byte by byte.
//!
//! Like the real file, it keeps every value that was ever written. It has one leaf for all values,
//! and reuses no segment; `tests::salvaged` covers splits and reuse with the real sled.

use std::io;
use std::ops::Range;

use rustix::io::Errno;

use crate::storage::wal::device::BLOCK_BYTES;
use crate::storage::wal::sled_file::Source;
use crate::storage::wal::sled_file::format::{
    CAP, FRAME_HEADER_BYTES_MAX, FREE, Index, LINK, NODE,
};
use crate::storage::wal::sled_file::pages::FIRST_LEAF;

const SEGMENT_BYTES: usize = 512 << 10;

const PADDING_LEAF: u64 = FIRST_LEAF + 1;

#[derive(Clone, Debug, Default)]
pub(super) struct SledBytes {
    pub(super) bytes: Vec<u8>,
    /// The offsets of all frames.
    pub(super) frames: Vec<usize>,
    /// The offsets of the frames that remove a value.
    pub(super) removals: Vec<usize>,
    /// The offsets at which the flushes end.
    pub(super) flushes: Vec<usize>,
    pub(super) unreadable: Range<usize>,
    /// The length of the file at the last start.
    indexed_bytes: usize,
}

impl SledBytes {
    pub(super) fn new() -> SledBytes {
        let mut file = SledBytes::default();
        (0..FIRST_LEAF).for_each(|page| file.append(FREE, page, &[]));
        // All fields of an empty leaf without neighbors are zeros.
        file.append(NODE, FIRST_LEAF, &[0; 8]);
        file.append(NODE, PADDING_LEAF, &[0; 8]);
        file
    }

    /// Does what opening a log does: writes the index, and then flushes once.
    pub(super) fn start(&mut self) {
        self.indexed_bytes = self.bytes.len();
        self.flush();
    }

    pub(super) fn index(&self) -> Index {
        let frames = self.frames.iter().filter(|at| **at < self.indexed_bytes);
        Index { end: self.indexed_bytes as u64, frames: frames.map(|at| *at as u64).collect() }
    }

    pub(super) fn change(&mut self, number: u64, value: Option<&[u8]>) {
        self.append(LINK, FIRST_LEAF, &link(&number.to_be_bytes(), value));
        if value.is_none() {
            self.removals.extend(self.frames.last());
        }
    }

    pub(super) fn flush(&mut self) {
        let mut padding = [0; BLOCK_BYTES];
        padding[..8].copy_from_slice(&(self.frames.len() as u64).to_le_bytes());
        self.append(LINK, PADDING_LEAF, &link(b"padding", Some(&padding)));
        self.flushes.push(self.bytes.len());
    }

    /// Returns the frame that sled would write next for this value.
    pub(super) fn imitate(&self, number: u64, value: &[u8]) -> Vec<u8> {
        self.frame(LINK, FIRST_LEAF, &link(&number.to_be_bytes(), Some(value)))
    }

    fn append(&mut self, kind: u8, page: u64, body: &[u8]) {
        let left = SEGMENT_BYTES - self.bytes.len() % SEGMENT_BYTES;
        // The margin leaves room for the frame that ends a segment.
        if left < body.len() + 2 * FRAME_HEADER_BYTES_MAX {
            let end = self.bytes.len() + left;
            self.bytes.extend(self.frame(CAP, u64::MAX, &vec![0; left - FRAME_HEADER_BYTES_MAX]));
            self.bytes.resize(end, 0);
        }
        if self.bytes.len().is_multiple_of(SEGMENT_BYTES) {
            let position = self.bytes.len() as i64;
            let durable = self.flushes.last().map_or(-1, |end| *end as i64 - 1);
            let fields = [position, durable].map(|it| (it ^ i64::MAX).to_le_bytes()).concat();
            self.bytes.extend((!crc32fast::hash(&fields)).to_le_bytes());
            self.bytes.extend(fields);
        }
        self.frames.push(self.bytes.len());
        self.bytes.extend(self.frame(kind, page, body));
    }

    fn frame(&self, kind: u8, page: u64, body: &[u8]) -> Vec<u8> {
        let mut header = vec![kind];
        for field in [body.len() as u64, (self.bytes.len() / SEGMENT_BYTES) as u64, page] {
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

    fn read(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        let range = at as usize..at as usize + bytes.len();
        if range.start < self.unreadable.end && self.unreadable.start < range.end {
            return Err(Errno::IO.into());
        }
        bytes.copy_from_slice(&self.bytes[range]);
        Ok(())
    }
}

/// Encodes the body of a frame that sets or removes a key.
fn link(key: &[u8], value: Option<&[u8]>) -> Vec<u8> {
    let mut body = vec![u8::from(value.is_none())];
    for string in [key].into_iter().chain(value) {
        put_number(&mut body, string.len() as u64);
        body.extend_from_slice(string);
    }
    body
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
