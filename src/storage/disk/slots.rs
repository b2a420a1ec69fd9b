//! A file with two checksummed slots for a small value that changes often.
//!
//! The two slots are written alternately, so a torn write can only destroy the older value. Each
//! slot has its own sectors. A write needs only one sync, which is cheaper than replacing a file.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::blocks::Blocks;

/// An open file with two slots.
#[derive(Debug)]
pub struct Slots {
    file: File,
    generation: u64,
}

/// The content of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// The newer of the undamaged values.
    Value(Vec<u8>),
    /// The value beside an unreadable slot, which may have held a newer one. The file must be
    /// [replaced](Slots::replace), because a write to that slot would fail.
    BesideUnreadable(Vec<u8>),
    /// Neither slot was ever written.
    Nothing,
    /// The file has content, but no undamaged value.
    Damaged,
}

/// The maximum length of a value, in bytes.
pub const VALUE_BYTES_MAX: usize = SLOT_BYTES - HEADER_BYTES;

const SLOT_BYTES: usize = 512;
const SLOT_DISTANCE: u64 = 4096;
const FILE_BYTES: usize = SLOT_DISTANCE as usize + SLOT_BYTES;
/// The checksum (CRC-32), the generation and the length of the value.
const HEADER_BYTES: usize = 4 + 8 + 2;

impl Slots {
    /// Opens or creates the file, and returns its content.
    ///
    /// # Errors
    ///
    /// If the file cannot be opened or read.
    pub fn open(path: &Path) -> io::Result<(Slots, Found)> {
        let file = super::mode::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;
        Slots::of(file)
    }

    /// Returns the content of the file, which may be on a read-only disk.
    pub(crate) fn read(path: &Path) -> io::Result<Found> {
        Slots::of(File::open(path)?).map(|(_, found)| found)
    }

    fn of(file: File) -> io::Result<(Slots, Found)> {
        let Blocks { mut bytes, unreadable } = Blocks::of_file(&file, FILE_BYTES as u64)?;
        bytes.resize(FILE_BYTES, 0);
        let slots = [&bytes[..SLOT_BYTES], &bytes[SLOT_DISTANCE as usize..]];
        // A power cut tears only the slot being written. The other has the last completed write.
        let whole = slots.into_iter().filter_map(parse).max_by_key(|(age, _)| *age);
        let is_blank = slots.iter().all(|slot| slot.iter().all(|byte| *byte == 0));
        Ok(match whole {
            Some((generation, value)) if unreadable.is_empty() => {
                (Slots { file, generation }, Found::Value(value))
            }
            Some((generation, value)) => {
                (Slots { file, generation }, Found::BesideUnreadable(value))
            }
            None if is_blank && unreadable.is_empty() => {
                (Slots { file, generation: 0 }, Found::Nothing)
            }
            None => (Slots { file, generation: 0 }, Found::Damaged),
        })
    }

    /// Atomically replaces the file by one with this value in both slots, and opens it.
    pub(crate) fn replace(path: &Path, value: &[u8]) -> io::Result<Slots> {
        let mut content = encode(2, value).to_vec();
        content.resize(SLOT_DISTANCE as usize, 0);
        content.extend(encode(1, value));
        super::sync::replace(path, &content)?;
        Slots::open(path).map(|(slots, _)| slots)
    }

    /// Overwrites the slot with the older value, and syncs the file.
    ///
    /// # Errors
    ///
    /// If the disk fails. The write must not be retried.
    ///
    /// # Panics
    ///
    /// If the value is longer than [`VALUE_BYTES_MAX`].
    pub fn write(&mut self, value: &[u8]) -> io::Result<()> {
        self.generation += 1;
        let slot = encode(self.generation, value);
        // The slots lie in different blocks, so a torn block cannot take both. The sync makes this
        // one durable before the next write overwrites the other.
        self.file.write_all_at(&slot, self.generation % 2 * SLOT_DISTANCE)?;
        self.file.sync_data()
    }
}

fn encode(generation: u64, value: &[u8]) -> [u8; SLOT_BYTES] {
    assert!(value.len() <= VALUE_BYTES_MAX, "a value fits its slot");
    let mut slot = [0; SLOT_BYTES];
    slot[4..12].copy_from_slice(&generation.to_le_bytes());
    slot[12..14].copy_from_slice(&(value.len() as u16).to_le_bytes());
    slot[HEADER_BYTES..HEADER_BYTES + value.len()].copy_from_slice(value);
    let checksum = crc32fast::hash(&slot[4..]);
    slot[..4].copy_from_slice(&checksum.to_le_bytes());
    slot
}

fn parse(slot: &[u8]) -> Option<(u64, Vec<u8>)> {
    let (checksum, rest) = slot.split_at(4);
    if checksum != crc32fast::hash(rest).to_le_bytes() {
        return None;
    }
    let generation = u64::from_le_bytes(rest[..8].try_into().ok()?);
    let length = usize::from(u16::from_le_bytes(rest[8..10].try_into().ok()?));
    let value = rest[10..].get(..length)?;
    (generation > 0).then(|| (generation, value.to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newer_whole_value_is_found_whatever_tears() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("slots");
        let (mut slots, found) = Slots::open(&path).expect("created");
        assert_eq!(found, Found::Nothing);
        slots.write(b"one").expect("written");
        slots.write(b"two").expect("written");
        assert_eq!(Slots::open(&path).expect("there").1, Found::Value(b"two".to_vec()));
        // Simulates a torn write of the newer value: generation 2 is in slot 0.
        slots.file.write_all_at(b"torn", 20).expect("written");
        assert_eq!(Slots::open(&path).expect("there").1, Found::Value(b"one".to_vec()));
        slots.file.write_all_at(b"torn", SLOT_DISTANCE + 20).expect("written");
        assert_eq!(Slots::open(&path).expect("there").1, Found::Damaged);
    }
}
