//! Monitoring of a node: Prometheus metrics, health checks, and systemd notifications.
//!
//! All data comes from the statistics that the server publishes ([`Meter`]), so scrapes and the
//! event loop never block each other. The port is read-only, and serves plain HTTP without
//! authentication, because health probes have no credentials.
//!
//! The program serves the port on a thread of its own, which never touches the disk. So probes get
//! an answer while the store opens, and while the disk hangs.
//!
//! This file has the routes. `metrics` and `process` fill the metrics page, which `exposition`
//! encodes. `health` has the checks, and `systemd` sends the notifications.

pub(crate) mod exposition;
mod health;
mod metrics;
mod process;
pub(crate) mod systemd;

use std::convert::Infallible;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use axum::Router;
use axum::extract::{RawQuery, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::map_response;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use crate::net::http::{self, Limits};
use crate::net::tls::Tls;
use crate::paxos::NodeId;
use crate::server::{Meter, Stats};
use crate::threads;

const LOG_TARGET: &str = "indelible::monitoring";

/// The monitoring port allows few connections, to leave file descriptors for the node's archive.
const LIMITS: Limits =
    Limits { connections: 16, bytes_per_second: Some(16 << 10), has_streams: false };

const HELP: &str = "Not found. Available paths: /metrics, /livez, /readyz and /readyz?verbose.\n";

/// The node that is monitored.
#[derive(Clone, Debug)]
pub struct Monitor {
    /// The id of the node.
    pub node: NodeId,
    /// The name of its cluster.
    pub cluster: String,
    /// The name of its service.
    pub service: &'static str,
    /// The folder of its store.
    pub store: PathBuf,
    /// Its certificate, if it has one.
    pub tls: Option<Tls>,
    /// The statistics of its server.
    pub meter: Meter,
    /// Cancelled when the node begins to shut down.
    pub stopping: CancellationToken,
}

impl Monitor {
    /// Serves HTTP on `listener`, if given, and notifies systemd, if present. Never returns.
    pub async fn run(self, listener: Option<TcpListener>) -> Infallible {
        let meter = self.meter.clone();
        let stopping = self.stopping.clone();
        let serving = async {
            if let Some(listener) = listener {
                self.serve(listener).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            never = serving => never,
            never = meter.watch_runtime() => never,
            never = systemd::report(&meter, &stopping) => never,
        }
    }

    /// Answers on this port from a new thread, until the process ends.
    pub(crate) fn serve_on_thread(self, listener: TcpListener) -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let listener = {
            let _inside = runtime.enter();
            TcpListener::from_std(listener.into_std()?)?
        };
        threads::spawn("http", move || runtime.block_on(self.serve(listener))).map(drop)
    }

    async fn serve(self, listener: TcpListener) {
        tracing::debug!(target: LOG_TARGET, "serving metrics and health checks");
        http::serve(listener, routes(self), LIMITS, CancellationToken::new()).await;
    }
}

/// Whether systemd waits for reports of this process.
#[must_use]
pub fn is_under_systemd() -> bool {
    systemd::is_enabled()
}

/// Whether a node with these statistics can serve clients.
pub(crate) fn is_ready(stats: &Stats) -> bool {
    health::readiness(Some(stats), false).iter().all(|check| check.is_ok)
}

fn routes(monitor: Monitor) -> Router {
    let statvfs = Arc::default();
    Router::new()
        .route("/metrics", get(move |State(monitor)| metrics(monitor, Arc::clone(&statvfs))))
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .fallback(async || (StatusCode::NOT_FOUND, HELP))
        .layer(map_response(close))
        .with_state(Arc::new(monitor))
}

/// Closes the connection after the response, because the port allows only few connections.
async fn close(mut response: Response) -> Response {
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

async fn metrics(monitor: Arc<Monitor>, statvfs: Arc<Mutex<()>>) -> impl IntoResponse {
    let free_bytes = metrics::free_bytes(&monitor.store, &statvfs).await;
    ([(header::CONTENT_TYPE, exposition::CONTENT_TYPE)], metrics::text(&monitor, free_bytes))
}

async fn livez(State(monitor): State<Arc<Monitor>>) -> impl IntoResponse {
    answer(&[health::liveness(monitor.meter.observed_stats().as_ref())], false)
}

async fn readyz(
    State(monitor): State<Arc<Monitor>>,
    RawQuery(query): RawQuery,
) -> impl IntoResponse {
    let is_verbose = query.is_some_and(|query| query.split('&').any(|it| it == "verbose"));
    let stats = monitor.meter.observed_stats();
    let mut checks = match monitor.meter.store().wait_reason {
        Some(reason) => vec![health::lost_store(&reason)],
        None => health::readiness(stats.as_ref(), monitor.stopping.is_cancelled()),
    };
    checks.extend(monitor.tls.as_ref().map(|tls| health::certificate(tls.ends())));
    answer(&checks, is_verbose)
}

/// Returns the HTTP status and body for these checks. Only a verbose body lists passed checks.
fn answer(checks: &[health::Check], is_verbose: bool) -> (StatusCode, String) {
    let is_ok = checks.iter().all(|check| check.is_ok);
    let shown = checks.iter().filter(|check| is_verbose || !check.is_ok);
    let text: String = shown.map(ToString::to_string).collect();
    let status = if is_ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, if text.is_empty() { "ok\n".to_owned() } else { text })
}
