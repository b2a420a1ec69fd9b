//! Tests of who leads after a restart, and how soon.

use super::cluster::{Cluster, ELECTION};
use crate::node::Event;
use crate::paxos::{Message, NodeId};

const ALL: [usize; 3] = [0, 1, 2];

/// Starts three nodes with this leader. From then on, any node may become a candidate.
fn led_by(leader: usize) -> Cluster {
    let mut cluster = Cluster::new(3, leader);
    cluster.candidates = vec![NodeId(0), NodeId(1), NodeId(2)];
    cluster
}

fn leaders(cluster: &Cluster, group: &[usize]) -> Vec<usize> {
    group.iter().copied().filter(|machine| cluster.replica(*machine).is_leading()).collect()
}

/// Fails if the former leader waits for its turn, if the others refuse it during their grace
/// period, or if a node that starts last is never asked for its answer to the rollback check.
#[test]
fn the_former_leader_goes_first_after_a_restart_of_all_nodes() {
    for first in [&ALL[..], &[0, 1], &[1, 2], &[0, 2], &[1]] {
        let mut cluster = led_by(1);
        ALL.into_iter().for_each(|machine| cluster.restart(machine));
        cluster.run(first, ELECTION / 4);
        cluster.run(&ALL, ELECTION / 8);
        assert_eq!(leaders(&cluster, &ALL), [1], "{first:?} start first");
        cluster.write(1, &ALL);
    }
}

/// Fails if the others wait for ever for a former leader, or if a node skips its wait although a
/// peer has not answered its rollback check.
#[test]
fn the_usual_turns_apply_while_a_member_stays_down() {
    for (group, successor) in [([0, 2], 2), ([1, 2], 2), ([0, 1], 0)] {
        let mut cluster = led_by(1);
        ALL.into_iter().for_each(|machine| cluster.restart(machine));
        cluster.run(&group, ELECTION);
        assert!(leaders(&cluster, &group).is_empty(), "{group:?}");
        cluster.run(&group, ELECTION);
        assert_eq!(leaders(&cluster, &group), [successor], "{group:?}");
    }
}

/// Two old copies confirm each other. Fails if they elect a leader before the slow answer of the
/// third member reveals the rollback.
#[test]
fn old_copies_elect_nobody_before_a_slow_peer_has_answered() {
    let mut cluster = led_by(0);
    let copies = [0, 1].map(|machine| cluster.backup(machine));
    cluster.write(0, &ALL);
    cluster.run(&ALL, ELECTION);
    for (machine, records) in copies.into_iter().enumerate() {
        cluster.restart_from(machine, records);
    }
    let prepares =
        |cluster: &Cluster| cluster.sent_to(2, |it| matches!(it, Message::Prepare(_))).len();
    let before = prepares(&cluster);
    cluster.delay = |envelope| if envelope.from == NodeId(2) { ELECTION / 2 } else { 0 };
    cluster.run(&ALL, ELECTION);
    assert!(cluster.has_stopped(0) && cluster.has_stopped(1));
    assert_eq!(prepares(&cluster), before);
}

/// The former leader and a follower restart, and the heartbeats of the live leader reach them late.
/// Fails if the follower grants the pre-vote of a node that does not own its promise.
#[test]
fn a_former_leader_does_not_depose_its_successor() {
    let mut cluster = Cluster::new(3, 0);
    cluster.elect(1, &[1, 2]);
    let view = cluster.replica(1).view();
    cluster.candidates = vec![NodeId(0)];
    cluster.restart(0);
    cluster.restart(2);
    cluster.loses = |it| matches!(it, Message::Heartbeat(_));
    cluster.run(&ALL, ELECTION / 4);
    assert!(cluster.replica(0).is_in_pre_vote());
    cluster.loses = |_| false;
    cluster.run(&ALL, ELECTION);
    assert_eq!(ALL.map(|machine| cluster.replica(machine).view()), [view; 3]);
    assert_eq!(leaders(&cluster, &ALL), [1]);
}

/// The leader restarts again and again, and its followers may or may not see its connections close.
/// Fails if it takes over again, or runs a campaign against its successor.
#[test]
fn a_leader_in_a_crash_loop_yields_to_its_successor() {
    for are_resets_seen in [true, false] {
        let mut cluster = led_by(2);
        // The successor's pre-vote is slow, so that the restarted leader could get ahead of it.
        cluster.delay = |envelope| match (envelope.from.0, &envelope.message) {
            (0, Message::Canvass(_)) => ELECTION / 8,
            _ => 0,
        };
        let prepares =
            |cluster: &Cluster| cluster.sent_to(1, |it| matches!(it, Message::Prepare(_))).len();
        let before = prepares(&cluster);
        for _ in 0..8 {
            cluster.restart(2);
            for follower in [0, 1].into_iter().filter(|_| are_resets_seen) {
                cluster.handle(follower, [Event::Reset(NodeId(2))]);
            }
            cluster.run(&ALL, ELECTION / 2);
            assert!(!cluster.replica(2).is_leading(), "resets: {are_resets_seen}");
        }
        assert_eq!(leaders(&cluster, &ALL), [0]);
        assert_eq!(prepares(&cluster), before + 1, "resets: {are_resets_seen}");
    }
}

/// Fails if the others refuse a restarted leader for ever, although no other member can lead.
#[test]
fn a_restarted_leader_returns_if_it_has_no_successor() {
    let mut cluster = Cluster::with_witnesses(3, &[NodeId(2)], 0);
    cluster.restart(0);
    cluster.candidates = vec![NodeId(0)];
    cluster.run(&[0, 2], 3 * ELECTION);
    assert_eq!(leaders(&cluster, &[0, 2]), [0]);
}
