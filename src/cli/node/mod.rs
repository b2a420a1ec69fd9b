//! `indelible format` and `indelible node`: create a member's store, and run the member.

mod faults;
mod init;
pub(super) mod join;
pub(super) mod local;
mod plaintext;
mod preflight;
pub(super) mod replace;
mod replace_lost;
pub(super) mod revive;
mod runner;
mod startup_report;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use super::common::address::{host_and_port, monitoring};
use super::common::args::ClusterArgs;
use super::common::exit::{Cause, Failure, Status};
use super::common::remote::RemoteArgs;
use super::common::{paths, volume};
use crate::cluster::{Cluster, Service};
use crate::node::{LOG_BYTES, Pace};
use crate::paxos::NodeId;
use crate::server;
use crate::services::poll::supervisor;
use crate::services::table;
use crate::storage::wal::{self, CommitMode, Identity, Options, Store};
use crate::text::invocation::{CLUSTER_FLAGS, PROGRAM};
use crate::tools::local::local_cluster::commit_flag;
use crate::tools::local::{journal, tied};
use faults::{FaultArgs, ScriptArgs};
use revive::{Own, ReviveArgs};
use runner::serve;

/// Create a member's store (its data directory). Run this once for each member, before its first
/// start.
///
/// A store belongs to one member of one cluster and is never overwritten. To recover a member whose
/// store is lost, use `indelible replace`.
///
/// The other members do not need to be running yet. However, the cluster's first start needs all
/// members, because each must confirm that the others are new. Later starts need only a majority.
///
/// Most of a new store's size is its ballast; pass --ballast 0 to omit it.
#[derive(clap::Args)]
#[command(after_long_help = "\
Example:
  indelible format -f room.toml --id 0 --store /var/lib/indelible/0")]
pub(super) struct FormatArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Node ID of the member, as listed in the cluster file
    #[arg(long, env = "INDELIBLE_ID")]
    id: u16,
    /// Store directory to create. It must not exist yet
    #[arg(long, env = "INDELIBLE_STORE", value_name = "DIR")]
    store: PathBuf,
    /// Let the cluster's first start succeed with only a majority of the members. Never use this
    /// for a member that has run before: a majority of such stores forms a new, empty cluster
    #[arg(long, env = "INDELIBLE_MAJORITY")]
    majority: bool,
    #[command(flatten)]
    ballast: BallastArgs,
}

/// Flags for a new store.
#[derive(clap::Args, Debug)]
pub(super) struct BallastArgs {
    /// Bytes of disk space to reserve in a placeholder file named `ballast` in the store. Must be
    /// at least 16 MiB, or 0 to reserve nothing. If the disk fills up, delete that file so that the
    /// member can start again
    #[arg(long, env = "INDELIBLE_BALLAST", value_name = "BYTES")]
    #[arg(default_value_t = Options::BALLAST_DEFAULT)]
    ballast: u64,
}

/// Run a cluster member until SIGTERM or Ctrl-C.
///
/// Start the members in any order. The first start of a cluster needs all members; afterward, the
/// cluster is available as soon as a majority of them are running. After a crash or power failure,
/// restart the member with the same command. It recovers from its store and fetches what it missed
/// from the other members.
///
/// A member fsyncs its write-ahead log before it acknowledges anything. Before it votes, it checks
/// with the other members that its store was not rolled back. If the store has lost data, the
/// member exits with status 74 and explains how to recover.
///
/// A member needs a certificate (see `indelible certs`) if it listens beyond loopback, or if the
/// cluster file has a `[tls]` table. Otherwise it exits with status 78, unless you pass --tls off.
#[derive(clap::Args, Debug)]
#[command(after_long_help = "\
Examples:
  indelible node -f room.toml --id 0 --store /var/lib/indelible/0
  indelible node -f room.toml --id 0 --store /var/lib/indelible/0 --init
  indelible node --replicas a:7000,b:7000,c:7000 --id 0 --store store --certs certs/node-0")]
pub(super) struct NodeArgs {
    #[command(flatten)]
    cluster: RemoteArgs,
    /// Node ID of the member, as listed in the cluster file
    #[arg(long, env = "INDELIBLE_ID")]
    id: u16,
    /// Store directory, created by `indelible format` or --init
    #[arg(long, env = "INDELIBLE_STORE", value_name = "DIR")]
    store: PathBuf,
    #[command(flatten)]
    init: init::InitArgs,
    #[command(flatten)]
    run: RunArgs,
}

/// Flags for a running member.
#[derive(clap::Args, Debug)]
pub(super) struct RunArgs {
    /// Address that this member announces to the other members, overriding the one in the cluster
    /// file. Pass this flag at every start until the cluster files are updated
    #[arg(long, env = "INDELIBLE_ADDRESS", value_name = "HOST:PORT", value_parser = host_and_port)]
    pub(super) address: Option<String>,
    /// Local address to listen on. Needed if the other members reach this node at a different
    /// address, for example behind NAT or in a container. 0.0.0.0:PORT listens on all interfaces
    #[arg(long, env = "INDELIBLE_LISTEN", value_name = "HOST:PORT", value_parser = host_and_port)]
    pub(super) listen: Option<String>,
    /// Serve HTTP for monitoring on this port: /metrics for Prometheus, /livez and /readyz for
    /// probes. The port has no authentication, so bind it to 127.0.0.1 or to a trusted network
    #[arg(long, env = "INDELIBLE_HTTP", value_name = "[HOST:]PORT", value_parser = monitoring)]
    http: Option<String>,
    /// Append each executed command to this file, as `SLOT SENDER: text`. The file is reused after
    /// a restart, and repaired after a power failure. An existing file is rejected if it does not
    /// match the commands that this member has executed. To rotate the file, move it and send
    /// SIGHUP. A new file is readable only by its owner
    #[arg(long, env = "INDELIBLE_LOG_FILE", value_name = "FILE")]
    log_file: Option<PathBuf>,
    /// Append a trace of this member to this file, for `indelible audit --trace` and `indelible
    /// replay --trace`: one JSON line for each log record, fsync, message and decision. If the
    /// process is killed, the last 100 ms of the trace may be lost
    #[arg(long, env = "INDELIBLE_TRACE", value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Write each trace line immediately, so that none is lost if the process is killed
    #[arg(long, env = "INDELIBLE_TRACE_AT_ONCE", requires = "trace", hide = true)]
    trace_at_once: bool,
    /// Record this member's activity for `indelible local --replay`, in a file next to its store.
    /// Unlike the output of --trace, this file includes the contents of commands
    #[arg(long, env = "INDELIBLE_RECORD_FOR_REPLAY", conflicts_with = "trace")]
    #[arg(hide_short_help = true)]
    record_for_replay: bool,
    /// Log compaction: take a snapshot after every SLOTS executed slots, and drop older slots from
    /// the log. Use the same value on all members
    #[arg(long, env = "INDELIBLE_SNAPSHOT_SLOTS", value_name = "SLOTS")]
    #[arg(default_value_t = Pace::default().snapshot_slots)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    snapshot_every: u64,
    /// Number of log slots to keep before the second-newest snapshot, so that a slow member can
    /// catch up without downloading a snapshot
    #[arg(long, env = "INDELIBLE_MARGIN_SLOTS", value_name = "SLOTS")]
    #[arg(default_value_t = Pace::default().margin_slots)]
    margin_slots: u64,
    /// Maximum size of the in-memory log, in bytes. If commands are large, the node stays within
    /// this limit by taking snapshots more often and keeping fewer slots. With the default, a node
    /// uses less than 250 MiB of memory (320 MiB with `--commit sled`). Use the same value on all
    /// members
    #[arg(long, env = "INDELIBLE_LOG_BYTES", value_name = "BYTES")]
    #[arg(default_value_t = LOG_BYTES)]
    #[arg(value_parser = clap::value_parser!(u64).range(1 << 20..))]
    log_bytes: u64,
    /// Free space below which the disk is considered almost full. The cluster rejects new messages
    /// unless a majority of the members have more free space than this. Defaults to a quarter of
    /// the disk (at most 256 MiB) plus the size of the next snapshot
    #[arg(long, env = "INDELIBLE_MIN_FREE", value_name = "BYTES")]
    min_free: Option<u64>,
    /// Maximum number of log slots kept by a witness (a member that votes but does not execute
    /// commands). A witness's log grows while a replica is down. When the log exceeds this limit or
    /// --log-bytes, the witness copies a snapshot from a running replica and compacts its log
    #[arg(long, env = "INDELIBLE_WITNESS_LOG_SLOTS", value_name = "SLOTS")]
    #[arg(default_value_t = Pace::default().witness_log_slots)]
    witness_log_limit: u64,
    /// Commit mode of the write-ahead log. Writes are always fsynced before they are
    /// acknowledged. This setting can be changed at any restart, and may differ between members
    #[arg(long, env = "INDELIBLE_COMMIT", value_name = "PLACE", default_value = "tail")]
    commit: Commit,
    /// Maximum number of concurrent clients from one IP address. 127.0.0.1 and ::1 have no limit
    #[arg(long, env = "INDELIBLE_CLIENTS_PER_ADDRESS", value_name = "CLIENTS")]
    #[arg(default_value_t = server::CLIENTS_PER_ADDRESS)]
    clients_per_address: usize,
    #[command(flatten)]
    faults: FaultArgs,
    #[command(flatten)]
    script: ScriptArgs,
    /// Simulate memory corruption: flip one bit when the command in this slot is applied
    #[arg(long, env = "INDELIBLE_CORRUPT_AT", value_name = "SLOT", hide = true)]
    #[arg(requires = "allow_faults")]
    corrupt_at: Option<u64>,
    #[command(flatten)]
    revive: ReviveArgs,
    /// Exit immediately when the process with this PID exits. That process must hold open a pipe to
    /// this node's standard input
    #[arg(long, env = "INDELIBLE_TIED", value_name = "PID", hide = true)]
    tied: Option<u32>,
}

/// The values of `--commit`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Commit {
    /// Write log records to a preallocated file named `tail`. Records that are still needed are
    /// later moved to the sled database
    Tail,
    /// Write log records directly to the sled database, so that it always contains the whole log.
    /// Slower than `--commit tail`
    Sled,
}

impl Commit {
    fn mode(self) -> CommitMode {
        match self {
            Commit::Tail => CommitMode::Tail,
            Commit::Sled => CommitMode::Sled,
        }
    }
}

impl BallastArgs {
    pub(super) fn options(&self) -> Result<Options, Failure> {
        if (1..Options::BALLAST_LEAST).contains(&self.ballast) {
            let (given, least) = (self.ballast, Options::BALLAST_LEAST);
            let line = format!("--ballast {given}: must be at least {least} bytes, or 0 for none");
            return Err(Failure::new(Status::Usage, line));
        }
        Ok(Options { ballast_bytes: self.ballast })
    }
}

pub(super) fn format(args: &FormatArgs) -> Result<(), Failure> {
    let cluster = args.cluster.cluster()?;
    check_is_new(&args.cluster)?;
    let node = member(&cluster, args.id)?;
    let options = args.ballast.options()?;
    let existing = paths::store(&args.store, args.id);
    if paths::is_store(&existing) {
        return Err(wal::Error::Exists(existing).into());
    }
    volume::check_inside(&args.store)?;
    let identity = Identity::of_first_store(&cluster.identity(), node);
    if args.majority {
        Store::format(&args.store, &identity, options)?;
    } else {
        Store::format_founding(&args.store, &identity, options)?;
    }
    tracing::info!(store = %args.store.display(), "initialized the data directory");
    Ok(())
}

/// Refuses a cluster file with an id or a membership change, because that cluster already exists.
pub(super) fn check_is_new(cluster: &ClusterArgs) -> Result<(), Failure> {
    let Some(file) = cluster.rereadable_file()? else { return Ok(()) };
    let key = if cluster.id_in_file().is_some() {
        "cluster_id"
    } else if Cluster::configuration_in(file)?.is_some() {
        "configuration"
    } else {
        return Ok(());
    };
    let line = format!(
        "{} sets `{key}`, so it describes an existing cluster. To add a member, run `{PROGRAM} \
         join ID {CLUSTER_FLAGS} --store DIR`. To replace a lost store, run `{PROGRAM} replace ID \
         {CLUSTER_FLAGS} --store DIR`. To create a new cluster, use a file without `{key}`",
        file.display()
    );
    Err(Failure::new(Status::Config, line))
}

/// Checks that `id` is a member of the cluster, and returns its node id.
pub(super) fn member(cluster: &Cluster, id: u16) -> Result<NodeId, Failure> {
    if cluster.member(NodeId(id)).is_some() {
        return Ok(NodeId(id));
    }
    let ids: Vec<u16> = cluster.nodes.iter().map(|member| member.id.0).collect();
    let known = if ids.iter().copied().eq(0..cluster.members()) {
        format!("the node IDs are 0 to {}", cluster.members() - 1)
    } else {
        let ids: Vec<String> = ids.iter().map(u16::to_string).collect();
        format!("the members are {}", ids.join(", "))
    };
    Err(Failure::new(Status::Usage, format!("node {id} is not in the member list: {known}")))
}

/// Reports a wrong id or path, which would otherwise look like a lost store.
fn check_store_path(own: &Own<'_>) -> Result<(), Failure> {
    let Own { cluster, named, node, store } = *own;
    // A member that has joined may be missing from the cluster file, but it has a store.
    if !store.exists()
        && let Err(unknown) = member(cluster, node.0)
    {
        let line = format!("{}: there is no store here, and {unknown}", store.display());
        return Err(Failure::new(Status::Missing, line));
    }
    paths::check_own_store(store, node.0, named.file())
}

pub(super) fn run(args: &NodeArgs) -> Result<(), Failure> {
    args.run.tie()?;
    warn_of_ignored_variables(args);
    let (node, store) = (NodeId(args.id), args.store.as_path());
    let cluster = args.cluster.cluster_for_node(node).map_err(retry_if_early)?;
    let own = Own { cluster: &cluster, named: &args.cluster, node, store };
    plaintext::check(&own, &args.run)?;
    if args.init.init && Store::is_vacant(store) {
        volume::check_inside(store)?;
    }
    if args.init.replace_lost {
        return replace_lost::run(&own, &args.init, &args.run);
    }
    match args.init.init {
        true => args.init.create_store(&own)?,
        false => check_store_path(&own)?,
    }
    serve(&own, None, &args.run)
}

/// Warns if a variable names another member or store than the flags do. The unit of systemd gives
/// both flags, and its settings are variables.
fn warn_of_ignored_variables(args: &NodeArgs) {
    let given = [("ID", "id", args.id.to_string().into()), ("STORE", "store", args.store.clone())];
    // A parent that starts several nodes has overridden its own variables on purpose.
    for (name, flag, used) in given.into_iter().filter(|_| args.run.tied.is_none()) {
        let set = std::env::var(format!("INDELIBLE_{name}")).unwrap_or_default();
        let is_same = super::common::home::expand(set.clone().into()).is_ok_and(|set| set == used);
        if !is_same && !set.trim().is_empty() {
            tracing::warn!(
                "INDELIBLE_{name}={set} is ignored because the command line has --{flag} {}. To \
                 change the store directory of a node that runs under systemd, see docs/running.md",
                used.display()
            );
        }
    }
}

/// Turns a "certificate not yet valid" failure into status 69, after which service managers restart
/// the node. The clock may still be unset at boot.
fn retry_if_early(failure: Failure) -> Failure {
    let is_early = failure.is_caused_by(Cause::CertificateNotYetValid);
    if is_early { failure.with_code(Status::Unavailable as u8) } else { failure }
}

impl RunArgs {
    /// Returns the options of the supervisor, which runs beside each replica of a poll service.
    fn supervisor_options(&self, own: &Own<'_>) -> Result<Option<supervisor::Options>, Failure> {
        let (snapshot, margin) = (self.snapshot_every, self.margin_slots);
        let mut run = vec![
            format!("--snapshot-every={snapshot}").into(),
            format!("--margin-slots={margin}").into(),
            format!("--log-bytes={}", self.log_bytes).into(),
        ];
        run.extend(commit_flag(self.commit.mode()).map(OsString::from));
        run.extend(self.min_free.map(|bytes| format!("--min-free={bytes}").into()));
        run.extend(self.faults.to_flags().map(OsString::from));
        run.extend(self.record_for_replay.then(|| journal::NODE_FLAG.into()));
        let revival = self.revive.revival(own, &run)?;
        let is_needed =
            table::of(own.cluster).has_supervisor && !own.cluster.witnesses().contains(&own.node);
        let listed = || own.cluster.member(own.node).map(|member| member.address.clone());
        // A member that has joined since the file was written has its address in its store.
        let address = self.address.clone().or_else(listed).unwrap_or_default();
        Ok(is_needed.then_some(supervisor::Options { node: own.node, address, revival }))
    }

    /// Makes this process exit with its parent, if `--tied` is given.
    pub(super) fn tie(&self) -> Result<(), Failure> {
        let Some(parent) = self.tied else { return Ok(()) };
        tied::die_with(parent).map_err(|error| Failure::system(&error))?;
        tied::end_with_stdin().map_err(|error| Failure::system(&error))
    }
}

/// Returns a warning for a poll service of two members, whose backup can never take over.
fn no_failover(cluster: &Cluster) -> Option<String> {
    let is_poll = table::of(cluster).service == Service::Poll;
    (is_poll && cluster.nodes.len() == 2).then(|| {
        format!(
            "a two-member cluster cannot fail over, because a quorum requires both members. Add a \
             witness as the third member: `{PROGRAM} join ID {CLUSTER_FLAGS} --store DIR --address \
             HOST:PORT --witness`"
        )
    })
}

/// Refuses a `--log-file` whose content does not look like an executed log. The node compares the
/// full content later, once it knows which commands it has executed.
fn check_log_file(path: &Path) -> Result<(), Failure> {
    // A file that cannot be read is reported when the node opens it to write.
    if !path.is_file() || server::may_be_log(path).unwrap_or(true) {
        return Ok(());
    }
    let line = format!(
        "{} is not a node's log file and was left unchanged; pass a different file to --log-file",
        path.display()
    );
    Err(Failure::new(Status::Config, line))
}
