//! Tests of replies, answers, notices and archive entries that do not fit into a frame, or that
//! together exceed the queue of a connection.

use bytes::Bytes;
use tokio::time::timeout;

use super::bad_clients::RawClient;
use super::{TEST_TIMEOUT, TestServers};
use crate::client::{Client, Error, Options, Reply, Way, new_id};
use crate::paxos::{ClientId, NodeId, Slot};
use crate::rsm::{Archive, Context, StateMachine};
use crate::wire::client::{FromNode, ToNode};
use crate::wire::frame::ANSWER_BYTES_MAX;

/// The longest reply that fits into a frame.
const LONGEST: usize = ANSWER_BYTES_MAX - 41;

/// Counts its commands. `reply N`, `notice N` and `entry N` produce N bytes of that kind. The query
/// `count` returns the count, and `page` returns a quarter frame. Other answers are oversized.
#[derive(Default)]
struct Inflating(u8);

impl StateMachine for Inflating {
    fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        self.0 += 1;
        let (kind, size) = str::from_utf8(command).expect("text").split_once(' ').expect("a size");
        let bytes = vec![self.0; size.parse().expect("a number")];
        match kind {
            "notice" => context.notify(context.session, bytes),
            "entry" => context.archive.append(context.at, bytes.into()),
            _ => return bytes,
        }
        Vec::new()
    }

    fn query(&self, query: &[u8], _archive: &Archive) -> Vec<u8> {
        match query {
            b"count" => vec![self.0],
            b"page" => vec![self.0; ANSWER_BYTES_MAX / 4],
            _ => vec![self.0; ANSWER_BYTES_MAX],
        }
    }

    fn snapshot(&self) -> Vec<u8> {
        vec![self.0]
    }

    fn restore(&mut self, snapshot: &[u8]) {
        self.0 = snapshot[0];
    }
}

async fn within<T>(future: impl Future<Output = T>) -> T {
    timeout(TEST_TIMEOUT, future).await.expect("in time")
}

async fn send(client: &Client, kind: &str, size: usize) -> Result<Reply, Error> {
    within(client.submit(format!("{kind} {size}").into()).await?.reply()).await
}

/// Fails if a caller waits for ever, if the command is applied twice or not at all, if the session
/// ends, or if a reply that fits is refused.
#[tokio::test]
async fn a_long_reply_is_an_error_and_the_session_goes_on() {
    let servers = TestServers::of(3, Inflating::default);
    let options = Options { way: Way::Random, ..Options::default() };
    let client = Client::open_with(&servers.cluster, new_id(), options);
    let error = send(&client, "reply", LONGEST + 1).await.expect_err("too long");
    assert!(matches!(error, Error::REPLY_TOO_LONG));
    assert!(error.to_string().contains("the request was applied"), "{error}");
    assert_eq!(within(client.query("all".into())).await, Err(Error::REPLY_TOO_LONG));
    let longest = send(&client, "reply", LONGEST).await.expect("fits").body.expect("kept");
    assert_eq!((longest.len(), longest[0]), (LONGEST, 2));
    assert_eq!(within(client.query("count".into())).await, Ok(Bytes::from_static(&[2])));
    servers.stop().await;
}

/// Fails if a subscriber waits for ever or misses an entry without noticing, or if a backup hangs
/// at the entry or at the answer to its empty query.
#[tokio::test]
async fn a_long_entry_ends_a_subscription_right_before_it() {
    let servers = TestServers::of(1, Inflating::default);
    let client = Client::connect(&servers.cluster);
    let first = send(&client, "entry", 1).await.expect("applied").slot;
    send(&client, "reply", 0).await.expect("applied");
    let long = send(&client, "entry", ANSWER_BYTES_MAX).await.expect("applied").slot;
    let last = send(&client, "entry", 1).await.expect("applied").slot;
    let mut pages = client.subscribe(Slot(0)).await.expect("open");
    let (mut slots, mut next) = (Vec::new(), Slot(0));
    while let Some(page) = within(pages.recv()).await {
        slots.extend(page.entries.iter().map(|entry| entry.slot));
        next = page.next;
    }
    assert_eq!((slots, next), (vec![first], long));
    let mut pages = client.subscribe(long.next()).await.expect("open");
    assert_eq!(within(pages.recv()).await.expect("goes on").entries[0].slot, last);
    let mut probe = servers.probe(NodeId(0)).await;
    assert_eq!(probe.frontier().await, Ok(Some(last.next())));
    let error = probe.page(long).await.expect_err("too long").to_string();
    assert!(
        error.contains(&format!("entry for slot {long} exceeds the maximum frame size")),
        "{error}"
    );
    servers.stop().await;
}

/// Fails if the node closes the connection, or answers more queries at once than its queue holds.
/// This client never retries.
#[tokio::test]
async fn queries_that_arrive_together_are_all_answered() {
    const QUERIES: u64 = 160;
    let servers = TestServers::of(1, Inflating::default);
    send(&Client::connect(&servers.cluster), "reply", 1).await.expect("a node leads");
    let mut reader = RawClient::greeted(&servers, ClientId(7)).await;
    for id in 0..QUERIES {
        reader.send(&ToNode::Query { id, body: "page".into() }).await;
    }
    // A node without backpressure overflows its queue in this time.
    tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    let reading = async {
        let mut next = 0;
        while next < QUERIES {
            if let FromNode::Answer { id, result } = reader.receive().await.expect("connected") {
                assert_eq!((id, result.is_ok()), (next, true));
                next += 1;
            }
        }
    };
    within(reading).await;
    servers.stop().await;
}

/// Fails if a reply is lost for good when the queue is full, or if a retry is applied again.
#[tokio::test]
async fn long_replies_that_exceed_the_queue_together_all_arrive() {
    let servers = TestServers::of(1, Inflating::default);
    let (client, mut tickets) = (Client::connect(&servers.cluster), Vec::new());
    for _ in 0..24 {
        tickets.push(client.submit(format!("reply {LONGEST}").into()).await.expect("open"));
    }
    for (ticket, count) in tickets.into_iter().zip(1..) {
        let reply = within(ticket.reply()).await.expect("applied").body.expect("kept");
        assert_eq!((reply.len(), reply[0]), (LONGEST, count));
    }
    servers.stop().await;
}
