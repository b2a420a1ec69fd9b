//! The outcome of a run: who runs at its end, whether they are a majority, and what is undecided.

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

    /// Removes the message that the slot of this row has decided, if any.
    pub(super) fn on_row(&mut self, row: &SlotRow) {
        if let Some(lines) = row.value.as_ref().and_then(|text| self.lines.get_mut(text)) {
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
    pub(in crate::apps::replay) fn outcome(
        &self,
        running: &[NodeId],
        leader: Option<NodeId>,
        has_cut_links: bool,
    ) -> Vec<Finding> {
        let mut findings = vec![self.majority(running, leader)];
        if has_cut_links {
            findings.push(Finding {
                text: "Some links are still disconnected.".to_owned(),
                is_bad: true,
            });
        }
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

    fn majority(&self, running: &[NodeId], leader: Option<NodeId>) -> Finding {
        let who = match running.len() {
            0 => "no node is running".to_owned(),
            1 => format!("{} is running", narration::nodes(running)),
            _ => format!("{} are running", narration::nodes(running)),
        };
        let is_minority = running.len() < self.quorum();
        let verdict = match leader {
            _ if is_minority => "Without a majority, nothing can be decided".to_owned(),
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
        Finding { text, is_bad: is_minority || leader.is_none() }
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

fn first_few(mut items: Vec<String>) -> String {
    if items.len() > NAMED_MAX {
        let rest = items.split_off(NAMED_MAX);
        items.push(format!("{} more", rest.len()));
    }
    narration::list(&items)
}
