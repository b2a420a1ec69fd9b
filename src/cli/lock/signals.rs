//! Signals that `lock` passes on to its command, and signals that end a process.
//!
//! A signal that is ignored at startup stays ignored, as `nohup` and background jobs expect.
//! Installing a handler would break that, because `exec` resets handled signals to their default.

use rustix::process::Signal;

use crate::cli::common::exit::{Failure, die_of, status_of};
use crate::tools::signals::{Masks, Signals};

/// Signals that `lock` passes on to its command.
pub(super) const FORWARDED: [Signal; 6] =
    [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];

/// Installs handlers for the `signals` that are not ignored. Must run inside a tokio runtime.
pub(super) fn open(signals: &[Signal]) -> Result<Signals, Failure> {
    Signals::open(not_ignored(signals)).map_err(|error| Failure::system(&error))
}

/// Resolves to the signal that asks this process to end.
pub(super) fn interrupted() -> Result<impl Future<Output = Signal>, Failure> {
    let mut signals = open(&[Signal::INT, Signal::TERM, Signal::HUP])?;
    Ok(async move { signals.next().await })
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
