//! Compiles and runs the code in `docs/service.md` and `docs/large-states.md`. The nodes are tasks
//! of this process.

use std::error::Error;
use std::fs;
use std::future::pending;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use indelible::client::Probe;
use indelible::internals::tools::local::Ports;
use indelible::net::tls::{self, Mode, Tls};
use indelible::storage::wal;
use indelible::tools::backup;
use indelible::{
    Archive, Client, Cluster, Context, NodeId, Reply, Slot, StateMachine, Storage, server,
};
use libtest_mimic::{Failed, Trial};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::timeout;

use super::kv::example::{Kv, read, write};
use crate::support::{Run, TIMEOUT, TestCluster, data, entries, exit, options, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        Trial::test("library::manual::documented_rust_code_is_compiled", page_is_compiled),
        limited("a_dropped_member_frees_its_store", dropped_member),
        limited("a_joined_member_starts_like_any_other", joined_member),
        limited("an_installed_certificate_protects_the_member", installed_certificate),
        limited("a_call_that_waits_is_explained", waiting_call),
        limited("a_watch_resumes_where_it_ended", resumed_watch),
    ]
}

fn limited(name: &str, body: impl AsyncFnOnce() -> Result<(), Failed> + Send + 'static) -> Trial {
    test(&format!("library::manual::{name}"), async || timeout(2 * TIMEOUT, body()).await?)
}

/// Fails if a Rust block on these pages is neither in an example nor in a file of this directory.
/// Comments and blanks do not count, and `{ .. }` stands for any code.
fn page_is_compiled() -> Result<(), Failed> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let bare = |code: &str| -> String {
        let lines = code.lines().filter_map(|line| line.split("//").next());
        lines.flat_map(str::split_whitespace).collect()
    };
    let mut compiled = bare(&fs::read_to_string(root.join("examples/kv.rs"))?);
    compiled += &bare(&fs::read_to_string(root.join("examples/bank.rs"))?);
    for file in entries(&root.join("tests/system/library"))?.iter().filter(|it| it.is_file()) {
        compiled += &bare(&fs::read_to_string(file)?);
    }
    let mut page = fs::read_to_string(root.join("docs/service.md"))?;
    page += &fs::read_to_string(root.join("docs/large-states.md"))?;
    let blocks = page.split("```rust\n").skip(1).filter_map(|rest| rest.split("```").next());
    let is_compiled = |block: &&str| bare(block).split("{..}").all(|it| compiled.contains(it));
    let (found, missing): (Vec<_>, Vec<_>) = blocks.partition(is_compiled);
    assert!(found.len() > 5 && missing.is_empty(), "not compiled:\n{}", missing.join("\n"));
    Ok(())
}

/// A running node. Dropping the task's handle does not stop it.
type Node = JoinHandle<Result<(), Failed>>;

fn start(cluster: &Cluster, directory: PathBuf, id: u16, machine: impl Machine) -> Node {
    let cluster = cluster.clone();
    spawn_local(async move {
        let storage = Storage::open_or_format(&directory, &cluster, NodeId(id))?;
        Ok(server::run_member(&cluster, storage, machine, pending()).await?)
    })
}

trait Machine: StateMachine + Send + 'static {}

impl<M: StateMachine + Send + 'static> Machine for M {}

async fn abort(node: Node) {
    node.abort();
    assert!(node.await.is_err_and(|error| error.is_cancelled()), "the node has ended by itself");
}

fn addresses(ports: &Ports, count: usize) -> Vec<String> {
    (0..count).map(|at| format!("127.0.0.1:{}", ports.port(at))).collect()
}

async fn run_first(
    addresses: Vec<String>,
    directory: PathBuf,
    stop: impl Future<Output = ()>,
) -> Result<(), Failed> {
    let cluster = Cluster::from_addresses("kv", &addresses)?;
    let storage = Storage::open_or_format(&directory, &cluster, NodeId(0))?;
    server::run_member(&cluster, storage, Kv::default(), stop).await?;
    Ok(())
}

/// Fails if the threads of a node outlive its future, and keep the store or the port.
async fn dropped_member() -> Result<(), Failed> {
    let (directory, ports) = (data()?, Ports::reserve(1)?);
    let (store, addresses) = (directory.path().join("store"), addresses(&ports, 1));
    let cluster = Cluster::from_addresses("kv", &addresses)?;
    let client = Client::connect(&cluster);
    for (old, new) in [("", "1"), ("1", "2"), ("2", "3")] {
        tokio::select! {
            ended = run_first(addresses.clone(), store.clone(), pending()) => {
                return Err(format!("the node has ended: {ended:?}").into());
            }
            answer = write(&client, "count", Some(old), new) => assert_eq!(answer?, "ok"),
        }
        until("no file of the store is open", async || {
            let open = entries(Path::new("/proc/self/fd"))?.into_iter().flat_map(fs::read_link);
            Ok(!open.into_iter().any(|file| file.starts_with(&store)))
        })
        .await?;
    }
    let directories = [store];
    let target = directory.path().join("last.backup");
    let recovered = backup::Stores::read(&directories)?.back_up(Kv::default, &target)?;
    if let Some(why) = recovered.incomplete {
        eprintln!("acknowledged writes may be missing: {why}");
    }
    Ok(())
}

async fn run_newcomer(
    cluster: Cluster,
    directory: PathBuf,
    (node, address): (NodeId, String),
    stop: impl Future<Output = ()>,
) -> Result<(), Failed> {
    let newcomer = server::Newcomer { node, address, is_witness: false };
    server::join(&directory, &cluster, &newcomer, wal::Options::default()).await?;
    let storage = Storage::open_or_format(&directory, &cluster, node)?;
    server::run_member(&cluster, storage, Kv::default(), stop).await?;
    Ok(())
}

/// Fails if `open_or_format` refuses a store because the cluster does not list its node, or if the
/// node cannot restart with the old or the new list of members.
async fn joined_member() -> Result<(), Failed> {
    let (directory, ports) = (data()?, Ports::reserve(2)?);
    let (store, addresses) = (directory.path().join("1"), addresses(&ports, 2));
    let cluster = Cluster::from_addresses("grows", &addresses[..1])?;
    let _first = start(&cluster, directory.path().join("0"), 0, Kv::default());
    let client = Client::connect(&cluster);
    assert_eq!(write(&client, "colour", None, "blue").await?, "ok");
    let newcomer = (NodeId(1), addresses[1].clone());
    let mut second = spawn_local(run_newcomer(cluster.clone(), store.clone(), newcomer, pending()));
    until("the newcomer votes", async || {
        if second.is_finished() {
            (&mut second).await??;
        }
        let Ok(mut probe) = Probe::dial(&addresses[1], "grows", TIMEOUT).await else {
            return Ok(false);
        };
        Ok(probe.status().await.is_ok_and(|status| status.votes))
    })
    .await?;
    // A write now needs both members.
    for listed in [cluster, Cluster::from_addresses("grows", &addresses)?] {
        abort(second).await;
        second = start(&listed, store.clone(), 1, Kv::default());
        assert_eq!(write(&client, "colour", Some("blue"), "blue").await?, "ok");
    }
    Ok(())
}

fn install(cluster: Cluster, cluster_file: PathBuf, certs: PathBuf) -> Result<(), Failed> {
    let certificate = Tls::read(Mode::Require, &certs, &cluster, Some(&cluster_file))?;
    tls::install(&cluster, certificate);
    Ok(())
}

/// Fails if a member serves plaintext after `install`, with its own certificate or another.
async fn installed_certificate() -> Result<(), Failed> {
    let (local, node) = (TestCluster::plaintext(options(1), |it| it)?, NodeId(0));
    let cluster = local.cluster();
    local.command("certs make --out certs").run()?.success()?;
    local.offline("certs client ann --out certs").run()?.success()?;

    install(cluster.clone(), local.cluster_file(), local.path("certs/client-ann"))?;
    let refused = start(cluster, local.store(node), 0, Kv::default()).await?;
    assert!(format!("{refused:?}").contains("`Server::tls`"), "{refused:?}");

    install(cluster.clone(), local.cluster_file(), local.path("certs/node-0"))?;
    let _node = start(cluster, local.store(node), 0, Kv::default());
    assert_eq!(write(&Client::connect(cluster), "colour", None, "blue").await?, "ok");
    local.command("status").run_async().await?.fails(exit::CONFIG, "requires TLS").map(drop)
}

async fn call(client: &Client, command: Bytes, limit: Duration) -> Result<Reply, Box<dyn Error>> {
    let call = async { client.submit(command).await?.reply().await };
    match timeout(limit, call).await {
        Ok(reply) => Ok(reply?),
        Err(_) => Err(format!("outcome unknown: {}", client.diagnose().await).into()),
    }
}

/// Fails if a cause gets the explanation of another, or if a timeout withdraws the command.
async fn waiting_call() -> Result<(), Failed> {
    let (directory, ports) = (data()?, Ports::reserve(3)?);
    let addresses = addresses(&ports, 3);
    let cluster = Cluster::from_addresses("waits", &addresses)?;
    let start = |id: u16| start(&cluster, directory.path().join(id.to_string()), id, Kv::default());
    let explains = async |client: &Client, cause: &str| {
        until(cause, async || Ok(client.diagnose().await.contains(cause))).await
    };
    let client = Client::connect(&cluster);
    let command = Bytes::from(r#"{"key": "colour", "new": "blue"}"#);
    let error = call(&client, command, Duration::from_millis(50)).await.expect_err("no node runs");
    assert!(error.to_string().starts_with("outcome unknown: No node is responding"), "{error}");
    let _first = start(0);
    explains(&client, "Nodes 1 and 2 are not responding").await?;
    let _second = start(1);
    explains(&client, "only 0 of them can vote").await?;
    let stranger = Client::connect(&Cluster::from_addresses("other", &addresses)?);
    explains(&stranger, "this is cluster \"waits\"").await?;
    let _third = start(2);
    until("the command is applied", async || Ok(read(&client, "colour").await? == "blue")).await
}

/// A state machine that publishes each command.
struct Published;

impl StateMachine for Published {
    fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        context.archive.append(context.at, command.to_vec().into());
        Vec::new()
    }

    fn query(&self, _: &[u8], _: &Archive) -> Vec<u8> {
        Vec::new()
    }

    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(&mut self, _: &[u8]) {}
}

async fn watch(client: Client, from: Slot, on_change: impl Fn(Slot, Bytes)) -> Result<(), Failed> {
    let mut pages = client.subscribe(from).await?;
    while let Some(page) = pages.recv().await {
        for entry in page.entries {
            on_change(entry.slot, entry.body);
        }
    }
    Ok(())
}

/// Fails if a watch misses or repeats a change across a restart of its node.
async fn resumed_watch() -> Result<(), Failed> {
    let (directory, ports) = (data()?, Ports::reserve(1)?);
    let cluster = Cluster::from_addresses("watched", &addresses(&ports, 1))?;
    let (changed, mut changes) = mpsc::unbounded_channel();
    let on_change = move |slot, body| _ = changed.send((slot, body));
    let _watch = spawn_local(watch(Client::connect(&cluster), Slot(0), on_change));
    for command in ["a", "b"].map(Bytes::from) {
        let node = start(&cluster, directory.path().join("store"), 0, Published);
        let (expected, key) = (command.clone(), Bytes::new());
        let client = Client::connect(&cluster);
        let reply = client.submit(command).await?.reply().await?;
        let value = client.query(key).await?;
        client.leave().await;
        assert_eq!((changes.recv().await, value), (Some((reply.slot, expected)), Bytes::new()));
        abort(node).await;
    }
    Ok(())
}
