//! Tests the client against scripted nodes on real sockets.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use super::driver::connection::{RESEND_DELAY_MAX, RESEND_DELAY_MIN};
use super::router::LEADERLESS_TIMEOUT;
use super::*;
use crate::cluster::{Member, Service};
use crate::paxos::{self, Config, Incarnation, Timing};
use crate::wire::client::{FromNode, NodeStatus, Outcome, Refusal, ToNode};
use crate::wire::cluster_id::Affiliation;
use crate::wire::frame;
use crate::wire::hello::{Greeting, Hello};
use crate::wire::introduction::{Introduction, Members};

/// A time limit far above the duration of any step.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A scripted node.
struct MockNode {
    id: NodeId,
    listener: TcpListener,
    /// The choice of the cluster, which spares the scripts the handshakes of a census.
    identity: Option<ClusterIdentity>,
}

/// A client's connection to a scripted node.
struct MockConnection(Framed<TcpStream, LengthDelimitedCodec>);

async fn mocks(count: u16) -> (Cluster, Vec<MockNode>) {
    let (mut nodes, mut listeners) = (Vec::new(), Vec::new());
    for id in (0..count).map(NodeId) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("any port");
        let address = listener.local_addr().expect("bound").to_string();
        nodes.push(Member { id, address, witness: false });
        listeners.push((id, listener));
    }
    let (name, service) = ("room".to_owned(), Service::Chat);
    // Most scripted nodes send no pings, and a shorter timeout would cause inquiries.
    let cluster = Cluster { name, service, election: 100 * TEST_TIMEOUT, nodes };
    // A single address needs no census.
    let identity =
        (count > 1).then(|| ClusterIdentity::of_store(&cluster, &Affiliation::default()));
    let mock = |(id, listener)| MockNode { id, listener, identity: identity.clone() };
    (cluster, listeners.into_iter().map(mock).collect())
}

impl MockNode {
    /// Accepts the next connection and performs the handshake.
    async fn open(&self, leader: Option<u16>) -> MockConnection {
        self.open_as(leader, Introduction::own(None)).await
    }

    /// Accepts the next connection and performs the handshake with this introduction.
    async fn open_as(&self, leader: Option<u16>, introduction: Introduction) -> MockConnection {
        let (mut conn, hello) = within(self.accept()).await;
        assert_eq!(hello.cluster, "room");
        let leader = leader.map(NodeId);
        conn.send(&Greeting::Welcome { node: self.id, leader, found: Vec::new() }).await;
        conn.send(&Introduction { decided: Some(Slot(0)), ..introduction }).await;
        conn.next::<Introduction>().await;
        conn
    }

    /// Returns the next connection that sends a hello. A client may cancel an attempt before that.
    async fn accept(&self) -> (MockConnection, Hello) {
        loop {
            let (stream, _) = self.listener.accept().await.expect("a call");
            stream.set_nodelay(true).expect("a socket");
            let mut conn = MockConnection(Framed::new(stream, frame::codec(64 << 20)));
            if let Some(hello) = conn.next().await {
                return (conn, hello);
            }
        }
    }
}

impl MockConnection {
    async fn next<T: serde::de::DeserializeOwned>(&mut self) -> Option<T> {
        let bytes = within(self.0.next()).await?.ok()?;
        Some(frame::open(&bytes).expect("a whole frame"))
    }

    /// Returns the next message other than a barrier, and answers any barriers on the way.
    async fn message(&mut self) -> Option<ToNode> {
        loop {
            match self.next().await? {
                ToNode::Status { id } => {
                    self.send(&FromNode::Status { id, status: status() }).await
                }
                message => return Some(message),
            }
        }
    }

    async fn send<T: serde::Serialize>(&mut self, value: &T) {
        // The client may have moved to another node.
        let _ = self.0.send(frame::seal(value)).await;
    }

    /// Returns the number of the next request, and skips other messages.
    async fn request(&mut self) -> u64 {
        loop {
            match self.message().await.expect("a request") {
                ToNode::Request(request) => return request.number.0,
                ToNode::First(first) => return first.request.number.0,
                ToNode::Subscribe { .. } | ToNode::Query { .. } | ToNode::Pulse => {}
                ToNode::Members { .. } => {}
                ToNode::Post(_) | ToNode::KeepAlive { .. } | ToNode::Lease { .. } | ToNode::End => {
                    panic!("not from a session without a lease, that goes by the leader")
                }
                ToNode::Multiplexed { .. } => panic!("not to a scripted node"),
                ToNode::Status { .. }
                | ToNode::Order { .. }
                | ToNode::Guests { .. }
                | ToNode::Handover { .. }
                | ToNode::Snapshot { .. }
                | ToNode::SubscribeRaw { .. }
                | ToNode::Entry { .. }
                | ToNode::StateHashes { .. }
                | ToNode::Retention { .. }
                | ToNode::Clocks { .. }
                | ToNode::SetTimeBack { .. }
                | ToNode::RetentionHold { .. }
                | ToNode::Alerts { .. }
                | ToNode::PendingWrites { .. }
                | ToNode::Watch { .. }
                | ToNode::Change { .. } => panic!("not from a client"),
                ToNode::Leave => panic!("not while there is a next request"),
            }
        }
    }

    /// Sends only pings until the client disconnects.
    async fn send_pings(mut self) {
        while self.0.send(frame::seal(&FromNode::Pulse)).await.is_ok() {
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn apply(&mut self, number: u64, slot: u64) {
        let outcome = Outcome::Applied(Bytes::from_static(b"done"));
        let number = RequestNumber(number);
        self.send(&FromNode::Reply { number, slot: Slot(slot), outcome }).await;
    }
}

/// Returns the status of a leader with a long log.
fn status() -> NodeStatus {
    NodeStatus::idle(0, 1, Some(0), Slot(1 << 20))
}

async fn within<T>(future: impl Future<Output = T>) -> T {
    timeout(TEST_TIMEOUT, future).await.expect("in time")
}

fn body(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// Fails if unanswered requests are not sent again, or in another order.
#[tokio::test]
async fn unanswered_requests_are_resent_in_order_after_a_reconnect() {
    let (cluster, mocks) = mocks(1).await;
    let client = Client::open(&cluster, ClientId(1));
    let mut conn = mocks[0].open(Some(0)).await;
    let first = client.submit(body("a")).await.expect("taken");
    let second = client.submit(body("b")).await.expect("taken");
    assert_eq!((conn.request().await, conn.request().await), (1, 2));
    drop(conn);
    let mut conn = mocks[0].open(Some(0)).await;
    assert_eq!((conn.request().await, conn.request().await), (1, 2));
    conn.apply(1, 7).await;
    conn.apply(2, 8).await;
    assert_eq!(within(first.reply()).await.expect("applied").slot, Slot(7));
    assert_eq!(within(second.reply()).await.expect("applied").slot, Slot(8));
}

/// The machine sleeps for the whole lease, and the node answers nothing afterward. Fails if the
/// client keeps its lease, with a connection or without one.
#[tokio::test]
async fn a_lease_is_over_after_a_long_suspension() {
    const TTL: Duration = Duration::from_hours(1);
    for is_connected in [true, false] {
        let (cluster, mocks) = mocks(1).await;
        let options = Options { ttl: TTL, ..Options::default() };
        let client = Client::open_with(&cluster, ClientId(1), options);
        let mut conn = mocks[0].open(Some(0)).await;
        let _ticket = client.submit(body("lock")).await.expect("taken");
        let number = conn.request().await;
        conn.apply(number, 7).await;
        let mut status = client.status();
        within(status.wait_for(|it| it.lease != Lease::None)).await.expect("a lease");
        if is_connected {
            tokio::spawn(conn.send_pings());
        } else {
            drop(conn);
            within(status.wait_for(|it| it.connected.is_none())).await.expect("a status");
        }
        suspension::SIMULATED.set(suspension::SIMULATED.get() + 2 * TTL);
        let now = tokio::time::Instant::now();
        let is_over = |it: &ClientStatus| matches!(it.lease, Lease::Until(until) if until <= now);
        within(status.wait_for(is_over)).await.expect("a status");
    }
}

/// Fails if a resumed session begins with number 1 again, or if it asks to be forgotten although a
/// request of its former client may still be under way.
#[tokio::test]
async fn a_resumed_session_goes_on_with_its_numbers() {
    let (cluster, mocks) = mocks(1).await;
    let client = Client::resume("chat", &cluster, ClientId(1), 6);
    let mut conn = mocks[0].open(Some(0)).await;
    let ticket = client.submit(body("a")).await.expect("taken");
    assert_eq!((ticket.number, conn.request().await), (7, 7));
    conn.apply(7, 3).await;
    within(ticket.reply()).await.expect("applied");
    within(client.leave()).await;
    while let Some(message) = conn.next::<ToNode>().await {
        assert_ne!(message, ToNode::Leave);
    }
}

/// Node 0 hangs, and reads nothing. Fails if the session tries it, or any other node than the
/// leader that has answered the census.
#[tokio::test]
async fn a_new_client_goes_straight_to_the_leader_that_has_answered() {
    // Without the census, the first node is a random one.
    for _ in 0..8 {
        let (cluster, mut mocks) = mocks(3).await;
        for mock in &mut mocks {
            drop(mock.identity.take());
        }
        let client = Client::open(&cluster, ClientId(1));
        let _ticket = client.submit(body("a")).await.expect("taken");
        let _census =
            tokio::join!(mocks[0].accept(), mocks[1].open(Some(2)), mocks[2].open(Some(2)));
        let mut conn = tokio::select! {
            conn = mocks[2].open(Some(2)) => conn,
            _ = mocks[0].accept() => panic!("node 0 has not answered"),
            _ = mocks[1].accept() => panic!("node 1 does not lead"),
        };
        assert_eq!(conn.request().await, 1);
    }
}

/// Fails if a receiver is not woken for the number of unanswered requests, or if that number is
/// not stored while no receiver exists.
#[tokio::test]
async fn the_status_counts_unanswered_requests() {
    let (cluster, mocks) = mocks(1).await;
    let client = Client::open(&cluster, ClientId(1));
    let mut conn = mocks[0].open(Some(0)).await;
    let _ticket = client.submit(body("a")).await.expect("taken");
    assert_eq!(conn.request().await, 1);
    let mut status = client.status();
    assert_eq!(status.borrow_and_update().unanswered, 1);
    conn.apply(1, 0).await;
    within(status.changed()).await.expect("lives");
    let _second = client.submit(body("b")).await.expect("taken");
    within(status.wait_for(|it| it.unanswered == 1)).await.expect("lives");
}

/// Fails if the client does not follow the leader that a greeting, a notice or a refusal names.
#[tokio::test]
async fn the_client_goes_to_the_leader_whoever_names_it() {
    let (cluster, mocks) = mocks(3).await;
    let client = Client::open(&cluster, ClientId(1));
    let mut status = client.status();
    let ticket = client.submit(body("a")).await.expect("taken");
    // The first node that the client reaches names node 2 in its greeting.
    let (zero, one, two) = (&mocks[0], &mocks[1], &mocks[2]);
    let mut conn = tokio::select! {
        _ = zero.open(Some(2)) => two.open(Some(2)).await,
        _ = one.open(Some(2)) => two.open(Some(2)).await,
        conn = two.open(Some(2)) => conn,
    };
    assert_eq!(conn.request().await, 1);
    within(status.wait_for(|status| status.connected == Some(NodeId(2)))).await.expect("lives");
    conn.send(&FromNode::Leader(Some(NodeId(1)))).await;
    let mut conn = one.open(Some(1)).await;
    assert_eq!(conn.request().await, 1);
    let why = Refusal::NotLeader(Some(NodeId(0)));
    conn.send(&FromNode::Rejected { number: RequestNumber(1), why }).await;
    let mut conn = zero.open(Some(0)).await;
    assert_eq!(conn.request().await, 1);
    conn.apply(1, 0).await;
    within(ticket.reply()).await.expect("applied");
}

/// Fails if a request waits for the full retry timeout after an unready leader has rejected it.
#[tokio::test]
async fn what_the_leader_refuses_is_soon_sent_again() {
    let backoff = [0, 1, 2, 3, 4, 9]
        .map(|failures| retry::backoff(RESEND_DELAY_MIN, RESEND_DELAY_MAX, failures));
    assert_eq!(backoff.map(|delay| delay.as_millis()), [25, 25, 25, 50, 100, 800]);
    let (cluster, mocks) = mocks(1).await;
    let client = Client::open(&cluster, ClientId(1));
    let mut conn = mocks[0].open(Some(0)).await;
    let _ticket = client.submit(body("a")).await.expect("taken");
    assert_eq!(conn.request().await, 1);
    let why = Refusal::NotLeader(Some(NodeId(0)));
    conn.send(&FromNode::Rejected { number: RequestNumber(1), why }).await;
    // A retry after a timeout waits for the answers to its barriers, and this node gives none.
    while conn.next::<ToNode>().await.expect("the retry of a refusal").request().is_none() {}
}

/// Fails if each refusal of a long window makes the client send the whole window again.
#[tokio::test]
async fn refusals_of_earlier_copies_cause_no_further_copy() {
    let (cluster, mocks) = mocks(1).await;
    let client = Client::open(&cluster, ClientId(1));
    let mut conn = mocks[0].open(Some(0)).await;
    let _first = client.submit(body("a")).await.expect("taken");
    let _second = client.submit(body("b")).await.expect("taken");
    assert_eq!((conn.request().await, conn.request().await), (1, 2));
    // The node reads nothing more for now, as if the link were slow.
    for number in [1, 2] {
        conn.send(&FromNode::Rejected { number: RequestNumber(number), why: Refusal::Busy }).await;
        sleep(Duration::from_millis(200)).await;
    }
    drop(client);
    let mut copies = Vec::new();
    while let Some(message) = conn.next::<ToNode>().await {
        copies.extend(message.request().map(|request| request.number.0));
    }
    assert!(copies.len() <= 2, "{copies:?}");
}

/// Fails if the client ignores a leader that its cluster file does not list, stays with a removed
/// leader, or dials a former member.
#[tokio::test]
async fn the_client_goes_to_a_leader_that_has_joined() {
    let (cluster, mocks) = mocks(4).await;
    let address = |id: usize| Bytes::from(cluster.nodes[id].address.clone());
    let member = |id: u16| paxos::MemberEntry {
        id: NodeId(id),
        address: address(usize::from(id)),
        is_witness: false,
        votes: true,
        store: Incarnation(1),
    };
    let members = |number, ids: &[u16]| {
        let seats = ids.iter().copied().map(member).collect();
        let config = Config::new(NodeId(0), Incarnation(1), 4, Timing::from_election(400));
        let members = paxos::Members { number, seats, ..paxos::Members::first(&config) };
        FromNode::Members { id: 0, result: Ok((Slot(9), members)) }
    };
    let old = Cluster { nodes: cluster.nodes[..2].to_vec(), ..cluster.clone() };
    let client = Client::open(&old, ClientId(1));
    let ticket = client.submit(body("a")).await.expect("taken");
    let mut conn = tokio::select! {
        conn = mocks[0].open(Some(3)) => conn,
        conn = mocks[1].open(Some(3)) => conn,
    };
    while !matches!(conn.next::<ToNode>().await, Some(ToNode::Members { .. })) {}
    conn.send(&members(5, &[2, 3])).await;
    let mut removed = mocks[3].open(Some(3)).await;
    assert_eq!(removed.request().await, 1);
    removed.send(&FromNode::Leader(None)).await;
    while !matches!(removed.next::<ToNode>().await, Some(ToNode::Members { .. })) {}
    // The client also asks node 2 for a successor, over a connection that carries no requests.
    let _inquiry = mocks[2].open(None).await;
    removed.send(&members(6, &[2])).await;
    let mut leader = tokio::select! {
        conn = mocks[2].open(Some(2)) => conn,
        _ = mocks[0].open(None) => panic!("node 0 has left"),
        _ = mocks[1].open(None) => panic!("node 1 has left"),
        _ = mocks[3].open(None) => panic!("node 3 has left"),
    };
    assert_eq!(leader.request().await, 1);
    leader.apply(1, 9).await;
    within(ticket.reply()).await.expect("applied");
}

/// Fails if the client leaves a live node because that node knows no leader.
#[tokio::test]
async fn without_a_leader_the_archive_still_comes() {
    let (cluster, mocks) = mocks(1).await;
    let client = Client::open(&cluster, ClientId(1));
    let mut pages = client.subscribe(Slot(3)).await.expect("taken");
    let mut conn = mocks[0].open(None).await;
    assert_eq!(conn.next::<ToNode>().await, Some(ToNode::Subscribe { from: Slot(3) }));
    let entry = Entry { slot: Slot(4), body: body("x") };
    let (first, next) = (Slot(3), Slot(5));
    conn.send(&FromNode::Entries { first, next, entries: vec![entry.clone()] }).await;
    let page = within(pages.recv()).await.expect("a page");
    assert_eq!(page, Page { first, next, entries: vec![entry] });
    // A node that becomes leader must receive again what it may have refused before.
    let mut ticket = client.submit(body("a")).await.expect("taken");
    conn.send(&FromNode::Leader(Some(NodeId(0)))).await;
    assert_eq!(conn.request().await, 1);
    conn.send(&FromNode::Leader(None)).await;
    let why = Refusal::NotLeader(None);
    conn.send(&FromNode::Rejected { number: RequestNumber(1), why }).await;
    conn.send(&FromNode::Leader(Some(NodeId(0)))).await;
    assert_eq!(conn.request().await, 1);
    conn.send(&FromNode::Queued(RequestNumber(1))).await;
    within(ticket.queued()).await;
}

/// A live node is cut off from all nodes that know a leader. Fails if a client that waits for a
/// reply or for entries stays with that node, or if an idle client leaves it.
#[tokio::test]
async fn a_node_that_knows_no_leader_is_left_once_the_client_waits() {
    let leaves = async |subscribes: bool| {
        let (cluster, mocks) = mocks(2).await;
        let cluster = Cluster { election: LEADERLESS_TIMEOUT, ..cluster };
        let client = Client::open(&cluster, ClientId(1));
        let (zero, one) = (&mocks[0], &mocks[1]);
        let (conn, other) = tokio::select! {
            conn = zero.open(None) => (conn, one),
            conn = one.open(None) => (conn, zero),
        };
        let _living = tokio::spawn(conn.send_pings());
        timeout(LEADERLESS_TIMEOUT * 2, other.open(None))
            .await
            .err()
            .expect("an idle client stays");
        if subscribes {
            let _pages = client.subscribe(Slot(7)).await.expect("taken");
            let mut conn = other.open(Some(other.id.0)).await;
            assert_eq!(conn.message().await, Some(ToNode::Subscribe { from: Slot(7) }));
        } else {
            let _ticket = client.submit(body("a")).await.expect("taken");
            assert_eq!(other.open(Some(other.id.0)).await.request().await, 1);
        }
    };
    tokio::join!(leaves(false), leaves(true));
}

/// Fails if a first request that has waited for a leader leaves as a retry, which is not routed.
#[cfg(feature = "cli")]
#[tokio::test]
async fn a_first_request_that_waits_for_a_leader_is_routed() {
    let (cluster, mocks) = mocks(1).await;
    let client = Client::open(&cluster, ClientId(1));
    let mut routes = client.routes();
    let _ticket = client.submit(body("a")).await.expect("taken");
    let mut conn = mocks[0].open(None).await;
    // The driver takes calls in order, so it has the request once the subscription arrives.
    let _pages = client.subscribe(Slot(0)).await.expect("taken");
    while !matches!(conn.message().await.expect("connected"), ToNode::Subscribe { .. }) {}
    assert!(routes.is_empty());
    conn.send(&FromNode::Leader(Some(NodeId(0)))).await;
    while !matches!(conn.message().await.expect("connected"), ToNode::First(_)) {}
    assert_eq!(routes.try_recv().expect("reported").1.body, body("a"));
}

/// Fails if clients stay with a deposed leader until a timeout, if each of them asks for the
/// successor over a connection of its own, or if they move before a successor is named.
#[tokio::test]
async fn the_clients_of_a_process_share_one_inquiry() {
    const CLIENTS: usize = 20;
    let (cluster, mocks) = mocks(2).await;
    let mut clients = vec![Client::connect(&cluster)];
    let (conn, old, new) = tokio::select! {
        conn = mocks[0].open(Some(0)) => (conn, &mocks[0], &mocks[1]),
        conn = mocks[1].open(Some(1)) => (conn, &mocks[1], &mocks[0]),
    };
    within(clients[0].status().wait_for(|it| it.connected.is_some())).await.expect("lives");
    let (mut conns, mut tickets) = (vec![conn], Vec::new());
    while clients.len() < CLIENTS {
        clients.push(Client::connect(&cluster));
        conns.push(old.open(Some(old.id.0)).await);
        // All handshakes together may take longer than a client's silence timeout.
        for conn in &mut conns {
            conn.send(&FromNode::Pulse).await;
        }
    }
    for client in &clients {
        tickets.push(client.submit(body("a")).await.expect("taken"));
    }
    for mut conn in conns {
        assert_eq!(conn.request().await, 1);
        conn.send(&FromNode::Leader(None)).await;
        tokio::spawn(conn.send_pings());
    }
    let mut inquiry = new.open(Some(old.id.0)).await;
    timeout(Duration::from_millis(200), new.listener.accept()).await.expect_err("one inquiry");
    inquiry.send(&FromNode::Leader(Some(new.id))).await;
    assert_eq!(inquiry.message().await, None, "an inquiry carries no request");
    let mut served = Vec::new();
    while served.len() < CLIENTS {
        let mut conn = new.open(Some(new.id.0)).await;
        // A client that begins to ask late opens another inquiry.
        if conn.message().await.is_some() {
            conn.apply(1, 0).await;
            served.push(conn);
        }
    }
    for ticket in tickets {
        within(ticket.reply()).await.expect("applied");
    }
}

/// Fails if the node's pings keep a client on a link that carries nothing to the node.
#[tokio::test]
async fn a_connection_that_works_in_one_direction_is_replaced() {
    let (cluster, mocks) = mocks(1).await;
    let client = Client::open(&cluster, ClientId(1));
    let _pages = client.subscribe(Slot(0)).await.expect("taken");
    let _living = tokio::spawn(mocks[0].open(Some(0)).await.send_pings());
    mocks[0].open(Some(0)).await;
}

/// Fails if a new session starts at a random node although its process knows the leader.
#[tokio::test]
async fn a_new_session_starts_at_the_known_leader() {
    let (cluster, mocks) = mocks(2).await;
    let first = Client::open(&cluster, ClientId(1));
    let (conn, leader, other) = tokio::select! {
        conn = mocks[0].open(Some(0)) => (conn, &mocks[0], &mocks[1]),
        conn = mocks[1].open(Some(1)) => (conn, &mocks[1], &mocks[0]),
    };
    let _living = tokio::spawn(conn.send_pings());
    within(first.status().wait_for(|it| it.connected.is_some())).await.expect("lives");
    for id in 2..20 {
        let client = Client::open(&cluster, ClientId(id));
        let _conn = tokio::select! {
            conn = leader.open(Some(leader.id.0)) => conn,
            _ = other.listener.accept() => panic!("session {id} dials a follower"),
        };
        // A connection that breaks would make the process forget the leader.
        let mut status = client.status();
        drop(client);
        while within(status.changed()).await.is_ok() {}
    }
}

/// Fails if a closed session keeps dialing, and sends its request when the cluster returns.
#[tokio::test]
async fn a_dropped_client_does_not_wait_for_the_cluster() {
    let (cluster, mocks) = mocks(1).await;
    drop(mocks);
    let client = Client::open(&cluster, ClientId(1));
    let ticket = client.submit(body("a")).await.expect("taken");
    drop(client);
    assert_eq!(within(ticket.reply()).await, Err(Error::Closed));
}

/// Fails if a request is lost because its caller drops the ticket and the client at once.
#[tokio::test]
async fn the_last_request_of_a_dropped_client_reaches_a_healthy_node() {
    let (cluster, mocks) = mocks(1).await;
    Client::open(&cluster, ClientId(1)).submit(body("a")).await.expect("taken");
    assert_eq!(mocks[0].open(Some(0)).await.request().await, 1);
}

/// Fails if a retry that has waited for its barriers is sent after its caller has gone.
#[tokio::test]
async fn a_held_retry_is_withdrawn_with_its_call() {
    let (cluster, mocks) = mocks(1).await;
    let client = Client::open(&cluster, ClientId(1));
    let mut conn = mocks[0].open(Some(0)).await;
    let barrier = async { while !matches!(conn.next().await, Some(ToNode::Status { .. })) {} };
    tokio::select! {
        _ = client.call(body("abandoned")) => panic!("nobody answers"),
        () = barrier => {}
    }
    let _later = client.submit(body("later")).await.expect("taken");
    loop {
        let message = conn.message().await.expect("a message");
        if let Some(request) = message.request().filter(|it| it.number == RequestNumber(1)) {
            return assert_eq!(request.body, "");
        }
    }
}

/// Fails if the kernel keeps sending the requests of a connection that the client has given up.
#[tokio::test]
async fn a_silent_connection_is_reset_with_its_unsent_requests() {
    let (cluster, mocks) = mocks(1).await;
    let client = Client::open(&cluster, ClientId(1));
    let silent = mocks[0].open(Some(0)).await;
    let _ticket = client.submit(body("a")).await.expect("taken");
    let _next = mocks[0].open(Some(0)).await;
    assert!(silent.0.get_ref().take_error().expect("a socket").is_some(), "no reset has arrived");
}

/// Fails if the client waits for a write to a node that does not read.
#[tokio::test]
async fn a_node_that_neither_speaks_nor_reads_is_left() {
    let (cluster, mocks) = mocks(2).await;
    let client = Client::open(&cluster, ClientId(1));
    let (zero, one) = (&mocks[0], &mocks[1]);
    // Nearly twice the 4 MiB to which Linux grows a socket's send buffer.
    let jam = Bytes::from(vec![7; BODY_BYTES_MAX]);
    let mut tickets = Vec::new();
    for _ in 0..40 {
        tickets.push(client.submit(jam.clone()).await.expect("taken"));
    }
    let (_stopped, other) = tokio::select! {
        conn = zero.open(Some(0)) => (conn, one),
        conn = one.open(Some(1)) => (conn, zero),
    };
    let mut conn = other.open(Some(other.id.0)).await;
    for number in 1..=40 {
        assert_eq!(conn.request().await, number);
        conn.apply(number, number).await;
    }
    for ticket in tickets {
        within(ticket.reply()).await.expect("applied");
    }
}

/// Fails if a reply waits for a subscriber that does not read.
#[tokio::test]
async fn a_subscriber_that_does_not_read_holds_up_no_reply_and_misses_nothing() {
    let (cluster, mocks) = mocks(1).await;
    let client = Client::open(&cluster, ClientId(1));
    let mut pages = client.subscribe(Slot(0)).await.expect("taken");
    let mut conn = mocks[0].open(Some(0)).await;
    let ticket = client.submit(body("a")).await.expect("taken");
    let count = 3 * PAGES_MAX as u64;
    let page = |slot: u64| {
        let entries = vec![Entry { slot: Slot(slot), body: Bytes::new() }];
        FromNode::Entries { first: Slot(slot), next: Slot(slot + 1), entries }
    };
    assert_eq!(conn.next::<ToNode>().await, Some(ToNode::Subscribe { from: Slot(0) }));
    assert_eq!(conn.request().await, 1);
    for slot in 0..count {
        conn.send(&page(slot)).await;
    }
    conn.apply(1, 0).await;
    within(ticket.reply()).await.expect("applied, though nobody took a page");
    let playing = tokio::spawn(async move {
        while let Some(message) = conn.message().await {
            if let ToNode::Subscribe { from } = message {
                for slot in from.0..count {
                    conn.send(&page(slot)).await;
                }
            }
        }
    });
    for slot in 0..count {
        let page = within(pages.recv()).await.expect("a page");
        assert_eq!((page.first, page.entries[0].slot), (Slot(slot), Slot(slot)));
    }
    drop(client);
    within(playing).await.expect("the client hangs up when its handle is dropped");
}

/// Fails if the client forgets a request that was refused because a queue was full.
#[tokio::test]
async fn a_rejected_request_is_resent() {
    let (cluster, mocks) = mocks(1).await;
    let client = Client::open(&cluster, ClientId(1));
    let mut conn = mocks[0].open(Some(0)).await;
    let ticket = client.submit(body("a")).await.expect("taken");
    for why in [Refusal::Busy, Refusal::Gap(RequestNumber(1))] {
        assert_eq!(conn.request().await, 1);
        conn.send(&FromNode::Rejected { number: RequestNumber(1), why }).await;
    }
    assert_eq!(conn.request().await, 1);
    conn.apply(1, 0).await;
    within(ticket.reply()).await.expect("applied");
    let question = client.query(body("how many?"));
    let answering = async {
        loop {
            if let Some(ToNode::Query { id, body }) = conn.next::<ToNode>().await {
                conn.send(&FromNode::Answer { id, result: Ok(body) }).await;
                return;
            }
        }
    };
    let (answer, ()) = within(async { tokio::join!(question, answering) }).await;
    assert_eq!(answer, Ok(body("how many?")));
}

/// Fails if two nodes that name each other keep a client moving between them without a pause.
#[tokio::test]
async fn two_nodes_that_name_each_other_are_not_called_without_end() {
    let (cluster, mocks) = mocks(2).await;
    let client = Client::open(&cluster, ClientId(1));
    let calls = async {
        let mut conns = Vec::new();
        loop {
            conns.push(tokio::select! {
                conn = mocks[0].open(Some(1)) => conn,
                conn = mocks[1].open(Some(0)) => conn,
            });
            if conns.len() > 200 {
                return;
            }
        }
    };
    timeout(Duration::from_secs(1), calls).await.expect_err("some calls, not a storm of them");
    drop(client);
}

/// Fails if the client accepts a body that is too long for a frame.
#[tokio::test]
async fn what_no_node_would_take_is_refused_here() {
    let (cluster, _stages) = mocks(1).await;
    let client = Client::open(&cluster, ClientId(1));
    let long = Bytes::from(vec![0; BODY_BYTES_MAX + 1]);
    let refused = client.submit(long.clone()).await.map(|ticket| ticket.number);
    assert_eq!(refused, Err(Error::TooLong(BODY_BYTES_MAX + 1)));
    assert_eq!(client.query(long).await, Err(Error::TooLong(BODY_BYTES_MAX + 1)));
}

/// Fails if the probe confuses an unreachable node with one that refuses a command.
#[tokio::test]
async fn a_probe_asks_one_node_and_says_what_went_wrong() {
    use crate::wire::client::Order;
    let (cluster, mocks) = mocks(1).await;
    let address = cluster.nodes[0].address.clone();
    let playing = async {
        let mut conn = mocks[0].open(Some(0)).await;
        let Some(ToNode::Order { id, .. }) = conn.next::<ToNode>().await else { panic!("order") };
        conn.send(&FromNode::Pulse).await;
        conn.send(&FromNode::Done { id, result: Err("no".to_owned()) }).await;
    };
    let asking = async {
        let mut probe = Probe::dial(&address, "room", TEST_TIMEOUT).await.expect("greeted");
        probe.order(Order::Heal).await.expect("answered")
    };
    let (outcome, ()) = tokio::join!(asking, playing);
    assert_eq!(outcome, Err("no".to_owned()));
    drop(mocks);
    let error = Probe::dial(&address, "room", TEST_TIMEOUT).await.expect_err("nobody there");
    assert!(matches!(error, LinkError::Unreachable(..)), "{error}");
}

/// Fails if a session continues in another cluster that has taken over the same name and ports.
#[tokio::test]
async fn a_session_does_not_go_on_in_another_cluster_of_the_same_name() {
    let (cluster, mocks) = mocks(1).await;
    let client = Client::open(&cluster, ClientId(1));
    let of_store = |store| {
        let mut introduction = Introduction::own(None);
        introduction.stores.0.insert(NodeId(0), Incarnation(store));
        introduction
    };
    let mut conn = mocks[0].open_as(Some(0), of_store(1)).await;
    let _ticket = client.submit(Bytes::from_static(b"for the first")).await.expect("open");
    assert_eq!(conn.request().await, 1);
    drop(conn);
    let mut other = mocks[0].open_as(Some(0), of_store(2)).await;
    assert_eq!(other.next::<ToNode>().await, None, "hangs up, and asks for nothing");
    let mut own = mocks[0].open_as(Some(0), of_store(1)).await;
    assert_eq!(own.request().await, 1);
}

/// Fails if a message for the chat room can become a command of another service.
#[tokio::test]
async fn a_client_of_one_service_leaves_a_node_that_runs_another() {
    let (cluster, mocks) = mocks(1).await;
    let client = Client::open_service("chat", &cluster, ClientId(1), Options::default());
    let _ticket = client.submit(Bytes::from_static(b"hello")).await.expect("open");
    let members = Members([(NodeId(0), false)].into());
    let of_service = |service: &str| {
        let mut introduction = Introduction::own(Some(members.clone()));
        service.clone_into(&mut introduction.service);
        introduction
    };
    for service in ["", "counter"] {
        let mut other = mocks[0].open_as(Some(0), of_service(service)).await;
        assert_eq!(other.next::<ToNode>().await, None, "hangs up, and asks for nothing");
    }
    assert_eq!(mocks[0].open_as(Some(0), of_service("chat")).await.request().await, 1);
}
