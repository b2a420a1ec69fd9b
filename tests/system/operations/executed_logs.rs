//! Tests of the executed logs: the files that nodes append to, the comparison by `verify`, and the
//! views that `status` shows meanwhile. The clusters are configured by flags alone, and each
//! process is started separately, as by a person.
//!
//! The tests fail if a node appends to a file without comparing it, if `status` shows the view of
//! the node's promise instead of the current leader's view, or if `verify` always ends with status
//! 0.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::Write;
use std::ops::Range;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use indelible::cluster::Service;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;
use serde_json::Value;

use crate::support::exit::{CONFIG, DISK, MISSING, UNAVAILABLE, USAGE};
use crate::support::need::Need;
use crate::support::small_disk::SmallDisk;
use crate::support::{
    Child, Run, TestCluster, data, indelible, only, options, scale, test, test_if, until,
};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        Trial::test("operations::executed_logs::files_are_compared", files),
        test("operations::executed_logs::late_and_returning_nodes_report_the_same_view", views),
        test("operations::executed_logs::lock_replicas_are_compared_by_their_states", locks),
        test("operations::executed_logs::killed_nodes_continue_their_files", killed),
        test("operations::executed_logs::a_file_that_is_not_its_own_ends_a_node", foreign),
        test("operations::executed_logs::only_the_owner_can_read_a_new_file", private),
        test("operations::executed_logs::a_new_cluster_logs_no_upgrade", no_upgrade),
        test("operations::executed_logs::holes_of_a_power_cut_keep_no_node_down", holes),
        test("operations::executed_logs::no_file_has_a_gap_after_a_cut", gap),
        test(
            "operations::executed_logs::a_released_filter_selects_the_same_lines",
            released_filter,
        ),
        test_if(
            "operations::executed_logs::a_full_disk_under_the_file_stops_no_node",
            &[Need::Root],
            full,
        ),
    ]
}

/// Fails if the transport's log target differs from the released one.
async fn released_filter() -> Result<(), Failed> {
    let (cluster, node) = (TestCluster::formatted(3)?, NodeId(0));
    let _alone =
        cluster.spawn(node, &mut cluster.node(node, "--log=off,indelible::transport=debug"))?;
    cluster.wait_for_log(node, "indelible::transport::outgoing: not connected").await
}

/// Starts a node that appends to its own file: `0.log` for node 0.
fn start(cluster: &TestCluster, node: u16) -> Result<Child, Failed> {
    start_over(cluster, node, &cluster.path(&format!("{node}.log")))
}

/// Starts a node that appends to this file.
fn start_over(cluster: &TestCluster, node: u16, file: &Path) -> Result<Child, Failed> {
    cluster.spawn(
        NodeId(node),
        cluster.node(NodeId(node), "--f=1 --log=info").arg("--log-file").arg(file),
    )
}

/// Returns the status of each node that answers.
async fn statuses(cluster: &TestCluster) -> Result<Vec<Value>, Failed> {
    let output = cluster.command("status --json").run_async().await?;
    let all: Vec<Value> = serde_json::from_str(&output.out)?;
    Ok(all.into_iter().filter(|node| node.get("error").is_none()).collect())
}

/// Waits until this number of nodes follows the primary of one view. Returns the primary.
async fn agreed(cluster: &TestCluster, nodes: usize) -> Result<u16, Failed> {
    until("all in one view, and led", async || {
        let all = statuses(cluster).await?;
        let view = |node: &Value| (node["view"].as_u64(), node["leader"].as_u64());
        let Some((Some(first), Some(leader))) = all.first().map(view) else { return Ok(None) };
        let follows = |it| view(it) == (Some(first), Some(leader)) && it["primary"] == leader;
        let is_agreed = all.len() == nodes && all.iter().all(follows) && first % 3 == leader;
        Ok(is_agreed.then_some(leader as u16))
    })
    .await
}

/// Waits until these files have the same lines, and this number of them.
async fn identical(cluster: &TestCluster, files: &[&str], lines: usize) -> Result<(), Failed> {
    let verdict = format!("identical: {lines} lines");
    until(&verdict, async || {
        Ok(cluster.offline("verify").args(files).run()?.out.contains(&verdict))
    })
    .await
}

fn files() -> Result<(), Failed> {
    let folder = data()?;
    for (name, text) in [
        ("whole", "0 a: x\n1 b: y\n3 a: z\n"),
        ("same", "0 a: x\n1 b: y\n3 a: z\n"),
        ("short", "0 a: x\n1 b: y\n"),
        ("torn", "0 a: x\n1 b: y\n3 a"),
        ("other", "0 a: x\n2 b: y\n3 a: z\n"),
        ("double", "0 a: x\n1 b: y\n1 b: y\n3 a: z\n"),
        ("twice", "0 a: x\n1 b: y\n1 b: y\n"),
    ] {
        fs::write(folder.path().join(name), text)?;
    }
    let verify = |logs| indelible(&format!("verify {logs}")).current_dir(folder.path()).run();
    for (logs, status, words) in [
        ("whole same", 0, "identical: 3 lines"),
        ("whole short same", 0, "short is 1 line behind (2 lines in common, hash "),
        ("whole torn", 0, "ignored an incomplete last line of 3 bytes"),
        ("whole other", 1, "differ: the first line that is not the same is line 2"),
        ("short other whole", 1, "other: 2 b: y"),
        ("whole double", 1, "is line 3"),
        ("twice twice", 1, "no executed log: "),
        ("whole missing", MISSING, "missing: No such file"),
        ("whole /", DISK, "Is a directory"),
        ("whole", USAGE, "pass at least two log files"),
    ] {
        let done = verify(logs)?;
        let printed = format!("{}{}", done.out, done.err);
        assert!(done.status == status && printed.contains(words), "{done:?}");
    }
    let report = verify("--json whole other")?.fails(1, "")?.json();
    assert_eq!(report["verdict"], "differ");
    assert_eq!(report["difference"]["line"], 2);
    assert_eq!(report["difference"]["sides"][1]["text"], "2 b: y");
    assert_eq!(report["logs"][0]["lines"], 3);
    Ok(())
}

async fn views() -> Result<(), Failed> {
    let cluster = TestCluster::formatted(3)?;
    let mut nodes = vec![start(&cluster, 2)?];
    until("one node answers", async || Ok(statuses(&cluster).await?.len() == 1)).await?;
    cluster.command("verify").run()?.prints(UNAVAILABLE, "is unavailable")?;
    nodes.insert(0, start(&cluster, 1)?);
    agreed(&cluster, 2).await?;
    cluster.send("two are enough\n")?;
    nodes.insert(0, start(&cluster, 0)?);
    let primary = agreed(&cluster, 3).await?;
    nodes.remove(primary.into());
    let next = agreed(&cluster, 2).await?;
    assert_ne!(next, primary);
    for node in (0..3).filter(|node| *node != primary) {
        cluster.wait_for_log(NodeId(node), &format!("the primary is node {next}")).await?;
    }
    cluster.wait_for_log(NodeId(next), "this node became the leader in view").await?;
    // No message is sent meanwhile. The node receives messages from the new primary, and makes no
    // promise to it.
    nodes.push(start(&cluster, primary)?);
    agreed(&cluster, 3).await.map(drop)
}

async fn killed() -> Result<(), Failed> {
    let cluster = TestCluster::formatted(3)?;
    let mut nodes =
        [Some(start(&cluster, 0)?), Some(start(&cluster, 1)?), Some(start(&cluster, 2)?)];
    agreed(&cluster, 3).await?;
    let mut chat = cluster.command("chat --name=ann --wait=60s");
    let mut chat =
        chat.stdin(Stdio::piped()).stdout(File::create(cluster.path("decided"))?).start()?;
    let (mut input, sent) = (chat.stdin.take().ok_or("a pipe")?, Cell::new(0));
    let sending = async {
        while writeln!(input, "line {}", sent.replace(sent.get() + 1)).is_ok() {
            tokio::time::sleep(Duration::from_micros(500)).await;
        }
    };
    let killing = async {
        for _ in 0..scale::count(2, 4) {
            let goal = sent.get() + 250;
            until("further lines are sent", async || Ok(sent.get() > goal)).await?;
            let primary = agreed(&cluster, 3).await?;
            for victim in [primary, (primary + 1) % 3] {
                nodes[usize::from(victim)] = None;
                nodes[usize::from(victim)] = Some(start(&cluster, victim)?);
            }
            agreed(&cluster, 3).await?;
        }
        Ok::<_, Failed>(())
    };
    tokio::select! {
        () = sending => return Err("the client has ended".into()),
        killed = killing => killed?,
    }
    drop(input);
    assert!(chat.ended().await?.success(), "the client has failed");
    until("files and replicas are one log", async || {
        let report = cluster.command("verify 0.log 1.log 2.log").run()?.success()?;
        Ok(report.contains(&format!("identical: {} lines", sent.get())))
    })
    .await?;
    let read = |name| fs::read_to_string(cluster.path(name));
    for file in ["0.log", "1.log", "2.log"] {
        assert_eq!(read(file)?, read("decided")?, "{file}");
    }
    nodes[1] = None;
    cluster.send("only two hear this\n")?;
    let report = cluster.command("verify 1.log").run()?.prints(0, "1.log is 1 line behind")?.out;
    let silent: Vec<&str> = report.lines().filter(|it| it.contains("is unavailable")).collect();
    assert!(silent.len() == 1 && silent[0].contains("node 1 at"), "{report}");
    Ok(())
}

async fn foreign() -> Result<(), Failed> {
    let cluster = TestCluster::by_addresses(3)?;
    // Nothing is executed yet, so the node can refuse the file only after the first message.
    let other = cluster.path("other.log");
    fs::write(&other, "0 bob: I was here\n")?;
    let (_others, node) =
        ([start(&cluster, 0)?, start(&cluster, 1)?], start_over(&cluster, 2, &other)?);
    agreed(&cluster, 3).await?;
    cluster.send("hello\n")?;
    let words = "line 1 is \"0 bob: I was here\", but this cluster applied \"0 ann: hello\"";
    let refuses = async |mut node: Child| {
        assert_eq!(node.ended().await?.code(), Some(CONFIG));
        cluster.wait_for_log(NodeId(2), words).await
    };
    refuses(node).await?;
    // This time the node can refuse the file at its start.
    refuses(start_over(&cluster, 2, &other)?).await?;
    assert_eq!(fs::read_to_string(&other)?, "0 bob: I was here\n", "left as it was");
    let _node = start(&cluster, 2)?;
    identical(&cluster, &["0.log", "1.log", "2.log"], 1).await
}

/// Fails if the lines that a start finds missing go into the file that begins after a cut.
async fn gap() -> Result<(), Failed> {
    const FLAGS: [&str; 2] = ["--snapshot-every=20", "--margin-slots=0"];
    let (mut cluster, node) = (TestCluster::new(options(3), only(Service::Chat))?, NodeId(2));
    cluster.expect_faults();
    cluster.set_flags(&FLAGS);
    let file = cluster.path("executed");
    let start = |cluster: &TestCluster| {
        cluster.spawn(node, cluster.node(node, &FLAGS.join(" ")).arg("--log-file").arg(&file))
    };
    let numbers = |file: &Path| -> Vec<u64> {
        let text = fs::read_to_string(file).unwrap_or_default();
        text.lines().filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect()
    };
    let lines = |range: Range<u64>| range.map(|number| format!("{number}\n")).collect::<String>();
    cluster.start(NodeId(0))?;
    cluster.start(NodeId(1))?;
    let mut third = start(&cluster)?;
    cluster.wait_for_id().await?;
    cluster.send(&lines(0..10))?;
    until("the file is written", async || Ok(numbers(&file).contains(&9))).await?;
    third.signal(Signal::TERM)?;
    third.ended().await?;
    let text = fs::read_to_string(&file)?;
    fs::write(&file, text.split_inclusive('\n').take(8).collect::<String>())?;
    cluster.send(&lines(10..90))?;
    cluster.when_available("retention --yes --before=85").await?;
    cluster.command("chat --name=ann --tail=0").run_with(lines(90..150))?.success()?;

    let _third = start(&cluster)?;
    until("the file is continued", async || Ok(numbers(&file).contains(&149))).await?;
    let kept = numbers(&file);
    assert!(kept[0] > 9 && kept.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{kept:?}");
    Ok(())
}

/// Fails if the command or the server refuses a log file or a trace with a hole, if the repair is
/// not logged, or if `audit` refuses the trace or hides its hole.
async fn holes() -> Result<(), Failed> {
    let (mut cluster, node) = (TestCluster::formatted(1)?, NodeId(0));
    let [log, trace] = ["executed", "trace"].map(|name| cluster.path(name));
    let flags = [format!("--log-file={}", log.display()), format!("--trace={}", trace.display())];
    cluster.set_flags(&[&flags[0], &flags[1]]);
    cluster.up().await?;
    cluster.send(&format!("{}{}\n", "a short line\n".repeat(100), "x".repeat(20_000)))?;
    for (number, (block, byte)) in [(1, 0), (0, 0xff)].into_iter().enumerate() {
        cluster.shut_down(node).await?;
        for (file, bytes) in [(&log, 4096), (&trace, 256)] {
            File::options()
                .write(true)
                .open(file)?
                .write_all_at(&vec![byte; bytes], block * bytes as u64)?;
        }
        cluster.up().await?;
        let chat = cluster.send("after the power cut\n")?;
        until("the file is whole", async || Ok(fs::read(&log)? == chat.as_bytes())).await?;
        let saved = format!("old contents to {}.damaged-{}", log.display(), number + 1);
        cluster.wait_for_log(node, &saved).await?;
    }
    cluster.shut_down(node).await?;
    cluster.offline("audit --trace trace").run()?.prints(0, "lines in or after corrupted")?;
    Ok(())
}

async fn full() -> Result<(), Failed> {
    let (small, cluster) = (SmallDisk::mount(1)?, TestCluster::formatted(3)?);
    cluster.expect_faults();
    let log = small.path().join("0.log");
    let _nodes = [start_over(&cluster, 0, &log)?, start(&cluster, 1)?, start(&cluster, 2)?];
    agreed(&cluster, 3).await?;
    cluster.send(&("x".repeat(100_000) + "\n").repeat(15))?;
    cluster.wait_for_log(NodeId(0), "cannot write the log file").await?;
    identical(&cluster, &["1.log", "2.log"], 15).await?;
    assert_eq!(statuses(&cluster).await?.len(), 3, "the node goes on");
    assert!(fs::metadata(&log)?.len() <= 1 << 20);
    cluster.offline("verify 1.log").arg(&log).run()?.prints(0, "0.log is ")?;
    small.grow(4)?;
    identical(&cluster, &["1.log", &log.to_string_lossy()], 15).await?;
    cluster.wait_for_log(NodeId(0), "resumed writing the log file").await?;
    assert_eq!(
        cluster.log(NodeId(0)).matches("cannot write the log file").count(),
        1,
        "one warning"
    );
    Ok(())
}

/// Fails if other users can read a new log file or trace, even after a rotation, or if a node
/// changes the mode that the operator has given to a file.
async fn private() -> Result<(), Failed> {
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    let (cluster, node) = (TestCluster::by_addresses(1)?, NodeId(0));
    let start = || cluster.spawn(node, &mut cluster.node(node, "--log-file=log --trace=trace"));
    let mode = |name| cluster.path(name).metadata().map(|it| it.permissions().mode() & 0o777);
    let mut process = start()?;
    cluster.send("secret\n")?;
    assert_eq!((mode("log")?, mode("trace")?), (0o600, 0o600));

    fs::rename(cluster.path("log"), cluster.path("log.1"))?;
    process.signal(Signal::HUP)?;
    until("the node starts a new file", async || Ok(cluster.path("log").exists())).await?;
    assert_eq!(mode("log")?, 0o600);

    process.stop(Signal::TERM).await?;
    fs::set_permissions(cluster.path("log"), fs::Permissions::from_mode(0o640))?;
    let _process = start()?;
    cluster.send("shared\n")?;
    assert_eq!(mode("log")?, 0o640);
    Ok(())
}

/// The stores come from `format --majority`, and one member never runs. Fails if the first request
/// precedes the activation of keys, or if the start or a restart logs a notice about older binaries.
async fn no_upgrade() -> Result<(), Failed> {
    let (mut cluster, nodes) = (TestCluster::formatted(3)?, [NodeId(0), NodeId(1)]);
    for _ in ["start", "restart"] {
        cluster.restart(&nodes).await?;
        cluster.command("kv put key value --connect-timeout=60s").run_async().await?.success()?;
        for node in nodes {
            cluster.shut_down(node).await?;
        }
    }
    for log in nodes.map(|node| cluster.log(node)) {
        assert!(!log.contains("can no longer run"), "{log}");
    }
    Ok(())
}

/// Fails if `verify` compares the empty histories of a lock cluster.
async fn locks() -> Result<(), Failed> {
    let cluster = TestCluster::running_as(3, &[], only(Service::Lock)).await?;
    cluster.command("lock job").args(["--", "true"]).run()?.success()?;
    cluster
        .command("verify --timeout=30s")
        .run()?
        .prints(0, "identical: the states of 3 of 3")
        .map(drop)
}
