//! Decides what a signal does to the command, and to the processes that outlive it.
//!
//! One stop reaches each process as one signal, and the lock is held until the last has ended.

use std::collections::HashMap;

use rustix::process::{Pid, Signal, WaitStatus};
use tokio::time::Instant;

use super::arrivals::{Reach, Receiver, Sent, WINDOW, Windows};
use super::descendants::{self, Running};

/// The signals for a job, and the end of its command.
pub(super) struct Stop {
    /// The front process, which is in the process group of the job.
    front: Pid,
    windows: Windows,
    /// Whether a signal was meant to stop the job.
    is_stopped: bool,
    /// The running processes that have got such a signal from its sender, each with the latest one.
    reached: HashMap<Pid, i32>,
    /// The exit status of the command, and the time of its end.
    end: Option<(WaitStatus, Instant)>,
}

/// What the keeper must do for a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Send this signal to the command.
    Forward(i32),
    /// Kill the remaining processes, and do not wait for those of other users.
    GiveUp,
}

/// The fate of the processes that have outlived the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Remaining {
    /// The lock stays held, and the keeper must ask again.
    Wait,
    /// They must be terminated before the lock is released.
    Terminate,
    /// They were left behind on purpose, and run on without the lock.
    Leave,
}

impl Stop {
    pub(super) fn new(front: Pid) -> Stop {
        Stop {
            front,
            windows: Windows::default(),
            is_stopped: false,
            reached: HashMap::new(),
            end: None,
        }
    }

    pub(super) fn on_arrival(&mut self, arrival: (Receiver, i32)) {
        self.windows.record(arrival, Instant::now());
    }

    pub(super) fn on_command_ended(&mut self, status: WaitStatus) {
        self.end = Some((status, Instant::now()));
    }

    /// The exit status of the command, once it has ended.
    pub(super) fn status(&self) -> Option<WaitStatus> {
        self.end.map(|(status, _)| status)
    }

    /// The time at which [`Stop::next_action`] may have one.
    pub(super) fn due(&self) -> Option<Instant> {
        self.windows.due()
    }

    /// Returns the next action for the signals whose reach is known by now.
    pub(super) fn next_action(&mut self, command: Pid) -> Option<Action> {
        while let Some(sent) = self.windows.take_due(Instant::now()) {
            // A program that gets another signal alone is often meant to reload, and to go on.
            let stops = [Signal::INT, Signal::TERM, Signal::QUIT].map(Signal::as_raw);
            self.is_stopped |= sent.reach != Reach::Lock || stops.contains(&sent.signal);
            let latest = |Running { pid, .. }| match self.has_reached(sent, pid) {
                true => Some((pid, sent.signal)),
                false => Some((pid, *self.reached.get(&pid)?)),
            };
            self.reached = descendants::running().into_iter().filter_map(latest).collect();
            match self.end {
                None if self.has_reached(sent, command) => (),
                None => return Some(Action::Forward(sent.signal)),
                Some((_, ended_at)) if is_deliberate(sent, ended_at) => {
                    return Some(Action::GiveUp);
                }
                Some(_) => (),
            }
        }
        None
    }

    /// Decides on the processes that still run. `None` while the command does.
    pub(super) fn remaining(&self, running: &[Running]) -> Option<Remaining> {
        let (status, ended_at) = self.end?;
        // The command may have been the first process that a stop has reached.
        if Instant::now() < ended_at + WINDOW || self.due().is_some() {
            return Some(Remaining::Wait);
        }
        if !self.is_stopped && !status.signaled() {
            return Some(Remaining::Leave);
        }
        // A second signal, or a deadline, would cut the clean-up of such a process short.
        let is_stopping = |it: &Running| {
            self.reached
                .get(&it.pid)
                .is_some_and(|signal| descendants::can_receive(it.pid, *signal))
        };
        Some(if running.iter().any(is_stopping) { Remaining::Wait } else { Remaining::Terminate })
    }

    /// Whether the sender of a signal has addressed this process, too.
    fn has_reached(&self, sent: Sent, process: Pid) -> bool {
        match sent.reach {
            Reach::Lock => false,
            Reach::Group => descendants::are_in_one_group(process, self.front),
            Reach::All => true,
        }
    }
}

/// Whether a signal after the command's end comes from a person who no longer wants to wait.
/// Supervisors and terminals repeat a stop by themselves, or follow it with SIGHUP.
fn is_deliberate(sent: Sent, ended_at: Instant) -> bool {
    let is_ctrl_c = sent.reach == Reach::Group && sent.signal == Signal::INT.as_raw();
    sent.at >= ended_at + WINDOW && (is_ctrl_c || sent.reach == Reach::Lock)
}
