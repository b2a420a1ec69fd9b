//! A segment: one file of the archive, which is read as a whole.
//!
//! The checksummed header has the node's fingerprint and the extent of the archive before this
//! segment. The entries follow, each with a CRC-32, its length, its slot and its body. The checksum
//! of each entry is seeded with the node's fingerprint.

use std::io;
use std::path::{Path, PathBuf};

use super::file::{SEAL_BYTES, SEGMENT};
use super::file_system::FileSystem;
use crate::paxos::Slot;
use crate::rsm::{ArchiveError, Extent};
use crate::wire::codec;

#[derive(Debug)]
pub(super) struct Segment {
    path: PathBuf,
    fingerprint: u32,
    base: Extent,
    bytes: Vec<u8>,
}

/// An iterator over the entries of a segment, which verifies the checksum and the slot order.
#[derive(Debug)]
pub(super) struct Entries<'a> {
    segment: &'a Segment,
    offset: usize,
    end: Slot,
}

/// The length of a segment's header: the seal, the fingerprint, and the four numbers of an extent.
pub(super) const HEADER_BYTES: usize = SEAL_BYTES + 4 + 4 * 8;

/// The length of an entry's header: the checksum, the length and the slot.
const ENTRY_HEADER_BYTES: usize = 4 + 4 + 8;

/// The header of a segment that starts at the end of the extent `base`.
pub(super) fn header(fingerprint: u32, base: Extent) -> Vec<u8> {
    SEGMENT.seal(&codec::encode(&(fingerprint, base)))
}

pub(super) fn entry_bytes(body: &[u8]) -> usize {
    ENTRY_HEADER_BYTES + body.len()
}

pub(super) fn encode(fingerprint: u32, slot: Slot, body: &[u8], bytes: &mut Vec<u8>) {
    let length = u32::try_from(body.len()).expect("a body is no longer than a frame");
    let mut header = [0; ENTRY_HEADER_BYTES];
    header[4..8].copy_from_slice(&length.to_le_bytes());
    header[8..].copy_from_slice(&slot.0.to_le_bytes());
    let checksum = checksum(fingerprint, &header[4..], body);
    header[..4].copy_from_slice(&checksum.to_le_bytes());
    bytes.extend_from_slice(&header);
    bytes.extend_from_slice(body);
}

fn checksum(fingerprint: u32, header: &[u8], body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(fingerprint);
    hasher.update(header);
    hasher.update(body);
    hasher.finalize()
}

impl Segment {
    /// Reads the segment that starts at slot `start`, up to `limit` bytes.
    pub(super) fn read(
        files: &dyn FileSystem,
        folder: &Path,
        start: Slot,
        fingerprint: u32,
        limit: u64,
    ) -> Result<Segment, ArchiveError> {
        let path = SEGMENT.path(folder, start);
        let bytes = match files.read_start(&path, limit) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(ArchiveError::damaged(&path, "it is gone"));
            }
            Err(error) => return Err(ArchiveError::io(&path, error)),
        };
        let base = base(&bytes, fingerprint)
            .and_then(|base| if base.end == start { Ok(base) } else { Err(misnamed(base)) })
            .map_err(|what| ArchiveError::damaged(&path, format!("the header: {what}")))?;
        Ok(Segment { path, fingerprint, base, bytes })
    }

    /// The extent of the archive before this segment.
    pub(super) fn base(&self) -> Extent {
        self.base
    }

    pub(super) fn entries(&self) -> Entries<'_> {
        Entries { segment: self, offset: HEADER_BYTES, end: self.base.end }
    }

    /// Reads up to an extent and checks its hash. Returns the file offset at the end of the extent.
    pub(super) fn offset_of(&self, to: Extent) -> Result<u64, ArchiveError> {
        let mut entries = self.entries();
        let mut extent = self.base;
        while extent.entries < to.entries
            && let Some(entry) = entries.next()
        {
            let (slot, body) = entry?;
            extent = extent.then(slot, body);
        }
        // The extent includes a hash, so intact entries of another history do not pass.
        if extent == to { Ok(entries.offset as u64) } else { Err(self.extent_mismatch(extent, to)) }
    }

    /// Finds the complete entries that follow an extent. Returns the extent and the file offset at
    /// the end of the last complete entry.
    pub(super) fn scan_after(&self, from: Extent) -> Result<(Extent, u64), ArchiveError> {
        let mut offset = self.offset_of(from)?;
        let rest = Entries { segment: self, offset: offset as usize, end: from.end };
        // These entries may not have been synced, so the first invalid one is a torn end. The log
        // or a transfer supplies the rest again.
        let extent = rest.map_while(Result::ok).fold(from, |extent, (slot, body)| {
            offset += entry_bytes(body) as u64;
            extent.then(slot, body)
        });
        Ok((extent, offset))
    }

    fn extent_mismatch(&self, found: Extent, to: Extent) -> ArchiveError {
        let what = format!("it goes to {found}, but the snapshot names {to}");
        ArchiveError::damaged(&self.path, what)
    }

    /// Checks that the entries end at the start of the next segment, or at the end of the archive.
    pub(super) fn check_end(&self, end: Slot, expected: Slot) -> Result<(), ArchiveError> {
        if end == expected {
            return Ok(());
        }
        let what = format!("entries are missing from slot {} up to slot {}", end.0, expected.0);
        Err(ArchiveError::damaged(&self.path, what))
    }

    fn entry(&self, offset: usize) -> Result<(Slot, &[u8]), &'static str> {
        const SHORT: &str = "it is cut short";
        let rest = &self.bytes[offset..];
        let (header, rest) = rest.split_at_checked(ENTRY_HEADER_BYTES).ok_or(SHORT)?;
        let (checksummed, fields) = header.split_at(4);
        let (length, slot) = fields.split_at(4);
        let length = u32::from_le_bytes(length.try_into().map_err(|_| SHORT)?);
        let body = rest.get(..length as usize).ok_or(SHORT)?;
        if checksummed != checksum(self.fingerprint, fields, body).to_le_bytes() {
            return Err("its checksum does not match");
        }
        Ok((Slot(u64::from_le_bytes(slot.try_into().map_err(|_| SHORT)?)), body))
    }
}

fn base(bytes: &[u8], fingerprint: u32) -> Result<Extent, String> {
    let header = bytes.get(..HEADER_BYTES).ok_or("it is cut short")?;
    let content = SEGMENT.unseal(header)?;
    let (owner, base): (u32, Extent) = codec::decode(content).map_err(|error| error.to_string())?;
    if owner == fingerprint { Ok(base) } else { Err("it is another node's".to_owned()) }
}

fn misnamed(base: Extent) -> String {
    format!("it begins at slot {}, which its name does not say", base.end.0)
}

impl Entries<'_> {
    /// The slot after the last returned entry.
    pub(super) fn end(&self) -> Slot {
        self.end
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = Result<(Slot, &'a [u8]), ArchiveError>;

    fn next(&mut self) -> Option<Self::Item> {
        let segment = self.segment;
        let offset = self.offset;
        if offset == segment.bytes.len() {
            return None;
        }
        let entry = segment.entry(offset).and_then(|(slot, body)| {
            if self.end <= slot { Ok((slot, body)) } else { Err("its slot is not above the last") }
        });
        Some(match entry {
            Ok((slot, body)) => {
                self.offset += entry_bytes(body);
                self.end = slot.next();
                Ok((slot, body))
            }
            Err(what) => {
                // The length of a damaged entry cannot be trusted, so no later entry can be found.
                self.offset = segment.bytes.len();
                let what = format!("the entry at byte {offset}: {what}");
                Err(ArchiveError::damaged(&segment.path, what))
            }
        })
    }
}
