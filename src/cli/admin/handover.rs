//! `indelible handover`: makes another member the leader.

use std::time::{Duration, Instant};

use futures_util::future::select_all;
use tokio::time::{sleep, timeout};

use crate::cli::common::exit::Failure;
use crate::cli::common::remote::RemoteArgs;
use crate::cli::common::unanswered;
use crate::cli::node::member;
use crate::client::{Present, Probe};
use crate::cluster::{Cluster, Member};
use crate::paxos::Ballot;
use crate::wire::client::{NodeStatus, Role};

/// Make another member the leader.
///
/// The leader finishes what it has begun, and the other member takes over at once. Clients follow
/// by themselves, and no message is lost. The command prints the new leader, its view, and how long
/// the change took.
///
/// Before you stop the leader, you need no handover: at SIGTERM or Ctrl-C, a leader hands over by
/// itself. Exit status 69 if no other member can lead, and 77 if the client lacks the right.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible handover -f room.toml
  indelible handover -f room.toml --to 2")]
pub(crate) struct HandoverArgs {
    #[command(flatten)]
    cluster: RemoteArgs,
    /// Id of the new leader. By default it is the next member that can lead
    #[arg(long, env = "INDELIBLE_TO", value_name = "ID")]
    to: Option<u16>,
}

/// The minimum time that the members may take for an answer. It is longer if the election timeout
/// is.
const PATIENCE: Duration = Duration::from_secs(2);

/// The pause between two questions to a member that does not lead yet, or does not answer.
const PAUSE: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(50));

pub(crate) fn run(args: &HandoverArgs) -> Result<(), Failure> {
    let cluster = args.cluster.cluster()?;
    crate::cli::write_line(&crate::cli::runtime()?.block_on(hand_over(&cluster, args.to))?)
}

async fn hand_over(cluster: &Cluster, to: Option<u16>) -> Result<String, Failure> {
    let refused = |reason: &str| unanswered::by_reason(reason);
    let admitted = Probe::check_admission(cluster).await;
    admitted.map_err(|error| refused(&error.to_string()))?;
    let cluster = &Present::ask(cluster, PATIENCE).await.cluster;
    let to = to.map(|id| member(cluster, id)).transpose()?;
    let (mut leader, before) = leader_above(cluster, None).await?;
    if to == Some(before.node) {
        return Ok(format!("{} already", leads(&mut leader, &before).await));
    }
    let start = Instant::now();
    let outcome = leader.hand_over(to).await.map_err(|error| refused(&error.to_string()))?;
    outcome.map_err(|reason| refused(&reason))?;
    let (mut leader, after) = leader_above(cluster, before.ballot).await?;
    let took = start.elapsed().as_millis();
    Ok(format!("{}, after {took} ms", leads(&mut leader, &after).await))
}

/// Describes the leader with this status.
pub(crate) async fn leads(leader: &mut Probe, status: &NodeStatus) -> String {
    let view = leader.view(status).await.map_or("?".to_owned(), |view| view.to_string());
    format!("node {} leads in view {view}", status.node.0)
}

/// Waits for a member that leads in a higher ballot than this one.
pub(crate) async fn leader_above(
    cluster: &Cluster,
    ballot: Option<Ballot>,
) -> Result<(Probe, NodeStatus), Failure> {
    let patience = PATIENCE.max(cluster.election);
    let watch = |member| Box::pin(until_it_leads(cluster, member, ballot, patience));
    match timeout(patience, select_all(cluster.nodes.iter().map(watch))).await {
        Ok((leader, ..)) => Ok(leader),
        Err(_) => Err(unanswered::no_quorum("no member leads (see `indelible status -f FILE`)")),
    }
}

async fn until_it_leads(
    cluster: &Cluster,
    member: &Member,
    above: Option<Ballot>,
    patience: Duration,
) -> (Probe, NodeStatus) {
    loop {
        if let Ok(mut probe) = Probe::find(cluster, member, patience).await {
            while let Ok(status) = probe.status().await {
                if status.role == Role::Leader && status.ballot > above {
                    return (probe, status);
                }
                sleep(PAUSE.0).await;
            }
        }
        sleep(PAUSE.1).await;
    }
}
