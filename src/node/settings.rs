//! The values with which a driver opens a node.

use std::sync::Arc;

use super::compaction::SMALL_SNAPSHOT_BYTES;
use crate::rsm::executor::SnapshotTimer;
use crate::rsm::sessions::SessionBounds;
use crate::wire::cluster_id::IdState;

/// The limits of a node, and the facts of its start that are not in its log or its archive.
#[derive(Clone)]
pub(crate) struct Settings {
    /// The wall clock, in milliseconds since 1970.
    pub(crate) clock_ms: u64,
    /// The stored state of the cluster's id. `None` for a store that could not keep one: it would
    /// forget the id at a restart, so it takes no part in the agreement.
    pub(crate) cluster_id: Option<IdState>,
    /// The maximum size of the commands in the log, in bytes. `None` is the default.
    pub(crate) log_bytes: Option<u64>,
    /// The size up to which a snapshot is taken whenever it is due.
    pub(crate) small_snapshot_bytes: u64,
    pub(crate) session_bounds: SessionBounds,
    /// Times all snapshots after the start, including those of checkpoints and backups.
    pub(crate) snapshot_timer: Option<Arc<dyn SnapshotTimer>>,
    /// Whether a command is one that members submit by themselves, without any client.
    pub(crate) is_from_member: fn(&[u8]) -> bool,
}

impl Settings {
    /// Returns the settings with the default limits.
    pub(crate) fn new(clock_ms: u64, cluster_id: Option<IdState>) -> Settings {
        Settings {
            clock_ms,
            cluster_id,
            log_bytes: None,
            small_snapshot_bytes: SMALL_SNAPSHOT_BYTES,
            session_bounds: SessionBounds::default(),
            snapshot_timer: None,
            is_from_member: |_| false,
        }
    }
}
