//! Tests of the status requests that a gateway sends as barriers.

use std::sync::{Arc, Barrier};

use bytes::Bytes;
use tokio::task::spawn_blocking;

use super::TestServers;
use super::bad_clients::{RawClient, is_well, request};
use crate::paxos::ClientId;
use crate::rsm::{Archive, Context, StateMachine};
use crate::wire::client::{FromNode, ToNode};
use crate::wire::multiplex::SessionCall;

const PAUSE: &[u8] = b"pause";

/// A state machine that blocks the event loop at [`PAUSE`], between two meetings with the test.
struct Pausing(Arc<Barrier>);

impl StateMachine for Pausing {
    fn apply(&mut self, _context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        if command == PAUSE {
            self.0.wait();
            self.0.wait();
        }
        Vec::new()
    }

    fn query(&self, _query: &[u8], _archive: &Archive) -> Vec<u8> {
        Vec::new()
    }

    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(&mut self, _snapshot: &[u8]) {}
}

async fn meet(meeting: &Arc<Barrier>) {
    let meeting = Arc::clone(meeting);
    spawn_blocking(move || meeting.wait()).await.expect("no panic");
}

/// Returns the kind of the next answer that the test awaits.
async fn next_answer(client: &mut RawClient) -> &'static str {
    loop {
        match client.receive().await.expect("connected") {
            FromNode::Guests { .. } => return "guests",
            FromNode::Status { id: 7, .. } => return "status",
            FromNode::Reply { number, .. } if number.0 == 2 => return "reply",
            _ => (),
        }
    }
}

/// Fails if the node stops reading a gateway's connection until the event loop has answered a
/// barrier, or if the answer to a later request overtakes the barrier's.
#[tokio::test]
async fn a_barrier_of_a_gateway_holds_up_no_later_message() {
    let meeting = Arc::new(Barrier::new(2));
    let servers = TestServers::of(1, || Pausing(Arc::clone(&meeting)));
    is_well(&servers).await;
    let mut gateway = RawClient::greeted(&servers, ClientId(1)).await;
    gateway.send(&request(1, 1, Bytes::from_static(PAUSE))).await;
    meet(&meeting).await;

    let call = SessionCall::KeepAlive { id: 1 };
    gateway.send(&ToNode::Multiplexed { session: ClientId(2), call }).await;
    gateway.send(&ToNode::Status { id: 7 }).await;
    gateway.send(&request(1, 2, Bytes::new())).await;
    // The connection answers this request without the event loop.
    gateway.send(&ToNode::Guests { id: 8 }).await;
    assert_eq!(next_answer(&mut gateway).await, "guests");

    meet(&meeting).await;
    assert_eq!(next_answer(&mut gateway).await, "status");
    assert_eq!(next_answer(&mut gateway).await, "reply");
    servers.stop().await;
}
