//! `indelible node --init`: creates the store on first start, and is safe to pass at every start.
//!
//! The new store is marked as founding. `paxos::stores::founding` decides when it may vote.

use super::revive::Own;
use super::{BallastArgs, check_is_new};
use crate::cli::common::exit::{Failure, Status};
use crate::paxos::Wal;
use crate::storage::wal::cluster_id::StoredId;
use crate::storage::wal::{Identity, Store};

/// Flags for a node that creates its store.
#[derive(clap::Args, Debug)]
pub(super) struct InitArgs {
    /// Create the store if the folder has none. Safe at every start: the new store votes only after
    /// ALL other members have answered that they know no earlier store of this member
    #[arg(long, env = "INDELIBLE_INIT")]
    pub(super) init: bool,
    /// If the folder has no store although this member has had one, replace the lost store as
    /// `indelible replace` does. A volume that is merely not mounted counts as lost, too. A damaged
    /// or replaced store is first moved into DIR/set-aside, and never deleted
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
                "{path}: there is no store here, and --init creates one only for the founding \
                 members, 0 to {last}. If this member has a store, check the path and mount its \
                 volume. `indelible join {id} -f FILE --store DIR` adds a member, and `indelible \
                 replace {id} -f FILE --store DIR` replaces a lost store"
            );
            return Err(Failure::new(Status::Usage, line));
        }
        let identity = Identity::of_first_store(&cluster.identity(), node);
        Store::format_founding(store, &identity, self.ballast.options()?)?;
        tracing::info!(store = %store.display(), "created the store");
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
            "{}: this store is freshly restored, and a restored cluster gets a new id. Remove {}, \
             and pin the new id once the cluster runs",
            own.store.display(),
            own.named.id_source()
        );
        return Err(Failure::new(Status::Config, line));
    }
    Err(refuse_to_found(own, "this store has never run in a cluster"))
}

fn refuse_to_found(own: &Own<'_>, cause: &str) -> Failure {
    let line = format!(
        "{}: {cause}, and {} says that the cluster exists. Check the path, and mount the volume. \
         If the store is lost, run `indelible replace {} -f FILE --store DIR`. A new or restored \
         cluster gets a new id, so start it without one",
        own.store.display(),
        own.named.id_source(),
        own.node.0
    );
    Failure::new(Status::Config, line)
}
