//! Tests of stores that have lost their file `identity`, as after a cleanup of old files.

use std::fs::{self, File, TryLockError};

use indelible::NodeId;
use libtest_mimic::{Failed, Trial};

use super::from_stores::backup;
use crate::support::exit::{CONFIG, DISK, USAGE};
use crate::support::{Run, TIMEOUT, TestCluster, test, until};

pub(super) fn tests() -> Vec<Trial> {
    vec![test("backups::lost_identity::is_rewritten_or_leaves_the_data_readable", lost)]
}

const ALL: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// Fails if a store's directory is not locked, if a running node does not write the file again, if
/// a store without it is unreadable or counts toward a majority, or if contrary data is ignored.
async fn lost() -> Result<(), Failed> {
    let mut cluster = TestCluster::chat_alone(3, &[]).await?;
    let mut foreign = TestCluster::chat_alone(1, &[]).await?;
    cluster.send("one\ntwo\n")?;
    foreign.send("other\n")?;
    cluster.ready(TIMEOUT).await?;
    let stores = ALL.map(|node| cluster.store(node));
    assert!(matches!(File::open(&stores[0])?.try_lock(), Err(TryLockError::WouldBlock)));

    let file = stores[0].join("identity");
    let intact = fs::read(&file)?;
    fs::remove_file(&file)?;
    until("the node has written the file again, and reports it", async || {
        let status = cluster.command("status --json").run_async().await?.out;
        Ok(fs::read(&file).is_ok_and(|it| it == intact) && status.contains("FilesRepaired"))
    })
    .await?;

    for node in ALL {
        cluster.shut_down(node).await?;
        fs::remove_file(cluster.store(node).join("identity"))?;
    }
    cluster.start(NodeId(0))?;
    let (status, log) = cluster.wait_for_exit(NodeId(0)).await?;
    assert!(status == DISK && log.contains("indelible replace"), "{status}: {log}");
    let entries = cluster.offline("inspect --entries node-0").run()?.prints(DISK, "two")?;
    assert!(entries.err.contains("assuming the cluster name"), "{entries:?}");

    backup(&stores, &[])?.0.fails(USAGE, "only 0 of 3 voting members")?;
    let (output, lines) = backup(&stores, &["--accept-loss"])?;
    output.fails(0, "assuming the cluster name \"room\" and the `chat` service")?;
    assert_eq!(lines.len(), 2, "{lines:?}");
    let (output, _) = backup(&stores, &["--accept-loss", "--service=lock"])?;
    output.fails(CONFIG, "only commands of the `chat` service")?;

    foreign.shut_down(NodeId(0)).await?;
    let mixed = [stores[1].clone(), foreign.store(NodeId(0))];
    backup(&mixed, &["--accept-loss"])?.0.fails(CONFIG, "different clusters")?;
    fs::copy(mixed[1].join("tail"), mixed[0].join("tail"))?;
    backup(&mixed[..1], &["--accept-loss"])?.0.fails(DISK, "records of different stores").map(drop)
}
