//! The replicated state machine: applies decided commands to a service.
//!
//! **Architecture invariant:** applying a command always succeeds and is deterministic. Time and
//! random numbers come with the command, never from the node. Errors are replies.
//!
//! A service implements [`StateMachine`], and tests it with [`check()`]. The [`Executor`] applies
//! the log to it, and drops duplicate requests ([`Sessions`]). A [`Snapshot`] holds the executor's
//! state, and the [`Archive`] holds the history that is too large for it.

pub mod archive;
pub mod archive_store;
pub(crate) mod call;
pub mod caller;
mod check;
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
pub use check::{CheckError, Flaw, check};
pub use executor::{Applied, Executor, SlotEffect};
#[cfg(feature = "sim")]
pub use flipped::{Flip, Flipped};
pub use hash::Rolling;
pub use machine::{Context, Notice, StateMachine};
pub use sessions::{Outcome, Sessions};
pub use snapshot::Snapshot;

#[doc(hidden)]
pub use crate::compat::rsm::*;
