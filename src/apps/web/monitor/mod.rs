//! Monitoring of a gateway: health checks, metrics, and reports to the log and to systemd.
//!
//! The page and the API of one process share one monitor, and both ports serve its routes without a
//! token or a join code. The routes answer from memory, and so cause no work for the nodes.
//!
//! `quorum` decides whether the gateway is ready, and `metrics` fills the metrics page.

mod metrics;
mod quorum;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use futures_util::future::{OptionFuture, join_all};
use tokio::sync::watch;

use self::quorum::Quorum;
use crate::cluster::Cluster;
use crate::net::tls::{self, Tls};
use crate::server::monitoring::{exposition, systemd};
use crate::text::invocation::UNKNOWN_CLUSTER_FLAGS;

const LIVE_PATH: &str = "/livez";
const READY_PATH: &str = "/readyz";
const METRICS_PATH: &str = "/metrics";

const NO_MAJORITY: &str = "cannot reach a majority of the cluster";
const OTHER_CLUSTER: &str =
    "a different cluster is responding at the configured addresses; see the gateway's log";

/// The health and the statistics of a gateway. Clones share them.
#[derive(Clone)]
pub(crate) struct GatewayMonitor {
    clusters: Arc<[Cluster]>,
    /// The state of each cluster, in the order of `clusters`.
    quorums: watch::Sender<Vec<Quorum>>,
    stats: Arc<Mutex<Stats>>,
}

/// The statistics that the page and the API report.
#[derive(Default)]
struct Stats {
    limits: BTreeMap<&'static str, LimitUsage>,
    /// For each kind of secret file: whether its last reload has failed.
    failed_reloads: BTreeMap<&'static str, bool>,
    /// The number of the API's responses with each status.
    responses: BTreeMap<u16, u64>,
}

struct LimitUsage {
    max: usize,
    in_use: Box<dyn Fn() -> usize + Send>,
}

/// Whether a path is that of a health check or of the metrics.
pub(super) fn is_own_path(path: &str) -> bool {
    [LIVE_PATH, READY_PATH, METRICS_PATH].contains(&path)
}

impl GatewayMonitor {
    pub(crate) fn new(clusters: &[Cluster]) -> GatewayMonitor {
        let quorums = watch::Sender::new(vec![Quorum::default(); clusters.len()]);
        GatewayMonitor { clusters: clusters.into(), quorums, stats: Arc::default() }
    }

    /// Watches the clusters, and reloads changed certificates. `flags` select each cluster in the
    /// commands that the log suggests, and are empty if the caller does not know them.
    pub(crate) async fn run(&self, flags: &[String]) -> Infallible {
        let watches = self.clusters.iter().enumerate().map(async |(index, cluster)| {
            let publish = |quorum| self.quorums.send_modify(|all| all[index] = quorum);
            let tls = tls::installed(&cluster.identity());
            let reloading = OptionFuture::from(tls.as_ref().map(Tls::reload_periodically));
            let flags = flags.get(index).map_or(UNKNOWN_CLUSTER_FLAGS, String::as_str);
            tokio::join!(quorum::watch(cluster, flags, publish), reloading);
        });
        join_all(watches).await;
        std::future::pending().await
    }

    /// Tells systemd that the gateway has started, and then whether it is ready. The start does not
    /// wait for a majority, so that a unit can start before its cluster.
    pub(crate) async fn report_to_systemd(&self) -> Infallible {
        let mut quorums = self.quorums.subscribe();
        loop {
            let status = self.why_not_ready().unwrap_or("serving");
            systemd::notify(&format!("READY=1\nSTATUS={status}\n")).await;
            // This monitor owns the sender, so `changed` cannot fail.
            let _ = quorums.changed().await;
        }
    }

    /// Returns the routes of the health checks and the metrics.
    pub(crate) fn routes(&self) -> Router {
        Router::new()
            .route(LIVE_PATH, get(async || "ok\n"))
            .route(READY_PATH, get(readyz))
            .route(METRICS_PATH, get(metrics_page))
            .with_state(self.clone())
    }

    /// Exports a limit on concurrent work, and how much of it is in use.
    pub(crate) fn add_limit(
        &self,
        name: &'static str,
        max: usize,
        in_use: impl Fn() -> usize + Send + 'static,
    ) {
        self.stats().limits.insert(name, LimitUsage { max, in_use: Box::new(in_use) });
    }

    /// Records whether the last reload of this kind of file has failed.
    pub(crate) fn set_reload_failed(&self, file: &'static str, has_failed: bool) {
        self.stats().failed_reloads.insert(file, has_failed);
    }

    /// Counts a response of the API.
    pub(crate) fn count_response(&self, status: StatusCode) {
        *self.stats().responses.entry(status.as_u16()).or_default() += 1;
    }

    fn why_not_ready(&self) -> Option<&'static str> {
        let failed = *self.quorums.borrow().iter().find(|quorum| !quorum.is_ready)?;
        Some(if failed.meets_other_cluster { OTHER_CLUSTER } else { NO_MAJORITY })
    }

    fn stats(&self) -> MutexGuard<'_, Stats> {
        self.stats.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn readyz(State(monitor): State<GatewayMonitor>) -> impl IntoResponse {
    match monitor.why_not_ready() {
        None => (StatusCode::OK, "ok\n".to_owned()),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
    }
}

async fn metrics_page(State(monitor): State<GatewayMonitor>) -> impl IntoResponse {
    let text = exposition::text(move |page| metrics::write(page, &monitor));
    ([(header::CONTENT_TYPE, exposition::CONTENT_TYPE)], text)
}
