//! Signals that `lock` passes on to its command, and signals that end a process.
//!
//! A signal that is ignored at startup stays ignored, as `nohup` and background jobs expect.
//! Installing a handler would break that, because `exec` resets handled signals to their default.

use std::future::poll_fn;
use std::task::Poll;

use rustix::process::{Pid, Signal};
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::common::exit::Failure;

/// Signals that end a process.
pub(crate) const ENDING: [Signal; 3] = [Signal::INT, Signal::TERM, Signal::HUP];

/// Signals that `lock` passes on to its command.
pub(super) const FORWARDED: [Signal; 6] =
    [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];

/// Handlers for a set of signals, merged into one stream of signal numbers.
pub(super) struct Signals(Vec<(i32, tokio::signal::unix::Signal)>);

impl Signals {
    /// Installs handlers for the `signals` that are not ignored. Must run inside a tokio runtime.
    pub(super) fn open(signals: &[Signal]) -> Result<Signals, Failure> {
        let streams = not_ignored(signals).map(|number| {
            let stream = signal(SignalKind::from_raw(number));
            stream.map(|stream| (number, stream)).map_err(|error| Failure::system(&error))
        });
        Ok(Signals(streams.collect::<Result<_, _>>()?))
    }

    /// Waits for the next signal, and returns its number. Cancel safe.
    pub(super) async fn next(&mut self) -> i32 {
        poll_fn(|context| {
            for (number, stream) in &mut self.0 {
                if stream.poll_recv(context).is_ready() {
                    return Poll::Ready(*number);
                }
            }
            Poll::Pending
        })
        .await
    }
}

/// Resolves when a signal asks this process to end.
pub(crate) fn interrupted() -> Result<impl Future<Output = Failure>, Failure> {
    ended_by(&ENDING)
}

/// Waits for any of `signals`, and resolves to a failure with that signal's exit status.
pub(crate) fn ended_by(
    signals: &[Signal],
) -> Result<impl Future<Output = Failure> + use<>, Failure> {
    let mut signals = Signals::open(signals)?;
    Ok(async move { Failure::silent(status_of(signals.next().await)) })
}

/// Returns the exit status of a process that this signal has ended.
pub(super) fn status_of(signal: i32) -> u8 {
    128u8.saturating_add(u8::try_from(signal).unwrap_or(u8::MAX))
}

/// Returns the numbers of the signals that this process does not ignore.
pub(super) fn not_ignored(signals: &[Signal]) -> impl Iterator<Item = i32> {
    let ignored = std::fs::read_to_string("/proc/self/status").map_or(0, |text| ignored(&text));
    let numbers = signals.iter().map(|signal| signal.as_raw());
    numbers.filter(move |number| ignored >> (number - 1) & 1 == 0)
}

/// Whether a process ignores a signal.
pub(super) fn is_ignored_by(pid: Pid, signal: i32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{}/status", pid.as_raw_nonzero()));
    status.is_ok_and(|status| ignored(&status) >> (signal - 1) & 1 == 1)
}

/// Returns the mask of ignored signals from the text of `/proc/PID/status`. Bit 0 is signal 1.
fn ignored(status: &str) -> u64 {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if the bits are counted from 1, or if the mask of caught signals is read.
    #[test]
    fn ignored_signals_are_read_from_the_mask() {
        let status =
            "Name:\tx\nSigBlk:\t0000000000000000\nSigIgn:\t0000000000001003\nSigCgt:\tffff\n";
        let is_ignored = |signal: Signal| ignored(status) >> (signal.as_raw() - 1) & 1 == 1;
        assert!(is_ignored(Signal::HUP) && is_ignored(Signal::INT) && is_ignored(Signal::PIPE));
        assert!(!is_ignored(Signal::TERM) && !is_ignored(Signal::QUIT));
        assert_eq!(ignored("Name:\tx\n"), 0);
    }
}
