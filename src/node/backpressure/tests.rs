//! Tests of nodes whose snapshots are written only when the test says so.

use crate::node::testing::{STEP_MS, TestCluster, request};
use crate::node::{Event, Settings};
use crate::paxos::{Limits, NodeId};
use crate::rsm::MemoryArchive;
use crate::rsm::machine::Stateless;

const ELECTION_MS: u64 = 400;
const COMMAND_BYTES: u64 = 64 << 10;

/// The number of commands that fill the log.
const LOG_COMMANDS: u64 = 8;

/// Node 0 leads, and is the only one without a size limit for its log.
const LEADER: u16 = 0;
const LIMITED: u16 = 2;

fn start_limited(cluster: &mut TestCluster<Stateless>) {
    let mut settings = Settings::new(cluster.now_ms, None);
    settings.log_bytes = Some(LOG_COMMANDS * COMMAND_BYTES);
    cluster.start(LIMITED, Stateless, Some(settings));
}

fn start_all(witnesses: &[u16]) -> TestCluster<Stateless> {
    let mut cluster = TestCluster::new(ELECTION_MS);
    cluster.witnesses = witnesses.iter().copied().map(NodeId).collect();
    (0..LIMITED).for_each(|id| cluster.start(id, Stateless, None));
    start_limited(&mut cluster);
    cluster.run(2 * ELECTION_MS);
    assert!(cluster.node(LEADER).replica.is_leading());
    cluster
}

/// Sends large requests of new clients to the leader, and returns the number of commands that it
/// decides within this time.
fn write(cluster: &mut TestCluster<Stateless>, count: u64, millis: u64) -> u64 {
    let before = cluster.node(LEADER).replica.decided();
    for index in 0..count {
        let client = u128::from(cluster.now_ms) << 16 | u128::from(index);
        let body = vec![0; COMMAND_BYTES as usize];
        cluster.handle(LEADER, Event::Request(request(client, 1, body)));
    }
    cluster.run(millis);
    cluster.node(LEADER).replica.decided().since(before)
}

/// Fails if catch-up outruns a slow snapshot, pauses below the limit, or does not resume.
#[test]
fn catch_up_waits_for_a_snapshot_only_above_the_log_limit() {
    for (missed, pauses) in [(LOG_COMMANDS - 2, false), (7 * LOG_COMMANDS, true)] {
        let mut cluster = start_all(&[]);
        cluster.nodes.remove(&LIMITED);
        assert_eq!(write(&mut cluster, missed, ELECTION_MS), missed);
        start_limited(&mut cluster);
        cluster.run(4 * ELECTION_MS);
        let end = cluster.node(LEADER).replica.decided();
        let follower = cluster.node(LIMITED);
        assert!(follower.is_writing_snapshot());
        assert_eq!(follower.replica.decided() < end, pauses, "{missed} commands");

        let mut store = MemoryArchive::default();
        for _ in 0..ELECTION_MS / STEP_MS {
            for job in std::mem::take(&mut cluster.snapshots) {
                cluster.handle(LIMITED, job.run(&mut store, || false).expect("in memory"));
            }
            cluster.run(STEP_MS);
        }
        assert_eq!(cluster.node(LIMITED).replica.decided(), end);
    }
}

/// The leader has no snapshot, so the witness' copy never ends. Fails if the witness slows writers
/// without a copy or near its limit, or if it stops them or lets them run freely far above it.
#[test]
fn a_witness_slows_writers_while_it_copies_with_a_long_log() {
    let window = Limits::default().window_bytes as u64 / COMMAND_BYTES;
    let start_degraded = || {
        let mut cluster = start_all(&[LIMITED]);
        cluster.nodes.remove(&1);
        cluster
    };
    let mut cluster = start_degraded();
    assert_eq!(write(&mut cluster, 5 * window, ELECTION_MS / 4), 5 * window, "without a copy");

    let mut cluster = start_degraded();
    assert_eq!(write(&mut cluster, LOG_COMMANDS + 1, ELECTION_MS / 4), LOG_COMMANDS + 1);
    cluster.node(LIMITED).fetch_from(NodeId(LEADER));
    assert_eq!(write(&mut cluster, window + 2, ELECTION_MS / 8), window + 2, "near the limit");

    cluster.run(ELECTION_MS);
    let decided = write(&mut cluster, 6 * window, ELECTION_MS);
    assert!(cluster.node(LIMITED).transfers.is_receiving());
    assert!((window..=3 * window).contains(&decided), "{decided} commands");
    assert_eq!(decided + write(&mut cluster, 0, 4 * ELECTION_MS), 6 * window);
}
