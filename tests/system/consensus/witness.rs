//! Tests of a cluster of two replicas and a witness, with real processes. The witness and one
//! replica must go on, whichever replica is killed. The witness must keep its log short, and
//! `status` must show its role.
//!
//! The tests fail if a witness applies commands and so takes snapshots, if its log is never
//! trimmed, if it trims slots that only one replica has in a snapshot, if it does not pass on its
//! copy of a snapshot, or if the auditor or a tool mistakes a witness for a replica without its
//! state.

use std::path::Path;
use std::time::Duration;

use indelible::client::Client;
use indelible::internals::tools::local::LocalCluster;
use indelible::paxos::{ClientId, NodeId, Slot};
use indelible::{NodeStatus, Role};
use libtest_mimic::{Failed, Trial};

use crate::support::history::{self, ChatWriter};
use crate::support::{Run, TIMEOUT, TestCluster, exit, final_checks, indelible, test};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("consensus::witness::each_in_turn_is_killed_and_the_log_stays_short", each_in_turn),
        test("consensus::witness::a_copy_outlives_the_last_replica", outlives),
    ]
}

/// The witness, which is in the middle of the ring.
const WITNESS: NodeId = NodeId(1);

const REPLICAS: [NodeId; 2] = [NodeId(0), NodeId(2)];

/// Like [`history::PACE`], but with a low limit on the length of the witness's log.
const PRESSED: [&str; 3] = ["--snapshot-every=50", "--margin-slots=20", "--witness-log-limit=300"];

/// A limit above the normal length of the witness's log: two snapshots, the margin, and the slots
/// decided until a snapshot is durable.
const HELD_MAX: u64 = 1000;

/// An upper bound on the messages needed until a snapshot is durable and reported.
const SAID_MAX: u64 = 20_000;

/// The pause between two batches while the witness fetches a snapshot. A transfer can send several
/// requests in this time.
const BATCH_INTERVAL: Duration = Duration::from_millis(50);

/// Starts two replicas and a witness.
async fn start_cluster(flags: &[&str]) -> Result<(TestCluster, ChatWriter), Failed> {
    let mut cluster = TestCluster::formatted(3)?;
    cluster.set_witness(WITNESS)?;
    cluster.set_flags(flags);
    cluster.up().await?;
    let writer = ChatWriter::new(&cluster);
    Ok((cluster, writer))
}

async fn each_in_turn() -> Result<(), Failed> {
    let (mut cluster, mut writer) = start_cluster(&history::PACE).await?;
    for node in [REPLICAS[0], WITNESS, REPLICAS[1], WITNESS, REPLICAS[0]] {
        writer.say(200, 20).await?;
        cluster.kill(node);
        // Between these batches the replicas can report their snapshots.
        for _ in 0..4 {
            writer.say(100, 20).await?;
        }
        cluster.start(node)?;
        cluster.ready(TIMEOUT).await?;
    }
    for _ in 0..10 {
        writer.say(100, 20).await?;
    }
    send_until(&mut cluster, &mut writer, |it| it.decided.since(it.trimmed) < HELD_MAX).await?;
    cluster.ready(TIMEOUT).await?;
    let witness = cluster.status(WITNESS).await.ok_or("the witness does not answer")?;
    assert_eq!((witness.role, witness.applied), (Role::Witness, Slot(0)));
    assert!(witness.decided > Slot(3500), "{witness:?}");
    said_of(&cluster)?;
    reads_elsewhere(&cluster).await?;
    final_checks::verify(&cluster.cluster_file())?;
    final_checks::disks(&mut cluster, &[])?;
    let store = cluster.store(WITNESS);
    alone_is_not_known(&store)
}

/// Sends messages until the witness satisfies the condition, and returns their number. New messages
/// cause new snapshots. The pauses let the witness fetch a snapshot before the next one replaces
/// it.
async fn send_until(
    cluster: &mut LocalCluster,
    writer: &mut ChatWriter,
    is_so: impl Fn(&NodeStatus) -> bool,
) -> Result<u64, Failed> {
    let mut said = 0;
    while cluster.status(WITNESS).await.is_none_or(|it| !is_so(&it)) {
        writer.say(50, 100).await?;
        tokio::time::sleep(BATCH_INTERVAL).await;
        said += 50;
        assert!(said < SAID_MAX, "the log of the witness is as long as ever");
    }
    Ok(said)
}

/// Checks the line of the witness in the output of `indelible status`.
fn said_of(cluster: &TestCluster) -> Result<(), Failed> {
    let table = cluster.command("status").run()?.out;
    let row = table.lines().find(|line| line.contains("witness"));
    let row = row.ok_or_else(|| format!("no witness in\n{table}"))?;
    assert!(row.trim_start().starts_with(&WITNESS.0.to_string()), "{table}");
    Ok(())
}

/// A client that connects to the witness first must still get an answer.
async fn reads_elsewhere(cluster: &LocalCluster) -> Result<(), Failed> {
    for id in 0..6 {
        let client = Client::open(cluster.cluster(), ClientId(7000 + id));
        let answer = tokio::time::timeout(TIMEOUT, client.query("".into())).await?;
        assert!(answer.is_ok(), "{answer:?}");
    }
    Ok(())
}

/// Only the cluster file says which member is a witness. Without that file the auditor cannot
/// distinguish a witness from a replica that has lost its snapshots, so it asks for the file.
/// `inspect` works without it.
fn alone_is_not_known(store: &Path) -> Result<(), Failed> {
    indelible("audit").arg(store).run()?.fails(exit::CONFIG, "cluster file")?;
    indelible("inspect").arg(store).run()?.prints(0, "state      none").map(drop)
}

/// One replica is away while many messages are sent, and the witness trims its log. Then the other
/// replica dies. The first one comes back, and gets everything from the witness.
async fn outlives() -> Result<(), Failed> {
    let (mut cluster, mut writer) = start_cluster(&PRESSED).await?;
    writer.say(100, 100).await?;
    cluster.ready(TIMEOUT).await?;
    cluster.kill(REPLICAS[1]);
    let end = history::end(&mut cluster).await;
    let mut said = 1000;
    for _ in 0..20 {
        writer.say(50, 100).await?;
    }
    // The witness trims its log when it has a copy of the next snapshot.
    said += send_until(&mut cluster, &mut writer, |it| it.trimmed > end).await?;
    let log = cluster.log(WITNESS);
    assert!(log.contains("this witness's log has grown to"), "it warned of nothing:\n{log}");
    // From here on, the witness has all messages on disk, and the returning replica has none.
    cluster.ready(TIMEOUT).await?;
    cluster.kill(REPLICAS[0]);
    cluster.start(REPLICAS[1])?;
    cluster.ready(TIMEOUT).await?;
    writer.say(20, 100).await?;
    let status = cluster.status(REPLICAS[1]).await.ok_or("it does not answer")?;
    assert!(status.applied >= Slot(100 + said + 20), "{status:?}");
    cluster.up().await?;
    final_checks::verify(&cluster.cluster_file())?;
    final_checks::disks(&mut cluster, &[])
}
