//! The bytes on sockets and disks: one codec, one frame format, and the clients' messages.
//!
//! **Architecture invariant:** no input makes this module panic or exceed its memory limits.

// Makes the compiler point at every `match` that a new kind of record or message concerns.
#![warn(clippy::wildcard_enum_match_arm)]

pub mod client;
pub mod codec;
pub mod drop;
pub mod frame;
pub mod hello;
pub mod introduction;
pub mod protocol;
pub(crate) mod reason;
pub mod service_message;
pub(crate) mod service_tag;

#[cfg(test)]
mod golden;
