//! Tests of two [`Transfers`], without nodes or links.

use super::fetch_tests::{CHUNK_BYTES, source};
use super::*;
use crate::rsm::Extent;
use crate::storage::archive::sim::SimFiles;

const SOURCE: NodeId = NodeId(1);
const RECEIVER: NodeId = NodeId(2);
const ELECTION_TICKS: u64 = 400;
const TIMEOUT: u64 = ELECTION_TICKS * receivers::TIMEOUT_ELECTIONS;

/// A source with a snapshot at slot 200, and a receiver that has begun to fetch from it.
struct Pair {
    source: Transfers,
    snapshot: Offered,
    entries: Archive,
    first_served: Slot,
    receiver: Transfers,
    received: Archive,
}

impl Pair {
    fn new() -> Pair {
        Pair::receiving_into(Archive::default())
    }

    fn receiving_into(mut received: Archive) -> Pair {
        let (snapshot, entries) = source(200);
        let idle = Transfers::new(CHUNK_BYTES, Timing::from_election(ELECTION_TICKS));
        let mut receiver = idle.clone();
        receiver.fetch_from(SOURCE, LocalState { reached: Slot(0), archive: Extent::default() }, 0);
        // A new archive first looks for entries from before a restart.
        assert!(!receiver.resume(&mut received, 0).expect("in memory"));
        Pair { source: idle, snapshot, entries, first_served: Slot(0), receiver, received }
    }

    /// Returns the source's answers to the requests that are due.
    fn answers(&mut self) -> Vec<TransferMessage> {
        assert!(self.receiver.resume(&mut self.received, 0).expect("in memory"));
        let requests = self.receiver.requests(&self.received, 0);
        requests.into_iter().filter_map(|(_, request)| self.serve(&request, 0)).collect()
    }

    fn serve(&mut self, request: &TransferMessage, now: u64) -> Option<TransferMessage> {
        let supply = Supply {
            newest: Some(&self.snapshot),
            archive: &self.entries,
            first_served: self.first_served,
            operations: 0,
        };
        self.source.serve(RECEIVER, request, supply, now).map(|(_, answer)| answer)
    }

    /// Runs round trips until the receiver's state is as wanted.
    fn run_until(&mut self, is_done: impl Fn(&Pair) -> bool) {
        for _ in 0..100 {
            for answer in self.answers() {
                self.receiver.on_answer(SOURCE, answer, &mut self.received, 0);
                if is_done(self) {
                    return;
                }
            }
        }
        panic!("the transfer is stuck");
    }
}

/// Fails if a command is applied or lost while a snapshot is written, if another snapshot of the
/// node installs the received one, or if a new transfer or an abort disturbs the installation.
#[test]
fn a_received_snapshot_is_installed_only_when_it_is_durable() {
    let mut pair = Pair::new();
    assert_eq!(pair.receiver.defer(Slot(0), Command::Noop), Some(Command::Noop));
    pair.run_until(|pair| pair.receiver.is_installing());
    let Pair { mut receiver, mut received, entries, .. } = pair;
    assert_eq!(receiver.defer(Slot(200), Command::Noop), None);
    receiver.fetch_from(SOURCE, LocalState { reached: Slot(0), archive: received.extent() }, 0);
    receiver.abort(&mut received).expect("in memory");
    assert!(receiver.take_installed(Slot(100)).is_none());
    let installed = receiver.take_installed(Slot(200)).expect("the received snapshot");
    assert_eq!(installed.deferred, [(Slot(200), Command::Noop)]);
    assert_eq!(received.extent(), entries.extent());
    assert!(!receiver.is_receiving());
}

/// Fails if a restarted receiver never hashes the bytes that it has found, and so requests no more.
#[test]
fn a_transfer_goes_on_after_a_restart_within_the_snapshot() {
    let files = SimFiles::default();
    let start =
        || Pair::receiving_into(Archive::on(Box::new(files.open_archive(1000).expect("opens"))));
    let mut pair = start();
    for _offer_and_first_chunk in 0..2 {
        pair.run_until(|_| true);
    }
    drop(pair);
    start().run_until(|pair| pair.receiver.is_installing());
}

/// Fails if the entries of an aborted transfer stay in the archive.
#[test]
fn an_abort_restores_the_archive() {
    let mut pair = Pair::new();
    pair.run_until(|pair| pair.received.extent().entries > 0);
    pair.receiver.abort(&mut pair.received).expect("in memory");
    assert_eq!(pair.received.extent(), Extent::default());
    assert!(!pair.receiver.is_receiving());
}

/// Fails if a receiver takes the answer of a peer that is not its source.
#[test]
fn receiver_ignores_peers_other_than_its_source() {
    let mut pair = Pair::new();
    let offer = pair.answers().remove(0);
    assert!(pair.receiver.on_answer(NodeId(0), offer.clone(), &mut pair.received, 0).is_none());
    assert!(pair.receiver.on_answer(SOURCE, offer, &mut pair.received, 0).is_some());
}

/// Fails if a node offers a snapshot although it has trimmed slots after it.
#[test]
fn a_snapshot_is_offered_only_with_the_slots_after_it() {
    for (first_served, offers) in [(200, 1), (201, 0)] {
        let mut pair = Pair { first_served: Slot(first_served), ..Pair::new() };
        assert_eq!(pair.answers().len(), offers, "{first_served}");
    }
}

/// Fails if a source does not retain the log for a receiver, does not follow its catch-up, or
/// retains the log for ever.
#[test]
fn the_log_is_retained_while_a_receiver_asks() {
    let mut pair = Pair::new();
    pair.answers();
    assert_eq!(pair.source.first_needed(), Some(Slot(200)));
    pair.source.on_catch_up_ask(RECEIVER, Slot(250), 1000);
    assert_eq!(pair.source.first_needed(), Some(Slot(250)));
    assert!(!pair.source.expire_receivers(999 + TIMEOUT, |_| 0));
    assert!(pair.source.expire_receivers(1000 + TIMEOUT, |_| 0));
    assert_eq!(pair.source.first_needed(), None);
}

/// Fails if a source forgets a receiver that restores, keeps its snapshot and the cut history for
/// it, or retains the log for one that runs and does not ask.
#[test]
fn the_log_is_retained_while_a_receiver_is_silent() {
    let mut pair = Pair::new();
    pair.answers();
    for now in [2 * TIMEOUT, 1000 * TIMEOUT] {
        assert!(!pair.source.expire_receivers(now, |_| now));
        assert_eq!(pair.source.first_archived(), None);
    }
    let mut ticks = (1..2 * TIMEOUT).map(|tick| 1000 * TIMEOUT + tick);
    let expiry = ticks.find(|now| pair.source.expire_receivers(*now, |_| 0));
    assert_eq!(expiry, Some(1001 * TIMEOUT - ELECTION_TICKS + 1));
}

/// Fails if a receiver with a slow disk passes for one that has caught up from another peer.
#[test]
fn the_log_is_retained_while_a_receiver_writes_its_snapshot() {
    let mut pair = Pair::new();
    pair.run_until(|pair| pair.receiver.is_installing());
    for now in (0..10 * TIMEOUT).step_by(100) {
        if let Some((SOURCE, probe)) = pair.receiver.keep_alive(now) {
            pair.serve(&probe, now);
        }
        assert!(!pair.source.expire_receivers(now, |_| 0), "at {now}");
    }
}

/// Fails if a download that the source's limit has ended begins again without a count.
#[test]
fn a_replaced_snapshot_counts_as_a_restart() {
    let mut pair = Pair::new();
    pair.run_until(|_| true);
    (pair.snapshot, pair.entries) = source(300);
    pair.source.retain_receivers(|_| false);
    pair.run_until(|pair| pair.receiver.is_installing());
    assert_eq!(pair.receiver.restarts(), 1);
}
