//! Tests of `indelible lock` and the related commands, as a shell uses them.
//!
//! The tests fail if the program does not return the command's exit status, if it takes a flag
//! behind `--` for its own, if a lease counts from the arrival of its answer, if SIGTERM is not
//! forwarded, if the command has no death signal, if a time limit is ignored, or if a resource does
//! not check the token.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{self, Command, ExitCode, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use indelible::internals::tools::local::LocalCluster;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use rustix::process::{Pid, Signal, kill_process};

use super::locks;
use crate::Role;
use crate::support::final_checks::kill_and_audit;
use crate::support::{
    Child, PROGRAM, Run, TIMEOUT, TestCluster, exit, indelible, scale, test, until,
};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("services::lock_command::its_status_is_that_of_the_command", statuses),
        test("services::lock_command::a_refused_client_gets_the_reason", refusals),
        test("services::lock_command::a_lost_lease_ends_the_command_in_time", lost_lease),
        test("services::lock_command::signals_reach_the_command_and_death_too", signals),
        test("services::lock_command::a_stopped_holder_is_fenced", fenced),
        test("services::lock_command::a_deadlock_is_spelled_out", deadlock),
        test("services::lock_command::a_lock_is_broken_on_the_record", broken),
        test("services::lock_command::a_script_goes_over_one_session", script),
        test("services::lock_command::equal_commands_go_to_one_replica", routes),
    ]
}

/// The role of this binary as a command that runs under a lock.
pub(crate) const ROLES: &[(&str, Role)] = &[("guarded", guarded_role)];

pub(crate) const LOST: i32 = 76;
const NOT_OWNER: i32 = exit::FORBIDDEN;

pub(crate) fn command(cluster: &Path, words: &[&str]) -> Command {
    let (name, rest) = words.split_first().expect("a command");
    let mut command = indelible(name);
    command.arg("-f").arg(cluster).args(rest);
    command
}

/// Runs a command, checks its exit status and a part of both outputs, and returns its output.
pub(crate) fn expect(
    cluster: &Path,
    words: &[&str],
    status: i32,
    out: &str,
    err: &str,
) -> Result<String, Failed> {
    let output = command(cluster, words).run()?.prints(status, out)?.fails(status, err)?;
    Ok(output.out.trim().to_owned())
}

/// Waits until `show` names this client as the holder of a lock, or in its queue.
pub(crate) async fn listed(cluster: &Path, lock: &str, client: &str) -> Result<(), Failed> {
    let show = async || Ok(command(cluster, &["show", lock]).run()?.out.contains(client));
    until(&format!("{lock:?} lists {client:?}"), show).await
}

/// Returns the unreaped children of a process: those that it started, and orphans of its
/// descendants that it has adopted.
pub(crate) fn children(parent: Pid) -> Vec<Pid> {
    let tasks = std::fs::read_dir(format!("/proc/{}/task", parent.as_raw_nonzero()));
    let lists = tasks.into_iter().flatten().flatten();
    let lists = lists.filter_map(|it| std::fs::read_to_string(it.path().join("children")).ok());
    let text = lists.collect::<String>();
    text.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)).collect()
}

/// A holder that keeps a lock until its standard input closes.
pub(crate) struct Holder {
    child: Child,
    out: BufReader<std::process::ChildStdout>,
}

impl Holder {
    /// Starts a holder. The holder has the lock when this function returns.
    pub(crate) fn start(cluster: &Path, options: &[&str]) -> Result<Holder, Failed> {
        let script = "echo holds $INDELIBLE_LOCK_TOKEN; read line; exit 0";
        let words = [&["lock"], options, &["--", "sh", "-c", script]].concat();
        Holder::spawn(command(cluster, &words), "holds")
    }

    pub(crate) fn spawn(mut command: Command, first: &str) -> Result<Holder, Failed> {
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.start()?;
        let out = BufReader::new(child.stdout.take().ok_or("a pipe")?);
        let mut holder = Holder { child, out };
        let line = holder.line()?;
        if line.contains(first) { Ok(holder) } else { Err(format!("not \"{line}\"").into()) }
    }

    pub(crate) fn line(&mut self) -> Result<String, Failed> {
        let mut line = String::new();
        self.out.read_line(&mut line)?;
        Ok(line.trim().to_owned())
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Returns the process that has the session, and the command under the lock.
    pub(crate) fn supervisor_and_command(&self) -> Result<(Pid, Pid), Failed> {
        let supervisor = *children(self.pid()).first().ok_or("a keeper runs")?;
        Ok((supervisor, *children(supervisor).first().ok_or("a command runs")?))
    }

    pub(crate) fn send_line(&mut self) -> Result<(), Failed> {
        Ok(self.child.stdin.as_mut().ok_or("a pipe")?.write_all(b"\n")?)
    }

    pub(crate) fn close_input(&mut self) {
        drop(self.child.stdin.take());
    }

    pub(crate) fn end(mut self) -> Result<process::Output, Failed> {
        self.close_input();
        let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
        self.out.read_to_end(&mut stdout)?;
        self.child.stderr.take().ok_or("a pipe")?.read_to_end(&mut stderr)?;
        Ok(process::Output { status: self.child.wait()?, stdout, stderr })
    }
}

async fn statuses() -> Result<(), Failed> {
    let mut cluster = locks::alone(3).await?;
    cluster.expect_warnings(&["connection closed: this is cluster"]);
    let file = cluster.cluster_file();
    expect(&file, &["lock", "a", "--", "sh", "-c", "exit 7"], 7, "", "")?;
    expect(&file, &["lock", "a", "--", "sh", "-c", "kill -9 $$"], 128 + 9, "", "")?;
    expect(&file, &["lock", "a", "--", "echo", "--version", "--ttl"], 0, "--version --ttl", "")?;
    expect(&file, &["lock", "a", "--", "/no/such/thing"], 127, "", "cannot run /no/such/thing")?;
    expect(&file, &["lock", "a", "--", "/etc"], 126, "", "cannot run /etc")?;
    let token = "echo $INDELIBLE_LOCK_TOKEN";
    let first: u64 = expect(&file, &["lock", "a", "--", "sh", "-c", token], 0, "", "")?.parse()?;
    let later: u64 =
        expect(&file, &["lock", "a,b", "--", "sh", "-c", token], 0, "", "")?.parse()?;
    assert!(first < later, "tokens grow: {first}, {later}");
    for wrong in [&["lock"][..], &["lock", "a", "--ttl", "1ms"], &["lock", "a", "-n", "-w", "1s"]] {
        expect(&file, wrong, exit::USAGE, "", "")?;
    }
    expect(&file, &["lock", "a,,b", "--", "true"], exit::USAGE, "", "check for stray commas")?;
    expect(&file, &["chat"], exit::CONFIG, "", "runs the `lock` service")?;
    let other = cluster.path("other.toml");
    let list = std::fs::read_to_string(&file)?;
    let name = list.lines().find(|line| line.starts_with("cluster")).ok_or("a name")?;
    std::fs::write(&other, list.replace(name, "cluster = \"elsewhere\""))?;
    for words in [&["lock", "a", "--", "true"][..], &["show", "a"]] {
        expect(&other, words, exit::CONFIG, "", "elsewhere")?;
    }
    let nodes: Vec<NodeId> = (0..3).map(NodeId).collect();
    cluster.kill_all(&nodes);
    let since = Instant::now();
    let words = ["lock", "a", "--connect-timeout", "1s", "--", "true"];
    expect(&file, &words, exit::UNAVAILABLE, "", "no quorum responded within 1s")?;
    assert!(since.elapsed() < TIMEOUT / 2, "{:?}", since.elapsed());
    for words in [&["ls"][..], &["show", "a"], &["check", "a", "1"]] {
        let words = [words, &["--connect-timeout", "300ms"]].concat();
        expect(&file, &words, exit::UNAVAILABLE, "", "no quorum")?;
    }
    kill_and_audit(&mut cluster)
}

async fn refusals() -> Result<(), Failed> {
    let mut cluster = locks::running(3, &[]).await?;
    let file = cluster.cluster_file();
    expect(&file, &["show", "a"], 1, "\"a\" is free", "")?;
    let holder = Holder::start(&file, &["a", "--label", "ann"])?;
    let busy = "busy: \"a\" is held by ann (session ";
    expect(&file, &["lock", "-n", "a", "--", "true"], exit::BUSY, "", busy)?;
    expect(&file, &["lock", "-n", "b,a", "--", "true"], exit::BUSY, "", busy)?;
    expect(&file, &["lock", "-n", "-E", "3", "a", "--", "true"], 3, "", busy)?;
    for (code, level) in [("0", "INFO"), ("3", "ERROR")] {
        let words = ["lock", "-n", "-E", code, "--log-format=json", "a", "--", "true"];
        expect(&file, &words, code.parse()?, "", level)?;
    }
    expect(&file, &["lock", "a", "-w", "300ms", "--", "true"], exit::BUSY, "", "timed out: \"a\"")?;
    let words = ["lock", "a", "-n", "--ttl=1m", "--json"];
    let object: serde_json::Value =
        serde_json::from_str(&expect(&file, &words, exit::BUSY, "", "")?)?;
    assert_eq!(
        (&object["result"], &object["by"]["held"]["label"]),
        (&"busy".into(), &"ann".into())
    );
    assert!(object["by"]["held"]["left_ms"].as_u64() > Some(0), "{object}");
    let shown = expect(&file, &["show", "a"], 0, "held by ann", "")?;
    assert!(shown.contains("s left"), "{shown}");
    let list = expect(&file, &["ls", "--json"], 0, "", "")?;
    assert_eq!(list.lines().count(), 1, "{list}");
    let object: serde_json::Value = serde_json::from_str(&list)?;
    let token = object["holder"]["token"].as_u64().ok_or("a token")?;
    expect(&file, &["check", "a", &token.to_string()], 0, "current", "")?;
    expect(&file, &["check", "a", &(token + 1).to_string()], NOT_OWNER, "", "not owner")?;
    // A different session of the same certificate, whose hashed name is the first half of the ID.
    let stranger = "a92c36e66a25ee990000000000000000";
    let words = ["unlock", "a", &token.to_string(), "--session", stranger];
    expect(&file, &words, NOT_OWNER, "", "; it is held by ann")?;
    assert!(holder.end()?.status.success());
    expect(&file, &["lock", "-n", "a", "--", "true"], 0, "", "")?;
    // Without a command the lock stays held until it is unlocked.
    let granted = expect(&file, &["lock", "a", "--ttl", "10m"], 0, "a ", "")?;
    let words: Vec<&str> = granted.split(' ').collect();
    expect(&file, &["lock", "-n", "a", "--", "true"], exit::BUSY, "", "busy")?;
    expect(&file, &["unlock", "a", words[1], "--session", words[2]], 0, "unlocked", "")?;
    expect(&file, &["unlock", "a", words[1], "--session", words[2]], NOT_OWNER, "", "is free")?;
    expect(&file, &["lock", "-n", "a", "--", "true"], 0, "", "")?;
    kill_and_audit(&mut cluster)
}

/// Two of three nodes are down. The command must end, or be killed, before the lease is over.
async fn lost_lease() -> Result<(), Failed> {
    let mut cluster = locks::running(3, &[]).await?;
    let file = cluster.cluster_file();
    let ttl = Duration::from_secs(10);
    let mut deaf = command(&file, &["lock", "deaf", "--ttl", "10s", "--", "sh", "-c"]);
    deaf.arg("trap 'echo asked' TERM; echo holds; while :; do sleep 0.1; done");
    let mut deaf = Holder::spawn(deaf, "holds")?;
    let since = Instant::now();
    cluster.kill_all(&[NodeId(0), NodeId(1)]);
    assert_eq!(deaf.line()?, "asked");
    let asked = since.elapsed();
    let output = deaf.end()?;
    let ended = since.elapsed();
    let err = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(LOST), "{err}");
    assert!(err.contains("lost while the command was running: the lock's lease"), "{err}");
    // At most a moment passed between the last renewal of the lease and the death of the two nodes.
    assert!(asked < ended && ended < ttl, "asked after {asked:.1?}, killed after {ended:.1?}");
    cluster.start(NodeId(0))?;
    cluster.start(NodeId(1))?;
    cluster.ready(TIMEOUT).await?;
    expect(&file, &["lock", "deaf", "-w", "60s", "--", "true"], 0, "", "")?;
    kill_and_audit(&mut cluster)
}

async fn signals() -> Result<(), Failed> {
    let mut cluster = locks::running(3, &[]).await?;
    let file = cluster.cluster_file();
    let mut trapping = command(&file, &["lock", "a", "--", "sh", "-c"]);
    trapping.arg("trap 'exit 9' TERM; echo holds; while :; do sleep 0.1; done");
    let holder = Holder::spawn(trapping, "holds")?;
    kill_process(holder.pid(), Signal::TERM)?;
    assert_eq!(holder.end()?.status.code(), Some(9), "it was passed on, and the status is its own");
    let holder = Holder::start(&file, &["a", "--ttl", "2s"])?;
    let (_, under) = holder.supervisor_and_command()?;
    kill_process(holder.pid(), Signal::KILL)?;
    gone(under).await?;
    // The supervisor process has released the lock.
    expect(&file, &["lock", "a", "-w", "60s", "--", "true"], 0, "", "")?;
    // A waiting client that is asked to end leaves nothing in the queue.
    let holder = Holder::start(&file, &["a"])?;
    let mut waiting = command(&file, &["lock", "a", "--label", "eve", "--", "true"]).start()?;
    listed(&file, "a", "eve").await?;
    kill_process(Pid::from_child(&waiting), Signal::TERM)?;
    assert_eq!(waiting.wait()?.code(), Some(128 + 15));
    let shown = expect(&file, &["show", "a"], 0, "", "")?;
    assert!(!shown.contains("eve"), "{shown}");
    holder.end()?;
    kill_and_audit(&mut cluster)
}

pub(crate) fn runs(pid: Pid) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero()));
    // A dead process that nobody has waited for has the state Z.
    stat.is_ok_and(|stat| !stat.contains(") Z "))
}

pub(crate) async fn gone(pid: Pid) -> Result<(), Failed> {
    until(&format!("process {pid:?} ends"), async || Ok(!runs(pid))).await
}

/// A resource that a lock protects. The resource remembers the highest token it has received, and
/// refuses lower tokens.
struct Guarded {
    address: String,
    taken: Arc<Mutex<Vec<u64>>>,
    refused: Arc<Mutex<Vec<u64>>>,
}

impl Guarded {
    fn open() -> Result<Guarded, Failed> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?.to_string();
        let (taken, refused) =
            (Arc::<Mutex<Vec<u64>>>::default(), Arc::<Mutex<Vec<u64>>>::default());
        let (takes, refuses) = (taken.clone(), refused.clone());
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (takes, refuses) = (takes.clone(), refuses.clone());
                std::thread::spawn(move || serve(stream, &takes, &refuses));
            }
        });
        Ok(Guarded { address, taken, refused })
    }
}

/// Serves one writer, which sends one token per line. The answer is `ok` or `refused`.
fn serve(stream: TcpStream, taken: &Mutex<Vec<u64>>, refused: &Mutex<Vec<u64>>) {
    let Ok(mut answers) = stream.try_clone() else { return };
    for line in BufReader::new(stream).lines().map_while(Result::ok) {
        let Ok(token) = line.trim().parse::<u64>() else { return };
        let mut taken = taken.lock().expect("no writer panics");
        let answer = if taken.last().is_none_or(|highest| *highest <= token) {
            taken.push(token);
            "ok\n"
        } else {
            refused.lock().expect("no writer panics").push(token);
            "refused\n"
        };
        if answers.write_all(answer.as_bytes()).is_err() {
            return;
        }
    }
}

/// Writes to the resource with its token until the resource refuses.
fn guarded_role(words: &[String]) -> ExitCode {
    let write = || -> Result<bool, Box<dyn std::error::Error>> {
        let token = std::env::var("INDELIBLE_LOCK_TOKEN")?;
        let mut stream = TcpStream::connect(&words[0])?;
        let mut answers = BufReader::new(stream.try_clone()?);
        writeln!(std::io::stdout(), "holds {token}")?;
        loop {
            stream.write_all(format!("{token}\n").as_bytes())?;
            let mut answer = String::new();
            answers.read_line(&mut answer)?;
            if answer.trim() != "ok" {
                return Ok(answer.trim() == "refused");
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    };
    match write() {
        Ok(true) => ExitCode::from(3),
        Ok(false) | Err(_) => ExitCode::FAILURE,
    }
}

/// The `lock` process, its supervisor and its command are stopped for longer than their lease, as
/// on a machine that sleeps. The command resumes first, still believes that it holds the lock, and
/// writes. Only the fencing token protects the resource.
async fn fenced() -> Result<(), Failed> {
    let mut cluster = locks::running(3, &[]).await?;
    let file = cluster.cluster_file();
    let guarded = Guarded::open()?;
    let own = std::env::current_exe()?;
    let writer = |ttl: &str| {
        let mut writer = command(&file, &["lock", "file", "--ttl", ttl, "--"]);
        writer.arg(&own).args(["--role", "guarded", &guarded.address]);
        Holder::spawn(writer, "holds")
    };
    let tokens = |of: &Mutex<Vec<u64>>| of.lock().expect("no writer panics").clone();
    let first = writer("2s")?;
    let (supervisor, under) = first.supervisor_and_command()?;
    until("the first writes", async || Ok(!tokens(&guarded.taken).is_empty())).await?;
    // The supervising processes are stopped first, and then the writer.
    kill_process(first.pid(), Signal::STOP)?;
    kill_process(supervisor, Signal::STOP)?;
    kill_process(under, Signal::STOP)?;
    let second = writer("60s")?;
    until("the second writes", async || {
        Ok(tokens(&guarded.taken).windows(2).any(|pair| pair[0] != pair[1]))
    })
    .await?;
    let (before, after) = (tokens(&guarded.taken)[0], *tokens(&guarded.taken).last().ok_or("one")?);
    assert!(before < after, "tokens grow");
    kill_process(under, Signal::CONT)?;
    until("the late write is refused", async || Ok(!tokens(&guarded.refused).is_empty())).await?;
    assert_eq!(tokens(&guarded.refused), [before], "once, and then it gives up");
    kill_process(supervisor, Signal::CONT)?;
    kill_process(first.pid(), Signal::CONT)?;
    let output = first.end()?;
    let err = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(LOST), "{err}");
    drop(second);
    kill_and_audit(&mut cluster)
}

/// Three clients wait for each other: first in the queue, then by repeated attempts.
async fn deadlock() -> Result<(), Failed> {
    let mut cluster = locks::running(3, &[]).await?;
    let file = cluster.cluster_file();
    for how in [&["-w", "60s"][..], &[]] {
        let nested = |own: &str, other: &str| {
            let inner = format!(
                "echo holds; read line; {PROGRAM} lock -f {} --label {own} {other} -n -- true",
                file.display()
            );
            let words = [&["lock", own, "--label", own], how, &["--", "sh", "-c", &inner]].concat();
            Holder::spawn(command(&file, &words), "holds")
        };
        // The inner commands do not wait, so there is no deadlock.
        let (one, other) = (nested("x", "y")?, nested("y", "x")?);
        assert_eq!(one.end()?.status.code(), Some(exit::BUSY));
        assert_eq!(other.end()?.status.code(), Some(0), "the first has ended");
    }
    cycle(&cluster).await?;
    kill_and_audit(&mut cluster)
}

/// Tests a cycle within one process, where a session can hold one lock and wait for another.
async fn cycle(cluster: &LocalCluster) -> Result<(), Failed> {
    use bytes::Bytes;
    use indelible::services::lock::client::{LockClient, Outcome, Terms, Want};

    let name = |name: &'static str| vec![Bytes::from_static(name.as_bytes())];
    for queued in [true, false] {
        let mut lock_clients = Vec::new();
        for label in ["a", "b", "c"] {
            let terms = Terms { label: label.into(), patience: TIMEOUT, ..Terms::default() };
            let mut lock_client = LockClient::open(cluster.cluster(), terms);
            let granted = lock_client.lock(&name(label), Want::Now).await?;
            assert!(matches!(granted, Outcome::Granted(_)), "{granted:?}");
            lock_clients.push(lock_client);
        }
        let until = tokio::time::Instant::now() + TIMEOUT;
        let want = if queued { Want::Queue(Some(until)) } else { Want::Again(Some(until)) };
        let mut third = lock_clients.pop().ok_or("three")?;
        let mut waiting = tokio::task::JoinSet::new();
        for (mut lock_client, wanted) in lock_clients.into_iter().zip(["b", "c"]) {
            waiting.spawn(async move {
                let outcome = lock_client.lock(&name(wanted), want).await;
                lock_client.end().await?;
                outcome
            });
        }
        listed(&cluster.cluster_file(), "b", "a (session").await?;
        listed(&cluster.cluster_file(), "c", "b (session").await?;
        let refused = third.lock(&name("a"), want).await?;
        let Outcome::Deadlock { cycle, left_out: 0 } = refused else {
            return Err(format!("a deadlock, not {refused:?}").into());
        };
        let waits: Vec<_> =
            cycle.iter().map(|edge| (edge.label.clone(), edge.name.clone())).collect();
        let expected = [("c", "a"), ("a", "b"), ("b", "c")];
        assert_eq!(waits, expected.map(|(who, what)| (Bytes::from(who), Bytes::from(what))));
        third.end().await?;
        for outcome in waiting.join_all().await {
            assert!(matches!(outcome?, Outcome::Granted(_)), "the others go on");
        }
    }
    Ok(())
}

async fn broken() -> Result<(), Failed> {
    let mut cluster = locks::running(3, &[]).await?;
    let file = cluster.cluster_file();
    let mut holder = command(&file, &["lock", "a", "--label", "ann", "--", "sh", "-c"]);
    holder.arg("echo holds $INDELIBLE_LOCK_TOKEN; exec sleep 100");
    let holder = Holder::spawn(holder, "holds")?;
    let list: serde_json::Value =
        serde_json::from_str(&expect(&file, &["ls", "--json"], 0, "", "")?)?;
    let token = list["holder"]["token"].to_string();
    let words = ["break", "a", "--token", "9999", "--reason", "typo", "--label", "bob"];
    expect(&file, &words, NOT_OWNER, "", "not held with token 9999")?;
    let words = ["break", "a", "--token", &token, "--reason", "host burned", "--label", "bob"];
    expect(&file, &words, 0, "broken", "")?;
    expect(&file, &["lock", "-n", "a", "--", "true"], 0, "", "")?;
    let output = holder.end()?;
    let err = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(LOST), "{err}");
    expect(&file, &["ls", "--breaks"], 0, "\"a\" was broken by bob: host burned", "")?;
    kill_and_audit(&mut cluster)
}

async fn script() -> Result<(), Failed> {
    let mut cluster = locks::running(3, &[]).await?;
    let file = cluster.cluster_file();
    let orders = cluster.path("orders");
    std::fs::write(&orders, "lock x\nlock y\nlock x\nunlock x\nunlock x\nlock x\n")?;
    for way in ["leader", "random", "hash", "1"] {
        let words = ["lock", "--json", "--route", way, "--script", orders.to_str().ok_or("text")?];
        let printed = expect(&file, &words, 0, "", "")?;
        let objects: Vec<serde_json::Value> =
            printed.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
        let results: Vec<_> =
            objects.iter().map(|it| it["result"].as_str().unwrap_or("")).collect();
        let expected = ["granted", "granted", "granted", "unlocked", "not owner", "granted"];
        assert_eq!(results, expected, "by {way}: {printed}");
        assert_eq!(objects[0]["token"], objects[2]["token"], "its own again");
        assert!(objects[5]["token"].as_u64() > objects[0]["token"].as_u64());
    }
    let count = scale::count(200, 2000);
    std::fs::write(
        &orders,
        (0..count).map(|n| format!("lock {n}\nunlock {n}\n")).collect::<String>(),
    )?;
    let words = ["lock", "--route", "random", "--script", orders.to_str().ok_or("text")?];
    let printed = expect(&file, &words, 0, "", "")?;
    let granted = printed.lines().filter(|line| line.contains(": granted")).count();
    let unlocked = printed.lines().filter(|line| line.ends_with(": unlocked")).count();
    assert_eq!((granted, unlocked), (count, count));
    std::fs::write(&orders, "lock x\nlok y\n")?;
    let words = ["lock", "--script", orders.to_str().ok_or("text")?];
    expect(&file, &words, exit::USAGE, "", "line 2: \"lok y\"")?;
    // Standard input is answered up to the wrong line, and the session ends.
    let piped = command(&file, &["lock", "--script", "-"]).run_with("lock x\nlist\nlok y\n")?;
    piped.prints(exit::USAGE, "x  held by")?.fails(exit::USAGE, "line 3")?;
    expect(&file, &["show", "x"], 1, "is free", "")?;
    let piped = command(&file, &["lock", "--script", "-"]).run_with("lock a,b\n")?;
    piped.prints(0, "granted")?.fails(0, "\"a,b\" is treated as a single lock name")?;
    kill_and_audit(&mut cluster)
}

/// Fails if the hash covers a label, a token or the tag of the service, or if it ignores the name.
async fn routes() -> Result<(), Failed> {
    let all = TestCluster::running(3, &[]).await?;
    let script: String = (0..8).map(|name| format!("lock {name}\nunlock {name}\n")).collect();
    let mut runs = Vec::new();
    for (cluster, label) in [(locks::running(3, &[]).await?, "ann"), (all, "bob")] {
        let words = ["lock", "--route=hash", "-v", "--label", label, "--script", "-"];
        let routes = command(&cluster.cluster_file(), &words).run_with(&script)?.fails(0, "")?.err;
        let route = |line: &str| {
            let (number, rest) = line.split_once("sending request ")?.1.split_once(' ')?;
            Some((number.parse::<u64>().ok()?, rest.split_once(" to replica ")?.1.to_owned()))
        };
        let mut routes: Vec<_> = routes.lines().filter_map(route).collect();
        // The first request is reported late if the node knows no leader yet.
        routes.sort_by_key(|(number, _)| *number);
        runs.push(routes.into_iter().map(|(_, replica)| replica).collect::<Vec<_>>());
    }
    assert_eq!((runs[0].len(), &runs[0]), (16, &runs[1]));
    assert!(runs[0].chunks(2).all(|pair| pair[0] == pair[1]), "{runs:?}");
    assert!(runs[0].iter().any(|replica| *replica != runs[0][0]), "{runs:?}");
    Ok(())
}
