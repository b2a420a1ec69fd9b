//! A rolling upgrade of an application's service, whose second version adds a command and a field.

use std::error::Error;
use std::path::Path;
use std::process::{Command, ExitCode};

use indelible::cluster::Service;
use indelible::internals::tools::local::tied;
use indelible::internals::wire::codec;
use indelible::storage::wal;
use indelible::{Archive, Client, Cluster, Context, NodeId, Pace, StateMachine, Storage, server};
use libtest_mimic::{Failed, Trial};
use tokio::time::timeout;

use super::for_own_service;
use crate::support::{
    Child, Run, TIMEOUT, TestCluster, certificates, command, only, options, test, until,
};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("library::versions::a_service_is_upgraded_node_by_node", rolling_upgrade),
        test(
            "library::versions::a_witness_suits_every_version_of_a_custom_service",
            custom_witness,
        ),
    ]
}

pub(crate) const ROLES: &[(&str, crate::Role)] = &[("votes-node", |words| match run_node(words) {
    Ok(()) => ExitCode::SUCCESS,
    Err(error) => {
        eprintln!("the node ends: {error}");
        ExitCode::FAILURE
    }
})];

const OUTDATED: &str = "version 2 of the service, but this binary supports only versions up to 1";

/// Counts the commands `yes`, and from version 2 on also `no`.
struct Votes {
    newest: u32,
    yes: u64,
    no: Option<u64>,
}

impl StateMachine for Votes {
    fn service(&self) -> &'static str {
        "votes"
    }

    fn newest_version(&self) -> u32 {
        self.newest
    }

    fn required_version(&self, command: &[u8]) -> u32 {
        if command == b"no" { self.newest } else { 1 }
    }

    fn activate(&mut self, _version: u32) {
        self.no = Some(0);
    }

    fn apply(&mut self, _: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        let count = match (command, &mut self.no) {
            (b"yes", _) => &mut self.yes,
            (b"no", Some(no)) => no,
            _ => return b"unknown".to_vec(),
        };
        *count += 1;
        count.to_string().into()
    }

    fn query(&self, _: &[u8], _: &Archive) -> Vec<u8> {
        Vec::new()
    }

    fn snapshot(&self) -> Vec<u8> {
        self.no.map_or_else(|| codec::encode(&self.yes), |no| codec::encode(&(self.yes, no)))
    }

    fn restore(&mut self, snapshot: &[u8]) {
        match &mut self.no {
            Some(no) => (self.yes, *no) = codec::decode(snapshot).expect("of version 2"),
            None => self.yes = codec::decode(snapshot).expect("of version 1"),
        }
    }
}

/// Runs a node. The arguments are the newest version that it knows, the store, the cluster file,
/// and perhaps the flag `--tied`.
#[tokio::main]
async fn run_node(words: &[String]) -> Result<(), Box<dyn Error>> {
    let [newest, store, file, flags @ ..] = words else { return Err("words are missing".into()) };
    if let [flag] = flags {
        tied::die_with(flag.trim_start_matches("--tied=").parse()?)?;
    }
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let (cluster, storage) = (Cluster::read(Path::new(file))?, Storage::open(Path::new(store))?);
    certificates::install_own(&cluster, Path::new(file))?;
    let pace = Pace { snapshot_slots: 8, margin_slots: 0, checkpoint_slots: 2, ..Pace::default() };
    let options = server::Options { pace, ..server::Options::of(&storage) };
    let machine = Votes { newest: newest.parse()?, yes: 0, no: None };
    Ok(indelible::Server::new(&cluster, options)
        .run(storage, machine, std::future::pending())
        .await?)
}

fn program(cluster: &TestCluster, node: u16, newest: u32) -> Result<Command, Failed> {
    let mut role = command(std::env::current_exe()?, &format!("--role votes-node {newest}"));
    cluster
        .as_node(NodeId(node), &mut role)
        .arg(cluster.store(NodeId(node)))
        .arg(cluster.cluster_file());
    Ok(role)
}

fn start(cluster: &TestCluster, node: u16, newest: u32) -> Result<Option<Child>, Failed> {
    cluster.spawn(NodeId(node), &mut program(cluster, node, newest)?).map(Some)
}

/// Sends a command this many times, and returns the last reply.
async fn send(client: &Client, command: &'static str, times: u32) -> Result<String, Failed> {
    let mut last = None;
    for _ in 0..times {
        last = timeout(TIMEOUT, client.submit(command.into()).await?.reply()).await??.body;
    }
    Ok(String::from_utf8(last.ok_or("no reply")?.into())?)
}

async fn wait_for_status(cluster: &TestCluster, line: &str) -> Result<(), Failed> {
    let status = async || cluster.command("status").run_async().await;
    until(line, async || Ok(status().await?.out.lines().any(|it| it == line))).await
}

/// Fails if mixed programs diverge, if a refusal lacks the member or ends the session, or if the
/// active version is lost in a transfer, a restart or a backup. Also fails if an older program runs
/// on after the activation.
async fn rolling_upgrade() -> Result<(), Failed> {
    let mut cluster = for_own_service(3)?;
    let mut nodes = [start(&cluster, 0, 1)?, start(&cluster, 1, 1)?, start(&cluster, 2, 1)?];
    let client = Client::connect(cluster.cluster());
    for node in [0, 1] {
        send(&client, "yes", 10).await?;
        nodes[usize::from(node)] = None;
        nodes[usize::from(node)] = start(&cluster, node, 2)?;
    }
    wait_for_status(&cluster, "service version 1 is active; version 2 waits for node 2").await?;
    // An old leader would reply as its version does.
    nodes[2] = None;
    let refusal = send(&client, "no", 1).await?;
    assert!(
        refusal.contains("requires service version 2") && refusal.contains("node 2"),
        "{refusal}"
    );
    assert_eq!(send(&client, "yes", 10).await?, "30");

    nodes[2] = start(&cluster, 2, 2)?;
    wait_for_status(&cluster, "service version 2 is active").await?;
    cluster.wait_for_log(NodeId(0), "service version 2 is now active").await?;
    nodes[2] = None;
    assert_eq!(send(&client, "no", 100).await?, "100");

    // A new store gets the version with a snapshot.
    cluster.wipe(NodeId(2))?;
    let (store, options) = (cluster.store(NodeId(2)), wal::Options { ballast_bytes: 0 });
    server::format_replacement(&store, cluster.cluster(), NodeId(2), options).await?;
    for _ in ["the transfer", "the store"] {
        program(&cluster, 2, 1)?.run_async().await?.fails(1, OUTDATED)?;
    }
    nodes[2] = start(&cluster, 2, 2)?;
    cluster.wait_for_log(NodeId(2), "caught up; this node is now a voting member").await?;
    nodes[0] = None;
    assert_eq!(send(&client, "no", 1).await?, "101");

    cluster.when_available("backup --to votes.backup").await?.success()?;
    let mut restored = for_own_service(1)?;
    restored.wipe(NodeId(0))?;
    let mut restore = restored.on_store(NodeId(0), "restore --id=0 --ballast=0");
    restore.arg(cluster.path("votes.backup")).run()?.success()?;
    program(&restored, 0, 1)?.run_async().await?.fails(1, OUTDATED)?;
    let _node = start(&restored, 0, 2)?;
    assert_eq!(send(&Client::connect(restored.cluster()), "no", 1).await?, "102");
    Ok(())
}

/// Fails if `indelible node`, which knows only version 1 of `chat`, holds back a custom service.
async fn custom_witness() -> Result<(), Failed> {
    let mut cluster = TestCluster::new(options(3), |mut cluster: Cluster| {
        cluster.nodes[2].witness = true;
        only(Service::Chat)(cluster)
    })?;
    cluster.restart(&[NodeId(2)]).await?;
    let _replicas = [start(&cluster, 0, 2)?, start(&cluster, 1, 2)?];
    wait_for_status(&cluster, "service version 2 is active").await?;
    assert_eq!(send(&Client::connect(cluster.cluster()), "no", 1).await?, "1");
    Ok(())
}
