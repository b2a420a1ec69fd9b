//! `indelible local`: a whole cluster on this machine, in one folder.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::address;
use super::revive::flag;
use crate::cli::common::args::service;
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::logging;
use crate::cli::lock::interrupted;
use crate::cli::write_line;
use crate::cluster::{Cluster, MEMBERS_MAX, Member};
use crate::server::transport::listener;
use crate::services::table::{self, ServiceSpec};
use crate::storage::wal::{Identity, Options, Store};
use crate::tools::local::process::{Output, Process};

/// Run a whole cluster on this machine.
///
/// The first start creates a folder with a cluster file, `cluster.toml`, and a store for each
/// member. Later starts reuse these. Ctrl-C stops all members, and the folder stays.
///
/// Each member is a process of its own and logs to a file in the folder. Kill one to see how the
/// others go on: `local` prints the command that starts it again.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible local room
  indelible local vault --service lock --port 7200")]
pub(crate) struct LocalArgs {
    /// Folder of the cluster. Its name becomes the name of a new cluster
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Number of members of a new cluster, 3 by default
    #[arg(long, env = "INDELIBLE_MEMBERS", value_name = "N")]
    members: Option<u16>,
    /// Port of member 0 of a new cluster, 7100 by default. The other members get the next ports
    #[arg(long, env = "INDELIBLE_PORT")]
    port: Option<u16>,
    #[arg(help = format!(
        "Service of a new cluster: {}. By default {}", table::names(), table::DEFAULT.name
    ))]
    #[arg(long, env = "INDELIBLE_SERVICE", value_parser = service)]
    service: Option<&'static ServiceSpec>,
    /// Serve metrics and health checks, as `node --http` does: member 0 at this address, and the
    /// others on the next ports
    #[arg(long, env = "INDELIBLE_HTTP", value_name = "HOST:PORT", value_parser = address)]
    http: Option<String>,
}

const MEMBERS_DEFAULT: u16 = 3;

const PORT_DEFAULT: u16 = 7100;

/// The pause between two looks at the processes.
const LOOK: Duration = Duration::from_millis(100);

/// The time that a member may take to stop.
const PATIENCE: Duration = Duration::from_secs(10);

pub(crate) fn run(args: &LocalArgs) -> Result<(), Failure> {
    let file = args.dir.join("cluster.toml");
    let runtime = crate::cli::runtime()?;
    let cluster = {
        let _sockets_need_it = runtime.enter();
        if file.exists() { reopen(args, &file)? } else { create(args, &file)? }
    };
    let mut nodes = Vec::new();
    for member in &cluster.nodes {
        let (id, process) = (member.id.0, start(args, &file, member)?);
        write_line(&format!("node {id} at {} is process {}", member.address, process.id()))?;
        nodes.push((id, process));
    }
    let dir = args.dir.display();
    let client = table::of(&cluster).example.replace("FILE", &file.to_string_lossy());
    write_line(&format!("In another terminal, type: {client}"))?;
    write_line(&format!("Ctrl-C stops the cluster. `indelible local {dir}` starts it again."))?;
    runtime.block_on(async {
        tokio::select! {
            biased;
            _ = interrupted()? => stop(nodes).await,
            failed = watch(args, &mut nodes) => failed,
        }
    })
}

/// Reads the cluster of an earlier start. Flags for a new cluster must fit it.
fn reopen(args: &LocalArgs, file: &Path) -> Result<Cluster, Failure> {
    let cluster = Cluster::read(file)?;
    let has_port = |port: &u16| {
        let first = cluster.nodes.first().and_then(|member| member.address.rsplit_once(':'));
        first.is_some_and(|(_, own)| own == port.to_string())
    };
    let port = args.port.filter(|port| !has_port(port)).map(|port| format!("--port {port}"));
    let members = args.members.filter(|count| usize::from(*count) != cluster.nodes.len());
    let members = members.map(|count| format!("--members {count}"));
    let service = args.service.filter(|service| *service != table::of(&cluster));
    let service = service.map(|service| format!("--service {}", service.name));
    if let Some(flag) = port.or(members).or(service) {
        let line = format!(
            "{flag} does not fit the cluster that {} has already: leave the flag out, or choose \
             another folder",
            args.dir.display()
        );
        return Err(Failure::new(Status::Usage, line));
    }
    let advice = "end the program that listens there, perhaps a member of this cluster";
    check_ports(args, &cluster, advice)?;
    Ok(cluster)
}

/// Fails if one of the ports is in use. The member could only log this.
fn check_ports(args: &LocalArgs, cluster: &Cluster, advice: &str) -> Result<(), Failure> {
    let listen = |address: &str, advice: &str| match listener::listen(address) {
        Err(listener::Error::Taken(address)) => {
            Err(Failure::new(Status::Unavailable, format!("{address} is in use: {advice}")))
        }
        listener => listener.map_err(|error| Failure::new(Status::Unavailable, error)),
    };
    // All stay open until the end, so that no two members share a port.
    let mut listeners = Vec::new();
    for member in &cluster.nodes {
        listeners.push(listen(&member.address, advice)?);
    }
    for member in &cluster.nodes {
        if let Some(address) = args.http_of(member.id.0)? {
            listeners.push(listen(&address, "choose other ports with --http")?);
        }
    }
    Ok(())
}

impl LocalArgs {
    /// Returns the address at which a member answers monitors, if there is one.
    fn http_of(&self, id: u16) -> Result<Option<String>, Failure> {
        let Some(first) = &self.http else { return Ok(None) };
        let port = first.rsplit_once(':').and_then(|(host, port)| {
            let port = port.parse::<u16>().ok()?.checked_add(id)?;
            Some(format!("{host}:{port}"))
        });
        let too_high = || Failure::new(Status::Usage, format!("--http {first}: give a lower port"));
        port.ok_or_else(too_high).map(Some)
    }
}

/// Creates the stores and the cluster file. The file is the last: where it is, all is.
fn create(args: &LocalArgs, file: &Path) -> Result<Cluster, Failure> {
    let usage = |line: String| Failure::new(Status::Usage, line);
    let members = args.members.unwrap_or(MEMBERS_DEFAULT);
    let (port, service) =
        (args.port.unwrap_or(PORT_DEFAULT), args.service.unwrap_or(table::DEFAULT));
    if !(1..=MEMBERS_MAX).contains(&usize::from(members)) {
        return Err(usage(format!("--members {members}: give 1 to {MEMBERS_MAX}")));
    }
    let last = port.checked_add(members - 1);
    let last = last.ok_or_else(|| usage(format!("--port {port}: give a lower one")))?;
    let addresses: Vec<_> = (port..=last).map(|port| format!("127.0.0.1:{port}")).collect();
    let name = std::path::absolute(&args.dir).map_err(|error| Failure::system(&error))?;
    let name = name.file_name().unwrap_or_default().to_string_lossy();
    let cluster = service.configure(Cluster::from_addresses(&name, &addresses)?);
    check_ports(args, &cluster, "choose other ports with --port")?;
    for member in &cluster.nodes {
        let identity = Identity::of_first_store(&cluster.identity(), member.id);
        Store::format(&store(&args.dir, member.id.0), &identity, Options { ballast_bytes: 0 })?;
    }
    cluster.write(file)?;
    Ok(cluster)
}

fn store(dir: &Path, id: u16) -> PathBuf {
    dir.join(format!("node-{id}"))
}

fn log(dir: &Path, id: u16) -> PathBuf {
    dir.join(format!("node-{id}.log"))
}

fn start(args: &LocalArgs, file: &Path, member: &Member) -> Result<Process, Failure> {
    let (dir, id) = (&args.dir, member.id.0);
    let http = args.http_of(id)?.map(|address| format!("--http={address}").into());
    let program = std::env::current_exe().map_err(|error| Failure::system(&error))?;
    let args = [
        "node".into(),
        format!("--id={id}").into(),
        flag("--cluster-file=", file),
        flag("--store=", &store(dir, id)),
    ];
    let args = args.into_iter().chain(http).chain(logging::flags().into_iter().map(Into::into));
    Process::spawn(&program, args, Output::Nowhere, &log(dir, id))
        .map_err(|error| Failure::system(&error))
}

/// Reports members that end, and fails when none is left.
async fn watch(args: &LocalArgs, nodes: &mut Vec<(u16, Process)>) -> Result<(), Failure> {
    while !nodes.is_empty() {
        sleep(LOOK).await;
        for (id, process) in nodes.extract_if(.., |(_, process)| !process.is_alive()) {
            report(args, id, process)?;
        }
    }
    Err(Failure::new(Status::Unavailable, "all members have ended"))
}

fn report(args: &LocalArgs, id: u16, mut process: Process) -> Result<(), Failure> {
    let http = args.http_of(id)?.map_or_else(String::new, |address| format!(" --http {address}"));
    let dir = &args.dir;
    let ended = process.ended().map_or_else(String::new, |status| format!(" ({status})"));
    let (log, store) = (log(dir, id), store(dir, id));
    let (log, store, file) = (log.display(), store.display(), dir.join("cluster.toml"));
    write_line(&format!(
        "node {id} has ended{ended}, and its log is {log}. To start it again, type in another \
         terminal: indelible node -f {} --id {id} --store {store}{http}",
        file.display()
    ))
}

/// Asks all members to end, and waits until they have. One that takes too long is killed.
async fn stop(mut nodes: Vec<(u16, Process)>) -> Result<(), Failure> {
    nodes.iter_mut().for_each(|(_, process)| process.terminate());
    let all_end = async {
        while nodes.iter_mut().any(|(_, process)| process.is_alive()) {
            sleep(LOOK).await;
        }
    };
    // Whoever is alive after that ends with its entry here.
    let _ = timeout(PATIENCE, all_end).await;
    Ok(())
}
