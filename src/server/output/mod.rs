//! The output of a node: its executed log, its trace, and log lines about its state.

pub(super) mod log_file;
pub(super) mod log_writer;
pub(super) mod recovery_log;
pub(super) mod slow_snapshots;
pub(super) mod status_log;
pub(super) mod trace_file;
