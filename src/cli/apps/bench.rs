//! `indelible bench`: measures the throughput and latency of a cluster.

mod progress;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::load;
use crate::cli::admin::retention;
use crate::cli::common::confirm::ConfirmArgs;
use crate::cli::common::exit::{Failure, Status, die_if_stopped};
use crate::cli::common::message_loss::LossArgs;
use crate::cli::common::remote::RemoteArgs;
use crate::cli::common::{logging, unanswered};
use crate::cli::node::local::commit::CommitArgs;
use crate::cli::write_line;
use crate::client::{self, Client, IN_FLIGHT_MAX, Options};
use crate::cluster::{ALL, Cluster, MEMBERS_MAX, Service};
use crate::net::tls;
use crate::storage::wal::CommitMode;
use crate::text::terminal::harmless;
use crate::tools::blocking::Blocking;
use crate::tools::load::{Amount, Load, Tally, Work};
use crate::tools::local::{self, LocalCluster};
use crate::tools::signals;
use progress::{Progress, timestamp};

/// Measure the throughput and latency of a cluster.
///
/// By default, each client sends its next message after it receives a response.
/// `bench` prints the rate of acknowledged messages and their latency percentiles. With --locks,
/// each client repeatedly acquires and releases its own lock, and `bench` counts these pairs. The
/// lock names begin with `bench-` and are unique to the run.
///
/// At the end, `bench` waits up to 3 seconds for the remaining responses. It reports the requests
/// that are still unanswered, includes their waiting time in the latency, and fails if the cluster
/// has stopped responding. After Ctrl-C, it prints the result so far without waiting.
///
/// The messages remain in the chat log, where a size limit can make them evict older history. If
/// the cluster already has history, `bench` therefore asks for confirmation before it sends any.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible bench --local 3       # on a temporary three-node cluster
  indelible bench -f room.toml --clients 64 --seconds 10
  indelible bench --local 3 --clients 1 --depth 256
  indelible bench --local 5 --commit sled --json
  indelible bench -f room.toml --rate 1000 --seconds 10 --progress --interval 10ms")]
pub(crate) struct BenchArgs {
    #[command(flatten)]
    cluster: RemoteArgs,
    /// Start a temporary cluster with this many nodes on this machine, and benchmark it. With
    /// `--service all`, the nodes run all services
    #[arg(long, env = "INDELIBLE_LOCAL", value_name = "NODES")]
    local: Option<u16>,
    /// Data directory for the --local cluster. If it is not writable, a temporary directory is used
    #[arg(long, env = "INDELIBLE_DATA", default_value = "data", value_name = "DIR")]
    data: PathBuf,
    #[command(flatten)]
    commit: CommitArgs,
    /// Number of clients
    #[arg(long, env = "INDELIBLE_CLIENTS", default_value_t = 16)]
    clients: usize,
    /// Number of messages that each client has in flight, up to 256 [default: 1; with --rate, as
    /// many as fit into 32 MiB for all clients together]
    #[arg(long, env = "INDELIBLE_DEPTH", value_name = "N")]
    depth: Option<usize>,
    /// Send this many requests per second in total, and measure the latency of each request from
    /// the time when it was due. The timer adds about a millisecond to that latency
    #[arg(long, env = "INDELIBLE_RATE", value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    rate: Option<u64>,
    /// Duration of the measurement in seconds. A warm-up runs first, and adds 10% to this time
    #[arg(long, env = "INDELIBLE_SECONDS", default_value_t = 5)]
    seconds: u64,
    /// Length of each message in bytes
    #[arg(long, env = "INDELIBLE_SIZE", default_value_t = 256, value_name = "BYTES")]
    size: usize,
    /// Measure the lock service instead of the chat room
    #[arg(long, env = "INDELIBLE_LOCKS")]
    locks: bool,
    /// Also print the rate and latency of each interval, as soon as it has passed
    #[arg(long, env = "INDELIBLE_PROGRESS")]
    progress: bool,
    /// Length of each interval of --progress, at least 1ms
    #[arg(long, env = "INDELIBLE_INTERVAL", default_value = "1s", value_name = "DUR")]
    #[arg(requires = "progress")]
    interval: humantime::Duration,
    /// Print the result as one JSON object. With --progress, an object for each interval precedes
    /// it
    #[arg(long, env = "INDELIBLE_JSON")]
    json: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    lossy: LossArgs,
}

/// Maximum wait for the `--local` cluster to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

/// The session lease of each client in a `--locks` run.
const LEASE: Duration = Duration::from_secs(30);

/// The total size of the messages in flight at a fixed rate, unless `--depth` is given.
const IN_FLIGHT_BYTES: usize = 32 << 20;

/// The shortest interval of `--progress`, which is the resolution of the timer.
const INTERVAL_MIN: Duration = Duration::from_millis(1);

impl BenchArgs {
    fn service(&self) -> Service {
        if self.locks { Service::Lock } else { Service::Chat }
    }

    fn work(&self) -> Work {
        if self.locks { Work::Lock } else { Work::Chat(self.size) }
    }

    fn depth(&self) -> usize {
        if self.rate.is_none() || self.locks {
            return self.depth.unwrap_or(1);
        }
        // At a fixed rate, a slow reply should not delay the next message. Above the cluster's
        // capacity, however, every client fills its depth, and keeps those messages in memory.
        let affordable = IN_FLIGHT_BYTES / self.clients.saturating_mul(self.size).max(1);
        self.depth.unwrap_or(affordable.clamp(1, IN_FLIGHT_MAX))
    }

    fn commit_mode(&self) -> CommitMode {
        self.commit.mode_or(CommitMode::default())
    }
}

pub(crate) fn run(args: &BenchArgs) -> Result<(), Failure> {
    if args.clients == 0 || args.seconds == 0 {
        return Err(Failure::new(Status::Usage, "--clients and --seconds must be at least 1"));
    }
    if *args.interval < INTERVAL_MIN {
        let line = format!("--interval {}: must be at least 1ms", args.interval);
        return Err(Failure::new(Status::Usage, line));
    }
    if !(1..=IN_FLIGHT_MAX).contains(&args.depth()) {
        let line = format!("--depth {}: must be between 1 and {IN_FLIGHT_MAX}", args.depth());
        return Err(Failure::new(Status::Usage, line));
    }
    if args.locks && args.depth() > 1 {
        let line = "--depth must be 1 with --locks, because a client has to acquire its lock \
                    before releasing it";
        return Err(Failure::new(Status::Usage, line));
    }
    Load::check(args.clients, args.work())?;
    let outcome = crate::cli::runtime()?.wait_for(async {
        match args.local {
            Some(nodes) => measure_here(nodes, args).await,
            None => {
                if args.commit.is_given() {
                    tracing::warn!(
                        "ignoring --commit because it applies only to a --local cluster"
                    );
                }
                let cluster = args.cluster.cluster_of(args.service())?;
                // Locks add nothing to the history.
                if !args.locks && !args.confirm.is_given() {
                    confirm_if_used(&cluster, args.confirm).await?;
                }
                measure(&cluster, args, &interruption()?).await
            }
        }
    });
    die_if_stopped().and(outcome)
}

/// Returns a token that a signal cancels. From now on, Ctrl-C no longer interrupts a prompt.
fn interruption() -> Result<CancellationToken, Failure> {
    let stop = signals::stop_signal().map_err(|error| Failure::system(&error))?;
    let token = CancellationToken::new();
    let to_cancel = token.clone();
    tokio::spawn(async move {
        stop.await;
        to_cancel.cancel();
    });
    Ok(token)
}

/// Asks for confirmation, unless the cluster's history is known to be empty.
async fn confirm_if_used(cluster: &Cluster, confirm: ConfirmArgs) -> Result<(), Failure> {
    let state = match retention::history(cluster).await {
        Ok(history) if history.entries == 0 => return Ok(()),
        Ok(_) => "already has history",
        Err(failure) if failure.is(Status::NotOwner) => "may have history (only admins can check)",
        Err(failure) => return Err(unanswered::explained(cluster, failure).await),
    };
    confirm.ask(&format!(
        "Cluster \"{}\" {state}. The benchmark adds many chat messages to it, and a retention \
         limit on its size would then delete older messages and events.",
        harmless(cluster.short_name().as_bytes())
    ))
}

/// Starts a cluster on this machine, measures it, and removes it.
async fn measure_here(nodes: u16, args: &BenchArgs) -> Result<(), Failure> {
    if nodes == 0 || usize::from(nodes) > MEMBERS_MAX {
        let line =
            format!("--local {nodes}: the number of nodes must be between 1 and {MEMBERS_MAX}");
        return Err(Failure::new(Status::Usage, line));
    }
    if args.cluster.wants_tls() {
        tracing::warn!("ignoring --certs and --tls because a --local cluster does not use TLS");
    }
    let options = local::Options {
        nodes,
        data: args.data.clone(),
        keep: false,
        program: super::program()?,
        allow_faults: false,
        commit: args.commit_mode(),
        log: "warn".to_owned(),
    };
    let runs_all = args.cluster.offline().service().is_some_and(|spec| spec.name == ALL);
    let interruption = interruption()?;
    let mut cluster = LocalCluster::format_as(options, |cluster| {
        if runs_all { cluster.with_all_services() } else { cluster }.with_service(args.service())
    })?;
    cluster.start_all()?;
    let Some(ready) = interruption.run_until_cancelled(cluster.ready(READY_TIMEOUT)).await else {
        return Ok(());
    };
    ready?;
    measure(cluster.cluster(), args, &interruption).await
}

/// Runs the load and prints the result.
async fn measure(
    cluster: &Cluster,
    args: &BenchArgs,
    interruption: &CancellationToken,
) -> Result<(), Failure> {
    let measure = Duration::from_secs(args.seconds);
    let warm_up = measure / 10;
    let amount = Amount::Time { warm_up, measure };
    // Only admins may send under a name other than the name in their certificate.
    let name = tls::installed(&cluster.identity()).map_or("bench".to_owned(), |tls| tls.name());
    // A lease lets the lock service expire these clients' sessions after the run.
    let ttl = if args.locks { LEASE } else { Duration::ZERO };
    let options = Options { ttl, loss: args.lossy.loss(), ..Options::default() };
    let open = || Client::open_with(cluster, client::new_id(), options);
    let load = Load::new(args.clients, name, args.work(), amount)
        .with_depth(args.depth())
        .with_rate(args.rate)
        .until(interruption.clone());
    let tally = if args.progress {
        let progress = Arc::new(Progress::start(warm_up, measure, *args.interval));
        let counted = Arc::clone(&progress);
        let running = async { Ok(load.run(open, move |it| counted.acknowledge(it)).await?) };
        let printing = interruption.run_until_cancelled(progress.print(args.json));
        tokio::try_join!(running, async { printing.await.transpose() })?.0
    } else {
        load.run(open, |_| ()).await?
    };
    if interruption.is_cancelled() {
        return report_interrupted(args, &tally, tally.took.saturating_sub(warm_up).min(measure));
    }
    if tally.acknowledged == 0 {
        return Err(load::timed_out(cluster, &tally, "no requests were acknowledged").await);
    }
    write_line(&match args.json {
        true => load::with_latency(to_json(args, &tally, measure), &tally),
        false => to_text(args, &tally, measure),
    })?;
    if tally.ends_in_an_outage() {
        let what = "the cluster stopped responding before the benchmark ended";
        return Err(load::timed_out(cluster, &tally, what).await);
    }
    Ok(())
}

/// Prints the result of a run that a signal has stopped after the time `measured`.
fn report_interrupted(args: &BenchArgs, tally: &Tally, measured: Duration) -> Result<(), Failure> {
    if tally.acknowledged == 0 {
        logging::print("indelible: interrupted before any request was measured");
        return Ok(());
    }
    let seconds = measured.as_secs_f64();
    if !args.json {
        let result = to_text(args, tally, measured);
        return write_line(&format!("{result}; interrupted after {seconds:.1} s"));
    }
    let mut object = to_json(args, tally, measured);
    object["seconds"] = json!(seconds);
    object["interrupted"] = json!(true);
    write_line(&load::with_latency(object, tally))
}

fn to_json(args: &BenchArgs, tally: &Tally, measured: Duration) -> serde_json::Value {
    let count = tally.acknowledged;
    // The nodes of another cluster do not report their commit modes, which may differ.
    let commit = if args.commit_mode() == CommitMode::Sled { "sled" } else { "tail" };
    let mut object = json!({
        "clients": args.clients, "seconds": args.seconds, "target_rate": args.rate,
        "nodes": args.local, "commit": args.local.map(|_| commit),
        "rate": count as f64 / measured.as_secs_f64(),
        "timestamp": timestamp(SystemTime::now()),
        "unanswered": tally.unanswered,
        "unanswered_wait_us": tally.unanswered_wait.as_micros() as u64,
    });
    if args.locks {
        object["pairs"] = json!(count);
    } else {
        object["acknowledged"] = json!(count);
        object["depth"] = json!(args.depth());
        object["size"] = json!(args.size);
    }
    object
}

fn to_text(args: &BenchArgs, tally: &Tally, measured: Duration) -> String {
    let (count, clients, size) = (tally.acknowledged, args.clients, args.size);
    let rate = count as f64 / measured.as_secs_f64();
    let result = if args.locks {
        format!("{count} locked and unlocked, {rate:.0}/s with {clients} clients")
    } else {
        let depth =
            if args.depth() > 1 { format!(" at depth {}", args.depth()) } else { String::new() };
        format!("{count} acknowledged, {rate:.0}/s with {clients} clients of {size} bytes{depth}")
    };
    let unanswered = match (tally.unanswered, tally.unanswered_wait.as_secs_f64()) {
        (0, _) => String::new(),
        (count, wait) => format!("; {count} unanswered after waiting up to {wait:.1} s"),
    };
    format!("{result}; {}{unanswered}", load::latency(tally))
}
