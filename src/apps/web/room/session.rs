//! The session of a page with the room. It connects when the user sends the first message.

use bytes::Bytes;

use crate::client::{Client, Options, Ticket};
use crate::cluster::{Cluster, Service};
use crate::paxos::ClientId;

/// The session of a page.
pub(super) struct Session {
    id: ClientId,
    /// The number of the last line of a former connection. Absent if there was no line.
    after: Option<u64>,
    /// The number of the last line.
    pub(super) last: u64,
    /// The connection to the nodes, from the first line on.
    client: Option<Client>,
}

impl Session {
    /// Returns `None` if this is not the id of a session.
    pub(super) fn new(id: &str, after: Option<u64>) -> Option<Session> {
        let id = ClientId(u128::from_str_radix(id, 16).ok()?);
        Some(Session { id, after, last: after.unwrap_or(0), client: None })
    }

    pub(super) async fn submit(&mut self, room: &Cluster, line: Bytes) -> Option<Ticket> {
        let (service, id) = (Service::Chat.name(), self.id);
        let client = self.client.get_or_insert_with(|| match self.after {
            // Only a session that no other gateway has used can be forgotten at the end.
            None => Client::open_service(service, room, id, Options::default()),
            Some(after) => Client::resume(service, room, id, after),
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
