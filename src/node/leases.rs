//! Tracks the remaining time of leased sessions at the leader, driven by ticks.
//!
//! A lease guarantees that a session is not ended within its time to live, counted from when the
//! client *sent* its last answered keep-alive. The leader counts from its answer, which is always
//! later. Only a confirmed leader (see `leasing`) tracks leases. A new leader gives every session
//! its full time to live, because it does not know when its predecessor last renewed them.
//!
//! Invariant: a session is not renewed after its end was proposed.

use std::collections::{BTreeMap, BTreeSet};

use crate::paxos::{Ballot, ClientId};

/// The leases that a leader tracks during one ballot.
#[derive(Clone, Debug, Default)]
pub(super) struct Leases {
    /// The node's time at its last tick, in milliseconds.
    ticked_at: u64,
    /// The ballot of the current leadership; `None` if this node does not lead.
    ballot: Option<Ballot>,
    leases: BTreeMap<ClientId, Lease>,
    /// The expiry times of all leases, without the sessions whose end is proposed.
    order: BTreeSet<(u64, ClientId)>,
    /// The sessions that were renewed since the last `tick`.
    renewed: BTreeSet<ClientId>,
}

#[derive(Clone, Copy, Debug)]
struct Lease {
    ttl_ms: u64,
    /// The time at which the lease expires; `None` once the session's end is proposed.
    due: Option<u64>,
}

impl Leases {
    /// Advances the time.
    pub(super) fn tick(&mut self, now: u64) {
        self.ticked_at = now;
        // A part of the time since the last tick lies before a renewal. It must not shorten the
        // lease, so a renewed session gets its full time from now on.
        for client in std::mem::take(&mut self.renewed) {
            // The session may have ended since its renewal, or its end may be proposed.
            if let Some(Lease { ttl_ms, due: Some(_) }) = self.leases.get(&client).copied() {
                self.extend(client, ttl_ms);
            }
        }
    }

    /// The time from the last tick until the next one is needed; `None` without leases.
    pub(super) fn idle_ms(&self) -> Option<u64> {
        // A renewal counts from the next tick, so a late tick would prolong the lease.
        if !self.renewed.is_empty() {
            return Some(0);
        }
        self.order.first().map(|(due, _)| due.saturating_sub(self.ticked_at))
    }

    /// The ballot of the leadership in which leases are tracked.
    pub(super) fn ballot(&self) -> Option<Ballot> {
        self.ballot
    }

    /// Starts tracking leases under a new ballot. Gives each session its full time to live.
    pub(super) fn enter(
        &mut self,
        ballot: Ballot,
        sessions: impl Iterator<Item = (ClientId, u64)>,
    ) {
        self.leave();
        self.ballot = Some(ballot);
        sessions.for_each(|(client, ttl_ms)| self.renew(client, ttl_ms));
    }

    /// Stops tracking, because this node no longer leads.
    pub(super) fn leave(&mut self) {
        self.ballot = None;
        self.leases.clear();
        self.order.clear();
        self.renewed.clear();
    }

    /// Renews the lease of a session, unless the session's end is proposed.
    pub(super) fn renew(&mut self, client: ClientId, ttl_ms: u64) {
        // The session has no lease, or another node tracks it.
        if ttl_ms == 0 || self.ballot.is_none() {
            return;
        }
        // A proposal cannot be withdrawn, so a renewal would promise time that the client lacks.
        if self.is_ending(client) {
            return;
        }
        self.extend(client, ttl_ms);
        self.renewed.insert(client);
    }

    /// Sets the expiry of a lease to its full time to live from now.
    fn extend(&mut self, client: ClientId, ttl_ms: u64) {
        let due = self.ticked_at.saturating_add(ttl_ms);
        let replaced = self.leases.insert(client, Lease { ttl_ms, due: Some(due) });
        // The earlier expiry would still end the session.
        if let Some(earlier) = replaced.and_then(|lease| lease.due) {
            self.order.remove(&(earlier, client));
        }
        self.order.insert((due, client));
    }

    /// Records that the end of a session is proposed. Returns false if the end was proposed before,
    /// or if no lease is tracked for the session.
    pub(super) fn begin_end(&mut self, client: ClientId) -> bool {
        let due = self.leases.get_mut(&client).and_then(|lease| lease.due.take());
        due.is_some_and(|due| self.order.remove(&(due, client)))
    }

    pub(super) fn remove(&mut self, client: ClientId) {
        // An expiry that stayed in `order` would hide all later ones from `overdue`.
        self.begin_end(client);
        self.leases.remove(&client);
    }

    /// Returns an expired session whose end is not proposed yet, with its time to live.
    pub(super) fn overdue(&self) -> Option<(ClientId, u64)> {
        let (_, client) = self.order.first().filter(|(due, _)| *due <= self.ticked_at)?;
        self.leases.get(client).map(|lease| (*client, lease.ttl_ms))
    }

    pub(super) fn is_ending(&self, client: ClientId) -> bool {
        self.leases.get(&client).is_some_and(|lease| lease.due.is_none())
    }

    /// The time until the lease of a session expires, in milliseconds: 0 once its end is proposed,
    /// and `None` if no lease is tracked for it.
    pub(super) fn left(&self, client: ClientId) -> Option<u64> {
        let lease = self.leases.get(&client)?;
        Some(lease.due.map_or(0, |due| due.saturating_sub(self.ticked_at).min(lease.ttl_ms)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::{Incarnation, NodeId};

    fn advance(leases: &mut Leases, elapsed: u64) {
        leases.tick(leases.ticked_at + elapsed);
    }

    fn leading(sessions: &[(u128, u64)]) -> Leases {
        let ballot = Ballot { round: 1, node: NodeId(0), incarnation: Incarnation(1) };
        let mut leases = Leases::default();
        advance(&mut leases, 1000);
        leases.enter(ballot, sessions.iter().map(|(client, ttl)| (ClientId(*client), *ttl)));
        leases
    }

    /// Fails if a lease counts from the start of the node, if a renewal does not move its expiry,
    /// or if a session without a time to live expires.
    #[test]
    fn a_lease_expires_without_renewal() {
        let mut leases = leading(&[(1, 50), (2, 80), (3, 0)]);
        advance(&mut leases, 0);
        advance(&mut leases, 49);
        assert_eq!((leases.overdue(), leases.left(ClientId(1))), (None, Some(1)));
        leases.renew(ClientId(1), 50);
        advance(&mut leases, 0);
        advance(&mut leases, 31);
        assert_eq!(leases.overdue(), Some((ClientId(2), 80)));
        assert!(leases.begin_end(ClientId(2)), "news");
        assert_eq!(leases.overdue(), None);
        advance(&mut leases, 19);
        assert_eq!(leases.overdue(), Some((ClientId(1), 50)));
        advance(&mut leases, 1_000_000);
        leases.remove(ClientId(1));
        assert_eq!((leases.overdue(), leases.left(ClientId(3))), (None, None));
    }

    /// Fails if time before a renewal shortens the lease, or if a tick revokes a proposed end.
    #[test]
    fn what_passed_until_the_next_tick_counts_for_nothing() {
        let mut leases = leading(&[(1, 50), (2, 50)]);
        leases.begin_end(ClientId(2));
        advance(&mut leases, 70);
        assert_eq!((leases.overdue(), leases.left(ClientId(1))), (None, Some(50)));
        assert_eq!(leases.left(ClientId(2)), Some(0));
        advance(&mut leases, 49);
        leases.renew(ClientId(1), 50);
        advance(&mut leases, 50);
        advance(&mut leases, 49);
        assert_eq!(leases.overdue(), None);
        advance(&mut leases, 1);
        assert_eq!(leases.overdue(), Some((ClientId(1), 50)));
    }

    /// Fails if a session is renewed after its end was proposed, if an end is proposed twice, or if
    /// leases outlast their leadership.
    #[test]
    fn what_is_to_end_is_not_renewed() {
        let mut leases = leading(&[(1, 50)]);
        assert!(leases.begin_end(ClientId(1)));
        leases.renew(ClientId(1), 50);
        assert_eq!((leases.left(ClientId(1)), leases.is_ending(ClientId(1))), (Some(0), true));
        advance(&mut leases, 100);
        assert_eq!(leases.overdue(), None);
        assert!(!leases.begin_end(ClientId(1)));
        leases.leave();
        leases.renew(ClientId(1), 50);
        assert_eq!(leases.left(ClientId(1)), None);
    }
}
