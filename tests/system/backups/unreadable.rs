//! Tests of snapshots with a valid checksum whose state the service cannot decode.

use std::path::Path;

use bytes::Bytes;
use indelible::internals::rsm::Snapshot;
use indelible::internals::wire::codec;
use indelible::rsm::SnapshotStore;
use indelible::services::lock::client::{LockClient, Outcome, Terms, Want};
use indelible::{Archive, Context, NodeId, StateMachine, Storage, server};
use libtest_mimic::Failed;
use tokio::time::timeout;

use super::{granted, lock_cluster};
use crate::support::exit::DISK;
use crate::support::history::{self, ChatWriter, PACE};
use crate::support::{Run, TIMEOUT, TestCluster, until};

const MESSAGE: &str = "the service cannot read the snapshot at slot ";

/// Fails if a node, `audit` or `inspect` goes on with an empty state, or if the refusal changes the
/// store: the lock must still be held once the snapshot is readable again.
pub(super) async fn at_the_start() -> Result<(), Failed> {
    let (mut cluster, node) = (lock_cluster(1, &["--snapshot-every=4"]).await?, NodeId(0));
    let store = cluster.store(node);
    let terms = || Terms { ttl: TIMEOUT * 10, patience: TIMEOUT, ..Terms::default() };
    let mut holder = LockClient::open(cluster.cluster(), terms());
    for lock in ["held", "a", "b", "c", "d"] {
        granted(&mut holder, lock).await?;
    }
    until("a snapshot", async || Ok(!history::snapshots(&store).is_empty())).await?;
    cluster.kill(node);

    let state = exchange_state(&store, Bytes::from_static(b"a later format"))?;
    cluster.start(node)?;
    let (status, log) = cluster.wait_for_exit(node).await?;
    assert!(status == DISK && log.contains(MESSAGE), "{status}: {log}");
    for tool in ["audit", "inspect"] {
        cluster.offline(tool).arg(&store).run_async().await?.fails(DISK, MESSAGE)?;
    }

    exchange_state(&store, state)?;
    cluster.start(node)?;
    let mut other = LockClient::open(cluster.cluster(), terms());
    let outcome = other.lock(&[Bytes::from_static(b"held")], Want::Now).await?;
    assert!(matches!(outcome, Outcome::Busy { .. }), "{outcome:?}");
    Ok(())
}

/// Puts this state into the newest snapshot of a store, and returns the state that it had.
fn exchange_state(store: &Path, state: Bytes) -> Result<Bytes, Failed> {
    let mut storage = Storage::open(store)?;
    let (slot, bytes) = storage.shelf.kept()?.remove(0);
    let mut snapshot: Snapshot = codec::decode(&bytes)?;
    let before = std::mem::replace(&mut snapshot.machine, state);
    storage.shelf.store(slot, snapshot.archive, &codec::encode(&snapshot))?;
    Ok(before)
}

/// A version of the chat service that cannot restore the snapshots of the real one.
struct Incompatible;

impl StateMachine for Incompatible {
    fn service(&self) -> &'static str {
        "chat"
    }

    /// The other members activate the versions of their own service while this one is absent.
    fn newest_version(&self) -> u32 {
        4
    }

    fn apply(&mut self, _: &mut Context<'_>, _: &[u8]) -> Vec<u8> {
        Vec::new()
    }

    fn query(&self, _: &[u8], _: &Archive) -> Vec<u8> {
        Vec::new()
    }

    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(&mut self, _: &[u8]) {}

    fn try_restore(&mut self, _: &[u8]) -> Result<(), String> {
        Err("unknown version".to_owned())
    }
}

/// Fails if a node installs a transferred snapshot without checking the result of the restore.
pub(super) async fn after_a_transfer() -> Result<(), Failed> {
    let (mut cluster, late) = (TestCluster::formatted(3)?, NodeId(2));
    cluster.set_flags(&PACE);
    cluster.restart(&[NodeId(0), NodeId(1)]).await?;
    let mut writer = ChatWriter::new(&cluster);
    until("the logs are trimmed", async || {
        writer.say(50, 10).await?;
        Ok(cluster.statuses().await.iter().flatten().filter(|it| it.trimmed.0 > 0).count() == 2)
    })
    .await?;
    // After a reconnection, the writer would present the node's certificate for its own session.
    drop(writer);
    let storage = Storage::open(&cluster.store(late))?;
    cluster.install_certificate(late)?;
    let member =
        server::run_member(cluster.cluster(), storage, Incompatible, std::future::pending());
    let why = timeout(TIMEOUT, member).await?.err().ok_or("the node ends well")?.to_string();
    assert!(why.contains(MESSAGE) && why.contains("(unknown version)"), "{why}");
    Ok(())
}
