//! Tests of `tools::local`, which runs a cluster of child processes: kills, stops, restarts, and
//! the cleanup when the cluster is dropped.
//!
//! The kernel kills a child when the thread that started it ends. So each test runs on a single
//! thread, starts its processes there, and ends them before it returns.
//!
//! The tests fail if a dropped run leaves its folder, or if a child does not ask for the death
//! signal or does not check its parent.

use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use indelible::internals::tools::local::{Driven, Options};
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;

use crate::support::processes::Process;
use crate::support::{
    Child, PROGRAM, Run, TIMEOUT, TestCluster, command, data, entries, options, scale, test, until,
};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test(
            "cli::local_cluster::a_leader_that_dies_is_replaced_and_returns_to_its_port_and_store",
            leader_dies,
        ),
        test("cli::local_cluster::a_log_of_many_pieces_is_read_whole_and_in_order", long_log),
        test("cli::local_cluster::a_stopped_node_lives_and_says_nothing", stopped),
        test("cli::local_cluster::nothing_is_left_of_a_cluster", dropped),
        test(
            "cli::local_cluster::a_node_that_cannot_start_is_reported_with_its_last_log_line",
            cannot_start,
        ),
        test("cli::local_cluster::a_node_ends_with_its_input", input_ends),
        test(
            "cli::local_cluster::a_child_dies_with_a_killed_parent_though_its_input_stays_open",
            parent_dies,
        ),
        test("cli::local_cluster::a_child_whose_parent_is_another_ends_at_once", other_parent),
    ]
}

fn is_running(process: u32) -> bool {
    Process::of(process).is_some_and(Process::is_alive)
}

async fn settled(client: &mut Driven) -> Result<String, Failed> {
    until("all messages are decided", async || Ok(client.sync().await?.pending == 0)).await?;
    log(client).await
}

/// Waits until the client's chat log has exactly this content. Lines may arrive later than the
/// answers.
async fn reads(client: &mut Driven, expected: &str) -> Result<(), Failed> {
    until("the expected log", async || Ok(settled(client).await? == expected)).await
}

async fn log(client: &mut Driven) -> Result<String, Failed> {
    client.ask_log().await?;
    let mut all = Vec::new();
    loop {
        let (lines, is_last) = client.log_piece().await?;
        all.extend_from_slice(&lines);
        if is_last {
            return Ok(String::from_utf8(all)?);
        }
    }
}

/// Starts a cluster as the master program does: the chat alone, without TLS.
async fn running(nodes: u16) -> Result<TestCluster, Failed> {
    let mut cluster = TestCluster::plaintext(options(nodes), |it| it)?;
    cluster.up().await?;
    Ok(cluster)
}

async fn leader_dies() -> Result<(), Failed> {
    let mut cluster = running(3).await?;
    let mut client = cluster.start_client("ann")?;
    client.send(Bytes::from_static(b"before")).await?;
    assert!(client.hand_over(TIMEOUT).await?);
    reads(&mut client, "0 ann: before\n").await?;
    let first = cluster.leader().await.expect("a leader");
    let incarnation = cluster.status(first).await.expect("a status").incarnation;

    cluster.kill(first);
    assert!(!cluster.is_alive(first) && cluster.has_majority());
    cluster.ready(TIMEOUT).await.expect("ready without it");
    assert_ne!(cluster.leader().await.expect("another leader"), first);
    client.send(Bytes::from_static(b"after")).await?;
    settled(&mut client).await?;

    cluster.start(first).expect("started again");
    cluster.answers(first, TIMEOUT).await.expect("on its own port");
    cluster.ready(TIMEOUT).await.expect("it has caught up");
    let status = cluster.status(first).await.expect("a status");
    assert_eq!(status.incarnation, incarnation, "on its own store");
    assert_eq!(status.applied.0, 2);
    Ok(())
}

async fn long_log() -> Result<(), Failed> {
    let cluster = running(1).await?;
    let mut writer = cluster.start_client("w")?;
    let mut expected = String::new();
    for slot in 0..60 {
        let text = format!("{slot:03}").repeat(5_000);
        expected.push_str(&format!("{slot} w: {text}\n"));
        writer.send(Bytes::from(text)).await?;
    }
    reads(&mut writer, &expected).await?;
    let too_long = Bytes::from(vec![b'x'; 200 << 10]);
    writer.send(too_long).await.expect_err("no slot holds that");
    assert!(log(&mut writer).await? == expected, "and nothing else is lost by it");
    Ok(())
}

async fn stopped() -> Result<(), Failed> {
    let mut cluster = running(3).await?;
    let leader = cluster.leader().await.expect("a leader");
    cluster.stop(leader);
    assert!(cluster.is_alive(leader));
    assert!(cluster.status(leader).await.is_none());
    cluster.resume(leader);
    cluster.answers(leader, TIMEOUT).await.expect("it goes on");
    cluster.ready(TIMEOUT).await.expect("and follows, or leads");
    Ok(())
}

async fn dropped() -> Result<(), Failed> {
    let base = data()?;
    let mut cluster =
        TestCluster::plaintext(Options { data: base.path().into(), ..options(3) }, |it| it)?;
    cluster.up().await?;
    let mut client = cluster.start_client("ann")?;
    let nodes = [0, 1, 2].map(NodeId);
    cluster.stop(nodes[1]);
    let mut processes: Vec<u32> =
        nodes.iter().filter_map(|node| cluster.process_id(*node)).collect();
    processes.push(client.process().id());
    assert!(processes.len() == 4 && processes.iter().all(|process| is_running(*process)));
    drop((client, cluster));
    assert!(!processes.iter().any(|process| is_running(*process)));
    assert_eq!(entries(base.path())?.len(), 0);
    Ok(())
}

async fn cannot_start() -> Result<(), Failed> {
    let mut cluster = running(1).await?;
    let node = NodeId(0);
    cluster.kill(node);
    std::fs::remove_dir_all(cluster.store(node)).expect("its store");
    cluster.start(node).expect("a process");
    let error = cluster.answers(node, TIMEOUT).await.expect_err("no store");
    assert!(error.to_string().contains("no store"), "{error}");
    Ok(())
}

/// An intermediate process with a child of its own. The test kills the intermediate process.
struct Middle {
    shell: Child,
    child: u32,
}

impl Middle {
    /// Starts a shell that starts a client tied to the process `parent`, a shell expression. The
    /// shell writes the client's process id to a file.
    async fn start(cluster: &TestCluster, parent: &str) -> Result<Middle, Failed> {
        let script = format!(
            "mkfifo fifo; {PROGRAM} chat --driven --tied={parent} -f cluster.toml \
             <> fifo > fifo & echo $! > child.new && mv child.new child; exec sleep 100"
        );
        let mut shell = command("sh", "-c");
        shell.arg(script).current_dir(cluster.folder()).stdout(Stdio::null()).stderr(Stdio::null());
        let shell = shell.start()?;
        let read = async || Ok(std::fs::read_to_string(cluster.path("child")).ok());
        Ok(Middle { shell, child: until("the child's id", read).await?.trim().parse()? })
    }
}

impl Drop for Middle {
    fn drop(&mut self) {
        // The child may already be dead, depending on how far the test got.
        if let Some(child) = Process::of(self.child) {
            child.signal(Signal::KILL);
        }
    }
}

async fn parent_dies() -> Result<(), Failed> {
    let cluster = TestCluster::plaintext(options(1), |it| it)?;
    let mut middle = Middle::start(&cluster, "$$").await?;
    // Only the client opens its files, so it needs some time until it runs.
    let line = || std::fs::read(format!("/proc/{}/cmdline", middle.child));
    until("the client runs", async || Ok(line()?.starts_with(PROGRAM.as_bytes()))).await?;
    tokio::time::sleep(Duration::from_millis(scale::count(300, 1000))).await;
    assert!(is_running(middle.child), "a living parent");
    middle.shell.kill()?;
    until("the child's death", async || Ok(!is_running(middle.child))).await
}

async fn other_parent() -> Result<(), Failed> {
    let cluster = TestCluster::plaintext(options(1), |it| it)?;
    let middle = Middle::start(&cluster, "1").await?;
    until("the child's end", async || Ok(!is_running(middle.child))).await
}

async fn input_ends() -> Result<(), Failed> {
    let mut cluster = TestCluster::plaintext(options(1), |it| it)?;
    let mut node = cluster.node(NodeId(0), "").start_tied()?;
    until("the node answers", async || Ok(cluster.status(NodeId(0)).await.is_some())).await?;
    drop(node.stdin.take());
    node.ended().await.map(drop)
}
