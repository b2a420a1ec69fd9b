//! Faults of the files of a store, each in some of the seeds with crashes.
//!
//! - A disk *fills* with other data, and is freed later. Any write of the archive, of a snapshot,
//!   of the spilled log or of a transfer may then fail, and the node stops and starts again.
//! - Files are *damaged*, on a minority of the members: any one file at a time, or all snapshots.
//!   Damage to a spilled file may also hit a running node.
//!
//! In every seed, each tick checks the number of open files.

use std::collections::BTreeSet;

use fastrand::Rng;

use super::scenario::{Scenario, length};
use crate::paxos::NodeId;
use crate::sim::report::effects::Effect;
use crate::sim::world::World;
use crate::storage::archive::sim::UNSYNCED_MAX;

/// The mean number of each of the two faults in a run that has it.
const FAULTS: u64 = 6;

/// The most that a full disk has free.
const FREE_BYTES_MAX: u64 = 20_000;
const FREE_INODES_MAX: u64 = 200;

/// The longest time for which a disk stays full, in election timeouts.
const FULL_ELECTIONS: u64 = 8;

/// The open files of a node: segments without a sync, two snapshots, a spool, and the snapshots
/// that receivers fetch.
const DESCRIPTORS_MAX: usize = UNSYNCED_MAX + 16;

/// The rates of the faults, and their history in this run.
#[derive(Debug)]
pub(crate) struct FileFaults {
    /// The mean time between two full disks; 0 for none.
    pub(crate) fill_ticks: u64,
    /// The mean time between two attempts to damage a file; 0 for none.
    pub(crate) damage_ticks: u64,
    /// Whether any file was ever damaged. Repairs then take snapshots at slots of their own.
    pub(crate) has_damage: bool,
    /// The members that lose files to this fault.
    victims: BTreeSet<NodeId>,
    rng: Rng,
}

impl FileFaults {
    pub(crate) fn new(seed: u64, scenario: &Scenario) -> FileFaults {
        let mut rng = Rng::with_seed(seed ^ 0x00F1_1E5D);
        let is_on = scenario.has_features() && scenario.snapshot_slots > 0;
        let mut mean_ticks = |one_in| {
            let is_drawn = is_on && rng.u8(0..one_in) == 0;
            if is_drawn { scenario.storm_ticks / FAULTS } else { 0 }
        };
        let fill_ticks = mean_ticks(6);
        // Only a log with a size limit is ever spilled.
        let damage_ticks = mean_ticks(if scenario.log_bytes < u64::MAX { 4 } else { 8 });
        FileFaults { fill_ticks, damage_ticks, has_damage: false, victims: BTreeSet::new(), rng }
    }
}

impl World {
    /// Fills a node's disk for a while.
    pub(super) fn fill_disk(&mut self, node: NodeId) {
        let rng = &mut self.file_faults.rng;
        let bytes = length(rng, FREE_BYTES_MAX) - 1;
        let inodes = length(rng, FREE_INODES_MAX) - 1;
        let until = self.now + rng.u64(0..self.scenario.election_ticks * FULL_ELECTIONS);
        self.log(node, "disk fills", || format!("{bytes} bytes and {inodes} inodes left"));
        self.cluster[node].fill_disk(bytes, inodes, until);
    }

    /// Damages files of this node, or of an earlier victim if the victims would be no minority.
    pub(super) fn damage_files(&mut self, node: NodeId) {
        let FileFaults { victims, rng, .. } = &mut self.file_faults;
        if 2 * (victims.len() + 1) < usize::from(self.scenario.members) {
            victims.insert(node);
        }
        let Some(node) = rng.choice(victims.iter().copied()) else { return };
        let kind = rng.u8(0..8);
        // The checks read snapshots and segments all the time, so only a start may find those.
        if kind > 0 {
            self.crash(node, "stopped so that a file can be corrupted");
        }
        let archive = self.cluster[node].archive.clone();
        let rng = &mut self.file_faults.rng;
        let paths = match kind {
            // The newest spilled files matter most: no snapshot covers them.
            0..=2 => Vec::from_iter(archive.paths(".log").into_iter().nth_back(rng.usize(0..3))),
            3 | 4 => Vec::from_iter(rng.choice(archive.paths(".snap"))),
            // This leaves a gap below every trimmed log, as damage to an only snapshot does.
            5 | 6 => archive.paths(".snap"),
            _ => Vec::from_iter(rng.choice(archive.paths(""))),
        };
        for path in paths {
            archive.damage(&path, &mut self.file_faults.rng);
            self.file_faults.has_damage = true;
            self.effects.insert(Effect::Damage);
            self.log(node, "rot", || format!("{path} was corrupted"));
        }
    }

    /// Does at each tick what the server's other threads do: stops a node whose snapshot or spill
    /// has failed, scrubs, and measures the free space.
    ///
    /// # Panics
    ///
    /// Panics if the node has too many open files.
    pub(crate) fn watch_files(&mut self, node: NodeId) {
        self.watch_history(node);
        if let Some(change) = self.cluster[node].watch_space(self.now) {
            self.effects.insert(Effect::FullDisk);
            self.arrive(node, change);
        }
        let machine = &self.cluster[node];
        if machine.has_failed_job {
            self.crash(node, "its disk is full");
        } else if machine.node.is_some() {
            let open = machine.archive.descriptors();
            assert!(open <= DESCRIPTORS_MAX, "too many open files: {node} has {open}");
        }
    }
}
