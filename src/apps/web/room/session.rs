//! The sessions whose ids a page has drawn. Any gateway can go on with them, and the cluster
//! applies each request once.

use bytes::Bytes;

use super::entry::Secret;
use crate::client::{self, Client, Options, Reply, Ticket};
use crate::cluster::{Cluster, Service};
use crate::paxos::ClientId;
use crate::services::all;

/// The session of a page's lines. It connects when the user sends the first one.
pub(super) struct Session {
    id: ClientId,
    /// The number of the last line of a former connection. Absent if there was no line.
    after: Option<u64>,
    /// The number of the last line.
    pub(super) last: u64,
    /// The connection to the nodes, from the first line on.
    client: Option<Client>,
}

/// Returns an id that no other kind of client has, so that a page cannot act in the session of a
/// lock's holder, for example.
fn own_id(kind: &str, id: &str) -> ClientId {
    let hash = Secret::of(kind, id).0;
    ClientId(u128::from_le_bytes(std::array::from_fn(|at| hash[at])))
}

impl Session {
    /// Returns `None` if this is not the id of a session.
    pub(super) fn new(room: &Cluster, text: &str, after: Option<u64>) -> Option<Session> {
        let id = ClientId(u128::from_str_radix(text, 16).ok()?);
        // In a chat cluster, the session may go on at a gateway of an earlier release.
        let id = if room.runs_all() { own_id("session", text) } else { id };
        Some(Session { id, after, last: after.unwrap_or(0), client: None })
    }

    pub(super) async fn submit(&mut self, room: &Cluster, line: Bytes) -> Option<Ticket> {
        let service = if room.runs_all() { all::NAME } else { Service::Chat.name() };
        let client = self.client.get_or_insert_with(|| match self.after {
            // Only a session that no other gateway has used can be forgotten at the end.
            None => Client::open_service(service, room, self.id, Options::default()),
            Some(after) => Client::resume(service, room, self.id, after),
        });
        let ticket = client.submit(line).await.ok()?;
        self.last = ticket.number;
        Some(ticket)
    }

    /// Lets the nodes forget the session. Each of its lines is answered.
    pub(super) async fn leave(self) {
        if let Some(client) = self.client {
            client.leave().await;
        }
    }
}

/// Sends the command of the action with this id, as the only request of a session of its own. So it
/// is applied once, whenever and wherever it is repeated.
pub(super) async fn once(
    (service, cluster): (&'static str, &Cluster),
    action: &str,
    command: Bytes,
) -> Result<Reply, client::Error> {
    let client = Client::resume(service, cluster, own_id("action", action), 0);
    client.call(command).await
}
