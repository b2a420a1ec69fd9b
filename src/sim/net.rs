//! The simulated network between nodes. Links deliver in order, except for duplicates.
//!
//! A link is one direction of a TCP connection, so its messages arrive in order. A *late* duplicate
//! arrives outside that order, like a retransmission over a new connection.

use fastrand::Rng;

use super::weather;
use crate::paxos::{Envelope, Message, NodeId};

#[derive(Debug)]
pub(super) struct Net {
    members: u16,
    weather: weather::Network,
    /// The maximum delay of a late duplicate.
    late_ticks: u64,
    links: Vec<Link>,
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
}

/// The maximum delay of duplicates of campaign and voting messages, in election timeouts.
const HELD_ELECTIONS: u64 = 40;

impl Net {
    pub(super) fn new(members: u16, election_ticks: u64, weather: weather::Network) -> Net {
        let links = vec![Link::default(); usize::from(members) * usize::from(members)];
        Net { members, weather, late_ticks: election_ticks * HELD_ELECTIONS, links }
    }

    /// Returns the arrival times of all copies of a message: one, unless it is lost or duplicated.
    pub(super) fn route(&mut self, rng: &mut Rng, departs: u64, envelope: &Envelope) -> Vec<u64> {
        let Network { loss, duplicates, held, delay_ticks } = self.now();
        let late_ticks = self.late_ticks;
        let link = self.link(envelope.from, envelope.to);
        let mut arrivals = Vec::with_capacity(1);
        if !link.absent && link.cut_until <= departs && !(loss > 0.0 && rng.f64() < loss) {
            let delay = 1 + rng.u64(0..delay_ticks);
            link.last = link.last.max(link.clogged_until).max(departs + delay);
            arrivals.push(link.last);
        }
        if link.absent {
            return arrivals;
        }
        if duplicates > 0.0 && rng.f64() < duplicates {
            arrivals.push(departs + 1 + rng.u64(0..late_ticks / 10));
        }
        let is_vote = matches!(
            envelope.message,
            Message::Promise(_) | Message::Accepted(_) | Message::Prepare(_) | Message::Accept(_)
        );
        if is_vote && held > 0.0 && rng.f64() < held {
            // Delays cover two orders of magnitude, because slightly late messages do the most
            // harm.
            let late = late_ticks as f64 * 10f64.powf(-2.0 * rng.f64());
            arrivals.push(departs + 1 + late as u64);
        }
        arrivals
    }

    /// Returns the delay of a message between a client and a node, or `None` if it is lost.
    pub(super) fn client_delay(&self, rng: &mut Rng) -> Option<u64> {
        let lost = self.weather.loss > 0.0 && rng.f64() < self.weather.loss;
        (!lost).then(|| 1 + rng.u64(0..self.weather.delay_ticks))
    }

    /// Cuts a node off from all others until the given time.
    pub(super) fn isolate(&mut self, lone: NodeId, until: u64) {
        self.cut_where(until, |from, to| from == lone.0 || to == lone.0);
    }

    /// Cuts two nodes off from all others until the given time. They still reach each other.
    pub(super) fn isolate_pair(&mut self, pair: [NodeId; 2], until: u64) {
        let is_inside = |node| pair.contains(&NodeId(node));
        self.cut_where(until, |from, to| is_inside(from) != is_inside(to));
    }

    pub(super) fn rejoin(&mut self, node: NodeId) {
        self.cut_where(0, |from, to| from == node.0 || to == node.0);
    }

    /// Holds back all messages to a node until the given time.
    pub(super) fn clog_into(&mut self, node: NodeId, until: u64) {
        let members = self.members;
        for (at, link) in self.links.iter_mut().enumerate() {
            if at as u16 % members == node.0 {
                link.clogged_until = until;
            }
        }
    }

    /// Cuts some links for a while: a node, a group, or single directions. Returns a description.
    pub(super) fn cut(&mut self, rng: &mut Rng, lone: NodeId, until: u64) -> &'static str {
        let one_way = self.weather.one_way;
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
                "the cluster is split"
            }
            2 => {
                // One node is a bridge: the only node connected to both groups.
                let (side, bridge) = (rng.u16(..), rng.u16(0..self.members));
                self.cut_where(until, |from, to| {
                    from != bridge && to != bridge && (side >> from & 1) != (side >> to & 1)
                });
                "one node bridges two groups"
            }
            _ => {
                let cut: Vec<bool> = self.links.iter().map(|_| rng.bool()).collect();
                let members = self.members;
                self.cut_where(until, |from, to| {
                    let (low, high) =
                        if one_way { (from, to) } else { (from.min(to), from.max(to)) };
                    cut[usize::from(low * members + high)]
                });
                "links are cut at random"
            }
        }
    }

    /// Makes one random link hold back all messages until the given time.
    pub(super) fn clog(&mut self, rng: &mut Rng, until: u64) {
        let at = rng.usize(0..self.links.len());
        self.links[at].clogged_until = until;
    }

    /// Removes all links for which `exists` is false.
    #[cfg(test)]
    pub(super) fn keep_only(&mut self, exists: impl Fn(u16, u16) -> bool) {
        let members = self.members;
        for (at, link) in self.links.iter_mut().enumerate() {
            let at = at as u16;
            link.absent = !exists(at / members, at % members);
        }
    }

    #[cfg(test)]
    pub(super) fn set_loss(&mut self, share: f64) {
        self.weather.loss = share;
    }

    /// Ends all faults of the network, and limits its delays.
    pub(super) fn heal(&mut self, election_ticks: u64) {
        for link in &mut self.links {
            link.cut_until = 0;
            link.clogged_until = 0;
        }
        self.weather.loss = 0.0;
        self.weather.duplicates = 0.0;
        self.weather.held = 0.0;
        self.weather.delay_ticks = self.weather.delay_ticks.min(1 + election_ticks / 16);
    }

    fn now(&self) -> Network {
        let weather::Network { loss, duplicates, held, delay_ticks, .. } = self.weather;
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

/// The settings that apply to every link at this moment.
struct Network {
    loss: f64,
    duplicates: f64,
    held: f64,
    delay_ticks: u64,
}
