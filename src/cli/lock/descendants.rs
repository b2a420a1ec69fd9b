//! Finds and signals all descendant processes of this process.
//!
//! [`adopt_orphans`] makes this process a subreaper, so the kernel reparents orphans to it. A
//! process therefore stays a descendant after it leaves its group or session, or loses its parent.
//! Processes started for the command by systemd, a container engine or another host are not
//! descendants.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{self, Pid, Signal, WaitId, WaitIdOptions, WaitOptions, WaitStatus};
use rustix::time::{ClockId, clock_gettime};

use super::front::KEEPER;
use super::output::Output;
use crate::tools::signals::Masks;

/// Names a process even if its id is reused. Older processes sort first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Id {
    /// The clock ticks from the boot to its start.
    started: u64,
    pub(super) pid: i32,
}

impl Id {
    pub(super) fn running(self) -> Option<Process> {
        Process::read(self.pid).filter(|it| it.id == self && !it.has_ended)
    }
}

/// A process, as `/proc` shows it. A group or session is zero if it began outside the container.
#[derive(Clone)]
pub(super) struct Process {
    pub(super) id: Id,
    /// The program name, as truncated by the kernel.
    pub(super) name: String,
    pub(super) parent: i32,
    pub(super) group: i32,
    pub(super) session: i32,
    pub(super) masks: Masks,
    /// Whether it belongs to the job of an inner `lock`.
    pub(super) is_nested: bool,
    /// Whether Ctrl-Z or SIGSTOP has suspended it.
    pub(super) is_stopped: bool,
    pub(super) leads_a_terminal: bool,
    has_ended: bool,
}

impl Process {
    pub(super) fn read(pid: i32) -> Option<Process> {
        Some(Process { masks: Masks::read(pid), ..Process::without_masks(pid)? })
    }

    fn without_masks(process: impl std::fmt::Display) -> Option<Process> {
        // The line is `4711 (name) S parent group ...`. A name may be any bytes, even brackets.
        let stat = std::fs::read(format!("/proc/{process}/stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        let (pid, rest) = stat.split_once(" (")?;
        let (name, rest) = rest.rsplit_once(") ")?;
        let words: Vec<&str> = rest.split(' ').collect();
        let [state, parent, group, session, terminal, ..] = words[..] else { return None };
        Some(Process {
            id: Id { started: words.get(19)?.parse().ok()?, pid: pid.parse().ok()? },
            name: name.to_owned(),
            parent: parent.parse().ok()?,
            group: group.parse().ok()?,
            session: session.parse().ok()?,
            masks: Masks::default(),
            is_nested: false,
            is_stopped: state == "T",
            // The state is that of the first thread, which others can outlive.
            has_ended: matches!(state, "Z" | "X") && matches!(words[17], "0" | "1"),
            leads_a_terminal: terminal != "0" && session == pid,
        })
    }

    pub(super) fn age(&self) -> Duration {
        let started = self.id.started * 1000 / rustix::param::clock_ticks_per_second();
        let now = Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or(Duration::MAX);
        now.saturating_sub(Duration::from_millis(started))
    }

    /// Whether this user may not signal it.
    pub(super) fn is_out_of_reach(&self) -> bool {
        Pid::from_raw(self.id.pid).map(process::test_kill_process) == Some(Err(Errno::PERM))
    }
}

#[cfg(test)]
impl Process {
    /// Returns a process that started at boot, and is in the group of its session's leader.
    pub(super) fn example(pid: i32, parent: i32, session: i32) -> Process {
        Process {
            id: Id { started: 0, pid },
            name: "example".to_owned(),
            parent,
            group: session,
            session,
            masks: Masks::default(),
            is_nested: false,
            is_stopped: false,
            leads_a_terminal: false,
            has_ended: false,
        }
    }

    pub(super) fn started_now(mut self) -> Process {
        let ticks = self.age().as_millis() as u64 * rustix::param::clock_ticks_per_second() / 1000;
        self.id.started += ticks;
        self
    }
}

/// Makes this process the new parent of each descendant whose parent ends.
///
/// # Errors
///
/// If `/proc` is missing or belongs to another container, so that descendants cannot be found.
pub(super) fn adopt_orphans() -> std::io::Result<()> {
    if Process::without_masks("self").is_none_or(|it| it.id.pid != process::getpid().as_raw_pid()) {
        return Err(std::io::Error::other(
            "cannot find this process in /proc; check that /proc is mounted for this PID namespace",
        ));
    }
    Ok(process::set_child_subreaper(Some(process::getpid()))?)
}

/// Returns the children that have ended since the last call, each with its status.
pub(super) fn reap() -> Vec<(Pid, WaitStatus)> {
    std::iter::from_fn(|| process::wait(WaitOptions::NOHANG).ok().flatten()).collect()
}

/// Returns the children of this process, including the orphans that it has adopted.
pub(super) fn children() -> Vec<Id> {
    child_pids().into_iter().filter_map(Process::without_masks).map(|it| it.id).collect()
}

/// Returns the IDs of all children that have not been reaped.
fn child_pids() -> Vec<i32> {
    let own = process::getpid().as_raw_pid();
    // The kernel gives orphans to the main thread. Its list is much cheaper to read than every
    // process of the machine, but needs a kernel with CONFIG_PROC_CHILDREN.
    match std::fs::read_to_string(format!("/proc/{own}/task/{own}/children")) {
        Ok(list) => list.split_whitespace().filter_map(|pid| pid.parse().ok()).collect(),
        Err(_) => all_pids().into_iter().filter(|pid| is_child(*pid)).collect(),
    }
}

/// Whether a process is a child of this one. This takes one system call, and reaps nothing.
fn is_child(pid: i32) -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    let wait = |pid| process::waitid(WaitId::Pid(pid), options);
    Pid::from_raw(pid).is_some_and(|pid| !matches!(wait(pid), Err(Errno::CHILD)))
}

/// Like [`running`], without the child `helper`, which starts no processes.
pub(super) fn running_except(helper: Option<Pid>) -> Vec<Process> {
    let is_other = |pid: i32| Some(pid) != helper.map(Pid::as_raw_pid);
    // Each descendant is below a child, and a child stays listed until this process reaps it. Most
    // commands leave nothing behind, which saves reading every process of the machine.
    if !child_pids().into_iter().any(is_other) {
        return Vec::new();
    }
    running().into_iter().filter(|it| is_other(it.id.pid)).collect()
}

fn all_pids() -> Vec<i32> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|it| it.file_name().to_str()?.parse().ok()).collect()
}

/// Returns all descendants of this process that have not ended, each after its parent.
pub(super) fn running() -> Vec<Process> {
    let mut children: BTreeMap<i32, Vec<Process>> = BTreeMap::new();
    for process in all_pids().into_iter().filter_map(Process::without_masks) {
        children.entry(process.parent).or_default().push(process);
    }
    let is_keeper = |it: &Process| it.name.as_bytes() == KEEPER.to_bytes();
    let mut unvisited = children.remove(&process::getpid().as_raw_pid()).unwrap_or_default();
    let mut found = Vec::new();
    while let Some(process) = unvisited.pop() {
        for mut child in children.remove(&process.id.pid).unwrap_or_default() {
            child.is_nested = process.is_nested || is_keeper(&process);
            if is_keeper(&child) {
                // An inner keeper is no daemon, and learns of each signal that its front gets.
                child.group = process.group;
                child.session = process.session;
            }
            unvisited.push(child);
        }
        if !process.has_ended {
            found.push(Process { masks: Masks::read(process.id.pid), ..process });
        }
    }
    found
}

/// Ends processes, and logs each of them.
pub(super) struct Killer {
    output: Output,
    sent: BTreeSet<(Id, i32)>,
}

impl Killer {
    pub(super) fn new(output: Output) -> Killer {
        Killer { output, sent: BTreeSet::new() }
    }

    /// Sends SIGTERM or SIGKILL, unless an earlier call has sent it to this process.
    pub(super) fn send(&mut self, process: &Process, signal: Signal) {
        let Some(pid) = Pid::from_raw(process.id.pid) else { return };
        if self.sent.insert((process.id, signal.as_raw())) {
            match process::kill_process(pid, signal) {
                Ok(()) => self.output.signalled(process, signal),
                Err(Errno::PERM) => self.output.out_of_reach(process),
                Err(_has_ended) => (),
            }
            // A stopped process receives SIGTERM only when it continues.
            let _ = process::kill_process(pid, Signal::CONT);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    /// Fails if a kernel without `children` files would hide a child, whether it runs or has
    /// exited, or if the check takes the child's exit status.
    #[test]
    fn process_is_a_child_until_it_is_reaped() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().expect("cat starts");
        let pid = Pid::from_child(&child);
        assert!(is_child(pid.as_raw_pid()));
        assert!(!is_child(process::getpid().as_raw_pid()));

        drop(child.stdin.take());
        let exit = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        process::waitid(WaitId::Pid(pid), exit).expect("cat exits");
        assert!(is_child(pid.as_raw_pid()));
        assert!(child.wait().expect("the status is still there").success());
        assert!(!is_child(pid.as_raw_pid()));
    }
}
