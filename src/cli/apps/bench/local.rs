//! `bench --local`: starts a cluster on this machine, and observes it while the load runs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::json;
use tokio::time::sleep;

use super::commits::Metrics;
use super::restart::{Outage, RECOVERY_TIMEOUT};
use super::{BenchArgs, Details, interruption, report, run_load};
use crate::apps::master::counted;
use crate::cli::apps::program;
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::logging;
use crate::cluster::{ALL, MEMBERS_MAX};
use crate::storage::disk::mounts::{self, Mount};
use crate::storage::wal::CommitMode;
use crate::text::terminal::harmless;
use crate::tools::load::history::History;
use crate::tools::local::{self, LocalCluster};

/// Maximum wait for the cluster to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

/// The interval between two checks whether a first message is acknowledged.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Starts a cluster, measures it, and removes it.
pub(super) async fn measure(nodes: u16, args: &BenchArgs) -> Result<(), Failure> {
    let interruption = interruption()?;
    let mut cluster = create(nodes, args)?;
    let mut details = describe(&cluster, args.commit_mode());
    let metrics = Metrics::enable(&mut cluster).map_err(|error| Failure::system(&error))?;
    cluster.start_all()?;
    let Some(ready) = interruption.run_until_cancelled(cluster.ready(READY_TIMEOUT)).await else {
        return Ok(());
    };
    ready?;

    let listed = cluster.cluster().clone();
    let history = Arc::new(History::default());
    let began = Instant::now();
    let load_failed = interruption.child_token();
    let loading = async {
        let recorded = args.restart.map(|_| Arc::clone(&history));
        let tally = run_load(&listed, args, recorded, &interruption).await;
        tally.inspect_err(|_| load_failed.cancel())
    };
    let observing = async {
        let watching = watch_commits(&metrics, args, began, &history, &mut details);
        load_failed.run_until_cancelled(watching).await?;
        // An error of the load may be the effect of lost data, so the outage runs to its end.
        let outage = Outage::run(&mut cluster, args.restart?, *args.down, &history);
        interruption.run_until_cancelled(outage).await
    };
    let (tally, outage) = tokio::join!(loading, observing);

    let recovering = async {
        let Some(outage) = outage else { return Ok(()) };
        outage?.report(&mut cluster, &history, began + args.warm_up(), &mut details).await
    };
    let recovered = interruption.run_until_cancelled(recovering).await.unwrap_or(Ok(()));
    let reported = match tally {
        Ok(tally) => report(&listed, args, &tally, details, &interruption).await,
        Err(failure) => Err(failure),
    };
    // A failed recovery also explains why the load has failed.
    recovered.and(reported)
}

fn create(nodes: u16, args: &BenchArgs) -> Result<LocalCluster, Failure> {
    if nodes == 0 || usize::from(nodes) > MEMBERS_MAX {
        let line =
            format!("--local {nodes}: the number of nodes must be between 1 and {MEMBERS_MAX}");
        return Err(Failure::new(Status::Usage, line));
    }
    if args.cluster.wants_tls() {
        tracing::warn!("ignoring --certs and --tls because a --local cluster does not use TLS");
    }
    let options = local::Options {
        nodes,
        data: args.data.directory(true)?,
        keep: false,
        program: program()?,
        allow_faults: false,
        commit: args.commit_mode(),
        // Nodes log their recovery at this level.
        log: if args.restart.is_some() { "info" } else { "warn" }.to_owned(),
    };
    let runs_all = args.cluster.offline().service().is_some_and(|spec| spec.name == ALL);
    let mut cluster = LocalCluster::format_as(options, |cluster| {
        if runs_all { cluster.with_all_services() } else { cluster }.with_service(args.service())
    })?;
    if args.restart.is_some() {
        cluster.set_query_timeout(RECOVERY_TIMEOUT);
    }
    Ok(cluster)
}

/// Describes what is measured, and warns if the stores are in memory.
fn describe(cluster: &LocalCluster, commit: CommitMode) -> Details {
    let directory = cluster.folder().parent().unwrap_or(cluster.folder());
    let table = mounts::table().unwrap_or_default();
    let mount = mounts::holding(directory, &table);
    let is_in_memory = mount.as_ref().is_some_and(Mount::is_in_memory);
    let file_system = mount.map(|mount| mount.kind);
    let place = format!(
        "{} ({})",
        harmless(directory.as_os_str().as_encoded_bytes()),
        file_system.unwrap_or("unknown file system")
    );
    if is_in_memory {
        logging::print_warning(&format!(
            "{place} is in memory, where fsync does nothing, so the result says nothing about \
             durable writes; pass --data with a directory on a disk"
        ));
    }
    let version = env!("CARGO_PKG_VERSION");
    let commit = if commit == CommitMode::Sled { "sled" } else { "tail" };
    let nodes = cluster.cluster().members();
    let heading = format!(
        "Indelible {version}, {}, {commit} mode, in {place}",
        counted(nodes.into(), "node")
    );
    let fields = json!({
        "version": version, "nodes": nodes, "commit": commit,
        "directory": directory.to_string_lossy(), "file_system": file_system,
        "in_memory": is_in_memory,
    });
    Details { heading: Some(heading), lines: Vec::new(), fields }
}

/// Measures the commits from the end of the warm-up until the run ends, or until it is time to kill
/// nodes, which resets their counters.
async fn watch_commits(
    metrics: &Metrics,
    args: &BenchArgs,
    began: Instant,
    history: &History,
    details: &mut Details,
) {
    sleep(args.warm_up()).await;
    let measured = || began.elapsed().saturating_sub(args.warm_up());
    let before = metrics.read().await;
    let measure = args.measured_time();
    // The outage is centered in the run, so that the recovery also happens under load.
    let end = if args.restart.is_some() { (measure - *args.down) / 2 } else { measure };
    sleep(end.saturating_sub(measured())).await;
    // A kill before the first acknowledgment would leave nothing to recover.
    while args.restart.is_some() && history.count() == 0 && measured() < measure {
        sleep(POLL_INTERVAL).await;
    }
    if let Some((before, after)) = before.zip(metrics.read().await) {
        after.report_since(before, details);
    }
}
