//! The warning of a node that has not reached any peer since it started.
//!
//! A failed connection is routine, and is not logged by default. If all connections fail from the
//! start, the likely cause is a wrong address or a firewall, which only an operator can fix.

use std::sync::Arc;
use std::time::Duration;

use crate::paxos::NodeId;
use crate::server::event_loop::peers::Peers;
use crate::server::transport::outgoing::FirstContact;

/// The delay before each check. Members that are started together connect sooner.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Warns once if the connections to all peers have failed. Returns early if one has succeeded.
pub(crate) async fn warn(peers: Arc<Peers>) {
    'check: loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let mut failures = Vec::new();
        for (NodeId(id), outgoing) in peers.outgoing() {
            match outgoing.first_contact() {
                FirstContact::Pending => continue 'check,
                FirstContact::Failed { address, error } => {
                    failures.push(format!("node {id} at {address}: {error}"));
                }
                FirstContact::Succeeded => return,
            }
        }
        // A cluster of one member has no peers.
        if !failures.is_empty() {
            tracing::warn!(
                "cannot reach any peer, and will keep trying: {}. Check that the other members are \
                 running, that their addresses are correct, and that no firewall blocks them",
                failures.join("; ")
            );
        }
        return;
    }
}
