//! The demonstration by views on five hosts, one test for each step. Each host has its own
//! address, and packet filters on the hosts drop packets in the steps with loss.
//!
//! The demonstration checks its own results. `consensus::views` runs the same steps on loopback.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use indelible::internals::apps::demo;
use indelible::internals::apps::demo::views::{self, Ground, Step};
use indelible::internals::tools::local::{self, LocalCluster};
use libtest_mimic::Failed;

use super::Scenario;
use super::network::Hosts;
use crate::support::{PROGRAM, scale};

/// The number of replicas that may be dead.
const F: u16 = 2;

/// The election timeout of steps that set no other. TCP repeats a lost packet only after some time,
/// so this timeout is long: a few losses in a row must not count as silence.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum share of packets that the hosts lose. With more, TCP waits longer and longer, and a
/// cluster needs minutes to start. The processes drop the rest of the messages above TCP. (`lossy`
/// accepts the long time.)
const PACKETS_LOST_MAX: f64 = 0.05;

pub(super) fn names() -> impl Iterator<Item = String> {
    Step::ALL.into_iter().map(name)
}

fn name(step: Step) -> String {
    format!("step_{}", step.name().replace('-', "_"))
}

pub(super) fn play(wanted: &str, data: &Path) -> Option<Scenario> {
    let step = Step::ALL.into_iter().find(|step| name(*step) == wanted)?;
    Some(Box::pin(played(step, data.to_owned())))
}

/// Runs a step of the demonstration. A failure quotes the step's output.
async fn played(step: Step, data: PathBuf) -> Result<(), Failed> {
    let common =
        demo::Options { data, keep: false, program: (*PROGRAM).into(), commit: Default::default() };
    let options = views::Options { common, f: F, seed: scale::seed() };
    let (mut ground, mut out) = (OnHosts(None), Vec::new());
    let ended = views::play(&options, &[step], &mut ground, &mut out).await;
    let printed = String::from_utf8(out)?;
    ended.map_err(|error| format!("{error}; it was told:\n{printed}"))?;
    assert!(printed.contains("\nChecked: "), "{printed}");
    Ok(())
}

/// The hosts of the replicas. Each cluster uses the same hosts, with all faults healed.
struct OnHosts(Option<Hosts>);

impl Ground for OnHosts {
    fn rig(&mut self, options: local::Options) -> Result<LocalCluster, local::Error> {
        let hosts = match self.0.take() {
            Some(hosts) => hosts.heal().map(|_| hosts),
            None => Hosts::make(options.nodes),
        };
        let hosts = hosts.map_err(|failed| local::Error::System("no hosts", said(&failed)))?;
        let mut places = self.0.insert(hosts).places();
        for place in &mut places {
            // A variable, and no flag, because the demonstration replaces the flags of nodes.
            place.enter.extend(["env", "INDELIBLE_TLS=off"].map(str::to_owned));
        }
        let mut cluster = LocalCluster::format_at(options, places, |config| config)?;
        cluster.set_election(ELECTION_TIMEOUT)?;
        Ok(cluster)
    }

    fn lose(&mut self, share: f64) -> io::Result<f64> {
        let hosts = self.0.as_ref().ok_or_else(|| io::Error::other("no hosts"))?;
        let packets = share.min(PACKETS_LOST_MAX);
        hosts.lose(packets).map_err(|failed| said(&failed))?;
        // TCP repeats lost packets itself. Clients retry only what the processes drop above it.
        Ok((1.0 - (1.0 - share) / (1.0 - packets)).max(share / 2.0))
    }
}

fn said(failed: &Failed) -> io::Error {
    io::Error::other(failed.message().unwrap_or("failed").to_owned())
}
