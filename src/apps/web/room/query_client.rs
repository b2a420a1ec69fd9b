//! The client that queries the chat history on behalf of all tabs.
//!
//! Only a leader with a majority answers queries, so each answer also serves as a health check.

use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::client::{self, Client, ErrorKind, Options};
use crate::cluster::{Cluster, Service};
use crate::paxos::{NodeId, Slot};
use crate::services::chat::{History, HistoryAsk};
use crate::wire::codec;

/// A client for queries. Clones share the session.
#[derive(Clone, Debug)]
pub(super) struct QueryClient {
    client: Client,
    /// The time of the last answer.
    answered: Arc<watch::Sender<Instant>>,
}

/// Opens a read-only session with the chat service.
pub(super) fn open(room: &Cluster) -> Client {
    Client::open_service(Service::Chat.name(), room, client::new_id(), Options::default())
}

impl QueryClient {
    pub(super) fn open(room: &Cluster) -> QueryClient {
        QueryClient { client: open(room), answered: Arc::new(watch::Sender::new(Instant::now())) }
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the kept lines from this slot on; `None` if the nodes refuse this client.
    pub(super) async fn history(&self, from: Slot) -> Option<History> {
        let answer = loop {
            let query = codec::encode(&HistoryAsk { from: from.max(self.client.first_slot()) });
            match self.client.query(query.into()).await {
                Err(error) if error.kind() == ErrorKind::HistoryGone => (),
                answer => break answer.ok()?,
            }
        };
        self.answered.send_replace(Instant::now());
        Some(codec::decode(&answer).unwrap_or_default())
    }

    /// Waits until the cluster answers a query. Returns false if the nodes refuse this client.
    pub(super) async fn check(&self) -> bool {
        // A query beyond the end of the log has an empty answer, so it is cheap.
        self.history(Slot(u64::MAX)).await.is_some()
    }

    pub(super) fn answered_at(&self) -> Instant {
        *self.answered.borrow()
    }

    /// Returns the reason why all members refuse the gateway, if they do.
    pub(super) fn refusal(&self) -> Option<String> {
        self.client.refusal().filter(|refused| refused.is_final).map(|refused| refused.cause)
    }

    pub(super) fn leader(&self) -> Option<NodeId> {
        self.client.status().borrow().leader
    }
}
