//! Counts of connections, for the report on how many are encrypted.

use std::mem::DropGuard;
use std::sync::atomic::{AtomicU32, Ordering};

/// The number of open connections, and how many of them are encrypted.
#[derive(Debug, Default)]
pub struct Tally {
    all: AtomicU32,
    encrypted: AtomicU32,
}

impl Tally {
    /// Counts a connection until the result is dropped.
    pub fn enter(&self, is_encrypted: bool) -> DropGuard<(), impl FnOnce(())> {
        self.all.fetch_add(1, Ordering::Relaxed);
        self.encrypted.fetch_add(u32::from(is_encrypted), Ordering::Relaxed);
        DropGuard::new((), move |()| {
            self.all.fetch_sub(1, Ordering::Relaxed);
            self.encrypted.fetch_sub(u32::from(is_encrypted), Ordering::Relaxed);
        })
    }

    /// Returns the number of open connections, and how many of them are encrypted.
    #[must_use]
    pub fn get(&self) -> (u32, u32) {
        (self.all.load(Ordering::Relaxed), self.encrypted.load(Ordering::Relaxed))
    }
}
