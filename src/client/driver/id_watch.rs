//! Learns the id of the cluster while a connection lasts that was opened before the id was settled.
//!
//! Only a handshake shows the id, and a connection may last for months. Without this, a gateway
//! that starts together with its nodes would know its cluster by a single store.

use std::time::Duration;

use tokio::time::Instant;

use crate::client::cluster_identity::ClusterIdentity;
use crate::client::link::{Link, LinkError};
use crate::client::router::CONNECT_TIMEOUT;

/// The minimum and the maximum interval between the handshakes of one process.
const ASK_INTERVAL: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(10));

#[derive(Debug)]
pub(super) struct IdWatch {
    /// The time of the handshake; `None` once there is nothing left to learn.
    since: Option<Instant>,
}

impl IdWatch {
    pub(super) fn new(link: &Link, now: Instant) -> IdWatch {
        // An earlier release gets an id only through a restart, which ends the connection.
        let affiliation = link.introduction.affiliation.as_ref();
        let is_unsettled = affiliation.is_some_and(|node| node.id.settled().is_none());
        IdWatch { since: is_unsettled.then_some(now) }
    }

    /// Repeats the handshake with the node of `link` when that is due.
    ///
    /// # Errors
    ///
    /// If the id that the process has learnt shows that the node is of another cluster.
    pub(super) fn on_tick(
        &mut self,
        identity: &ClusterIdentity,
        link: &Link,
        now: Instant,
    ) -> Result<(), LinkError> {
        let Some(since) = self.since else { return Ok(()) };
        if identity.id().is_some() {
            self.since = None;
            // The node may have been accepted only because too little was known.
            return identity.check(link);
        }
        // An upgrade may leave the id unsettled for days, so the interval grows.
        let interval = (now.duration_since(since) / 2).clamp(ASK_INTERVAL.0, ASK_INTERVAL.1);
        if identity.directory().take_turn_to_ask(interval, now) {
            let identity = identity.clone();
            let address = link.address().to_owned();
            tokio::spawn(async move {
                // The handshake records what it learns, and a failed one is repeated.
                let _ = identity.dial(&address, CONNECT_TIMEOUT).await;
            });
        }
        Ok(())
    }
}
