//! Audits the end of a simulated run. The auditor sees only the disks, the archives and snapshots,
//! and the replies that clients received.

use std::collections::BTreeSet;

use crate::node::{self, StoredFiles};
use crate::paxos::{NodeId, Record, Slot};
use crate::rsm::{ArchiveStore, Executor, SnapshotStore};
use crate::services::{all, table};
use crate::sim::world::World;
use crate::sim::world::archive::base_of;
use crate::sim::world::state_machine::{ChatInput, SimStateMachine, admitted};
use crate::storage::archive::ReadOnlyArchive;
use crate::tools::audit::{self, Acknowledged, Book, StoreLog};

impl World {
    /// Runs the audit, and checks the room and a backup. Skips lost, rolled-back and reformatted
    /// disks, those with a gap in their files, and those of nodes whose state has diverged.
    ///
    /// # Panics
    ///
    /// Panics if the disks break an invariant, and shows the records that break it.
    pub(crate) fn audit(&mut self) {
        let lines = self.check_room();
        self.check_backup();
        let members = self.scenario.members;
        let is_there = |node: &NodeId| {
            let is_gone = self.cluster[*node].gone.is_some();
            let is_diverged = self.divergence.is_wrong(*node);
            let disk = &self.cluster[*node].disk;
            let is_sound = !is_diverged && !disk.is_rolled_back() && !disk.is_reformatted();
            !is_gone
                && is_sound
                && self.cluster.is_present(*node)
                // A run ends before all repairs only if a quorum or a transfer has failed.
                && !self.cluster[*node].archive.needs_scrub()
                && !self.cluster[*node].has_gap_in_files()
        };
        let nodes: Vec<NodeId> = self.cluster.ids().filter(is_there).collect();
        if let Some(node) = self.rng.choice(&nodes) {
            self.cluster[*node].disk.check_repairs();
        }
        let read = |node: &NodeId| {
            let archive = self.cluster[*node].archive.read_only();
            let archive = archive.unwrap_or_else(|why| {
                panic!("{node} would fail to restart because its archive cannot be opened: {why}")
            });
            (*node, self.cluster[*node].disk.records(), archive)
        };
        let stores: Vec<_> = nodes.iter().map(read).collect();
        let books =
            stores.iter().map(|(node, records, files)| self.read_store(*node, records, files));
        let books = books.collect::<Result<Vec<Book<'_>>, audit::Failed>>();
        let service = table::named(all::NAME).expect("a service of the table");
        let mut acknowledged = self.acknowledged(&lines);
        if self.report.lost {
            // Damage may have left only stores that do not know the members of the later slots.
            let known = nodes.iter().map(|it| super::configuration(&self.cluster[*it].disk)).max();
            acknowledged
                .retain(|it| Some(self.checks.membership.configuration_of(it.slot)) <= known);
            if let Some(lost) = self.slot_lost_with_copies() {
                acknowledged.retain(|it| it.slot < lost);
            }
        }
        let proof = books.and_then(|it| audit::compare_as(service, members, &it, acknowledged));
        if let Err(failed) = proof {
            let exhibits = match &failed {
                audit::Failed::Refuted(refuted) => refuted.exhibits.as_slice(),
                audit::Failed::Shelf(_) | audit::Failed::Replaced { .. } => &[],
            };
            let shown: Vec<String> = exhibits.iter().map(|it| format!(";\n  {it}")).collect();
            panic!("the audit of the simulated stores failed: {failed}{}", shown.concat());
        }
    }

    /// Returns the log, archive and snapshots that a node would find after a restart.
    fn read_store<'a>(
        &'a self,
        node: NodeId,
        records: &'a [(u64, Record)],
        archive: &'a ReadOnlyArchive,
    ) -> Result<Book<'a>, audit::Failed> {
        let log = StoreLog::read("disk", self.cluster[node].disk.store(), records)?;
        let snapshots = archive.kept()?;
        let files = StoredFiles::loaded(archive.clone_box(), snapshots.clone());
        let lacks_state = node::has_dropped_state(log.state(), archive, &snapshots);
        let digest = match self.scenario.is_witness(node) || lacks_state.is_ok_and(|it| it) {
            true => node::copied(log.state(), files),
            false => node::replay(log.state(), files, SimStateMachine::default())
                .map(|executor: Executor<SimStateMachine>| executor.digest()),
        };
        let digest = digest.unwrap_or_else(|error: node::Error<std::fmt::Error>| {
            panic!(
                "{node} would fail to restart because its state cannot be rebuilt from disk: \
                 {error}"
            )
        });
        // An archive entry differs from the command of its slot, so the audit cannot compare them.
        let base = snapshots.iter().map(|(_, snapshot)| base_of(snapshot).end).max();
        let entries = archive.page(base.unwrap_or_default(), usize::MAX)?;
        for (slot, entry) in entries.iter().filter(|(slot, _)| *slot < digest.slot) {
            let line = all::Event::decode(entry).and_then(|event| event.into_line()?.message());
            let decided = self.checks.log_from(*slot).next().and_then(|(_, it)| it.request());
            let asked = decided.and_then(|request| all::message_of_command(&request.body));
            assert_eq!(
                line, asked,
                "invariant `R1` violated: the message that {node} has in slot {slot} is not the \
                 decided one"
            );
        }
        Ok(Book { ledger: log, archive, is_whole: false, applied: digest.slot, digest, snapshots })
    }

    /// Returns the chat lines whose replies reached their clients. Only the slots in `lines` hold a
    /// chat line: the room refused the other commands, or dropped them as duplicates.
    fn acknowledged(&self, lines: &BTreeSet<Slot>) -> Vec<Acknowledged> {
        let replies = self.parties.history.operations().iter().filter_map(|operation| {
            let (ChatInput::Say(client, number), Some(answer)) =
                (operation.input, &operation.answer)
            else {
                return None;
            };
            Some((answer.at, all::message_of_command(&admitted(client, number))?))
        });
        (1..)
            .zip(replies.filter(|(slot, _)| lines.contains(slot)))
            .map(|(place, (slot, message))| Acknowledged {
                slot,
                line: message.logged(slot),
                place,
            })
            .collect()
    }
}
