//! The commits of a log as the node wrote them, even if the log is damaged.
//!
//! [`Contents`] decides whether a log is damaged, by the same rules as a starting node. It cannot
//! show such a log: it either refuses the log, or repairs it with records that were never written.
//! This module then collects every commit whose checksums match. No node may vote from the result.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use super::contents::{Contents, copy_log};
use super::device::OsDevice;
use super::error::Error;
use super::format::read_identity;
use super::identity::Identity;
use super::sled_log::SledLog;
use super::store::refused;
use super::{group, log_codec, service, tail};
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

/// The effect of a log's damage on its node.
#[derive(Debug)]
pub(crate) enum Damage {
    /// The node starts, and fetches the lost slots from its peers.
    Repairable,
    /// The node refuses to start, with this error.
    Fatal(Error),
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
            Ok(contents) if contents.recovery().lost == 0 => {
                let commits = commits_of(contents.records());
                return Ok(LogDump { identity, service, commits, damage: None });
            }
            Ok(_) => Damage::Repairable,
            Err(error @ Error::Damaged { .. }) => Damage::Fatal(error),
            Err(error) => return Err(error),
        };
        let fingerprint = identity.fingerprint();
        let values = readable_values(copy_log(path)?.path(), fingerprint);
        let commits = intact_commits(&values, fingerprint);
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

/// Returns the values that sled and the tail of a temporary `copy` still yield, in ascending order.
/// Errors are ignored, because the damage is already known and the other file may be intact.
fn readable_values(copy: &Path, fingerprint: u32) -> Vec<(u64, Vec<u8>)> {
    let mut values = values_in_sled(copy).unwrap_or_default();
    let device = OsDevice::new(copy);
    // The damage may have hit either the signpost or the beginning of the tail, so both are tried.
    let signpost =
        values.iter().find_map(|(number, it)| group::fill_of_signpost(it, *number, fingerprint));
    for fill in signpost.into_iter().chain(tail::oldest_fill(&device)) {
        for record in tail::read(&device, fill).unwrap_or_default() {
            values.extend((record.first..).zip(record.values.into_iter().map(|(_, value)| value)));
        }
    }
    values.into_iter().collect()
}

fn values_in_sled(copy: &Path) -> Option<BTreeMap<u64, Vec<u8>>> {
    let read = |folder: &Path| SledLog::open(folder).and_then(|sled| sled.values()).ok();
    let (log, without_index) = (copy.join("log"), copy.join("without-index"));
    // sled fails if its index points to a damaged page. Without the index, it reads its file from
    // the beginning, and keeps everything before the damage.
    let values = read(&log).or_else(|| {
        fs::create_dir(&without_index).ok()?;
        fs::rename(log.join("db"), without_index.join("db")).ok()?;
        read(&without_index)
    })?;
    Some(values.into_iter().map(|(number, value)| (number, value.to_vec())).collect())
}

/// Decodes the complete commits among these values, except those that a trim has dropped.
fn intact_commits(mut values: &[(u64, Vec<u8>)], fingerprint: u32) -> Vec<Commit> {
    let mut groups = Vec::new();
    while let Some((number, _)) = values.first() {
        let found = log_codec::read_group(values, *number, fingerprint).ok().flatten();
        let length = found.as_ref().map_or(1, |(_, length)| *length);
        values = &values[length as usize..];
        groups.extend(found);
    }
    let records = groups.iter().flat_map(|(group, _)| &group.records);
    let first = records.map(log_codec::first_after).max().unwrap_or(0);
    let mut expected = first;
    let mut commits = Vec::new();
    for (group, length) in groups.into_iter().filter(|(group, _)| group.number >= first) {
        let follows_gap = group.number != expected;
        expected = group.number + length;
        commits.push(Commit { number: group.number, follows_gap, records: group.records });
    }
    commits
}
