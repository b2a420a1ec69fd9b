//! Faults of the files of a store, each in some of the seeds with crashes.
//!
//! - A disk *fills* with other data, and is freed later. Any write of the archive, of a snapshot,
//!   of the spilled log or of a transfer may then fail, and the node stops and starts again.
//! - Files are *damaged*, on a minority of the members: any one file at a time, or all snapshots.
//!   Damage to a spilled file may also hit a running node.
//!
//! In every seed, each tick checks the number of open files.

use std::collections::BTreeSet;
use std::ops::Range;

use fastrand::Rng;

use super::scenario::{Scenario, length};
use crate::node::{self, Pace, RecoveredFiles};
use crate::paxos::{NodeId, Slot};
use crate::rsm::{ArchiveStore, SnapshotStore};
use crate::sim::world::World;
use crate::sim::world::archive::without_logging;
use crate::sim::world::state_machine::SimStateMachine;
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
        let is_on = scenario.process.restart_ticks > 0 && scenario.snapshot_slots > 0;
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
        self.log(node, "disk fills", || format!("but for {bytes} bytes and {inodes} inodes"));
        self.machine(node).fill_disk(bytes, inodes, until);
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
            self.crash(node, "stops before a file is damaged");
        }
        let archive = self.machine(node).archive.clone();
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
            self.log(node, "rot", || format!("a bit of {path} flips"));
        }
    }

    /// Does at each tick what the server's other threads do: stops a node whose snapshot or spill
    /// has failed, and measures the free space.
    ///
    /// # Panics
    ///
    /// Panics if the node has too many open files.
    pub(crate) fn watch_files(&mut self, node: NodeId) {
        let now = self.now;
        let machine = self.machine(node);
        machine.watch_space(now);
        if machine.has_failed_job {
            self.crash(node, "its disk is full");
        } else if machine.node.is_some() {
            let open = machine.archive.descriptors();
            assert!(open <= DESCRIPTORS_MAX, "open files: {node} has {open}");
        }
    }

    /// The trimmed slots that a running node has yet to learn again, because of a damaged file.
    fn slots_to_repair(&self, node: NodeId) -> Range<Slot> {
        let replica = self.machines[usize::from(node.0)].node.as_ref().map(|it| it.replica());
        replica.map_or(Slot(0)..Slot(0), |it| it.decided()..it.state().trimmed())
    }

    pub(crate) fn is_repairing(&self, node: NodeId) -> bool {
        !self.slots_to_repair(node).is_empty()
    }

    /// Whether a running node has lost a trimmed slot, so that only a peer can supply it.
    pub(crate) fn has_lost_slot(&self, node: NodeId, slot: Slot) -> bool {
        let archive = &self.machines[usize::from(node.0)].archive;
        self.slots_to_repair(node).contains(&slot)
            && !archive.read_spilled(slot).is_ok_and(|commands| !commands.is_empty())
    }

    /// Whether one of these faults has cost a node its state, so that it counts as failed until the
    /// others have helped it. A full disk may make it drop that for a transfer.
    pub(crate) fn lacks_files(&self, node: NodeId) -> bool {
        let archive = &self.machines[usize::from(node.0)].archive;
        let has_dropped = || archive.has_dropped_snapshots().is_ok_and(|it| it);
        self.is_repairing(node) || self.file_faults.fill_ticks > 0 && has_dropped()
    }

    /// Whether damage has left a gap below a node's log, which no snapshot covers yet.
    pub(crate) fn has_gap_in_files(&self, node: NodeId) -> bool {
        let archive = &self.machines[usize::from(node.0)].archive;
        if !archive.is_rotten() || self.scenario.is_witness(node) {
            return false;
        }
        without_logging(|| {
            let Ok(archive) = archive.read_only() else { return false };
            let snapshots = archive.kept().unwrap_or_default();
            let files = RecoveredFiles { shelf: archive.clone_box(), snapshots, pace: Pace::NEVER };
            let machine = SimStateMachine::default();
            let replayed =
                self.disk(node).inspect(|log| node::replay::<_, ()>(log, files, machine));
            matches!(replayed, Err(node::Error::NoSnapshot(_)))
        })
    }
}
