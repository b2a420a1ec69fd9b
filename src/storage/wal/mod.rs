//! Stable storage: the write-ahead log under an acceptor.
//!
//! [`Store`] keeps the log on disk, in sled. [`MemoryWal`] keeps it in memory, for tests. Both pass
//! the same test suite (`contract`). [`Contents`] is a read-only view of a store.
//!
//! **Architecture invariant:** no other module uses sled.

// With this lint, every match must list each kind of record or message explicitly.
#![warn(clippy::wildcard_enum_match_arm)]

mod checkpointer;
pub(crate) mod cluster_id;
mod contents;
#[cfg(feature = "sim")]
#[doc(hidden)]
pub mod contract;
mod device;
#[doc(hidden)]
pub mod error;
mod format;
mod group;
mod high_water;
#[doc(hidden)]
pub mod identity;
mod journal;
pub(crate) mod log_codec;
mod members;
#[doc(hidden)]
pub mod memory;
mod repair;
mod restored;
mod sealed;
mod service;
#[cfg(feature = "cli")]
mod set_aside;
#[cfg(feature = "sim")]
#[cfg_attr(not(feature = "cli"), allow(dead_code, reason = "`make sabotage` runs it"))]
pub(crate) mod sim;
mod sled_log;
#[doc(hidden)]
pub mod store;
mod tail;
#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use contents::Contents;
pub use error::Error;
#[doc(hidden)]
pub use format::ClusterFacts;
#[doc(hidden)]
pub use identity::Identity;
#[doc(hidden)]
pub use memory::MemoryWal;
#[doc(hidden)]
pub use sled_log::fatal_line;
pub use store::Options;
#[doc(hidden)]
pub use store::{CommitMode, Recovery, Store};

/// The folder inside a store that holds an unusable earlier store.
pub(crate) const SET_ASIDE: &str = "set-aside";
