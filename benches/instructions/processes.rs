//! Counts the instructions of the leader, of a follower, and of the clients or the gateway.
//!
//! A count covers all threads of a process while the clients run, and excludes the handshakes. The
//! clients of the native protocol run in a second copy of this program.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use indelible::client::Probe;
use indelible::internals::tools::local::Ports;
use indelible::net::tls::{self, Mode, Tls};
use indelible::services::poll::client::{PollClient, Terms};
use indelible::{Cluster, NodeStatus, Role};
use tempfile::TempDir;
use tokio::io::AsyncBufReadExt;
use tokio::net::TcpStream;

use crate::Count;
use crate::callgrind::Process;
use crate::support::{self, Outcome};
use crate::workloads::{self, OPERATIONS, Setup, Workload};

/// The argument that makes this program run the clients of one workload.
pub(crate) const CLIENT_ROLE: &str = "--clients";

/// The size of batches depends on timing, so these counts vary more than those of components.
const TOLERANCE: f64 = 0.15;

/// The additional tolerance for timers, whose work grows with the duration of a run. They account
/// for most of a follower's count while the clients only read.
const TIMER_INSTRUCTIONS: u64 = 1000;

const NODES: usize = 3;
const CLUSTER_FILE: &str = "cluster.toml";

/// The longest wait for a process to start or to catch up.
const WAIT_MAX: Duration = Duration::from_secs(120);

/// A running cluster. The fields are dropped in order, so the processes end first.
struct Servers {
    setup: Setup,
    nodes: Vec<Process>,
    /// The gateway, with its address.
    gateway: Option<(Process, String)>,
    cluster: Cluster,
    folder: TempDir,
    _ports: Ports,
}

/// Counts the workloads whose names contain `part`.
pub(crate) async fn count(part: &str) -> Outcome<Vec<Count>> {
    let profiles = Path::new(env!("CARGO_TARGET_TMPDIR")).join("profiles");
    fs::create_dir_all(&profiles)?;
    println!("profiles: {}", profiles.display());
    let (mut running, mut counts) = (None::<Servers>, Vec::new());
    for workload in workloads::all().filter(|workload| workload.name.contains(part)) {
        running.take_if(|servers| servers.setup != workload.setup);
        let servers = match &mut running {
            Some(servers) => servers,
            None => running.insert(Servers::start(workload.setup).await?),
        };
        counts.extend(servers.count(workload, &profiles).await?);
    }
    Ok(counts)
}

/// Connects the clients of a workload, and then runs it. After each of the two steps, prints a line
/// and waits for one, so that the parent can start and stop the count.
pub(crate) async fn run_clients(name: &str, folder: &Path) -> Outcome<()> {
    let workload = workloads::all().find(|it| it.name == name).ok_or("unknown workload")?;
    let cluster = Cluster::read(&folder.join(CLUSTER_FILE))?;
    install_certificate(&cluster, folder)?;
    let mut orders = tokio::io::BufReader::new(tokio::io::stdin()).lines();
    let callers = workload.connect(&cluster, None).await?;
    println!("connected");
    orders.next_line().await?;
    let _connected = workloads::run(callers).await?;
    println!("finished");
    orders.next_line().await?;
    Ok(())
}

fn install_certificate(cluster: &Cluster, folder: &Path) -> Outcome<()> {
    let certificate = folder.join("certs/client-ops");
    tls::install(cluster, Tls::read(Mode::Require, &certificate, cluster, None)?);
    Ok(())
}

impl Servers {
    async fn start(setup: Setup) -> Outcome<Servers> {
        let (folder, ports) = (tempfile::tempdir_in(support::data())?, Ports::reserve(NODES + 1)?);
        let address = |index| format!("127.0.0.1:{}", ports.port(index));
        // This process has one certificate for each cluster name.
        let name = format!("instructions-{}", fastrand::u32(..));
        let addresses: Vec<String> = (0..NODES).map(address).collect();
        let mut cluster = Cluster::from_addresses(&name, &addresses)?.with_all_services();
        // A node in valgrind is too slow for the default.
        cluster.election = Duration::from_secs(10);
        let (program, path) = (std::path::absolute(support::program())?, folder.path());
        cluster.write(&path.join(CLUSTER_FILE))?;
        let commit = match setup {
            Setup::Native(commit) => {
                let text = format!("{}\n[tls]\nadmins = [\"ops\"]\n", cluster.to_toml());
                fs::write(path.join(CLUSTER_FILE), text)?;
                let mut certs = Command::new(&program);
                certs.args(["certs", "make", "-f", CLUSTER_FILE, "--out", "certs"]);
                let output = certs.current_dir(path).output()?;
                if !output.status.success() {
                    return Err(String::from_utf8_lossy(&output.stderr).into());
                }
                install_certificate(&cluster, path)?;
                commit
            }
            Setup::Gateway => "tail",
        };
        let start = |name: &str, args: &[&str]| -> Outcome<Process> {
            let log = File::create(path.join(format!("{name}.log")))?;
            Process::start(path.join(name), &program, |command| {
                command.args(args).current_dir(path).stdout(Stdio::null()).stderr(log)
            })
        };
        let start_node = |id: usize| {
            let (id, store) = (id.to_string(), format!("store-{id}"));
            let own = ["--init", "--id", &id, "--store", &store, "--commit", commit];
            start(&format!("node-{id}"), &[&["node", "-f", CLUSTER_FILE], &own[..]].concat())
        };
        let nodes = (0..NODES).map(start_node).collect::<Outcome<_>>()?;
        let mut gateway = None;
        if setup == Setup::Gateway {
            let at = address(NODES);
            let process = start("gateway", &["web", CLUSTER_FILE, "--api", &at])?;
            retry(async || Ok(TcpStream::connect(&at).await?)).await?;
            gateway = Some((process, at));
        }
        let servers = Servers { setup, nodes, gateway, cluster, folder, _ports: ports };
        retry(async || servers.check_backups().await).await?;
        Ok(servers)
    }

    /// Fails unless both followers have joined as backups of the poll service. Until then, they
    /// keep connecting to the leader, and those handshakes would count.
    async fn check_backups(&self) -> Outcome<()> {
        let roles = PollClient::open(&self.cluster, Terms::default()).office().await?;
        if roles.backups.len() < NODES - 1 { Err("a backup has not joined".into()) } else { Ok(()) }
    }

    /// Returns the leader. Fails unless all nodes vote, and have applied the same slots.
    async fn settled_leader(&self) -> Outcome<usize> {
        let mut statuses: Vec<NodeStatus> = Vec::new();
        for member in &self.cluster.nodes {
            let mut probe =
                Probe::dial(&member.address, &self.cluster.identity(), WAIT_MAX).await?;
            statuses.push(probe.status().await?);
        }
        if !statuses.iter().all(|status| status.votes && status.applied == statuses[0].applied) {
            return Err("a node has not caught up".into());
        }
        Ok(statuses.iter().position(|it| it.role == Role::Leader).ok_or("no node is the leader")?)
    }

    /// Runs a workload, and returns the counts of its three processes.
    async fn count(&mut self, workload: Workload, profiles: &Path) -> Outcome<Vec<Count>> {
        workload.store_keys(&self.cluster).await?;
        let leader = retry(async || self.settled_leader().await).await?;
        let [leader_node, follower] =
            self.nodes.get_disjoint_mut([leader, (leader + 1) % NODES])?;
        let mut processes = vec![("leader", leader_node), ("follower", follower)];
        let mut clients;
        // Closing the connections must not count.
        let _connected;
        if let Some((gateway, address)) = &mut self.gateway {
            let callers = workload.connect(&self.cluster, Some(address)).await?;
            processes.push(("gateway", gateway));
            processes.iter().try_for_each(|(_, process)| process.begin())?;
            _connected = workloads::run(callers).await?;
        } else {
            clients = start_clients(workload, self.folder.path())?;
            read_line(&mut clients)?;
            processes.iter().try_for_each(|(_, process)| process.begin())?;
            clients.begin()?;
            writeln!(clients.child.stdin.as_ref().ok_or("the clients have no input")?)?;
            read_line(&mut clients)?;
            processes.push(("client", &mut clients));
        }
        let mut counts = Vec::new();
        // The follower is not needed for a majority, so it may still be applying the last slots.
        processes.sort_by_key(|(role, _)| *role == "follower");
        for (role, process) in processes {
            let name = format!("{}/{role}", workload.name);
            let profile: PathBuf = profiles.join(name.replace('/', "-"));
            let instructions = process.end(&profile)? / OPERATIONS as u64;
            counts.push(Count {
                name,
                instructions,
                tolerance: TOLERANCE,
                slack: TIMER_INSTRUCTIONS,
            });
        }
        if retry(async || self.settled_leader().await).await? != leader {
            return Err(format!("the leader changed during {}", workload.name).into());
        }
        Ok(counts)
    }
}

fn start_clients(workload: Workload, folder: &Path) -> Outcome<Process> {
    Process::start(folder.join("clients"), &std::env::current_exe()?, |command| {
        command.args([CLIENT_ROLE, workload.name]).arg(folder);
        command.stdin(Stdio::piped()).stdout(Stdio::piped())
    })
}

/// Waits for the next line of the clients, which print nothing more until they are told to continue.
fn read_line(clients: &mut Process) -> Outcome<()> {
    let output = clients.child.stdout.as_mut().ok_or("the clients have no output")?;
    match BufReader::new(output).read_line(&mut String::new())? {
        0 => Err("the clients have failed".into()),
        _ => Ok(()),
    }
}

/// Repeats an attempt until it succeeds, for at most [`WAIT_MAX`].
async fn retry<T>(attempt: impl AsyncFn() -> Outcome<T>) -> Outcome<T> {
    let started = Instant::now();
    loop {
        match attempt().await {
            Err(_) if started.elapsed() < WAIT_MAX => {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            outcome => return outcome,
        }
    }
}
