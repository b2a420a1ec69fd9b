//! The ballast: reserved disk space, to be freed when the disk is full.
//!
//! sled writes during recovery, so it cannot even be opened on a full disk. The ballast is a file
//! of allocated blocks. On a full disk, the node or an operator deletes the file to free space.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use rustix::fs::FallocateFlags;
use rustix::io::Errno;

/// Ensures that the file at `path` has `bytes` of allocated blocks; 0 removes the file.
///
/// # Errors
///
/// If the disk has too little room, or the file cannot be written.
pub fn hold(path: &Path, bytes: u64) -> io::Result<()> {
    if bytes == 0 {
        return free(path).map(|_| ());
    }
    let file = File::create(path)?;
    match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes) {
        // Some file systems cannot reserve blocks: ext3, NFS before 4.2, and many in user space.
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => fill(&file, bytes)?,
        reserved => reserved?,
    }
    file.sync_all()
}

/// Writes random bytes, because a compressing file system would allocate no blocks for zeros.
fn fill(mut file: &File, bytes: u64) -> io::Result<()> {
    let mut chunk = vec![0; 1 << 20];
    let mut left = bytes;
    while left > 0 {
        fastrand::fill(&mut chunk);
        let length = chunk.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        file.write_all(&chunk[..length])?;
        left -= length as u64;
    }
    Ok(())
}

/// Deletes the ballast file, and returns whether the file existed.
///
/// # Errors
///
/// If the file cannot be removed.
pub fn free(path: &Path) -> io::Result<bool> {
    match fs::remove_file(path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    /// Fails if the last, partial chunk is omitted or is rounded up to a whole chunk.
    #[test]
    fn the_fallback_writes_the_exact_size() {
        let file = tempfile::tempfile().expect("a file");
        fill(&file, (2 << 20) + 5).expect("room");
        let metadata = file.metadata().expect("there");
        assert_eq!(metadata.len(), (2 << 20) + 5);
        assert!(metadata.blocks() * 512 >= 2 << 20);
    }

    #[test]
    fn it_takes_real_blocks_and_gives_them_back() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("ballast");
        hold(&path, 1 << 20).expect("room");
        assert!(fs::metadata(&path).expect("there").blocks() * 512 >= 1 << 20);
        assert!(free(&path).expect("removed"));
        assert!(!free(&path).expect("nothing left"));
    }
}
