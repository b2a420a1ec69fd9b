//! Received snapshots that take many election timeouts to write and to restore.
//!
//! A write runs on another thread, so the node goes on. A restore blocks the event loop: the node
//! is silent, and the messages of its turn leave only afterwards.
//!
//! One in three seeds has such snapshots among its faults. Half of the suitable ones end with
//! the [return of a replica](World::run_slow_return) to a cluster that is healthy and takes writes.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use fastrand::Rng;

use super::World;
use crate::node::Event;
use crate::paxos::{NodeId, Slot};
use crate::sim::faults::scenario::Scenario;
use crate::sim::report::effects::Effect;

/// The longest write or restore, in election timeouts. A source waits eight for a request.
const SLOW_ELECTIONS: u64 = 20;

/// The most slots that a log may need to be trimmed, so that a slow restore outlasts a trim.
const TRIMMED_WITHIN_SLOTS: u64 = 24;

/// The time within which a replica must fall behind the logs, or catch up, in election timeouts.
const RETURN_ELECTIONS: u64 = 10 * SLOW_ELECTIONS;

/// The durations of the writes and the restores of received snapshots.
#[derive(Debug)]
pub(crate) struct SlowRestores {
    rng: Rng,
    /// Whether the faults of the run include random durations.
    are_random: bool,
    /// Whether the run ends with the return of a replica.
    has_return: bool,
    /// The durations during such a return, in ticks.
    write_ticks: u64,
    restore_ticks: u64,
    /// The number of restores that each node has begun.
    restores: BTreeMap<NodeId, u64>,
}

impl SlowRestores {
    pub(super) fn new(seed: u64, scenario: &Scenario) -> SlowRestores {
        let mut rng = Rng::with_seed(seed ^ 0x510_3E57);
        let is_drawn = scenario.has_features();
        SlowRestores {
            are_random: is_drawn && rng.u8(0..3) == 0,
            has_return: is_drawn && rng.bool(),
            write_ticks: 0,
            restore_ticks: 0,
            restores: BTreeMap::new(),
            rng,
        }
    }

    fn restores_of(&self, node: NodeId) -> u64 {
        self.restores.get(&node).copied().unwrap_or(0)
    }
}

impl World {
    /// Returns the extra time that a node needs to write its snapshot at `slot`.
    pub(crate) fn draw_write_delay(&mut self, node: NodeId, slot: Slot) -> u64 {
        if !self.is_received(node, slot) {
            return 0;
        }
        self.slow_restores.write_ticks + self.draw_slowness()
    }

    /// Returns the time for which these events block a node, because it restores a snapshot.
    pub(super) fn draw_restore_delay<'a>(
        &mut self,
        node: NodeId,
        mut events: impl Iterator<Item = &'a Event>,
    ) -> u64 {
        let installs =
            |event: &Event| matches!(event, Event::Kept(slot, _) if self.is_received(node, *slot));
        if !events.any(installs) {
            return 0;
        }
        *self.slow_restores.restores.entry(node).or_default() += 1;
        self.slow_restores.restore_ticks + self.draw_slowness()
    }

    fn draw_slowness(&mut self) -> u64 {
        let SlowRestores { rng, are_random, .. } = &mut self.slow_restores;
        if !(self.faults && *are_random && rng.bool()) {
            return 0;
        }
        self.effects.insert(Effect::SlowRestore);
        rng.u64(0..=self.scenario.election_ticks * SLOW_ELECTIONS)
    }

    /// Whether a replica's snapshot at this slot has come from a peer. A witness restores nothing.
    fn is_received(&self, node: NodeId, slot: Slot) -> bool {
        !self.scenario.is_witness(node)
            && self.cluster.running(node).is_some_and(|it| it.applied() < slot)
    }

    /// Lets a replica return that needs a snapshot, and takes long to write or to restore it, in
    /// some runs that have [recovered](World::calm). The leader may change meanwhile.
    ///
    /// # Panics
    ///
    /// Panics if the replica needs more than one transfer, or does not catch up.
    pub(crate) fn run_slow_return(&mut self) {
        if !self.slow_restores.has_return || !self.suits_slow_return() {
            return;
        }
        let slow_ticks = self.scenario.election_ticks * SLOW_ELECTIONS;
        let slow = &mut self.slow_restores;
        let node = NodeId(slow.rng.u16(0..self.scenario.members));
        let hands_over = slow.rng.bool();
        let is_write_slow = slow.rng.u8(0..4) == 0;
        slow.write_ticks = if is_write_slow { slow_ticks } else { slow_ticks / 10 };
        slow.restore_ticks = if is_write_slow { 0 } else { slow_ticks };
        if self.return_until_write(node) {
            if hands_over {
                self.change_leader();
            }
            self.write_until_restore(node);
            let is_enough = self.catches_up_from_log(node);
            assert!(is_enough, "{node} needed a second transfer although no log has a size limit");
        }
        self.slow_restores.write_ticks = 0;
        self.slow_restores.restore_ticks = 0;
        self.calm();
    }

    /// Whether one transfer must be enough for any replica, and a short time shows that.
    fn suits_slow_return(&self) -> bool {
        let Scenario { snapshot_slots, margin_slots, log_bytes, .. } = self.scenario;
        let is_sound =
            |node| self.cluster.running(node).is_some() && !self.divergence.may_diverge(node);
        // Late copies of a replica's messages would make it seem to run during its restore.
        let has_late_copies = self.scenario.network.held > 0.0;
        // A witness trims by the snapshots of the others, and retains nothing for a receiver.
        self.scenario.witnesses.is_empty()
            && self.scenario.joiners == 0
            && self.scenario.members >= 3
            && !self.report.lost
            && self.cluster.able_voters().len() == usize::from(self.scenario.members)
            && self.cluster.ids().all(is_sound)
            && !has_late_copies
            && log_bytes == u64::MAX
            && snapshot_slots > 0
            && 2 * snapshot_slots + margin_slots <= TRIMMED_WITHIN_SLOTS
    }

    /// Stops a replica until the leader has trimmed its next slot, and starts it again. Returns
    /// true when it writes a peer's snapshot, or false if it has caught up from a log.
    fn return_until_write(&mut self, node: NodeId) -> bool {
        self.scenario.load.request_ticks = self.scenario.election_ticks / 16;
        // Chunks of a few bytes would make the transfer slower than the writes.
        self.scenario.chunk_bytes = 4096;
        let end = Slot(self.checks.decided());
        self.crash_for(node, "stays down for a long time", u64::MAX / 2);
        self.write_until("the leader to trim its log", |world| {
            let mut replicas =
                world.cluster.ids().filter_map(|it| Some(world.cluster.running(it)?.replica()));
            // A leader that retains its log for an earlier receiver may never trim it.
            replicas.any(|it| it.is_leading() && it.state().trimmed() > end)
                || world.checks.decided() > end.0 + 2 * TRIMMED_WITHIN_SLOTS
        });
        self.restart(node);
        let writes = |world: &World| {
            let pending = &world.cluster[node].pending_snapshots;
            pending.iter().any(|job| world.is_received(node, job.slot()))
        };
        self.write_until("a state transfer to end", |world| writes(world) || world.is_level(node));
        writes(self)
    }

    fn write_until_restore(&mut self, node: NodeId) {
        let before = self.slow_restores.restores_of(node);
        self.write_until("a restore to begin", |it| it.slow_restores.restores_of(node) > before);
    }

    fn change_leader(&mut self) {
        let Some(leader) = self.leader() else { return };
        if let Some(successor) = self.cluster.running(leader).and_then(|it| it.successor(None).ok())
        {
            self.arrive(leader, Event::Handover(successor));
        }
    }

    /// Runs until a replica has caught up. Returns false if it begins another restore before.
    fn catches_up_from_log(&mut self, node: NodeId) -> bool {
        let before = self.slow_restores.restores_of(node);
        let restores = |world: &World| world.slow_restores.restores_of(node) > before;
        self.write_until("the replica to catch up", |it| restores(it) || it.is_level(node));
        !restores(self)
    }

    /// Whether a node runs its event loop, and has applied all decided slots.
    fn is_level(&self, node: NodeId) -> bool {
        let decided = Slot(self.checks.decided());
        !self.cluster[node].is_busy(self.now)
            && self.cluster.running(node).is_some_and(|it| it.applied() >= decided)
    }

    /// Lets one client write, one request after the other, until a condition holds.
    fn write_until(&mut self, what: &str, holds: impl Fn(&World) -> bool) {
        let end = self.now + self.scenario.election_ticks * RETURN_ELECTIONS;
        while !holds(self) {
            assert!(
                self.now < end,
                "timed out waiting for {what}. Cluster status:\n{}",
                self.status_report()
            );
            if self.parties.clients[0].is_done() {
                self.parties.clients[0].issue(self.now, &mut self.parties.history);
            }
            self.next();
        }
    }
}
