//! The replicated state machine: applies decided commands to a service.
//!
//! **Architecture invariant:** applying a command always succeeds and is deterministic. Time and
//! random numbers come with the command, never from the node. Errors are replies.

pub mod archive;
pub mod archive_store;
pub mod caller;
pub mod executor;
#[cfg(feature = "sim")]
pub mod flipped;
pub mod hash;
pub mod machine;
pub mod sessions;
pub mod snapshot;

pub use archive::Archive;
pub use archive_store::{
    ArchiveError, ArchiveStore, Extent, MemoryArchive, SnapshotStore, SnapshotToken,
};
pub use caller::{Caller, Guard};
pub use executor::{Applied, Executor, SlotEffect};
#[cfg(feature = "sim")]
pub use flipped::{Flip, Flipped};
pub use hash::Rolling;
pub use machine::{Context, Notice, StateMachine};
pub use sessions::{Outcome, Sessions};
pub use snapshot::Snapshot;

#[doc(hidden)]
pub use crate::compat::rsm::*;
