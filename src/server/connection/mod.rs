//! Incoming connections: accepts and authenticates them, enforces their limits, and serves clients.
//!
//! `accept` takes each connection within the `limits`, and `authentication` checks its certificate.
//! `refusals` counts and logs refused connections. `client` serves one client, `requests` handles
//! each of its messages within the `budgets`, and `registry` lists all clients. Replies go through
//! a `reply_queue`; the `bulk_sender` writes large batches.
//! `subscription` streams the archive to one client, and `shared_pages` caches pages for all.
//! `read_rights` decides who may read keys and topics.
//! `download` serves a snapshot or a long entry in parts. `multiplexed` tracks the other sessions
//! that a client makes calls for.

pub(super) mod accept;
pub(super) mod authentication;
pub(super) mod budgets;
pub(super) mod bulk_sender;
pub(super) mod client;
mod download;
pub(super) mod limits;
mod multiplexed;
mod read_rights;
pub(super) mod refusals;
pub(super) mod registry;
pub(super) mod reply_queue;
mod requests;
pub(super) mod shared_pages;
pub(super) mod subscription;
