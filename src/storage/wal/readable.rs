//! The records that the offline tools can use from a log, even if its node refuses to start.
//!
//! Such a log may lack any record, so nobody may vote from it, and it is no part of a majority. Its
//! intact commits are still true. As in a repaired log, a [`Record::Lost`] stands for each gap and
//! voids the votes that the gap may have replaced: a later decided mark would make them look
//! decided. A lost end needs no such record, because no mark follows it. The log is then like an
//! old copy of itself.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Instant;

use super::contents::Contents;
use super::error::Error;
use super::format::read_identity;
use super::identity::Identity;
use super::log_codec::{self, Group};
use super::store::{Recovery, refused};
use super::{load, repair, service};
use crate::paxos::{AcceptorState, Record, Slot};
use crate::storage::disk::lock::Lock;

/// The usable part of a stopped node's log. No node can start on the store until it is dropped.
#[derive(Debug)]
pub(crate) struct ReadableLog {
    pub(crate) identity: Identity,
    /// The name of the service that the store records, if any.
    pub(crate) service: Option<String>,
    /// The records, each with the sequence number at which its commit begins.
    pub(crate) records: Vec<(u64, Record)>,
    pub(crate) recovery: Recovery,
    pub(crate) damage: Option<Damage>,
    _lock: Option<Lock>,
}

/// The effect of a log's damage on its node.
#[derive(Debug)]
pub(crate) enum Damage {
    /// The node starts, and fetches any lost slots from its peers.
    Repairable,
    /// The node refuses to start, with an [`Error::Damaged`] that has these fields.
    Fatal { path: PathBuf, what: String },
}

/// A commit whose checksums match.
pub(super) struct IntactGroup {
    /// The numbers of the damaged or missing values right before this commit; may be empty.
    pub(super) gap: Range<u64>,
    pub(super) group: Group,
}

impl ReadableLog {
    /// Reads the log of the store at `path`, whose disk may be read-only.
    ///
    /// # Errors
    ///
    /// Fails like [`Contents::read`], but for damage only if no record can be used, as when the
    /// node or the service of the store is unknown.
    pub(crate) fn read(path: &Path) -> Result<ReadableLog, Error> {
        let began = Instant::now();
        let (identity, _) = read_identity(path)?;
        let lock = Lock::share(&path.join("lock")).map_err(|refusal| refused(path, refusal))?;
        match Contents::read(path) {
            Ok(contents) => Ok(ReadableLog {
                identity: contents.identity().clone(),
                service: contents.service().map(str::to_owned),
                records: contents.records().to_vec(),
                recovery: contents.recovery(),
                damage: Damage::of_accepted(contents.recovery()),
                _lock: lock,
            }),
            Err(Error::Damaged { path: file, what }) => {
                // Without its name, the wrong service could replay the log.
                let service = service::read(path)?;
                let (groups, bytes) = intact_groups(path, identity.fingerprint())?;
                let records = with_lost_records(groups);
                let recovery = Recovery {
                    records: records.len() as u64,
                    bytes,
                    took: began.elapsed(),
                    ..Recovery::default()
                };
                let damage = Some(Damage::Fatal { path: file, what });
                Ok(ReadableLog { identity, service, records, recovery, damage, _lock: lock })
            }
            Err(error) => Err(error),
        }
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

    /// The error with which the node refuses to start from this log, if it does.
    pub(crate) fn refusal(&self) -> Option<Error> {
        let Some(Damage::Fatal { path, what }) = &self.damage else { return None };
        Some(Error::damaged(path, what))
    }
}

impl Damage {
    /// The damage in a log from which the node may vote, if it has any.
    pub(super) fn of_accepted(recovery: Recovery) -> Option<Damage> {
        (recovery.lost > 0 || recovery.is_salvaged).then_some(Damage::Repairable)
    }

    /// Returns a clause about the damage and its effect, which follows "the log is corrupted".
    pub(crate) fn describe(&self) -> String {
        match self {
            Damage::Repairable => "no promise or undecided vote is lost, and the node fetches any \
                                   lost slots from its peers"
                .to_owned(),
            Damage::Fatal { what, .. } => format!("the node cannot start ({what})"),
        }
    }
}

/// Returns the records of these commits, and the records that void votes because of their gaps.
fn with_lost_records(intact: Vec<IntactGroup>) -> Vec<(u64, Record)> {
    let mut groups = Vec::new();
    for IntactGroup { gap, group } in intact {
        if !gap.is_empty() {
            let records = vec![group.before.as_lost()];
            groups.push(Group { number: gap.start, before: group.before, records });
        }
        groups.push(group);
    }
    repair::void_doubtful_votes(&mut groups);
    let numbered = |Group { number, records, .. }: Group| {
        records.into_iter().map(move |record| (number, record))
    };
    groups.into_iter().flat_map(numbered).collect()
}

/// Decodes the complete commits of a store, except those that a trim has dropped. Also returns the
/// size of all readable values, in bytes.
pub(super) fn intact_groups(
    store: &Path,
    fingerprint: u32,
) -> Result<(Vec<IntactGroup>, u64), Error> {
    let values = load::readable_values(store, fingerprint)?;
    let groups = log_codec::complete_groups(&values, fingerprint);
    let records = groups.iter().flat_map(|(group, _)| &group.records);
    let mut expected = records.map(log_codec::first_after).max().unwrap_or(0);
    let mut intact = Vec::new();
    for (group, end) in groups {
        intact.push(IntactGroup { gap: expected..group.number, group });
        expected = end;
    }
    Ok((intact, values.iter().map(|(_, value)| value.len() as u64).sum()))
}
