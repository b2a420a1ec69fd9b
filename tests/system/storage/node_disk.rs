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
use std::io::read_to_string;
use std::ops::Range;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use indelible::client::Client;
use indelible::internals::services::chat::Message;
use indelible::internals::tools::local::Options;
use indelible::internals::wire::FromNode;
use indelible::paxos::{NodeId, Slot};
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;
use tokio::time::timeout;

use crate::support::need::Need;
use crate::support::processes::Process;
use crate::support::small_disk::SmallDisk;
use crate::support::{
    Child, Run, TIMEOUT, TestCluster, command, exit, options, scale, strace, test, test_if, until,
};

pub(crate) fn tests() -> Vec<Trial> {
    let strace = &[Need::Program("strace")];
    vec![
        test_if(
            "storage::node_disk::a_full_disk_ends_a_node_that_keeps_its_word",
            &[Need::Root],
            full,
        ),
        test_if("storage::node_disk::a_failed_sync_ends_a_node_at_once", strace, failed_syncs),
        test("storage::node_disk::a_deleted_store_ends_a_node", deleted),
        test_if(
            "storage::node_disk::so_does_one_of_the_high_water_file",
            strace,
            failed_high_water,
        ),
        test_if(
            "storage::node_disk::a_failed_write_of_the_mover_ends_an_idle_node",
            strace,
            failed_mover,
        ),
        test("storage::node_disk::a_store_changes_its_commit_mode_at_a_restart", commit_modes),
    ]
}

const NODE: NodeId = NodeId(0);

/// Sizes in MiB: the disk at first, its ballast (the minimum for `format`), and the disk later.
const SIZES: (u64, u64, u64) = (40, 16, 80);

/// The load on the disk that fills up: the number of messages under way, and the length of each.
const FILLING: Load = Load { under_way: 8, bytes: 60_000, messages: u64::MAX };

/// One message at a time, so that no other answer is under way when a sync fails.
const ONE_BY_ONE: Load = Load { under_way: 1, bytes: 20, messages: u64::MAX };

/// The last sync that may be made to fail: a bound for a node that never answers.
const SYNCS_MAX: u64 = 100;

/// The disk fills up. Removing the ballast makes room. The disk fills up again, and is enlarged.
async fn full() -> Result<(), Failed> {
    let (first, ballast, later) = SIZES;
    let disk = SmallDisk::mount(first)?;
    let mut cluster =
        TestCluster::new(Options { data: disk.path().into(), ..options(1) }, |it| it)?;
    cluster.wipe(NODE)?;
    cluster
        .on_store(NODE, &format!("format --id=0 --majority --ballast={}", ballast << 20))
        .run()?
        .success()?;
    let mut messages = Messages::default();
    for room in ["the ballast", "a larger disk"] {
        let mut node = start(&mut cluster.node(NODE, "--min-free=0"))?;
        let count = messages.send_until_it_ends(&cluster, &mut node, FILLING).await?;
        ended_for(&cluster, node, "the disk is full").await?;
        assert!(count > 0, "it acknowledged nothing before it was full");
        eprintln!("node_disk: full after {count} messages; room is made by {room}");
        match room {
            "the ballast" => fs::remove_file(cluster.store(NODE).join("ballast"))?,
            _ => disk.grow(later)?,
        }
        messages.survives_restart(&cluster).await?;
    }
    Ok(())
}

/// The store is deleted while a client sends, or moved away while none does. The node's open files
/// still accept all writes. Fails if the node does not check that its files are still in place.
async fn deleted() -> Result<(), Failed> {
    for is_busy in [true, false] {
        let (cluster, mut messages) = (TestCluster::formatted(1)?, Messages::default());
        let (mut node, store) = (start(&mut cluster.node(NODE, ""))?, cluster.store(NODE));
        messages.send(&cluster, 10).await?;
        if is_busy {
            // A running node could add a file to a folder that is emptied, but not yet removed.
            Process::of(node.id()).ok_or("the node has ended")?.pause().await?;
            fs::remove_dir_all(&store)?;
            node.signal(Signal::CONT)?;
            messages.send_until_it_ends(&cluster, &mut node, ONE_BY_ONE).await?;
        } else {
            fs::rename(&store, cluster.path("away"))?;
        }
        let log = disk_error(node).await?;
        assert!(log.contains(&store.display().to_string()), "{log}");
    }
    Ok(())
}

/// The node restarts repeatedly on one store. A thread's first sync fails in the first run, its
/// second sync in the next run, and so on. strace counts the syncs of each thread separately.
async fn failed_syncs() -> Result<(), Failed> {
    // The checks read the answers in the traced system calls, which TLS would encrypt.
    let (cluster, mut messages) = (TestCluster::by_addresses(1)?, Messages::default());
    let mut answered = 0;
    // Timing decides how many syncs come before the first answer, so only the runs with an answer
    // count. The quick level takes every third sync.
    for sync in (1..=SYNCS_MAX).filter(|sync| sync % scale::count(3, 1) == 0) {
        let (trace, received) = run_until_sync_fails(&cluster, &mut messages, sync, None).await?;
        answered += u64::from(!received.is_empty());
        only_synced_messages_answered(&trace, received)
            .map_err(|why| format!("sync {sync}: {why}"))?;
        if answered == scale::failing_syncs() {
            return Ok(());
        }
    }
    Err(format!("only {answered} runs had an answer within {SYNCS_MAX} syncs").into())
}

/// The high-water file is synced before the first promise leaves, and then every second. The first
/// or the second of these syncs fails.
async fn failed_high_water() -> Result<(), Failed> {
    let (cluster, mut messages) = (TestCluster::by_addresses(1)?, Messages::default());
    for sync in [1, 2] {
        run_until_sync_fails(&cluster, &mut messages, sync, Some("high-water")).await?;
    }
    Ok(())
}

/// The load reaches the second area of the tail, and never needs the third. The write that zeroes
/// the third area fails: only the checkpointer thread writes that often. Fails if the log notices
/// the checkpointer's error only when it needs the next area.
async fn failed_mover() -> Result<(), Failed> {
    let (cluster, mut messages) = (TestCluster::formatted(1)?, Messages::default());
    let mut strace = command("strace", "-D -f -qq -o /dev/null -e trace=pwrite64");
    strace.args(["-e", "inject=pwrite64:error=EIO:when=400"]);
    let mut node = start(
        strace.arg("-P").arg(cluster.store(NODE).join("tail")).wrap(&cluster.node(NODE, "")),
    )?;
    let load = Load { under_way: 1, messages: 45, ..FILLING };
    messages.send_until_it_ends(&cluster, &mut node, load).await?;
    ended_for(&cluster, node, "the disk failed").await?;
    messages.survives_restart(&cluster).await
}

/// The node is killed in each mode, and starts in the other one. Fails if the flag or its variable
/// is ignored, or if the change to sled leaves commits in the tail.
async fn commit_modes() -> Result<(), Failed> {
    let (mut cluster, mut messages) = (TestCluster::by_addresses(1)?, Messages::default());
    cluster.flag = format!("--peer=0={}", cluster.address(NODE));
    for (variable, flag, is_sled) in [
        ("", "", false),
        ("", "--commit=sled", true),
        ("sled", "--commit=tail", false),
        ("sled", "", true),
    ] {
        let node = start(cluster.node(NODE, flag).env("INDELIBLE_COMMIT", variable))?;
        let (slot, body) = messages.send(&cluster, 10).await?;
        drop(node);
        let holds = |file| {
            let content = fs::read(cluster.store(NODE).join(file));
            content.map(|content| content.windows(body.len()).any(|bytes| bytes == body))
        };
        assert_eq!((holds("log/db")?, holds("tail")?), (is_sled, !is_sled), "{slot:?}");
    }
    fs::remove_file(cluster.store(NODE).join("tail"))?;
    messages.survives_restart(&cluster).await
}

/// Runs a node under load until the sync with this number fails. Checks that the node ends without
/// another sync, and that a restart loses nothing. Returns the trace, and the numbers of the
/// acknowledged messages. If `only` names a file of the store, only calls on that file are traced.
async fn run_until_sync_fails(
    cluster: &TestCluster,
    messages: &mut Messages,
    sync: u64,
    only: Option<&str>,
) -> Result<(String, Range<u64>), Failed> {
    let trace = cluster.path(&format!("trace-{sync}"));
    // With `-D` the child process is the node itself, not strace.
    let mut strace = command("strace", "-D -f -q -yy -xx -s 1000 -o");
    strace.arg(&trace).args(["-e", "trace=fdatasync,pwrite64,write,writev,sendto,sendmsg"]);
    // The failing sync takes 50 ms, so that the standby thread sends all that it may.
    strace.args(["-e", &format!("inject=fdatasync:error=EIO:delay_exit=50000:when={sync}")]);
    if let Some(file) = only {
        strace.arg("-P").arg(cluster.store(NODE).join(file));
    }
    let mut node = start(strace.wrap(&cluster.node(NODE, "")))?;
    let first = messages.sent;
    let received = messages.send_until_it_ends(cluster, &mut node, ONE_BY_ONE).await?;
    ended_for(cluster, node, "the disk failed").await?;
    let is_whole =
        |text: &String| text.trim_end().ends_with("+++") && text.contains("+++ exited with");
    let read = async || Ok(fs::read_to_string(&trace).ok().filter(is_whole));
    let trace = until("strace ends after the node", read).await?;
    nothing_synced_after_failure(&trace).map_err(|why| format!("sync {sync}: {why}"))?;
    messages.survives_restart(cluster).await?;
    eprintln!("node_disk: sync {sync} failed after {received} answers, and nothing is lost");
    Ok((trace, first..first + received as u64))
}

/// Checks that a sync has failed, and that no other sync follows it.
fn nothing_synced_after_failure(trace: &str) -> Result<(), String> {
    let failed = trace.lines().position(|line| line.contains("INJECTED"));
    let failed = failed.ok_or("no sync failed")?;
    match trace.lines().skip(failed + 1).find(|line| line.contains("fdatasync(")) {
        Some(line) => Err(format!("it synced once more: {line}")),
        None => Ok(()),
    }
}

/// Checks that the trace has all `received` answers, and that each answer follows a successful sync
/// of its message. An answer may follow the failed sync of a later commit, because the standby
/// thread runs the event loop during a slow commit.
fn only_synced_messages_answered(trace: &str, received: Range<u64>) -> Result<(), String> {
    let calls = strace::parse(trace);
    let mut answers = BTreeMap::new();
    for (began, message) in strace::sent(&calls) {
        if let FromNode::Reply { number, .. } = message {
            let first = answers.entry(number).or_insert(began);
            *first = began.min(*first);
        }
    }
    if received.start + (answers.len() as u64) < received.end {
        return Err(format!("the trace has {} answers for {received:?}", answers.len()));
    }
    for (number, began) in (received.start..).zip(answers.into_values()) {
        if !strace::is_synced_before(&calls, "/tail", format!("{number:08} x").as_bytes(), began) {
            return Err(format!("message {number} was acknowledged without a successful sync"));
        }
    }
    Ok(())
}

/// Starts a node whose standard error is a pipe, because its disk may be full. The output of a node
/// is too short to fill the pipe.
fn start(command: &mut Command) -> Result<Child, Failed> {
    command.stderr(Stdio::piped()).start_tied()
}

/// Waits until a node ends because of its disk, and returns its standard error.
async fn disk_error(mut node: Child) -> Result<String, Failed> {
    let status = node.ended().await?;
    let log = read_to_string(node.stderr.take().ok_or("a pipe")?)?;
    assert_eq!(status.code(), Some(exit::DISK), "{log}");
    Ok(log)
}

/// Checks that a node ends with one line that names the store, the problem and the remedy.
async fn ended_for(cluster: &TestCluster, node: Child, trouble: &str) -> Result<(), Failed> {
    let (log, store) = (disk_error(node).await?, cluster.store(NODE).display().to_string());
    let is_clear = [trouble, &store, "then restart"].iter().all(|words| log.contains(words));
    let lines = log.lines().filter(|line| !line.contains("ballast is missing"));
    assert!(is_clear && lines.count() == 1, "{log:?}, not \"{store}: {trouble}\"");
    Ok(())
}

#[derive(Clone, Copy)]
struct Load {
    under_way: usize,
    bytes: usize,
    /// The total number of messages, after which the client is idle.
    messages: u64,
}

/// The messages of a test.
#[derive(Default)]
struct Messages {
    sent: u64,
    /// The number of the message at each slot.
    acknowledged: BTreeMap<Slot, u64>,
}

impl Messages {
    /// Returns the next message, which begins with its number.
    fn next(&mut self, bytes: usize) -> (u64, Bytes) {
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

    /// Sends one message, and returns its slot and its body.
    async fn send(&mut self, cluster: &TestCluster, bytes: usize) -> Result<(Slot, Bytes), Failed> {
        let (client, (number, body)) = (Client::connect(cluster.cluster()), self.next(bytes));
        let slot = timeout(TIMEOUT, client.submit(body.clone()).await?.reply()).await??.slot;
        self.acknowledge(slot, number)?;
        Ok((slot, body))
    }

    /// Sends messages until the node ends, and then collects the answers that have arrived. Returns
    /// the number of answers.
    async fn send_until_it_ends(
        &mut self,
        cluster: &TestCluster,
        node: &mut Child,
        load: Load,
    ) -> Result<usize, Failed> {
        let (client, before) = (Client::connect(cluster.cluster()), self.acknowledged.len());
        let (start, mut open) = (Instant::now(), VecDeque::new());
        while start.elapsed() < TIMEOUT {
            while open.len() < load.under_way && self.sent < load.messages {
                let (number, body) = self.next(load.bytes);
                open.push_back((number, Box::pin(client.submit(body).await?.reply())));
            }
            // One more check follows the node's end: an answer may still be in the socket.
            let has_ended = !node.is_alive();
            let Some((number, first)) = open.front_mut() else {
                node.ended().await?;
                return Ok(self.acknowledged.len() - before);
            };
            match timeout(Duration::from_millis(100), first).await {
                Ok(reply) => self.acknowledge(reply?.slot, *number)?,
                Err(_) if has_ended => return Ok(self.acknowledged.len() - before),
                Err(_) => continue,
            }
            open.pop_front();
        }
        Err("the node does not end".into())
    }

    /// Starts the node on its store. Checks that all acknowledged messages can be read, that
    /// another message is decided, and that the node ends when asked to.
    async fn survives_restart(&mut self, cluster: &TestCluster) -> Result<(), Failed> {
        let node = cluster.spawn(NODE, &mut cluster.node(NODE, "--min-free=0"))?;
        let (last, _) =
            self.send(cluster, 0).await.map_err(|failed| cluster.with_log(NODE, &failed))?;
        let client = Client::connect(cluster.cluster());
        let (mut pages, mut log) = (client.subscribe(Slot(0)).await?, BTreeMap::new());
        while !log.contains_key(&last) {
            for entry in timeout(TIMEOUT, pages.recv()).await?.ok_or("the pages end")?.entries {
                log.insert(entry.slot, number_in(&entry.body)?);
            }
        }
        self.check(&log)?;
        node.stop(Signal::TERM).await
    }
}

fn number_in(body: &[u8]) -> Result<u64, Failed> {
    let message = Message::decode(body).ok_or("no message of ours")?;
    let text = String::from_utf8(message.text.to_vec())?;
    Ok(text.split(' ').next().unwrap_or_default().parse()?)
}
