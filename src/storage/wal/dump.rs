//! The commits of a log as the node wrote them, even if the log is damaged.
//!
//! [`Contents`] decides whether a log is damaged, by the same rules as a starting node. It cannot
//! show such a log: it either refuses the log, or repairs it with records that were never written.
//! This module then collects every commit whose checksums match. No node may vote from the result.

use std::path::Path;

use super::contents::Contents;
use super::error::Error;
use super::format::read_identity;
use super::identity::Identity;
use super::readable::{Damage, IntactGroup, intact_groups};
use super::service;
use super::store::refused;
use crate::paxos::Record;
use crate::storage::disk::lock::Lock;

/// The readable part of a stopped node's log.
#[derive(Debug)]
pub(crate) struct LogDump {
    pub(crate) identity: Identity,
    /// The name of the service that the store records, if any.
    pub(crate) service: Option<String>,
    pub(crate) commits: Vec<Commit>,
    pub(crate) damage: Option<Damage>,
}

/// The records that a node has written together.
#[derive(Debug)]
pub(crate) struct Commit {
    /// The sequence number of the commit's first value.
    pub(crate) number: u64,
    /// Whether damaged or missing values precede this commit.
    pub(crate) follows_gap: bool,
    pub(crate) records: Vec<Record>,
}

impl LogDump {
    /// Reads the log of the store at `path`. Needs neither the archive nor the snapshots.
    ///
    /// # Errors
    ///
    /// Fails like [`Contents::read`], but for damage only if that affects the file `identity`.
    pub(crate) fn read(path: &Path) -> Result<LogDump, Error> {
        let (identity, _) = read_identity(path)?;
        // The lock keeps a node from starting between the two reads of a damaged log.
        let _lock = Lock::share(&path.join("lock")).map_err(|refusal| refused(path, refusal))?;
        // `Contents::read` reports it if this file is damaged.
        let service = service::read(path).ok().flatten();
        let damage = match Contents::read(path) {
            Ok(contents) if Damage::of_accepted(contents.recovery()).is_none() => {
                let commits = commits_of(contents.records());
                return Ok(LogDump { identity, service, commits, damage: None });
            }
            Ok(_) => Damage::Repairable,
            Err(Error::Damaged { path, what }) => Damage::Fatal { path, what },
            Err(error) => return Err(error),
        };
        let commit = |IntactGroup { gap, group }| Commit {
            number: group.number,
            follows_gap: !gap.is_empty(),
            records: group.records,
        };
        let (groups, _) = intact_groups(path, identity.fingerprint())?;
        let commits = groups.into_iter().map(commit).collect();
        Ok(LogDump { identity, service, commits, damage: Some(damage) })
    }
}

/// Groups the records of an intact log, each of which has the number of its commit.
fn commits_of(records: &[(u64, Record)]) -> Vec<Commit> {
    let commit = |records: &[(u64, Record)]| Commit {
        number: records[0].0,
        follows_gap: false,
        records: records.iter().map(|(_, record)| record.clone()).collect(),
    };
    records.chunk_by(|(one, _), (next, _)| one == next).map(commit).collect()
}
