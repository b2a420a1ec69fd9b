//! Handles lost, rolled-back and empty stores. A *store* is a node's data directory.
//!
//! - `voting` tracks the newest store of each member, and whether this node may vote.
//! - `replacement` recovers a member whose disk was lost.
//! - `rollback_check` detects a store that has lost records.
//! - `fork_check` finds stores that contradict each other, and `dispute` decides which one stops.
//! - `founding` distinguishes a new cluster from a wiped volume.

pub(super) mod dispute;
pub(super) mod fork_check;
pub(super) mod founding;
pub(super) mod replacement;
pub(super) mod rollback_check;
pub(super) mod voting;
