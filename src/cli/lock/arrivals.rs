//! Tells a signal for `lock` alone, which the command must get too, from one for the whole job.
//!
//! The kernel does not say who else has got a signal. So each of the three processes of `lock` (see
//! `front`) reports its signals to the keeper, which combines those of one [`WINDOW`]:
//!
//! | reported by | sender | reach |
//! |---|---|---|
//! | the front or the keeper alone | `kill PID`, `docker stop` | [`Reach::Lock`] |
//! | the sentinel, and not the keeper | Ctrl-C, `kill %1`, `timeout` | [`Reach::Group`] |
//! | the keeper and another | `systemctl stop`, a shutdown | [`Reach::All`] |

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rustix::process::Signal;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::time::Instant;

use super::keeper::Front;
use super::signals::{FORWARDED, Signals, not_ignored};
use crate::cli::common::exit::Failure;

/// The time within which a sender is taken to have signalled all its targets.
pub(super) const WINDOW: Duration = Duration::from_millis(500);

/// The bit of a report that marks the sentinel's. The others hold the number of the signal.
const BY_SENTINEL: u8 = 0x80;

/// A process of `lock`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Receiver {
    Front,
    Keeper,
    Sentinel,
}

/// The processes to which a signal was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    /// `lock`, and no process of the command.
    Lock,
    /// The process group of the job.
    Group,
    /// Every process of the job.
    All,
}

/// All copies of a signal that arrived within one [`WINDOW`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sent {
    pub(super) signal: i32,
    pub(super) reach: Reach,
    /// The arrival of the first copy.
    pub(super) at: Instant,
}

/// Reports a signal of the front or the sentinel to the keeper.
pub(super) fn report(mut pipe: impl Write, receiver: Receiver, signal: i32) {
    let mark = if receiver == Receiver::Sentinel { BY_SENTINEL } else { 0 };
    // An error means that the job is over.
    let _ = pipe.write_all(&[mark | signal as u8]).and_then(|()| pipe.flush());
}

/// The signals of this process, and the reports of the others if it is a keeper.
pub(super) struct Arrivals {
    own: Signals,
    /// The number of this process's latest signal, or zero. `own` has it only a moment later.
    last_own: Arc<AtomicUsize>,
    reports: Option<pipe::Receiver>,
}

impl Arrivals {
    /// Must run inside a tokio runtime.
    pub(super) fn open(front: Option<Front>) -> Result<Arrivals, Failure> {
        let system = |error: io::Error| Failure::system(&error);
        // An inherited descriptor could not be closed by safe code, and the command would get it.
        let open = |Front { pid, reports }| {
            let path = format!("/proc/{}/fd/{reports}", pid.as_raw_nonzero());
            pipe::OpenOptions::new().open_receiver(path)
        };
        let reports = front.map(open).transpose().map_err(system)?;
        let (own, last_own) = (Signals::open(&FORWARDED)?, Arc::default());
        for signal in not_ignored(&FORWARDED) {
            let last_own = Arc::clone(&last_own);
            signal_hook::flag::register_usize(signal, last_own, signal as usize).map_err(system)?;
        }
        Ok(Arrivals { own, last_own, reports })
    }

    /// The latest signal of this process, even if [`Arrivals::next`] has not returned it yet.
    pub(super) fn last_own(&self) -> Option<Signal> {
        Signal::from_named_raw(self.last_own.load(Ordering::SeqCst) as i32)
    }

    /// Waits for the next signal at any process of `lock`. Cancel safe.
    pub(super) async fn next(&mut self) -> (Receiver, i32) {
        tokio::select! {
            signal = self.own.next() => (Receiver::Keeper, signal),
            Some(report) = read_report(self.reports.as_mut()) => report,
        }
    }
}

/// Returns `None` if there is no pipe, or all its writers have ended.
async fn read_report(pipe: Option<&mut pipe::Receiver>) -> Option<(Receiver, i32)> {
    let report = pipe?.read_u8().await.ok()?;
    let receiver = if report & BY_SENTINEL == 0 { Receiver::Front } else { Receiver::Sentinel };
    Some((receiver, i32::from(report & !BY_SENTINEL)))
}

/// The signals whose window is open: the first arrival and the receivers of each.
#[derive(Debug, Default)]
pub(super) struct Windows(BTreeMap<i32, (Instant, Vec<Receiver>)>);

impl Windows {
    pub(super) fn record(&mut self, (receiver, signal): (Receiver, i32), now: Instant) {
        let (_, receivers) = self.0.entry(signal).or_insert((now, Vec::new()));
        if !receivers.contains(&receiver) {
            receivers.push(receiver);
        }
    }

    /// The time at which the next window closes.
    pub(super) fn due(&self) -> Option<Instant> {
        self.0.values().map(|(at, _)| *at + WINDOW).min()
    }

    /// Returns the oldest signal whose window has closed.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<Sent> {
        let (signal, _) = self.0.iter().min_by_key(|(_, (at, _))| *at)?;
        let signal = Some(*signal).filter(|_| self.due() <= Some(now))?;
        let (at, receivers) = self.0.remove(&signal)?;
        let reach = if receivers.contains(&Receiver::Keeper) && receivers.len() > 1 {
            Reach::All
        } else if receivers.contains(&Receiver::Sentinel) {
            Reach::Group
        } else {
            Reach::Lock
        };
        Some(Sent { signal, reach, at })
    }
}

#[cfg(test)]
mod tests {
    use super::Receiver::{Front, Keeper, Sentinel};
    use super::*;

    /// Fails if the order of the copies matters, if two copies for one process count as a signal
    /// for all, or if a signal is judged before its window has closed.
    #[test]
    fn the_receivers_of_a_window_give_the_reach() {
        let cases: [(&[Receiver], Reach); 6] = [
            (&[Front], Reach::Lock),
            (&[Keeper, Keeper], Reach::Lock),
            (&[Front, Front, Sentinel], Reach::Group),
            (&[Sentinel, Front], Reach::Group),
            (&[Front, Keeper], Reach::All),
            (&[Keeper, Sentinel, Front], Reach::All),
        ];
        let at = Instant::now();
        for (receivers, reach) in cases {
            let mut windows = Windows::default();
            for (receiver, now) in receivers.iter().zip([at, at + WINDOW / 2, at + WINDOW / 2]) {
                windows.record((*receiver, 15), now);
                assert_eq!(windows.take_due(now), None);
            }
            windows.record((Front, 1), at + WINDOW / 2);
            assert_eq!(windows.take_due(at + WINDOW), Some(Sent { signal: 15, reach, at }));
            assert_eq!(windows.take_due(at + WINDOW), None);
        }
    }
}
