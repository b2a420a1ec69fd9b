//! Asks another member for the successor of a node that the `router` suspects.
//!
//! An inquiry is a second connection that carries no requests. Nodes of every release name the
//! leader in their greeting and report each change, so the client learns of an election at once.
//!
//! The clients of a process take turns: they have one such connection for each suspect, and all
//! waiting clients get its result.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep_until, timeout};

use super::link::{Link, LinkError};
use super::router::{Inquiry, SILENCE_TIMEOUT};
use crate::paxos::NodeId;
use crate::wire::client::FromNode;

/// The minimum time between two connections of a process for one suspect.
const DIAL_INTERVAL: Duration = Duration::from_millis(25);

/// The state that the clients of a process share for one suspect.
#[derive(Debug, Default)]
pub(super) struct SharedInquiry {
    /// The time of the last connection attempt. The client with the connection holds the lock.
    dialed_at: Mutex<Option<Instant>>,
    successor: watch::Sender<Option<NodeId>>,
}

impl SharedInquiry {
    /// Waits until a member names a leader other than the suspect. `dialing` runs only in this
    /// client's turn. Returns `None` if that connection fails.
    pub(super) async fn run(
        self: Arc<Self>,
        inquiry: Inquiry,
        dialing: impl Future<Output = Result<Link, LinkError>>,
    ) -> Option<NodeId> {
        sleep_until(inquiry.at).await;
        // Subscribing only now ignores the results of earlier inquiries, which may be outdated.
        let mut shared = self.successor.subscribe();
        let own = async {
            let mut dialed_at = self.dialed_at.lock().await;
            // If the members refuse connections, the waiting clients would dial in a tight loop.
            if let Some(at) = *dialed_at {
                sleep_until(at + DIAL_INTERVAL).await;
            }
            *dialed_at = Some(Instant::now());
            // At a stale address another node may answer, even the suspect.
            let link = dialing.await.ok().filter(|link| link.node == inquiry.member)?;
            let successor = read_successor(link, inquiry.suspect).await?;
            self.successor.send_replace(Some(successor));
            Some(successor)
        };
        tokio::select! {
            // A client whose turn comes together with a result must not dial again.
            biased;
            _ = shared.changed() => *shared.borrow(),
            successor = own => successor,
        }
    }
}

async fn read_successor(mut link: Link, suspect: NodeId) -> Option<NodeId> {
    let mut leader = link.leader;
    while leader.is_none_or(|leader| leader == suspect) {
        let message = timeout(SILENCE_TIMEOUT, link.reader.next()).await.ok()?.ok()?;
        if let FromNode::Leader(reported) = message {
            leader = reported;
        }
    }
    leader
}
