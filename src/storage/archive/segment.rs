//! A segment: one file of the archive.
//!
//! The checksummed header has the node's fingerprint and the extent of the archive before this
//! segment. The entries follow, each with a CRC-32, its length, its slot and its body. The checksum
//! of each entry is seeded with the node's fingerprint.
//!
//! All entries of a segment use one hash function, which its magic bytes name. An intact segment
//! can thus be verified before any snapshot is read, as at a start.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};

use super::file::{FileKind, SEAL_BYTES, SEGMENT, XXH3_SEGMENT};
use super::file_system::FileSystem;
use crate::paxos::Slot;
use crate::rsm::repair::Salvage;
use crate::rsm::{ArchiveError, Extent, HashFunction};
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

/// The result of a search through a segment that may be damaged.
#[derive(Debug)]
pub(super) struct Scan {
    /// The extent in the header, if that is intact.
    pub(super) base: Option<Extent>,
    /// The hash function that the header names. It is of use only with `base`.
    pub(super) function: HashFunction,
    pub(super) left: Salvage,
    /// A description of the first fault.
    pub(super) fault: Option<String>,
}

/// The length of a segment's header: the seal, the fingerprint, and the four numbers of an extent.
pub(super) const HEADER_BYTES: usize = SEAL_BYTES + 4 + 4 * 8;

/// The length of an entry's header: the checksum, the length and the slot.
const ENTRY_HEADER_BYTES: usize = 4 + 4 + 8;

/// The header of a segment that starts at the end of the extent `base`.
pub(super) fn header(fingerprint: u32, base: Extent, function: HashFunction) -> Vec<u8> {
    kind(function).seal(&codec::encode(&(fingerprint, base)))
}

fn kind(function: HashFunction) -> &'static FileKind {
    match function {
        HashFunction::Fnv => &SEGMENT,
        HashFunction::Xxh3 => &XXH3_SEGMENT,
    }
}

/// The hash function of the segment with these bytes.
fn function_of(bytes: &[u8]) -> HashFunction {
    if XXH3_SEGMENT.matches(bytes) { HashFunction::Xxh3 } else { HashFunction::Fnv }
}

pub(super) fn entry_bytes(body: &[u8]) -> usize {
    ENTRY_HEADER_BYTES + body.len()
}

pub(super) fn encode(fingerprint: u32, slot: Slot, body: &[u8], bytes: &mut Vec<u8>) {
    bytes.extend_from_slice(&entry_header(fingerprint, slot, body));
    bytes.extend_from_slice(body);
}

pub(super) fn entry_header(fingerprint: u32, slot: Slot, body: &[u8]) -> [u8; ENTRY_HEADER_BYTES] {
    let length = u32::try_from(body.len()).expect("a body is no longer than a frame");
    let mut header = [0; ENTRY_HEADER_BYTES];
    header[4..8].copy_from_slice(&length.to_le_bytes());
    header[8..].copy_from_slice(&slot.0.to_le_bytes());
    let checksum = checksum(fingerprint, &header[4..], body);
    header[..4].copy_from_slice(&checksum.to_le_bytes());
    header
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
                return Err(ArchiveError::damaged(&path, "the file is missing"));
            }
            Err(error) => return Err(ArchiveError::io(&path, error)),
        };
        let base = named_base(&bytes, fingerprint, start)
            .map_err(|what| ArchiveError::damaged(&path, what))?;
        Ok(Segment { path, fingerprint, base, bytes })
    }

    /// The extent of the archive before this segment.
    pub(super) fn base(&self) -> Extent {
        self.base
    }

    /// Returns the extent after one more entry of this segment.
    pub(super) fn extend(&self, extent: Extent, slot: Slot, body: &[u8]) -> Extent {
        extent.then_using(function_of(&self.bytes), slot, body)
    }

    pub(super) fn entries(&self) -> Entries<'_> {
        Entries { segment: self, offset: HEADER_BYTES, end: self.base.end }
    }

    /// The unverified slot of each entry, and its place in the file.
    pub(super) fn places(&self) -> impl Iterator<Item = (Slot, Range<usize>)> {
        places(&self.bytes, HEADER_BYTES)
    }

    /// Reads up to an extent and checks its hash. Returns the file offset at the end of the extent.
    pub(super) fn offset_of(&self, to: Extent) -> Result<u64, ArchiveError> {
        let mut entries = self.entries();
        let mut extent = self.base;
        while extent.entries < to.entries
            && let Some(entry) = entries.next()
        {
            let (slot, body) = entry?;
            extent = self.extend(extent, slot, body);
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
            self.extend(extent, slot, body)
        });
        Ok((extent, offset))
    }

    fn extent_mismatch(&self, found: Extent, to: Extent) -> ArchiveError {
        let what =
            format!("the file does not match the snapshot: expected {to}, but found {found}");
        ArchiveError::damaged(&self.path, what)
    }

    /// Checks that the entries end at the start of the next segment, or at the end of the archive.
    pub(super) fn check_end(&self, end: Slot, expected: Slot) -> Result<(), ArchiveError> {
        if end == expected {
            return Ok(());
        }
        Err(ArchiveError::damaged(&self.path, missing(end, expected)))
    }
}

/// Decodes and verifies the entry at the beginning of `bytes`.
fn entry(bytes: &[u8], fingerprint: u32) -> Result<(Slot, &[u8]), &'static str> {
    const SHORT: &str = "unexpected end of file";
    let (header, rest) = bytes.split_at_checked(ENTRY_HEADER_BYTES).ok_or(SHORT)?;
    let (checksummed, fields) = header.split_at(4);
    let (length, slot) = fields.split_at(4);
    let length = u32::from_le_bytes(length.try_into().map_err(|_| SHORT)?);
    let body = rest.get(..length as usize).ok_or(SHORT)?;
    if checksummed != checksum(fingerprint, fields, body).to_le_bytes() {
        return Err("checksum mismatch");
    }
    Ok((Slot(u64::from_le_bytes(slot.try_into().map_err(|_| SHORT)?)), body))
}

/// Iterates over the slot and the place of each entry from an offset on, without verifying them.
fn places(bytes: &[u8], mut offset: usize) -> impl Iterator<Item = (Slot, Range<usize>)> {
    std::iter::from_fn(move || {
        let start = offset;
        let mut fields = bytes.get(start + 4..start + ENTRY_HEADER_BYTES)?;
        let length = fields.get_u32_le() as usize;
        let slot = Slot(fields.get_u64_le());
        // A damaged length must not make a reader allocate gigabytes.
        if length > bytes.len() - start - ENTRY_HEADER_BYTES {
            return None;
        }
        offset += ENTRY_HEADER_BYTES + length;
        Some((slot, start..offset))
    })
}

/// Returns the body of a slot's entry, if it is intact and among the entries in `bytes`.
pub(super) fn find(bytes: &[u8], fingerprint: u32, slot: Slot) -> Option<&[u8]> {
    let (_, place) = places(bytes, 0).find(|(found, _)| *found == slot)?;
    let (_, body) = entry(&bytes[place], fingerprint).ok()?;
    Some(body)
}

/// Finds the intact entries in the bytes of a segment that should cover these slots.
pub(super) fn scan(bytes: Bytes, fingerprint: u32, slots: Range<Slot>) -> Scan {
    let base = named_base(&bytes, fingerprint, slots.start);
    let mut fault = base.clone().err();
    let mut left = Salvage { end: slots.end, ..Salvage::default() };
    let mut next = slots.start;
    let mut offset = HEADER_BYTES;
    let mut has_skipped = false;
    while let Some(rest) = bytes.get(offset..).filter(|rest| !rest.is_empty()) {
        // The slot is tested first, because that rules out most offsets without a checksum.
        let slot = rest.get(8..ENTRY_HEADER_BYTES).map(|mut slot| Slot(slot.get_u64_le()));
        let is_plausible = slot.is_some_and(|slot| (next..slots.end).contains(&slot));
        if is_plausible && let Ok((slot, body)) = entry(rest, fingerprint) {
            if std::mem::take(&mut has_skipped) && next < slot {
                left.holes.push(next..slot);
            }
            left.entries.push((slot, bytes.slice_ref(body)));
            next = slot.next();
            offset += entry_bytes(body);
        } else {
            // The length of a damaged entry cannot be trusted, so the next may begin at any byte.
            fault.get_or_insert_with(|| format!("the entry at byte {offset} is corrupted"));
            has_skipped = true;
            offset += 1;
        }
    }
    if next < slots.end {
        fault.get_or_insert_with(|| missing(next, slots.end));
        left.holes.push(next..slots.end);
    }
    Scan { base: base.ok(), function: function_of(&bytes), left, fault }
}

fn missing(from: Slot, to: Slot) -> String {
    format!("the entries for slots {}..{} are missing", from.0, to.0)
}

/// Decodes the header of the segment whose name has the slot `start`.
fn named_base(bytes: &[u8], fingerprint: u32, start: Slot) -> Result<Extent, String> {
    base(bytes, fingerprint)
        .and_then(|base| if base.end == start { Ok(base) } else { Err(misnamed(base)) })
        .map_err(|what| format!("invalid header ({what})"))
}

fn base(bytes: &[u8], fingerprint: u32) -> Result<Extent, String> {
    let header = bytes.get(..HEADER_BYTES).ok_or("unexpected end of file")?;
    let content = kind(function_of(header)).unseal(header)?;
    let (owner, base): (u32, Extent) = codec::decode(content).map_err(|error| error.to_string())?;
    if owner == fingerprint {
        Ok(base)
    } else {
        Err("the file belongs to a different node".to_owned())
    }
}

fn misnamed(base: Extent) -> String {
    format!("the first slot ({}) does not match the file name", base.end.0)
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
        let entry =
            entry(&segment.bytes[offset..], segment.fingerprint).and_then(|(slot, body)| {
                if self.end <= slot { Ok((slot, body)) } else { Err("slot number out of order") }
            });
        Some(match entry {
            Ok((slot, body)) => {
                self.offset += entry_bytes(body);
                self.end = slot.next();
                Ok((slot, body))
            }
            Err(what) => {
                // The length of a damaged entry cannot be trusted. Only `scan` finds later entries.
                self.offset = segment.bytes.len();
                let what = format!("invalid entry at byte {offset} ({what})");
                Err(ArchiveError::damaged(&segment.path, what))
            }
        })
    }
}
