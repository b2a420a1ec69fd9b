//! Tests of backups of running clusters, and of new clusters from them.
//!
//! The tests fail if a backup is taken from a replica that lags, if a replica that dies ends the
//! backup, if a restored log begins at slot 0, if a replaced member does not learn how its cluster
//! began, or if a token of a lock returns.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Instant;

use bytes::Bytes;
use indelible::cluster::Service;
use indelible::demo::proof;
use indelible::demo::storm::Storm;
use indelible::local::{Options, Rig};
use indelible::lock_client::{LockClient, Outcome, Terms, Want};
use indelible::paxos::{NodeId, Slot};
use libtest_mimic::{Failed, Trial};
use tokio::process::Command;
use tokio::task::LocalSet;
use tokio::time::{Duration, sleep};

use crate::history::{self, PACE, PATIENCE, PROGRAM, Teller, trial};
use crate::{ending, locks, replace, run};

mod from_stores;
mod unreadable;

pub(crate) fn trials() -> Vec<Trial> {
    let mut trials = vec![
        trial("backups::an_unreadable_snapshot_frees_no_lock", unreadable::at_the_start),
        trial("backups::an_unreadable_transfer_stops_the_node", unreadable::after_a_transfer),
        trial("backups::all_that_was_acknowledged_is_in_the_new_cluster", async || {
            LocalSet::new().run_until(chat()).await
        }),
        trial("backups::tokens_of_locks_do_not_return", tokens),
    ];
    trials.extend(from_stores::trials());
    trials
}

/// The exit statuses for a wrong command line, an existing file, and a full disk.
const USAGE: i32 = 64;
const EXISTS: i32 = 73;
const DISK: i32 = 74;

/// The size of the backup at which the replica that gives it is killed.
const KILL_BYTES: u64 = 200 << 10;

/// A backup is made under load, and the replica that gives it dies meanwhile. The new cluster has
/// each line that was acknowledged before. It trims its log, and replaces a member.
async fn chat() -> Result<(), Failed> {
    let data = run::data()?;
    let mut rig = history::rig(3, data.path()).await?;
    Teller::new(&rig).say_long(120).await?;
    let storm = Storm::start(rig.cluster(), 4);
    ending::more(&storm, 100, PATIENCE).await?;

    let folder = data.path().join("backups");
    fs::create_dir(&folder)?;
    let file = folder.join("room.backup");
    let leader = rig.leader().await;
    let giver = (0..3).map(NodeId).find(|node| Some(*node) != leader).ok_or("a follower")?;
    let acknowledged = storm.acknowledgements();
    let backup = backup(&rig, &file).kill_on_drop(true).spawn()?;
    let start = Instant::now();
    while size(&folder) < KILL_BYTES && start.elapsed() < PATIENCE {
        sleep(Duration::from_millis(1)).await;
    }
    rig.kill(giver);
    let is_interrupted = !file.exists();
    succeeded(&backup.wait_with_output().await?)?;
    rig.start(giver)?;
    let all = ending::settle(storm, &mut rig, PATIENCE).await?;
    eprintln!(
        "backups: {} of {} lines were acknowledged before, and a kill interrupted it: \
         {is_interrupted}",
        acknowledged.len(),
        all.len()
    );

    let again = backup_of(&rig, &file).await?;
    assert_eq!(again.status.code(), Some(EXISTS), "{again:?}");
    let words = ["-c", "trap '' XFSZ; ulimit -f 1000; exec \"$@\"", "sh", PROGRAM, "backup"];
    let mut full = Command::new("sh");
    full.args(words).arg("-f").arg(rig.cluster_file()).arg("--to").arg(folder.join("full"));
    let full = full.output().await?;
    assert_eq!(full.status.code(), Some(DISK), "{full:?}");
    assert_eq!(fs::read_dir(&folder)?.count(), 1, "nothing is left of it");
    drop(rig);

    let mut rig = restored(data.path(), Service::Chat, 3, &file, &[]).await?;
    rig.set_flags(&PACE);
    rig.start_all()?;
    rig.ready(PATIENCE).await?;
    let mut teller = Teller::new(&rig);
    teller.say(150, 10).await?;
    let lost = NodeId(2);
    rig.wipe(lost)?;
    rig.replace(lost)?;
    replace::votes(&mut rig, lost).await?;
    teller.say(10, 10).await?;
    rig.ready(PATIENCE).await?;
    ending::verify(&rig.cluster_file())?;
    rig.kill_all(&[0, 1, 2].map(NodeId));
    proof::prove(Path::new(PROGRAM), &rig, &acknowledged)?;
    Ok(())
}

/// The old cluster grants a lock after the backup. Each token of the new cluster is higher. A lock
/// that was held at the time of the backup becomes free when its session ends.
async fn tokens() -> Result<(), Failed> {
    let data = run::data()?;
    let rig = locks::rig(1, data.path(), &[]).await?;
    // This leader has decided nothing yet.
    succeeded(&backup_of(&rig, &data.path().join("empty.backup")).await?)?;
    let mut holder = LockClient::open(rig.cluster(), terms());
    let held = granted(&mut holder, "held").await?;
    let file = data.path().join("locks.backup");
    succeeded(&backup_of(&rig, &file).await?)?;
    let late = granted(&mut holder, "late").await?;
    drop((holder, rig));
    assert!(late > held);
    grants_above(late, data.path(), &file).await
}

/// Restores a backup of locks with the suggested first slot. Checks that the new cluster grants the
/// locks `late` and `held` with tokens above this one.
async fn grants_above(last: Slot, data: &Path, file: &Path) -> Result<(), Failed> {
    let refused = restored(data, Service::Lock, 1, file, &[]).await;
    let refused = refused.err().and_then(|failed| failed.message().map(str::to_owned));
    let refused = refused.ok_or("restored without a first slot")?;
    assert!(refused.contains(&format!("exit status: {USAGE}")), "{refused}");
    let (_, first) = refused.split_once("--first-slot ").ok_or("no suggestion")?;
    let first = format!("--first-slot={}", first.split(' ').next().unwrap_or_default());
    let mut rig = restored(data, Service::Lock, 1, file, &[&first]).await?;
    rig.start_all()?;
    rig.ready(PATIENCE).await?;
    let mut client = LockClient::open(rig.cluster(), terms());
    for lock in ["late", "held"] {
        let token = granted(&mut client, lock).await?;
        assert!(token > last, "{token} after {last}");
    }
    client.end().await?;
    locks::audit(&mut rig)
}

fn terms() -> Terms {
    Terms { ttl: Duration::from_secs(1), patience: PATIENCE, ..Terms::default() }
}

/// Takes a lock as soon as it is free, and returns its token.
async fn granted(client: &mut LockClient, lock: &'static str) -> Result<Slot, Failed> {
    let names = [Bytes::from_static(lock.as_bytes())];
    let start = Instant::now();
    while start.elapsed() < PATIENCE {
        if let Outcome::Granted(tokens) = client.lock(&names, Want::Now).await? {
            return Ok(tokens[0].1);
        }
        sleep(Duration::from_millis(50)).await;
    }
    Err(format!("{lock} does not become free").into())
}

fn backup(rig: &Rig, file: &Path) -> Command {
    let mut backup = Command::new(PROGRAM);
    backup.arg("backup").arg("-f").arg(rig.cluster_file()).arg("--to").arg(file);
    backup.stdout(std::process::Stdio::piped()).stderr(std::process::Stdio::piped());
    backup
}

async fn backup_of(rig: &Rig, file: &Path) -> Result<Output, Failed> {
    Ok(backup(rig, file).output().await?)
}

fn succeeded(output: &Output) -> Result<(), Failed> {
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr)).into())
}

/// Returns the size of the largest file in a folder.
fn size(folder: &Path) -> u64 {
    let files = fs::read_dir(folder).into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).max().unwrap_or(0)
}

/// Creates a cluster whose stores are restored from this backup, and checks the backup.
async fn restored(
    data: &Path,
    service: Service,
    nodes: u16,
    file: &Path,
    flags: &[&str],
) -> Result<Rig, Failed> {
    let options = Options {
        nodes,
        data: data.to_owned(),
        keep: false,
        program: PathBuf::from(PROGRAM),
        allow_faults: false,
        log: "info".to_owned(),
    };
    let rig = Rig::format_as(options, |cluster| cluster.with_service(service))?;
    succeeded(&Command::new(PROGRAM).args(["backup", "--check"]).arg(file).output().await?)?;
    for node in (0..nodes).map(NodeId) {
        fs::remove_dir_all(rig.store(node))?;
        let mut restore = Command::new(PROGRAM);
        restore.arg("restore").arg(file).arg("-f").arg(rig.cluster_file());
        restore.arg(format!("--id={}", node.0)).arg("--store").arg(rig.store(node));
        succeeded(&restore.arg("--ballast=0").args(flags).output().await?)?;
    }
    Ok(rig)
}
