//! The simulated network between nodes. Links deliver in order, except for duplicates.
//!
//! A link is one direction of a TCP connection, so its messages arrive in order. A *late* duplicate
//! arrives outside that order, like a retransmission over a new connection.
//!
//! A link with a bandwidth transmits one message after the other, so heartbeats wait behind large
//! messages. It loses a message if its queue is too long.

use fastrand::Rng;

use super::slow_links::Chunks;
use crate::paxos::{Envelope, Message, NodeId};
use crate::sim::faults::late_duplicates::LateDuplicates;
use crate::sim::faults::scenario;
use crate::wire::codec;

#[derive(Debug)]
pub(crate) struct Net {
    members: u16,
    scenario: scenario::Network,
    election_ticks: u64,
    links: Vec<Link>,
    pub(crate) chunks: Chunks,
    pub(crate) late_duplicates: LateDuplicates,
}

/// The arrival times of a message and of its parts.
#[derive(Debug, Default)]
pub(crate) struct Route {
    /// The arrival of each copy: one, unless the message is lost or duplicated.
    pub(crate) arrivals: Vec<u64>,
    /// The times at which the transport reports that a part of the message has arrived.
    pub(crate) partial: Vec<u64>,
}

#[derive(Clone, Debug, Default)]
struct Link {
    absent: bool,
    /// The time until which the link loses every message.
    cut_until: u64,
    /// The time until which the link holds back every message.
    clogged_until: u64,
    /// The arrival time of the last message on the link.
    last: u64,
    throttle: Option<Throttle>,
}

/// The limits of a slow link.
#[derive(Clone, Copy, Debug)]
struct Throttle {
    bytes_per_tick: f64,
    /// The delay that the link adds to that of the scenario.
    delay_ticks: u64,
    /// The time at which the link has transmitted its queue.
    idle_at: f64,
}

/// The maximum time that a message waits in the queue of a slow link, in election timeouts.
const QUEUE_ELECTIONS: u64 = 16;

/// The maximum delay of duplicates of campaign and voting messages, in election timeouts.
const HELD_ELECTIONS: u64 = 40;

/// The share of lost messages up to which a link counts as healthy.
const HARMLESS_LOSS: f64 = 0.02;

impl Net {
    pub(crate) fn new(members: u16, election_ticks: u64, scenario: scenario::Network) -> Net {
        let links = vec![Link::default(); usize::from(members) * usize::from(members)];
        let late_duplicates = LateDuplicates::new(scenario.kept);
        Net { members, scenario, election_ticks, links, chunks: Chunks::default(), late_duplicates }
    }

    /// Draws the bandwidth of a seed. In every fourth seed, the links of one node carry 4 to 64 kB
    /// in an election timeout. A network without faults has no such limit.
    pub(crate) fn with_bandwidth(mut self, seed: u64) -> Net {
        let rng = &mut Rng::with_seed(seed ^ 0xBA2D_71D7);
        // Each drawn scenario has a duration for cuts, even if it has no cuts.
        let is_drawn = self.scenario.heal_ticks > 0;
        if is_drawn && rng.u8(0..4) == 0 {
            let bytes_per_tick = 4000.0 * 16f64.powf(rng.f64()) / self.election_ticks as f64;
            self.throttle(NodeId(rng.u16(0..self.members)), bytes_per_tick, 0);
        }
        self
    }

    /// Limits the bandwidth of each link to and from a node, and adds a delay.
    pub(crate) fn throttle(&mut self, node: NodeId, bytes_per_tick: f64, delay_ticks: u64) {
        let throttle = Some(Throttle { bytes_per_tick, delay_ticks, idle_at: 0.0 });
        for peer in (0..self.members).map(NodeId) {
            self.link(node, peer).throttle = throttle;
            self.link(peer, node).throttle = throttle;
        }
    }

    /// Sends a message over its link.
    ///
    /// # Panics
    ///
    /// Panics if the message makes a transfer send more than 1.5 times its size.
    pub(crate) fn route(&mut self, rng: &mut Rng, departs: u64, envelope: &Envelope) -> Route {
        let Network { loss, duplicates, held, delay_ticks } = self.now();
        let election_ticks = self.election_ticks;
        let late_ticks = election_ticks * HELD_ELECTIONS;
        let link = self.link(envelope.from, envelope.to);
        let mut route = Route::default();
        if link.absent {
            return route;
        }
        if link.cut_until <= departs
            && !(loss > 0.0 && rng.f64() < loss)
            && let Some((first, last)) = link.transmit(departs, envelope, election_ticks)
        {
            let delay = 1 + rng.u64(0..delay_ticks);
            let begins = link.last.max(link.clogged_until).max(first + delay);
            link.last = begins.max(last + delay);
            let interval = election_ticks / 16;
            route.partial.extend((begins..link.last).filter(|at| at.is_multiple_of(interval)));
            route.arrivals.push(link.last);
            self.chunks.count(envelope);
        }
        if duplicates > 0.0 && rng.f64() < duplicates {
            self.chunks.exempt(envelope);
            route.arrivals.push(departs + 1 + rng.u64(0..late_ticks / 10));
        }
        let is_vote = matches!(
            envelope.message,
            Message::Promise(_) | Message::Accepted(_) | Message::Prepare(_) | Message::Accept(_)
        );
        if is_vote && held > 0.0 && rng.f64() < held {
            // Delays cover two orders of magnitude, because slightly late messages do the most
            // harm.
            let late = late_ticks as f64 * 10f64.powf(-2.0 * rng.f64());
            route.arrivals.push(departs + 1 + late as u64);
        }
        route
    }

    /// Whether a link carries messages now without holding them back.
    pub(crate) fn is_open(&self, from: NodeId, to: NodeId, now: u64) -> bool {
        let link = &self.links[usize::from(from.0 * self.members + to.0)];
        !link.absent && link.cut_until.max(link.clogged_until) <= now
    }

    /// Whether the links between two nodes are open and fast, and lose next to nothing.
    pub(crate) fn is_healthy(&self, one: NodeId, other: NodeId, now: u64) -> bool {
        let is_fast = self.links[usize::from(one.0 * self.members + other.0)].throttle.is_none();
        is_fast
            && self.scenario.loss <= HARMLESS_LOSS
            && self.is_open(one, other, now)
            && self.is_open(other, one, now)
    }

    /// Returns the delay of a message between a client and a node, or `None` if it is lost.
    pub(crate) fn client_delay(&self, rng: &mut Rng) -> Option<u64> {
        let lost = self.scenario.loss > 0.0 && rng.f64() < self.scenario.loss;
        (!lost).then(|| 1 + rng.u64(0..self.scenario.delay_ticks))
    }

    /// Cuts a node off from all others until the given time.
    pub(crate) fn isolate(&mut self, lone: NodeId, until: u64) {
        self.cut_where(until, |from, to| from == lone.0 || to == lone.0);
    }

    /// Cuts two nodes off from all others until the given time. They still reach each other.
    pub(crate) fn isolate_pair(&mut self, pair: [NodeId; 2], until: u64) {
        let is_inside = |node| pair.contains(&NodeId(node));
        self.cut_where(until, |from, to| is_inside(from) != is_inside(to));
    }

    /// Cuts one direction of a link until the network heals.
    pub(crate) fn cut_link(&mut self, from: NodeId, to: NodeId) {
        self.link(from, to).cut_until = u64::MAX;
    }

    pub(crate) fn rejoin(&mut self, node: NodeId) {
        self.cut_where(0, |from, to| from == node.0 || to == node.0);
    }

    /// Holds back all messages to a node until the given time.
    pub(crate) fn clog_into(&mut self, node: NodeId, until: u64) {
        let members = self.members;
        for (at, link) in self.links.iter_mut().enumerate() {
            if at as u16 % members == node.0 {
                link.clogged_until = until;
            }
        }
    }

    /// Cuts some links for a while: a node, a group, or single directions. Returns a description.
    pub(crate) fn cut(&mut self, rng: &mut Rng, lone: NodeId, until: u64) -> &'static str {
        let one_way = self.scenario.one_way;
        match rng.u8(0..4) {
            0 => {
                let lone = lone.0;
                let (off, on) = if one_way { (rng.bool(), true) } else { (true, true) };
                self.cut_where(until, |from, to| (from == lone && on) || (to == lone && off));
                "one node is cut off"
            }
            1 => {
                let side = rng.u16(..);
                let split = |from: u16, to: u16| (side >> from & 1) != (side >> to & 1);
                let inward = |from: u16| !one_way || side >> from & 1 == 0;
                self.cut_where(until, |from, to| split(from, to) && inward(from));
                "the cluster is partitioned"
            }
            2 => {
                // One node is a bridge: the only node connected to both groups.
                let (side, bridge) = (rng.u16(..), rng.u16(0..self.members));
                self.cut_where(until, |from, to| {
                    from != bridge && to != bridge && (side >> from & 1) != (side >> to & 1)
                });
                "two groups of nodes are connected only through one node"
            }
            _ => {
                let cut: Vec<bool> = self.links.iter().map(|_| rng.bool()).collect();
                let members = self.members;
                self.cut_where(until, |from, to| {
                    let (low, high) =
                        if one_way { (from, to) } else { (from.min(to), from.max(to)) };
                    cut[usize::from(low * members + high)]
                });
                "random links are down"
            }
        }
    }

    /// Makes one random link hold back all messages until the given time.
    pub(crate) fn clog(&mut self, rng: &mut Rng, until: u64) {
        let at = rng.usize(0..self.links.len());
        self.links[at].clogged_until = until;
    }

    /// Removes all links for which `exists` is false.
    #[cfg(test)]
    pub(crate) fn retain_links(&mut self, exists: impl Fn(u16, u16) -> bool) {
        let members = self.members;
        for (at, link) in self.links.iter_mut().enumerate() {
            let at = at as u16;
            link.absent = !exists(at / members, at % members);
        }
    }

    #[cfg(test)]
    pub(crate) fn set_loss(&mut self, share: f64) {
        self.scenario.loss = share;
    }

    /// Ends all faults of the network, and limits its delays.
    pub(crate) fn heal(&mut self, election_ticks: u64) {
        for link in &mut self.links {
            link.cut_until = 0;
            link.clogged_until = 0;
            link.throttle = None;
        }
        self.late_duplicates.stop();
        self.scenario.loss = 0.0;
        self.scenario.duplicates = 0.0;
        self.scenario.held = 0.0;
        self.scenario.delay_ticks = self.scenario.delay_ticks.min(1 + election_ticks / 16);
    }

    fn now(&self) -> Network {
        let scenario::Network { loss, duplicates, held, delay_ticks, .. } = self.scenario;
        Network { loss, duplicates, held, delay_ticks }
    }

    fn link(&mut self, from: NodeId, to: NodeId) -> &mut Link {
        &mut self.links[usize::from(from.0 * self.members + to.0)]
    }

    fn cut_where(&mut self, until: u64, is_cut: impl Fn(u16, u16) -> bool) {
        let members = self.members;
        for (at, link) in self.links.iter_mut().enumerate() {
            let at = at as u16;
            if is_cut(at / members, at % members) {
                link.cut_until = until;
            }
        }
    }
}

impl Link {
    /// Returns the arrival times of the first and the last byte of a message, without the delay of
    /// the scenario. Returns `None` if the queue is full.
    fn transmit(&mut self, departs: u64, envelope: &Envelope, election: u64) -> Option<(u64, u64)> {
        let Some(throttle) = &mut self.throttle else { return Some((departs, departs)) };
        let begins = throttle.idle_at.max(departs as f64);
        if begins as u64 > departs + election * QUEUE_ELECTIONS {
            return None;
        }
        throttle.idle_at = begins + codec::encode(envelope).len() as f64 / throttle.bytes_per_tick;
        Some((begins as u64 + throttle.delay_ticks, throttle.idle_at as u64 + throttle.delay_ticks))
    }
}

/// The settings that apply to every link at this moment.
struct Network {
    loss: f64,
    duplicates: f64,
    held: f64,
    delay_ticks: u64,
}
