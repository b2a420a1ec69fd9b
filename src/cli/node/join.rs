//! `indelible join`: a new member for a running cluster.

use std::path::PathBuf;

use super::preflight::check_service;
use super::revive::Own;
use super::{BallastArgs, RunArgs, serve};
use crate::cli::admin::reconfiguration;
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::remote::RemoteArgs;
use crate::cli::common::unanswered;
use crate::cli::write_line;
use crate::client::{MemberAnswer, Present, Probe, admin};
use crate::cluster::Member;
use crate::paxos::{Change, Incarnation, MemberEntry, NodeId, Slot};
use crate::server::membership::joining::callback;
use crate::server::{self, Newcomer};
use crate::storage::wal::Store;

/// Add a member to a running cluster, and run it.
///
/// Run it on the new machine, with --address for the others. It first checks the flags, the folder,
/// and that the members can connect to the address. Then it requests the reconfiguration, creates
/// the store, and runs the member like `node`. At first the member is a learner: it fetches the
/// decided log, and does not vote. Once it has caught up, it is promoted to a voting member
/// automatically, and logs that.
///
/// The id is the next one that no member ever had: `indelible members` shows the ids in use. The
/// others and the clients learn the address from the cluster, so their files may stay as they are.
/// To update them, use `indelible members --write`.
///
/// If the command was interrupted, run it again. Once there is a store, `indelible node` also
/// continues the join. A cluster of even size tolerates no more failures than with one member less,
/// so add two.
///
/// Exit status 69 if no reconfiguration is possible now or the members cannot reach the address, 77
/// if the client lacks the permission, and 78 if the members run another service. Then nothing has
/// changed.
#[derive(clap::Args)]
#[command(after_long_help = "\
Example:
  indelible join 3 -f room.toml --store /var/lib/indelible/3 --address 10.0.0.4:7000")]
pub(crate) struct JoinArgs {
    #[command(flatten)]
    cluster: RemoteArgs,
    /// Id of the new member
    #[arg(env = "INDELIBLE_ID")]
    id: u16,
    /// Folder of the new store. It must not exist yet, unless an earlier call has created it
    #[arg(long, env = "INDELIBLE_STORE", value_name = "DIR")]
    store: PathBuf,
    /// Add a witness, which votes but executes nothing and never leads
    #[arg(long, env = "INDELIBLE_WITNESS")]
    witness: bool,
    #[command(flatten)]
    ballast: BallastArgs,
    #[command(flatten)]
    run: RunArgs,
}

pub(crate) fn run(args: &JoinArgs) -> Result<(), Failure> {
    args.run.tie()?;
    let cluster = args.cluster.cluster()?;
    let (node, options) = (NodeId(args.id), args.ballast.options()?);
    let own = Own { cluster: &cluster, named: &args.cluster, node, store: &args.store };
    let mut made = None;
    if !Store::exists(&args.store) {
        let listed = || cluster.member(node).map(|member| member.address.clone());
        let Some(address) = args.run.address.clone().or_else(listed) else {
            let line = "at which address do the others reach this member? Give --address HOST:PORT";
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
        let line = format!("{address} is the address of node {}: give another one", other.id.0);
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
    replica.await.ok_or_else(|| unanswered::no_quorum("no member that can lead answers"))
}

fn learns(NodeId(node): NodeId, since: Slot) -> String {
    format!("node {node} is a learner from slot {since} on, and fetches what is decided")
}
