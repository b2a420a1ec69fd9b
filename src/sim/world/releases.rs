//! Clusters whose members run different releases.
//!
//! An old member runs today's code with the protocol of its release. It takes all peers for as old
//! as itself, and the network drops the messages that either side could not know. The operator
//! upgrades old members one by one, in some runs only at the end.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::World;
use crate::paxos::{Envelope, Message, NodeId};
use crate::sim::faults::features::Feature;
use crate::sim::faults::scenario::Scenario;
use crate::sim::report::effects::Effect;
use crate::wire::protocol::{CHANGING, NEWEST, OLDEST, Since};

/// The protocols of releases 0.1.0 to 0.6.0, and the effect of a member that speaks one.
const RELEASES: [(u16, Effect); 6] = [
    (3, Effect::Release1),
    (4, Effect::Release2),
    (5, Effect::Release3),
    (6, Effect::Release4),
    (7, Effect::Release5),
    (8, Effect::Release6),
];

/// The protocol of the first release with `node --init`.
pub(crate) const FOUNDING: u16 = 5;

/// The releases that are installed on the machines.
#[derive(Debug)]
pub(crate) struct Releases {
    /// The protocol of each member that has an earlier release.
    old: BTreeMap<NodeId, u16>,
    /// The oldest protocol that any member has ever spoken.
    pub(crate) oldest: u16,
    /// The mean time between two upgrades; 0 for none.
    pub(crate) upgrade_ticks: u64,
}

impl Releases {
    pub(super) fn new(seed: u64, scenario: &Scenario) -> Releases {
        let released = scenario.process.released.iter().map(|node| (NodeId(*node), OLDEST));
        let mut old: BTreeMap<NodeId, u16> = released.collect();
        let mut upgrade_ticks = 0;
        if let Some(mut rng) = scenario.feature(Feature::OldReleases, seed) {
            // The scenario has used this generator for the choice of the members.
            let rng = &mut rng.fork();
            let draw = |rng: &mut Rng| RELEASES[rng.usize(0..RELEASES.len())].0;
            // Most clusters have one earlier release, and some have several.
            let common = draw(rng);
            for protocol in old.values_mut() {
                *protocol = if rng.u8(0..8) == 0 { draw(rng) } else { common };
            }
            if rng.bool() {
                upgrade_ticks = scenario.storm_ticks / (2 * old.len().max(1) as u64);
            }
        }
        let oldest = old.values().copied().min().unwrap_or(NEWEST);
        Releases { old, oldest, upgrade_ticks }
    }

    pub(crate) fn protocol(&self, node: NodeId) -> u16 {
        self.old.get(&node).copied().unwrap_or(NEWEST)
    }

    /// The effects of the earlier releases that are installed now.
    pub(super) fn effects(&self) -> impl Iterator<Item = Effect> {
        let is_installed = |protocol| self.old.values().any(|it| *it == protocol);
        RELEASES.into_iter().filter_map(move |(it, effect)| is_installed(it).then_some(effect))
    }
}

impl World {
    /// Whether both ends know this kind of message. Release 0.1.0 also cannot read the offer of a
    /// snapshot that names members.
    pub(crate) fn is_known(&self, envelope: &Envelope) -> bool {
        let receiver = self.releases.protocol(envelope.to);
        let names_members = || {
            matches!(envelope.message, Message::Transfer(_))
                && self.cluster[envelope.from].disk.inspect(|disk| disk.members().is_some())
        };
        envelope.is_known_to(receiver.min(self.releases.protocol(envelope.from)))
            && (receiver >= CHANGING || !names_members())
    }

    /// Restarts a node with today's release, unless it runs that already.
    pub(crate) fn upgrade(&mut self, node: NodeId) {
        if self.releases.old.remove(&node).is_some() {
            self.effects.insert(Effect::Upgrade);
            self.crash(node, "is upgraded");
        }
    }

    /// Upgrades one of the members whose protocol is below this one.
    pub(crate) fn upgrade_one_below(&mut self, protocol: u16) {
        let older = self.releases.old.iter().filter(|(_, spoken)| **spoken < protocol);
        if let Some(node) = self.rng.choice(Vec::from_iter(older.map(|(node, _)| *node))) {
            self.upgrade(node);
        }
    }
}
