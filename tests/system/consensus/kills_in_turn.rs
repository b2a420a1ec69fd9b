//! Test of an unlimited number of kills, as long as f+1 of the 2f+1 replicas run at any time.
//! Restarted replicas must count towards a quorum again.
//!
//! Each replica in turn is killed (SIGKILL) and restarted, alternately one at a time and f at a
//! time, round after round. So at the end no replica has run all the time, and all knowledge comes
//! from disks and from other replicas. The remaining replicas go on meanwhile. Then all replicas
//! are killed at once. At the end all logs are equal, and no acknowledged message is missing.
//!
//! The test fails if an acceptance is only in memory, if a replica never asks for the slots it
//! missed, or if a restarted replica treats its accepted values as decided.

use std::time::{Duration, Instant};

use indelible::internals::tools::load::Storm;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use crate::support::{TIMEOUT, TestCluster, final_checks, scale, test};

pub(crate) fn tests() -> Vec<Trial> {
    vec![test("consensus::kills_in_turn::no_number_of_kills_over_time_is_too_many", rounds)]
}

/// The number of replicas that may be down at a time.
const F: u16 = 2;

const NODES: u16 = 2 * F + 1;

/// The minimum number of rounds, however slow the machine is: one of each kind.
const ROUNDS_MIN: u32 = 2;

async fn rounds() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(NODES, &[]).await?;
    let storm = Storm::start(cluster.cluster(), 4);
    let (start, mut round, mut kills, mut longest) = (Instant::now(), 0, 0, Duration::ZERO);
    while round < ROUNDS_MIN || start.elapsed() < scale::rounds() {
        let together = if round % 2 == 0 { 1 } else { F };
        for first in 0..NODES {
            let victims: Vec<NodeId> =
                (first..first + together).map(|node| NodeId(node % NODES)).collect();
            cluster.kill_all(&victims);
            let others = storm.next(TIMEOUT).await.ok_or("f+1 replicas do not go on")?;
            longest = longest.max(others);
            kills += victims.len();
            cluster.restart(&victims).await?;
        }
        round += 1;
    }
    let all = cluster.alive();
    cluster.kill_all(&all);
    kills += all.len();
    cluster.restart(&all).await?;
    storm.next(TIMEOUT).await.ok_or("they do not come back to work")?;
    let acknowledged = final_checks::prove(storm, &mut cluster, TIMEOUT).await?;
    eprintln!(
        "rounds: {kills} kills in {round} rounds, {:.1?}; the longest wait for the others' next \
         answer {longest:.0?}; {acknowledged} acknowledged",
        start.elapsed()
    );
    Ok(())
}
