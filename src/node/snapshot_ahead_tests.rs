//! Tests elections among nodes that start with a snapshot ahead of their decided mark.

use super::testing::{TestCluster, request, snapshot_at};
use crate::paxos::testing::ballot;
use crate::paxos::{Command, Record, Run, Slot};
use crate::rsm::machine::Stateless;

const ELECTION_MS: u64 = 100;
const SNAPSHOT: u64 = 10;

/// Starts a node whose log has five decided slots, and votes for the later slots below `end`.
fn start(cluster: &mut TestCluster<Stateless>, id: u16, end: usize, has_snapshot: bool) {
    let commands = vec![Command::Noop; end];
    let run = Run { ballot: ballot(1, 0), after: Slot(0), first: Slot(0), commands };
    let records = vec![Record::Accepted(run), Record::Decided(Slot(5))];
    let files = if has_snapshot { snapshot_at(SNAPSHOT) } else { Default::default() };
    cluster.start_on(id, Stateless, records, files);
}

/// Checks that the cluster accepts a write, and that all nodes apply it after the snapshot.
fn check_write(cluster: &mut TestCluster<Stateless>) {
    cluster.run(20 * ELECTION_MS);
    cluster.call(request(1, 1, "hello"), ELECTION_MS);
    for node in cluster.nodes.values() {
        assert_eq!(node.applied(), Slot(SNAPSHOT + 1));
        assert_eq!(node.replica.decided(), Slot(SNAPSHOT + 1));
    }
}

/// Earlier releases may store a snapshot before its decided mark. Fails if such stores cannot elect
/// a leader after all nodes have crashed, or if they apply the slots of the snapshot again.
#[test]
fn marks_that_trail_the_snapshots_of_all_nodes_are_recovered() {
    let mut cluster = TestCluster::new(ELECTION_MS);
    (0..3).for_each(|id| start(&mut cluster, id, 10, true));
    check_write(&mut cluster);
}

/// Node 1 crashed before it installed a received snapshot, and the sender is down. Node 2 voted for
/// the slots but does not know that they are decided. Fails if node 1 only waits for a peer.
#[test]
fn votes_of_a_peer_confirm_a_received_snapshot() {
    let mut cluster = TestCluster::new(ELECTION_MS);
    start(&mut cluster, 1, 5, true);
    start(&mut cluster, 2, 10, false);
    check_write(&mut cluster);
}

/// Node 1 has an old log, and node 2 was down while the slots were decided. Fails if either of them
/// leads, and so decides other commands in the slots of the snapshot, or if node 1 keeps
/// campaigning. Also fails if they do not recover once a node with the slots starts.
#[test]
fn a_quorum_without_the_slots_of_a_snapshot_elects_no_leader() {
    let mut cluster = TestCluster::new(ELECTION_MS);
    start(&mut cluster, 1, 5, true);
    start(&mut cluster, 2, 5, false);
    for _ in 0..200 {
        cluster.run(ELECTION_MS / 5);
        assert!(cluster.nodes.values().all(|node| !node.replica.is_leading()));
    }
    assert_eq!(cluster.node(1).replica.state().promised(), Some(ballot(1, 1)));

    start(&mut cluster, 0, 10, false);
    check_write(&mut cluster);
}
