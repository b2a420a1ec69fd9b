//! Tests every kind of client request with a plain certificate, a reader and an admin.

// A new request must not compile until `needed_right` has an arm. Also add it to `requests`.
#![deny(clippy::wildcard_enum_match_arm)]

use std::collections::HashSet;
use std::mem::discriminant;

use super::*;
use crate::cluster::ALL;
use crate::paxos::Change;
use crate::rsm::{Archive, Context, Guard, StateMachine};
use crate::server::tests::{ELECTION_TIMEOUT, Echo};
use crate::wire::client::FirstRequest;
use crate::wire::service_tag::{TOPIC, TOPICS_DENIED};

const EVENT: &[u8] = b"t password";
const MESSAGE: &[u8] = b"c hello";

/// The beginning of the query for the names that share a browser.
const BROWSERS: &[u8] = b"r\x0c";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Right {
    Plain,
    Reader,
    Admin,
}

/// A service with this name that archives its commands. Only admins may write to its topics.
struct Named(&'static str);

impl StateMachine for Named {
    fn service(&self) -> &'static str {
        self.0
    }

    fn guard(&self) -> Guard {
        |caller, command| match command.first() {
            Some(&TOPIC) => caller.must_be_admin_to("write to topics"),
            _ => Ok(()),
        }
    }

    fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        Echo.apply(context, command)
    }

    fn query(&self, query: &[u8], archive: &Archive) -> Vec<u8> {
        Echo.query(query, archive)
    }

    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(&mut self, _snapshot: &[u8]) {}
}

fn needed_right(request: &ToNode) -> Right {
    let for_topics = |body: &Bytes, right| if body == EVENT { right } else { Right::Plain };
    match request {
        ToNode::Request(Request { body, .. })
        | ToNode::Post(Request { body, .. })
        | ToNode::First(FirstRequest { request: Request { body, .. }, .. })
        | ToNode::Multiplexed { call: SessionCall::Request { body, .. }, .. } => {
            for_topics(body, Right::Admin)
        }
        ToNode::Query { body, .. } | ToNode::Watch { query: body, .. } if body == BROWSERS => {
            Right::Admin
        }
        ToNode::Query { body, .. } | ToNode::Watch { query: body, .. } => {
            for_topics(body, Right::Reader)
        }
        ToNode::Subscribe { .. }
        | ToNode::Multiplexed { call: SessionCall::KeepAlive { .. } | SessionCall::End, .. }
        | ToNode::Status { .. }
        | ToNode::Pulse
        | ToNode::KeepAlive { .. }
        | ToNode::Lease { .. }
        | ToNode::End
        | ToNode::Guests { .. }
        | ToNode::Leave
        | ToNode::Members { .. }
        | ToNode::Clocks { .. }
        | ToNode::RetentionHold { .. }
        | ToNode::PendingWrites { .. }
        | ToNode::Alerts { .. } => Right::Plain,
        ToNode::Order { .. }
        | ToNode::Handover { .. }
        | ToNode::Snapshot { .. }
        | ToNode::Change { .. }
        | ToNode::SubscribeRaw { .. }
        | ToNode::Entry { .. }
        | ToNode::StateHashes { .. }
        | ToNode::SetTimeBack { .. }
        | ToNode::Retention { .. } => Right::Admin,
    }
}

/// Returns each kind of request. `slot` has an entry.
fn requests(client: ClientId, slot: Slot) -> Vec<ToNode> {
    let (id, since, number) = (1, Slot(0), RequestNumber(1));
    let session = ClientId(client.0 + 1);
    let mut requests = vec![
        ToNode::Subscribe { from: slot },
        ToNode::SubscribeRaw { from: slot },
        ToNode::Entry { id, slot, from: 0 },
        ToNode::Snapshot { id, from: 0 },
        ToNode::StateHashes { id },
        ToNode::Status { id },
        ToNode::Pulse,
        ToNode::KeepAlive { id },
        ToNode::Lease { id, session },
        ToNode::Guests { id },
        ToNode::Members { id },
        ToNode::Clocks { id },
        ToNode::RetentionHold { id },
        ToNode::Alerts { id },
        ToNode::PendingWrites { id },
        ToNode::Order { id, order: Order::Heal },
        ToNode::Handover { id, to: None },
        ToNode::Change { id, seen: 0, change: Change::Remove(NodeId(9)) },
        ToNode::SetTimeBack { id },
        ToNode::Retention { id, order: None, is_preview: true },
        ToNode::Multiplexed { session, call: SessionCall::KeepAlive { id } },
        ToNode::Multiplexed { session, call: SessionCall::End },
        ToNode::Query { id, body: BROWSERS.into() },
        ToNode::Watch { id, query: BROWSERS.into(), known: 0 },
        ToNode::End,
        ToNode::Leave,
    ];
    for body in [EVENT, MESSAGE].map(Bytes::from_static) {
        let request = Request {
            client,
            number,
            low_water: number,
            ttl_ms: 0,
            time_ms: 0,
            body: body.clone(),
        };
        let call = SessionCall::Request { since, ttl_ms: 0, body: body.clone() };
        requests.extend([
            ToNode::Request(request.clone()),
            ToNode::Post(request.clone()),
            ToNode::First(FirstRequest { since, is_post: false, request }),
            ToNode::Multiplexed { session, call },
            ToNode::Query { id, body: body.clone() },
            ToNode::Watch { id, query: body, known: 0 },
        ]);
    }
    requests
}

/// Starts three nodes of a service, and writes an event and then a message. Returns their slots.
async fn start(ca: &TestAuthority, service: &'static str) -> (TestServers, [Slot; 2]) {
    let name = ca.authority.cluster();
    let certificate = |cluster: &Cluster, node: NodeId| {
        let table = "[tls]\nadmins = [\"ops\"]\nreaders = [\"app\"]\n";
        fs::write(ca.cluster_file(), cluster.to_toml() + table).expect("writes");
        let folder = ca.issue(&format!("node-{}.{name}", node.0), Owner::Member);
        Some(Tls::read(Mode::Require, &folder, cluster, Some(&ca.cluster_file())).expect("valid"))
    };
    let wal = |_| MemoryWal::default();
    let servers =
        TestServers::launch(name, 3, ELECTION_TIMEOUT, false, wal, certificate, || Named(service));
    tls::install(&servers.cluster, read(&ca.issue("ops", Owner::Client), &servers.cluster));
    let client = Client::open(&servers.cluster, ClientId(7));
    let write = async |body: &'static [u8]| {
        let ticket = client.submit(body.into()).await.expect("open");
        timeout(TEST_TIMEOUT, ticket.reply()).await.expect("in time").expect("applied").slot
    };
    let slots = [write(EVENT).await, write(MESSAGE).await];
    (servers, slots)
}

/// A client's connection to one node.
struct Connection(Frames<tls::Stream>);

impl Connection {
    async fn open(servers: &TestServers, node: usize, own: &Tls) -> Connection {
        let address = &servers.cluster.nodes[node].address;
        let stream = tls::connect(address, Some(own)).await.expect("trusted");
        let mut frames = Frames::new(stream, frame::codec(1 << 20));
        let hello = BoundId::new(Some(own), ClientId(1)).hello(&servers.cluster.name);
        frames.feed(frame::seal(&hello)).await.expect("connected");
        frames.send(frame::seal(&Introduction::own(None))).await.expect("connected");
        for _greeting_and_introduction in 0..2 {
            frames.next().await.expect("welcome").expect("a frame");
        }
        Connection(frames)
    }

    async fn receive(&mut self) -> FromNode {
        let bytes = timeout(TEST_TIMEOUT, self.0.next()).await.expect("in time");
        frame::open(&bytes.expect("open").expect("a frame")).expect("a message")
    }

    /// Sends a request. A node sends a denial before it reads the status request that follows.
    async fn is_denied(&mut self, request: &ToNode) -> bool {
        const LAST: u64 = 99;
        self.0.feed(frame::seal(request)).await.expect("connected");
        self.0.send(frame::seal(&ToNode::Status { id: LAST })).await.expect("connected");
        let mut is_denied = false;
        loop {
            let message = self.receive().await;
            if matches!(message, FromNode::Status { id: LAST, .. }) {
                return is_denied;
            }
            is_denied |= format!("{message:?}").contains("only admins may");
        }
    }

    /// Subscribes, and returns the entries up to the slot `last`. Fails if the pages have a gap.
    async fn entries(&mut self, last: Slot) -> Vec<Bytes> {
        let (mut from, mut bodies) = (Slot(0), Vec::new());
        self.0.send(frame::seal(&ToNode::Subscribe { from })).await.expect("connected");
        while from <= last {
            if let FromNode::Entries { first, next, entries } = self.receive().await {
                assert_eq!(std::mem::replace(&mut from, next), first);
                bodies.extend(entries.into_iter().filter(|it| it.slot <= last).map(|it| it.body));
            }
        }
        bodies
    }
}

/// Fails if a request is served without its right or denied with it, on a leader or a follower.
#[tokio::test]
async fn each_request_needs_its_right() {
    let ca = TestAuthority::of("ranks");
    let (servers, [event, message]) = start(&ca, ALL).await;
    for (name, right) in [("ann", Right::Plain), ("app", Right::Reader), ("ops", Right::Admin)] {
        let own = read(&ca.issue(name, Owner::Client), &servers.cluster);
        let requests = requests(BoundId::new(Some(&own), ClientId(1)).get(), event);
        assert_eq!(requests.iter().map(discriminant).collect::<HashSet<_>>().len(), 28);
        for node in 0..3 {
            let entries = Connection::open(&servers, node, &own).await.entries(message).await;
            let first = if right == Right::Plain { TOPICS_DENIED } else { EVENT };
            assert_eq!(entries, [first, MESSAGE], "{name}");
            let mut connection = Connection::open(&servers, node, &own).await;
            for request in &requests {
                let is_denied = connection.is_denied(request).await;
                assert_eq!(is_denied, right < needed_right(request), "{name}: {request:?}");
            }
        }
    }
    servers.stop().await;
}

/// Fails if a command or query of a custom service counts as a topic because of its first byte.
#[tokio::test]
async fn custom_services_are_open_to_every_certificate() {
    let ca = TestAuthority::of("custom");
    let (servers, [_, message]) = start(&ca, "bank").await;
    let ann = read(&ca.issue("ann", Owner::Client), &servers.cluster);
    let mut connection = Connection::open(&servers, 0, &ann).await;
    assert_eq!(connection.entries(message).await, [EVENT, MESSAGE]);
    for body in [EVENT, BROWSERS] {
        assert!(!connection.is_denied(&ToNode::Query { id: 1, body: body.into() }).await);
    }
    servers.stop().await;
}
