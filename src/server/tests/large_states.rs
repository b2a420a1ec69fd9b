//! Tests of a state that exists only as frozen views and streams, on real stores.

use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock};

use super::*;
use crate::paxos::durable::Record;
use crate::rsm::FrozenState;
use crate::storage::wal::{self, Identity, Store};
use crate::wire::client::NodeStatus;

const BLOCK_BYTES: usize = 64 << 10;

/// The number of blocks in a snapshot, which is then too large to stay in memory.
const BLOCKS: u64 = 24;

/// The test's hold on the views of one node.
#[derive(Default)]
struct Control {
    /// A view can be written only while nobody holds this lock for writing.
    gate: RwLock<()>,
    restores: AtomicU64,
    /// The size limit of the log, if it is not the default.
    log_bytes: Option<u64>,
    /// The number of commands that each add a block to the snapshot.
    growth: u64,
}

/// Counts commands. The snapshot repeats the count, and the methods for whole snapshots panic.
#[derive(Clone)]
struct Counter(u64, Arc<Control>);

impl Counter {
    fn block(&self) -> Vec<u8> {
        self.0.to_le_bytes().repeat(BLOCK_BYTES / 8)
    }

    fn blocks(&self) -> u64 {
        BLOCKS + self.0.min(self.1.growth)
    }
}

impl StateMachine for Counter {
    fn apply(&mut self, _context: &mut Context<'_>, _command: &[u8]) -> Vec<u8> {
        self.0 += 1;
        self.0.to_le_bytes().to_vec()
    }

    fn query(&self, _query: &[u8], _archive: &Archive) -> Vec<u8> {
        Vec::new()
    }

    fn snapshot(&self) -> Vec<u8> {
        panic!("a whole snapshot is taken")
    }

    fn restore(&mut self, _snapshot: &[u8]) {
        panic!("a whole snapshot is restored")
    }

    fn freeze(&self) -> Option<Box<dyn FrozenState>> {
        Some(Box::new(self.clone()))
    }

    fn restore_from(&mut self, snapshot: &mut dyn Read) -> Result<(), String> {
        let mut bytes = Vec::new();
        snapshot.read_to_end(&mut bytes).map_err(|error| error.to_string())?;
        self.0 = u64::from_le_bytes(*bytes.first_chunk().ok_or("too short")?);
        self.1.restores.fetch_add(1, Ordering::Relaxed);
        (bytes == self.block().repeat(self.blocks() as usize))
            .then_some(())
            .ok_or("torn".to_owned())
    }
}

impl FrozenState for Counter {
    fn size(&self) -> u64 {
        self.blocks() * BLOCK_BYTES as u64
    }

    fn write_to(&self, out: &mut dyn Write) -> io::Result<()> {
        drop(self.1.gate.read());
        (0..self.blocks()).try_for_each(|_| out.write_all(&self.block()))
    }
}

type Running = (oneshot::Sender<()>, JoinHandle<()>);

fn start(
    cluster: &Cluster,
    folder: &Path,
    port: TcpListener,
    id: u16,
    control: &Arc<Control>,
) -> Running {
    let path = folder.join(id.to_string());
    if !path.exists() {
        let identity = Identity::of_first_store(&cluster.identity(), NodeId(id));
        Store::format(&path, &identity, wal::Options { ballast_bytes: 0 }).expect("formatted");
    }
    let storage = Storage::open(&path).expect("opens");
    let pace = Pace { snapshot_slots: 4, margin_slots: 0, ..Pace::default() };
    let options = Options { pace, ..Options::of(&storage) };
    let (cluster, machine) = (cluster.clone(), Counter(0, Arc::clone(control)));
    let log_bytes = control.log_bytes.unwrap_or(crate::node::LOG_BYTES);
    let (stop, stopped) = oneshot::channel();
    let run = async move {
        let stopped = async { stopped.await.unwrap_or_default() };
        let server = Server::new(&cluster, options).log_bytes(log_bytes);
        let run = serve(port, server, storage, machine, stopped);
        run.await.expect("runs until it is stopped");
    };
    (stop, tokio::spawn(run))
}

async fn stop((stop, server): Running) {
    stop.send(()).expect("it runs");
    server.await.expect("stops cleanly");
}

/// Sends a command of one block, and returns the count.
async fn write(client: &Client) -> u64 {
    let ticket = client.submit(vec![0; BLOCK_BYTES].into()).await.expect("open");
    let reply = ticket.reply().await.expect("answered");
    u64::from_le_bytes(*reply.body.expect("a body").first_chunk().expect("a count"))
}

async fn status(cluster: &Cluster, id: u16) -> NodeStatus {
    let address = &cluster.member(NodeId(id)).expect("a member").address;
    let mut probe = Probe::dial(address, &cluster.name, TEST_TIMEOUT).await.expect("greets");
    probe.status().await.expect("answers")
}

fn snapshot_slots(store: &Path) -> Vec<u64> {
    let files = std::fs::read_dir(store.join("snapshots")).expect("a folder").flatten();
    let slot = |name: &str| name.strip_suffix(".snap")?.parse::<u64>().ok();
    let mut slots: Vec<_> = files.filter_map(|it| slot(it.file_name().to_str()?)).collect();
    slots.sort_unstable();
    slots
}

/// Fails if the event loop writes a view or waits for one, or if a snapshot, a transfer or a
/// restart needs the whole state at once.
#[tokio::test]
#[expect(clippy::await_holding_lock, reason = "the lock stalls the snapshot writers")]
async fn a_frozen_state_is_stored_sent_and_restored_as_a_stream() {
    let folder = tempfile::tempdir().expect("a folder");
    let ports = [(); 3].map(|()| listen("127.0.0.1:0").expect("a port"));
    let addresses = ports.each_ref().map(|port| port.local_addr().expect("bound").to_string());
    let cluster = Cluster::from_addresses("room", &addresses).expect("a cluster");
    let (control, late) = (Arc::<Control>::default(), Arc::<Control>::default());
    let [first, second, third] = ports;
    let first = start(&cluster, folder.path(), first, 0, &control);
    let second = start(&cluster, folder.path(), second, 1, &control);
    // The port stays reserved, but refuses connections until its node starts.
    drop(third);
    let reserved = tokio::net::TcpSocket::new_v4().expect("a socket");
    reserved.set_reuseaddr(true).expect("an option");
    reserved.bind(addresses[2].parse().expect("an address")).expect("bound");
    let client = Client::open(&cluster, ClientId(7));
    let scenario = async {
        let stalled = control.gate.write().expect("no panic");
        for count in 1..=20 {
            assert_eq!(write(&client).await, count);
        }
        drop(stalled);
        for id in [0, 1] {
            while status(&cluster, id).await.trimmed == Slot(0) {
                write(&client).await;
            }
        }
        for restores in [1, 2] {
            let port = listen(&addresses[2]).expect("the same port");
            let third = start(&cluster, folder.path(), port, 2, &late);
            let count = write(&client).await;
            while status(&cluster, 2).await.applied < Slot(count) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            assert!(late.restores.load(Ordering::Relaxed) >= restores);
            stop(third).await;
        }
    };
    tokio::time::timeout(6 * TEST_TIMEOUT, scenario).await.expect("in time");
    stop(first).await;
    stop(second).await;
}

/// Fails if the server runs no jobs of the spilled log, if a replay of the store ignores that log,
/// or if snapshots come before the log has grown by their size.
#[tokio::test]
async fn the_log_of_a_large_state_is_spilled() {
    let folder = tempfile::tempdir().expect("a folder");
    let port = listen("127.0.0.1:0").expect("a port");
    let address = port.local_addr().expect("bound").to_string();
    let cluster = Cluster::from_addresses("room", &[address]).expect("a cluster");
    let control = Arc::new(Control { log_bytes: Some(512 << 10), ..Control::default() });
    let server = start(&cluster, folder.path(), port, 0, &control);
    let (client, store) = (Client::open(&cluster, ClientId(7)), folder.path().join("0"));
    let scenario = async {
        loop {
            let count = write(&client).await;
            // A job ends without an event, so the node needs a tick to see the result.
            tokio::time::sleep(Duration::from_millis(20)).await;
            let trimmed = status(&cluster, 0).await.trimmed;
            if let [.., older, newest] = snapshot_slots(&store)[..]
                && trimmed > Slot(newest)
            {
                assert!(newest - older >= BLOCKS, "snapshots at {older} and {newest}");
                break count;
            }
        }
    };
    let count = tokio::time::timeout(6 * TEST_TIMEOUT, scenario).await.expect("in time");
    stop(server).await;

    let storage = Storage::read(&store).expect("readable");
    let files = storage.stored::<()>(Pace::NEVER).expect("readable");
    let machine = Counter(0, control);
    // The node may stop before it records its last decision. With one member, each vote is decided.
    let state = storage.wal.state();
    let decided = Record::Decided(state.end());
    let replayed = crate::node::replay::<_, ()>(&state.then([decided]), files, machine);
    assert_eq!(replayed.expect("the log has no gap").machine().0, count);
}

/// Fails if the interval follows the size of the previous snapshot, or if the growth does not count
/// from that snapshot, be it taken or restored.
#[tokio::test]
async fn a_snapshot_waits_until_the_log_has_outgrown_the_state() {
    // A state that doubles would get its snapshot earlier.
    const GROWTH: u64 = BLOCKS * 3 / 4;
    for restarts in [false, true] {
        let folder = tempfile::tempdir().expect("a folder");
        let port = listen("127.0.0.1:0").expect("a port").into_std().expect("a port");
        let address = port.local_addr().expect("bound").to_string();
        let cluster = Cluster::from_addresses("room", &[address]).expect("a cluster");
        let (log_bytes, store) = (Some(1 << 20), folder.path().join("0"));
        let control = Arc::new(Control { log_bytes, growth: GROWTH, ..Control::default() });
        let run = || {
            let port = port.try_clone().and_then(TcpListener::from_std).expect("a port");
            start(&cluster, folder.path(), port, 0, &control)
        };
        let (mut server, client) = (run(), Client::open(&cluster, ClientId(7)));
        let scenario = async {
            while write(&client).await < 4 {}
            while snapshot_slots(&store).is_empty() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            if restarts {
                stop(server).await;
                server = run();
            }
            while snapshot_slots(&store).len() < 2 {
                write(&client).await;
            }
            stop(server).await;
        };
        tokio::time::timeout(6 * TEST_TIMEOUT, scenario).await.expect("in time");
        let (slots, size) = (snapshot_slots(&store), BLOCKS + GROWTH);
        assert!((size..size + BLOCKS).contains(&(slots[1] - slots[0])), "snapshots at {slots:?}");
    }
}

/// Fails if an idle node stops removing obsolete files of the spilled log after one step, or if a
/// restarted node keeps them until its next snapshot.
#[tokio::test]
async fn obsolete_files_of_the_spilled_log_are_removed_after_a_restart() {
    const OBSOLETE: u64 = 40;
    let folder = tempfile::tempdir().expect("a folder");
    let port = listen("127.0.0.1:0").expect("a port").into_std().expect("a port");
    let address = port.local_addr().expect("bound").to_string();
    let cluster = Cluster::from_addresses("room", &[address]).expect("a cluster");
    let control = Arc::new(Control { log_bytes: Some(1 << 20), ..Control::default() });
    let run = || {
        let port = port.try_clone().and_then(TcpListener::from_std).expect("a port");
        start(&cluster, folder.path(), port, 0, &control)
    };
    let (server, client) = (run(), Client::open(&cluster, ClientId(7)));
    let store = folder.path().join("0");
    let obsolete = || (0..OBSOLETE).map(|slot| store.join(format!("snapshots/{slot:020}.log")));
    let scenario = async {
        while snapshot_slots(&store).first().is_none_or(|older| *older < OBSOLETE)
            || status(&cluster, 0).await.trimmed < Slot(OBSOLETE)
        {
            write(&client).await;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        stop(server).await;
        obsolete().for_each(|path| std::fs::write(path, "").expect("written"));
        let server = run();
        // The last file stays if no later one begins at or below the older snapshot.
        while obsolete().rev().skip(1).any(|path| path.exists()) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        stop(server).await;
    };
    tokio::time::timeout(6 * TEST_TIMEOUT, scenario).await.expect("in time");
}
