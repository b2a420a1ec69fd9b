//! The ioctl that simulates a power cut: it discards a file system's cache and unwritten journal.
#![allow(unsafe_code, reason = "an ioctl is unsafe by its nature")]

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::ioctl::{Setter, ioctl};

/// The number of the operation: `_IOR('X', 125, __u32)`.
const FS_IOC_SHUTDOWN: u32 = 0x8004_587d;

/// The flag that prevents all further writes, even of the journal.
const NO_LOG_FLUSH: u32 = 2;

/// Cuts the power of the file system that holds `folder`.
pub(crate) fn cut(folder: &Path) -> io::Result<()> {
    let file = File::open(folder)?;
    // SAFETY: the operation takes a pointer to a `__u32`, which is what the setter passes.
    unsafe {
        let setter = Setter::<FS_IOC_SHUTDOWN, u32>::new(NO_LOG_FLUSH);
        Ok(ioctl(&file, setter)?)
    }
}
