//! Lets a node tell a late copy of a session's first request from a new session.
//!
//! The cluster remembers an ended session only for some slots. After that, a copy of request 1
//! would begin the session again, and be applied twice. So each copy names a slot below which no
//! copy was applied, and a node refuses it if a session may have been forgotten since that slot.
//! A later request needs no such slot: it is never applied without the session's earlier ones.

use crate::paxos::Slot;

/// A slot that was not yet decided when the first copy of a first request was sent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Since(Option<Slot>);

impl Since {
    /// Returns the slot for a copy that is about to be sent. All slots below `decided` are decided.
    ///
    /// `decided` is `None` if the node knows no leader. It may then be far behind, and its slot
    /// would make the leader refuse a request that it has never seen. The first copy must wait.
    pub(super) fn on_send(&mut self, decided: Option<Slot>) -> Option<Slot> {
        // A later slot would hide the session that an earlier copy has begun.
        self.0 = self.0.or(decided);
        self.0
    }
}
