//! Transfers a snapshot and its archive to a node that needs slots which its peers have trimmed.
//!
//! The receiver requests each chunk. If the source dies, another peer continues at the same point,
//! because the snapshots at a slot are identical on all nodes and archive entries never change.
//! Archive chunks are appended to the existing archive. The snapshot is collected in a
//! [`Spool`], which a restart loses. Once all data has arrived, the receiver verifies the archive
//! against the snapshot's hash, and the snapshot against the offer. The snapshot replaces the log
//! only after it is verified and durable.
//!
//! Received archive entries survive a restart: the receiver recovers the intact entries and
//! continues from there. Entries are discarded permanently if the final verification fails, or if
//! they go beyond the offer of a new source.
//!
//! If the cluster has cut entries that the receiver lacks, its archive skips to the base that the
//! snapshot names. The entries after such a gap do not survive a restart.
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
mod pacer;
pub(super) mod receivers;
mod window;

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::snapshot_codec::Opened;
use crate::paxos::probe::Pending;
use crate::paxos::{Members, NodeId, Slot};
use crate::rsm::{Archive, ArchiveError, Extent, Rolling, SnapshotBytes, Spool};
use crate::wire::client;
use entry_stream::{Decoder, Encoder};
use pacer::Pacer;
use window::Window;

pub(super) use pacer::Load;

/// A message of a transfer between two nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TransferMessage {
    /// Requests an offer of the newest snapshot.
    WantOffer,
    /// Offers the newest snapshot of this node.
    Offer(Offer),
    /// Requests the bytes of the snapshot at this slot, from this offset on.
    WantSnapshot(Slot, u64),
    /// A part of a snapshot: its slot, the offset, and the bytes.
    SnapshotChunk(Slot, u64, Bytes),
    /// Requests the archive entries from this slot on.
    WantArchive(Slot),
    /// A part of the archive: the requested slot, and the entries from there on.
    ArchiveChunk(Slot, Vec<(Slot, Bytes)>),
    /// Offers a snapshot taken after a reconfiguration, with its configuration and the first slot
    /// in which that applies. The receiver needs these members to count quorums correctly.
    OfferAmong(Offer, Slot, Members),
    /// Requests a range of a stream that belongs to the offer of this slot. This variant and the
    /// next need the protocol version [`RANGES`](crate::wire::protocol::RANGES).
    WantRange(Slot, Stream, Range<u64>),
    /// The answer to `WantRange`: its slot and stream, the offset, the bytes, and the source's
    /// load.
    RangeChunk(Slot, Stream, u64, Bytes, Load),
}

/// One of the two byte streams of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stream {
    /// The encoded snapshot.
    Snapshot,
    /// The entries of the archive. The extent is what the receiver held at its request, from where
    /// the source can find the range.
    Archive(Extent),
}

/// The description of a snapshot that a node offers to others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Offer {
    /// The first slot that the snapshot does not include.
    slot: Slot,
    /// The length of the snapshot, in bytes.
    bytes: u64,
    /// The rolling hash of the snapshot's bytes.
    hash: u64,
    /// The extent of the archive that belongs to the snapshot.
    archive: Extent,
}

/// A snapshot that this node can send to others.
#[derive(Clone, Debug)]
pub(super) struct Offered {
    offer: Offer,
    bytes: SnapshotBytes,
    /// The entries of the archive that the snapshot does not need.
    base: Extent,
}

/// The state of an incoming snapshot transfer.
#[derive(Clone, Debug)]
pub(super) struct Transfer {
    source: NodeId,
    /// The sources that have timed out since the last received answer.
    silent: Vec<NodeId>,
    /// The offer that the received bytes belong to, which may be that of an earlier source.
    offer: Option<Offer>,
    /// The bytes of the snapshot that have arrived, and their hash.
    snapshot: (Spool, Rolling),
    /// The snapshot, once all its bytes have arrived and match the offer.
    opened: Option<Opened>,
    /// The slot of the newest snapshot to whose base the archive has skipped, and the number of all
    /// skipped entries.
    skipped: (Slot, u64),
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

/// The limits of a requested range, in bytes. A shorter range would be mostly overhead, and a full
/// window of longer ones would overflow the source's send queue.
const RANGE_BYTES_MIN: u64 = 64;
const RANGE_BYTES_MAX: u64 = 256 << 10;

/// The error of a transfer whose data cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TransferFailed;

impl Offered {
    /// Reads through a snapshot to compute its hash.
    pub(super) fn new(Opened { head, bytes, .. }: Opened) -> Result<Offered, ArchiveError> {
        let mut hash = Rolling::default();
        bytes.pieces().try_for_each(|piece| piece.map(|piece| hash.mix(&piece)))?;
        Ok(Offered::with_hash(head.applied, (head.base(), head.archive), hash.value(), bytes))
    }

    pub(super) fn with_hash(
        slot: Slot,
        (base, archive): (Extent, Extent),
        hash: u64,
        bytes: SnapshotBytes,
    ) -> Offered {
        Offered { offer: Offer { slot, bytes: bytes.length(), hash, archive }, bytes, base }
    }

    pub(super) fn base(&self) -> Extent {
        self.base
    }

    pub(super) fn length(&self) -> u64 {
        self.offer.bytes
    }

    pub(super) fn slot(&self) -> Slot {
        self.offer.slot
    }

    /// Returns a range of the snapshot's bytes, or less if the snapshot ends before. A read error
    /// is left with the archive.
    fn read(&self, range: Range<u64>, archive: &Archive) -> Bytes {
        let length = range.end.saturating_sub(range.start) as usize;
        archive.or_fault(self.bytes.read(range.start, length)).unwrap_or_default()
    }
}

impl TransferMessage {
    /// Attaches the configuration, if any, to an offer. Other messages are unchanged.
    pub(super) fn among(self, members: Option<(Slot, &Members)>) -> TransferMessage {
        match (self, members) {
            (TransferMessage::Offer(offer), Some((since, members))) => {
                TransferMessage::OfferAmong(offer, since, members.clone())
            }
            (message, _) => message,
        }
    }

    /// Splits an offer into a plain offer and its configuration, if any.
    pub(super) fn without_members(self) -> (TransferMessage, Option<(Slot, Members)>) {
        match self {
            TransferMessage::OfferAmong(offer, since, members) => {
                (TransferMessage::Offer(offer), Some((since, members)))
            }
            message => (message, None),
        }
    }
}

impl Stream {
    pub(crate) fn is_snapshot(self) -> bool {
        self == Stream::Snapshot
    }

    /// Whether a source with this snapshot holds the stream of the offer at `slot`.
    fn is_held(self, slot: Slot, snapshot: &Offered) -> bool {
        match self {
            Stream::Snapshot => slot == snapshot.slot(),
            Stream::Archive(held) => slot <= snapshot.slot() && held.end >= snapshot.base.end,
        }
    }
}

/// Answers a request of another node from a snapshot and the archive. `encoder` is that node's
/// position in the archive.
pub(super) fn serve(
    asked: &TransferMessage,
    newest: &Offered,
    (archive, encoder): (&Archive, &mut Encoder),
    chunk_bytes: usize,
    load: Load,
) -> Option<TransferMessage> {
    match asked {
        TransferMessage::WantOffer => Some(TransferMessage::Offer(newest.offer)),
        TransferMessage::WantSnapshot(slot, from) if *slot == newest.offer.slot => {
            let from = (*from).min(newest.offer.bytes);
            Some(TransferMessage::SnapshotChunk(
                *slot,
                from,
                newest.read(from..from + chunk_bytes as u64, archive),
            ))
        }
        TransferMessage::WantRange(slot, stream, range) if stream.is_held(*slot, newest) => {
            let from = range.start;
            let range = from..range.end.min(from.saturating_add(RANGE_BYTES_MAX));
            let bytes = match stream {
                Stream::Snapshot => newest.read(range, archive),
                Stream::Archive(held) => encoder.read(archive, *held, range),
            };
            Some(TransferMessage::RangeChunk(*slot, *stream, from, bytes, load))
        }
        // Another snapshot has replaced the requested one.
        TransferMessage::WantSnapshot(..) | TransferMessage::WantRange(..) => {
            Some(TransferMessage::Offer(newest.offer))
        }
        TransferMessage::WantArchive(from) if *from < newest.base.end => {
            Some(TransferMessage::Offer(newest.offer))
        }
        TransferMessage::WantArchive(from) => {
            // Add one more entry to a page of large entries, since each chunk costs a round trip.
            let mut entries = archive.stored_page(*from, chunk_bytes);
            let is_large = |body: &Bytes| (chunk_bytes / 4..chunk_bytes).contains(&body.len());
            if let Some((last, _)) = entries.last().filter(|(_, body)| is_large(body)) {
                entries.extend(archive.stored_page(last.next(), 0));
            }
            Some(TransferMessage::ArchiveChunk(*from, entries))
        }
        TransferMessage::Offer(_)
        | TransferMessage::SnapshotChunk(..)
        | TransferMessage::ArchiveChunk(..)
        | TransferMessage::OfferAmong(..)
        | TransferMessage::RangeChunk(..) => None,
    }
}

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
            snapshot: Default::default(),
            opened: None,
            skipped: Default::default(),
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

    /// Records the archive entries recovered from before a restart, and restarts the timers.
    pub(super) fn on_regained(&mut self, archive: &Archive, now: u64) {
        self.regained = archive.extent().entries - self.own.entries;
        (self.began, self.received_at) = (now, now);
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
        let (window, pacer) = self.flow.as_mut()?;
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
        if self.snapshot_bytes() < offer.bytes {
            return (Stream::Snapshot, self.snapshot_bytes()..offer.bytes);
        }
        let missing = self.decoder.offset(archive)..entry_stream::length(offer.archive);
        (Stream::Archive(archive.extent()), missing)
    }

    /// The number of bytes of the snapshot that have arrived.
    fn snapshot_bytes(&self) -> u64 {
        self.snapshot.0.length()
    }

    /// Stores the next bytes of the snapshot. A write error is left with the archive.
    fn append_to_snapshot(
        &mut self,
        bytes: &[u8],
        archive: &Archive,
    ) -> Result<(), TransferFailed> {
        let (spool, hash) = &mut self.snapshot;
        hash.mix(bytes);
        archive.or_fault(spool.append(bytes)).ok_or(TransferFailed)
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
                if single.is_none_or(|offer| offer.slot != slot) || from != self.snapshot_bytes() {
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
            let spool = archive.or_fault(archive.spool(offer.bytes)).ok_or(TransferFailed)?;
            (self.snapshot, self.opened) = ((spool, Rolling::default()), None);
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
        let Some(offer) = self.offer.filter(|offer| self.snapshot_bytes() >= offer.bytes) else {
            return Ok(None);
        };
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
        if self.snapshot.1.value() != offer.hash {
            return Err(TransferFailed);
        }
        let opened = archive.or_fault(Opened::new(self.snapshot.0.bytes())).flatten();
        let opened = opened.filter(|it| it.head.applied == offer.slot).ok_or(TransferFailed)?;
        let (base, held) = (opened.head.base(), archive.extent());
        if held.end < base.end {
            archive.skip_to(base).ok_or(TransferFailed)?;
            self.skipped = (offer.slot, self.skipped.1 + base.entries.saturating_sub(held.entries));
        }
        Ok(opened)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rsm::{Sessions, Snapshot};
    use crate::wire::codec;

    const CHUNK_BYTES: usize = 256 << 10;

    /// Creates the snapshot and the archive of a node, with this number of entries of 5,000 bytes.
    fn source(entries: u64) -> (Offered, Archive) {
        source_of(entries, 5000)
    }

    fn source_of(entries: u64, entry_bytes: usize) -> (Offered, Archive) {
        let mut archive = Archive::default();
        for slot in 0..entries {
            archive.append(Slot(slot), Bytes::from(vec![slot as u8; entry_bytes]));
        }
        let snapshot = Snapshot {
            applied: Slot(entries),
            time_ms: 0,
            hash: entries,
            checkpoint: None,
            archive: archive.extent(),
            sessions: Sessions::default(),
            machine: Bytes::from(vec![7; CHUNK_BYTES + 1]),
        };
        let bytes = Bytes::from(codec::encode(&snapshot));
        let opened = Opened::new(bytes.into()).expect("in memory").expect("a snapshot");
        (Offered::new(opened).expect("in memory"), archive)
    }

    fn transfer_at(applied: Slot, own: Extent) -> Transfer {
        Transfer::new(NodeId(1), (applied, own), CHUNK_BYTES, 10, 0)
    }

    fn begun() -> (Transfer, Archive) {
        (transfer_at(Slot(0), Extent::default()), Archive::default())
    }

    /// Returns a source's answer, after a round trip through the codec.
    fn answer(
        request: &TransferMessage,
        (offered, archive): &(Offered, Archive),
    ) -> TransferMessage {
        let archive = (archive, &mut Encoder::default());
        let answer = serve(request, offered, archive, CHUNK_BYTES, Load::default());
        let bytes = codec::encode(&answer.expect("a request is answered"));
        assert!(bytes.len() < crate::wire::frame::PEER_BYTES_MAX);
        codec::decode(&bytes).expect("what was encoded")
    }

    /// Runs a transfer for at most `most` requests. Returns the result and the number of requests.
    fn fetch(
        transfer: &mut Transfer,
        archive: &mut Archive,
        source: &(Offered, Archive),
        most: usize,
    ) -> (Result<Option<ReceivedSnapshot>, TransferFailed>, usize) {
        for asked in 1..=most {
            let request = transfer.ask(archive, true, 0).expect("an answer releases a request");
            match transfer.take(answer(&request, source), archive, 0) {
                Ok(None) => (),
                ended => return (ended, asked),
            }
        }
        (Ok(None), most)
    }

    #[test]
    fn all_of_it_comes_in_chunks_and_another_source_goes_on_where_one_ended() {
        let theirs = source(200);
        let (mut transfer, mut archive) = begun();
        let (arrived, whole) = fetch(&mut transfer, &mut archive, &theirs, 100);
        let arrived = arrived.expect("no fault").expect("all of it");
        assert_eq!(arrived.opened.head.applied, Slot(200));
        assert_eq!(archive.extent(), theirs.1.extent());
        let (mut transfer, mut archive) = begun();
        assert!(fetch(&mut transfer, &mut archive, &theirs, whole - 1).0.is_ok());
        transfer.switch_source(NodeId(2), 0);
        let (arrived, more) = fetch(&mut transfer, &mut archive, &source(200), 100);
        assert!(arrived.expect("no fault").is_some());
        assert_eq!(more, 2, "the offer, and the end of the archive");
    }

    #[test]
    fn nothing_counts_unless_the_hash_of_the_whole_is_right() {
        let (offered, theirs) = source(200);
        let mut forged = Archive::default();
        for (slot, mut body) in theirs.page(Slot(0), usize::MAX) {
            if slot == Slot(150) {
                body = Bytes::from(vec![0; body.len()]);
            }
            forged.append(slot, body);
        }
        let (mut transfer, mut archive) = begun();
        let (ended, _) = fetch(&mut transfer, &mut archive, &(offered, forged), 100);
        assert!(ended.is_err());
    }

    #[test]
    fn an_offer_of_what_is_here_already_is_useless() {
        let archive = Archive::default();
        let mut ours = transfer_at(Slot(200), archive.extent());
        let (ended, asked) = fetch(&mut ours, &mut archive.clone(), &source(200), 100);
        assert!(ended.is_err() && asked == 1);
    }

    /// Fails if a timeout repeats a request, if a lost request is never repeated, or if the answer
    /// to a probe for an earlier request repeats a later one.
    #[test]
    fn a_request_is_repeated_only_if_it_was_lost() {
        let (mut transfer, mut archive) = begun();
        assert_eq!(transfer.ask(&archive, true, 5), Some(TransferMessage::WantOffer));
        assert_eq!(transfer.ask(&archive, true, 14), None);
        let probe = transfer.ask(&archive, true, 15).expect("a probe");
        assert_eq!(transfer.ask(&archive, true, 25).as_ref(), Some(&probe));
        let answer = answer(&probe, &source(200));
        assert!(matches!(&answer, TransferMessage::ArchiveChunk(_, entries) if entries.is_empty()));
        assert!(transfer.take(answer.clone(), &mut archive, 26).is_ok());
        assert_eq!(transfer.ask(&archive, true, 26), Some(TransferMessage::WantOffer));
        assert!(transfer.take(answer, &mut archive, 27).is_ok());
        assert!(matches!(transfer.ask(&archive, true, 36), Some(TransferMessage::WantArchive(_))));
    }

    /// Fails if the peers that come first take turns among themselves, although they never answer.
    #[test]
    fn every_peer_gets_its_turn_while_the_sources_are_silent() {
        let (mut transfer, _) = begun();
        let mut turns = Vec::new();
        for now in 0..=50 {
            let before = transfer.source();
            (1..=3).for_each(|peer| transfer.switch_if_silent(NodeId(peer), now, 10));
            if transfer.source() != before {
                turns.push((now, transfer.source().0));
            }
        }
        assert_eq!(turns, [(10, 2), (20, 3), (40, 1), (50, 2)]);
    }

    /// The source changes its release at random, and messages are lost. Fails if an earlier release
    /// is asked for a range, or if the beginning of an entry outlives the arrival of all of it.
    #[test]
    fn a_transfer_survives_losses_and_changes_of_the_release() {
        let theirs = source(1000);
        for seed in 0..5 {
            let (mut transfer, mut archive) = begun();
            let (mut rng, mut has_ranges) = (fastrand::Rng::with_seed(seed), true);
            let is_done = (0..10_000).any(|now| {
                has_ranges ^= rng.u8(..10) == 0;
                let ask = || transfer.ask(&archive, has_ranges, now);
                let requests: Vec<_> = std::iter::from_fn(ask).collect();
                requests.iter().filter(|_| rng.u8(..4) > 0).any(|request| {
                    assert!(has_ranges || !matches!(request, TransferMessage::WantRange(..)));
                    let taken = transfer.take(answer(request, &theirs), &mut archive, now);
                    taken.expect("no fault").is_some()
                })
            });
            assert!(is_done && archive.extent() == theirs.1.extent(), "seed {seed}");
        }
    }

    /// Fails if an entry must fit into a frame.
    #[test]
    fn an_entry_may_be_longer_than_a_frame() {
        let theirs = source_of(2, 3 << 20);
        let (mut transfer, mut archive) = begun();
        assert!(fetch(&mut transfer, &mut archive, &theirs, 100).0.expect("no fault").is_some());
    }

    /// Fails if a receiver whose entries differ in length waits for bytes that do not exist.
    #[test]
    fn a_transfer_onto_other_entries_fails() {
        for bytes in [1, 9000] {
            let (mut transfer, mut archive) = begun();
            archive.append(Slot(0), vec![0; bytes].into());
            assert!(fetch(&mut transfer, &mut archive, &source(200), 100).0.is_err(), "{bytes}");
        }
    }

    /// Fails if recovered entries are requested again, or reported as newly received.
    #[test]
    fn it_goes_on_from_what_was_regained() {
        let theirs = source(200);
        let (mut transfer, mut archive) = begun();
        for (slot, body) in theirs.1.page(Slot(0), 5000 * 120) {
            archive.append(slot, body);
        }
        transfer.on_regained(&archive, 0);
        let regained = archive.extent().entries;
        let (arrived, asked) = fetch(&mut transfer, &mut archive, &theirs, 100);
        assert!(arrived.expect("no fault").is_some());
        assert!(asked < 12, "{asked} questions");
        let progress = transfer.progress(&archive, 1000);
        assert_eq!((progress.done, progress.regained, progress.to_come), (200, regained, 0));
        assert!((progress.rate() - (200 - regained) as f64).abs() < 1e-9, "{}", progress.rate());
    }

    /// Fails if an older snapshot of a peer is refused, or if excess archive entries stay, since
    /// the hash would never match.
    #[test]
    fn an_offer_of_less_than_is_here_is_enough() {
        let (mut transfer, mut archive) = begun();
        for (slot, body) in source(200).1.page(Slot(0), usize::MAX) {
            archive.append(slot, body);
        }
        let theirs = source(150);
        let arrived = fetch(&mut transfer, &mut archive, &theirs, 100).0.expect("no fault");
        assert_eq!(arrived.expect("all of it").opened.head.applied, Slot(150));
        assert_eq!(archive.extent(), theirs.1.extent());
    }

    /// Fails if an offer with a different history cuts the archive, or if an offer with fewer
    /// entries than this node's own archive is accepted.
    #[test]
    fn an_offer_of_something_else_is_useless() {
        let (mut transfer, mut archive) = begun();
        for slot in 0..200 {
            archive.append(Slot(slot), Bytes::from_static(b"another"));
        }
        let held = archive.extent();
        assert!(fetch(&mut transfer, &mut archive, &source(150), 100).0.is_err());
        assert_eq!(archive.extent(), held);
        let mut own = transfer_at(Slot(100), held);
        assert!(fetch(&mut own, &mut archive, &source(150), 100).0.is_err());
        assert_eq!(archive.extent(), held);
    }
}
