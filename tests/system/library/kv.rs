//! Tests of `examples/kv.rs` under kills: acknowledged writes survive, and each compare-and-set
//! takes effect once.
//!
//! Each node is a separate process, killed with SIGKILL while four clients write. The tests fail if
//! a restart formats the store again, if the example's `restore` does nothing, or if its `apply`
//! does not compare.

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use indelible::internals::tools::local::tied;
use indelible::paxos::Incarnation;
use indelible::rsm::FrozenState;
use indelible::storage::wal;
use indelible::{
    Archive, Client, Cluster, Context, NodeId, NodeStatus, Pace, Slot, StateMachine, Storage,
    server,
};
use libtest_mimic::{Failed, Trial};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::for_own_service;
use crate::releases::programs::kv_example as released;
use crate::support::{Child, TIMEOUT, TestCluster, certificates, command, scale, test, until};

#[path = "../../../examples/kv.rs"]
#[allow(dead_code, missing_docs, unreachable_pub, reason = "a program, used in parts here")]
pub(crate) mod example;

use example::{Kv, read, write};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("library::kv::acknowledged_writes_survive_kills", async || {
            timeout(3 * TIMEOUT, survive()).await?
        }),
        Trial::test("library::kv::snapshots_are_those_of_the_release", released_snapshots),
        test("library::kv::a_lost_store_is_noticed_and_replaced", async || {
            timeout(3 * TIMEOUT, lose_a_store()).await?
        }),
        test("library::kv::two_emptied_stores_do_not_form_a_new_cluster", async || {
            timeout(3 * TIMEOUT, lose_two_stores()).await?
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

/// The number of concurrent clients.
const CLIENTS: u32 = 4;

/// The key that all clients increment.
const SHARED: &str = "shared";

/// Snapshots are frequent enough that each restart finds a snapshot and a trimmed log.
const PACE: Pace = Pace { snapshot_slots: 100, margin_slots: 20, ..Pace::NEVER };

/// Runs a node. The words are its id, its store, the cluster file, and the flag `--tied`.
#[tokio::main]
async fn run_node(words: &[String]) -> Result<(), Box<dyn Error>> {
    let [id, folder, file, tied] = words else { return Err("words are missing".into()) };
    tied::die_with(tied.trim_start_matches("--tied=").parse()?)?;
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let cluster = Cluster::read(Path::new(file))?;
    certificates::install_own(&cluster, Path::new(file))?;
    let storage = Storage::open_or_format(Path::new(folder), &cluster, NodeId(id.parse()?))?;
    let options = server::Options { pace: PACE, ..server::Options::of(&storage) };
    Ok(indelible::Server::new(&cluster, options)
        .run(storage, Kv::default(), std::future::pending())
        .await?)
}

/// Fails if the example's replies or snapshots differ from those of the previous release, if it cannot
/// read them, or if a later command changes a frozen view.
fn released_snapshots() -> Result<(), Failed> {
    let (mut old, mut new) = (released::Kv::default(), Kv::default());
    let mut archive = Archive::default();
    let mut context = Context::new(Slot(0), &mut archive);
    for command in [
        r#"{"key": "é\n", "new": "\"quoted\""}"#,
        r#"{"key": "a", "new": "1"}"#,
        r#"{"key": "a", "old": "1", "new": "22"}"#,
        r#"{"key": "absent", "old": "1", "new": "2"}"#,
    ] {
        let (before, view) = (old.snapshot(), new.freeze().ok_or("no view")?);
        let reply = old.apply(&mut context, command.as_bytes());
        assert_eq!(new.apply(&mut context, command.as_bytes()), reply);
        let mut written = Vec::new();
        view.write_to(&mut written)?;
        assert_eq!((written, new.snapshot()), (before, old.snapshot()));
    }
    let mut restored = Kv::default();
    restored.restore_from(&mut &old.snapshot()[..])?;
    assert_eq!((restored.snapshot(), restored.size()), (old.snapshot(), new.size()));
    Ok(())
}

/// Starts a cluster whose nodes format their own stores.
fn start() -> Result<(TestCluster, [Option<Child>; NODES]), Failed> {
    let mut cluster = for_own_service(NODES as u16)?;
    (0..NODES as u16).try_for_each(|id| cluster.wipe(NodeId(id)))?;
    let nodes = [Some(spawn(&cluster, 0)?), Some(spawn(&cluster, 1)?), Some(spawn(&cluster, 2)?)];
    Ok((cluster, nodes))
}

fn spawn(cluster: &TestCluster, id: usize) -> Result<Child, Failed> {
    let node = NodeId(id.try_into()?);
    let mut role = command(std::env::current_exe()?, &format!("--role kv-node {id}"));
    cluster.spawn(node, role.arg(cluster.store(node)).arg(cluster.cluster_file()))
}

async fn survive() -> Result<(), Failed> {
    let (cluster, mut nodes) = start()?;
    let (stop, stopped) = watch::channel(false);
    let acknowledged = Arc::new(AtomicU64::new(0));
    let clients: Vec<_> = (0..CLIENTS)
        .map(|number| {
            let (client, stopped) = (Client::connect(cluster.cluster()), stopped.clone());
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
        // The cluster survives one dead node of three. With two dead nodes it stalls until they
        // return.
        let victims = &[kill % NODES, (kill + 1) % NODES][..1 + kill % 2];
        victims.iter().for_each(|id| nodes[*id] = None);
        for id in victims {
            nodes[*id] = Some(spawn(&cluster, *id)?);
        }
    }
    stop.send(true)?;
    let mut counted = 0;
    for client in clients {
        counted += client.await??;
    }
    let shared = read(&Client::connect(cluster.cluster()), SHARED).await?;
    assert_eq!(shared, counted.to_string(), "each compare-and-set that was acknowledged, once");
    Ok(())
}

/// A node whose folder is gone creates an empty store, but never votes with it. A node that
/// replaces the lost store does vote.
async fn lose_a_store() -> Result<(), Failed> {
    let (mut cluster, mut nodes) = start()?;
    let client = Client::connect(cluster.cluster());
    assert_eq!(write(&client, "colour", None, "blue").await?, "ok");
    // Until its peers have recorded a store, an empty store may take its place.
    let is_known = |status: &NodeStatus| {
        status.stores.iter().any(|(node, store)| *node == NodeId(1) && *store != Incarnation::NONE)
    };
    for node in [NodeId(0), NodeId(2)] {
        let knows = async || Ok(cluster.status(node).await.as_ref().is_some_and(is_known));
        until("the others know the store", knows).await?;
    }
    let lost = NodeId(1);
    nodes[1] = None;
    cluster.wipe(lost)?;
    assert!(
        !spawn(&cluster, 1)?.ended().await?.success(),
        "a node refuses to vote from an empty store"
    );
    replace(cluster.store(lost), cluster.cluster().clone(), lost).await?;
    nodes[1] = Some(spawn(&cluster, 1)?);
    until("it votes", async || Ok(cluster.status(lost).await.is_some_and(|it| it.votes))).await?;
    assert_eq!(write(&client, "colour", Some("blue"), "green").await?, "ok");
    // From here on nothing is decided without the replaced node.
    nodes[0] = None;
    assert_eq!(write(&client, "colour", Some("green"), "red").await?, "ok");
    Ok(())
}

async fn replace(folder: PathBuf, cluster: Cluster, node: NodeId) -> Result<(), Failed> {
    server::format_replacement(&folder, &cluster, node, wal::Options::default()).await?;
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
        let line = format!("waiting for node 0 at {}.", cluster.address(NodeId(0)));
        cluster.wait_for_log(node, &line).await?;
        assert!(!votes(&cluster.status(node).await));
    }
    let mut nodes = vec![spawn(&cluster, 0)?];
    for (node, mut child) in emptied.into_iter().zip(waiting) {
        assert!(!child.ended().await?.success());
        cluster.wait_for_log(node, "reports that it has run before").await?;
        cluster.wipe(node)?;
        fs::rename(volume(&cluster, node), cluster.store(node))?;
        nodes.push(spawn(&cluster, node.0.into())?);
    }
    assert_eq!(read(&Client::connect(cluster.cluster()), "balance").await?, "100");
    Ok(())
}

/// Increments a private key and the shared key until stopped. Returns the number of its successful
/// increments of the shared key.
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
