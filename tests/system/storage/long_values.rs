//! Tests of large commands, for which the tail file grows its ring, at production sizes.

use std::fs;

use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use crate::support::need::Need;
use crate::support::{Run, TestCluster, command, data, indelible, test, test_if};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("storage::long_values::large_values_bypass_sled_and_survive_a_kill", pass_sled_by),
        test_if(
            "storage::long_values::stored_tail_file_with_a_grown_ring_opens",
            &[Need::Program("xz")],
            fixture,
        ),
    ]
}

const NODE: NodeId = NodeId(0);

/// Fails if the ring does not grow, or if a restart reads it as a short one.
async fn pass_sled_by() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(1, &[]).await?;
    // This load fills half of the long ring, which is more than the short ring holds.
    cluster.command("chat --batch=480 --size=65000 --clients=4").run()?.success()?;
    cluster.kill(NODE);
    let sled = fs::read(cluster.store(NODE).join("log/db"))?;
    assert!(!sled.chunks(64).any(|chunk| chunk == [b'x'; 64]), "sled has a part of a message");
    cluster.up().await?;
    // The second lap overwrites the first.
    cluster.command("chat --batch=720 --size=65000 --clients=4").run()?.success()?;
    cluster.kill(NODE);
    cluster.up().await?;
    cluster.shut_down(NODE).await?;
    let inspected = indelible("inspect --json").arg(cluster.store(NODE)).run()?.json();
    assert_eq!(inspected["entries"], 1200, "{inspected}");
    Ok(())
}

/// The sample is a killed node with a signpost of version 4. Fails if that version, or the order of
/// the areas, gets another meaning.
async fn fixture() -> Result<(), Failed> {
    let folder = data()?;
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/long-ring.v4.tar.xz");
    let mut tar = command("tar", "--no-same-owner -xJf");
    tar.arg(archive).current_dir(folder.path()).run()?.success()?;
    let inspected = indelible("inspect --json").arg(folder.path().join("long")).run()?.json();
    assert_eq!(inspected["entries"], 320, "{inspected}");
    assert_eq!(inspected["state"], "111b3dde4ca6b8fb");
    Ok(())
}
