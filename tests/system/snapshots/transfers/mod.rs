//! Tests of interrupted transfers of snapshot and archive.
//!
//! If the source dies, the transfer continues from another node at the same point. If the receiver
//! dies, it continues after its restart. If a node is found whose log still has the missing slots,
//! the transfer is cancelled and leaves no files.
//!
//! The tests fail if `is_silent` always returns false, if a transfer starts again after a change of
//! source, if a flush appends entries that are already in the archive, or if `drop_transfer` does
//! not truncate the archive.

mod slow_link;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use indelible::internals::tools::local::Ports;
use indelible::internals::wire::Transfer;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use super::{MODEST_LINK, behind_link};
use crate::support::history::{self, ChatWriter};
use crate::support::http::wait_for;
use crate::support::{Run, TIMEOUT, TestCluster, final_checks, test};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("snapshots::transfers::one_outlives_its_source", source_dies),
        test("snapshots::transfers::one_outlives_its_receiver", receiver_dies),
        test("snapshots::transfers::one_that_is_given_up_leaves_nothing", given_up),
        test("snapshots::transfers::a_receiver_is_not_ready", not_ready),
        test("snapshots::transfers::a_slow_link_carries_each_chunk_once", slow_link::catch_up),
    ]
}

/// The first primary, which the receiver asks first.
const SOURCE: NodeId = NodeId(0);

/// The third node, which can replace the source.
const OTHER: NodeId = NodeId(1);

/// The node that receives the transfer.
const RECEIVER: NodeId = NodeId(2);

/// The number of long messages. These messages fill more than a hundred chunks. Over the
/// [`MODEST_LINK`], the transfer takes more than a second.
const LONG: u64 = 900;

/// The maximum number of unwritten entries when a chunk arrives: the entries of three chunks.
const UNWRITTEN: u64 = 24;

/// Like [`history::PACE`], but the log is never trimmed.
const NO_TRIM: [&str; 3] =
    ["--snapshot-every=50", "--margin-slots=1000000", "--log-bytes=1000000000"];

/// An election timeout long enough that only a crash ends the first view, even on a busy machine.
/// The long timeout delays nothing, because broken connections reveal a crash at once.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);

/// The source dies after the first entries. Only the third node remains as a source.
async fn source_dies() -> Result<(), Failed> {
    let (mut cluster, mut writer) = with_a_stranded_node(false).await?;
    let _link = behind_link(&mut cluster, RECEIVER, MODEST_LINK)?;
    cluster.start(RECEIVER)?;
    let (source, done) = transfer(&mut cluster, |_, done| done > 0).await?;
    let source = source.ok_or("entries of nobody")?;
    cluster.kill(source);
    let (other, more) = transfer(&mut cluster, |now, _| now != Some(source)).await?;
    assert!(other.is_some(), "over before it could turn: {done} entries came");
    assert!(more >= done, "what had come counts: {done} entries, then {more}");
    all_is_well(&mut cluster, &mut writer).await
}

/// Fails if `/readyz` passes while a member cannot help a write. A rolling restart would then stop
/// the next member.
async fn not_ready() -> Result<(), Failed> {
    let (mut cluster, mut writer) = with_a_stranded_node(false).await?;
    let (_link, direct) = behind_link(&mut cluster, RECEIVER, MODEST_LINK)?;
    let http = Ports::reserve(1)?;
    let ip = cluster.address(RECEIVER).parse::<SocketAddr>()?.ip();
    let listen = format!("--listen={}", SocketAddr::new(ip, direct.port(0)));
    cluster.set_flags_of(RECEIVER, &[&listen, &format!("--http=127.0.0.1:{}", http.port(0))]);
    cluster.start(RECEIVER)?;
    transfer(&mut cluster, |_, done| done > 0).await?;
    wait_for(http.port(0), "/readyz", 200).await?;
    let status = cluster.status(RECEIVER).await.ok_or("no status")?;
    assert!(status.transfer.is_none() && status.applied.0 > LONG / 2, "{status:?}");
    all_is_well(&mut cluster, &mut writer).await
}

/// The receiver dies in the middle, twice, and continues each time. Only entries that were not
/// written yet are sent again.
async fn receiver_dies() -> Result<(), Failed> {
    let (mut cluster, mut writer) = with_a_stranded_node(false).await?;
    let _link = behind_link(&mut cluster, RECEIVER, MODEST_LINK)?;
    cluster.start(RECEIVER)?;
    let mut shown = 0;
    for wanted in [LONG / 6, LONG / 2] {
        let (_, had) = transfer(&mut cluster, |_, done| done >= wanted).await?;
        cluster.kill(RECEIVER);
        cluster.start(RECEIVER)?;
        let it =
            transfer_status(&mut cluster, |it| it.is_some_and(|it| it.done > it.regained)).await?;
        let it = it.ok_or("no transfer any more")?;
        let (done, regained) = (it.done, it.regained);
        assert!(regained + UNWRITTEN >= had, "{had} had come, but it took back {regained}");
        // On a busy machine the transfer may already be over.
        let report =
            cluster.command("status --json").run()?.json()[usize::from(RECEIVER.0)]["transfer"]
                .take();
        if !report.is_null() {
            assert!(report["regained"] == regained, "{report}, not {regained}");
            assert!(report["done"].as_u64() >= Some(done), "{report}, {done} before");
            shown += 1;
        }
    }
    assert!(shown > 0, "`status` told nothing of it");
    all_is_well(&mut cluster, &mut writer).await
}

/// The third node has kept its whole log. The receiver asks that node when the source is dead.
async fn given_up() -> Result<(), Failed> {
    let (mut cluster, mut writer) = with_a_stranded_node(true).await?;
    let _link = behind_link(&mut cluster, RECEIVER, MODEST_LINK)?;
    cluster.start(RECEIVER)?;
    transfer(&mut cluster, |source, done| source == Some(SOURCE) && done > 0).await?;
    cluster.kill(SOURCE);
    let (nobody, _) = transfer(&mut cluster, |now, _| now != Some(SOURCE)).await?;
    assert_eq!(nobody, None, "its log was enough");
    all_is_well(&mut cluster, &mut writer).await
}

/// Starts three nodes, and kills the receiver. Then either both other nodes trim the slots that the
/// receiver lacks, or only the first one does and the other keeps its whole log.
async fn with_a_stranded_node(
    other_has_full_log: bool,
) -> Result<(TestCluster, ChatWriter), Failed> {
    let mut cluster = TestCluster::formatted(3)?;
    if other_has_full_log {
        cluster.set_election(ELECTION_TIMEOUT)?;
        cluster.set_flags(&NO_TRIM);
        cluster.start(OTHER)?;
    }
    cluster.set_flags(&history::PACE);
    cluster.up().await?;
    let mut writer = ChatWriter::new(&cluster);
    cluster.kill(RECEIVER);
    let end = history::end(&mut cluster).await;
    writer.say_long(LONG).await?;
    let has_full_log = |node| other_has_full_log && node == OTHER;
    history::all_show(&mut cluster, 2, |it| has_full_log(it.node) || it.trimmed > end).await?;
    cluster.ready(TIMEOUT).await?;
    Ok((cluster, writer))
}

/// Waits for a transfer that `wanted` accepts. Returns its source, if there is one, and the number
/// of entries that have arrived.
async fn transfer(
    cluster: &mut TestCluster,
    wanted: impl Fn(Option<NodeId>, u64) -> bool,
) -> Result<(Option<NodeId>, u64), Failed> {
    let parts = |it: Option<Transfer>| (it.map(|it| it.from), it.map_or(0, |it| it.done));
    let so = |it| {
        let (source, done) = parts(it);
        wanted(source, done)
    };
    transfer_status(cluster, so).await.map(parts)
}

/// Like [`transfer`], but returns the whole status of the transfer.
async fn transfer_status(
    cluster: &mut TestCluster,
    wanted: impl Fn(Option<Transfer>) -> bool,
) -> Result<Option<Transfer>, Failed> {
    let until = Instant::now() + TIMEOUT;
    while Instant::now() < until && cluster.is_alive(RECEIVER) {
        if let Some(status) = cluster.status(RECEIVER).await
            && wanted(status.transfer)
        {
            return Ok(status.transfer);
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Err(format!("no such transfer:\n{}", cluster.log(RECEIVER)).into())
}

/// Checks that the live nodes go on, that the dead one comes back, and that all logs are equal.
async fn all_is_well(cluster: &mut TestCluster, writer: &mut ChatWriter) -> Result<(), Failed> {
    writer.say(10, 100).await?;
    cluster.up().await?;
    final_checks::verify(&cluster.cluster_file())?;
    final_checks::disks(cluster, &[])
}
