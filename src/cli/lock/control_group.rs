//! Finds the processes that have left the control group of `lock`.
//!
//! `systemctl stop` signals every process in the unit's control group and below it. A process can
//! move elsewhere, as `su` does with libpam-systemd, and then misses that signal.
//!
//! If the control groups cannot be read, a signal for the unit counts as having reached the whole
//! job.

use std::collections::BTreeSet;
use std::path::Path;

use super::descendants::{Id, Process};

/// The hierarchies in which systemd tracks units, as they appear in `/proc/PID/cgroup`: that of
/// cgroup v2, and the named one of v1. A hybrid system has both. The other hierarchies of v1 only
/// limit resources, so a process that moves in those (`cgexec`) stays in its unit.
const HIERARCHIES: [&str; 2] = ["", "name=systemd"];

/// Returns those of the processes that are known to be outside this process's control group.
pub(super) fn outside(processes: &[Process]) -> BTreeSet<Id> {
    let own = read("self");
    processes.iter().map(|it| it.id).filter(|id| is_outside(&own, &read(id.pid))).collect()
}

/// Returns the list of a process's control groups, which is empty if it cannot be read.
fn read(process: impl std::fmt::Display) -> String {
    let list = std::fs::read(format!("/proc/{process}/cgroup")).unwrap_or_default();
    String::from_utf8_lossy_owned(list)
}

/// Compares two lists from [`read`].
fn is_outside(own: &str, other: &str) -> bool {
    HIERARCHIES.iter().any(|hierarchy| match (path(own, hierarchy), path(other, hierarchy)) {
        (Some(own), Some(other)) => !contains(own, other),
        _ => false,
    })
}

/// Whether `group` is `ancestor` or below it.
fn contains(ancestor: &Path, group: &Path) -> bool {
    // In a cgroup namespace, the groups outside of it begin with `/..`.
    group.strip_prefix(ancestor).is_ok_and(|rest| !rest.starts_with(".."))
}

/// Returns the group in one hierarchy. Each line of the list is `NUMBER:HIERARCHY:PATH`.
fn path<'l>(list: &'l str, hierarchy: &str) -> Option<&'l Path> {
    let mut entries = list.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    entries.find(|(name, _)| *name == hierarchy).map(|(_, path)| Path::new(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if paths are compared as strings, if a hierarchy of systemd is ignored, if a resource
    /// hierarchy counts, or if a list that cannot be read counts as a different group.
    #[test]
    fn a_process_is_outside_only_if_it_has_left_the_unit() {
        let hybrid = "2:cpu,cpuacct:/job\n1:name=systemd:/job\n0::/job\n";
        let cases = [
            ("v2, same group", "0::/a/job\n", "0::/a/job\n", false),
            ("v2, below", "0::/a/job\n", "0::/a/job/worker\n", false),
            ("v2, above", "0::/a/job\n", "0::/a\n", true),
            ("v2, login session", "0::/a/job\n", "0::/user.slice/session-1.scope\n", true),
            ("v2, longer name", "0::/a/job\n", "0::/a/job2\n", true),
            ("v2, colon in the name", "0::/job:1\n", "0::/job:2\n", true),
            ("namespace, below its root", "0::/\n", "0::/worker\n", false),
            ("namespace, outside", "0::/\n", "0::/../login\n", true),
            ("v1, below", "1:name=systemd:/job\n", "1:name=systemd:/job/worker\n", false),
            ("v1, moved", "1:name=systemd:/job\n", "1:name=systemd:/login\n", true),
            ("v1 without systemd", "1:memory:/job\n", "1:memory:/other\n", false),
            ("hybrid, same groups", hybrid, hybrid, false),
            ("hybrid, cgexec", hybrid, "2:cpu,cpuacct:/x\n1:name=systemd:/job\n0::/job\n", false),
            ("hybrid, moved in v1", hybrid, "1:name=systemd:/login\n0::/job\n", true),
            ("hybrid, moved in v2", hybrid, "1:name=systemd:/job\n0::/login\n", true),
            ("own list is unreadable", "", "0::/login\n", false),
            ("other list is unreadable", "0::/job\n", "", false),
        ];
        for (case, own, other, expected) in cases {
            assert_eq!(is_outside(own, other), expected, "{case}");
        }
    }
}
