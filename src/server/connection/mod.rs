//! Incoming connections: accepts and authenticates them, enforces their limits, and serves clients.
//!
//! `accept` takes each connection within the `limits`, `authentication` checks its certificate, and
//! `refusals` counts and logs those that fail. `client` serves one client, which `registry` lists.
//! Replies are sent through a `reply_queue`, in large batches by the `bulk_sender`. `subscription`
//! streams the archive to one client, and `shared_pages` caches pages for all subscribers.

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
