//! The test oracle for leases: the time until which the nodes must not end a session.
//!
//! The nodes promise a lease when they apply a request or answer a keep-alive. The promise binds
//! them even before the answer arrives. The lease that the client computes must never outlast the
//! promise. All times are on the clients' clock.

use std::collections::BTreeMap;

use crate::paxos::RequestNumber;

/// The lease that the nodes have promised to one session.
#[derive(Debug, Default)]
pub(in crate::sim) struct Promise {
    ttl_ticks: u64,
    /// The time at which each request was submitted.
    requests: BTreeMap<RequestNumber, u64>,
    /// The time at which each keep-alive was first sent, by id.
    keep_alives: BTreeMap<u64, u64>,
    until: Option<u64>,
    /// Whether the session has sent its `End`.
    pub(super) is_waived: bool,
}

impl Promise {
    pub(super) fn new(ttl_ticks: u64) -> Promise {
        Promise { ttl_ticks, ..Promise::default() }
    }

    pub(super) fn record_request(&mut self, number: RequestNumber, clock: u64) {
        self.requests.insert(number, clock);
    }

    pub(super) fn record_keep_alive(&mut self, id: u64, clock: u64) {
        self.keep_alives.entry(id).or_insert(clock);
    }

    /// Records that the nodes have applied a request.
    pub(in crate::sim) fn on_applied(&mut self, number: RequestNumber) {
        self.extend(self.requests.get(&number).copied());
    }

    /// Records that a node has answered a keep-alive.
    pub(in crate::sim) fn on_alive(&mut self, id: u64) {
        self.extend(self.keep_alives.get(&id).copied());
    }

    fn extend(&mut self, sent: Option<u64>) {
        self.until = self.until.max(sent.map(|sent| sent + self.ttl_ticks));
    }

    /// Returns the time at which the promise expires, if there is one.
    pub(super) fn until(&self) -> Option<u64> {
        self.until
    }
}
