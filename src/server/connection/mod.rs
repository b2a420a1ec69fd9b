//! Incoming connections: accepts and authenticates them, enforces their limits, and serves clients.
//!
//! `accept` takes each connection within the `limits`, `authentication` checks its certificate, and
//! `refusals` counts and logs those that fail. `client` serves one client, which `registry` lists.
//! Answers leave through a `reply_queue`, with the help of the `bulk_sender`, and `subscription`
//! streams the archive, in the `shared_pages` of all readers.

pub(super) mod accept;
pub(super) mod authentication;
pub(super) mod bulk_sender;
pub(super) mod client;
pub(super) mod limits;
pub(super) mod refusals;
pub(super) mod registry;
pub(super) mod reply_queue;
pub(super) mod shared_pages;
pub(super) mod subscription;
