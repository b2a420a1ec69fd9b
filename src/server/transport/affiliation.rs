//! The evidence of its cluster that all handshakes of a node share. The node is told of each member
//! and each stranger that they meet. The decisions are made in `wire::cluster_id`,
//! `node::cluster_id` and `node::strangers`.

use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use crate::node::NodeInput;
use crate::node::cluster_id::Handshake;
use crate::node::strangers::Meeting;
use crate::paxos::{Incarnation, NodeId};
use crate::server::event_loop::jobs::{Job, JobQueue};
use crate::storage::wal::cluster_id::StoredId;
use crate::wire::cluster_id::{Affiliation, StoreOrigin};
use crate::wire::introduction::{Introduction, Stores};

#[derive(Debug, Default)]
pub(crate) struct OwnAffiliation {
    state: Mutex<State>,
    /// The queue of the node's event loop. A node that is still joining has none.
    jobs: OnceLock<JobQueue>,
}

#[derive(Debug, Default)]
struct State {
    /// The durable content of the store's file.
    stored: StoredId,
    /// `None` for a node that has no store yet.
    store: Option<OwnStore>,
}

/// The store on which a node runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OwnStore {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) origin: StoreOrigin,
}

impl OwnAffiliation {
    /// Passes the results of all later handshakes to this queue.
    pub(crate) fn report_to(&self, jobs: JobQueue) {
        self.jobs.set(jobs).expect("a node has one event loop");
    }

    pub(crate) fn set_store(&self, store: OwnStore) {
        self.state().store = Some(store);
    }

    /// Sets the content of the store's file. It must be durable, since peers rely on its report.
    pub(crate) fn set_stored(&self, stored: StoredId) {
        self.state().stored = stored;
    }

    pub(crate) fn stored(&self) -> StoredId {
        self.state().stored.clone()
    }

    /// Returns the evidence of a node that has recorded these stores of other members.
    pub(super) fn with_stores(&self, mut stores: Stores) -> Affiliation {
        let state = self.state();
        let origin = state.store.map_or(StoreOrigin::RunningCluster, |store| store.origin);
        stores.0.extend(state.store.map(|store| (store.node, store.incarnation)));
        Affiliation::new(state.stored.id, stores, state.stored.inherited.clone(), origin)
    }

    /// Records the introduction of a peer that the handshake has accepted.
    pub(crate) fn on_accepted(
        &self,
        peer: NodeId,
        theirs: &Introduction,
        mine: &Introduction,
        members: u16,
    ) {
        self.report(NodeInput::Accepted(Box::new(Handshake::new(peer, theirs, mine, members))));
    }

    /// Records a node of another cluster, which claims to be `node`.
    pub(super) fn on_stranger(&self, node: NodeId, meeting: Meeting) {
        self.report(NodeInput::Stranger(node, meeting));
    }

    fn report(&self, input: NodeInput) {
        // The peer's messages join the same queue later, so a new store knows the id of the peer
        // before their answers give it a vote.
        if let Some(jobs) = self.jobs.get() {
            jobs.push_now(Job::Input(input));
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // No update can panic halfway, so lock poisoning is ignored.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Explains why a node of another cluster is refused.
pub(super) fn describe_stranger(theirs: &Introduction, mine: &Introduction) -> String {
    // A different backup or list of members is the more exact cause, and has its own remedy.
    theirs.conflict(mine).unwrap_or_else(|| {
        let id = |node: &Introduction| {
            node.evidence().id.settled().map_or("none".to_owned(), |id| id.to_string())
        };
        format!(
            "the peer belongs to a different cluster with the same name (peer cluster ID: {}, \
             local cluster ID: {}). Check the peer addresses, and whether either node's store was \
             wiped",
            id(theirs),
            id(mine)
        )
    })
}
