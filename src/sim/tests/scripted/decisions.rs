//! Tests that late messages and old queues lead to no wrong or repeated decision.

use super::cluster::{Cluster, ELECTION, request};
use crate::node::Event;
use crate::paxos::{CatchUpAsk, Envelope, Message, NodeId};

/// Nodes 0 and 1 accept a request in a slot. The other three nodes then decide another value there.
/// Fails if the old leader learns that decision and announces it as its own watermark. Node 1 would
/// then treat the request as decided.
#[test]
#[ignore = "full tier"]
fn a_late_catch_up_does_not_raise_the_watermark() {
    let mut cluster = Cluster::new(5, 0);
    let slot = cluster.replica(0).decided();
    cluster.handle(0, [Event::Request(request(1, 1))]);
    cluster.exchange(&[0, 1]);
    cluster.elect(2, &[2, 3, 4]);
    cluster.write(2, &[2, 3, 4]);
    let message = CatchUpAsk { from: slot }.into();
    cluster.handle(2, [Event::Message(Envelope { from: NodeId(0), to: NodeId(2), message })]);
    cluster.run(&[0, 1], ELECTION);
    assert_eq!(cluster.replica(1).decided(), slot);
}

/// Fails if a leader keeps its queue over a new campaign, although another leader has decided a
/// request of that queue meanwhile.
#[test]
#[ignore = "full tier"]
fn a_leader_that_fills_holes_does_not_repeat_a_request() {
    let mut cluster = Cluster::new(3, 0);
    cluster.handle(0, [Event::Skip(1)]);
    cluster.elect(1, &[1, 2]);
    cluster.submit(1, &[1, 2], &request(1, 1));
    cluster.handle(0, [Event::Request(request(1, 1)), Event::Heal]);
    assert!(cluster.replica(0).is_campaigning());
    cluster.elect(0, &[0, 2]);
    cluster.write(0, &[0, 2]);
}

/// Fails if a forwarded request is checked against the sessions before the decisions of the same
/// turn are applied.
#[test]
#[ignore = "full tier"]
fn a_forwarded_copy_that_arrives_with_the_votes_is_decided_once() {
    let mut cluster = Cluster::new(3, 0);
    cluster.loses = |it| matches!(it, Message::Accepted(_));
    cluster.handle(1, [Event::Post(request(1, 1))]);
    cluster.exchange(&[0, 1, 2]);
    cluster.loses = |_| false;
    assert_eq!(cluster.replica(0).outstanding(), 1);
    let late = cluster.sent_to(0, |it| matches!(it, Message::Transfer(_) | Message::Accepted(_)));
    cluster.handle(0, late);
    cluster.write(0, &[0, 1, 2]);
}
