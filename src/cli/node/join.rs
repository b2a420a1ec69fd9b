//! `indelible join`: a new member for a running cluster.

use std::path::PathBuf;

use super::preflight::check_service;
use super::revive::Own;
use super::{BallastArgs, RunArgs, plaintext, serve};
use crate::cli::admin::reconfiguration;
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::remote::RemoteArgs;
use crate::cli::common::{unanswered, volume};
use crate::cli::write_line;
use crate::client::{MemberAnswer, Present, Probe, admin};
use crate::cluster::Member;
use crate::paxos::{Change, Incarnation, MemberEntry, NodeId, Slot};
use crate::server::membership::joining::callback;
use crate::server::{self, Newcomer};
use crate::storage::wal::Store;

/// Join a running cluster as a new member.
///
/// Run this command on the new machine, and set --address to the address at which the other members
/// can reach it. The command first checks the flags, the directory, and that the members can
/// connect to that address. It then requests the membership change, creates the store, and runs the
/// member as `node` does. The member starts as a learner, which fetches the decided log but does
/// not vote. Once it has caught up, it is automatically promoted to a voting member and logs the
/// promotion.
///
/// Use the next node ID that has never been assigned; `indelible members` shows the IDs in use. The
/// other members and the clients learn the new address from the cluster, so their cluster files
/// keep working. To update the files, use `indelible members --write`.
///
/// If the command was interrupted, run it again. Once the store exists, `indelible node` can also
/// resume the join. A cluster with an even number of members tolerates no more failures than a
/// cluster with one member fewer, so add members in pairs.
///
/// Exits with status 69 if the membership cannot be changed right now or the members cannot reach
/// the address, 77 if permission is denied, and 78 if the members run a different service. In these
/// cases nothing is changed.
#[derive(clap::Args)]
#[command(after_long_help = "\
Example:
  indelible join 3 -f room.toml --store /var/lib/indelible/3 --address 10.0.0.4:7000")]
pub(crate) struct JoinArgs {
    #[command(flatten)]
    cluster: RemoteArgs,
    /// Node ID of the new member
    #[arg(env = "INDELIBLE_ID")]
    id: u16,
    /// Directory for the new store. It must not exist yet, unless an earlier `join` created it
    #[arg(long, env = "INDELIBLE_STORE", value_name = "DIR")]
    store: PathBuf,
    /// Add a witness, which votes but does not execute commands or become leader
    #[arg(long, env = "INDELIBLE_WITNESS")]
    witness: bool,
    #[command(flatten)]
    ballast: BallastArgs,
    #[command(flatten)]
    run: RunArgs,
}

pub(crate) fn run(args: &JoinArgs) -> Result<(), Failure> {
    args.run.tie()?;
    let cluster = args.cluster.cluster_for_node(NodeId(args.id))?;
    let (node, options) = (NodeId(args.id), args.ballast.options()?);
    let own = Own { cluster: &cluster, named: &args.cluster, node, store: &args.store };
    plaintext::check(&own, &args.run)?;
    let mut made = None;
    if !Store::exists(&args.store) {
        volume::check_inside(&args.store)?;
        let listed = || cluster.member(node).map(|member| member.address.clone());
        let Some(address) = args.run.address.clone().or_else(listed) else {
            let line = "the new member has no address; pass --address HOST:PORT so that the other \
                        members can reach it";
            return Err(Failure::new(Status::Usage, line));
        };
        let newcomer = Newcomer { node, address, is_witness: args.witness };
        unanswered::run(&cluster, async {
            // Check first, so that a member that cannot run is never added as a learner.
            let listener = args.run.preflight(&own, &newcomer.address).await?;
            let present = check(&own, &newcomer).await?;
            let reached = callback::check(listener, &present.cluster, &newcomer).await;
            reached.map_err(|error| unanswered::with_reason(error.reason, &error.line))?;
            let (store, since) =
                server::join(&args.store, &present.cluster, &newcomer, options).await?;
            made = Some(store);
            write_line(&learns(node, since))
        })?;
    }
    serve(&own, made, &args.run)
}

/// Validates the join before anything changes. Returns the current members.
async fn check(own: &Own<'_>, newcomer: &Newcomer) -> Result<Present, Failure> {
    let Own { cluster, named, .. } = *own;
    let present = admin::discover(cluster).await.inspect_err(|it| named.warn_if_caused_by_id(it));
    let present = present.map_err(unanswered::by_link)?;
    let Some((_, members)) = &present.log else { return Err(reconfiguration::no_answer(cluster)) };
    let Newcomer { node, address, is_witness } = newcomer;
    let member = MemberEntry {
        id: *node,
        address: address.clone().into(),
        is_witness: *is_witness,
        votes: false,
        store: Incarnation::NONE,
    };
    let learner = members.after(&Change::Learn(member));
    let voter = learner.and_then(|members| members.after(&Change::Vote(*node)));
    voter.map_err(|why| reconfiguration::impossible(&why))?;
    let is_same = |other: &&Member| other.id != *node && other.address == *address;
    if let Some(other) = present.all().iter().find(is_same) {
        let line =
            format!("{address} is already used by node {}; pass a different address", other.id.0);
        return Err(Failure::new(Status::Usage, line));
    }
    if !is_witness {
        check_service(cluster, &any_replica(present.clone()).await?)?;
    }
    Ok(present)
}

/// Connects to the first non-witness member that answers.
async fn any_replica(mut present: Present) -> Result<Probe, Failure> {
    let replica = present.ask_until(admin::TIMEOUT, |present, answer| {
        let MemberAnswer { probe, .. } = answer.ok()?;
        (!present.cluster.member(probe.node())?.witness).then_some(probe)
    });
    replica.await.ok_or_else(|| unanswered::no_quorum("cannot reach any replica"))
}

fn learns(NodeId(node): NodeId, since: Slot) -> String {
    format!("node {node} is a learner from slot {since} on, and is catching up with the log")
}
