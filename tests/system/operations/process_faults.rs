//! Tests of everyday trouble for a node: more clients than file descriptors, silent callers, a
//! blocked standard error, log rotation, closed terminals, and mistyped paths.
//!
//! Each test uses a cluster of one node, started as a person would start it. The tests fail if the
//! number of clients does not depend on `ulimit -n`, if a thread of the node writes its log lines
//! itself, if each caller causes a warning, if SIGHUP keeps its default action, or if a torn end is
//! cut off before the file is recognised as a log.

use std::fs::{self, File};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;

use crate::support::need::Need;
use crate::support::processes::{Process, survivors};
use crate::support::{
    Child, PROGRAM, Run, TIMEOUT, TestCluster, command, exit, scale, test, test_if, until,
};

pub(crate) fn tests() -> Vec<Trial> {
    let script = &[Need::Program("script")];
    vec![
        test("operations::process_faults::node_survives_fd_exhaustion", crowd),
        test("operations::process_faults::node_survives_blocked_or_full_stderr", deaf),
        test("operations::process_faults::port_probes_are_not_logged", probes),
        test("operations::process_faults::logging_continues_after_rotation", rotation),
        test("operations::process_faults::foreign_files_are_not_modified", foreign),
        test_if("operations::process_faults::a_node_ends_with_its_terminal", script, terminal),
    ]
}

const NODE: NodeId = NodeId(0);

/// Starts the node with this command, and waits until it leads.
async fn start(cluster: &TestCluster, command: &mut Command) -> Result<Child, Failed> {
    let node = cluster.spawn(NODE, command)?;
    leads(cluster).await?;
    Ok(node)
}

async fn leads(cluster: &TestCluster) -> Result<(), Failed> {
    until("the node leads", async || Ok(cluster.command("status").run()?.out.contains(" leader ")))
        .await
}

/// The node has 128 descriptors for 150 clients, and its snapshots need descriptors too.
async fn crowd() -> Result<(), Failed> {
    let cluster = TestCluster::by_addresses(1)?;
    cluster.expect_warnings(&["too many clients are connected"]);
    let mut limited = command("sh", "-c");
    limited
        .arg("ulimit -n 128; exec \"$0\" \"$@\"")
        .wrap(&cluster.node(NODE, "--snapshot-every=50"));
    let node = start(&cluster, &mut limited).await?;
    // Clients above the connection limit time out. The overload must have no other effect.
    cluster.command("chat --batch=1500 --clients=150 --wait=4s").run()?;
    leads(&cluster).await?;
    cluster.send("still there")?;
    let errors = cluster.log(NODE);
    assert!(!errors.contains("cannot accept"), "it ran out of descriptors: {errors}");
    assert!(errors.contains("too many clients are connected"), "who was refused? {errors}");
    assert!(errors.lines().count() < 5, "a line for each client: {errors}");
    node.stop(Signal::TERM).await
}

/// Standard error is first a pipe that nobody reads, and then a full disk. Far more lines are
/// logged than fit.
async fn deaf() -> Result<(), Failed> {
    let (_reader, writer) = std::io::pipe()?;
    let full = File::options().write(true).open("/dev/full")?;
    for (name, stderr) in [("a pipe", OwnedFd::from(writer)), ("a full disk", full.into())] {
        let cluster = TestCluster::formatted(1)?;
        let node = cluster.node(NODE, "--log=trace").stderr(stderr).start_tied()?;
        leads(&cluster).await?;
        for _ in 0..3 {
            cluster.send(name)?;
        }
        node.stop(Signal::TERM).await?;
    }
    Ok(())
}

async fn probes() -> Result<(), Failed> {
    let (cluster, status_calls) = (TestCluster::formatted(1)?, 30);
    let node = start(&cluster, &mut cluster.node(NODE, "")).await?;
    for _ in 0..status_calls {
        drop(TcpStream::connect(cluster.address(NODE))?);
    }
    cluster.send("hello")?;
    node.stop(Signal::TERM).await?;
    assert_eq!(cluster.log(NODE), "", "lines for {status_calls} looks");
    Ok(())
}

async fn rotation() -> Result<(), Failed> {
    let cluster = TestCluster::by_addresses(1)?;
    let (log, old) = (cluster.path("room.log"), cluster.path("room.log.1"));
    // The node runs as under a supervisor of daemons: without a terminal, in its own process group.
    let start =
        async || start(&cluster, cluster.node(NODE, "--log-file=room.log").process_group(0)).await;
    let holds = async |path: &Path, text: &str| {
        let what = format!("{} holds {text:?}", path.display());
        until(&what, async || Ok(fs::read_to_string(path).is_ok_and(|held| held == text))).await
    };
    let mut node = start().await?;
    cluster.send("one")?;
    holds(&log, "0 ann: one\n").await?;
    // The file is moved away, as logrotate does it.
    fs::rename(&log, &old)?;
    node.signal(Signal::HUP)?;
    until("a new file", async || Ok(log.exists())).await?;
    cluster.send("two")?;
    holds(&log, "1 ann: two\n").await?;
    holds(&old, "0 ann: one\n").await?;
    node.stop(Signal::TERM).await?;
    // The next start continues this file.
    let node = start().await?;
    cluster.send("three")?;
    holds(&log, "1 ann: two\n2 ann: three\n").await?;
    // The file is copied and truncated, once while the node runs and once before a start.
    File::options().write(true).open(&log)?.set_len(0)?;
    cluster.send("four")?;
    holds(&log, "3 ann: four\n").await?;
    node.stop(Signal::TERM).await?;
    // The file is removed, so the node writes the whole log.
    fs::remove_file(&log)?;
    let node = start().await?;
    holds(&log, "0 ann: one\n1 ann: two\n2 ann: three\n3 ann: four\n").await?;
    node.stop(Signal::TERM).await
}

async fn foreign() -> Result<(), Failed> {
    let cluster = TestCluster::formatted(1)?;
    let notes = cluster.path("notes.json");
    for text in ["{\"budget\": 12000, \"people\": [\"ann\", \"bob\"]}", "a\nb\nc", "# Notes\n"] {
        for flag in ["--log-file=notes.json", "--trace=notes.json"] {
            fs::write(&notes, text)?;
            let refused = cluster.node(NODE, flag).run_async().await?;
            let why = refused.fails(exit::CONFIG, "was left unchanged")?.err;
            assert_eq!(why.lines().count(), 1, "{flag}: {why}");
            assert_eq!(fs::read_to_string(&notes)?, text, "{flag}");
        }
    }
    Ok(())
}

/// The program `script` provides the terminal, so killing `script` closes the terminal.
async fn terminal() -> Result<(), Failed> {
    let cluster = TestCluster::by_addresses(1)?;
    let store = format!("--store={}", cluster.store(NODE).display());
    for (nohup, survives) in [("", false), ("nohup ", true)] {
        let mut script = command("script", "-q -c");
        script
            .args([&format!("{nohup}{PROGRAM} node --id=0 {store} {}", cluster.flag), "/dev/null"]);
        script.current_dir(cluster.folder()).stdin(Stdio::piped()).stdout(Stdio::null());
        let script = script.start()?;
        leads(&cluster).await?;
        let nodes = Process::who(|argument| argument == store);
        let outcome = close_terminal(&cluster, script, &nodes, survives).await;
        nodes.iter().for_each(|node| node.signal(Signal::KILL));
        assert_eq!(survivors(&nodes, TIMEOUT), []);
        assert_eq!(outcome?, survives, "with its terminal closed");
    }
    Ok(())
}

/// Returns whether the node outlives its terminal.
async fn close_terminal(
    cluster: &TestCluster,
    script: Child,
    nodes: &[Process],
    survives: bool,
) -> Result<bool, Failed> {
    let [node] = nodes else { return Err(format!("one node, not {nodes:?}").into()) };
    // The terminal is still open, so this SIGHUP only rotates the logs.
    node.signal(Signal::HUP);
    tokio::time::sleep(Duration::from_millis(300)).await;
    leads(cluster).await?;
    drop(script);
    let limit = if survives { Duration::from_secs(scale::count(1, 3)) } else { TIMEOUT };
    Ok(!survivors(nodes, limit).is_empty())
}
