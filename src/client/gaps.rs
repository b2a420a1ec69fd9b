//! The parts of the history that cannot be read, as the nodes have last reported them.
//!
//! The session records a report before it ends a query or a subscription, whose caller then asks.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use crate::paxos::Slot;

#[derive(Debug, Default)]
pub(super) struct Gaps {
    /// The slot below which retention has cut the history.
    first: AtomicU64,
    /// The slots that are damaged beyond repair.
    lost: Mutex<Option<Range<Slot>>>,
}

impl Gaps {
    pub(super) fn first_slot(&self) -> Slot {
        Slot(self.first.load(Ordering::SeqCst))
    }

    pub(super) fn lost_slots(&self) -> Option<Range<Slot>> {
        self.lost.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Records a cut. A node that lags may report an earlier one.
    pub(super) fn on_cut(&self, first: Slot) {
        self.first.fetch_max(first.0, Ordering::SeqCst);
    }

    pub(super) fn on_lost(&self, slots: Range<Slot>) {
        *self.lost.lock().unwrap_or_else(PoisonError::into_inner) = Some(slots);
    }
}
