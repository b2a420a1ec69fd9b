//! The receiving end of the job queues. The event loop reads the peers' sockets while it waits.
//!
//! The tasks that read from peers run on a runtime that only the loop drives. A peer's message thus
//! wakes the loop's thread directly, and not first the main thread. While the loop is busy, the
//! messages wait in their sockets.
//!
//! Each turn takes jobs from both queues, so a peer's message waits for at most one turn of client
//! jobs, however many of them are queued. Otherwise, an overloaded leader would see the replies to
//! its heartbeats too late, and step down.

use std::future::poll_fn;
use std::iter::from_fn;
use std::task::Poll;
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::yield_now;

use super::jobs::{JobReceivers, QueuedJob};

/// The maximum number of jobs that one turn takes from the peers' queue.
const TURN_PEER_JOBS_MAX: usize = 1024;

/// The size of the peers' messages at which a turn takes no more. A turn's records share one
/// commit, and a backlog in a single commit would be held in memory several times over.
const TURN_PEER_BYTES: usize = 1 << 20;

/// The maximum number of jobs that one turn takes from the clients' queue. It equals the number of
/// small jobs in the common budget, so that the other budgets do not lengthen a turn. Longer turns
/// would raise the throughput, but delay the heartbeats of a leader with little CPU time.
const TURN_CLIENT_JOBS_MAX: usize = 512;

pub(super) struct Inbox {
    jobs: JobReceivers,
    runtime: Runtime,
}

impl Inbox {
    pub(super) fn new(jobs: JobReceivers) -> Inbox {
        let runtime = Builder::new_current_thread().enable_all().build();
        Inbox { jobs, runtime: runtime.expect("a starting node has free file descriptors") }
    }

    /// Returns the runtime for the tasks that read from peers.
    pub(super) fn runtime(&self) -> Handle {
        self.runtime.handle().clone()
    }

    /// Adds the jobs that have arrived to `turn`, without waiting.
    pub(super) fn take(&mut self, turn: &mut Vec<QueuedJob>) {
        // The first yield polls the sockets, and the second runs the tasks that the poll has woken.
        self.runtime.block_on(async {
            yield_now().await;
            yield_now().await;
        });
        fill(&mut self.jobs, turn);
    }

    /// Waits for jobs, and adds them to the empty `turn`. Returns their number, which is 0 if both
    /// queues are closed, or `None` after the timeout.
    pub(super) fn wait(&mut self, turn: &mut Vec<QueuedJob>, timeout: Duration) -> Option<usize> {
        // `block_on` reads no socket if a job is ready, so busy clients would starve the peers.
        if !self.jobs.clients.is_empty() || !self.jobs.peers.is_empty() {
            self.take(turn);
        }
        if !turn.is_empty() {
            return Some(turn.len());
        }
        let jobs = poll_fn(|context| {
            let peers = self.jobs.peers.poll_recv_many(context, turn, 1);
            if !turn.is_empty() {
                fill(&mut self.jobs, turn);
                return Poll::Ready(turn.len());
            }
            let clients = self.jobs.clients.poll_recv_many(context, turn, TURN_CLIENT_JOBS_MAX);
            let is_open = peers.is_pending() || clients.is_pending();
            if turn.is_empty() && is_open { Poll::Pending } else { Poll::Ready(turn.len()) }
        });
        self.runtime.block_on(async { tokio::time::timeout(timeout, jobs).await.ok() })
    }
}

/// Adds queued jobs to `turn`, up to the limits of a turn.
fn fill(jobs: &mut JobReceivers, turn: &mut Vec<QueuedJob>) {
    let mut bytes: usize = turn.iter().map(|queued| queued.bytes).sum();
    while turn.len() < TURN_PEER_JOBS_MAX
        && bytes < TURN_PEER_BYTES
        && let Ok(queued) = jobs.peers.try_recv()
    {
        bytes += queued.bytes;
        turn.push(queued);
    }
    turn.extend(from_fn(|| jobs.clients.try_recv().ok()).take(TURN_CLIENT_JOBS_MAX));
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use tokio::io::AsyncReadExt;

    use super::super::jobs::{Job, queue};
    use super::*;

    /// Fails if the sockets are read only while the queue is empty.
    #[test]
    fn a_busy_client_starves_no_peer() {
        let (clients, peers, jobs) = queue(false);
        let mut inbox = Inbox::new(jobs);
        let (mut sender, socket) = std::os::unix::net::UnixStream::pair().expect("two sockets");
        socket.set_nonblocking(true).expect("a socket");
        inbox.runtime().spawn(async move {
            tokio::net::UnixStream::from_std(socket).ok()?.read_u8().await.ok()?;
            peers.push_now(Job::Stop)
        });
        let mut jobs_in_a_turn = || {
            clients.push_now(Job::Committed);
            inbox.wait(&mut Vec::new(), Duration::from_secs(60))
        };
        assert_eq!(jobs_in_a_turn(), Some(1));
        sender.write_all(&[0]).expect("written");
        assert_eq!(jobs_in_a_turn(), Some(2));
    }

    /// Fails if a peer's job waits behind the clients' jobs, or if a turn takes all of those.
    #[test]
    fn peer_job_overtakes_a_backlog_of_client_jobs() {
        let (clients, peers, jobs) = queue(false);
        let mut inbox = Inbox::new(jobs);
        for _ in 0..1280 {
            clients.push_now(Job::Committed);
        }
        peers.push_now(Job::Stop);
        assert_eq!(next_turn(&mut inbox), (1, 512));
        assert_eq!(next_turn(&mut inbox), (0, 512));
        assert_eq!(next_turn(&mut inbox), (0, 256));
    }

    /// Fails if a turn takes no client jobs until the peers' queue is empty.
    #[test]
    fn backlog_of_peer_jobs_starves_no_client() {
        let (clients, peers, jobs) = queue(false);
        let mut inbox = Inbox::new(jobs);
        for _ in 0..1500 {
            peers.push_now(Job::Stop);
        }
        clients.push_now(Job::Committed);
        assert_eq!(next_turn(&mut inbox), (1024, 1));
        assert_eq!(next_turn(&mut inbox), (476, 0));
    }

    /// Fails if one turn takes a whole backlog of large messages, whether the loop was waiting for
    /// them or not.
    #[test]
    fn large_peer_messages_are_spread_over_turns() {
        let (_clients, peers, jobs) = queue(false);
        let mut inbox = Inbox::new(jobs);
        inbox.runtime().spawn(async move {
            for _ in 0..10 {
                peers.push(Job::Stop, TURN_PEER_BYTES / 4).await;
            }
        });
        let turns = [(); 3].map(|()| next_turn(&mut inbox).0);
        assert_eq!(turns, [4, 4, 2]);
    }

    /// Fails if an idle loop waits for only one of the queues.
    #[test]
    fn either_queue_wakes_an_idle_loop() {
        let (clients, peers, jobs) = queue(false);
        let mut inbox = Inbox::new(jobs);
        // The runtime runs these tasks only once the inbox waits.
        let sender = peers.clone();
        inbox.runtime().spawn(async move { sender.push_now(Job::Stop) });
        assert_eq!(next_turn(&mut inbox), (1, 0));
        let sender = clients.clone();
        inbox.runtime().spawn(async move { sender.push_now(Job::Committed) });
        assert_eq!(next_turn(&mut inbox), (0, 1));
    }

    /// Fails if one closed queue stops the loop, or if two do not.
    #[test]
    fn inbox_closes_with_its_last_queue() {
        let (clients, peers, jobs) = queue(false);
        let mut inbox = Inbox::new(jobs);
        drop(peers);
        assert_eq!(inbox.wait(&mut Vec::new(), Duration::from_millis(1)), None);
        drop(clients);
        assert_eq!(inbox.wait(&mut Vec::new(), Duration::from_secs(60)), Some(0));
    }

    /// Returns the numbers of peer jobs and client jobs in the next turn. In these tests, peers
    /// send `Stop`, and clients send `Committed`.
    fn next_turn(inbox: &mut Inbox) -> (usize, usize) {
        let mut turn = Vec::new();
        inbox.wait(&mut turn, Duration::from_secs(60));
        let peer_jobs = turn.iter().filter(|queued| matches!(queued.job, Job::Stop)).count();
        (peer_jobs, turn.len() - peer_jobs)
    }
}
