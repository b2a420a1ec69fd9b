//! Finds and signals all descendant processes of this process.
//!
//! [`adopt_orphans`] makes this process a subreaper, so the kernel reparents orphans to it. A
//! process therefore stays a descendant after it leaves its group or session, or loses its parent.
//! Processes started for the command by systemd, a container engine or another host are not
//! descendants.

use std::collections::BTreeMap;

use rustix::io::Errno;
use rustix::process::{self, Pid, Signal, WaitOptions, WaitStatus};

use super::signals;

/// A running process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Running {
    /// The process id.
    pub(super) pid: Pid,
    /// The program name, as truncated by the kernel.
    pub(super) name: String,
}

/// Makes this process the new parent of each descendant whose parent ends.
///
/// # Errors
///
/// If `/proc` is missing or belongs to another container, so that descendants cannot be found.
pub(super) fn adopt_orphans() -> std::io::Result<()> {
    if Stat::read("/proc/self").is_none_or(|stat| stat.process.pid != process::getpid()) {
        return Err(std::io::Error::other(
            "/proc does not list this process: mount the /proc of this container",
        ));
    }
    Ok(process::set_child_subreaper(Some(process::getpid()))?)
}

/// Sends a signal to all descendants. Returns the processes that this user cannot signal.
pub(super) fn send_to_all(signal: Signal) -> Vec<Running> {
    let mut out_of_reach = running();
    // A process that has ended just now needs no signal.
    out_of_reach.retain(|it| process::kill_process(it.pid, signal) == Err(Errno::PERM));
    out_of_reach
}

/// Returns the children that have ended since the last call, each with its status.
pub(super) fn reap() -> Vec<(Pid, WaitStatus)> {
    std::iter::from_fn(|| process::wait(WaitOptions::NOHANG).ok().flatten()).collect()
}

/// Whether a process is stopped, by Ctrl-Z or SIGSTOP.
pub(super) fn is_stopped(pid: Pid) -> bool {
    Stat::read(&format!("/proc/{}", pid.as_raw_nonzero())).is_some_and(|stat| stat.state == "T")
}

/// Whether two processes have the same process group. Inside a container, a group has the id zero
/// if its leader is outside.
pub(super) fn are_in_one_group(one: Pid, other: Pid) -> bool {
    let group = |pid: Pid| Some(Stat::read(&format!("/proc/{}", pid.as_raw_nonzero()))?.group);
    group(one) == group(other)
}

/// Whether this user may send a signal to a process, and the process does not ignore it.
pub(super) fn can_receive(pid: Pid, signal: i32) -> bool {
    process::test_kill_process(pid) != Err(Errno::PERM) && !signals::is_ignored_by(pid, signal)
}

/// Whether a process is a session leader. Reads `/proc`, because inside a container a session has
/// no id if its leader is outside.
pub(super) fn leads_a_session(pid: u32) -> bool {
    Stat::read(&format!("/proc/{pid}"))
        .is_some_and(|stat| stat.session == stat.process.pid.as_raw_nonzero().get())
}

/// Returns all descendants of this process that have not ended.
pub(super) fn running() -> Vec<Running> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let stats = entries.filter_map(|entry| {
        entry.file_name().to_str()?.parse::<i32>().ok()?;
        Stat::read(entry.path().to_str()?)
    });
    below(process::getpid(), stats.collect())
}

/// The fields of `/proc/PID/stat` that this module needs.
struct Stat {
    process: Running,
    parent: i32,
    group: i32,
    /// The session id, or zero if the session leader is outside the container.
    session: i32,
    /// The one-letter process state, such as `T` for stopped.
    state: String,
}

impl Stat {
    fn read(folder: &str) -> Option<Stat> {
        // A name may be any bytes.
        let stat = std::fs::read(format!("{folder}/stat")).ok()?;
        Stat::parse(&String::from_utf8_lossy(&stat))
    }

    /// Parses `4711 (name) S parent group session ...`. A name may hold spaces and brackets.
    fn parse(stat: &str) -> Option<Stat> {
        let (pid, rest) = stat.split_once(" (")?;
        let (name, rest) = rest.rsplit_once(") ")?;
        let mut words = rest.split(' ');
        let state = words.next()?.to_owned();
        let parent = words.next()?.parse().ok()?;
        let group = words.next()?.parse().ok()?;
        let session = words.next()?.parse().ok()?;
        let process = Running { pid: Pid::from_raw(pid.parse().ok()?)?, name: name.to_owned() };
        Some(Stat { process, parent, group, session, state })
    }
}

/// Returns the live descendants of `ancestor` among `stats`.
fn below(ancestor: Pid, stats: Vec<Stat>) -> Vec<Running> {
    let mut children: BTreeMap<i32, Vec<Stat>> = BTreeMap::new();
    for stat in stats {
        children.entry(stat.parent).or_default().push(stat);
    }
    let (mut parents, mut found) = (vec![ancestor], Vec::new());
    while let Some(parent) = parents.pop() {
        for child in children.remove(&parent.as_raw_nonzero().get()).unwrap_or_default() {
            parents.push(child.process.pid);
            if !matches!(child.state.as_str(), "Z" | "X") {
                found.push(child.process);
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a name with a bracket shifts the fields, if only direct children are found, if an
    /// ended process counts as running, or if the process of another parent is included.
    #[test]
    fn descendants_are_found_at_any_depth() {
        let stats = [
            "10 (lock) S 1 10 10 0",
            "11 (sh) S 10 10 10 0",
            "12 (a) b) (c) R 11 10 10 0",
            "13 (ended) Z 11 10 10 0",
            "14 (setsid) S 13 14 14 0",
            "15 (other) S 1 15 15 0",
        ];
        let stats = stats.map(|stat| Stat::parse(stat).expect("a process")).into();
        let found = below(Pid::from_raw(10).expect("an id"), stats);
        let mut found: Vec<_> =
            found.iter().map(|it| (it.pid.as_raw_nonzero().get(), it.name.as_str())).collect();
        found.sort_unstable();
        assert_eq!(found, [(11, "sh"), (12, "a) b) (c"), (14, "setsid")]);
    }
}
