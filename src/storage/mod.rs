//! Everything that a node keeps on disk: the write-ahead log ([`wal`]), the archive with the
//! snapshots ([`archive`]), and the file operations below both ([`disk`]).

pub mod archive;
#[doc(hidden)]
pub mod disk;
pub mod wal;
