//! Tests that a change of the members lets no outdated vote or store count.

use super::cluster::{Cluster, ELECTION};
use crate::node::Event;
use crate::paxos::{Change, Message, NodeId, Record};

/// A leader fills its empty slots, and finds another leader's membership change in the first slot.
/// Fails if the leader also fills the later slots, which belong to the new members. A duplicate of
/// its `Decide` would then make a follower learn no-ops there.
#[test]
#[ignore = "full tier"]
fn slots_after_an_adopted_change_belong_to_the_new_members() {
    let mut cluster = Cluster::new(4, 0);
    cluster.handle(0, [Event::Skip(3)]);
    cluster.elect(1, &[1, 2, 3]);
    cluster.propose_change(1, &Change::Remove(NodeId(3)));
    cluster.exchange(&[1, 2]);
    cluster.loses = |it| matches!(it, Message::Prepare(it) if it.ballot.configuration() > 0);
    cluster.handle(0, [Event::Heal]);
    cluster.run_until(&[0, 2, 3], "a change", |it| it.replica(2).config().configuration() > 0);
    cluster.loses = |_| false;
    cluster.handle(2, cluster.sent_to(2, |it| matches!(it, Message::Decide(_))));
    cluster.elect(0, &[0, 1]);
    cluster.write(0, &[0, 1]);
}

/// Nodes 0 and 1 send recovery responses to the replacement of node 4. The others then remove both
/// nodes, and decide a write with node 4's old machine. Fails if the responses still count: the
/// replacement and node 3 would form a quorum that lacks the write.
#[test]
#[ignore = "full tier"]
fn recovery_responses_of_former_members_do_not_count() {
    let mut cluster = Cluster::new(5, 2);
    let new = cluster.replace(4);
    cluster.run(&[0, 1, new], ELECTION);
    for node in [0, 1] {
        cluster.change(2, &[2, 3, 4], &Change::Remove(NodeId(node)));
    }
    cluster.write(2, &[2, 4]);
    cluster.run_until(&[3, new], "the changes", |it| it.replica(new).config().configuration() == 2);
    cluster.run(&[3, new], ELECTION);
    assert!(!cluster.replica(new).may_vote(), "a quorum lacks an acknowledged write");
    cluster.run_until(&[2, 3, new], "a recovery", |cluster| cluster.replica(new).may_vote());
}

/// Fails if a node that learns of its promotion votes without the rollback check.
#[test]
#[ignore = "full tier"]
fn store_copied_before_promotion_never_votes() {
    let mut cluster = Cluster::new(3, 0);
    let new = cluster.add_learner(0, &[0, 1, 2]);
    let all = [0, 1, 2, new];
    cluster.run(&all, ELECTION);
    let old = cluster.backup(new);
    cluster.change(0, &all, &Change::Vote(NodeId(3)));
    cluster.write(0, &[0, 2, new]);
    cluster.run(&all, ELECTION);
    cluster.restart_from(new, old);
    // A fork check would stop the copy earlier, but safety does not depend on that message.
    cluster.loses = |it| matches!(it, Message::ForkCheck(_));
    let is_checked = |it: &Cluster| it.has_stopped(new) || it.replica(new).may_vote();
    cluster.run_until(&[1, new], "the rollback check", is_checked);
    assert!(cluster.has_stopped(new), "a store that was rolled back votes");
}

/// Node 0 is down while both other members are replaced, and its log loses a decided slot. Fails if
/// the node keeps asking the removed members for that slot, and never the new leader.
#[test]
#[ignore = "full tier"]
fn a_damaged_log_is_repaired_after_all_its_peers_were_replaced() {
    let mut cluster = Cluster::new(3, 1);
    cluster.write(1, &[0, 1, 2]);
    cluster.run(&[0, 1, 2], ELECTION);
    let mut records = cluster.backup(0);
    records.push(Record::Decided(cluster.replica(0).decided()));
    for record in &mut records {
        if let Record::Accepted(run) = record {
            let ballot = Some(run.ballot);
            // More than the peers have seen, so that the store passes the rollback check.
            let pledges = 100;
            *record =
                Record::Lost { below: run.end(), promised: ballot, accepted_in: ballot, pledges };
        }
    }

    let mut running = vec![1, 2];
    for id in [3, 4] {
        let new = cluster.add_learner(1, &running);
        running.push(new);
        cluster.run(&running, ELECTION);
        cluster.change(1, &running, &Change::Vote(NodeId(id)));
        cluster.run_until(&running, "a new voter", |it| it.replica(new).may_vote());
    }
    cluster.change(1, &running, &Change::Remove(NodeId(2)));
    cluster.propose_change(1, &Change::Remove(NodeId(1)));
    cluster.run_until(&[1, 3, 4], "a change", |it| !it.replica(3).config().is_member(NodeId(1)));
    cluster.elect(3, &[3, 4]);

    cluster.restart_from(0, records);
    cluster.run(&[0], ELECTION / 2);
    cluster.run_until(&[0, 3, 4], "the repair", |it| it.replica(0).may_vote());
}
