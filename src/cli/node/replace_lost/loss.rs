//! Tells the failures that `--replace-lost` deals with from those that need an operator.

use std::fmt;

use crate::cli::common::exit::{Failure, Status};
use crate::cli::node::revive::Own;
use crate::paxos::{Incarnation, NodeId};
use crate::rsm::ArchiveError;
use crate::storage::wal::{self, Options, Store};
use crate::{node, server};

/// The reason why a member has no usable store.
#[derive(Debug)]
pub(super) enum Loss {
    /// The folder has no store that has voted, although this cannot be a first start.
    Missing,
    /// A node, which may belong to another cluster, has refused the founding store.
    Refused { by: NodeId, founding: Incarnation },
    /// The store is damaged or was replaced. Without the flag, the node ends with this failure.
    Unusable(Failure),
    /// An earlier process has ended while it set an unusable store aside.
    PartlySetAside,
}

impl Loss {
    /// Returns the loss that shows without opening a store, if there is one.
    pub(super) fn evident(own: &Own<'_>) -> Result<Option<Loss>, Failure> {
        let Own { cluster, named, node, store } = *own;
        if Store::is_partly_set_aside(store) {
            return Ok(Some(Loss::PartlySetAside));
        }
        if Store::is_unfinished_replacement(store) {
            return Ok(Some(Loss::Missing));
        }
        let is_empty = Store::is_vacant(store) || Store::founding_identity(store).is_some();
        // Only the first members found a cluster, and only one that is not known to exist.
        let may_found = cluster.member(node).is_some()
            && named.configuration()? == 0
            && named.given_id().is_none();
        Ok((is_empty && !may_found).then_some(Loss::Missing))
    }

    /// Returns the loss behind the error of a store or a server. Any other error ends the process.
    pub(super) fn behind(
        error: server::Error<wal::Error>,
        own: &Own<'_>,
        options: Options,
    ) -> Result<Loss, Failure> {
        let server::Error::Node(error) = error else { return Err(error.into()) };
        // An empty store of `format --majority` is refused too, but is never overwritten.
        if let node::Error::Unadmitted { by, .. } = error
            && let Some(identity) = Store::founding_identity(own.store)
        {
            return Ok(Loss::Refused { by, founding: identity.incarnation });
        }
        if !is_unusable(&error) {
            return Err(error.into());
        }
        let failure = Failure::from(error);
        match Store::check_set_aside(own.store, options) {
            Ok(()) => Ok(Loss::Unusable(failure)),
            Err(obstacle) => Err(not_replaced(failure, obstacle)),
        }
    }

    /// The founding store that a node has refused.
    pub(super) fn founding(&self) -> Option<Incarnation> {
        if let Loss::Refused { founding, .. } = self { Some(*founding) } else { None }
    }

    /// Whether the folder has files that must be set aside.
    pub(super) fn has_store(&self) -> bool {
        matches!(self, Loss::Unusable(_) | Loss::PartlySetAside)
    }

    /// Returns the failure of a process that cannot replace its store.
    pub(super) fn despite(self, obstacle: Failure) -> Failure {
        if let Loss::Unusable(failure) = self { not_replaced(failure, obstacle) } else { obstacle }
    }
}

/// Whether `replace` is the remedy, and loses nothing that only this store may have. An old copy
/// may be a fork, and a diverged state may be the true one: the majority may run on old copies.
fn is_unusable(error: &node::Error<wal::Error>) -> bool {
    match error {
        node::Error::Log(error) => matches!(error, wal::Error::Damaged { .. }),
        node::Error::Shelf(error) => matches!(**error, ArchiveError::Damaged { .. }),
        node::Error::NoSnapshot(_) | node::Error::Replaced(_) => true,
        node::Error::LostSlots(_)
        | node::Error::Forgot { .. }
        | node::Error::Unadmitted { .. }
        | node::Error::Removed { .. }
        | node::Error::Differs(_) => false,
    }
}

/// Adds the obstacle to the failure of a store, which keeps its exit status.
fn not_replaced(failure: Failure, obstacle: impl fmt::Display) -> Failure {
    let line = format!(
        "automatic recovery (--replace-lost) failed: {obstacle}. The store is unchanged. Original \
         error: {failure}"
    );
    Failure::new(Status::Disk, line).with_code(failure.code())
}

/// Continues a sentence whose subject is the folder.
impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Loss::Missing => {
                write!(f, "contains no data from this member, but the cluster already exists")
            }
            Loss::Refused { by, .. } => {
                write!(
                    f,
                    "contains a newly created store, but node {} reports that this member \
                     previously used a different store",
                    by.0
                )
            }
            Loss::Unusable(failure) => {
                // The advice tells an operator to do what this process is about to do.
                write!(f, "has an unusable store ({})", failure.symptom())
            }
            Loss::PartlySetAside => {
                write!(
                    f,
                    "has an unusable store, and an earlier attempt to move it aside was interrupted"
                )
            }
        }
    }
}
