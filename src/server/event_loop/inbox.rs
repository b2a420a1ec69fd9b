//! The receiving end of the job queue. The event loop reads the peers' sockets while it waits here.
//!
//! The tasks that read from peers run on a runtime that only the loop drives. A peer's message thus
//! wakes the loop's thread directly, and not first the main thread. While the loop is busy, the
//! messages wait in their sockets.

use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::yield_now;

use super::jobs::QueuedJob;

/// The maximum number of jobs in one turn of the loop.
pub(super) const TURN_JOBS_MAX: usize = 1024;

pub(super) struct Inbox {
    jobs: UnboundedReceiver<QueuedJob>,
    runtime: Runtime,
}

impl Inbox {
    pub(super) fn new(jobs: UnboundedReceiver<QueuedJob>) -> Inbox {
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
        turn.extend(std::iter::from_fn(|| self.jobs.try_recv().ok()).take(TURN_JOBS_MAX));
    }

    /// Waits for jobs, and adds them to the empty `turn`. Returns their number, which is 0 if the
    /// queue is closed, or `None` after the timeout.
    pub(super) fn wait(&mut self, turn: &mut Vec<QueuedJob>, timeout: Duration) -> Option<usize> {
        // `block_on` reads no socket if a job is ready, so busy clients would starve the peers.
        if !self.jobs.is_empty() {
            self.take(turn);
        }
        if !turn.is_empty() {
            return Some(turn.len());
        }
        let jobs = self.jobs.recv_many(turn, TURN_JOBS_MAX);
        self.runtime.block_on(async { tokio::time::timeout(timeout, jobs).await.ok() })
    }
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
}
