//! The private items that this package's binary, tests and benchmarks use.
//!
//! Nothing here is part of the public API, and any release may change it. The modules mirror those
//! of the crate.

#![allow(missing_docs, reason = "the items are documented where they are defined")]

#[cfg(feature = "cli")]
pub mod apps {
    pub mod demo {
        pub use crate::apps::demo::{Options, proof, views};
    }
    pub mod replay {
        pub use crate::apps::replay::{Cell, Contents, Moment, Script, What, book, from_sim};
    }
}

#[cfg(feature = "cli")]
pub mod cli {
    pub use crate::cli::{ALLOCATOR, Allocator, run};
}

pub mod client {
    pub use crate::client::relay::Way;
}

pub mod cluster {
    pub use crate::cluster::access::Access;
    pub const ELECTION_DEFAULT: std::time::Duration = crate::cluster::ELECTION_DEFAULT;
}

#[cfg(feature = "cli")]
pub mod net {
    pub use crate::net::limits::raise_file_limit;
    pub use crate::net::tls::authority::{Authority, Owner};
    pub use crate::net::tls::bound_id::session_id;
}

pub mod node {
    pub use crate::node::trace::Line;
}

pub mod paxos {
    pub use crate::paxos::ballot::Ballot;
    pub use crate::paxos::command::{Command, Request, RequestNumber};
    pub use crate::paxos::config::Timing;
    #[cfg(feature = "sim")]
    pub use crate::paxos::doubles::NullWal;
    pub use crate::paxos::durable::effects::{Effects, Network, Released};
    pub use crate::paxos::durable::persister::Persister;
    pub use crate::paxos::members::Change;
    pub use crate::paxos::message::{Envelope, Message, Promise, Run, Seal};
    pub use crate::paxos::replica::{Input, Replica};
}

pub mod rsm {
    pub use crate::rsm::archive_store::MemoryArchive;
    pub use crate::rsm::snapshot::Snapshot;
}

pub mod server {
    pub use crate::server::membership::joining::change_members;
}

pub mod services {
    pub use crate::wire::service_message::ServiceMessage;

    pub mod chat {
        pub use crate::services::chat::{Chat, History, HistoryAsk, Message};
    }
    #[cfg(feature = "bench")]
    pub mod kv {
        pub use crate::services::all::kv::encoding::{get, put, value};
    }
    pub use crate::services::lock::machine::Locks;
    pub mod poll {
        pub use crate::services::poll::machine::Polls;
        pub use crate::services::poll::messages::Question;
        pub use crate::services::poll::record::Settled;
    }
}

#[cfg(feature = "sim")]
pub mod sim {
    pub use crate::sim::{Observation, Scenario, Sinks, Tracer, run_observed, run_traced};
}

pub mod storage {
    pub use crate::storage::disk::lock::Lock;
    pub use crate::storage::wal::format::ClusterFacts;
    pub use crate::storage::wal::identity::Identity;
    pub use crate::storage::wal::store::CommitMode;
}

#[cfg(feature = "cli")]
pub mod tools {
    pub mod audit {
        pub use crate::tools::audit::trace::Replay;
    }
    pub mod backup {
        pub use crate::tools::backup::fetch::fetch;
        pub use crate::tools::backup::file::Reader;
        pub use crate::tools::backup::restore::restore;
    }
    pub mod load {
        pub use crate::tools::load::storm::{Acknowledgement, Storm};
        pub use crate::tools::load::{Amount, Load, Work};
    }
    pub mod local {
        pub use crate::tools::local::driven::TEXT_BYTES_MAX;
        pub use crate::tools::local::ports::Ports;
        pub use crate::tools::local::{Driven, Error, LocalCluster, Options, Pause, Place, tied};
    }
}

pub mod wire {
    pub use crate::wire::client::{FromNode, Order, Outcome, ToNode, Transfer};
    pub use crate::wire::drop::Loss;
    pub use crate::wire::hello::{self, Greeting, Hello};
    pub use crate::wire::introduction::Introduction;
    pub use crate::wire::{codec, frame};
}
