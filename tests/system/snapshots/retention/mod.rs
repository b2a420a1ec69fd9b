//! Tests `indelible retention`: cuts and policies, and all that reads a history after a cut.

mod benchmark;
mod returning;

use std::fs;
use std::time::Duration;

use indelible::client::{Client, Error};
use indelible::cluster::{Cluster, Service};
use indelible::internals::services::chat::HistoryAsk;
use indelible::internals::wire::codec;
use indelible::paxos::{NodeId, Slot};
use libtest_mimic::{Failed, Trial};
use serde_json::Value;

use crate::support::exit::{CONFIG, MISSING, USAGE};
use crate::support::history::PACE;
use crate::support::need::Need;
use crate::support::{Run, TIMEOUT, TestCluster, entries, only, options, test, test_if, until};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("snapshots::retention::truncation_frees_space_and_is_reported_to_readers", cut_once),
        test("snapshots::retention::transfers_and_backups_work_after_truncation", by_size),
        test("snapshots::retention::an_idle_history_ages", by_age),
        test("snapshots::retention::confirmation_warns_that_topics_are_truncated", topic_warning),
        test("snapshots::retention::verify_skips_truncated_messages", verify_after_cut),
        test("snapshots::retention::rejected_commands_change_nothing", refusals),
        test("snapshots::retention::a_store_without_a_state_starts", returning::without_a_state),
        test_if(
            "snapshots::retention::a_returning_member_needs_room_for_one_history",
            &[Need::Root],
            returning::small_disk,
        ),
        test_if(
            "snapshots::retention::a_transfer_that_filled_the_disk_begins_again",
            &[Need::Root],
            returning::full_disk,
        ),
        benchmark::benchmark(),
    ]
}

const NODES: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// Returns the size of the files in a folder of a store. A node may remove files meanwhile.
fn size(cluster: &TestCluster, node: NodeId, folder: &str) -> Result<u64, Failed> {
    let files = entries(&cluster.store(node).join(folder))?;
    Ok(files.iter().filter_map(|file| Some(file.metadata().ok()?.len())).sum())
}

/// Runs `retention`, and returns the first slot that it prints.
fn retain(cluster: &TestCluster, flags: &str) -> Result<u64, Failed> {
    let out = cluster.command(&format!("retention --yes {flags}")).run()?.success()?;
    let first = out.lines().find_map(|line| line.strip_prefix("first slot"));
    Ok(first.ok_or(out.as_str())?.trim().parse()?)
}

fn write(cluster: &TestCluster, lines: u64, bytes: u64) -> Result<(), Failed> {
    let line = format!("chat --batch={lines} --size={bytes} --clients=4 --wait=60s");
    cluster.command(&line).run()?.success().map(drop)
}

fn first_printed(chat: &str) -> Option<u64> {
    chat.split(' ').next()?.parse().ok()
}

/// Compares the histories, once all members have carried out the last cut. A member may do that
/// only after a restart, and a cut ends a running read.
async fn verify(cluster: &TestCluster) -> Result<(), Failed> {
    until("all histories are read from one slot", async || {
        let found = cluster.command("verify --json").run_async().await?.json();
        assert_ne!(found["verdict"], "differ", "{found}");
        let is_whole = |log: &Value| log["begins"] == found["from"] && log["error"].is_null();
        let logs = found["logs"].as_array().ok_or("no logs")?;
        Ok(found["verdict"] == "identical" && logs.iter().all(is_whole))
    })
    .await
}

fn audit(cluster: &mut TestCluster) -> Result<(), Failed> {
    cluster.kill_all(&NODES);
    cluster.offline("audit node-0 node-1 node-2").run()?.success().map(drop)
}

/// Fails if a truncation or a policy on an `all` cluster does not mention topics, or if the warning
/// appears for a cluster without topics or for a command that deletes nothing.
async fn topic_warning() -> Result<(), Failed> {
    let warns = |cluster: &TestCluster, flags: &str| -> Result<bool, Failed> {
        let out = cluster.command(&format!("retention --yes {flags}")).run()?.success()?;
        Ok(out.contains("deletes the events of every topic"))
    };
    let all = TestCluster::running(1, &[]).await?;
    all.send(&"hello\n".repeat(20))?;
    assert!(warns(&all, "--before=15")? && warns(&all, "--max-age=90d")?);
    assert!(!warns(&all, "")? && !warns(&all, "--off")?);
    drop(all);

    let chat = TestCluster::chat_alone(1, &[]).await?;
    chat.send(&"hello\n".repeat(20))?;
    assert!(!warns(&chat, "--before=15")?);
    Ok(())
}

/// Fails if `verify` reads the cut lines that a member of `all` still stores, and may remove at any
/// time.
async fn verify_after_cut() -> Result<(), Failed> {
    let mut cluster = TestCluster::new(options(1), Cluster::with_all_services)?;
    // The removal needs two snapshots, which are ordered an election timeout apart.
    cluster.set_election(Duration::from_secs(10))?;
    cluster.up().await?;
    write(&cluster, 10, 100)?;
    assert_eq!(retain(&cluster, "--before=5")?, 5);
    let found = cluster.command("verify --json").run()?.json();
    assert_eq!(found["from"], 5, "{found}");
    Ok(())
}

/// Fails if files wait for further writes, if any reader skips the cut silently, or if a log file
/// with cut lines is refused or rewritten.
async fn cut_once() -> Result<(), Failed> {
    let mut cluster = TestCluster::new(options(3), only(Service::Chat))?;
    let file = cluster.path("executed");
    cluster.set_flags_of(NODES[0], &[&format!("--log-file={}", file.display())]);
    cluster.up().await?;
    write(&cluster, 100, 50_000)?;
    cluster.command("retention").run()?.prints(0, "keep everything\nfirst slot  0\n")?;
    cluster.command("retention --yes --before=90").run()?.prints(0, "90 of 100 entries, 4.5 MB")?;
    for node in NODES {
        until("the files go", async || Ok(size(&cluster, node, "archive")? < 1_600_000)).await?;
    }

    let gone = "the history before slot 90 has been removed";
    let chat = cluster.command("chat").run()?.fails(0, gone)?.out;
    assert_eq!((first_printed(&chat), chat.lines().count()), (Some(90), 10));
    assert_eq!(cluster.command("chat --from=89").run()?.fails(MISSING, gone)?.out, "");
    assert_eq!(cluster.command("chat --tail=50").run()?.success()?, chat);
    let client = Client::connect(cluster.cluster());
    assert!(client.subscribe(Slot(5)).await?.recv().await.is_none());
    assert_eq!(client.first_slot(), Slot(90));
    let query = |from| client.query(codec::encode(&HistoryAsk { from: Slot(from) }).into());
    assert_eq!((query(89).await, query(90).await.is_ok()), (Err(Error::HISTORY_GONE), true));

    cluster.kill_all(&NODES);
    cluster.up().await?;
    write(&cluster, 1, 10)?;
    until("the log file goes on", async || Ok(fs::read_to_string(&file)?.lines().count() == 101))
        .await?;
    cluster.command("verify executed").run()?.prints(0, "11 lines from slot 90 on")?;
    audit(&mut cluster)
}

/// Fails if a transfer, a backup or a restored store needs entries that are cut, or if a log file
/// gets a gap.
async fn by_size() -> Result<(), Failed> {
    let mut cluster = TestCluster::new(options(3), Cluster::with_all_services)?;
    let log_file = format!("--log-file={}", cluster.path("executed").display());
    cluster.set_flags(&PACE);
    cluster.set_flags_of(NODES[1], &[&log_file]);
    cluster.up().await?;
    retain(&cluster, "--max-bytes=50kB")?;
    write(&cluster, 20, 1000)?;
    cluster.ready(TIMEOUT).await?;
    cluster.shut_down(NODES[1]).await?;
    write(&cluster, 400, 1000)?;
    cluster.up().await?;
    cluster.wait_for_log(NODES[1], "renamed the log file").await?;
    cluster.wipe(NODES[2])?;
    cluster.replace(NODES[2])?;
    cluster.wait_for_vote(NODES[2]).await?;
    cluster.ready(TIMEOUT).await?;
    verify(&cluster).await?;
    let chat = cluster.send("")?;
    assert!((30..50).contains(&chat.lines().count()), "{} lines", chat.lines().count());
    cluster.command("backup --to=running").run()?.success()?;
    audit(&mut cluster)?;
    let stores = "--from-store node-1 --from-store node-2";
    cluster.offline(&format!("backup {stores} --to=stopped")).run()?.success()?;

    for backup in ["running", "stopped"] {
        let mut restored = TestCluster::new(options(1), Cluster::with_all_services)?;
        restored.expect_warnings(&["suspended since the restore"]);
        restored.wipe(NODES[0])?;
        let line = "restore --id=0 --ballast=0 --first-slot=900000000";
        let mut restore = restored.on_store(NODES[0], line);
        restore.arg(cluster.path(backup)).run()?.success()?;
        restored.up().await?;
        assert_eq!(restored.send("")?, chat, "from the {backup} cluster");
        restored.command("retention").run()?.prints(0, "--max-bytes 50kB")?;
    }
    Ok(())
}

/// Fails if history ages only when something is written, if `--off` does not end the policy, or if
/// the last cut is missing from the log.
async fn by_age() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(1, &[]).await?;
    cluster.send("old\n")?;
    assert_eq!(retain(&cluster, "--max-age=1h")?, 0);
    retain(&cluster, "--max-age=1s")?;
    until("the line is cut", async || Ok(retain(&cluster, "")? > 0)).await?;
    cluster.command("retention --off").run()?.prints(0, "policy      off")?;
    assert!(cluster.send("new\n")?.ends_with(" ann: new\n"));
    assert_eq!(cluster.send("")?.lines().count(), 1);

    // This cut follows the first too soon for a line of its own, until the node stops.
    let end = first_printed(&cluster.send("")?).ok_or("a line")? + 1;
    retain(&cluster, &format!("--before={end}"))?;
    cluster.shut_down(NODES[0]).await?;
    cluster.wait_for_log(NODES[0], &format!("..{end}, because of a manual truncation")).await
}

async fn refusals() -> Result<(), Failed> {
    let mut cluster = TestCluster::formatted(3)?;
    NODES[..2].iter().try_for_each(|node| cluster.start(*node))?;
    cluster.wait_for_leader().await?;
    // A member that is down does not block the command.
    let beyond = cluster.command("retention --yes --before=999").run()?;
    beyond.fails(CONFIG, "is beyond the end of the log")?;
    cluster.command("retention --yes --max-bytes=10").run()?.fails(USAGE, "Add a unit")?;

    let polls = TestCluster::running_as(1, &[], only(Service::Poll)).await?;
    polls
        .command("retention --yes --max-age=1d")
        .run()?
        .fails(CONFIG, "may still need old poll results")
        .map(drop)
}
