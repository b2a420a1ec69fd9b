//! Changes of the cluster: reconfiguration, leadership transfer, joining, and replaced stores.
//!
//! `reconfiguration` and `leadership_transfer` run in the leader's event loop. `joining` and
//! `replacement` create the store of a new node, before its server starts. `disowned` stops a node
//! if its peers have another store on record for its id. `cluster_id` settles the cluster's id.
//! `lost_store` decides whether a process replaces a store by itself, and `callers` shows whether
//! the members reach that process.

#[cfg(feature = "cli")]
pub(crate) mod callers;
pub(super) mod cluster_id;
pub(super) mod disowned;
pub(crate) mod joining;
pub(super) mod leadership_transfer;
#[cfg(feature = "sim")]
pub(crate) mod lost_store;
pub(super) mod reconfiguration;
pub(crate) mod replacement;
