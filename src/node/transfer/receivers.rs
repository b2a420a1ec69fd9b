//! The source's side of snapshot transfers: retains the data that each receiver still needs.
//!
//! A transfer on a slow link can outlast several snapshots of its source. The receiver would
//! restart for ever if the source dropped the offered snapshot, or trimmed the slots after it. The
//! source therefore retains both for as long as the receiver sends requests.
//!
//! A restore blocks the receiver for an unknown time, in which it cannot be told from a dead node.
//! The slots after the snapshot therefore stay for as long as the receiver is silent. Only the size
//! limit of the log ends that.
//!
//! | stage | left when | for |
//! |---|---|---|
//! | `Fetching` | the receiver's requests time out, which releases the snapshot | `Silent` |
//! | `Silent` | it sends other messages for a whole timeout | the end |
//! | `CatchingUp` | its requests time out | the end |
//! | any | it asks for the slots after the snapshot | `CatchingUp` |
//! | any | it sends a request of a transfer | `Fetching` |

use std::collections::BTreeMap;

use super::entry_stream::Encoder;
use super::message::{Stream, TransferMessage};
use super::source::Offered;
use crate::paxos::probe::is_probe;
use crate::paxos::{NodeId, Slot};

/// The peers that fetch a snapshot from this node, or the slots after it.
#[derive(Clone, Debug, Default)]
pub(super) struct Receivers {
    retained: BTreeMap<NodeId, Receiver>,
    /// A position outlasts the retention of the log, because the transfer goes on.
    positions: BTreeMap<NodeId, Position>,
}

/// A receiver's position in the archive.
#[derive(Clone, Debug, Default)]
struct Position {
    encoder: Encoder,
    used_at: u64,
}

#[derive(Clone, Debug)]
struct Receiver {
    stage: Stage,
    /// The offered snapshot, until the receiver has installed it or has timed out.
    snapshot: Option<Offered>,
    /// The first slot that the receiver needs from the log.
    needs: Slot,
    /// The tick of the receiver's last request, or of the last change of its stage.
    since: u64,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Fetching,
    /// The count is that of the election timeouts in which another message has arrived.
    Silent {
        contacts: u64,
    },
    CatchingUp,
}

/// The time for which a source waits for a receiver's next request, in election timeouts.
pub(super) const TIMEOUT_ELECTIONS: u64 = 8;

/// The bytes of its snapshot that a receiver is expected to write in a tick. A slow receiver gets
/// that much extra time.
const WRITE_BYTES_PER_TICK: u64 = 32 << 10;

impl Receivers {
    /// Records a receiver's request, and returns the snapshot from which to serve it.
    pub(super) fn on_request(
        &mut self,
        from: NodeId,
        request: &TransferMessage,
        newest: &Offered,
        now: u64,
    ) -> Offered {
        if let Some(receiver) = self.retained.get_mut(&from) {
            receiver.enter(Stage::Fetching, now);
            // A receiver stays with its snapshot although a newer one exists, or it would begin
            // again at each snapshot.
            if let Some(pinned) = &receiver.snapshot
                && continues(request, pinned)
            {
                return pinned.clone();
            }
        }
        // The receiver begins with the newest snapshot, so that and the log after it must stay. Its
        // position in the archive belongs to an earlier transfer.
        if needs_retention_of(request, newest) {
            let receiver = Receiver {
                stage: Stage::Fetching,
                snapshot: Some(newest.clone()),
                needs: newest.slot(),
                since: now,
            };
            self.retained.insert(from, receiver);
            self.positions.remove(&from);
        }
        newest.clone()
    }

    /// Returns a receiver's position in the archive.
    pub(super) fn encoder(&mut self, from: NodeId, now: u64) -> &mut Encoder {
        let position = self.positions.entry(from).or_default();
        position.used_at = now;
        &mut position.encoder
    }

    /// Records that a peer has requested the log from `slot` on.
    pub(super) fn on_catch_up_ask(&mut self, from: NodeId, slot: Slot, now: u64) {
        // Only a transfer makes this node retain slots. Other lagging peers have the log's margin.
        let Some(receiver) = self.retained.get_mut(&from) else { return };
        receiver.since = now;
        // A receiver asks for the slots after the snapshot only once it has installed that. A probe
        // names a slot beyond all logs, which says nothing about the receiver.
        if receiver.needs <= slot && !is_probe(slot) {
            receiver.snapshot = None;
            receiver.needs = slot;
            receiver.stage = Stage::CatchingUp;
        }
    }

    /// Applies the timeout for requests. `silence` returns the ticks since any message of a peer.
    /// Returns whether a receiver was dropped.
    pub(super) fn expire(
        &mut self,
        now: u64,
        election_ticks: u64,
        silence: impl Fn(NodeId) -> u64,
    ) -> bool {
        let timeout = election_ticks * TIMEOUT_ELECTIONS;
        self.positions.retain(|_, position| now < position.used_at + timeout);
        let before = self.retained.len();
        self.retained.retain(|peer, receiver| receiver.tick(now, election_ticks, silence(*peer)));
        // Positions do not count: the caller wants to know whether it can trim more of the log.
        self.retained.len() < before
    }

    /// Drops each receiver whose first needed slot fails `can_keep`.
    pub(super) fn retain(&mut self, can_keep: impl Fn(Slot) -> bool) {
        self.retained.retain(|_, receiver| can_keep(receiver.needs));
    }

    /// Returns the first slot of the archive that any receiver may need.
    pub(super) fn first_archived(&self) -> Option<Slot> {
        // A receiver that has installed its snapshot has all entries.
        self.retained.values().filter_map(|it| Some(it.snapshot.as_ref()?.base().end)).min()
    }

    /// Returns the first slot that any receiver needs.
    pub(super) fn first_needed(&self) -> Option<Slot> {
        self.retained.values().map(|receiver| receiver.needs).min()
    }
}

impl Receiver {
    fn enter(&mut self, stage: Stage, now: u64) {
        self.stage = stage;
        self.since = now;
    }

    /// Advances the stage. Returns whether the receiver may still need the log.
    fn tick(&mut self, now: u64, election_ticks: u64, silence: u64) -> bool {
        let timeout = election_ticks * TIMEOUT_ELECTIONS;
        let waited = now - self.since;
        let write_ticks = self.snapshot.as_ref().map_or(0, Offered::length) / WRITE_BYTES_PER_TICK;
        match self.stage {
            Stage::Fetching if waited >= timeout + write_ticks => {
                // For a dead receiver, the snapshot and its cut history would stay on the disk.
                self.snapshot = None;
                self.enter(Stage::Silent { contacts: 0 }, now);
            }
            // A receiver that runs and does not ask has got the slots from another peer. A single
            // contact does not show that it runs: it may be a late message, or a new connection.
            Stage::Silent { contacts } if waited >= election_ticks && silence < waited => {
                self.enter(Stage::Silent { contacts: contacts + 1 }, now);
                return contacts + 1 < TIMEOUT_ELECTIONS;
            }
            Stage::CatchingUp => return waited < timeout,
            Stage::Fetching | Stage::Silent { .. } => (),
        }
        true
    }
}

/// Whether a request continues the transfer of this snapshot. Single requests for entries name no
/// snapshot.
fn continues(request: &TransferMessage, snapshot: &Offered) -> bool {
    match request {
        TransferMessage::WantSnapshot(slot, _) => *slot == snapshot.slot(),
        TransferMessage::WantRange(slot, stream, _) => {
            *slot == snapshot.slot() && snapshot.holds(*slot, *stream)
        }
        _ => false,
    }
}

/// Whether a request makes the receiver depend on the newest snapshot from now on.
fn needs_retention_of(request: &TransferMessage, newest: &Offered) -> bool {
    match request {
        TransferMessage::WantOffer
        | TransferMessage::WantSnapshot(..)
        | TransferMessage::WantRange(_, Stream::Snapshot, _) => true,
        // The receiver has a snapshot already. It is offered another only if its entries are cut.
        TransferMessage::WantRange(slot, stream, _) => !newest.holds(*slot, *stream),
        // The same for a single request. A probe names a slot beyond any base.
        TransferMessage::WantArchive(from) => *from < newest.base().end,
        TransferMessage::Offer(_)
        | TransferMessage::SnapshotChunk(..)
        | TransferMessage::ArchiveChunk(..)
        | TransferMessage::OfferAmong(..)
        | TransferMessage::RangeChunk(..) => false,
    }
}
