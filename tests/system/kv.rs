//! `examples/kv.rs` under kills: acknowledged writes stay, and each compare-and-set counts once.
//!
//! Each node is a process of its own, killed with SIGKILL while four clients write. One-line bugs
//! that turn it red: a store that is made anew in place of being opened again; `restore` of the
//! example does nothing; `apply` does not compare.

use std::error::Error;
use std::fs;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use indelible::node::Pace;
use indelible::paxos::Incarnation;
use indelible::storage::wal;
use indelible::tools::local::tied;
use indelible::wire::client::NodeStatus;
use indelible::{Client, Cluster, NodeId, Storage, server};
use libtest_mimic::{Failed, Trial};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::scale;
use crate::support::{Child, PATIENCE, TestCluster, command, test, until};

#[path = "../../examples/kv.rs"]
#[allow(dead_code, missing_docs, unreachable_pub, reason = "a program, used in parts here")]
pub(crate) mod example;

use example::{Kv, read, write};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("kv::acknowledged_writes_survive_kills", async || {
            timeout(3 * PATIENCE, survive()).await?
        }),
        test("kv::a_lost_store_is_noticed_and_replaced", async || {
            timeout(3 * PATIENCE, lose_a_store()).await?
        }),
        test("kv::two_empty_folders_begin_no_second_history", async || {
            timeout(3 * PATIENCE, lose_two_stores()).await?
        }),
    ]
}

/// The role of a node.
pub(crate) const ROLES: &[(&str, crate::Role)] = &[("kv-node", |words| match run_node(words) {
    Ok(()) => ExitCode::SUCCESS,
    Err(error) => {
        eprintln!("a node of the key-value store ends: {error}");
        ExitCode::FAILURE
    }
})];

const NODES: usize = 3;

/// Clients that write at the same time.
const CLIENTS: u32 = 4;

/// The key that all clients count up.
const SHARED: &str = "shared";

/// So often that restarts meet snapshots and a trimmed log.
const PACE: Pace = Pace { snapshot_slots: 100, margin_slots: 20, ..Pace::NEVER };

/// Runs a node. The words are its id, its store, the cluster file, and the flag `--tied`.
#[tokio::main]
async fn run_node(words: &[String]) -> Result<(), Box<dyn Error>> {
    let [id, folder, file, tied] = words else { return Err("words are missing".into()) };
    tied::die_with(tied.trim_start_matches("--tied=").parse()?)?;
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let cluster = Cluster::read(Path::new(file))?;
    let storage = Storage::open_or_format(Path::new(folder), &cluster, NodeId(id.parse()?))?;
    let options = server::Options { pace: PACE, ..server::Options::of(&storage) };
    Ok(server::run(&cluster, options, storage, Kv::default(), std::future::pending()).await?)
}

/// Starts a cluster whose nodes format their own stores.
fn start() -> Result<(TestCluster, [Option<Child>; NODES]), Failed> {
    let mut rig = TestCluster::formatted(NODES as u16)?;
    (0..NODES as u16).try_for_each(|id| rig.wipe(NodeId(id)))?;
    let nodes = [Some(spawn(&rig, 0)?), Some(spawn(&rig, 1)?), Some(spawn(&rig, 2)?)];
    Ok((rig, nodes))
}

fn spawn(rig: &TestCluster, id: usize) -> Result<Child, Failed> {
    let node = NodeId(id.try_into()?);
    let mut role = command(std::env::current_exe()?, &format!("--role kv-node {id}"));
    rig.spawn(node, role.arg(rig.store(node)).arg(rig.cluster_file()))
}

async fn survive() -> Result<(), Failed> {
    let (rig, mut nodes) = start()?;
    let (stop, stopped) = watch::channel(false);
    let acknowledged = Arc::new(AtomicU64::new(0));
    let clients: Vec<_> = (0..CLIENTS)
        .map(|number| {
            let (client, stopped) = (Client::connect(rig.cluster()), stopped.clone());
            let acknowledged = Arc::clone(&acknowledged);
            tokio::spawn(async move {
                let counted = count_up(&client, number, &stopped, &acknowledged).await;
                counted.map_err(|error| format!("client {number}: {error}"))
            })
        })
        .collect();
    let mut rng = fastrand::Rng::with_seed(scale::seed());
    for kill in 0..scale::kills() as usize {
        let goal = acknowledged.load(Ordering::Relaxed) + rng.u64(1..100);
        // A client ends early if it has found something wrong.
        let has_ended = || clients.iter().any(JoinHandle::is_finished);
        let is_due = async || Ok(acknowledged.load(Ordering::Relaxed) >= goal || has_ended());
        until("further writes are acknowledged", is_due).await?;
        // One of three does not stop the others; two do, until they are back.
        let victims = &[kill % NODES, (kill + 1) % NODES][..1 + kill % 2];
        victims.iter().for_each(|id| nodes[*id] = None);
        for id in victims {
            nodes[*id] = Some(spawn(&rig, *id)?);
        }
    }
    stop.send(true)?;
    let mut counted = 0;
    for client in clients {
        counted += client.await??;
    }
    let shared = read(&Client::connect(rig.cluster()), SHARED).await?;
    assert_eq!(shared, counted.to_string(), "each compare-and-set that was acknowledged, once");
    Ok(())
}

/// A node whose folder is gone makes an empty store, but never votes from it. One that replaces the
/// lost store votes.
async fn lose_a_store() -> Result<(), Failed> {
    let (mut rig, mut nodes) = start()?;
    let client = Client::connect(rig.cluster());
    assert_eq!(write(&client, "colour", None, "blue").await?, "ok");
    // A store that nobody knows yet has promised nothing: an empty one may take its place.
    let is_known = |status: &NodeStatus| {
        status.stores.iter().any(|(node, store)| *node == NodeId(1) && *store != Incarnation::NONE)
    };
    for node in [NodeId(0), NodeId(2)] {
        let knows = async || Ok(rig.status(node).await.as_ref().is_some_and(is_known));
        until("the others know the store", knows).await?;
    }
    let lost = NodeId(1);
    nodes[1] = None;
    rig.wipe(lost)?;
    assert!(
        !spawn(&rig, 1)?.ended().await?.success(),
        "a node refuses to vote from an empty store"
    );
    let options = wal::Options { ballast_bytes: 0 };
    server::format_replacement(&rig.store(lost), rig.cluster(), lost, options).await?;
    nodes[1] = Some(spawn(&rig, 1)?);
    until("it votes", async || Ok(rig.status(lost).await.is_some_and(|it| it.votes))).await?;
    assert_eq!(write(&client, "colour", Some("blue"), "green").await?, "ok");
    // From here on nothing is decided without the replaced node.
    nodes[0] = None;
    assert_eq!(write(&client, "colour", Some("green"), "red").await?, "ok");
    Ok(())
}

/// Two volumes are not mounted, and their nodes start before the third. Fails if a store that
/// `open_or_format` has created votes after a timeout, or does not log for whom it waits.
async fn lose_two_stores() -> Result<(), Failed> {
    let (mut cluster, nodes) = start()?;
    let client = Client::connect(cluster.cluster());
    assert_eq!(write(&client, "balance", None, "100").await?, "ok");
    // A node that votes has recorded all stores.
    let votes = |status: &Option<NodeStatus>| status.as_ref().is_some_and(|it| it.votes);
    for node in (0..3).map(NodeId) {
        until("all nodes vote", async || Ok(votes(&cluster.status(node).await))).await?;
    }
    drop((client, nodes));
    let (emptied, mut waiting) = ([NodeId(1), NodeId(2)], Vec::new());
    let volume = |cluster: &TestCluster, node: NodeId| cluster.path(&format!("volume-{}", node.0));
    for node in emptied {
        fs::rename(cluster.store(node), volume(&cluster, node))?;
        fs::write(cluster.store(node).with_extension("log"), "")?;
        waiting.push(spawn(&cluster, node.0.into())?);
    }
    for node in emptied {
        let line = format!("it waits for node 0 at {}.", cluster.address(NodeId(0)));
        cluster.wait_for_log(node, &line).await?;
        assert!(!votes(&cluster.status(node).await));
    }
    let mut nodes = vec![spawn(&cluster, 0)?];
    for (node, mut child) in emptied.into_iter().zip(waiting) {
        assert!(!child.ended().await?.success());
        cluster.wait_for_log(node, "but this one is empty").await?;
        cluster.wipe(node)?;
        fs::rename(volume(&cluster, node), cluster.store(node))?;
        nodes.push(spawn(&cluster, node.0.into())?);
    }
    assert_eq!(read(&Client::connect(cluster.cluster()), "balance").await?, "100");
    Ok(())
}

/// Counts up a key of its own and the shared one until it is stopped. How often the shared one was
/// its own success.
async fn count_up(
    client: &Client,
    number: u32,
    stopped: &watch::Receiver<bool>,
    acknowledged: &AtomicU64,
) -> Result<u64, String> {
    let key = format!("own {number}");
    let (mut own, mut shared, mut successes) = (String::new(), String::new(), 0);
    for count in 1_u64.. {
        if *stopped.borrow() {
            break;
        }
        let next = count.to_string();
        let answer = write(client, &key, Some(&own), &next).await.map_err(|e| e.to_string())?;
        if answer != "ok" {
            return Err(format!("{own} was acknowledged, but the next write {answer}"));
        }
        own = next;
        acknowledged.fetch_add(1, Ordering::Relaxed);
        let held = read(client, &key).await.map_err(|e| e.to_string())?;
        if held != own {
            return Err(format!("{own} was acknowledged, but a read finds {held}"));
        }
        let next = shared.parse::<u64>().unwrap_or(0) + 1;
        let answer = write(client, SHARED, Some(&shared), &next.to_string()).await;
        match answer.map_err(|e| e.to_string())?.strip_prefix("differs: ") {
            Some(held) => held.clone_into(&mut shared),
            None => (shared, successes) = (next.to_string(), successes + 1),
        }
    }
    Ok(successes)
}
