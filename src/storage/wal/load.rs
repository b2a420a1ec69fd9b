//! Reads a log from its files, and decides whether the node may vote from it. Writes nothing.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;

use super::device::{Device, OsDevice};
use super::error::Error;
use super::group;
use super::high_water::StoredMark;
use super::identity::Identity;
use super::journal::{self, LoadedLog};
use super::log_codec::{self, DecodedLog, Fault, Mark};
use super::salvage::{self, Age, Excerpt};
use super::sled_file::{End, SledFile, Source};
use super::sled_repair;
use super::tail::{self, Fill};

/// A log from which the node may vote.
pub(super) struct AcceptedLog {
    pub(super) found: LoadedLog<Bytes>,
    pub(super) decoded: DecodedLog,
    pub(super) condition: Condition,
}

impl AcceptedLog {
    /// Whether this log has any of the commits that `other` has lost.
    fn fills_gap_of(&self, other: &AcceptedLog) -> bool {
        let is_still_lost = |gap: &Range<u64>| {
            self.decoded.lost.iter().any(|own| own.start <= gap.start && gap.end <= own.end)
        };
        !other.decoded.lost.iter().all(is_still_lost)
    }
}

/// The condition of sled's file.
#[derive(Debug)]
pub(super) enum Condition {
    /// sled may open the file unless its index is ahead, and must then find these values.
    Intact { values: Vec<(u64, Bytes)>, is_index_ahead: bool },
    /// The values were salvaged, and sled must not open the file.
    Damaged,
}

/// Everything from which a log is read.
pub(super) struct LogFiles<'a, S, D> {
    /// The path of the store, for error messages.
    pub(super) store: &'a Path,
    pub(super) sled: SledFile<S>,
    pub(super) device: D,
    pub(super) fingerprint: u32,
}

/// Reads the log of the store at `store`, whose high-water mark is `written`.
pub(super) fn read(
    store: &Path,
    device: OsDevice,
    identity: &Identity,
    written: StoredMark,
) -> Result<AcceptedLog, Error> {
    sled_repair::refuse_blobs(&store.join("log"))?;
    let sled = read_sled_file(store)?;
    LogFiles { store, sled, device, fingerprint: identity.fingerprint() }.load(written)
}

fn read_sled_file(store: &Path) -> Result<SledFile<File>, Error> {
    let folder = store.join("log");
    let (path, index) = sled_repair::current_files(&folder)?;
    let read = File::open(&path).and_then(|file| SledFile::read(file, &index));
    read.map_err(|error| Error::io(&path, error))
}

/// Returns the confirmed values of a store that may be unable to vote, in ascending order.
pub(super) fn readable_values(store: &Path, fingerprint: u32) -> Result<Vec<(u64, Bytes)>, Error> {
    let device = OsDevice::read_only(store);
    if !store.join("log/db").exists() {
        return Ok(salvage::salvage(Vec::new(), &device, fingerprint)?.values);
    }
    LogFiles { store, sled: read_sled_file(store)?, device, fingerprint }.confirmed_values()
}

/// Returns the values that are certainly no imitations, whichever store has written them.
pub(super) fn authentic_values(store: &Path) -> Result<Vec<(u64, Bytes)>, Error> {
    let mut values = Vec::new();
    if store.join("log/db").exists() {
        let sled = read_sled_file(store)?;
        let excerpts = sled.excerpts(sled.last_end()).map_err(|error| sled_error(store, error))?;
        values.extend(excerpts.into_iter().flat_map(|excerpt| excerpt.values));
    }
    let device = OsDevice::read_only(store);
    let content = match device.read_tail() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(values),
        read => read.map_err(|error| Error::io(device.tail_path(), error))?.bytes,
    };
    if let Some(run) = tail::newest_run(&content) {
        let records = tail::records(&content, device.area_bytes(), Fill::first_of(run));
        let numbered = records.into_iter().flat_map(|record| (record.first..).zip(record.values));
        values.extend(numbered.map(|(number, (_, value))| (number, value.into())));
    }
    Ok(values)
}

impl<S: Source, D: Device + Clone + 'static> LogFiles<'_, S, D> {
    /// Reads the log, whose high-water mark is `written`.
    pub(super) fn load(&self, stored: StoredMark) -> Result<AcceptedLog, Error> {
        // No summary and no mark reveals the commits of the last second that such damage hides.
        let Some(torn_end) = self.sled.torn_end() else {
            let what = "the end of the file `log/db` is missing or unreadable";
            return Err(Error::damaged(self.store, what));
        };
        let written = stored.mark;
        let mut values = None;
        if self.sled.is_intact(torn_end) {
            values = self.sled.values(torn_end).map_err(|error| sled_error(self.store, error))?;
        }
        let first_attempt = match values {
            Some(values) => self.load_intact(values, torn_end, written),
            None => self.salvage(torn_end, written),
        };
        if stored.may_be_outdated {
            return self.require_flawless(first_attempt?, torn_end);
        }
        match first_attempt {
            // The end was not torn after all. The frames after it or the tail may have the rest.
            Err(refusal @ Error::Damaged { .. }) => self
                .salvage(self.sled.last_end(), written)
                .map_err(|error| if matches!(error, Error::Io { .. }) { error } else { refusal }),
            Ok(first) if !first.decoded.lost.is_empty() => {
                match self.salvage(self.sled.last_end(), written) {
                    // A healed log keeps its gap, and must not be rewritten at every start.
                    Ok(second) if second.fills_gap_of(&first) => Ok(second),
                    Err(error @ Error::Io { .. }) => Err(error),
                    Ok(_) | Err(_) => Ok(first),
                }
            }
            outcome => outcome,
        }
    }

    /// Accepts a log without its newest mark. Only that mark has the promise that a gap may have
    /// held, and only that mark shows whether a torn end was acknowledged.
    fn require_flawless(&self, log: AcceptedLog, end: End) -> Result<AcceptedLog, Error> {
        let has_gap = !log.decoded.lost.is_empty() || matches!(log.condition, Condition::Damaged);
        let has_torn_end = end != self.sled.last_end()
            || !log.decoded.torn.is_empty()
            || log.found.has_torn_record;
        if has_gap || has_torn_end {
            let what = "the file `high-water` has an unreadable block and the log is incomplete, \
                so a promise or a vote may be lost";
            return Err(Error::damaged(self.store, what));
        }
        Ok(log)
    }

    /// The values that a salvage confirms, whether or not the node may vote from them.
    pub(super) fn confirmed_values(&self) -> Result<Vec<(u64, Bytes)>, Error> {
        let mut excerpts = self.excerpts(self.sled.last_end())?;
        // Without the check of the high-water mark, the file may have lost any part of its end.
        excerpts.iter_mut().for_each(|excerpt| excerpt.age = Age::Earlier);
        Ok(salvage::salvage(excerpts, &self.device, self.fingerprint)?.values)
    }

    fn excerpts(&self, end: End) -> Result<Vec<Excerpt>, Error> {
        self.sled.excerpts(end).map_err(|error| sled_error(self.store, error))
    }

    fn load_intact(
        &self,
        values: Vec<(u64, Bytes)>,
        end: End,
        written: Mark,
    ) -> Result<AcceptedLog, Error> {
        let is_index_ahead = self.sled.is_index_ahead(end);
        self.decode(values.clone(), written, Condition::Intact { values, is_index_ahead })
    }

    fn salvage(&self, end: End, written: Mark) -> Result<AcceptedLog, Error> {
        let salvaged = salvage::salvage(self.excerpts(end)?, &self.device, self.fingerprint)?;
        if let Some(fault) = salvaged.fault {
            return Err(self.refusal(fault));
        }
        let log = self.decode(salvaged.values.clone(), written, Condition::Damaged)?;
        let checked = salvaged.check_end(log.decoded.encoder.mark().next);
        checked.map_err(|fault| self.refusal(fault))?;
        Ok(log)
    }

    fn decode(
        &self,
        values: Vec<(u64, Bytes)>,
        written: Mark,
        condition: Condition,
    ) -> Result<AcceptedLog, Error> {
        let found = journal::read(Box::new(self.device.clone()), values, self.fingerprint)?;
        let decoded = log_codec::read(&found.values, self.fingerprint, written);
        let decoded = decoded.map_err(|fault| self.refusal(fault))?;
        found.check_torn(&decoded.torn)?;
        Ok(AcceptedLog { found, decoded, condition })
    }

    fn refusal(&self, fault: Fault) -> Error {
        match fault {
            Fault::Damaged(what) => Error::damaged(self.store, what),
            Fault::Newer(found) => {
                Error::Newer { path: self.store.to_owned(), found, known: group::VERSION }
            }
        }
    }
}

fn sled_error(store: &Path, error: io::Error) -> Error {
    Error::io(&store.join("log/db"), error)
}
