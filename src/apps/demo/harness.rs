//! The harness that the demos share: replicas to kill and restart, clients that keep sending, and
//! an output for the narration.
//!
//! Each replica appends the commands it executes to a text file next to its store. A restarted
//! replica continues that file.
//!
//! Each step waits for a condition, and times are only printed. A busy machine therefore slows a
//! demo down, but does not change its verdict.

use std::io::Write;
use std::time::{Duration, Instant};

use super::{Error, refuted};
use crate::apps::master::counted;
use crate::paxos::{NodeId, Slot};
use crate::storage::wal::CommitMode;
use crate::tools::load::storm::{Acknowledgement, Storm};
use crate::tools::local::LocalCluster;
use crate::tools::local::local_cluster::NO_RESERVE_FLAG;
use crate::tools::local::process::path_flag;
use crate::tools::local::restart::Restart;
use crate::wire::drop::Loss;

/// Maximum wait for a cluster to start, or to recover from a fault.
pub(super) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) const CLIENTS: usize = 4;

/// A running cluster with its clients.
pub(super) struct DemoHarness<'o> {
    pub(super) cluster: LocalCluster,
    pub(super) storm: Storm,
    pub(super) out: &'o mut dyn Write,
    /// The leader that the narration has named last.
    announced_leader: Option<NodeId>,
}

impl<'o> DemoHarness<'o> {
    /// Starts all replicas with `flags`, waits until they are ready, and starts the clients. Each
    /// client drops the share `loss` of its outgoing messages.
    pub(super) async fn open(
        mut cluster: LocalCluster,
        mut flags: Vec<String>,
        loss: Loss,
        out: &'o mut dyn Write,
    ) -> Result<DemoHarness<'o>, Error> {
        flags.push(NO_RESERVE_FLAG.to_owned());
        cluster.set_flags(&flags.iter().map(String::as_str).collect::<Vec<_>>());
        for node in replicas(&cluster) {
            let file = cluster.folder().join(executed(node));
            cluster.set_os_flags_of(node, vec![path_flag("--log-file=", &file)]);
            cluster.start(node)?;
        }
        cluster.ready(WAIT_TIMEOUT).await?;
        let storm = Storm::lossy(cluster.cluster(), CLIENTS, loss);
        let mut harness = DemoHarness { cluster, storm, out, announced_leader: None };
        harness.wait_for_progress().await?;
        Ok(harness)
    }

    /// Kills the victims simultaneously while requests are in flight, and returns the time of the
    /// kill. `who` describes them in the narration.
    pub(super) async fn kill(&mut self, victims: &[NodeId], who: &str) -> Result<Instant, Error> {
        let in_flight = counted(self.unanswered().await?, "message");
        writeln!(self.out, "  Killing {who} with SIGKILL; {in_flight} in flight.")?;
        let killed = Instant::now();
        self.cluster.kill_all(victims);
        Ok(killed)
    }

    /// Kills the leader, waits until the others have replaced it, and returns the killed replica.
    pub(super) async fn kill_leader(&mut self) -> Result<NodeId, Error> {
        let leader = self.announce_leader().await?;
        let killed = self.kill(&[leader], &format!("node {} (the leader)", leader.0)).await?;
        self.wait_for_progress().await?;
        let took = killed.elapsed().as_millis();
        self.announce_leader().await?;
        writeln!(self.out, "  Writes resumed {took} ms after the kill.")?;
        Ok(leader)
    }

    /// Waits until some messages are unanswered, and returns their number.
    pub(super) async fn unanswered(&self) -> Result<u64, Error> {
        let until = Instant::now() + WAIT_TIMEOUT;
        while Instant::now() < until {
            match self.storm.unacknowledged() {
                0 => tokio::time::sleep(Duration::from_micros(100)).await,
                open => return Ok(open),
            }
        }
        Err(refuted("the clients have stopped sending messages"))
    }

    /// Restarts replicas, and prints what they recovered and what they had to get from their peers.
    pub(super) async fn restart(&mut self, victims: &[NodeId]) -> Result<(), Error> {
        writeln!(self.out, "  Restarting {}.", names(victims))?;
        let was_blocked = !self.cluster.has_majority();
        let end = self.acknowledged_end();
        let started = Instant::now();
        let (restarts, writes_resumed) = self.restart_under_load(victims).await?;
        for restart in &restarts {
            let stored = self.cluster.recovery_log(restart).await?.stored_slots;
            let from_peers = match end.0.saturating_sub(stored) {
                0 => "was already up to date".to_owned(),
                missed => format!("fetched {missed} more from its peers"),
            };
            writeln!(
                self.out,
                "  Node {} recovered {} from its write-ahead log and {from_peers}.",
                restart.node.0,
                counted(stored, "slot")
            )?;
        }
        self.announce_leader().await?;
        if was_blocked {
            let took = (writes_resumed - started).as_millis();
            writeln!(self.out, "  Writes resumed {took} ms after the restart.")?;
        }
        Ok(())
    }

    /// Restarts replicas, and waits until they have caught up. Returns the time at which the first
    /// message sent after the restart was acknowledged.
    pub(super) async fn restart_silently(&mut self, victims: &[NodeId]) -> Result<Instant, Error> {
        Ok(self.restart_under_load(victims).await?.1)
    }

    async fn restart_under_load(
        &mut self,
        victims: &[NodeId],
    ) -> Result<(Vec<Restart>, Instant), Error> {
        let end = self.acknowledged_end();
        let DemoHarness { cluster, storm, .. } = self;
        tokio::try_join!(
            async { Ok(cluster.restart_timed(victims, end, WAIT_TIMEOUT).await?) },
            async { wait_for_progress(storm).await.map(|_| Instant::now()) },
        )
    }

    /// Replaces a replica whose store is gone, and removes its executed log file.
    pub(super) fn replace(&mut self, node: NodeId) -> Result<(), Error> {
        let file = self.cluster.folder().join(executed(node));
        if file.exists() {
            std::fs::remove_file(file)?;
        }
        Ok(self.cluster.replace(node)?)
    }

    /// Returns the leader, and prints it if it has changed.
    pub(super) async fn announce_leader(&mut self) -> Result<NodeId, Error> {
        let leader = wait_for_leader(&mut self.cluster).await?;
        if let Some(sentence) = self.record_leader(leader) {
            writeln!(self.out, "  {sentence}")?;
        }
        Ok(leader)
    }

    /// Returns the sentence that announces this leader, unless it is the one announced last.
    pub(super) fn record_leader(&mut self, leader: NodeId) -> Option<String> {
        match self.announced_leader.replace(leader) {
            None => Some(format!("Node {} is the leader.", leader.0)),
            Some(old) if old != leader => Some(format!("Node {} is the new leader.", leader.0)),
            Some(_) => None,
        }
    }

    /// Waits until a message sent from now on is answered, and returns the time this took.
    pub(super) async fn wait_for_progress(&mut self) -> Result<Duration, Error> {
        wait_for_progress(&self.storm).await
    }

    /// Waits until `more` additional messages are acknowledged.
    pub(super) async fn wait_for_acks(&mut self, more: usize) -> Result<(), Error> {
        let wanted = self.storm.acknowledged() + more;
        while self.storm.acknowledged() < wanted {
            self.wait_for_progress().await?;
        }
        Ok(())
    }

    /// Returns the slot after the last acknowledged message.
    pub(super) fn acknowledged_end(&self) -> Slot {
        Slot(self.storm.acknowledgements().iter().map(|it| it.slot + 1).max().unwrap_or(0))
    }

    /// Stops the clients, and waits until all their messages are answered.
    pub(super) async fn end(
        self,
    ) -> Result<(LocalCluster, Vec<Acknowledgement>, &'o mut dyn Write), Error> {
        let acknowledged = self.storm.end(WAIT_TIMEOUT).await;
        let acknowledged = acknowledged.map_err(|open| {
            refuted(format!(
                "timed out waiting for the cluster to acknowledge {}",
                counted(open, "message")
            ))
        })?;
        Ok((self.cluster, acknowledged, self.out))
    }
}

async fn wait_for_progress(storm: &Storm) -> Result<Duration, Error> {
    let stalled = || refuted(format!("no write succeeded within {WAIT_TIMEOUT:?}"));
    storm.next(WAIT_TIMEOUT).await.ok_or_else(stalled)
}

/// Waits until `holds` returns true. After [`WAIT_TIMEOUT`], fails with this text.
pub(super) async fn wait_until(
    failure: &str,
    mut holds: impl FnMut() -> Result<bool, Error>,
) -> Result<(), Error> {
    let until = Instant::now() + WAIT_TIMEOUT;
    while !holds()? {
        if Instant::now() > until {
            return Err(refuted(failure));
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

/// Waits until a replica leads, and returns it.
pub(super) async fn wait_for_leader(cluster: &mut LocalCluster) -> Result<NodeId, Error> {
    let leader = cluster.leader_within(WAIT_TIMEOUT).await;
    leader.ok_or_else(|| refuted(format!("no leader was elected within {WAIT_TIMEOUT:?}")))
}

/// Returns all replicas, dead or alive.
pub(super) fn replicas(cluster: &LocalCluster) -> Vec<NodeId> {
    cluster.cluster().nodes.iter().map(|member| member.id).collect()
}

/// Returns the name of the file in the run's folder to which a replica appends its executed log.
pub(super) fn executed(node: NodeId) -> String {
    format!("{}.log", node.0)
}

/// Formats a list of replicas for the output, such as "nodes 0, 1 and 4".
pub(super) fn names(nodes: &[NodeId]) -> String {
    let mut ids: Vec<u16> = nodes.iter().map(|node| node.0).collect();
    ids.sort_unstable();
    let ids: Vec<String> = ids.iter().map(u16::to_string).collect();
    match ids.as_slice() {
        [] => "no nodes".to_owned(),
        [only] => format!("node {only}"),
        [others @ .., last] => format!("nodes {} and {last}", others.join(", ")),
    }
}

/// Explains the cluster and its clients to a reader who knows nothing of the project.
pub(super) fn print_introduction(
    out: &mut dyn Write,
    nodes: u16,
    commit: CommitMode,
) -> Result<(), Error> {
    let log = match commit {
        CommitMode::Sled => "its write-ahead log in sled (an embedded database)",
        CommitMode::Tail => "its write-ahead log",
    };
    writeln!(
        out,
        "Starting a cluster of {nodes} nodes on this machine. Each node is a separate process.\n\
         {CLIENTS} clients keep sending messages, which the nodes append to a replicated log.\n\
         The leader proposes each message for the next position in the log, called a slot.\n\
         Each node fsyncs its vote to {log} before it replies.\n\
         Once a majority ({} nodes) has voted, the slot is decided and the message is \
         acknowledged.",
        nodes / 2 + 1
    )?;
    Ok(())
}

/// Prints a command and its output.
pub(super) fn print_command(out: &mut dyn Write, command: &str, output: &str) -> Result<(), Error> {
    writeln!(out, "  $ indelible {command}")?;
    for line in output.lines() {
        writeln!(out, "  {line}")?;
    }
    Ok(())
}
