//! The bytes of an encoded snapshot, which may be too large for memory and are read in pieces.

use std::fmt::Debug;
use std::io;
use std::sync::Arc;

use bytes::{Buf, Bytes};

use super::archive_store::ArchiveError;
use super::snapshot::SnapshotHasher;

/// A function that writes an encoded snapshot to a stream.
pub type WriteSnapshot<'a> = dyn FnMut(&mut dyn io::Write) -> io::Result<()> + 'a;

/// Bytes that never change, in memory or in a file.
pub(crate) trait ReadAt: Debug + Send + Sync {
    /// Reads a range that lies within the bytes.
    fn read_at(&self, offset: u64, length: usize) -> Result<Bytes, ArchiveError>;
}

/// A file that is never synced, so that a power cut may leave any content.
pub(crate) trait Scratch: ReadAt {
    fn write_at(&self, bytes: &[u8], offset: u64) -> Result<(), ArchiveError>;

    /// Discards the content.
    fn clear(&self) -> Result<(), ArchiveError>;
}

/// An encoded snapshot. It stays readable after the store has removed its file.
#[derive(Clone, Debug)]
pub struct SnapshotBytes {
    length: u64,
    source: Arc<dyn ReadAt>,
}

/// A stream over the rest of a snapshot.
#[derive(Debug)]
pub(crate) struct Reader<'a> {
    bytes: &'a SnapshotBytes,
    /// The offset after `piece`.
    offset: u64,
    piece: Bytes,
    /// The error of the store, which a consumer of the stream might report as its own.
    fault: Option<ArchiveError>,
}

/// The part of a snapshot that has arrived so far. The default spool is in memory.
#[derive(Clone, Debug, Default)]
pub struct Spool {
    file: Option<Arc<dyn Scratch>>,
    memory: Vec<u8>,
    length: u64,
    hash: SnapshotHasher,
    /// The number of bytes that an earlier process has left in the file. They count as arrived once
    /// [`resume`](Spool::resume) has hashed them.
    inherited: u64,
}

const PIECE_BYTES: usize = 256 << 10;

impl SnapshotBytes {
    pub(crate) fn new(length: u64, source: Arc<dyn ReadAt>) -> SnapshotBytes {
        SnapshotBytes { length, source }
    }

    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    /// Reads `bytes_max` bytes from `offset` on, or fewer at the end.
    pub(crate) fn read(&self, offset: u64, bytes_max: usize) -> Result<Bytes, ArchiveError> {
        match self.length.saturating_sub(offset).min(bytes_max as u64) {
            // The offset may lie beyond the end, where the source must not be read.
            0 => Ok(Bytes::new()),
            length => self.source.read_at(offset, length as usize),
        }
    }

    /// Reads all bytes, piece by piece.
    pub(crate) fn pieces(&self) -> impl Iterator<Item = Result<Bytes, ArchiveError>> {
        (0..self.length).step_by(PIECE_BYTES).map(|offset| self.read(offset, PIECE_BYTES))
    }

    pub(crate) fn reader(&self, offset: u64) -> Reader<'_> {
        Reader { bytes: self, offset, piece: Bytes::new(), fault: None }
    }
}

impl From<Bytes> for SnapshotBytes {
    fn from(bytes: Bytes) -> SnapshotBytes {
        SnapshotBytes::new(bytes.len() as u64, Arc::new(bytes))
    }
}

impl ReadAt for Bytes {
    fn read_at(&self, offset: u64, length: usize) -> Result<Bytes, ArchiveError> {
        Ok(self.slice(offset as usize..offset as usize + length))
    }
}

impl Reader<'_> {
    /// Returns the error of the store, if any read has failed.
    pub(crate) fn finish(self) -> Result<(), ArchiveError> {
        self.fault.map_or(Ok(()), Err)
    }
}

impl io::Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.piece.is_empty() {
            match self.bytes.read(self.offset, PIECE_BYTES) {
                Ok(piece) => self.piece = piece,
                // The service would report this as an unreadable snapshot. The original is kept for
                // `finish`, so that the node blames the disk.
                Err(error) => return Err(io::Error::other(self.fault.insert(error).to_string())),
            }
            self.offset += self.piece.len() as u64;
        }
        let length = buffer.len().min(self.piece.len());
        self.piece.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }

    fn read_to_end(&mut self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        // A buffer that grows by doubling would leave its earlier copies with the allocator.
        let rest = self.piece.len() as u64 + self.bytes.length.saturating_sub(self.offset);
        buffer.try_reserve_exact(usize::try_from(rest).unwrap_or(usize::MAX))?;
        self.take(rest).read_to_end(buffer)
    }
}

impl Spool {
    /// Creates a spool in a file that already has `inherited` bytes.
    pub(crate) fn in_file(file: Arc<dyn Scratch>, inherited: u64) -> Spool {
        Spool { file: Some(file), inherited, ..Spool::default() }
    }

    /// Whether an earlier process has written some of the bytes.
    pub(crate) fn is_inherited(&self) -> bool {
        self.inherited > 0
    }

    /// Whether inherited bytes are still to be hashed. Nothing may be appended until then.
    pub(crate) fn is_resuming(&self) -> bool {
        self.length < self.inherited
    }

    /// Hashes the next piece of the inherited bytes, if any are left.
    pub(crate) fn resume(&mut self) -> Result<(), ArchiveError> {
        if self.is_resuming()
            && let Some(file) = &self.file
        {
            // The file was never synced, so its bytes are read back for the hash that checks the
            // whole snapshot. One piece for each call keeps a large file from blocking the node.
            let length = (self.inherited - self.length).min(PIECE_BYTES as u64);
            self.hash.add(&file.read_at(self.length, length as usize)?);
            self.length += length;
        }
        Ok(())
    }

    /// Discards all bytes, also on disk.
    pub(crate) fn clear(&mut self) -> Result<(), ArchiveError> {
        // The file stays open for the next bytes. It is emptied, so that no restart inherits the
        // old ones.
        *self = Spool { file: self.file.take(), ..Spool::default() };
        self.file.as_ref().map_or(Ok(()), |file| file.clear())
    }

    /// The hash of the bytes that have arrived.
    pub(crate) fn hash(&self) -> u64 {
        self.hash.value()
    }

    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    pub(crate) fn append(&mut self, bytes: &[u8]) -> Result<(), ArchiveError> {
        // The hash depends on the order, and the write would overwrite inherited bytes.
        assert!(!self.is_resuming(), "new bytes follow the inherited ones");
        self.hash.add(bytes);
        match &self.file {
            Some(file) => file.write_at(bytes, self.length)?,
            None => self.memory.extend_from_slice(bytes),
        }
        self.length += bytes.len() as u64;
        Ok(())
    }

    /// Returns the bytes that have arrived.
    pub(crate) fn bytes(&self) -> SnapshotBytes {
        match self.file.clone() {
            Some(file) => SnapshotBytes::new(self.length, file),
            None => Bytes::copy_from_slice(&self.memory).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    /// Fails if the buffer grows by doubling, or if the rest of a partly read piece is not counted.
    #[test]
    fn reading_to_the_end_allocates_the_exact_length() {
        let content: Bytes = (0..2 * PIECE_BYTES + 100).map(|at| (at % 251) as u8).collect();
        let bytes = SnapshotBytes::from(content.clone());
        let reader: &mut dyn Read = &mut bytes.reader(10);
        reader.read_exact(&mut [0; 5]).expect("the bytes are in memory");
        let mut rest = Vec::new();
        reader.read_to_end(&mut rest).expect("the bytes are in memory");
        assert!(rest == content[15..]);
        assert_eq!(rest.capacity(), rest.len());
    }
}
