//! Tests handshakes during which a node settles the id of its cluster.
//!
//! The other end has no id, and shares no store with the node. It is a stranger if the node had
//! settled its id before the handshake, and may be a member otherwise.

use futures_util::SinkExt;

use super::*;
use crate::storage::wal::cluster_id::StoredId;
use crate::wire::cluster_id::{Affiliation, ClusterId, IdState};
use crate::wire::hello::Greeting;
use crate::wire::introduction::Introduction;

fn settle_id(book: &AddressBook) {
    let id = IdState::Settled(ClusterId(1));
    book.affiliation.set_stored(StoredId { id, ..StoredId::default() });
}

fn introduction_without_id() -> Introduction {
    Introduction { affiliation: Some(Affiliation::default()), ..Introduction::own(None) }
}

async fn skip_frame(frames: &mut Frames) {
    frames.next().await.expect("connected").expect("a frame");
}

/// Fails if the caller judges an introduction that may be outdated, or calls a stranger for ever.
#[tokio::test]
async fn a_caller_repeats_the_handshake_once() {
    let (listener, peer) = port().await;
    let book = book(&peer);
    let answering = async {
        let mut connections = Vec::new();
        for _ in 0..2 {
            let (stream, _) = listener.accept().await.expect("a call");
            let mut frames = Frames::new(stream, frame::codec(frame::ANSWER_BYTES_MAX));
            skip_frame(&mut frames).await;
            settle_id(&book);
            let welcome = Greeting::Welcome { node: NodeId(1), leader: None, found: Vec::new() };
            frames.send(frame::seal(&welcome)).await.expect("connected");
            frames.send(frame::seal(&introduction_without_id())).await.expect("connected");
            connections.push(frames);
        }
        connections
    };
    let calling = dial(peer, identity("room", 0), Arc::clone(&book));
    let (answer, _connections) = within(async { tokio::join!(calling, answering) }).await;
    assert!(matches!(answer, Ok(Answer::Stranger(_))), "{answer:?}");
}

/// Fails if the callee judges an introduction that may be outdated, or never refuses a stranger.
#[tokio::test]
async fn listener_rejects_a_foreign_node_only_after_a_second_handshake() {
    let (listener, peer) = port().await;
    let book = book(&peer);
    let refusal = async || {
        let calling = async {
            let stream = TcpStream::connect(&peer.address).await.expect("connected");
            let mut frames = Frames::new(stream, frame::codec(frame::ANSWER_BYTES_MAX));
            let Identity { node: from, incarnation, address, .. } = identity("room", 0);
            let caller = Caller::Peer { from, to: NodeId(1), incarnation, address };
            let hello = Hello::new("room", caller);
            frames.send(frame::seal(&hello)).await.expect("connected");
            skip_frame(&mut frames).await;
            settle_id(&book);
            frames.send(frame::seal(&introduction_without_id())).await.expect("connected");
            frames
        };
        let greeting = async {
            let (stream, _) = listener.accept().await.expect("a call");
            greet(stream, &identity("room", 1), &book, None, || Some(())).await
        };
        let (_frames, incoming) = within(async { tokio::join!(calling, greeting) }).await;
        incoming.expect_err("refused")
    };
    let refusals = [refusal().await, refusal().await];
    assert!(matches!(refusals, [Refused::Silent, Refused::Unwelcome(_)]), "{refusals:?}");
}
