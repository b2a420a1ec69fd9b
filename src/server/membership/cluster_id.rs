//! Does the IO of the agreement on the cluster's id: asks the peers for their state, and writes the
//! store's file. `node::cluster_id` decides each step.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::mpsc::UnboundedReceiver;
use tokio_util::task::AbortOnDropHandle;

use crate::cluster::Member;
use crate::node::NodeInput;
use crate::paxos::{Incarnation, NodeId};
use crate::server::Shared;
use crate::server::event_loop::jobs::Job;
use crate::server::transport::outgoing::ask_for_introduction;
use crate::storage::disk::repairs;
use crate::storage::wal::{self, cluster_id::StoredId};
use crate::threads;
use crate::wire::cluster_id::IdState;

const LOG_TARGET: &str = "indelible::server::cluster_id";

/// The work that a node has ordered.
#[derive(Debug)]
pub(in crate::server) enum IdOrder {
    Store(IdState),
    Ask(NodeId),
}

/// The file of a running store. Dropping it waits for a write in progress, and ends all writes.
#[derive(Debug)]
pub(in crate::server) struct IdFile(IdWriter);

#[derive(Clone, Debug)]
pub(in crate::server) struct IdWriter {
    /// The folder of the store; `None` once another process may have it.
    folder: Arc<Mutex<Option<PathBuf>>>,
    store: Incarnation,
}

impl IdFile {
    /// Reads the file of the store in this folder. A file that cannot be read counts as absent:
    /// the other members recognize the store, and tell it the id again.
    pub(in crate::server) fn open(folder: PathBuf, store: Incarnation) -> (IdFile, StoredId) {
        let stored = StoredId::read(&folder, store).unwrap_or_else(|error| {
            if matches!(error, wal::Error::Damaged { .. } | wal::Error::Newer { .. }) {
                repairs::record(&folder);
            }
            tracing::warn!(
                target: LOG_TARGET,
                "cannot read the stored cluster ID: {error}. Requesting it from the other members"
            );
            StoredId::default()
        });
        let folder = Arc::new(Mutex::new(Some(folder)));
        (IdFile(IdWriter { folder, store }), stored)
    }

    pub(in crate::server) fn writer(&self) -> IdWriter {
        self.0.clone()
    }
}

impl Drop for IdFile {
    fn drop(&mut self) {
        *self.0.folder.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

impl IdWriter {
    async fn write(&self, stored: StoredId) -> Result<(), String> {
        let IdWriter { folder, store } = self.clone();
        let writing = threads::spawn_awaited("cluster-id", move || {
            let folder = folder.lock().unwrap_or_else(PoisonError::into_inner);
            let folder = folder.as_ref().ok_or("the node has stopped")?;
            stored.write(folder, store).map_err(|error| error.to_string())
        });
        let writing = writing.map_err(|error| error.to_string())?;
        writing.await.map_err(|error| error.to_string())?
    }
}

/// Carries out the orders of the node, until it stops.
pub(in crate::server) async fn serve(
    mut orders: UnboundedReceiver<IdOrder>,
    shared: Shared,
    file: IdWriter,
) {
    let own = &shared.book.affiliation;
    let mut questions: BTreeMap<NodeId, AbortOnDropHandle<()>> = BTreeMap::new();
    let mut has_warned = false;
    while let Some(order) = orders.recv().await {
        let id = match order {
            IdOrder::Store(id) => id,
            IdOrder::Ask(peer) => {
                // Questions would pile up at a peer that does not answer.
                if questions.get(&peer).is_none_or(AbortOnDropHandle::is_finished) {
                    let asking = tokio::spawn(ask(peer, shared.clone()));
                    questions.insert(peer, AbortOnDropHandle::new(asking));
                }
                continue;
            }
        };
        let next = StoredId { id, ..own.stored() };
        let input = match file.write(next.clone()).await {
            Ok(()) => {
                own.set_stored(next);
                if let IdState::Settled(id) = id {
                    tracing::info!(target: LOG_TARGET, "the cluster ID is {id}");
                }
                NodeInput::IdStored
            }
            Err(error) => {
                if !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(target: LOG_TARGET, "cannot store the cluster ID yet: {error}");
                }
                NodeInput::IdNotStored
            }
        };
        shared.peer_jobs.push_now(Job::Input(input));
    }
}

/// Reads the current state of a peer.
async fn ask(peer: NodeId, shared: Shared) {
    let book = &shared.book;
    let me = &shared.identity;
    let Some(address) = book.address(peer) else { return };
    let member = Member { id: peer, address, witness: false };
    // The connection to the peer logs why it cannot be reached.
    let Ok(theirs) = ask_for_introduction(&member, me, book).await else { return };
    let mine = book.introduction();
    if !theirs.is_from_stranger(&mine, me.members) {
        book.affiliation.on_accepted(peer, &theirs, &mine, me.members);
    }
}
