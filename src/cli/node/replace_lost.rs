//! `indelible node --init --replace-lost`: replaces a lost store within the usual start.
//!
//! An empty folder alone does not tell a first start from a loss. The node therefore runs on a
//! founding store, as with `--init` alone, and replaces that store only after a member has refused
//! it. No timeout takes part in this decision.
//!
//! **Invariant:** only a founding store or an unfinished one is overwritten. Neither has voted. The
//! new store is that of `indelible replace`, which votes only after its recovery from a majority.

mod next_step;

use std::time::Duration;

use super::RunArgs;
use super::init::InitArgs;
use super::preflight::check_service;
use super::revive::Own;
use super::runner::{Process, Runner};
use crate::cli::common::exit::Failure;
use crate::client::Probe;
use crate::node;
use crate::paxos::{Incarnation, NodeId};
use crate::server::membership::replacement;
use crate::server::{self, Meter};
use crate::storage::wal::{self, Options, Store};
use next_step::{Step, next_step};

const LOG_TARGET: &str = "indelible::server::replacement";

/// The pause before the members are asked again.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// A node's refusal of a founding store. That node may belong to another cluster.
#[derive(Clone, Copy, Debug)]
struct Refusal {
    by: NodeId,
    /// The incarnation of the founding store.
    founding: Incarnation,
}

/// Runs a member until a signal or an error stops it, and replaces its store if that is lost.
pub(super) fn run(own: &Own<'_>, init: &InitArgs, args: &RunArgs) -> Result<(), Failure> {
    let options = init.ballast.options()?;
    let is_lost = is_evidently_lost(own)?;
    if !is_lost {
        init.create_store(own)?;
    }
    let process = Process::new()?;
    let runner = Runner::new(own, args, &process)?;
    let mut opened = if is_lost { None } else { Some(runner.open(None)?) };
    process.run(&runner, async {
        loop {
            let refusal = match opened.take() {
                Some(opened) => match runner.serve(opened).await {
                    Ok(()) => return Ok(()),
                    Err(error) => Some(refusal(error, own)?),
                },
                None => None,
            };
            let replacing = replace(own, refusal, options, &runner.monitor.meter);
            let Some(made) = runner.monitor.stopping.run_until_cancelled(replacing).await else {
                if Store::exists(own.store) {
                    own.record_stop();
                }
                return Ok(());
            };
            opened = Some(runner.open(made?)?);
        }
    })
}

/// Whether the folder has no store that has voted, although this cannot be a first start.
fn is_evidently_lost(own: &Own<'_>) -> Result<bool, Failure> {
    let Own { cluster, named, node, store } = *own;
    if Store::is_unfinished_replacement(store) {
        return Ok(true);
    }
    let is_empty = Store::is_vacant(store) || Store::founding_identity(store).is_some();
    // Only the first members found a cluster, and only before any reconfiguration.
    let may_found = cluster.member(node).is_some() && named.configuration()? == 0;
    Ok(is_empty && !may_found)
}

/// Returns the refusal that has ended a server. Any other error ends the process.
fn refusal(error: server::Error<wal::Error>, own: &Own<'_>) -> Result<Refusal, Failure> {
    match (&error, Store::founding_identity(own.store)) {
        // An empty store of `format` is refused in the same way, but is never overwritten.
        (server::Error::Node(node::Error::Unadmitted { by, .. }), Some(identity)) => {
            Ok(Refusal { by: *by, founding: identity.incarnation })
        }
        _ => Err(error.into()),
    }
}

/// Waits until the store can be replaced, and returns the new one. Returns `None` if the node is to
/// run on its founding store again.
async fn replace(
    own: &Own<'_>,
    refusal: Option<Refusal>,
    options: Options,
    meter: &Meter,
) -> Result<Option<Store>, Failure> {
    let Own { cluster, named, node, store } = *own;
    // The clients of this process have kept to the founding store, and would refuse the members.
    named.meet_again(cluster);
    let cause = match refusal {
        Some(Refusal { by, .. }) => format!("node {} knows an earlier one", by.0),
        None => "the cluster is not new".to_owned(),
    };
    tracing::warn!(
        target: LOG_TARGET,
        "{} has no store that has voted, but {cause}. This member takes its store for lost \
         (--replace-lost)",
        store.display()
    );
    meter.record_wait_for_store("it asks the other members");
    let founding = refusal.map(|refusal| refusal.founding);
    let mut logged = String::new();
    loop {
        match next_step(cluster, node, founding).await? {
            Step::Replace => break,
            Step::RunFoundingStore => {
                let line = "no member that answers knows an earlier store: nothing is replaced";
                tracing::warn!(target: LOG_TARGET, "{line}");
                // The founding store may be refused again at once.
                tokio::time::sleep(RETRY_DELAY).await;
                return Ok(None);
            }
            Step::Wait(reason) if reason != logged => {
                tracing::warn!(target: LOG_TARGET, "the store is not replaced yet: {reason}");
                meter.record_wait_for_store(&reason);
                logged = reason;
            }
            Step::Wait(_) => (),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    let check = |replica: &Probe| check_service(cluster, replica);
    let made = replacement::format_checked(store, cluster, node, options, check).await?;
    tracing::warn!(
        target: LOG_TARGET,
        "replaced the lost store of node {}. If the earlier one still exists, it can never be used \
         again",
        node.0
    );
    Ok(Some(made))
}
