//! The second process of `lock` with a command: it has the session, and starts the command.
//!
//! No process of the command outlives the lock. Three events end the lock while the command runs:
//! no quorum renews the session; somebody breaks the lock; or somebody kills or stops the front
//! alone (`front` shows the processes). Then all processes of the command get SIGTERM, and SIGKILL
//! before the servers can grant the lock to another session. The keeper releases the lock when no
//! process is left.
//!
//! The keeper sends signals before it prints anything, and another thread prints.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use rustix::process::{self, Pid, Signal, WaitStatus, kill_process};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep_until, timeout};

use super::descendants::{self, Running};
use super::front::{FRONT_VARIABLE, KEEPER, OWN_PROGRAM};
use super::nested::{self, HOLDERS_VARIABLE};
use super::output::Output;
use super::printer::Printer;
use super::signals::{Signals, status_of};
use crate::cli::common::exit::Failure;
use crate::client::Lease;
use crate::paxos::Slot;
use crate::services::lock::client::LockClient;
use crate::services::lock::{Answer, Question, Told};

/// The variable with the token, for the command.
const TOKEN_VARIABLE: &str = "INDELIBLE_LOCK_TOKEN";

/// Tenths of the time to live that are left when the command gets SIGTERM, and when it gets
/// SIGKILL.
const TENTHS_LEFT: (u32, u32) = (4, 1);

/// Time between SIGTERM and SIGKILL while the session still lives.
const GRACE: Duration = Duration::from_secs(2);

/// Time to wait for the end of a session whose lock was lost, and for messages to be printed.
const FAREWELL: Duration = Duration::from_millis(500);

/// Number of times per time to live that the keeper asks whether the lock is still held. The notice
/// that somebody has broken the lock may get lost.
const LOOKS: u32 = 2;

/// The pause between two looks at processes that were killed, and at those that cannot be killed.
const LOOK: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));

/// Returns the process id of the front, if this process is its keeper. From now on the kernel sends
/// SIGTERM to the keeper when the front ends.
pub(super) fn front() -> Result<Option<Pid>, Failure> {
    let Some(front) = std::env::var_os(FRONT_VARIABLE) else { return Ok(None) };
    let front = front.to_str().and_then(|front| front.parse().ok()).and_then(Pid::from_raw);
    let system = |error: rustix::io::Errno| Failure::system(&error.into());
    process::set_parent_process_death_signal(Some(Signal::TERM)).map_err(system)?;
    rustix::thread::set_name(KEEPER).map_err(system)?;
    if process::getppid() == front {
        return Ok(front);
    }
    // The front was killed before that. No command runs yet.
    Err(Failure::silent(status_of(Signal::KILL.as_raw())))
}

/// The state of the keeper when the locks are granted.
pub(super) struct Granted<'t> {
    pub(super) locker: LockClient,
    pub(super) tokens: &'t [(Bytes, Slot)],
    pub(super) front: Pid,
    /// Signals for the command.
    pub(super) signals: Signals,
    pub(super) output: Output,
}

/// Runs the command until it or the lock ends, and releases the lock.
pub(super) async fn run(granted: Granted<'_>, command: &[OsString]) -> Result<(), Failure> {
    let Granted { locker, tokens, front, signals, output } = granted;
    let started = start(&locker, tokens, command);
    let (command, printer) = match started.and_then(|command| Ok((command, Printer::start()?))) {
        Ok(started) => started,
        Err(error) => {
            descendants::send_to_all(Signal::KILL);
            let _ = locker.end().await;
            return Err(Failure::system(&error));
        }
    };
    let (granted, session) = (tokens.to_vec(), locker.id());
    printer.queue(move || output.granted_to_command(&granted, session));
    let mut supervisor = Supervisor {
        locker,
        tokens,
        front,
        command,
        status: None,
        stage: Stage::Running,
        out_of_reach: Vec::new(),
        reported: Vec::new(),
        is_given_up: false,
        stopped_alone: 0,
        printer,
        output,
    };
    let status = supervisor.until_it_ends(signals).await?;
    supervisor.finish(status).await
}

/// Starts the command in the job of the front, and then leaves this job.
fn start(
    locker: &LockClient,
    tokens: &[(Bytes, Slot)],
    command: &[OsString],
) -> std::io::Result<Pid> {
    let token = tokens.iter().map(|(_, token)| token.0).max().unwrap_or_default();
    descendants::adopt_orphans()?;
    let child = Command::new(OWN_PROGRAM)
        .arg0("indelible")
        .arg("tied")
        .arg("--parent")
        .arg(std::process::id().to_string())
        .arg("--")
        .args(command)
        .env(TOKEN_VARIABLE, token.to_string())
        .env(HOLDERS_VARIABLE, nested::holders(locker.id()))
        .env_remove(FRONT_VARIABLE)
        .spawn()?;
    process::setsid()?;
    Ok(Pid::from_child(&child))
}

/// Asks, at that time, whether all is still held. That nobody answers is no reason to act: the
/// lease will be.
async fn is_held(locker: &LockClient, tokens: &[(Bytes, Slot)], at: Instant) -> bool {
    sleep_until(at).await;
    for (name, token) in tokens {
        let check = Question::Check { name: name.clone(), token: *token };
        if let Ok(Answer::Check { current: false, .. }) = locker.question(&check).await {
            return false;
        }
    }
    true
}

struct Supervisor<'t> {
    locker: LockClient,
    tokens: &'t [(Bytes, Slot)],
    front: Pid,
    command: Pid,
    /// How the command ended, if it has.
    status: Option<WaitStatus>,
    stage: Stage,
    /// Processes of other users, which cannot be signalled.
    out_of_reach: Vec<Running>,
    /// Those of them that were reported last.
    reported: Vec<Running>,
    /// The user does not wait for them any more.
    is_given_up: bool,
    /// How many looks in a row found the front stopped, and the command not.
    stopped_alone: u32,
    printer: Printer,
    output: Output,
}

/// The stage of the processes of the command.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage {
    /// They run.
    Running,
    /// They were asked to end, and are killed at this time, or shortly before the lease expires.
    Terminating(StopReason, Option<Instant>),
    /// They are killed, again and again until none is left.
    Killed(StopReason),
}

/// The reason why the processes of the command must end.
#[derive(Clone, Debug, PartialEq, Eq)]
enum StopReason {
    /// The lock is lost.
    Lost(String),
    /// A signal has ended the command, so it has not left other processes behind on purpose.
    Signalled,
}

impl Supervisor<'_> {
    async fn until_it_ends(&mut self, mut signals: Signals) -> Result<WaitStatus, Failure> {
        let system = |error: std::io::Error| Failure::system(&error);
        let mut ended = signal(SignalKind::child()).map_err(system)?;
        let (mut standing, mut ear) = (self.locker.standing(), self.locker.ear());
        let look = self.locker.terms().ttl / LOOKS;
        let mut look_at = Instant::now() + look;
        loop {
            for (pid, status) in descendants::reap() {
                if pid == self.command {
                    self.status = Some(status);
                }
            }
            self.judge();
            if let Some(status) = self.status.filter(|_| self.is_over()) {
                return Ok(status);
            }
            let wake = self.next_judgement();
            tokio::select! {
                _ = ended.recv() => (),
                number = signals.next() => self.pass_on(number),
                told = ear.told() => self.on_notification(told),
                // This cannot fail while the session exists.
                _ = standing.changed() => (),
                () = sleep_until(wake) => (),
                held = is_held(&self.locker, self.tokens, look_at) => {
                    look_at = Instant::now() + look;
                    if !held {
                        let why = StopReason::Lost("the servers have given it up".to_owned());
                        self.terminate(why, Some(GRACE));
                    }
                    self.look_at_front();
                }
            }
        }
    }

    /// Whether nothing is left to wait for after the end of the command. Processes that it has left
    /// behind on purpose may run on.
    fn is_over(&self) -> bool {
        self.stage == Stage::Running || self.is_given_up || descendants::running().is_empty()
    }

    /// Reacts to the end of the front or of the command, and to a session that is about to end.
    fn judge(&mut self) {
        if let Stage::Killed(_) = self.stage {
            // A process may have started another one before it was killed.
            self.out_of_reach = descendants::send_to_all(Signal::KILL);
            self.report_out_of_reach();
            return;
        }
        if process::getppid() != Some(self.front) {
            return self.kill(StopReason::Lost("`lock` itself was killed".to_owned()));
        }
        if self.status.is_some_and(WaitStatus::signaled) && !descendants::running().is_empty() {
            self.terminate(StopReason::Signalled, Some(GRACE));
        }
        let now = Instant::now();
        match (self.locker.lease(), &self.stage) {
            (Lease::Over, _) => self.kill(StopReason::Lost("the session is over".to_owned())),
            (_, Stage::Terminating(why, Some(until))) if *until <= now => self.kill(why.clone()),
            (Lease::Until(until), stage) => {
                let left = until.saturating_duration_since(now);
                let ttl = self.locker.terms().ttl;
                let why = || {
                    StopReason::Lost(format!(
                        "no quorum has renewed the session for {:?}",
                        ttl - left
                    ))
                };
                if left <= ttl * TENTHS_LEFT.1 / 10 {
                    self.kill(why());
                } else if left <= ttl * TENTHS_LEFT.0 / 10 && *stage == Stage::Running {
                    self.terminate(why(), None);
                }
            }
            (Lease::None, _) => (),
        }
    }

    /// Returns the time of the next call of `judge`.
    fn next_judgement(&self) -> Instant {
        let (now, ttl) = (Instant::now(), self.locker.terms().ttl);
        let limit = match self.stage {
            Stage::Running => TENTHS_LEFT.0,
            Stage::Terminating(..) => TENTHS_LEFT.1,
            Stage::Killed(_) if self.out_of_reach.is_empty() => return now + LOOK.0,
            Stage::Killed(_) => return now + LOOK.1,
        };
        let by_lease = match self.locker.lease() {
            Lease::Until(until) => until.checked_sub(ttl * limit / 10).unwrap_or(now),
            Lease::None | Lease::Over => now + ttl,
        };
        match &self.stage {
            Stage::Terminating(_, Some(until)) => by_lease.min(*until),
            Stage::Terminating(_, None) | Stage::Running | Stage::Killed(_) => by_lease,
        }
    }

    /// Ends the command if somebody has stopped the front alone. Ctrl-Z stops the whole job, which
    /// keeps its lock.
    fn look_at_front(&mut self) {
        let is_alone =
            descendants::is_stopped(self.front) && !descendants::is_stopped(self.command);
        self.stopped_alone = if is_alone { self.stopped_alone + 1 } else { 0 };
        if self.stopped_alone == LOOKS {
            let why = "`lock` itself is stopped, but its command runs".to_owned();
            self.terminate(StopReason::Lost(why), Some(GRACE));
        }
    }

    fn on_notification(&mut self, told: Told) {
        if let Told::Broken { name, token, by, reason } = told
            && self.tokens.contains(&(name.clone(), token))
        {
            self.terminate(StopReason::Lost(Output::broken(&name, &by, &reason)), Some(GRACE));
        }
    }

    /// Sends SIGTERM to all processes. They are killed after the grace, or when the session is
    /// about to end.
    fn terminate(&mut self, why: StopReason, grace: Option<Duration>) {
        if self.stage == Stage::Running {
            self.out_of_reach = descendants::send_to_all(Signal::TERM);
            // A stopped process receives the signal only when it continues.
            descendants::send_to_all(Signal::CONT);
            self.report(&why, "SIGTERM");
            self.stage = Stage::Terminating(why, grace.map(|grace| Instant::now() + grace));
        }
    }

    fn kill(&mut self, why: StopReason) {
        self.out_of_reach = descendants::send_to_all(Signal::KILL);
        self.report(&why, "SIGKILL");
        self.stage = Stage::Killed(why);
    }

    fn report(&mut self, why: &StopReason, signal: &'static str) {
        if let StopReason::Lost(why) = why.clone() {
            let output = self.output;
            self.printer.queue(move || output.danger(&why, signal));
        }
        self.report_out_of_reach();
    }

    fn report_out_of_reach(&mut self) {
        if self.out_of_reach.iter().any(|it| !self.reported.contains(it)) {
            self.reported.clone_from(&self.out_of_reach);
            let (output, all) = (self.output, self.out_of_reach.clone());
            self.printer.queue(move || output.out_of_reach(&all));
        }
    }

    /// Passes a signal of the front on to the command.
    fn pass_on(&mut self, number: i32) {
        if process::getppid() != Some(self.front) {
            // The kernel has sent this signal because the front has ended.
            return;
        }
        if self.status.is_some() {
            self.is_given_up = true;
        } else if let Some(signal) = Signal::from_named_raw(number) {
            // The command may have ended just now. No other process can have its id before `wait`.
            let _ = kill_process(self.command, signal);
        }
    }

    async fn finish(self, status: WaitStatus) -> Result<(), Failure> {
        let lost = match (self.stage, self.locker.lease()) {
            (
                Stage::Terminating(StopReason::Lost(why), _) | Stage::Killed(StopReason::Lost(why)),
                _,
            ) => Some(why),
            (_, Lease::Over) => Some("the session is over".to_owned()),
            (_, Lease::Until(_) | Lease::None) => None,
        };
        self.printer.finish(FAREWELL).await;
        if let Some(why) = lost {
            if !self.is_given_up {
                // Release the other locks of the session, if a quorum answers.
                let _ = timeout(FAREWELL, self.locker.end()).await;
            }
            // Let a stopped job continue, so that it can end.
            let _ = kill_process(self.front, Signal::CONT);
            return Err(self.output.lost(&why));
        }
        if let Err(error) = self.locker.end().await {
            self.output.not_freed(&error, self.locker.terms().ttl);
        }
        let code = match (status.exit_status(), status.terminating_signal()) {
            (Some(code), _) => code as u8,
            (None, Some(signal)) => status_of(signal),
            (None, None) => 1,
        };
        if code == 0 { Ok(()) } else { Err(Failure::silent(code)) }
    }
}
