//! Services that run on top of the log.
//!
//! **Architecture invariant:** a service has no access to Paxos: no ballots, no nodes, no disk. A
//! service is a deterministic state machine that takes bytes in slot order.

pub mod chat;
pub mod hosted;
pub mod lock;
pub mod poll;

#[doc(hidden)]
pub use crate::compat::services::*;
