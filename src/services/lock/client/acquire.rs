//! Acquires locks in one of three ways: a single attempt, retries with backoff, or queueing.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{Error, LockClient};
use crate::paxos::Slot;
use crate::services::lock::{Answer, Ask, By, Edge, Mode, Question, Refusal, Said, Told};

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
    /// Acquires all of these locks or none, and returns the result. After a failure, or if the
    /// future is dropped, the request is not sent again. An earlier copy may still be granted.
    ///
    /// # Errors
    ///
    /// Fails if no answer arrives in time, or the session has ended.
    pub async fn lock(&mut self, names: &[Bytes], want: Want) -> Result<Outcome, Error> {
        match want {
            Want::Now => settled(self.ask_for(names, Mode::Now).await?.1),
            Want::Again(until) => self.lock_again(names, until).await,
            Want::Queue(until) => self.lock_queued(names, until).await,
        }
    }

    /// Sends a request for these locks. Returns the reply and the slot of the request.
    async fn ask_for(&self, names: &[Bytes], mode: Mode) -> Result<(Slot, Said), Error> {
        let (names, label) = (names.to_vec(), self.terms.label.clone());
        self.session.call(&Ask::Lock { names, label, mode }).await
    }

    /// Retries with exponential backoff and full jitter, so that competing sessions do not retry in
    /// lockstep. A notice that the locks are free ends the wait at once.
    async fn lock_again(
        &mut self,
        names: &[Bytes],
        until: Option<Instant>,
    ) -> Result<Outcome, Error> {
        let mut bound = BACKOFF_RANGE.0;
        loop {
            let (_, said) = self.ask_for(names, Mode::Retry).await?;
            let Said::Busy { name, by } = said else { return settled(said) };
            let again = Instant::now() + bound.mul_f64(fastrand::f64());
            bound = (bound * 2).min(BACKOFF_RANGE.1);
            if until.is_some_and(|until| until <= again) {
                self.ask(&Ask::Cancel).await?;
                return Ok(Outcome::Busy { name, by, timed_out: true });
            }
            // Without a notice in time, the request is simply repeated.
            let _ = timeout_at(again, self.until_free(names)).await;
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

    async fn lock_queued(
        &mut self,
        names: &[Bytes],
        until: Option<Instant>,
    ) -> Result<Outcome, Error> {
        let (asked, said) = self.ask_for(names, Mode::Queue).await?;
        let Said::Queued { .. } = said else { return settled(said) };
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
        let (_, said) = self.ask_for(names, Mode::Now).await?;
        let Said::Busy { name, by } = said else { return settled(said) };
        Ok(Outcome::Busy { name, by, timed_out: true })
    }

    /// Returns the tokens of these locks if this session holds all of them.
    async fn granted(&self, names: &[Bytes]) -> Result<Option<Vec<(Bytes, Slot)>>, Error> {
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let mine = Question::Mine { session: self.id(), after };
            let Answer::Mine { held, next, .. } = self.question(&mine).await? else {
                return Err(Error::Foreign);
            };
            all.extend(held);
            after = next;
            if after.is_none() {
                break;
            }
        }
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
