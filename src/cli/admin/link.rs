//! `indelible link`: simulates a network partition between two members, without root privileges.

use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::remote::RemoteArgs;
use crate::cli::common::unanswered;
use crate::cli::node::member;
use crate::client::{Probe, admin};
use crate::cluster::Cluster;
use crate::paxos::NodeId;
use crate::wire::client::Order;

/// Cut or heal the link between two members, to simulate a network partition.
///
/// While the link is cut, the two members drop all messages to each other. Their connections stay
/// open, and clients can still reach both members. A member stops dropping messages when it
/// restarts.
///
/// Both members must run with --allow-faults. Exits with status 69 if either member does not
/// respond or rejects the request.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible link cut 0 1 -f room.toml
  indelible link heal 0 1 -f room.toml")]
pub(crate) struct LinkArgs {
    /// Whether to disconnect or reconnect the two members
    action: Action,
    /// Node ID of the member at one end of the link
    #[arg(value_name = "ID")]
    one: u16,
    /// Node ID of the member at the other end of the link
    #[arg(value_name = "OTHER")]
    other: u16,
    #[command(flatten)]
    cluster: RemoteArgs,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Action {
    /// Drop all messages in both directions
    Cut,
    /// Deliver messages again
    Heal,
}

pub(crate) fn run(args: &LinkArgs) -> Result<(), Failure> {
    if args.one == args.other {
        return Err(Failure::new(Status::Usage, "the two node IDs must be different"));
    }
    let cluster = args.cluster.cluster()?;
    unanswered::run(&cluster, change(&cluster, args))?;
    let state = if args.action == Action::Cut { "cut" } else { "healed" };
    let (one, other) = (args.one, args.other);
    crate::cli::write_line(&format!("the link between nodes {one} and {other} is {state}"))
}

async fn change(cluster: &Cluster, args: &LinkArgs) -> Result<(), Failure> {
    let cluster = &admin::discover(cluster).await.map_err(unanswered::by_link)?.cluster;
    let (one, other) = (member(cluster, args.one)?, member(cluster, args.other)?);
    if args.action == Action::Heal {
        // Heal each direction independently, so that one dead member does not block the other.
        let ends = tokio::join!(lose(cluster, one, other, 0), lose(cluster, other, one, 0));
        return ends.0.and(ends.1);
    }
    lose(cluster, one, other, 100).await?;
    let second = lose(cluster, other, one, 100).await;
    if second.is_err() {
        // Undo the first direction, so that a failed command leaves no one-way cut.
        lose(cluster, one, other, 0).await?;
    }
    second
}

/// Orders a member to drop this percentage of its messages to another.
async fn lose(cluster: &Cluster, from: NodeId, to: NodeId, percent: u8) -> Result<(), Failure> {
    let order = async {
        let mut probe = Probe::find_node(cluster, from, admin::TIMEOUT).await?;
        probe.order(Order::Lose { to, percent }).await
    };
    order.await.map_err(unanswered::by_link)?.map_err(|why| unanswered::by_reason(&why))
}
