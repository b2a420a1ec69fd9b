//! Signal handling of a node: shutdown, and reopening the log file.
//!
//! SIGHUP has two meanings: a closing terminal sends it to end its programs, and log rotation sends
//! it to make daemons reopen their logs. A node that has just lost its controlling terminal exits
//! on SIGHUP. Any other node reopens its log file.

use std::fs::{self, File};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

const LOG_TARGET: &str = "indelible::cli::signals";

/// Interval between checks whether the controlling terminal still exists.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A SIGHUP later than this after the terminal closed means log rotation (as after `disown`).
const HUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The SIGHUP handler. Without a handler, SIGHUP would kill the process.
pub(crate) struct Hangups {
    signal: Signal,
    /// The terminal that ends this node when it closes.
    terminal: Terminal,
}

impl Hangups {
    /// Installs the handler. Must be called before any slow startup work.
    pub(crate) fn take() -> io::Result<Hangups> {
        // `nohup` sets SIGHUP to ignored. Check that before the handler replaces the setting.
        let is_nohup = is_ignored(SignalKind::hangup());
        let terminal = if is_nohup { Terminal::None } else { Terminal::find(None) };
        Ok(Hangups { signal: signal(SignalKind::hangup())?, terminal })
    }

    /// Returns when the terminal has closed; notifies `reopen` when logs were rotated.
    pub(super) async fn end(mut self, reopen: Arc<Notify>) {
        loop {
            let is_tied = self.terminal != Terminal::None;
            let is_hangup = tokio::select! {
                _ = self.signal.recv() => true,
                () = sleep(POLL_INTERVAL), if is_tied => false,
            };
            self.terminal = Terminal::find(Some(self.terminal));
            match self.terminal {
                Terminal::Lost(_) if is_hangup => return,
                Terminal::None | Terminal::Open if is_hangup => reopen.notify_one(),
                Terminal::None | Terminal::Open | Terminal::Lost(_) => (),
            }
        }
    }
}

/// Resolves when this process is asked to stop, and notifies `reopen` on log rotation. Repeating
/// the same signal exits immediately. A different signal does not, because a terminal and a parent
/// process may each send one.
pub(crate) fn stop(hangups: Hangups, reopen: Arc<Notify>) -> io::Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        let (kind, mut again) = tokio::select! {
            _ = interrupt.recv() => (SignalKind::interrupt(), interrupt),
            _ = terminate.recv() => (SignalKind::terminate(), terminate),
            () = hangups.end(reopen) => {
                tracing::info!(target: LOG_TARGET, "shutting down because the terminal was closed");
                (SignalKind::terminate(), terminate)
            }
        };
        tokio::spawn(async move {
            again.recv().await;
            // Exit with the status that a shell reports for a process killed by this signal.
            std::process::exit(128 + kind.as_raw_value());
        });
    })
}

/// Runs `call` at every SIGHUP, in addition to the signal's other effects.
pub(crate) fn on_hangup(call: impl Fn() + Send + 'static) -> io::Result<()> {
    let mut hangup = signal(SignalKind::hangup())?;
    tokio::spawn(async move {
        while hangup.recv().await.is_some() {
            call();
        }
    });
    Ok(())
}

/// The controlling terminal of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Terminal {
    /// The process has no terminal, or ignores its closing.
    None,
    Open,
    /// The terminal closed, or its session ended, shortly before this time.
    Lost(Instant),
}

impl Terminal {
    fn find(before: Option<Terminal>) -> Terminal {
        Terminal::next(before, File::open("/dev/tty").is_ok(), Instant::now())
    }

    fn next(before: Option<Terminal>, is_open: bool, now: Instant) -> Terminal {
        match before {
            Some(Terminal::None) => Terminal::None,
            _ if is_open => Terminal::Open,
            None => Terminal::None,
            Some(Terminal::Open) => Terminal::Lost(now),
            Some(Terminal::Lost(at)) if now.duration_since(at) < HUP_TIMEOUT => Terminal::Lost(at),
            Some(Terminal::Lost(_)) => Terminal::None,
        }
    }
}

/// Whether this process was started with the signal `kind` ignored.
fn is_ignored(kind: SignalKind) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    ignores(&status, kind.as_raw_value())
}

fn ignores(status: &str, signal: i32) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.unwrap_or(0) >> (signal - 1) & 1 == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if SIGHUP ends a node without a terminal, or if log rotation ends a node that has
    /// outlived its terminal.
    #[tokio::test]
    async fn sighup_stops_a_node_only_just_after_its_terminal_closes() {
        let now = Instant::now();
        assert_eq!(Terminal::next(None, false, now), Terminal::None, "a daemon");
        assert_eq!(Terminal::next(Some(Terminal::None), true, now), Terminal::None);
        let open = Terminal::next(None, true, now);
        assert_eq!(Terminal::next(Some(open), true, now), Terminal::Open);
        let lost = Terminal::next(Some(open), false, now);
        assert_eq!(lost, Terminal::Lost(now));
        assert_eq!(Terminal::next(Some(lost), false, now + HUP_TIMEOUT / 2), lost);
        assert_eq!(Terminal::next(Some(lost), false, now + HUP_TIMEOUT), Terminal::None);
    }

    #[test]
    fn an_ignored_signal_is_found_in_the_mask() {
        let status = "Name:\tindelible\nSigBlk:\t0000000000000000\nSigIgn:\t0000000000001001\n";
        let ignored: Vec<i32> = (1..32).filter(|signal| ignores(status, *signal)).collect();
        assert_eq!(ignored, [1, 13]);
        assert!(!ignores("", 1));
    }
}
