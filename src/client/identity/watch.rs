//! Goes on asking while a connection lasts that was opened before the choice was final, or before
//! the id was settled.
//!
//! Only a handshake shows the cluster, and a connection may last for months. Without this, a
//! gateway that starts together with its nodes would know its cluster by a single store.

use std::time::Duration;

use tokio::time::Instant;

use super::ClusterIdentity;
use crate::client::link::{Link, LinkError};
use crate::client::router::CONNECT_TIMEOUT;

/// The minimum and the maximum interval between the handshakes of one process that ask for the id.
const ASK_INTERVAL: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(10));

#[derive(Debug)]
pub(in crate::client) struct ChoiceWatch {
    /// The time of a handshake that has shown no settled id; `None` once the id is known.
    unsettled_since: Option<Instant>,
    /// Whether the choice was final at the last tick. The clients of a process share its lock.
    is_final: bool,
}

impl ChoiceWatch {
    pub(in crate::client) fn new(link: &Link, now: Instant) -> ChoiceWatch {
        let affiliation = link.introduction.affiliation.as_ref();
        let is_unsettled = affiliation.is_some_and(|node| node.id.settled().is_none());
        ChoiceWatch { unsettled_since: is_unsettled.then_some(now), is_final: false }
    }

    /// Starts the handshakes that are due.
    ///
    /// # Errors
    ///
    /// If the process has learnt that the node of `link` is of another cluster.
    pub(in crate::client) fn on_tick(
        &mut self,
        identity: &ClusterIdentity,
        link: &Link,
        now: Instant,
    ) -> Result<(), LinkError> {
        if !self.is_final {
            self.is_final = identity.directory.with_choice(|choice| choice.is_final());
            identity.follow_choice(link.address())?;
        }
        let Some(since) = self.unsettled_since else { return Ok(()) };
        if identity.id().is_some() {
            self.unsettled_since = None;
            // The node may have been accepted only because too little was known.
            return identity.check(link);
        }
        // An upgrade may leave the id unsettled for days, so the interval grows.
        let interval = (now.duration_since(since) / 2).clamp(ASK_INTERVAL.0, ASK_INTERVAL.1);
        if identity.directory.take_turn_to_ask(interval, now) {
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
