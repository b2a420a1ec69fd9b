//! The *work* of a stopped job: the processes that hold the lock after the command has ended.

use std::collections::BTreeMap;

use rustix::process::Signal;
use tokio::time::Instant;

use super::descendants::{Id, Killer, Process};
use super::keeper::KILL_DELAY;

/// How a process of the work comes to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ending {
    /// Nothing has told it to end, so it needs SIGTERM.
    Terminate,
    /// It has got its signal. A second one, or a deadline, would cut its clean-up short.
    Await,
    /// It gets SIGKILL at this time.
    Kill(Instant),
}

#[derive(Default)]
pub(super) struct Work(BTreeMap<Id, Ending>);

impl Work {
    /// Adds processes. One that an earlier stop has told to end is not told again.
    pub(super) fn add(&mut self, processes: Vec<(Process, Ending)>) {
        for (process, ending) in processes {
            let known = self.0.entry(process.id).or_insert(ending);
            *known = ending.max(*known);
        }
    }

    pub(super) fn give_up(&mut self) {
        self.0.values_mut().for_each(|ending| *ending = Ending::Kill(Instant::now()));
    }

    /// Sends the signals that are due, and returns the work that still runs.
    pub(super) fn end(&mut self, running: &[Process], killer: &mut Killer) -> Vec<Process> {
        self.add_children(running);
        let mut remaining = Vec::new();
        for (id, ending) in &mut self.0 {
            // `running` can miss a process whose parent has just ended.
            let Some(process) = id.running() else { continue };
            match *ending {
                Ending::Terminate => {
                    killer.send(&process, Signal::TERM);
                    *ending = match process.masks.ignores(Signal::TERM) {
                        true => Ending::Kill(Instant::now() + KILL_DELAY),
                        false => Ending::Await,
                    };
                }
                Ending::Kill(at) if at <= Instant::now() => killer.send(&process, Signal::KILL),
                Ending::Kill(_) | Ending::Await => (),
            }
            remaining.push(process);
        }
        remaining
    }

    /// A process that is not cleaning up goes on with the job, so its new children are work too.
    fn add_children(&mut self, running: &[Process]) {
        for child in running {
            let is_parent = |it: &&Process| it.id.pid == child.parent;
            let Some(parent) = running.iter().find(is_parent) else { continue };
            let ending = match self.0.get(&parent.id) {
                Some(Ending::Await) | None => continue,
                Some(Ending::Terminate) if child.is_nested => continue,
                Some(ending) => *ending,
            };
            // What it has started with `nohup` or `setsid` is meant to outlive it.
            let is_nohup = child.masks.ignores(Signal::HUP) && !parent.masks.ignores(Signal::HUP);
            if child.session == parent.session && !is_nohup {
                self.0.entry(child.id).or_insert(ending);
            }
        }
    }
}
