//! Tests of a receiver against a source, without nodes or links.

use bytes::Bytes;

use super::entry_stream::Encoder;
use super::*;
use crate::node::snapshot_codec::Opened;
use crate::rsm::{ExecutorState, Extent, Snapshot, SnapshotStore};
use crate::storage::archive::sim::SimFiles;
use crate::wire::codec;

pub(super) const CHUNK_BYTES: usize = 256 << 10;

/// Creates the snapshot and the archive of a node, with this number of entries of 5,000 bytes.
pub(super) fn source(entries: u64) -> (Offered, Archive) {
    source_of(entries, 5000)
}

fn source_of(entries: u64, entry_bytes: usize) -> (Offered, Archive) {
    source_with(entries, entry_bytes, CHUNK_BYTES + 1)
}

fn source_with(entries: u64, entry_bytes: usize, state_bytes: usize) -> (Offered, Archive) {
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
        sessions: ExecutorState::default(),
        machine: Bytes::from(vec![7; state_bytes]),
    };
    let bytes = Bytes::from(codec::encode(&snapshot));
    let opened = Opened::new(bytes.into()).expect("in memory").expect("a snapshot");
    (Offered::new(opened).expect("in memory"), archive)
}

fn transfer_at(applied: Slot, own: Extent) -> Transfer {
    Transfer::new(NodeId(1), LocalState { reached: applied, archive: own }, CHUNK_BYTES, 10, 0)
}

fn begun() -> (Transfer, Archive) {
    (transfer_at(Slot(0), Extent::default()), Archive::default())
}

/// Returns a source's answer, after a round trip through the codec.
fn answer(request: &TransferMessage, (offered, archive): &(Offered, Archive)) -> TransferMessage {
    let source = Source { snapshot: offered, archive, load: Load::default() };
    let answer = source.answer(request, &mut Encoder::default());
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
        transfer.resume_snapshot(0).expect("readable");
        let request = transfer.ask(archive, 0).expect("an answer releases a request");
        match transfer.take(answer(&request, source), archive, 0) {
            Ok(None) => (),
            ended => return (ended, asked),
        }
    }
    (Ok(None), most)
}

#[test]
fn chunked_transfer_resumes_from_a_different_source() {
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
fn transfer_with_a_wrong_hash_is_rejected() {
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
fn offer_of_already_applied_slots_is_rejected() {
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
    assert_eq!(transfer.ask(&archive, 5), Some(TransferMessage::WantOffer));
    assert_eq!(transfer.ask(&archive, 14), None);
    let probe = transfer.ask(&archive, 15).expect("a probe");
    assert_eq!(transfer.ask(&archive, 25).as_ref(), Some(&probe));
    let answer = answer(&probe, &source(200));
    assert!(matches!(&answer, TransferMessage::ArchiveChunk(_, entries) if entries.is_empty()));
    assert!(transfer.take(answer.clone(), &mut archive, 26).is_ok());
    assert_eq!(transfer.ask(&archive, 26), Some(TransferMessage::WantOffer));
    assert!(transfer.take(answer, &mut archive, 27).is_ok());
    assert!(matches!(transfer.ask(&archive, 36), Some(TransferMessage::WantArchive(_))));
}

/// Fails if the peers that come first take turns among themselves, although they never answer.
#[test]
fn every_peer_gets_its_turn_while_the_sources_are_silent() {
    let (mut transfer, _) = begun();
    let mut turns = Vec::new();
    for now in 0..=50 {
        let before = transfer.source();
        for peer in 1..=3 {
            transfer.switch_if_silent(NodeId(peer), now, 10);
        }
        if transfer.source() != before {
            turns.push((now, transfer.source().0));
        }
    }
    assert_eq!(turns, [(10, 2), (20, 3), (40, 1), (50, 2)]);
}

/// Fails if a lost request is not repeated, or if an entry is assembled from the wrong ranges.
#[test]
fn a_transfer_survives_losses() {
    let theirs = source(1000);
    for seed in 0..5 {
        let (mut transfer, mut archive) = begun();
        let mut rng = fastrand::Rng::with_seed(seed);
        let is_done = (0..10_000).any(|now| {
            let ask = || transfer.ask(&archive, now);
            let requests: Vec<_> = std::iter::from_fn(ask).collect();
            requests.iter().filter(|_| rng.u8(..4) > 0).any(|request| {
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
fn transfer_fails_if_local_entries_differ() {
    for bytes in [1, 9000] {
        let (mut transfer, mut archive) = begun();
        archive.append(Slot(0), vec![0; bytes].into());
        assert!(fetch(&mut transfer, &mut archive, &source(200), 100).0.is_err(), "{bytes}");
    }
}

/// Fails if recovered entries are requested again, or reported as newly received.
#[test]
fn transfer_resumes_after_recovered_entries() {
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
fn older_snapshot_is_accepted_and_excess_entries_are_dropped() {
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
fn offer_with_a_different_history_is_rejected() {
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

/// Returns a receiver that has just started on these files.
fn started(files: &SimFiles) -> (Transfer, Archive) {
    let store = files.open_archive(1000).expect("opens");
    (transfer_at(Slot(0), Extent::default()), Archive::on(Box::new(store)))
}

/// Fails if a restart loses the snapshot's bytes, if a complete spool never ends its transfer, or
/// if a damaged, discarded or foreign spool is used or stays.
#[test]
fn a_restarted_receiver_resumes_its_snapshot() {
    // The offer and ten chunks.
    let [theirs, other] = [1, 2].map(|entries| source_with(entries, 10, 10 * CHUNK_BYTES - 999));
    let cases = [
        ("half", &theirs, 1 + 5, 1 + 5),
        ("all", &theirs, 1 + 10, 1 + 1),
        ("damaged", &theirs, 1 + 5, 1 + 5 + 1 + 10),
        ("discarded", &theirs, 1 + 5, 1 + 10),
        ("foreign", &other, 1 + 5, 1 + 10),
    ];
    for (case, earlier, before, after) in cases {
        let files = SimFiles::default();
        let (mut transfer, mut archive) = started(&files);
        assert!(matches!(fetch(&mut transfer, &mut archive, earlier, before).0, Ok(None)));
        match case {
            "damaged" => files.flip_bit(&files.paths("")[0], &mut fastrand::Rng::with_seed(1)),
            "discarded" => transfer.discard_snapshot().ok(),
            _ => Some(()),
        }
        .expect("a spool");
        let (mut transfer, mut archive) = started(&files);
        let (arrived, asked) = fetch(&mut transfer, &mut archive, &theirs, 100);
        assert!(arrived.expect("no fault").is_some(), "{case}");
        assert_eq!(asked - 1, after, "{case}: the requests before that of the archive");
        assert_eq!(files.paths("").len(), 1, "{case}");
        let mut store = files.open_archive(1000).expect("opens");
        store.store(Slot(1), Extent::default(), b"state").expect("stored");
        assert_eq!(files.paths(""), files.paths(".snap"), "{case}");
    }
}
