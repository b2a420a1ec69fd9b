//! Acquires locks in one of three ways: a single attempt, retries with backoff, or queueing.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::cleanup::{CleanupGuard, LockCall};
use super::{Error, LockClient, held_locks};
use crate::paxos::Slot;
use crate::services::lock::{Ask, By, Edge, Mode, Refusal, Said, Told};

/// The behaviour of a request while the locks are not free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Want {
    /// Gives up at once.
    Now,
    /// Repeats the request after random, growing waits, and when a notice reports that the locks
    /// are free. Gives up at the given time, if any.
    Again(Option<Instant>),
    /// Waits in the queue, until the given time if there is one.
    Queue(Option<Instant>),
}

/// The result of a request for locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// This session holds all the locks. Each lock has its token, in the order of the request.
    Granted(Vec<(Bytes, Slot)>),
    /// Another session holds one of the locks, or is ahead in its queue.
    Busy {
        /// The name of the lock.
        name: Bytes,
        /// The session that blocks the request.
        by: By,
        /// Whether the request waited until its time was up.
        timed_out: bool,
    },
    /// Waiting would cause a deadlock.
    Deadlock {
        /// The sessions in the cycle, each waiting for the next.
        cycle: Vec<Edge>,
        /// The number of edges omitted from `cycle`.
        left_out: u64,
    },
    /// The request breaks a rule of the service.
    Refused(Refusal),
}

/// The limit of the random wait between requests: its initial value and its maximum.
const BACKOFF_RANGE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(2));

/// The interval at which a queued session polls for its grant, in case the notice is lost.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl LockClient {
    /// Acquires all of these locks or none, and returns the result. A lock that the session already
    /// holds counts as acquired, and keeps its token.
    ///
    /// # Cancellation
    ///
    /// You can drop the future, for example with `tokio::time::timeout`. The client then leaves the
    /// queue in the background, and releases the locks that this call has newly acquired. The
    /// session and its other locks are not affected. The client's next request or query waits for
    /// this cleanup, so you can call `lock` again immediately. The same cleanup follows a call that
    /// fails because no response arrived in time.
    ///
    /// Dropping the client stops the cleanup. The locks are then released when the session expires.
    ///
    /// # Errors
    ///
    /// Fails if no response arrives in time, or the session has ended.
    pub async fn lock(&mut self, names: &[Bytes], want: Want) -> Result<Outcome, Error> {
        self.cleanup.barrier().wait(&self.session).await?;
        let (on_applied, first_slot) = oneshot::channel();
        let call = LockCall { names: names.to_vec(), may_wait: want != Want::Now, first_slot };
        let mut guard = CleanupGuard { client: self, call: Some(call) };
        let result = guard.client.acquire(names, want, on_applied).await;
        // After a timeout, the request may still be queued or granted.
        if !matches!(result, Err(Error::Silent(_) | Error::Refused(_))) {
            guard.call = None;
        }
        result
    }

    /// Sends the first request, whose slot goes to `on_applied`, and waits as `want` specifies.
    async fn acquire(
        &mut self,
        names: &[Bytes],
        want: Want,
        on_applied: oneshot::Sender<Slot>,
    ) -> Result<Outcome, Error> {
        let mode = match want {
            Want::Now => Mode::Now,
            Want::Again(_) => Mode::Retry,
            Want::Queue(_) => Mode::Queue,
        };
        let request = self.request(names, mode);
        let (asked, said) = self.session.call_reporting_slot(&request, on_applied).await?;
        match (want, said) {
            (Want::Again(until), said) => self.lock_again(names, until, said).await,
            (Want::Queue(until), Said::Queued { .. }) => {
                self.wait_in_queue(names, until, asked).await
            }
            (Want::Now | Want::Queue(_), said) => settled(said),
        }
    }

    fn request(&self, names: &[Bytes], mode: Mode) -> Ask {
        Ask::Lock { names: names.to_vec(), label: self.terms.label.clone(), mode }
    }

    /// Sends a further request for these locks, and returns the reply.
    async fn ask_for(&self, names: &[Bytes], mode: Mode) -> Result<Said, Error> {
        let (_, said) = self.session.call(&self.request(names, mode)).await?;
        Ok(said)
    }

    /// Retries with exponential backoff and full jitter, so that competing sessions do not retry in
    /// lockstep. A notice that the locks are free ends the wait at once. `said` is the reply to the
    /// first request.
    async fn lock_again(
        &mut self,
        names: &[Bytes],
        until: Option<Instant>,
        mut said: Said,
    ) -> Result<Outcome, Error> {
        let mut bound = BACKOFF_RANGE.0;
        loop {
            let Said::Busy { name, by } = said else { return settled(said) };
            let again = Instant::now() + bound.mul_f64(fastrand::f64());
            bound = (bound * 2).min(BACKOFF_RANGE.1);
            if until.is_some_and(|until| until <= again) {
                self.ask(&Ask::Cancel).await?;
                return Ok(Outcome::Busy { name, by, timed_out: true });
            }
            // Without a notice in time, the request is simply repeated.
            let _ = timeout_at(again, self.until_free(names)).await;
            said = self.ask_for(names, Mode::Retry).await?;
        }
    }

    async fn until_free(&mut self, wanted: &[Bytes]) {
        loop {
            match self.notices.recv().await {
                Told::Free { names } if names.iter().any(|name| wanted.contains(name)) => return,
                Told::Free { .. } | Told::Granted { .. } | Told::Broken { .. } => (),
            }
        }
    }

    /// Waits for the grant of the request that was queued in slot `asked`.
    async fn wait_in_queue(
        &mut self,
        names: &[Bytes],
        until: Option<Instant>,
        asked: Slot,
    ) -> Result<Outcome, Error> {
        loop {
            let poll_at = Instant::now() + POLL_INTERVAL;
            let wake = until.map_or(poll_at, |until| until.min(poll_at));
            tokio::select! {
                it = self.notices.recv() => {
                    if let Told::Granted { tokens } = it && is_grant_for(&tokens, names, asked) {
                        return Ok(Outcome::Granted(tokens));
                    }
                }
                () = sleep_until(wake) => {
                    if let Some(tokens) = self.granted(names).await? {
                        return Ok(Outcome::Granted(tokens));
                    }
                }
            }
            if until.is_some_and(|until| until <= Instant::now()) {
                return self.leave_queue(names).await;
            }
        }
    }

    /// Cancels a queued request after its timeout. A grant that won the race still counts.
    async fn leave_queue(&self, names: &[Bytes]) -> Result<Outcome, Error> {
        self.ask(&Ask::Cancel).await?;
        if let Some(tokens) = self.granted(names).await? {
            return Ok(Outcome::Granted(tokens));
        }
        let said = self.ask_for(names, Mode::Now).await?;
        let Said::Busy { name, by } = said else { return settled(said) };
        Ok(Outcome::Busy { name, by, timed_out: true })
    }

    /// Returns the tokens of these locks if this session holds all of them.
    async fn granted(&self, names: &[Bytes]) -> Result<Option<Vec<(Bytes, Slot)>>, Error> {
        let all = held_locks(&self.session).await?;
        let token = |name: &Bytes| all.iter().find(|(held, _)| held == name).cloned();
        Ok(names.iter().map(token).collect())
    }
}

/// Whether a grant notice answers the request for `names` that was applied in slot `asked`. The
/// notice of an earlier grant can arrive late, after its locks were released. Such a stale notice
/// has no token above `asked`.
fn is_grant_for(tokens: &[(Bytes, Slot)], names: &[Bytes], asked: Slot) -> bool {
    names.iter().all(|name| tokens.iter().any(|(held, _)| held == name))
        && tokens.iter().any(|(_, token)| *token > asked)
}

/// Converts a final reply to the outcome of the request.
fn settled(said: Said) -> Result<Outcome, Error> {
    match said {
        Said::Granted { tokens } => Ok(Outcome::Granted(tokens)),
        Said::Deadlock { cycle, left_out } => Ok(Outcome::Deadlock { cycle, left_out }),
        Said::Refused(refusal) => Ok(Outcome::Refused(refusal)),
        Said::Busy { name, by } => Ok(Outcome::Busy { name, by, timed_out: false }),
        _ => Err(Error::Foreign),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a notice counts although it is stale or names only some of the locks. Also fails if
    /// a notice is ignored because the session already held one of the locks.
    #[test]
    fn a_late_notice_grants_nothing() {
        let [a, b] = [Bytes::from_static(b"a"), Bytes::from_static(b"b")];
        let names = [a.clone(), b.clone()];
        let notice = |one, other| [(a.clone(), Slot(one)), (b.clone(), Slot(other))];
        assert!(is_grant_for(&notice(9, 9), &names, Slot(7)));
        assert!(is_grant_for(&notice(3, 9), &names, Slot(7)), "one was held already");
        assert!(!is_grant_for(&notice(3, 5), &names, Slot(7)), "granted before, and given back");
        assert!(!is_grant_for(&notice(9, 9)[..1], &names, Slot(7)));
    }
}
