//! Encodes and decodes a [`Snapshot`] as a stream.
//!
//! The service's state is the last field of a snapshot. The *head* is all that precedes the
//! state's bytes, including their length. The head is encoded on its own, so that the state's bytes
//! are never copied.

use std::io::{self, Write};

use bytes::Bytes;

use crate::rsm::frozen::{self, FrozenSnapshot, Pieces};
use crate::rsm::{ArchiveError, Executor, FrozenState, Snapshot, SnapshotBytes, StateMachine};
use crate::wire::codec;

/// A snapshot that is ready to be written, with its exact length.
pub(crate) struct Encoder {
    head: Vec<u8>,
    /// The state of a service that has no frozen view.
    machine: Bytes,
    state: Option<Box<dyn FrozenState>>,
    state_bytes: u64,
}

/// An encoded snapshot whose head is decoded.
#[derive(Clone, Debug)]
pub(super) struct Opened {
    /// The snapshot, with an empty field `machine`.
    pub(super) head: Snapshot,
    pub(super) bytes: SnapshotBytes,
    state_offset: u64,
}

/// The number of bytes that are first read to find the head. The sessions decide its length.
const HEAD_BYTES_GUESS: usize = 64 << 10;

/// Encodes a snapshot whose field `machine` continues for `more` bytes.
pub(crate) fn encode_head(snapshot: &Snapshot, more: u64) -> Vec<u8> {
    let mut bytes = encode_before_state(snapshot, more);
    bytes.extend_from_slice(&snapshot.machine);
    bytes
}

/// Like [`encode_head`], but stops before the bytes of the field `machine`.
pub(crate) fn encode_before_state(snapshot: &Snapshot, more: u64) -> Vec<u8> {
    let Snapshot { applied, time_ms, hash, checkpoint, archive, sessions, machine } = snapshot;
    let length = machine.len() as u64 + more;
    codec::encode(&(applied, time_ms, hash, checkpoint, archive, sessions, length))
}

/// Returns a snapshot with an empty field `machine`, and the offset of that field's bytes. Returns
/// `None` if the bytes do not encode a snapshot.
pub(crate) fn decode_head(bytes: &SnapshotBytes) -> Result<Option<(Snapshot, u64)>, ArchiveError> {
    let mut guess = HEAD_BYTES_GUESS;
    loop {
        let prefix = bytes.read(0, guess)?;
        if let Some((head, length)) = decode_head_prefix(&prefix) {
            let offset = codec::length(&head) as u64;
            // The service's state must fill the rest exactly, or bytes are missing or foreign.
            let is_whole = bytes.length().checked_sub(length) == Some(offset);
            return Ok(is_whole.then_some((head, offset)));
        }
        // A short read has returned all bytes, so a longer guess cannot complete the head.
        if prefix.len() < guess {
            return Ok(None);
        }
        guess *= 4;
    }
}

impl Opened {
    /// Returns `None` if the bytes do not encode a snapshot.
    pub(super) fn new(bytes: SnapshotBytes) -> Result<Option<Opened>, ArchiveError> {
        Ok(decode_head(&bytes)?.map(|(head, state_offset)| Opened { head, bytes, state_offset }))
    }

    /// Replaces the executor's state. After an error, the executor must not be used any more.
    pub(super) fn restore<M: StateMachine>(
        &self,
        executor: &mut Executor<M>,
    ) -> Result<(), ArchiveError> {
        let mut state = self.bytes.reader(self.state_offset);
        let restored = executor.restore_state(&self.head, &mut state);
        // A read error comes first: the service would call an intact snapshot unreadable.
        state.finish()?;
        restored.map_err(|why| ArchiveError::unreadable(self.head.applied, &why))
    }
}

/// Returns a snapshot with an empty field `machine`, and the length of that field. Returns `None`
/// if the bytes do not begin with a complete head.
pub(crate) fn decode_head_prefix(prefix: &[u8]) -> Option<(Snapshot, u64)> {
    let (applied, time_ms, hash, checkpoint, archive, sessions, length) =
        codec::decode_prefix(prefix).ok()?;
    let machine = Bytes::new();
    Some((Snapshot { applied, time_ms, hash, checkpoint, archive, sessions, machine }, length))
}

impl Encoder {
    /// Measures a snapshot. This takes a pass over a frozen state, so the event loop must not call
    /// it.
    pub(crate) fn new(FrozenSnapshot { head, state }: FrozenSnapshot) -> io::Result<Encoder> {
        let state_bytes = state.as_deref().map_or(Ok(0), frozen::length)?;
        let encoded = encode_before_state(&head, state_bytes);
        Ok(Encoder { head: encoded, machine: head.machine, state, state_bytes })
    }

    pub(crate) fn length(&self) -> u64 {
        (self.head.len() + self.machine.len()) as u64 + self.state_bytes
    }

    /// Writes the encoding of the whole [`Snapshot`]. An error of the stream is returned even if
    /// the frozen state ignores it.
    pub(crate) fn write_to(&self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self.head)?;
        out.write_all(&self.machine)?;
        let Some(state) = &self.state else { return Ok(()) };
        let mut written = 0;
        let mut fault = None;
        let mut counter = Pieces(|piece: &[u8]| {
            written += piece.len() as u64;
            // The view may ignore an error and go on, but the stream must not continue after a gap.
            if fault.is_none() {
                fault = out.write_all(piece).err();
            }
            if fault.is_some() {
                Err(io::Error::other("an earlier write to the snapshot stream failed"))
            } else {
                Ok(())
            }
        });
        let outcome = frozen::write(&**state, &mut counter);
        // The stream's own error names the cause, whatever the view has made of it.
        if let Some(fault) = fault {
            return Err(fault);
        }
        outcome?;
        // The head has announced the measured length, and could not be decoded with another.
        if written != self.state_bytes {
            let what = format!(
                "wrote {} bytes on one call, but {written} bytes on a later call",
                self.state_bytes
            );
            return Err(frozen::faulty(&format!("{what}. Its output must never change")));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rsm::machine::Stateless;

    /// Fails if the encoder copies the service's state, or if the head differs from the encoding
    /// that `Snapshot` derives.
    #[test]
    fn the_state_is_written_without_a_copy() {
        let machine = Bytes::from(vec![7; 1000]);
        let head = Snapshot { machine: machine.clone(), ..Executor::new(Stateless).snapshot() };
        let expected = codec::encode(&head);
        assert_eq!(encode_head(&head, 0), expected);

        let encoder = Encoder::new(FrozenSnapshot { head, state: None }).expect("there is no view");
        let mut written = Vec::new();
        let mut is_shared = false;
        let mut out = Pieces(|piece: &[u8]| {
            is_shared |= std::ptr::eq(piece, &machine[..]);
            written.write_all(piece)
        });
        encoder.write_to(&mut out).expect("a vector accepts all bytes");
        assert!(is_shared);
        assert_eq!(encoder.length(), expected.len() as u64);
        assert_eq!(written, expected);
    }
}
