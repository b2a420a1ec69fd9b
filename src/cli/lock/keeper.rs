//! The *keeper* process of `lock -- COMMAND`, which owns the lock session and starts the command.
//!
//! No process of the command outlives the lock. The lock is lost if no quorum renews the session,
//! if somebody breaks the lock, or if the front process (see `front`) alone is killed or stopped.
//! The command's processes then get SIGTERM. SIGKILL follows before the servers can grant the lock
//! to another session. The keeper releases the lock once all those processes have exited. `stop`
//! has the rules for signals from outside.
//!
//! Printing can block, so the keeper sends signals first and prints from another thread.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use rustix::process::{self, Pid, Signal, WaitStatus, kill_process};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep_until, timeout};

use super::arrivals::Arrivals;
use super::descendants::{self, Running};
use super::front::{FRONT_VARIABLE, KEEPER, OWN_PROGRAM, REPORTS_VARIABLE};
use super::nested::{self, HOLDERS_VARIABLE};
use super::output::Output;
use super::printer::Printer;
use super::signals::status_of;
use super::stop::{Action, Remaining, Stop};
use crate::cli::common::exit::Failure;
use crate::client::Lease;
use crate::paxos::Slot;
use crate::services::lock::client::LockClient;
use crate::services::lock::{Answer, Question, Told};

/// The environment variable that passes the fencing token to the command.
const TOKEN_VARIABLE: &str = "INDELIBLE_LOCK_TOKEN";

/// Remaining lease, in tenths of the time to live, at which the command gets SIGTERM and SIGKILL.
const TENTHS_LEFT: (u32, u32) = (4, 1);

/// Time between SIGTERM and SIGKILL while the lease is still valid.
const KILL_DELAY: Duration = Duration::from_secs(2);

/// Maximum wait at exit for queued messages to print, and for ending a session that lost its lock.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// How often per time to live the keeper checks that it still holds its locks. Polling is needed
/// because the notification of a broken lock can get lost.
const CHECKS_PER_TTL: u32 = 2;

/// Intervals between checks of killed processes: normally, and if some cannot be signalled.
const KILL_INTERVALS: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));

/// Interval between checks of the processes that have outlived the command.
const REMAINING_INTERVAL: Duration = Duration::from_millis(50);

/// The front process, as its keeper knows it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Front {
    pub(super) pid: Pid,
    /// The front's descriptor of the pipe of `arrivals`.
    pub(super) reports: i32,
}

/// Returns the front if this process is a keeper. Also asks the kernel to send SIGTERM to the
/// keeper when the front exits.
pub(super) fn front() -> Result<Option<Front>, Failure> {
    let Some(front) = std::env::var_os(FRONT_VARIABLE) else { return Ok(None) };
    let front = front.to_str().and_then(|front| front.parse().ok()).and_then(Pid::from_raw);
    let system = |error: rustix::io::Errno| Failure::system(&error.into());
    process::set_parent_process_death_signal(Some(Signal::TERM)).map_err(system)?;
    rustix::thread::set_name(KEEPER).map_err(system)?;
    let reports = std::env::var(REPORTS_VARIABLE).ok().and_then(|number| number.parse().ok());
    if let (Some(pid), Some(reports)) = (front, reports)
        && process::getppid() == front
    {
        return Ok(Some(Front { pid, reports }));
    }
    // The front died before the parent-death signal was set up. No command is running yet.
    Err(Failure::silent(status_of(Signal::KILL.as_raw())))
}

/// The state of the keeper when the locks are granted.
pub(super) struct Granted<'t> {
    pub(super) client: LockClient,
    pub(super) tokens: &'t [(Bytes, Slot)],
    pub(super) front: Pid,
    pub(super) arrivals: Arrivals,
    pub(super) output: Output,
}

/// Runs the command until it exits or the lock is lost, and then releases the lock.
pub(super) async fn run(granted: Granted<'_>, command: &[OsString]) -> Result<(), Failure> {
    let Granted { client, tokens, front, arrivals, output } = granted;
    let started = start(&client, tokens, command, &arrivals);
    let (command, printer) = match started.and_then(|command| Ok((command, Printer::start()?))) {
        Ok(started) => started,
        Err(error) => {
            descendants::send_to_all(Signal::KILL);
            let _ = client.end().await;
            return Err(Failure::system(&error));
        }
    };
    let (granted, session) = (tokens.to_vec(), client.id());
    printer.queue(move || output.granted_to_command(&granted, session));
    let mut supervisor = Supervisor {
        client,
        tokens,
        front,
        command,
        stop: Stop::new(front),
        stage: Stage::Running,
        out_of_reach: Vec::new(),
        reported: Vec::new(),
        is_given_up: false,
        stopped_alone: 0,
        printer,
        output,
    };
    let status = supervisor.until_it_ends(arrivals).await?;
    supervisor.finish(status).await
}

/// Starts the command in the shell's job, and then moves the keeper to its own Unix session.
fn start(
    client: &LockClient,
    tokens: &[(Bytes, Slot)],
    command: &[OsString],
    arrivals: &Arrivals,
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
        .env(HOLDERS_VARIABLE, nested::holders(client.id()))
        .env_remove(FRONT_VARIABLE)
        .env_remove(REPORTS_VARIABLE)
        .spawn()?;
    let child = Pid::from_child(&child);
    // A signal for the whole job has missed the command if it came before the spawn. The child
    // runs nothing before the `setsid`, so a second copy does no harm.
    if let Some(signal) = arrivals.last_own() {
        kill_process(child, signal)?;
    }
    process::setsid()?;
    Ok(child)
}

/// Waits until `at`, and checks that all tokens are still current. Without an answer, the locks
/// count as held, because lease expiry handles a lost quorum.
async fn is_held(client: &LockClient, tokens: &[(Bytes, Slot)], at: Instant) -> bool {
    sleep_until(at).await;
    for (name, token) in tokens {
        let check = Question::Check { name: name.clone(), token: *token };
        if let Ok(Answer::Check { current: false, .. }) = client.question(&check).await {
            return false;
        }
    }
    true
}

struct Supervisor<'t> {
    client: LockClient,
    tokens: &'t [(Bytes, Slot)],
    front: Pid,
    command: Pid,
    stop: Stop,
    stage: Stage,
    /// Processes of other users, which cannot be signalled.
    out_of_reach: Vec<Running>,
    /// The unsignallable processes in the most recent warning.
    reported: Vec<Running>,
    /// Whether the user sent a signal to stop waiting for the processes of other users.
    is_given_up: bool,
    /// Number of consecutive checks that found the front stopped but the command running.
    stopped_alone: u32,
    printer: Printer,
    output: Output,
}

/// The shutdown stage of the command's processes.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Stage {
    /// The processes run normally.
    Running,
    /// SIGTERM was sent. SIGKILL follows at the given time, or shortly before the lease expires.
    Terminating(StopReason, Option<Instant>),
    /// SIGKILL is sent repeatedly until no process is left.
    Killed(StopReason),
}

/// The reason why the processes of the command must end.
#[derive(Clone, Debug, PartialEq, Eq)]
enum StopReason {
    /// The lock is lost.
    Lost(String),
    /// A signal ended the command, so its remaining processes were not left behind on purpose.
    Signalled,
}

impl Supervisor<'_> {
    async fn until_it_ends(&mut self, mut arrivals: Arrivals) -> Result<WaitStatus, Failure> {
        let system = |error: std::io::Error| Failure::system(&error);
        let mut ended = signal(SignalKind::child()).map_err(system)?;
        let (mut changes, mut notifications) = (self.client.status(), self.client.notices());
        let check_interval = self.client.terms().ttl / CHECKS_PER_TTL;
        let mut check_at = Instant::now() + check_interval;
        loop {
            for (pid, status) in descendants::reap() {
                if pid == self.command {
                    self.stop.on_command_ended(status);
                }
            }
            self.enforce_lease();
            self.handle_signals();
            if let Some(status) = self.stop.status()
                && self.end_remaining()
            {
                return Ok(status);
            }
            let wake = self.next_deadline();
            tokio::select! {
                _ = ended.recv() => (),
                arrival = arrivals.next() => self.stop.on_arrival(arrival),
                notification = notifications.recv() => self.on_notification(notification),
                // `changed` cannot fail while the session exists.
                _ = changes.changed() => (),
                () = sleep_until(wake) => (),
                held = is_held(&self.client, self.tokens, check_at) => {
                    check_at = Instant::now() + check_interval;
                    if !held {
                        let why = StopReason::Lost("the servers have given it up".to_owned());
                        self.terminate(why, Some(KILL_DELAY));
                    }
                    self.check_front();
                }
            }
        }
    }

    /// Deals with the processes that have outlived the command. Returns whether the lock can go.
    fn end_remaining(&mut self) -> bool {
        let running = descendants::running();
        let is_abandoned = |it: &Running| self.is_given_up && self.out_of_reach.contains(it);
        if running.iter().all(is_abandoned) {
            return true;
        }
        match self.stop.remaining(&running).filter(|_| self.stage == Stage::Running) {
            Some(Remaining::Leave) => return true,
            Some(Remaining::Terminate) => self.terminate(StopReason::Signalled, Some(KILL_DELAY)),
            Some(Remaining::Wait) | None => (),
        }
        false
    }

    /// Signals the command's processes if the front died, or the lease is expiring.
    fn enforce_lease(&mut self) {
        if let Stage::Killed(_) = self.stage {
            // Kill again: a process may have forked before it was killed.
            self.out_of_reach = descendants::send_to_all(Signal::KILL);
            self.report_out_of_reach();
            return;
        }
        if process::getppid() != Some(self.front) {
            return self.kill(StopReason::Lost("`lock` itself was killed".to_owned()));
        }
        let now = Instant::now();
        match (self.client.lease(), &self.stage) {
            (Lease::Over, _) => self.kill(StopReason::Lost("the session is over".to_owned())),
            (_, Stage::Terminating(why, Some(until))) if *until <= now => self.kill(why.clone()),
            (Lease::Until(until), stage) => {
                let left = until.saturating_duration_since(now);
                let ttl = self.client.terms().ttl;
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

    /// Returns the time at which the loop must run next.
    fn next_deadline(&self) -> Instant {
        let is_waiting = self.stop.status().is_some() && self.stage == Stage::Running;
        let check = is_waiting.then(|| Instant::now() + REMAINING_INTERVAL);
        [check, self.stop.due()].into_iter().flatten().fold(self.lease_deadline(), Instant::min)
    }

    /// Returns the time at which `enforce_lease` must run next.
    fn lease_deadline(&self) -> Instant {
        let (now, ttl) = (Instant::now(), self.client.terms().ttl);
        let limit = match self.stage {
            Stage::Running => TENTHS_LEFT.0,
            Stage::Terminating(..) => TENTHS_LEFT.1,
            Stage::Killed(_) if self.out_of_reach.is_empty() => return now + KILL_INTERVALS.0,
            Stage::Killed(_) => return now + KILL_INTERVALS.1,
        };
        let by_lease = match self.client.lease() {
            Lease::Until(until) => until.checked_sub(ttl * limit / 10).unwrap_or(now),
            Lease::None | Lease::Over => now + ttl,
        };
        match &self.stage {
            Stage::Terminating(_, Some(until)) => by_lease.min(*until),
            Stage::Terminating(_, None) | Stage::Running | Stage::Killed(_) => by_lease,
        }
    }

    /// Terminates the command if only the front is stopped. Ctrl-Z stops the whole job, and a
    /// stopped job keeps its lock.
    fn check_front(&mut self) {
        let is_alone =
            descendants::is_stopped(self.front) && !descendants::is_stopped(self.command);
        self.stopped_alone = if is_alone { self.stopped_alone + 1 } else { 0 };
        if self.stopped_alone == CHECKS_PER_TTL {
            let why = "`lock` itself is stopped, but its command runs".to_owned();
            self.terminate(StopReason::Lost(why), Some(KILL_DELAY));
        }
    }

    fn on_notification(&mut self, notification: Told) {
        if let Told::Broken { name, token, by, reason } = notification
            && self.tokens.contains(&(name.clone(), token))
        {
            self.terminate(StopReason::Lost(Output::broken(&name, &by, &reason)), Some(KILL_DELAY));
        }
    }

    /// Sends SIGTERM to all descendants. SIGKILL follows after `grace`, or just before the lease
    /// expires.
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

    /// Carries out the signals whose reach is known by now.
    fn handle_signals(&mut self) {
        while let Some(action) = self.stop.next_action(self.command) {
            match (action, self.stage.clone()) {
                // The kernel has sent this signal because the front has ended.
                _ if process::getppid() != Some(self.front) => (),
                (Action::Forward(number), _) => {
                    // The command may have just exited, but its id is not reused before `wait`.
                    let _ = Signal::from_named_raw(number).map(|it| kill_process(self.command, it));
                }
                (Action::GiveUp, stage) => {
                    self.is_given_up = true;
                    match stage {
                        Stage::Running => self.kill(StopReason::Signalled),
                        Stage::Terminating(why, _) => self.kill(why),
                        Stage::Killed(_) => (),
                    }
                }
            }
        }
    }

    async fn finish(self, status: WaitStatus) -> Result<(), Failure> {
        let lost = match (self.stage, self.client.lease()) {
            (
                Stage::Terminating(StopReason::Lost(why), _) | Stage::Killed(StopReason::Lost(why)),
                _,
            ) => Some(why),
            (_, Lease::Over) => Some("the session is over".to_owned()),
            (_, Lease::Until(_) | Lease::None) => None,
        };
        self.printer.finish(DRAIN_TIMEOUT).await;
        if let Some(why) = lost {
            if !self.is_given_up {
                // Release the other locks of the session, if a quorum answers.
                let _ = timeout(DRAIN_TIMEOUT, self.client.end()).await;
            }
            // Let a stopped job continue, so that it can end.
            let _ = kill_process(self.front, Signal::CONT);
            return Err(self.output.lost(&why));
        }
        if let Err(error) = self.client.end().await {
            self.output.not_freed(&error, self.client.terms().ttl);
        }
        let code = match (status.exit_status(), status.terminating_signal()) {
            (Some(code), _) => code as u8,
            (None, Some(signal)) => status_of(signal),
            (None, None) => 1,
        };
        if code == 0 { Ok(()) } else { Err(Failure::silent(code)) }
    }
}
