//! The two threads that take turns at the event loop, so that it never waits long for the disk.
//!
//! The thread that has the loop also runs its commits: on a fast disk, waking another thread would
//! cost a tenth of the rate. It parks the loop meanwhile. If the commit lasts, the other thread
//! takes the loop and goes on, and the first one stands by after its commit. While commits are
//! slow, the standby is woken at once.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::mpsc::Sender;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use super::EventLoop;
use super::jobs::{Job, JobQueue};
use crate::node;
use crate::paxos::{Committed, Wal};
use crate::rsm::StateMachine;

/// The duration from which on a commit is worth a change of threads.
const SLOW: Duration = Duration::from_millis(2);

/// The interval at which the standby looks for a slow commit, as long as there are commits.
const WATCH: Duration = Duration::from_millis(10);

/// A commit that has ended, or its panic; and its duration, if it wrote records.
pub(super) type Ended<W> = (thread::Result<Committed<W>>, Option<Duration>);

type Outcome<W> = Result<(), node::Error<<W as Wal>::Error>>;

struct Threads<W: Wal, M> {
    state: Mutex<State<W, M>>,
    wake: Condvar,
    /// Takes a commit to the loop after the other thread has taken that over.
    ended: Sender<Ended<W>>,
    jobs: JobQueue,
}

struct State<W: Wal, M> {
    /// The loop during a commit, and the time from which on the standby may take it.
    parked: Option<(Box<EventLoop<W, M>>, Instant)>,
    /// Whether a commit has begun since the standby last looked.
    has_committed: bool,
    /// Whether the standby waits without a timeout.
    is_asleep: bool,
    /// The end of the loop.
    outcome: Option<thread::Result<Outcome<W>>>,
}

/// Runs the loop on this thread and another one, until it ends. `jobs` is its queue.
///
/// # Errors
///
/// The outer error, if the system has no thread left.
pub(crate) fn run<W, M>(event_loop: EventLoop<W, M>, jobs: JobQueue) -> std::io::Result<Outcome<W>>
where
    W: Wal + Send,
    M: StateMachine + Send,
{
    let state = State { parked: None, has_committed: false, is_asleep: false, outcome: None };
    let ended = event_loop.ended.0.clone();
    let threads = Threads { state: Mutex::new(state), wake: Condvar::new(), ended, jobs };
    thread::scope(|scope| {
        let second = thread::Builder::new().name("node".to_owned());
        second.spawn_scoped(scope, || threads.work(None))?;
        threads.work(Some(Box::new(event_loop)));
        std::io::Result::Ok(())
    })?;
    let outcome = threads.state().outcome.take().expect("the loop has ended");
    Ok(outcome.unwrap_or_else(|panic| resume_unwind(panic)))
}

impl<W: Wal, M: StateMachine> Threads<W, M> {
    /// Has the loop or stands by, in turn, until the loop ends in either thread.
    fn work(&self, mut first: Option<Box<EventLoop<W, M>>>) {
        while let Some(event_loop) = first.take().or_else(|| self.stand_by()) {
            let outcome = catch_unwind(AssertUnwindSafe(|| self.drive(event_loop)));
            if let Some(outcome) = outcome.transpose() {
                self.state().outcome = Some(outcome);
                self.wake.notify_one();
            }
        }
    }

    /// Runs the loop and its commits. Returns `None` if the other thread has taken over.
    fn drive(&self, mut event_loop: Box<EventLoop<W, M>>) -> Option<Outcome<W>> {
        let mut ended = None;
        loop {
            let commit = match event_loop.resume(ended.take()) {
                Ok(Some(commit)) => commit,
                Ok(None) => return Some(Ok(())),
                Err(error) => return Some(Err(error)),
            };
            let (began, has_records) = (Instant::now(), commit.has_records());
            self.park(event_loop, began);
            let committed = catch_unwind(AssertUnwindSafe(|| commit.run()));
            let end = (committed, has_records.then(|| began.elapsed()));
            let parked = self.state().parked.take();
            let Some((parked, _)) = parked else {
                // Errors mean that the loop has ended.
                let _ = self.ended.send(end);
                let _ = self.jobs.push_now(Job::Committed);
                return None;
            };
            (event_loop, ended) = (parked, Some(end));
        }
    }

    fn park(&self, event_loop: Box<EventLoop<W, M>>, now: Instant) {
        let is_slow = event_loop.batcher.commit_time() >= SLOW;
        let mut state = self.state();
        state.parked = Some((event_loop, if is_slow { now } else { now + SLOW }));
        state.has_committed = true;
        let wakes = std::mem::take(&mut state.is_asleep) || is_slow;
        drop(state);
        if wakes {
            self.wake.notify_one();
        }
    }

    /// Waits for a slow commit, and takes the loop. Returns `None` if the loop has ended.
    fn stand_by(&self) -> Option<Box<EventLoop<W, M>>> {
        let mut state = self.state();
        while state.outcome.is_none() {
            if let Some((event_loop, _)) = state.parked.take_if(|(_, due)| *due <= Instant::now()) {
                return Some(event_loop);
            }
            state.is_asleep = !std::mem::take(&mut state.has_committed) && state.parked.is_none();
            state = if state.is_asleep {
                self.wake.wait(state).unwrap_or_else(PoisonError::into_inner)
            } else {
                self.wake.wait_timeout(state, WATCH).unwrap_or_else(PoisonError::into_inner).0
            };
        }
        None
    }

    fn state(&self) -> MutexGuard<'_, State<W, M>> {
        // Nothing panics while it has the lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
