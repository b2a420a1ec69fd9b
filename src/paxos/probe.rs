//! Detects the loss of a request whose answer is large, without a timeout.
//!
//! A large answer can take seconds on a slow link, so a timeout cannot tell it from a lost one.
//! Each repeated request would add a copy of the answer to that link. The requester therefore sends
//! *probes*: requests for a slot that no log reaches, whose answers are empty. Links deliver in
//! order. If the answer to a probe arrives first, the request or its answer was lost, and only then
//! is the request repeated.
//!
//! All releases answer a probe, because it is an ordinary request. A message out of order costs one
//! more copy of the answer.

use super::ballot::Slot;

/// The lowest slot of a probe. It is valid in a message, and far above the end of any log.
const FIRST_PROBE: u64 = 1 << 61;

/// A request that waits for its answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pending {
    /// The slot that all probes for this request ask for. It differs from that of earlier requests.
    probe: Slot,
    /// The time of the request, or of its last probe.
    sent_at: u64,
}

impl Pending {
    /// Records a request that is sent now.
    pub(crate) fn new(now: u64) -> Pending {
        Pending { probe: Slot(FIRST_PROBE + now % FIRST_PROBE), sent_at: now }
    }

    /// Returns the slot to ask for if a probe is due: once in each `interval`.
    pub(crate) fn probe(&mut self, now: u64, interval: u64) -> Option<Slot> {
        (now - self.sent_at >= interval).then(|| {
            self.sent_at = now;
            self.probe
        })
    }

    /// Whether an answer for this slot shows that the request or its answer was lost.
    pub(crate) fn is_lost(&self, answered: Slot) -> bool {
        answered == self.probe
    }
}

/// Whether a request for this slot is a probe.
pub(crate) fn is_probe(slot: Slot) -> bool {
    slot.0 >= FIRST_PROBE
}
