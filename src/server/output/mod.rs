//! The output of a node: its executed log, its trace, and log lines about its state.
//!
//! `log_file` is the executed log, and `log_writer` is the thread that appends to it. `trace_file`
//! is the trace for an audit. `start_log`, `status_log`, `recovery_log`, `clock_log`,
//! `missing_slots`, `slow_methods` and `slow_snapshots` write log lines. `damaged_part` saves a
//! copy of the log file's damaged part after a power cut.

pub(super) mod clock_log;
mod damaged_part;
pub(super) mod log_file;
pub(super) mod log_writer;
pub(super) mod missing_slots;
pub(super) mod recovery_log;
pub(super) mod repair_log;
pub(super) mod retention_log;
pub(super) mod slow_methods;
pub(super) mod slow_snapshots;
pub(super) mod start_log;
pub(super) mod status_log;
pub(super) mod trace_file;
pub(super) mod unreachable_peers;
