//! Test of an outage of all links between the nodes, as when a switch restarts.
//!
//! The kernel repeats unacknowledged data at growing intervals. After this outage its next attempt
//! would follow only 7 s later. So the nodes must close stalled connections and open new ones.
//!
//! The test fails if the address book never closes a stalled connection.

use std::fs;
use std::path::Path;
use std::time::Duration;

use libtest_mimic::Failed;

use super::network::{Hosts, PORT};
use super::{Scenario, format_cluster, load};
use crate::support::{TIMEOUT, final_checks, scale};

pub(super) const NAME: &str = "cluster_recovers_promptly_after_a_network_outage";

const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The duration of the outage, just longer than the time until the kernel's sixth repetition.
const OUTAGE: Duration = Duration::from_secs(13);

/// The goal for the time until messages are answered again. This covers a reconnection, which is
/// tried about once a second, and an election.
const RECOVERY_GOAL: Duration = Duration::from_secs(5);

const CLIENTS: usize = 4;

/// The state of an open connection in the kernel's table.
const ESTABLISHED: &str = "01";

pub(super) fn names() -> impl Iterator<Item = String> {
    [NAME.to_owned()].into_iter()
}

pub(super) fn play(name: &str, data: &Path) -> Option<Scenario> {
    let data = data.to_owned();
    (name == NAME).then(|| Box::pin(async move { fail(&data).await }) as Scenario)
}

async fn fail(data: &Path) -> Result<(), Failed> {
    let hosts = Hosts::make(super::NODES)?;
    let mut cluster = format_cluster(&hosts, data)?;
    cluster.expect_faults();
    cluster.set_election(ELECTION_TIMEOUT)?;
    cluster.up().await?;
    let storm = load(&cluster, CLIENTS);
    final_checks::more(&storm, 20 * CLIENTS, TIMEOUT).await?;
    let leader =
        cluster.leader().await.and_then(|node| cluster.process_id(node)).ok_or("no leader")?;
    assert!(outgoing_connections(leader)? > 0, "the leader has connections");
    hosts.cut(|_, _| true)?;
    tokio::time::sleep(OUTAGE).await;
    assert_eq!(outgoing_connections(leader)?, 0, "the leader keeps stalled connections");
    assert!(hosts.heal()? > 0, "nothing was cut");
    let took = final_checks::more(&storm, CLIENTS + 1, TIMEOUT).await?;
    scale::report(NAME, took, RECOVERY_GOAL);
    let acknowledged = final_checks::settle(storm, &mut cluster, TIMEOUT).await?;
    final_checks::verify(&cluster.cluster_file())?;
    final_checks::disks(&mut cluster, &acknowledged)
}

/// Counts the established connections from the host of this process to other nodes.
fn outgoing_connections(process: u32) -> Result<usize, Failed> {
    let is_outgoing = |row: &&str| {
        let fields: Vec<&str> = row.split([' ', ':']).filter(|it| !it.is_empty()).collect();
        let [_, local, _, remote, port, state, ..] = fields[..] else { return false };
        // The supervisor of polls is a client of its own node.
        state == ESTABLISHED && port == format!("{PORT:04X}") && remote != local
    };
    Ok(fs::read_to_string(format!("/proc/{process}/net/tcp"))?.lines().filter(is_outgoing).count())
}
