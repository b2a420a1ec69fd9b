//! Tests that every report describes a corrupted store as it is now, before and after its repair.

use std::fs;
use std::path::PathBuf;

use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use super::value;
use crate::support::corruption::flip_bit;
use crate::support::exit::DISK;
use crate::support::http::get;
use crate::support::{Run, TIMEOUT, TestCluster, entries, history, test, until};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("operations::monitoring::repairs::are_reported_in_tail_mode", || {
            twice("--commit=tail")
        }),
        test("operations::monitoring::repairs::are_reported_in_sled_mode", || {
            twice("--commit=sled")
        }),
        test("operations::monitoring::repairs::of_the_other_files_are_reported", other_files),
    ]
}

const NODE: NodeId = NodeId(1);

/// Damages a store, lets it heal, and does both again. Fails if a report misses a repair or
/// unrepaired damage, or if it takes a repaired gap for damage.
async fn twice(mode: &str) -> Result<(), Failed> {
    let (mut cluster, ports) = (TestCluster::chat_alone(3, &[mode]).await?, Ports::reserve(1)?);
    cluster.set_flags_of(NODE, &[&format!("--http=127.0.0.1:{}", ports.port(0))]);
    for round in 0..2 {
        for number in 0..24 {
            cluster.send(&format!("message-{round}-{number:02}\n"))?;
            cluster.ready(TIMEOUT).await?;
        }
        // After a clean stop, the commits would be in sled in either mode.
        cluster.kill(NODE);
        check_tools(&cluster, 0)?;
        // sled may copy its last 17 values in any flush, and damage in the last flush is a torn
        // write. So the message is further from the end than that.
        let lost = format!("message-{round}-03");
        flip_bit(&cluster.store(NODE), &lost)?;
        check_tools(&cluster, DISK)?;

        check_start(&mut cluster, ports.port(0), true).await?;
        until("the node has the message again", async || {
            Ok(cluster.command("verify").run_async().await?.out.contains("identical"))
        })
        .await?;
        cluster.shut_down(NODE).await?;
        check_tools(&cluster, 0)?;
        cluster.offline("inspect node-1").run()?.prints(0, "\nrepaired ")?;
        cluster.offline("inspect --entries node-1").run()?.prints(0, &lost)?;
        check_start(&mut cluster, ports.port(0), false).await?;
    }
    Ok(())
}

/// Corrupts one file after the other. Fails if a start repairs one of them without counting that.
async fn other_files() -> Result<(), Failed> {
    let mut cluster = TestCluster::chat_alone(3, &["--snapshot-every=5"]).await?;
    let ports = Ports::reserve(1)?;
    cluster.set_flags_of(NODE, &[&format!("--http=127.0.0.1:{}", ports.port(0))]);
    for number in 0..12 {
        cluster.send(&format!("message-{number}\n"))?;
    }
    cluster.ready(TIMEOUT).await?;
    let store = cluster.store(NODE);
    until("the node has a snapshot", async || Ok(!history::snapshots(&store).is_empty())).await?;
    // sled writes its index when it opens a file that already has data.
    cluster.shut_down(NODE).await?;
    cluster.restart(&[NODE]).await?;
    check_reports(&cluster, ports.port(0), false).await?;

    // The history after the newest snapshot needs no repair, because each start replays it.
    let oldest_history = "archive/00000000000000000000";
    for name in ["log/snap.", "log/conf", "cluster-id", oldest_history, "snapshots/"] {
        cluster.shut_down(NODE).await?;
        let (directory, prefix) = name.rsplit_once('/').unwrap_or((".", name));
        let directory = store.join(directory);
        let matches = |file: &PathBuf| {
            file.file_name().is_some_and(|it| it.to_string_lossy().starts_with(prefix))
        };
        let file = entries(&directory)?.into_iter().filter(matches).max().ok_or(name)?;
        let mut bytes = fs::read(&file)?;
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(&file, bytes)?;
        cluster.restart(&[NODE]).await?;
        let reported = check_reports(&cluster, ports.port(0), true).await;
        reported.map_err(|failed| format!("{}: {failed:?}", file.display()))?;
    }
    Ok(())
}

fn check_tools(cluster: &TestCluster, status: i32) -> Result<(), Failed> {
    for tool in ["inspect", "inspect --entries", "inspect --records", "audit"] {
        let output = cluster.offline(&format!("{tool} node-1")).run()?.prints(status, "\n")?;
        assert_eq!(output.err.contains("corrupted"), status == DISK, "{output:?}");
    }
    Ok(())
}

/// Starts the node, and checks its log, its metric and its alerts.
async fn check_start(cluster: &mut TestCluster, port: u16, repairs: bool) -> Result<(), Failed> {
    let warnings = |cluster: &TestCluster| cluster.log(NODE).matches("must be fetched").count();
    let before = warnings(cluster);
    cluster.restart(&[NODE]).await?;
    assert_eq!(warnings(cluster) > before, repairs, "{}", cluster.log(NODE));
    check_reports(cluster, port, repairs).await
}

/// Waits until the node's metric and its alert show whether it has repaired a file.
async fn check_reports(cluster: &TestCluster, port: u16, repairs: bool) -> Result<(), Failed> {
    until("the metric and the alert agree with the log", async || {
        let (_, page) = get(port, "/metrics").map_err(|failed| cluster.with_log(NODE, &failed))?;
        let count = value(&page, "indelible_repairs_total");
        let status = cluster.command("status --json").run_async().await?.out;
        Ok(count.is_ok_and(|count| (count > 0.0) == repairs)
            && status.contains("FilesRepaired") == repairs)
    })
    .await
}
