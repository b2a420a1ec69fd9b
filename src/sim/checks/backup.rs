//! Simulates a power cut of all machines, and makes a backup from their stores with the code of
//! `backup --from-store`. The run itself goes on undisturbed.
//!
//! A backup that reports no missing writes must hold every slot that any node has applied, and so
//! every acknowledged write. A majority's stores must give such a complete backup, unless the
//! members have changed or a store was lost or damaged. A restore must give back all of it.

use fastrand::Rng;

use crate::paxos::{AcceptorState, Command, NodeId, TimeCheck};
use crate::rsm::{Executor, StateMachine};
use crate::sim::world::World;
use crate::sim::world::machine::Machine;
use crate::sim::world::state_machine::SimStateMachine;
use crate::storage::wal::Identity;
use crate::tools::backup::{Log, NOTHING_IN_COMMON, Stores, StoresError};

/// Restores a backup, and lets the new cluster begin ten years later.
///
/// # Panics
///
/// Panics if that cuts an entry, or expires a key or a producer.
fn check_restore(mut executor: Executor<SimStateMachine>) {
    const LATER_MS: u64 = 3650 * 86_400_000;
    let kept =
        |it: &Executor<SimStateMachine>| (it.archive().first(), it.machine().expiring_rows());
    let before = kept(&executor);
    let mut snapshot = executor.snapshot();
    snapshot.clear_aging();
    snapshot.mark_restored(false);
    executor.restore(&snapshot);
    let time_ms = snapshot.time_ms + LATER_MS;
    let check = TimeCheck { time_ms, previous: None, elapsed_ms: 0, order: None };
    executor.apply(executor.applied(), &Command::TimeCheck(check));
    assert_eq!(
        kept(&executor),
        before,
        "invariant `aging` violated: part of the backup was lost after a restore"
    );
}

impl World {
    /// Sometimes checks a backup while faults happen. The probability falls with each crash.
    pub(crate) fn sometimes_check_backup(&self) {
        let crashes = self.report.crashes;
        if self.faults && crashes > 0 && self.backup_rng().u64(0..=crashes / 2) == 0 {
            self.check_backup();
        }
    }

    /// Checks a backup from the stores of a majority, or sometimes from any stores.
    ///
    /// # Panics
    ///
    /// Panics if the backup lacks a write without a warning, or is refused without a reason.
    pub(crate) fn check_backup(&self) {
        let rng = &mut self.backup_rng();
        let is_any = rng.u8(0..4) == 0;
        let mut nodes =
            if is_any { self.cluster.ids().collect() } else { self.cluster.able_voters() };
        // No backup can detect these faults.
        nodes.retain(|node| {
            let disk = &self.cluster[*node].disk;
            let has_forgotten = disk.is_rotten() || disk.has_old_log() || disk.is_reformatted();
            !has_forgotten && !self.divergence.may_diverge(*node)
        });
        rng.shuffle(&mut nodes);
        nodes.truncate(if is_any {
            rng.usize(1..=self.cluster.count().into())
        } else {
            self.cluster.quorum()
        });
        self.check_backup_from(&nodes, rng);
    }

    fn check_backup_from(&self, nodes: &[NodeId], rng: &mut Rng) {
        if nodes.is_empty() {
            return;
        }
        let stores = nodes.iter().map(|node| {
            let Machine { disk, archive, .. } = &self.cluster[*node];
            let identity = Identity::new("sim", *node, disk.store().1);
            let state = disk.inspect(AcceptorState::clone);
            let log = Log { name: node.to_string(), identity: Some(identity), state, loss: None };
            (log, archive.after_power_cut(rng))
        });
        let first_voters = (0..self.scenario.members).map(NodeId).collect();
        let made = Stores::new(stores.collect(), Some(first_voters))
            .and_then(|mut stores| stores.recover(SimStateMachine::default));
        let is_member = |node: &NodeId| {
            self.cluster.is_member(*node) && self.cluster[*node].disk.inspect(AcceptorState::is_fit)
        };
        let shortfall = match made {
            Ok((backup, recovered)) => {
                if recovered.incomplete.is_none() {
                    self.compare_backup(nodes, &backup);
                }
                check_restore(backup);
                recovered.incomplete
            }
            // The second error stands for a gap whose slots may be in a file that cannot be read.
            Err(gap @ (StoresError::Gap { .. } | StoresError::Store(_))) => Some(gap.to_string()),
            // This error advises to omit the stores that may not vote. That must help.
            Err(StoresError::Mismatch(why))
                if why.contains(NOTHING_IN_COMMON) && !nodes.iter().all(is_member) =>
            {
                let members: Vec<NodeId> = nodes.iter().copied().filter(is_member).collect();
                return self.check_backup_from(&members, rng);
            }
            Err(error) => {
                let nodes = Vec::from_iter(nodes.iter().map(ToString::to_string)).join(", ");
                panic!("the backup from nodes {nodes} failed: {error}")
            }
        };
        if let Some(why) = shortfall {
            assert!(
                !self.cluster.suffices_for_backup(nodes),
                "the backup from nodes {nodes:?} is incomplete: {why}"
            );
        }
    }

    /// Returns a separate random generator, so that backups do not change the run.
    fn backup_rng(&self) -> Rng {
        Rng::with_seed(self.rng.get_seed() ^ 0x0BAC_C0B5)
    }

    /// Compares a complete backup with the correct state.
    fn compare_backup(&self, nodes: &[NodeId], backup: &Executor<SimStateMachine>) {
        let reference = self.divergence.reference();
        let (reached, applied) = (backup.applied(), reference.applied());
        assert!(
            reached >= applied,
            "the backup from nodes {nodes:?} is missing slots {reached}..{applied}"
        );
        let base = backup.retention().base().end;
        let mut entries = backup.archive().stored_page(base, usize::MAX);
        entries.retain(|(slot, _)| *slot < applied);
        let is_same = entries == reference.archive().stored_page(base, usize::MAX)
            && (reached > applied || backup.digest() == reference.digest());
        assert!(is_same, "the backup from nodes {nodes:?} differs from the cluster's history");
    }
}
