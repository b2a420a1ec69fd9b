//! The names that releases 0.1.0 and 0.2.0 gave to items which have moved or were renamed.
//!
//! Each module here holds the earlier names of one module of today, which imports them with a
//! single hidden line. Code in this crate uses today's names only. `tests/released_paths.rs`
//! imports every released path.

#![allow(missing_docs, reason = "all of this is hidden")]

pub(crate) mod root {
    #[cfg(feature = "cli")]
    #[doc(hidden)]
    pub use crate::apps::{demo, master, replay as scenes, web};
    pub use crate::net::tls;
    #[cfg(feature = "cli")]
    pub use crate::server::monitoring;
    pub use crate::server::transport;
    pub use crate::services::lock::{client as lock_client, client as locker};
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

pub(crate) mod audit_trace {
    pub use crate::node::trace::{Line, Sent, Started, Teller, Written};
}

#[cfg(feature = "cli")]
pub(crate) mod cli {
    use std::path::PathBuf;
    use std::process::ExitCode;

    pub use crate::cli::apps::demo::{DemoArgs, KillArgs, LiveArgs, LockPlayArgs, LostDiskArgs};
    pub use crate::cli::apps::demo::{PlaceArgs, Play, PollPlayArgs, ViewsArgs};
    pub use crate::cli::apps::master::MasterArgs;
    use crate::cli::apps::program;
    use crate::cli::{Failure, run_with};

    pub type Demo<'d> = &'d dyn Fn(DemoArgs, PathBuf) -> Result<(), Failure>;
    pub type Master<'m> = &'m dyn Fn(MasterArgs, PathBuf, String) -> Result<(), Failure>;

    #[must_use]
    pub fn main(master: Master<'_>, demo: Demo<'_>) -> ExitCode {
        run_with(&|args, log| master(args, program()?, log), &|args| demo(args, program()?))
    }
}

#[cfg(feature = "cli")]
pub(crate) mod demo {
    pub use crate::tools::load::storm;
}

pub(crate) mod incoming {
    pub use crate::server::transport::incoming::PeerConnection as Ear;
}

pub(crate) mod lock {
    pub use crate::wire::service_message::ServiceMessage as Word;

    pub mod words {
        pub use super::Word;
        pub use crate::services::lock::messages::*;
    }
}

pub(crate) mod lock_client {
    pub use crate::services::lock::client::LockClient as Locker;
}

pub(crate) mod net {
    #[doc(hidden)]
    pub use crate::net::dns::{connect, resolve};
}

pub(crate) mod node {
    pub use crate::node::RecoveredFiles as Beside;
}

pub(crate) mod paxos {
    pub use crate::paxos::{Observed as Heard, Observer as Tap};
    pub use crate::paxos::{observer as tap, state_check as concord};
}

pub(crate) mod poll {
    pub use crate::services::poll::roles as office;
    pub use crate::wire::service_message::ServiceMessage as Word;

    pub mod words {
        pub use super::Word;
        pub use crate::services::poll::messages::*;
    }
}

pub(crate) mod poll_client {
    pub use crate::services::poll::client::PollClient as Poller;
}

#[cfg(feature = "cli")]
pub(crate) mod replay {
    pub use crate::apps::replay::from_script as own;

    pub mod film {
        pub use crate::apps::replay::from_sim::{STEP_MS, STEPS, SimRecorder as Film};
    }
}

pub(crate) mod rsm {
    pub use crate::rsm::{
        ArchiveError as ShelfError, ArchiveStore as Shelf, MemoryArchive as MemoryShelf,
    };
    pub use crate::rsm::{Context as Turn, SlotEffect as Fate};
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
    pub use crate::sim::{Scenario as Weather, Sinks as Ears};

    pub mod weather {
        pub use super::Weather;
        pub use crate::sim::faults::scenario::*;
        pub use crate::sim::faults::scenario::{LockWorkload as Tenancy, PollWorkload as Polling};
    }
}

pub(crate) mod transport {
    pub use crate::server::transport::address_book as book;
}
