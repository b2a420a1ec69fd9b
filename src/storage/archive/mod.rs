//! The archive store on disk: archive entries and snapshots, which let the log be trimmed.
//!
//! The folder of a store has two subfolders for archive and snapshots:
//!
//! | file | content |
//! |---|---|
//! | `archive/SLOT.seg` | the entries from this slot up to the start of the next segment |
//! | `snapshots/SLOT.snap` | the state before this slot, and the extent of the archive then |
//! | `snapshots/SLOT.log` | beside a large state: decided commands from this slot on |
//! | `snapshots/dropped` | nothing: the snapshots were dropped to make room for a transfer |
//!
//! Segments are small, so their file names are a sufficient index. Opening reads one segment, and a
//! page reads only the segments that hold its entries, however long the history is. Single
//! entries are found by an index in memory. All data has a checksum and the node's fingerprint, so
//! files of another node are rejected.
//!
//! Invariants:
//! - An append is one write without a sync. Entries above the newest snapshot may be torn or
//!   missing; the log or a state transfer restores them. Opening starts at the newest snapshot, and
//!   recovers later entries only if they are complete, valid, and reread from the disk.
//! - Entries below the newest snapshot are synced. A missing or changed entry there is reported as
//!   damage, with its file and position, and nothing is removed. A repair replaces the file as a
//!   whole, and only with entries that have the right hash.
//! - Entries after a snapshot begin a new segment, so a torn append cannot damage synced entries.
//! - A truncation, with its removals, is synced before a new segment begins.
//! - Retention removes the oldest segments. Only the node knows where a snapshot needs the archive
//!   to begin, so it checks that, and a page from below the first segment is an error.
//! - Opening syncs the changes that a killed process may have left visible but not durable.
//! - **After a failed write or sync, all later writes fail.**
//!
//! `docs/architecture.md` says why the archive is in plain files, and not in a database.

mod disk_archive;
mod file;
mod file_system;
mod large_snapshot;
mod opening;
mod read_only;
mod room;
mod segment;
mod segments;
#[cfg(feature = "sim")]
pub(crate) mod sim;
mod snapshots;
mod spilled_log;
mod spool;
#[cfg(test)]
mod tests;

pub use disk_archive::DiskArchive;
pub(crate) use file_system::UNSYNCED_SEGMENTS_MAX;
pub(crate) use read_only::ReadOnlyArchive;
