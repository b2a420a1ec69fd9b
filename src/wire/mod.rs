//! The bytes on sockets and disks: one codec, one frame format, and the clients' messages.
//!
//! **Architecture invariant:** no input makes this module panic or exceed its memory limits.

// A new kind of record or message must cause a compile error in every `match` that handles them.
#![warn(clippy::wildcard_enum_match_arm)]

pub mod client;
pub(crate) mod clocks;
pub(crate) mod cluster_id;
pub mod codec;
pub mod drop;
pub mod frame;
pub mod hello;
pub mod introduction;
pub mod multiplex;
pub mod protocol;
pub(crate) mod reason;
pub mod retention;
pub mod service_message;
pub(crate) mod service_tag;

#[cfg(test)]
mod golden;
