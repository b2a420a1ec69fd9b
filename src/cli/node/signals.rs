//! The signals of a node: they end it, or make it open its log file again.
//!
//! SIGHUP has two meanings. A terminal that closes sends it to its programs, which end. Log
//! rotation sends it to daemons, which open their logs again. A node looks at its controlling
//! terminal to tell the two apart: if it had one until now, the terminal has closed.

use std::fs::{self, File};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

const LOG_TARGET: &str = "indelible::cli::signals";

/// How often a node looks whether its terminal is still there.
const LOOK: Duration = Duration::from_secs(1);

/// A terminal that was lost so long ago has sent its signal: the node outlived it (`disown`).
const LOST: Duration = Duration::from_secs(5);

/// SIGHUP, which ends a process that does not take it.
pub(crate) struct Hangups {
    signal: Signal,
    /// The terminal that ends this node when it closes.
    terminal: Terminal,
}

impl Hangups {
    /// Takes them from now on: to be called before anything that takes long.
    pub(crate) fn take() -> io::Result<Hangups> {
        // To be read before the handler replaces it. `nohup` starts programs so.
        let is_nohup = is_ignored(SignalKind::hangup());
        let terminal = if is_nohup { Terminal::None } else { Terminal::find(None) };
        Ok(Hangups { signal: signal(SignalKind::hangup())?, terminal })
    }

    /// Returns when the terminal has closed; notifies `reopen` when logs were rotated.
    async fn end(mut self, reopen: Arc<Notify>) {
        loop {
            let is_tied = self.terminal != Terminal::None;
            let is_hangup = tokio::select! {
                _ = self.signal.recv() => true,
                () = sleep(LOOK), if is_tied => false,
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

/// Resolves when this process is asked to end; notifies `reopen` when its logs were rotated. The
/// same signal once more ends the process at once. (A terminal and a parent may send one each.)
pub(crate) fn stop(hangups: Hangups, reopen: Arc<Notify>) -> io::Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        let (kind, mut again) = tokio::select! {
            _ = interrupt.recv() => (SignalKind::interrupt(), interrupt),
            _ = terminate.recv() => (SignalKind::terminate(), terminate),
            () = hangups.end(reopen) => {
                tracing::info!(target: LOG_TARGET, "the terminal was closed: this node stops");
                (SignalKind::terminate(), terminate)
            }
        };
        tokio::spawn(async move {
            again.recv().await;
            // What a shell reports for a process that this signal has ended.
            std::process::exit(128 + kind.as_raw_value());
        });
    })
}

/// Calls this function at each SIGHUP, whatever else the signal means.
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
    /// There is none, or it does not matter.
    None,
    Open,
    /// It has closed, or its session has ended: at that time, or a little earlier.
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
            Some(Terminal::Lost(at)) if now.duration_since(at) < LOST => Terminal::Lost(at),
            Some(Terminal::Lost(_)) => Terminal::None,
        }
    }
}

/// Whether this process was started with that signal ignored.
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

    /// Fails if a node without a terminal ends at a hangup, or if a node that outlived its terminal
    /// ends at the next rotation of the logs.
    #[tokio::test]
    async fn a_terminal_is_lost_for_a_short_time_only() {
        let now = Instant::now();
        assert_eq!(Terminal::next(None, false, now), Terminal::None, "a daemon");
        assert_eq!(Terminal::next(Some(Terminal::None), true, now), Terminal::None);
        let open = Terminal::next(None, true, now);
        assert_eq!(Terminal::next(Some(open), true, now), Terminal::Open);
        let lost = Terminal::next(Some(open), false, now);
        assert_eq!(lost, Terminal::Lost(now));
        assert_eq!(Terminal::next(Some(lost), false, now + LOST / 2), lost);
        assert_eq!(Terminal::next(Some(lost), false, now + LOST), Terminal::None);
    }

    #[test]
    fn an_ignored_signal_is_found_in_the_mask() {
        let status = "Name:\tindelible\nSigBlk:\t0000000000000000\nSigIgn:\t0000000000001001\n";
        let ignored: Vec<i32> = (1..32).filter(|signal| ignores(status, *signal)).collect();
        assert_eq!(ignored, [1, 13]);
        assert!(!ignores("", 1));
    }
}
