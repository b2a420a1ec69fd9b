//! `indelible bench`: measures the throughput and latency of a cluster.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;

use super::load;
use crate::cli::admin::retention;
use crate::cli::common::confirm::ConfirmArgs;
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::message_loss::LossArgs;
use crate::cli::common::remote::RemoteArgs;
use crate::cli::common::unanswered;
use crate::client::{self, Client, IN_FLIGHT_MAX, Options};
use crate::cluster::{ALL, Cluster, MEMBERS_MAX, Service};
use crate::net::tls;
use crate::storage::wal::CommitMode;
use crate::text::terminal::harmless;
use crate::tools::blocking::Blocking;
use crate::tools::load::{Amount, Load, Tally, Work};
use crate::tools::local::{self, LocalCluster};

/// Measure the throughput and latency of a cluster.
///
/// The load is a closed loop: each client sends its next message after it receives a response.
/// `bench` prints the rate of acknowledged messages and their latency percentiles. With --locks,
/// each client repeatedly acquires and releases its own lock, and `bench` counts these pairs.
///
/// The messages remain in the chat log, where a size limit can make them evict older history. If
/// the cluster already has history, `bench` therefore asks for confirmation before it sends any.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible bench --local 3       # on a temporary three-node cluster
  indelible bench -f room.toml --clients 64 --seconds 10
  indelible bench --local 3 --clients 1 --depth 256")]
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
    /// Number of clients
    #[arg(long, env = "INDELIBLE_CLIENTS", default_value_t = 16)]
    clients: usize,
    /// Number of messages that each client has in flight, up to 256
    #[arg(long, env = "INDELIBLE_DEPTH", default_value_t = 1, value_name = "N")]
    depth: usize,
    /// Duration of the measurement in seconds. A warm-up runs first, and adds 10% to this time
    #[arg(long, env = "INDELIBLE_SECONDS", default_value_t = 5)]
    seconds: u64,
    /// Length of each message in bytes
    #[arg(long, env = "INDELIBLE_SIZE", default_value_t = 256, value_name = "BYTES")]
    size: usize,
    /// Measure the lock service instead of the chat room
    #[arg(long, env = "INDELIBLE_LOCKS")]
    locks: bool,
    /// Print the result as one JSON object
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

impl BenchArgs {
    fn service(&self) -> Service {
        if self.locks { Service::Lock } else { Service::Chat }
    }
}

pub(crate) fn run(args: &BenchArgs) -> Result<(), Failure> {
    if args.clients == 0 || args.seconds == 0 {
        return Err(Failure::new(Status::Usage, "--clients and --seconds must be at least 1"));
    }
    if !(1..=IN_FLIGHT_MAX).contains(&args.depth) {
        let line = format!("--depth {}: must be between 1 and {IN_FLIGHT_MAX}", args.depth);
        return Err(Failure::new(Status::Usage, line));
    }
    if args.locks && args.depth > 1 {
        let line = "--depth must be 1 with --locks, because a client has to acquire its lock \
                    before releasing it";
        return Err(Failure::new(Status::Usage, line));
    }
    let tally = crate::cli::runtime()?.wait_for(async {
        match args.local {
            Some(nodes) => measure_here(nodes, args).await,
            None => {
                let cluster = args.cluster.cluster_of(args.service())?;
                // Locks add nothing to the history.
                if !args.locks && !args.confirm.is_given() {
                    confirm_if_used(&cluster, args.confirm).await?;
                }
                measure(&cluster, args).await
            }
        }
    })?;
    let line = report(args, &tally);
    writeln!(std::io::stdout(), "{line}").map_err(|error| Failure::system(&error))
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
async fn measure_here(nodes: u16, args: &BenchArgs) -> Result<Tally, Failure> {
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
        commit: CommitMode::default(),
        log: "warn".to_owned(),
    };
    let runs_all = args.cluster.offline().service().is_some_and(|spec| spec.name == ALL);
    let mut cluster = LocalCluster::format_as(options, |cluster| {
        if runs_all { cluster.with_all_services() } else { cluster }.with_service(args.service())
    })?;
    cluster.start_all()?;
    cluster.ready(READY_TIMEOUT).await?;
    measure(cluster.cluster(), args).await
}

async fn measure(cluster: &Cluster, args: &BenchArgs) -> Result<Tally, Failure> {
    let measure = Duration::from_secs(args.seconds);
    let amount = Amount::Time { warm_up: measure / 10, measure };
    // Only admins may send under a name other than the name in their certificate.
    let name = tls::installed(&cluster.identity()).map_or("bench".to_owned(), |tls| tls.name());
    let work = if args.locks { Work::Lock } else { Work::Chat(args.size) };
    // A lease lets the lock service expire these clients' sessions after the run.
    let ttl = if args.locks { LEASE } else { Duration::ZERO };
    let options = Options { ttl, loss: args.lossy.loss(), ..Options::default() };
    let open = || Client::open_with(cluster, client::new_id(), options);
    let load = Load::new(args.clients, name, work, amount).with_depth(args.depth);
    let tally = load.run(open, || ()).await?;
    if tally.acknowledged == 0 {
        return Err(load::timed_out(cluster, &tally, "no requests were acknowledged").await);
    }
    Ok(tally)
}

fn report(args: &BenchArgs, tally: &Tally) -> String {
    let count = tally.acknowledged;
    let rate = count as f64 / args.seconds as f64;
    if args.json && args.locks {
        let object = json!({
            "clients": args.clients, "seconds": args.seconds, "pairs": count, "rate": rate,
        });
        return load::with_latency(object, tally);
    }
    if args.json {
        let object = json!({
            "clients": args.clients, "depth": args.depth, "size": args.size,
            "seconds": args.seconds, "acknowledged": count, "rate": rate,
        });
        return load::with_latency(object, tally);
    }
    let latency = load::latency(tally);
    let (clients, size) = (args.clients, args.size);
    if args.locks {
        return format!(
            "{count} locked and unlocked, {rate:.0}/s with {clients} clients; {latency}"
        );
    }
    let depth = if args.depth > 1 { format!(" at depth {}", args.depth) } else { String::new() };
    let load = format!("{clients} clients of {size} bytes{depth}");
    format!("{count} acknowledged, {rate:.0}/s with {load}; {latency}")
}
