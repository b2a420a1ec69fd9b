//! Changes of the cluster: reconfiguration, leadership transfer, joining, and replaced stores.
//!
//! `reconfiguration` and `leadership_transfer` run in the leader's event loop. `joining` and
//! `replacement` create the store of a new node, before its server starts. `disowned` stops a node
//! if its peers have another store on record for its id. `cluster_id` settles the cluster's id.
//! `callers` shows whether the members reach a process that is about to replace a store.

#[cfg(feature = "cli")]
pub(crate) mod callers;
pub(super) mod cluster_id;
pub(super) mod disowned;
pub(crate) mod joining;
pub(super) mod leadership_transfer;
pub(super) mod reconfiguration;
pub(crate) mod replacement;
