//! Moves a snapshot into and out of a backup as a stream, so that a large state is never whole in
//! memory. A small state is part of the header, as in all releases.

use std::io::{self, Read};

use bytes::{Buf, Bytes};

use super::Error;
use super::file::{Header, Reader, Writer};

use crate::node::snapshot_codec::decode_head_prefix;
use crate::paxos::Slot;
use crate::rsm::{Extent, HashSwitch, Snapshot};
use crate::wire::codec;

/// The length of the longest snapshot that is part of the header.
const SMALL_BYTES_MAX: u64 = 32 << 20;

/// Writes the header and the state of a backup, from the bytes of an encoded snapshot.
pub(super) struct SnapshotSink<'a> {
    file: &'a mut Writer,
    header: &'a (dyn Fn(Snapshot) -> Header + Sync),
    /// The bytes that have arrived before the header could be written.
    buffer: Vec<u8>,
    /// The length of the buffer at the last attempt to decode it.
    tried: usize,
    /// The snapshot's slot and archive, once the header is written.
    head: Option<Head>,
}

/// The facts of a snapshot against which the pages of its archive are checked.
pub(super) struct Head {
    /// The first slot that the snapshot does not include.
    pub(super) below: Slot,
    pub(super) base: Extent,
    pub(super) archive: Extent,
    pub(super) hash_switch: HashSwitch,
}

impl<'a> SnapshotSink<'a> {
    /// Creates a sink for an empty file. `header` completes the header around a snapshot.
    pub(super) fn new(
        file: &'a mut Writer,
        header: &'a (dyn Fn(Snapshot) -> Header + Sync),
    ) -> SnapshotSink<'a> {
        SnapshotSink { file, header, buffer: Vec::new(), tried: 0, head: None }
    }

    /// Takes the next bytes of a snapshot whose encoding has `total` bytes.
    pub(super) fn add(&mut self, bytes: &[u8], total: u64) -> Result<(), Error> {
        if self.head.is_some() {
            return self.file.add_state(bytes);
        }
        self.buffer.extend_from_slice(bytes);
        let is_complete = self.buffer.len() as u64 == total;
        if total <= SMALL_BYTES_MAX {
            if is_complete && let Ok(snapshot) = codec::decode::<Snapshot>(&self.buffer) {
                self.begin(snapshot, 0)?;
            }
        } else if is_complete || self.buffer.len() >= 2 * self.tried {
            self.tried = self.buffer.len();
            let Some((head, state_bytes)) = decode_head_prefix(&self.buffer) else { return Ok(()) };
            let offset = codec::length(&head);
            if total.checked_sub(state_bytes) == Some(offset as u64) {
                self.begin(head, state_bytes)?;
                self.file.add_state(&std::mem::take(&mut self.buffer)[offset..])?;
            }
        }
        Ok(())
    }

    fn begin(&mut self, snapshot: Snapshot, state_bytes: u64) -> Result<(), Error> {
        self.head = Some(Head {
            below: snapshot.applied,
            base: snapshot.base(),
            archive: snapshot.archive,
            hash_switch: snapshot.hash_switch(),
        });
        self.file.begin(&(self.header)(snapshot), state_bytes)
    }

    /// Returns the snapshot's slot and archive, or `None` if the bytes were no snapshot.
    pub(super) fn finish(self) -> Option<Head> {
        self.head
    }
}

/// Runs `read` on the stream of the state that follows the header of a backup.
///
/// # Errors
///
/// Fails if the backup cannot be read or is damaged, whatever `read` returns.
pub(super) fn read_state<T>(
    reader: &mut Reader,
    read: impl FnOnce(&mut dyn Read) -> T,
) -> Result<T, Error> {
    let mut state = StateReader { reader, piece: Bytes::new(), fault: None };
    let result = read(&mut state);
    state.fault.map_or(Ok(result), Err)
}

struct StateReader<'a> {
    reader: &'a mut Reader,
    piece: Bytes,
    fault: Option<Error>,
}

impl Read for StateReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.piece.is_empty() && self.fault.is_none() {
            match self.reader.state() {
                Ok(piece) => self.piece = piece.unwrap_or_default(),
                Err(error) => self.fault = Some(error),
            }
        }
        match &self.fault {
            Some(error) => Err(io::Error::other(error.to_string())),
            None => (&mut self.piece).reader().read(buffer),
        }
    }
}
