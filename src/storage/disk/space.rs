//! The size and the free space of a disk.

use std::io;
use std::path::Path;

/// The space for a new store without its ballast, and for its first commits.
pub(crate) const STORE_BYTES: u64 = 16 << 20;

/// The space of a file system.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    /// The bytes that a process without privileges can still use.
    pub(crate) free: u64,
    pub(crate) total: u64,
    pub(crate) free_inodes: u64,
    /// The number of all inodes, or 0 if the file system creates them on demand.
    pub(crate) total_inodes: u64,
}

impl Space {
    /// Measures the disk of a folder. Returns `None` if its file system reports no size.
    pub(crate) fn of(folder: &Path) -> Option<Space> {
        let disk = rustix::fs::statvfs(folder).ok().filter(|disk| disk.f_blocks > 0)?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        Some(Space {
            free: bytes(disk.f_bavail),
            total: bytes(disk.f_blocks),
            free_inodes: disk.f_favail,
            total_inodes: disk.f_files,
        })
    }
}

/// Checks that the disk of a folder has room for a new store with a ballast of this size. An
/// allocation that fails would first fill the disk for all its users.
pub(crate) fn check_for_store(folder: &Path, ballast_bytes: u64) -> io::Result<()> {
    let bytes = ballast_bytes.saturating_add(STORE_BYTES);
    // A file system that reports no size may still have room.
    let Some(Space { free, total, .. }) = Space::of(folder) else { return Ok(()) };
    if free >= bytes {
        return Ok(());
    }
    let more = if total > bytes { "Free some space" } else { "Use a larger disk" };
    let less = if free > STORE_BYTES { ", or pass a smaller --ballast, such as 0" } else { "" };
    Err(io::Error::other(format!(
        "the store needs {} MiB, including {} MiB of ballast (reserved space), but the disk has \
         only {} MiB free. {more}{less}",
        bytes.div_ceil(1 << 20),
        ballast_bytes.div_ceil(1 << 20),
        free >> 20
    )))
}
