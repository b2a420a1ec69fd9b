//! The names of the archive's files, and the checksummed header of each file.
//!
//! The header (the *seal*) has magic bytes, a version, and the CRC-32 of the content that follows.
//! The header is checked before any content is used.

use std::io;
use std::path::{Path, PathBuf};

use super::file_system::FileSystem;
use crate::paxos::Slot;

/// A kind of file: an archive segment, a snapshot, or a part of the spilled log.
#[derive(Debug)]
pub(super) struct FileKind {
    magic: [u8; 8],
    suffix: &'static str,
}

pub(super) const SEGMENT: FileKind = FileKind { magic: *b"INDELARC", suffix: "seg" };

/// A segment whose entries are hashed with XXH3. No checksum covers the magic bytes, so they differ
/// from those of [`SEGMENT`] in many bits.
pub(super) const XXH3_SEGMENT: FileKind = FileKind { magic: *b"INDELXXH", ..SEGMENT };

pub(super) const SNAPSHOT: FileKind = FileKind { magic: *b"INDELSNP", suffix: "snap" };

pub(super) const SPILLED_LOG: FileKind = FileKind { magic: *b"INDELLOG", suffix: "log" };

pub(super) const SEAL_BYTES: usize = 8 + 1 + 4;

const VERSION: u8 = 1;

/// The number of digits of a slot in a file name. The number is fixed, so that names sort by slot.
const DIGITS: usize = 20;

impl FileKind {
    pub(super) fn path(&self, folder: &Path, slot: Slot) -> PathBuf {
        folder.join(format!("{:0DIGITS$}.{}", slot.0, self.suffix))
    }

    /// The slots of all files of this kind, ascending.
    pub(super) fn list(&self, files: &dyn FileSystem, folder: &Path) -> io::Result<Vec<Slot>> {
        let names = files.names(folder)?;
        let mut slots: Vec<Slot> = names.iter().filter_map(|it| self.slot(it.to_str()?)).collect();
        slots.sort_unstable();
        Ok(slots)
    }

    pub(super) fn slot(&self, name: &str) -> Option<Slot> {
        let digits = name.strip_suffix(self.suffix)?.strip_suffix('.')?;
        if digits.len() != DIGITS {
            return None;
        }
        digits.parse().ok().map(Slot)
    }

    /// Whether a file begins with the magic bytes of this kind.
    pub(super) fn matches(&self, sealed: &[u8]) -> bool {
        sealed.starts_with(&self.magic)
    }

    pub(super) fn seal(&self, content: &[u8]) -> Vec<u8> {
        [&self.seal_of(crc32fast::hash(content)), content].concat()
    }

    /// Returns the header for content with this checksum.
    pub(super) fn seal_of(&self, checksum: u32) -> Vec<u8> {
        [&self.magic[..], &[VERSION], &checksum.to_le_bytes()].concat()
    }

    /// Checks the header and returns the content, or a description of the damage.
    pub(super) fn unseal<'a>(&self, sealed: &'a [u8]) -> Result<&'a [u8], String> {
        self.unseal_with(sealed, crc32fast::hash)
    }

    /// Like [`unseal`](FileKind::unseal), with a function that gives the content's checksum.
    pub(super) fn unseal_with<'a>(
        &self,
        sealed: &'a [u8],
        checksum_of: impl FnOnce(&[u8]) -> u32,
    ) -> Result<&'a [u8], String> {
        let rest = sealed.strip_prefix(&self.magic).ok_or("unrecognized magic bytes")?;
        let (version, rest) = rest.split_first().ok_or("unexpected end of file")?;
        if *version != VERSION {
            return Err(format!(
                "unsupported format version {version} (this binary supports version {VERSION})"
            ));
        }
        let (checksum, content) = rest.split_first_chunk::<4>().ok_or("unexpected end of file")?;
        if u32::from_le_bytes(*checksum) != checksum_of(content) {
            return Err("checksum mismatch".to_owned());
        }
        Ok(content)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::storage::archive::file_system::Os;

    /// Fails if names do not sort by slot, or if any digits count as a slot.
    #[test]
    fn names_sort_as_slots_and_others_are_none() {
        let folder = tempfile::tempdir().expect("a folder");
        for slot in [900, 1000, u64::MAX] {
            fs::write(SEGMENT.path(folder.path(), Slot(slot)), "").expect("written");
        }
        for other in ["12.seg", "00000000000000000012.snap", ".tmp12", "x"] {
            fs::write(folder.path().join(other), "").expect("written");
        }
        let slots = SEGMENT.list(&Os, folder.path()).expect("read");
        assert_eq!(slots, [Slot(900), Slot(1000), Slot(u64::MAX)]);
    }

    /// Fails if `unseal` does not check the magic bytes, the version or the checksum.
    #[test]
    fn a_seal_shows_every_flip_and_every_kind() {
        let sealed = SEGMENT.seal(b"content");
        assert_eq!(SEGMENT.unseal(&sealed).as_deref(), Ok(&b"content"[..]));
        assert!(SNAPSHOT.unseal(&sealed).is_err(), "of another kind");
        for bit in 0..sealed.len() * 8 {
            let mut flipped = sealed.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(SEGMENT.unseal(&flipped).is_err(), "bit {bit}");
        }
        for length in 0..sealed.len() {
            assert!(SEGMENT.unseal(&sealed[..length]).is_err(), "the first {length} bytes");
        }
    }
}
