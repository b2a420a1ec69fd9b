//! Writes ten times `--max-bytes` through three nodes, with kills and a replacement.
//!
//! `INDELIBLE_RETAINED_MB` sets the limit. Each round writes the limit once to a cluster with the
//! policy and once to a cluster without, so that both see the same machine.

use std::fs;

use libtest_mimic::{Failed, Measurement, Trial};

use super::{NODES, audit, retain, size};
use crate::support::{Run, TIMEOUT, TestCluster, block_on, final_checks, until};

/// The share of the rate without retention that a cluster with a policy should reach.
const GOAL: f64 = 0.9;

const ROUNDS: usize = 10;
const LINE_BYTES: u64 = 1000;

/// The room that a store needs beside the limit: one segment that is partly cut, with a margin.
const SLACK_BYTES: u64 = 2 << 20;

pub(super) fn benchmark() -> Trial {
    Trial::bench("snapshots::retention::disk_usage_stays_bounded", |is_test| {
        let given = std::env::var("INDELIBLE_RETAINED_MB").ok().and_then(|it| it.parse().ok());
        let limit = if is_test { 400_000 } else { given.unwrap_or(50_u64) * 1_000_000 };
        let ratio = block_on(run(limit, is_test))?;
        if let Some(ratio) = ratio {
            let verdict = if ratio >= GOAL { "met" } else { "missed" };
            eprintln!("median ratio of the rates: {ratio:.2}; the goal of {GOAL} is {verdict}");
        }
        Ok(Some(Measurement { avg: 0, variance: 0 }))
    })
}

/// Returns the median ratio of the rates. A test has no cluster without a policy.
async fn run(limit: u64, is_test: bool) -> Result<Option<f64>, Failed> {
    let mut clusters = Vec::new();
    for _ in 0..if is_test { 1 } else { 2 } {
        let cluster = TestCluster::running(3, &[]).await?;
        clusters.push(cluster);
    }
    retain(&clusters[0], &format!("--max-bytes={limit}"))?;
    let mut ratios = Vec::new();
    for round in 1..=ROUNDS {
        let mut rates = Vec::new();
        for cluster in &mut clusters {
            rates.push(write(cluster, limit, round).await?);
        }
        if let [with, without] = rates[..] {
            ratios.push(with / without);
            let (cut, whole) = (usage(&clusters[0])?, usage(&clusters[1])?);
            eprintln!("{round:2} with a policy: {with:6.0} lines/s, {cut}");
            eprintln!("   without:       {without:6.0} lines/s, {whole}");
        }
    }
    let cluster = &mut clusters[0];
    for node in NODES {
        let is_small = async || Ok(size(cluster, node, "archive")? < limit + SLACK_BYTES);
        until("the archive is within its limit", is_small).await?;
    }
    cluster.ready(TIMEOUT).await?;
    final_checks::verify(&cluster.cluster_file())?;
    audit(cluster)?;
    ratios.sort_by(f64::total_cmp);
    Ok(ratios.get(ROUNDS / 2).copied())
}

/// Writes about this many bytes, and returns the rate. In some rounds a node is killed first, and
/// returns after the writes: with its store, or once without.
async fn write(cluster: &mut TestCluster, bytes: u64, round: usize) -> Result<f64, Failed> {
    let victim = round.is_multiple_of(3).then(|| NODES[round / 3 % 3]);
    victim.into_iter().for_each(|node| cluster.kill(node));
    cluster.wait_for_leader().await?;
    let lines = bytes / LINE_BYTES;
    let line = format!("chat --json --batch={lines} --size={LINE_BYTES} --clients=64 --wait=60s");
    let output = cluster.command(&line).run()?.prints(0, "")?;
    if let Some(node) = victim.filter(|_| round == 6) {
        cluster.wipe(node)?;
        cluster.replace(node)?;
        cluster.wait_for_vote(node).await?;
    }
    cluster.up().await?;
    Ok(output.json()["rate"].as_f64().ok_or("no rate")?)
}

/// Describes the largest archive, snapshots and resident memory of any node.
fn usage(cluster: &TestCluster) -> Result<String, Failed> {
    let (mut archive, mut snapshots, mut memory) = (0, 0, 0);
    for node in NODES {
        archive = archive.max(size(cluster, node, "archive")? / 1_000_000);
        snapshots = snapshots.max(size(cluster, node, "snapshots")? / 1000);
        let id = cluster.process_id(node).ok_or("a node is down")?;
        let status = fs::read_to_string(format!("/proc/{id}/status"))?;
        let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let resident: u64 = resident.ok_or("no size")?.trim_end_matches("kB").trim().parse()?;
        memory = memory.max(resident / 1000);
    }
    Ok(format!("archive {archive} MB, snapshots {snapshots} kB, memory {memory} MB"))
}
