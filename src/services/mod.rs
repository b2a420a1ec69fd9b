//! The services that run on the log: a chat room, locks and polls.
//!
//! | module | content |
//! |---|---|
//! | [`chat`] | the chat room, whose client is the plain [`Client`](crate::client::Client) |
//! | [`lock`] | the lock service: state machine, messages and client |
//! | [`poll`] | the poll service: state machine, messages, client and supervisor |
//! | `all` | all three on one log, with a room that has names, moderation and polls of its own |
//! | `table` | the table of services: all that the program and its tools know about each |
//! | [`hosted`] | the state machine of a service that is chosen at run time |
//!
//! A new service gets a folder here, and a row in `table`.
//!
//! **Architecture invariant:** the state machine of a service is deterministic and has no access to
//! Paxos: no ballots, no nodes, no disk, no clock. It takes bytes in slot order. The same holds for
//! all other modules here except `client` and `supervisor`, which run outside the state machine and
//! use sockets, files and clocks.

pub(crate) mod all;
pub mod chat;
#[doc(hidden)]
pub mod hosted;
pub mod lock;
pub mod poll;
pub(crate) mod table;

#[doc(hidden)]
pub use crate::compat::services::*;
