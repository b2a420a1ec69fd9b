//! Tests of the admin commands on an application's cluster, `examples/kv.rs`. The program must
//! administer such a cluster, and never apply its log.

use std::fs;
use std::future::pending;
use std::process::Command;

use indelible::cluster::Service;
use indelible::internals::tools::local::Ports;
use indelible::{Archive, Client, Cluster, Context, NodeId, StateMachine, Storage, server};
use libtest_mimic::{Failed, Trial};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::timeout;

use super::for_own_service;
use crate::support::need::Need;
use crate::support::{
    Child, Run, TIMEOUT, TestCluster, command, exit, isolation, only, options, released, test,
    test_if, until,
};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test(
            "library::admin_commands::an_application_is_administered_but_never_replayed",
            application,
        ),
        test(
            "library::admin_commands::a_start_with_the_default_service_records_nothing",
            mistaken_start,
        ),
        test("library::admin_commands::binary_can_be_a_witness_for_any_service", witness),
        test("library::admin_commands::a_service_without_a_name_is_not_taken_for_chat", nameless),
        test_if(
            "library::admin_commands::the_previous_release_opens_an_unnamed_store",
            &[Need::Released(released::newest())],
            nameless_in_previous_release,
        ),
        test("library::admin_commands::verify_compares_the_states", async || {
            timeout(2 * TIMEOUT, compare_states()).await?
        }),
    ]
}

const RECORD: &str = "service-name";

/// The part of each refusal that names the service.
const KV: &str = "the service \"kv\"";

const ALL: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// Fails if a command takes the cluster, its stores or its backup for chat, if a refused command
/// leaves a store or a member behind, or if a command that needs no state machine is refused.
async fn application() -> Result<(), Failed> {
    let mut cluster = for_own_service(3)?;
    let mut nodes = ALL.iter().map(|node| kv(&cluster, *node)).collect::<Result<Vec<_>, _>>()?;
    // More slots than between two snapshots of these nodes.
    set(&cluster, 150).await?;
    cluster.command("backup --to kv.backup").run()?.success()?;
    cluster.offline("backup --check kv.backup").run()?.prints(0, "(kv)")?;

    let ports = Ports::reserve(1)?;
    join(&cluster, &ports, "").run_async().await?.fails(exit::CONFIG, KV)?;
    let members = cluster.command("members").run()?.success()?;
    assert!(!members.contains(&format!(":{}", ports.port(0))), "{members}");
    assert!(!cluster.store(NodeId(3)).exists());
    nodes.pop();
    cluster.wipe(NodeId(2))?;
    cluster
        .on_store(NodeId(2), "replace 2 --ballast=0")
        .run_async()
        .await?
        .fails(exit::CONFIG, KV)?;
    assert!(!cluster.store(NodeId(2)).exists());

    nodes.clear();
    cluster.node(NodeId(0), "").run_async().await?.fails(exit::CONFIG, KV)?;
    // A store of release 0.2.0 does not record its service. The other store's record applies to
    // both.
    fs::remove_file(cluster.store(NodeId(0)).join(RECORD))?;
    for line in
        ["audit node-0 node-1", "inspect node-1", "backup --to x --from-store node-0 node-1"]
    {
        cluster.offline(line).run()?.fails(exit::CONFIG, KV)?;
    }
    let audit = cluster.offline("audit --no-replay --json node-0 node-1").run()?.json();
    assert!(audit["verdict"] == "proved" && audit["slots"]["decided"] != 0, "{audit}");

    let (mut restored, node) = (for_own_service(1)?, NodeId(0));
    restored.wipe(node)?;
    let mut restore = restored.on_store(node, "restore --id=0 --ballast=0");
    restore.arg(cluster.path("kv.backup")).run()?.success()?;
    restored.node(node, "").run_async().await?.fails(exit::CONFIG, KV)?;
    let _node = kv(&restored, node)?;
    assert_eq!(get(&restored).await?, "150");
    Ok(())
}

/// Fails if the program records `chat`, in a new store or in one of release 0.2.0: the application
/// could not start on it again.
async fn mistaken_start() -> Result<(), Failed> {
    let (mut cluster, node) = (for_own_service(1)?, NodeId(0));
    let record = cluster.store(node).join(RECORD);
    cluster.up().await?;
    cluster.shut_down(node).await?;
    assert!(!record.exists());
    let application = kv(&cluster, node)?;
    set(&cluster, 3).await?;
    drop(application);

    fs::remove_file(&record)?;
    cluster.up().await?;
    cluster.shut_down(node).await?;
    let _application = kv(&cluster, node)?;
    assert_eq!(get(&cluster).await?, "3");
    assert!(!record.exists(), "nobody knows which service has applied these commands");
    Ok(())
}

/// A witness that the program runs reports the chat service. Fails if `join` believes it, or if
/// `join` or `replace` refuses to make one.
async fn witness() -> Result<(), Failed> {
    let witness = NodeId(2);
    let mut cluster = TestCluster::new(options(3), |mut cluster: Cluster| {
        cluster.nodes[2].witness = true;
        only(Service::Chat)(cluster)
    })?;
    let ports = Ports::reserve(1)?;
    cluster.restart(&[witness]).await?;
    let refused = join(&cluster, &ports, "").run_async().await?;
    refused.fails(exit::UNAVAILABLE, "cannot reach any replica")?;

    let _nodes = [kv(&cluster, NodeId(0))?, kv(&cluster, NodeId(1))?];
    set(&cluster, 3).await?;
    cluster.wait_for_vote(witness).await?;
    cluster.kill(witness);
    cluster.wipe(witness)?;
    let _replaced =
        cluster.spawn(witness, &mut cluster.on_store(witness, "replace 2 --ballast=0"))?;
    until("the new store votes", async || Ok(votes(&cluster, witness).await)).await?;

    cluster.command("remove 2").run_async().await?.success()?;
    let _joined = cluster.spawn(NodeId(3), &mut join(&cluster, &ports, "--witness"))?;
    until("the new witness votes", async || Ok(votes(&cluster, NodeId(3)).await)).await
}

/// Creates a cluster for members that run in this process. It has no TLS, because a process has one
/// certificate for each cluster.
fn in_this_process(nodes: u16) -> Result<TestCluster, Failed> {
    TestCluster::plaintext(options(nodes), |cluster| cluster)
}

/// A state machine with the default name.
struct Nameless;

impl StateMachine for Nameless {
    fn apply(&mut self, _: &mut Context<'_>, _: &[u8]) -> Vec<u8> {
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

/// Fails if a service without a name passes for chat in `join`, in its store, or in a store that is
/// restored from its backup.
async fn nameless() -> Result<(), Failed> {
    let (cluster, ports) = (in_this_process(1)?, Ports::reserve(1)?);
    let storage = Storage::open(&cluster.store(NodeId(0)))?;
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let member =
        server::run_member(cluster.cluster(), storage, Nameless, async { _ = stopped.await });
    let commands = async {
        let _stops_the_member = stop;
        get(&cluster).await?;
        let joined = join(&cluster, &ports, "--tls=off").run_async().await?;
        joined.fails(exit::CONFIG, "an unnamed service")?;
        cluster.command("backup --to own.backup").run_async().await?.success()?;
        cluster.offline("backup --check own.backup").run()?.prints(0, "(unnamed)")
    };
    let (ended, checked) = tokio::join!(member, commands);
    ended?;
    checked?;

    let (mut restored, node) = (in_this_process(1)?, NodeId(0));
    restored.wipe(node)?;
    let mut restore = restored.on_store(node, "restore --id=0 --ballast=0");
    restore.arg(cluster.path("own.backup")).run()?.success()?;
    for cluster in [&cluster, &restored] {
        cluster
            .node(node, "")
            .run_async()
            .await?
            .fails(exit::CONFIG, "an unnamed custom service")?;
        for line in ["inspect node-0", "audit node-0", "backup --to x --from-store node-0"] {
            cluster.offline(line).run()?.fails(exit::CONFIG, "an unnamed service")?;
        }
        cluster.offline("audit --no-replay node-0").run()?.success()?;
        let storage = Storage::open(&cluster.store(node))?;
        server::run_member(cluster.cluster(), storage, Nameless, async {}).await?;
    }
    Ok(())
}

/// The previous release reads the record of a service's name in every command that opens a store.
/// Fails if it takes the record of an unnamed service for damage, or for a newer format.
async fn nameless_in_previous_release() -> Result<(), Failed> {
    let (cluster, node) = (in_this_process(1)?, NodeId(0));
    let storage = Storage::open(&cluster.store(node))?;
    // A member that stops during its start may not have written the record yet.
    let has_served = async { drop(get(&cluster).await) };
    server::run_member(cluster.cluster(), storage, Nameless, has_served).await?;
    assert!(cluster.store(node).join(RECORD).exists());
    let program = released::newest().program;
    released::command_on(program, &cluster, "audit --no-replay node-0").run()?.success().map(drop)
}

/// A counter that shows in no reply and no archive entry.
struct Hidden(u8);

impl StateMachine for Hidden {
    fn apply(&mut self, _: &mut Context<'_>, _: &[u8]) -> Vec<u8> {
        self.0 += 1;
        Vec::new()
    }

    fn query(&self, _: &[u8], _: &Archive) -> Vec<u8> {
        Vec::new()
    }

    fn snapshot(&self) -> Vec<u8> {
        vec![self.0]
    }

    fn restore(&mut self, snapshot: &[u8]) {
        self.0 = snapshot[0];
    }
}

fn run_hidden(cluster: &TestCluster, id: u16, machine: Hidden) -> Result<JoinHandle<()>, Failed> {
    let (storage, cluster) =
        (Storage::open(&cluster.store(NodeId(id)))?, cluster.cluster().clone());
    let run = async move { server::run_member(&cluster, storage, machine, pending()).await };
    Ok(spawn_local(async { run.await.expect("runs until it is dropped") }))
}

/// Fails if `verify` compares lines of chat, only commands and replies, or only checkpoints.
async fn compare_states() -> Result<(), Failed> {
    let cluster = in_this_process(3)?;
    let verify = async |flags| cluster.command(&format!("verify {flags}")).run_async().await;
    let (_first, second) =
        (run_hidden(&cluster, 0, Hidden(0))?, run_hidden(&cluster, 1, Hidden(0))?);
    let (client, mut hashes) = (Client::connect(cluster.cluster()), Vec::new());
    for _ in 0..2 {
        let slot = client.submit("+".into()).await?.reply().await?.slot;
        let compared = until("the write is compared", async || {
            let found = verify("--json").await?.json();
            let is_compared = found["slot"].as_u64() > Some(slot.0);
            Ok(is_compared.then_some(found))
        });
        let found = compared.await?;
        assert_eq!(found["verdict"], "identical", "{found}");
        hashes.push(found["replicas"][0]["hash"].clone());
    }
    assert_ne!(hashes[0], hashes[1]);
    verify("").await?.prints(0, "identical: the states of 2 of 3 replicas")?;
    verify("cluster.toml").await?.fails(exit::USAGE, "omit the files")?;

    let third = run_hidden(&cluster, 2, Hidden(100))?;
    let differs = until("the third replica is compared", async || {
        Ok(Some(verify("").await?).filter(|output| output.status == 1))
    });
    differs.await?.prints(1, "differ: the states of ")?;

    for node in [second, third] {
        node.abort();
        let _ = node.await;
    }
    verify("").await?.fails(exit::UNAVAILABLE, "1 of 3 members responded").map(drop)
}

/// Starts a node of the key-value store.
fn kv(cluster: &TestCluster, node: NodeId) -> Result<Child, Failed> {
    let mut role = command(std::env::current_exe()?, &format!("--role kv-node {}", node.0));
    cluster.spawn(node, role.arg(cluster.store(node)).arg(cluster.cluster_file()))
}

/// Returns the command that adds the next member.
fn join(cluster: &TestCluster, ports: &Ports, flags: &str) -> Command {
    let (id, address) = (cluster.cluster().members(), isolation::address(ports.port(0)));
    cluster.on_store(NodeId(id), &format!("join {id} --ballast=0 --address={address} {flags}"))
}

/// Sets one key to each number from 1 to `last`.
async fn set(cluster: &TestCluster, last: u32) -> Result<(), Failed> {
    let client = Client::connect(cluster.cluster());
    let writes = async {
        let mut pending = Vec::new();
        for value in 1..=last {
            let write = serde_json::json!({ "key": "count", "new": value.to_string() });
            pending.push(client.submit(write.to_string().into()).await?);
        }
        for write in pending {
            assert_eq!(write.reply().await?.body.as_deref(), Some(&b"ok"[..]));
        }
        Ok(())
    };
    timeout(TIMEOUT, writes).await?
}

async fn get(cluster: &TestCluster) -> Result<String, Failed> {
    let value =
        timeout(TIMEOUT, Client::connect(cluster.cluster()).query("count".into())).await??;
    Ok(String::from_utf8(value.into())?)
}

/// Whether a node votes. It need not be in the cluster file.
async fn votes(cluster: &TestCluster, node: NodeId) -> bool {
    let probe = indelible::client::Probe::find_node(cluster.cluster(), node, TIMEOUT / 30).await;
    let Ok(mut probe) = probe else { return false };
    probe.status().await.is_ok_and(|status| status.votes)
}
