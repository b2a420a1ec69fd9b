//! The stage that all plays share: replicas that die and come back, clients that send meanwhile,
//! and an output that describes the play.
//!
//! Next to its store, each replica keeps a log of the commands it has executed, as a readable file.
//! A restarted replica continues that file.

use std::io::Write;
use std::time::{Duration, Instant};

use super::{Error, refuted};
use crate::paxos::NodeId;
use crate::tools::load::storm::{Acknowledgement, Storm};
use crate::tools::local::Rig;
use crate::wire::drop::Loss;

/// The time within which a cluster must start to work, or resume it.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);

pub(super) const CLIENTS: usize = 4;

/// A running cluster with its clients.
pub(super) struct Stage<'o> {
    pub(super) rig: Rig,
    pub(super) storm: Storm,
    pub(super) out: &'o mut dyn Write,
    flags: Vec<String>,
}

impl<'o> Stage<'o> {
    /// Starts all replicas with these flags. Once they are ready, starts the clients. Each client
    /// drops the given share of its outgoing messages.
    pub(super) async fn open(
        mut rig: Rig,
        flags: Vec<String>,
        loss: Loss,
        out: &'o mut dyn Write,
    ) -> Result<Stage<'o>, Error> {
        for node in replicas(&rig) {
            start(&mut rig, node, &flags)?;
        }
        rig.ready(PATIENCE).await?;
        let storm = Storm::lossy(rig.cluster(), CLIENTS, loss);
        let mut stage = Stage { rig, storm, out, flags };
        stage.went_on().await?;
        Ok(stage)
    }

    /// Kills some replicas at the same time, while messages are unanswered. Prints `why` these
    /// replicas were selected, and returns the time of the kill.
    pub(super) async fn kill(&mut self, victims: &[NodeId], why: &str) -> Result<Instant, Error> {
        let open = self.unanswered().await?;
        let names = names(victims);
        writeln!(self.out, "SIGKILL for {names}, with {open} messages unanswered. {why}.")?;
        let killed = Instant::now();
        self.rig.kill_all(victims);
        Ok(killed)
    }

    /// Waits until some messages are unanswered, and returns their number.
    async fn unanswered(&self) -> Result<u64, Error> {
        let until = Instant::now() + PATIENCE;
        while Instant::now() < until {
            match self.storm.unacknowledged() {
                0 => tokio::time::sleep(Duration::from_micros(100)).await,
                open => return Ok(open),
            }
        }
        Err(refuted("the clients send nothing any more"))
    }

    /// Restarts replicas, and prints what they recovered.
    pub(super) async fn come_back(&mut self, victims: &[NodeId]) -> Result<(), Error> {
        let started = Instant::now();
        for victim in victims {
            start(&mut self.rig, *victim, &self.flags)?;
        }
        for victim in victims {
            self.rig.answers(*victim, PATIENCE).await?;
        }
        self.went_on().await?;
        let took = started.elapsed();
        for victim in victims {
            let log = self.rig.log(*victim);
            let read = last_value(&log, "records=");
            let ms = last_value(&log, "took_ms=");
            let node = victim.0;
            writeln!(self.out, "  Replica {node} is back: read {read} records in {ms} ms.")?;
        }
        writeln!(self.out, "  {took:.0?} after the start of the first, answers come.")?;
        self.print_leader().await
    }

    /// Restarts a replica on its own store.
    pub(super) fn start(&mut self, node: NodeId) -> Result<(), Error> {
        start(&mut self.rig, node, &self.flags)
    }

    /// Replaces a replica whose store is gone, and removes its readable log.
    pub(super) fn replace(&mut self, node: NodeId) -> Result<(), Error> {
        let file = self.rig.folder().join(executed(node));
        if file.exists() {
            std::fs::remove_file(file)?;
        }
        set_flags(&mut self.rig, node, &self.flags);
        Ok(self.rig.replace(node)?)
    }

    /// Prints which replica leads, and what it adopted when it became leader.
    pub(super) async fn print_leader(&mut self) -> Result<(), Error> {
        if let Some(leader) = self.rig.leader().await {
            let log = self.rig.log(leader);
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
    pub(super) async fn went_on(&mut self) -> Result<Duration, Error> {
        self.storm.next(PATIENCE).await.ok_or_else(|| refuted("no answer came any more"))
    }

    /// Stops the clients, and waits until all their messages are answered.
    pub(super) async fn end(self) -> Result<(Rig, Vec<Acknowledgement>, &'o mut dyn Write), Error> {
        let acknowledged = self.storm.end(PATIENCE).await;
        let acknowledged =
            acknowledged.map_err(|open| refuted(format!("{open} messages had no answer")))?;
        Ok((self.rig, acknowledged, self.out))
    }
}

/// Returns all replicas, dead or alive.
pub(super) fn replicas(rig: &Rig) -> Vec<NodeId> {
    rig.cluster().nodes.iter().map(|member| member.id).collect()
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

fn start(rig: &mut Rig, node: NodeId, flags: &[String]) -> Result<(), Error> {
    set_flags(rig, node, flags);
    Ok(rig.start(node)?)
}

/// Sets the flags for the next replica that is started.
fn set_flags(rig: &mut Rig, node: NodeId, flags: &[String]) {
    let file = format!("--log-file={}", rig.folder().join(executed(node)).display());
    let flags: Vec<&str> = flags.iter().map(String::as_str).chain([file.as_str()]).collect();
    rig.set_flags(&flags);
}

/// Prints a command and its output.
pub(super) fn print_command(out: &mut dyn Write, command: &str, output: &str) -> Result<(), Error> {
    writeln!(out, "  $ indelible {command}")?;
    for line in output.lines() {
        writeln!(out, "  {line}")?;
    }
    Ok(())
}

/// Returns the last value that a log has under this name.
fn last_value<'l>(log: &'l str, name: &str) -> &'l str {
    let from = log.rfind(name).map_or("", |at| &log[at + name.len()..]);
    from.split_whitespace().next().unwrap_or("?")
}
