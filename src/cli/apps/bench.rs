//! `indelible bench`: measures the throughput and latency of a cluster.

mod commits;
mod local;
mod progress;
mod restart;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::data_dir::DataArgs;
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
use crate::cluster::{Cluster, Service};
use crate::net::tls;
use crate::storage::wal::CommitMode;
use crate::text::terminal::harmless;
use crate::tools::blocking::Blocking;
use crate::tools::load::history::{History, MESSAGE_BYTES_MIN};
use crate::tools::load::{Amount, Load, Tally, Work};
use crate::tools::signals;
use progress::{Progress, timestamp};
use restart::Target;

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
/// With --local, the result also names the directory and its file system, and shows how many writes
/// shared each fsync. Add --restart to measure recovery under load: `bench` kills nodes in the
/// middle of the run, restarts them, and reports the longest pause and how each node recovered. It
/// exits with status 1 unless each node's log then holds each acknowledged message exactly once.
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
  indelible bench --local 3 --restart leader --down 2s
  indelible bench -f room.toml --rate 1000 --seconds 10 --progress --interval 10ms")]
pub(crate) struct BenchArgs {
    #[command(flatten)]
    cluster: RemoteArgs,
    /// Start a temporary cluster with this many nodes on this machine, and benchmark it. With
    /// `--service all`, the nodes run all services
    #[arg(long, env = "INDELIBLE_LOCAL", value_name = "NODES")]
    local: Option<u16>,
    /// Kill these nodes of the --local cluster with SIGKILL during the run, and restart them
    #[arg(long, env = "INDELIBLE_RESTART", value_name = "NODES")]
    #[arg(requires = "local", conflicts_with = "locks")]
    restart: Option<Target>,
    /// Time for which the nodes of --restart stay down. Must be shorter than --seconds
    #[arg(long, env = "INDELIBLE_DOWN", default_value = "1s", value_name = "DUR")]
    #[arg(requires = "restart")]
    down: humantime::Duration,
    #[command(flatten)]
    data: DataArgs,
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

/// The details that a `--local` run adds to the measurements of the clients.
#[derive(Default)]
struct Details {
    /// The line before the clients' result.
    heading: Option<String>,
    /// The lines after the clients' result.
    lines: Vec<String>,
    /// The same facts as a JSON object.
    fields: Value,
}

/// The share of `--rate` from which the rate counts as reached.
const RATE_SHARE_MIN: f64 = 0.98;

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

    fn measured_time(&self) -> Duration {
        Duration::from_secs(self.seconds)
    }

    fn warm_up(&self) -> Duration {
        self.measured_time() / 10
    }

    fn check_restart(&self) -> Result<(), String> {
        let Some(target) = self.restart else { return Ok(()) };
        if target == Target::Follower && self.local == Some(1) {
            return Err("--restart follower: a cluster of one node has no follower".to_owned());
        }
        if *self.down >= self.measured_time() {
            let down = self.down;
            let seconds = self.seconds;
            return Err(format!("--down {down}: must be shorter than --seconds {seconds}"));
        }
        if self.size < MESSAGE_BYTES_MIN {
            return Err(format!(
                "--size {}: must be at least {MESSAGE_BYTES_MIN} with --restart, which identifies \
                 each message by its text",
                self.size
            ));
        }
        Ok(())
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
    args.check_restart().map_err(|line| Failure::new(Status::Usage, line))?;
    Load::check(args.clients, args.work())?;
    let outcome = crate::cli::runtime()?.wait_for(async {
        match args.local {
            Some(nodes) => local::measure(nodes, args).await,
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
                let interruption = interruption()?;
                let tally = run_load(&cluster, args, None, &interruption).await?;
                report(&cluster, args, &tally, Details::default(), &interruption).await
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

/// Runs the load, and prints its progress if that is wanted.
async fn run_load(
    cluster: &Cluster,
    args: &BenchArgs,
    history: Option<Arc<History>>,
    interruption: &CancellationToken,
) -> Result<Tally, Failure> {
    let warm_up = args.warm_up();
    let measure = args.measured_time();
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
        .with_history(history)
        .until(interruption.clone());
    if !args.progress {
        return Ok(load.run(open, |_| ()).await?);
    }
    let progress = Arc::new(Progress::start(warm_up, measure, *args.interval));
    let counted = Arc::clone(&progress);
    let running = async { Ok(load.run(open, move |it| counted.acknowledge(it)).await?) };
    let printing = interruption.run_until_cancelled(progress.print(args.json));
    Ok(tokio::try_join!(running, async { printing.await.transpose() })?.0)
}

/// Prints the result, and fails if the cluster has stopped responding.
async fn report(
    cluster: &Cluster,
    args: &BenchArgs,
    tally: &Tally,
    details: Details,
    interruption: &CancellationToken,
) -> Result<(), Failure> {
    let is_interrupted = interruption.is_cancelled();
    if tally.acknowledged == 0 && is_interrupted {
        logging::print("indelible: interrupted before any request was measured");
        return Ok(());
    }
    if tally.acknowledged == 0 {
        return Err(load::timed_out(cluster, tally, "no requests were acknowledged").await);
    }
    let mut measured = args.measured_time();
    if is_interrupted {
        measured = measured.min(tally.took.saturating_sub(args.warm_up()));
    }
    if args.json {
        let mut object = to_json(args, tally, measured, &details.fields);
        if is_interrupted {
            object["seconds"] = json!(measured.as_secs_f64());
            object["interrupted"] = json!(true);
        }
        write_line(&load::with_latency(object, tally))?;
    } else {
        let mut result = to_text(args, tally, measured);
        if is_interrupted {
            result += &format!("; interrupted after {:.1} s", measured.as_secs_f64());
        }
        let lines = details.heading.into_iter().chain([result]).chain(details.lines);
        write_line(&Vec::from_iter(lines).join("\n"))?;
    }
    if tally.ends_in_an_outage() && !is_interrupted {
        let what = "the cluster stopped responding before the benchmark ended";
        return Err(load::timed_out(cluster, tally, what).await);
    }
    Ok(())
}

/// Returns whether `count` responses in the time `measured` amount to this rate.
fn reaches(rate: u64, count: u64, measured: Duration) -> bool {
    // The response to the last request that was due may arrive just after the end.
    (count + 1) as f64 >= RATE_SHARE_MIN * rate as f64 * measured.as_secs_f64()
}

fn to_json(args: &BenchArgs, tally: &Tally, measured: Duration, details: &Value) -> Value {
    let count = tally.acknowledged;
    // The nodes of another cluster do not report their commit modes, which may differ.
    let mut object = json!({
        "clients": args.clients, "seconds": args.seconds, "target_rate": args.rate,
        "rate_reached": args.rate.map(|rate| reaches(rate, count, measured)),
        "nodes": null, "commit": null,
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
    for (name, value) in details.as_object().into_iter().flatten() {
        object[name] = value.clone();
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
    let missed = args.rate.filter(|rate| !reaches(*rate, count, measured));
    let missed = missed.map(|rate| format!("; the target rate of {rate}/s was not reached"));
    format!("{result}{}; {}{unanswered}", missed.unwrap_or_default(), load::latency(tally))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if one late response of a slow run counts as a miss, or if a shortfall of 3% does not.
    #[test]
    fn a_rate_is_reached_unless_it_falls_clearly_short() {
        let cases = [(10, 19, true), (10, 18, false), (1000, 1980, true), (1000, 1940, false)];
        for (rate, count, expected) in cases {
            assert_eq!(reaches(rate, count, Duration::from_secs(2)), expected, "{count}");
        }
    }
}
