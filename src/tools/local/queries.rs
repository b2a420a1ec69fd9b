//! Sends queries and orders to the nodes of a local cluster, and waits until the cluster is ready.
//!
//! Each connection is reused for the next query, because a wait polls the nodes often.

use std::process::ExitStatus;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use tokio::task::JoinSet;

use super::idle::{self, Started, Verdict};
use super::local_cluster::{Error, LocalCluster};
use crate::client::Probe;
use crate::paxos::NodeId;
use crate::storage::disk::space::Space;
use crate::wire::client::{NodeStatus, Order};

/// The timeout of a status query, for every [`NODES_PER_TIMEOUT`] nodes on the machine.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

const NODES_PER_TIMEOUT: u16 = 8;

/// The number of log lines that an error quotes.
const LOG_TAIL_LINES: usize = 3;

/// The free space below which an error calls the disk full.
const FULL_DISK_BYTES: u64 = 1 << 20;

/// The initial polling interval.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// The maximum polling interval.
const PAUSE_MAX: Duration = Duration::from_millis(20);

type Connecting = BoxFuture<'static, Option<Probe>>;

impl LocalCluster {
    /// Asks all live nodes for their status concurrently. The answers are sorted by node, with
    /// `None` for a node that did not answer.
    pub async fn statuses(&mut self) -> Vec<Option<NodeStatus>> {
        let alive = self.alive();
        self.statuses_of(&alive).await
    }

    /// Like [`Self::statuses`], for these nodes.
    pub(crate) async fn statuses_of(&mut self, nodes: &[NodeId]) -> Vec<Option<NodeStatus>> {
        let mut asking = JoinSet::new();
        for node in nodes {
            let (probe, ask) = (self.take_probe(*node), self.connect(*node));
            let node = *node;
            asking.spawn(async move {
                let mut probe = match probe {
                    Some(probe) => probe,
                    None => ask.await?,
                };
                let status = probe.status().await.ok()?;
                Some((node, probe, status))
            });
        }
        let mut answers = vec![None; self.nodes.len()];
        while let Some(answer) = asking.join_next().await {
            if let Ok(Some((node, probe, status))) = answer {
                let at = usize::from(node.0);
                self.nodes[at].probe = Some(probe);
                answers[at] = Some(status);
            }
        }
        nodes.iter().map(|node| answers[usize::from(node.0)].take()).collect()
    }

    /// Asks a node for its status. Returns `None` if the node does not answer.
    pub async fn status(&mut self, node: NodeId) -> Option<NodeStatus> {
        let mut probe = self.probe(node).await?;
        let status = probe.status().await.ok()?;
        self.nodes[usize::from(node.0)].probe = Some(probe);
        Some(status)
    }

    /// Returns whether a node confirms that it has nothing left to write to its log.
    #[cfg(feature = "cli")]
    pub(crate) async fn has_written_all(&mut self, node: NodeId) -> bool {
        let Some(mut probe) = self.probe(node).await else { return false };
        let Ok(has_pending_writes) = probe.has_pending_writes().await else { return false };
        self.nodes[usize::from(node.0)].probe = Some(probe);
        !has_pending_writes
    }

    /// Returns the current leader according to the live nodes.
    pub async fn leader(&mut self) -> Option<NodeId> {
        let answers: Vec<NodeStatus> = self.statuses().await.into_iter().flatten().collect();
        idle::leader(&answers).map(|leader| leader.node)
    }

    /// Waits until a node leads, and returns it. Returns `None` if `timeout` ends first.
    #[cfg(feature = "cli")]
    pub(crate) async fn leader_within(&mut self, timeout: Duration) -> Option<NodeId> {
        let until = Instant::now() + timeout;
        let mut pause = Pause::default();
        while Instant::now() < until {
            if let Some(leader) = self.leader().await {
                return Some(leader);
            }
            pause.wait().await;
        }
        None
    }

    /// Sends an order, such as a fault injection, to a node. If the node refuses, the error holds
    /// the reason. An order that kills the node gets no answer.
    ///
    /// # Errors
    ///
    /// If the node refuses the order, or does not answer.
    pub async fn order(&mut self, node: NodeId, order: Order) -> Result<(), String> {
        let mut probe =
            self.probe(node).await.ok_or_else(|| "the node is not responding".to_owned())?;
        let outcome = probe.order(order).await.map_err(|error| error.to_string())?;
        self.nodes[usize::from(node.0)].probe = Some(probe);
        outcome
    }

    /// Asks all live nodes for their status, and returns whether the cluster is idle.
    pub async fn check_idle(&mut self) -> Verdict {
        let answers = self.statuses().await;
        idle::check_idle(self.cluster().members(), &answers)
    }

    /// Waits until a started node answers.
    ///
    /// # Errors
    ///
    /// If the node exits, or does not answer within `timeout`.
    pub async fn answers(&mut self, node: NodeId, timeout: Duration) -> Result<(), Error> {
        let until = Instant::now() + timeout;
        let mut pause = Pause::default();
        while self.status(node).await.is_none() {
            if !self.is_alive(node) || Instant::now() > until {
                return Err(self.failure_of(node));
            }
            pause.wait().await;
        }
        Ok(())
    }

    /// Waits until the cluster is idle: all live nodes follow one leader, and nothing is pending. A
    /// large cluster on a busy machine may take long, so `timeout` restarts whenever more nodes
    /// become ready.
    ///
    /// # Errors
    ///
    /// If a node exits meanwhile, or no further node becomes ready within `timeout`.
    pub async fn ready(&mut self, timeout: Duration) -> Result<(), Error> {
        let mut until = Instant::now() + timeout;
        let alive = self.alive();
        let (mut pause, mut furthest) = (Pause::default(), Started::default());
        loop {
            let began = Instant::now();
            let answers = self.statuses().await;
            if furthest.advance(&answers) {
                until = Instant::now() + timeout;
            }
            let why = match idle::check_idle(self.cluster().members(), &answers) {
                Verdict::Idle(_) => return Ok(()),
                Verdict::Holes(_) => "the log has gaps",
                Verdict::Busy(why) => why,
            };
            if let Some(dead) = alive.iter().find(|node| !self.is_alive(**node)) {
                return Err(self.failure_of(*dead));
            }
            if Instant::now() > until {
                return Err(Error::NotIdle(timeout, why));
            }
            pause.wait_after(began.elapsed()).await;
        }
    }

    /// Returns the error for a node that has exited or does not answer.
    pub(crate) fn failure_of(&mut self, node: NodeId) -> Error {
        let what = match self.ended(node) {
            Some(status) => self.describe_exit(status, &self.log(node)),
            None => format!("did not respond in time{}", quote_log(&self.log(node))),
        };
        Error::NotReady(node, what)
    }

    /// Describes the unexpected exit of a child with this log. The text follows the child's name.
    pub(crate) fn describe_exit(&self, status: ExitStatus, log: &str) -> String {
        // On a full disk, the child could not write the cause to its log.
        let disk = match Space::of(self.folder()) {
            Some(space) if space.free < FULL_DISK_BYTES => {
                format!("; the disk that holds {} is full", self.folder().display())
            }
            _ => String::new(),
        };
        format!("exited unexpectedly ({status}){disk}{}", quote_log(log))
    }

    async fn probe(&mut self, node: NodeId) -> Option<Probe> {
        match self.take_probe(node) {
            Some(probe) => Some(probe),
            None => self.connect(node).await,
        }
    }

    fn take_probe(&mut self, node: NodeId) -> Option<Probe> {
        self.nodes.get_mut(usize::from(node.0))?.probe.take()
    }

    /// Opens a new connection to a node.
    pub(crate) fn connect(&self, node: NodeId) -> impl Future<Output = Option<Probe>> + use<> {
        self.connector(node)()
    }

    /// Returns a function that opens connections to a node, and does not borrow the cluster.
    pub(crate) fn connector(&self, node: NodeId) -> impl Fn() -> Connecting + use<> {
        let address = self.places.get(usize::from(node.0)).map(|place| place.address.clone());
        let name = self.cluster().identity();
        let timeout = self.query_timeout.unwrap_or_else(|| {
            STATUS_TIMEOUT * u32::from((self.cluster().members() / NODES_PER_TIMEOUT).max(1))
        });
        move || {
            let (address, name) = (address.clone(), name.clone());
            Box::pin(async move { Probe::dial(&address?, &name, timeout).await.ok() })
        }
    }
}

/// Returns a clause that quotes the last lines of a log, or nothing if the log is empty.
fn quote_log(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    let tail = lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join(" | ");
    if tail.is_empty() { tail } else { format!("; the process log ends with: \"{tail}\"") }
}

/// An exponential backoff for polling a condition.
#[derive(Clone, Copy, Debug)]
pub struct Pause(Duration);

impl Default for Pause {
    fn default() -> Pause {
        Pause(PAUSE_MIN)
    }
}

impl Pause {
    /// Sleeps for the current pause, and multiplies the next pause by 1.5.
    pub async fn wait(&mut self) {
        self.wait_after(Duration::ZERO).await;
    }

    /// Like [`wait`](Pause::wait), but sleeps at least as long as the last check took. Polling a
    /// large cluster uses processor time that its nodes need to get ready.
    pub async fn wait_after(&mut self, check_time: Duration) {
        tokio::time::sleep(self.0.max(check_time)).await;
        self.0 = (self.0 * 3 / 2).min(PAUSE_MAX);
    }
}
