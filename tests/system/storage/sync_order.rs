//! Tests of "persist before send" from outside, with a node under strace.
//!
//! One of three nodes runs under strace while messages are decided. Then the leader is killed, so
//! that the traced node campaigns. The test reassembles and decodes the node's messages to its
//! peers from the trace. Each Promise, Accepted and Prepare depends on a record. That record must
//! have been written to the log. After the write a sync of the log must have begun, and it must
//! have succeeded before the first byte of the message was sent.
//!
//! The test fails if the persister releases messages before it commits, or if the hook does not
//! sync.
//!
//! A second test uses the store of a killed node, whose archive has entries that were never synced.
//! A node that starts on this store may use these entries only after a sync, and must read them
//! from the disk instead of the page cache. The test fails if an archive uses unsynced entries
//! without both steps.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use indelible::client::Client;
use indelible::internals::paxos::{Ballot, Envelope, Message};
use indelible::internals::services::chat;
use indelible::internals::tools::local::LocalCluster;
use indelible::internals::wire::codec;
use indelible::paxos::{ClientId, NodeId};
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;

use crate::support::need::Need;
use crate::support::processes::Process;
use crate::support::strace::{self, Call};
use crate::support::{
    Child, PROGRAM, Run, TIMEOUT, TestCluster, command, history, options, test_if, until,
};

pub(crate) fn tests() -> Vec<Trial> {
    let needs = &[Need::Program("strace")];
    vec![
        Trial::test("storage::sync_order::the_strace_parser_works", || {
            strace::self_test();
            Ok(())
        }),
        test_if("storage::sync_order::a_node_syncs_before_it_sends", needs, traced_node),
        test_if("storage::sync_order::what_is_taken_back_is_read_from_the_disk", needs, taken_back),
    ]
}

const MESSAGES: u64 = 20;

/// The traced node, which is the second in the ring.
const TRACED: NodeId = NodeId(1);

/// An election timeout long enough that the traced node follows node 0 until node 0 dies, even on a
/// busy machine. Broken connections reveal the death at once.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);

async fn traced_node() -> Result<(), Failed> {
    // The test reads the messages in the trace, and numbers them by their slots.
    let mut cluster = TestCluster::plaintext(options(3), |cluster| cluster)?;
    let trace = cluster.path("trace");
    cluster.set_election(ELECTION_TIMEOUT)?;
    cluster.start(NodeId(0))?;
    cluster.answers(NodeId(0), TIMEOUT).await?;
    let calls = "trace=fdatasync,fsync,sync_file_range,pwrite64,sendto,sendmsg,write,writev";
    let mut traced =
        Traced::start(&cluster, TRACED, &format!("-s 1000000 -e {calls}"), &trace).await?;
    decide(&mut cluster).await?;
    traced.stop().await?;
    let calls = strace::parse(&fs::read_to_string(&trace)?);
    check(&calls)
}

/// The node dies between two snapshots, with a mebibyte of archive above the newer one.
async fn taken_back() -> Result<(), Failed> {
    let mut cluster = TestCluster::chat_alone(1, &history::PACE).await?;
    let mut writer = history::ChatWriter::new(&cluster);
    writer.say_long(50).await?;
    history::all_show(&mut cluster, 1, |it| it.applied.0 == 50).await?;
    let store = cluster.store(NodeId(0));
    until("a snapshot is durable", async || Ok(history::snapshots(&store) == [50])).await?;
    writer.say_long(40).await?;
    cluster.kill(NodeId(0));
    let trace = cluster.path("trace");
    let options = "-s 1 -e trace=fsync,fadvise64,pread64";
    let mut traced = Traced::start(&cluster, NodeId(0), options, &trace).await?;
    until("the node answers", async || Ok(cluster.status(NodeId(0)).await)).await?;
    traced.stop().await?;
    let calls = strace::parse(&fs::read_to_string(&trace)?);
    let is_taken_back = |file: &str| {
        let of = |name| {
            let calls = calls.iter().filter(move |call| call.name == name);
            calls.filter(|call| call.file == file && call.result >= 0).collect::<Vec<_>>()
        };
        let dropped = of("fadvise64");
        let after_a_sync = |drop: &&&Call| of("fsync").iter().any(|it| it.ended < drop.began);
        dropped.iter().find(after_a_sync).is_some_and(|drop| {
            let (reads, ended) = (of("pread64"), drop.ended);
            reads.iter().any(|it| it.began > ended)
        })
    };
    let files: BTreeSet<&str> = calls.iter().map(|call| call.file.as_str()).collect();
    let segments = files.into_iter().filter(|file| file.ends_with(".seg"));
    let taken_back = segments.filter(|file| is_taken_back(file)).count();
    assert!(taken_back >= 2, "{taken_back} segments:\n{}", fs::read_to_string(&trace)?);
    Ok(())
}

/// Lets messages be decided, kills the leader, and lets the next leader decide one more.
async fn decide(cluster: &mut LocalCluster) -> Result<(), Failed> {
    let client = Client::open(cluster.cluster(), ClientId(77));
    let say = async |number: u64| {
        let body = chat::Message { sender: "s".into(), text: text(number).into() }.encode();
        let asked = async { client.submit(body).await?.reply().await };
        match tokio::time::timeout(TIMEOUT, asked).await {
            Ok(reply) => Ok::<u64, Failed>(reply?.slot.0),
            Err(_) => Err(format!("message {number} is not decided").into()),
        }
    };
    for number in 0..MESSAGES {
        assert_eq!(say(number).await?, number, "one client, one message at a time");
    }
    // Until now the traced node's vote was necessary for every decision.
    cluster.start(NodeId(2))?;
    cluster.answers(NodeId(2), TIMEOUT).await?;
    cluster.kill(NodeId(0));
    say(MESSAGES).await.map(drop)
}

fn text(number: u64) -> String {
    format!("traced message {number:04}.")
}

/// Checks that each Promise, Accepted and Prepare was sent after the sync of its record.
fn check(calls: &[Call]) -> Result<(), Failed> {
    let (mut promises, mut votes, mut campaigns) = (0, 0, 0);
    for (began, envelope) in strace::sent::<Envelope>(calls) {
        let (pattern, count) = if let Message::Promise(promise) = &envelope.message {
            (bytes_of(promise.ballot), &mut promises)
        } else if let Message::Prepare(prepare) = &envelope.message {
            (bytes_of(prepare.ballot), &mut campaigns)
        } else if let Message::Accepted(accepted) = &envelope.message {
            (text(accepted.up_to.0.saturating_sub(1)).into_bytes(), &mut votes)
        } else {
            continue;
        };
        if !strace::is_synced_before(calls, "/tail", &pattern, began) {
            let kind = envelope.message.kind();
            return Err(format!("line {began}: {kind} left before its record was synced").into());
        }
        *count += 1;
    }
    eprintln!("strace: {promises} promises, {votes} votes, {campaigns} prepares after their syncs");
    assert!(promises + campaigns > 0, "the traced node promised nothing");
    assert!(votes >= MESSAGES / 2, "the traced node voted {votes} times");
    Ok(())
}

fn bytes_of(ballot: Ballot) -> Vec<u8> {
    codec::encode(&ballot)
}

/// A node under strace. Dropping this value ends both.
struct Traced {
    strace: Child,
    node: Process,
}

impl Traced {
    async fn start(
        cluster: &TestCluster,
        node: NodeId,
        options: &str,
        trace: &Path,
    ) -> Result<Traced, Failed> {
        let mut strace = command("strace", &format!("-f -yy -xx {options} -o"));
        strace.arg(trace).wrap(&cluster.node(node, ""));
        let strace = strace.stdout(Stdio::null()).stderr(Stdio::null()).start()?;
        let parent = Process::of(strace.id()).ok_or("strace has ended")?;
        // At its start, strace forks another child to test the features of the kernel.
        let is_node = |child: &Process| child.arguments().first().is_some_and(|it| it == *PROGRAM);
        let node = async || Ok(parent.descendants().into_iter().find(is_node));
        Ok(Traced { node: until("strace starts the node", node).await?, strace })
    }

    /// Ends the node. Then strace writes the rest of its trace, and ends too.
    async fn stop(&mut self) -> Result<(), Failed> {
        self.node.signal(Signal::TERM);
        self.strace.ended().await.map(drop)
    }
}

impl Drop for Traced {
    fn drop(&mut self) {
        self.node.signal(Signal::KILL);
    }
}
