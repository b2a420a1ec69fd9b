//! Tests with packets that are lost below TCP, on all hosts and in both directions.
//!
//! Packets that TCP repeats arrive late, and stalled connections are closed. Still every message is
//! acknowledged, and none is decided twice.
//!
//! The tests fail if a leader treats a repeated request as new while the first one is still under
//! way.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use indelible::internals::tools::load::Storm;
use libtest_mimic::Failed;

use super::network::Hosts;
use super::{Scenario, format_cluster};
use crate::support::{final_checks, scale};

/// The shares of lost packets in percent, each with the minimum number of messages to acknowledge.
const CASES: [(u16, usize); 2] = [(5, 200), (30, 10)];

/// An election timeout long enough that a few lost packets in a row cause no election.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// A deadline that allows for the backoff of TCP.
const LOSSY_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) fn names() -> impl Iterator<Item = String> {
    CASES.iter().map(|(percent, _)| name(*percent))
}

fn name(percent: u16) -> String {
    format!("{percent}_percent_of_all_packets_are_lost")
}

pub(super) fn play(wanted: &str, data: &Path) -> Option<Scenario> {
    let (percent, messages) = *CASES.iter().find(|(percent, _)| name(*percent) == wanted)?;
    Some(Box::pin(lose(percent, messages * scale::lossy_times(), data.to_owned())))
}

async fn lose(percent: u16, messages: usize, data: PathBuf) -> Result<(), Failed> {
    let hosts = Hosts::make(super::NODES)?;
    let mut cluster = format_cluster(&hosts, &data)?;
    cluster.expect_faults();
    cluster.set_election(ELECTION_TIMEOUT)?;
    cluster.up().await?;
    hosts.lose(f64::from(percent) / 100.0)?;
    let (start, storm) = (Instant::now(), Storm::start(cluster.cluster(), 4));
    final_checks::more(&storm, messages, LOSSY_TIMEOUT).await?;
    let took = start.elapsed();
    let acknowledged = storm.end(LOSSY_TIMEOUT).await;
    let acknowledged = acknowledged.map_err(|open| format!("{open} messages had no answer"))?;
    let dropped = hosts.heal()?;
    assert!(dropped > 0, "nothing was lost");
    eprintln!(
        "hosts: {percent} % lost: {} acknowledged, {messages} of them within {took:.1?}; {dropped} \
         packets dropped",
        acknowledged.len()
    );
    cluster.ready(LOSSY_TIMEOUT).await?;
    final_checks::verify(&cluster.cluster_file())?;
    final_checks::disks(&mut cluster, &acknowledged)
}
