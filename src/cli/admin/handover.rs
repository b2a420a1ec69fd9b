//! `indelible handover`: leadership transfer.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::cli::common::exit::Failure;
use crate::cli::common::remote::RemoteArgs;
use crate::cli::common::unanswered;
use crate::cli::node::member;
use crate::client::Probe;
use crate::client::admin::{self, wait_for_leader};
use crate::cluster::Cluster;
use crate::node::NoSuccessor;
use crate::paxos::NodeId;
use crate::wire::client::NodeStatus;

/// The delay before the leader is asked again.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Transfer leadership to another member.
///
/// The leader finishes its pending proposals, and the other member takes over without waiting for
/// an election timeout. Clients follow automatically, and no request is lost. The command prints
/// the new leader, its view, and how long the leadership transfer took.
///
/// A leader also transfers leadership on SIGTERM or Ctrl-C, so you do not need to run this command
/// before a shutdown. Exits with status 69 if no other member can become leader, and 77 if
/// permission is denied.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible handover -f room.toml
  indelible handover -f room.toml --to 2")]
pub(crate) struct HandoverArgs {
    #[command(flatten)]
    cluster: RemoteArgs,
    /// Node ID of the new leader. Defaults to the next eligible member
    #[arg(long, env = "INDELIBLE_TO", value_name = "ID")]
    to: Option<u16>,
}

pub(crate) fn run(args: &HandoverArgs) -> Result<(), Failure> {
    let cluster = args.cluster.cluster()?;
    crate::cli::write_line(&unanswered::run(&cluster, transfer_leadership(&cluster, args.to))?)
}

async fn transfer_leadership(cluster: &Cluster, to: Option<u16>) -> Result<String, Failure> {
    let cluster = &admin::discover(cluster).await.map_err(unanswered::by_link)?.cluster;
    let to = to.map(|id| member(cluster, id)).transpose()?;
    let (mut leader, before) =
        wait_for_leader(cluster, None).await.ok_or_else(unanswered::no_leader)?;
    if to == Some(before.node) {
        return Ok(format!("{} already", describe_leader(&mut leader, &before).await));
    }
    let start = request_transfer(&mut leader, to, cluster.election).await?;
    let (mut leader, after) =
        wait_for_leader(cluster, before.ballot).await.ok_or_else(unanswered::no_leader)?;
    let took = start.elapsed().as_millis();
    Ok(format!("{}, after {took} ms", describe_leader(&mut leader, &after).await))
}

/// Asks the leader for the transfer, and returns the time of the request that has succeeded.
///
/// After an election or a member's start, that member counts as silent until it has echoed a
/// heartbeat. A refusal that names a silent member is therefore final only after `timeout`.
async fn request_transfer(
    leader: &mut Probe,
    to: Option<NodeId>,
    timeout: Duration,
) -> Result<Instant, Failure> {
    let until = Instant::now() + timeout;
    loop {
        let start = Instant::now();
        let Err(why) = leader.hand_over(to).await.map_err(unanswered::by_link)? else {
            return Ok(start);
        };
        if start >= until || !NoSuccessor::names_silent_member(&why) {
            return Err(unanswered::by_reason(&why));
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Formats the leader's id and view for output.
pub(super) async fn describe_leader(leader: &mut Probe, status: &NodeStatus) -> String {
    let view = leader.view(status).await.map_or("?".to_owned(), |view| view.to_string());
    format!("node {} leads in view {view}", status.node.0)
}
