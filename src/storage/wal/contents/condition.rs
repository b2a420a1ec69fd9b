//! The condition of a store as it is now. A starting node and all offline tools report from it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::paxos::Record;
use crate::storage::disk::blocks::is_unreadable;
use crate::storage::wal::error::Error;
use crate::storage::wal::load::{AcceptedLog, Condition};
use crate::storage::wal::log_codec::{self, DecodedLog};
use crate::storage::wal::store::Recovery;

const LOG_TARGET: &str = "indelible::wal::store";

/// The number of format versions by which a store can plausibly be ahead of this binary. No
/// checksum covers the version of a small file, so any other version is taken for damage.
const VERSIONS_AHEAD_MAX: u8 = 7;

/// The condition of a store's log, and of the small files that its node needs to start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StoreCondition {
    Intact,
    /// The log has a gap, but it has all slots of that gap again, and the bad bytes are gone.
    Repaired,
    /// A file has bad bytes, or the log lacks decided slots. The node starts, and fetches those.
    Repairable,
    /// The node refuses to start.
    CannotVote(Corruption),
}

/// Bad content, a missing file or a failed read: the fields of an [`Error::Damaged`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Corruption {
    path: PathBuf,
    what: String,
}

impl StoreCondition {
    /// The error with which the node refuses to start, if it does.
    #[cfg(any(test, feature = "cli"))]
    pub(crate) fn refusal(&self) -> Option<Error> {
        let StoreCondition::CannotVote(Corruption { path, what }) = self else { return None };
        Some(Error::damaged(path, what))
    }

    /// Returns a clause about unrepaired damage and its effect; `None` if there is none.
    pub(crate) fn describe_damage(&self) -> Option<String> {
        match self {
            StoreCondition::Intact | StoreCondition::Repaired => None,
            StoreCondition::Repairable => Some(
                "no promise or undecided vote is lost, and the node fetches any lost slots from \
                 its peers"
                    .to_owned(),
            ),
            StoreCondition::CannotVote(Corruption { what, .. }) => {
                Some(format!("the node cannot start ({what})"))
            }
        }
    }
}

impl Corruption {
    /// Separates damage from the errors that say nothing about the data, such as a permission.
    pub(in crate::storage::wal) fn separate<T>(
        read: Result<T, Error>,
    ) -> Result<Result<T, Corruption>, Error> {
        match read {
            Err(Error::Damaged { path, what }) => Ok(Err(Corruption { path, what })),
            Err(Error::Io { path, error }) if is_unreadable(&error) => {
                Ok(Err(Corruption { path, what: format!("cannot read the file: {error}") }))
            }
            Err(Error::Newer { path, found, known })
                if !(known..=known + VERSIONS_AHEAD_MAX).contains(&found) =>
            {
                Ok(Err(Corruption::of_version(path, found)))
            }
            read => read.map(Ok),
        }
    }

    /// Like [`separate`](Corruption::separate), if no newer release has used the store. The version
    /// of the file `identity` covers the whole store.
    pub(in crate::storage::wal) fn separate_in_known_store<T>(
        read: Result<T, Error>,
    ) -> Result<Result<T, Corruption>, Error> {
        match read {
            Err(Error::Newer { path, found, .. }) => Ok(Err(Corruption::of_version(path, found))),
            read => Corruption::separate(read),
        }
    }

    fn of_version(path: PathBuf, found: u8) -> Corruption {
        Corruption { path, what: format!("invalid format version {found}") }
    }
}

/// Logs the unrepaired damage and the incomplete commit of a log from which the node may vote.
/// Returns the log's statistics and its condition.
pub(in crate::storage::wal) fn report(
    store: &Path,
    log: &AcceptedLog,
) -> (Recovery, StoreCondition) {
    let DecodedLog { records, torn, lost, .. } = &log.decoded;
    let recovery = Recovery {
        records: records.len() as u64,
        cut: torn.end - torn.start,
        lost: lost.iter().map(|values| values.end - values.start).sum(),
        is_salvaged: matches!(log.condition, Condition::Damaged),
        bytes: log.found.values.iter().map(|(_, value)| value.len() as u64).sum(),
        took: Duration::ZERO,
    };
    let mut unrepaired = lost.clone();
    if !lost.is_empty() {
        // A replay voids the later votes for the slots of a gap, so only a learned command or a
        // snapshot advances `known` across it.
        let known = log_codec::replay(records).known();
        let lacks_slots = |gap: u64| {
            let mut at_gap = records.iter().filter(|(number, _)| *number == gap);
            at_gap.any(|(_, record)| matches!(record, Record::Lost { below, .. } if *below > known))
        };
        unrepaired.retain(|gap| lacks_slots(gap.start) || log.found.has_bad_bytes_in(gap));
    }
    let store = store.display();
    if recovery.is_salvaged {
        tracing::warn!(
            target: LOG_TARGET,
            %store,
            "the file log/db is corrupted; recovered {} records of the write-ahead log, and lost \
             {} whose slots are already decided and must be fetched from another member",
            log.found.values.len(),
            unrepaired.iter().map(|values| values.end - values.start).sum::<u64>()
        );
    } else {
        for values in &unrepaired {
            tracing::warn!(
                target: LOG_TARGET,
                %store,
                "records {}..{} of the write-ahead log are corrupted; the affected slots are \
                 already decided and must be fetched from another member",
                values.start,
                values.end
            );
        }
    }
    if recovery.cut > 0 {
        tracing::info!(
            target: LOG_TARGET,
            %store,
            values = recovery.cut,
            "discarding a torn write at the end of the write-ahead log; it was never acknowledged"
        );
    }
    let condition = if recovery.is_salvaged || !unrepaired.is_empty() {
        StoreCondition::Repairable
    } else if lost.is_empty() {
        StoreCondition::Intact
    } else {
        StoreCondition::Repaired
    };
    (recovery, condition)
}
