//! The tail: a file for the newest commits, which are moved to sled later.
//!
//! One write and one `fdatasync` make a commit durable. Each area of the file is zeroed before its
//! first use, so no later sync has to update file system metadata.
//!
//! The areas are written in rotation, and one use of an area is a [`Fill`]. Each record has the
//! unique id of its fill, so stale records from earlier fills are ignored. A record is one commit:
//!
//! | bytes | content |
//! |---:|---|
//! | 4 | CRC-32 of all that follows |
//! | 4 | length of the values |
//! | 12 | id of the fill |
//! | 8 | number of the first value |
//! | .. | the values, each after its length (4 bytes) |
//!
//! The areas form a ring of 16 MiB. The ring grows to 64 MiB if an area is due for reuse but much
//! of it is untrimmed. A clean stop shrinks it. Without growth, sled would write long values
//! several times, just before they are trimmed. The signpost (`journal`) records the ring size.
//!
//! Each record begins at a block boundary and is padded with zeros to whole blocks, so no write
//! touches a block with an acknowledged record. Release 0.2.0 began records at multiples of 8
//! bytes, and each release reads both layouts.
//!
//! Each record is written only after the previous record is on disk. [`read`] collects all complete
//! records, and `log_codec` checks their sequence numbers. An incomplete last record was never
//! acknowledged; any other missing record is damage. An unreadable block is no torn write, so the
//! log is refused if such a block lies where the next record could be. Any other unreadable block
//! is at worst a gap, and is overwritten with zeros before the first commit.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::device::{AREA_BYTES, BLOCK_BYTES, Device, OsDevice, TailFile, write_zeros};
use super::error::Error;
use crate::storage::disk::blocks::{self, Blocks};
use crate::storage::disk::repairs;

const LOG_TARGET: &str = "indelible::wal::journal";

/// The reason for refusing a log whose last record may be unreadable.
pub(super) const UNREADABLE_END: &str =
    "the file `tail` has an unreadable block that may hold the last commit";

/// The number of areas in the ring. With short commands the ring holds more than the untrimmed log,
/// so most values are trimmed before they would be moved to sled.
const AREAS: usize = 8;

/// The number of areas in the enlarged ring: twice the size of a log with long commands.
const LONG_AREAS: usize = 32;

/// The number of areas in a new file. The others are added when they are needed.
const FIRST_AREAS: usize = 2;

/// The alignment of the records of release 0.2.0.
const OLD_ALIGNMENT: usize = 8;

const HEADER_BYTES: usize = 28;

/// The id of a fill: one use of one area of the tail's ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fill {
    /// A random number, drawn whenever the tail is opened empty.
    pub(super) run: u64,
    pub(super) count: u32,
    /// The `count` of the first fill in the enlarged ring; `None` while the ring is not enlarged.
    pub(super) long_from: Option<u32>,
}

/// The place at which the next record is written.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    pub(super) fill: Fill,
    /// The number of bytes used in the area of the fill.
    pub(super) used: usize,
}

/// The byte range of a value in the tail file, and the checksum of the value.
#[derive(Clone, Debug)]
pub(super) struct ValueLocation {
    bytes: Range<usize>,
    checksum: u32,
}

/// The tail file, opened for writing.
#[derive(Debug)]
pub(super) struct Tail {
    path: PathBuf,
    file: Arc<dyn TailFile>,
    /// The checkpointer's own descriptor. Linux reports a failed write-back once per descriptor, so
    /// with a shared descriptor the checkpointer's sync could consume the error of a commit.
    checkpointer_file: Arc<dyn TailFile>,
    area_bytes: usize,
    fill: Fill,
    /// The number of bytes used in the area of this fill.
    used: usize,
    /// The number of areas that are already preallocated.
    areas: usize,
    record: Vec<u8>,
}

/// An area of the tail file that must be zeroed before its first use.
#[derive(Debug)]
pub(super) struct Preallocation {
    path: PathBuf,
    file: Arc<dyn TailFile>,
    bytes: Range<usize>,
}

/// A commit that was found in the tail.
#[derive(Debug)]
pub(super) struct TailRecord {
    pub(super) fill: Fill,
    /// The end of the record in its area.
    pub(super) end: usize,
    pub(super) first: u64,
    pub(super) values: Vec<(ValueLocation, Vec<u8>)>,
}

/// The content of the tail at a start.
#[derive(Debug)]
pub(super) struct TailContent {
    /// The complete records, sorted by sequence number.
    pub(super) records: Vec<TailRecord>,
    /// The end of the last record.
    pub(super) end: Position,
    /// Whether an incomplete record follows.
    pub(super) has_torn_record: bool,
    /// The offsets of the unreadable blocks.
    pub(super) unreadable: Vec<usize>,
}

/// A search for the records of the fill `from` and of later fills.
struct Search {
    area_bytes: usize,
    from: Fill,
    records: Vec<TailRecord>,
    /// The headers that name the run, by their file offsets. Their records may be incomplete.
    headers: BTreeMap<usize, [u8; HEADER_BYTES]>,
}

impl ValueLocation {
    fn of(value: &[u8], at: usize) -> ValueLocation {
        ValueLocation { bytes: at..at + value.len(), checksum: crc32fast::hash(value) }
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }
}

impl Fill {
    /// Returns the id that precedes the first fill, so that the first fill uses area 0.
    fn before_first(run: u64) -> Fill {
        Fill { run, count: AREAS as u32 - 1, long_from: None }
    }

    /// Returns a fill from which [`read`] finds all records of a run, in a ring of either size.
    pub(super) fn first_of(run: u64) -> Fill {
        Fill { run, count: 0, long_from: Some(0) }
    }

    fn areas(self) -> usize {
        if self.long_from.is_some() { LONG_AREAS } else { AREAS }
    }

    fn area(self) -> usize {
        (self.count - self.long_from.unwrap_or(0)) as usize % self.areas()
    }

    /// Whether the fill after this one will overwrite the area of `older`.
    pub(super) fn next_overwrites(self, older: Fill) -> bool {
        (self.count - older.count) as usize + 1 >= self.areas()
    }
}

impl Position {
    /// The places at which the next record can begin: here, in the next block, or in the next area.
    fn next_places(self, area_bytes: usize) -> impl Iterator<Item = Position> {
        let next_block = Position { used: self.used.next_multiple_of(BLOCK_BYTES), ..self };
        let next_area =
            Position { fill: Fill { count: self.fill.count + 1, ..self.fill }, used: 0 };
        [self, next_block, next_area].into_iter().filter(move |place| place.used < area_bytes)
    }
}

impl Tail {
    /// Opens or creates the tail file. Writing continues at `last`. Without `last` the content of
    /// the file is obsolete.
    pub(super) fn open(device: &dyn Device, last: Option<Position>) -> Result<Tail, Error> {
        let path = device.tail_path();
        let area_bytes = device.area_bytes();
        let io = |error| Error::io(path, error);
        let length = device.tail_bytes().map_err(io)?;
        // With `last`, the file holds acknowledged commits, and is never replaced.
        if last.is_none() && length < FIRST_AREAS * area_bytes {
            device.create_tail(FIRST_AREAS * area_bytes).map_err(io)?;
        }
        let file = device.open_tail().map_err(io)?;
        // The file is opened twice, so that each thread learns of a failed write-back.
        let checkpointer_file = device.open_tail().map_err(io)?;
        // An area whose zeroing a crash has cut short does not count, and is zeroed again.
        let areas = (length / area_bytes).max(FIRST_AREAS);
        let Position { fill, used } = match last {
            Some(last) => last,
            // The old records stay in the file. With a new run, none of them passes for a new one.
            None => Position { fill: Fill::before_first(device.random()), used: 0 },
        };
        // The last record may end within a block. Another write there could tear that record.
        let used = used.next_multiple_of(BLOCK_BYTES);
        let path = path.to_owned();
        let record = Vec::new();
        Ok(Tail { path, file, checkpointer_file, area_bytes, fill, used, areas, record })
    }

    /// Overwrites these unreadable blocks, which makes the disk replace their sectors.
    pub(super) fn erase(&self, unreadable: &[usize]) -> Result<(), Error> {
        if unreadable.is_empty() {
            return Ok(());
        }
        let erase = |at: &usize| write_zeros(self.file.as_ref(), *at..at + BLOCK_BYTES);
        let erased = unreadable.iter().try_for_each(erase).and_then(|()| self.file.sync());
        erased.map_err(|error| Error::io(&self.path, error))?;
        repairs::record(&self.path);
        tracing::warn!(
            target: LOG_TARGET,
            "{}: overwrote {} KiB that could not be read. Check the disk for errors",
            self.path.display(),
            unreadable.len() * (BLOCK_BYTES >> 10)
        );
        Ok(())
    }

    /// Advances to the next area of the ring, and returns the id of the new fill.
    pub(super) fn next_fill(&mut self) -> Fill {
        self.fill.count += 1;
        self.used = 0;
        self.fill
    }

    /// The number of bytes by which the ring can grow now, if any. The ring can grow only while its
    /// last area is being written, because existing fills must not change their areas.
    pub(super) fn growth(&self) -> Option<usize> {
        let is_last = self.fill.long_from.is_none() && self.fill.area() == AREAS - 1;
        is_last.then_some((LONG_AREAS - AREAS) * self.area_bytes)
    }

    /// Enlarges the ring, and returns the new [`Fill::long_from`]. The signpost must record that
    /// value before the next fill begins.
    pub(super) fn grow(&mut self) -> u32 {
        assert!(self.growth().is_some(), "a ring grows at its end");
        *self.fill.long_from.insert(self.fill.count + 1 - AREAS as u32)
    }

    /// Reads a value from the tail file. The page cache usually has it, so no copy is held.
    pub(super) fn value(&self, place: &ValueLocation) -> Result<Vec<u8>, Error> {
        let mut value = vec![0; place.len()];
        let read = self.file.read(&mut value, place.bytes.start);
        read.map_err(|error| Error::io(&self.path, error))?;
        // The value was synced, so this is damage. The caller must not copy it to sled.
        if crc32fast::hash(&value) != place.checksum {
            return Err(Error::damaged(&self.path, "checksum mismatch"));
        }
        Ok(value)
    }

    /// Returns the next fill's area if it was never used, and so must be zeroed first.
    pub(super) fn next_preallocation(&mut self) -> Option<Preallocation> {
        let area = Fill { count: self.fill.count + 1, ..self.fill }.area();
        if area != self.areas {
            // A used area needs no zeros: its old records have the ids of other fills.
            return None;
        }
        self.areas += 1;
        let bytes = area * self.area_bytes..self.areas * self.area_bytes;
        let file = Arc::clone(&self.checkpointer_file);
        Some(Preallocation { path: self.path.clone(), file, bytes })
    }

    /// Writes a commit and waits until it is on disk. Returns the positions of its values, or
    /// `None` if the current area has no room for the commit.
    pub(super) fn append(
        &mut self,
        first: u64,
        values: &[Vec<u8>],
    ) -> Result<Option<Vec<ValueLocation>>, Error> {
        let length = values.iter().map(|value| 4 + value.len()).sum::<usize>();
        // Records share no block, so a power cut during this write cannot tear an earlier commit.
        let bytes = (HEADER_BYTES + length).next_multiple_of(BLOCK_BYTES);
        if self.used + bytes > self.area_bytes {
            return Ok(None);
        }
        let at = self.fill.area() * self.area_bytes + self.used;
        let mut places = Vec::with_capacity(values.len());
        self.record.clear();
        self.record.extend_from_slice(&[0; 4]);
        self.record.extend_from_slice(&(length as u32).to_le_bytes());
        self.record.extend_from_slice(&self.fill.run.to_le_bytes());
        self.record.extend_from_slice(&self.fill.count.to_le_bytes());
        self.record.extend_from_slice(&first.to_le_bytes());
        for value in values {
            self.record.extend_from_slice(&(value.len() as u32).to_le_bytes());
            places.push(ValueLocation::of(value, at + self.record.len()));
            self.record.extend_from_slice(value);
        }
        let checksum = crc32fast::hash(&self.record[4..]);
        self.record[..4].copy_from_slice(&checksum.to_le_bytes());
        // A write of a partial block would make Linux read the block first, unless it is cached.
        self.record.resize(bytes, 0);
        let written = self.file.write(&self.record, at);
        // Each record is synced before the next is written, so a power cut can tear only the last.
        written.and_then(|()| self.file.sync()).map_err(|error| Error::io(&self.path, error))?;
        self.used += bytes;
        Ok(Some(places))
    }
}

impl Preallocation {
    /// Fills the area with zeros and syncs the file.
    pub(super) fn run(&self) -> Result<(), Error> {
        let written = write_zeros(self.file.as_ref(), self.bytes.clone());
        written.and_then(|()| self.file.sync()).map_err(|error| Error::io(&self.path, error))
    }
}

/// Creates the tail file of the new store at `path`, with many short syncs.
pub(super) fn create_in_pieces(path: &Path) -> Result<(), Error> {
    let folder = OsDevice::new(path);
    let created = folder.create_tail_in_pieces(FIRST_AREAS * AREA_BYTES);
    created.map_err(|error| Error::io(folder.tail_path(), error))
}

/// Reads the complete records of the fill `from` and of later fills.
pub(super) fn read(device: &dyn Device, from: Fill) -> Result<TailContent, Error> {
    let path = device.tail_path();
    let mut search = Search::new(device.area_bytes(), from);
    let mut unreadable = Vec::new();
    let read = device.read_areas(&mut |start, area| {
        search.add_area(&area.bytes, start);
        unreadable.extend(area.unreadable.iter().map(|at| start + at));
    });
    match read {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // The file is durable before any signpost is written, so no crash explains this.
            return Err(Error::damaged(path, "this write-ahead log file is missing"));
        }
        read => read.map_err(|error| Error::io(path, error))?,
    }
    let Search { area_bytes, records, headers, .. } = search.finish();
    let after = |last: &TailRecord| Position { fill: last.fill, used: last.end };
    // The signpost is written before the first record, so its fill may be empty after a crash.
    let end = records.last().map_or(Position { fill: from, used: 0 }, after);
    let mut has_torn_record = false;
    for Position { fill, used } in end.next_places(area_bytes) {
        let at = fill.area() * area_bytes + used;
        let header = headers.get(&at).filter(|header| fill_of(*header, fill) == Some(fill));
        has_torn_record |= header.is_some();
        let length = header.map_or(HEADER_BYTES, |header| record_bytes(header));
        if blocks::overlap(&unreadable, at..at + length) {
            return Err(Error::damaged(path, UNREADABLE_END));
        }
    }
    Ok(TailContent { records, end, has_torn_record, unreadable })
}

/// Whether an unreadable block may hold a record after these, in a ring of unknown size and fill.
pub(super) fn may_hide_record(content: &Blocks, area_bytes: usize, records: &[TailRecord]) -> bool {
    let last_value = records.last().and_then(|record| record.values.last());
    let aligned = |end: usize| [OLD_ALIGNMENT, BLOCK_BYTES].map(|unit| end.next_multiple_of(unit));
    let after_last = last_value.into_iter().flat_map(|(place, _)| aligned(place.bytes.end));
    (0..content.bytes.len()).step_by(area_bytes).chain(after_last).any(|at| {
        let length = record_bytes(content.bytes.get(at..).unwrap_or_default());
        content.is_unreadable(at..at + length.min(area_bytes - at % area_bytes))
    })
}

/// The length that the record at the start of `bytes` claims, and at least that of a header.
fn record_bytes(bytes: &[u8]) -> usize {
    HEADER_BYTES + bytes.get(4..).and_then(word).unwrap_or(0) as usize
}

/// The fill that a record's header names, if that is `from` or a later one of its run.
fn fill_of(header: &[u8], from: Fill) -> Option<Fill> {
    let fill = Fill { count: word(&header[16..])?, ..from };
    (header[8..16] == from.run.to_le_bytes() && fill.count >= from.count).then_some(fill)
}

/// Returns the complete records of the fill `from` and of later fills, sorted by sequence number.
pub(super) fn records(content: &[u8], area_bytes: usize, from: Fill) -> Vec<TailRecord> {
    let mut search = Search::new(area_bytes, from);
    for (index, area) in content.chunks(area_bytes).enumerate() {
        search.add_area(area, index * area_bytes);
    }
    search.finish().records
}

impl Search {
    fn new(area_bytes: usize, from: Fill) -> Search {
        Search { area_bytes, from, records: Vec::new(), headers: BTreeMap::new() }
    }

    /// Searches the area that begins at the file offset `start`.
    fn add_area(&mut self, area: &[u8], start: usize) {
        if start >= self.from.areas() * self.area_bytes {
            return;
        }
        let mut at = 0;
        while let Some(skipped) = area.get(at..).and_then(|rest| find_run(rest, self.from.run)) {
            at += skipped;
            self.headers.extend(area[at..].first_chunk().map(|header| (start + at, *header)));
            let record = parse(&area[at..], start + at, self.from);
            // The search goes on after invalid bytes. Damage before the last record then shows as a
            // gap in the numbers, and is not taken for the torn end of the log.
            let length = record.as_ref().map_or(1, |record| record.end);
            at = (at + length).next_multiple_of(OLD_ALIGNMENT);
            self.records.extend(record.map(|record| TailRecord { end: at, ..record }));
        }
    }

    fn finish(mut self) -> Search {
        // The ring wraps, so the order in the file is not the order of the commits.
        self.records.sort_unstable_by_key(|record| record.first);
        self
    }
}

/// Returns the offset of the first header that names this run, whether or not it is valid.
fn find_run(bytes: &[u8], run: u64) -> Option<usize> {
    let (words, _) = bytes.get(8..)?.as_chunks::<OLD_ALIGNMENT>();
    words.iter().position(|word| *word == run.to_le_bytes()).map(|at| at * OLD_ALIGNMENT)
}

/// Returns the id of the newest run in the `content` of the tail file, unless damage hides it.
pub(super) fn newest_run(content: &[u8]) -> Option<u64> {
    // Each run begins in the first area, so the first record in the file is of the newest run.
    let run = u64::from_le_bytes(*content.get(8..)?.first_chunk()?);
    // A user could guess an id that damage has left, such as 0, and imitate its records.
    parse(content, 0, Fill::first_of(run)).map(|_| run)
}

/// Whether a commit with values of these lengths fits in an area.
pub(super) fn fits(lengths: impl Iterator<Item = usize>, area_bytes: usize) -> bool {
    HEADER_BYTES + lengths.map(|length| 4 + length).sum::<usize>() <= area_bytes
}

/// Parses the record at the start of `bytes`, which begin at file offset `at`. The field `end` of
/// the result is the record's length.
fn parse(bytes: &[u8], at: usize, from: Fill) -> Option<TailRecord> {
    let (header, rest) = bytes.split_at_checked(HEADER_BYTES)?;
    // An area is not erased before its reuse, so it may hold intact records of earlier fills.
    let fill = fill_of(header, from)?;
    let length = word(&header[4..])? as usize;
    let mut body = rest.get(..length)?;
    // Such a record is torn or damaged. `log_codec` decides which, by the records that follow and
    // by the high-water mark.
    if word(header)? != crc32fast::hash(&bytes[4..HEADER_BYTES + length]) {
        return None;
    }
    let mut values = Vec::new();
    while let Some(value_bytes) = word(body) {
        let (value, next) = body[4..].split_at_checked(value_bytes as usize)?;
        let end = at + HEADER_BYTES + length - next.len();
        values.push((ValueLocation::of(value, end - value.len()), value.to_vec()));
        body = next;
    }
    let first = u64::from_le_bytes(header[20..].try_into().ok()?);
    Some(TailRecord { fill, end: HEADER_BYTES + length, first, values })
}

fn word(bytes: &[u8]) -> Option<u32> {
    bytes.first_chunk().map(|word| u32::from_le_bytes(*word))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Fails if an old or incomplete record is accepted, or if a fill overwrites the previous fill.
    #[test]
    fn stale_and_incomplete_records_are_ignored() {
        let folder = tempfile::tempdir().expect("a folder");
        let (path, device) = (folder.path().join("tail"), OsDevice::new(folder.path()));
        let numbers = |fill| -> Vec<u64> {
            read(&device, fill).expect("read").records.iter().map(|record| record.first).collect()
        };
        let mut tail = Tail::open(&device, None).expect("made");
        let first = tail.next_fill();
        assert!(tail.append(0, &[vec![1; 1000], vec![2; 100]]).expect("written").is_some());
        assert!(tail.append(2, &[vec![3; 1000]]).expect("written").is_some());
        assert!(tail.append(3, &[vec![0; AREA_BYTES - 2000]]).expect("no room").is_none());
        assert_eq!(numbers(first), [0, 2]);
        let mut last = first;
        for number in 3..3 + AREAS as u64 {
            assert_eq!(last.next_overwrites(first), number == 2 + AREAS as u64);
            tail.next_preallocation().map_or(Ok(()), |it| it.run()).expect("written");
            last = tail.next_fill();
            assert!(tail.append(number, &[vec![4; 10]]).expect("written").is_some());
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
        let mut tail = Tail::open(&device, None).expect("opens");
        assert!(numbers(tail.next_fill()).is_empty(), "another run");
    }

    /// Fails if packed records are not read, or if the first write after them touches their block.
    #[test]
    fn a_tail_of_release_0_2_0_continues_in_the_next_block() {
        let folder = tempfile::tempdir().expect("a folder");
        let (path, device) = (folder.path().join("tail"), OsDevice::new(folder.path()));
        let mut tail = Tail::open(&device, None).expect("made");
        let fill = tail.next_fill();
        (0..3).for_each(|first| {
            assert!(tail.append(first, &[vec![1; 99]]).expect("written").is_some())
        });
        let aligned = fs::read(&path).expect("read");
        let length = (HEADER_BYTES + 4 + 99).next_multiple_of(OLD_ALIGNMENT);
        let records = aligned.chunks(BLOCK_BYTES).take(3).flat_map(|block| &block[..length]);
        let mut packed: Vec<u8> = records.copied().collect();
        packed.resize(aligned.len(), 0);
        fs::write(&path, &packed).expect("written");

        let end = read(&device, fill).expect("read").end;
        let mut tail = Tail::open(&device, Some(end)).expect("opens");
        assert!(tail.append(3, &[vec![2; 99]]).expect("written").is_some());
        assert!(fs::read(&path).expect("read")[..BLOCK_BYTES] == packed[..BLOCK_BYTES]);
        let found = read(&device, fill).expect("read").records;
        assert_eq!(found.iter().map(|record| record.first).collect::<Vec<_>>(), [0, 1, 2, 3]);
    }
}
