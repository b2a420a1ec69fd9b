//! `indelible node --init`: creates the store on first start, and is safe to pass at every start.
//!
//! The new store is marked as founding. `paxos::stores::founding` decides when it may vote.

use super::revive::Own;
use super::{BallastArgs, check_is_new};
use crate::cli::common::exit::{Failure, Status};
use crate::paxos::Wal;
use crate::storage::wal::cluster_id::StoredId;
use crate::storage::wal::{Identity, Store};
use crate::text::invocation::{CLUSTER_FLAGS, PROGRAM};

/// Flags for a node that creates its store.
#[derive(clap::Args, Debug)]
pub(super) struct InitArgs {
    /// Create the store if the directory does not contain one. Safe to pass at every start: after
    /// creating a store, the node does not vote until all other members confirm that it is new to
    /// the cluster
    #[arg(long, env = "INDELIBLE_INIT")]
    pub(super) init: bool,
    /// Automatically rebuild this member's store (its data directory) if it is lost, as `indelible
    /// replace` does. A store on an unmounted volume also counts as lost. A corrupted or superseded
    /// store is kept in the `set-aside` subdirectory
    #[arg(long, env = "INDELIBLE_REPLACE_LOST", requires = "init")]
    pub(super) replace_lost: bool,
    #[command(flatten)]
    pub(super) ballast: BallastArgs,
}

impl InitArgs {
    /// Creates a founding store, if the folder has no finished store.
    pub(super) fn create_store(&self, own: &Own<'_>) -> Result<(), Failure> {
        let Own { cluster, named, node, store } = *own;
        if !Store::is_vacant(store) {
            return Ok(());
        }
        if named.given_id().is_some() {
            return Err(refuse_to_found(own, "there is no store here"));
        }
        check_is_new(named.offline())?;
        if cluster.member(node).is_none() {
            let (path, id, last) = (store.display(), node.0, cluster.members() - 1);
            let line = format!(
                "{path}: there is no store here, and --init creates one only for the initial \
                 members (0 to {last}). If this member already has a store, check the path and \
                 mount its volume. To add a member, run `{PROGRAM} join {id} {CLUSTER_FLAGS} \
                 --store DIR`. To replace a lost store, run `{PROGRAM} replace {id} \
                 {CLUSTER_FLAGS} --store DIR`"
            );
            return Err(Failure::new(Status::Usage, line));
        }
        let identity = Identity::of_first_store(&cluster.identity(), node);
        Store::format_founding(store, &identity, self.ballast.options()?)?;
        tracing::info!(store = %store.display(), "initialized the data directory");
        Ok(())
    }
}

/// Refuses a store that would found a new cluster, although the node is given an id.
pub(super) fn check_founds_nothing(own: &Own<'_>, store: &Store) -> Result<(), Failure> {
    let Some(given) = own.named.given_id() else { return Ok(()) };
    let stored = StoredId::read(own.store, store.identity().incarnation).unwrap_or_default();
    if stored.id.any() == Some(given) {
        return Ok(());
    }
    // A replacement founds nothing, and a store that has voted may only have lost its id.
    let state = store.state();
    if !state.is_fit() || state.promised().is_some() {
        return Ok(());
    }
    // The usual advice, to replace the store, would discard the restored state.
    if store.restored().is_some() {
        let line = format!(
            "{}: this store was just restored, and a restored cluster gets a new cluster ID. \
             Remove {} for now, and set it to the new ID once the cluster is running",
            own.store.display(),
            own.named.id_source()
        );
        return Err(Failure::new(Status::Config, line));
    }
    Err(refuse_to_found(own, "this store has never been used in a cluster"))
}

fn refuse_to_found(own: &Own<'_>, cause: &str) -> Failure {
    let line = format!(
        "{}: {cause}, but {} indicates that the cluster already exists. Check the path and mount \
         the volume. If the store is lost, run `{PROGRAM} replace {} {CLUSTER_FLAGS} --store DIR`. \
         To start a new or restored cluster, omit the cluster ID",
        own.store.display(),
        own.named.id_source(),
        own.node.0
    );
    Failure::new(Status::Config, line)
}
