//! Tests that every report describes a corrupted log as it is now, before and after its repair.

use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use super::value;
use crate::support::corruption::flip_bit;
use crate::support::exit::DISK;
use crate::support::http::get;
use crate::support::{Run, TIMEOUT, TestCluster, test, until};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("operations::monitoring::repairs::are_reported_in_tail_mode", || {
            twice("--commit=tail")
        }),
        test("operations::monitoring::repairs::are_reported_in_sled_mode", || {
            twice("--commit=sled")
        }),
    ]
}

const NODE: NodeId = NodeId(1);

/// Damages a store, lets it heal, and does both again. Fails if a report misses a repair or
/// unrepaired damage, or if it takes a repaired gap for damage.
async fn twice(mode: &str) -> Result<(), Failed> {
    let (mut cluster, ports) = (TestCluster::chat_alone(3, &[mode]).await?, Ports::reserve(1)?);
    cluster.set_flags_of(NODE, &[&format!("--http=127.0.0.1:{}", ports.port(0))]);
    for round in 0..2 {
        for number in 0..12 {
            cluster.send(&format!("message-{round}-{number:02}\n"))?;
            cluster.ready(TIMEOUT).await?;
        }
        // After a clean stop, the commits would be in sled in either mode.
        cluster.kill(NODE);
        check_tools(&cluster, 0)?;
        let lost = format!("message-{round}-06");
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
    until("the metric and the alert agree with the log", async || {
        let (_, page) = get(port, "/metrics")?;
        let count = value(&page, "indelible_repairs_total");
        let status = cluster.command("status --json").run_async().await?.out;
        Ok(count.is_ok_and(|count| (count > 0.0) == repairs)
            && status.contains("FilesRepaired") == repairs)
    })
    .await
}
