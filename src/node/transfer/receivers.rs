//! The source's side of transfers: keeps what each receiver still needs.
//!
//! A transfer on a slow link can outlast several snapshots of its source. If the source offered
//! only its newest snapshot, or trimmed the slots that follow the offered one, the receiver would
//! begin again for ever. So the source keeps both while the receiver sends requests.

use std::collections::BTreeMap;

use super::{Offered, Parcel};
use crate::paxos::probe::is_probe;
use crate::paxos::{NodeId, Slot};

/// The peers that fetch a snapshot from this node, or the slots after it.
#[derive(Clone, Debug, Default)]
pub(in crate::node) struct Receivers(BTreeMap<NodeId, Receiver>);

#[derive(Clone, Debug)]
struct Receiver {
    /// The offered snapshot, until the receiver has installed it.
    snapshot: Option<Offered>,
    /// The first slot that the receiver needs from the log.
    needs: Slot,
    /// The tick of its last request.
    heard: u64,
}

impl Receivers {
    /// Notes a request of a transfer, and returns the snapshot from which to answer it.
    pub(in crate::node) fn on_request(
        &mut self,
        from: NodeId,
        request: &Parcel,
        newest: &Offered,
        now: u64,
    ) -> Offered {
        let kept = self.0.get_mut(&from).and_then(|receiver| {
            receiver.heard = now;
            receiver.snapshot.clone()
        });
        match (request, kept) {
            (Parcel::WantSnapshot(slot, _), Some(kept)) if kept.slot() == *slot => return kept,
            (Parcel::WantOffer | Parcel::WantSnapshot(..), _) => {
                let (snapshot, needs) = (Some(newest.clone()), newest.slot());
                self.0.insert(from, Receiver { snapshot, needs, heard: now });
            }
            _ => (),
        }
        newest.clone()
    }

    /// Notes that a peer asks for the log from this slot on.
    pub(in crate::node) fn on_catch_up_ask(&mut self, from: NodeId, slot: Slot, now: u64) {
        if let Some(receiver) = self.0.get_mut(&from) {
            receiver.heard = now;
            if receiver.needs <= slot && !is_probe(slot) {
                (receiver.snapshot, receiver.needs) = (None, slot);
            }
        }
    }

    /// Drops the receivers without a request for `timeout` ticks. Returns whether there were any.
    pub(in crate::node) fn expire(&mut self, now: u64, timeout: u64) -> bool {
        let before = self.0.len();
        self.0.retain(|_, receiver| now < receiver.heard + timeout);
        self.0.len() < before
    }

    /// Drops the receivers for which the log cannot keep the slots from the given one on.
    pub(in crate::node) fn retain(&mut self, can_keep: impl Fn(Slot) -> bool) {
        self.0.retain(|_, receiver| can_keep(receiver.needs));
    }

    /// Returns the first slot that any receiver needs.
    pub(in crate::node) fn first_needed(&self) -> Option<Slot> {
        self.0.values().map(|receiver| receiver.needs).min()
    }
}
