//! Tests connections between different releases, and between nodes whose cluster files differ.

use bytes::Bytes;
use futures_util::SinkExt;

use super::*;
use crate::wire::hello::Greeting;
use crate::wire::introduction::Introduction;

/// Accepts a connection like a node of protocol 8, which welcomes callers of any newer protocol.
async fn answer_with_protocol_8(listener: &TcpListener) -> Frames {
    let (stream, _) = within(listener.accept()).await.expect("a call");
    let mut frames = Frames::new(stream, frame::codec(1024));
    within(frames.next()).await.expect("a hello").expect("a frame");
    let greeting = Greeting::Welcome { node: NodeId(1), leader: None, found: Vec::new() };
    let mut introduction = Introduction::own(None);
    introduction.protocol = 8;
    frames.send(frame::seal(&greeting)).await.expect("connected");
    frames.send(frame::seal(&introduction)).await.expect("connected");
    frames
}

/// Fails if only the side that is called checks the protocol. The caller would then send messages
/// that the older node cannot decode.
#[tokio::test]
async fn nodes_and_clients_reject_an_older_node_and_name_the_upgrade() {
    const ADVICE: &str = "upgrade a running cluster to 0.10.0 first";
    let (listener, peer) = port().await;
    let calling = dial(peer.clone(), identity("room", 0), book(&peer));
    let (answer, _connection) = tokio::join!(calling, answer_with_protocol_8(&listener));
    let error = answer.expect_err("the peer is too old");
    assert!(error.contains(ADVICE), "{error}");

    let calling = crate::client::Probe::dial(&peer.address, "room", Duration::from_secs(60));
    let (probe, _connection) = tokio::join!(calling, answer_with_protocol_8(&listener));
    let error = probe.expect_err("the node is too old").to_string();
    assert!(error.contains(ADVICE), "{error}");
}

/// Fails if a message of a later release ends the connection.
#[tokio::test]
async fn a_message_of_a_later_release_is_lost_and_the_connection_stays() {
    let (listener, peer) = port().await;
    let calling = dial(peer.clone(), identity("room", 0), book(&peer));
    let (stream, frames) = within(async { tokio::join!(calling, answer(&listener)) }).await;
    let Ok(Answer::Welcome(mut stream, ..)) = stream else { panic!("{stream:?}") };
    let later = frame::seal(&(NodeId(0), NodeId(1), 999u32, "what only a later release knows"));
    let both = [framed(&later), framed(&frame::seal(&pre_vote(7)))].concat();
    stream.write_all(&both).await.expect("connected");
    drop(stream);
    let (sink, mut events) = mpsc::unbounded_channel();
    let (me, ear, sink) = (identity("room", 1), PeerConnection::default(), Events(sink));
    let hearing = read_peer(NodeId(0), &me, frames, &ear, &sink, pending());
    assert_eq!(within(hearing).await, Ok(()));
    assert_eq!(round(events.recv().await), 7);
}

/// Fails if a node counts the votes of another whose cluster file lists other members, or if only
/// one of the two explains the refusal.
#[tokio::test]
async fn nodes_with_different_member_lists_reject_each_other() {
    let (listener, peer) = port().await;
    let three: Vec<Member> = (0..3).map(|id| Member { id: NodeId(id), ..peer.clone() }).collect();
    let calling = dial(peer.clone(), identity("room", 0), Arc::new(AddressBook::new(&three)));
    let greeting = async {
        let (stream, _) = listener.accept().await.expect("a call");
        greet(stream, &identity("room", 1), &book(&peer), None, || Some(())).await
    };
    let (called, greeted) = within(async { tokio::join!(calling, greeting) }).await;
    let Ok(Answer::Conflict(called)) = called else { panic!("{called:?}") };
    assert!(called.contains("are 0, 1, but this node's are 0, 1, 2;"), "{called}");
    let Err(Refused::Unwelcome(greeted)) = greeted else { panic!("{greeted:?}") };
    assert!(greeted.contains("are 0, 1, 2, but this node's are 0, 1;"), "{greeted}");
}

/// Fails if frames that arrive with the hello are not read until more data comes, or if the limit
/// for a hello applies to them.
#[tokio::test]
async fn frames_that_arrive_with_the_hello_are_processed() {
    let (listener, peer) = port().await;
    let body = Bytes::from(vec![7; 100 << 10]);
    let long = Envelope {
        from: NodeId(0),
        to: NodeId(1),
        message: crate::paxos::Transfer { body }.into(),
    };
    let (from, to, incarnation) = (NodeId(0), NodeId(1), Incarnation(1));
    let caller = Caller::Peer { from, to, incarnation, address: "a:1".to_owned() };
    let hello = frame::seal(&Hello::new("room", caller));
    let introduction = frame::seal(&Introduction::own(None));
    let all = [framed(&hello), framed(&introduction), framed(&frame::seal(&long))].concat();
    let mut stream = TcpStream::connect(&peer.address).await.expect("listens");
    let (sink, mut events) = mpsc::unbounded_channel();
    let (me, ear, sink) = (identity("room", 1), PeerConnection::default(), Events(sink));
    let writing = async { stream.write_all(&all).await.expect("connected") };
    let hearing = async {
        let frames = answer(&listener).await;
        read_peer(NodeId(0), &me, frames, &ear, &sink, pending()).await
    };
    let received = within(async {
        tokio::select! {
            ended = async { tokio::join!(writing, hearing).1 } => panic!("ended: {ended:?}"),
            received = events.recv() => received,
        }
    });
    assert_eq!(received.await, Some(Event::Message(long)));
}
