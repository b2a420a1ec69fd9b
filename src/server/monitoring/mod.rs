//! Reports of a running node to those who watch it: metrics for Prometheus, health for probes, and
//! its state for systemd.
//!
//! All of it comes from the statistics that the server publishes ([`Meter`]). So a reader never
//! waits for the node's thread, and the thread never waits for a reader. The port speaks plain HTTP
//! and answers without a password, because probes have none. It changes nothing.
//!
//! This file has the routes. `metrics` and `process` fill the metrics page, `health` has the
//! checks, and `systemd` the notifications.

mod health;
mod metrics;
mod process;
mod systemd;

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;

use axum::Router;
use axum::extract::{RawQuery, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::map_response;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::net::http::{self, Limits};
use crate::net::tls::Tls;
use crate::paxos::NodeId;
use crate::server::Meter;

const LOG_TARGET: &str = "indelible::monitoring";

/// The type of the text format that all readers of metrics understand.
const METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Few connections, because a node without free file descriptors cannot open its archive.
const LIMITS: Limits = Limits { connections: 16, bytes_per_second: Some(16 << 10) };

const HELP: &str = "There are /metrics, /livez, /readyz and /readyz?verbose.\n";

/// The watched node.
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
    /// Cancelled when somebody stops the node.
    pub stopping: CancellationToken,
}

impl Monitor {
    /// Answers on this port, if there is one, and reports to systemd, if that has started the node.
    /// Never returns.
    pub async fn run(self, listener: Option<TcpListener>) -> Infallible {
        let meter = self.meter.clone();
        let stopping = self.stopping.clone();
        let serving = async {
            if let Some(listener) = listener {
                tracing::debug!(target: LOG_TARGET, "serving metrics and health checks");
                http::serve(listener, routes(self), LIMITS, CancellationToken::new()).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            never = serving => never,
            never = systemd::report(&meter, &stopping) => never,
        }
    }
}

/// Whether systemd waits for reports of this process.
#[must_use]
pub fn is_under_systemd() -> bool {
    systemd::is_there()
}

fn routes(monitor: Monitor) -> Router {
    Router::new()
        .route("/metrics", get(metrics))
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .fallback(async || (StatusCode::NOT_FOUND, HELP))
        .layer(map_response(close))
        .with_state(Arc::new(monitor))
}

/// Ends the connection after the answer, because each open one takes a permit.
async fn close(mut response: Response) -> Response {
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

async fn metrics(State(monitor): State<Arc<Monitor>>) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, METRICS)], metrics::text(&monitor))
}

async fn livez(State(monitor): State<Arc<Monitor>>) -> impl IntoResponse {
    answer(&[health::life(monitor.meter.figures().as_deref())], false)
}

async fn readyz(
    State(monitor): State<Arc<Monitor>>,
    RawQuery(query): RawQuery,
) -> impl IntoResponse {
    let is_verbose = query.is_some_and(|query| query.split('&').any(|it| it == "verbose"));
    let figures = monitor.meter.figures();
    answer(&health::readiness(figures.as_deref(), monitor.stopping.is_cancelled()), is_verbose)
}

/// Returns the status and the text for these checks. Checks that have passed stand in verbose
/// answers only.
fn answer(checks: &[health::Check], is_verbose: bool) -> (StatusCode, String) {
    let is_ok = checks.iter().all(|check| check.is_ok);
    let shown = checks.iter().filter(|check| is_verbose || !check.is_ok);
    let text: String = shown.map(ToString::to_string).collect();
    let status = if is_ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, if text.is_empty() { "ok\n".to_owned() } else { text })
}
