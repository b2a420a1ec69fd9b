//! Decides which signals stop a job, and which processes are then its `work`. `docs/locks.md` has
//! the rules.
//!
//! The manual calls a stop a *termination signal*. A command that handles SIGHUP has exited because
//! of it if it exits within `PROMPT`, or fails later. If it succeeds later, the signal was a
//! reload. If that SIGHUP came from the terminal or was sent to the whole job, the processes that
//! do not ignore SIGHUP are still work.
//!
//! Under `su -c`, all of the job's processes are in a different session. A stop therefore spares a
//! process whose parent exited earlier, as in `(worker &)`, and may spare one that started within a
//! second of the signal.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rustix::process::{Signal, WaitStatus};
use tokio::time::Instant;

use super::arrivals::{Reach, Sent, WINDOW};
use super::descendants::{Id, Process};
use super::work::{Ending, Work};

/// The signals that are a stop whatever the command does. The others often mean "reload".
const STOPS: [Signal; 3] = [Signal::INT, Signal::TERM, Signal::QUIT];

/// The time that the keeper may need to learn of a signal. A trap can act before that.
const LAG: Duration = Duration::from_millis(250);

/// A command that ends within this time after a signal has ended of it, even with status 0.
const PROMPT: Duration = Duration::from_millis(1500);

/// The stops of a job.
pub(super) struct Stop {
    /// The front at the start, which has the job's process group and session.
    front: Process,
    /// The command, as last seen.
    command: Process,
    /// Since when the command is known to ignore SIGHUP.
    nohup_since: Option<Instant>,
    /// The keeper's children, each with the time of the first listing that contained it.
    children: BTreeMap<Id, Instant>,
    /// The latest signal, with its work, if it is a stop only when the command ends of it.
    possible: Option<(Sent, Vec<(Process, Ending)>)>,
    /// `None` until the job is stopped.
    pub(super) work: Option<Work>,
}

impl Stop {
    pub(super) fn new(front: Process, command: Process) -> Stop {
        Stop {
            front,
            command,
            nohup_since: None,
            children: BTreeMap::new(),
            possible: None,
            work: None,
        }
    }

    /// Looks at the command, which must not have been reaped.
    pub(super) fn observe_command(&mut self) {
        let Some(command) = Process::read(self.command.id.pid) else { return };
        let since = self.nohup_since.unwrap_or_else(Instant::now);
        self.nohup_since = command.masks.ignores(Signal::HUP).then_some(since);
        self.command = command;
    }

    /// Records a listing of the keeper's children that was complete at the time `at`.
    pub(super) fn on_children(&mut self, listing: Vec<Id>, at: Instant) {
        let first_listed = |id: Id| (id, self.children.get(&id).copied().unwrap_or(at));
        self.children = listing.into_iter().map(first_listed).collect();
    }

    /// Records the work at a signal. Returns whether the command has got that from its sender.
    pub(super) fn on_signal(&mut self, sent: Sent, running: Vec<Process>) -> bool {
        let has_reached = self.has_reached(&sent, &self.command);
        let work = self.work_at(&sent, running);
        if STOPS.contains(&sent.signal) {
            self.possible = None;
            self.work.get_or_insert_default().add(work);
        } else if !self.has_ignored(sent.signal, sent.at) {
            self.possible = Some((sent, work));
        }
        has_reached
    }

    /// Decides whether the command has ended of a signal that it might have survived.
    pub(super) fn on_command_ended(&mut self, status: WaitStatus, at: Instant) {
        let Some((sent, mut work)) = self.possible.take() else { return };
        if status.exit_status() == Some(0) && at > sent.at + PROMPT {
            // A closed terminal signals only the leader of its session, or else a whole group.
            let is_for_job = sent.reach >= Reach::Group || self.front.leads_a_terminal;
            if sent.signal != Signal::HUP || !is_for_job {
                return;
            }
            // This may have been a slow trap. Only what is made to outlive a hangup can stay.
            work.retain(|(it, _)| !it.masks.ignores(Signal::HUP) && !self.is_detached(it));
        }
        self.work.get_or_insert_default().add(work);
    }

    /// Whether the command ignored a signal at this time.
    fn has_ignored(&self, signal: Signal, at: Instant) -> bool {
        match signal {
            // Many traps begin by ignoring further signals, so only an earlier look counts.
            Signal::HUP => self.nohup_since.is_some_and(|since| since + LAG < at),
            signal => self.command.masks.ignores(signal),
        }
    }

    /// Returns the work among the running processes, each of which must follow its parent.
    fn work_at(&self, sent: &Sent, running: Vec<Process>) -> Vec<(Process, Ending)> {
        let mut daemons = BTreeSet::new();
        let mut work = Vec::new();
        for process in running {
            // A different session is not enough: `su -c` runs the job itself in one.
            let is_daemon = self.is_detached(&process)
                && (self.was_adopted_before(sent, &process) || daemons.contains(&process.parent));
            if is_daemon {
                daemons.insert(process.id.pid);
            }
            if let Some(ending) = self.ending(sent, &process, is_daemon) {
                work.push((process, ending));
            }
        }
        work
    }

    /// Whether a process had lost its parent before a signal. The signal itself can kill a parent
    /// before the keeper learns of it, so neither the current parent nor a recent listing counts.
    fn was_adopted_before(&self, sent: &Sent, process: &Process) -> bool {
        self.children.get(&process.id).is_some_and(|listed| *listed + LAG <= sent.at)
    }

    /// Returns what a stop means for a process; `None` if that is no work.
    fn ending(&self, sent: &Sent, process: &Process, is_daemon: bool) -> Option<Ending> {
        // An inner `lock` applies these rules to its own job, and runs until that has ended.
        if process.is_nested || self.has_started_after(sent, process) {
            return None;
        }
        let is_reached = self.has_reached(sent, process);
        if is_daemon {
            return is_reached.then_some(Ending::Await);
        }
        let goes_on = sent.signal == Signal::HUP || process.masks.ignores(sent.signal);
        Some(if is_reached && !goes_on { Ending::Await } else { Ending::Terminate })
    }

    /// Whether the job has started a process after it got a signal. The kernel does not record when
    /// that was, so a process of about that time is judged by its state. In doubt, it is work.
    fn has_started_after(&self, sent: &Sent, process: &Process) -> bool {
        if process.age() > sent.at.elapsed() + LAG {
            return false;
        }
        let is_nohup =
            process.masks.ignores(Signal::HUP) && !self.has_ignored(Signal::HUP, sent.at);
        if is_nohup || self.is_detached(process) {
            return true;
        }
        if !self.has_reached(sent, &self.command) {
            // The job learns of the signal only now.
            return false;
        }
        let Some(then) = sent.running.iter().find(|it| it.id == process.id) else { return true };
        // Between `fork` and `exec`, a process has the name and the handlers of its parent.
        let handles = |it: &Process| it.masks.handles(sent.signal) && it.name == process.name;
        let can_survive = then.masks.ignores(sent.signal) || (handles(then) && handles(process));
        self.has_reached(sent, process) && !can_survive
    }

    /// Whether a process is in a different Unix session than the job.
    fn is_detached(&self, process: &Process) -> bool {
        process.session != self.front.session && process.session != self.command.session
    }

    /// Whether the sender of a signal has addressed this process, too.
    fn has_reached(&self, sent: &Sent, process: &Process) -> bool {
        match sent.reach {
            Reach::Front | Reach::Lock => false,
            Reach::Group => process.group == self.front.group,
            Reach::All => !sent.outside.contains(&process.id),
        }
    }
}

/// Whether a signal after the command's end comes from a person who no longer wants to wait.
/// Supervisors and terminals repeat a stop by themselves, or follow it with SIGHUP.
pub(super) fn is_giving_up(sent: &Sent, ended_at: Instant) -> bool {
    let is_ctrl_c = sent.reach == Reach::Group && sent.signal == Signal::INT;
    let is_kill = sent.reach == Reach::Front && STOPS.contains(&sent.signal);
    sent.at >= ended_at + WINDOW && (is_ctrl_c || is_kill)
}
