//! Ends some runs with a bare majority of survivors: all other machines stay down for ever.
//!
//! The survivors are current members with voting stores and no bit flips. They must elect a leader
//! and decide a new request. The other machines restart only in the two cases in which the protocol
//! cannot guarantee progress (see `docs/members.md`):
//!
//! - A reconfiguration is incomplete. Progress then requires that the survivors are a majority of
//!   the newest configuration that any of them knows, and hold the log up to that configuration.
//! - A disk is damaged, so that a survivor does not start, or no survivor holds a decided value.

use crate::paxos::{AcceptorState, NodeId};
use crate::sim::report::effects::Effect;
use crate::sim::world::World;

impl World {
    /// Sometimes ends the run with a bare majority, and returns whether it did. This affects a
    /// quarter of the runs with crashes, or half of them if the members change.
    ///
    /// # Panics
    ///
    /// Panics if the survivors do not elect a leader and decide.
    pub(crate) fn end_with_bare_majority(&mut self) -> bool {
        let one_in = if self.scenario.joiners > 0 { 2 } else { 4 };
        if !self.scenario.has_features() || self.rng.u8(0..one_in) > 0 {
            return false;
        }
        if self.cluster.ids().any(|node| self.cluster[node].disk.is_founding()) {
            return false;
        }
        let Some(survivors) = self.choose_survivors() else { return false };
        let (number, is_complete) =
            (self.cluster.present().number, self.checks.is_change_complete());
        let is_on = |node: &NodeId| self.cluster[*node].gone.is_none();
        let dead: Vec<_> =
            self.cluster.ids().filter(is_on).filter(|it| !survivors.contains(it)).collect();
        self.stop_faults();
        for node in &dead {
            self.crash(*node, "stays down");
            self.cluster[*node].gone = Some(
                "the simulator stopped it to test recovery with the smallest possible majority"
                    .to_owned(),
            );
        }
        for node in &survivors {
            // A node that starts must pass the rollback check with the survivors alone.
            if self.rng.bool() {
                self.crash(*node, "restarts");
            }
            self.heal(*node);
        }
        let is_stuck = |world: &World| !world.cluster.can_go_on(&survivors);
        if self.recovers(is_stuck) {
            self.parties.clients[0].issue(self.now, &mut self.parties.history);
            if self.recovers(is_stuck) {
                self.effects.insert(Effect::BareMajority);
                return true;
            }
        }
        let is_damaged = |node: &NodeId| self.cluster[*node].is_damaged();
        let was_changing = !is_complete || self.cluster.present().number != number;
        let is_excused = was_changing || survivors.iter().any(is_damaged);
        assert!(
            is_excused,
            "the majority ({}) did not recover without the other nodes:\n{}",
            Vec::from_iter(survivors.iter().map(NodeId::to_string)).join(", "),
            self.status_report()
        );
        dead.into_iter().for_each(|node| self.cluster[node].gone = None);
        false
    }

    /// Chooses a majority among the healthy members, if there are enough. Half of the time, prefers
    /// the member that lags most and the members that joined last.
    fn choose_survivors(&mut self) -> Option<Vec<NodeId>> {
        let mut sound = self.cluster.able_voters();
        sound.retain(|node| !self.divergence.may_diverge(*node));
        self.rng.shuffle(&mut sound);
        let mark = |node: &NodeId| self.cluster[*node].disk.inspect(AcceptorState::mark);
        let stalest = sound.iter().copied().min_by_key(mark)?;
        if self.rng.bool() {
            sound.sort_by_key(|node| (*node != stalest, std::cmp::Reverse(*node)));
        }
        sound.get(..self.cluster.quorum()).map(<[NodeId]>::to_vec)
    }
}
