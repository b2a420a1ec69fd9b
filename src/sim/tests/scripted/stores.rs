//! Tests that lost, rolled-back and damaged stores undo no decision.

use super::cluster::{Cluster, ELECTION, request};
use crate::node::Event;
use crate::paxos::testing::{ballot, command};
use crate::paxos::{
    AcceptorState, Config, Envelope, Holds, Incarnation, Input, Message, NodeId, Record, Replica,
    Run, Seal, Slot, Timing,
};
use crate::storage::wal::log_codec::{self, LogEncoder};

/// Node 4 votes and loses its store, and the replacement recovers from nodes that lack the vote.
/// Fails if the leader still counts the lost vote: the other three decide the slot differently.
#[test]
#[ignore = "full tier"]
fn the_vote_of_a_lost_store_completes_no_quorum() {
    let mut cluster = Cluster::new(5, 0);
    let slot = cluster.replica(0).decided();
    cluster.handle(0, [Event::Request(request(1, 1))]);
    cluster.exchange(&[0, 4]);
    let new = cluster.replace(4);
    cluster.run_until(&[1, 2, 3, new], "a recovery", |cluster| cluster.replica(new).may_vote());
    cluster.run_until(&[0, 1], "a vote", |it| it.replica(1).state().vote(slot).is_some());
    cluster.elect(2, &[2, 3, new]);
    cluster.write(2, &[2, 3, new]);
}

/// The leader acknowledges a write with the vote of one follower, and loses its store. Fails if the
/// replacement does not import that vote: it decides the slot again with the other follower.
#[test]
#[ignore = "full tier"]
fn a_replacement_imports_a_vote_that_only_one_peer_reports() {
    for (voter, other) in [(0, 1), (1, 0)] {
        let mut cluster = Cluster::new(3, 2);
        cluster.loses = |it| matches!(it, Message::Decide(_));
        cluster.write(2, &[voter, 2]);
        cluster.loses = |_| false;
        let new = cluster.replace(2);
        cluster.run_until(&[0, 1, new], "a recovery", |cluster| cluster.replica(new).may_vote());
        cluster.elect(other, &[other, new]);
        cluster.write(other, &[other, new]);
    }
}

/// Fails if the nodes keep their peers' vote counts only in memory.
#[test]
#[ignore = "full tier"]
fn a_rollback_is_detected_after_a_restart_of_all_nodes() {
    let mut cluster = Cluster::new(3, 0);
    let old = cluster.backup(2);
    cluster.write(0, &[0, 2]);
    cluster.run(&[0, 1, 2], ELECTION);
    cluster.restart(0);
    cluster.restart(1);
    cluster.restart_from(2, old);
    let is_checked = |cluster: &Cluster| cluster.has_stopped(2) || cluster.replica(2).may_vote();
    cluster.run_until(&[0, 1, 2], "the rollback check", is_checked);
    assert!(cluster.has_stopped(2), "a store that was rolled back votes");
}

/// Fails if a witness may trim slots of which only one replica still has a snapshot.
#[test]
#[ignore = "full tier"]
fn a_witness_does_not_count_the_snapshot_of_a_lost_store() {
    let to = NodeId(2);
    let mut config = Config::new(to, Incarnation(1), 3, Timing::from_election(ELECTION));
    config.witnesses.insert(to);
    let mut witness = Replica::recover(config, AcceptorState::default());
    let mut report = |from, store, known| {
        let seal = Seal { incarnation: Incarnation(store), known };
        let message = Holds { below: Slot(50), seal }.into();
        drop(witness.step(Input::Message(Envelope { from: NodeId(from), to, message })));
        witness.held()
    };
    report(0, 1, Vec::new());
    let held = report(1, 1, vec![(NodeId(0), Incarnation(2))]);
    assert_eq!(held, Slot(0), "the witness may trim slots that one replica holds alone");
    assert_eq!(report(0, 2, Vec::new()), Slot(50));
}

/// The high-water mark covers promises, and may lag behind votes. Fails if a damaged vote above the
/// mark is taken for a torn last commit, so that the log opens without the later votes.
#[test]
#[ignore = "full tier"]
fn damage_above_the_high_water_mark_loses_no_later_vote() {
    const FINGERPRINT: u32 = 7;
    let mut encoder = LogEncoder::fresh(FINGERPRINT);
    let mut values = encoder.write(&[Record::Promised(ballot(1, 0))]).values;
    let mark = encoder.mark();
    for first in (0..3).map(Slot) {
        let run = Run { ballot: ballot(1, 0), after: first, first, commands: vec![command(1)] };
        values.extend(encoder.write(&[Record::Accepted(run)]).values);
    }
    let mut values: Vec<(u64, Vec<u8>)> = (0..).zip(values).collect();
    assert!(log_codec::read(&values, FINGERPRINT, mark).is_ok());
    values[2].1[40] ^= 1;
    let opens = log_codec::read(&values, FINGERPRINT, mark).is_ok();
    assert!(!opens, "the log opens without votes that were sent");
}
