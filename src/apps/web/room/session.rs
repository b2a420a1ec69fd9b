//! Client sessions whose ids a page has chosen. Any gateway can resume such a session, and the
//! cluster applies each of its requests once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::admission::Secret;
use super::backend::Backend;
use crate::client::{self, Client, Options, Reply, Ticket};
use crate::cluster::Cluster;
use crate::paxos::ClientId;

/// The time for which a line must wait before a user can have duplicated its tab.
const DUPLICATION_TIME: Duration = Duration::from_millis(500);

/// The session that carries a page's lines. It connects when the user sends the first line.
pub(super) struct Session {
    service: &'static str,
    id: ClientId,
    /// The last request number from an earlier connection; `None` if the session is new.
    after: Option<u64>,
    /// The number of the last line.
    pub(super) last: u64,
    /// The connection to the nodes, opened for the first line.
    client: Option<Client>,
    /// Whether a line has waited for [`DUPLICATION_TIME`].
    may_have_copies: Arc<AtomicBool>,
}

/// A submitted line that waits for its reply.
pub(super) struct PendingLine {
    pub(super) number: u64,
    ticket: Ticket,
    submitted_at: Instant,
    may_have_copies: Arc<AtomicBool>,
}

impl PendingLine {
    pub(super) async fn reply(self) -> Result<Reply, client::Error> {
        let reply = self.ticket.reply().await;
        if self.submitted_at.elapsed() >= DUPLICATION_TIME {
            self.may_have_copies.store(true, Ordering::Relaxed);
        }
        reply
    }
}

/// Hashes a page's id into a separate namespace of session ids, so that a page cannot act in
/// another client's session, such as a lock holder's.
pub(super) fn own_id(kind: &str, id: &str) -> ClientId {
    let hash = Secret::of(kind, id).0;
    ClientId(u128::from_le_bytes(std::array::from_fn(|at| hash[at])))
}

impl Session {
    /// Returns `None` if `text` is not a valid session id.
    pub(super) fn new(backend: &dyn Backend, text: &str, after: Option<u64>) -> Option<Session> {
        let id = ClientId(u128::from_str_radix(text, 16).ok()?);
        let (service, id) = backend.session(text, id);
        let last = after.unwrap_or(0);
        Some(Session { service, id, after, last, client: None, may_have_copies: Arc::default() })
    }

    pub(super) async fn submit(&mut self, room: &Cluster, line: Bytes) -> Option<PendingLine> {
        let submitted_at = Instant::now();
        let client = self.client.get_or_insert_with(|| match self.after {
            // The nodes are allowed to forget a session only if no other gateway has used it.
            None => Client::open_service(self.service, room, self.id, Options::default()),
            Some(after) => Client::resume(self.service, room, self.id, after),
        });
        let ticket = client.submit(line).await.ok()?;
        self.last = ticket.number;
        let may_have_copies = Arc::clone(&self.may_have_copies);
        Some(PendingLine { number: ticket.number, ticket, submitted_at, may_have_copies })
    }

    /// Lets the nodes forget the session. All its lines must have been acknowledged.
    pub(super) async fn leave(self) {
        // A duplicated tab may send its copies much later, and the nodes must recognize them.
        if let Some(client) = self.client
            && !self.may_have_copies.load(Ordering::Relaxed)
        {
            client.leave().await;
        }
    }
}

/// Sends an action's command in a session of its own, whose id derives from the action's id. The
/// command is therefore applied once, even if it is retried later or at another gateway. The
/// session shares the connection of `carrier`.
pub(super) async fn once(
    (service, carrier): (&'static str, &Client),
    action: &str,
    command: Bytes,
) -> Result<Reply, client::Error> {
    carrier.multiplexed(service, own_id("action", action), Duration::ZERO).call(command).await
}
