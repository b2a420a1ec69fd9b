//! Transfers a snapshot and its archive to a node that needs slots which its peers have trimmed.
//!
//! The receiver requests each chunk. If the source dies, another peer continues at the same point,
//! because the snapshots at a slot are identical on all nodes and archive entries never change.
//! Archive chunks are appended to the existing archive. The snapshot is collected in a
//! [`Spool`]. Once all data has arrived, the receiver verifies the archive against the snapshot's
//! hash, and the snapshot against the offer. The snapshot replaces the log only after it is
//! verified and durable.
//!
//! Received archive entries survive a restart: the receiver recovers the intact entries and
//! continues from there. Entries are discarded permanently if the final verification fails, or if
//! they go beyond the offer of a new source. The spool of a large snapshot survives a restart too,
//! and is resumed if the same snapshot is offered again.
//!
//! If the cluster has cut entries that the receiver lacks, its archive skips to the base that the
//! snapshot names. The entries after such a gap do not survive a restart. Before it asks for
//! entries, the node removes its own below that base, if it may (`stale_state`).
//!
//! The receiver requests byte ranges, first of the snapshot and then of the archive
//! (`entry_stream`). Each answer releases the next request, within a `window` that follows the link
//! and a `pacer` that gives way to clients. A source of an earlier release knows no ranges, and
//! gets one request at a time. A request is resent only if a later answer or a probe
//! (`paxos::probe`) shows that it was lost. A lossless link therefore carries each chunk once,
//! however slow it is.
//!
//! By design, a transfer has no overall deadline, and no chunk is used before the final check.

mod entry_stream;
mod message;
mod pacer;
pub(super) mod receivers;
mod source;
#[cfg(test)]
mod tests;
mod window;

use std::ops::Range;

use bytes::Bytes;

use super::snapshot_codec::Opened;
use crate::paxos::probe::Pending;
use crate::paxos::{NodeId, Slot};
use crate::rsm::{Archive, ArchiveError, Extent, Spool};
use crate::wire::client;
use entry_stream::Decoder;
use message::{Offer, Stream};
use pacer::Pacer;
use window::Window;

pub(crate) use message::TransferMessage;
pub(super) use pacer::Load;
pub(super) use source::{Offered, serve};

/// The state of an incoming snapshot transfer.
#[derive(Clone, Debug)]
pub(super) struct Transfer {
    source: NodeId,
    /// The sources that have timed out since the last received answer.
    silent: Vec<NodeId>,
    /// The offer that the received bytes belong to, which may be that of an earlier source.
    offer: Option<Offer>,
    /// The bytes of the snapshot that have arrived.
    snapshot: Spool,
    /// The snapshot, once all its bytes have arrived and match the offer.
    opened: Option<Opened>,
    /// The slot of the newest snapshot to whose base the archive has skipped, and the number of all
    /// skipped entries.
    skipped: (Slot, u64),
    /// The slot below which this transfer has made the archive remove its entries.
    removed_below: Slot,
    decoder: Decoder,
    /// The flow control towards the source, once that source has made its offer.
    flow: Option<(Window, Pacer)>,
    /// The size of a requested range.
    chunk_bytes: u64,
    heartbeat_ticks: u64,
    /// The next slot to apply when the transfer began. `own` is the archive's extent at that time.
    applied: Slot,
    own: Extent,
    /// The number of archive entries recovered from a transfer before the last restart.
    regained: u64,
    /// The tick of the first request.
    began: u64,
    /// The tick at which the source was chosen or last sent data.
    received_at: u64,
    /// The newest request, while any request waits for its answer.
    pending: Option<Pending>,
    /// The tick of the newest request.
    asked_at: u64,
}

/// A complete snapshot from another node, whose archive has arrived too.
#[derive(Clone, Debug)]
pub(super) struct ReceivedSnapshot {
    pub(super) opened: Opened,
    /// The hash of the snapshot's bytes.
    pub(super) hash: u64,
}

/// A cut of the history, as the verified bytes of an offered snapshot show it.
#[derive(Clone, Copy, Debug)]
pub(super) struct OfferedCut {
    pub(super) snapshot_slot: Slot,
    /// The first slot of the archive that the snapshot needs.
    pub(super) first: Slot,
}

/// The limits of a requested range, in bytes. A shorter range would be mostly overhead, and a full
/// window of longer ones would overflow the source's send queue.
const RANGE_BYTES_MIN: u64 = 64;
const RANGE_BYTES_MAX: u64 = 256 << 10;

/// The number of pieces of a resumed snapshot that are hashed in one tick.
const RESUME_PIECES: usize = 32;

/// The error of a transfer whose data cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TransferFailed;

impl Transfer {
    /// Starts a transfer from `source`, given the next slot to apply and the local archive.
    pub(super) fn new(
        source: NodeId,
        (applied, own): (Slot, Extent),
        chunk_bytes: usize,
        heartbeat_ticks: u64,
        now: u64,
    ) -> Transfer {
        Transfer {
            source,
            silent: Vec::new(),
            offer: None,
            snapshot: Spool::default(),
            opened: None,
            skipped: Default::default(),
            removed_below: Slot(0),
            decoder: Decoder::default(),
            flow: None,
            chunk_bytes: (chunk_bytes as u64).clamp(RANGE_BYTES_MIN, RANGE_BYTES_MAX),
            heartbeat_ticks,
            applied,
            own,
            regained: 0,
            began: now,
            received_at: now,
            pending: None,
            asked_at: now,
        }
    }

    pub(super) fn source(&self) -> NodeId {
        self.source
    }

    /// The extent of this node's own archive before the transfer.
    pub(super) fn own(&self) -> Extent {
        self.own
    }

    /// The cut in the arriving snapshot, unless the entries below it are removed already.
    pub(super) fn offered_cut(&self) -> Option<OfferedCut> {
        let head = &self.opened.as_ref()?.head;
        let cut = OfferedCut { snapshot_slot: head.applied, first: head.base().end };
        (cut.first > self.removed_below).then_some(cut)
    }

    /// Records that the archive has removed the entries below a cut.
    pub(super) fn on_cut_removed(&mut self, cut: OfferedCut) {
        self.removed_below = cut.first;
        // An older snapshot may need those entries, and a failed transfer cannot return to them.
        self.skipped = (cut.snapshot_slot, self.skipped.1 + self.own.entries);
        self.own = Extent::default();
    }

    /// Records the archive entries recovered from before a restart, and restarts the timers.
    pub(super) fn on_regained(&mut self, archive: &Archive, now: u64) {
        self.regained = archive.extent().entries - self.own.entries;
        (self.began, self.received_at) = (now, now);
    }

    /// Hashes some more of the snapshot's bytes that arrived before a restart, if any are left.
    pub(super) fn resume_snapshot(&mut self, now: u64) -> Result<(), ArchiveError> {
        if self.snapshot.is_resuming() {
            self.received_at = now;
        }
        (0..RESUME_PIECES).try_for_each(|_| self.snapshot.resume())
    }

    /// Discards the bytes of the snapshot, so that no later transfer resumes them.
    pub(super) fn discard_snapshot(&mut self) -> Result<(), ArchiveError> {
        self.snapshot.clear()
    }

    /// Restarts the source's timeout if a part of a message has arrived from it.
    pub(super) fn on_partial_message(&mut self, from: NodeId, now: u64) {
        if from == self.source {
            self.received_at = now;
        }
    }

    pub(super) fn progress(&self, archive: &Archive, now: u64) -> client::Transfer {
        let held = archive.extent().entries;
        let all = self.offer.map_or(held, |offer| offer.archive.entries);
        let done = (held - self.own.entries).saturating_sub(self.skipped.1);
        client::Transfer {
            from: self.source,
            done,
            regained: self.regained.min(done),
            to_come: all.saturating_sub(held),
            millis: now - self.began,
        }
    }

    /// Switches the source to `peer` if the current source has been silent for `timeout` ticks. The
    /// timeout doubles for a `peer` that has itself timed out, so that all other peers are tried
    /// first. Otherwise a removed node, or a witness without a snapshot, could be chosen every
    /// time.
    pub(super) fn switch_if_silent(&mut self, peer: NodeId, now: u64, timeout: u64) {
        let was_silent = peer == self.source || self.silent.contains(&peer);
        let wait = if was_silent { timeout * 2 } else { timeout };
        if now >= self.received_at + wait {
            if was_silent {
                self.silent.clear();
            } else {
                self.silent.push(self.source);
            }
            self.switch_source(peer, now);
        }
    }

    /// Continues the transfer from another source.
    fn switch_source(&mut self, source: NodeId, now: u64) {
        self.source = source;
        self.received_at = now;
        self.pending = None;
        // The new source may offer another snapshot. Received entries stay valid.
        self.flow = None;
    }

    /// Returns the next request if one is due, or a loss probe per heartbeat interval while
    /// requests are in flight. `has_ranges` says whether the source knows ranges.
    pub(super) fn ask(
        &mut self,
        archive: &Archive,
        has_ranges: bool,
        now: u64,
    ) -> Option<TransferMessage> {
        let Some(request) = self.next_request(archive, has_ranges, now) else {
            let probe = self.pending.as_mut()?.probe(now, self.heartbeat_ticks)?;
            return Some(TransferMessage::WantArchive(probe));
        };
        (self.pending, self.asked_at) = (Some(Pending::new(now)), now);
        Some(request)
    }

    fn next_request(
        &mut self,
        archive: &Archive,
        has_ranges: bool,
        now: u64,
    ) -> Option<TransferMessage> {
        let is_idle = self.pending.is_none();
        let Some(offer) = self.offer.filter(|_| self.flow.is_some()) else {
            return is_idle.then_some(TransferMessage::WantOffer);
        };
        let (stream, missing) = self.missing(offer, archive);
        let (window, pacer) = self.flow.as_mut().filter(|_| !self.snapshot.is_resuming())?;
        if has_ranges && (is_idle || window.is_waiting()) {
            let range = window.next_range(missing).filter(|_| pacer.admit(now))?;
            window.on_request(range.clone(), now);
            return Some(TransferMessage::WantRange(offer.slot, stream, range));
        }
        pacer.assume_load();
        if !is_idle || !pacer.admit(now) {
            return None;
        }
        window.clear();
        Some(match stream {
            Stream::Snapshot => TransferMessage::WantSnapshot(offer.slot, missing.start),
            Stream::Archive(held) => TransferMessage::WantArchive(held.end),
        })
    }

    /// Returns the first incomplete stream of an offer, and its range that has not arrived.
    fn missing(&self, offer: Offer, archive: &Archive) -> (Stream, Range<u64>) {
        if self.snapshot.length() < offer.bytes {
            return (Stream::Snapshot, self.snapshot.length()..offer.bytes);
        }
        let missing = self.decoder.offset(archive)..entry_stream::length(offer.archive);
        (Stream::Archive(archive.extent()), missing)
    }

    /// Stores the next bytes of the snapshot. A write error is left with the archive.
    fn append_to_snapshot(
        &mut self,
        bytes: &[u8],
        archive: &Archive,
    ) -> Result<(), TransferFailed> {
        archive.or_fault(self.snapshot.append(bytes)).ok_or(TransferFailed)
    }

    /// Processes an answer of the source. Returns the snapshot once everything has arrived.
    ///
    /// # Errors
    ///
    /// Fails if the source's snapshot is too old, or if the received data does not match the offer.
    /// The caller must then discard all received data.
    pub(super) fn take(
        &mut self,
        answer: TransferMessage,
        archive: &mut Archive,
        now: u64,
    ) -> Result<Option<ReceivedSnapshot>, TransferFailed> {
        let offer = self.offer.filter(|_| self.flow.is_some());
        // Answers to single requests must not move a stream under the ranges of the window.
        let single = offer.filter(|_| self.flow.as_ref().is_some_and(|it| it.0.is_empty()));
        let single = single.filter(|_| !self.snapshot.is_resuming());
        match answer {
            TransferMessage::ArchiveChunk(from, _)
                if self.pending.is_some_and(|it| it.is_lost(from)) =>
            {
                self.flow.iter_mut().for_each(|(window, _)| window.on_all_lost());
                self.pending = None;
                return Ok(None);
            }
            TransferMessage::Offer(new) if offer == Some(new) => return Ok(None),
            TransferMessage::Offer(new) => self.take_offer(new, archive, now)?,
            TransferMessage::RangeChunk(slot, stream, offset, bytes, load) => {
                let Some(offer) = offer.filter(|offer| offer.slot == slot) else { return Ok(None) };
                if !self.take_range(offer, (stream, offset, bytes), load, archive, now)? {
                    return Ok(None);
                }
            }
            TransferMessage::SnapshotChunk(slot, from, bytes) => {
                if single.is_none_or(|offer| offer.slot != slot) || from != self.snapshot.length() {
                    return Ok(None);
                }
                self.append_to_snapshot(&bytes, archive)?;
            }
            TransferMessage::ArchiveChunk(from, mut entries) => {
                let (end, Some(offer)) = (archive.extent().end, single) else {
                    return Ok(None);
                };
                // The source may have appended entries since its offer.
                entries.retain(|(slot, _)| *slot < offer.archive.end);
                let ascends = entries.windows(2).all(|pair| pair[0].0 < pair[1].0);
                if from != end || !ascends || entries.first().is_none_or(|(slot, _)| *slot < end) {
                    return Ok(None);
                }
                self.decoder = Decoder::default();
                entries.into_iter().for_each(|(slot, body)| archive.append(slot, body));
            }
            TransferMessage::WantOffer
            | TransferMessage::WantSnapshot(..)
            | TransferMessage::WantArchive(_)
            | TransferMessage::OfferAmong(..)
            | TransferMessage::WantRange(..) => return Ok(None),
        }
        self.received_at = now;
        self.pending.take_if(|_| !self.flow.as_ref().is_some_and(|it| it.0.is_waiting()));
        self.silent.clear();
        self.verify(archive)
    }

    /// Stores a chunk, and those that waited for it. Returns whether the chunk was requested.
    fn take_range(
        &mut self,
        offer: Offer,
        (stream, offset, bytes): (Stream, u64, Bytes),
        load: Load,
        archive: &mut Archive,
        now: u64,
    ) -> Result<bool, TransferFailed> {
        let (wanted, mut missing) = self.missing(offer, archive);
        let Some((window, pacer)) = &mut self.flow else { return Ok(false) };
        let is_wanted = stream.is_snapshot() == wanted.is_snapshot();
        let Some(length) = window.expected(offset).filter(|_| is_wanted) else { return Ok(false) };
        // A stream that ends early does not continue this node's archive.
        if bytes.len() as u64 != length {
            return Err(TransferFailed);
        }
        window.on_chunk(offset, bytes, now);
        pacer.on_load(load);
        while let Some(bytes) = self.flow.as_mut().and_then(|it| it.0.take(missing.start)) {
            missing.start += bytes.len() as u64;
            match stream {
                Stream::Snapshot => self.append_to_snapshot(&bytes, archive)?,
                Stream::Archive(_) => self.decoder.append(&bytes, archive, offer.archive.end)?,
            }
        }
        Ok(true)
    }

    /// Accepts a new offer, which replaces any earlier one.
    fn take_offer(
        &mut self,
        offer: Offer,
        archive: &mut Archive,
        now: u64,
    ) -> Result<(), TransferFailed> {
        if offer.slot <= self.applied || offer.archive.entries < self.own.entries {
            return Err(TransferFailed);
        }
        // An older snapshot may need entries that the archive has skipped.
        if offer.slot < self.skipped.0 {
            return Err(TransferFailed);
        }
        // An earlier source may have sent more entries than the new offer has.
        if offer.archive.entries < archive.extent().entries {
            archive.cut(offer.archive).map_err(|_| TransferFailed)?;
        }
        if self.offer.replace(offer) != Some(offer) {
            let spool = archive.or_fault(archive.spool(offer.bytes, offer.hash));
            (self.snapshot, self.opened) = (spool.ok_or(TransferFailed)?, None);
            self.decoder = Decoder::default();
        }
        let window = Window::new(self.chunk_bytes, self.heartbeat_ticks, now - self.asked_at);
        self.flow = Some((window, Pacer::new(self.chunk_bytes, self.heartbeat_ticks, now)));
        Ok(())
    }

    /// Returns the snapshot if all data has arrived and matches the offer.
    fn verify(
        &mut self,
        archive: &mut Archive,
    ) -> Result<Option<ReceivedSnapshot>, TransferFailed> {
        let Some(offer) = self.offer.filter(|offer| self.snapshot.length() >= offer.bytes) else {
            return Ok(None);
        };
        if self.snapshot.hash() != offer.hash && self.snapshot.is_inherited() {
            // A power cut may have damaged the spool. Ask for a new offer, but keep the archive.
            self.flow = None;
            return archive.or_fault(self.snapshot.clear()).map(|()| None).ok_or(TransferFailed);
        }
        if self.opened.is_none() {
            self.opened = Some(self.open(offer, archive)?);
        }
        let (held, (_, missing)) = (archive.extent(), self.missing(offer, archive));
        if !missing.is_empty() && held.entries < offer.archive.entries {
            return Ok(None);
        }
        let opened = self.opened.take().filter(|it| it.head.archive == held);
        Ok(Some(ReceivedSnapshot { opened: opened.ok_or(TransferFailed)?, hash: offer.hash }))
    }

    /// Checks the complete snapshot, and lets the archive skip the entries that it does not need.
    fn open(&mut self, offer: Offer, archive: &mut Archive) -> Result<Opened, TransferFailed> {
        if self.snapshot.hash() != offer.hash {
            return Err(TransferFailed);
        }
        let opened = archive.or_fault(Opened::new(self.snapshot.bytes())).flatten();
        let opened = opened.filter(|it| it.head.applied == offer.slot).ok_or(TransferFailed)?;
        let (base, held) = (opened.head.base(), archive.extent());
        if held.end < base.end {
            archive.skip_to(base).ok_or(TransferFailed)?;
            self.skipped = (offer.slot, self.skipped.1 + base.entries.saturating_sub(held.entries));
        }
        Ok(opened)
    }
}
