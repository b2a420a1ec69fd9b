//! The event loop's job queues, and their backpressure.
//!
//! Clients and peers have separate FIFO queues and byte budgets, so that many clients cannot block
//! the peers. While a budget is used up, the server stops reading the sockets that use it, which
//! slows down the senders. Small reads and lease messages of clients have further budgets in the
//! clients' queue; see `connection::budgets`.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::watches::Watch;
use crate::node::{Event, NodeInput, Page};
use crate::paxos::{Change, ClientId, Members, NodeId, Slot};
use crate::rsm::ArchiveError;
use crate::server::connection::reply_queue::ReplyQueue;
use crate::server::erased::ServerNode;
use crate::server::transport::incoming::Sink;
use crate::wire::client::{Alert, NoChange, Order};

/// The size of the clients' common budget in bytes. Heartbeats and lease renewals wait for these
/// jobs, so even a node with little CPU time must handle them within an election timeout. A larger
/// job takes the whole budget.
const CLIENTS_BYTES_MAX: usize = 512 << 10;

/// The maximum size of waiting peer messages in bytes.
const PEERS_BYTES_MAX: usize = 16 << 20;

/// The minimum number of bytes that each job takes from its budget.
pub(crate) const JOB_BYTES: usize = 1 << 10;

/// The interval at which a reader asks again for a damaged page.
const REPAIR_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A job for the event loop.
#[derive(Debug)]
pub(crate) enum Job {
    /// An input from a peer, or from a thread or task of this node.
    Input(NodeInput),
    /// An event from a client, with the queue for the replies to that client.
    Client(NodeInput, ReplyQueue),
    /// A request for a page of the archive from this slot on. It has none during a repair.
    Page(Slot, PageFilter, oneshot::Sender<Option<Page>>),
    /// A call of the node, for a request that is answered within one turn of the loop.
    Call(NodeCall),
    /// A status request with this id, whose connection goes on reading. The loop answers it at
    /// once, because a client ignores the rejections that arrive before this answer.
    Barrier(u64, ReplyQueue),
    /// A client's watch of a query.
    Watch(Watch),
    /// A request for the alerts that the event loop knows.
    Alerts(oneshot::Sender<Vec<Alert>>),
    /// An order to inject a fault. The connection has already checked `--allow-faults`.
    Order(Order, oneshot::Sender<Result<(), String>>),
    /// A request to transfer leadership to the given member, or by default to the next eligible
    /// one. The result is sent when the transfer has ended.
    Handover(Option<NodeId>, oneshot::Sender<Result<(), String>>),
    /// A reconfiguration request, with the configuration number that the requester last saw. The
    /// result is sent when the change is decided or has failed.
    Change(u32, Change, oneshot::Sender<Result<(Slot, Members), NoChange>>),
    /// This client's connection ended.
    Disconnected(ClientId),
    /// The snapshot writer failed. The node must stop.
    Fail(Arc<ArchiveError>),
    /// A commit has finished on the other `node` thread. The job only wakes the loop.
    Committed,
    /// A request to settle the log and stop the event loop.
    Stop,
}

/// A closure that the event loop runs at the end of a turn, after the node has handled the turn's
/// events. The loop does nothing else meanwhile, so the closure must be brief.
pub(crate) struct NodeCall(Box<dyn FnOnce(&mut ServerNode) + Send>);

impl NodeCall {
    /// Returns the job that runs `call`, and the receiver of its result.
    fn job<T: Send + 'static>(
        call: impl FnOnce(&mut ServerNode) -> T + Send + 'static,
    ) -> (Job, oneshot::Receiver<T>) {
        let (answer, result) = oneshot::channel();
        let call = NodeCall(Box::new(move |node| {
            // A send error means that the requester is gone.
            let _ = answer.send(call(node));
        }));
        (Job::Call(call), result)
    }

    pub(super) fn run(self, node: &mut ServerNode) {
        (self.0)(node);
    }
}

impl fmt::Debug for NodeCall {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("NodeCall")
    }
}

/// Selects which entries an archive page contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PageFilter {
    /// Only the entries that the state machine shows to readers.
    Filtered,
    /// All entries, as they are stored.
    Raw,
}

/// A queued job with its share of the budget, which is released when the job is handled.
#[derive(Debug)]
pub(crate) struct QueuedJob {
    pub(crate) job: Job,
    /// The size of the message that the job came with, in bytes.
    pub(crate) bytes: usize,
    /// The job's arrival time, if statistics are enabled.
    pub(crate) arrived: Option<Instant>,
    _permit: Option<OwnedSemaphorePermit>,
}

/// A sender into a job queue. Clones share its budget.
#[derive(Clone, Debug)]
pub(crate) struct JobQueue {
    queue: mpsc::UnboundedSender<QueuedJob>,
    budget: Arc<Semaphore>,
    bytes_max: usize,
    is_timed: bool,
}

/// The receiving ends of the job queues.
#[derive(Debug)]
pub(crate) struct JobReceivers {
    /// The jobs of clients, and of this node's other threads.
    pub(crate) clients: mpsc::UnboundedReceiver<QueuedJob>,
    pub(crate) peers: mpsc::UnboundedReceiver<QueuedJob>,
}

/// Creates the queues. Returns the sender for clients, the sender for peers, and the receivers. A
/// timed queue records when each job arrives.
pub(crate) fn queue(is_timed: bool) -> (JobQueue, JobQueue, JobReceivers) {
    let (client_sender, clients) = mpsc::unbounded_channel();
    let (peer_sender, peers) = mpsc::unbounded_channel();
    (
        JobQueue::new(client_sender, CLIENTS_BYTES_MAX, is_timed),
        JobQueue::new(peer_sender, PEERS_BYTES_MAX, is_timed),
        JobReceivers { clients, peers },
    )
}

impl JobQueue {
    fn new(queue: mpsc::UnboundedSender<QueuedJob>, bytes_max: usize, is_timed: bool) -> JobQueue {
        JobQueue { queue, budget: Arc::new(Semaphore::new(bytes_max)), bytes_max, is_timed }
    }

    /// Returns a sender into the same queue, with a separate budget of this size.
    pub(crate) fn with_own_budget(&self, bytes_max: usize) -> JobQueue {
        JobQueue::new(self.queue.clone(), bytes_max, self.is_timed)
    }

    /// Queues a job of this size when the budget allows it. Returns `None` if the node has stopped.
    pub(crate) async fn push(&self, job: Job, bytes: usize) -> Option<()> {
        let arrived = self.is_timed.then(Instant::now);
        let share = bytes.clamp(JOB_BYTES, self.bytes_max) as u32;
        let budget = Arc::clone(&self.budget).acquire_many_owned(share).await.ok()?;
        self.queue.send(QueuedJob { job, bytes, arrived, _permit: Some(budget) }).ok()
    }

    /// Runs `call` in the event loop, as a job of this size, and returns its result. Returns `None`
    /// if the node has stopped.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        bytes: usize,
        call: impl FnOnce(&mut ServerNode) -> T + Send + 'static,
    ) -> Option<T> {
        let (job, result) = NodeCall::job(call);
        self.push(job, bytes).await?;
        result.await.ok()
    }

    /// Like [`call`](JobQueue::call), without waiting for the budget.
    pub(crate) async fn call_now<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut ServerNode) -> T + Send + 'static,
    ) -> Option<T> {
        let (job, result) = NodeCall::job(call);
        self.push_now(job)?;
        result.await.ok()
    }

    /// Fetches a page of the archive from this slot on. Waits while its first entry is repaired.
    /// Returns `None` if the node has stopped.
    pub(crate) async fn page(&self, first: Slot, filter: PageFilter) -> Option<Page> {
        loop {
            if let Some(page) = self.try_page(first, filter).await? {
                return Some(page);
            }
            tokio::time::sleep(REPAIR_POLL_INTERVAL).await;
        }
    }

    /// Like [`page`](JobQueue::page), but the inner value is `None` in place of the wait.
    pub(crate) async fn try_page(&self, first: Slot, filter: PageFilter) -> Option<Option<Page>> {
        let (answer, page) = oneshot::channel();
        self.push(Job::Page(first, filter, answer), 0).await?;
        page.await.ok()
    }

    /// Queues a job without waiting for the budget. Returns `None` if the node has stopped.
    pub(crate) fn push_now(&self, job: Job) -> Option<()> {
        self.queue.send(QueuedJob { job, bytes: 0, arrived: None, _permit: None }).ok()
    }
}

impl Sink for JobQueue {
    async fn take(&self, event: Event, bytes: usize) -> bool {
        self.push(Job::Input(event.into()), bytes).await.is_some()
    }

    async fn note_receiving(&self, from: NodeId) {
        self.push(Job::Input(NodeInput::Receiving(from)), 0).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if clients and peers share one budget.
    #[tokio::test]
    async fn a_full_client_budget_blocks_no_peer() {
        let (clients, peers, mut inbox) = queue(false);
        let mut queued = 0;
        let is_queued = |push: Option<Option<()>>| push == Some(Some(()));
        while is_queued(now(clients.push(Job::Input(Event::Heal.into()), 64 << 10)).await) {
            queued += 1;
        }
        assert_eq!(queued, 8);
        assert_eq!(now(peers.take(Event::Reset(NodeId(1)), 0)).await, Some(true));
        drop(inbox.clients.recv().await);
        assert!(
            is_queued(now(clients.push(Job::Input(Event::Heal.into()), 64 << 10)).await),
            "room again"
        );
    }

    /// Fails if a job that exceeds the budget waits forever, or if smaller jobs can starve it.
    #[tokio::test]
    async fn a_job_larger_than_the_budget_gets_its_turn() {
        let (clients, _, mut inbox) = queue(false);
        clients.push(Job::Committed, 0).await;
        let mut large = std::pin::pin!(clients.push(Job::Committed, 2 * CLIENTS_BYTES_MAX));
        assert_eq!(now(&mut large).await, None);
        assert_eq!(now(clients.push(Job::Committed, 0)).await, None);
        drop(inbox.clients.recv().await);
        assert_eq!(now(large).await, Some(Some(())));
    }

    /// Returns the result of a future if it is ready at once.
    async fn now<T>(future: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            value = future => Some(value),
            () = std::future::ready(()) => None,
        }
    }
}
