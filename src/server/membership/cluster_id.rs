//! Settles the id of the cluster: asks the peers for their state, and writes the store's file.
//! `node::cluster_id` decides each step.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::cluster::Member;
use crate::node::cluster_id::Electorate;
use crate::paxos::{Incarnation, NodeId};
use crate::server::Shared;
use crate::server::transport::outgoing::ask_for_introduction;
use crate::storage::wal::cluster_id::StoredId;
use crate::wire::cluster_id::{ClusterId, IdState};

const LOG_TARGET: &str = "indelible::server::cluster_id";

/// The initial and the maximum delay before the peers are asked again.
const RETRY_DELAY: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));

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
            tracing::warn!(target: LOG_TARGET, "this node asks for the cluster id again: {error}");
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
        let writing = spawn_blocking(move || {
            let folder = folder.lock().unwrap_or_else(PoisonError::into_inner);
            let folder = folder.as_ref().ok_or("the node has stopped")?;
            stored.write(folder, store).map_err(|error| error.to_string())
        });
        writing.await.map_err(|error| error.to_string())?
    }
}

/// Runs until this store has the settled id of its cluster, or its node stops.
pub(in crate::server) async fn settle(shared: Shared, file: IdWriter) {
    let own = &shared.book.affiliation;
    let mut agreement = own.agreement();
    let mut delay = RETRY_DELAY.0;
    let mut has_warned = false;
    while own.stored().id.settled().is_none() {
        let electorate = shared.peer_jobs.call_now(|node| Electorate::of(node.replica())).await;
        let Some(electorate) = electorate else { return };
        let stored = own.stored();
        let reported = agreement.borrow_and_update().clone();
        if let Some(id) = reported.next_state(stored.id, &electorate, ClusterId::random) {
            let next = StoredId { id, ..stored };
            match file.write(next.clone()).await {
                Ok(()) => {
                    own.set_stored(next);
                    if let IdState::Settled(id) = id {
                        tracing::info!(target: LOG_TARGET, "the id of this cluster is {id}");
                    }
                    delay = RETRY_DELAY.0;
                    continue;
                }
                // Unlike a write to the log, this one may be retried: it begins with a new file.
                Err(error) if !has_warned => {
                    tracing::warn!(target: LOG_TARGET, "the cluster id is not stored yet: {error}");
                    has_warned = true;
                }
                Err(_) => (),
            }
        } else {
            let awaited = reported.awaited(stored.id, &electorate);
            join_all(awaited.into_iter().map(|peer| ask(peer, &shared))).await;
        }
        delay = match timeout(delay, agreement.changed()).await {
            Ok(_) => RETRY_DELAY.0,
            Err(_) => (delay * 2).min(RETRY_DELAY.1),
        };
    }
}

/// Reads the current state of a peer. Its open connections only show that of their handshakes.
async fn ask(peer: NodeId, shared: &Shared) {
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
