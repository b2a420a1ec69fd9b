//! Signals that `lock` passes on to its command, and signals that end a process.
//!
//! A signal that is ignored at startup stays ignored, as `nohup` and background jobs expect.
//! Installing a handler would break that, because `exec` resets handled signals to their default.

use rustix::process::Signal;

use crate::cli::common::exit::{Failure, die_of, status_of};
use crate::tools::signals::Signals;

/// Signals that `lock` passes on to its command.
pub(super) const FORWARDED: [Signal; 6] =
    [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];

/// Installs handlers for the `signals` that are not ignored. Must run inside a tokio runtime.
pub(super) fn open(signals: &[Signal]) -> Result<Signals, Failure> {
    Signals::open(not_ignored(signals)).map_err(|error| Failure::system(&error))
}

/// Resolves to a failure with the exit status of the signal that asks this process to end.
pub(super) fn interrupted() -> Result<impl Future<Output = Failure>, Failure> {
    let mut signals = open(&[Signal::INT, Signal::TERM, Signal::HUP])?;
    Ok(async move { Failure::silent(status_of(signals.next().await.as_raw())) })
}

/// Returns the failure for an end by this signal, or dies of it if it is SIGINT. After Ctrl-C, a
/// shell goes on with its script unless its child has died in that way.
pub(super) fn end_of(signal: i32) -> Failure {
    if signal == Signal::INT.as_raw() { die_of(signal) } else { Failure::silent(status_of(signal)) }
}

/// Returns the signals that this process does not ignore.
pub(super) fn not_ignored(signals: &[Signal]) -> impl Iterator<Item = Signal> {
    let masks = Masks::read("self");
    signals.iter().copied().filter(move |signal| !masks.ignores(*signal))
}

/// What a process does with signals. Bit 0 is signal 1.
#[derive(Clone, Copy, Default)]
pub(super) struct Masks {
    ignored: u64,
    handled: u64,
}

impl Masks {
    pub(super) fn read(process: impl std::fmt::Display) -> Masks {
        let status = std::fs::read(format!("/proc/{process}/status")).unwrap_or_default();
        let status = String::from_utf8_lossy(&status);
        let mask = |name: &str| {
            let digits = status.lines().find_map(|line| line.strip_prefix(name));
            digits.and_then(|it| u64::from_str_radix(it.trim(), 16).ok()).unwrap_or(0)
        };
        // A signal that a process takes with `sigwait` shows only as blocked or pending.
        let handled = mask("SigCgt:") | mask("SigBlk:") | mask("ShdPnd:");
        Masks { ignored: mask("SigIgn:"), handled }
    }

    #[cfg(test)]
    pub(super) fn example(ignored: &[Signal], handled: &[Signal]) -> Masks {
        let mask = |signals: &[Signal]| signals.iter().map(|it| 1_u64 << (it.as_raw() - 1)).sum();
        Masks { ignored: mask(ignored), handled: mask(handled) }
    }

    pub(super) fn ignores(self, signal: Signal) -> bool {
        self.ignored >> (signal.as_raw() - 1) & 1 == 1
    }

    pub(super) fn handles(self, signal: Signal) -> bool {
        self.handled >> (signal.as_raw() - 1) & 1 == 1
    }
}
