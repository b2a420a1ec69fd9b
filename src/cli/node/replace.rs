//! `indelible replace`: restarts a member on an empty store after its old store is lost.
//!
//! This module only creates a store that must not vote yet. `paxos` decides when voting is safe
//! again, and `server` logs the progress.

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::slice;
use std::time::Duration;

use super::preflight::check_service;
use super::revive::Own;
use super::{BallastArgs, RunArgs, serve};
use crate::cli::admin::reconfiguration::{check_all_listed, check_voter};
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::remote::RemoteArgs;
use crate::cli::common::{confirm, unanswered};
use crate::client::{Present, Probe, admin};
use crate::cluster::{Cluster, LOST_MAJORITY, Member};
use crate::paxos::NodeId;
use crate::server::membership::replacement;
use crate::storage::wal::Store;
use crate::tools::blocking::Blocking;

/// Maximum wait for a member to report its status or the current members.
pub(super) const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// Recover a member whose store is lost, damaged or an old copy.
///
/// Run it on the machine that takes the place of the old one. It creates an empty store that does
/// not vote, and then runs the member like `node`. The member asks the others what they have
/// promised and accepted, and fetches what is decided. It votes as soon as it can break no promise
/// of the lost store. Until then it logs which members it waits for.
///
/// The OTHER members that run and vote must form a majority of all members: 2 of 2 in a cluster of
/// three, 3 of 3 in one of four, 3 of 4 in one of five. With fewer, `replace` waits. A member of a
/// cluster of one or two cannot be replaced.
///
/// The command is safe to repeat: it resumes the store that it has created, as `indelible node`
/// does. Never use `format` for a member that has voted: an empty store has forgotten its promises.
/// If the old machine comes back, the others refuse it, and it stops with status 78. On a terminal,
/// `replace` asks first if the member still answers. `indelible node --init --replace-lost`
/// replaces a lost store without an operator.
///
/// A new address (--address) reaches the other members and the clients automatically. Write it into
/// the cluster files as well, for programs that start later.
#[derive(clap::Args)]
#[command(after_long_help = "\
Example:
  indelible replace 1 -f room.toml --store /var/lib/indelible/1 --address d:7000")]
pub(crate) struct ReplaceArgs {
    #[command(flatten)]
    cluster: RemoteArgs,
    /// Id of the member, as in the cluster file
    #[arg(env = "INDELIBLE_ID")]
    id: u16,
    /// Folder of the new store. It may hold the store of an earlier `replace`, or an empty one of
    /// `node --init`, but no other
    #[arg(long, env = "INDELIBLE_STORE", value_name = "DIR")]
    store: PathBuf,
    #[command(flatten)]
    ballast: BallastArgs,
    #[command(flatten)]
    run: RunArgs,
}

pub(crate) fn run(args: &ReplaceArgs) -> Result<(), Failure> {
    args.run.tie()?;
    let (cluster, node) = (args.cluster.cluster()?, NodeId(args.id));
    let own = Own { cluster: &cluster, named: &args.cluster, node, store: &args.store };
    if Store::is_replacement(&args.store) {
        tracing::warn!(
            "{} was created by an earlier `replace`, and this node resumes on it. To replace that \
             store, too, use another folder",
            args.store.display()
        );
        return serve(&own, None, &args.run);
    }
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
        if io::stdin().is_terminal() && runtime.wait_for(answers(&present.cluster, member)) {
            confirm(member)?;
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
        "node {} cannot be replaced: {needed} other members must report what they know, but \
         cluster \"{}\" has only {others}. Begin a new cluster from the store that is left, with \
         `indelible backup --from-store DIR --to BACKUP`, and from an older backup only if none is \
         left. {LOST_MAJORITY}",
        node.0,
        present.cluster.short_name()
    );
    Err(Failure::new(Status::Usage, line))
}

async fn answers(cluster: &Cluster, member: &Member) -> bool {
    let asked = admin::ask_all(cluster, slice::from_ref(member), ASK_TIMEOUT, admin::status).await;
    asked.into_iter().flatten().next().is_some()
}

/// Asks the operator to confirm replacing a running member, since the id may be a typo.
fn confirm(member: &Member) -> Result<(), Failure> {
    let (id, address) = (member.id.0, &member.address);
    let question = format!(
        "Node {id} runs and answers at {address}. If you replace it, it stops, and its store can \
         never be used again. Replace it?"
    );
    if confirm::ask(&question) {
        return Ok(());
    }
    Err(Failure::new(Status::Failed, format!("node {id} was not replaced: nothing has changed")))
}
