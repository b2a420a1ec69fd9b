//! Tests of what a cluster reports while no running member has a decided slot.

use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use serde_json::json;

use crate::support::corruption::flip_bit;
use crate::support::{Run, TIMEOUT, TestCluster, exit, test, until};

pub(super) fn tests() -> Vec<Trial> {
    vec![test("operations::monitoring::missing_slots::are_named_until_a_copy_returns", named)]
}

const CORRUPTED: NodeId = NodeId(0);
const INTACT: NodeId = NodeId(1);
const LATE: NodeId = NodeId(2);

/// Fails if the logs, `status` or a client do not name the slot, if a client blames the leader, or
/// if the report outlasts the return of the member with the only copy.
async fn named() -> Result<(), Failed> {
    let mut cluster = TestCluster::chat_alone(3, &[]).await?;
    cluster.send("first\n")?;
    cluster.ready(TIMEOUT).await?;
    cluster.kill(LATE);
    let slot = cluster.status(CORRUPTED).await.ok_or("no status")?.decided.0;
    for message in ["lost-message", "second", "third", "fourth"] {
        cluster.send(&format!("{message}\n"))?;
        cluster.ready(TIMEOUT).await?;
    }
    cluster.kill_all(&[CORRUPTED, INTACT]);
    flip_bit(&cluster.store(CORRUPTED), "lost-message")?;
    cluster.restart(&[CORRUPTED, LATE]).await?;

    cluster.wait_for_log(CORRUPTED, &format!("this node lost decided slot {slot} ")).await?;
    cluster.wait_for_log(LATE, &format!("has sent it the decided slots {slot}-")).await?;
    let report = format!("node 0 lost decided slot {slot} to file corruption");
    // A busy machine can keep a member from answering in time.
    until("a client names the slot", async || {
        let output = cluster.command("chat --wait=1s").run_with("blocked\n")?;
        let err = output.fails(exit::UNAVAILABLE, "")?.err;
        Ok(err.contains(&report) && err.contains("must return") && !err.contains("is slow"))
    })
    .await?;
    until("status names the slots", async || {
        let members = cluster.when_available("status --json").await?.json();
        let mut alerts = members[0]["alerts"].as_array().into_iter().flatten();
        let holes = cluster.when_available("status --holes").await?;
        Ok(alerts.any(|alert| alert["name"] == "SlotsMissing")
            && members[0]["lacks"] == json!([[slot, slot + 1]])
            && members[2]["lacks"][0][0] == slot
            && holes.out.contains(&format!(" {slot}-"))
            && holes.err.contains(&report))
    })
    .await?;

    cluster.restart(&[INTACT]).await?;
    cluster.send("unblocked\n")?;
    until("the report ends", async || {
        let table = cluster.when_available("status").await?.out;
        Ok(!table.contains("lost decided") && !table.contains("is missing"))
    })
    .await
}
