//! Commands that administer a cluster: status, reconfiguration, certificates and backups.

pub(super) mod backup;
pub(super) mod certs;
pub(super) mod clock;
pub(super) mod handover;
pub(super) mod link;
pub(super) mod members;
pub(super) mod reconfiguration;
pub(super) mod remove;
pub(super) mod retention;
pub(super) mod status;
