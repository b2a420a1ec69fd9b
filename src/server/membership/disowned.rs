//! Stops a node whose peers refuse its connections because they know another store of it.
//!
//! An empty store in place of a lost one has nothing in common with its cluster, so the handshake
//! fails before the protocol can tell it. `node::strangers` decides when that is evidence enough.

use crate::node;
use crate::node::strangers::Suspicion;
use crate::paxos::NodeId;
use crate::server::Shared;

/// Waits until the peers have disowned this store, and returns the fatal error.
pub(in crate::server) async fn error<E>(shared: &Shared) -> node::Error<E> {
    let node = shared.identity.node;
    let by = tokio::select! {
        by = shared.book.knows_other_store() => by,
        by = confirmed_suspicion(shared) => by,
    };
    if let Some(members) = members_if_empty(shared).await {
        return node::Error::Unadmitted { node, by, members };
    }
    // Any other store stops only if it was replaced, because the refusing peer may be wrong.
    shared.book.is_replaced().await;
    node::Error::Replaced(node)
}

/// Withholds the vote of an empty store at the first stranger. Returns the stranger that confirms
/// the suspicion.
async fn confirmed_suspicion(shared: &Shared) -> NodeId {
    let mut suspicions = shared.book.affiliation.suspicions();
    loop {
        let last = *suspicions.borrow_and_update();
        if let Some((stranger, suspicion)) = last {
            shared.peer_jobs.call_now(|node| node.require_confirmation()).await;
            if suspicion == Suspicion::Confirmed {
                return stranger;
            }
        }
        suspicions.changed().await.expect("the sender lives as long as the book");
    }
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
