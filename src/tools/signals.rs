//! The signal handling of all long-running commands.
//!
//! - SIGINT and SIGTERM stop a command, even if it has inherited them as ignored. A script's
//!   background jobs ignore SIGINT, so Ctrl-C would otherwise stop only some of its processes.
//! - Under `nohup`, SIGHUP never stops a command. A server still reloads its files.
//! - Otherwise SIGHUP has two meanings: a closing terminal sends it to end its programs, and
//!   operators send it to make servers reload. A node exits only if it has just lost its terminal,
//!   and `web` never does. A command that has nothing to reload stops.
//! - Children can be waited for, even if SIGCHLD was inherited as ignored.
//! - A command whose work a signal leaves unfinished dies of that signal, because only then does a
//!   shell stop its script.
//!
//! Only `lock` keeps ignoring signals, because its job must inherit that. Every command unblocks
//! the signals above, and a job gets the inherited mask back.

use std::fs::{self, File};
use std::future::poll_fn;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};
use std::task::Poll;
use std::time::Duration;

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind, signal};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::threads;

const LOG_TARGET: &str = "indelible::cli::signals";

/// Interval between checks whether the controlling terminal still exists.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A SIGHUP later than this after the terminal closed means log rotation (as after `disown`).
const HUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether SIGHUP was ignored at startup. A handler replaces that setting.
static IS_NOHUP: LazyLock<bool> = LazyLock::new(|| Masks::read("self").ignores(Signal::HUP));

/// The number of the latest signal for [`stop_signal`], or 0.
static RECEIVED: LazyLock<Arc<AtomicUsize>> = LazyLock::new(Arc::default);

/// The signals that were blocked at startup.
static INHERITED_MASK: OnceLock<libc::sigset_t> = OnceLock::new();

/// Unblocks the signals that commands wait for: a mask survives `exec`. Must run before any thread
/// is started, because each thread has its own mask.
#[allow(unsafe_code)]
pub(crate) fn unblock() {
    // SAFETY: a set consists of integers, and both functions only write to the valid `set`.
    let set = unsafe {
        let mut set = std::mem::zeroed();
        libc::sigemptyset(&raw mut set);
        for signal in [Signal::INT, Signal::TERM, Signal::HUP, Signal::CHILD] {
            libc::sigaddset(&raw mut set, signal.as_raw());
        }
        set
    };
    INHERITED_MASK.get_or_init(|| change_mask(libc::SIG_UNBLOCK, set));
}

/// Starts a user's program with the signal mask that this process has inherited.
pub(crate) fn with_inherited_mask<T>(start: impl FnOnce() -> T) -> T {
    let Some(inherited) = INHERITED_MASK.get() else { return start() };
    let own = change_mask(libc::SIG_SETMASK, *inherited);
    let started = start();
    change_mask(libc::SIG_SETMASK, own);
    started
}

/// Changes the signal mask of this thread, and returns the previous one.
#[allow(unsafe_code)]
fn change_mask(how: i32, set: libc::sigset_t) -> libc::sigset_t {
    let mut previous = set;
    // SAFETY: both pointers are valid. The call fails only for an invalid `how`.
    unsafe { libc::pthread_sigmask(how, &raw const set, &raw mut previous) };
    previous
}

/// Replaces the inherited settings of a long-running command. Must run before any handler is
/// installed.
#[allow(unsafe_code)]
pub(crate) fn reset_inherited() {
    LazyLock::force(&IS_NOHUP);
    for signal in [Signal::INT, Signal::TERM, Signal::CHILD] {
        // SAFETY: the default action runs no code in this process, and replaces no handler.
        unsafe { libc::signal(signal.as_raw(), libc::SIG_DFL) };
    }
}

/// Returns the signals that stop a command that has nothing to reload. Under `nohup`, SIGHUP gets
/// no handler, so that child processes inherit it as ignored.
fn stopping() -> impl Iterator<Item = Signal> {
    [Signal::INT, Signal::TERM].into_iter().chain((!*IS_NOHUP).then_some(Signal::HUP))
}

/// Resolves when a signal stops a command that has nothing to reload. Must be called inside a tokio
/// runtime.
pub(crate) fn stop_signal() -> io::Result<impl Future<Output = ()>> {
    for number in stopping().map(Signal::as_raw) {
        signal_hook::flag::register_usize(number, Arc::clone(&RECEIVED), number as usize)?;
    }
    let signals = Signals::open(stopping())?;
    Ok(async move {
        // A signal may have come between the two registrations.
        if received().is_none() {
            signals.first().await;
        }
    })
}

/// Like [`stop_signal`], for a server, which handles SIGHUP separately.
pub(crate) fn server_stop_signal() -> io::Result<impl Future<Output = ()>> {
    Ok(Signals::open([Signal::INT, Signal::TERM])?.first())
}

/// Returns the latest signal since the call of [`stop_signal`], even if no task has seen it.
pub(crate) fn received() -> Option<Signal> {
    Signal::from_named_raw(RECEIVED.load(Ordering::SeqCst) as i32)
}

/// Terminates this process with a signal that it has handled. Returns only if that is impossible.
pub(crate) fn die_of(signal: i32) {
    // Process 1 cannot die of its own signal, and would abort.
    if std::process::id() != 1 {
        let _ = signal_hook::low_level::emulate_default_handler(signal);
    }
}

/// Runs `clean_up` and dies of the signal that stops a command, which may be blocked in a system
/// call. The result of `clean_up` lives until the end.
pub(crate) fn exit_after<T: 'static>(clean_up: fn() -> T) -> io::Result<()> {
    let mut signals = signal_hook::iterator::Signals::new(stopping().map(Signal::as_raw))?;
    let wait = move || {
        if let Some(number) = signals.forever().next() {
            let _kept = clean_up();
            die_of(number);
            std::process::exit(128 + number);
        }
    };
    threads::spawn("signals", wait).map(drop)
}

/// Handlers for a set of signals, merged into one stream.
pub(crate) struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    /// Installs the handlers. Must run inside a tokio runtime.
    pub(crate) fn open(signals: impl IntoIterator<Item = Signal>) -> io::Result<Signals> {
        let open = |number: Signal| Ok((number, signal(SignalKind::from_raw(number.as_raw()))?));
        signals.into_iter().map(open).collect::<io::Result<_>>().map(Signals)
    }

    /// Waits for the next signal. Cancel safe.
    pub(crate) async fn next(&mut self) -> Signal {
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

    async fn first(mut self) {
        self.next().await;
    }
}

/// The SIGHUP handler of a node. Without a handler, SIGHUP would kill the process.
pub(crate) struct Hangups {
    signal: unix::Signal,
    /// The terminal that ends this node when it closes.
    terminal: Terminal,
}

impl Hangups {
    /// Installs the handler. Must be called before any slow startup work.
    pub(crate) fn take() -> io::Result<Hangups> {
        let terminal = if *IS_NOHUP { Terminal::None } else { Terminal::find(None) };
        Ok(Hangups { signal: signal(SignalKind::hangup())?, terminal })
    }

    /// Returns when the terminal has closed; notifies `reopen` when logs were rotated.
    pub(crate) async fn end(mut self, reopen: Arc<Notify>) {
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

/// Resolves when this node is asked to stop, and notifies `reopen` on log rotation. Repeating
/// the same signal exits immediately. A different signal does not, because a terminal and a parent
/// process may each send one.
pub(crate) fn node_stop_signal(
    hangups: Hangups,
    reopen: Arc<Notify>,
) -> io::Result<impl Future<Output = ()>> {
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

/// The signal masks of a process. Bit 0 is signal 1.
#[derive(Clone, Copy, Default)]
pub(crate) struct Masks {
    ignored: u64,
    handled: u64,
}

impl Masks {
    /// Reads the masks of a process id, or of `self`. They are empty if the process is gone.
    pub(crate) fn read(process: impl std::fmt::Display) -> Masks {
        let status = fs::read(format!("/proc/{process}/status")).unwrap_or_default();
        Masks::parse(&String::from_utf8_lossy(&status))
    }

    fn parse(status: &str) -> Masks {
        let mask = |name: &str| {
            let digits = status.lines().find_map(|line| line.strip_prefix(name));
            digits.and_then(|it| u64::from_str_radix(it.trim(), 16).ok()).unwrap_or(0)
        };
        // A signal that a process takes with `sigwait` shows only as blocked or pending.
        let handled = mask("SigCgt:") | mask("SigBlk:") | mask("ShdPnd:");
        Masks { ignored: mask("SigIgn:"), handled }
    }

    #[cfg(test)]
    pub(crate) fn example(ignored: &[Signal], handled: &[Signal]) -> Masks {
        let mask = |signals: &[Signal]| signals.iter().map(|it| 1_u64 << (it.as_raw() - 1)).sum();
        Masks { ignored: mask(ignored), handled: mask(handled) }
    }

    pub(crate) fn ignores(self, signal: Signal) -> bool {
        self.ignored >> (signal.as_raw() - 1) & 1 == 1
    }

    pub(crate) fn handles(self, signal: Signal) -> bool {
        self.handled >> (signal.as_raw() - 1) & 1 == 1
    }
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
        let masks = Masks::parse(status);
        let ignored = [Signal::HUP, Signal::INT, Signal::PIPE].map(|it| masks.ignores(it));
        assert_eq!(ignored, [true, false, true]);
        assert!(!Masks::parse("").ignores(Signal::HUP));
    }
}
