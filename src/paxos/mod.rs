//! The core: Multi-Paxos as a value with one method, [`Replica::step`].
//!
//! **Architecture invariant:** this module does no IO, reads no clock and starts no thread. Random
//! numbers come from a seed in the configuration. The same inputs always give the same effects.

// Makes the compiler point at every `match` that a new kind of record or message concerns.
#![warn(clippy::wildcard_enum_match_arm)]

#[cfg(test)]
mod arbitrary;
pub mod ballot;
pub mod claims;
pub mod command;
pub mod config;
pub mod durable;
mod election;
pub mod invariants;
mod leader;
pub mod members;
pub mod message;
pub mod notice;
pub mod observer;
pub(crate) mod probe;
pub mod replica;
pub mod state_check;
mod stores;

pub use ballot::{Ballot, Incarnation, NodeId, Slot};
pub use claims::{Claim, Ground};
pub use command::{ClientId, Command, Request, RequestNumber};
pub use config::{Config, Limits, Timing};
pub use durable::{AcceptorState, Chain, Effects, Network, Persister, Record, Released, Wal};
pub(crate) use election::scout::Scout;
pub use members::{Change, Members, Seat};
pub use message::*;
pub use notice::{Notice, ReadId, Rejection};
pub use observer::{Listener, Observed, Observer};
pub use replica::status::Tenure;
pub use replica::{Input, Replica};
pub use state_check::Difference;

#[doc(hidden)]
pub use crate::compat::paxos::*;

/// Sample values for tests in the whole crate.
#[cfg(test)]
pub(crate) mod testing {
    use super::{Ballot, ClientId, Command, Incarnation, NodeId, Request, RequestNumber};

    /// A ballot of a node that still uses its first store.
    pub(crate) fn ballot(round: u64, node: u16) -> Ballot {
        Ballot { round, node: NodeId(node), incarnation: Incarnation(1) }
    }

    /// A request of client 1 with this request number, as a command.
    pub(crate) fn command(number: u64) -> Command {
        Command::Request(Request {
            client: ClientId(1),
            number: RequestNumber(number),
            low_water: RequestNumber(1),
            ttl_ms: 0,
            time_ms: 0,
            body: bytes::Bytes::new(),
        })
    }
}
