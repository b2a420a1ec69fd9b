//! Counts of connections, for the report on how many are encrypted.

use std::sync::atomic::{AtomicU32, Ordering};

/// The number of open connections, and how many of them are encrypted.
#[derive(Debug, Default)]
pub struct Tally {
    all: AtomicU32,
    encrypted: AtomicU32,
}

/// An open connection. It counts until this value is dropped.
#[derive(Debug)]
pub struct Counted<'t> {
    tally: &'t Tally,
    is_encrypted: bool,
}

impl Tally {
    /// Counts a connection.
    pub fn enter(&self, is_encrypted: bool) -> Counted<'_> {
        self.all.fetch_add(1, Ordering::Relaxed);
        self.encrypted.fetch_add(u32::from(is_encrypted), Ordering::Relaxed);
        Counted { tally: self, is_encrypted }
    }

    /// Returns the number of open connections, and how many of them are encrypted.
    #[must_use]
    pub fn get(&self) -> (u32, u32) {
        (self.all.load(Ordering::Relaxed), self.encrypted.load(Ordering::Relaxed))
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.tally.all.fetch_sub(1, Ordering::Relaxed);
        self.tally.encrypted.fetch_sub(u32::from(self.is_encrypted), Ordering::Relaxed);
    }
}
