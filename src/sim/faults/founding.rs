//! Clusters whose nodes create their own stores (`node --init`).
//!
//! A *founding store* is a store that `--init` creates on an empty volume. In these runs, one or
//! two volumes are lost and come back as founding stores. Such a store must never count in a quorum
//! if its node has voted before.

use crate::paxos::{AcceptorState, Incarnation, NodeId};
use crate::sim::report::effects::Effect;
use crate::sim::world::World;
use crate::sim::world::disk::Disk;
use crate::sim::world::event::SimEvent;

impl World {
    /// Empties the volumes of one or two founding members, and may partition the two from the rest.
    /// Another founder keeps its store, since the loss is undetectable otherwise. If a volume is
    /// already emptied, usually replaces that store instead, so that the cluster makes progress.
    pub(crate) fn empty_volumes(&mut self) {
        if let Some(emptied) = self.cluster.founders().find(|node| self.cluster.is_emptied(*node))
            && self.rng.u8(0..4) > 0
        {
            return self.lose(emptied);
        }
        let mut founders: Vec<NodeId> = self.cluster.founders().collect();
        self.rng.shuffle(&mut founders);
        let Some((victims, others)) = founders.split_at_checked(self.rng.usize(1..=2)) else {
            return;
        };
        let protects = |founder: &NodeId| {
            let disk = &self.cluster[*founder].disk;
            // An ordinary store may vote before all others have recorded it.
            let is_known = |victim: &NodeId| {
                let known = disk.inspect(|it| it.incarnation(*victim));
                self.cluster[*victim].disk.began_with_init() || known > Some(Incarnation::NONE)
            };
            disk.began_with_init()
                && !self.cluster.is_emptied(*founder)
                && victims.iter().all(is_known)
        };
        if !others.iter().any(protects) {
            return;
        }
        self.effects.insert(Effect::EmptiedVolume);
        for victim in victims {
            let voted =
                |(node, it): &(NodeId, &AcceptorState)| node == victim && it.commitments() > 0;
            let has_voted = self.cluster.stores.inspect(|stores| stores.iter().any(voted));
            let seed = self.rng.u64(..);
            let disk = Disk::emptied(&self.cluster[*victim].disk, seed, has_voted);
            self.put(*victim, disk, seed, false);
        }
        if let [one, other] = *victims
            && self.rng.u8(0..4) > 0
        {
            let started = self.now + self.scenario.process.restart_ticks;
            let until = started + self.scenario.election_ticks * self.rng.u64(2..12);
            self.net.isolate_pair([one, other], until);
            // Either node may restart during the partition.
            for node in [one, other] {
                let later = self.rng.u64(0..until - self.now);
                self.plan(later, SimEvent::End(node));
            }
        }
    }

    /// Stops the founders that may wait for ever, so that their stores are replaced.
    pub(crate) fn stop_failed_founders(&mut self) {
        for node in self.cluster.founders() {
            if self.cluster.may_fail_to_found(node) {
                self.crash(node, "gave up on bootstrapping the cluster");
                self.cluster[node].gone = Some(
                    "the node never became a voting member during cluster bootstrap".to_owned(),
                );
            }
        }
    }
}
