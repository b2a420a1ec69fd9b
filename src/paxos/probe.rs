//! Detects the loss of a request whose answer is large, without a timeout.
//!
//! A large answer can take seconds on a slow link, so a timeout cannot distinguish a slow answer
//! from a lost one. Each retry would add a copy of the answer to that link. The requester therefore
//! sends *probes*: requests for a slot that no log reaches, whose answers are empty. Links deliver
//! in order. If the answer to a probe arrives first, the request or its answer was lost, and only
//! then is the request retried.
//!
//! All releases answer a probe, because it is an ordinary request. If the network reorders
//! messages, the only cost is a duplicate answer.

use super::ballot::Slot;

/// The lowest slot that a probe requests: valid in a message, but far above the end of any log.
const FIRST_PROBE: u64 = 1 << 61;

/// A request that waits for its answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pending {
    /// The slot that the probes ask for. Earlier requests used other slots for their probes.
    probe: Slot,
    /// The time of the request, or of its last probe.
    sent_at: u64,
}

impl Pending {
    /// Records a request that is sent now.
    pub(crate) fn new(now: u64) -> Pending {
        // The time makes the slot unique, so that the late answer to an earlier request's probe
        // does not report this request as lost.
        Pending { probe: Slot(FIRST_PROBE + now % FIRST_PROBE), sent_at: now }
    }

    /// Returns the slot to request if a probe is due, at most once per `interval`.
    pub(crate) fn probe(&mut self, now: u64, interval: u64) -> Option<Slot> {
        if now - self.sent_at < interval {
            return None;
        }
        self.sent_at = now;
        Some(self.probe)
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
