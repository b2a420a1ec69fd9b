//! Monitors the cluster for all tabs: which nodes run, which node leads, and whether it answers.
//!
//! The gateway queries the cluster several times a second. Only a leader with a majority answers,
//! so a missing answer means that writes are stalled, even if all nodes run but are partitioned.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::Serialize;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::cached::Cached;
use super::log_id::LogId;
use super::query_client::QueryClient;
use crate::client::{self, ClusterIdentity, Probe, admin};
use crate::cluster::{Cluster, Member};
use crate::paxos::{NodeId, Slot};
use crate::server::now_ms;
use crate::wire::client::NodeStatus;

/// The interval between status requests to all nodes.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// The timeout for connecting to a node and reading its status.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The interval between checks of when the cluster last answered.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The time without an answer after which the gateway sends a health-check query.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The time that a health check may take before pages show that writes are stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

type Publisher = Arc<watch::Sender<Cached<State>>>;

/// The state of the nodes, as pages show it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct State {
    /// Whether each node runs, in ascending order of their ids. Empty until this is known.
    nodes: Vec<bool>,
    /// The ids of the nodes that run.
    #[serde(skip)]
    running: Vec<NodeId>,
    /// The leader that gave the last answer.
    leader: Option<u16>,
    /// The time at which the cluster stopped answering, in milliseconds since 1970.
    waiting_since: Option<u64>,
    /// The last change of the leader.
    change: Option<Change>,
    /// The reason why the nodes refuse the gateway, with the remedy.
    trouble: Option<String>,
}

/// A change of the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Change {
    at: u64,
    before: u16,
    /// Whether the former leader does not run any more.
    is_gone: bool,
    /// The milliseconds between the last answer before the change and the first answer after it.
    pause: u64,
}

/// The gateway's view of the nodes.
#[derive(Clone, Debug)]
pub(super) struct Nodes {
    pub(super) state: watch::Receiver<Cached<State>>,
    /// The first slot that no node has applied.
    end: watch::Receiver<Option<Slot>>,
    pub(super) log: watch::Receiver<LogId>,
}

impl Nodes {
    /// Spawns the tasks that monitor the nodes.
    pub(super) fn watch(cluster: &Cluster, client: &QueryClient, tasks: &mut JoinSet<()>) -> Nodes {
        let (publish, state) = watch::channel(Cached::default());
        let (publish_end, end) = watch::channel(None);
        let publish = Arc::new(publish);
        let (publish_log, log) = watch::channel(LogId::new(cluster));
        let room = (cluster.clone(), client.clone());
        tasks.spawn(poll_statuses(room, Arc::clone(&publish), publish_end, publish_log));
        tasks.spawn(watch_leader(cluster.clone(), client.clone(), publish));
        Nodes { state, end, log }
    }

    /// Waits for the first round of status requests, with a short timeout.
    pub(super) async fn until_polled(&self) {
        let mut state = self.state.clone();
        let _ =
            timeout(PROBE_TIMEOUT * 3 / 2, state.wait_for(|state| !state.nodes.is_empty())).await;
    }

    pub(super) async fn until_log(&self, condition: impl FnMut(&LogId) -> bool) {
        let has_ended = self.log.clone().wait_for(condition).await.is_err();
        if has_ended {
            std::future::pending().await
        }
    }

    /// Returns the end of the log, or a slot shortly before it. Waits until a node runs.
    pub(super) async fn end(&self) -> Slot {
        let mut end = self.end.clone();
        let end = end.wait_for(Option::is_some).await.ok().and_then(|end| *end);
        end.unwrap_or_default()
    }

    /// Waits for the next round of status requests, and returns the end of the log.
    pub(super) async fn next_end(&self) -> Slot {
        let mut end = self.end.clone();
        end.mark_unchanged();
        // The sender lives as long as the gateway.
        let _ = end.changed().await;
        self.end().await
    }

    /// Resolves only if the cluster's log provably ends before this slot.
    pub(super) async fn ends_before(&self, queries: &QueryClient, slot: Slot) {
        let mut end = self.end.clone();
        // The leader that answers has applied every slot that any page has seen.
        while end.borrow().is_none_or(|end| end < slot) && queries.check().await {
            // Wait for two status rounds, since the current round may predate the answer.
            for _ in 0..2 {
                end.mark_unchanged();
                let _ = end.changed().await;
            }
            let is_counted = {
                let state = self.state.borrow();
                state.leader.is_some_and(|leader| state.running.contains(&NodeId(leader)))
            };
            if is_counted && end.borrow().is_some_and(|end| end < slot) {
                return;
            }
        }
        std::future::pending().await
    }
}

async fn poll_statuses(
    (cluster, queries): (Cluster, QueryClient),
    publish: Publisher,
    publish_end: watch::Sender<Option<Slot>>,
    publish_log: watch::Sender<LogId>,
) {
    let mut probes = BTreeMap::new();
    let identity = ClusterIdentity::of(&cluster);
    loop {
        let cluster = client::current(&cluster);
        let ask = |member: &Member| (member.clone(), probes.remove(&member.id));
        let asking: Vec<_> = cluster.nodes.iter().map(ask).collect();
        let asking = asking.into_iter().map(|(member, probe)| status(&cluster, member, probe));
        let answers = join_all(asking).await;
        let nodes: Vec<bool> = answers.iter().map(Option::is_some).collect();
        let statuses = || answers.iter().flatten().map(|(_, status)| status);
        let running: Vec<NodeId> = statuses().map(|status| status.node).collect();
        let end = statuses().map(|status| status.applied).max();
        if end.is_some() {
            publish_end.send_replace(end);
        }
        let id = identity.id();
        for status in statuses() {
            publish_log.send_if_modified(|log| log.learn(status, id));
        }
        // The room has the lines of its first cluster, even if the nodes of another one answer.
        let is_cut_off = running.is_empty() || identity.is_overruled();
        let trouble = queries.refusal().filter(|_| is_cut_off).map(|cause| {
            format!(
                "Cannot connect to the cluster: {cause}. Restart `indelible web` with the current \
                 cluster file and certificate."
            )
        });
        if let Some(trouble) = trouble.as_ref().filter(|_| publish.borrow().trouble.is_none()) {
            tracing::warn!("{trouble}");
        }
        publish.send_if_modified(|state| {
            state.set(State { nodes, running, trouble, ..State::clone(state) })
        });
        probes = answers.into_iter().flatten().map(|(probe, it)| (it.node, probe)).collect();
        sleep(STATUS_INTERVAL).await;
    }
}

/// Asks a node for its status, and reuses the previous connection if that still works.
async fn status(
    cluster: &Cluster,
    member: Member,
    previous: Option<Probe>,
) -> Option<(Probe, NodeStatus)> {
    if let Some(probe) = previous
        && let Ok(answer) = admin::status(probe).await
    {
        return Some(answer);
    }
    admin::status(Probe::find(cluster, &member, PROBE_TIMEOUT).await.ok()?).await.ok()
}

async fn watch_leader(cluster: Cluster, queries: QueryClient, publish: Publisher) {
    let (mut leader, mut answered_at): (Option<NodeId>, _) = (None, Instant::now());
    loop {
        sleep(POLL_INTERVAL).await;
        if queries.answered_at().elapsed() >= CHECK_INTERVAL {
            let mut check = std::pin::pin!(queries.check());
            let is_open = match queries.client().within(STALL_TIMEOUT, &mut check).await {
                Some(is_open) => is_open,
                None => {
                    let waiting_since =
                        Some(now_ms().saturating_sub(STALL_TIMEOUT.as_millis() as u64));
                    publish.send_if_modified(|state| {
                        state.set(State { waiting_since, ..State::clone(state) })
                    });
                    check.await
                }
            };
            if !is_open {
                return;
            }
        }
        let newest = queries.answered_at();
        if newest == answered_at {
            continue;
        }
        let pause = newest.duration_since(answered_at).as_millis() as u64;
        answered_at = newest;
        let leads = queries.leader().or(leader);
        let change = match leader.filter(|before| Some(*before) != leads) {
            Some(before) => Some(Change {
                at: now_ms(),
                before: before.0,
                is_gone: !is_running(&cluster, before).await,
                pause,
            }),
            None => None,
        };
        leader = leads;
        publish.send_if_modified(|state| {
            state.set(State {
                leader: leads.map(|node| node.0),
                waiting_since: None,
                change: change.or_else(|| state.change.clone()),
                ..State::clone(state)
            })
        });
    }
}

async fn is_running(cluster: &Cluster, node: NodeId) -> bool {
    Probe::find_node(cluster, node, PROBE_TIMEOUT).await.is_ok()
}
