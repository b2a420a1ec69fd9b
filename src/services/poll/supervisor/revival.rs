//! Restarts a failed backup, if the primary runs on the same host.
//!
//! The primary starts the same program on the backup's own store, but never creates a store. Five
//! conditions must hold first:
//!
//! - The backup has missed five heartbeats. Since then, both the configured delay and two election
//!   timeouts have passed.
//! - At least one other member answers, and no answering member has received a message from the
//!   backup for two election timeouts. If only the link between primary and backup is cut, the
//!   other members still receive the backup's pre-vote requests.
//! - The backup was not stopped on purpose: its store has no marker from [`write_stop_marker`].
//! - No process holds the lock of the backup's store. A held lock means that the link is cut or the
//!   process is paused, not that it is dead.
//! - No process that this primary started for the backup is still running.
//!
//! The new process itself takes the lock, so two processes never use one store, even if these
//! checks are wrong. If the process dies during its start, the primary tries again after the same
//! delay. The backup has its own process group, so it survives the end of its primary.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::client::Probe;
use crate::cluster::Cluster;
use crate::paxos::NodeId;
use crate::storage::wal::Store;

/// The words in the log for a member that the primary leaves alone. The poll demo waits for them.
pub(crate) const NOT_RESTARTED: &str = "was not restarted";

const LOG_TARGET: &str = "indelible::poll_supervisor::revival";

/// The command that starts a member.
#[derive(Clone, Debug)]
pub struct Launch {
    /// The path of the member's store.
    pub store: PathBuf,
    /// The path of the program.
    pub program: PathBuf,
    /// The arguments of the program.
    pub args: Vec<OsString>,
}

/// The members that are restarted when they fail.
#[derive(Debug, Default)]
pub struct Revival {
    delay: Duration,
    launches: BTreeMap<NodeId, Launch>,
    /// The time at which each failed member was first suspected.
    missed: BTreeMap<NodeId, Instant>,
    children: BTreeMap<NodeId, Child>,
    /// The last message that was logged about each failed member.
    logged: BTreeMap<NodeId, String>,
}

impl Revival {
    /// Creates a policy that restarts each of these members `delay` after its failure.
    #[must_use]
    pub fn new(delay: Duration, launches: BTreeMap<NodeId, Launch>) -> Revival {
        Revival { delay, launches, ..Revival::default() }
    }

    /// Returns the commands that start the members.
    #[cfg(test)]
    pub fn launches(&self) -> impl Iterator<Item = &Launch> {
        self.launches.values()
    }

    /// Removes processes that have ended, and logs how they ended.
    pub(super) fn reap(&mut self) {
        for (node, child) in &mut self.children {
            if let Ok(Some(status)) = child.try_wait() {
                tracing::warn!(
                    target: LOG_TARGET,
                    "node {} exited after being restarted ({status})",
                    node.0
                );
            }
        }
        self.children.retain(|_, child| matches!(child.try_wait(), Ok(None)));
    }

    /// Restarts each failed member that meets the conditions in the module documentation.
    pub(super) async fn restart_failed(
        &mut self,
        cluster: &Cluster,
        me: NodeId,
        failed: &[NodeId],
    ) {
        self.missed.retain(|node, _| failed.contains(node));
        self.logged.retain(|node, _| failed.contains(node));
        for node in failed {
            let Some(launch) = self.launches.get(node).cloned() else { continue };
            let since = *self.missed.entry(*node).or_insert_with(Instant::now);
            if since.elapsed() < self.delay.max(failure_timeout(cluster)) {
                continue;
            }
            let running = self.children.get(node).map(|child| {
                format!("process {} from the previous restart is still running", child.id())
            });
            let obstacle = match running {
                Some(running) => Some(running),
                None if launch.store.join(STOPPED).exists() => Some(
                    "the node was stopped deliberately. Start it manually if you need it"
                        .to_owned(),
                ),
                None => obstacle(cluster, me, *node, failed, &launch.store).await,
            };
            let done = match obstacle {
                Some(obstacle) => format!("{NOT_RESTARTED}: {obstacle}"),
                None => match launch.start() {
                    Ok(child) => {
                        let id = child.id();
                        self.children.insert(*node, child);
                        // If this process dies as well, the delay begins again.
                        self.missed.insert(*node, Instant::now());
                        format!("was restarted as process {id} and is logging to {}", launch.log())
                    }
                    Err(error) => format!("could not be restarted: {error}"),
                },
            };
            if self.logged.insert(*node, done.clone()).as_ref() != Some(&done) {
                tracing::warn!(target: LOG_TARGET, "backup node {} {done}", node.0);
            }
        }
    }
}

/// The name of the marker file in a store whose member was stopped on purpose.
const STOPPED: &str = "stopped";

/// Marks a store's member as stopped on purpose, so that no primary restarts it.
///
/// # Errors
///
/// Fails if the disk fails.
pub fn write_stop_marker(store: &Path) -> io::Result<()> {
    crate::storage::disk::mode::create(&store.join(STOPPED)).map(drop)
}

/// Removes the marker of [`write_stop_marker`] from the store of a member that starts.
///
/// # Errors
///
/// Fails if the disk fails.
pub fn clear_stop_marker(store: &Path) -> io::Result<()> {
    match std::fs::remove_file(store.join(STOPPED)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Returns the longest possible silence of a live member that has no primary.
fn failure_timeout(cluster: &Cluster) -> Duration {
    cluster.election * 2
}

/// Returns the reason why a member must not be restarted, if there is one.
async fn obstacle(
    cluster: &Cluster,
    me: NodeId,
    node: NodeId,
    failed: &[NodeId],
    store: &Path,
) -> Option<String> {
    let mut is_missed = false;
    for other in &cluster.nodes {
        if other.id == me || failed.contains(&other.id) {
            continue;
        }
        let Ok(mut probe) = Probe::find(cluster, other, Duration::from_secs(1)).await else {
            continue;
        };
        let Ok(status) = probe.status().await else { continue };
        let silence = status.silences.iter().find(|(of, _)| *of == node);
        let Some((_, silence)) = silence else { continue };
        if Duration::from_millis(*silence) < failure_timeout(cluster) {
            return Some(format!("node {} reports that it is still running", other.id.0));
        }
        is_missed = true;
    }
    if !is_missed {
        return Some("it appears to be down, but no other member has confirmed that".to_owned());
    }
    match Store::is_free(store, &cluster.identity(), node) {
        Ok(true) => None,
        Ok(false) => {
            let store = store.display();
            Some(format!(
                "its store {store} is still in use by a running process, which is unreachable or \
                 suspended"
            ))
        }
        Err(error) => Some(error.to_string()),
    }
}

impl Launch {
    fn log(&self) -> String {
        format!("{}.log", self.store.display())
    }

    fn start(&self) -> io::Result<Child> {
        let log = File::options().create(true).append(true).open(self.log())?;
        let mut command = Command::new(&self.program);
        command.args(&self.args).process_group(0);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        // The command line contains all settings, so the environment must not change them.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("INDELIBLE_") {
                command.env_remove(name);
            }
        }
        command.spawn()
    }
}
