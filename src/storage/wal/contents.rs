//! The reader of a stopped node's store: its records, and its [`StoreCondition`].
//!
//! A log from which the node refuses to start may lack any record, so nobody may vote from it, and
//! it is no part of a majority. Its intact commits are still true. As in a repaired log, a
//! [`Record::Lost`] stands for each gap and voids the votes that the gap may have replaced: a later
//! decided mark would make them look decided. A lost end needs no such record, because no mark
//! follows it. The log is then like an old copy of itself.

mod condition;
mod fingerprint;

use std::path::{Path, PathBuf};
use std::time::Instant;

use super::cluster_id::StoredId;
use super::device::OsDevice;
use super::error::Error;
use super::format::read_identity;
use super::high_water::HighWater;
use super::identity::Identity;
use super::load::{self, AcceptedLog};
use super::log_codec::{self, Group};
use super::store::{Recovery, refused, required_files};
use super::{members, repair, restored, service};
use crate::paxos::{AcceptorState, Incarnation, NodeId, Record, Slot};
use crate::storage::disk::lock::Lock;

pub(crate) use condition::StoreCondition;
pub(super) use condition::{Corruption, report};

/// The content of a store. No node can start on the store until this value is dropped.
#[derive(Debug)]
pub(crate) struct Contents {
    path: PathBuf,
    identity: Option<Identity>,
    fingerprint: Option<u32>,
    service: Option<String>,
    records: Vec<(u64, Record)>,
    recovery: Recovery,
    condition: StoreCondition,
    may_lack_votes: bool,
    _lock: Option<Lock>,
}

/// The records that a node has written together.
#[cfg(feature = "cli")]
#[derive(Debug)]
pub(crate) struct Commit {
    /// The sequence number of the commit's first value.
    pub(crate) number: u64,
    /// Whether damaged or missing values precede this commit.
    pub(crate) follows_gap: bool,
    pub(crate) records: Vec<Record>,
}

impl Contents {
    /// Reads a store from which its node can start. The disk may be read-only.
    ///
    /// # Errors
    ///
    /// Fails like [`Store::open`](super::Store::open).
    #[cfg(any(test, feature = "cli"))]
    pub(crate) fn read(path: &Path) -> Result<Contents, Error> {
        let contents = Contents::read_any(path)?;
        contents.condition.refusal().map_or(Ok(contents), Err)
    }

    /// Reads what is intact in a store, whatever its condition. The disk may be read-only.
    ///
    /// # Errors
    ///
    /// Fails if the store is missing, unfinished, in use, of a newer release or inaccessible. Fails
    /// for damage only if nothing shows which of the log's values belong to this store.
    pub(crate) fn read_any(path: &Path) -> Result<Contents, Error> {
        let began = Instant::now();
        let identity = Corruption::separate(read_identity(path))?.map(|(identity, _)| identity);
        // The lock keeps a node from starting, which would change the files while they are read.
        let lock = Lock::share(&path.join("lock")).map_err(|refusal| refused(path, refusal))?;
        let service = Corruption::separate_in_known_store(service::read(path))?;
        let (fingerprint, accepted) = match &identity {
            Ok(it) => (Some(it.fingerprint()), Corruption::separate(accepted_log(path, it))?),
            Err(corruption) => (fingerprint::of_log(path)?, Err(corruption.clone())),
        };
        let may_lack_votes = accepted.is_err();
        let (records, mut recovery, condition) = match accepted {
            Ok(log) => {
                let (recovery, condition) = report(path, &log);
                let records = log.decoded.records;
                let other = service.as_ref().err().cloned().or(other_corruption(path, &records)?);
                (records, recovery, other.map_or(condition, StoreCondition::CannotVote))
            }
            Err(corruption) => {
                let intact = fingerprint.map(|fingerprint| intact_records(path, fingerprint));
                let (records, recovery) = intact.transpose()?.unwrap_or_default();
                (records, recovery, StoreCondition::CannotVote(corruption))
            }
        };
        recovery.took = began.elapsed();
        Ok(Contents {
            path: path.to_owned(),
            identity: identity.ok(),
            fingerprint,
            service: service.unwrap_or_default(),
            records,
            recovery,
            condition,
            may_lack_votes,
            _lock: lock,
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the cluster's initial members; `None` if the file `members` is missing or damaged.
    pub(crate) fn first_members(&self) -> Option<Vec<NodeId>> {
        Some(members::read(&self.path).ok()??.0.into_keys().collect())
    }

    /// Reads the first slot of the cluster's log. That is 0 unless the cluster was restored from a
    /// backup, and also if the file `restored` is damaged.
    #[cfg(feature = "cli")]
    pub(crate) fn first_slot(&self) -> Slot {
        restored::read(&self.path).ok().flatten().map(|state| state.slot).unwrap_or_default()
    }

    /// The identity of the store; `None` if that file is missing or damaged.
    pub(crate) fn identity(&self) -> Option<&Identity> {
        self.identity.as_ref()
    }

    /// The incarnation of the store. The file `cluster-id` has it too.
    pub(crate) fn incarnation(&self) -> Option<Incarnation> {
        self.identity().map(|it| it.incarnation).or_else(|| StoredId::owner(&self.path))
    }

    /// The fingerprint of the store's files; `None` if both the identity and the log are lost.
    pub(crate) fn fingerprint(&self) -> Option<u32> {
        self.fingerprint
    }

    /// The name of the service that the store records, if any.
    pub(crate) fn service(&self) -> Option<&str> {
        self.service.as_deref()
    }

    /// The recovery report: the size of the log, and how many values were torn or damaged.
    pub(crate) fn recovery(&self) -> Recovery {
        self.recovery
    }

    pub(crate) fn condition(&self) -> &StoreCondition {
        &self.condition
    }

    /// Whether the log may lack a promise or an undecided vote, or belongs to an unknown node.
    pub(crate) fn may_lack_votes(&self) -> bool {
        self.may_lack_votes
    }

    /// The records, each with the sequence number at which its commit begins.
    #[cfg(any(test, feature = "cli"))]
    pub(crate) fn records(&self) -> &[(u64, Record)] {
        &self.records
    }

    /// The commits as the node wrote them, without the records that stand for gaps.
    #[cfg(feature = "cli")]
    pub(crate) fn commits(&self) -> Vec<Commit> {
        let mut commits = Vec::new();
        let mut follows_gap = false;
        for commit in self.records.chunk_by(|(one, _), (next, _)| one == next) {
            let records = commit.iter().map(|(_, record)| record);
            let written = records.filter(|record| !matches!(record, Record::Lost { .. }));
            let records = Vec::from_iter(written.cloned());
            let is_gap = records.is_empty();
            if !is_gap {
                commits.push(Commit { number: commit[0].0, follows_gap, records });
            }
            follows_gap = is_gap;
        }
        commits
    }

    /// The acceptor state that results from the records.
    pub(crate) fn state(&self) -> AcceptorState {
        log_codec::replay(&self.records)
    }

    /// The slot below which gaps may have taken or voided votes.
    pub(crate) fn lost_below(&self) -> Slot {
        let below = |(_, record): &(u64, Record)| {
            if let Record::Lost { below, .. } = record { *below } else { Slot(0) }
        };
        self.records.iter().map(below).max().unwrap_or_default()
    }
}

/// Reads the log by the same rules as a starting node.
fn accepted_log(path: &Path, identity: &Identity) -> Result<AcceptedLog, Error> {
    let [high_water, _] = required_files(path)?;
    let written = HighWater::read(&high_water)?;
    load::read(path, OsDevice::read_only(path), identity, written)
}

/// Checks the files `restored` and `members`, which a starting node needs too.
fn other_corruption(path: &Path, records: &[(u64, Record)]) -> Result<Option<Corruption>, Error> {
    let restored = Corruption::separate_in_known_store(restored::read(path))?.err();
    let members = Corruption::separate_in_known_store(members::read(path))?.err();
    // After a reconfiguration, the node takes the members from its log.
    let has_changed = records.iter().any(|(_, record)| matches!(record, Record::Members { .. }));
    Ok(restored.or(members.filter(|_| !has_changed)))
}

/// Returns the records of the complete commits that no trim has dropped, and the records that void
/// votes because of the gaps between them.
fn intact_records(path: &Path, fingerprint: u32) -> Result<(Vec<(u64, Record)>, Recovery), Error> {
    let values = load::readable_values(path, fingerprint)?;
    let intact = log_codec::complete_groups(&values, fingerprint);
    let records = intact.iter().flat_map(|(group, _)| &group.records);
    let mut expected = records.map(log_codec::first_after).max().unwrap_or(0);
    let mut groups = Vec::new();
    for (group, end) in intact {
        if expected < group.number {
            let records = vec![group.before.as_lost()];
            groups.push(Group { number: expected, before: group.before, records });
        }
        groups.push(group);
        expected = end;
    }
    repair::void_doubtful_votes(&mut groups);
    let numbered = |Group { number, records, .. }: Group| {
        records.into_iter().map(move |record| (number, record))
    };
    let records = Vec::from_iter(groups.into_iter().flat_map(numbered));
    let bytes = values.iter().map(|(_, value)| value.len() as u64).sum();
    let recovery = Recovery { records: records.len() as u64, bytes, ..Recovery::default() };
    Ok((records, recovery))
}
