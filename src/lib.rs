//! Indelible: persistent, recoverable Multi-Paxos nodes on a write-ahead log.
//!
//! In Lamport's "The Part-Time Parliament" each legislator keeps a ledger written in indelible ink.
//! This crate is that ledger: acceptors that have their promises and acceptances on disk *before*
//! they tell anybody, and services on the log that they agree on.
//!
//! A service is a [`StateMachine`]. Here is a counter on three nodes, each with
//! a store and a socket of its own:
//!
//! ```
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
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # use indelible::tools::local::ports::Ports;
//! # let (folder, ports) = (tempfile::tempdir()?, Ports::reserve(3)?);
//! # let folder = folder.path();
//! # let addresses = [0, 1, 2].map(|id| format!("127.0.0.1:{}", ports.port(id)));
//! let cluster = Cluster::from_addresses("counter", &addresses)?;
//! for node in (0..3).map(NodeId) {
//!     // The first start makes the store, and needs all nodes. A restart opens the store again.
//!     let storage = Storage::open_or_format(&folder.join(node.to_string()), &cluster, node)?;
//!     let cluster = cluster.clone();
//!     tokio::spawn(async move {
//!         server::run_member(&cluster, storage, Counter(0), std::future::pending()).await
//!     });
//! }
//! let client = Client::connect(&cluster);
//! for _ in 0..3 {
//!     client.submit("++".into()).await?.reply().await?;
//! }
//! assert_eq!(client.query("".into()).await?, "6");
//! # Ok(())
//! # }
//! ```
//!
//! `examples/kv.rs` is a whole program, a key-value store; `docs/service.md` explains it. These are
//! the types that a service and its clients need:
//!
//! | type | use |
//! |---|---|
//! | [`StateMachine`] | the trait of a service: commands in, replies out |
//! | [`Context`] | the context of a command: its slot, its session, the time in the log |
//! | [`Archive`] | the entries that a service keeps permanently, on disk |
//! | [`Cluster`] | the name of the cluster, and its members with their addresses |
//! | [`NodeId`] | the number of a member, from 0 |
//! | [`Storage`] | the store of a member: created once, opened at each start |
//! | [`Server`] | a member with other settings than [`server::run_member`] gives it |
//! | [`Client`] | a session: sends commands and queries, and finds the leader |
//! | [`Reply`] | the answer to a command |
//! | [`Slot`] | a position in the log |
//!
//! # The map
//!
//! A module imports only from the layers below its own, and modules of one layer do not import each
//! other; `tests/tidy` checks this. `docs/architecture.md` follows one request through them.
//!
//! | layer | module | content |
//! |---:|---|---|
//! | | **engine** | |
//! | 0 | [`paxos`] | the consensus protocol, without IO |
//! | 0 | `text` | encodings of text files, and escapes for printing |
//! | 1 | [`rsm`] | replicated state machines: the trait, client sessions, archive and snapshots |
//! | 1 | `wire` | the codec, frames, and the messages of clients |
//! | 1 | [`cluster`] | the cluster file |
//! | 2 | [`storage`] | the write-ahead log on sled, the archive on disk, syncs and file locks |
//! | 2 | [`net`] | name resolution, mutual TLS, and the HTTP server with its limits |
//! | 3 | [`node`] | protocol, log and state machine together, without sockets or a clock |
//! | 3 | [`client`] | a session that outlives connections and leaders |
//! | 4 | [`server`] | threads, sockets, the real clock and monitoring around a node |
//! | | **services** | |
//! | 4 | [`services`] | chat, locks, polls, and `all` of them on one log: machines and clients |
//! | | **tools** | |
//! | 5 | [`tools`] | audit, backup, comparison of logs, load, and local clusters |
//! | 6 | `sim` | deterministic simulation and model checking |
//! | | **applications** | |
//! | 7 | `apps` | the master program, protocol replay, web pages, the HTTP API, demonstrations |
//! | 8 | `cli` | the command line: parses and prints |
//!
//! Rustdoc shows what the author of a service needs. The modules without a link serve the program
//! and its tests, and are documented in their sources. `compat.rs` keeps the paths of earlier
//! releases.
//!
//! `apps`, `cli`, `server::monitoring` and `tools::load` need the feature `cli`, and `sim` needs
//! `sim`. Both are default features: `default-features = false` leaves the library.
//!
//! To read the engine, begin with the head of [`paxos`]. Then `paxos/durable.rs` enforces "persist
//! before send", `paxos/replica.rs` dispatches messages, `node/mod.rs` handles each event, and
//! `storage/wal/store.rs` describes what is on the disk.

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

#[doc(inline)]
pub use client::{Client, Reply};
#[doc(inline)]
pub use cluster::Cluster;
#[doc(inline)]
pub use node::Storage;
#[doc(inline)]
pub use paxos::{NodeId, Slot};
#[doc(inline)]
pub use rsm::{Archive, Context, StateMachine};
#[doc(inline)]
pub use server::Server;

#[doc(hidden)]
pub use crate::compat::root::*;
