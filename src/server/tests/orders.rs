//! Tests that an order has taken effect when the node confirms it.

use std::convert::Infallible;

use super::*;
use crate::paxos::{AcceptorState, Record};

/// A log whose commits are slow, so that the batcher holds events until a decision.
struct SlowWal;

impl Wal for SlowWal {
    type Error = Infallible;

    fn commit(&mut self, _records: &[Record]) -> Result<(), Infallible> {
        std::thread::sleep(Duration::from_millis(300));
        Ok(())
    }

    fn load(&mut self) -> Result<AcceptorState, Infallible> {
        Ok(AcceptorState::default())
    }
}

/// Fails if a skip is confirmed while the batcher still holds it.
#[tokio::test]
async fn a_confirmed_skip_is_not_held_in_a_batch() {
    let (wal, tls) = (|_| SlowWal, |_: &Cluster, _| None);
    let running = TestServers::launch("room", 1, LONG_ELECTION_TIMEOUT, true, wal, tls, || Echo);
    let client = Client::open(&running.cluster, ClientId(7));
    let mut probe = running.probe(NodeId(0)).await;
    // The batcher needs four commits to conclude that the disk is slow.
    for _ in 0..4 {
        client.submit(Bytes::new()).await.expect("open").reply().await.expect("answered");
    }
    let mut undecided = client.submit(Bytes::new()).await.expect("open");
    undecided.queued().await;
    probe.order(Order::Skip(2)).await.expect("answers").expect("obeys");
    assert_eq!(probe.status().await.expect("answers").holes, [(Slot(5), Slot(7))]);
    running.stop().await;
}
