//! Tests of `indelible lock` with shells, terminals, and the processes under it.
//!
//! The tests fail if signals reach only the command, if the supervisor shares the process group of
//! the outer `lock` process, if process 1 adopts orphans, if the program handles a signal that was
//! ignored, if the signal of a key press is forwarded a second time, if a replaced program is
//! started by its path, if the sessions of outer locks are ignored, or if a death by a signal
//! counts as intended.

use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Output, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use bytes::Bytes;
use indelible::cluster::Service;
use indelible::paxos::NodeId;
use indelible::services::lock::client::{LockClient, Terms};
use indelible::services::lock::{Answer, Question};
use libtest_mimic::{Failed, Trial};
use rexpect::session::{PtySession, spawn_command};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use super::lock_command::{Holder, LOST, children, command, expect, gone, listed, runs};
use super::locks;
use crate::support::final_checks::kill_and_audit;
use crate::support::need::{self, Need};
use crate::support::{
    self, PROGRAM, Run, TIMEOUT, TestCluster, exit, options, test, test_if, until,
};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("services::lock_job::nothing_outlives_a_lost_lock", lost),
        test("services::lock_job::nothing_outlives_a_killed_lock", killed),
        test("services::lock_job::background_process_survives_only_a_normal_exit", left_behind),
        test("services::lock_job::ignored_signals_stay_ignored", ignored),
        test("services::lock_job::command_controls_the_terminal", terminal),
        test("services::lock_job::command_runs_after_the_binary_is_replaced", replaced),
        test("services::lock_job::self_deadlock_is_rejected", own_wait),
        test("services::lock_job::a_cycle_of_nested_commands_is_refused", nested_cycles),
        test("services::lock_job::nested_command_overtakes_waiters_for_its_parent", overtaking),
        test("services::lock_job::nested_commands_without_a_cycle_wait", nested_waits),
        test("services::lock_job::a_terminal_gets_a_prompt_and_advice", interactive),
        test("services::lock_job::the_sessions_of_a_certificate_differ", sessions),
        test_if(
            "services::lock_job::lock_runs_in_a_container",
            &[Need::Root, Need::Container],
            contained,
        ),
    ]
}

/// The prefix of the locks that waiting inner commands hold.
const MARKERS: &str = ".indelible/waits/";

/// A script whose first step takes long. Next to it run a process that ignores signals, a process
/// in its own session, and an orphan.
const JOB: &str = "sh -c 'trap \"\" TERM HUP INT; while :; do sleep 0.1; done' &
    setsid sleep 1002 &
    (sleep 1003 &)
    echo holds
    sleep 1004
    echo the next step";

/// Starts the job under the lock `a`, and returns all its processes.
async fn job(file: &Path, ttl: &str) -> Result<(Holder, Vec<Pid>), Failed> {
    let mut lock = command(file, &["lock", "a", "--ttl", ttl, "--", "sh", "-c", JOB]);
    // The job gets its own process group, as from a shell with job control.
    lock.process_group(0);
    let holder = Holder::spawn(lock, "holds")?;
    let supervisor = holder.supervisor_and_command()?.0;
    // The five processes are the script, its step, and the three others.
    let all = async || Ok(Some(descendants(supervisor)).filter(|found| found.len() >= 5));
    Ok((holder, until("the job has five processes", all).await?))
}

pub(super) fn descendants(parent: Pid) -> Vec<Pid> {
    let children = children(parent);
    let below = children.iter().flat_map(|child| descendants(*child)).collect::<Vec<_>>();
    [children, below].concat()
}

async fn lost() -> Result<(), Failed> {
    let mut cluster = locks::running(3, &[]).await?;
    let file = cluster.cluster_file();
    let ttl = Duration::from_secs(6);
    let (holder, processes) = job(&file, "6s").await?;
    let since = Instant::now();
    cluster.kill_all(&[NodeId(0), NodeId(1)]);
    let output = holder.end()?;
    assert!(since.elapsed() < ttl, "{:?}", since.elapsed());
    assert_eq!(output.status.code(), Some(LOST));
    assert!(output.stdout.is_empty(), "no further step: {output:?}");
    let left: Vec<&Pid> = processes.iter().filter(|pid| runs(**pid)).collect();
    assert!(left.is_empty(), "{left:?} of {processes:?} run on");
    cluster.start(NodeId(0))?;
    cluster.start(NodeId(1))?;
    cluster.ready(TIMEOUT).await?;
    kill_and_audit(&mut cluster)
}

async fn killed() -> Result<(), Failed> {
    let mut cluster = locks::running(3, &[]).await?;
    let file = cluster.cluster_file();
    // The victims are the outer `lock` process alone, its whole process group, and the supervisor.
    // The lease is longer than the test.
    for victim in ["front", "job", "keeper"] {
        let (holder, processes) = job(&file, "1h").await?;
        match victim {
            "front" => kill_process(holder.pid(), Signal::KILL)?,
            "job" => kill_process_group(holder.pid(), Signal::KILL)?,
            _ => kill_process(holder.supervisor_and_command()?.0, Signal::KILL)?,
        }
        for pid in processes {
            gone(pid).await.map_err(|error| format!("{victim}: {error:?}"))?;
        }
        let output = holder.end()?;
        if victim == "keeper" {
            let err = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.code(), Some(LOST), "{err}");
            assert!(err.contains("that renews the lease was killed by signal 9"), "{err}");
        } else {
            expect(&file, &["lock", "a", "-w", "60s", "--", "true"], 0, "", "")?;
        }
    }
    kill_and_audit(&mut cluster)
}

/// A command that ends by itself may leave a service running. A killed command leaves nothing.
async fn left_behind() -> Result<(), Failed> {
    let mut cluster = locks::running(1, &[]).await?;
    let file = cluster.cluster_file();
    for (end, status) in [("exit 3", 3), ("kill -9 $$", 128 + 9)] {
        let job = format!("sleep 1005 >/dev/null 2>&1 & echo $!; {end}");
        let printed = expect(&file, &["lock", "a", "--", "sh", "-c", &job], status, "", "")?;
        let left = Pid::from_raw(printed.parse()?).ok_or("a process id")?;
        assert_eq!(runs(left), status == 3, "after `{end}`");
        if status == 3 {
            kill_process(left, Signal::KILL)?;
        }
    }
    kill_and_audit(&mut cluster)
}

async fn ignored() -> Result<(), Failed> {
    let mut cluster = locks::running(1, &[]).await?;
    let file = cluster.cluster_file();
    let mut lock = support::command("sh", "-c");
    let line = format!(
        "trap '' HUP INT; exec {PROGRAM} lock -f {} a -- \
         sh -c 'echo holds; read line; kill -HUP $$; kill -INT $$; echo and ends'",
        file.display()
    );
    lock.arg(line);
    let holder = Holder::spawn(lock, "holds")?;
    kill_process(holder.pid(), Signal::HUP)?;
    kill_process(holder.pid(), Signal::INT)?;
    kill_process(holder.supervisor_and_command()?.1, Signal::HUP)?;
    let output = holder.end()?;
    assert_eq!(String::from_utf8_lossy(&output.stdout), "and ends\n", "{output:?}");
    assert!(output.status.success());
    kill_and_audit(&mut cluster)
}

/// Starts a shell at a terminal.
fn shell() -> Result<PtySession, Failed> {
    let mut shell = support::command("bash", "--norc --noediting -i");
    shell.stdin(Stdio::inherit()).env("PS1", "ready> ").env("TERM", "dumb");
    let mut session = spawn_command(shell, Some(TIMEOUT.as_millis() as u64))?;
    session.exp_string("ready> ")?;
    Ok(session)
}

async fn terminal() -> Result<(), Failed> {
    let mut cluster = locks::running(1, &[]).await?;
    let lock = format!("{PROGRAM} lock -f {} a --ttl 2s", cluster.cluster_file().display());
    let mut shell = shell()?;
    // One Ctrl-C causes exactly one SIGINT, even if standard input is a file.
    let count = "trap \"n=x\\$n\" INT; echo be\\gins; i=0; \
                 while [ $i -lt 15 ]; do sleep 0.1; i=$((i+1)); done; echo got =$n=";
    shell.send_line(&format!("{lock} -- bash -c '{count}' </dev/null"))?;
    shell.exp_string("begins")?;
    shell.send_control('c')?;
    shell.exp_string("got =x=")?;
    // Ctrl-Z stops the command but keeps the lock, even for longer than the session's time to live.
    shell.send_line(&format!("{lock} -- sh -c 'echo wa\\its; read word; echo \"has $word\"'"))?;
    shell.exp_string("waits")?;
    shell.send_control('z')?;
    shell.exp_string("Stopped")?;
    sleep(Duration::from_secs(3));
    expect(&cluster.cluster_file(), &["lock", "-n", "a", "--", "true"], exit::BUSY, "", "")?;
    shell.send_line("fg")?;
    shell.send_line("a-word")?;
    shell.exp_string("has a-word")?;
    // A client that waits for long prints the holder of the lock.
    let holder = Holder::start(&cluster.cluster_file(), &["a", "--label", "ann"])?;
    shell.send_line(&format!("{lock} -- echo its turn"))?;
    shell.exp_string("waiting: \"a\" is held by ann")?;
    holder.end()?;
    shell.exp_string("its turn")?;
    shell.send_line("exit")?;
    kill_and_audit(&mut cluster)
}

async fn replaced() -> Result<(), Failed> {
    let mut cluster = locks::running(1, &[]).await?;
    let file = cluster.cluster_file();
    let (program, new) = (cluster.path("program"), cluster.path("new"));
    std::fs::copy(*PROGRAM, &program)?;
    std::fs::write(&new, "no program")?;
    let holder = Holder::start(&file, &["a"])?;
    let mut waiting = support::command(&program, "lock -f");
    waiting.arg(&file).args(["a", "--label", "eve", "--", "echo", "it runs"]);
    let waiting = waiting.stdout(Stdio::piped()).spawn()?;
    listed(&file, "a", "eve").await?;
    std::fs::rename(&new, &program)?;
    holder.end()?;
    let output = waiting.wait_with_output()?;
    assert_eq!(String::from_utf8_lossy(&output.stdout), "it runs\n", "{output:?}");
    kill_and_audit(&mut cluster)
}

async fn own_wait() -> Result<(), Failed> {
    let mut cluster = locks::running(1, &[]).await?;
    let file = cluster.cluster_file();
    let nested = |how: &str| format!("{PROGRAM} lock -f {} {how} -- true", file.display());
    for how in ["b,a", "a -w 60s"] {
        // The refusal must also work if another `lock` runs in between.
        let between = format!("{PROGRAM} lock -f {} c -- {}", file.display(), nested(how));
        let words = ["lock", "a", "--label", "ann", "--", "sh", "-c", &between];
        expect(&file, &words, exit::BUSY, "", "held by ann")?;
        expect(&file, &words, exit::BUSY, "", "would block forever")?;
    }
    expect(&file, &["lock", "a", "--", "sh", "-c", &nested("b")], 0, "", "")?;
    kill_and_audit(&mut cluster)
}

/// Starts a job that holds `own`, and runs the shell command `inner` when its input closes. `$L` is
/// the `lock` command. The job has its lock when this function returns.
fn nested_job(file: &Path, own: &str, inner: &str) -> Result<Holder, Failed> {
    let script = format!("echo holds; read line; {inner}");
    let mut job = command(file, &["lock", own, "--label", own, "--", "sh", "-c", &script]);
    job.env("L", format!("{PROGRAM} lock -f {}", file.display()));
    Holder::spawn(job, "holds")
}

/// Fails if an inner command publishes no marker or only that of its parent, if the cycle is not
/// spelled out, or if another command than the last one gives up.
async fn nested_cycles() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    for how in ["", "-w 10m"] {
        close_cycle(&cluster.cluster_file(), how).await?;
    }
    Ok(())
}

/// Lets three jobs wait for each other, and checks that only the last is refused.
async fn close_cycle(file: &Path, how: &str) -> Result<(), Failed> {
    let mut a = nested_job(file, "a", &format!("$L b {how} --label in-a -- true"))?;
    let mut b = nested_job(file, "b", &format!("$L x -- $L c {how} --label in-b -- true"))?;
    let c = nested_job(file, "c", &format!("$L y -- $L a {how} --label in-c -- true"))?;
    a.close_input();
    listed(file, "b", "in-a").await?;
    b.close_input();
    listed(file, "c", "in-b").await?;
    let held = expect(file, &["ls"], 0, "", "")?;
    assert_eq!(held.lines().count(), 4, "markers are not listed: {held}");
    let refused = c.end()?;
    let cycle = "deadlock: in-c waits for \"a\", held by a, whose command waits for \"b\", held \
                 by b, whose command waits for \"c\", held by c, the session that runs this";
    assert!(String::from_utf8_lossy(&refused.stderr).contains(cycle), "{refused:?}");
    assert_eq!(refused.status.code(), Some(exit::BUSY));
    assert!(b.end()?.status.success() && a.end()?.status.success());
    Ok(())
}

/// The inner command wants a free lock, which is reserved for a request that waits for the outer
/// one. Fails if a member that has never run keeps the service at version 1, or if one way to ask
/// takes no markers.
async fn overtaking() -> Result<(), Failed> {
    let mut cluster = TestCluster::new(options(3), |it| it.with_service(Service::Lock))?;
    cluster.restart(&[NodeId(0), NodeId(1)]).await?;
    let file = cluster.cluster_file();
    until("a quorum answers", async || Ok(command(&file, &["ls"]).run()?.status == 0)).await?;
    for how in ["-w 60s", "", "--nowait"] {
        let job = overtake(&file, how).await?;
        assert!(job.status.success(), "{how}: {job:?}");
    }
    cluster.up().await?;
    kill_and_audit(&mut cluster)
}

/// Runs `lock a -- lock b` while `lock a,b` is queued. Returns the output of the nested job.
async fn overtake(file: &Path, how: &str) -> Result<Output, Failed> {
    let job = nested_job(file, "a", &format!("$L b {how} -- true"))?;
    let words = ["lock", "a,b", "-w", "10m", "--label", "eve", "--", "true"];
    let mut both = command(file, &words).start()?;
    listed(file, "b", "eve").await?;
    let output = job.end()?;
    assert!(both.wait()?.success());
    Ok(output)
}

/// Fails if a chain of waits, or a wait for a sibling, counts as a cycle, or if a marker outlives
/// its wait.
async fn nested_waits() -> Result<(), Failed> {
    let mut cluster = locks::running(1, &[]).await?;
    let file = cluster.cluster_file();
    let last = Holder::start(&file, &["c"])?;
    let siblings =
        "$L b --label one -- sleep 0.3 & $L b -w 10m --label two -- sleep 0.3 && wait $!";
    let mut a = nested_job(&file, "a", siblings)?;
    let mut b = nested_job(&file, "b", "$L c --label three -- sh -c 'echo runs; read line; true'")?;
    b.send_line()?;
    listed(&file, "c", "three").await?;
    a.close_input();
    listed(&file, "b", "one (").await?;
    listed(&file, "b", "two (").await?;
    assert_eq!(marker_holders(&cluster).await?, ["one", "three", "two"]);
    assert!(!expect(&file, &["ls"], 0, "", "")?.contains(MARKERS), "markers are not listed");
    last.end()?;
    assert_eq!(b.line()?, "runs");
    assert_eq!(marker_holders(&cluster).await?, ["one", "two"]);
    let (b, a) = (b.end()?, a.end()?);
    assert!(a.status.success() && b.status.success(), "{a:?} {b:?}");
    kill_and_audit(&mut cluster)
}

/// Returns the labels of the sessions that hold markers, sorted.
async fn marker_holders(cluster: &TestCluster) -> Result<Vec<Bytes>, Failed> {
    let terms = Terms { patience: TIMEOUT, ..Terms::default() };
    let list = Question::List { after: None, prefix: MARKERS.into() };
    let answer = LockClient::open(cluster.cluster(), terms).question(&list).await?;
    let Answer::List { locks, .. } = answer else { return Err("no list".into()) };
    let mut labels: Vec<Bytes> = locks.into_iter().map(|(_, hold, _)| hold.label).collect();
    labels.sort();
    Ok(labels)
}

/// Fails if `--script -` waits for the end of its input or ends at a typo, if `-v` names the leader
/// for each request, or if the printed `unlock` command does not work.
async fn interactive() -> Result<(), Failed> {
    let cluster = TestCluster::running(3, &[]).await?;
    let file = cluster.cluster_file();
    let lock = format!("{PROGRAM} lock -f {} --ttl 10m --connect-timeout 60s", file.display());
    let mut shell = shell()?;
    shell.send_line(&format!("{lock} --script -"))?;
    for (line, answer) in
        [("lock x", "x: granted"), ("lok", "expected `lock NAME`"), ("list", "x  held by")]
    {
        shell.exp_string("lock> ")?;
        shell.send_line(line)?;
        shell.exp_string(answer)?;
    }
    shell.send_control('c')?;
    shell.exp_string("ready> ")?;
    expect(&file, &["show", "x"], 1, "is free", "")?;
    shell.send_line(&format!("{lock} \"it's\""))?;
    shell.exp_string("the lease expires in 10m")?;
    shell.exp_string("indelible unlock")?;
    let arguments = shell.read_line()?;
    shell.send_line(&format!("{PROGRAM} unlock {arguments}"))?;
    shell.exp_string("unlocked")?;
    shell.send_line("exit")?;
    for replica in ["0", "1", "2"] {
        let route = format!("sending request 1 (lock y) to replica {replica}");
        expect(&file, &["lock", "y", "--route", replica, "-v", "--", "true"], 0, "", &route)?;
    }
    // Nothing would renew this lock, so there is no default lease.
    expect(&file, &["lock", "z"], exit::USAGE, "", "pass --ttl")?;
    expect(&file, &["show", "z"], 1, "is free", "")?;
    let quiet = command(&file, &["lock", "z"]).env("INDELIBLE_TTL", "1m").run()?;
    assert!(quiet.status == 0 && quiet.err.is_empty(), "{quiet:?}");
    Ok(())
}

/// Fails if the abbreviation of a session id is the hash of the certificate's name.
async fn sessions() -> Result<(), Failed> {
    let cluster = locks::running(1, &[]).await?;
    let file = cluster.cluster_file();
    for name in ["a", "b"] {
        expect(&file, &["lock", name, "--ttl=1h"], 0, "", "")?;
    }
    for (flags, before) in [(&["ls"][..], "(session "), (&["ls", "--json"], "\"session\":\"")] {
        let held = expect(&file, flags, 0, "", "")?;
        let ids: Vec<_> = held.split(before).skip(1).map(|rest| &rest[..8]).collect();
        assert!(ids.len() == 2 && ids[0] != ids[1], "{held}");
    }
    Ok(())
}

/// The first process of a container belongs to a session outside, whose id it cannot see.
async fn contained() -> Result<(), Failed> {
    let mut cluster = locks::running(1, &[]).await?;
    let mut lock = need::container(*PROGRAM);
    lock.args(["lock", "-f"]).arg(cluster.cluster_file()).args(["a", "--", "echo", "it runs"]);
    assert_eq!(lock.run()?.success()?, "it runs\n");
    kill_and_audit(&mut cluster)
}
