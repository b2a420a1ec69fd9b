//! The work of the snapshot writer: encodes a snapshot, stores it, and prepares its offer.
//!
//! [`Event::Kept`] carries only slots. The node and the writer therefore share a job, through which
//! the writer gets the frozen state, and the node gets the stored snapshot.

use std::io::{self, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use crate::node::Event;
use crate::node::snapshot_codec::Encoder;
use crate::node::transfer::{Coverage, Offered, ReceivedSnapshot};
use crate::paxos::Slot;
use crate::rsm::frozen::{FrozenSnapshot, Pieces};
use crate::rsm::{
    ArchiveError, Extent, SnapshotBytes, SnapshotHasher, SnapshotStore, SnapshotToken,
    WriteSnapshot,
};

/// A snapshot on its way to the disk. All clones share the content and the result.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotJob {
    coverage: Coverage,
    content: Arc<Mutex<Option<Content>>>,
    stored: Arc<OnceLock<Offered>>,
}

/// The source of a snapshot's bytes.
#[derive(Debug)]
enum Content {
    /// This node's own state.
    Own(Box<FrozenSnapshot>),
    /// The verified bytes of a transfer, with their hash.
    Received(SnapshotBytes, u64),
}

impl SnapshotJob {
    /// Returns the job for a snapshot of this node's own state.
    pub(in crate::node) fn own(snapshot: FrozenSnapshot) -> SnapshotJob {
        SnapshotJob::new(Coverage::of(&snapshot.head), Content::Own(Box::new(snapshot)))
    }

    /// Returns the job for the snapshot of a transfer.
    pub(in crate::node) fn received(snapshot: &ReceivedSnapshot) -> SnapshotJob {
        let content = Content::Received(snapshot.opened.bytes.clone(), snapshot.hash);
        SnapshotJob::new(Coverage::of(&snapshot.opened.head), content)
    }

    fn new(coverage: Coverage, content: Content) -> SnapshotJob {
        let content = Arc::new(Mutex::new(Some(content)));
        SnapshotJob { coverage, content, stored: Arc::default() }
    }

    pub(crate) fn slot(&self) -> Slot {
        self.coverage.slot
    }

    pub(crate) fn archive(&self) -> Extent {
        self.coverage.archive
    }

    /// The snapshot as peers can fetch it, once the job has run.
    pub(super) fn stored(&self) -> Option<Offered> {
        self.stored.get().cloned()
    }

    /// Stores the snapshot durably, and drops its content. Returns the event for the node.
    ///
    /// # Errors
    ///
    /// Fails if the disk or the frozen state fails, or if the job is cancelled between two pieces.
    /// The node must then stop.
    pub(crate) fn run(
        &self,
        store: &mut impl SnapshotStore,
        is_cancelled: impl Fn() -> bool,
    ) -> Result<Event, ArchiveError> {
        let hash = self.write(|length, write| {
            store.store_from(self.slot(), self.archive(), length, &mut |out| {
                write(&mut Pieces(|piece: &[u8]| {
                    // A large state takes many seconds to write, which a shutdown must not await.
                    if is_cancelled() {
                        return Err(io::Error::other("the node is shutting down"));
                    }
                    out.write_all(piece)
                }))
            })
        })?;
        // The log is trimmed by the snapshots that a restart would find, so they are read back.
        let stored = store.stored()?;
        let (_, bytes) = stored.iter().find(|(slot, _)| *slot == self.slot()).ok_or_else(|| {
            damaged(format!("cannot read back the new snapshot at slot {}", self.slot()))
        })?;
        self.offer(hash, bytes.clone());
        Ok(Event::Kept(self.slot(), SnapshotToken::of_older(&stored)))
    }

    /// Passes the snapshot's length and its writer to `store`. Returns the hash of the bytes.
    fn write(
        &self,
        store: impl FnOnce(u64, &mut WriteSnapshot<'_>) -> Result<(), ArchiveError>,
    ) -> Result<u64, ArchiveError> {
        // The content is taken out, so that the node's clone of the job keeps no old state alive.
        let content = self.content.lock().unwrap_or_else(PoisonError::into_inner).take();
        match content.expect("a job runs once") {
            Content::Own(snapshot) => {
                let encoder = Encoder::new(*snapshot).map_err(ArchiveError::of_snapshot)?;
                let mut hash = SnapshotHasher::default();
                store(encoder.length(), &mut |out| {
                    encoder.write_to(&mut Pieces(|piece: &[u8]| {
                        hash.add(piece);
                        out.write_all(piece)
                    }))
                })?;
                Ok(hash.value())
            }
            Content::Received(bytes, hash) => {
                store(bytes.length(), &mut |out| copy(&bytes, hash, out))?;
                Ok(hash)
            }
        }
    }

    fn offer(&self, hash: u64, bytes: SnapshotBytes) {
        self.stored.get_or_init(|| Offered::with_hash(self.coverage, hash, bytes));
    }
}

/// Copies a received snapshot. Its spool has no checksums, so the hash is verified again.
fn copy(bytes: &SnapshotBytes, expected: u64, out: &mut dyn Write) -> io::Result<()> {
    let mut hash = SnapshotHasher::default();
    for piece in bytes.pieces() {
        let piece = piece.map_err(io::Error::other)?;
        hash.add(&piece);
        out.write_all(&piece)?;
    }
    if hash.value() != expected {
        return Err(io::Error::other("a received snapshot was corrupted on disk"));
    }
    Ok(())
}

fn damaged(what: String) -> ArchiveError {
    ArchiveError::damaged(Path::new("snapshots"), what)
}
