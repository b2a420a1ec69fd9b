//! Ends a node whose peers refuse its connections and know another store of it.
//!
//! Usually the protocol tells an empty store that it has a predecessor. But no message passes if
//! the handshake fails: an empty store lacks the beginning of a restored cluster, and its
//! incarnation comes from the clock, so it may be below that of the lost store.

use tokio::sync::oneshot;

use crate::node;
use crate::paxos::Slot;
use crate::server::Shared;
use crate::server::event_loop::jobs::Job;

/// Returns the error with which the node must end, once a peer has shown one. `is_first` is false
/// for the store of a replacement or a learner, whose peers know an earlier store anyway.
pub(in crate::server) async fn error<E>(shared: &Shared, is_first: bool) -> node::Error<E> {
    let (node, by) = (shared.identity.node, shared.book.knows_other_store().await);
    if is_first && let Some(members) = members_if_empty(shared).await {
        return node::Error::Unadmitted { node, by, members };
    }
    // A store with a history never stops for a peer that began differently: that peer may be wrong.
    shared.book.is_replaced().await;
    node::Error::Replaced(node)
}

/// Returns the number of members if this node has neither promised nor decided anything.
async fn members_if_empty(shared: &Shared) -> Option<u16> {
    let (answer, status) = oneshot::channel();
    shared.peer_jobs.push_now(Job::Status(answer))?;
    let status = status.await.ok()?;
    (status.ballot.is_none() && status.decided == Slot(0)).then_some(status.members)
}
