//! Tests of a server with each number of a request, and its election timeout, at an extreme.

use std::time::Duration;

use bytes::Bytes;

use super::bad_clients::{RawClient, is_well};
use super::{Echo, TestServers};
use crate::cluster::Cluster;
use crate::node::Storage;
use crate::paxos::{
    Change, ClientId, Incarnation, MemberEntry, NodeId, Request, RequestNumber, Retain,
    RetentionPolicy, Slot,
};
use crate::rsm::MemoryArchive;
use crate::server::{Options, Server};
use crate::storage::wal::MemoryWal;
use crate::wire::client::{FromNode, Order, ToNode};

/// Returns the messages of a client with this number in each field. An `Order::Bomb` is missing,
/// because it is meant to kill.
fn messages(client: ClientId, n: u64) -> Vec<ToNode> {
    let id = n;
    let slot = Slot(n);
    let node = NodeId(n as u16);
    let request = |number, low_water, ttl_ms| Request {
        client,
        number: RequestNumber(number),
        low_water: RequestNumber(low_water),
        ttl_ms,
        time_ms: n,
        body: Bytes::new(),
    };
    let retain = |order| ToNode::Retention { id, order: Some(order), is_preview: false };
    let policy = |age, bytes| Retain::Policy(RetentionPolicy::new(age, bytes), vec![(slot, n)]);
    let address = Bytes::from_static(b"127.0.0.1:1");
    let entry =
        MemberEntry { id: node, address, is_witness: false, votes: false, store: Incarnation(n) };
    vec![
        ToNode::Request(request(n, 1, 0)),
        ToNode::Request(request(1, n, n)),
        ToNode::Request(request(1, 1, n)),
        ToNode::Request(request(2, n, n)),
        ToNode::Post(request(n, n, n)),
        ToNode::KeepAlive { id },
        ToNode::Lease { id, session: client },
        ToNode::Query { id, body: Bytes::new() },
        ToNode::Subscribe { from: slot },
        ToNode::SubscribeRaw { from: slot },
        ToNode::Snapshot { id, from: n },
        ToNode::Entry { id, slot, from: 0 },
        ToNode::Entry { id, slot: Slot(0), from: n },
        ToNode::StateHashes { id },
        ToNode::SetTimeBack { id },
        ToNode::Handover { id, to: Some(node) },
        ToNode::Change { id, seen: n as u32, change: Change::Vote(NodeId(1)) },
        ToNode::Change { id, seen: 0, change: Change::Learn(entry) },
        ToNode::Change { id, seen: 0, change: Change::Remove(node) },
        ToNode::Change { id, seen: 0, change: Change::Vote(node) },
        retain(Retain::Before(slot)),
        retain(policy(Some(n), None)),
        retain(policy(None, Some(n))),
        ToNode::Order { id, order: Order::Lose { to: node, percent: n as u8 } },
        ToNode::Order { id, order: Order::Skip(n) },
    ]
}

/// Fails if a node computes with a number of a client or an admin without a bound.
#[tokio::test]
async fn extreme_numbers_in_requests_do_not_crash_a_node() {
    const LAST: u64 = 7;
    for number in [0, u64::MAX] {
        let servers = TestServers::start(1);
        is_well(&servers).await;
        let client = ClientId(if number == 0 { 0 } else { u128::MAX });
        for message in messages(client, number) {
            let mut caller = RawClient::greeted(&servers, client).await;
            // The order fills any skipped slots, and its answer follows the work for the message.
            caller.send(&message).await;
            caller.send(&ToNode::Order { id: LAST, order: Order::Heal }).await;
            while !matches!(caller.receive().await, None | Some(FromNode::Done { id: LAST, .. })) {}
            is_well(&servers).await;
        }
        servers.stop().await;
    }
}

/// Fails if a cluster that a program has built, and no file has checked, makes the server panic.
#[tokio::test]
async fn an_impossible_election_timeout_is_an_error() {
    for election in [Duration::ZERO, Duration::MAX] {
        let cluster = Cluster::from_addresses("room", &["127.0.0.1:1".into()]).expect("a cluster");
        let cluster = Cluster { election, ..cluster };
        let server = Server::new(&cluster, Options::new(NodeId(0), Incarnation(1)));
        let storage = Storage { wal: MemoryWal::default(), shelf: MemoryArchive::default() };
        let why = server.run(storage, Echo, std::future::pending()).await.expect_err("refused");
        assert!(why.to_string().contains("between 16 ms and one day"), "{why}");
    }
}
