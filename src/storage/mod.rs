//! A node's persistent data: the write-ahead log ([`wal`]), the archive with the snapshots
//! ([`archive`]), and the file operations that both use ([`disk`]).

#[doc(hidden)]
pub mod archive;
#[doc(hidden)]
pub mod disk;
pub mod wal;
