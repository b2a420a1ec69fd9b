//! Changes of the cluster: reconfiguration, leadership transfer, joining, and replaced stores.

pub(crate) mod joining;
pub(super) mod leadership_transfer;
pub(super) mod reconfiguration;
pub(crate) mod replacement;
