//! Incoming connections: accepts and authenticates them, enforces their limits, and serves clients.

pub(super) mod accept;
pub(super) mod authentication;
pub(super) mod bulk_sender;
pub(super) mod client;
pub(super) mod limits;
pub(super) mod refusals;
pub(super) mod registry;
pub(super) mod reply_queue;
pub(super) mod subscription;
