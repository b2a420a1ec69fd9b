//! The names that earlier releases gave to items which have moved or were renamed.
//!
//! Each module here holds the earlier names of one module of today, which imports them with a
//! single hidden line. Code in this crate uses today's names only. `tests/released_paths.rs`
//! imports every released path. `methods` forwards the earlier names of methods.

#![allow(missing_docs, reason = "all of this is hidden")]

pub(crate) mod root {
    #[cfg(feature = "cli")]
    #[doc(hidden)]
    pub use crate::apps::{demo, master, replay as scenes, web};
    pub use crate::net::tls;
    #[cfg(feature = "cli")]
    pub use crate::server::monitoring;
    pub use crate::server::transport;
    #[doc(hidden)]
    pub use crate::services::lock::{client as lock_client, client as locker};
    #[doc(hidden)]
    pub use crate::services::poll::{client as poll_client, client as poller};
    pub use crate::services::poll::{supervisor as poll_supervisor, supervisor as steward};
    pub use crate::storage::{disk, wal};
    pub use crate::tools::{audit, backup, local};

    pub mod shelf {
        pub use crate::storage::archive::{DiskArchive as DiskShelf, ReadOnlyArchive as ReadShelf};
    }
}

pub(crate) mod address_book {
    pub use crate::server::transport::address_book::AddressBook as Book;
}

pub(crate) mod audit {
    pub use crate::tools::audit::StoreLog as Ledger;
}

pub(crate) mod audit_trace {
    pub use crate::node::trace::{Line, LineEncoder as Teller, Sent, Started, Written};
}

#[cfg(feature = "cli")]
pub(crate) mod cli {
    use std::path::PathBuf;
    use std::process::ExitCode;

    pub use crate::cli::apps::demo::{DemoArgs, KillArgs, LiveArgs, LockPlayArgs, LostDiskArgs};
    pub use crate::cli::apps::demo::{PlaceArgs, Play, PollPlayArgs, ViewsArgs};
    pub use crate::cli::apps::master::MasterArgs;
    use crate::cli::apps::{self, demo::DemoCommand, program};
    use crate::cli::{Failure, run_with};

    pub type Demo<'d> = &'d dyn Fn(DemoArgs, PathBuf) -> Result<(), Failure>;
    pub type Master<'m> = &'m dyn Fn(MasterArgs, PathBuf, String) -> Result<(), Failure>;

    #[must_use]
    pub fn main(master: Master<'_>, demo: Demo<'_>) -> ExitCode {
        let run_demo = |command: DemoCommand| match command.demo {
            apps::demo::Demo::Released(play) => demo(DemoArgs { play }, program()?),
            // The caller's handler cannot receive a demo that `Play` lacks.
            apps::demo::Demo::Power(_) => apps::demo::run(command),
        };
        run_with(&|it, log| master(it.args, program()?, log), &run_demo)
    }
}

pub(crate) mod client {
    pub use crate::client::ClientStatus as Standing;
}

#[cfg(feature = "cli")]
pub(crate) mod demo {
    pub use crate::tools::load::storm;
}

#[cfg(feature = "sim")]
pub(crate) mod explore {
    pub use crate::sim::explore::run_with_progress as run_telling;
}

#[cfg(feature = "sim")]
pub(crate) mod history {
    pub use crate::sim::checks::history::AppendLog as Ledger;
}

pub(crate) mod idle {
    pub use crate::tools::local::idle::check_idle as judge;
}

pub(crate) mod incoming {
    pub use crate::server::transport::incoming::{PeerConnection as Ear, read_peer as hear_peer};
}

pub(crate) mod local {
    pub use crate::tools::local::LocalCluster as Rig;

    pub mod rig {
        pub use crate::tools::local::{Error, LocalCluster as Rig, Options};
    }
}

pub(crate) mod lock {
    #[doc(hidden)]
    pub use crate::services::lock::NOTIFIED_MAX as TOLD_MAX;
    #[doc(hidden)]
    pub use crate::wire::service_message::ServiceMessage as Word;

    pub mod words {
        pub use super::Word;
        pub use crate::services::lock::messages::*;
    }
}

pub(crate) mod lock_client {
    pub use crate::services::lock::client::TIMEOUT_DEFAULT as PATIENCE_DEFAULT;
    pub use crate::services::lock::client::{LockClient as Locker, LockNotices as Ear};
}

pub(crate) mod members {
    pub use crate::paxos::MemberEntry as Seat;
}

pub(crate) mod message {
    pub use crate::paxos::RecoveryResponse as Testimony;
    pub use crate::paxos::{CommitmentReport as Pledged, RollbackReport as Recollection};
    pub use crate::paxos::{PreVote as Canvass, PreVoteAnswer as CanvassAnswer};
}

pub(crate) mod net {
    #[doc(hidden)]
    pub use crate::net::dns::{connect, resolve};
}

pub(crate) mod node {
    pub use crate::node::{
        NoSuccessor as NoHeir, PendingSnapshot as Draft, RecoveredFiles as Beside,
    };
}

pub(crate) mod node_trace {
    pub use crate::node::trace::LineEncoder as Teller;
}

pub(crate) mod paxos {
    pub use super::{members::*, message::*};
    pub use crate::paxos::{Observed as Heard, Observer as Tap};
    pub use crate::paxos::{observer as tap, state_check as concord};
}

pub(crate) mod poll {
    #[doc(hidden)]
    pub use crate::services::poll::roles as office;
    #[doc(hidden)]
    pub use crate::wire::service_message::ServiceMessage as Word;

    pub mod words {
        pub use super::Word;
        pub use crate::services::poll::messages::*;
    }
}

pub(crate) mod poll_client {
    #[doc(hidden)]
    pub use crate::services::poll::client::{PollClient as Poller, StoredResult as Kept};
}

#[cfg(feature = "cli")]
pub(crate) mod replay {
    pub use crate::apps::replay::from_script as own;

    pub mod film {
        pub use crate::apps::replay::from_sim::{STEP_MS, STEPS, SimRecorder as Film};
    }
}

pub(crate) mod rsm {
    #[doc(hidden)]
    pub use crate::rsm::{
        ArchiveError as ShelfError, ArchiveStore as Shelf, MemoryArchive as MemoryShelf,
    };
    #[doc(hidden)]
    pub use crate::rsm::{Context as Turn, SlotEffect as Fate};
    #[doc(hidden)]
    pub use crate::rsm::{SnapshotStore as Keep, SnapshotToken as Kept};

    pub mod shelf {
        pub use super::{MemoryShelf, Shelf, ShelfError};
        #[cfg(feature = "sim")]
        pub use crate::rsm::archive_store::contract;
        pub use crate::rsm::archive_store::{Extent, SnapshotStore, SnapshotToken};

        pub mod memory {
            pub use super::MemoryShelf;
        }
    }
}

pub(crate) mod server {
    pub use crate::server::Stats as Figures;
}

pub(crate) mod services {
    #[doc(hidden)]
    pub use crate::text::escape as printed;

    pub mod word {
        pub use crate::wire::service_message::ServiceMessage as Word;
    }
}

#[cfg(feature = "sim")]
pub(crate) mod sim {
    pub use crate::sim::checks::{history, linearizability as linear, slot_order as witness};
    pub use crate::sim::{Observation as Shot, ObservationSink as Camera};
    pub use crate::sim::{Scenario as Weather, Sinks as Ears};
    pub use crate::sim::{run_observed as run_filmed, run_traced as run_told};

    pub mod weather {
        pub use super::Weather;
        pub use crate::sim::faults::scenario::*;
        pub use crate::sim::faults::scenario::{LockWorkload as Tenancy, PollWorkload as Polling};
    }
}

pub(crate) mod supervisor {
    pub use crate::services::poll::supervisor::clear_stop_marker as note_start;
    pub use crate::services::poll::supervisor::write_stop_marker as note_stop;
}

pub(crate) mod transport {
    pub use crate::server::transport::{HELLO_TIMEOUT as HELLO_PATIENCE, address_book as book};
}

#[rustfmt::skip]
mod methods {
    use {std::sync::Arc, tokio::net::TcpStream, tokio::sync::watch::Receiver};

    use crate::client::{Client, ClientStatus, leased::Notices};
    use crate::node::{NoSuccessor, Node};
    use crate::paxos::*;
    use crate::rsm::{Context, StateMachine};
    use crate::server::{Meter, Stats, transport::address_book::AddressBook};
    use crate::services::lock::client::{LockClient, LockNotices};
    use crate::services::poll::{Told, client::PollClient};
    use crate::tools::local::{LocalCluster, Verdict};
    use crate::wire::service_message::ServiceMessage;

    #[doc(hidden)] impl AcceptorState { pub fn pledges(&self) -> u64 { self.commitments() } }
    #[doc(hidden)] impl AddressBook {
        pub fn hear(&self, node: NodeId, store: Incarnation, address: &str) {
            self.record_own_address(node, store, address)
        }
        pub fn hear_of(&self, node: NodeId, address: &str) { self.record_address(node, address) }
        pub fn hear_protocol(&self, node: NodeId, to: u16) { self.raise_protocol(node, to) }
        pub fn note_protocol(&self, node: NodeId, to: u16) { self.set_protocol(node, to) }
        pub fn note_connection(&self, to: NodeId, on: &TcpStream) { self.record_connection(to, on) }
        pub fn note_replaced(&self, by: Incarnation) { self.record_replaced(by) }
    }
    #[doc(hidden)] impl Client {
        pub fn standing(&self) -> Receiver<ClientStatus> { self.status() }
    }
    #[doc(hidden)] impl Context<'_> {
        pub fn tell(&mut self, session: ClientId, body: Vec<u8>) { self.notify(session, body) }
    }
    #[doc(hidden)] impl LocalCluster {
        pub async fn judge(&mut self) -> Verdict { self.check_idle().await }
    }
    #[doc(hidden)] impl LockClient {
        pub fn ear(&self) -> LockNotices { self.notices() }
        pub fn standing(&self) -> Receiver<ClientStatus> { self.status() }
    }
    #[doc(hidden)] impl Members {
        pub fn seat(&self, id: NodeId) -> Option<&MemberEntry> { self.member(id) }
    }
    #[doc(hidden)] impl Meter { pub fn figures(&self) -> Option<Arc<Stats>> { self.stats() } }
    #[doc(hidden)] impl<W: Wal, M: StateMachine> Node<W, M> {
        pub fn heir(&self, to: Option<NodeId>) -> Result<NodeId, NoSuccessor> { self.successor(to) }
    }
    #[doc(hidden)] impl<T: ServiceMessage> Notices<T> {
        pub async fn told(&mut self) -> T { self.recv().await }
    }
    #[doc(hidden)] impl<W: Wal> Persister<W> {
        pub fn persist_heard(&mut self, effects: Effects, observer: &mut impl Observer)
            -> Result<Released, W::Error> { self.persist_observed(effects, observer) }
    }
    #[doc(hidden)] impl PollClient { pub async fn told(&mut self) -> Told { self.recv().await } }
    #[doc(hidden)] impl Record { pub fn pledges(&self) -> Option<u64> { self.commitments() } }
    #[cfg(feature = "cli")]
    #[doc(hidden)] impl crate::apps::replay::recorder::Recorder {
        pub fn hear(&mut self, us: u64, node: NodeId, line: &crate::node::trace::Line) {
            self.record_line(us, node, line)
        }
        pub fn note(&mut self, us: u64, sentence: String) { self.add_sentence(us, sentence) }
    }
    #[doc(hidden)] impl Replica {
        pub fn is_canvassing(&self) -> bool { self.is_in_pre_vote() }
        pub fn note_applied(&mut self, applied: Slot, passed: impl IntoIterator<Item = Digest>) {
            self.record_applied(applied, passed)
        }
        pub fn note_replaced(&mut self) { self.on_state_replaced() }
    }
}
