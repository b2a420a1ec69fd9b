//! `indelible local`: a whole cluster on this machine, in one folder.

pub(crate) mod commit;
mod exit_reason;
mod gateway;
mod join_code;
mod pin;
mod recording;
mod revival;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::commit::CommitArgs;
use self::gateway::{Gateway, GatewayArgs};
use super::faults::FaultArgs;
use super::no_failover;
use crate::cli::apps::replay::RunPage;
use crate::cli::common::args::{failures, service};
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::paths::{self, CLUSTER_FILE, store};
use crate::cli::common::shell::{self, quote_os};
use crate::cli::common::suggested_flags::SuggestedFlags;
use crate::cli::common::{address, given_id, logging, volume};
use crate::cli::write_line;
use crate::client::{self, LinkError, admin};
use crate::cluster::{Cluster, ELECTION_RANGE, MEMBERS_MAX, Member};
use crate::paxos::NodeId;
use crate::server::transport::listener;
use crate::services::table::{self, ServiceSpec};
use crate::storage::wal::{CommitMode, Identity, Options, Store};
use crate::tools::blocking::Blocking;
use crate::tools::local::journal::{self, Cause, Journal};
use crate::tools::local::local_cluster::commit_flag;
use crate::tools::local::process::{Output, Process, path_flag};

/// Run a whole cluster on this machine.
///
/// The first run creates a directory with a cluster file, `cluster.toml`, and a store for each
/// member. Later runs reuse them. Ctrl-C stops all members and keeps the directory. `local` writes
/// the cluster ID to the cluster file, so that clients reject any other cluster on the same ports.
///
/// Each member runs as a separate process and logs to a file in the directory. Kill one to see how
/// the others continue: `local` prints the command that restarts it. With --web or --api, `local`
/// keeps running even if all members have exited, so that its clients can continue after you
/// restart the members. Otherwise it exits with status 69 when no member is left.
///
/// With --web, `local` also serves the web UI, as `indelible web` does. It remembers
/// --join-code-file. The other flags for the web UI and the API are not saved, so pass them on
/// every run. The same applies to --commit and the fault injection flags, which are passed to every
/// member.
///
/// With --service poll --witness, the cluster has a primary, a backup and a witness, and the
/// primary restarts a replica that has failed.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible local team --service all --web
  indelible local team --service all --web 0.0.0.0:7080 --join-code-file code.txt
  indelible local room
  indelible local room --replay run.html
  indelible local room --f 2 --allow-faults --drop-messages 0.1
  indelible local hall --service poll --witness
  indelible local vault --service lock --port 7200")]
pub(crate) struct LocalArgs {
    /// Cluster directory. A new cluster takes the name of this directory
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Number of members in a new cluster, 3 by default
    #[arg(long, env = "INDELIBLE_MEMBERS", value_name = "N")]
    members: Option<u16>,
    /// Tolerate N simultaneous member failures: a new cluster gets 2N+1 members
    #[arg(long = "f", env = "INDELIBLE_F", value_name = "N", value_parser = failures)]
    failures: Option<u16>,
    /// Make the last member of a new cluster a witness, which votes but never becomes leader
    #[arg(long, env = "INDELIBLE_WITNESS")]
    witness: bool,
    /// Election timeout of a new cluster. Defaults to 400ms, or 8s for the poll service
    #[arg(long, env = "INDELIBLE_ELECTION", value_name = "DUR")]
    election: Option<humantime::Duration>,
    /// Delay before a failed replica is restarted automatically, 30s by default. The effective
    /// delay is at least two election timeouts. Applies only to a cluster created with --service
    /// poll --witness
    #[arg(long, env = "INDELIBLE_RESTART_DELAY", value_name = "DUR")]
    restart_delay: Option<humantime::Duration>,
    /// Port of node 0 in a new cluster, 7100 by default. Node 1 uses the next port, and so on
    #[arg(long, env = "INDELIBLE_PORT")]
    port: Option<u16>,
    #[arg(help = format!(
        "Service that a new cluster runs ({}) [default: {}]", table::names(), table::DEFAULT.name
    ))]
    #[arg(long, env = "INDELIBLE_SERVICE", value_parser = service)]
    service: Option<&'static ServiceSpec>,
    /// Serve metrics and health checks, as `node --http` does. Node 0 listens on PORT, node 1 on
    /// PORT+1, and so on
    #[arg(long, env = "INDELIBLE_HTTP", value_name = "[HOST:]PORT")]
    #[arg(value_parser = address::monitoring)]
    http: Option<String>,
    /// On exit, write a web page that explains this run: the leader changes, how the value of each
    /// slot was chosen, and the last protocol steps. The page includes the beginning of each chat
    /// message, and the names of keys, but not their values. Recording slows the nodes down, and
    /// uses disk space in DIR until the run ends
    #[arg(long, env = "INDELIBLE_REPLAY", value_name = "FILE")]
    replay: Option<PathBuf>,
    /// Append a trace of each member to DIR/node-N.trace, for `indelible audit --trace` and
    /// `indelible replay --trace`. Tracing slows the nodes down, and the files grow with each write
    #[arg(long, env = "INDELIBLE_LOCAL_TRACE", conflicts_with = "replay")]
    trace: bool,
    #[command(flatten)]
    commit: CommitArgs,
    #[command(flatten)]
    gateway: GatewayArgs,
    #[command(flatten)]
    faults: FaultArgs,
}

/// The ids and the processes of the members that run.
type Nodes = Vec<(u16, Process)>;

const MEMBERS_DEFAULT: u16 = 3;

const PORT_DEFAULT: u16 = 7100;

/// Interval between checks whether the member processes have started or exited.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum wait for a member to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum wait for the status of a member whose store is in another folder.
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum wait for the members to start. Members that take longer are assumed to be recovering.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval between checks of the members whose exits no signal announces.
const SLOW_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) fn run(args: &LocalArgs) -> Result<(), Failure> {
    crate::cli::runtime()?.wait_for(async {
        check_folder(&args.dir)?;
        let file = args.dir.join(CLUSTER_FILE);
        let is_new = !file.exists();
        let cluster = if is_new { describe(args)? } else { reopen(args, &file)? };
        if args.restart_delay.is_some() && !revival::is_on(&cluster) {
            let line = "--restart-delay requires a cluster with --service poll --witness";
            return Err(Failure::new(Status::Usage, line));
        }
        if is_new {
            volume::check_inside(&args.dir)?;
        } else {
            volume::warn_if_outside(&args.dir);
        }
        let page = args.replay.as_deref().map(RunPage::check).transpose()?;
        // Bind all ports before creating the folder, so that a port conflict leaves no files.
        // The members' ports stay bound until the gateway has opened its own ports.
        let ports = reserve_ports(args, &cluster, is_new)?;
        let mut gateway = args.gateway.open(&cluster, &args.dir)?;
        drop(ports);
        if is_new {
            create(args, &cluster, &file)?;
        }
        args.gateway.settle_join_code(&mut gateway, &args.dir)?;
        client::pin_members(&cluster, Some(&file));
        SuggestedFlags { file: Some(&file), ..SuggestedFlags::default() }.install(&cluster);
        let interrupted = gateway.interrupted()?;
        recording::remove_leftovers(&args.dir, &cluster)?;
        let mut journal = match page {
            Some(_) => recording::begin(&args.dir, &cluster)?,
            None => Journal::default(),
        };
        let mut nodes = start_all(args, &cluster, &file)?;
        let terminal_closed = gateway.terminal_closed()?;
        let instructions = instructions(args, &cluster, &file, &gateway);
        let waiting_line = gateway.waiting_line();
        let supervising = async {
            wait_for_start(&cluster, &mut nodes).await;
            announce(args, &cluster, &mut nodes, &instructions).await?;
            watch(args, &cluster, &mut nodes, &mut journal).await?;
            let Some(line) = waiting_line else {
                return Err(Failure::new(Status::Unavailable, "all members have exited"));
            };
            // Open tabs and API clients reconnect as soon as the user has restarted the nodes.
            write_line(&line)?;
            std::future::pending().await
        };
        let mut is_pin_pending = true;
        let pinning = async {
            pin::when_settled(&args.dir, &cluster).await;
            is_pin_pending = false;
            std::future::pending().await
        };
        let ending = CancellationToken::new();
        let watching = async {
            let _ends_the_gateway = ending.drop_guard_ref();
            tokio::select! {
                biased;
                () = interrupted => Ok(()),
                Some(()) = terminal_closed => Ok(()),
                never = pinning => never,
                failed = supervising => failed,
            }
        };
        let (outcome, ()) = tokio::join!(watching, gateway.serve(&cluster, &ending));
        // `watch` may not have seen the last exits.
        for (id, process) in &mut nodes {
            record_exit(&mut journal, *id, process);
        }
        journal.record_end("The cluster is shutting down, so the run ends here.");
        stop(nodes).await;
        let _ = timeout(STOP_TIMEOUT, revival::stop(&args.dir, &cluster)).await;
        if is_pin_pending {
            // The members may have settled the ID just before they stopped.
            pin::if_settled(&args.dir, &cluster);
        }
        for NodeId(id) in members_with_open_store(&args.dir, &cluster) {
            logging::print_warning(&format!(
                "node {id} is still running; stop it from the terminal or program that started it"
            ));
        }
        let written = page.map_or(Ok(()), |page| recording::finish(&page, journal));
        written.and(outcome)
    })
}

/// Refuses a part of a cluster's folder in place of that folder.
fn check_folder(dir: &Path) -> Result<(), Failure> {
    let what = if dir.is_file() {
        "a file"
    } else if paths::is_store(dir) && !dir.join(CLUSTER_FILE).exists() {
        "a single member's store"
    } else {
        return Ok(());
    };
    let line = format!("{} is {what}; pass a cluster directory or a new directory", dir.display());
    Err(Failure::new(Status::Usage, line))
}

fn start_all(args: &LocalArgs, cluster: &Cluster, file: &Path) -> Result<Nodes, Failure> {
    let mut nodes = Vec::new();
    for member in &cluster.nodes {
        let (id, process) = (member.id.0, start(args, cluster, file, member)?);
        write_line(&format!("node {id} at {} is process {}", member.address, process.id()))?;
        nodes.push((id, process));
    }
    Ok(nodes)
}

/// Waits until each member has either responded or exited.
async fn wait_for_start(cluster: &Cluster, nodes: &mut Nodes) {
    let waiting = async {
        for (member, (_, process)) in cluster.nodes.iter().zip(nodes) {
            while process.is_alive() && !responds(cluster, member).await {
                sleep(POLL_INTERVAL).await;
            }
        }
    };
    let _still_starting = timeout(START_TIMEOUT, waiting).await;
}

/// Whether a member has loaded its store. Only then does it accept or reject a request.
async fn responds(cluster: &Cluster, member: &Member) -> bool {
    let member = std::slice::from_ref(member);
    let answers = admin::ask_all(cluster, member, admin::TIMEOUT, admin::status).await;
    !answers.iter().any(|answer| answer.as_ref().is_err_and(LinkError::is_silence))
}

/// Prints the instructions if a majority has started. Fails if no member is running.
async fn announce(
    args: &LocalArgs,
    cluster: &Cluster,
    nodes: &mut Nodes,
    instructions: &str,
) -> Result<(), Failure> {
    let exited = nodes.iter_mut().filter_map(|(_, process)| process.ended()).count();
    let started = nodes.len() - exited;
    if started >= cluster.quorum() {
        if let Some(line) = no_failover(cluster) {
            tracing::warn!("{line}. For a new cluster, pass --witness instead of --members 2");
        }
        return write_line(instructions);
    }
    // A minority keeps running, because the user may repair and restart the other members.
    if is_any_running(&args.dir, cluster).await {
        return write_line(&format!(
            "Only {started} of {} nodes started, and the cluster needs {}. Press Ctrl-C to stop.",
            nodes.len(),
            cluster.quorum()
        ));
    }
    for (id, process) in nodes {
        exit_reason::print(*id, process, &log(&args.dir, *id));
    }
    let line =
        format!("all members have exited at startup; their logs are in {}", args.dir.display());
    Err(Failure::new(Status::Unavailable, line))
}

/// Returns the lines that explain how to use the cluster, and how to stop it.
fn instructions(args: &LocalArgs, cluster: &Cluster, file: &Path, gateway: &Gateway) -> String {
    let program = shell::program();
    let client = table::of(cluster).example.replace("FILE", &quote_os(file));
    let client = client.replacen("indelible", program, 1);
    let mut lines = vec![format!("In another terminal, run: {client}")];
    lines.extend(gateway.lines());
    // Gateway flags (such as the tokens) and node flags are not saved: users must repeat them.
    let has_flags =
        args.trace || args.restart_delay.is_some() || args.shared_flags().next().is_some();
    let again = match gateway.is_on() || has_flags {
        true => "The same command".to_owned(),
        false => format!("`{program} local {}`", quote_os(&args.dir)),
    };
    lines.push(format!("Ctrl-C stops the cluster. {again} starts it again."));
    lines.join("\n")
}

/// Reads an existing cluster file, and checks that the creation flags do not contradict it.
fn reopen(args: &LocalArgs, file: &Path) -> Result<Cluster, Failure> {
    let (cluster, id) = given_id::read_file(file)?;
    if let Some(id) = id {
        // The members read the file themselves. This is for the gateway.
        client::expect_id(&cluster, id);
    }
    let has_port = |port: &u16| {
        let first = cluster.nodes.first().and_then(|member| member.address.rsplit_once(':'));
        first.is_some_and(|(_, own)| own == port.to_string())
    };
    let port = args.port.filter(|port| !has_port(port)).map(|port| format!("--port {port}"));
    let members = args.members.filter(|count| usize::from(*count) != cluster.nodes.len());
    let members = members.map(|count| format!("--members {count}"));
    let service = args.service.filter(|service| *service != table::of(&cluster));
    let service = service.map(|service| format!("--service {}", service.name));
    let failures = args.failures.filter(|count| 2 * usize::from(*count) + 1 != cluster.nodes.len());
    let failures = failures.map(|count| format!("--f {count}"));
    let witness = (args.witness && cluster.witnesses().is_empty()).then(|| "--witness".to_owned());
    let election = args.election.filter(|election| **election != cluster.election);
    let election = election.map(|election| format!("--election {election}"));
    if let Some(flag) = port.or(members).or(service).or(failures).or(witness).or(election) {
        let line = format!(
            "{flag} does not match the existing cluster in {}; omit the flag, or choose a \
             different directory",
            args.dir.display()
        );
        return Err(Failure::new(Status::Usage, line));
    }
    Ok(cluster)
}

/// Binds the ports of all members, so that a conflict is reported here and not in a member's log.
fn reserve_ports(
    args: &LocalArgs,
    cluster: &Cluster,
    is_new: bool,
) -> Result<Vec<TcpListener>, Failure> {
    let advice = match is_new {
        true => "choose different ports with --port",
        false => {
            "check whether this cluster is already running, or stop the process that is using the \
             address"
        }
    };
    let listen = |address: &str, advice: &str| match listener::listen(address) {
        Err(listener::Error::Taken(address)) => {
            Err(Failure::new(Status::Unavailable, format!("{address} is in use; {advice}")))
        }
        listener => listener.map_err(|error| Failure::new(Status::Unavailable, error)),
    };
    let mut listeners = Vec::new();
    for member in &cluster.nodes {
        listeners.push(listen(&member.address, advice)?);
    }
    for member in &cluster.nodes {
        if let Some(address) = args.http_of(member.id.0)? {
            listeners.push(listen(&address, "choose different ports with --http")?);
        }
    }
    Ok(listeners)
}

impl LocalArgs {
    /// Returns the number of members of a new cluster.
    fn members(&self) -> Result<u16, String> {
        let needed = self.failures.map(|failures| (failures, 2 * usize::from(failures) + 1));
        let members = match (self.members, needed) {
            (_, Some((failures, needed))) if needed > MEMBERS_MAX => {
                return Err(format!("--f {failures}: must be between 0 and {}", MEMBERS_MAX / 2));
            }
            (Some(members), Some((failures, needed))) if usize::from(members) != needed => {
                return Err(format!("--f {failures} requires --members {needed}, not {members}"));
            }
            (_, Some((failures, _))) => 2 * failures + 1,
            (members, None) => members.unwrap_or(MEMBERS_DEFAULT),
        };
        if !(1..=MEMBERS_MAX).contains(&usize::from(members)) {
            return Err(format!("--members {members}: must be between 1 and {MEMBERS_MAX}"));
        }
        if self.witness && members < 3 {
            return Err(format!("--witness needs at least 3 members, not {members}"));
        }
        Ok(members)
    }

    /// Returns the flags that are the same for all members.
    fn shared_flags(&self) -> impl Iterator<Item = String> {
        let record = self.replay.is_some().then_some(journal::NODE_FLAG);
        let flags = record.into_iter().chain(commit_flag(self.commit.mode_or(CommitMode::Tail)));
        self.faults.to_flags().chain(flags.map(str::to_owned))
    }

    /// Returns a member's flags other than its id, cluster file, store and logging.
    fn flags_of(&self, cluster: &Cluster, id: u16) -> Result<Vec<OsString>, Failure> {
        let http = self.http_of(id)?.map(|address| ["--http".to_owned(), address]);
        let words = http.into_iter().flatten().chain(self.shared_flags()).map(OsString::from);
        // A killed node must not lose the end of its trace.
        let trace = self.trace.then(|| {
            let file = store(&self.dir, id).with_added_extension("trace");
            [path_flag("--trace=", &file), "--trace-at-once".into()]
        });
        let words = words.chain(trace.into_iter().flatten());
        Ok(words.chain(revival::flags(self, cluster, NodeId(id))).collect())
    }

    /// Returns a member's HTTP monitoring address, if `--http` is given.
    fn http_of(&self, id: u16) -> Result<Option<String>, Failure> {
        let Some(first) = &self.http else { return Ok(None) };
        let port = first.rsplit_once(':').and_then(|(host, port)| {
            let port = port.parse::<u16>().ok()?.checked_add(id)?;
            Some(format!("{host}:{port}"))
        });
        let too_high = || {
            Failure::new(
                Status::Usage,
                format!(
                    "--http {first}: the members use consecutive ports, and the last would exceed \
                     65535"
                ),
            )
        };
        port.ok_or_else(too_high).map(Some)
    }
}

/// Returns the new cluster that the flags describe.
fn describe(args: &LocalArgs) -> Result<Cluster, Failure> {
    let usage = |line: String| Failure::new(Status::Usage, line);
    let members = args.members().map_err(usage)?;
    let (port, service) =
        (args.port.unwrap_or(PORT_DEFAULT), args.service.unwrap_or(table::DEFAULT));
    let last = port.checked_add(members - 1);
    let last = last.ok_or_else(|| {
        usage(format!(
            "--port {port}: the members use consecutive ports, and the last would exceed 65535"
        ))
    })?;
    let addresses: Vec<_> = (port..=last).map(|port| format!("127.0.0.1:{port}")).collect();
    let name = std::path::absolute(&args.dir).map_err(|error| Failure::system(&error))?;
    let name = name.file_name().unwrap_or_default().to_string_lossy();
    let mut cluster = service.configure(Cluster::from_addresses(&name, &addresses)?);
    if let Some(last) = cluster.nodes.last_mut() {
        last.witness = args.witness;
    }
    if let Some(election) = args.election {
        if !ELECTION_RANGE.contains(&*election) {
            return Err(usage(format!("--election {election}: must be between 50ms and 10min")));
        }
        cluster.election = *election;
    }
    Ok(cluster)
}

/// Creates the stores, and then the cluster file, whose presence shows that all stores exist.
fn create(args: &LocalArgs, cluster: &Cluster, file: &Path) -> Result<(), Failure> {
    for member in &cluster.nodes {
        let identity = Identity::of_first_store(&cluster.identity(), member.id);
        Store::format(&store(&args.dir, member.id.0), &identity, Options { ballast_bytes: 0 })?;
    }
    Ok(cluster.write(file)?)
}

fn log(dir: &Path, id: u16) -> PathBuf {
    store(dir, id).with_extension("log")
}

fn start(
    args: &LocalArgs,
    cluster: &Cluster,
    file: &Path,
    member: &Member,
) -> Result<Process, Failure> {
    let (dir, id) = (&args.dir, member.id.0);
    let flags = args.flags_of(cluster, id)?;
    let program = std::env::current_exe().map_err(|error| Failure::system(&error))?;
    let args = [
        "node".into(),
        format!("--id={id}").into(),
        path_flag("--cluster-file=", file),
        path_flag("--store=", &store(dir, id)),
    ];
    let args = args.into_iter().chain(flags).chain(logging::flags().into_iter().map(Into::into));
    Process::spawn(&program, args, Output::Nowhere, &log(dir, id))
        .map_err(|error| Failure::system(&error))
}

/// Reports members that exit, and returns when none is left, whoever has started them.
async fn watch(
    args: &LocalArgs,
    cluster: &Cluster,
    nodes: &mut Nodes,
    journal: &mut Journal,
) -> Result<(), Failure> {
    // The handler comes before the first check, so that no exit is missed.
    let mut exits = signal(SignalKind::child()).map_err(|error| Failure::system(&error))?;
    loop {
        // Ctrl-C also reaches the members. The delay lets this process see it first.
        sleep(POLL_INTERVAL).await;
        for (id, mut process) in nodes.extract_if(.., |(_, process)| !process.is_alive()) {
            record_exit(journal, id, &mut process);
            report(args, cluster, id, process)?;
        }
        if nodes.is_empty() {
            break;
        }
        // The timeout covers a parent process that has left SIGCHLD blocked.
        let _ = timeout(SLOW_POLL_INTERVAL, exits.recv()).await;
    }
    while is_any_running(&args.dir, cluster).await {
        sleep(SLOW_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Whether any member runs. An open store shows even a member that is starting or paused. Only a
/// member that has moved to another folder must answer.
async fn is_any_running(dir: &Path, cluster: &Cluster) -> bool {
    if !members_with_open_store(dir, cluster).is_empty() {
        return true;
    }
    let answers = admin::ask_all(cluster, &cluster.nodes, STATUS_TIMEOUT, admin::status).await;
    answers.iter().any(Result::is_ok)
}

/// Returns the members whose stores in this folder are in use.
fn members_with_open_store(dir: &Path, cluster: &Cluster) -> Vec<NodeId> {
    let identity = cluster.identity();
    let is_open =
        |node: &NodeId| matches!(Store::is_free(&store(dir, node.0), &identity, *node), Ok(false));
    cluster.nodes.iter().map(|member| member.id).filter(is_open).collect()
}

/// Records the exit of a member, if its process has ended.
fn record_exit(journal: &mut Journal, id: u16, process: &mut Process) {
    if let Some(status) = process.ended() {
        journal.record_exit(NodeId(id), Cause::Other(status));
    }
}

fn report(
    args: &LocalArgs,
    cluster: &Cluster,
    id: u16,
    mut process: Process,
) -> Result<(), Failure> {
    exit_reason::print(id, &mut process, &log(&args.dir, id));
    let flags = args.flags_of(cluster, id)?;
    let flags = flags.iter().fold(String::new(), |all, flag| all + " " + &quote_os(flag));
    let start = match revival::replicas(cluster).any(|node| node.0 == id) {
        true => "If the primary does not restart it automatically",
        false => "To start it again",
    };
    let dir = &args.dir;
    let ended = process.ended().map_or_else(String::new, |status| format!(" ({status})"));
    let (store, file) = (quote_os(store(dir, id)), quote_os(dir.join(CLUSTER_FILE)));
    write_line(&format!(
        "node {id} exited{ended}; its log is {}. {start}, run this in another terminal: {} \
         node -f {file} --id {id} --store {store}{flags}",
        log(dir, id).display(),
        shell::program()
    ))
}

/// Sends SIGTERM to all members, and waits for them to exit. Kills the rest after a timeout.
async fn stop(mut nodes: Nodes) {
    nodes.iter_mut().for_each(|(_, process)| process.terminate());
    let all_end = async {
        while nodes.iter_mut().any(|(_, process)| process.is_alive()) {
            sleep(POLL_INTERVAL).await;
        }
    };
    // Dropping `nodes` kills any process that is still alive.
    let _ = timeout(STOP_TIMEOUT, all_end).await;
}
