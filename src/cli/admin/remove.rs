//! `indelible remove`: removes a member from its cluster permanently.

use clap::ArgMatches;
use clap::parser::ValueSource;

use super::handover::describe_leader;
use super::reconfiguration;
use crate::cli::common::confirm::ConfirmArgs;
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::remote::RemoteArgs;
use crate::cli::common::unanswered;
use crate::cli::write_line;
use crate::client::{ClusterIdentity, admin};
use crate::cluster::Cluster;
use crate::paxos::{Ballot, Change, Members, NodeId, Slot};
use crate::text::invocation::{CLUSTER_FLAGS, PROGRAM};

/// Remove a member from a cluster permanently.
///
/// The membership change is decided in the log, like any other command. You can also remove the
/// leader, which transfers leadership first. The last line of output reports the new leader. Do not
/// shut down the removed member's machine before that line appears: until then, its disk may hold
/// the only copy of an acknowledged write.
///
/// The removed member exits with status 78, and its node ID is never reused. Wipe its store
/// afterward: together with an old disk image of another member, it could form a majority of the
/// previous configuration. You do not need to remove a member while its machine is being repaired.
/// To recover a member whose disk is lost, use `indelible replace`.
///
/// If the command was interrupted, run it again to wait for the new leader.
///
/// Exits with status 69 if the membership cannot be changed right now, for example because a
/// majority of the remaining members cannot be reached, and 77 if permission is denied. In both
/// cases nothing is changed.
#[derive(clap::Args)]
#[command(after_long_help = "\
Example:
  indelible remove 0 -f room.toml")]
pub(crate) struct RemoveArgs {
    #[command(flatten)]
    cluster: RemoteArgs,
    /// Node ID of the member, as shown by `indelible members`. If the ID is taken from
    /// INDELIBLE_ID, the command asks for confirmation
    #[arg(env = "INDELIBLE_ID")]
    id: u16,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

pub(crate) fn run(args: &RemoveArgs, matches: &ArgMatches) -> Result<(), Failure> {
    let cluster = args.cluster.cluster()?;
    // On a member's machine, INDELIBLE_ID may be set only for `indelible node`, so confirm first.
    let source = matches.subcommand().and_then(|(_, own)| own.value_source("id"));
    if source == Some(ValueSource::EnvVariable) {
        let warning = format!(
            "INDELIBLE_ID is set to {0}, so node {0} will be removed permanently.",
            args.id
        );
        args.confirm.ask(&warning).map_err(|failure| {
            failure.and(format!(
                "To remove a different member, run `{PROGRAM} remove ID {CLUSTER_FLAGS}`"
            ))
        })?;
    }
    unanswered::run(&cluster, remove(&cluster, NodeId(args.id)))
}

async fn remove(cluster: &Cluster, node: NodeId) -> Result<(), Failure> {
    let identity = ClusterIdentity::of(cluster);
    let mut present = admin::discover(cluster).await.map_err(unanswered::by_link)?;
    let Some((_, members)) = present.log.clone() else {
        return Err(reconfiguration::no_answer(cluster));
    };
    identity.confirm().await.map_err(unanswered::by_link)?;
    // The member that leaves may be the only one that is still at its listed address.
    admin::update_addresses(&mut present).await;
    let members = if members.has_removed(node) {
        write_line(&format!("node {} is no member any more: members {members}", node.0))?;
        members
    } else {
        let change = Change::Remove(node);
        members.after(&change).map_err(|why| reconfiguration::impossible(&why))?;
        let (since, members) = reconfiguration::make(&present.cluster, &change).await?;
        write_line(&done(node, since, &members))?;
        members
    };
    // The new leader's phase 1 shows that a majority of the remaining members has all data on disk.
    let lowest = Ballot::lowest(members.number);
    match admin::wait_for_leader(&present.after(&members), Some(lowest)).await {
        Some((mut leader, status)) => {
            let leads = describe_leader(&mut leader, &status).await;
            write_line(&format!("{leads}. Machine {} may be switched off", node.0))?;
            // Scripts read the last line of stdout.
            crate::cli::common::logging::print(&format!(
                "Wipe the store of node {} and never start the node again. It could cause a split \
                 brain if another member is ever restored from an old disk image",
                node.0
            ));
            Ok(())
        }
        None => {
            let line = format!(
                "the remaining members have not elected a leader yet; keep node {} running, and \
                 run the command again",
                node.0
            );
            Err(Failure::new(Status::Unavailable, line))
        }
    }
}

fn done(NodeId(node): NodeId, since: Slot, members: &Members) -> String {
    format!("node {node} is no member from slot {since} on: members {members}")
}
