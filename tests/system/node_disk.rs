//! Tests of a whole node on a disk that fills up, and on a disk whose syncs fail.
//!
//! The cluster has one node, so acknowledged messages exist only on this disk. A client sends until
//! the node ends by itself. Then the node restarts. Every acknowledged message must be readable at
//! its slot, and a further message must be decided.
//!
//! The test of the full disk fails if `fatal_line` returns `None`, or if the error does not name
//! the folder. The test of the deleted store fails if the `Persister` does not check the log's
//! files. The tests of failing syncs fail if the hook continues after an error, or if
//! `Slots::write` ignores the error of its sync.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use indelible::client::Client;
use indelible::cluster::Cluster;
use indelible::local::ports::Ports;
use indelible::paxos::{ClientId, Slot};
use indelible::services::chat::Message;
use indelible::wire::client::FromNode;
use libtest_mimic::{Failed, Trial};
use tokio::time::timeout;

use crate::history::PROGRAM;
use crate::need::{self, Need};
use crate::small::Small;
use crate::{run, scale, strace};

pub(crate) fn trials() -> Vec<Trial> {
    let strace = &[Need::Program("strace")];
    vec![
        need::trial("node_disk::a_full_disk_ends_a_node_that_keeps_its_word", &[Need::Root], full),
        need::trial("node_disk::a_failed_sync_ends_a_node_at_once", strace, failed_syncs),
        Trial::test("node_disk::a_deleted_store_ends_a_node", deleted),
        need::trial("node_disk::so_does_one_of_the_high_water_file", strace, failed_high_water),
        need::trial(
            "node_disk::a_failed_write_of_the_mover_ends_an_idle_node",
            strace,
            failed_mover,
        ),
        Trial::test("node_disk::a_store_changes_its_commit_mode_at_a_restart", commit_modes),
    ]
}

/// The time limit for the life of a node, and for each request to it.
const PATIENCE: Duration = Duration::from_secs(60);

const IO_ERROR: i32 = 74;

/// Sizes in MiB: the disk at first, its ballast (the minimum for `format`), and the disk later.
const DISK: (u64, u64, u64) = (40, 16, 80);

/// The load on the disk that fills up: the number of messages under way, and the length of each.
const FILLING: Load = Load { under_way: 8, bytes: 60_000, messages: u64::MAX };

/// One message at a time, so that no other answer is under way when a sync fails.
const ONE_BY_ONE: Load = Load { under_way: 1, bytes: 20, messages: u64::MAX };

/// The disk fills up. Removing the ballast makes room. The disk fills up again, and is enlarged.
fn full() -> Result<(), Failed> {
    let _beside = scale::beside();
    let (first, ballast, later) = DISK;
    let disk = Small::mount(first)?;
    let site = Site::make(disk.path().join("store"), ballast << 20)?;
    let mut book = Book::default();
    for room in ["the ballast", "a larger disk"] {
        let mut node = site.start()?;
        let before = book.acknowledged.len();
        site.on_runtime(site.send_until_it_ends(&mut node, &mut book, FILLING))?;
        node.ended_for("the disk is full", &site.store)?;
        let count = book.acknowledged.len() - before;
        assert!(count > 0, "it acknowledged nothing before it was full");
        eprintln!("node_disk: full after {count} messages; room is made by {room}");
        match room {
            "the ballast" => fs::remove_file(site.store.join("ballast"))?,
            _ => disk.grow(later)?,
        }
        site.lives_and_keeps(&mut book)?;
    }
    Ok(())
}

/// The store is deleted while a client sends, or moved away while none does. The node's open files
/// still accept all writes. Fails if the node does not check that its files are still in place.
fn deleted() -> Result<(), Failed> {
    let _beside = scale::beside();
    let data = run::data()?;
    for (count, is_busy) in [true, false].into_iter().enumerate() {
        let site = Site::make(data.path().join(format!("store-{count}")), 0)?;
        let mut node = site.start()?;
        let mut book = Book::default();
        site.on_runtime(async {
            let (number, body) = book.next(10);
            book.acknowledge(site.client().submit(body).await?.reply().await?.slot, number)
        })?;
        let away = data.path().join("away");
        if is_busy {
            fs::remove_dir_all(&site.store)?
        } else {
            fs::rename(&site.store, away)?
        }
        if is_busy {
            site.on_runtime(site.send_until_it_ends(&mut node, &mut book, ONE_BY_ONE))?;
        }
        let output = node.output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(IO_ERROR), "{said}");
        assert!(said.contains(&site.store.display().to_string()), "{said}");
    }
    Ok(())
}

/// On the same store, the first sync of a thread fails in one life of the node, the second in the
/// next life, and so on. strace counts the syncs of each thread separately.
fn failed_syncs() -> Result<(), Failed> {
    let points = scale::failing_syncs();
    let answered = lives(points, None, |trace, heard| {
        let failed = nothing_synced_after_failure(trace)?;
        nothing_answered_after(failed, trace, heard)
    })?;
    assert!(answered >= points / 2, "most syncs failed before the first answer");
    Ok(())
}

/// The high-water file is synced before the first promise leaves, and then every second. The first
/// or the second of these syncs fails.
fn failed_high_water() -> Result<(), Failed> {
    // In this test strace traces only this file, so it sees no answers.
    lives(2, Some("high-water"), |trace, _| nothing_synced_after_failure(trace).map(drop)).map(drop)
}

/// The load begins the second area of the tail, and never needs the third. A write of the zeros for
/// the third fails: only the mover writes that often. Fails if the log looks at the mover's outcome
/// only when it needs the next area.
fn failed_mover() -> Result<(), Failed> {
    let _beside = scale::beside();
    let data = run::data()?;
    let site = Site::make(data.path().join("store"), 0)?;
    let mut strace = Command::new("strace");
    strace.args(["-D", "-f", "-qq", "-o", "/dev/null", "-P"]).arg(site.store.join("tail"));
    strace.args(["-e", "trace=pwrite64", "-e", "inject=pwrite64:error=EIO:when=400", PROGRAM]);
    let (mut node, mut book) = (Node::start(strace, &site.args("node"))?, Book::default());
    let load = Load { under_way: 1, messages: 45, ..FILLING };
    site.on_runtime(site.send_until_it_ends(&mut node, &mut book, load))?;
    node.ended_for("the disk failed", &site.store)?;
    site.lives_and_keeps(&mut book)
}

/// The node is killed in each mode, and starts in the other one. Fails if the flag or its variable
/// is ignored, or if the change to sled leaves commits in the tail.
fn commit_modes() -> Result<(), Failed> {
    let _beside = scale::beside();
    let data = run::data()?;
    let site = Site::make(data.path().join("store"), 0)?;
    let mut book = Book::default();
    for (variable, flag, is_sled) in [
        ("", None, false),
        ("", Some("sled"), true),
        ("sled", Some("tail"), false),
        ("sled", None, true),
    ] {
        let (mut program, mut args) = (Command::new(PROGRAM), site.args("node"));
        program.env("INDELIBLE_COMMIT", variable);
        args.extend(flag.map(|mode| format!("--commit={mode}")));
        let node = Node::start(program, &args)?;
        let (number, body) = book.next(10);
        site.on_runtime(async {
            book.acknowledge(site.client().submit(body.clone()).await?.reply().await?.slot, number)
        })?;
        drop(node);
        let holds = |file| {
            let content = fs::read(site.store.join(file));
            content.map(|content| content.windows(body.len()).any(|bytes| bytes == body))
        };
        assert_eq!((holds("log/db")?, holds("tail")?), (is_sled, !is_sled), "message {number}");
    }
    fs::remove_file(site.store.join("tail"))?;
    site.lives_and_keeps(&mut book)
}

/// Runs several lives of a node. In each of them a later sync fails. `check` gets the trace of each
/// life and the number of received answers. Returns the number of lives with at least one answer.
fn lives(
    points: u64,
    only: Option<&str>,
    check: impl Fn(&str, usize) -> Result<(), String>,
) -> Result<u64, Failed> {
    let _beside = scale::beside();
    let data = run::data()?;
    let site = Site::make(data.path().join("store"), 0)?;
    let mut book = Book::default();
    let mut answered = 0;
    for point in 1..=points {
        let trace = data.path().join(format!("trace-{point}"));
        let mut node = site.start_with_failing_sync(point, only, &trace)?;
        let before = book.acknowledged.len();
        site.on_runtime(site.send_until_it_ends(&mut node, &mut book, ONE_BY_ONE))?;
        node.ended_for("the disk failed", &site.store)?;
        let heard = book.acknowledged.len() - before;
        answered += u64::from(heard > 0);
        check(&whole(&trace)?, heard).map_err(|why| format!("sync {point}: {why}"))?;
        site.lives_and_keeps(&mut book)?;
    }
    let count = book.acknowledged.len();
    eprintln!("node_disk: {points} failed syncs, {count} messages acknowledged, none lost");
    Ok(answered)
}

/// Returns the line of the failed sync, and checks that no other sync follows it.
fn nothing_synced_after_failure(trace: &str) -> Result<usize, String> {
    let failed = trace.lines().position(|line| line.contains("INJECTED"));
    let failed = failed.ok_or("no sync failed")?;
    match trace.lines().skip(failed + 1).find(|line| line.contains("fdatasync(")) {
        Some(line) => Err(format!("it synced once more: {line}")),
        None => Ok(failed),
    }
}

/// Checks that no answer was sent after the line `failed`, and that at least as many answers were
/// sent before it as the client received.
fn nothing_answered_after(failed: usize, trace: &str, heard: usize) -> Result<(), String> {
    let sent = strace::sent::<FromNode>(&strace::parse(trace));
    let answers = sent.iter().filter(|(_, message)| matches!(message, FromNode::Reply { .. }));
    let (before, after): (Vec<_>, Vec<_>) = answers.partition(|(began, _)| *began < failed);
    if before.len() < heard || !after.is_empty() {
        let (before, after) = (before.len(), after.len());
        return Err(format!("{before} answers before and {after} after it, {heard} heard"));
    }
    Ok(())
}

/// Returns the trace after strace has written all of it. strace ends after the node.
fn whole(trace: &Path) -> Result<String, Failed> {
    let until = Instant::now() + PATIENCE;
    loop {
        let text = fs::read_to_string(trace).unwrap_or_default();
        if text.trim_end().ends_with("+++") && text.contains("+++ exited with") {
            return Ok(text);
        }
        if Instant::now() > until {
            return Err("strace did not end".into());
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[derive(Clone, Copy)]
struct Load {
    under_way: usize,
    bytes: usize,
    /// The total number of messages, after which the client is idle.
    messages: u64,
}

#[derive(Default)]
struct Book {
    sent: u64,
    /// The number of the message at each slot.
    acknowledged: BTreeMap<Slot, u64>,
}

impl Book {
    /// Returns the next message, which begins with its number.
    fn next(&mut self, bytes: usize) -> (u64, bytes::Bytes) {
        let number = self.sent;
        self.sent += 1;
        let text = format!("{number:08} {}", "x".repeat(bytes));
        (number, Message { sender: "s".into(), text: text.into() }.encode())
    }

    fn acknowledge(&mut self, slot: Slot, number: u64) -> Result<(), Failed> {
        match self.acknowledged.insert(slot, number) {
            None => Ok(()),
            Some(other) => Err(format!("{slot:?} holds {other}, and {number} too").into()),
        }
    }

    /// Checks that a log has all acknowledged messages, and no message twice.
    fn check(&self, log: &BTreeMap<Slot, u64>) -> Result<(), Failed> {
        for (slot, number) in &self.acknowledged {
            let found = log.get(slot);
            if found != Some(number) {
                return Err(format!("{slot:?} holds {found:?}, acknowledged was {number}").into());
            }
        }
        let numbers: BTreeSet<&u64> = log.values().collect();
        if numbers.len() != log.len() {
            return Err("a message stands in two slots".into());
        }
        Ok(())
    }
}

/// A cluster of one node, and the place of its store.
struct Site {
    store: PathBuf,
    cluster: Cluster,
    peer: String,
    _ports: Ports,
}

impl Site {
    fn make(store: PathBuf, ballast_bytes: u64) -> Result<Site, Failed> {
        let ports = Ports::reserve(1)?;
        let peer = format!("0=127.0.0.1:{}", ports.port(0));
        let cluster = Cluster::from_flags("room", std::slice::from_ref(&peer))?;
        let site = Site { store, cluster, peer, _ports: ports };
        let ballast = format!("--ballast={ballast_bytes}");
        let mut program = Command::new(PROGRAM);
        let made = program.args(site.args("format")).arg(ballast).output()?;
        if made.status.success() { Ok(site) } else { Err(format!("{made:?}").into()) }
    }

    fn args(&self, command: &str) -> Vec<String> {
        let (store, peer) = (self.store.display(), &self.peer);
        let flags = ["--cluster=room", "--id=0"].map(str::to_owned);
        let of_this = [format!("--peer={peer}"), format!("--store={store}")];
        [command.to_owned()].into_iter().chain(flags).chain(of_this).collect()
    }

    fn start(&self) -> Result<Node, Failed> {
        Node::start(Command::new(PROGRAM), &self.args("node"))
    }

    /// Starts the node under strace. With `-D` the child process is the node itself, not strace. If
    /// `only` names a file of the store, strace traces only the calls on that file.
    fn start_with_failing_sync(
        &self,
        point: u64,
        only: Option<&str>,
        trace: &Path,
    ) -> Result<Node, Failed> {
        let mut strace = Command::new("strace");
        strace.args(["-D", "-f", "-q", "-yy", "-xx", "-s", "1000000", "-o"]).arg(trace);
        if let Some(file) = only {
            strace.arg("-P").arg(self.store.join(file));
        }
        strace.args(["-e", "trace=fdatasync,write,writev,sendto,sendmsg"]);
        strace.args(["-e", &format!("inject=fdatasync:error=EIO:when={point}")]);
        strace.arg(PROGRAM);
        Node::start(strace, &self.args("node"))
    }

    fn on_runtime<T>(&self, work: impl Future<Output = Result<T, Failed>>) -> Result<T, Failed> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            timeout(PATIENCE, work).await.unwrap_or_else(|_| Err("it takes too long".into()))
        })
    }

    fn client(&self) -> Client {
        Client::open(&self.cluster, ClientId(fastrand::u128(..)))
    }

    /// Sends messages until the node ends, and then collects the answers that have arrived.
    async fn send_until_it_ends(
        &self,
        node: &mut Node,
        book: &mut Book,
        load: Load,
    ) -> Result<(), Failed> {
        let client = self.client();
        let mut open = VecDeque::new();
        loop {
            while open.len() < load.under_way && book.sent < load.messages {
                let (number, body) = book.next(load.bytes);
                open.push_back((number, Box::pin(client.submit(body).await?.reply())));
            }
            // One more check follows the node's end: an answer may still be in the socket.
            let has_ended = node.has_ended()?;
            let Some((number, first)) = open.front_mut() else {
                if has_ended {
                    return Ok(());
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
                continue;
            };
            match timeout(Duration::from_millis(100), first).await {
                Ok(reply) => book.acknowledge(reply?.slot, *number)?,
                Err(_) if has_ended => return Ok(()),
                Err(_) => continue,
            }
            open.pop_front();
        }
    }

    /// Starts the node on its store. Checks that all acknowledged messages can be read, that
    /// another message is decided, and that the node ends when asked to.
    fn lives_and_keeps(&self, book: &mut Book) -> Result<(), Failed> {
        let mut node = self.start()?;
        let read = self.on_runtime(async {
            let client = self.client();
            let (number, body) = book.next(0);
            let last = client.submit(body).await?.reply().await?.slot;
            book.acknowledge(last, number)?;
            let mut pages = client.subscribe(Slot(0)).await?;
            let mut log = BTreeMap::new();
            while !log.contains_key(&last) {
                let page = pages.recv().await.ok_or("the pages end")?;
                for entry in page.entries {
                    log.insert(entry.slot, number_in(&entry.body)?);
                }
            }
            Ok(log)
        });
        let log = read.map_err(|why| format!("{:?}; the node: {}", why, node.told()))?;
        book.check(&log)?;
        node.stop()
    }
}

fn number_in(body: &[u8]) -> Result<u64, Failed> {
    let message = Message::decode(body).ok_or("no message of ours")?;
    let text = String::from_utf8(message.text.to_vec())?;
    Ok(text.split(' ').next().unwrap_or_default().parse()?)
}

/// A node that is killed when this value is dropped, and by the kernel if this process dies.
struct Node {
    child: Child,
}

impl Node {
    fn start(mut program: Command, args: &[String]) -> Result<Node, Failed> {
        let pipes = program.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let tied = format!("--tied={}", std::process::id());
        Ok(Node { child: pipes.args(args).arg(tied).spawn()? })
    }

    fn has_ended(&mut self) -> Result<bool, Failed> {
        Ok(self.child.try_wait()?.is_some())
    }

    /// Checks that the node has ended because of its disk, with one line that names the store, the
    /// problem and the remedy.
    fn ended_for(mut self, trouble: &str, store: &Path) -> Result<(), Failed> {
        let output = self.output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        let store = store.display().to_string();
        let is_clear = said.lines().count() == 1
            && [trouble, store.as_str(), "start again"].iter().all(|words| said.contains(words));
        if output.status.code() == Some(IO_ERROR) && is_clear {
            return Ok(());
        }
        Err(format!("{}: {said:?}, not {IO_ERROR} and \"{store}: {trouble}\"", output.status)
            .into())
    }

    fn stop(mut self) -> Result<(), Failed> {
        let id = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(id, rustix::process::Signal::TERM)?;
        let output = self.output()?;
        if output.status.success() { Ok(()) } else { Err(format!("it ended {output:?}").into()) }
    }

    /// Kills the node, and returns its output.
    fn told(&mut self) -> String {
        let _ended_before = self.child.kill();
        self.output().map_or_else(|why| format!("{why:?}"), |output| format!("{output:?}"))
    }

    /// Waits for the node's end. The node's output is too short to fill a pipe.
    fn output(&mut self) -> Result<Output, Failed> {
        let until = Instant::now() + PATIENCE;
        while !self.has_ended()? {
            if Instant::now() > until {
                return Err("the node does not end".into());
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        let mut stderr = Vec::new();
        if let Some(mut pipe) = self.child.stderr.take() {
            pipe.read_to_end(&mut stderr)?;
        }
        Ok(Output { status: self.child.wait()?, stdout: Vec::new(), stderr })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ended_before = self.child.kill();
        let _reaped_before = self.child.wait();
    }
}
