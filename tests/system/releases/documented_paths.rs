//! The Rust paths that the manual, the README and `lib.rs` of the previous release name.
//!
//! The test is that this file compiles. Never import from `internals` here.

#![allow(unused_imports, dead_code, reason = "the paths only have to exist")]

use indelible::client::{Error, ErrorKind, Probe};
use indelible::net::tls::{Mode, Tls, install};
use indelible::paxos::{Wal, durable};
use indelible::rsm::{ArchiveStore, SnapshotStore, check, check_upgrade};
use indelible::server::{Meter, Newcomer, Options, format_replacement, join, run_member};
use indelible::services::kv::KvClient;
use indelible::services::lock::client::{LockClient, Terms};
use indelible::services::poll::client::PollClient;
use indelible::storage::archive::DiskArchive;
use indelible::storage::disk::hook::register;
use indelible::storage::wal;
use indelible::tools::backup::Stores;
use indelible::{Archive, Client, Cluster, Context, NodeId, Reply, Server, Slot};
use indelible::{StateMachine, Storage};

fn methods<M: StateMachine, A: ArchiveStore>(terms: &Terms) {
    let _ = (Client::connect, Client::submit, Client::query, Client::diagnose);
    let _ = (Client::subscribe, Client::first_slot, Probe::retention);
    let _ = (Error::kind, Error::may_have_been_applied, ErrorKind::Closed, ErrorKind::HistoryGone);
    let _ = (Cluster::read, Cluster::from_addresses, Cluster::configuration_in);
    let _ = (Storage::<wal::Store, DiskArchive>::open_or_format, wal::Options::default);
    let _ = (Server::new, Server::tls, Server::log_bytes, Server::configuration, Meter::stats);
    let _ = (Tls::read, Mode::Require, LockClient::lock, terms.patience, Archive::first);
    let _ = (M::service, M::guard, M::state_hash, M::set_time_back);
    let _ = (M::newest_version, M::required_version, M::activate);
    let _ = (M::cut, M::check_cut, M::entry_time_ms, A::remove_before, A::skip_to);
}
