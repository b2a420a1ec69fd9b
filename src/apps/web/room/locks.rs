//! Polls the lock service for the held locks, on behalf of all tabs.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::sleep;

use super::cached::Cached;
use super::frames::{HeldLock, Unreachable};
use super::text::shown;
use crate::cluster::Cluster;
use crate::services::lock::client::{LockClient, Terms};
use crate::services::lock::{Answer, Question};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

const SHOWN_MAX: usize = 50;

/// Publishes the list of held locks until all receivers are dropped.
pub(super) async fn watch(
    cluster: Cluster,
    publish: watch::Sender<Cached<Vec<HeldLock>>>,
    publish_unreachable: Arc<watch::Sender<Cached<Unreachable>>>,
) {
    // A read-only session needs no lease.
    let client = LockClient::open(&cluster, Terms { ttl: Duration::ZERO, ..Terms::default() });
    let question = Question::List { after: None, prefix: Bytes::new() };
    while !publish.is_closed() {
        let answer = client.question(&question).await;
        let locks = answer.is_err();
        publish_unreachable.send_if_modified(|it| it.set(Unreachable { locks, ..**it }));
        if let Ok(Answer::List { locks, .. }) = answer {
            let held = locks.into_iter().take(SHOWN_MAX).map(|(name, hold, waiting)| HeldLock {
                name: shown(&name),
                token: hold.token.0,
                holder: shown(&hold.label),
                since: hold.since_ms,
                waiting,
            });
            let held = held.collect();
            publish.send_if_modified(|shown| shown.set(held));
        }
        sleep(POLL_INTERVAL).await;
    }
}
