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

mod audited;
mod bare_majority;
mod camera;
mod changes;
mod checks;
mod claims;
mod client;
mod clocks;
mod connection;
mod disk;
mod divergence;
mod dues;
mod ending;
pub mod explore;
mod faults;
#[cfg(test)]
mod graphs;
pub mod history;
mod holder;
mod holdings;
mod late_duplicates;
#[cfg(test)]
mod leaving;
pub mod linear;
mod lock_checks;
mod lock_workload;
mod locked;
mod machine;
mod net;
mod orphan;
mod parties;
mod poll_archive;
mod poll_checks;
mod polled;
mod polling;
#[cfg(test)]
mod pressed;
mod queue;
mod rebirth;
mod releases;
mod report;
mod room;
mod roster;
mod rot;
mod run;
mod shelf;
mod slow_links;
mod stores;
mod trace;
mod transfer_stats;
#[cfg(test)]
mod transfers;
mod voter;
mod votes;
pub mod weather;
pub mod witness;
mod world;

pub use camera::{Camera, Shot};
pub use report::Report;
pub use run::{Findings, Total, run, run_filmed, run_in, run_many, run_told};
pub use trace::{Ears, HEADING, Line, Sink, Tracer};
pub use weather::Weather;
