//! Tests that the members repair each other's history in real files, while they run.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use indelible::paxos::{NodeId, Slot};
use libtest_mimic::{Failed, Trial};

use crate::support::history::{self, ChatWriter};
use crate::support::{Run, TIMEOUT, TestCluster, exit, final_checks, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("snapshots::damaged_history::one_intact_copy_is_enough", patterns),
        test("snapshots::damaged_history::a_member_that_heals_advises_no_replacement", heals),
        test("snapshots::damaged_history::scrub_finds_corruption_in_unread_files", scrubber),
        test("snapshots::damaged_history::without_a_copy_only_those_slots_fail", lost),
        test("snapshots::damaged_history::a_repaired_store_opens_again", start),
    ]
}

pub(super) const MEMBERS: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// The number of the patterns of four entries, each of which is damaged on any members but all.
const PATTERNS: u32 = 7 * 7 * 7 * 7;

/// Starts three nodes whose first 200 messages are only in their archives.
pub(super) async fn with_old_history() -> Result<(TestCluster, ChatWriter), Failed> {
    let mut cluster = TestCluster::running(3, &history::PACE).await?;
    cluster.expect_faults();
    let mut writer = ChatWriter::new(&cluster);
    while !MEMBERS.iter().all(|node| has_passed(&cluster.store(*node), 250)) {
        writer.say(25, 100).await?;
    }
    history::all_show(&mut cluster, 3, |status| status.trimmed > Slot(0)).await?;
    cluster.ready(TIMEOUT).await?;
    Ok((cluster, writer))
}

/// Whether a store has two snapshots, and both are beyond this slot.
fn has_passed(store: &Path, slot: u64) -> bool {
    matches!(history::snapshots(store)[..], [older, _] if older > slot)
}

pub(super) fn segments(store: &Path) -> Result<Vec<PathBuf>, Failed> {
    let paths = fs::read_dir(store.join("archive"))?.map(|entry| Ok(entry?.path()));
    let mut paths = paths.collect::<Result<Vec<_>, Failed>>()?;
    paths.retain(|path| path.extension().is_some_and(|it| it == "seg"));
    paths.sort();
    Ok(paths)
}

/// Finds the intact text of the message with this number in a store.
fn find(store: &Path, number: u32) -> Result<Option<(PathBuf, u64)>, Failed> {
    let text = format!("{:x<100}", format!("{number} "));
    for path in segments(store)? {
        let bytes = fs::read(&path)?;
        // Message 13 ends like message 3 if the byte after it happens to be an `x`.
        let mut places = memchr::memmem::find_iter(&bytes, &text);
        if let Some(at) = places.find(|at| !bytes[at - 1].is_ascii_digit()) {
            return Ok(Some((path, at as u64)));
        }
    }
    Ok(None)
}

/// Flips a bit of a message in place.
fn damage(store: &Path, number: u32) -> Result<(), Failed> {
    let (path, at) = find(store, number)?.ok_or("the message is not intact")?;
    Ok(File::options().write(true).open(path)?.write_all_at(b"y", at + 50)?)
}

async fn wait_until_intact(cluster: &TestCluster, numbers: &[u32]) -> Result<(), Failed> {
    for store in MEMBERS.map(|node| cluster.store(node)) {
        for number in numbers {
            until("the message is back", async || Ok(find(&store, *number)?.is_some())).await?;
        }
    }
    Ok(())
}

/// Fails if the error of a damaged archive has a remedy, although the node goes on.
async fn heals() -> Result<(), Failed> {
    let (mut cluster, _writer) = with_old_history().await?;
    let node = MEMBERS[2];
    cluster.kill(node);
    for segment in segments(&cluster.store(node))? {
        File::options().write(true).open(segment)?.set_len(100)?;
    }
    cluster.start(node)?;
    cluster.wait_for_log(node, "the archive is corrupted").await?;
    cluster.wait_for_vote(node).await?;
    assert!(!cluster.log(node).contains("indelible replace"), "{}", cluster.log(node));
    Ok(())
}

/// Fails if a damaged entry stops a member or a reader, if a repair needs an undamaged peer, or if
/// `status` or a backup does not deal with it.
async fn patterns() -> Result<(), Failed> {
    let (mut cluster, mut writer) = with_old_history().await?;
    for pattern in [PATTERNS - 1].into_iter().chain((0..5).map(|_| fastrand::u32(0..PATTERNS))) {
        let numbers = [10, 11, 12, 120];
        for (place, number) in (0..).zip(numbers) {
            let damaged_on = pattern / 7_u32.pow(place) % 7;
            for node in MEMBERS.into_iter().filter(|node| damaged_on >> node.0 & 1 == 1) {
                damage(&cluster.store(node), number)?;
            }
        }
        let verified = cluster.command("verify --timeout=60s").run()?.prints(0, "identical");
        verified.map_err(|failed| format!("pattern {pattern}: {failed:?}"))?;
        wait_until_intact(&cluster, &numbers).await?;
        writer.say(1, 100).await?;
    }
    cluster.command("status --check").run()?.prints(1, "repaired corrupted files")?;

    // The sources of a backup and of a transfer repair what they read.
    let damage_all = |cluster: &TestCluster| {
        MEMBERS.iter().try_for_each(|node| damage(&cluster.store(*node), 20 + u32::from(node.0)))
    };
    damage_all(&cluster)?;
    cluster.command("backup --to running.backup").run()?.success()?;
    cluster.command("verify --timeout=60s").run()?.success()?;
    wait_until_intact(&cluster, &[20, 21, 22]).await?;
    final_checks::disks(&mut cluster, &[])?;
    damage_all(&cluster)?;
    let stores = "--from-store node-0 --from-store node-1 --from-store node-2";
    cluster.offline(&format!("backup {stores} --to stopped.backup")).run()?.success()?;
    cluster.offline("backup --check stopped.backup").run()?.success().map(drop)
}

/// Fails if no scrubber runs, or if it overlooks a missing or short segment, or a snapshot.
async fn scrubber() -> Result<(), Failed> {
    let (mut cluster, _writer) = with_old_history().await?;
    // A pass begins soon after each start, and the next one only a day later.
    cluster.kill_all(&MEMBERS);
    let stores = MEMBERS.map(|node| cluster.store(node));
    fs::remove_file(find(&stores[0], 10)?.ok_or("no message")?.0)?;
    let (segment, at) = find(&stores[1], 11)?.ok_or("no message")?;
    File::options().write(true).open(segment)?.set_len(at)?;
    damage(&stores[2], 3)?;
    let older = history::snapshot(&stores[2], history::snapshots(&stores[2])[0]);
    File::options().write(true).open(&older)?.write_all_at(b"damage", 40)?;
    cluster.up().await?;
    wait_until_intact(&cluster, &[3, 10, 11, 12]).await?;
    until("the snapshot is replaced", async || Ok(!older.exists())).await?;
    final_checks::disks(&mut cluster, &[])
}

/// Fails if lost slots are skipped in silence or block other reads, or if the manual's way to go on
/// does not work.
async fn lost() -> Result<(), Failed> {
    let (mut cluster, mut writer) = with_old_history().await?;
    MEMBERS.iter().try_for_each(|node| damage(&cluster.store(*node), 10))?;
    let read = cluster.command("chat").run()?.fails(exit::DISK, "cannot obtain an intact copy")?;
    assert!(read.out.contains(" 9 x") && !read.out.contains(" 11 x"), "{read:?}");
    let (_, next) = read.err.trim_end().rsplit_once("--from ").ok_or("no advice")?;
    let rest = cluster.command(&format!("chat --from={next}")).run()?.success()?;
    assert!(rest.lines().next().is_some_and(|line| line.contains(" 11 x")), "{rest:?}");
    cluster.command("verify --timeout=60s").run()?.fails(exit::UNAVAILABLE, "")?;
    until("status names the slots", async || {
        Ok(cluster.command("status --json").run()?.out.contains("HistoryLost"))
    })
    .await?;
    writer.say(1, 100).await?;

    cluster
        .command(&format!("retention --yes --before={next}"))
        .run()?
        .fails(exit::CONFIG, "corrupted")?;
    // The cut of `all` also reads the entries that closely precede it.
    writer.say(200, 4000).await?;
    let end = history::end(&mut cluster).await;
    cluster.when_available(&format!("retention --yes --before={}", end.0 - 1)).await?;
    until("the alert ends", async || {
        Ok(!cluster.command("status --json").run()?.out.contains("HistoryLost"))
    })
    .await?;
    cluster.command("backup --to after.backup").run()?.success().map(drop)
}

/// Fails if a node does not start without the segments of its snapshots, or if a repair writes
/// files that the next start cannot read.
async fn start() -> Result<(), Failed> {
    let (mut cluster, mut writer) = with_old_history().await?;
    let node = MEMBERS[2];
    cluster.kill(node);
    segments(&cluster.store(node))?.iter().try_for_each(fs::remove_file)?;
    cluster.restart(&[node]).await?;
    cluster.wait_for_log(node, "; repaired slots").await?;
    cluster.kill(node);
    cluster.restart(&[node]).await?;
    writer.say(60, 100).await?;
    // The other two can decide these lines before the restarted node has any.
    final_checks::same_state(&mut cluster, 3).await?;
    cluster.command("verify --timeout=60s").run()?.prints(0, "identical")?;
    final_checks::disks(&mut cluster, &[])
}
