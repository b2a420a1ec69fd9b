//! Chooses the next node to dial, when the `router` wants another connection.
//!
//! The leader comes first if a node has named one. Without a known leader, the nodes take turns,
//! starting with a random one. A node that was unreachable or fell silent is avoided for a while,
//! even if others name it as leader: they have not noticed yet that it is dead.

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;
use tokio::time::Instant;

use crate::paxos::NodeId;
use crate::wire::protocol::NEWEST;

/// The time for which an unreachable node is avoided while there are others.
const SHUN: Duration = Duration::from_millis(300);

/// The minimum time between two moves to a named leader. This pause keeps a client from moving back
/// and forth all the time between two nodes that name each other.
const MOVE_PAUSE: Duration = Duration::from_millis(20);

/// The shortest and longest wait after all nodes have failed in turn.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

/// The time for which a node is called with the older protocol that it last spoke.
const EARLIER_COUNTS: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Route {
    /// For each member: the time until which it is avoided.
    shunned_until: BTreeMap<NodeId, Option<Instant>>,
    /// For each node of an earlier release: the protocol that it spoke, and the time.
    earlier: BTreeMap<NodeId, (u16, Instant)>,
    /// The place of the next member, in ascending order of the ids.
    turn: usize,
    named: Option<NodeId>,
    moved: Option<Instant>,
    failures: usize,
    rng: Rng,
}

impl Route {
    /// Creates a route for these members, of which there is at least one. The member at the
    /// place `first` has the first turn, and `seed` decides the random waits.
    pub(crate) fn new(members: impl IntoIterator<Item = NodeId>, first: usize, seed: u64) -> Route {
        Route {
            shunned_until: members.into_iter().map(|member| (member, None)).collect(),
            earlier: BTreeMap::new(),
            turn: first,
            named: None,
            moved: None,
            failures: 0,
            rng: Rng::with_seed(seed),
        }
    }

    /// Goes over to other members.
    pub(crate) fn change(&mut self, members: impl IntoIterator<Item = NodeId>) {
        let known = |member| (member, self.shunned_until.get(&member).copied().flatten());
        self.shunned_until = members.into_iter().map(known).collect();
    }

    /// Whether a node is a member.
    pub(super) fn has(&self, node: NodeId) -> bool {
        self.shunned_until.contains_key(&node)
    }

    /// Returns the next node to connect to, and the wait before. Returns `None` if the client is
    /// `connected` to the only member.
    pub(super) fn pick(
        &mut self,
        connected: Option<NodeId>,
        now: Instant,
    ) -> Option<(NodeId, Duration)> {
        if let Some(named) = self.named.take()
            && self.has(named)
            && !self.is_shunned(named, now)
        {
            return Some((named, Duration::ZERO));
        }
        let members: Vec<NodeId> = self.shunned_until.keys().copied().collect();
        let places = (0..members.len()).map(|step| (self.turn + step) % members.len());
        let others = places.filter(|place| Some(members[*place]) != connected);
        let picked = others.min_by_key(|place| self.is_shunned(members[*place], now))?;
        self.turn = picked + 1;
        Some((members[picked], self.wait()))
    }

    /// Returns the time at which the client may move to a named leader; `None` for unknown nodes.
    pub(super) fn move_at(&self, node: NodeId, now: Instant) -> Option<Instant> {
        let shunned = *self.shunned_until.get(&node)?;
        let rested = self.moved.map_or(now, |moved| moved + MOVE_PAUSE);
        Some(rested.max(shunned.unwrap_or(now)))
    }

    /// Chooses a named leader for the next connection.
    pub(super) fn move_to(&mut self, node: NodeId, now: Instant) {
        self.named = Some(node);
        self.moved = Some(now);
    }

    /// Records that a node was unreachable or unreliable.
    pub(super) fn failed(&mut self, node: NodeId, now: Instant) {
        self.failures = self.failures.saturating_add(1);
        // The node may return with a later release.
        self.earlier.remove(&node);
        self.shun(node, now);
    }

    /// Avoids a node for a while.
    pub(super) fn shun(&mut self, node: NodeId, now: Instant) {
        if let Some(until) = self.shunned_until.get_mut(&node) {
            *until = Some(now + SHUN);
        }
    }

    /// Returns the protocol for the next connection to a node: the newest, unless the node recently
    /// refused it. An older protocol is remembered only for a short time, because the node may be
    /// upgraded.
    pub(super) fn protocol(&self, node: NodeId, now: Instant) -> u16 {
        let earlier = self.earlier.get(&node).filter(|(_, at)| now < *at + EARLIER_COUNTS);
        earlier.map_or(NEWEST, |(protocol, _)| *protocol)
    }

    /// Records that a node has greeted the client, and the protocol that it speaks.
    pub(super) fn reached(&mut self, node: NodeId, protocol: u16, now: Instant) {
        self.failures = 0;
        if protocol != self.protocol(node, now) {
            self.earlier.insert(node, (protocol, now));
        }
        if let Some(until) = self.shunned_until.get_mut(&node) {
            *until = None;
        }
    }

    /// Whether all members have failed in turn.
    pub(super) fn is_exhausted(&self) -> bool {
        self.failures >= self.shunned_until.len()
    }

    /// Whether a node has failed recently.
    pub(super) fn is_shunned(&self, node: NodeId, now: Instant) -> bool {
        let until = self.shunned_until.get(&node).copied().flatten();
        until.is_some_and(|until| until > now)
    }

    /// Returns the wait before the next connection: none in the first round, then longer in each
    /// round, with a random part so that clients do not act in step.
    fn wait(&mut self) -> Duration {
        let rounds = self.failures / self.shunned_until.len();
        if rounds == 0 {
            return Duration::ZERO;
        }
        let longest = BACKOFF.0 * 2u32.saturating_pow(rounds.min(5) as u32 - 1);
        longest.min(BACKOFF.1).mul_f64(0.5 + self.rng.f64() / 2.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(members: u16, first: usize) -> Route {
        Route::new((0..members).map(NodeId), first, 0)
    }

    fn pick(route: &mut Route, now: Instant) -> (NodeId, Duration) {
        route.pick(None, now).expect("a member")
    }

    /// Fails if a new member is never called, if a former one is, or if ids are taken for places.
    #[test]
    fn the_members_change() {
        let now = Instant::now();
        let mut route = route(3, 0);
        route.failed(NodeId(2), now);
        route.move_to(NodeId(0), now);
        route.change([2, 5, 9].map(NodeId));
        let mut picked = || pick(&mut route, now).0.0;
        assert_eq!([picked(), picked(), picked()], [5, 9, 5]);
        assert_eq!(route.move_at(NodeId(0), now), None);
        assert!(route.has(NodeId(9)) && route.move_at(NodeId(9), now).is_some());
    }

    #[test]
    fn nodes_are_called_in_turn_and_the_named_one_first() {
        let now = Instant::now();
        let mut route = route(3, 1);
        let mut picked = || pick(&mut route, now).0.0;
        assert_eq!([picked(), picked(), picked(), picked()], [1, 2, 0, 1]);
        route.move_to(NodeId(1), now);
        assert_eq!(pick(&mut route, now).0, NodeId(1));
        assert_eq!(pick(&mut route, now).0, NodeId(2), "a name counts once");
    }

    #[test]
    fn a_dead_node_is_left_alone_even_if_it_is_named() {
        let now = Instant::now();
        let mut route = route(3, 0);
        route.failed(NodeId(0), now);
        route.move_to(NodeId(0), now);
        assert_eq!(pick(&mut route, now).0, NodeId(1));
        assert_eq!(route.move_at(NodeId(0), now), Some(now + SHUN));
        let later = now + SHUN;
        route.move_to(NodeId(0), later);
        assert_eq!(pick(&mut route, later).0, NodeId(0));
    }

    #[test]
    fn two_nodes_that_name_each_other_are_not_obeyed_at_once() {
        let now = Instant::now();
        let mut route = route(2, 0);
        assert_eq!(route.move_at(NodeId(1), now), Some(now));
        route.move_to(NodeId(1), now);
        assert_eq!(route.move_at(NodeId(0), now), Some(now + MOVE_PAUSE));
        assert_eq!(route.move_at(NodeId(7), now), None, "no such node");
    }

    /// Fails if an older protocol is used for ever or after the node came back, or if each
    /// connection renews the time for which it is remembered.
    #[test]
    fn a_node_is_called_with_the_protocol_it_spoke_until_it_fails_or_time_passes() {
        let (now, node) = (Instant::now(), NodeId(1));
        let later = now + EARLIER_COUNTS;
        let mut route = route(2, 0);
        route.reached(node, 3, now);
        assert_eq!((route.protocol(node, now), route.protocol(NodeId(0), now)), (3, NEWEST));
        route.reached(node, 3, now + EARLIER_COUNTS / 2);
        assert_eq!(route.protocol(node, later), NEWEST);
        route.reached(node, 3, later);
        assert_eq!(route.protocol(node, later), 3);
        route.failed(node, later);
        assert_eq!(route.protocol(node, later), NEWEST);
    }

    #[test]
    fn waits_begin_when_everybody_failed_and_grow() {
        let now = Instant::now();
        let mut route = route(3, 0);
        route.failed(NodeId(0), now);
        route.failed(NodeId(1), now);
        assert_eq!(pick(&mut route, now).1, Duration::ZERO);
        route.failed(NodeId(2), now);
        let (_, wait) = pick(&mut route, now);
        assert!(wait > Duration::ZERO && wait <= BACKOFF.0);
        for _ in 0..1000 {
            route.failed(NodeId(0), now);
        }
        assert!(pick(&mut route, now).1 <= BACKOFF.1);
        route.reached(NodeId(1), NEWEST, now);
        assert_eq!(pick(&mut route, now).1, Duration::ZERO);
    }
}
