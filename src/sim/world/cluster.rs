//! The machines of a cluster, and the members that their disks name.
//!
//! A cluster only answers questions about its machines. The world changes them. `health` tells what
//! the faults have left of the cluster.

mod health;

use std::ops::{Index, IndexMut};

use super::machine::{Machine, Running};
use crate::paxos::{Config, Incarnation, Members, NodeId, Slot, Timing};
use crate::rsm::SnapshotStore;
use crate::sim::faults::scenario::Scenario;
use crate::sim::faults::stores::{IsolatedLeader, StaleNode, Stores};

/// All machines that were ever set up, also those that have left. The index is the node id.
pub(crate) struct Cluster {
    machines: Vec<Machine>,
    /// The members in the cluster file.
    first: Members,
    /// Whether the members may change in this run. If not, no disk needs to be asked for them.
    may_change: bool,
    pub(crate) stores: Stores,
    pub(crate) stale_nodes: Vec<StaleNode>,
    /// During the turn of a stale node: the isolated leader that this node can reach, if any.
    pub(crate) stale_partner: Option<IsolatedLeader>,
}

impl Index<NodeId> for Cluster {
    type Output = Machine;

    fn index(&self, node: NodeId) -> &Machine {
        &self.machines[usize::from(node.0)]
    }
}

impl IndexMut<NodeId> for Cluster {
    fn index_mut(&mut self, node: NodeId) -> &mut Machine {
        &mut self.machines[usize::from(node.0)]
    }
}

impl Cluster {
    /// Creates a cluster without machines.
    pub(super) fn new(scenario: &Scenario) -> Cluster {
        let timing = Timing::from_election(scenario.election_ticks);
        let mut config = Config::new(NodeId(0), Incarnation(1), scenario.members, timing);
        config.witnesses = scenario.witnesses.iter().copied().map(NodeId).collect();
        Cluster {
            machines: Vec::new(),
            first: Members::first(&config),
            may_change: scenario.joiners > 0,
            stores: Stores::default(),
            stale_nodes: Vec::new(),
            stale_partner: None,
        }
    }

    /// Adds the machine with the next node id.
    pub(crate) fn add(&mut self, machine: Machine) {
        assert_eq!(machine.id.0, self.count(), "the index is the node id");
        self.stores.add(machine.disk.clone());
        self.machines.push(machine);
    }

    /// Puts a machine with a new store in the place of its node, and returns the old machine.
    pub(crate) fn replace(&mut self, machine: Machine) -> Machine {
        self.stores.add(machine.disk.clone());
        std::mem::replace(&mut self[machine.id], machine)
    }

    /// Lends a machine for a turn, beside the stores that the checks of its messages read.
    pub(super) fn machine_and_stores(&mut self, node: NodeId) -> (&mut Machine, &Stores) {
        (&mut self.machines[usize::from(node.0)], &self.stores)
    }

    pub(crate) fn count(&self) -> u16 {
        self.machines.len() as u16
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = NodeId> + use<> {
        (0..self.count()).map(NodeId)
    }

    /// Iterates over the members in the cluster file.
    pub(crate) fn founders(&self) -> impl Iterator<Item = NodeId> + use<> {
        self.ids().take(self.first.seats.len())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Machine> {
        self.machines.iter()
    }

    /// Iterates over the nodes that run.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Running> {
        self.iter().filter_map(|machine| machine.node.as_ref())
    }

    pub(crate) fn running(&self, node: NodeId) -> Option<&Running> {
        self[node].node.as_ref()
    }

    /// Iterates over the nodes that believe that they lead.
    pub(crate) fn leading(&self) -> impl Iterator<Item = NodeId> {
        let replicas = self.nodes().map(Running::replica);
        replicas.filter(|it| it.is_leading()).map(|it| it.config().node)
    }

    /// Returns the newest membership on any disk, or `None` if the membership never changed.
    pub(crate) fn newest_members(&self) -> Option<(Slot, Members)> {
        let machines = self.iter().filter(|machine| machine.gone.is_none());
        let number = |machine: &&Machine| {
            machine.disk.inspect(|disk| disk.members().map(|(_, members)| members.number))
        };
        let newest = machines.max_by_key(number)?;
        newest.disk.inspect(|disk| disk.members().map(|(since, members)| (since, members.clone())))
    }

    /// Returns the newest membership that any machine knows.
    pub(crate) fn present(&self) -> Members {
        self.newest_members().map_or_else(|| self.first.clone(), |(_, members)| members)
    }

    /// Returns the size of a majority of the present members.
    pub(crate) fn quorum(&self) -> usize {
        let voters =
            if self.may_change { self.present().voters().count() } else { self.first.seats.len() };
        voters / 2 + 1
    }

    /// Whether a node is a member at present.
    pub(crate) fn is_member(&self, node: NodeId) -> bool {
        !self.may_change || self.present().voters().any(|voter| voter == node)
    }

    /// Whether a node follows the log at present, as a member or as a learner.
    pub(crate) fn is_present(&self, node: NodeId) -> bool {
        !self.may_change || self.present().member(node).is_some()
    }

    /// Returns the two nodes with the highest ballots that consider themselves leader, lower first.
    pub(crate) fn last_two_leaders(&self) -> (Option<NodeId>, Option<NodeId>) {
        let nodes = self.nodes();
        let tenure =
            |node: &Running| Some((node.replica().tenure()?.ballot, node.replica().config().node));
        let mut leaders: Vec<_> = nodes.filter_map(tenure).collect();
        leaders.sort_unstable();
        let latest = leaders.pop().map(|(_, node)| node);
        (leaders.pop().map(|(_, node)| node), latest)
    }

    /// Whether a node has an outdated membership, and either does not vote yet or was removed.
    pub(crate) fn needs_members(&self, node: NodeId) -> bool {
        let present = self.present();
        self[node].disk.inspect(|disk| {
            let known = disk.members().map_or(0, |(_, members)| members.number);
            known < present.number && (!disk.is_fit() || present.has_removed(node))
        })
    }

    /// Whether all removed nodes have shut down, and all others know the current membership.
    pub(crate) fn members_are_settled(&self) -> bool {
        if !self.may_change {
            return true;
        }
        let present = self.present();
        self.iter().filter(|machine| machine.gone.is_none()).all(|machine| {
            let number = machine.node.as_ref().map(|it| it.replica().config().configuration());
            // A node that has missed its removal can ask only the peers that it knows.
            let is_orphan = machine.node.as_ref().is_some_and(|it| {
                !it.replica().has_left()
                    && it.replica().config().peers().all(|peer| present.has_removed(peer))
            });
            (!present.has_removed(machine.id) || is_orphan)
                && (present.member(machine.id).is_none() || number == Some(present.number))
        })
    }

    /// Whether a node knows no other member or learner.
    pub(crate) fn is_alone(&self, node: NodeId) -> bool {
        let known = self[node].disk.inspect(|log| log.members().map(|(_, it)| it.clone()));
        known.map_or(self.first.seats.len() == 1, |it| it.seats.iter().all(|it| it.id == node))
    }

    /// Whether a replaced machine is currently running in place of this node.
    pub(crate) fn is_stale(&self, node: NodeId) -> bool {
        self[node].disk.store() != self.stores.newest(node)
    }

    pub(crate) fn pairs(&self) -> Vec<(NodeId, NodeId)> {
        let above = |one: NodeId| self.ids().filter(move |other| one < *other);
        self.ids().flat_map(|one| above(one).map(move |other| (one, other))).collect()
    }

    /// Whether a node fetches a snapshot, or has paused its catch-up to write one.
    pub(crate) fn awaits_snapshot(&self) -> bool {
        self.nodes().any(|node| node.transfer().is_some() || node.replica().is_catch_up_paused())
    }

    /// Returns the highest slot that the second-newest snapshots of a quorum all cover.
    pub(crate) fn held_by_quorum(&self) -> Slot {
        let running = self.iter().filter(|machine| machine.node.is_some());
        let running = running.filter(|machine| self.is_member(machine.id));
        let older = running.filter_map(|it| Some(it.archive.kept().ok()?.get(1)?.0));
        let mut all: Vec<Slot> = older.collect();
        all.sort_unstable_by(|one, other| other.cmp(one));
        all.get(self.quorum() - 1).copied().unwrap_or_default()
    }
}
