//! The jobs for the node's thread, and the limits on waiting jobs.
//!
//! All jobs share one queue, so no job waits for a later one. Clients and peers have separate
//! budgets, so that many clients cannot block the peers. When a budget is spent, its sockets are
//! not read any more, which slows down the senders.

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use crate::node::Event;
use crate::paxos::{Change, ClientId, Members, NodeId, Slot};
use crate::rsm::{ArchiveError, Snapshot};
use crate::server::connection::reply_queue::ReplyQueue;
use crate::server::transport::incoming::Sink;
use crate::wire::client::{Entry, NoChange, NodeStatus, Order, Refusal};

/// The maximum size of waiting client jobs in bytes.
const CLIENTS_BYTES_MAX: usize = 8 << 20;

/// The maximum size of waiting peer messages in bytes.
const PEERS_BYTES_MAX: usize = 16 << 20;

/// The minimum number of bytes that each job takes from its budget.
const JOB_BYTES: usize = 1 << 10;

/// A job for the node's thread.
#[derive(Debug)]
pub(crate) enum Job {
    /// An event from a peer or from this node.
    Event(Event),
    /// A part of a message from this peer has arrived.
    Receiving(NodeId),
    /// An event from a client, whose answers go to this queue.
    Ask(Event, ReplyQueue),
    /// A request for a page of the archive from this slot on.
    Page(Slot, Reading, oneshot::Sender<(Slot, Vec<Entry>)>),
    /// A request for the node's status.
    Status(oneshot::Sender<NodeStatus>),
    /// A request for a snapshot of everything that is applied, for a backup.
    Snapshot(oneshot::Sender<Result<Snapshot, Refusal>>),
    /// An order that injects a fault. The node was started with permission for such orders.
    Order(Order, oneshot::Sender<Result<(), String>>),
    /// An order to hand over: to this member, or by default to the next one that can lead. The
    /// answer comes when the leadership transfer has ended.
    Handover(Option<NodeId>, oneshot::Sender<Result<(), String>>),
    /// A request for the members, with the first slot that they decide.
    Members(oneshot::Sender<(Slot, Members)>),
    /// An order to change the members, from somebody who knows this configuration. The answer comes
    /// when the change is decided, or when nothing changes.
    Change(u32, Change, oneshot::Sender<Result<(Slot, Members), NoChange>>),
    /// This client's connection ended.
    Gone(ClientId),
    /// The snapshot writer failed. The node must stop.
    Fail(Arc<ArchiveError>),
    /// A commit has ended on the other thread. The job only wakes the loop.
    Committed,
    /// An order to settle the log and end.
    Stop,
}

/// The entries that a page of the archive has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    /// Those that the state machine shows to readers.
    Filtered,
    /// All, as they are stored.
    Raw,
}

/// A queued job with its share of the budget, which is released when the job is handled.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) job: Job,
    /// The size of the message that the job came with, in bytes.
    pub(crate) bytes: usize,
    /// The time of the job's arrival, if somebody measures.
    pub(crate) arrived: Option<Instant>,
    _room: Option<OwnedSemaphorePermit>,
}

/// A sender into the job queue. Clones share its budget.
#[derive(Clone, Debug)]
pub(crate) struct JobQueue {
    queue: mpsc::UnboundedSender<Waiting>,
    room: Arc<Semaphore>,
    bytes_max: usize,
    is_timed: bool,
}

/// Creates the queue. Returns the sender for clients, the sender for peers, and the receiver. A
/// timed queue records when each job arrives.
pub(crate) fn queue(is_timed: bool) -> (JobQueue, JobQueue, mpsc::UnboundedReceiver<Waiting>) {
    let (queue, inbox) = mpsc::unbounded_channel();
    let lane = |bytes_max| JobQueue {
        queue: queue.clone(),
        room: Arc::new(Semaphore::new(bytes_max)),
        bytes_max,
        is_timed,
    };
    (lane(CLIENTS_BYTES_MAX), lane(PEERS_BYTES_MAX), inbox)
}

impl JobQueue {
    /// Queues a job of this size when the budget allows it. Returns `None` if the node has stopped.
    pub(crate) async fn push(&self, job: Job, bytes: usize) -> Option<()> {
        let arrived = self.is_timed.then(Instant::now);
        let share = bytes.clamp(JOB_BYTES, self.bytes_max) as u32;
        let room = Arc::clone(&self.room).acquire_many_owned(share).await.ok()?;
        self.queue.send(Waiting { job, bytes, arrived, _room: Some(room) }).ok()
    }

    /// Fetches a page of the archive from this slot on. Returns the first slot of the next page,
    /// and the entries. Returns `None` if the node has stopped.
    pub(crate) async fn page(&self, first: Slot, reading: Reading) -> Option<(Slot, Vec<Entry>)> {
        let (answer, page) = oneshot::channel();
        self.push(Job::Page(first, reading, answer), 0).await?;
        page.await.ok()
    }

    /// Queues a job without waiting for the budget. Returns `None` if the node has stopped.
    pub(crate) fn push_now(&self, job: Job) -> Option<()> {
        self.queue.send(Waiting { job, bytes: 0, arrived: None, _room: None }).ok()
    }
}

impl Sink for JobQueue {
    async fn take(&self, event: Event, bytes: usize) -> bool {
        self.push(Job::Event(event), bytes).await.is_some()
    }

    async fn note_receiving(&self, from: NodeId) {
        self.push(Job::Receiving(from), 0).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if clients and peers share one budget.
    #[tokio::test]
    async fn clients_that_fill_their_lane_keep_no_peer_out() {
        let (clients, peers, mut inbox) = queue(false);
        let mut queued = 0;
        let is_queued = |push: Option<Option<()>>| push == Some(Some(()));
        while is_queued(now(clients.push(Job::Event(Event::Heal), 1 << 20)).await) {
            queued += 1;
        }
        assert_eq!(queued, CLIENTS_BYTES_MAX >> 20);
        assert_eq!(now(peers.take(Event::Reset(NodeId(1)), 0)).await, Some(true));
        drop(inbox.recv().await);
        assert!(is_queued(now(clients.push(Job::Event(Event::Heal), 1 << 20)).await), "room again");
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
