//! Frozen views of a large state, which another thread writes or hashes while commands go on.

#[cfg(test)]
mod tests;

use std::fmt;
use std::io::{self, BufWriter};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use super::archive_store::Extent;
use super::call::panic_message;
use super::hash::Rolling;
use super::snapshot::Snapshot;
use crate::paxos::{Digest, Slot};

// The streams of snapshots. The crate's state machines may use no other part of `std::io`.
pub(crate) use std::io::Read;
#[cfg(feature = "sim")]
pub(crate) use std::io::{Result as IoResult, Write};

/// A view of a state machine's state that later commands do not change. See
/// [`StateMachine::freeze`](super::StateMachine::freeze).
pub trait FrozenState: Send {
    /// Returns the approximate length of the snapshot in bytes. The call must be cheap, and give
    /// the same result on all replicas: the size decides at which slots they compare their states.
    /// A node also postpones its next snapshot until the log has outgrown the state, or the state
    /// has doubled.
    fn size(&self) -> u64;

    /// Writes the bytes that [`snapshot`](super::StateMachine::snapshot) would have returned when
    /// the view was made. A node calls this method on another thread, and more than once. The
    /// stream is buffered.
    ///
    /// # Errors
    ///
    /// Returns the error of the stream. Any error stops the node.
    fn write_to(&self, out: &mut dyn io::Write) -> io::Result<()>;
}

/// A snapshot whose service state may still have to be written.
pub(crate) struct FrozenSnapshot {
    /// The snapshot. The bytes of `state` continue its field `machine`.
    pub(crate) head: Snapshot,
    pub(crate) state: Option<Box<dyn FrozenState>>,
}

/// A checkpoint whose hash is computed on another thread. All clones share the result.
#[derive(Clone)]
pub(crate) struct FrozenCheckpoint {
    slot: Slot,
    /// The hash of everything that precedes the service's state.
    hash: Rolling,
    archive: Extent,
    state: Arc<Mutex<Option<Box<dyn FrozenState>>>>,
    digest: Arc<OnceLock<Digest>>,
}

/// A stream that passes each piece to a function.
pub(crate) struct Pieces<F>(pub(crate) F);

const BUFFER_BYTES: usize = 64 << 10;

/// Writes a view to a stream.
///
/// # Errors
///
/// Returns the error of the view, or its panic.
pub(crate) fn write(state: &dyn FrozenState, out: &mut dyn io::Write) -> io::Result<()> {
    let mut out = BufWriter::with_capacity(BUFFER_BYTES, out);
    // Views are written on other threads. As an error, a panic reaches the node and names its
    // cause.
    catch_unwind(AssertUnwindSafe(|| state.write_to(&mut out))).unwrap_or_else(|payload| {
        Err(faulty(&format!("panicked: {}", panic_message(&*payload))))
    })?;
    io::Write::flush(&mut out)
}

/// Returns the exact length of a view, by writing it once.
///
/// # Errors
///
/// Returns the error of the view, or its panic.
pub(crate) fn length(state: &dyn FrozenState) -> io::Result<u64> {
    let mut length = 0;
    let mut counter = Pieces(|piece: &[u8]| {
        length += piece.len() as u64;
        Ok(())
    });
    match write(state, &mut counter) {
        Ok(()) => Ok(length),
        // This kind comes from `faulty`, whose message names the view already.
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(error),
        // The counter never fails, so the error is that of the view, and not of a disk.
        Err(error) => Err(faulty(&format!("failed: {error}"))),
    }
}

/// Makes the error for a view that breaks its contract.
pub(crate) fn faulty(what: &str) -> io::Error {
    let line = format!("the state machine's `FrozenState::write_to` {what}");
    io::Error::new(io::ErrorKind::InvalidData, line)
}

/// Completes the hash of a checkpoint, which already covers the service's state.
pub(super) fn digest(slot: Slot, mut hash: Rolling, archive: Extent) -> Digest {
    for part in [archive.end.0, archive.entries, archive.bytes, archive.hash] {
        hash.mix(&part.to_le_bytes());
    }
    Digest { slot, hash: hash.value() }
}

impl FrozenCheckpoint {
    pub(super) fn new(
        slot: Slot,
        hash: Rolling,
        archive: Extent,
        state: Box<dyn FrozenState>,
    ) -> FrozenCheckpoint {
        let state = Arc::new(Mutex::new(Some(state)));
        FrozenCheckpoint { slot, hash, archive, state, digest: Arc::default() }
    }

    /// Makes a checkpoint whose hash is already known.
    pub(super) fn done(digest: Digest) -> FrozenCheckpoint {
        // Without a view, `run` does nothing, and never reads the hash or the extent.
        FrozenCheckpoint {
            slot: digest.slot,
            hash: Rolling::default(),
            archive: Extent::default(),
            state: Arc::default(),
            digest: Arc::new(digest.into()),
        }
    }

    /// Hashes the view and drops it. The hash equals that of the same state without a view, so a
    /// service can gain `freeze` in a rolling upgrade.
    ///
    /// # Errors
    ///
    /// Returns the error of the view, or its panic.
    pub(crate) fn run(&self) -> io::Result<()> {
        let state = self.state.lock().unwrap_or_else(PoisonError::into_inner).take();
        // A clone has taken the view, or the hash was known from the start.
        let Some(state) = state else { return Ok(()) };
        let mut hash = self.hash;
        // The hash of a snapshot begins with its length, which for a view takes a pass of its own.
        hash.mix(&length(&*state)?.to_le_bytes());
        let mut stream = hash.stream();
        let mut hasher = Pieces(|piece: &[u8]| {
            stream.add(piece);
            Ok(())
        });
        write(&*state, &mut hasher)?;
        self.digest.get_or_init(|| digest(self.slot, stream.hash(), self.archive));
        Ok(())
    }

    /// The result of [`run`](FrozenCheckpoint::run), once there is one.
    pub(crate) fn digest(&self) -> Option<Digest> {
        self.digest.get().copied()
    }
}

impl<F: FnMut(&[u8]) -> io::Result<()>> io::Write for Pieces<F> {
    fn write(&mut self, piece: &[u8]) -> io::Result<usize> {
        let Pieces(consume) = self;
        consume(piece).map(|()| piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl fmt::Debug for FrozenSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FrozenSnapshot").field("head", &self.head).finish_non_exhaustive()
    }
}

impl fmt::Debug for FrozenCheckpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FrozenCheckpoint").field("slot", &self.slot).finish_non_exhaustive()
    }
}
