//! Tests that a deposed leader never answers clients from its outdated state.

use bytes::Bytes;

use super::cluster::{Cluster, ELECTION, request};
use crate::node::{Event, Output};
use crate::paxos::Message;
use crate::wire::client::Refusal;

fn query() -> Event {
    Event::Query { id: 1, body: Bytes::new() }
}

fn has_answered(cluster: &Cluster, machine: usize) -> bool {
    cluster.outputs(machine).iter().any(|it| matches!(it, Output::Answer { result: Ok(_), .. }))
}

/// Lets node 1 take over from node 0, which is paused, and serve a write and a read.
fn depose(cluster: &mut Cluster, majority: &[usize]) {
    cluster.elect(1, majority);
    cluster.write(1, majority);
    cluster.handle(1, [query()]);
    cluster.run_until(majority, "a read", |cluster| has_answered(cluster, 1));
    assert!(cluster.replica(0).is_leading(), "the old leader has noticed nothing");
}

/// Fails if a node echoes a heartbeat of a ballot below its promise.
#[test]
#[ignore = "full tier"]
fn a_deposed_leader_answers_no_read() {
    let mut cluster = Cluster::new(3, 0);
    depose(&mut cluster, &[1, 2]);
    cluster.handle(0, [query()]);
    cluster.exchange(&[0, 2]);
    assert!(!has_answered(&cluster, 0), "a read misses an acknowledged write");
}

/// Fails if late echoes count for a later ballot of the same leader, whose rounds have the same
/// numbers.
#[test]
#[ignore = "full tier"]
fn echoes_of_an_earlier_ballot_confirm_no_read() {
    let mut cluster = Cluster::new(3, 0);
    cluster.run(&[0, 1, 2], 4 * ELECTION);
    let late = cluster.sent_to(0, |it| matches!(it, Message::Echo(_)));
    cluster.restart(0);
    cluster.elect(0, &[0, 1, 2]);
    cluster.write(0, &[0, 1, 2]);
    depose(&mut cluster, &[1, 2]);
    cluster.handle(0, [query()]);
    cluster.handle(0, late);
    assert!(!has_answered(&cluster, 0), "a read misses an acknowledged write");
}

/// Fails if the echo of a replaced machine that still runs counts for its member.
#[test]
#[ignore = "full tier"]
fn echoes_of_a_replaced_store_confirm_no_read() {
    let mut cluster = Cluster::new(3, 0);
    let new = cluster.replace(2);
    cluster.run_until(&[0, 1, new], "a recovery", |cluster| cluster.replica(new).may_vote());
    depose(&mut cluster, &[1, new]);
    cluster.handle(0, [query()]);
    cluster.exchange(&[0, 2]);
    assert!(!has_answered(&cluster, 0), "a read misses an acknowledged write");
}

/// Fails if a leader reports a session as unknown before a quorum has confirmed that it leads.
#[test]
#[ignore = "full tier"]
fn a_deposed_leader_does_not_call_a_new_session_unknown() {
    let mut cluster = Cluster::new(3, 0);
    depose(&mut cluster, &[1, 2]);
    cluster.submit(1, &[1, 2], &request(1, 1));
    cluster.handle(0, [Event::Request(request(1, 2))]);
    cluster.exchange(&[0, 2]);
    let rejection = cluster.outputs(0).iter().find(|it| matches!(it, Output::Rejected(..)));
    let is_redirected = matches!(rejection, Some(Output::Rejected(_, _, Refusal::NotLeader(_))));
    assert!(is_redirected, "a live session is refused: {rejection:?}");
}
