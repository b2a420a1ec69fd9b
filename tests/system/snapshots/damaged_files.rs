//! Tests of damaged or missing snapshots and archives next to a trimmed log.
//!
//! A node skips a damaged snapshot if another one is intact, and otherwise fetches the lost slots
//! from its peers. If their folder is missing, the node does not start. It reports the reason in
//! one line and changes no file, so it can start after the lost files are back. The other nodes
//! work without it.
//!
//! The tests fail if checksums are not verified, if one bad snapshot is an error, or if `recover`
//! starts from nothing without a snapshot.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use indelible::paxos::{NodeId, Slot};
use libtest_mimic::{Failed, Trial};

use crate::support::history::{self, ChatWriter};
use crate::support::{Run, TIMEOUT, TestCluster, exit, final_checks, test};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("snapshots::damaged_files::a_damaged_snapshot_is_done_without", damaged_newest),
        test("snapshots::damaged_files::a_node_without_its_past_does_not_start", nothing_whole),
    ]
}

/// The node whose files are damaged, in clusters of three.
const VICTIM: NodeId = NodeId(2);

async fn damaged_newest() -> Result<(), Failed> {
    let (mut cluster, mut writer) = with_trimmed_logs().await?;
    cluster.kill(VICTIM);
    let store = cluster.store(VICTIM);
    let snapshots = history::snapshots(&store);
    let [.., _older, newest] = snapshots[..] else {
        return Err(format!("kept: {snapshots:?}").into());
    };
    flip(&history::snapshot(&store, newest))?;
    cluster.start(VICTIM)?;
    writer.say(10, 100).await?;
    cluster.ready(TIMEOUT).await?;
    let log = cluster.log(VICTIM);
    let file = format!("{newest:020}.snap");
    let says = |line: &str| line.contains("ignoring a corrupted snapshot") && line.contains(&file);
    assert!(log.lines().any(says), "nothing of {file}:\n{log}");

    // The cluster is idle, so the peers take no snapshot for this repair.
    cluster.kill(VICTIM);
    for slot in history::snapshots(&store) {
        fs::write(history::snapshot(&store, slot), "damaged")?;
    }
    cluster.start(VICTIM)?;
    cluster.wait_for_log(VICTIM, "recovered the slots that were lost").await?;
    writer.say(10, 100).await?;
    cluster.ready(TIMEOUT).await?;
    check_modes(&store)?;
    final_checks::verify(&cluster.cluster_file())?;
    final_checks::disks(&mut cluster, &[])
}

async fn nothing_whole() -> Result<(), Failed> {
    let (mut cluster, mut writer) = with_trimmed_logs().await?;
    cluster.kill(VICTIM);
    let store = cluster.store(VICTIM);
    let lost: [(&[&str], &str); 2] = [
        (&["snapshots"], "no intact snapshot covers the earlier slots"),
        (&["archive", "snapshots"], "no intact snapshot covers the earlier slots"),
    ];
    for (folders, why) in lost {
        folders.iter().try_for_each(|folder| take_away(&store.join(folder)))?;
        refuses(&cluster, why)
            .await
            .map_err(|failed| format!("without {folders:?}: {failed:?}"))?;
        folders.iter().try_for_each(|folder| bring_back(&store.join(folder)))?;
        writer.say(10, 100).await?;
    }
    cluster.start(VICTIM)?;
    cluster.ready(TIMEOUT).await?;
    final_checks::verify(&cluster.cluster_file())?;
    final_checks::disks(&mut cluster, &[])
}

/// Starts three nodes, and waits until each has two snapshots and a log that was trimmed at its
/// beginning. The cluster is idle then.
async fn with_trimmed_logs() -> Result<(TestCluster, ChatWriter), Failed> {
    let mut cluster = TestCluster::running(3, &history::PACE).await?;
    let mut writer = ChatWriter::new(&cluster);
    for _ in 0..20 {
        writer.say(25, 100).await?;
    }
    history::all_show(&mut cluster, 3, |status| status.trimmed > Slot(0)).await?;
    cluster.ready(TIMEOUT).await?;
    Ok((cluster, writer))
}

/// Checks that the damaged node does not start, and reports this in one line.
async fn refuses(cluster: &TestCluster, why: &str) -> Result<(), Failed> {
    let output = cluster.node(VICTIM, "--log=error").args(history::PACE).run_async().await?;
    assert_eq!(output.err.lines().count(), 1, "{output:?}");
    output.fails(exit::DISK, why).map(drop)
}

/// Checks that only their owner can read the files in a folder, and in those below it.
fn check_modes(folder: &Path) -> Result<(), Failed> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        // The running node may have removed the file.
        let Ok(metadata) = path.metadata() else { continue };
        if metadata.is_dir() {
            check_modes(&path)?;
        } else {
            assert_eq!(metadata.mode() & 0o777, 0o600, "the mode of {}", path.display());
        }
    }
    Ok(())
}

/// Flips one bit in the middle of a file.
fn flip(path: &Path) -> Result<(), Failed> {
    let mut bytes = fs::read(path)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    Ok(fs::write(path, bytes)?)
}

fn take_away(folder: &Path) -> Result<(), Failed> {
    Ok(fs::rename(folder, folder.with_extension("away"))?)
}

/// Restores the folder. The node may have created an empty one in its place; the function fails if
/// the new folder holds a file.
fn bring_back(folder: &Path) -> Result<(), Failed> {
    fs::remove_dir(folder)?;
    Ok(fs::rename(folder.with_extension("away"), folder)?)
}
