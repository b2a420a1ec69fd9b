//! `indelible replace`: restarts a member on an empty store after its old store is lost.
//!
//! This module only creates a store that must not vote yet. `paxos` decides when voting is safe
//! again, and `server` logs the progress.

use std::path::PathBuf;
use std::slice;
use std::time::Duration;

use super::preflight::check_service;
use super::revive::Own;
use super::{BallastArgs, RunArgs, plaintext, serve};
use crate::cli::admin::reconfiguration::{check_all_listed, check_voter};
use crate::cli::common::confirm::ConfirmArgs;
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::remote::RemoteArgs;
use crate::cli::common::{unanswered, volume};
use crate::client::{Present, Probe, admin};
use crate::cluster::{Cluster, LOST_MAJORITY, Member};
use crate::paxos::NodeId;
use crate::server::membership::replacement;
use crate::storage::wal::Store;
use crate::text::invocation::PROGRAM;
use crate::tools::blocking::Blocking;

/// Maximum wait for a member to report its status or the current members.
pub(super) const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// Recover a member whose store is lost, corrupted or outdated.
///
/// Run this command on the replacement machine. It creates an empty store, and then runs the member
/// as `node` does, initially without voting. The member asks the other members what they have
/// promised and accepted, and fetches the decided log. It starts voting as soon as it can no longer
/// break a promise recorded in the lost store. Until then, it logs which members it is waiting for.
///
/// The OTHER members that are running and voting must form a majority of the whole cluster: both of
/// them in a cluster of three, all 3 in a cluster of four, 3 of 4 in a cluster of five. Otherwise,
/// `replace` waits. Members of a one- or two-member cluster cannot be replaced.
///
/// The command is safe to repeat: it resumes with the store that it created, as `indelible node`
/// does. If the old machine comes back, the other members reject it, and it exits with status 78.
/// If the member is still responding, `replace` asks for confirmation. To replace a lost store
/// automatically, use `indelible node --init --replace-lost`.
///
/// The other members and the clients learn a new address (--address) automatically. Also update it
/// in the cluster files, for processes that start later.
#[derive(clap::Args)]
#[command(after_long_help = "\
Example:
  indelible replace 1 -f room.toml --store /var/lib/indelible/1 --address d:7000")]
pub(crate) struct ReplaceArgs {
    #[command(flatten)]
    cluster: RemoteArgs,
    /// Node ID of the member, as listed in the cluster file
    #[arg(env = "INDELIBLE_ID")]
    id: u16,
    /// Directory for the new store. An existing store is accepted only if an earlier `replace`
    /// created it, or if `format` or `node --init` created it and it is still waiting to vote
    #[arg(long, env = "INDELIBLE_STORE", value_name = "DIR")]
    store: PathBuf,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    ballast: BallastArgs,
    #[command(flatten)]
    run: RunArgs,
}

pub(crate) fn run(args: &ReplaceArgs) -> Result<(), Failure> {
    args.run.tie()?;
    let node = NodeId(args.id);
    let cluster = args.cluster.cluster_for_node(node)?;
    let own = Own { cluster: &cluster, named: &args.cluster, node, store: &args.store };
    plaintext::check(&own, &args.run)?;
    if Store::is_replacement(&args.store) {
        tracing::warn!(
            "resuming with the store in {}, which an earlier `replace` created. To start over with \
             a new store, pass a different directory with --store",
            args.store.display()
        );
        return serve(&own, None, &args.run);
    }
    volume::check_inside(&args.store)?;
    let runtime = crate::cli::runtime()?;
    // Another cluster may only hold the address of a member that is down, and `replace` waits for
    // those. No waiting ends a refusal of the certificate.
    if let Err(refusal) = runtime.wait_for(Probe::check_admission(&cluster)) {
        if !refusal.is_other_cluster() {
            return Err(unanswered::by_link(refusal));
        }
        args.cluster.warn_if_caused_by_id(&refusal);
    }
    // The members may have changed since the cluster file was written.
    let present = runtime.wait_for(async { Present::ask(&cluster, ASK_TIMEOUT).await });
    check_all_listed(&present)?;
    check_replaceable(&present, node)?;
    let options = args.ballast.options()?;
    if let Some(member) = present.cluster.member(node)
        && (!Store::exists(&args.store) || Store::founding_identity(&args.store).is_some())
    {
        let address = args.run.address.as_ref().unwrap_or(&member.address);
        runtime.wait_for(async { args.run.preflight(&own, address).await.map(drop) })?;
        // The ID of a running member may be a typo.
        if !args.confirm.is_given() && runtime.wait_for(answers(&present.cluster, member)) {
            args.confirm.ask(&format!(
                "Node {} is still running at {}. If you replace it, it will shut down and its \
                 store can never be used again.",
                node.0, member.address
            ))?;
        }
    }
    let check = |replica: &Probe| check_service(&cluster, replica);
    let made = replacement::format_checked(&args.store, &cluster, node, options, check);
    let made = runtime.wait_for(made)?;
    drop(runtime);
    serve(&own, Some(made), &args.run)
}

/// Refuses a node that is no voting member, or whose cluster is too small for a replacement.
pub(super) fn check_replaceable(present: &Present, node: NodeId) -> Result<(), Failure> {
    check_voter(present, node.0)?;
    let others = present.cluster.nodes.len() - 1;
    let needed = present.cluster.quorum();
    if others >= needed {
        return Ok(());
    }
    let line = format!(
        "node {} cannot be replaced: cluster \"{}\" has too few other members for a quorum (has \
         {others}, needs {needed}). Create a new cluster from the remaining store with `{PROGRAM} \
         backup --from-store DIR --accept-loss --to BACKUP`. Use an older backup only if no store \
         is left. {LOST_MAJORITY}",
        node.0,
        present.cluster.short_name()
    );
    Err(Failure::new(Status::Usage, line))
}

async fn answers(cluster: &Cluster, member: &Member) -> bool {
    let asked = admin::ask_all(cluster, slice::from_ref(member), ASK_TIMEOUT, admin::status).await;
    asked.into_iter().flatten().next().is_some()
}
