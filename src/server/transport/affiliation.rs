//! The state that all handshakes of a node share: the evidence of its cluster, and the record of
//! the members and strangers that it met. The decisions are made in `wire::cluster_id`,
//! `node::cluster_id` and `node::strangers`.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use tokio::sync::watch;

use crate::node::cluster_id::IdAgreement;
use crate::node::strangers::{Meeting, Strangers, Suspicion};
use crate::paxos::{Incarnation, NodeId};
use crate::storage::wal::cluster_id::StoredId;
use crate::wire::cluster_id::{Affiliation, StoreOrigin};
use crate::wire::introduction::{Introduction, Stores};

#[derive(Debug)]
pub(crate) struct OwnAffiliation {
    state: Mutex<State>,
    agreement: watch::Sender<IdAgreement>,
    /// The last stranger that raised a suspicion.
    suspicion: watch::Sender<Option<(NodeId, Suspicion)>>,
    started: Instant,
}

#[derive(Debug, Default)]
struct State {
    /// The durable content of the store's file.
    stored: StoredId,
    /// `None` for a node that has no store yet.
    store: Option<OwnStore>,
    strangers: Strangers,
}

/// The store on which a node runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OwnStore {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) origin: StoreOrigin,
}

impl Default for OwnAffiliation {
    fn default() -> OwnAffiliation {
        OwnAffiliation {
            state: Mutex::default(),
            agreement: watch::Sender::default(),
            suspicion: watch::Sender::default(),
            started: Instant::now(),
        }
    }
}

impl OwnAffiliation {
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
        self.state().strangers.on_accepted(peer);
        self.agreement.send_if_modified(|agreement| {
            let before = agreement.clone();
            agreement.on_report(peer, theirs.affiliation.as_ref(), &mine.evidence(), members);
            *agreement != before
        });
    }

    /// Records a node of another cluster, as [`Strangers::on_stranger`] describes.
    pub(super) fn on_stranger(&self, node: NodeId, meeting: Meeting, members: u16) {
        let now_ms = self.started.elapsed().as_millis() as u64;
        let suspicion = self.state().strangers.on_stranger(node, meeting, members, now_ms);
        if suspicion != Suspicion::None {
            self.suspicion.send_replace(Some((node, suspicion)));
        }
    }

    pub(crate) fn agreement(&self) -> watch::Receiver<IdAgreement> {
        self.agreement.subscribe()
    }

    pub(crate) fn suspicions(&self) -> watch::Receiver<Option<(NodeId, Suspicion)>> {
        self.suspicion.subscribe()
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
        format!(
            "it belongs to {}, and this node to {}. Either an address leads to another cluster of \
             the same name, or one of the two stores was emptied",
            theirs.evidence().describe(),
            mine.evidence().describe()
        )
    })
}
