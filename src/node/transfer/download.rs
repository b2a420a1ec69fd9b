//! The data of one offer as it arrives: first the snapshot, then the entries of its archive.
//!
//! The snapshot is collected in a [`Spool`], and verified against the offer. Entries are appended
//! to the existing archive, which is then verified against the snapshot. The node uses none of the
//! data before both checks have passed and the snapshot is durable.
//!
//! Received entries survive a restart: the receiver recovers the intact ones and continues from
//! there. Entries are discarded permanently if the final verification fails, or if they go beyond
//! the offer of a new source. The spool of a large snapshot survives a restart too, and is resumed
//! if the same snapshot is offered again.

use std::ops::Range;

use super::TransferFailed;
use super::entry_stream::{self, Decoder};
use super::message::{Offer, Stream};
use crate::node::snapshot_codec::Opened;
use crate::paxos::Slot;
use crate::rsm::{Archive, ArchiveError, Snapshot, Spool};

/// The number of pieces of a resumed snapshot that are hashed in one tick.
const RESUME_PIECES: usize = 32;

/// The received part of an offer.
#[derive(Clone, Debug)]
pub(super) struct Download {
    offer: Offer,
    /// The bytes of the snapshot that have arrived.
    spool: Spool,
    stage: Stage,
}

/// The stream that is arriving.
#[derive(Clone, Debug)]
enum Stage {
    Snapshot,
    /// The snapshot is complete, and matches the offer.
    Archive(Box<Opened>, Decoder),
}

/// A complete snapshot from another node, whose archive has arrived too.
#[derive(Clone, Debug)]
pub(in crate::node) struct ReceivedSnapshot {
    pub(in crate::node) opened: Opened,
    /// The hash of the snapshot's bytes.
    pub(in crate::node) hash: u64,
}

impl ReceivedSnapshot {
    /// The first slot that the snapshot does not include.
    pub(in crate::node) fn slot(&self) -> Slot {
        self.opened.head.applied
    }
}

impl Download {
    /// Begins with the bytes that an earlier process has spooled for this offer, if any. An error
    /// of the disk is left with the archive.
    pub(super) fn begin(offer: Offer, archive: &Archive) -> Result<Download, TransferFailed> {
        let spool = archive.or_fault(archive.spool(offer.bytes, offer.hash));
        Ok(Download { offer, spool: spool.ok_or(TransferFailed)?, stage: Stage::Snapshot })
    }

    pub(super) fn offer(&self) -> Offer {
        self.offer
    }

    /// The snapshot without its state, once it is verified.
    pub(super) fn head(&self) -> Option<&Snapshot> {
        match &self.stage {
            Stage::Snapshot => None,
            Stage::Archive(opened, _) => Some(&opened.head),
        }
    }

    /// Whether bytes from before a restart are still to be hashed.
    pub(super) fn is_resuming(&self) -> bool {
        self.spool.is_resuming()
    }

    /// Hashes some more of the bytes from before a restart.
    pub(super) fn resume(&mut self) -> Result<(), ArchiveError> {
        (0..RESUME_PIECES).try_for_each(|_| self.spool.resume())
    }

    /// Discards the bytes of the snapshot, also on disk.
    pub(super) fn discard_snapshot(&mut self) -> Result<(), ArchiveError> {
        self.stage = Stage::Snapshot;
        self.spool.clear()
    }

    /// Returns the stream that is arriving, and its range that has not arrived.
    pub(super) fn missing(&self, archive: &Archive) -> (Stream, Range<u64>) {
        match &self.stage {
            Stage::Snapshot => (Stream::Snapshot, self.spool.length()..self.offer.bytes),
            Stage::Archive(_, decoder) => {
                let missing = decoder.offset(archive)..entry_stream::length(self.offer.archive);
                (Stream::Archive(archive.extent()), missing)
            }
        }
    }

    /// Stores the next bytes of the stream that is arriving.
    pub(super) fn append(
        &mut self,
        bytes: &[u8],
        archive: &mut Archive,
    ) -> Result<(), TransferFailed> {
        match &mut self.stage {
            Stage::Snapshot => self.append_to_snapshot(bytes, archive),
            Stage::Archive(_, decoder) => decoder.append(bytes, archive, self.offer.archive.end),
        }
    }

    /// Stores the next bytes of the snapshot. A write error is left with the archive.
    pub(super) fn append_to_snapshot(
        &mut self,
        bytes: &[u8],
        archive: &Archive,
    ) -> Result<(), TransferFailed> {
        archive.or_fault(self.spool.append(bytes)).ok_or(TransferFailed)
    }

    /// Whether the snapshot is complete, is wrong, and has bytes from before a restart. Those were
    /// never synced, so a power cut may explain the error. Without them, the source is at fault.
    pub(super) fn has_damaged_spool(&self) -> bool {
        let is_complete = self.spool.length() >= self.offer.bytes;
        is_complete && self.spool.hash() != self.offer.hash && self.spool.is_inherited()
    }

    /// Verifies and decodes the snapshot if its last byte has just arrived, and returns its head.
    pub(super) fn open_if_complete(
        &mut self,
        archive: &Archive,
    ) -> Result<Option<&Snapshot>, TransferFailed> {
        if !matches!(self.stage, Stage::Snapshot) || self.spool.length() < self.offer.bytes {
            return Ok(None);
        }
        if self.spool.hash() != self.offer.hash {
            return Err(TransferFailed);
        }
        // A read error is left with the archive, and stops the node. Bytes that encode no snapshot
        // only fail the transfer.
        let opened = archive.or_fault(Opened::new(self.spool.bytes())).flatten();
        let opened = opened.ok_or(TransferFailed)?;
        // Only a precaution: a source copies the offer's slot from the head. The receiver has
        // checked only the offer's slot against its own state.
        if opened.head.applied != self.offer.slot {
            return Err(TransferFailed);
        }
        self.stage = Stage::Archive(Box::new(opened), Decoder::default());
        Ok(self.head())
    }

    /// Verifies the archive if all its entries have arrived, and returns the snapshot.
    pub(super) fn finish_if_complete(
        &mut self,
        archive: &Archive,
    ) -> Result<Option<ReceivedSnapshot>, TransferFailed> {
        let held = archive.extent();
        let (stream, missing) = self.missing(archive);
        // If the local entries differ from the source's, the bytes can run out before the entries,
        // or the other way round. Either ends the stream, and the check below then fails.
        let has_all_entries = missing.is_empty() || held.entries >= self.offer.archive.entries;
        if stream.is_snapshot() || !has_all_entries {
            return Ok(None);
        }
        match std::mem::replace(&mut self.stage, Stage::Snapshot) {
            // An extent includes the hash of all entries, those from before the transfer too.
            Stage::Archive(opened, _) if opened.head.archive == held => {
                Ok(Some(ReceivedSnapshot { opened: *opened, hash: self.offer.hash }))
            }
            Stage::Archive(..) | Stage::Snapshot => Err(TransferFailed),
        }
    }
}
