//! Tests of a server whose state machine panics.

use bytes::Bytes;
use tokio::time::timeout;

use super::TEST_TIMEOUT;
use super::bad_clients::request;
use crate::client::{self, Client};
use crate::cluster::Cluster;
use crate::node::{Pace, Storage};
use crate::paxos::{ClientId, Command, Incarnation, NodeId, Record, Slot, Wal};
use crate::rsm::{
    Archive, Context, Executor, Guard, MemoryArchive, Snapshot, SnapshotStore, StateMachine,
};
use crate::server::transport::listener::listen;
use crate::server::{Options, Server, serve};
use crate::storage::wal::MemoryWal;
use crate::wire::codec;

const CLIENT: ClientId = ClientId(0xabcd << 112);

/// Counts its commands, has a deadline after the first, and panics in one method.
#[derive(Default)]
struct Fragile {
    panics_in: &'static str,
    count: u8,
    is_woken: bool,
}

impl Fragile {
    fn enter(&self, method: &str) {
        assert!(method != self.panics_in, "planted");
    }
}

impl StateMachine for Fragile {
    fn service(&self) -> &'static str {
        self.enter("service");
        "fragile"
    }

    fn admit(&self, command: &Bytes) -> Bytes {
        self.enter("admit");
        command.clone()
    }

    fn guard(&self) -> Guard {
        self.enter("guard");
        |_, _| Ok(())
    }

    fn apply(&mut self, _context: &mut Context<'_>, _command: &[u8]) -> Vec<u8> {
        self.enter("apply");
        self.count += 1;
        Vec::new()
    }

    fn end(&mut self, _context: &mut Context<'_>) {
        self.enter("end");
    }

    fn deadline(&self) -> Option<u64> {
        self.enter("deadline");
        (self.count > 0 && !self.is_woken).then_some(1)
    }

    fn wake(&mut self, _context: &mut Context<'_>) {
        self.enter("wake");
        self.is_woken = true;
    }

    fn query(&self, _query: &[u8], _archive: &Archive) -> Vec<u8> {
        self.enter("query");
        vec![self.count]
    }

    fn snapshot(&self) -> Vec<u8> {
        self.enter("snapshot");
        vec![self.count]
    }

    fn state_hash(&self) -> Option<u64> {
        self.enter("state_hash");
        None
    }

    fn restore(&mut self, snapshot: &[u8]) {
        self.enter("try_restore");
        self.count = snapshot[0];
    }
}

/// Runs the only member of a cluster until it fails, and returns its error. Meanwhile, the session
/// `abcd0000` causes a call of each method.
async fn failure(storage: Storage<MemoryWal, MemoryArchive>, panics_in: &'static str) -> String {
    let listener = listen("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    let cluster = Cluster::from_addresses("room", &[address]).expect("a cluster");
    let work = async {
        let options = client::Options { ttl: TEST_TIMEOUT * 3, ..client::Options::default() };
        let client = Client::open_with(&cluster, CLIENT, options);
        client.submit(Bytes::new()).await.expect("open").reply().await.expect("applied");
        client.query(Bytes::new()).await.expect("answered");
        client.end().await.expect("ended");
        std::future::pending().await
    };
    let pace = Pace { checkpoint_slots: 1, ..Pace::NEVER };
    let server = Server::new(&cluster, Options { pace, ..Options::new(NodeId(0), Incarnation(1)) });
    let machine = Fragile { panics_in, ..Fragile::default() };
    let served = timeout(TEST_TIMEOUT, serve(listener, server, storage, machine, work)).await;
    served.expect(panics_in).expect_err(panics_in).to_string()
}

fn empty() -> Storage<MemoryWal, MemoryArchive> {
    Storage { wal: MemoryWal::default(), shelf: MemoryArchive::default() }
}

/// Fails if a node survives a panic, or if its error lacks the method, slot, session or message.
#[tokio::test]
async fn a_panic_stops_the_node_and_names_the_call() {
    let cases = [
        ("service", ": planted"),
        ("guard", ": planted"),
        ("deadline", ", slot 0: planted"),
        ("admit", ", slot 0, session abcd0000: planted"),
        ("apply", ", slot 0, session abcd0000: planted"),
        ("state_hash", ", slot 1: planted"),
        ("snapshot", ", slot 1: planted"),
        // The slots of these depend on the order of the wake-up and the client's messages.
        ("wake", ", slot "),
        ("query", ", slot "),
        ("end", ", slot "),
    ];
    for (method, place) in cases {
        let error = failure(empty(), method).await;
        assert!(error.contains(&format!("machine panicked in `{method}`{place}")), "{error}");
        assert_eq!(error.contains("session"), ["admit", "apply", "end"].contains(&method));
    }
}

/// Fails if a panic during recovery unwinds into the program, or does not name its call.
#[tokio::test]
async fn a_panic_in_recovery_is_an_error_that_names_the_call() {
    let prefix = "node startup panicked: the state machine panicked in";
    let request = request(CLIENT.0, 1, Bytes::new()).request().cloned().expect("a request");
    let commands = vec![Command::Noop, Command::Request(request)];
    let mut storage = empty();
    storage.wal.commit(&[Record::Learned { first: Slot(0), commands }]).expect("in memory");
    let error = failure(Storage { wal: storage.wal.clone(), ..empty() }, "apply").await;
    assert_eq!(error, format!("{prefix} `apply`, slot 1, session abcd0000: planted"));

    let snapshot = Snapshot { applied: Slot(2), ..Executor::new(Fragile::default()).snapshot() };
    storage.shelf.store(Slot(2), snapshot.archive, &codec::encode(&snapshot)).expect("in memory");
    let error = failure(storage, "try_restore").await;
    assert_eq!(error, format!("{prefix} `try_restore`, slot 2: planted"));
}
