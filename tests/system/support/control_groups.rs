//! Temporary control groups below that of the test, for tests that stop a job as systemd does.

use std::fs;
use std::path::{Path, PathBuf};

use libtest_mimic::Failed;
use rustix::process::Signal;

use super::processes::Process;
use super::until;

/// The hierarchies in which systemd tracks units, each with its mount point: cgroup v2, hybrid, v1.
const HIERARCHIES: [(&str, &str); 3] = [
    ("", "/sys/fs/cgroup"),
    ("", "/sys/fs/cgroup/unified"),
    ("name=systemd", "/sys/fs/cgroup/systemd"),
];

/// A new control group with subgroups. Dropping it removes those that are empty.
pub(crate) struct ControlGroups {
    root: PathBuf,
    /// The paths of the subgroups, each after its parent.
    names: &'static [&'static str],
}

impl ControlGroups {
    pub(crate) fn create(names: &'static [&'static str]) -> Result<ControlGroups, Failed> {
        let root = own_group()?.join(format!("indelible-test-{:x}", fastrand::u64(..)));
        fs::create_dir(&root)?;
        let groups = ControlGroups { root, names };
        names.iter().try_for_each(|name| fs::create_dir(groups.root.join(name)))?;
        Ok(groups)
    }

    /// Moves the processes into a subgroup, except those that have exited.
    pub(crate) fn add(&self, name: &str, processes: &[Process]) {
        for process in processes {
            let moved = fs::write(self.list(name), process.pid.to_string());
            assert!(moved.is_ok() || !process.is_alive(), "{name}: {moved:?}");
        }
    }

    /// Sends a signal to each process in these subgroups.
    pub(crate) fn signal(&self, names: &[&str], signal: Signal) -> Result<(), Failed> {
        let mut processes = Vec::new();
        for name in names {
            let list = fs::read_to_string(self.list(name))?;
            processes.extend(list.lines().filter_map(|pid| Process::of(pid.parse().ok()?)));
        }
        for process in processes {
            process.signal(signal);
        }
        Ok(())
    }

    /// Waits until all processes in the groups have exited, and removes the groups.
    pub(crate) async fn remove(self) -> Result<(), Failed> {
        until("the control groups are empty", async || Ok(self.try_remove())).await
    }

    fn try_remove(&self) -> bool {
        for name in self.names.iter().rev() {
            // If a subgroup is still in use, the removal of the root fails too.
            let _ = fs::remove_dir(self.root.join(name));
        }
        fs::remove_dir(&self.root).is_ok()
    }

    fn list(&self, name: &str) -> PathBuf {
        self.root.join(name).join("cgroup.procs")
    }
}

impl Drop for ControlGroups {
    fn drop(&mut self) {
        self.try_remove();
    }
}

/// Returns the directory of this process's control group.
fn own_group() -> Result<PathBuf, Failed> {
    let list = fs::read_to_string("/proc/self/cgroup")?;
    for (hierarchy, mount) in HIERARCHIES {
        let prefix = format!("{hierarchy}:/");
        let path = list.lines().find_map(|line| line.split_once(':')?.1.strip_prefix(&prefix));
        let group = path.map(|path| Path::new(mount).join(path));
        if let Some(group) = group.filter(|group| group.join("cgroup.procs").exists()) {
            return Ok(group);
        }
    }
    Err("no control groups are mounted".into())
}
