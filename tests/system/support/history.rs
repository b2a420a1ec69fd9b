//! Helpers for tests of snapshots, log trims and state transfers.
//!
//! [`ChatWriter`] builds a long history. Other functions inspect the store of a dead node, to find
//! out whether the node died during a snapshot, a trim or a transfer.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use indelible::NodeStatus;
use indelible::client::Client;
use indelible::internals::services::chat::Message;
use indelible::internals::tools::local::LocalCluster;
use indelible::paxos::{ClientId, NodeId, Slot, Wal};
use indelible::storage::wal::Store;
use libtest_mimic::Failed;

use super::{TIMEOUT, until};

/// Node flags that make snapshots so frequent that one is always being written.
pub(crate) const PACE: [&str; 2] = ["--snapshot-every=50", "--margin-slots=20"];

/// The margin in [`PACE`].
const MARGIN_SLOTS: u64 = 20;

/// The size of a long message. About eight of them fit into one chunk of a transfer.
const LONG_BYTES: usize = 32 << 10;

/// A client that sends many messages.
pub(crate) struct ChatWriter {
    client: Client,
    said: u64,
}

impl ChatWriter {
    pub(crate) fn new(cluster: &LocalCluster) -> ChatWriter {
        ChatWriter {
            client: Client::open(cluster.cluster(), ClientId(fastrand::u128(..))),
            said: 0,
        }
    }

    /// Sends this number of long messages, and waits until all are acknowledged.
    pub(crate) async fn say_long(&mut self, count: u64) -> Result<(), Failed> {
        self.say(count, LONG_BYTES).await
    }

    /// Sends this number of messages with this size, and waits until all are acknowledged.
    pub(crate) async fn say(&mut self, count: u64, bytes: usize) -> Result<(), Failed> {
        let mut tickets = Vec::new();
        for number in self.said..self.said + count {
            let mut text = format!("{number} ").into_bytes();
            text.resize(bytes, b'x');
            let body = Message { sender: Bytes::from_static(b"teller"), text: text.into() };
            tickets.push(self.client.submit(body.encode()).await?);
        }
        self.said += count;
        for ticket in tickets {
            tokio::time::timeout(TIMEOUT, ticket.reply()).await??;
        }
        Ok(())
    }
}

/// Waits until this number of nodes answers, and all of them satisfy the condition.
pub(crate) async fn all_show(
    cluster: &mut LocalCluster,
    nodes: usize,
    shows: impl Fn(&NodeStatus) -> bool,
) -> Result<(), Failed> {
    let mut answers: Vec<NodeStatus> = Vec::new();
    let shown = until("the nodes are as expected", async || {
        answers = cluster.statuses().await.into_iter().flatten().collect();
        Ok(answers.len() == nodes && answers.iter().all(&shows))
    });
    shown.await.map_err(|failed| format!("{failed:?}: {answers:#?}").into())
}

/// Returns the highest log end among the live nodes. No dead node has decided a later slot.
pub(crate) async fn end(cluster: &mut LocalCluster) -> Slot {
    let answers = cluster.statuses().await;
    answers.into_iter().flatten().map(|status| status.end).max().unwrap_or_default()
}

/// Returns the node from which this node is fetching a snapshot.
pub(crate) async fn source(cluster: &mut LocalCluster, receiver: NodeId) -> Option<NodeId> {
    cluster.status(receiver).await?.transfer.map(|transfer| transfer.from)
}

/// Returns the slots of the snapshots in a store in ascending order.
pub(crate) fn snapshots(store: &Path) -> Vec<u64> {
    let names = names(store);
    let slots = names.iter().filter_map(|name| name.strip_suffix(".snap")?.parse().ok());
    let mut slots: Vec<u64> = slots.collect();
    slots.sort_unstable();
    slots
}

pub(crate) fn snapshot(store: &Path, slot: u64) -> PathBuf {
    store.join(format!("snapshots/{slot:020}.snap"))
}

/// Returns whether a store has a half-written snapshot, which still has a temporary name.
pub(crate) fn is_being_written(store: &Path) -> bool {
    names(store).iter().any(|name| name.starts_with(".tmp"))
}

/// Returns whether the log of a dead node holds slots that its snapshots make unnecessary. Then the
/// node died after a snapshot was durable, and before the log was trimmed.
pub(crate) fn owes_a_trim(store: &Path) -> Result<bool, Failed> {
    let trimmed = Store::open(store)?.load()?.trimmed();
    let older = snapshots(store).into_iter().rev().nth(1);
    Ok(older.is_some_and(|older| older.saturating_sub(MARGIN_SLOTS) > trimmed.0))
}

/// Returns whether a node's log output shows a state transfer that began and did not end.
pub(crate) fn ends_in_a_transfer(log: &str) -> bool {
    let (begins, ends) = ("whose log no longer contains the slots", "snapshot transfer ended");
    log.rfind(begins).is_some_and(|began| log.rfind(ends).is_none_or(|ended| ended < began))
}

fn names(store: &Path) -> Vec<String> {
    let Ok(entries) = fs::read_dir(store.join("snapshots")) else { return Vec::new() };
    let names = entries.flatten().map(|entry| entry.file_name());
    names.filter_map(|name| name.into_string().ok()).collect()
}
