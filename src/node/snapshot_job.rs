//! The work of the snapshot writer: encodes a snapshot, stores it, and prepares its offer.
//!
//! [`Output::Draft`](super::Output::Draft) and [`Event::Kept`] carry only bytes and slots. The
//! node and the writer therefore share a job, through which the writer gets the frozen state, and
//! the node gets the stored snapshot.

use std::io::{self, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;

use super::Event;
use super::snapshot_codec::Encoder;
use super::transfer::Offered;
use crate::paxos::Slot;
use crate::rsm::frozen::{FrozenSnapshot, Pieces};
use crate::rsm::{
    ArchiveError, Extent, Rolling, SnapshotBytes, SnapshotStore, SnapshotToken, WriteSnapshot,
};

/// A snapshot on its way to the disk. All clones share the content and the result.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotJob {
    slot: Slot,
    archive: Extent,
    /// The entries of the archive that the snapshot does not need.
    base: Extent,
    content: Arc<Mutex<Option<Content>>>,
    stored: Arc<OnceLock<Offered>>,
}

/// The source of a snapshot's bytes.
#[derive(Debug)]
pub(super) enum Content {
    /// This node's own state.
    Own(Box<FrozenSnapshot>),
    /// The verified bytes of a transfer, with their hash.
    Received(SnapshotBytes, u64),
}

impl SnapshotJob {
    pub(super) fn new(
        slot: Slot,
        (base, archive): (Extent, Extent),
        content: Content,
    ) -> SnapshotJob {
        let content = Arc::new(Mutex::new(Some(content)));
        SnapshotJob { slot, archive, base, content, stored: Arc::default() }
    }

    pub(crate) fn slot(&self) -> Slot {
        self.slot
    }

    pub(crate) fn archive(&self) -> Extent {
        self.archive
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
            store.store_from(self.slot, self.archive, length, &mut |out| {
                write(&mut Pieces(|piece: &[u8]| match is_cancelled() {
                    true => Err(io::Error::other("the node stops")),
                    false => out.write_all(piece),
                }))
            })
        })?;
        let stored = store.stored()?;
        let (_, bytes) = stored.iter().find(|(slot, _)| *slot == self.slot).ok_or_else(|| {
            damaged(format!("the new snapshot of slot {} cannot be read back", self.slot))
        })?;
        self.offer(hash, bytes.clone());
        Ok(Event::Kept(self.slot, SnapshotToken::of_older(&stored)))
    }

    /// Returns the whole snapshot, for a caller that stores it itself.
    pub(super) fn run_in_memory(&self) -> Result<Bytes, ArchiveError> {
        let mut bytes = Vec::new();
        let hash = self.write(|_, write| write(&mut bytes).map_err(ArchiveError::of_snapshot))?;
        let bytes = Bytes::from(bytes);
        self.offer(hash, bytes.clone().into());
        Ok(bytes)
    }

    /// Passes the snapshot's length and its writer to `store`. Returns the hash of the bytes.
    fn write(
        &self,
        store: impl FnOnce(u64, &mut WriteSnapshot<'_>) -> Result<(), ArchiveError>,
    ) -> Result<u64, ArchiveError> {
        let content = self.content.lock().unwrap_or_else(PoisonError::into_inner).take();
        match content.expect("a job runs once") {
            Content::Own(snapshot) => {
                let encoder = Encoder::new(*snapshot).map_err(ArchiveError::of_snapshot)?;
                let mut hash = Rolling::default();
                store(encoder.length(), &mut |out| {
                    encoder.write_to(&mut Pieces(|piece: &[u8]| {
                        hash.mix(piece);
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
        self.stored
            .get_or_init(|| Offered::with_hash(self.slot, (self.base, self.archive), hash, bytes));
    }
}

/// Copies a received snapshot. Its spool has no checksums, so the hash is verified again.
fn copy(bytes: &SnapshotBytes, expected: u64, out: &mut dyn Write) -> io::Result<()> {
    let mut hash = Rolling::default();
    for piece in bytes.pieces() {
        let piece = piece.map_err(io::Error::other)?;
        hash.mix(&piece);
        out.write_all(&piece)?;
    }
    match hash.value() == expected {
        true => Ok(()),
        false => Err(io::Error::other("a received snapshot has changed on the disk")),
    }
}

fn damaged(what: String) -> ArchiveError {
    ArchiveError::damaged(Path::new("snapshots"), what)
}
