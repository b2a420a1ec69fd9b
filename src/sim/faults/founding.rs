//! Clusters whose nodes create their own stores (`node --init`), in one of 32 seeds.
//!
//! A *founding store* is a store that `--init` creates on an empty volume. In these runs, one or
//! two volumes are lost and come back as founding stores. Such a store must never count in a quorum
//! if its node has voted before. Nodes of release 0.1.0 begin on ordinary stores.

use crate::paxos::{AcceptorState, Incarnation, NodeId};
use crate::sim::world::World;
use crate::sim::world::disk::Disk;
use crate::sim::world::event::SimEvent;

/// Whether the nodes of a drawn scenario with this seed create their own stores.
pub(crate) fn is_founding_seed(seed: u64) -> bool {
    seed % 32 == 23
}

impl World {
    fn founders(&self) -> impl Iterator<Item = NodeId> + use<> {
        (0..self.scenario.members).map(NodeId)
    }

    fn is_emptied(&self, node: NodeId) -> bool {
        self.disk(node).is_founding() && self.disk(node).store().1 > Incarnation(1)
    }

    /// Empties the volumes of one or two founding members, and may partition the two from the rest.
    /// Another founder keeps its store, since the loss is undetectable otherwise. If a volume is
    /// already emptied, usually replaces that store instead, so that the cluster makes progress.
    pub(crate) fn empty_volumes(&mut self) {
        if let Some(emptied) = self.founders().find(|node| self.is_emptied(*node))
            && self.rng.u8(0..4) > 0
        {
            return self.lose(emptied);
        }
        let mut founders: Vec<NodeId> = self.founders().collect();
        self.rng.shuffle(&mut founders);
        let Some((victims, others)) = founders.split_at_checked(self.rng.usize(1..=2)) else {
            return;
        };
        let protects = |founder: &NodeId| {
            let disk = self.disk(*founder);
            // An ordinary store may vote before all others have recorded it.
            let is_known = |victim: &NodeId| {
                let known = disk.inspect(|it| it.incarnation(*victim));
                self.disk(*victim).began_with_init() || known > Some(Incarnation::NONE)
            };
            disk.began_with_init() && !self.is_emptied(*founder) && victims.iter().all(is_known)
        };
        if !others.iter().any(protects) {
            return;
        }
        for victim in victims {
            let voted =
                |(node, it): &(NodeId, &AcceptorState)| node == victim && it.commitments() > 0;
            let has_voted = self.stores.inspect(|stores| stores.iter().any(voted));
            let seed = self.rng.u64(..);
            let disk = Disk::emptied(self.disk(*victim), seed, has_voted);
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

    /// Whether this node's founding store may wait for ever or be refused, because a founding
    /// member has lost a store or the membership may have changed.
    pub(crate) fn may_fail_to_found(&self, node: NodeId) -> bool {
        let has_lost_a_store = |founder: NodeId| {
            let (disk, machine) = (self.disk(founder), &self.machines[usize::from(founder.0)]);
            let is_damaged = disk.is_rotten() || machine.archive.is_rotten();
            is_damaged || machine.gone.is_some() || disk.store().1 > Incarnation(1)
        };
        self.disk(node).is_founding()
            && (self.scenario.joiners > 0 || self.founders().any(has_lost_a_store))
    }

    /// Stops the founders that may wait for ever, so that their stores are replaced.
    pub(crate) fn stop_failed_founders(&mut self) {
        for node in self.founders() {
            if self.may_fail_to_found(node) {
                self.crash(node, "gives up founding");
                self.machine(node).gone = Some("its founding store did not vote".to_owned());
            }
        }
    }
}
