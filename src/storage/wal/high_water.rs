//! The high-water file: a lower bound on the content of the log, stored outside the log.
//!
//! Damage at the end of the log looks like a torn write, but a log that ends below its high-water
//! mark has lost acknowledged data. The file is written *after* the commit that it covers, so the
//! mark is never ahead of the log. The file is written at a start, before a promise is sent, when
//! the node is idle, at a clean stop, and every second. Only peers can detect the loss of the last
//! second's data, or a store that was rolled back together with this file.

use std::path::Path;
use std::time::{Duration, Instant};

use super::error::Error;
use super::log_codec::Mark;
use crate::storage::disk::repairs;
use crate::storage::disk::slots::{Found, Slots};
use crate::wire::codec;

const LOG_TARGET: &str = "indelible::wal::store";

/// The mark that the file holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StoredMark {
    pub(super) mark: Mark,
    /// Whether the other slot is unreadable, and so may have held a higher mark or promise.
    pub(super) may_be_outdated: bool,
}

#[derive(Debug)]
pub(super) struct HighWater {
    slots: Slots,
    written: StoredMark,
    at: Instant,
}

/// The maximum time between two writes of the file while commits continue.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

impl HighWater {
    /// Creates the file of a new store, with an initial mark.
    pub(super) fn create(path: &Path) -> Result<(), Error> {
        let io = |error| Error::io(path, error);
        let (mut slots, _) = Slots::open(path).map_err(io)?;
        slots.write(&codec::encode(&Mark::default())).map_err(io)
    }

    /// Opens the file. An empty file counts as damaged.
    pub(super) fn open(path: &Path) -> Result<HighWater, Error> {
        let (slots, found) = Slots::open(path).map_err(|error| Error::io(path, error))?;
        Ok(HighWater { slots, written: decode(found, path)?, at: Instant::now() })
    }

    /// Reads the mark without opening the file for writing.
    pub(super) fn read(path: &Path) -> Result<StoredMark, Error> {
        decode(Slots::read(path).map_err(|error| Error::io(path, error))?, path)
    }

    pub(super) fn written(&self) -> StoredMark {
        self.written
    }

    /// Whether `mark` must be written to the file before the latest commit is acknowledged.
    pub(super) fn is_due(&self, mark: Mark) -> bool {
        // Commits without a new promise share one write per interval, to save each a second sync.
        mark.is_due_after(self.written.mark) || self.at.elapsed() >= WRITE_INTERVAL
    }

    /// Writes and syncs the mark, unless the file already holds it.
    pub(super) fn raise(&mut self, mark: Mark, path: &Path) -> Result<(), Error> {
        let io = |error| Error::io(path, error);
        if self.written.may_be_outdated {
            self.slots = Slots::replace(path, &codec::encode(&mark)).map_err(io)?;
            repairs::record(path);
            tracing::warn!(
                target: LOG_TARGET,
                "{}: replaced the file, which had an unreadable block. Check the disk for errors",
                path.display()
            );
        } else if mark != self.written.mark {
            self.slots.write(&codec::encode(&mark)).map_err(io)?;
        }
        self.written = StoredMark { mark, may_be_outdated: false };
        self.at = Instant::now();
        Ok(())
    }
}

fn decode(found: Found, path: &Path) -> Result<StoredMark, Error> {
    let may_be_outdated = matches!(found, Found::BesideUnreadable(_));
    let what = match found {
        Found::Value(value) | Found::BesideUnreadable(value) => {
            let mark = codec::decode(&value).map_err(|it| Error::damaged(path, it.to_string()))?;
            return Ok(StoredMark { mark, may_be_outdated });
        }
        // A finished store has a mark, and a power cut tears at most one slot. So both cases are
        // damage, and a default mark would hide any loss in the log.
        Found::Nothing => "the file is blank (expected the log's end position)",
        Found::Damaged => "cannot read the log's end position from this file",
    };
    Err(Error::damaged(path, what))
}
