//! Stops a node whose peers refuse its connections because they know another store of it.

use crate::node;
use crate::server::Shared;

/// Waits until the peers have disowned this store, and returns the fatal error.
pub(in crate::server) async fn error<E>(shared: &Shared) -> node::Error<E> {
    let node = shared.identity.node;
    let by = shared.book.knows_other_store().await;
    if let Some(members) = members_if_empty(shared).await {
        return node::Error::Unadmitted { node, by, members };
    }
    // Any other store stops only if it was replaced, because the refusing peer may be wrong.
    shared.book.is_replaced().await;
    node::Error::Replaced(node)
}

/// Returns the number of members if this is a first store that has neither promised nor learned.
/// Peers may rightly know an earlier store of a replacement or a learner.
async fn members_if_empty(shared: &Shared) -> Option<u16> {
    let members = shared.peer_jobs.call_now(|node| {
        let replica = node.replica();
        replica.is_empty_first_store().then_some(replica.config().members)
    });
    members.await?
}
