//! Lost, outdated and empty stores.
//!
//! `incarnations` distinguishes the stores of one member, `replacement` restores a member whose
//! disk was lost, `rollback_check` detects a store that has lost records, `fork_check` stops one
//! that has decided slots among outdated members, `founding` tells a new cluster from an emptied
//! volume, and `voting` holds whether this node may vote.

pub(super) mod fork_check;
pub(super) mod founding;
pub(super) mod incarnations;
pub(super) mod replacement;
pub(super) mod rollback_check;
pub(super) mod voting;
