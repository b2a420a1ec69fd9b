//! The end of each test with a storm. This module checks that every message is acknowledged, that
//! all logs are equal, and that the disks hold all acknowledged messages.

use std::path::Path;
use std::time::{Duration, Instant};

use indelible::apps::demo::proof;
use indelible::tools::load::storm::{Acknowledgement, Storm};
use indelible::tools::local::Rig;
use libtest_mimic::Failed;

use crate::support::{PROGRAM, Run, indelible};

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

/// Ends the storm, waits until the cluster is idle, compares the executed logs (`indelible
/// verify`), kills all replicas, and audits their disks. Returns the number of acknowledged
/// messages.
pub(crate) async fn prove(
    storm: Storm,
    rig: &mut Rig,
    patience: Duration,
) -> Result<usize, Failed> {
    let acknowledged = settle(storm, rig, patience).await?;
    verify(&rig.cluster_file())?;
    disks(rig, &acknowledged)?;
    Ok(acknowledged.len())
}

/// Ends the storm, and waits until the cluster is idle.
pub(crate) async fn settle(
    storm: Storm,
    rig: &mut Rig,
    patience: Duration,
) -> Result<Vec<Acknowledgement>, Failed> {
    let acknowledged = storm.end(patience).await;
    let acknowledged = acknowledged.map_err(|open| format!("{open} messages had no answer"))?;
    assert!(!acknowledged.is_empty(), "a storm");
    assert_eq!(rig.alive().len(), rig.cluster().nodes.len(), "all came back");
    rig.ready(patience).await?;
    Ok(acknowledged)
}

/// Checks that all replicas answer and have executed the same log.
pub(crate) fn verify(cluster_file: &Path) -> Result<(), Failed> {
    let output = indelible("verify --json --cluster").arg(cluster_file).run()?;
    let found = output.json();
    let answered = |log: &serde_json::Value| log["error"].is_null();
    let all = found["logs"].as_array().is_some_and(|logs| logs.iter().all(answered));
    if output.status == 0 && found["verdict"] == "identical" && all {
        return Ok(());
    }
    Err(format!("{output:?}").into())
}

/// Kills all nodes, and audits their disks, which must hold all acknowledged messages.
pub(crate) fn disks(rig: &mut Rig, acknowledged: &[Acknowledgement]) -> Result<(), Failed> {
    let all = rig.alive();
    rig.kill_all(&all);
    proof::prove(Path::new(PROGRAM), rig, acknowledged)?;
    Ok(())
}
