//! Tests backups from running servers: of long entries, and of slow and large states.

use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use tokio::time::timeout;

use crate::client::Client;
use crate::cluster::Cluster;
use crate::node::Storage;
use crate::paxos::{NodeId, Slot};
use crate::rsm::{Archive, Context, FrozenState, Snapshot, SnapshotStore, StateMachine};
use crate::server::tests::{TEST_TIMEOUT, TestServers};
use crate::storage::wal;
use crate::tools::backup::{self, Reader};
use crate::wire::codec;

const BLOCK_BYTES: usize = 1_000_003;

/// A state of this number of blocks. Each command appends an entry of the size that it names.
#[derive(Clone, Copy, Default)]
struct Blocks {
    count: u8,
    /// The time that `snapshot` takes. Only a machine without a delay has a frozen view.
    delay: Duration,
}

impl StateMachine for Blocks {
    fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        let size = str::from_utf8(command).expect("text").parse().expect("a number");
        context.archive.append(context.at, vec![7; size].into());
        Vec::new()
    }

    fn query(&self, _query: &[u8], _archive: &Archive) -> Vec<u8> {
        Vec::new()
    }

    fn snapshot(&self) -> Vec<u8> {
        assert!(!self.delay.is_zero(), "a backup reads the view");
        std::thread::sleep(self.delay);
        Vec::new()
    }

    fn restore(&mut self, _snapshot: &[u8]) {}

    fn freeze(&self) -> Option<Box<dyn FrozenState>> {
        self.delay.is_zero().then(|| Box::new(*self) as _)
    }
}

impl FrozenState for Blocks {
    fn size(&self) -> u64 {
        u64::from(self.count) * BLOCK_BYTES as u64
    }

    fn write_to(&self, out: &mut dyn Write) -> io::Result<()> {
        (0..self.count).try_for_each(|block| out.write_all(&vec![block; BLOCK_BYTES]))
    }
}

/// Backs up a node that has entries of these sizes.
async fn back_up(machine: Blocks, entries: &[usize], target: &Path) {
    let servers = TestServers::of(1, || machine);
    let client = Client::connect(&servers.cluster);
    let fetching = async {
        for size in entries {
            let ticket = client.submit(size.to_string().into()).await.expect("open");
            ticket.reply().await.expect("applied");
        }
        backup::fetch(&servers.cluster, target, false).await
    };
    timeout(3 * TEST_TIMEOUT, fetching).await.expect("in time").expect("a backup");
    servers.stop().await;
}

/// Fails if a backup ends at an entry that exceeds a frame, or skips the entries after it.
#[tokio::test]
async fn a_backup_holds_entries_that_exceed_a_frame() {
    let folder = tempfile::tempdir().expect("a folder");
    let (path, sizes) = (folder.path().join("backup"), [3 << 20, 1, 1 << 20, 1 << 20, 5]);
    back_up(Blocks::default(), &sizes, &path).await;
    let mut reader = Reader::open(&path).expect("a backup");
    let pages = std::iter::from_fn(|| reader.page().expect("intact"));
    assert_eq!(pages.flatten().map(|(_, body)| body.len()).collect::<Vec<_>>(), sizes);
}

/// Fails if a node that is silent during its snapshot counts as dead.
#[tokio::test]
async fn a_backup_waits_for_a_slow_snapshot() {
    let folder = tempfile::tempdir().expect("a folder");
    let machine = Blocks { count: 0, delay: Duration::from_millis(2500) };
    back_up(machine, &[1], &folder.path().join("backup")).await;
}

/// Fails if a large state is copied on the event loop, if a part of it is lost or misplaced on the
/// way into a new store, or if a small state is not part of the header.
#[tokio::test]
async fn a_frozen_state_is_backed_up_and_restored_in_pieces() {
    for (count, is_large) in [(2, false), (35, true)] {
        let folder = tempfile::tempdir().expect("a folder");
        let (path, store) = (folder.path().join("backup"), folder.path().join("store"));
        let machine = Blocks { count, delay: Duration::ZERO };
        back_up(machine, &[1, 2], &path).await;
        assert_eq!(Reader::open(&path).expect("a backup").state_bytes() > 0, is_large);
        let hall = Cluster::from_addresses("hall", &["a:1".to_owned()]).expect("a cluster");
        let (options, first) = (wal::Options { ballast_bytes: 0 }, Slot(99));
        backup::restore(&path, &hall, NodeId(0), &store, options, Some(first)).expect("restored");
        let storage = Storage::open_as(&store, &hall.identity(), NodeId(0)).expect("a store");
        let (_, stored) = storage.shelf.kept().expect("readable").remove(0);
        let snapshot: Snapshot = codec::decode(&stored).expect("a snapshot");
        let mut state = Vec::new();
        machine.write_to(&mut state).expect("in memory");
        assert_eq!((snapshot.applied, snapshot.archive.entries), (first, 2));
        assert!(snapshot.machine == state);
    }
}
