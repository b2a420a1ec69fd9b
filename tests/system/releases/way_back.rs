//! A cluster of `all` under TLS is upgraded in part, returns to the previous release, is upgraded in
//! full, and returns again. Clients and gateways of both releases use every service at each stage.
//!
//! The previous release must read all that this program has written: in snapshots, in the log, and
//! in a state transfer.

use std::path::Path;

use indelible::NodeId;
use indelible::internals::tools::local::Options;
use libtest_mimic::{Failed, Trial};

use super::every_service::{FILLER, Users};
use crate::support::need::Need;
use crate::support::released::{self, command_on};
use crate::support::{PROGRAM, Run, TestCluster, history, options, test_if, until};

const NODES: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// A limit on the age makes the leader write time checks, which snapshots hold, too.
const POLICY: &str = "--max-age 90d --max-bytes 10GB";

pub(super) fn tests() -> Vec<Trial> {
    let name = "releases::way_back::nodes_can_return_to_the_previous_release";
    vec![test_if(name, &[Need::Released(released::newest())], there_and_back)]
}

/// Fails if this program activates a new version of a service, proposes a new command, or writes a
/// new format, even after the last member is upgraded. Also fails if the complete upgrade loses
/// anything, or locks out the clients of the previous release.
async fn there_and_back() -> Result<(), Failed> {
    let (old, new) = (released::newest().program, *PROGRAM);
    let mut cluster = start(old).await?;
    let id = cluster.wait_for_id().await?;
    let mut users = Users::begin(&cluster, old).await?;
    users.visit(&cluster, old).await?;
    // A gateway may be upgraded before its members.
    users.visit(&cluster, new).await?;

    let [killed, replaced, _last] = NODES;
    for node in [killed, replaced] {
        cluster.shut_down(node).await?;
        start_with(&mut cluster, node, new).await?;
    }
    cluster.up_led_by_first().await?;
    for order in [POLICY, &format!("--before={}", users.first_slot)] {
        let line = format!("retention {order} --yes");
        until(&line, async || Ok(command_on(old, &cluster, &line).run_async().await?.status == 0))
            .await?;
    }
    trim_logs(&mut cluster).await?;
    // The newest commands are in no snapshot, so the previous release has to apply them.
    users.visit(&cluster, new).await?;

    cluster.shut_down(replaced).await?;
    cluster.wipe(replaced)?;
    cluster.set_program_of(replaced, Path::new(old));
    cluster.replace(replaced)?;
    cluster.wait_for_vote(replaced).await?;
    cluster.wait_for_log(replaced, "snapshot transfer ended").await?;
    cluster.kill(killed);
    start_with(&mut cluster, killed, old).await?;
    users.visit(&cluster, old).await?;

    for node in NODES {
        cluster.shut_down(node).await?;
        start_with(&mut cluster, node, new).await?;
    }
    users.visit(&cluster, old).await?;
    trim_logs(&mut cluster).await?;
    users.visit(&cluster, new).await?;

    for node in NODES {
        cluster.shut_down(node).await?;
        start_with(&mut cluster, node, old).await?;
    }
    users.finish(&cluster, new).await?;
    assert_eq!(cluster.wait_for_id().await?, id);
    cluster.command("retention").run_async().await?.prints(0, POLICY)?;
    cluster.command("verify").run_async().await?.prints(0, "identical")?;
    for node in NODES {
        cluster.shut_down(node).await?;
    }
    cluster.command("audit node-0 node-1 node-2").run()?.success().map(drop)
}

/// Starts a cluster of a released program, on stores that it has formatted.
async fn start(program: &str) -> Result<TestCluster, Failed> {
    let options = Options { program: program.into(), ..options(3) };
    let mut cluster = TestCluster::new(options, |cluster| cluster)?;
    for node in NODES {
        cluster.wipe(node)?;
        let format = format!("format --id={0} --store=node-{0} --ballast=0", node.0);
        command_on(program, &cluster, &format).run()?.success()?;
    }
    cluster.set_flags(&history::PACE);
    cluster.up().await?;
    Ok(cluster)
}

async fn start_with(cluster: &mut TestCluster, node: NodeId, program: &str) -> Result<(), Failed> {
    cluster.set_program_of(node, Path::new(program));
    cluster.up().await
}

/// Adds lines until no log holds the commands so far. Their effects are then only in snapshots.
async fn trim_logs(cluster: &mut TestCluster) -> Result<(), Failed> {
    let end = history::end(cluster).await;
    until("the logs are trimmed", async || {
        let mut chat = cluster.command(&format!("chat --name={FILLER}"));
        chat.run_with("more\n".repeat(25))?.success()?;
        let statuses = cluster.statuses().await;
        Ok(statuses.iter().all(|it| it.as_ref().is_some_and(|it| it.trimmed >= end)))
    })
    .await
}
