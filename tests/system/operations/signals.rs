//! Tests of the one rule for signals, with commands that inherit signals as ignored or blocked.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Stdio};

use indelible::internals::tools::local::Ports;
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;

use crate::support::master::Master;
use crate::support::need::Need;
use crate::support::processes::{Process, survivors};
use crate::support::{
    Child, Run, TIMEOUT, TestCluster, command, data, entries, exit, http, indelible, test, test_if,
    until,
};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("operations::signals::clients_and_gateways_stop_despite_ignored_signals", clients),
        test("operations::signals::local_stops_with_its_web_ui_despite_ignored_signals", local),
        test("operations::signals::only_nohup_keeps_the_live_view_running", live_view),
        test("operations::signals::the_master_works_under_nohup_and_without_sigchld", master),
        test("operations::signals::local_sees_a_dead_node_without_sigchld", dead_node),
        test("operations::signals::a_job_inherits_ignored_and_blocked_signals", job),
        test("operations::signals::only_unfinished_work_dies_of_ctrl_c", ctrl_c),
        test("operations::signals::an_interrupted_demo_removes_its_stores", demo),
        test("operations::signals::an_interrupted_bench_prints_its_result", bench),
        test_if(
            "operations::signals::an_interrupted_backup_leaves_no_file",
            &[Need::Program("strace")],
            backup,
        ),
    ]
}

/// Returns a command that inherits these signals, such as `INT,TERM`, as ignored.
fn ignoring(signals: &str, inner: &Command) -> Command {
    let mut env = command("env", &format!("--ignore-signal={signals}"));
    env.wrap(inner);
    env
}

/// Returns a command that inherits these signals as blocked.
fn blocking(signals: &str, inner: &Command) -> Command {
    let mut env = command("env", &format!("--block-signal={signals}"));
    env.wrap(inner);
    env
}

/// Starts a command in a directory, and waits until it has printed this text to the file `out`.
async fn start(command: &mut Command, directory: &Path, text: &str) -> Result<Child, Failed> {
    let out = directory.join("out");
    command.current_dir(directory).stdout(File::create(&out)?).stderr(Stdio::null());
    let child = command.start()?;
    until(text, async || Ok(fs::read_to_string(&out)?.contains(text))).await?;
    Ok(child)
}

/// Fails if a client or a gateway keeps ignoring SIGINT or SIGTERM, or if it ends under `nohup`.
async fn clients() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    cluster.send("hello\n")?;
    cluster.command("kv put key value").run()?.success()?;
    for (line, text) in [
        ("kv watch", "value"),
        ("chat --name=ann --follow", "hello"),
        ("web --listen=127.0.0.1:0", "The room is open"),
    ] {
        for signal in [Signal::INT, Signal::TERM] {
            let mut command = ignoring("HUP,INT,TERM", &cluster.command(line));
            let mut child = start(&mut command, cluster.folder(), text).await?;
            child.signal(Signal::HUP)?;
            child.signal(signal)?;
            let status = child.ended().await?;
            assert!(status.success() || status.signal() == Some(signal.as_raw()), "{line}");
        }
    }
    Ok(())
}

/// Fails if the web UI keeps its port after Ctrl-C in a script, or if it ends under `nohup`.
async fn local() -> Result<(), Failed> {
    let (data, ports) = (data()?, Ports::reserve(2)?);
    let line = format!("local room --members=1 --port={} --web={}", ports.port(0), ports.port(1));
    for signal in [Signal::INT, Signal::TERM] {
        let mut command = ignoring("HUP,INT,TERM", &indelible(&line));
        let mut local = start(&mut command, data.path(), "Ctrl-C stops").await?;
        let nodes = Process::of(local.id()).ok_or("it has exited")?.descendants();
        local.signal(Signal::HUP)?;
        nodes.iter().for_each(|node| node.signal(Signal::HUP));
        http::wait_for(ports.port(1), "/readyz", 200).await?;
        local.stop(signal).await?;
        assert_eq!(survivors(&nodes, TIMEOUT), []);
    }
    Ok(())
}

/// Fails if SIGHUP stops the live view under `nohup`, or does not stop it otherwise.
async fn live_view() -> Result<(), Failed> {
    let (data, ports) = (data()?, Ports::reserve(1)?);
    let live = || indelible(&format!("demo live --listen=127.0.0.1:{}", ports.port(0)));
    let mut under_nohup = start(&mut ignoring("HUP,INT", &live()), data.path(), "Ctrl-C").await?;
    // A handler would act only later, so its absence is the evidence.
    assert!(lists(&status_of(&under_nohup)?, "SigIgn:", Signal::HUP));
    under_nohup.signal(Signal::HUP)?;
    http::wait_for(ports.port(0), "/", 200).await?;
    under_nohup.stop(Signal::INT).await?;
    start(&mut live(), data.path(), "Ctrl-C").await?.stop(Signal::HUP).await
}

fn status_of(child: &Child) -> std::io::Result<String> {
    fs::read_to_string(format!("/proc/{}/status", child.id()))
}

/// Whether the text of `/proc/PID/status` lists a signal in this field.
fn lists(status: &str, field: &str, signal: Signal) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix(field)).expect("a mask");
    u64::from_str_radix(mask.trim(), 16).expect("a number") >> (signal.as_raw() - 1) & 1 == 1
}

/// Fails if SIGHUP ends the master or its children under `nohup`, or if the master waits forever
/// for a crashed server whose exit status the kernel has discarded.
async fn master() -> Result<(), Failed> {
    let data = data()?;
    let mut master = Master::of(ignoring("HUP,CHLD", indelible("master --data").arg(data.path())))?;
    for line in ["start 3 1", "sendMessage 0 a", "allClear", "printChatLog 0"] {
        master.say(line)?;
    }
    assert!(master.line(TIMEOUT)?.contains("0: a"));
    let process = master.process()?;
    process.descendants().into_iter().chain([process]).for_each(|it| it.signal(Signal::HUP));
    let script = b"crashServer 0\nsendMessage 0 b\nallClear\nprintChatLog 0\n";
    let finished = master.finish(script, TIMEOUT)?.cleanly()?;
    assert!(String::from_utf8(finished.output)?.contains("0: b"));
    Ok(())
}

/// Fails if `local` takes a node whose exit status the kernel has discarded for alive.
async fn dead_node() -> Result<(), Failed> {
    let (data, ports) = (data()?, Ports::reserve(1)?);
    let local = indelible(&format!("local room --members=1 --port={}", ports.port(0)));
    let mut local = start(&mut ignoring("CHLD", &local), data.path(), "Ctrl-C stops").await?;
    let nodes = Process::of(local.id()).ok_or("it has exited")?.descendants();
    nodes.iter().for_each(|node| node.signal(Signal::KILL));
    assert_eq!(local.ended().await?.code(), Some(exit::UNAVAILABLE));
    Ok(())
}

/// Fails if the rule for long-running commands also resets the signals of a job under `lock`, or if
/// `lock` waits forever for a blocked SIGCHLD.
async fn job() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    let mut lock = cluster.command("lock job");
    lock.args(["--", "cat", "/proc/self/status"]);
    let status = blocking("TERM,CHLD", &ignoring("HUP,INT", &lock)).run_async().await?.success()?;
    let listed = |field| {
        [Signal::HUP, Signal::INT, Signal::TERM, Signal::CHILD].map(|it| lists(&status, field, it))
    };
    assert_eq!(listed("SigIgn:"), [true, true, false, false]);
    assert_eq!(listed("SigBlk:"), [false, false, true, true]);
    Ok(())
}

/// Interrupts each command that handles SIGINT. Fails if one exits with its work unfinished, so that
/// a shell continues its script, if a server reports a failure, or if a signal stays blocked.
async fn ctrl_c() -> Result<(), Failed> {
    const DIES: bool = true;
    let (up, down) = (TestCluster::running(1, &[]).await?, TestCluster::formatted(3)?);
    up.command("lock held --ttl=1h").run()?.success()?;
    let (data, ports) = (data()?, Ports::reserve(1)?);
    let alone = |line: &str| {
        let mut command = indelible(line);
        command.current_dir(data.path());
        command
    };
    let mut waiting_job = up.command("lock held");
    waiting_job.args(["--", "true"]);
    for (command, input, dies) in [
        (down.command("backup --to=room.backup"), None, DIES),
        (down.command("chat --name=ann --follow"), Some("undecided\n"), DIES),
        (waiting_job, None, DIES),
        (up.command("lock held --ttl=1m"), None, DIES),
        (up.command("lock --script=-"), None, DIES),
        (alone("bench --local=1 --seconds=9000"), None, DIES),
        (alone("demo kill --kills=1000"), None, DIES),
        (alone("master --data=."), None, DIES),
        (up.command("chat --name=ann --follow"), Some(""), !DIES),
        (up.command("poll client --name=ann --results=results --answer=yes"), None, !DIES),
        (up.command("web --listen=127.0.0.1:0"), None, !DIES),
        (down.on_store(indelible::NodeId(0), "node --id=0"), None, !DIES),
        (alone(&format!("local room --members=1 --port={}", ports.port(0))), None, !DIES),
        (alone("demo live --listen=127.0.0.1:0"), None, !DIES),
    ] {
        let mut blocked = blocking("HUP,INT,TERM,CHLD", &command);
        blocked.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut child = blocked.start()?;
        // The input ends after its text, or else stays open until the command has ended.
        let mut stdin = child.stdin.take();
        if let Some(text) = input {
            stdin.take().ok_or("no pipe")?.write_all(text.as_bytes())?;
        }
        let handles = async || Ok(lists(&status_of(&child)?, "SigCgt:", Signal::INT));
        until(&format!("{command:?} handles SIGINT"), handles).await?;
        child.signal(Signal::INT)?;
        let status = child.ended().await?;
        let expected = if dies { (None, Some(Signal::INT.as_raw())) } else { (Some(0), None) };
        assert_eq!((status.code(), status.signal()), expected, "{command:?}");
    }
    Ok(())
}

/// Fails if a signal leaves the stores of a demo behind, or counts as a failure of the demo.
async fn demo() -> Result<(), Failed> {
    let data = data()?;
    let mut demo = ignoring("INT", &indelible("demo kill --kills=1000"));
    let mut demo = demo.current_dir(data.path()).stdout(Stdio::null()).start()?;
    let parent = Process::of(demo.id()).ok_or("it has exited")?;
    until("a node runs", async || Ok(!parent.descendants().is_empty())).await?;
    assert!(!entries(data.path())?.is_empty());
    demo.signal(Signal::INT)?;
    assert_eq!(demo.ended().await?.signal(), Some(Signal::INT.as_raw()));
    assert!(entries(data.path())?.is_empty());
    Ok(())
}

/// Fails if Ctrl-C discards the result, computes the rate for the planned time, or leaves the
/// stores behind, or if a run that is still warming up prints a result.
async fn bench() -> Result<(), Failed> {
    let data = data()?;
    let out = data.path().join("out");
    let line = "bench --local=1 --clients=1 --seconds=40 --json --progress --interval=10ms";
    // Only an interval with a response has a latency.
    let mut bench = start(&mut ignoring("INT", &indelible(line)), data.path(), "").await?;
    let has_response = |line: &str| line.ends_with('}') && !line.contains("null");
    until("a response", async || Ok(fs::read_to_string(&out)?.lines().any(has_response))).await?;
    bench.signal(Signal::INT)?;
    assert_eq!(bench.ended().await?.signal(), Some(Signal::INT.as_raw()));
    let text = fs::read_to_string(&out)?;
    let result: serde_json::Value = serde_json::from_str(text.lines().last().ok_or("no line")?)?;
    let field = |name| result[name].as_f64().ok_or_else(|| format!("no {name}: {result}"));
    assert_eq!(result["interrupted"], true, "{result}");
    assert!(field("acknowledged")? >= 1.0, "{result}");
    assert_eq!((field("rate")? * field("seconds")?).round(), field("acknowledged")?);
    assert_eq!(entries(data.path())?, std::slice::from_ref(&out));

    let mut bench =
        start(&mut indelible("bench --local=1 --seconds=9000"), data.path(), "").await?;
    let parent = Process::of(bench.id()).ok_or("it has exited")?;
    until("a node runs", async || Ok(!parent.descendants().is_empty())).await?;
    bench.signal(Signal::TERM)?;
    assert_eq!(bench.ended().await?.signal(), Some(Signal::TERM.as_raw()));
    assert_eq!((fs::read_to_string(&out)?, entries(data.path())?), (String::new(), vec![out]));
    Ok(())
}

/// strace delays the rename that completes the backup. Fails if a signal leaves a partial copy.
async fn backup() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(1, &[]).await?;
    cluster.send("hello\n")?;
    let target = cluster.path("backups");
    fs::create_dir(&target)?;
    for (flags, signal) in [("", Signal::HUP), ("--from-store=node-0", Signal::INT)] {
        if !flags.is_empty() {
            cluster.shut_down(indelible::NodeId(0)).await?;
        }
        let mut strace = command("strace", "-qq -o /dev/null -e trace=renameat2");
        strace.args(["-e", "inject=renameat2:delay_enter=600s"]);
        strace.wrap(&cluster.command(&format!("backup --to=backups/room.backup {flags}")));
        let strace = strace.stderr(Stdio::null()).start()?;
        until("the backup has begun", async || Ok(!entries(&target)?.is_empty())).await?;
        let backup = Process::of(strace.id()).ok_or("it has exited")?.descendants();
        backup.iter().for_each(|backup| backup.signal(signal));
        until("the file is removed", async || Ok(entries(&target)?.is_empty())).await?;
        drop(strace);
        assert_eq!(survivors(&backup, TIMEOUT), []);
    }
    Ok(())
}
