//! The source's side of snapshot transfers: retains the data that each receiver still needs.
//!
//! A transfer on a slow link can outlast several snapshots of its source. The receiver would
//! restart for ever if the source dropped the offered snapshot, or trimmed the slots after it. The
//! source therefore retains both for as long as the receiver sends requests.

use std::collections::BTreeMap;

use super::{Offered, TransferMessage};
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
    /// The tick of the receiver's last request.
    received_at: u64,
}

impl Receivers {
    /// Records a receiver's request, and returns the snapshot from which to serve it.
    pub(in crate::node) fn on_request(
        &mut self,
        from: NodeId,
        request: &TransferMessage,
        newest: &Offered,
        now: u64,
    ) -> Offered {
        let pinned = self.0.get_mut(&from).and_then(|receiver| {
            receiver.received_at = now;
            receiver.snapshot.clone()
        });
        match (request, pinned) {
            (TransferMessage::WantSnapshot(slot, _), Some(it)) if it.slot() == *slot => return it,
            (TransferMessage::WantOffer | TransferMessage::WantSnapshot(..), _) => {
                let (snapshot, needs) = (Some(newest.clone()), newest.slot());
                self.0.insert(from, Receiver { snapshot, needs, received_at: now });
            }
            _ => (),
        }
        newest.clone()
    }

    /// Records that a peer has requested the log from `slot` on.
    pub(in crate::node) fn on_catch_up_ask(&mut self, from: NodeId, slot: Slot, now: u64) {
        if let Some(receiver) = self.0.get_mut(&from) {
            receiver.received_at = now;
            if receiver.needs <= slot && !is_probe(slot) {
                (receiver.snapshot, receiver.needs) = (None, slot);
            }
        }
    }

    /// Drops the receivers without a request for `timeout` ticks. Returns whether there were any.
    pub(in crate::node) fn expire(&mut self, now: u64, timeout: u64) -> bool {
        let before = self.0.len();
        self.0.retain(|_, receiver| now < receiver.received_at + timeout);
        self.0.len() < before
    }

    /// Drops each receiver whose first needed slot fails `can_keep`.
    pub(in crate::node) fn retain(&mut self, can_keep: impl Fn(Slot) -> bool) {
        self.0.retain(|_, receiver| can_keep(receiver.needs));
    }

    /// Returns the first slot that any receiver needs.
    pub(in crate::node) fn first_needed(&self) -> Option<Slot> {
        self.0.values().map(|receiver| receiver.needs).min()
    }
}
