//! `indelible replace`: brings back a member whose store is lost, on an empty one.
//!
//! This module only creates a store that must not vote yet. `paxos` makes the return safe, and
//! `server` logs its progress.

use std::path::PathBuf;
use std::time::Duration;

use super::preflight::check_service;
use super::revive::Own;
use super::{BallastArgs, RunArgs, serve};
use crate::cli::admin::reconfiguration::voter;
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::remote::RemoteArgs;
use crate::client::{Present, Probe};
use crate::cluster::LOST_MAJORITY;
use crate::server::membership::replacement;
use crate::storage::wal::Store;

/// The time that a member may take to report the others.
const PATIENCE: Duration = Duration::from_secs(2);

/// Recover a member whose store is lost, damaged or restored from a backup.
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
/// If it was interrupted, run `indelible node` with the same flags. If that reports that the store
/// is not finished, run `replace` again. Never use `format` for a member that has voted: an empty
/// store has forgotten its promises. If the old machine comes back, the others refuse it, and it
/// stops with status 78.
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
    /// Folder of the new store. It must not exist yet
    #[arg(long, env = "INDELIBLE_STORE", value_name = "DIR")]
    store: PathBuf,
    #[command(flatten)]
    ballast: BallastArgs,
    #[command(flatten)]
    run: RunArgs,
}

pub(crate) fn run(args: ReplaceArgs) -> Result<(), Failure> {
    args.run.tie()?;
    let cluster = args.cluster.cluster()?;
    let runtime = crate::cli::runtime()?;
    // The members may have changed since the cluster file was written.
    let present = runtime.block_on(async { Present::ask(&cluster, PATIENCE).await });
    let node = voter(&present, args.id)?;
    let (others, needed) = (present.cluster.nodes.len() - 1, present.cluster.quorum());
    if others < needed {
        let line = format!(
            "node {} cannot be replaced: {needed} other members must report what they know, but \
             cluster \"{}\" has only {others}. A backup can begin a new cluster: `indelible \
             restore BACKUP -f FILE --id ID --store DIR`. {LOST_MAJORITY}",
            node.0, cluster.name
        );
        return Err(Failure::new(Status::Usage, line));
    }
    let options = args.ballast.options()?;
    let own = Own { cluster: &cluster, named: &args.cluster, node, store: &args.store };
    let listed = present.cluster.member(node).map(|member| &member.address);
    if let Some(address) = args.run.address.as_ref().or(listed)
        && !Store::exists(&args.store)
    {
        runtime.block_on(async { args.run.preflight(&own, address).await.map(drop) })?;
    }
    let check = |replica: &Probe| check_service(&cluster, replica);
    let made = replacement::format_checked(&args.store, &cluster, node, options, check);
    let made = runtime.block_on(made)?;
    drop(runtime);
    serve(&own, Some(made), args.run)
}
