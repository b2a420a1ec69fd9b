//! Scripted runs of real nodes, for orders of events that few random seeds reach. Most tests are
//! the directed tests of planted bugs in `tests/sabotage`.
//!
//! The scripts draw no random faults and wait for conditions, not for fixed times. They therefore
//! keep working when the simulator or the election timeouts change.

mod cluster;
mod decisions;
mod elections;
mod leases;
mod membership;
mod reads;
mod restarts;
mod stores;
