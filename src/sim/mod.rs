//! Deterministic simulation: a cluster of real nodes in one thread, driven by one `u64` seed.
//!
//! [`run`](fn@run) builds a world of real [`Node`](crate::node::Node)s with links, disks, clocks
//! and clients that fail (`faults`, `net`, `disk`). Each seed draws its own kinds and rates of
//! failure (`weather`). The invariants are checked after every event (`checks`, `divergence`). At
//! the end the faults stop, and within a bounded time every outstanding request must be decided and
//! known to all nodes (`ending`), in some runs with all but a majority dead (`bare_majority`). The
//! history of the clients is judged twice: in the order of the slots ([`witness`]), and without the
//! slots ([`linear`]).
//!
//! Every client, lock holder and voter uses the real session of [`client`](crate::client), with its
//! retries, low-water mark and lease (`connection`).
//!
//! Every second seed also has lock holders (`holder`), which take locks in sessions that end when
//! their client sends nothing. What the holders believe is compared with the log (`locked`), and
//! the answers to them with a table that follows from the answers alone (`lock_checks`).
//!
//! Every fourth seed also has voters (`voter`), each with a file of results, and nodes whose clocks
//! differ (`clocks`). The result of each poll follows from the log (`poll_checks`) and is compared
//! with the voters' files (`polled`).
//!
//! Every fourth seed also changes the members (`changes`). Machines join and leave, while stores
//! are lost and old machines run on (`roster` has the laws).
//!
//! In every fourth seed, the links of one node have little bandwidth. In all seeds, a transfer may
//! send at most 1.5 times its size, not counting lost messages (`slow_links`).
//!
//! Some tests leave nothing to chance: [`explore`] tries every interleaving of a small world, and
//! `graphs` every way in which five nodes can be connected. `transfers` crashes a node repeatedly
//! while it receives a snapshot. `pressed` removes one replica after the other while a witness must
//! trim its log.
//!
//! **Architecture invariant:** no real clock, thread, disk, socket or hash map. The same seed
//! always gives the same run.

pub mod checks;
pub mod explore;
pub mod faults;
mod lock;
mod poll;
mod report;
mod run;
#[cfg(test)]
mod tests;
mod world;

pub use faults::scenario::Scenario;
pub use report::Report;
pub use report::observer::{Camera, Shot};
pub use report::trace::{HEADING, Line, Sink, Sinks, Tracer};
pub use run::{Findings, Total, run, run_filmed, run_in, run_many, run_told};

#[doc(hidden)]
pub use crate::compat::sim::*;
