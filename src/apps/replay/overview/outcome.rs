//! The outcome of a run: why it failed, what was lost, who runs at the end, which faults remain,
//! and what is undecided.

use std::collections::BTreeMap;

use serde::Serialize;

use super::rows::SlotRow;
use super::{Content, Overview};
use crate::apps::replay::connectivity::Connectivity;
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

/// The state of the script and the nodes at the end of a run.
#[derive(Debug, Default)]
pub(in crate::apps::replay) struct Ending {
    /// A sentence that says where and why the script has failed or was interrupted.
    pub(in crate::apps::replay) failure: Option<String>,
    pub(in crate::apps::replay) nodes: Connectivity,
    pub(in crate::apps::replay) leader: Option<NodeId>,
    /// The nodes whose disks ignore fsync.
    pub(in crate::apps::replay) ignoring_fsync: Vec<NodeId>,
    /// The nodes that are down because of an error, each with a sentence about it.
    pub(in crate::apps::replay) failed_nodes: BTreeMap<NodeId, String>,
}

impl Ending {
    /// Says which nodes run, and whether they can decide anything.
    fn majority(&self) -> Finding {
        let nodes @ Connectivity { members, running, stalled, .. } = &self.nodes;
        let who = match running.len() {
            0 => "no node is running".to_owned(),
            1 => format!("{} is running", narration::nodes(running)),
            _ => format!("{} are running", narration::nodes(running)),
        };
        let can_decide = self.leader.is_some_and(|leader| nodes.reaches_majority(leader));
        let verdict = match self.leader {
            Some(NodeId(leader)) if can_decide => {
                format!("That is a majority of the cluster, and node {leader} is the leader")
            }
            _ if !nodes.has_running_majority() => {
                "Without a majority, nothing can be decided".to_owned()
            }
            _ if !nodes.has_working_majority() => {
                "Without a majority of working disks, nothing can be decided".to_owned()
            }
            _ if !running.iter().any(|node| nodes.reaches_majority(*node)) => {
                let disks = if stalled.is_empty() { "" } else { " of working disks" };
                format!("None of them can reach a majority{disks}, so nothing can be decided")
            }
            Some(NodeId(leader)) => format!(
                "That is a majority of the cluster, but the leader, node {leader}, is cut off from \
                 it, so requests have to wait"
            ),
            None => {
                "That is a majority of the cluster, but there is no leader, so requests have to \
                 wait"
                    .to_owned()
            }
        };
        let text = format!("At the end, {who} ({} of {members}). {verdict}.", running.len());
        Finding { text, is_bad: !can_decide }
    }

    /// Returns a sentence for each fault that remains.
    fn faults(&self) -> Vec<String> {
        let mut faults = Vec::new();
        let disk_faults = [
            (&self.nodes.stalled, "is stalled", "are stalled"),
            (&self.ignoring_fsync, "ignores fsync", "ignore fsync"),
        ];
        for (nodes, singular, plural) in disk_faults {
            if !nodes.is_empty() {
                let fault = if nodes.len() == 1 { singular } else { plural };
                faults.push(format!("{} {fault}.", capital(&narration::disks(nodes))));
            }
        }
        faults.extend(self.failed_nodes.values().cloned());
        if !self.nodes.cut.is_empty() {
            faults.push("Some links are still disconnected.".to_owned());
        }
        faults
    }
}

/// The messages that a script has sent.
#[derive(Debug, Default)]
pub(super) struct SentMessages(BTreeMap<Content, SentMessage>);

#[derive(Debug)]
struct SentMessage {
    line: usize,
    is_decided: bool,
}

impl SentMessages {
    pub(super) fn add(&mut self, line: usize, content: Content) {
        self.0.insert(content, SentMessage { line, is_decided: false });
    }

    /// Returns the line that has sent this content, if it is a message of the script.
    pub(super) fn line(&self, content: &Content) -> Option<usize> {
        self.0.get(content).map(|message| message.line)
    }

    /// Returns the quoted text with its line in the script, because texts may look the same.
    pub(super) fn name(&self, content: &Content) -> String {
        match self.line(content) {
            Some(line) => format!("{} from line {line}", quoted(&content.text)),
            None => quoted(&content.text),
        }
    }

    pub(super) fn on_decision(&mut self, content: &Content) {
        if let Some(message) = self.0.get_mut(content) {
            message.is_decided = true;
        }
    }

    fn describe_undecided(&self) -> Vec<String> {
        let undecided = self.0.iter().filter(|(_, message)| !message.is_decided);
        let by_line: BTreeMap<usize, &str> =
            undecided.map(|(content, message)| (message.line, &*content.text)).collect();
        by_line.iter().map(|(line, text)| format!("{} (line {line})", quoted(text))).collect()
    }
}

impl Overview {
    /// Returns the outcome. Call it after [`Overview::explain_all`].
    pub(in crate::apps::replay) fn outcome(&self, ending: &Ending) -> Vec<Finding> {
        let mut findings = Vec::from_iter(ending.failure.clone().map(Finding::bad));
        // The script has ended before it had a cluster.
        if self.members == 0 {
            return findings;
        }
        findings.extend(self.losses.findings());
        findings.push(ending.majority());
        findings.extend(ending.faults().into_iter().map(Finding::bad));
        findings.extend(self.undecided_slots());
        let messages = self.messages.describe_undecided();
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
