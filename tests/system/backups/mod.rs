//! Tests of backups of running clusters, and of new clusters from them.
//!
//! The tests fail if a backup is taken from a replica that lags, if a replica that dies ends the
//! backup, if a restored log begins at slot 0, if a replaced member does not learn how its cluster
//! began, or if a token of a lock returns.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use indelible::cluster::Service;
use indelible::internals::apps::demo::proof;
use indelible::internals::tools::load::Storm;
use indelible::paxos::{NodeId, Slot};
use indelible::services::lock::client::{LockClient, Outcome, Terms, Want};
use libtest_mimic::{Failed, Trial};

use crate::support::exit::{CONFIG, DISK, EXISTS, USAGE};
use crate::support::final_checks::{self, kill_and_audit};
use crate::support::history::{ChatWriter, PACE};
use crate::support::need::Need;
use crate::support::{
    PROGRAM, Run, TIMEOUT, TestCluster, command, indelible, only, options, test, test_if, until,
};

mod corrupted_logs;
mod from_stores;
mod lost_identity;
mod pipes;
mod read_only;
mod rotation;
mod unreadable;

pub(crate) fn tests() -> Vec<Trial> {
    let mut tests = vec![
        test("backups::an_unreadable_snapshot_frees_no_lock", unreadable::at_the_start),
        test("backups::an_unreadable_transfer_stops_the_node", unreadable::after_a_transfer),
        test("backups::restore_has_all_acknowledged_writes", chat),
        test("backups::restore_never_reuses_fencing_tokens", tokens),
        test("backups::pipes_work_in_place_of_files", pipes::write_check_and_restore),
        test("backups::an_emptied_volume_of_a_restored_cluster_is_replaced", emptied),
        test("backups::a_new_cluster_removes_no_backup_of_the_lost_one", rotation::founded_again),
        test(
            "backups::io_error_is_not_reported_as_corruption",
            read_only::an_io_error_is_no_damage,
        ),
        test_if(
            "backups::readers_neither_write_nor_sync_a_store",
            &[Need::Program("strace")],
            read_only::no_write_and_no_sync,
        ),
    ];
    tests.extend(from_stores::tests());
    tests.extend(corrupted_logs::tests());
    tests.extend(lost_identity::tests());
    tests
}

/// The size of the partial backup at which its source replica is killed.
const KILL_BYTES: u64 = 200 << 10;

/// A backup is taken under load, and its source replica dies meanwhile. The restored cluster must
/// have each line that was acknowledged before, trim its log, and replace a member.
async fn chat() -> Result<(), Failed> {
    let mut cluster = TestCluster::chat_alone(3, &PACE).await?;
    ChatWriter::new(&cluster).say_long(120).await?;
    let storm = Storm::start(cluster.cluster(), 4);
    final_checks::more(&storm, 100, TIMEOUT).await?;

    let folder = cluster.path("backups");
    fs::create_dir(&folder)?;
    let file = folder.join("room.backup");
    let leader = cluster.leader().await;
    let giver = (0..3).map(NodeId).find(|node| Some(*node) != leader).ok_or("a follower")?;
    let acknowledged = storm.acknowledgements();
    let line = "backup --to backups/room.backup";
    let mut backup = cluster.command(line).stdout(Stdio::null()).start()?;
    // The backup grows so quickly that the pauses of `until` are too long.
    while size(&folder) < KILL_BYTES && backup.is_alive() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    cluster.kill(giver);
    let is_interrupted = !file.exists();
    assert!(backup.ended().await?.success(), "the backup has failed");
    cluster.start(giver)?;
    let all = final_checks::settle(storm, &mut cluster, TIMEOUT).await?;
    eprintln!(
        "backups: {} of {} lines were acknowledged before, and a kill interrupted it: \
         {is_interrupted}",
        acknowledged.len(),
        all.len()
    );

    cluster.command(line).run()?.fails(EXISTS, "")?;
    let mut full = command("sh", "-c");
    full.args(["trap '' XFSZ; ulimit -f 1000; exec \"$@\"", "sh"]);
    full.wrap(&cluster.command("backup --to backups/full")).run()?.fails(DISK, "")?;
    assert_eq!(fs::read_dir(&folder)?.count(), 1, "nothing is left of it");
    cluster.kill_all(&[0, 1, 2].map(NodeId));

    let mut cluster = restored(Service::Chat, 3, &file, "")?;
    cluster.set_flags(&PACE);
    cluster.up().await?;
    let mut writer = ChatWriter::new(&cluster);
    writer.say(150, 10).await?;
    let lost = NodeId(2);
    cluster.wipe(lost)?;
    cluster.replace(lost)?;
    cluster.wait_for_vote(lost).await?;
    writer.say(10, 10).await?;
    cluster.ready(TIMEOUT).await?;
    final_checks::verify(&cluster.cluster_file())?;
    cluster.kill_all(&[0, 1, 2].map(NodeId));
    proof::prove(Path::new(*PROGRAM), &cluster, &acknowledged)?;
    Ok(())
}

/// Fails if an empty store waits for peers that refuse its handshake, or if the sound members name
/// no remedy that keeps their writes.
async fn emptied() -> Result<(), Failed> {
    let old = TestCluster::chat_alone(1, &[]).await?;
    old.send("before\n")?;
    old.command("backup --to backup").run()?.success()?;
    let (mut cluster, lost) = (restored(Service::Chat, 3, &old.path("backup"), "")?, NodeId(2));
    cluster.set_flags(&["--init", "--ballast=0"]);
    cluster.up().await?;
    cluster.send("after\n")?;
    for creation in ["", "format --id=2 --ballast=0 --majority"] {
        cluster.wipe(lost)?;
        if !creation.is_empty() {
            cluster.on_store(lost, creation).run()?.success()?;
        }
        cluster.start(lost)?;
        let (status, line) = cluster.wait_for_exit(lost).await?;
        assert!(status == CONFIG && line.contains("run `indelible replace 2 "), "{line}");
    }
    cluster.wipe(lost)?;
    cluster
        .on_store(lost, "restore --id=2 --ballast=0 --first-slot=99")
        .arg(old.path("backup"))
        .run()?
        .success()?;
    cluster.start(lost)?;
    for sound in [NodeId(0), NodeId(1)] {
        cluster.wait_for_log(sound, "(slot 99, state hash").await?;
        let log = cluster.log(sound);
        let mut refusals = log.lines().filter(|line| line.contains("logs would conflict"));
        assert!(refusals.all(|line| line.contains("`indelible replace ID ")), "{log}");
    }

    cluster.wipe(lost)?;
    cluster.start(lost)?;
    cluster.wait_for_exit(lost).await?;
    cluster.set_flags(&[]);
    cluster.replace(lost)?;
    cluster.wait_for_vote(lost).await?;
    cluster.kill(NodeId(0));
    let chat = cluster.send("last\n")?;
    assert!(["before", "after", "last"].iter().all(|text| chat.contains(text)), "{chat}");
    Ok(())
}

/// The old cluster grants a lock after the backup. Each token of the new cluster is higher. A lock
/// that was held at the time of the backup becomes free when its session ends.
async fn tokens() -> Result<(), Failed> {
    let mut cluster = lock_cluster(1, &[]).await?;
    // This leader has decided nothing yet.
    cluster.command("backup --to empty.backup").run()?.success()?;
    let mut holder = LockClient::open(cluster.cluster(), terms());
    let held = granted(&mut holder, "held").await?;
    cluster.command("backup --to locks.backup").run_async().await?.success()?;
    let late = granted(&mut holder, "late").await?;
    drop(holder);
    cluster.kill(NodeId(0));
    assert!(late > held);
    grants_above(late, &cluster.path("locks.backup")).await
}

async fn lock_cluster(nodes: u16, flags: &[&str]) -> Result<TestCluster, Failed> {
    TestCluster::running_as(nodes, flags, only(Service::Lock)).await
}

/// Restores a backup of locks with the suggested first slot. Checks that the new cluster grants the
/// locks `late` and `held` with tokens above this one.
async fn grants_above(last: Slot, file: &Path) -> Result<(), Failed> {
    let refused = restored(Service::Lock, 1, file, "");
    let refused = refused.err().and_then(|failed| failed.message().map(str::to_owned));
    let refused = refused.ok_or("restored without a first slot")?;
    assert!(refused.contains(&format!("got {USAGE}:")), "{refused}");
    let (_, first) = refused.split_once("--first-slot ").ok_or("no suggestion")?;
    let first = format!("--first-slot={}", first.split(' ').next().unwrap_or_default());
    let mut cluster = restored(Service::Lock, 1, file, &first)?;
    cluster.up().await?;
    let mut client = LockClient::open(cluster.cluster(), terms());
    for lock in ["late", "held"] {
        let token = granted(&mut client, lock).await?;
        assert!(token > last, "{token} after {last}");
    }
    client.end().await?;
    kill_and_audit(&mut cluster)
}

fn terms() -> Terms {
    Terms { ttl: Duration::from_secs(1), patience: TIMEOUT, ..Terms::default() }
}

/// Takes a lock as soon as it is free, and returns its token.
async fn granted(client: &mut LockClient, lock: &'static str) -> Result<Slot, Failed> {
    let names = [Bytes::from_static(lock.as_bytes())];
    until(&format!("{lock} becomes free"), async || match client.lock(&names, Want::Now).await? {
        Outcome::Granted(tokens) => Ok(Some(tokens[0].1)),
        _ => Ok(None),
    })
    .await
}

/// Returns the size of the largest file in a folder.
fn size(folder: &Path) -> u64 {
    let files = fs::read_dir(folder).into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).max().unwrap_or(0)
}

/// Creates a cluster whose stores are restored from this backup, and checks the backup.
fn restored(service: Service, nodes: u16, file: &Path, flags: &str) -> Result<TestCluster, Failed> {
    let mut cluster = TestCluster::new(options(nodes), only(service))?;
    indelible("backup --check").arg(file).run()?.success()?;
    for node in (0..nodes).map(NodeId) {
        cluster.wipe(node)?;
        let line = format!("restore --id={} --ballast=0 {flags}", node.0);
        cluster.on_store(node, &line).arg(file).run()?.success()?;
    }
    Ok(cluster)
}
