//! The health checks of a gateway, `/livez` and `/readyz`. They need no token or join code.
//!
//! A gateway is ready while a majority of each of its clusters answers linearizable reads. One read
//! per cluster is in flight at a time, so requests for these paths cause no work for the nodes.

use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use bytes::Bytes;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::client::{self, Client, Options};
use crate::cluster::Cluster;
use crate::services::table;

const LIVE_PATH: &str = "/livez";
const READY_PATH: &str = "/readyz";

/// The interval between two reads.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// The time that a read may take before the gateway is not ready. It covers a usual failover.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether a path is that of a health check.
pub(super) fn is_check(path: &str) -> bool {
    [LIVE_PATH, READY_PATH].contains(&path)
}

/// Returns the routes of the health checks, and spawns the tasks that watch the clusters.
pub(crate) fn routes<'c>(
    clusters: impl IntoIterator<Item = &'c Cluster>,
    tasks: &mut JoinSet<()>,
) -> Router {
    let mut quorums = Vec::new();
    for cluster in clusters {
        let (publish, has_quorum) = watch::channel(false);
        tasks.spawn(watch_quorum(cluster.clone(), publish));
        quorums.push(has_quorum);
    }
    let ready = move || async move {
        match quorums.iter().all(|has_quorum| *has_quorum.borrow()) {
            true => (StatusCode::OK, "ok\n"),
            false => (StatusCode::SERVICE_UNAVAILABLE, "no majority of the cluster answers\n"),
        }
    };
    Router::new().route(LIVE_PATH, get(async || "ok\n")).route(READY_PATH, get(ready))
}

/// Publishes whether the cluster answers reads in time.
async fn watch_quorum(cluster: Cluster, has_quorum: watch::Sender<bool>) {
    let service = table::of(&cluster).name;
    let open = || Client::open_service(service, &cluster, client::new_id(), Options::default());
    let mut client = open();
    loop {
        let is_answered = {
            // Any linearizable read would do. The answer of the service does not matter.
            let mut read = std::pin::pin!(client.query(Bytes::new()));
            match timeout(READ_TIMEOUT, &mut read).await {
                Ok(answer) => answer.is_ok(),
                Err(_) => {
                    has_quorum.send_replace(false);
                    read.await.is_ok()
                }
            }
        };
        has_quorum.send_replace(is_answered);
        sleep(READ_INTERVAL).await;
        // A client that all members have refused stays closed.
        if !is_answered {
            client = open();
        }
    }
}
