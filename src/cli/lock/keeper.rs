//! The *keeper* process of `lock -- COMMAND`, which owns the lock session and starts the command.
//!
//! No process of the command outlives a lost lock. A lock is lost if no quorum renews the session,
//! if somebody breaks the lock, or if the front process (see `front`) alone is killed or stopped.
//! The command's processes then get SIGTERM. SIGKILL follows before the servers can grant the lock
//! to another session. The keeper releases the lock once all those processes have exited. `stop`
//! has the rules for signals from outside.

use std::ffi::OsString;
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::pin::pin;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use rustix::process::{self, Pid, Signal, WaitStatus, kill_process};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep_until, timeout};

use super::arrivals::{Arrivals, Reach, Receiver, Sent, WINDOW, Windows};
use super::control_group;
use super::descendants::{self, Killer, Process};
use super::front::{FRONT_VARIABLE, KEEPER, OWN_PROGRAM, REPORTS_VARIABLE};
use super::nested::{self, HOLDERS_VARIABLE};
use super::output::Output;
use super::sentinel::Sentinel;
use super::signals::{FORWARDED, end_of};
use super::stop::{self, Stop};
use crate::cli::allocator::with_inherited_settings;
use crate::cli::common::exit::Failure;
use crate::cli::common::logging;
use crate::client::Lease;
use crate::paxos::Slot;
use crate::services::lock::client::LockClient;
use crate::services::lock::{Answer, Question, Told};
use crate::text::shell;

/// The environment variable that passes the fencing token to the command.
const TOKEN_VARIABLE: &str = "INDELIBLE_LOCK_TOKEN";

/// Remaining lease, in tenths of the time to live, at which the command gets SIGTERM and SIGKILL.
const TENTHS_LEFT: (u32, u32) = (4, 1);

/// Time between SIGTERM and SIGKILL while the lease is still valid.
pub(super) const KILL_DELAY: Duration = Duration::from_secs(2);

/// Maximum wait at exit for ending a session that lost its lock.
const END_TIMEOUT: Duration = Duration::from_millis(500);

/// How often per time to live the keeper checks that it still holds its locks. Polling is needed
/// because the notification of a broken lock can get lost.
const CHECKS_PER_TTL: u32 = 2;

/// Minimum interval between checks of the job's processes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Maximum interval between listings of the keeper's children. A daemon must appear in a listing
/// before a stop, or it counts as work.
const LISTING_INTERVAL: Duration = Duration::from_millis(250);

/// The time after the command's end at which a wait for other processes is logged.
const LONG_WAIT: Duration = Duration::from_secs(3);

/// The front process, as its keeper knows it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Front {
    pub(super) pid: Pid,
    /// The front's descriptor of the pipe of `arrivals`.
    reports: i32,
}

impl Front {
    /// An inherited descriptor could not be closed by safe code, and the command would get it.
    pub(super) fn reports_path(self) -> String {
        format!("/proc/{}/fd/{}", self.pid.as_raw_pid(), self.reports)
    }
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
    Err(end_of(Signal::KILL.as_raw()))
}

/// Waits until the lease is well out of danger, and returns false if the session ends first. A
/// lease counts from the request, so little of it is left after a late grant.
pub(super) async fn has_time_to_spare(client: &LockClient) -> bool {
    let needed = client.terms().ttl * (TENTHS_LEFT.0 + 2) / 10;
    let mut changes = client.status();
    loop {
        match client.lease() {
            Lease::Until(until) if until >= Instant::now() + needed => return true,
            Lease::Until(_) | Lease::None if changes.changed().await.is_ok() => (),
            _ => return false,
        }
    }
}

/// Starts the command in the shell's job, and then moves the keeper to its own Unix session.
pub(super) fn start<'t>(
    client: &'t LockClient,
    tokens: &'t [(Bytes, Slot)],
    command: &[OsString],
    front: Front,
    arrivals: &Arrivals,
    output: Output,
) -> std::io::Result<Supervisor<'t>> {
    let token = tokens.iter().map(|(_, token)| token.0).max().unwrap_or_default();
    descendants::adopt_orphans()?;
    let mut tied = Command::new(OWN_PROGRAM);
    tied.arg0("indelible")
        .arg("tied")
        .args(logging::flags())
        .args(output.json.then_some("--json"))
        .arg("--parent")
        .arg(std::process::id().to_string())
        .arg("--")
        .args(command)
        .env(TOKEN_VARIABLE, token.to_string())
        .env(HOLDERS_VARIABLE, nested::holders(client.id()))
        .env_remove(FRONT_VARIABLE)
        .env_remove(REPORTS_VARIABLE)
        .env_remove(shell::PROGRAM_VARIABLE);
    let child = with_inherited_settings(|| tied.spawn())?;
    let child = Pid::from_child(&child);
    let read = |pid: Pid| Process::read(pid.as_raw_pid()).ok_or(std::io::ErrorKind::NotFound);
    let stop = Stop::new(read(front.pid)?, read(child)?);
    // Without a sentinel, every signal counts as one for `lock` alone.
    let sentinel = File::create(front.reports_path()).and_then(Sentinel::start).ok();
    // A signal for the whole job has missed the command if it came before the spawn. The child
    // runs nothing before the `setsid`, so a second copy does no harm.
    if let Some(signal) = arrivals.last_own() {
        kill_process(child, signal)?;
    }
    process::setsid()?;
    Ok(Supervisor {
        client,
        tokens,
        front: front.pid,
        command: child,
        sentinel,
        windows: Windows::default(),
        seen: Vec::new(),
        stop,
        end: None,
        stage: Stage::Running,
        lost: None,
        given_up: None,
        is_wait_logged: false,
        stopped_alone: 0,
        killer: Killer::new(output),
        output,
    })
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

/// Watches over a command that has started.
pub(super) struct Supervisor<'t> {
    client: &'t LockClient,
    tokens: &'t [(Bytes, Slot)],
    front: Pid,
    command: Pid,
    sentinel: Option<Sentinel>,
    windows: Windows,
    /// The signals that the job has got.
    seen: Vec<Signal>,
    stop: Stop,
    /// The exit status of the command, and the time of its end.
    end: Option<(WaitStatus, Instant)>,
    stage: Stage,
    /// Why the lock is lost, if it is.
    lost: Option<String>,
    /// The signal with which the user has ended the wait for the remaining processes.
    given_up: Option<Signal>,
    is_wait_logged: bool,
    /// Number of consecutive checks that found the front stopped but the command running.
    stopped_alone: u32,
    killer: Killer,
    output: Output,
}

/// The stage in ending all descendants, after the lock is lost or the command has crashed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The processes run normally.
    Running,
    /// SIGTERM was sent. SIGKILL follows at the given time, or shortly before the lease expires.
    Terminating(Option<Instant>),
    /// SIGKILL is sent repeatedly until no process is left.
    Killed,
}

impl Supervisor<'_> {
    /// Waits until the job has ended or the lock is lost, and then releases the lock.
    pub(super) async fn run(mut self, mut arrivals: Arrivals) -> Result<(), Failure> {
        let system = |error: std::io::Error| Failure::system(&error);
        let mut ended = signal(SignalKind::child()).map_err(system)?;
        let (mut changes, mut notifications) = (self.client.status(), self.client.notices());
        let check_interval = self.client.terms().ttl / CHECKS_PER_TTL;
        let (client, tokens) = (self.client, self.tokens);
        let next_check = || is_held(client, tokens, Instant::now() + check_interval);
        // A check outlives the turns of the loop, which can be shorter than a round trip.
        let mut check = pin!(next_check());
        let started = Instant::now();
        loop {
            self.reap();
            self.enforce_lease();
            self.handle_signals();
            self.stop.on_children(descendants::children(), Instant::now());
            if let Some((status, at)) = self.end
                && self.end_remaining(status, at)
            {
                return self.finish(status).await;
            }
            let wake = self.next_deadline(started);
            tokio::select! {
                _ = ended.recv() => (),
                (receiver, signal) = arrivals.next() => self.windows.record(receiver, signal),
                notification = notifications.recv() => self.on_notification(notification),
                // `changed` cannot fail while the session exists.
                _ = changes.changed() => (),
                () = sleep_until(wake) => (),
                held = &mut check => {
                    check.set(next_check());
                    if !held {
                        self.terminate("this session no longer holds the lock", Some(KILL_DELAY));
                    }
                    self.check_front();
                }
            }
        }
    }

    fn reap(&mut self) {
        if self.end.is_none() {
            self.stop.observe_command();
        }
        for (pid, status) in descendants::reap() {
            if pid == self.command && self.end.is_none() {
                self.end = Some((status, Instant::now()));
            } else if self.sentinel.take_if(|it| it.pid() == pid).is_some()
                && let Some(signal) = status.terminating_signal().and_then(Signal::from_named_raw)
            {
                // The sentinel had not set its traps yet.
                self.windows.record(Receiver::Sentinel, signal);
            }
        }
    }

    /// Returns the processes of the job.
    fn running(&self) -> Vec<Process> {
        descendants::running_except(self.sentinel.as_ref().map(Sentinel::pid))
    }

    /// Deals with the processes that have outlived the command. Returns whether the lock can go.
    fn end_remaining(&mut self, status: WaitStatus, at: Instant) -> bool {
        let mut remaining = self.running();
        if self.stage == Stage::Running && !remaining.is_empty() {
            // The command may have been the first process that a stop has reached.
            if at.elapsed() < WINDOW || self.windows.due().is_some() {
                return false;
            }
            self.stop.on_command_ended(status, at);
            if let Some(signal) = status.terminating_signal().and_then(Signal::from_named_raw)
                && !self.seen.contains(&signal)
                && (FORWARDED.contains(&signal) || self.stop.work.is_some())
            {
                // Somebody has stopped the command alone, or it has crashed since the last stop.
                self.seen.push(signal);
                self.record(Sent::new(Signal::TERM, Reach::Lock, at, Vec::new()));
            }
            match &mut self.stop.work {
                Some(work) => remaining = work.end(&remaining, &mut self.killer),
                // A command that has crashed has left nothing behind on purpose.
                None if status.signaled() => self.terminate_all(Some(KILL_DELAY)),
                None => return true,
            }
        }
        if self.given_up.is_some() {
            remaining.retain(|it| !it.is_out_of_reach());
        }
        if !remaining.is_empty() && at.elapsed() >= LONG_WAIT && !self.is_wait_logged {
            self.is_wait_logged = true;
            self.output.awaited(&remaining);
        }
        remaining.is_empty()
    }

    /// Signals the command's processes if the front died, or the lease is expiring.
    fn enforce_lease(&mut self) {
        let now = Instant::now();
        match (self.client.lease(), self.stage) {
            // Kill again: a process may have forked before it was killed.
            (_, Stage::Killed) => self.kill_all(),
            _ if process::getppid() != Some(self.front) => {
                self.kill("the `lock` process was killed");
            }
            (Lease::Over, _) => self.kill("the session expired"),
            (_, Stage::Terminating(Some(until))) if until <= now => self.kill_all(),
            (Lease::Until(until), _) => {
                let left = until.saturating_duration_since(now);
                let ttl = self.client.terms().ttl;
                let why =
                    || format!("the lock's lease could not be renewed for {:.1?}", ttl - left);
                if left <= ttl * TENTHS_LEFT.1 / 10 {
                    self.kill(&why());
                } else if left <= ttl * TENTHS_LEFT.0 / 10 {
                    self.terminate(&why(), None);
                }
            }
            (Lease::None, _) => (),
        }
    }

    /// Returns the time at which the loop must run next.
    fn next_deadline(&self, started: Instant) -> Instant {
        // Most changes come soon after the start or the end of the command.
        let interval = match self.end {
            None => LISTING_INTERVAL.min(started.elapsed() / 4),
            Some((_, at)) => WINDOW.min(at.elapsed() / 10),
        };
        let poll = Instant::now() + interval.max(POLL_INTERVAL);
        let (tenths, kill) = match self.stage {
            Stage::Running => (TENTHS_LEFT.0, None),
            Stage::Terminating(kill) => (TENTHS_LEFT.1, kill),
            Stage::Killed => return Instant::now() + POLL_INTERVAL,
        };
        let by_lease = match self.client.lease() {
            Lease::Until(until) => until.checked_sub(self.client.terms().ttl * tenths / 10),
            Lease::None | Lease::Over => None,
        };
        [by_lease, kill, self.windows.due()].into_iter().flatten().fold(poll, Instant::min)
    }

    /// Terminates the command if only the front is stopped. Ctrl-Z stops the whole job, and a
    /// stopped job keeps its lock.
    fn check_front(&mut self) {
        let is_stopped = |pid: Pid| Process::read(pid.as_raw_pid()).is_some_and(|it| it.is_stopped);
        let is_alone = is_stopped(self.front) && !is_stopped(self.command);
        self.stopped_alone = if is_alone { self.stopped_alone + 1 } else { 0 };
        if self.stopped_alone == CHECKS_PER_TTL {
            self.terminate(
                "the `lock` process was suspended while the command kept running",
                Some(KILL_DELAY),
            );
        }
    }

    fn on_notification(&mut self, notification: Told) {
        if let Told::Broken { name, token, by, reason } = notification
            && self.tokens.contains(&(name.clone(), token))
        {
            let why = format!("lock {}", Output::broken(&name, &by, &reason));
            self.terminate(&why, Some(KILL_DELAY));
        }
    }

    /// Terminates the job because the lock is lost.
    fn terminate(&mut self, why: &str, grace: Option<Duration>) {
        if self.stage == Stage::Running {
            self.lost = Some(why.to_owned());
            self.output.danger(why, "SIGTERM");
            self.terminate_all(grace);
        }
    }

    /// Sends SIGTERM. SIGKILL follows after `grace`, or just before the lease expires.
    fn terminate_all(&mut self, grace: Option<Duration>) {
        self.running().iter().for_each(|process| self.killer.send(process, Signal::TERM));
        self.stage = Stage::Terminating(grace.map(|grace| Instant::now() + grace));
    }

    /// Kills the job because the lock is lost.
    fn kill(&mut self, why: &str) {
        self.lost = Some(why.to_owned());
        self.kill_all();
    }

    fn kill_all(&mut self) {
        if let Some(why) = &self.lost
            && self.stage != Stage::Killed
        {
            self.output.danger(why, "SIGKILL");
        }
        self.running().iter().for_each(|process| self.killer.send(process, Signal::KILL));
        self.stage = Stage::Killed;
    }

    /// Carries out the signals whose reach is known by now.
    fn handle_signals(&mut self) {
        while let Some(sent) = self.windows.take_due() {
            match self.end {
                Some((_, at)) if stop::is_giving_up(&sent, at) => {
                    self.given_up = Some(sent.signal);
                    if self.stage != Stage::Running {
                        self.kill_all();
                    } else if let Some(work) = &mut self.stop.work {
                        work.give_up();
                    }
                }
                // A repeated stop must not take what the trap has started for work.
                Some((_, at)) if sent.at > at + WINDOW => (),
                Some(_) | None => self.record(sent),
            }
        }
    }

    /// Records a signal for the job, and forwards it if it has missed the command.
    fn record(&mut self, mut sent: Sent) {
        let signal = sent.signal;
        self.seen.push(signal);
        let running = self.running();
        if sent.reach == Reach::All {
            sent.outside = control_group::outside(&running);
        }
        let has_reached = self.stop.on_signal(sent, running);
        if !has_reached && self.end.is_none() {
            // The command may have just exited, but its id is not reused before `wait`.
            let _ = kill_process(self.command, signal);
        }
    }

    async fn finish(self, status: WaitStatus) -> Result<(), Failure> {
        drop(self.sentinel);
        let is_over = self.client.lease() == Lease::Over;
        if let Some(why) = self.lost.as_deref().or(is_over.then_some("the session expired")) {
            if self.given_up.is_none() {
                // Release the other locks of the session, if a quorum answers.
                let _ = timeout(END_TIMEOUT, self.client.end()).await;
            }
            // Let a stopped job continue, so that it can end.
            let _ = kill_process(self.front, Signal::CONT);
            return Err(self.output.lost(why));
        }
        if let Err(error) = self.client.end().await {
            self.output.not_freed(&error, self.client.terms().ttl);
        }
        match status.exit_status() {
            _ if self.given_up == Some(Signal::INT) => Err(end_of(Signal::INT.as_raw())),
            Some(0) => Ok(()),
            Some(code) => Err(Failure::silent(code as u8)),
            None => Err(end_of(status.terminating_signal().unwrap_or_default())),
        }
    }
}
