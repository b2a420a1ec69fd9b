//! Follows the answer to a query about locks, once for all streams that watch it.
//!
//! Each answer is from a linearizable read. A node says when the next read is due. If it has no
//! room for another watch, the gateway polls.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender, WeakUnboundedSender};
use tokio::sync::watch;
use tokio::time::sleep;

use super::Gateway;
use super::page_window::QueryKind;
use super::service::lock;
use super::sse::RETRY_DELAY;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Takes the answer of each read, or `None` if it has failed.
type Watcher = watch::Sender<Option<Bytes>>;

/// The watched queries, each with the channel through which watchers join its task.
pub(super) type Watches = Mutex<BTreeMap<Bytes, WeakUnboundedSender<Watcher>>>;

/// Adds a watcher to the task of a query. The task ends when all results are dropped.
pub(super) fn join(gateway: &Arc<Gateway>, query: Bytes, new: Watcher) -> UnboundedSender<Watcher> {
    let mut watches = lock(&gateway.watches);
    let task = watches.get(&query).and_then(WeakUnboundedSender::upgrade).unwrap_or_else(|| {
        let (task, joining) = mpsc::unbounded_channel();
        watches.retain(|_, task| task.strong_count() > 0);
        watches.insert(query.clone(), task.downgrade());
        tokio::spawn(follow(Arc::clone(gateway), query, joining));
        task
    });
    // An error drops the watcher, which ends its stream.
    let _ = task.send(new);
    task
}

async fn follow(gateway: Arc<Gateway>, query: Bytes, mut joining: UnboundedReceiver<Watcher>) {
    let Ok(locks) = gateway.locks() else { return };
    let mut watchers = Vec::from_iter(joining.recv().await);
    while !joining.is_closed() {
        // Watchers join only before a read: one in flight may lack a change that they have seen.
        watchers.extend(std::iter::from_fn(|| joining.try_recv().ok()));
        let answer = locks.query_bytes(query.clone(), QueryKind::Item).await.ok();
        watchers.retain(|watcher| watcher.send(answer.clone()).is_ok());
        let due = async {
            let Some(answer) = answer else { return sleep(RETRY_DELAY).await };
            if locks.reader().changed(query.clone(), &answer).await.is_none() {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = due => {}
            new = joining.recv() => watchers.extend(new),
        }
    }
}
