//! A read-only view of the store of a stopped node.

use std::path::Path;

use super::device::OsDevice;
use super::error::Error;
use super::format::read_identity;
use super::high_water::HighWater;
use super::identity::Identity;
use super::store::{Recovery, refused, required_files};
use super::{load, log_codec};
use crate::paxos::{AcceptorState, NodeId, Record};
use crate::storage::disk::lock::Lock;

/// The content of a store. No node can start on the store until this value is dropped.
#[derive(Debug)]
pub struct Contents {
    identity: Identity,
    service: Option<String>,
    records: Vec<(u64, Record)>,
    recovery: Recovery,
    _lock: Option<Lock>,
}

impl Contents {
    /// Reads a store, whichever node it belongs to. The disk may be read-only.
    ///
    /// # Errors
    ///
    /// Fails like [`Store::open`](super::Store::open).
    pub fn read(path: &Path) -> Result<Contents, Error> {
        let (identity, _) = read_identity(path)?;
        // The lock keeps a node from starting, which would change the files while they are read.
        let lock = Lock::share(&path.join("lock")).map_err(|refusal| refused(path, refusal))?;
        let service = super::service::read(path)?;
        let [high_water, _] = required_files(path)?;
        let written = HighWater::read(&high_water)?;
        let log = load::read(path, OsDevice::read_only(path), &identity, written)?;
        let recovery = Recovery::report(path, &log);
        Ok(Contents { identity, service, records: log.decoded.records, recovery, _lock: lock })
    }

    /// Reads the cluster's initial members; `None` if the file `members` is missing or damaged.
    pub(crate) fn first_members(path: &Path) -> Option<Vec<NodeId>> {
        Some(super::members::read(path).ok()??.0.into_keys().collect())
    }

    /// Reads the first slot of the cluster's log. That is 0 unless the cluster was restored from a
    /// backup, and also if the file `restored` is damaged.
    #[cfg(feature = "cli")]
    pub(crate) fn first_slot(path: &Path) -> crate::paxos::Slot {
        super::restored::read(path).ok().flatten().map(|state| state.slot).unwrap_or_default()
    }

    /// The identity of the store.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The name of the service that the store records, if any.
    pub(crate) fn service(&self) -> Option<&str> {
        self.service.as_deref()
    }

    /// The recovery report: the size of the log, and how many values were torn or damaged.
    #[must_use]
    pub fn recovery(&self) -> Recovery {
        self.recovery
    }

    /// The records, each with the sequence number at which its commit begins.
    #[must_use]
    pub fn records(&self) -> &[(u64, Record)] {
        &self.records
    }

    /// The acceptor state that results from the records.
    #[must_use]
    pub fn state(&self) -> AcceptorState {
        log_codec::replay(&self.records)
    }
}
