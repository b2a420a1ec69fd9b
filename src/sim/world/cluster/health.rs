//! What the faults have left of a cluster: whether it can go on, and which loss it can still take.

use super::Cluster;
use crate::paxos::{AcceptorState, Incarnation, NodeId, Slot};

impl Cluster {
    /// Whether no member or learner is gone for good. A leader uses a new feature only then.
    pub(crate) fn are_all_there(&self) -> bool {
        self.iter().all(|machine| machine.gone.is_none() || !self.is_present(machine.id))
    }

    /// Whether the cluster can never recover: fewer nodes than a quorum can return, or a decided
    /// value is on no disk any more.
    pub(crate) fn is_lost(&self) -> bool {
        let decided = self.iter().map(|it| it.disk.inspect(AcceptorState::mark)).max();
        self.able_voters().len() < self.quorum() || !self.is_held_below(decided.unwrap_or_default())
    }

    /// Returns the present members that can start and vote, and need no repair by the others.
    pub(crate) fn able_voters(&self) -> Vec<NodeId> {
        let present = self.present();
        let votes = |node: &NodeId| {
            let disk = &self[*node].disk;
            let is_gone = self[*node].gone.is_some();
            let is_sound =
                !disk.is_rolled_back() && !disk.is_reformatted() && !self[*node].lacks_files();
            // A new member's first store may vote once it has caught up with the log.
            let member = present.member(*node).filter(|member| member.votes);
            let may_vote = |store| disk.inspect(AcceptorState::is_fit) || disk.store().1 == store;
            !is_gone && is_sound && member.is_some_and(|member| may_vote(member.store))
        };
        self.ids().filter(votes).collect()
    }

    /// Whether every slot below `to` is still on the disk of a member or learner that can start. A
    /// value is lost once all its copies are damaged, lost or on removed nodes.
    pub(crate) fn is_held_below(&self, to: Slot) -> bool {
        let present = self.present();
        let is_on = |node: &NodeId| self[*node].gone.is_none();
        let missing = self.ids().filter(is_on).map(|node| self[node].first_missing_slot());
        let from = missing.min().unwrap_or_default();
        (from.0..to.0).map(Slot).all(|slot| {
            let holds = |it: &AcceptorState| {
                it.trimmed() > slot || (it.mark() > slot && it.vote(slot).is_some())
            };
            let mut left = present.seats.iter().map(|member| member.id).filter(|node| is_on(node));
            left.any(|node| self[node].disk.inspect(holds) && !self[node].has_lost_slot(slot))
        })
    }

    /// Whether the survivors are a majority of the newest configuration that they know, and hold
    /// every slot that they know to be decided.
    pub(crate) fn can_go_on(&self, survivors: &[NodeId]) -> bool {
        let decided = |it: &AcceptorState| it.members().map_or(Slot(0), |it| it.0).max(it.mark());
        let decided = survivors.iter().map(|node| self[*node].disk.inspect(decided)).max();
        // A survivor that has dropped its state for a transfer must get one from the others.
        let is_fetching = |node: &NodeId| self[*node].lacks_files() && !self[*node].is_repairing();
        // The others must be able to repair one damaged survivor, unless one of them is a witness.
        let has_witness = survivors.iter().any(|node| self[*node].is_witness);
        let is_repairable = !has_witness && survivors.iter().any(|node| self[*node].is_repairing());
        let able = self.able_voters().len() + usize::from(is_repairable);
        let are_all_on = survivors.iter().all(|node| self[*node].gone.is_none());
        let has_quorum = able >= self.quorum() || are_all_on && survivors.iter().any(is_fetching);
        has_quorum && self.is_held_below(decided.unwrap_or_default())
    }

    /// Whether the faults so far have left all stores, states and members as they were.
    pub(crate) fn is_intact(&self) -> bool {
        let is_intact = |node: NodeId| {
            let disk = &self[node].disk;
            disk.store().1 == Incarnation(1) && !disk.is_founding() && !self[node].is_damaged()
        };
        !self.may_change
            && self.able_voters().len() == self.first.seats.len()
            && self.ids().all(is_intact)
    }

    /// Whether enough peers can help to replace this node's store. No store may be lost while
    /// another is rolled back, since only the peers' records reveal the rollback.
    pub(crate) fn may_lose(&self, node: NodeId) -> bool {
        self.is_member(node)
            && self.fit_others(node) >= self.quorum()
            && !self.ids().any(|other| other != node && self[other].disk.is_rolled_back())
    }

    /// Counts the other members that can help to replace this node's store.
    pub(crate) fn fit_others(&self, node: NodeId) -> usize {
        let is_fit = |other: &NodeId| {
            let is_reformatted = self[*other].disk.is_reformatted();
            let is_fit = self[*other].disk.inspect(AcceptorState::is_fit);
            let is_founding = self[*other].disk.is_founding();
            !is_reformatted && !is_founding && is_fit && self.is_member(*other)
        };
        self.others(node).filter(is_fit).count()
    }

    /// Iterates over the other nodes, except those that have ended for good.
    pub(crate) fn others(&self, node: NodeId) -> impl Iterator<Item = NodeId> {
        let is_on = |other: &NodeId| self[*other].gone.is_none();
        self.ids().filter(move |other| *other != node && is_on(other))
    }

    pub(crate) fn is_emptied(&self, node: NodeId) -> bool {
        self[node].disk.is_founding() && self[node].disk.store().1 > Incarnation(1)
    }

    /// Whether this node's founding store may wait for ever or be refused, because a founding
    /// member has lost a store or the membership may have changed.
    pub(crate) fn may_fail_to_found(&self, node: NodeId) -> bool {
        let has_lost_a_store = |founder: NodeId| {
            let machine = &self[founder];
            machine.is_damaged()
                || machine.gone.is_some()
                || machine.disk.store().1 > Incarnation(1)
        };
        self[node].disk.is_founding() && (self.may_change || self.founders().any(has_lost_a_store))
    }

    /// Whether these stores must give a complete backup: they are a majority, each has voted, the
    /// membership never changed, and no store lost data.
    pub(crate) fn suffices_for_backup(&self, nodes: &[NodeId]) -> bool {
        let is_intact = |node: NodeId| {
            let disk = &self[node].disk;
            let is_first = disk.store().1 == Incarnation(1) && !disk.is_rolled_back();
            is_first && !self[node].is_damaged()
        };
        let has_voted = |node: &NodeId| self[*node].disk.inspect(|it| it.commitments() > 0);
        !self.may_change
            && nodes.len() >= self.quorum()
            && nodes.iter().all(has_voted)
            && self.ids().all(is_intact)
    }
}
