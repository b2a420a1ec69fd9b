//! The outcome of a run: what was lost, who runs at the end, which faults remain, and what is
//! undecided.

use std::collections::{BTreeMap, VecDeque};

use serde::Serialize;

use super::Overview;
use super::rows::SlotRow;
use crate::apps::replay::narration::{self, capital, quoted};
use crate::paxos::{NodeId, Slot};

/// The maximum number of undecided slots, and of undecided messages, that the outcome names.
const NAMED_MAX: usize = 5;

/// A sentence of the outcome.
#[derive(Debug, Serialize)]
pub(in crate::apps::replay) struct Finding {
    text: String,
    is_bad: bool,
}

impl Finding {
    pub(super) fn bad(text: String) -> Finding {
        Finding { text, is_bad: true }
    }
}

/// The state of the nodes at the end of a run.
#[derive(Debug, Default)]
pub(in crate::apps::replay) struct Ending {
    pub(in crate::apps::replay) running: Vec<NodeId>,
    pub(in crate::apps::replay) leader: Option<NodeId>,
    pub(in crate::apps::replay) has_cut_links: bool,
    /// The nodes whose disks are stalled, and those whose disks ignore fsync.
    pub(in crate::apps::replay) stalled: Vec<NodeId>,
    pub(in crate::apps::replay) ignoring_fsync: Vec<NodeId>,
    /// The nodes that have refused to run after a loss of data, each with its error.
    pub(in crate::apps::replay) refusals: BTreeMap<NodeId, String>,
}

impl Ending {
    /// Returns a sentence for each fault that remains.
    fn faults(&self) -> Vec<String> {
        let mut faults = Vec::new();
        let disk_faults = [
            (&self.stalled, "is stalled", "are stalled"),
            (&self.ignoring_fsync, "ignores fsync", "ignore fsync"),
        ];
        for (nodes, singular, plural) in disk_faults {
            if !nodes.is_empty() {
                let fault = if nodes.len() == 1 { singular } else { plural };
                faults.push(format!("{} {fault}.", capital(&narration::disks(nodes))));
            }
        }
        for (NodeId(node), error) in &self.refusals {
            faults.push(format!(
                "Node {node} failed to restart, because its disk had lost fsynced data. {}",
                narration::error(error)
            ));
        }
        if self.has_cut_links {
            faults.push("Some links are still disconnected.".to_owned());
        }
        faults
    }
}

/// The messages of a script that no slot has decided so far.
#[derive(Debug, Default)]
pub(super) struct SentMessages {
    /// The lines of the script that send each text.
    lines: BTreeMap<String, VecDeque<usize>>,
}

impl SentMessages {
    pub(super) fn add(&mut self, line: usize, text: String) {
        self.lines.entry(text).or_default().push_back(line);
    }

    /// Whether the script has sent this text, decided or not.
    pub(super) fn has(&self, text: &str) -> bool {
        self.lines.contains_key(text)
    }

    /// Removes the message with this text, if there is one.
    pub(super) fn on_decision(&mut self, text: &str) {
        if let Some(lines) = self.lines.get_mut(text) {
            lines.pop_front();
        }
    }

    fn describe(&self) -> Vec<String> {
        let mut messages = Vec::new();
        for (text, lines) in &self.lines {
            messages.extend(lines.iter().map(|line| (*line, text)));
        }
        messages.sort_unstable();
        messages.iter().map(|(line, text)| format!("{} (line {line})", quoted(text))).collect()
    }
}

impl Overview {
    /// Returns the outcome. Call it after [`Overview::explain_all`].
    pub(in crate::apps::replay) fn outcome(&self, ending: &Ending) -> Vec<Finding> {
        let mut findings = self.losses.findings();
        findings.push(self.majority(ending));
        findings.extend(ending.faults().into_iter().map(Finding::bad));
        findings.extend(self.undecided_slots());
        let messages = self.messages.describe();
        if !messages.is_empty() {
            let text = format!("Sent, but not decided: {}.", first_few(messages));
            findings.push(Finding { text, is_bad: true });
        }
        // No trace shows a request that waits at its client.
        if findings.iter().all(|finding| !finding.is_bad) {
            let text = "Every slot that a leader proposed was decided.".to_owned();
            findings.push(Finding { text, is_bad: false });
        }
        findings
    }

    fn majority(&self, ending: &Ending) -> Finding {
        let Ending { running, leader, stalled, .. } = ending;
        let who = match running.len() {
            0 => "no node is running".to_owned(),
            1 => format!("{} is running", narration::nodes(running)),
            _ => format!("{} are running", narration::nodes(running)),
        };
        let is_minority = running.len() < self.quorum();
        let lacks_disks = running.iter().filter(|it| !stalled.contains(it)).count() < self.quorum();
        let verdict = match leader {
            _ if is_minority => "Without a majority, nothing can be decided".to_owned(),
            _ if lacks_disks => {
                "Without a majority of working disks, nothing can be decided".to_owned()
            }
            Some(leader) => {
                format!("That is a majority of the cluster, and node {} is the leader", leader.0)
            }
            None => {
                "That is a majority of the cluster, but there is no leader, so requests have to \
                 wait"
                    .to_owned()
            }
        };
        let text = format!("At the end, {who} ({} of {}). {verdict}.", running.len(), self.members);
        Finding { text, is_bad: lacks_disks || leader.is_none() }
    }

    fn undecided_slots(&self) -> Option<Finding> {
        let is_undecided = |row: &&SlotRow| row.value.is_none() && row.last >= self.decided;
        let rows: Vec<&SlotRow> = self.table.rows.iter().filter(is_undecided).collect();
        let first: Slot = rows.first()?.first;
        let slots = rows.iter().map(|row| narration::range(row.first, row.last.next())).collect();
        let are = if rows.len() == 1 && rows[0].last == first { "is" } else { "are" };
        let text = format!(
            "{} {are} not decided, so nothing from slot {first} onward can be executed.",
            capital(&first_few(slots))
        );
        Some(Finding { text, is_bad: true })
    }
}

pub(super) fn first_few(mut items: Vec<String>) -> String {
    if items.len() > NAMED_MAX {
        let rest = items.split_off(NAMED_MAX);
        items.push(format!("{} more", rest.len()));
    }
    narration::list(&items)
}
