//! Groups the traced events of real nodes into steps for the page.
//!
//! The recorder takes the events of all nodes in time order. Nearly simultaneous actions of several
//! nodes form one step, unless one action causes another. A wait for the disk ends a node's step.
//!
//! A trace has each receipt, role and decision at its time (`annotations`). Only the run's parent
//! knows what happens to a disk (`disks`). `repetitions` omits what a node keeps resending.

mod annotations;
mod disks;
mod repetitions;
#[cfg(test)]
mod tests;

use std::mem;
use std::ops::Range;

use super::actions::{Action, MessageSummary, is_routine};
use super::connectivity::Connectivity;
use super::links::{Links, SentMessage};
use super::moment::{DiskFault, Moment, Sent, State, What};
use super::narration::{self, Phrase};
use super::steps::{STEP_US, Steps};
use super::traced_disk::{TracedDisk, is_narrated};
use super::transcript::Transcript;
use crate::node::trace::annotation::{Details, Value};
use crate::node::trace::{self, Line, Started, Written};
use crate::paxos::{NodeId, Slot};
use repetitions::{Message, Repetitions, Verdict};

/// The role of a node whose process has ended.
pub const DOWN: &str = "down";

/// The role of a running node whose disk was wiped, until it has recovered from its peers.
const WAITING: &str = "waiting";

/// Groups the traced events of real nodes into steps.
#[derive(Debug)]
pub struct Recorder {
    nodes: Vec<TracedNode>,
    /// The number of arrows so far, which is the id of the next one.
    arrows: u64,
    links: Links,
    /// The ends of arrows that the next step shows.
    arrow_ends: Vec<(NodeId, What)>,
    steps: Steps,
}

#[derive(Debug)]
struct TracedNode {
    role: &'static str,
    /// The slots that the node has taken over or filled in the last ballot that it won.
    adopted: Range<Slot>,
    has_trace: bool,
    /// The last step in which a message was sent that the node has received.
    last_cause: u64,
    is_paused: bool,
    /// Whether the node's disk was wiped, and the node has not recovered from its peers yet.
    is_wiped: bool,
    decided: Slot,
    disk: TracedDisk,
    faults: Vec<DiskFault>,
    repetitions: Repetitions,
    cut: Vec<NodeId>,
    turn: Option<TracedTurn>,
}

/// The part of a node's turn before a sync, or the part after it.
#[derive(Clone, Copy, Debug)]
struct TracedTurn {
    t: u64,
    last_us: u64,
    is_synced: bool,
    /// Whether the node has only received messages in this turn.
    is_receiving: bool,
}

/// Recording of events.
impl Recorder {
    /// Creates a recorder. Each node's initial role is [`DOWN`], or else a text that says why the
    /// node has no trace.
    #[must_use]
    pub fn new(roles: &[&'static str]) -> Recorder {
        let node = |role: &&'static str| TracedNode {
            role,
            adopted: Slot(0)..Slot(0),
            has_trace: *role == DOWN,
            last_cause: 0,
            is_paused: false,
            is_wiped: false,
            decided: Slot(0),
            disk: TracedDisk::default(),
            faults: Vec::new(),
            repetitions: Repetitions::default(),
            cut: Vec::new(),
            turn: None,
        };
        let nodes = roles.iter().map(node).collect();
        Recorder {
            nodes,
            arrows: 0,
            links: Links::default(),
            arrow_ends: Vec::new(),
            steps: Steps::default(),
        }
    }

    /// Returns the place of the transcript. If it has one, the recorder adds each event to it.
    pub(super) fn transcript(&mut self) -> &mut Option<Transcript> {
        &mut self.steps.transcript
    }

    /// Records a line of a node's trace, with its time in microseconds and its annotated details.
    pub(crate) fn record_detailed(
        &mut self,
        us: u64,
        node: NodeId,
        line: &Line,
        details: Option<&Details>,
    ) {
        let found = details.and_then(|details| details.values.as_deref());
        let values = found.unwrap_or_default();
        if usize::from(node.0) >= self.nodes.len() {
            return;
        }
        match line {
            Line::Started(started) => self.start(us, node, started, found),
            Line::Recorded(_, written) => {
                self.node(node).disk.add_texts(values);
                self.record(us, node, written);
            }
            Line::Synced(_) => self.sync(us, node),
            Line::Sent(sent) if sent.to != node => self.send(us, node, sent, details, false),
            Line::Lost(lost) => self.send(us, node, lost, details, true),
            // The core has decided these slots earlier, and an annotation has said so.
            Line::Decided(_) | Line::Executed(..) => {}
            Line::Installed(below) => {
                let text = format!("a snapshot that covers all slots below {below}");
                let t = self.act(us, node, Action::Does(Phrase("install", text)));
                self.know(t, node, *below);
            }
            Line::Sent(own) if own.kind == "Promise" && !values.is_empty() => {
                let slots: Vec<Slot> = values.iter().map(|vote| vote.slot).collect();
                let rest = format!(
                    "its own earlier vote for {} when choosing what to propose",
                    narration::slots(&slots)
                );
                self.act(us, node, Action::Does(Phrase("include", rest)));
            }
            Line::Sent(_) | Line::Applied(_) | Line::At(_) => {}
        }
    }

    /// Adds a step that shows a command of a script, and says what the command does.
    pub(super) fn add_command(&mut self, us: u64, command: String, sentence: String) {
        let t = self.begin_step(us);
        self.steps.push(t, None, What::Note(command));
        self.steps.add_sentence(sentence);
    }

    /// Records that these nodes are killed together. `what` begins the sentence: `You killed`.
    pub fn kill(&mut self, us: u64, nodes: &[NodeId], what: &str) {
        self.end(us, nodes, format!("{what} {}.", narration::nodes(nodes)));
    }

    /// Records that the processes of these nodes have ended, with a sentence for the page.
    pub fn end(&mut self, us: u64, nodes: &[NodeId], sentence: String) {
        let is_up = |node: &&NodeId| self.nodes[usize::from(node.0)].role != DOWN;
        let nodes: Vec<NodeId> = nodes.iter().filter(is_up).copied().collect();
        if nodes.is_empty() {
            return;
        }
        nodes.iter().for_each(|node| self.write(*node));
        self.show_repetitions_again();
        let t = self.begin_step(us);
        for node in nodes {
            if let Some(marks) = self.node(node).disk.show_marks() {
                self.push(t, node, What::Wrote(marks));
                self.push(t, node, What::Synced {});
            }
            self.push(t, node, What::Killed {});
            for packet in self.links.lose(node) {
                self.push(t, node, What::Lost(packet));
            }
            // Only the process drops messages, and a node that is down cannot report a repair.
            if !mem::take(&mut self.node(node).cut).is_empty() {
                self.push(t, node, What::Cut(Vec::new()));
            }
            let known = self.node(node);
            (known.role, known.is_paused, known.turn) = (DOWN, false, None);
        }
        self.steps.add_sentence(sentence);
    }

    /// Records that a node is paused or resumed.
    pub fn pause(&mut self, us: u64, node: NodeId, is_paused: bool, sentence: String) {
        self.show_repetitions_again();
        let t = self.begin_step(us);
        self.node(node).is_paused = is_paused;
        self.show_role(t, node);
        self.steps.add_sentence(sentence);
    }

    /// Adds a step that consists only of this sentence.
    pub fn add_sentence(&mut self, us: u64, sentence: String) {
        self.begin_step(us);
        self.steps.add_sentence(sentence);
    }

    /// Adds a sentence to the newest step.
    pub(super) fn extend_sentence(&mut self, sentence: String) {
        self.steps.add_sentence(sentence);
    }

    fn start(&mut self, us: u64, node: NodeId, started: &Started, found: Option<&[Value]>) {
        // The process of a waiting node has been running without a trace.
        if self.node(node).role != WAITING {
            self.end(us, &[node], format!("Node {} exits.", node.0));
        }
        self.show_repetitions_again();
        let does = Phrase("start", "with the state stored on disk".to_owned());
        let t = self.act(us, node, Action::Does(does));
        let known = self.node(node);
        known.disk.restart(started, found);
        (known.role, known.decided) = ("follows", started.mark);
        let contents = known.disk.contents();
        self.push(t, node, What::Started(contents));
        if self.node(node).is_wiped {
            self.show_role(t, node);
        }
        self.know(t, node, started.applied);
    }

    fn record(&mut self, us: u64, node: NodeId, written: &Written) {
        if is_narrated(written) {
            // A record after a sync belongs to a new turn.
            let known = self.node(node);
            known.turn = known.turn.filter(|turn| !turn.is_synced);
            known.repetitions.clear();
            let t = self.begin_turn(us, node);
            self.steps.transcribe(node, &Action::Writes(vec![written.clone()]));
            if matches!(written, Written::Imported { .. }) {
                self.node(node).is_wiped = false;
                self.show_role(t, node);
            }
        }
        self.node(node).disk.record(written);
    }

    fn sync(&mut self, us: u64, node: NodeId) {
        self.write(node);
        if !self.node(node).disk.is_shown() {
            self.node(node).disk.sync();
            return;
        }
        let t = self.join_step(us, node);
        self.node(node).turn =
            Some(TracedTurn { t, last_us: us, is_synced: true, is_receiving: false });
        self.node(node).disk.sync();
        self.push(t, node, What::Synced {});
        self.steps.act(
            t,
            node,
            Action::Does(Phrase("finish", "writing to disk (fsync)".to_owned())),
        );
    }

    fn send(
        &mut self,
        us: u64,
        node: NodeId,
        sent: &trace::Sent,
        details: Option<&Details>,
        is_lost: bool,
    ) {
        let mut message = MessageSummary::from_trace(sent, self.node(node).disk.promised());
        if let Some(details) = details {
            message.add_details(details);
        }
        let kind = message.kind.clone();
        let to = sent.to;
        let verdict = match is_routine(&kind) {
            true => Verdict::Omitted,
            false => self.node(node).repetitions.count(Message::new(to, &message, details)),
        };
        if verdict == Verdict::FirstOmitted {
            self.act(us, node, Action::Does(narration::repeats(&kind)));
        }
        let (t, id) = if verdict != Verdict::Shown {
            (self.steps.last(), None)
        } else {
            let id = self.arrows;
            self.arrows += 1;
            // Texts are too long for the label of an arrow.
            let arrow = Sent::of(id, to, &MessageSummary { commands: None, ..message.clone() });
            let t = self.act(us, node, Action::Sends { message, to: vec![to] });
            self.push(t, node, What::Sent(arrow));
            (t, Some(id))
        };

        let Some(receiver) = self.nodes.get(usize::from(to.0)) else { return };
        let checksum = details.and_then(|it| it.checksum).filter(|_| receiver.has_trace);
        let is_lost = is_lost
            || matches!(receiver.role, DOWN | WAITING)
            || details.is_some_and(|it| it.is_dropped)
            || self.node(node).cut.contains(&to);
        if is_lost {
            if let Some(id) = id {
                self.push(t, to, What::Lost(id));
            }
        } else if let Some(checksum) = checksum
            && !self.links.take_early_receipt(node, to, checksum)
        {
            self.links.send(node, to, SentMessage { checksum, kind, t, id });
        } else {
            // No receipt will follow: it came early, or the receiver has no trace.
            self.arrow_ends.extend(id.map(|id| (to, What::Got(id))));
        }
    }

    /// Shows the next messages of all nodes, because a change in the cluster may give them an
    /// effect at last.
    fn show_repetitions_again(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.repetitions.clear());
    }

    fn set_role(&mut self, t: u64, node: NodeId, role: &'static str) {
        self.node(node).role = role;
        self.show_role(t, node);
    }

    fn show_role(&mut self, t: u64, node: NodeId) {
        let role = self.node(node).shown_role();
        self.push(t, node, What::Role(role));
    }

    /// Records that the node knows all slots below `below` to be decided.
    fn know(&mut self, t: u64, node: NodeId, below: Slot) {
        let known = self.node(node);
        if below > known.decided {
            known.decided = below;
            self.steps.decide(t, node, below);
        }
    }
}

/// Steps and turns.
impl Recorder {
    /// Returns the moments of all steps that have ended before this time.
    pub fn take(&mut self, now_us: u64) -> Vec<Moment> {
        let mut moments = Vec::new();
        while let Some((t, end_us)) = self.steps.first()
            && end_us.saturating_add(STEP_US) < now_us
        {
            for node in self.ids() {
                if self.node(node).turn.is_some_and(|turn| turn.t == t) {
                    self.write(node);
                }
            }
            moments.extend(self.steps.take_first());
        }
        moments
    }

    /// Replaces all pending steps by one summary step, which shows the state of all nodes.
    pub fn sum_up(&mut self, us: u64, sentence: String) -> Vec<Moment> {
        self.steps.drop_all();
        let t = self.begin_step(us);
        self.steps.push(t, None, What::Brief {});
        self.steps.add_sentence(sentence);
        self.take(u64::MAX)
    }

    /// Returns the number of the newest step.
    pub(crate) fn last_step(&self) -> u64 {
        self.steps.last()
    }

    /// Returns the end of the decided slots that any node knows.
    #[must_use]
    pub fn decided(&self) -> Slot {
        self.nodes.iter().map(|node| node.decided).max().unwrap_or_default()
    }

    /// Returns the node that leads, as far as the traces show it.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        let leads = |node: &&NodeId| self.nodes[usize::from(node.0)].role == "leads";
        let leaders = self.ids();
        // A leader that was replaced may not know it yet.
        leaders
            .iter()
            .filter(leads)
            .copied()
            .max_by_key(|node| self.nodes[usize::from(node.0)].disk.promised())
    }

    /// Returns the nodes whose processes run, and their faults.
    pub(super) fn connectivity(&self) -> Connectivity {
        let runs = |node: &NodeId| {
            let known = &self.nodes[usize::from(node.0)];
            known.role != DOWN && known.has_trace
        };
        let cut_links = |node| self.cut_from(node).iter().map(move |peer| (node, *peer));
        Connectivity {
            members: self.nodes.len(),
            running: self.ids().into_iter().filter(runs).collect(),
            stalled: self.with_disk_fault(DiskFault::Stalled),
            cut: self.ids().into_iter().flat_map(cut_links).collect(),
        }
    }

    /// Returns the peers to which a node drops all messages.
    pub(crate) fn cut_from(&self, node: NodeId) -> &[NodeId] {
        &self.nodes[usize::from(node.0)].cut
    }

    fn ids(&self) -> Vec<NodeId> {
        (0..self.nodes.len() as u16).map(NodeId).collect()
    }

    fn node(&mut self, node: NodeId) -> &mut TracedNode {
        &mut self.nodes[usize::from(node.0)]
    }

    /// Records an action of a node in its present turn or in a new one. Returns the step.
    fn act(&mut self, us: u64, node: NodeId, action: Action) -> u64 {
        let t = self.begin_turn(us, node);
        self.steps.act(t, node, action);
        t
    }

    /// Continues a node's turn, or begins a new turn. Returns the step.
    fn begin_turn(&mut self, us: u64, node: NodeId) -> u64 {
        let known = &mut self.nodes[usize::from(node.0)];
        if let Some(turn) = &mut known.turn
            && turn.t > known.last_cause
            && us <= turn.last_us + STEP_US
            && self.steps.go_on(turn.t, us)
        {
            turn.last_us = us;
            turn.is_receiving = false;
            return turn.t;
        }
        self.end_turn(node);
        let t = self.join_step(us, node);
        self.node(node).turn =
            Some(TracedTurn { t, last_us: us, is_synced: false, is_receiving: false });
        t
    }

    fn end_turn(&mut self, node: NodeId) {
        self.write(node);
        self.node(node).turn = None;
    }

    /// Returns the last step, or a new one if this node cannot act in it.
    fn join_step(&mut self, us: u64, node: NodeId) -> u64 {
        let is_caused = self.node(node).last_cause >= self.steps.last();
        let last = if is_caused { None } else { self.steps.join(us, node) };
        last.unwrap_or_else(|| self.begin_step(us))
    }

    fn begin_step(&mut self, us: u64) -> u64 {
        let is_frame_due = self.steps.is_frame_due();
        if is_frame_due {
            // Nothing may change an earlier step after the frame.
            for node in self.ids() {
                self.write(node);
                self.node(node).turn = None;
            }
        }
        let frame = is_frame_due.then(|| self.nodes.iter().map(TracedNode::state).collect());
        let t = self.steps.begin(us, frame);
        for (node, what) in mem::take(&mut self.arrow_ends) {
            self.push(t, node, what);
        }
        t
    }

    /// Adds a node's unsynced records to the step in which the write began.
    fn write(&mut self, node: NodeId) {
        let known = &mut self.nodes[usize::from(node.0)];
        let Some(TracedTurn { t, .. }) = known.turn else { return };
        if !known.disk.has_unshown() {
            return;
        }
        // After a crash, the page keeps only synced data, so show the synced marks first.
        let marks = known.disk.show_marks();
        let Some((change, records)) = known.disk.show() else { return };
        let records = records.to_vec();
        if let Some(marks) = marks {
            self.push(t, node, What::Wrote(marks));
            self.push(t, node, What::Synced {});
        }
        self.push(t, node, What::Wrote(change));
        self.steps.act(t, node, Action::Writes(records));
    }

    fn push(&mut self, t: u64, node: NodeId, what: What) {
        self.steps.push(t, Some(node), what);
    }
}

impl TracedNode {
    fn shown_role(&self) -> &'static str {
        match self.role {
            _ if self.is_paused => "paused",
            "follows" if self.is_wiped => WAITING,
            role => role,
        }
    }

    fn state(&self) -> State {
        State {
            role: self.shown_role(),
            decided: self.decided,
            cut: self.cut.clone(),
            faults: self.faults.clone(),
            disk: self.disk.contents(),
            writing: self.disk.writing(),
        }
    }
}
