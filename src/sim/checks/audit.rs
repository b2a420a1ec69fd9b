//! Audits the end of a simulated run. The auditor sees only the disks, the archives and snapshots,
//! and the replies that clients received.

use std::collections::BTreeSet;

use crate::node::{self, Pace, RecoveredFiles};
use crate::paxos::{NodeId, Record, Slot};
use crate::rsm::{ArchiveStore, Executor, SnapshotStore};
use crate::services::{all, table};
use crate::sim::world::World;
use crate::sim::world::archive::without_logging;
use crate::sim::world::state_machine::{ChatInput, SimStateMachine, admitted};
use crate::storage::archive::ReadOnlyArchive;
use crate::tools::audit::{self, Acknowledged, Book, Ledger};

impl World {
    /// Checks every invariant of the audit on all disks, except disks that are gone, rolled back or
    /// formatted in place of a lost one, and those of nodes whose state has diverged. Also checks
    /// the room and a backup.
    ///
    /// # Panics
    ///
    /// Panics if the disks break an invariant, and shows the records that break it.
    pub(crate) fn audit(&mut self) {
        let lines = self.check_room();
        self.check_backup();
        let members = self.scenario.members;
        let is_there = |node: &NodeId| {
            let is_gone = self.machines[usize::from(node.0)].gone.is_some();
            let is_astray = self.divergence.is_wrong(*node);
            let disk = self.disk(*node);
            let is_sound = !is_astray && !disk.is_rolled_back() && !disk.is_reformatted();
            !is_gone && is_sound && self.is_present(*node)
        };
        let nodes: Vec<NodeId> = self.members().filter(is_there).collect();
        let read = |node: &NodeId| {
            let archive =
                without_logging(|| self.machines[usize::from(node.0)].archive.read_only());
            let archive =
                archive.unwrap_or_else(|why| panic!("{node} would not start again: {why}"));
            (*node, self.disk(*node).records(), archive)
        };
        let stores: Vec<_> = nodes.iter().map(read).collect();
        let books = stores.iter().map(|(node, records, files)| self.book(*node, records, files));
        let books = books.collect::<Result<Vec<Book<'_>>, audit::Failed>>();
        let service = table::named(all::NAME).expect("a service of the table");
        let acknowledged = self.acknowledged(&lines);
        let proof = books.and_then(|it| audit::compare_as(service, members, &it, acknowledged));
        if let Err(failed) = proof {
            let exhibits = match &failed {
                audit::Failed::Refuted(refuted) => refuted.exhibits.as_slice(),
                audit::Failed::Shelf(_) | audit::Failed::Replaced { .. } => &[],
            };
            let shown: Vec<String> = exhibits.iter().map(|it| format!("\n  {it}")).collect();
            panic!("the audit refutes {failed}{}", shown.concat());
        }
    }

    /// Returns the log, archive and snapshots that a node would find after a restart.
    fn book<'a>(
        &'a self,
        node: NodeId,
        records: &'a [(u64, Record)],
        archive: &'a ReadOnlyArchive,
    ) -> Result<Book<'a>, audit::Failed> {
        let ledger = Ledger::read("disk", self.disk(node).store(), records)?;
        let snapshots = without_logging(|| archive.kept())?;
        let beside = RecoveredFiles {
            shelf: archive.clone_box(),
            snapshots: snapshots.clone(),
            pace: Pace::NEVER,
        };
        let digest = match self.scenario.is_witness(node) {
            true => node::copied(ledger.state(), beside),
            false => node::replay(ledger.state(), beside, SimStateMachine::default())
                .map(|executor: Executor<SimStateMachine>| executor.digest()),
        };
        let digest = digest.unwrap_or_else(|error: node::Error<std::fmt::Error>| {
            panic!("{node} would not start again: {error}")
        });
        // An entry is not the command of its slot, so the audit cannot compare the two.
        let entries = archive.page(Slot(0), usize::MAX)?;
        for (slot, entry) in entries.iter().filter(|(slot, _)| *slot < digest.slot) {
            let line = all::Event::decode(entry).and_then(|event| event.into_line()?.message());
            let decided = self.checks.log_from(*slot).next().and_then(|(_, it)| it.request());
            let asked = decided.and_then(|request| all::message_of_command(&request.body));
            assert_eq!(line, asked, "R1: {node} has another line in slot {slot} than is decided");
        }
        Ok(Book { ledger, archive, is_whole: false, applied: digest.slot, digest, snapshots })
    }

    /// Returns the lines whose replies reached their clients. Only the slots in `lines` hold one:
    /// the room refuses other commands, or takes them for repeats.
    fn acknowledged(&self, lines: &BTreeSet<Slot>) -> Vec<Acknowledged> {
        let told = self.history.operations().iter().filter_map(|operation| {
            let (ChatInput::Say(client, number), Some(answer)) =
                (operation.input, &operation.answer)
            else {
                return None;
            };
            Some((answer.at, all::message_of_command(&admitted(client, number))?))
        });
        (1..)
            .zip(told.filter(|(slot, _)| lines.contains(slot)))
            .map(|(place, (slot, said))| Acknowledged { slot, line: said.logged(slot), place })
            .collect()
    }
}
