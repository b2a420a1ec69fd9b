//! Tests that an operator who has deleted files of running members is told so, and has a way out.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use indelible::cluster::Cluster;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use super::damaged_history::{MEMBERS, segments, with_old_history};
use crate::support::history::{self, ChatWriter};
use crate::support::{Output, Run, TIMEOUT, TestCluster, exit, options, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("snapshots::deleted_files::a_backup_saves_a_stalled_cluster", stalled),
        test("snapshots::deleted_files::readers_skip_only_what_all_have_lost", unequal_holes),
        test("snapshots::deleted_files::large_gap_on_one_member_is_not_skipped", long_hole),
        test("snapshots::deleted_files::the_scrub_replaces_snapshots", snapshots),
    ]
}

fn first_slot(segment: &Path) -> Result<u64, Failed> {
    Ok(segment.file_stem().ok_or("no name")?.to_string_lossy().parse()?)
}

/// Deletes the segments that begin below a slot. Returns the first slot that is left.
fn delete_below(cluster: &TestCluster, node: NodeId, slot: u64) -> Result<u64, Failed> {
    for segment in segments(&cluster.store(node))? {
        if first_slot(&segment)? >= slot {
            return first_slot(&segment);
        }
        fs::remove_file(segment)?;
    }
    Err("no segment is left".into())
}

/// Deletes the oldest history everywhere, and most on node 0. Returns the first slot that is left.
fn delete_oldest(cluster: &TestCluster) -> Result<u64, Failed> {
    let first = delete_below(cluster, NodeId(1), 30)?;
    delete_below(cluster, NodeId(2), first)?;
    delete_below(cluster, NodeId(0), first + 20)?;
    Ok(first)
}

/// Reads with this member as the leader, until the error has this text.
async fn read_fails(cluster: &TestCluster, leader: u16, text: &str) -> Result<Output, Failed> {
    until(text, async || {
        cluster.command(&format!("handover --to={leader}")).run()?;
        Ok(cluster.command("chat").run()?.fails(exit::DISK, text).ok())
    })
    .await
}

fn slot_of(line: &str) -> Option<u64> {
    line.split(' ').next()?.parse().ok()
}

/// Fails if a stall has no alert, if an order waits for ever, or if the cut stops the backup too.
async fn stalled() -> Result<(), Failed> {
    let (mut cluster, _writer) = with_old_history().await?;
    cluster.when_available("retention --yes --max-bytes=400kB").await?.success()?;
    delete_oldest(&cluster)?;
    fs::write(cluster.path("lines"), ("y".repeat(10_000) + "\n").repeat(45))?;
    let mut chat = cluster.command("chat --tail=0 --name=ann");
    chat.stdin(fs::File::open(cluster.path("lines"))?);
    let _chat = chat.stdout(Stdio::null()).stderr(Stdio::null()).start()?;
    until("all members stall", async || {
        let alerts = cluster.command("status --json").run()?.out;
        Ok(["ApplyStalled", "HistoryLost"].iter().all(|it| alerts.matches(it).count() == 3))
    })
    .await?;
    // A leader that is elected now never becomes ready.
    cluster.kill_all(&MEMBERS);
    cluster.start_all()?;
    until("the order is refused", async || {
        Ok(cluster.command("retention --off").run()?.err.contains("stopped applying commands"))
    })
    .await?;
    cluster.kill_all(&MEMBERS);
    let after = restored_lines(&cluster).await?;
    assert!(after.lines().last().is_some_and(|line| line.ends_with("yyy")));
    Ok(())
}

/// Makes a backup from the stores, and returns the lines of a new cluster that begins with it.
async fn restored_lines(old: &TestCluster) -> Result<String, Failed> {
    let named = |it| Cluster { name: "restored".to_owned(), ..it }.with_all_services();
    let mut new = TestCluster::plaintext(options(1), named)?;
    let mut backup = old.offline("backup --from-store node-0 node-1 node-2 --to");
    backup.arg(new.path("backup")).run()?.fails(exit::USAGE, "--accept-loss")?;
    backup.arg("--accept-loss").run()?.fails(0, "no history before slot")?;
    new.wipe(NodeId(0))?;
    let restore = "restore backup --id=0 --ballast=0 --first-slot=1000000";
    new.on_store(NodeId(0), restore).run()?.success()?;
    new.expect_faults();
    new.up().await?;
    let lines = new.command("chat").run()?.success()?;
    new.send("and on\n")?;
    Ok(lines)
}

/// Fails if a policy is accepted although nobody has noticed the loss yet, if a reader is sent past
/// lines that a peer has, or if the backup lacks a line that any store has.
async fn unequal_holes() -> Result<(), Failed> {
    let (mut cluster, _writer) = with_old_history().await?;
    let before = cluster.command("chat").run()?.success()?;
    let first = delete_oldest(&cluster)?;
    let left = Vec::from_iter(before.lines().filter(|line| slot_of(line) >= Some(first)));
    until("the policy is refused", async || {
        let output = cluster.command("retention --yes --max-bytes=1GB").run()?;
        assert_ne!(output.status, 0, "{output:?}");
        Ok(output.err.contains("would block all writes"))
    })
    .await?;

    read_fails(&cluster, 1, &format!("To continue reading, pass --from {first}\n")).await?;
    let read = read_fails(&cluster, 0, "has a more complete copy").await?;
    assert!(!read.err.contains("--from"), "{read:?}");

    cluster.kill_all(&MEMBERS);
    assert_eq!(Vec::from_iter(restored_lines(&cluster).await?.lines()), left);
    Ok(())
}

/// Fails if a hole that is too long for a repair counts as lost without a question to the peers.
async fn long_hole() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(2, &[]).await?;
    cluster.expect_faults();
    let mut writer = ChatWriter::new(&cluster);
    for _ in 0..70 {
        writer.say(10, 100_000).await?;
    }
    let end = history::end(&mut cluster).await;
    writer.say(40, 100_000).await?;
    cluster.ready(TIMEOUT).await?;
    delete_below(&cluster, NodeId(0), end.0)?;
    let read = read_fails(&cluster, 0, "has a more complete copy").await?;
    assert!(!read.err.contains("--from"), "{read:?}");
    Ok(())
}

/// Fails if the scrub reads only the snapshots that it finds, or if a missing folder stops a node.
async fn snapshots() -> Result<(), Failed> {
    let (mut cluster, mut writer) = with_old_history().await?;
    // At the default pace, no snapshot becomes due.
    cluster.set_flags(&[]);
    for node in MEMBERS {
        // A pass begins soon after each start, and the next one only a day later.
        cluster.kill(node);
        cluster.start(node)?;
        until("the store is open", async || Ok(cluster.status(node).await)).await?;
        let store = cluster.store(node);
        for slot in history::snapshots(&store) {
            fs::remove_file(history::snapshot(&store, slot))?;
        }
        if node == NodeId(0) {
            fs::remove_dir_all(store.join("snapshots"))?;
        }
    }
    for store in MEMBERS.map(|node| cluster.store(node)) {
        until("a new snapshot", async || Ok(!history::snapshots(&store).is_empty())).await?;
    }
    cluster.kill_all(&MEMBERS);
    cluster.up().await?;
    writer.say(1, 100).await
}
