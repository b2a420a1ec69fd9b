//! Transfers a snapshot and its archive to a node that needs slots which its peers have trimmed.
//!
//! The receiver requests each chunk. If the source dies, another peer continues at the same point,
//! because the snapshots at a slot are identical on all nodes and archive entries never change.
//! Archive chunks are appended to the existing archive. The snapshot stays in memory, since it is
//! small. Once all data has arrived, the receiver verifies the archive against the snapshot's hash,
//! and the snapshot against the offer. The snapshot replaces the log only after it is verified and
//! durable.
//!
//! Received archive entries survive a restart: the receiver recovers the intact entries and
//! continues from there. Entries are discarded permanently if the final verification fails, or if
//! they go beyond the offer of a new source.
//!
//! One request is in flight at a time, and it is resent only if a probe (`paxos::probe`) shows that
//! it was lost. A lossless link therefore carries each chunk once, however slow it is.
//!
//! By design, a transfer has no overall deadline, and no chunk is used before the final check.

pub(super) mod receivers;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::paxos::probe::Pending;
use crate::paxos::{Members, NodeId, Slot};
use crate::rsm::{Archive, Extent, Rolling, Snapshot};
use crate::wire::{client, codec};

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
    bytes: Bytes,
}

/// The state of an incoming snapshot transfer.
#[derive(Clone, Debug)]
pub(super) struct Transfer {
    source: NodeId,
    /// The sources that have timed out since the last received answer.
    silent: Vec<NodeId>,
    offer: Option<Offer>,
    snapshot: Vec<u8>,
    /// The next slot to apply when the transfer began. `own` is the archive's extent at that time.
    applied: Slot,
    own: Extent,
    /// The number of archive entries recovered from a transfer before the last restart.
    regained: u64,
    /// The tick of the first request.
    began: u64,
    /// The tick at which the source was chosen or last sent data.
    received_at: u64,
    /// The request that waits for its answer.
    pending: Option<Pending>,
    /// The earliest tick of the next request.
    next_at: u64,
}

/// A complete snapshot from another node, whose archive has arrived too.
#[derive(Clone, Debug)]
pub(super) struct ReceivedSnapshot {
    pub(super) snapshot: Snapshot,
    pub(super) bytes: Bytes,
}

/// The minimum number of ticks between two requests, unless heartbeats are more frequent. An idle
/// node sleeps this long anyway, so a shorter pause would not speed up its transfer.
///
/// The pause protects client throughput. In `make bench-transfer` (two cores, three nodes, 64
/// clients), clients keep about 0.9 of their rate during a transfer. Without the pause they kept
/// 0.60 to 0.77, on a machine with other load.
const REQUEST_INTERVAL_TICKS: u64 = 10;

/// The error of a transfer whose data cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TransferFailed;

impl Offered {
    pub(super) fn new(snapshot: &Snapshot, bytes: Bytes) -> Offered {
        let mut hash = Rolling::default();
        hash.mix(&bytes);
        let offer = Offer {
            slot: snapshot.applied,
            bytes: bytes.len() as u64,
            hash: hash.value(),
            archive: snapshot.archive,
        };
        Offered { offer, bytes }
    }

    pub(super) fn slot(&self) -> Slot {
        self.offer.slot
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

/// Answers a request of another node from the newest snapshot and the archive.
pub(super) fn serve(
    asked: &TransferMessage,
    newest: &Offered,
    archive: &Archive,
    chunk_bytes: usize,
) -> Option<TransferMessage> {
    match asked {
        TransferMessage::WantOffer => Some(TransferMessage::Offer(newest.offer)),
        TransferMessage::WantSnapshot(slot, from) if *slot == newest.offer.slot => {
            let from = (*from).min(newest.offer.bytes) as usize;
            let end = newest.bytes.len().min(from + chunk_bytes);
            Some(TransferMessage::SnapshotChunk(*slot, from as u64, newest.bytes.slice(from..end)))
        }
        // A newer snapshot has replaced the requested one.
        TransferMessage::WantSnapshot(..) => Some(TransferMessage::Offer(newest.offer)),
        TransferMessage::WantArchive(from) => {
            // Add one more entry to a page of large entries, since each chunk costs a round trip.
            let mut entries = archive.page(*from, chunk_bytes);
            let is_large = |body: &Bytes| (chunk_bytes / 4..chunk_bytes).contains(&body.len());
            if let Some((last, _)) = entries.last().filter(|(_, body)| is_large(body)) {
                entries.extend(archive.page(last.next(), 0));
            }
            Some(TransferMessage::ArchiveChunk(*from, entries))
        }
        TransferMessage::Offer(_)
        | TransferMessage::SnapshotChunk(..)
        | TransferMessage::ArchiveChunk(..)
        | TransferMessage::OfferAmong(..) => None,
    }
}

impl Transfer {
    /// Starts a transfer from `source`, given the next slot to apply and the local archive.
    pub(super) fn new(source: NodeId, applied: Slot, own: Extent, now: u64) -> Transfer {
        let (silent, snapshot) = (Vec::new(), Vec::new());
        let (regained, offer, pending) = (0, None, None);
        let (began, received_at, next_at) = (now, now, now);
        Transfer {
            source,
            silent,
            offer,
            snapshot,
            applied,
            own,
            regained,
            began,
            received_at,
            pending,
            next_at,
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
        let done = held - self.own.entries;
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
        // The new source may offer a newer snapshot. Received entries stay valid.
        self.offer = None;
    }

    /// Returns the next request if due, or a loss probe per `interval` while one is in flight.
    pub(super) fn ask(
        &mut self,
        archive: &Archive,
        now: u64,
        interval: u64,
    ) -> Option<TransferMessage> {
        if let Some(pending) = &mut self.pending {
            return pending.probe(now, interval).map(TransferMessage::WantArchive);
        }
        if now < self.next_at {
            return None;
        }
        self.pending = Some(Pending::new(now));
        self.next_at = now + interval.min(REQUEST_INTERVAL_TICKS);
        Some(match self.offer {
            None => TransferMessage::WantOffer,
            Some(offer) if (self.snapshot.len() as u64) < offer.bytes => {
                TransferMessage::WantSnapshot(offer.slot, self.snapshot.len() as u64)
            }
            Some(_) => TransferMessage::WantArchive(archive.extent().end),
        })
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
        match answer {
            TransferMessage::ArchiveChunk(from, _)
                if self.pending.is_some_and(|it| it.is_lost(from)) =>
            {
                self.pending = None;
                return Ok(None);
            }
            TransferMessage::Offer(offer) if self.offer == Some(offer) => return Ok(None),
            TransferMessage::Offer(offer) => self.take_offer(offer, archive)?,
            TransferMessage::SnapshotChunk(slot, from, bytes) => {
                let wanted = self.offer.is_some_and(|offer| offer.slot == slot)
                    && from == self.snapshot.len() as u64;
                if !wanted {
                    return Ok(None);
                }
                self.snapshot.extend_from_slice(&bytes);
            }
            TransferMessage::ArchiveChunk(from, mut entries) => {
                let (end, Some(offer)) = (archive.extent().end, self.offer) else {
                    return Ok(None);
                };
                // The source may have appended entries since its offer.
                entries.retain(|(slot, _)| *slot < offer.archive.end);
                let ascends = entries.windows(2).all(|pair| pair[0].0 < pair[1].0);
                if from != end || !ascends || entries.first().is_none_or(|(slot, _)| *slot < end) {
                    return Ok(None);
                }
                entries.into_iter().for_each(|(slot, body)| archive.append(slot, body));
            }
            TransferMessage::WantOffer
            | TransferMessage::WantSnapshot(..)
            | TransferMessage::WantArchive(_)
            | TransferMessage::OfferAmong(..) => return Ok(None),
        }
        (self.received_at, self.pending) = (now, None);
        self.silent.clear();
        self.verify(archive)
    }

    /// Accepts a new offer, which replaces any earlier one.
    fn take_offer(&mut self, offer: Offer, archive: &mut Archive) -> Result<(), TransferFailed> {
        if offer.slot <= self.applied || offer.archive.entries < self.own.entries {
            return Err(TransferFailed);
        }
        // An earlier source may have sent more entries than the new offer has.
        if offer.archive.entries < archive.extent().entries {
            archive.cut(offer.archive).map_err(|_| TransferFailed)?;
        }
        self.snapshot.clear();
        self.offer = Some(offer);
        Ok(())
    }

    /// Returns the snapshot if all data has arrived and matches the offer.
    fn verify(&self, archive: &Archive) -> Result<Option<ReceivedSnapshot>, TransferFailed> {
        let Some(offer) = self.offer else { return Ok(None) };
        let held = archive.extent();
        if (self.snapshot.len() as u64) < offer.bytes || held.entries < offer.archive.entries {
            return Ok(None);
        }
        let mut hash = Rolling::default();
        hash.mix(&self.snapshot);
        let snapshot: Option<Snapshot> = codec::decode(&self.snapshot).ok();
        match snapshot {
            Some(snapshot)
                if hash.value() == offer.hash
                    && snapshot.applied == offer.slot
                    && snapshot.archive == held =>
            {
                let bytes = Bytes::copy_from_slice(&self.snapshot);
                Ok(Some(ReceivedSnapshot { snapshot, bytes }))
            }
            Some(_) | None => Err(TransferFailed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rsm::Sessions;

    const CHUNK_BYTES: usize = 256 << 10;

    /// Creates the snapshot and the archive of a node, with this number of entries of 5,000 bytes.
    fn source(entries: u64) -> (Offered, Archive) {
        let mut archive = Archive::default();
        for slot in 0..entries {
            archive.append(Slot(slot), Bytes::from(vec![slot as u8; 5000]));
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
        (Offered::new(&snapshot, bytes), archive)
    }

    fn begun() -> (Transfer, Archive) {
        let archive = Archive::default();
        (Transfer::new(NodeId(1), Slot(0), archive.extent(), 0), archive)
    }

    /// Runs a transfer for at most `most` requests. Returns the result and the number of requests.
    fn fetch(
        transfer: &mut Transfer,
        archive: &mut Archive,
        (offered, theirs): &(Offered, Archive),
        most: usize,
    ) -> (Result<Option<ReceivedSnapshot>, TransferFailed>, usize) {
        for asked in 1..=most {
            let query = transfer.ask(archive, transfer.next_at, 100).expect("it is due");
            let answer =
                serve(&query, offered, theirs, CHUNK_BYTES).expect("a question is answered");
            let answer = codec::decode(&codec::encode(&answer)).expect("what was encoded");
            match transfer.take(answer, archive, transfer.next_at) {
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
        assert_eq!(arrived.snapshot.applied, Slot(200));
        assert_eq!(archive.extent(), theirs.1.extent());
        let (mut transfer, mut archive) = begun();
        assert!(fetch(&mut transfer, &mut archive, &theirs, whole - 1).0.is_ok());
        transfer.switch_source(NodeId(2), 0);
        let (arrived, more) = fetch(&mut transfer, &mut archive, &source(200), 100);
        assert!(arrived.expect("no fault").is_some());
        assert!(more < whole, "offer, snapshot, and the end of the archive: {more} of {whole}");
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
        let mut ours = Transfer::new(NodeId(1), Slot(200), archive.extent(), 0);
        let (ended, asked) = fetch(&mut ours, &mut archive.clone(), &source(200), 100);
        assert!(ended.is_err() && asked == 1);
    }

    /// Fails if a timeout repeats a request, if a lost request is never repeated, or if the answer
    /// to a probe for an earlier request repeats a later one.
    #[test]
    fn a_request_is_repeated_only_if_it_was_lost() {
        let (mut transfer, mut archive) = begun();
        let (offered, theirs) = source(200);
        assert_eq!(transfer.ask(&archive, 5, 10), Some(TransferMessage::WantOffer));
        assert_eq!(transfer.ask(&archive, 14, 10), None);
        let probe = transfer.ask(&archive, 15, 10).expect("a probe");
        assert_eq!(transfer.ask(&archive, 25, 10).as_ref(), Some(&probe));
        let answer = serve(&probe, &offered, &theirs, CHUNK_BYTES).expect("an answer");
        assert!(matches!(&answer, TransferMessage::ArchiveChunk(_, entries) if entries.is_empty()));
        assert!(transfer.take(answer.clone(), &mut archive, 26).is_ok());
        assert_eq!(transfer.ask(&archive, 26, 10), Some(TransferMessage::WantOffer));
        assert!(transfer.take(answer, &mut archive, 27).is_ok());
        assert!(matches!(transfer.ask(&archive, 36, 10), Some(TransferMessage::WantArchive(_))));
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

    /// Fails if an answer makes the next request due at once. The receiver would then flood the
    /// source, which could serve nobody else.
    #[test]
    fn it_rests_from_a_question_to_the_next() {
        let (mut transfer, mut archive) = begun();
        let answer = |asked: Option<TransferMessage>| {
            let (offered, theirs) = source(200);
            serve(&asked?, &offered, &theirs, CHUNK_BYTES)
        };
        let offer = answer(transfer.ask(&archive, 5, 100)).expect("an offer");
        assert!(transfer.take(offer, &mut archive, 7).is_ok());
        assert_eq!(transfer.ask(&archive, 14, 100), None);
        let slow = answer(transfer.ask(&archive, 15, 100)).expect("a chunk");
        assert!(transfer.take(slow, &mut archive, 80).is_ok());
        let next = answer(transfer.ask(&archive, 80, 3)).expect("the answer was long in coming");
        assert!(transfer.take(next, &mut archive, 80).is_ok());
        assert!(transfer.ask(&archive, 83, 3).is_some(), "heartbeats are more frequent");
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
        assert_eq!(arrived.expect("all of it").snapshot.applied, Slot(150));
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
        let mut own = Transfer::new(NodeId(1), Slot(100), held, 0);
        assert!(fetch(&mut own, &mut archive, &source(150), 100).0.is_err());
        assert_eq!(archive.extent(), held);
    }
}
