//! The harness that the demos share: replicas to kill and restart, clients that keep sending, and
//! an output for the narration.
//!
//! Each replica appends the commands it executes to a text file next to its store. A restarted
//! replica continues that file.

use std::io::Write;
use std::time::{Duration, Instant};

use super::{Error, refuted};
use crate::paxos::NodeId;
use crate::tools::load::storm::{Acknowledgement, Storm};
use crate::tools::local::LocalCluster;
use crate::wire::drop::Loss;

/// Maximum wait for a cluster to start, or to recover from a fault.
pub(super) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) const CLIENTS: usize = 4;

/// A running cluster with its clients.
pub(super) struct DemoHarness<'o> {
    pub(super) cluster: LocalCluster,
    pub(super) storm: Storm,
    pub(super) out: &'o mut dyn Write,
}

impl<'o> DemoHarness<'o> {
    /// Starts all replicas with `flags`, waits until they are ready, and starts the clients. Each
    /// client drops the share `loss` of its outgoing messages.
    pub(super) async fn open(
        mut cluster: LocalCluster,
        flags: Vec<String>,
        loss: Loss,
        out: &'o mut dyn Write,
    ) -> Result<DemoHarness<'o>, Error> {
        cluster.set_flags(&flags.iter().map(String::as_str).collect::<Vec<_>>());
        for node in replicas(&cluster) {
            let file = cluster.folder().join(executed(node));
            cluster.set_flags_of(node, &[&format!("--log-file={}", file.display())]);
            cluster.start(node)?;
        }
        cluster.ready(WAIT_TIMEOUT).await?;
        let storm = Storm::lossy(cluster.cluster(), CLIENTS, loss);
        let mut harness = DemoHarness { cluster, storm, out };
        harness.wait_for_progress().await?;
        Ok(harness)
    }

    /// Kills the victims simultaneously while requests are in flight. Prints `why` as the reason
    /// for choosing them, and returns the time of the kill.
    pub(super) async fn kill(&mut self, victims: &[NodeId], why: &str) -> Result<Instant, Error> {
        let open = self.unanswered().await?;
        let names = names(victims);
        writeln!(self.out, "SIGKILL for {names}, with {open} messages unanswered. {why}.")?;
        let killed = Instant::now();
        self.cluster.kill_all(victims);
        Ok(killed)
    }

    /// Waits until some messages are unanswered, and returns their number.
    async fn unanswered(&self) -> Result<u64, Error> {
        let until = Instant::now() + WAIT_TIMEOUT;
        while Instant::now() < until {
            match self.storm.unacknowledged() {
                0 => tokio::time::sleep(Duration::from_micros(100)).await,
                open => return Ok(open),
            }
        }
        Err(refuted("the clients send nothing any more"))
    }

    /// Restarts replicas, and prints what they recovered.
    pub(super) async fn restart(&mut self, victims: &[NodeId]) -> Result<(), Error> {
        let started = Instant::now();
        for victim in victims {
            self.cluster.start(*victim)?;
        }
        for victim in victims {
            self.cluster.answers(*victim, WAIT_TIMEOUT).await?;
        }
        self.wait_for_progress().await?;
        let took = started.elapsed();
        for victim in victims {
            let log = self.cluster.log(*victim);
            let read = last_value(&log, "records=");
            let ms = last_value(&log, "took_ms=");
            let node = victim.0;
            writeln!(self.out, "  Replica {node} is back: read {read} records in {ms} ms.")?;
        }
        writeln!(self.out, "  {took:.0?} after the start of the first, answers come.")?;
        self.print_leader().await
    }

    /// Replaces a replica whose store is gone, and removes its executed log file.
    pub(super) fn replace(&mut self, node: NodeId) -> Result<(), Error> {
        let file = self.cluster.folder().join(executed(node));
        if file.exists() {
            std::fs::remove_file(file)?;
        }
        Ok(self.cluster.replace(node)?)
    }

    /// Prints the leader, and how many undecided slots it proposed again after its election.
    pub(super) async fn print_leader(&mut self) -> Result<(), Error> {
        if let Some(leader) = self.cluster.leader().await {
            let log = self.cluster.log(leader);
            let adopted = last_value(&log, "adopted=");
            let filled = last_value(&log, "filled=");
            let node = leader.0;
            writeln!(
                self.out,
                "  Replica {node} leads: it found {adopted} undecided slots and proposed them \
                 again, {filled} of them holes."
            )?;
        }
        Ok(())
    }

    /// Waits until a message sent from now on is answered, and returns the time this took.
    pub(super) async fn wait_for_progress(&mut self) -> Result<Duration, Error> {
        self.storm.next(WAIT_TIMEOUT).await.ok_or_else(|| refuted("no answer came any more"))
    }

    /// Stops the clients, and waits until all their messages are answered.
    pub(super) async fn end(
        self,
    ) -> Result<(LocalCluster, Vec<Acknowledgement>, &'o mut dyn Write), Error> {
        let acknowledged = self.storm.end(WAIT_TIMEOUT).await;
        let acknowledged =
            acknowledged.map_err(|open| refuted(format!("{open} messages had no answer")))?;
        Ok((self.cluster, acknowledged, self.out))
    }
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

/// Returns all replicas, dead or alive.
pub(super) fn replicas(cluster: &LocalCluster) -> Vec<NodeId> {
    cluster.cluster().nodes.iter().map(|member| member.id).collect()
}

/// Returns the name of the file in the run's folder to which a replica appends its executed log.
pub(super) fn executed(node: NodeId) -> String {
    format!("{}.log", node.0)
}

/// Formats a list of replicas for the output.
pub(super) fn names(nodes: &[NodeId]) -> String {
    let names: Vec<String> = nodes.iter().map(|node| node.0.to_string()).collect();
    format!("replica{} {}", if nodes.len() == 1 { "" } else { "s" }, names.join(", "))
}

/// Prints a command and its output.
pub(super) fn print_command(out: &mut dyn Write, command: &str, output: &str) -> Result<(), Error> {
    writeln!(out, "  $ indelible {command}")?;
    for line in output.lines() {
        writeln!(out, "  {line}")?;
    }
    Ok(())
}

/// Returns the last value of the field `name` in a node's log output.
fn last_value<'l>(log: &'l str, name: &str) -> &'l str {
    let from = log.rfind(name).map_or("", |at| &log[at + name.len()..]);
    from.split_whitespace().next().unwrap_or("?")
}
