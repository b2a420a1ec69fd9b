//! Tests of whole servers in one process, with real sockets and with logs in memory.

mod bad_clients;
mod barriers;
mod extremes;
mod first_requests;
mod large_states;
mod long_replies;
mod orders;
mod panics;
mod threads;
#[cfg(feature = "cli")]
mod tls;

use std::time::Duration;

use bytes::Bytes;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::{Options, Server, run_member, serve};
use crate::client::{Client, Probe};
use crate::cluster::{Cluster, Member, Service};
use crate::net::tls::Tls;
use crate::node::{Pace, Storage};
use crate::paxos::{ClientId, Incarnation, NodeId, Slot, Wal};
use crate::rsm::{Archive, Context, MemoryArchive, StateMachine};
use crate::server::transport::listener::listen;
use crate::storage::wal::MemoryWal;
use crate::wire::client::Order;

/// A time limit so generous that only a real hang exceeds it.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(20);

const ELECTION_TIMEOUT: Duration = Duration::from_millis(400);

/// An election timeout whose heartbeat interval, one second, outlasts the stalls of a busy machine.
const LONG_ELECTION_TIMEOUT: Duration = Duration::from_secs(8);

/// A state machine that archives every command, and returns it as the answer.
struct Echo;

impl StateMachine for Echo {
    fn service(&self) -> &'static str {
        "echo"
    }

    fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        context.archive.append(context.at, Bytes::copy_from_slice(command));
        command.to_vec()
    }

    fn query(&self, _query: &[u8], archive: &Archive) -> Vec<u8> {
        archive.extent().entries.to_le_bytes().to_vec()
    }

    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(&mut self, _snapshot: &[u8]) {}
}

pub(crate) struct TestServers {
    pub(crate) cluster: Cluster,
    /// The certificate of each node.
    pub(super) tls: Vec<Option<Tls>>,
    stops: Vec<oneshot::Sender<()>>,
    servers: Vec<JoinHandle<()>>,
}

impl TestServers {
    pub(super) fn start(members: u16) -> Self {
        Self::with(members, true, |_| MemoryWal::default())
    }

    /// Starts three members whose leader does not change, even on a busy machine.
    fn with_stable_leader() -> Self {
        let wal = |_| MemoryWal::default();
        Self::launch("room", 3, LONG_ELECTION_TIMEOUT, true, wal, |_, _| None, || Echo)
    }

    pub(super) fn with<W>(members: u16, allow_faults: bool, wal: impl Fn(NodeId) -> W) -> Self
    where
        W: Wal<Error: Sync> + Send + 'static,
    {
        Self::named("room", members, allow_faults, wal, |_, _| None)
    }

    /// Starts a cluster whose ports are already open. `tls` returns each node's certificate.
    pub(super) fn named<W>(
        name: &str,
        members: u16,
        allow_faults: bool,
        wal: impl Fn(NodeId) -> W,
        tls: impl Fn(&Cluster, NodeId) -> Option<Tls>,
    ) -> Self
    where
        W: Wal<Error: Sync> + Send + 'static,
    {
        Self::launch(name, members, ELECTION_TIMEOUT, allow_faults, wal, tls, || Echo)
    }

    fn launch<W, M>(
        name: &str,
        members: u16,
        election: Duration,
        allow_faults: bool,
        wal: impl Fn(NodeId) -> W,
        tls: impl Fn(&Cluster, NodeId) -> Option<Tls>,
        machine: impl Fn() -> M,
    ) -> Self
    where
        W: Wal<Error: Sync> + Send + 'static,
        M: StateMachine + Send + 'static,
    {
        let listeners: Vec<_> =
            (0..members).map(|_| listen("127.0.0.1:0").expect("a port")).collect();
        let member = |(id, listener): (u16, &TcpListener)| Member {
            id: NodeId(id),
            address: listener.local_addr().expect("bound").to_string(),
            witness: false,
        };
        let nodes = (0..).zip(&listeners).map(member).collect();
        let (name, service) = (name.to_owned(), Service::Chat);
        let cluster = Cluster { name, service, election, nodes };
        let mut running = Self { cluster, tls: Vec::new(), stops: Vec::new(), servers: Vec::new() };
        for (node, listener) in (0..).map(NodeId).zip(listeners) {
            let (stop, stopped) = oneshot::channel();
            let (cluster, wal, machine) = (running.cluster.clone(), wal(node), machine());
            let tls = tls(&cluster, node);
            running.tls.push(tls.clone());
            let options =
                Options { allow_faults, pace: Pace::NEVER, ..Options::new(node, Incarnation(1)) };
            running.servers.push(tokio::spawn(async move {
                let stopped = async {
                    let _ = stopped.await;
                };
                let storage = Storage { wal, shelf: MemoryArchive::default() };
                let server = Server::new(&cluster, options).tls(tls);
                let run = serve(listener, server, storage, machine, stopped).await;
                run.expect("runs until it is stopped");
            }));
            running.stops.push(stop);
        }
        running
    }

    /// Starts a cluster of this state machine.
    pub(crate) fn of<M: StateMachine + Send + 'static>(
        members: u16,
        machine: impl Fn() -> M,
    ) -> Self {
        let wal = |_| MemoryWal::default();
        Self::launch("room", members, ELECTION_TIMEOUT, false, wal, |_, _| None, machine)
    }

    pub(super) async fn probe(&self, node: NodeId) -> Probe {
        let address = &self.cluster.member(node).expect("a member").address;
        Probe::dial(address, &self.cluster.name, TEST_TIMEOUT).await.expect("greets")
    }

    pub(crate) async fn stop(self) {
        for stop in self.stops {
            let _ = stop.send(());
        }
        for server in self.servers {
            server.await.expect("stops cleanly");
        }
    }
}

#[tokio::test]
async fn requests_are_applied_once_and_in_order_on_every_node() {
    let running = TestServers::with_stable_leader();
    let client = Client::open(&running.cluster, ClientId(7));
    let mut pages = client.subscribe(Slot(0)).await.expect("open");
    let mut tickets = Vec::new();
    for number in 0..200 {
        let body = Bytes::from(format!("request {number}"));
        tickets.push(client.submit(body).await.expect("open"));
    }
    for (number, ticket) in tickets.into_iter().enumerate() {
        let reply = ticket.reply().await.expect("answered");
        assert_eq!(reply.slot, Slot(number as u64), "dense, in order");
    }
    let mut seen = Vec::new();
    while seen.len() < 200 {
        let page = pages.recv().await.expect("goes on");
        seen.extend(page.entries.into_iter().map(|entry| (entry.slot.0, entry.body)));
    }
    for (number, (slot, body)) in seen.iter().enumerate() {
        assert_eq!(
            (*slot, body.clone()),
            (number as u64, Bytes::from(format!("request {number}")))
        );
    }
    let count = client.query(Bytes::new()).await.expect("answered");
    assert_eq!(count[..], 200u64.to_le_bytes());
    running.stop().await;
}

#[tokio::test]
async fn a_hole_that_was_ordered_shows_and_is_healed_when_asked() {
    let running = TestServers::start(1);
    let client = Client::open(&running.cluster, ClientId(7));
    let send = async |text: &'static str| {
        let ticket = client.submit(Bytes::from_static(text.as_bytes())).await.expect("open");
        ticket.reply().await.expect("answered").slot
    };
    assert_eq!(send("a").await, Slot(0));
    let mut probe = running.probe(NodeId(0)).await;
    probe.order(Order::Skip(2)).await.expect("answers").expect("obeys");
    let status = probe.status().await.expect("answers");
    assert_eq!(status.holes, [(Slot(1), Slot(3))]);
    probe.order(Order::Heal).await.expect("answers").expect("obeys");
    assert_eq!(send("b").await, Slot(3));
    let status = probe.status().await.expect("answers");
    assert_eq!((status.holes, status.applied), (vec![], Slot(4)));
    running.stop().await;
}

/// Fails if a server that leads just stops, so that the others must elect a leader.
#[tokio::test]
async fn a_leader_that_stops_hands_over_first() {
    let mut running = TestServers::with_stable_leader();
    let client = Client::open(&running.cluster, ClientId(7));
    let send = async || {
        let ticket = client.submit(Bytes::from_static(b"a")).await.expect("open");
        ticket.reply().await.expect("answered")
    };
    send().await;
    // The leader skips a member that has not answered a recent heartbeat.
    tokio::time::sleep(LONG_ELECTION_TIMEOUT / 2).await;
    let leader = client.status().borrow().leader.expect("it has answered");
    let before =
        running.probe(leader).await.status().await.expect("answers").ballot.expect("leads");
    let at = usize::from(leader.0);
    running.stops.remove(at).send(()).expect("it runs");
    running.servers.remove(at).await.expect("stops cleanly");
    let next = NodeId((leader.0 + 1) % 3);
    let after = running.probe(next).await.status().await.expect("answers").ballot.expect("a view");
    assert_eq!(after.view(3), before.view(3) + 1, "node {} takes over from {leader}", next.0);
    send().await;
    running.stop().await;
}

/// Fails if the server trusts the options and not the store, or if it does not compare the cluster.
#[tokio::test]
async fn a_server_runs_as_the_member_whose_store_it_has() {
    let folder = tempfile::tempdir().expect("a folder");
    let cluster =
        |name| Cluster::from_addresses(name, &["127.0.0.1:1".into(), "127.0.0.1:2".into()]);
    let (room, hall) = (cluster("room").expect("a cluster"), cluster("hall").expect("another"));
    let open = || Storage::open_or_format(folder.path(), &room, NodeId(1)).expect("a store");
    let own = Options::of(&open());
    assert_eq!(own.node, NodeId(1));
    let later = Incarnation(own.incarnation.0 + 1);
    for options in [Options::new(NodeId(0), own.incarnation), Options::new(own.node, later)] {
        let named = format!("node {} (store ID {})", options.node.0, options.incarnation.0);
        let (listener, server) =
            (listen("127.0.0.1:0").expect("a port"), Server::new(&room, options));
        let run = serve(listener, server, open(), Echo, std::future::pending()).await;
        let why = run.expect_err("refused").to_string();
        assert!(why.contains(&format!("not to the configured {named}")), "{why}");
    }
    let run = run_member(&hall, open(), Echo, std::future::pending()).await;
    let why = run.expect_err("refused").to_string();
    assert!(why.contains("not to node 1 of cluster \"hall\""), "{why}");
}

/// Fails if a watcher must poll, or misses a change before or after its watch has arrived.
#[cfg(feature = "cli")]
#[tokio::test]
async fn a_changed_answer_is_reported() {
    let running = TestServers::start(1);
    let client = Client::open(&running.cluster, ClientId(7));
    client.call("first".into()).await.expect("answered");
    let answer = client.query(Bytes::new()).await.expect("answered");
    let changed = || tokio::time::timeout(TEST_TIMEOUT, client.changed(Bytes::new(), &answer));
    let mut early = std::pin::pin!(changed());
    tokio::time::timeout(Duration::from_millis(300), &mut early).await.expect_err("no change");
    client.call("second".into()).await.expect("answered");
    assert_eq!((early.await, changed().await), (Ok(Some(())), Ok(Some(()))));
    running.stop().await;
}
