//! Tests that elections and handovers end with a leader that answers requests.

use super::cluster::{Cluster, ELECTION};
use crate::node::Event;
use crate::paxos::{Message, NodeId, ScriptOrder, Turn};

/// Runs a group for this time, and then decides a write at its leader.
fn assert_serves_after(cluster: &mut Cluster, group: &[usize], ticks: u64) {
    cluster.run(group, ticks);
    let leader = group.iter().find(|machine| cluster.replica(**machine).is_leading());
    cluster.write(*leader.expect("a connected majority has a leader"), group);
}

/// Fails if a witness takes over when it is asked to: it has no state, and answers no request.
#[test]
#[ignore = "full tier"]
fn a_handover_to_a_witness_leaves_a_leader_that_replies() {
    let mut cluster = Cluster::with_witnesses(3, &[NodeId(2)], 0);
    cluster.candidates = vec![NodeId(0), NodeId(1)];
    cluster.handle(0, [Event::Handover(NodeId(2))]);
    assert_serves_after(&mut cluster, &[0, 1, 2], 10 * ELECTION);
}

/// Five nodes form a chain, and the outer two promise slowly. Nodes 1 and 3 thus each have a slow
/// quorum that includes node 2. Fails if node 2 lets them outbid each other for ever.
#[test]
#[ignore = "full tier"]
fn two_candidates_with_slow_quorums_stop_outbidding_each_other() {
    let mut cluster = Cluster::new(5, 2);
    cluster.restart(2);
    cluster.candidates = vec![NodeId(1), NodeId(3)];
    cluster.delay = |envelope| match (envelope.from.0, &envelope.message) {
        (from, _) if from.abs_diff(envelope.to.0) > 1 => u64::MAX / 2,
        (0 | 4, Message::Promise(_)) => 3 * ELECTION,
        _ => 0,
    };
    assert_serves_after(&mut cluster, &[0, 1, 2, 3, 4], 40 * ELECTION);
}

/// Only node 0 knows of a decision. It reports that to the next leader, and loses its store. Fails
/// if the leader goes on waiting for the slot, because the replacement answers its heartbeats.
#[test]
#[ignore = "full tier"]
fn a_leader_steps_down_if_its_missing_slots_are_lost_with_a_store() {
    let mut cluster = Cluster::new(3, 0);
    cluster.loses = |it| matches!(it, Message::Decide(_) | Message::CatchUp(_));
    cluster.write(0, &[0, 1]);
    cluster.run(&[0], 2 * ELECTION);
    cluster.candidates = vec![NodeId(2)];
    cluster.run_until(&[0, 2], "a leader", |cluster| cluster.replica(2).is_leading());
    // With the echoes of node 1, the leader keeps its quorum when the store is replaced.
    cluster.run(&[1, 2], ELECTION);
    let leader = cluster.replica(2);
    assert!(leader.is_leading() && !leader.is_ready(), "the leader waits for the slot");
    let new = cluster.replace(0);
    cluster.loses = |_| false;
    assert_serves_after(&mut cluster, &[new, 1, 2], 10 * ELECTION);
}

/// Fails if a scripted leader steps down because the source of its missing slots is slow, or goes
/// on waiting after that source has exited.
#[test]
fn a_scripted_leader_waits_for_its_source_until_that_exits() {
    let mut cluster = Cluster::new(3, 0);
    cluster.write(0, &[0, 1]);
    cluster.run(&[0, 1], ELECTION);
    cluster.make_scripted();
    cluster.loses = |it| matches!(it, Message::CatchUp(_));
    cluster.candidates = vec![NodeId(2)];
    let turn = Turn { after: None, voters: vec![NodeId(0), NodeId(2)] };
    cluster.handle(2, [Event::Script(ScriptOrder::Turn(Some(turn)))]);
    cluster.run_until(&[0, 2], "a leader", |cluster| cluster.replica(2).is_leading());
    cluster.run(&[2], 20 * ELECTION);
    assert!(cluster.replica(2).is_leading() && !cluster.replica(2).is_ready());
    cluster.handle(2, [Event::Reset(NodeId(0))]);
    cluster.run_until(&[2], "the step-down", |cluster| !cluster.replica(2).is_leading());
}
