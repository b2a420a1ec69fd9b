//! The replicated state that the executor keeps beside the service's: the session table, the
//! activated versions, and retention. The three parts know nothing of each other.
//!
//! Released programs know this type as `Sessions`, from the field `Snapshot::sessions` and from
//! `Executor::sessions`. `Snapshot` can get no new field, so that one field carries all three parts
//! from one executor to another. The public methods are those of the session table.

mod codec;

use bytes::Bytes;

use super::limits::TableUsage;
use super::retention::Retention;
use super::sessions::{Outcome, SessionBounds, SessionTable};
use super::versions::Activations;
use crate::paxos::{ClientId, Request, RequestNumber, Slot, StoreMark};

/// The sessions of all clients, and the rest of the executor's own state in a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExecutorState {
    pub(super) sessions: SessionTable,
    pub(super) activations: Activations,
    pub(super) retention: Retention,
}

impl ExecutorState {
    /// Whether the cluster has used a command of the log that releases before 0.4.0 cannot follow.
    pub(crate) fn is_extended(&self) -> bool {
        self.activations.has_any() || self.retention.is_used()
    }

    /// The mark that a store needs for this state, so that no earlier release calls it damaged.
    pub(crate) fn store_mark(&self) -> StoreMark {
        // Aging comes first: such a state is extended too, but release 0.4.0 cannot read it either.
        if self.retention.is_aging() {
            StoreMark::Aging
        } else if self.is_extended() {
            StoreMark::Versioned
        } else {
            StoreMark::None
        }
    }
}

// The interface of the session table, as released.
impl ExecutorState {
    /// The number of the last applied request in a client's session.
    #[must_use]
    pub fn last(&self, client: ClientId) -> Option<RequestNumber> {
        self.sessions.last(client)
    }

    /// The time to live of a client's session in milliseconds; 0 means forever.
    #[must_use]
    pub fn ttl_ms(&self, client: ClientId) -> Option<u64> {
        self.sessions.ttl_ms(client)
    }

    /// The leased sessions, each with its time to live in milliseconds.
    pub fn leased(&self) -> impl Iterator<Item = (ClientId, u64)> {
        self.sessions.leased()
    }

    /// Whether a client's session has ended recently.
    #[must_use]
    pub fn has_ended(&self, client: ClientId) -> bool {
        self.sessions.has_ended(client)
    }

    /// The number of sessions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Whether there are no sessions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The outcome of a request.
    #[must_use]
    pub fn outcome(&self, client: ClientId, number: RequestNumber) -> Outcome {
        self.sessions.outcome(client, number)
    }

    /// Applies a request if it is the next one of its session, and returns its outcome. The
    /// function `apply` receives the session's time to live.
    pub fn apply(
        &mut self,
        slot: Slot,
        request: &Request,
        apply: impl FnOnce(u64) -> Bytes,
    ) -> Outcome {
        self.sessions.apply(slot, request, apply)
    }

    /// Ends a leased session in this slot and returns its time to live. Later requests of the
    /// session are not applied. Returns `None` if there is no such session or it lives forever.
    pub fn end(&mut self, slot: Slot, client: ClientId) -> Option<u64> {
        self.sessions.end(slot, client)
    }

    /// Forgets the sessions of clients that have left, except leased sessions.
    pub fn forget(&mut self, slot: Slot, left: &[ClientId]) {
        self.sessions.forget(slot, left);
    }

    /// See [`SessionTable::may_have_forgotten`].
    pub(crate) fn may_have_forgotten(&self, client: ClientId, since: Slot) -> bool {
        self.sessions.may_have_forgotten(client, since)
    }

    /// See [`SessionTable::tables`].
    pub(crate) fn tables(&self, bounds: SessionBounds) -> [TableUsage; 2] {
        self.sessions.tables(bounds)
    }

    /// See [`SessionTable::surplus`].
    pub(crate) fn surplus(
        &self,
        bounds: SessionBounds,
        is_in_use: impl Fn(ClientId) -> bool,
    ) -> Vec<ClientId> {
        self.sessions.surplus(bounds, is_in_use)
    }
}
