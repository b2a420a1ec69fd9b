//! Signals that `lock` passes on to its command, and signals that end a process.
//!
//! A signal that is ignored at startup stays ignored, as `nohup` and background jobs expect.
//! Installing a handler would break that, because `exec` resets handled signals to their default.

use std::future::poll_fn;
use std::task::Poll;

use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

use crate::cli::common::exit::Failure;

/// Signals that end a process.
pub(crate) const ENDING: [Signal; 3] = [Signal::INT, Signal::TERM, Signal::HUP];

/// Signals that `lock` passes on to its command.
pub(super) const FORWARDED: [Signal; 6] =
    [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];

/// Handlers for a set of signals, merged into one stream.
pub(super) struct Signals(Vec<(Signal, tokio::signal::unix::Signal)>);

impl Signals {
    /// Installs handlers for the `signals` that are not ignored. Must run inside a tokio runtime.
    pub(super) fn open(signals: &[Signal]) -> Result<Signals, Failure> {
        let streams = not_ignored(signals).map(|number| {
            let stream = signal(SignalKind::from_raw(number.as_raw()));
            stream.map(|stream| (number, stream)).map_err(|error| Failure::system(&error))
        });
        Ok(Signals(streams.collect::<Result<_, _>>()?))
    }

    /// Waits for the next signal. Cancel safe.
    pub(super) async fn next(&mut self) -> Signal {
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
    Ok(async move { Failure::silent(status_of(signals.next().await.as_raw())) })
}

/// Returns the exit status of a process that this signal has ended.
pub(super) fn status_of(signal: i32) -> u8 {
    128u8.saturating_add(u8::try_from(signal).unwrap_or(u8::MAX))
}

/// Returns the failure for an end by this signal, or dies of it if it is SIGINT. After Ctrl-C, a
/// shell goes on with its script unless its child has died in that way.
pub(super) fn end_of(signal: i32) -> Failure {
    if signal == Signal::INT.as_raw() { die_of(signal) } else { Failure::silent(status_of(signal)) }
}

/// Terminates this process with a signal that it has handled. Returns only if that is impossible.
pub(crate) fn die_of(signal: i32) -> Failure {
    // Process 1 cannot die of its own signal, and would abort.
    if std::process::id() != 1 {
        crate::cli::common::logging::flush();
        let _ = signal_hook::low_level::emulate_default_handler(signal);
    }
    Failure::silent(status_of(signal))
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
