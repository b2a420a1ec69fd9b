//! Reads files that may have unreadable blocks, such as bad sectors.
//!
//! Linux caches a file in large folios, and fails every read of a folio that has one bad sector. A
//! failed read is therefore repeated without read-ahead, after the cached folios are dropped.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{Advice, fadvise};
use rustix::io::Errno;

/// The unit in which a disk writes, and fails. A crash during a write may destroy each block that
/// the write touches, even the unchanged bytes. Only a write of a whole block cures a bad one.
pub(crate) const BLOCK_BYTES: usize = 4 << 10;

/// How often a single block is read. A disk can take seconds for each failure.
const ATTEMPTS: usize = 2;

/// In unit tests, a block that begins with these bytes cannot be read.
#[cfg(test)]
pub(crate) const BAD_SECTOR: &[u8] = b"<bad sector>";

/// A file on a real disk or a simulated one.
pub(crate) trait Readable {
    fn read(&self, bytes: &mut [u8], at: u64) -> io::Result<()>;

    /// Makes later reads depend only on the blocks that they ask for.
    fn isolate_blocks(&self) {}
}

impl Readable for File {
    fn read(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        self.read_exact_at(bytes, at)?;
        #[cfg(test)]
        {
            let first = (at.next_multiple_of(BLOCK_BYTES as u64) - at) as usize;
            let mut blocks = bytes.get(first..).unwrap_or_default().chunks(BLOCK_BYTES);
            if blocks.any(|block| block.starts_with(BAD_SECTOR)) {
                return Err(Errno::IO.into());
            }
        }
        Ok(())
    }

    fn isolate_blocks(&self) {
        for advice in [Advice::Random, Advice::DontNeed] {
            // Without the advice, more blocks may fail, but none yields wrong bytes.
            let _ = fadvise(self, 0, None, advice);
        }
    }
}

/// Whether an error shows that stored bytes are lost. A lack of descriptors, memory or permissions
/// says nothing about a file's content.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    // ext4 and XFS use the last two for their own corrupted structures.
    matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::BADMSG | Errno::UCLEAN))
}

/// Reads these bytes, and fails only if one of their own blocks is unreadable.
pub(crate) fn read_exact(file: &impl Readable, bytes: &mut [u8], at: u64) -> io::Result<()> {
    if !try_read(file, bytes, at, 1)? {
        file.isolate_blocks();
        file.read(bytes, at)?;
    }
    Ok(())
}

/// Returns the first `limit` bytes of a file, or all of a shorter one, like [`read_exact`].
pub(crate) fn read_file(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let mut bytes = vec![0; file.metadata()?.len().min(limit) as usize];
    read_exact(&file, &mut bytes, 0)?;
    Ok(bytes)
}

/// A part of a file, with zeros in place of its unreadable blocks.
#[derive(Debug, Default)]
pub(crate) struct Blocks {
    pub(crate) bytes: Vec<u8>,
    /// The offsets of the unreadable blocks in `bytes`, ascending.
    pub(crate) unreadable: Vec<usize>,
}

impl Blocks {
    /// Reads the first `limit` bytes of a file, or all of a shorter one.
    pub(crate) fn of_file(file: &File, limit: u64) -> io::Result<Blocks> {
        let length = file.metadata()?.len().min(limit);
        let mut blocks = Blocks::from(vec![0; length as usize]);
        blocks.fill(file, 0..length)?;
        Ok(blocks)
    }

    /// Replaces the content by a part of a file, which must begin at a block boundary.
    pub(crate) fn fill(&mut self, file: &impl Readable, part: Range<u64>) -> io::Result<()> {
        self.bytes.resize((part.end - part.start) as usize, 0);
        self.unreadable.clear();
        if try_read(file, &mut self.bytes, part.start, 1)? {
            return Ok(());
        }
        file.isolate_blocks();
        for (block, at) in self.bytes.chunks_mut(BLOCK_BYTES).zip((0..).step_by(BLOCK_BYTES)) {
            if !try_read(file, block, part.start + at as u64, ATTEMPTS)? {
                block.fill(0);
                self.unreadable.push(at);
            }
        }
        Ok(())
    }

    /// Whether any of these bytes is in an unreadable block.
    pub(crate) fn is_unreadable(&self, bytes: Range<usize>) -> bool {
        overlap(&self.unreadable, bytes)
    }
}

impl From<Vec<u8>> for Blocks {
    fn from(bytes: Vec<u8>) -> Blocks {
        Blocks { bytes, unreadable: Vec::new() }
    }
}

/// Whether any of these bytes is in one of the blocks at these offsets.
pub(crate) fn overlap(blocks: &[usize], bytes: Range<usize>) -> bool {
    blocks.iter().any(|block| *block < bytes.end && block + BLOCK_BYTES > bytes.start)
}

/// Returns `false` if the disk fails each attempt to read these bytes.
fn try_read(file: &impl Readable, bytes: &mut [u8], at: u64, attempts: usize) -> io::Result<bool> {
    for _ in 0..attempts {
        match file.read(bytes, at) {
            Ok(()) => return Ok(true),
            Err(error) if is_unreadable(&error) => (),
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// One folio of ones, whose third block fails with `error`.
    struct Folio {
        error: Errno,
        is_isolated: Cell<bool>,
    }

    impl Readable for Folio {
        fn read(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
            let has_bad_block =
                (at as usize..at as usize + bytes.len()).contains(&(2 * BLOCK_BYTES));
            if has_bad_block || !self.is_isolated.get() {
                return Err(self.error.into());
            }
            bytes.fill(1);
            Ok(())
        }

        fn isolate_blocks(&self) {
            self.is_isolated.set(true);
        }
    }

    fn folio(error: Errno) -> Folio {
        Folio { error, is_isolated: Cell::new(false) }
    }

    /// Fails if a read is repeated through the folio that has just failed.
    #[test]
    fn a_bad_sector_costs_one_block() {
        let mut blocks = Blocks::default();
        blocks.fill(&folio(Errno::IO), 0..4 * BLOCK_BYTES as u64).expect("read");
        assert_eq!(blocks.unreadable, [2 * BLOCK_BYTES]);
        assert!(blocks.bytes == [1, 1, 0, 1].map(|byte| [byte; BLOCK_BYTES]).concat());
        read_exact(&folio(Errno::IO), &mut [0; 100], 0).expect("the first block is intact");
    }

    /// Fails if every error counts as an unreadable block.
    #[test]
    fn a_lack_of_memory_is_no_unreadable_block() {
        let error = Blocks::default().fill(&folio(Errno::NOMEM), 0..100).expect_err("fails");
        assert_eq!(error.kind(), io::ErrorKind::OutOfMemory);
    }
}
