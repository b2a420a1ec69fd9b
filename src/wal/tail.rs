//! The tail: a file for the newest commits, which are moved to sled later.
//!
//! One write and one `fdatasync` make a commit durable. Each area of the file is written with zeros
//! before its first use, so no later sync has to update metadata of the file system.
//!
//! The areas are filled in turn. Each [`Fill`] has a unique name, and each record names its fill,
//! so records of earlier fills are ignored. A record holds one commit:
//!
//! | bytes | content |
//! |---:|---|
//! | 4 | CRC-32 of all that follows |
//! | 4 | length of the values |
//! | 12 | name of the fill |
//! | 8 | number of the first value |
//! | .. | the values, each after its length (4 bytes) |
//!
//! Each record is written after the record before it is on disk. [`read`] therefore collects all
//! complete records, and the numbers of their values show what is missing: an incomplete last
//! record was never acknowledged, and any other one is damage (`ledger`).

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::Advice;
use serde::{Deserialize, Serialize};

use super::error::Error;
use crate::disk::sync;

/// The length of an area. Tests use short areas, so that they use each area many times.
const AREA_BYTES: usize = if cfg!(test) { 256 << 10 } else { 2 << 20 };

/// The number of areas. Together they hold more than a log with short commands, so most values are
/// trimmed before they would be moved to sled.
const AREAS: usize = 8;

/// The number of areas in a new file. The others are added when they are needed.
const FIRST_AREAS: usize = 2;

/// The size of a page in the cache of the system.
const PAGE_BYTES: usize = 4 << 10;

/// The number of zeros for each sync of [`create_in_pieces`].
const PIECE_BYTES: usize = 128 << 10;

/// The alignment of the records.
const ALIGNMENT: usize = 8;

const HEADER_BYTES: usize = 28;

/// The name of one fill of an area.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fill {
    /// A random number for each time that the log leaves the tail empty.
    run: u64,
    count: u32,
}

/// The file, opened for writing.
#[derive(Debug)]
pub(super) struct Tail {
    path: PathBuf,
    file: Arc<File>,
    fill: Fill,
    /// The number of bytes used in the area of this fill.
    used: usize,
    /// The number of areas that are written with zeros.
    areas: usize,
    record: Vec<u8>,
}

/// An area that must be written with zeros before its first use.
#[derive(Debug)]
pub(super) struct Room {
    path: PathBuf,
    file: Arc<File>,
    at: usize,
}

/// A commit that was found in the tail.
#[derive(Debug)]
pub(super) struct Record {
    pub(super) fill: Fill,
    /// The end of the record in its area.
    pub(super) end: usize,
    pub(super) first: u64,
    pub(super) values: Vec<Vec<u8>>,
}

impl Fill {
    fn area(self) -> usize {
        self.count as usize % AREAS
    }

    /// Whether the next fill needs the area of `older`.
    pub(super) fn is_followed_into(self, older: Fill) -> bool {
        (self.count - older.count) as usize + 1 >= AREAS
    }
}

impl Tail {
    /// Opens the file, and creates it if it is missing. Writing continues after `last`, a fill and
    /// the number of bytes used in its area. Without `last` the content of the file is obsolete.
    pub(super) fn open(path: &Path, last: Option<(Fill, usize)>) -> Result<Tail, Error> {
        let io = |error| Error::io(path, error);
        let length = match fs::metadata(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            metadata => metadata.map_err(io)?.len() as usize,
        };
        if last.is_none() && length < FIRST_AREAS * AREA_BYTES {
            create(path, FIRST_AREAS * AREA_BYTES).map_err(io)?;
        }
        let file = Arc::new(OpenOptions::new().write(true).open(path).map_err(io)?);
        let areas = (length / AREA_BYTES).max(FIRST_AREAS);
        let (fill, used) = last.unwrap_or_else(|| (Fill::before_first(), 0));
        Ok(Tail { path: path.to_owned(), file, fill, used, areas, record: Vec::new() })
    }

    /// Begins the next fill.
    pub(super) fn turn(&mut self) -> Fill {
        self.fill.count += 1;
        self.used = 0;
        self.fill
    }

    /// Returns the area of the next fill if it was never used.
    pub(super) fn next_room(&mut self) -> Option<Room> {
        let area = Fill { count: self.fill.count + 1, ..self.fill }.area();
        (area == self.areas).then(|| {
            self.areas += 1;
            let at = area * AREA_BYTES;
            Room { path: self.path.clone(), file: Arc::clone(&self.file), at }
        })
    }

    /// Writes a commit and waits until it is on disk. Returns `false` if this fill has no room for
    /// it.
    pub(super) fn append(&mut self, first: u64, values: &[Vec<u8>]) -> Result<bool, Error> {
        let length = values.iter().map(|value| 4 + value.len()).sum::<usize>();
        if self.used + HEADER_BYTES + length > AREA_BYTES {
            return Ok(false);
        }
        self.record.clear();
        self.record.extend_from_slice(&[0; 4]);
        self.record.extend_from_slice(&(length as u32).to_le_bytes());
        self.record.extend_from_slice(&self.fill.run.to_le_bytes());
        self.record.extend_from_slice(&self.fill.count.to_le_bytes());
        self.record.extend_from_slice(&first.to_le_bytes());
        for value in values {
            self.record.extend_from_slice(&(value.len() as u32).to_le_bytes());
            self.record.extend_from_slice(value);
        }
        let checksum = crc32fast::hash(&self.record[4..]);
        self.record[..4].copy_from_slice(&checksum.to_le_bytes());
        let at = self.fill.area() * AREA_BYTES + self.used;
        let written = self.file.write_all_at(&self.record, at as u64);
        let synced = written.and_then(|()| sync::data(&self.file));
        synced.map_err(|error| Error::io(&self.path, error))?;
        self.used = (self.used + self.record.len()).next_multiple_of(ALIGNMENT);
        Ok(true)
    }
}

impl Fill {
    /// A new name, before the first fill. The first fill uses the first area.
    fn before_first() -> Fill {
        Fill { run: fastrand::u64(..), count: AREAS as u32 - 1 }
    }
}

impl Room {
    /// Writes the area with zeros.
    pub(super) fn make(&self) -> Result<(), Error> {
        let written = write_zeros(&self.file, self.at..self.at + AREA_BYTES);
        let synced = written.and_then(|()| sync::data(&self.file));
        synced.map_err(|error| Error::io(&self.path, error))
    }
}

/// Creates the tail of a new store with many short syncs. That takes longer than one long sync, but
/// other nodes on the same disk can commit in between.
pub(super) fn create_in_pieces(path: &Path) -> Result<(), Error> {
    create(path, PIECE_BYTES).map_err(|error| Error::io(path, error))
}

/// Creates a tail with [`FIRST_AREAS`], and syncs it after each piece.
fn create(path: &Path, piece_bytes: usize) -> io::Result<()> {
    let parent = path.parent().unwrap_or(Path::new("."));
    let new = tempfile::NamedTempFile::new_in(parent)?;
    for at in (0..FIRST_AREAS * AREA_BYTES).step_by(piece_bytes) {
        write_zeros(new.as_file(), at..at + piece_bytes)?;
        sync::data(new.as_file())?;
    }
    new.persist(path).map_err(|error| error.error)?;
    sync::folder(parent)
}

/// Writes zeros page by page. Linux then also caches the file page by page. With one long write, it
/// would handle 2 MiB of the cache for each short commit.
fn write_zeros(file: &File, bytes: Range<usize>) -> io::Result<()> {
    bytes.step_by(PAGE_BYTES).try_for_each(|at| file.write_all_at(&[0; PAGE_BYTES], at as u64))
}

/// Reads the whole file, and also caches it page by page.
fn read_all(path: &Path) -> io::Result<Vec<u8>> {
    sync::drop_cache(path)?;
    let mut file = File::open(path)?;
    rustix::fs::fadvise(&file, 0, None, Advice::Random)?;
    let mut content = Vec::with_capacity(file.metadata()?.len() as usize + 1);
    file.read_to_end(&mut content)?;
    Ok(content)
}

/// Reads the complete records of this fill and of later fills, in the order of their values.
pub(super) fn read(path: &Path, from: Fill) -> Result<Vec<Record>, Error> {
    let content = match read_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(Error::damaged(path, "it is gone, and the newest commits with it"));
        }
        content => content.map_err(|error| Error::io(path, error))?,
    };
    let mut records = Vec::new();
    for area in content.chunks(AREA_BYTES) {
        let mut at = 0;
        while at < area.len() {
            let record = parse(&area[at..], from);
            let length = record.as_ref().map_or(1, |record| record.end);
            at = (at + length).next_multiple_of(ALIGNMENT);
            records.extend(record.map(|record| Record { end: at, ..record }));
        }
    }
    records.sort_unstable_by_key(|record| record.first);
    Ok(records)
}

/// Returns the record at the beginning of `bytes`, with its length as its end.
fn parse(bytes: &[u8], from: Fill) -> Option<Record> {
    let (header, rest) = bytes.split_at_checked(HEADER_BYTES)?;
    let fill = Fill { count: word(&header[16..])?, ..from };
    if header[8..16] != from.run.to_le_bytes() || fill.count < from.count {
        return None;
    }
    let length = word(&header[4..])? as usize;
    let mut body = rest.get(..length)?;
    if word(header)? != crc32fast::hash(&bytes[4..HEADER_BYTES + length]) {
        return None;
    }
    let mut values = Vec::new();
    while let Some(length) = word(body) {
        let (value, next) = body[4..].split_at_checked(length as usize)?;
        values.push(value.to_vec());
        body = next;
    }
    let first = u64::from_le_bytes(header[20..].try_into().ok()?);
    Some(Record { fill, end: HEADER_BYTES + length, first, values })
}

fn word(bytes: &[u8]) -> Option<u32> {
    bytes.first_chunk().map(|word| u32::from_le_bytes(*word))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// This test fails if records of earlier fills are accepted, if an incomplete record is, or if
    /// a fill overwrites the fill before it.
    #[test]
    fn only_complete_records_of_these_fills_count() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("tail");
        let numbers = |fill| -> Vec<u64> {
            read(&path, fill).expect("read").iter().map(|record| record.first).collect()
        };
        let mut tail = Tail::open(&path, None).expect("made");
        let first = tail.turn();
        assert!(tail.append(0, &[vec![1; 1000], vec![2; 100]]).expect("written"));
        assert!(tail.append(2, &[vec![3; 1000]]).expect("written"));
        assert!(!tail.append(3, &[vec![0; AREA_BYTES - 2000]]).expect("no room"));
        assert_eq!(numbers(first), [0, 2]);
        let mut last = first;
        for number in 3..3 + AREAS as u64 {
            assert_eq!(last.is_followed_into(first), number == 2 + AREAS as u64);
            tail.next_room().map_or(Ok(()), |room| room.make()).expect("written");
            last = tail.turn();
            assert!(tail.append(number, &[vec![4; 10]]).expect("written"));
        }
        let expected: Vec<u64> = (2..3 + AREAS as u64).collect();
        assert_eq!(numbers(first), expected, "the beginning is overwritten");
        assert_eq!(numbers(last), expected[AREAS..]);
        let content = fs::read(&path).expect("read");
        assert_eq!(content.len(), AREAS * AREA_BYTES);
        for byte in 0..HEADER_BYTES + 14 {
            let mut torn = content.clone();
            torn[byte] ^= 1;
            fs::write(&path, torn).expect("written");
            assert!(numbers(last).is_empty(), "byte {byte}");
        }
        fs::write(&path, content).expect("written");
        let mut tail = Tail::open(&path, None).expect("opens");
        assert!(numbers(tail.turn()).is_empty(), "another run");
    }
}
