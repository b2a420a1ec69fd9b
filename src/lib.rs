//! Indelible: persistent, recoverable Multi-Paxos nodes on a write-ahead log.
//!
//! In Lamport's "The Part-Time Parliament" each legislator keeps a ledger written in indelible ink.
//! This crate is that ledger: acceptors that have their promises and acceptances on disk *before*
//! they tell anybody, and services on the log that they agree on.
//!
//! A service is a [`StateMachine`]. This program runs a counter on three nodes, each with its own
//! port and its own *store*, or data directory. It needs the crate `tokio` with the features
//! `macros` and `rt`. The first run prints 6, and the second run prints 12:
//!
//! ```no_run
//! use indelible::{Archive, Client, Cluster, Context, NodeId, StateMachine, Storage, server};
//!
//! struct Counter(u64);
//!
//! impl StateMachine for Counter {
//!     fn apply(&mut self, _context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
//!         self.0 += command.len() as u64;
//!         self.0.to_string().into()
//!     }
//!     fn query(&self, _query: &[u8], _archive: &Archive) -> Vec<u8> {
//!         self.0.to_string().into()
//!     }
//!     fn snapshot(&self) -> Vec<u8> {
//!         self.0.to_le_bytes().into()
//!     }
//!     fn restore(&mut self, snapshot: &[u8]) {
//!         self.try_restore(snapshot).expect("a snapshot of a counter");
//!     }
//!     // An error stops the node. Starting again from 0 would lose acknowledged commands.
//!     fn try_restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
//!         self.0 = u64::from_le_bytes(snapshot.try_into().map_err(|_| "expected 8 bytes")?);
//!         Ok(())
//!     }
//! }
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let addresses = [7100, 7101, 7102].map(|port| format!("127.0.0.1:{port}"));
//!     let cluster = Cluster::from_addresses("counter", &addresses)?;
//!     let mut members = tokio::task::JoinSet::new();
//!     for id in 0..3 {
//!         // The first start creates the store, and needs all nodes. A restart opens the store.
//!         let directory = format!("counter-{id}");
//!         let storage = Storage::open_or_format(directory.as_ref(), &cluster, NodeId(id))?;
//!         let cluster = cluster.clone();
//!         members.spawn(async move {
//!             server::run_member(&cluster, storage, Counter(0), std::future::pending()).await
//!         });
//!     }
//!     let client = Client::connect(&cluster);
//!     let count = async {
//!         for _ in 0..3 {
//!             client.submit("++".into()).await?.reply().await?;
//!         }
//!         client.query("".into()).await
//!     };
//!     tokio::select! {
//!         Some(stopped) = members.join_next() => stopped??,
//!         count = count => println!("{}", String::from_utf8_lossy(&count?)),
//!     }
//!     Ok(())
//! }
//! ```
//!
//! `examples/kv.rs` is a complete key-value store, and `examples/bank.rs` is the example to copy
//! for a service that you will upgrade. `docs/service.md` explains both.
//!
//! # Where to begin
//!
//! | to | use |
//! |---|---|
//! | write a service | [`StateMachine`], with [`Context`] and [`Archive`] |
//! | test it | [`rsm::check()`], [`rsm::check_upgrade`] |
//! | name the members | [`Cluster`], [`NodeId`] |
//! | run a member | [`Storage`], and [`server::run_member`] or [`Server`] |
//! | add or replace a member | [`server::join`], [`server::format_replacement`] |
//! | send commands and queries | [`Client`], [`Reply`], [`client::Error`] |
//! | use the lock service | [`services::lock::client::LockClient`] |
//! | encrypt connections | [`net::tls`] |
//! | recover from a lost majority | [`tools::backup::Stores`] |
//! | learn how the protocol works | [`paxos`], [`paxos::durable`] |
//!
//! A member's storage has the type `Storage<storage::wal::Store, storage::archive::DiskArchive>`.
//! A program only passes these two parts on, so they have no pages.
//!
//! The other public items are documented in their sources; `docs/architecture.md` has the map. They
//! include the client of the poll service, `services::poll::client::PollClient`, and the paths of
//! earlier releases. Topics have no Rust client: use the HTTP API, described in `docs/topics.md`.
//!
//! The default features `cli` and `sim` add the program and the simulator. With
//! `default-features = false`, only the library is built.

#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod apps;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod cli;
pub mod client;
pub mod cluster;
mod compat;
pub mod net;
#[doc(hidden)]
pub mod node;
pub mod paxos;
pub mod rsm;
pub mod server;
pub mod services;
#[cfg(feature = "sim")]
#[doc(hidden)]
pub mod sim;
mod stand_in;
pub mod storage;
#[cfg(test)]
mod test_counts;
#[doc(hidden)]
pub mod text;
pub mod tools;
#[doc(hidden)]
pub mod wire;

// An item of a visible module has its page there. One of a hidden module has its page here.
#[doc(no_inline)]
pub use client::{Client, Reply};
#[doc(no_inline)]
pub use cluster::Cluster;
#[doc(inline)]
pub use node::{Error as NodeError, Pace, Storage};
#[doc(inline)]
pub use paxos::{ClientId, NodeId, Slot};
#[doc(no_inline)]
pub use rsm::{Archive, Context, StateMachine};
#[doc(no_inline)]
pub use server::Server;
#[doc(inline)]
pub use wire::client::{Entry, NodeStatus, Role};
#[doc(inline)]
pub use wire::cluster_id::ClusterId;

#[doc(hidden)]
pub use crate::compat::root::*;
