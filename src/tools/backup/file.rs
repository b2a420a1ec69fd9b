//! The file of a backup: a header with the snapshot, and then the archive in pages.
//!
//! Each piece has a checksum that continues that of the piece before. So a piece that is damaged,
//! missing or out of place is found. The snapshot names the extent of the archive, so the end of
//! the file is known as well.

use std::fs::File;
use std::io::{BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use super::{Error, unfinished};
use crate::paxos::Slot;
use crate::rsm::{Extent, Snapshot};
use crate::storage::disk::sync;
use crate::wire::codec;

const MAGIC: [u8; 8] = *b"INDELBAK";

const VERSION: u8 = 1;

/// The length of the checksum and the length in front of each piece.
const HEAD_BYTES: u64 = 8;

/// The first piece of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The name of the cluster.
    pub cluster: String,
    /// The service in the cluster file, or the name of an application's own. Release 0.2.0 wrote
    /// `chat` for the latter, as this one does if the service has no name.
    pub service: String,
    /// The time of the backup, in milliseconds since 1970. For a backup from stopped stores, this
    /// is the log time of its last command.
    pub made_ms: u64,
    /// The state of the cluster.
    pub snapshot: Snapshot,
}

/// A page of the archive.
pub(super) type Page = Vec<(Slot, Bytes)>;

/// A backup that is being written. It gets its name at the end. Dropping it removes it.
#[derive(Debug)]
pub(super) struct Writer {
    target: PathBuf,
    temporary: NamedTempFile,
    file: BufWriter<File>,
    checksum: u32,
    bytes: u64,
}

impl Writer {
    /// Creates the file beside its target, which must not exist.
    pub(super) fn create(target: &Path) -> Result<Writer, Error> {
        if target.symlink_metadata().is_ok() {
            return Err(Error::Exists(target.to_owned()));
        }
        let io = |error| Error::io(target, error);
        let temporary = unfinished::create(target).map_err(io)?;
        let file = BufWriter::new(temporary.as_file().try_clone().map_err(io)?);
        let target = target.to_owned();
        let mut writer = Writer { target, temporary, file, checksum: 0, bytes: 0 };
        writer.write(&MAGIC)?;
        writer.write(&[VERSION])?;
        Ok(writer)
    }

    /// Adds the header, or a page of the archive.
    pub(super) fn add(&mut self, piece: &impl Serialize) -> Result<(), Error> {
        let body = codec::encode(piece);
        let length = u32::try_from(body.len()).map_err(|_| {
            let error = std::io::Error::other("a state of more than 4 GiB has no backup");
            Error::io(&self.target, error)
        })?;
        self.checksum = checksum(self.checksum, length, &body);
        self.write(&self.checksum.to_le_bytes())?;
        self.write(&length.to_le_bytes())?;
        self.write(&body)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.bytes += bytes.len() as u64;
        self.file.write_all(bytes).map_err(|error| Error::io(&self.target, error))
    }

    /// Makes the file durable and gives it its name. Returns its size in bytes.
    pub(super) fn finish(self) -> Result<u64, Error> {
        let Writer { target, temporary, mut file, bytes, .. } = self;
        file.flush().map_err(|error| Error::io(&target, error))?;
        match sync::name(temporary, &target) {
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {
                Err(Error::Exists(target))
            }
            named => named.map(|()| bytes).map_err(|error| Error::io(&target, error)),
        }
    }
}

/// Returns the checksum of a piece, which continues that of the piece before.
fn checksum(before: u32, length: u32, body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new_with_initial(before);
    hasher.update(&length.to_le_bytes());
    hasher.update(body);
    hasher.finalize()
}

/// A backup that is read from its beginning to its end. Each piece is checked.
#[derive(Debug)]
pub struct Reader {
    path: PathBuf,
    file: BufReader<File>,
    /// The number of bytes read.
    at: u64,
    /// The size of the file in bytes.
    bytes: u64,
    checksum: u32,
    header: Header,
    /// The extent of all pages read.
    extent: Extent,
}

impl Reader {
    /// Opens a backup, and reads its header.
    ///
    /// # Errors
    ///
    /// If the file cannot be read, is no backup, or is damaged there.
    pub fn open(path: &Path) -> Result<Reader, Error> {
        let io = |error| Error::io(path, error);
        let file = File::open(path).map_err(io)?;
        let metadata = file.metadata().map_err(io)?;
        let mut file = BufReader::new(file);
        let mut begin = [0; MAGIC.len() + 1];
        if !metadata.is_file() || metadata.len() < begin.len() as u64 {
            return Err(Error::Foreign(path.to_owned()));
        }
        file.read_exact(&mut begin).map_err(io)?;
        let [magic @ .., found] = begin;
        if magic != MAGIC {
            return Err(Error::Foreign(path.to_owned()));
        }
        if found != VERSION {
            return Err(Error::Newer { path: path.to_owned(), found, known: VERSION });
        }
        let mut pieces =
            Pieces { path, file: &mut file, at: begin.len() as u64, bytes: metadata.len() };
        let (checksum, header) = pieces.next(0)?;
        let at = pieces.at;
        let (path, extent) = (path.to_owned(), Extent::default());
        Ok(Reader { path, file, at, bytes: metadata.len(), checksum, header, extent })
    }

    /// The header of the backup.
    #[must_use]
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// The size of the file in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the next page of the archive, or `None` at the end of the backup.
    ///
    /// # Errors
    ///
    /// If the file cannot be read, or is damaged there.
    pub fn page(&mut self) -> Result<Option<Vec<(Slot, Bytes)>>, Error> {
        let whole = self.header.snapshot.archive;
        if self.extent == whole {
            return match self.at == self.bytes {
                true => Ok(None),
                false => Err(self.damaged(self.at, "more follows than belongs to it")),
            };
        }
        let begin = self.at;
        let Reader { path, file, at, bytes, checksum, .. } = self;
        let mut pieces = Pieces { path, file, at: *at, bytes: *bytes };
        let (next, page): (u32, Page) = pieces.next(*checksum)?;
        (*at, *checksum) = (pieces.at, next);
        for (slot, body) in &page {
            if *slot < self.extent.end || self.extent.entries == whole.entries {
                return Err(self.damaged(begin, "its entries are out of order"));
            }
            self.extent = self.extent.then(*slot, body);
        }
        Ok(Some(page))
    }

    fn damaged(&self, at: u64, what: &str) -> Error {
        Error::Damaged { path: self.path.clone(), at, what: what.to_owned() }
    }
}

/// The unread pieces of a backup.
struct Pieces<'a> {
    path: &'a Path,
    file: &'a mut BufReader<File>,
    at: u64,
    bytes: u64,
}

impl Pieces<'_> {
    /// Reads the next piece. Returns its checksum, too.
    fn next<T: DeserializeOwned>(&mut self, before: u32) -> Result<(u32, T), Error> {
        let begin = self.at;
        let damaged = |what: &str| Error::Damaged {
            path: self.path.to_owned(),
            at: begin,
            what: what.to_owned(),
        };
        let io = |error| Error::io(self.path, error);
        let left = (self.bytes - begin).checked_sub(HEAD_BYTES);
        let left = left.ok_or_else(|| damaged("it is cut short"))?;
        let (mut found, mut length) = ([0; 4], [0; 4]);
        self.file.read_exact(&mut found).map_err(io)?;
        self.file.read_exact(&mut length).map_err(io)?;
        let length = u32::from_le_bytes(length);
        // A damaged length must not take all memory.
        if u64::from(length) > left {
            return Err(damaged("it is cut short"));
        }
        let mut body = vec![0; length as usize];
        self.file.read_exact(&mut body).map_err(io)?;
        let checksum = checksum(before, length, &body);
        if checksum != u32::from_le_bytes(found) {
            return Err(damaged("its checksum does not match"));
        }
        let piece = codec::decode(&body).map_err(|error| damaged(&error.to_string()))?;
        self.at = begin + HEAD_BYTES + u64::from(length);
        Ok((checksum, piece))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::fs;

    use super::*;
    use crate::rsm::{Sessions, StateMachine};
    use crate::services::lock::Locks;

    /// Writes a backup of a cluster with three entries on two pages. Its state is before slot 9.
    /// The state of any service but the locks is empty, which the polls cannot read.
    pub(in crate::tools::backup) fn write(target: &Path, service: &str) -> Result<u64, Error> {
        let entry = |slot: u64| (Slot(slot), Bytes::from(slot.to_string().repeat(5)));
        let pages = [vec![entry(1), entry(4)], vec![entry(7)]];
        let archive = pages
            .iter()
            .flatten()
            .fold(Extent::default(), |extent, (slot, body)| extent.then(*slot, body));
        let snapshot = Snapshot {
            applied: Slot(9),
            time_ms: 5,
            hash: 6,
            checkpoint: None,
            archive,
            sessions: Sessions::default(),
            machine: if service == "lock" {
                Locks::default().snapshot().into()
            } else {
                Bytes::new()
            },
        };
        let mut file = Writer::create(target)?;
        let (cluster, service) = ("room".to_owned(), service.to_owned());
        file.add(&Header { cluster, service, made_ms: 1_700_000_000_000, snapshot })?;
        pages.iter().try_for_each(|page| file.add(page))?;
        file.finish()
    }

    fn read(path: &Path) -> Result<usize, Error> {
        let mut reader = Reader::open(path)?;
        let mut entries = 0;
        while let Some(page) = reader.page()? {
            entries += page.len();
        }
        Ok(entries)
    }

    /// Fails if a checksum leaves out a byte, or if a file may end early or late.
    #[test]
    fn damage_at_any_byte_is_found() {
        let folder = tempfile::tempdir().expect("a folder");
        let (whole, damaged) = (folder.path().join("whole"), folder.path().join("damaged"));
        write(&whole, "chat").expect("written");
        assert_eq!(read(&whole).expect("whole"), 3);
        let bytes = fs::read(&whole).expect("reads");
        let refused = |bytes: &[u8], what: &str| {
            fs::write(&damaged, bytes).expect("writes");
            assert!(read(&damaged).is_err(), "{what}");
        };
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << (at % 8);
            refused(&flipped, &format!("a flip in byte {at}"));
            refused(&bytes[..at], &format!("the first {at} bytes"));
        }
        refused(&[&bytes[..], &[0]].concat(), "a byte more");
    }

    /// Fails if the format changes without a new version: older backups would be lost.
    #[test]
    fn the_file_is_as_it_was() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("backup");
        let length = write(&path, "chat").expect("written");
        let bytes = fs::read(&path).expect("reads");
        assert_eq!((length, crc32fast::hash(&bytes)), (225, 0xb6f0_6a10));
    }

    /// Fails if a backup replaces a file, or leaves parts behind.
    #[test]
    fn an_existing_file_stays_and_an_unfinished_one_goes() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("backup");
        drop(Writer::create(&path).expect("created"));
        assert_eq!(fs::read_dir(folder.path()).expect("reads").count(), 0);
        let late = Writer::create(&path).expect("created");
        fs::write(&path, "mine").expect("writes");
        assert!(matches!(late.finish(), Err(Error::Exists(_))));
        assert!(matches!(write(&path, "chat"), Err(Error::Exists(_))));
        assert_eq!(fs::read_to_string(&path).expect("reads"), "mine");
        assert_eq!(fs::read_dir(folder.path()).expect("reads").count(), 1);
    }
}
