//! Runs the event loop on two threads in turn, so that a slow commit does not block it.
//!
//! The active thread parks the loop and runs each commit itself, because waking another thread
//! would cost a tenth of the throughput on a fast disk. If the commit is slow, the standby thread
//! takes over the parked loop, and the two threads swap roles. While commits stay slow, the standby
//! is woken as soon as a commit begins.
//!
//! The second thread returns the loop at its next commit. Allocators keep a heap for each thread,
//! so a large state that is written on one thread and replaced on the other would fill two heaps.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::mpsc::Sender;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use super::EventLoop;
use super::jobs::{Job, JobQueue};
use crate::paxos::Committed;
use crate::server::erased::{AnyWal, NodeError};

/// The commit duration after which the standby thread may take over the loop.
const TAKEOVER_DELAY: Duration = Duration::from_millis(2);

/// The interval at which the standby thread checks for a slow commit, unless the node is idle.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A commit that has returned or panicked.
pub(super) struct FinishedCommit {
    pub(super) result: thread::Result<Committed<AnyWal>>,
    /// The duration of the commit, if it wrote records.
    pub(super) duration: Option<Duration>,
}

type Outcome = Result<(), NodeError>;

struct Threads {
    state: Mutex<State>,
    wake: Condvar,
    /// Sends a commit's result to the loop after the other thread has taken the loop over.
    ended: Sender<FinishedCommit>,
    jobs: JobQueue,
}

struct State {
    /// The loop while a commit runs, and the time after which the standby thread may take it.
    parked: Option<(Box<EventLoop>, Instant)>,
    /// Whether a commit has begun since the standby thread last checked.
    has_committed: bool,
    /// Whether the standby waits without a timeout.
    is_asleep: bool,
    /// The result or panic with which the loop has ended.
    outcome: Option<thread::Result<Outcome>>,
}

/// Runs the event loop on this thread and a standby thread until it ends. `jobs` is its queue.
///
/// # Errors
///
/// The outer error means that the standby thread cannot be started.
pub(crate) fn run(event_loop: EventLoop, jobs: JobQueue) -> std::io::Result<Outcome> {
    let state = State { parked: None, has_committed: false, is_asleep: false, outcome: None };
    let ended = event_loop.commit_sender.clone();
    let threads = Threads { state: Mutex::new(state), wake: Condvar::new(), ended, jobs };
    thread::scope(|scope| {
        crate::threads::spawn_scoped(scope, "node", || threads.work(None))?;
        threads.work(Some(Box::new(event_loop)));
        std::io::Result::Ok(())
    })?;
    let outcome = threads.state().outcome.take().expect("the loop has ended");
    Ok(outcome.unwrap_or_else(|panic| resume_unwind(panic)))
}

impl Threads {
    /// Alternates between running the loop and standing by, until the loop ends on either thread.
    fn work(&self, mut first: Option<Box<EventLoop>>) {
        let is_second = first.is_none();
        while let Some(event_loop) = first.take().or_else(|| self.stand_by()) {
            let outcome = catch_unwind(AssertUnwindSafe(|| self.drive(event_loop, is_second)));
            if let Some(outcome) = outcome.transpose() {
                self.state().outcome = Some(outcome);
                self.wake.notify_one();
            }
        }
    }

    /// Runs the loop and its commits. Returns `None` if the other thread has taken over.
    fn drive(&self, mut event_loop: Box<EventLoop>, is_second: bool) -> Option<Outcome> {
        let mut ended = None;
        loop {
            let commit = match event_loop.resume(ended.take()) {
                Ok(Some(commit)) => commit,
                Ok(None) => return Some(Ok(())),
                Err(error) => return Some(Err(error)),
            };
            let began = Instant::now();
            let has_records = commit.has_records();
            let is_slow = event_loop.batcher.commit_time() >= TAKEOVER_DELAY;
            self.park(event_loop, began, is_slow || is_second);
            let result = catch_unwind(AssertUnwindSafe(|| commit.run()));
            let end = FinishedCommit { result, duration: has_records.then(|| began.elapsed()) };
            let parked = self.state().parked.take();
            let Some((parked, _)) = parked else {
                // Send errors are ignored: they mean that the loop has ended.
                let _ = self.ended.send(end);
                let _ = self.jobs.push_now(Job::Committed);
                return None;
            };
            event_loop = parked;
            ended = Some(end);
        }
    }

    /// Offers the loop to the standby thread: at once if this thread `yields`, or after a delay.
    fn park(&self, event_loop: Box<EventLoop>, now: Instant, yields: bool) {
        let mut state = self.state();
        state.parked = Some((event_loop, if yields { now } else { now + TAKEOVER_DELAY }));
        state.has_committed = true;
        let wakes = std::mem::take(&mut state.is_asleep) || yields;
        drop(state);
        if wakes {
            self.wake.notify_one();
        }
    }

    /// Waits for a slow commit, and takes the loop. Returns `None` if the loop has ended.
    fn stand_by(&self) -> Option<Box<EventLoop>> {
        let mut state = self.state();
        while state.outcome.is_none() {
            if let Some((event_loop, _)) = state.parked.take_if(|(_, due)| *due <= Instant::now()) {
                return Some(event_loop);
            }
            state.is_asleep = !std::mem::take(&mut state.has_committed) && state.parked.is_none();
            state = if state.is_asleep {
                self.wake.wait(state).unwrap_or_else(PoisonError::into_inner)
            } else {
                self.wake
                    .wait_timeout(state, POLL_INTERVAL)
                    .unwrap_or_else(PoisonError::into_inner)
                    .0
            };
        }
        None
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // No code panics while it holds this lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
