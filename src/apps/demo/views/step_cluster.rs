//! The cluster of one demo step, from its start to the final check.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use super::succession::{self, View};
use super::{Ground, Options};
use crate::apps::demo::harness::{self, DemoHarness, WAIT_TIMEOUT, names, print_command};
use crate::apps::demo::{Error, program, proof, refuted};
use crate::cluster::ELECTION_DEFAULT;
use crate::paxos::NodeId;
use crate::tools::load::storm::Acknowledgement;
use crate::tools::local::{LocalCluster, Pause};
use crate::wire::client::NodeStatus;
use crate::wire::drop::Loss;

pub(super) struct Setting {
    /// Additional command-line flags of each replica.
    pub(super) flags: Vec<String>,
    pub(super) election: Duration,
    /// The share of all messages that is lost.
    pub(super) share: f64,
}

/// An election timeout long enough that even a busy machine has no spurious view changes. This does
/// not slow the demo down, because closed connections reveal a killed primary at once.
const LONG_ELECTION_TIMEOUT: Duration = Duration::from_secs(3);

impl Setting {
    /// Returns the basic setting: no extra flags, no message loss, and a long election timeout.
    pub(super) fn steady() -> Setting {
        Setting { flags: Vec::new(), election: LONG_ELECTION_TIMEOUT, share: 0.0 }
    }

    /// Returns a setting with the default election timeout, for steps that allow view changes.
    pub(super) fn default_timeout() -> Setting {
        Setting { election: ELECTION_DEFAULT, ..Setting::steady() }
    }
}

/// The options, environment and output that all steps share.
pub(super) struct StepContext<'a> {
    pub(super) options: &'a Options,
    pub(super) ground: &'a mut dyn Ground,
    pub(super) out: &'a mut dyn Write,
}

impl StepContext<'_> {
    /// Starts a fresh cluster, and clients that keep sending messages.
    pub(super) async fn start(&mut self, setting: Setting) -> Result<StepCluster<'_>, Error> {
        let Options { common, seed, .. } = self.options;
        let program = &common.program;
        let mut cluster = self.ground.rig(common.local(replicas(self.options)))?;
        cluster.set_election(setting.election)?;
        let share = self.ground.lose(setting.share)?;
        let loss = Loss::new(share, *seed)
            .ok_or_else(|| refuted("the loss rate is not between 0 and 1"))?;
        let mut flags = setting.flags;
        flags.extend([format!("--drop-messages={share}"), format!("--drop-seed={seed}")]);
        let harness = DemoHarness::open(cluster, flags, loss, self.out).await?;
        Ok(StepCluster { harness, program, election: setting.election })
    }
}

pub(super) fn replicas(options: &Options) -> u16 {
    2 * options.f + 1
}

pub(super) struct StepCluster<'a> {
    pub(super) harness: DemoHarness<'a>,
    program: &'a Path,
    election: Duration,
}

impl<'a> StepCluster<'a> {
    /// Queries all live replicas until `wanted` finds a value in their answers. Returns the value.
    pub(super) async fn wait_for<T>(
        &mut self,
        what: &str,
        wanted: impl Fn(&[Option<NodeStatus>]) -> Option<T>,
    ) -> Result<T, Error> {
        let until = Instant::now() + WAIT_TIMEOUT;
        let mut pause = Pause::default();
        loop {
            let answers = self.harness.cluster.statuses().await;
            if let Some(found) = wanted(&answers) {
                return Ok(found);
            }
            if Instant::now() > until {
                return Err(refuted(format!(
                    "timed out after {WAIT_TIMEOUT:?} waiting for {what}"
                )));
            }
            pause.wait().await;
        }
    }

    /// Waits until all live replicas are in one view, and returns it.
    pub(super) async fn view(&mut self) -> Result<View, Error> {
        self.wait_for("all nodes to agree on a view", succession::agreed).await
    }

    /// Kills the primary of `view` together with the other victims, and returns the next view.
    pub(super) async fn kill_primary(
        &mut self,
        view: View,
        victims: &[NodeId],
    ) -> Result<View, Error> {
        let (number, primary) = (view.number, view.primary.0);
        let mut who = format!("node {primary} (the primary of view {number})");
        let successors = Vec::from_iter(victims.iter().copied().filter(|it| *it != view.primary));
        if !successors.is_empty() {
            who += &format!(" and {} (next in line)", names(&successors));
        }
        let killed = self.harness.kill(victims, &who).await?;
        let other = |answers: &[Option<NodeStatus>]| {
            succession::agreed(answers).filter(|next| next.number != view.number)
        };
        let next = self.wait_for("all nodes to enter a new view", other).await?;
        let led = killed.elapsed();
        self.harness.wait_for_progress().await?;
        let took = killed.elapsed().as_millis();
        let (number, primary) = (next.number, next.primary.0);
        if number < view.number || victims.contains(&next.primary) {
            return Err(refuted(format!(
                "expected a surviving node to take over in a new view, but node {primary} is the \
                 primary in view {number}"
            )));
        }
        let members = self.harness.cluster.cluster().members();
        let turn = succession::turn(view.primary, next.primary, members, self.election);
        if led < turn {
            let line = format!(
                "node {primary} became the primary after {led:.0?}, but should have waited at \
                 least {turn:.0?}"
            );
            return Err(refuted(line));
        }
        writeln!(
            self.harness.out,
            "  Node {primary} is the primary of view {number}. Writes resumed {took} ms after the \
             kill."
        )?;
        Ok(next)
    }

    pub(super) fn print_status(&mut self) -> Result<(), Error> {
        let folder = self.harness.cluster.folder();
        let output = program::run(self.program, folder, ["status", "-f", "cluster.toml"])?;
        print_command(self.harness.out, "status -f cluster.toml", &output.success("status")?)
    }

    /// Returns the whole lines of a replica's executed log at this moment.
    pub(super) fn executed(&self, node: NodeId) -> Result<String, Error> {
        let log = fs::read_to_string(self.harness.cluster.folder().join(harness::executed(node)))?;
        Ok(log[..log.rfind('\n').map_or(0, |at| at + 1)].to_owned())
    }

    /// Stops the clients after all their messages are answered.
    pub(super) async fn end(self) -> Result<FinishedStep<'a>, Error> {
        let (cluster, acknowledged, out) = self.harness.end().await?;
        Ok(FinishedStep { cluster, acknowledged, out, program: self.program })
    }
}

/// A cluster at the end of its step, with no requests in flight.
pub(super) struct FinishedStep<'a> {
    cluster: LocalCluster,
    pub(super) acknowledged: Vec<Acknowledgement>,
    pub(super) out: &'a mut dyn Write,
    program: &'a Path,
}

impl FinishedStep<'_> {
    /// Compares the executed logs, and then the disks, with the clients' acknowledgements. Then
    /// prints `claim`, the property that the step itself has checked.
    pub(super) async fn prove(mut self, claim: &str) -> Result<(), Error> {
        let (folder, count) = (self.cluster.folder().to_owned(), self.acknowledged.len());
        let (all, alive) = (harness::replicas(&self.cluster), self.cluster.alive());
        let logs = |nodes: &[NodeId]| -> Vec<String> {
            nodes.iter().map(|node| harness::executed(*node)).collect()
        };
        let (logs_of_all, logs_of_alive) = (logs(&all), logs(&alive));
        // Replicas write their executed logs with a delay.
        let verdict = format!("identical: {count} lines");
        let are_complete = || {
            let output = verify(self.program, &folder, &logs_of_alive)?;
            Ok(output.lines().last() == Some(&verdict))
        };
        let failure = format!("the nodes did not all execute the same {count} messages");
        harness::wait_until(&failure, are_complete).await?;
        let output = verify(self.program, &folder, &logs_of_all)?;
        print_command(self.out, &format!("verify {}", logs_of_all.join(" ")), &output)?;
        let longest = logs_of_alive.first().ok_or_else(|| refuted("no node is running"))?;
        let log = fs::read_to_string(folder.join(longest))?;
        proof::check_executed(&log, &self.acknowledged).map_err(Error::Refuted)?;
        self.cluster.kill_all(&alive);
        let audited = proof::prove(self.program, &self.cluster, &self.acknowledged)?;
        audited.print_verdict(self.out)?;
        let (n, quorum, whose) = (all.len(), self.cluster.cluster().quorum(), names(&alive));
        writeln!(self.out, "Checked: {claim}.")?;
        writeln!(
            self.out,
            "  {count} messages were acknowledged, and each is stored on at least {quorum} of {n} \
             disks.\n  These messages, and no others, were executed in the expected slots on \
             {whose}."
        )?;
        Ok(())
    }
}

/// Runs `indelible verify` on the log files in `folder`, and returns its output. Fails if a file
/// is neither identical to the longest log nor a prefix of it.
fn verify(program: &Path, folder: &Path, logs: &[String]) -> Result<String, Error> {
    let args = ["verify"].into_iter().chain(logs.iter().map(String::as_str));
    program::run(program, folder, args)?.success("verify")
}
