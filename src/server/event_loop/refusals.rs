//! Reports the requests that the leader has refused for lack of room: in the log, and to clients of
//! earlier releases.

use std::collections::VecDeque;

use crate::paxos::ClientId;
use crate::rsm::Shortage;
use crate::server::erased::ServerNode;
use crate::wire::client::{FromNode, Outcome, Refusal};
use crate::wire::protocol::{DENYING, SHORTAGES};

const LOG_TARGET: &str = "indelible::server::disk_space";

/// The number of denied clients that are remembered.
const DENIED_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// The clients of earlier releases that were denied last.
    denied: VecDeque<ClientId>,
    /// Whether the log says that new history is refused.
    is_logged: bool,
}

impl Refusals {
    /// Returns the replacement for a reply that a client with this protocol would take for an
    /// acknowledgement.
    ///
    /// A denial has the reason in words, and closes the client. A gateway then resumes the session
    /// and repeats the request, so its second answer ends the session.
    pub(super) fn translate(
        &mut self,
        client: ClientId,
        protocol: u16,
        answer: &FromNode,
    ) -> Option<FromNode> {
        let FromNode::Reply { number, slot, outcome: Outcome::Applied(reply) } = answer else {
            return None;
        };
        // Later clients recognise a refusal in the reply.
        if protocol >= SHORTAGES {
            return None;
        }
        let shortage = Shortage::of_stand_in(reply)?;
        let number = *number;
        let slot = *slot;
        if protocol < DENYING || self.denied.contains(&client) {
            return Some(FromNode::Reply { number, slot, outcome: Outcome::UnknownSession });
        }
        if self.denied.len() == DENIED_MAX {
            self.denied.pop_front();
        }
        self.denied.push_back(client);
        Some(FromNode::Rejected { number, why: Refusal::Denied(shortage.to_string()) })
    }

    /// Logs when the node begins and ends to refuse new history.
    pub(super) fn log(&mut self, node: &ServerNode) {
        let is_refusing = node.refuses_history();
        if std::mem::replace(&mut self.is_logged, is_refusing) == is_refusing {
            return;
        }
        if is_refusing {
            let short = node.members_short_of_space().map(|it| format!("node {}", it.0));
            let short = short.collect::<Vec<_>>().join(", ");
            tracing::error!(target: LOG_TARGET, "{}. Low on disk space: {short}", Shortage::Disk);
        } else if node.replica().is_leading() {
            tracing::warn!(
                target: LOG_TARGET,
                "enough disk space is free again; no longer rejecting writes"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::{RequestNumber, Slot};

    /// Fails if a released client gets a refusal as a reply, or a denial that it cannot decode.
    #[test]
    fn released_clients_get_an_error() {
        let (number, slot) = (RequestNumber(1), Slot(7));
        let reply = |outcome| FromNode::Reply { number, slot, outcome };
        let refused = reply(Outcome::Applied(Shortage::Disk.stand_in()));
        let mut refusals = Refusals::default();
        let mut translate =
            |client, protocol, answer| refusals.translate(ClientId(client), protocol, answer);
        let why = Refusal::Denied(Shortage::Disk.to_string());
        assert_eq!(translate(1, 5, &refused), Some(FromNode::Rejected { number, why }));
        assert_eq!(translate(1, 5, &refused), Some(reply(Outcome::UnknownSession)));
        assert_eq!(translate(2, 3, &refused), Some(reply(Outcome::UnknownSession)));
        assert_eq!(translate(3, 6, &refused), None);
        let applied = reply(Outcome::Applied(bytes::Bytes::new()));
        assert_eq!(translate(4, 3, &applied), None);
    }
}
