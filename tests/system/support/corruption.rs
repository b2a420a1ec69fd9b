//! Corrupts the write-ahead log of a stopped node, at the places where it holds a message.

use std::fs;
use std::path::Path;

use libtest_mimic::Failed;

/// The size of a disk block, in bytes.
const BLOCK_BYTES: usize = 4096;

/// Flips one bit in each copy of `text`.
pub(crate) fn flip_bit(store: &Path, text: &str) -> Result<(), Failed> {
    change_each_copy(store, text, |rest| rest[0] ^= 1)
}

/// Zeroes a block's worth of bytes from each copy of `text` on. For the last message of a log, that
/// includes all later commits.
pub(crate) fn zero_block(store: &Path, text: &str) -> Result<(), Failed> {
    change_each_copy(store, text, |rest| rest.iter_mut().take(BLOCK_BYTES).for_each(|it| *it = 0))
}

/// Calls `change` with the rest of the file, from each copy of `text` on.
fn change_each_copy(store: &Path, text: &str, change: fn(&mut [u8])) -> Result<(), Failed> {
    let mut copies = 0;
    for file in ["tail", "log/db"].map(|name| store.join(name)) {
        let mut bytes = fs::read(&file)?;
        let places = Vec::from_iter(memchr::memmem::find_iter(&bytes, text));
        copies += places.len();
        places.into_iter().for_each(|at| change(&mut bytes[at..]));
        fs::write(&file, bytes)?;
    }
    assert!(copies > 0, "the log of {} does not contain {text}", store.display());
    Ok(())
}
