//! Restarts a node on its disk and snapshots, which may be damaged. Checks that the node uses no
//! damaged data, and that it starts unless the damage is beyond repair.

use std::sync::Arc;

use super::scenario::Scenario;
use crate::node::{self, Node, Pace, StoredFiles};
use crate::paxos::{AcceptorState, Config, NodeId, Slot, Timing};
use crate::rsm::{ArchiveError, ArchiveStore, SnapshotStore};
use crate::sim::world::World;
use crate::sim::world::event::SimEvent;
use crate::storage::archive::sim::is_disk_full;

impl World {
    /// Starts a node, unless it already runs or is gone for good.
    pub(crate) fn restart(&mut self, node: NodeId) {
        let index = usize::from(node.0);
        if self.machines[index].node.is_some() || self.machines[index].gone.is_some() {
            return;
        }
        self.sometimes_check_backup();
        let may_crash = self.faults && self.scenario.disk.power > 0.0 && self.rng.u8(0..4) == 0;
        if may_crash {
            self.machines[index].archive.plan_crash();
        }
        let timing = Timing::from_election(self.scenario.election_ticks);
        let (_, incarnation) = self.disks[index].store();
        let mut config = Config::new(node, incarnation, self.scenario.members, timing);
        config.seed = self.rng.u64(..);
        config.limits.window_runs = self.scenario.load.window_runs;
        config.witnesses = self.scenario.witnesses.iter().copied().map(NodeId).collect();
        if self.faults {
            config.skip_slots = self.scenario.load.skip_slots.iter().copied().map(Slot).collect();
        }
        let files = self.recovered_files(node);
        let machine =
            self.divergence.machine(node, self.rollout.program(node), self.checks.decided());
        let disk = self.disks[index].clone();
        let opened = files
            .map_err(|error| Arc::new(error).into())
            .and_then(|files| Node::open_streaming(config, disk, files, machine));
        if let Err(node::Error::Shelf(error)) = &opened
            && (is_disk_full(error) || may_crash && matches!(**error, ArchiveError::Io { .. }))
        {
            self.machines[index].archive.crash(None);
            self.log(node, "ends", || "while it starts".to_owned());
            let away = 1 + self.rng.u64(0..self.scenario.process.restart_ticks.max(1));
            return self.plan(away, SimEvent::Restart(node));
        }
        if opened.as_ref().is_err_and(|error| self.upgrade_if_outdated(node, error)) {
            self.machines[index].archive.cancel_crash();
            return self.plan(1, SimEvent::Restart(node));
        }
        let disk = &self.disks[index];
        let verdict = match &opened {
            Ok(opened) => {
                let found = opened.replica().state();
                let lacks = disk.lacks(found);
                let is_repaired = lacks.is_some() && disk.is_repair_of(found);
                self.report.mended += u64::from(is_repaired);
                lacks.filter(|_| !is_repaired)
            }
            Err(error) => Some(error.to_string()),
        };
        match (opened, verdict) {
            (Ok(mut opened), None) => {
                let is_excused = !opened.is_repairing() || self.machines[index].archive.is_rotten();
                assert!(is_excused, "{node} lacks trimmed slots on a disk that only crashed");
                if let Some(observer) = self.trace.observer(disk.store(), self.late_commits.are_on)
                {
                    opened.listen(observer);
                }
                if self.scenario.snapshot_slots > 0 {
                    let is_limited = self.scenario.log_bytes < u64::MAX;
                    opened.keep_log_within(self.scenario.log_bytes);
                    if is_limited && self.has_late_snapshots && self.divergence.freezes() {
                        opened.treat_snapshots_as_large();
                    }
                }
                if self.leaps.are_on() {
                    opened.start_reports(self.wall_clock(node));
                }
                self.log(node, "starts", String::new);
                self.checks.on_restart(node, &self.disks[index], opened.replica().state());
                self.checks.after(&opened, &self.disks[index]);
                self.divergence.on_restart(&opened, &self.checks);
                self.snapshot_schedule.on_restart(&opened);
                self.machines[index].start(opened, self.now);
                for late in self.late_duplicates.late(&mut self.rng, node) {
                    let delay = 1 + self.rng.u64(0..self.scenario.election_ticks);
                    self.plan(delay, SimEvent::Deliver(Box::new(late)));
                }
                self.inform(node);
            }
            (opened, verdict) => {
                let why = verdict.unwrap_or_default();
                let (refused, disk) = (opened.is_err(), &self.disks[index]);
                let archive = &self.machines[index].archive;
                let is_rotten = disk.is_rotten() || archive.is_rotten();
                assert!(is_rotten, "{node} refuses a disk that only crashed: {why}");
                let is_final =
                    disk.is_rotten() || archive.has_rotten_segment() || self.is_alone(node);
                assert!(is_final, "{node} refuses damage that its peers can repair: {why}");
                let noticed = refused || disk.is_damage_undetectable();
                assert!(noticed, "{node} votes from a disk that has lost something: {why}");
                self.log(node, "stays away", || why.clone());
                self.report.refused += 1;
                self.machines[index].archive.cancel_crash();
                self.machines[index].gone = Some(why);
            }
        }
    }

    /// Whether a node knows no other member or learner.
    fn is_alone(&self, node: NodeId) -> bool {
        let known = self.disk(node).inspect(|log| log.members().map(|(_, it)| it.clone()));
        known.map_or(self.scenario.members == 1, |it| it.seats.iter().all(|it| it.id == node))
    }

    /// Returns the archive and snapshots of a node, and its settings for snapshots.
    fn recovered_files(&mut self, node: NodeId) -> Result<StoredFiles, ArchiveError> {
        let pace = match self.scenario.snapshot_slots {
            0 => Pace::NEVER,
            snapshot_slots => Pace {
                snapshot_slots,
                margin_slots: self.rng.u64(0..=self.scenario.margin_slots),
                chunk_bytes: self.scenario.chunk_bytes as usize,
                ..Pace::NEVER
            },
        };
        let Scenario { checkpoint_slots, witness_log_slots, .. } = self.scenario;
        let pace = Pace { checkpoint_slots, witness_log_slots, ..pace };
        let archive = &self.machines[usize::from(node.0)].archive;
        archive.open(|| self.disk(node).inspect(AcceptorState::clone))?;
        Ok(StoredFiles { archive: archive.clone_box(), snapshots: archive.stored()?, pace })
    }
}
