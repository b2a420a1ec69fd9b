//! Stops a node whose peers refuse its connections and have another store on record for its id.
//!
//! Normally an empty store learns through the protocol that its member had an earlier store. A
//! failed handshake prevents that. The handshake fails if the empty store lacks the initial state
//! of a restored cluster, or if its clock-based incarnation is below that of the lost store.

use crate::node;
use crate::paxos::Slot;
use crate::server::Shared;

/// Waits until a peer reports another store of this node, and returns the fatal error. `is_first`
/// is false for a replacement or a learner, because peers may rightly know an earlier store then.
pub(in crate::server) async fn error<E>(shared: &Shared, is_first: bool) -> node::Error<E> {
    let (node, by) = (shared.identity.node, shared.book.knows_other_store().await);
    if is_first && let Some(members) = members_if_empty(shared).await {
        return node::Error::Unadmitted { node, by, members };
    }
    // A non-empty store stops only if it was replaced, because the refusing peer may be wrong.
    shared.book.is_replaced().await;
    node::Error::Replaced(node)
}

/// Returns the number of members if this node has neither promised nor decided anything.
async fn members_if_empty(shared: &Shared) -> Option<u16> {
    let status = shared.peer_jobs.call_now(|node| node.status()).await?;
    (status.ballot.is_none() && status.decided == Slot(0)).then_some(status.members)
}
