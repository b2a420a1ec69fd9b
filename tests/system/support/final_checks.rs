//! The final checks of each test under load: every message is acknowledged, all logs are equal, and
//! the disks hold all acknowledged messages.

use std::path::Path;
use std::time::{Duration, Instant};

use indelible::internals::apps::demo::proof;
use indelible::internals::tools::load::{Acknowledgement, Storm};
use indelible::paxos::NodeId;
use libtest_mimic::Failed;

use super::{PROGRAM, Run, TestCluster, indelible, until};

/// Waits for this number of further acknowledgements, and returns the time this took.
pub(crate) async fn more(storm: &Storm, count: usize, limit: Duration) -> Result<Duration, Failed> {
    let (from, start) = (storm.acknowledged(), Instant::now());
    while storm.acknowledged() < from + count {
        if start.elapsed() > limit {
            let came = storm.acknowledged() - from;
            return Err(format!("{came} of {count} answers within {limit:.2?}").into());
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    Ok(start.elapsed())
}

/// Stops the load, waits until the cluster is idle, compares the executed logs
/// (`indelible verify`), kills all replicas, and audits their disks. Returns the number of
/// acknowledged messages.
pub(crate) async fn prove(
    storm: Storm,
    cluster: &mut TestCluster,
    timeout: Duration,
) -> Result<usize, Failed> {
    let acknowledged = settle(storm, cluster, timeout).await?;
    verify(&cluster.cluster_file())?;
    disks(cluster, &acknowledged)?;
    Ok(acknowledged.len())
}

/// Stops the load, and waits until the cluster is idle.
pub(crate) async fn settle(
    storm: Storm,
    cluster: &mut TestCluster,
    timeout: Duration,
) -> Result<Vec<Acknowledgement>, Failed> {
    let acknowledged = storm.end(timeout).await;
    let acknowledged = acknowledged.map_err(|open| format!("{open} messages had no answer"))?;
    assert!(!acknowledged.is_empty(), "a storm");
    assert_eq!(cluster.alive().len(), cluster.cluster().nodes.len(), "all came back");
    cluster.ready(timeout).await?;
    Ok(acknowledged)
}

/// Checks that all replicas answer and have executed the same log.
pub(crate) fn verify(cluster_file: &Path) -> Result<(), Failed> {
    let output = indelible("verify --json --cluster-file").arg(cluster_file).run()?;
    let found = output.json();
    let answered = |log: &serde_json::Value| log["error"].is_null();
    let all = found["logs"].as_array().is_some_and(|logs| logs.iter().all(answered));
    if output.status == 0 && found["verdict"] == "identical" && all {
        return Ok(());
    }
    Err(format!("{output:?}").into())
}

/// Kills all nodes, and audits their disks, which must hold all acknowledged messages.
pub(crate) fn disks(
    cluster: &mut TestCluster,
    acknowledged: &[Acknowledgement],
) -> Result<(), Failed> {
    cluster.check_health();
    let all = cluster.alive();
    cluster.kill_all(&all);
    proof::prove(Path::new(*PROGRAM), cluster, acknowledged)?;
    Ok(())
}

/// Kills all nodes, and audits their disks.
pub(crate) fn kill_and_audit(cluster: &mut TestCluster) -> Result<(), Failed> {
    let nodes: Vec<NodeId> = cluster.cluster().nodes.iter().map(|member| member.id).collect();
    cluster.check_health();
    cluster.kill_all(&nodes);
    let stores = nodes.iter().map(|node| cluster.store(*node));
    indelible("audit -f").arg(cluster.cluster_file()).args(stores).run()?.success().map(drop)
}

/// Checks that this number of nodes have the same state. A cluster decides commands of its own at
/// any time, such as the end of a lease, so this waits until all nodes report the same slot.
pub(crate) async fn same_state(cluster: &mut TestCluster, nodes: u16) -> Result<(), Failed> {
    let at_one_slot = async || {
        let statuses = cluster.statuses().await;
        let digests: Vec<_> = statuses.into_iter().flatten().map(|status| status.digest).collect();
        let is_one_slot = digests.iter().all(|digest| digest.slot == digests[0].slot);
        Ok((is_one_slot && digests.len() == usize::from(nodes)).then_some(digests))
    };
    let digests = until("all nodes have applied the same slots", at_one_slot).await?;
    assert!(digests.iter().all(|digest| *digest == digests[0]), "the states differ: {digests:?}");
    Ok(())
}
