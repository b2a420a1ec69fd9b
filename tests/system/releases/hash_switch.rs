//! A cluster cannot switch its hash function while a member is down. It builds up a history with a
//! cut and a backup, and then switches under load. Its history has entries of both functions.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use indelible::NodeId;
use indelible::internals::tools::load::Storm;
use libtest_mimic::{Failed, Trial};

use crate::support::need::Need;
use crate::support::released::{self, command_on};
use crate::support::{
    PROGRAM, Run, TIMEOUT, TestCluster, command, entries, final_checks, history, options, test_if,
    until,
};

const NODES: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// The magic bytes of a segment, and a message in it, on each side of the switch.
const SIDES: [(&str, &str); 2] =
    [("INDELARC", "before the switch"), ("INDELXXH", "after the switch")];

pub(super) fn tests() -> Vec<Trial> {
    let name = "releases::hash_switch::a_switched_history_is_repaired_on_both_sides";
    vec![test_if(name, &[Need::Released(released::newest())], switch_and_repair)]
}

/// Fails if the cluster never switches, or if a restart, a transfer, a repair, a cut, a backup or
/// the audit uses one function for the whole history. Also fails if the previous release cannot
/// continue with such a history.
async fn switch_and_repair() -> Result<(), Failed> {
    let (old, new) = (released::newest().program, *PROGRAM);
    let mut cluster = TestCluster::formatted(3)?;
    cluster.set_flags(&history::PACE);
    cluster.expect_faults();
    cluster.restart(&NODES[..2]).await?;
    say_and_archive(&mut cluster, new, "to be cut").await?;
    cut_history(&mut cluster, new).await?;
    say_and_archive(&mut cluster, new, SIDES[0].1).await?;
    cluster.command("backup --to=old.backup").run_async().await?.success()?;

    let storm = Storm::start(cluster.cluster(), 4);
    storm.set_rate(100);
    final_checks::more(&storm, 20, TIMEOUT).await?;
    cluster.up().await?;
    final_checks::more(&storm, 20, TIMEOUT).await?;
    let acknowledged = final_checks::settle(storm, &mut cluster, TIMEOUT).await?;
    say_and_archive(&mut cluster, new, SIDES[1].1).await?;

    // The scrubber of a restarted node finds the damage.
    let [damaged, replaced, downgraded] = NODES;
    let store = cluster.store(damaged);
    cluster.shut_down(damaged).await?;
    for (magic, text) in SIDES {
        let (segment, at) = find(&store, text)?.ok_or("the message is not archived")?;
        assert!(fs::read(&segment)?.starts_with(magic.as_bytes()), "{text}");
        File::options().write(true).open(segment)?.write_all_at(&[text.as_bytes()[0] ^ 1], at)?;
    }
    cluster.restart(&[damaged]).await?;
    for (_, text) in SIDES {
        until("the message is repaired", async || Ok(find(&store, text)?.is_some())).await?;
    }

    cluster.shut_down(replaced).await?;
    cluster.wipe(replaced)?;
    cluster.replace(replaced)?;
    cluster.wait_for_vote(replaced).await?;
    cluster.wait_for_log(replaced, "snapshot transfer ended").await?;
    cluster.command("backup --to=new.backup").run_async().await?.success()?;
    cluster.ready(TIMEOUT).await?;
    final_checks::verify(&cluster.cluster_file())?;
    final_checks::disks(&mut cluster, &acknowledged)?;
    cluster
        .offline("backup --from-store node-0 --from-store node-1 --to stores.backup")
        .run()?
        .success()?;
    for backup in ["old", "new", "stores"] {
        restore(&cluster.path(&format!("{backup}.backup"))).await?;
    }

    // One of these stores has the switch from its log, and the other from a snapshot.
    for node in [downgraded, replaced] {
        cluster.set_program_of(node, Path::new(old));
    }
    cluster.up().await?;
    command(old, "backup --check").arg(cluster.path("new.backup")).run()?.success()?;
    cut_history(&mut cluster, old).await?;
    say_and_archive(&mut cluster, old, "the end").await?;
    cluster.ready(TIMEOUT).await?;
    final_checks::verify(&cluster.cluster_file())?;
    final_checks::kill_and_audit(&mut cluster)
}

/// Sends a message, and then others until only the archives hold it.
async fn say_and_archive(
    cluster: &mut TestCluster,
    program: &str,
    text: &str,
) -> Result<(), Failed> {
    let say = |cluster: &TestCluster, lines: String| {
        command_on(program, cluster, "chat --name=teller").run_with(lines)?.success()
    };
    say(cluster, format!("{text}\n"))?;
    let end = history::end(cluster).await;
    until("the logs are trimmed", async || {
        say(cluster, "more\n".repeat(25))?;
        let statuses = cluster.statuses().await;
        Ok(statuses.iter().flatten().filter(|it| it.trimmed >= end).count()
            == cluster.alive().len())
    })
    .await
}

async fn cut_history(cluster: &mut TestCluster, program: &str) -> Result<(), Failed> {
    let line = format!("retention --before={}", history::end(cluster).await.0 - 10);
    until(&line, async || {
        let mut order = command_on(program, cluster, &line);
        Ok(order.env("INDELIBLE_YES", "1").run_async().await?.status == 0)
    })
    .await
}

/// Returns the segment with a text, and the text's offset in it.
fn find(store: &Path, text: &str) -> Result<Option<(PathBuf, u64)>, Failed> {
    for path in entries(&store.join("archive"))? {
        if path.extension().is_some_and(|it| it == "seg")
            && let Some(at) =
                fs::read(&path)?.windows(text.len()).position(|it| it == text.as_bytes())
        {
            return Ok(Some((path, at as u64)));
        }
    }
    Ok(None)
}

/// Restores a backup as a cluster of one, which must have the old history and accept a message.
async fn restore(backup: &Path) -> Result<(), Failed> {
    let mut cluster = TestCluster::new(options(1), |it| it)?;
    cluster.wipe(NodeId(0))?;
    let mut restore =
        cluster.on_store(NodeId(0), "restore --id=0 --ballast=0 --first-slot=1000000");
    restore.arg(backup).run()?.success()?;
    cluster.up().await?;
    let chat = cluster.send("restored\n")?;
    assert!(chat.contains(SIDES[0].1) && chat.contains("restored"), "{chat}");
    final_checks::kill_and_audit(&mut cluster)
}
