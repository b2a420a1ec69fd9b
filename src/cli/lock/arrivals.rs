//! Tells a signal for `lock` alone, which the command must get too, from one for the whole job.
//!
//! The kernel does not say who else has got a signal. So each of the three processes of `lock` (see
//! `front`) reports its signals to the keeper, which combines those of one [`WINDOW`]:
//!
//! | reported by | sender | reach |
//! |---|---|---|
//! | the front alone | `kill PID`, `docker stop` | [`Reach::Front`] |
//! | the keeper, and not the sentinel | `kill $(pidof indelible)` | [`Reach::Lock`] |
//! | the front and the sentinel | Ctrl-C, `kill %1`, `timeout` | [`Reach::Group`] |
//! | the keeper and the sentinel | `systemctl stop`, a shutdown | [`Reach::All`] |

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rustix::process::Signal;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::time::Instant;

use super::descendants::{self, Id, Process};
use super::keeper::Front;
use super::signals::{self, FORWARDED, not_ignored};
use crate::cli::common::exit::Failure;
use crate::tools::signals::Signals;

/// The time within which a sender is taken to have signalled all its targets.
pub(super) const WINDOW: Duration = Duration::from_millis(500);

/// The bit of a report that marks the sentinel's. The others hold the number of the signal.
pub(super) const BY_SENTINEL: u8 = 0x80;

/// A process of `lock`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Receiver {
    Front,
    Keeper,
    Sentinel,
}

/// The processes to which a signal was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reach {
    /// The process that the user has started.
    Front,
    /// Processes of `lock`, and none of the command.
    Lock,
    /// The process group of the job.
    Group,
    /// Every process of the job that is in the control group of `lock`.
    All,
}

/// All copies of a signal that arrived within one [`WINDOW`].
pub(super) struct Sent {
    pub(super) signal: Signal,
    pub(super) reach: Reach,
    /// The arrival of the first copy.
    pub(super) at: Instant,
    /// The keeper's descendants at that time.
    pub(super) running: Vec<Process>,
    /// For [`Reach::All`], the processes that have left the control group of `lock`. The keeper
    /// fills this in when it acts on the signal.
    pub(super) outside: BTreeSet<Id>,
}

impl Sent {
    pub(super) fn new(signal: Signal, reach: Reach, at: Instant, running: Vec<Process>) -> Sent {
        Sent { signal, reach, at, running, outside: BTreeSet::new() }
    }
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
        let open = |front: Front| pipe::OpenOptions::new().open_receiver(front.reports_path());
        let reports = front.map(open).transpose().map_err(system)?;
        let (own, last_own) = (signals::open(&FORWARDED)?, Arc::default());
        for signal in not_ignored(&FORWARDED).map(Signal::as_raw) {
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
    pub(super) async fn next(&mut self) -> (Receiver, Signal) {
        tokio::select! {
            signal = self.own.next() => (Receiver::Keeper, signal),
            Some(report) = read_report(self.reports.as_mut()) => report,
        }
    }
}

/// Returns `None` if there is no pipe, or all its writers have ended.
async fn read_report(pipe: Option<&mut pipe::Receiver>) -> Option<(Receiver, Signal)> {
    let report = pipe?.read_u8().await.ok()?;
    let receiver = if report & BY_SENTINEL == 0 { Receiver::Front } else { Receiver::Sentinel };
    Some((receiver, Signal::from_named_raw(i32::from(report & !BY_SENTINEL))?))
}

/// The signals whose window is open, oldest first, each with its receivers.
#[derive(Default)]
pub(super) struct Windows(Vec<(Sent, Vec<Receiver>)>);

impl Windows {
    pub(super) fn record(&mut self, receiver: Receiver, signal: Signal) {
        if let Some((_, receivers)) = self.0.iter_mut().find(|(sent, _)| sent.signal == signal) {
            return receivers.push(receiver);
        }
        let at = Instant::now();
        let sent = Sent::new(signal, Reach::Front, at, descendants::running());
        self.0.push((sent, vec![receiver]));
    }

    /// The time at which the next window closes.
    pub(super) fn due(&self) -> Option<Instant> {
        self.0.first().map(|(sent, _)| sent.at + WINDOW)
    }

    /// Returns the oldest signal whose window has closed.
    pub(super) fn take_due(&mut self) -> Option<Sent> {
        while self.due()? <= Instant::now() {
            let (sent, receivers) = self.0.remove(0);
            let has = |receiver| receivers.contains(&receiver);
            let reach = match (has(Receiver::Sentinel), has(Receiver::Keeper)) {
                (false, false) => Reach::Front,
                (false, true) => Reach::Lock,
                (true, true) => Reach::All,
                (true, false) if has(Receiver::Front) => Reach::Group,
                // This one was not for `lock`, but for all shells, say.
                (true, false) => continue,
            };
            return Some(Sent { reach, ..sent });
        }
        None
    }
}
