//! Permanent faults in some runs: slow disks, partial partitions and slow links.
//!
//! The faults leave a *connected majority*: one replica, the *hub*, has two-way links to a majority
//! of healthy members. The disks of that majority may all be slow. The other members may have any
//! links, and disks of any speed. The cluster must elect a leader, decide requests, answer reads
//! and feed its subscribers while the faults last.

#[cfg(test)]
mod tests;

use crate::paxos::NodeId;
use crate::sim::faults::scenario::length;
use crate::sim::report::effects::Effect;
use crate::sim::world::World;
use crate::sim::world::client::Client;

/// The longest sync within the connected majority, and outside it, in election timeouts.
const MAJORITY_SYNC_ELECTIONS: u64 = 4;
const MINORITY_SYNC_ELECTIONS: u64 = 100;

/// The number of rounds of writes and reads. Later rounds detect an unstable leader.
const ROUNDS: usize = 3;

/// The extra time allowed for a round, as a multiple of the majority's slowest sync.
const ROUND_SYNCS: u64 = 100;

impl World {
    /// Imposes lasting faults in a third of the runs with crashes, and checks the progress under
    /// them. [`World::calm`] ends these faults.
    ///
    /// # Panics
    ///
    /// Panics if the connected majority does not serve its clients in time.
    pub(crate) fn run_with_lasting_faults(&mut self) {
        if !self.scenario.has_features() || self.rng.u8(0..3) > 0 {
            return;
        }
        self.heal_all();
        // Finish any repair or reconfiguration first: it may need members outside the majority.
        if !self.cluster.is_intact() && !self.recovers(|world| world.cluster.is_lost()) {
            return;
        }
        let Some(majority) = self.choose_connected_majority() else { return };
        self.effects.insert(Effect::LastingFaults);
        self.log(majority[0], "is the hub", || {
            let nodes = Vec::from_iter(majority.iter().map(NodeId::to_string)).join(", ");
            format!("stays connected to a majority ({nodes}) while other links may fail")
        });
        // Without late commits, a node blocks during each commit, which a real server does not.
        let has_slow_disks = self.late_commits.are_on && self.rng.u8(0..4) > 0;
        let sync_ticks = if has_slow_disks { self.slow_down_disks(&majority) } else { 0 };
        if !has_slow_disks || self.rng.bool() {
            self.cut_links_around(&majority);
        }
        if self.rng.u8(0..4) == 0 {
            self.slow_down_links();
        }
        self.disturb_leader();
        let configuration = self.cluster.present().number;
        let timeout = self.recovery_timeout() + sync_ticks * ROUND_SYNCS;
        if let Some(outsider) = self.cluster.ids().find(|node| !majority.contains(node)) {
            self.parties.redirect(outsider, &mut self.rng);
        }
        // Only one client writes at first, so that the others depend on their subscriptions.
        let is_served = self.serve_round(1, timeout)
            && (1..ROUNDS).all(|_| self.serve_round(usize::MAX, timeout));
        // A reconfiguration that was still undecided may have taken the majority away.
        assert!(
            is_served || self.cluster.present().number != configuration,
            "no progress for {timeout} ticks under persistent faults:\n{}",
            self.status_report()
        );
        // A commit in flight would outlast the end of the faults.
        for node in self.cluster.ids().filter(|_| has_slow_disks) {
            self.crash(node, "crashed to abort a slow commit");
        }
    }

    /// Chooses a majority with the hub first. Half of the choices avoid the leader.
    fn choose_connected_majority(&mut self) -> Option<Vec<NodeId>> {
        if self.cluster.ids().any(|node| self.divergence.may_diverge(node)) {
            return None;
        }
        let mut sound = self.cluster.able_voters();
        self.rng.shuffle(&mut sound);
        let avoided = self.leader().filter(|_| self.rng.bool());
        sound.sort_by_key(|node| Some(*node) == avoided);
        let hub = sound.iter().position(|node| !self.scenario.is_witness(*node))?;
        sound.swap(0, hub);
        sound.get(..self.cluster.quorum()).map(<[NodeId]>::to_vec)
    }

    /// Slows down all disks equally, or some of them, or those of the minority. Returns the
    /// longest sync within the majority.
    fn slow_down_disks(&mut self, majority: &[NodeId]) -> u64 {
        let election = self.scenario.election_ticks;
        let common = length(&mut self.rng, election * MAJORITY_SYNC_ELECTIONS);
        let (kind, mut slowest) = (self.rng.u8(0..3), 0);
        for node in self.cluster.ids() {
            let is_inside = majority.contains(&node);
            let ticks = match kind {
                0 => common,
                1 if self.rng.bool() => 0,
                1 if is_inside => common,
                _ if is_inside => 0,
                _ if self.rng.bool() => length(&mut self.rng, election * MAJORITY_SYNC_ELECTIONS),
                _ => length(&mut self.rng, election * MINORITY_SYNC_ELECTIONS),
            };
            self.log(node, "slow disk", || format!("{ticks} ticks per fsync"));
            self.cluster[node].disk.slow_down(ticks);
            slowest = slowest.max(if is_inside { ticks } else { 0 });
        }
        slowest
    }

    /// Cuts off the minority, or cuts links that the hub does not need to reach the majority.
    fn cut_links_around(&mut self, majority: &[NodeId]) {
        let (kind, is_one_way) = (self.rng.u8(0..3), self.scenario.network.one_way);
        for (one, other) in self.cluster.pairs() {
            let is_inside = majority.contains(&one) && majority.contains(&other);
            let is_needed = is_inside && (kind == 0 || [one, other].contains(&majority[0]));
            if is_needed || (kind == 1 && self.rng.bool()) {
                continue;
            }
            let spared = if is_one_way && kind == 1 { self.rng.usize(0..4) } else { 2 };
            for (at, (from, to)) in [(one, other), (other, one)].into_iter().enumerate() {
                if at != spared {
                    self.log(from, "cut", || {
                        format!("the link from {from} to {to} is down permanently")
                    });
                    self.net.cut_link(from, to);
                }
            }
        }
    }

    /// Limits the links of one node to between 16 and 64 kB in an election timeout, with a round
    /// trip of up to half an election timeout.
    fn slow_down_links(&mut self) {
        let (node, election) =
            (NodeId(self.rng.u16(0..self.cluster.count())), self.scenario.election_ticks);
        let (bytes, delay) = (self.rng.u32(16_000..=64_000), self.rng.u64(0..=election * 3 / 16));
        self.log(node, "slow links", || {
            format!("{bytes} bytes per election timeout, delay {delay} ms")
        });
        self.net.throttle(node, f64::from(bytes) / election as f64, delay);
    }

    /// Forces an election in three of four runs.
    fn disturb_leader(&mut self) {
        let away = 1 + self.rng.u64(0..self.scenario.election_ticks * 2);
        match (self.rng.u8(0..4), self.leader()) {
            (0, _) => {
                self.cluster.ids().for_each(|node| self.crash_for(node, "all nodes restart", away))
            }
            (1, Some(leader)) => self.crash_for(leader, "restarts", away),
            (2, _) => {
                let any = NodeId(self.rng.u16(0..self.cluster.count()));
                self.hand_over(any);
            }
            _ => (),
        }
    }

    /// Lets up to `active` clients write and read once. Returns whether all are served in time.
    fn serve_round(&mut self, active: usize, timeout: u64) -> bool {
        let context = self.context();
        for client in self.parties.clients.iter_mut().take(active) {
            client.issue(self.now, &mut self.parties.history);
            client.read(&context, &mut self.parties.history);
        }
        if !self.run_until(timeout, |world| world.parties.clients.iter().all(Client::is_answered)) {
            return false;
        }
        // The end is fixed, because time checks may extend the log faster than clients take turns.
        let end = self.divergence.reference().applied();
        let has_read =
            |world: &World| world.parties.clients.iter().all(|client| client.has_read(end));
        self.run_until(timeout, has_read)
    }
}
