//! Tests connections between nodes over real sockets: order, ends, limits, and unknown callers.

mod cluster_id;
mod releases;

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::Frames;
use super::address_book::AddressBook;
use super::incoming::{Identity, Incoming, PeerConnection, Refused, Sink, greet, read_peer};
use super::listener::listen;
use super::outgoing::{Answer, Outgoing, QUEUE_BYTES_MAX, dial};
use crate::cluster::Member;
use crate::node::Event;
use crate::paxos::{
    Accept, Ballot, Command, Envelope, Incarnation, Message, NodeId, PreVote, Request, Run, Slot,
};
use crate::wire::drop::Loss;
use crate::wire::frame;
use crate::wire::hello::{Caller, Hello};

fn identity(cluster: &str, node: u16) -> Identity {
    let (node, incarnation) = (NodeId(node), Incarnation(1));
    Identity {
        cluster: cluster.to_owned(),
        node,
        incarnation,
        members: 2,
        address: "a:1".to_owned(),
    }
}

fn pre_vote(round: u64) -> Envelope {
    let message = PreVote { round, decided: Slot(0) }.into();
    Envelope { from: NodeId(0), to: NodeId(1), message }
}

struct Events(mpsc::UnboundedSender<Event>);

impl Sink for Events {
    async fn take(&self, event: Event, _bytes: usize) -> bool {
        self.0.send(event).is_ok()
    }
}

/// Waits with a time limit far above the duration of any step.
async fn within<T>(future: impl Future<Output = T>) -> T {
    timeout(Duration::from_secs(20), future).await.expect("in time")
}

async fn port() -> (TcpListener, Member) {
    let listener = listen("127.0.0.1:0").expect("any port");
    let address = listener.local_addr().expect("bound").to_string();
    (listener, Member { id: NodeId(1), address, witness: false })
}

fn start(peer: Member) -> Outgoing {
    let book = book(&peer);
    Outgoing::start(peer, identity("room", 0), Loss::default().dropper(0, 1), book)
}

/// Returns a book with the peer's address. No test connects to node 0.
fn book(peer: &Member) -> Arc<AddressBook> {
    Arc::new(AddressBook::new(&[Member { id: NodeId(0), ..peer.clone() }, peer.clone()]))
}

/// Accepts a connection of the peer and greets.
async fn answer(listener: &TcpListener) -> Frames {
    let (stream, _) = within(listener.accept()).await.expect("a call");
    let book = book(&Member { id: NodeId(1), address: "b:1".to_owned(), witness: false });
    let incoming = greet(stream, &identity("room", 1), &book, None, || Some(())).await;
    let Ok(Incoming::Peer(NodeId(0), _, frames)) = incoming else { panic!("peer: {incoming:?}") };
    frames
}

/// Sends messages until the first one arrives: before the dialler has read our greeting, queued
/// messages may be lost.
async fn first_words(outgoing: &Outgoing, events: &mut mpsc::UnboundedReceiver<Event>) {
    within(async {
        while events.is_empty() {
            outgoing.send(pre_vote(0));
            sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
    while outgoing.pending() > 0 {
        sleep(Duration::from_millis(1)).await;
    }
}

/// Fails if a hello is lost, or if a lost message breaks the connection or stays in the queue.
#[tokio::test]
async fn a_share_is_lost_and_the_connection_stays() {
    let (listener, peer) = port().await;
    let loss = Loss::new(0.5, 7).expect("a share");
    let book = book(&peer);
    let outgoing = Outgoing::start(peer, identity("room", 0), loss.dropper(0, 1), book);
    let frames = answer(&listener).await;
    let (reading, mut events) = spawn_reader(frames);
    first_words(&outgoing, &mut events).await;
    (1..1000).for_each(|round| outgoing.send(pre_vote(round)));
    within(async {
        while outgoing.pending() > 0 {
            sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
    drop(outgoing);
    within(reading).await.expect("ends");
    let mut received = Vec::new();
    while let Ok(event) = events.try_recv() {
        if matches!(event, Event::Reset(_)) {
            assert!(events.is_empty(), "once, at the end");
        } else {
            received.push(round(Some(event)));
        }
    }
    received.retain(|round| *round > 0);
    let count = received.len();
    assert!(received.is_sorted() && (400..600).contains(&count), "{count} of 999");
}

fn spawn_reader(frames: Frames) -> (JoinHandle<()>, mpsc::UnboundedReceiver<Event>) {
    let (sink, events) = mpsc::unbounded_channel();
    let (me, from, sink) = (identity("room", 1), PeerConnection::default(), Events(sink));
    let read = async move { read_peer(NodeId(0), &me, frames, &from, &sink, pending()).await };
    (tokio::spawn(async { read.await.map(drop).expect("well-formed") }), events)
}

fn round(event: Option<Event>) -> u64 {
    match event {
        Some(Event::Message(Envelope { message: Message::Canvass(it), .. })) => it.round,
        other => panic!("a pre-vote, not {other:?}"),
    }
}

/// Fails if messages are sent out of order, if messages queued during a connection are lost, or if
/// the end of the connection is not reported.
#[tokio::test]
async fn messages_arrive_in_order_and_the_end_is_noticed() {
    let (listener, peer) = port().await;
    let outgoing = start(peer);
    let frames = answer(&listener).await;
    let (reading, mut events) = spawn_reader(frames);
    first_words(&outgoing, &mut events).await;
    for round in 1..1000 {
        outgoing.send(pre_vote(round));
    }
    let mut next = 1;
    while next < 1000 {
        match round(within(events.recv()).await) {
            0 => assert_eq!(next, 1, "the first words come first"),
            received => {
                assert_eq!(received, next);
                next += 1;
            }
        }
    }
    drop(outgoing);
    assert_eq!(within(events.recv()).await, Some(Event::Reset(NodeId(0))));
    within(reading).await.expect("ends");
}

/// Fails if the queue is limited by messages but not by bytes, if the connection waits for a write
/// to a peer that does not read, or if messages after the gap are sent on the same connection.
#[tokio::test]
async fn a_peer_that_does_not_read_costs_bounded_memory_and_then_its_connection() {
    let (listener, peer) = port().await;
    let outgoing = start(peer);
    let stopped = answer(&listener).await;
    let body = bytes::Bytes::from(vec![7; 128 << 10]);
    let accept = |number| {
        let request = Request::sample(1, number, body.clone());
        let ballot = Ballot { round: 1, node: NodeId(0), incarnation: Incarnation(1) };
        let (after, first, commands) = (Slot(0), Slot(0), vec![Command::Request(request)]);
        let run = Run { ballot, after, first, commands };
        let message = Accept { run, watermark: Slot(0) }.into();
        Envelope { from: NodeId(0), to: NodeId(1), message }
    };
    let most = QUEUE_BYTES_MAX / body.len();
    // The sender has abandoned the old connection, but the peer still holds it open.
    let (sink, mut events) = mpsc::unbounded_channel();
    let reading = async {
        let frames = answer(&listener).await;
        let (me, from) = (identity("room", 1), PeerConnection::default());
        read_peer(NodeId(0), &me, frames, &from, &Events(sink), pending()).await
    };
    let sending = async {
        for number in 1.. {
            outgoing.send(accept(number));
            assert!(outgoing.pending() <= most, "bounded by bytes");
            if !events.is_empty() {
                return events.recv().await;
            }
            sleep(Duration::from_millis(1)).await;
        }
        None
    };
    let received = within(async {
        tokio::select! {
            ended = reading => panic!("ended: {ended:?}"),
            received = sending => received,
        }
    });
    assert!(matches!(received.await, Some(Event::Message(_))));
    drop(stopped);
}

/// Fails if both connections are read at once, or if the end of the old one is reported after
/// messages of the new one.
#[tokio::test]
async fn a_newer_connection_of_a_peer_ends_the_older_one_first() {
    let (listener, peer) = port().await;
    let (sink, mut events) = mpsc::unbounded_channel();
    let (from, sink) = (Arc::new(PeerConnection::default()), Arc::new(Events(sink)));
    let accept_peer = |frames| {
        let (from, sink) = (Arc::clone(&from), Arc::clone(&sink));
        tokio::spawn(async move {
            let me = identity("room", 1);
            read_peer(NodeId(0), &me, frames, &from, &*sink, pending()).await.expect("well-formed");
        })
    };
    let old = start(peer.clone());
    let ending = accept_peer(answer(&listener).await);
    first_words(&old, &mut events).await;
    while let Ok(event) = events.try_recv() {
        assert_eq!(round(Some(event)), 0);
    }
    // The message follows the hello directly, so it arrives before the old connection's reset.
    let (from, to, incarnation) = (NodeId(0), NodeId(1), Incarnation(1));
    let caller = Caller::Peer { from, to, incarnation, address: "a:1".to_owned() };
    let hello = frame::seal(&Hello::new("room", caller));
    let mut new = TcpStream::connect(&peer.address).await.expect("listens");
    let introduction = frame::seal(&crate::wire::introduction::Introduction::own(None));
    new.write_all(
        &[framed(&hello), framed(&introduction), framed(&frame::seal(&pre_vote(7)))].concat(),
    )
    .await
    .expect("connected");
    let _reading = accept_peer(answer(&listener).await);
    assert_eq!(within(events.recv()).await, Some(Event::Reset(NodeId(0))));
    assert_eq!(round(within(events.recv()).await), 7);
    within(ending).await.expect("ends");
}

/// Returns a frame as it is sent over the wire.
fn framed(sealed: &[u8]) -> Vec<u8> {
    [&(sealed.len() as u32).to_be_bytes()[..], sealed].concat()
}

/// Fails if the length or the sender in a frame is trusted without a check.
#[tokio::test]
async fn a_malformed_frame_ends_its_connection_with_a_reason() {
    let forged = Envelope { from: NodeId(2), ..pre_vote(1) };
    let mut flipped = frame::seal(&pre_vote(1)).to_vec();
    flipped[7] ^= 1;
    let cases: [(Vec<u8>, &str); 4] = [
        (u32::MAX.to_be_bytes().to_vec(), "frame size too big"),
        (framed(&flipped), "checksum"),
        (framed(&frame::seal(&forged)), "wrong sender or recipient (from n2 to n1)"),
        (framed(b"abc"), "too short"),
    ];
    for (bytes, expected) in cases {
        let (listener, peer) = port().await;
        let calling = dial(peer.clone(), identity("room", 0), book(&peer));
        let (stream, frames) = within(async { tokio::join!(calling, answer(&listener)) }).await;
        let Ok(Answer::Welcome(mut stream, ..)) = stream else { panic!("{stream:?}") };
        stream.write_all(&bytes).await.expect("connected");
        let (sink, mut events) = mpsc::unbounded_channel();
        let (me, from, sink) = (identity("room", 1), PeerConnection::default(), Events(sink));
        let reading = read_peer(NodeId(0), &me, frames, &from, &sink, pending());
        let reason = within(reading).await.expect_err(expected);
        assert!(reason.contains(expected), "{expected}: {reason}");
        assert_eq!(events.try_recv(), Ok(Event::Reset(NodeId(0))), "{expected}");
        assert!(events.try_recv().is_err(), "nothing of it was believed");
    }
}

/// Fails if a caller that resets its connection in the handshake is reported as a foreign program,
/// or if a foreign program is not.
#[tokio::test]
async fn a_reset_in_the_handshake_is_no_foreign_protocol() {
    let refusal = async |sent: &[u8], resets: bool| {
        let (listener, peer) = port().await;
        let mut caller = TcpStream::connect(&peer.address).await.expect("connected");
        let (stream, _) = within(listener.accept()).await.expect("a call");
        caller.write_all(sent).await.expect("connected");
        if resets {
            socket2::SockRef::from(&caller).set_linger(Some(Duration::ZERO)).expect("a socket");
        }
        drop(caller);
        let greeted = greet(stream, &identity("room", 1), &book(&peer), None, || Some(())).await;
        greeted.expect_err("refused")
    };
    assert!(matches!(refusal(b"", true).await, Refused::Silent));
    assert!(matches!(refusal(b"\0\0", false).await, Refused::Silent));
    assert!(matches!(refusal(b"GET / HTTP/1.1\r\n", false).await, Refused::Foreign(_)));
}

#[tokio::test]
async fn a_peer_of_another_cluster_is_refused_by_name() {
    let (listener, peer) = port().await;
    let dialled = tokio::spawn(dial(peer.clone(), identity("hall", 0), book(&peer)));
    let (stream, _) = listener.accept().await.expect("a call");
    let book = AddressBook::new(&[]);
    let greeted = greet(stream, &identity("room", 1), &book, None, || Some(())).await;
    assert!(matches!(greeted, Err(Refused::Unwelcome(_))), "{greeted:?}");
    let reason = dialled.await.expect("ends").expect_err("refused");
    assert_eq!(reason, "connection rejected: this is cluster \"room\", not \"hall\"");
}

/// Fails if a peer's new address is ignored, or is used only after the old connection breaks.
#[tokio::test]
async fn a_peer_that_has_moved_is_dialled_where_it_is() {
    let ((old, peer), (new, elsewhere)) = (port().await, port().await);
    let book = book(&peer);
    let dropper = Loss::default().dropper(0, 1);
    let _outgoing = Outgoing::start(peer, identity("room", 0), dropper, Arc::clone(&book));
    let mut before = answer(&old).await;
    book.record_address(NodeId(1), &elsewhere.address);
    let _after = answer(&new).await;
    assert!(within(before.next()).await.is_none(), "the old connection is over");
}

/// Fails if a replaced store is accepted, or is refused without the reason. Also fails if a new
/// store is refused because an older store is on record.
#[tokio::test]
async fn a_replaced_store_is_refused_with_the_reason() {
    let (listener, peer) = port().await;
    let there = book(&peer);
    there.record(NodeId(0), Incarnation(2));
    let here = book(&peer);
    let dropper = Loss::default().dropper(0, 1);
    let _old = Outgoing::start(peer.clone(), identity("room", 0), dropper, Arc::clone(&here));
    let (stream, _) = within(listener.accept()).await.expect("a call");
    let greeted = greet(stream, &identity("room", 1), &there, None, || Some(())).await;
    assert!(matches!(greeted, Err(Refused::Replaced(NodeId(0)))), "{greeted:?}");
    within(here.is_replaced()).await;
    let (listener, peer) = port().await;
    let newer = Identity { incarnation: Incarnation(3), ..identity("room", 0) };
    let calling = tokio::spawn(dial(peer.clone(), newer, book(&peer)));
    let (stream, _) = within(listener.accept()).await.expect("a call");
    let greeted = greet(stream, &identity("room", 1), &there, None, || Some(())).await;
    assert!(matches!(greeted, Ok(Incoming::Peer(NodeId(0), Incarnation(3), _))), "{greeted:?}");
    assert!(matches!(calling.await.expect("ends"), Ok(Answer::Welcome(..))));
}

/// Fails if a replaced store's connection stays open, so that it never learns of its replacement.
#[tokio::test]
async fn a_store_that_is_replaced_while_connected_is_disconnected() {
    let (listener, peer) = port().await;
    let outgoing = start(peer.clone());
    let frames = answer(&listener).await;
    let there = book(&peer);
    let (sink, mut events) = mpsc::unbounded_channel();
    let (me, from, sink) = (identity("room", 1), PeerConnection::default(), Events(sink));
    let over = there.replaces(NodeId(0), Incarnation(1));
    let reading = read_peer(NodeId(0), &me, frames, &from, &sink, over);
    let replacing = async {
        first_words(&outgoing, &mut events).await;
        there.record(NodeId(0), Incarnation(1));
        there.record(NodeId(0), Incarnation(2));
    };
    let (ended, ()) = within(async { tokio::join!(reading, replacing) }).await;
    assert_eq!(ended, Ok(()));
}

/// Fails if a node tries only a peer's reported address, never the address in the cluster file. The
/// report may be old, or the peer may have moved back.
#[tokio::test]
async fn a_peer_that_is_not_where_it_is_said_to_be_is_sought_where_it_is_listed() {
    let (listener, peer) = port().await;
    let (gone, elsewhere) = port().await;
    drop(gone);
    let book = book(&peer);
    book.record_address(NodeId(1), &elsewhere.address);
    let dropper = Loss::default().dropper(0, 1);
    let _outgoing = Outgoing::start(peer, identity("room", 0), dropper, book);
    answer(&listener).await;
}

/// Fails if the limit for the length of a hello also applies to its answer. Then no node of a large
/// cluster could accept connections.
#[tokio::test]
async fn a_greeting_lists_the_members_of_a_large_cluster() {
    const MEMBERS: u16 = 100;
    let (listener, peer) = port().await;
    let member = |id| Member { id: NodeId(id), ..peer.clone() };
    let book = Arc::new(AddressBook::new(&(0..MEMBERS).map(member).collect::<Vec<_>>()));
    for id in 0..MEMBERS {
        book.record_own_address(NodeId(id), Incarnation(1), &format!("host-{id}.example.org:7000"));
    }
    let answering = async {
        let (stream, _) = listener.accept().await.expect("a call");
        greet(stream, &identity("room", 1), &book, None, || Some(())).await.map(drop)
    };
    let calling = dial(peer.clone(), identity("room", 0), Arc::clone(&book));
    let (answered, answer) = within(async { tokio::join!(answering, calling) }).await;
    answered.expect("it is welcome");
    let Ok(Answer::Welcome(_, found)) = answer else { panic!("not welcome: {answer:?}") };
    assert_eq!(found.len(), usize::from(MEMBERS));
}
