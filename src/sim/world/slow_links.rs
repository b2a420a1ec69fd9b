//! Slow links: passes messages to the network, reports their partial arrival as the transport does,
//! and checks that no transfer wastes the bandwidth.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use super::World;
use super::event::SimEvent;
use crate::node::{NodeInput, TransferMessage, decode_transfer, is_report};
use crate::paxos::{Envelope, Message, NodeId, Slot};
use crate::sim::report::effects::Effect;

/// For each source and receiver: the chunks carried since the source's last offer.
#[derive(Debug, Default)]
pub(crate) struct Chunks {
    links: BTreeMap<(NodeId, NodeId), Carried>,
    /// The links that are not checked, because a fault may duplicate their chunks.
    exempt: BTreeSet<(NodeId, NodeId)>,
}

#[derive(Debug, Default)]
struct Carried {
    /// The position of each chunk: a stream with an offset, or a slot of the archive.
    places: BTreeSet<(Slot, Option<u64>)>,
    /// The bytes of the distinct chunks (`size`), and of all their copies (`sent`).
    size: usize,
    sent: usize,
}

impl Chunks {
    /// Disables the check for both links between the sender and receiver of a transfer message.
    pub(crate) fn exempt(&mut self, envelope: &Envelope) {
        if let Envelope { from, to, message: Message::Transfer(_) } = *envelope
            && !is_report(envelope)
        {
            self.exempt.extend([(from, to), (to, from)]);
        }
    }

    /// Disables the check for a receiver that crashes. After its restart, it may take an offer that
    /// was still on its way, and fetch again what its source has just sent.
    pub(crate) fn on_crash(&mut self, source: NodeId, receiver: NodeId) {
        self.exempt.insert((source, receiver));
    }

    /// Counts a message that is not lost.
    ///
    /// # Panics
    ///
    /// Panics if a transfer has sent more than 1.5 times its size.
    pub(crate) fn count(&mut self, envelope: &Envelope) {
        let Envelope { from, to, message: Message::Transfer(transfer) } = envelope else { return };
        let (place, bytes) = match decode_transfer(&transfer.body) {
            // Each transfer, and each change of its source, begins with an offer.
            Some(TransferMessage::Offer(_) | TransferMessage::OfferAmong(..)) => {
                self.links.remove(&(*from, *to));
                return;
            }
            Some(TransferMessage::SnapshotChunk(slot, offset, bytes)) => {
                ((slot, Some(offset)), bytes.len())
            }
            Some(TransferMessage::RangeChunk(slot, stream, offset, bytes, _)) => {
                // No snapshot has the slot 0, so that slot can stand for the archive.
                ((if stream.is_snapshot() { slot } else { Slot(0) }, Some(offset)), bytes.len())
            }
            Some(TransferMessage::ArchiveChunk(slot, entries)) if !entries.is_empty() => {
                ((slot, None), entries.iter().map(|(_, body)| body.len()).sum())
            }
            _ => return,
        };
        let Carried { places, size, sent } = self.links.entry((*from, *to)).or_default();
        *sent += bytes;
        if places.insert(place) {
            *size += bytes;
        }
        assert!(
            *sent * 2 <= *size * 3 || self.exempt.contains(&(*from, *to)),
            "a transfer repeated too many chunks: {from} sent {sent} bytes to {to} for {size} \
             bytes of data"
        );
    }
}

impl World {
    /// Passes a message to the network, and returns the arrival times of its copies.
    pub(crate) fn route(&mut self, departs: u64, envelope: &Envelope) -> Vec<u64> {
        let (from, to) = (envelope.from, envelope.to);
        // A stale node duplicates its replacement's traffic. A diverged node's chunks are dropped.
        if !self.cluster.stale_nodes.is_empty()
            || self.cluster.is_stale(from)
            || self.divergence.is_wrong(from)
        {
            self.net.chunks.exempt(envelope);
        }
        let route = self.net.route(&mut self.rng, departs, envelope);
        // A receiver that returns to a source may then take an earlier offer, and begin again.
        if route.arrivals.is_empty()
            && let Message::Transfer(transfer) = &envelope.message
            && decode_transfer(&transfer.body) == Some(TransferMessage::WantOffer)
        {
            self.net.chunks.exempt(envelope);
        }
        for at in route.partial {
            self.effects.insert(Effect::SlowLink);
            self.plan(at - self.now, SimEvent::Input(to, Box::new(NodeInput::Receiving(from))));
        }
        route.arrivals
    }
}
