//! Tests that a late copy of a session's first request is not applied again.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use super::bad_clients::RawClient;
use super::{TEST_TIMEOUT, TestServers};
use crate::client::{Client, Options};
use crate::paxos::{ClientId, Request, RequestNumber, Slot};
use crate::rsm::sessions::ENDED_SLOTS;
use crate::wire::client::{FirstRequest, FromNode, Refusal, ToNode};

fn leased(servers: &TestServers, id: u128) -> Client {
    let options = Options { ttl: Duration::from_secs(600), ..Options::default() };
    Client::open_with(&servers.cluster, ClientId(id), options)
}

/// Begins a session with one request, and ends it.
async fn pay_and_end(client: &Client) {
    let ticket = client.submit(Bytes::from_static(b"pay")).await.expect("open");
    timeout(TEST_TIMEOUT, ticket.reply()).await.expect("in time").expect("applied");
    timeout(TEST_TIMEOUT, client.end()).await.expect("in time").expect("ended");
}

/// Fails if the copy begins the forgotten session again. Also fails if a new client is refused,
/// because its handshake has no slot, or an idle one, because its slot is never brought up to date.
#[tokio::test]
async fn a_first_request_is_refused_once_its_session_may_be_forgotten() {
    let servers = TestServers::start(1);
    let idle = leased(&servers, 1);
    idle.query(Bytes::new()).await.expect("answered");
    pay_and_end(&leased(&servers, 2)).await;
    let busy = Client::open(&servers.cluster, ClientId(3));
    for _ in 0..ENDED_SLOTS {
        busy.submit(Bytes::new()).await.expect("open");
    }
    busy.submit(Bytes::new()).await.expect("open").reply().await.expect("applied");
    // The end of another session makes the table drop the old one.
    pay_and_end(&leased(&servers, 4)).await;
    pay_and_end(&idle).await;
    pay_and_end(&leased(&servers, 5)).await;

    let (client, number, body) = (ClientId(2), RequestNumber(1), Bytes::from_static(b"pay"));
    let request = Request { client, number, low_water: number, ttl_ms: 1000, time_ms: 0, body };
    let mut late = RawClient::greeted(&servers, client).await;
    late.send(&ToNode::First(FirstRequest { since: Slot(0), is_post: false, request })).await;
    let answer = loop {
        let message = late.receive::<FromNode>().await.expect("an answer");
        if matches!(message, FromNode::Reply { .. } | FromNode::Rejected { .. }) {
            break message;
        }
    };
    assert_eq!(answer, FromNode::Rejected { number, why: Refusal::UnknownSession });
    servers.stop().await;
}
