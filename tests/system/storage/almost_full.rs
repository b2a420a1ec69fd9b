//! Tests of disks that are almost full, and of the ballast.

use std::fs;
use std::time::Duration;

use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use crate::support::exit::DISK;
use crate::support::need::Need;
use crate::support::small_disk::SmallDisk;
use crate::support::{Run, TestCluster, indelible, test_if, until};

pub(crate) fn tests() -> Vec<Trial> {
    let root = &[Need::Root];
    vec![
        test_if("storage::almost_full::messages_need_a_majority_with_free_space", root, majority),
        test_if("storage::almost_full::a_deleted_ballast_returns_when_it_fits", root, ballast),
        test_if("storage::almost_full::a_small_volume_names_the_space_needed", root, small_volume),
    ]
}

/// Fails if one full disk stops lines, if a member that is down counts as having space, if a
/// refused line is stored, if lines stay refused when there is room, or if `status` hides that.
async fn majority() -> Result<(), Failed> {
    let mut cluster = TestCluster::formatted(3)?;
    let disks = SmallDisk::for_each_store(&mut cluster, 64)?;
    cluster.set_election(Duration::from_secs(1))?;
    cluster.up_led_by_first().await?;
    let chat = |cluster: &TestCluster, line| cluster.command("chat --name=ann").run_with(line);
    let check = |cluster: &TestCluster| cluster.command("status --check").run();
    until("no alert", async || Ok(check(&cluster)?.status == 0)).await?;

    disks[0].fill_until(16)?;
    cluster.wait_for_log(NodeId(0), "the disk is almost full").await?;
    cluster.wait_for_log(NodeId(0), "Increase free space to").await?;
    cluster.send("one is full\n")?;

    let filler = disks[1].fill_until(16)?;
    until("lines are refused", async || Ok(chat(&cluster, "early\n")?.status == DISK)).await?;
    chat(&cluster, "refused\n")?.fails(DISK, "the cluster's disks are almost full")?;
    check(&cluster)?.prints(1, "the disk of node 1 is almost full: free up disk space")?;
    until("status names the refusal", async || {
        let members = cluster.command("status --json").run()?.prints(0, "")?.json();
        let alerts = members.as_array().into_iter().flatten().map(|it| it["alerts"].to_string());
        Ok(alerts.collect::<String>().contains("\"name\":\"HistoryRefused\""))
    })
    .await?;

    fs::remove_file(filler)?;
    until("lines resume", async || Ok(chat(&cluster, "late\n")?.status == 0)).await?;
    assert!(!cluster.send("")?.contains("refused"));

    cluster.kill(NodeId(2));
    check(&cluster)?.prints(1, "node 2 is down or unreachable")?;
    until("lines are refused", async || Ok(chat(&cluster, "early\n")?.status == DISK)).await
}

/// Fails if the ballast returns although that leaves no room, or stays away without a restart.
async fn ballast() -> Result<(), Failed> {
    const NODE: NodeId = NodeId(0);
    let mut cluster = TestCluster::formatted(1)?;
    cluster.expect_warnings(&["ballast is missing", "recreated the missing ballast file"]);
    let disk = SmallDisk::mount(128)?;
    cluster.wipe(NODE)?;
    std::os::unix::fs::symlink(disk.path(), cluster.store(NODE))?;
    cluster.on_store(NODE, "format --id=0 --ballast=20000000").run()?.success()?;
    let ballast = disk.path().join("ballast");
    fs::remove_file(&ballast)?;
    let filler = disk.fill_until(48)?;
    cluster.up().await?;
    cluster.wait_for_log(NODE, "ballast is missing").await?;
    assert!(!ballast.exists());
    fs::remove_file(filler)?;
    cluster.wait_for_log(NODE, "recreated the missing ballast file").await?;
    assert_eq!(fs::metadata(&ballast)?.len(), 20_000_000);
    Ok(())
}

/// Fails if the message advises a step that cannot help, or if its advice does not work.
async fn small_volume() -> Result<(), Failed> {
    let disk = SmallDisk::mount(50)?;
    let format = |flag| {
        let line = format!("format --replicas=127.0.0.1:1 --id=0 --store=store {flag}");
        indelible(&line).current_dir(disk.path()).run()
    };
    let advice = "needs 80 MiB, including 64 MiB of ballast (reserved space), but the disk has \
                  only 49 MiB free. Use a larger disk, or pass a smaller --ballast, such as 0";
    format("")?.fails(DISK, advice)?;
    format("--ballast=0")?.success().map(drop)
}
