//! The archive store on disk: archive entries and snapshots, which let the log be trimmed.
//!
//! The folder of a store has two subfolders for archive and snapshots:
//!
//! | file | content |
//! |---|---|
//! | `archive/SLOT.seg` | the entries from this slot up to the start of the next segment |
//! | `snapshots/SLOT.snap` | the state before this slot, and the extent of the archive then |
//!
//! Segments are small, so their names are a sufficient index. Opening reads one segment, and a page
//! reads only the segments that hold its entries, however long the history is. Everything has a
//! checksum and the node's fingerprint, so files of another node are rejected.
//!
//! Invariants: an append is one write without a sync. Entries above the newest snapshot may be torn
//! or missing, because the log or a transfer restores them. So opening returns to the newest
//! snapshot, and recovers later entries only if they are complete, pass their checks, and were read
//! from the disk itself. Entries below the newest snapshot are synced. A missing or changed entry
//! below the newest snapshot is damage: the error names the file and the position, and nothing is
//! removed. Entries after a snapshot begin a new segment, so no append puts synced entries at risk.
//! A removal or a truncation is synced before a new segment begins. A killed process may leave
//! changes that are visible but not durable, so opening syncs them.
//! **Any error of a write or a sync is final.**
//!
//! Plain files suit an archive better than a database. The table compares segments with sled and
//! redb, for a million entries of 100 bytes in batches of 64, a sync every 50,000 entries, and
//! pages of 256 KiB from random slots:
//!
//! | | append, with its sync | page | open | on disk |
//! |---|---:|---:|---:|---:|
//! | segments | 1.1 us an entry | 2.7 ms | 1.2 ms | 116 bytes an entry |
//! | sled 0.34 | 11.4 times that | 1.7 times | 47 times | 255 bytes |
//! | redb 4.6 | 2.0 times that | 0.7 times | 3.0 times | 116 bytes |
//!
//! The figures are medians of alternating blocks in one run of `cargo bench --bench archive`, on
//! two shared, busy cores with ext4 on a virtual disk, on 2026-11-26. On an idle machine, a page
//! takes a quarter of a millisecond. redb reads a little faster, but appends at half the speed, and
//! appends run on the node's own thread.

mod disk_archive;
mod file;
mod file_system;
mod read_only;
mod segment;
mod segments;
#[cfg(feature = "sim")]
pub(crate) mod sim;
mod snapshots;
#[cfg(test)]
mod tests;

pub use disk_archive::DiskArchive;
pub use read_only::ReadOnlyArchive;
