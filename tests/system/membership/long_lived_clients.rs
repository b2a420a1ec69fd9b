//! Clients that keep running while all members that they knew are replaced.

use std::fs;
use std::process::Stdio;

use fastrand::Rng;
use indelible::Client;
use indelible::cluster::{Cluster, Service};
use indelible::internals::cluster::ELECTION_DEFAULT;
use indelible::internals::services::chat::Message;
use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

use crate::support::gateway::Gateway;
use crate::support::simulated_page::SimulatedPage;
use crate::support::{Child, Run, TIMEOUT, TestCluster, isolation, options, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("membership::long_lived_clients::idle_and_new_clients_find_new_members", chat),
        test("membership::long_lived_clients::poll_supervisor_finds_new_members", polls),
    ]
}

/// The cluster file of the commands, which is kept up to date.
const PRESENT: &str = "present.toml";

/// Starts a cluster whose commands use the file [`PRESENT`].
async fn start(service: Service, nodes: u16) -> Result<TestCluster, Failed> {
    let shape = |it: Cluster| Cluster { election: ELECTION_DEFAULT, ..it.with_service(service) };
    let mut cluster = TestCluster::new(options(nodes), shape)?;
    fs::copy(cluster.cluster_file(), cluster.path(PRESENT))?;
    cluster.flag = format!("--cluster-file={PRESENT}");
    cluster.up().await?;
    Ok(cluster)
}

/// Repeats a command until it succeeds and its output is as wanted.
async fn repeat(
    cluster: &TestCluster,
    line: &str,
    is_so: impl Fn(&str) -> bool,
) -> Result<(), Failed> {
    let run =
        async || Ok(cluster.command(line).run_async().await?.success().is_ok_and(|it| is_so(&it)));
    until(line, run).await
}

/// Adds the member `new` at this port, and then removes the member `old`.
async fn replace(cluster: &TestCluster, old: u16, new: u16, port: u16) -> Result<Child, Failed> {
    let address = isolation::address(port);
    let mut join =
        cluster.on_store(NodeId(new), &format!("join {new} --address={address} --ballast=0"));
    let node = cluster.spawn(NodeId(new), &mut join)?;
    let votes = |row: &str| row.contains("follower") || row.contains("leader");
    let has_joined = |table: &str| table.lines().any(|it| it.contains(&address) && votes(it));
    repeat(cluster, "status", has_joined).await?;
    repeat(cluster, &format!("members --write {PRESENT}"), |_| true).await?;
    repeat(cluster, &format!("remove {old}"), |_| true).await?;
    Ok(node)
}

/// Replaces two of three members and kills the third, which leads. Fails if an idle client misses a
/// change, if a new session or a new tab starts from the first members, or if a command that
/// reaches nobody does not read its cluster file again.
async fn chat() -> Result<(), Failed> {
    let (mut cluster, ports) = (start(Service::Chat, 3).await?, Ports::reserve(3)?);
    let first = cluster.cluster().clone();
    let say = async |client: &Client| {
        let line = Message { sender: "ann".into(), text: "hello".into() }.encode();
        Ok::<_, Failed>(timeout(TIMEOUT, client.submit(line).await?.reply()).await??)
    };
    let idle = Client::connect(&first);
    say(&idle).await?;
    let _gateway = Gateway::of_files(&[cluster.cluster_file()], ports.port(0), &[])?;
    let [mut early, mut late] =
        [1, 2].map(|seed| SimulatedPage::new("bob".to_owned(), Rng::with_seed(seed)));
    timeout(TIMEOUT, early.talk(&[ports.port(0)], 1, 2)).await?;

    let NodeId(leader) = cluster.leader().await.ok_or("nobody leads")?;
    let _fourth = replace(&cluster, (leader + 1) % 3, 3, ports.port(1)).await?;
    let _fifth = replace(&cluster, (leader + 2) % 3, 4, ports.port(2)).await?;
    cluster.kill_all(&[0, 1, 2].map(NodeId));

    say(&Client::connect(&first)).await?;
    say(&idle).await?;
    timeout(TIMEOUT, late.talk(&[ports.port(0)], 1, 5)).await?;

    let file = cluster.path("follower.toml");
    fs::copy(cluster.cluster_file(), &file)?;
    let mut follower = Command::from(cluster.offline("chat --follow --tail=1 -f follower.toml"));
    follower.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut follower = follower.spawn()?;
    let mut complaints = BufReader::new(follower.stderr.take().ok_or("a pipe")?).lines();
    let mut lines = BufReader::new(follower.stdout.take().ok_or("a pipe")?).lines();
    let complaint = timeout(TIMEOUT, complaints.next_line()).await??.unwrap_or_default();
    assert!(complaint.contains("no quorum"), "{complaint}");
    fs::copy(cluster.path(PRESENT), &file)?;
    let line = timeout(TIMEOUT, lines.next_line()).await??.unwrap_or_default();
    assert!(line.ends_with("bob: line 1"), "{line}");
    Ok(())
}

/// Restarts a member at another address, with a file that lists only a former member. Fails if its
/// supervisor calls the members of the file, and so never records the new primary.
async fn polls() -> Result<(), Failed> {
    let (mut cluster, ports) = (start(Service::Poll, 1).await?, Ports::reserve(2)?);
    let joined = replace(&cluster, 0, 1, ports.port(0)).await?;
    cluster.kill(NodeId(0));
    drop(joined);
    let [old, new] = [0, 1].map(|index| isolation::address(ports.port(index)));
    fs::write(
        cluster.path(PRESENT),
        fs::read_to_string(cluster.path(PRESENT))?.replace(&old, &new),
    )?;
    let line = format!("node --id=1 -f cluster.toml --store=node-1 --address={new}");
    let _node = cluster.spawn(NodeId(1), &mut cluster.offline(&line))?;
    repeat(&cluster, "poll status", |status| status.contains(&format!("primary {new}"))).await
}
