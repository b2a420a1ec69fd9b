//! `indelible clock`: compares the members' clocks, and sets log time back.

use std::time::{Duration, Instant};

use crate::cli::common::exit::Failure;
use crate::cli::common::remote::RemoteArgs;
use crate::cli::common::table::table;
use crate::cli::common::unanswered;
use crate::client::admin::{self, wait_for_leader};
use crate::client::{ClusterIdentity, Probe};
use crate::cluster::Cluster;
use crate::text;
use crate::wire::clocks::{ClockStatus, WRONG_MS, span};

/// The maximum time to wait for the reports of a majority, and for the command to be applied.
const TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Compare the members' clocks, or set the log's clock (log time) back.
///
/// Log time is the clock that timestamps messages and closes polls. It follows the clocks of a
/// majority of the members, and never moves backward on its own. If those clocks were temporarily
/// ahead, log time stands still until they catch up with it.
///
/// --set-back resets log time to the majority's current time. Open polls and idempotency keys keep
/// their remaining time, and no history is truncated because of the wrong time. Existing messages
/// keep their timestamps. Correct the members' clocks first.
///
/// If the cluster uses TLS, --set-back requires a client name that is listed under `admins` in the
/// cluster file.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible clock -f room.toml
  indelible clock -f room.toml --set-back")]
pub(crate) struct ClockArgs {
    #[command(flatten)]
    cluster: RemoteArgs,
    /// If the cluster's clock is ahead of the members' system time, set it back to that time
    #[arg(long, env = "INDELIBLE_SET_BACK")]
    set_back: bool,
}

pub(crate) fn run(args: &ClockArgs) -> Result<(), Failure> {
    let cluster = args.cluster.cluster()?;
    crate::cli::write_line(&unanswered::run(&cluster, execute(&cluster, args.set_back))?)
}

async fn execute(cluster: &Cluster, sets_back: bool) -> Result<String, Failure> {
    let identity = ClusterIdentity::of(cluster);
    let cluster = &admin::discover(cluster).await.map_err(unanswered::by_link)?.cluster;
    let (mut leader, _) = wait_for_leader(cluster, None).await.ok_or_else(unanswered::no_leader)?;
    let unknown = "timed out waiting for a majority of the members to report their system time";
    let before = wait_until(&mut leader, |_| true, unknown).await?;
    if !sets_back {
        return Ok(describe(&before));
    }
    identity.confirm().await.map_err(unanswered::by_link)?;
    if before.log_ahead_ms <= WRONG_MS {
        return Ok("log time is not ahead of the members' clocks; nothing was changed".to_owned());
    }
    let outcome = leader.set_time_back().await.map_err(unanswered::by_link)?;
    outcome.map_err(|why| unanswered::by_reason(&why))?;
    let is_set_back = |status: &ClockStatus| status.log_ahead_ms <= WRONG_MS;
    let still_ahead = "timed out waiting for the cluster's clock to be set back";
    let after = wait_until(&mut leader, is_set_back, still_ahead).await?;
    Ok(format!("log time is set back by {}, to {}", span(before.log_ahead_ms), date(&after)))
}

/// Waits for a status of the leader that meets a condition. `failure` describes a timeout.
async fn wait_until(
    leader: &mut Probe,
    condition: impl Fn(&ClockStatus) -> bool,
    failure: &str,
) -> Result<ClockStatus, Failure> {
    let start = Instant::now();
    while start.elapsed() < TIMEOUT {
        let status = leader.clocks().await.map_err(unanswered::by_link)?;
        if let Some(status) = status.filter(&condition) {
            return Ok(status);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(unanswered::no_quorum(failure))
}

fn describe(status: &ClockStatus) -> String {
    let rows = status.offsets_ms.iter().map(|(node, offset_ms)| {
        [node.0.to_string(), format!("{:+.1} s", *offset_ms as f64 / 1000.0)]
    });
    let table = table(&["NODE", "OFFSET"], rows);
    format!("{table}\nthe clocks of a majority have reached {}{}", date(status), warnings(status))
}

fn date(status: &ClockStatus) -> String {
    text::date(Duration::from_millis(status.majority_ms))
}

/// Returns a line for each wrong clock, and one if log time is ahead. Each begins with a line end.
fn warnings(status: &ClockStatus) -> String {
    let clocks = status.offsets_ms.iter().filter_map(|offset| status.clock_warning(*offset));
    clocks.chain(status.log_warning()).flat_map(|line| ["\n".to_owned(), line]).collect()
}
