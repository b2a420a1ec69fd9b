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
pub(crate) mod throttle;

use std::time::{Duration, Instant};

use indelible::paxos::NodeId;
use indelible::wire::client::Transfer;
use libtest_mimic::{Failed, Trial};

use crate::ending;
use crate::history::{self, Teller};
use crate::support::{PATIENCE, Run, TestCluster, test};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("transfers::one_outlives_its_source", source_dies),
        test("transfers::one_outlives_its_receiver", receiver_dies),
        test("transfers::one_that_is_given_up_leaves_nothing", given_up),
        test("transfers::a_slow_link_carries_each_chunk_once", slow_link::catch_up),
    ]
}

/// The first primary, which the receiver asks first.
const SOURCE: NodeId = NodeId(0);

/// The third node, which can replace the source.
const OTHER: NodeId = NodeId(1);

/// The node that receives the transfer.
const RECEIVER: NodeId = NodeId(2);

/// The number of long messages. These messages fill more than a hundred chunks. One chunk comes
/// with each tick, so the transfer takes more than a second.
const LONG: u64 = 900;

/// The maximum number of unwritten entries when a chunk arrives: the entries of three chunks.
const UNWRITTEN: u64 = 24;

/// Like [`history::PACE`], but the log is never trimmed.
const KEEP: [&str; 3] = ["--snapshot-slots=50", "--margin-slots=1000000", "--log-bytes=1000000000"];

/// An election timeout so long that only a death ends the first view, however busy the machine is.
/// The long timeout delays nothing, because broken connections reveal a death at once.
const ELECTION: Duration = Duration::from_secs(3);

/// The source dies after the first entries. Only the third node remains as a source.
async fn source_dies() -> Result<(), Failed> {
    let (mut rig, mut teller) = with_a_stranded_node(false).await?;
    rig.start(RECEIVER)?;
    let (source, done) = transfer(&mut rig, |_, done| done > 0).await?;
    let source = source.ok_or("entries of nobody")?;
    rig.kill(source);
    let (other, more) = transfer(&mut rig, |now, _| now != Some(source)).await?;
    assert!(other.is_some(), "over before it could turn: {done} entries came");
    assert!(more >= done, "what had come counts: {done} entries, then {more}");
    all_is_well(&mut rig, &mut teller).await
}

/// The receiver dies in the middle, twice, and continues each time. Only entries that were not
/// written yet are sent again.
async fn receiver_dies() -> Result<(), Failed> {
    let (mut rig, mut teller) = with_a_stranded_node(false).await?;
    rig.start(RECEIVER)?;
    let mut shown = 0;
    for wanted in [LONG / 6, LONG / 2] {
        let (_, had) = transfer(&mut rig, |_, done| done >= wanted).await?;
        rig.kill(RECEIVER);
        rig.start(RECEIVER)?;
        let it = transfer_told(&mut rig, |it| it.is_some_and(|it| it.done > it.regained)).await?;
        let it = it.ok_or("no transfer any more")?;
        let (done, regained) = (it.done, it.regained);
        assert!(regained + UNWRITTEN >= had, "{had} had come, but it took back {regained}");
        // On a busy machine the transfer may already be over.
        let told =
            rig.command("status --json").run()?.json()[usize::from(RECEIVER.0)]["transfer"].take();
        if !told.is_null() {
            assert!(told["regained"] == regained, "{told}, not {regained}");
            assert!(told["done"].as_u64() >= Some(done), "{told}, {done} before");
            shown += 1;
        }
    }
    assert!(shown > 0, "`status` told nothing of it");
    all_is_well(&mut rig, &mut teller).await
}

/// The third node has kept its whole log. The receiver asks that node when the source is dead.
async fn given_up() -> Result<(), Failed> {
    let (mut rig, mut teller) = with_a_stranded_node(true).await?;
    rig.start(RECEIVER)?;
    transfer(&mut rig, |source, done| source == Some(SOURCE) && done > 0).await?;
    rig.kill(SOURCE);
    let (nobody, _) = transfer(&mut rig, |now, _| now != Some(SOURCE)).await?;
    assert_eq!(nobody, None, "its log was enough");
    all_is_well(&mut rig, &mut teller).await
}

/// Starts three nodes, and kills the receiver. Then either both other nodes trim the slots that the
/// receiver lacks, or only the first one does and the other keeps its whole log.
async fn with_a_stranded_node(other_keeps: bool) -> Result<(TestCluster, Teller), Failed> {
    let mut rig = TestCluster::formatted(3)?;
    if other_keeps {
        rig.set_election(ELECTION)?;
        rig.set_flags(&KEEP);
        rig.start(OTHER)?;
    }
    rig.set_flags(&history::PACE);
    rig.up().await?;
    let mut teller = Teller::new(&rig);
    rig.kill(RECEIVER);
    let end = history::end(&mut rig).await;
    teller.say_long(LONG).await?;
    let keeps = |node| other_keeps && node == OTHER;
    history::all_show(&mut rig, 2, |it| keeps(it.node) || it.trimmed > end).await?;
    rig.ready(PATIENCE).await?;
    Ok((rig, teller))
}

/// Waits for a transfer that `wanted` accepts. Returns its source, if there is one, and the number
/// of entries that have arrived.
async fn transfer(
    rig: &mut TestCluster,
    wanted: impl Fn(Option<NodeId>, u64) -> bool,
) -> Result<(Option<NodeId>, u64), Failed> {
    let parts = |it: Option<Transfer>| (it.map(|it| it.from), it.map_or(0, |it| it.done));
    let so = |it| {
        let (source, done) = parts(it);
        wanted(source, done)
    };
    transfer_told(rig, so).await.map(parts)
}

/// Like [`transfer`], but returns the whole status of the transfer.
async fn transfer_told(
    rig: &mut TestCluster,
    wanted: impl Fn(Option<Transfer>) -> bool,
) -> Result<Option<Transfer>, Failed> {
    let until = Instant::now() + PATIENCE;
    while Instant::now() < until && rig.is_alive(RECEIVER) {
        if let Some(status) = rig.status(RECEIVER).await
            && wanted(status.transfer)
        {
            return Ok(status.transfer);
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Err(format!("no such transfer:\n{}", rig.log(RECEIVER)).into())
}

/// Checks that the live nodes go on, that the dead one comes back, and that all logs are equal.
async fn all_is_well(rig: &mut TestCluster, teller: &mut Teller) -> Result<(), Failed> {
    teller.say(10, 100).await?;
    rig.up().await?;
    ending::verify(&rig.cluster_file())?;
    ending::disks(rig, &[])
}
