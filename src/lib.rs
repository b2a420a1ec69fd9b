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
//!     // The first time this makes the store; after a restart it opens it again.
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
//! | [`Archive`] | the entries that a service keeps for ever, on disk |
//! | [`Cluster`] | the name of the cluster, and its members with their addresses |
//! | [`NodeId`] | the number of a member, from 0 |
//! | [`Storage`] | the store of a member: made once, opened at each start |
//! | [`Server`] | a member with other settings than [`server::run_member`] gives it |
//! | [`Client`] | a session: sends commands and queries, and finds the leader |
//! | [`Reply`] | the answer to a command |
//! | [`Slot`] | a place in the log |
//!
//! # The map
//!
//! A module imports only from the layers below its own; modules of one layer do not import each
//! other (`tests/tidy` holds the sources to that).
//!
//! | layer | module | what it is |
//! |---:|---|---|
//! | 0 | [`paxos`] | the protocol, as a value with one method; pure |
//! | 0 | [`text`] | text files as people save them |
//! | 1 | [`rsm`] | state machines, client sessions, the executor, archive and snapshots |
//! | 1 | [`wire`] | the codec, frames, what clients and nodes say |
//! | 1 | [`disk`] | syncs, locks, small files; the only `unsafe` |
//! | 1 | [`cluster`] | the cluster file |
//! | 1 | [`net`] | names of machines, looked up without holding anybody up |
//! | 2 | [`services`] | chat room, locks, polls; know nothing of Paxos |
//! | 2 | [`wal`] | stable storage: sled, held so that it keeps what it says |
//! | 2 | [`shelf`] | what the log need not hold: the archive, and snapshots |
//! | 2 | [`tls`] | certificates, the rights of clients, and encrypted connections |
//! | 3 | [`node`] | a whole node without a socket |
//! | 3 | [`audit`] | what stores say together, proved or refuted offline |
//! | 4 | [`transport`] | TCP between processes |
//! | 4 | [`client`] | a session that outlives connections and leaders |
//! | 5 | [`sim`] | a cluster in one thread, from one seed |
//! | 5 | [`server`] | threads, sockets and the real clock around a node |
//! | 5 | [`backup`] | the whole content of a cluster in a file, and a new cluster from it |
//! | 5 | [`local`] | a cluster of child processes on this machine |
//! | 5 | [`lock_client`] | a session with the lock service |
//! | 5 | [`poll_client`] | a session with the poll service, and the file of its results |
//! | 6 | [`poll_supervisor`] | keeps primary and backup of the poll service on record |
//! | 6 | [`monitoring`] | metrics, health, and reports to systemd |
//! | 6 | [`scenes`] | scripts that drive a cluster by hand, and the book that they make |
//! | 7 | [`web`] | web pages: the chat room, running nodes, and scenes that play |
//! | 8 | [`master`] | the harness that reads commands from standard input |
//! | 8 | [`demo`] | what a person would do to convince themselves, played and checked |
//! | 8 | [`cli`] | what people see |
//!
//! The modules [`cli`], [`demo`], [`master`], [`monitoring`], [`scenes`] and [`web`] need the
//! feature `cli`; [`sim`] needs `sim`. Both are default features: `default-features = false` leaves
//! the library.
//!
//! Where to begin: [`paxos::durable`] is the rule that all the rest serves; [`node`] is the loop;
//! [`paxos::replica`] dispatches; [`wal::store`] is what is on the disk.

#[cfg(feature = "cli")]
pub mod apps;
#[cfg(feature = "cli")]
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
pub mod sim;
pub mod storage;
pub mod text;
pub mod tools;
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
