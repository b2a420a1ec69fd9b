//! `indelible node --init --replace-lost`: replaces a lost or unusable store in the usual start.
//!
//! An empty folder alone does not tell a first start from a loss. Unless it is given an id, the
//! node therefore runs on a founding store, as with `--init` alone, and replaces that store only
//! after a member has refused it. No timeout takes part in this decision.
//!
//! **Invariant:** only a founding store or an unfinished one is overwritten. Neither has voted. An
//! unusable store is set aside, and only when the replacement can begin: until then it may be
//! needed for a new cluster. The new store is that of `indelible replace`, which votes only after
//! its recovery from a majority.

mod loss;
mod next_step;

use std::time::Duration;

use super::RunArgs;
use super::init::InitArgs;
use super::preflight::check_service;
use super::revive::Own;
use super::runner::{Process, Runner};
use crate::cli::common::exit::Failure;
use crate::client::Probe;
use crate::server::Meter;
use crate::server::membership::callers::Callers;
use crate::server::membership::joining::preflight::open_port;
use crate::server::membership::replacement;
use crate::storage::wal::{Options, Store};
use crate::text::invocation::{CLUSTER_FLAGS, PROGRAM};
use loss::Loss;
use next_step::{Step, next_step};

const LOG_TARGET: &str = "indelible::server::replacement";

/// The pause before the members are asked again.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The wait for the calls of the members before they are asked again. It spans several retries.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a member until a signal or an error stops it, and replaces its store if that is lost.
pub(super) fn run(own: &Own<'_>, init: &InitArgs, args: &RunArgs) -> Result<(), Failure> {
    let options = init.ballast.options()?;
    let mut evident = Loss::evident(own)?;
    if evident.is_none() {
        init.create_store(own)?;
    }
    let process = Process::new()?;
    let runner = Runner::new(own, args, &process)?;
    // A signal must end the process at once while the first store opens, which can take long.
    let mut opened = evident.is_none().then(|| runner.open(None));
    process.run(&runner, async {
        loop {
            let loss = match opened.take() {
                Some(Ok(storage)) => match runner.serve(runner.prepare(storage)?).await {
                    Ok(()) => return Ok(()),
                    Err(error) => Loss::behind(error, own, options)?,
                },
                Some(Err(error)) => Loss::behind(error.into(), own, options)?,
                None => evident.take().expect("only an evident loss leaves no store to open"),
            };
            let replacing = replace(own, args, loss, options, &runner.monitor.meter);
            let Some(made) = runner.monitor.stopping.run_until_cancelled(replacing).await else {
                if Store::exists(own.store) {
                    own.record_stop();
                }
                return Ok(());
            };
            opened = Some(runner.open(made?));
        }
    })
}

/// Waits until the store can be replaced, and returns the new one. Returns `None` if the node is to
/// run on its founding store again.
async fn replace(
    own: &Own<'_>,
    args: &RunArgs,
    loss: Loss,
    options: Options,
    meter: &Meter,
) -> Result<Option<Store>, Failure> {
    let Own { cluster, named, node, store } = *own;
    if loss.founding().is_some() {
        // This process has kept to the founding store, and would refuse the members.
        named.meet_again(cluster);
    }
    tracing::warn!(
        target: LOG_TARGET,
        "{} {loss}. Treating the store as lost (--replace-lost)",
        store.display()
    );
    meter.record_wait_for_store("contacting the other members");
    match wait_for_members(own, args, &loss, meter).await {
        Ok(true) => (),
        Ok(false) => return Ok(None),
        Err(obstacle) => return Err(loss.despite(obstacle)),
    }
    if loss.has_store() {
        let kept = Store::set_aside(store)?;
        tracing::warn!(
            target: LOG_TARGET,
            "moved the old store to {}",
            kept.display()
        );
    }
    let check = |replica: &Probe| check_service(cluster, replica);
    let made = replacement::format_checked(store, cluster, node, options, check).await?;
    tracing::warn!(
        target: LOG_TARGET,
        "replaced the lost store of node {}. If the old store still exists, it can never be used \
         again",
        node.0
    );
    Ok(Some(made))
}

/// Waits until the members are ready for the replacement, and reach this process. Returns false if
/// nothing shows a loss any more.
async fn wait_for_members(
    own: &Own<'_>,
    args: &RunArgs,
    loss: &Loss,
    meter: &Meter,
) -> Result<bool, Failure> {
    let Own { cluster, node, .. } = *own;
    let listen = async |address: &str| -> Result<Callers, Failure> {
        let listener = open_port(cluster, node, address, args.listen.clone()).await?;
        Ok(Callers::listen(listener, cluster.identity(), node))
    };
    // A second process on the member's machine ends here, and cannot wait for the port to be free.
    let mut port = match args.address.as_ref().or(cluster.member(node).map(|it| &it.address)) {
        Some(address) => Some(listen(address).await?),
        None => None,
    };
    let mut logged = String::new();
    let is_ready = loop {
        let reason = match next_step(own, loss).await? {
            Step::Replace { address, calls } => {
                let port = match &mut port {
                    Some(port) => port,
                    None => port.insert(listen(&address).await?),
                };
                if port.wait_for(&calls, CALL_TIMEOUT).await {
                    break true;
                }
                format!(
                    "the other members cannot reach this process at the address that they use for \
                     node {id}. Check --id, --listen and the firewall. If the member has moved, \
                     run `{PROGRAM} replace {id} {CLUSTER_FLAGS} --store DIR --address HOST:PORT`",
                    id = node.0
                )
            }
            Step::RunFoundingStore => {
                let line = "not replacing the store: no reachable member knows of an earlier store \
                            for this node";
                tracing::warn!(target: LOG_TARGET, "{line}");
                // The founding store may be refused again at once.
                tokio::time::sleep(RETRY_DELAY).await;
                break false;
            }
            Step::Wait(reason) => {
                port.iter().for_each(Callers::forget);
                reason
            }
        };
        if reason != logged {
            tracing::warn!(target: LOG_TARGET, "cannot replace the store yet: {reason}");
            meter.record_wait_for_store(&reason);
            logged = reason;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    };
    if let Some(port) = port {
        port.close().await;
    }
    Ok(is_ready)
}
