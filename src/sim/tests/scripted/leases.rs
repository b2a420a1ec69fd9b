//! Tests that no session ends while its client holds the lease.

use bytes::Bytes;
use futures_util::FutureExt;

use super::cluster::{Cluster, ELECTION, request};
use crate::node::{Event, Output};
use crate::paxos::{ClientId, Message, Request, Slot};
use crate::services::lock::client::confirm::{Confirmed, confirm};
use crate::services::lock::{Answer, Hold, Question};

const CLIENT: ClientId = ClientId(1);

/// The time to live of the session, which is far longer than an election.
const TTL: u64 = 20 * ELECTION;

const ALL: &[usize] = &[0, 1, 2];

fn leased(number: u64) -> Request {
    Request { ttl_ms: TTL, ..request(CLIENT.0, number) }
}

/// Returns a cluster with a leased session, in which the proposals of node 0 now get lost.
fn stalled() -> Cluster {
    let mut cluster = Cluster::new(3, 0);
    cluster.submit(0, ALL, &leased(1));
    cluster.loses = |it| matches!(it, Message::Accept(_));
    cluster
}

fn assert_is_open(cluster: &Cluster, leader: usize) {
    let has_ended = cluster.outputs(leader).contains(&Output::Ended(CLIENT));
    assert!(!has_ended, "the session ends while its client holds the lease");
}

/// Leader 1 proposes a session's end, but reaches no peer. Fails if leader 2 renews the lease
/// before it has decided a slot: leader 3 would then adopt the proposed end.
#[test]
#[ignore = "full tier"]
fn a_renewed_lease_survives_the_expiry_of_a_deposed_leader() {
    let mut cluster = stalled();
    let slot = cluster.replica(0).decided();
    cluster.run_until(ALL, "an expiry", |it| it.replica(0).state().vote(slot).is_some());
    cluster.loses = |_| false;
    cluster.elect(1, &[1, 2]);
    renew_and_fail_over(cluster, &[1, 2]);
}

/// As above, but leader 2 adopts a slot that node 0 knows to be decided. Fails if that slot
/// confirms leader 2: node 0 votes for it without a record, so leader 3 finds no trace of it.
#[test]
#[ignore = "full tier"]
fn an_adopted_slot_does_not_confirm_a_leader() {
    let mut cluster = Cluster::new(3, 0);
    cluster.submit(0, ALL, &leased(1));
    cluster.run(ALL, TTL - ELECTION / 4);
    cluster.loses = |it| matches!(it, Message::Decide(_) | Message::Heartbeat(_));
    cluster.write(0, &[0, 1]);
    let slot = cluster.replica(0).decided();
    cluster.run_until(&[0], "an expiry", |it| it.replica(0).state().vote(slot).is_some());
    cluster.loses = |it| matches!(it, Message::Accept(_));
    cluster.elect(1, &[1, 2]);
    assert_eq!(cluster.replica(1).tenure().map(|tenure| tenure.adopted), Some(1));
    cluster.loses = |_| false;
    cluster.run(&[0, 1], ELECTION);
    renew_and_fail_over(cluster, &[0, 1]);
}

/// Renews the lease at node 1 within `group`, and checks that it outlasts the election of node 2.
fn renew_and_fail_over(mut cluster: Cluster, group: &[usize]) {
    cluster.handle(1, [Event::KeepAlive { client: CLIENT, id: 1 }]);
    let renewed = Output::Alive { client: CLIENT, id: 1 };
    cluster.run_until(group, "a renewal", |cluster| cluster.outputs(1).contains(&renewed));
    cluster.restart(0);
    cluster.elect(2, &[0, 2]);
    cluster.write(2, &[0, 2]);
    assert_is_open(&cluster, 2);
}

/// Fails if a session expires while a request is in flight. The request's reply renews the lease.
#[test]
#[ignore = "full tier"]
fn a_session_does_not_expire_right_behind_its_request() {
    let mut cluster = stalled();
    cluster.run(ALL, TTL - ELECTION);
    cluster.handle(0, [Event::Request(leased(2))]);
    cluster.run(ALL, 2 * ELECTION);
    cluster.loses = |_| false;
    cluster.await_reply(0, ALL, &leased(2));
    cluster.write(0, ALL);
    assert_is_open(&cluster, 0);
}

/// Sends a gateway's keep-alive and read to node 0, and returns whether they confirm a grant. These
/// nodes run no service, so the session counts as the holder of a lock until its end is applied.
fn confirms_a_grant(cluster: &mut Cluster, id: u64) -> bool {
    let read = Event::Query { id, body: Bytes::new() };
    cluster.handle(0, [Event::KeepAlive { client: CLIENT, id }, read]);
    cluster.exchange(ALL);
    assert_is_open(cluster, 0);
    assert!(cluster.outputs(0).contains(&Output::Answer { id, result: Ok(Bytes::new()) }));
    let is_renewed = cluster.outputs(0).contains(&Output::Alive { client: CLIENT, id });
    let keep_alive = std::future::ready(is_renewed.then_some(()).ok_or("a timeout"));
    let hold =
        Hold { session: CLIENT, label: "l".into(), token: Slot(1), since_ms: 0, ttl_ms: TTL };
    let ask = |question| {
        std::future::ready(Ok(match question {
            Question::Check { .. } => Answer::Check { current: false, holder: Some(hold.clone()) },
            _ => Answer::Mine { held: vec![("a".into(), hold.token)], next: None, waits: None },
        }))
    };
    let confirmed = confirm(CLIENT, &["a".into()], keep_alive, ask).now_or_never();
    confirmed == Some(Ok(Confirmed::Held(hold)))
}

/// Fails if a read alone confirms a grant: it still shows a session whose end is proposed.
#[test]
#[ignore = "full tier"]
fn no_grant_is_reported_without_a_live_lease() {
    let mut cluster = stalled();
    assert!(confirms_a_grant(&mut cluster, 1));
    let slot = cluster.replica(0).decided();
    cluster.run_until(ALL, "an expiry", |it| it.replica(0).state().vote(slot).is_some());
    assert!(!confirms_a_grant(&mut cluster, 2));
}
