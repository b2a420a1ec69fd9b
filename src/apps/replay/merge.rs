//! Merges the traces of a cluster and the journal of its run into one order, by their times.
//!
//! A parent notices the death of a node late, often after the next leader is elected. A trace that
//! is written at once ends with the node's last action, so the page shows the death there.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use rustix::process::Signal;

use super::folding::{Folding, ShownSteps};
use super::hidden::HiddenTexts;
use super::moment::DiskFault;
use super::overview::{Ending, Finding, Overview, When};
use super::recorder::{DOWN, Recorder};
use super::trace_file::{Event, TraceFile};
use super::traces::Error;
use super::transcript::Transcript;
use super::{narration, texts};
use crate::node::trace::annotation::{Annotation, Details, Value};
use crate::node::trace::{Line, Sent, Written};
use crate::paxos::{AcceptorState, NodeId, Slot};
use crate::services::table;
use crate::tools::local::journal::{Cause, DiskEvent, Journal, Step};

/// A process that no parent watches counts as stopped if its trace ends this long before another
/// trace. A running node traces a heartbeat every 50 ms.
const SILENCE_TIMEOUT_US: u64 = 300_000;

/// The same for a run with a journal, which has the exits of all nodes but those started by hand.
/// The timeout exceeds the heartbeat interval of polls.
const JOURNAL_SILENCE_TIMEOUT_US: u64 = 3_000_000;

/// The merged run.
pub(super) struct Run {
    /// The time of the first step.
    pub(super) begin_us: u64,
    pub(super) steps: ShownSteps,
    pub(super) overview: Overview,
    pub(super) outcome: Vec<Finding>,
    pub(super) transcript: Option<Transcript>,
}

struct Merge {
    begin_us: u64,
    folding: Folding,
    overview: Overview,
    /// Whether the traces have the texts of commands, without which no overview explains a slot.
    has_texts: bool,
    hidden: HiddenTexts,
    recorder: Recorder,
    journal: Journal,
    /// The number of the journal's steps that are recorded.
    steps: usize,
    /// The nodes that have started at least once.
    started: BTreeSet<NodeId>,
    /// The nodes whose last process has failed, each with a sentence for the outcome.
    failed_nodes: BTreeMap<NodeId, String>,
    /// The number of the last recorded line of the script.
    script_line: Option<usize>,
    /// The last process of each node, until its exit is recorded.
    processes: BTreeMap<NodeId, Process>,
}

#[derive(Default)]
struct Process {
    /// The cause of the process's end, if the journal has one.
    cause: Option<Cause>,
    /// Whether the parent would have noticed an exit. If so, silence means a stall, not a death.
    is_watched: bool,
    /// The messages that a time bomb has stopped.
    unsent: Vec<Sent>,
    /// The time of the exit, known once the process's last event is recorded.
    exit_us: Option<u64>,
}

/// Merges a run, and adds its events to the transcript, if there is one.
pub(super) fn run(
    traces: Vec<TraceFile>,
    journal: Journal,
    transcript: Option<Transcript>,
) -> Result<Run, Error> {
    let (hidden, mut traces) = HiddenTexts::find(traces)?;
    let roles = initial_roles(&traces)?;
    let times = traces.iter().map(|trace| trace.us).chain(journal.steps.first().map(|it| it.us));
    let begin_us = times.min().unwrap_or_default();
    let end_us = journal.end_us.unwrap_or(u64::MAX);
    let mut overview = Overview::new(roles.len());
    for message in &journal.messages {
        let text = texts::line(message.client.to_string().as_bytes(), &message.text);
        overview.expect_message(message.line, message.request, text);
    }
    let mut merge = Merge {
        begin_us,
        folding: Folding::new(),
        overview,
        has_texts: false,
        hidden,
        recorder: Recorder::new(&roles),
        journal,
        steps: 0,
        started: BTreeSet::new(),
        failed_nodes: BTreeMap::new(),
        script_line: None,
        processes: BTreeMap::new(),
    };
    *merge.recorder.transcript() = transcript;
    loop {
        let open = (0..traces.len()).filter(|at| traces[*at].next.is_some());
        let next = open.min_by_key(|at| traces[*at].us);
        let Some(next) = next.filter(|at| traces[*at].us < end_us) else { break };
        let us = traces[next].us;
        merge.record_journal(us);
        merge.end_silent(&traces, &traces[next]);
        merge.record_next(&mut traces[next])?;
        merge.folding.add(&merge.recorder.take(us));
    }
    merge.record_journal(u64::MAX);
    let Merge { mut folding, mut overview, mut recorder, failed_nodes, journal, .. } = merge;
    folding.add(&recorder.take(u64::MAX));
    overview.explain_all();
    let outcome = overview.outcome(&Ending {
        failure: journal.failure,
        nodes: recorder.connectivity(),
        leader: recorder.leader(),
        ignoring_fsync: recorder.with_disk_fault(DiskFault::IgnoresFsync),
        failed_nodes,
    });
    let transcript = recorder.transcript().take();
    Ok(Run { begin_us, steps: folding.finish(), overview, outcome, transcript })
}

fn initial_roles(traces: &[TraceFile]) -> Result<Vec<&'static str>, Error> {
    let members = traces.iter().map(|trace| trace.members).max().unwrap_or_default();
    let mut roles = vec!["no trace"; usize::from(members)];
    for trace in traces {
        let why = match roles.get_mut(usize::from(trace.node.0)) {
            Some(role) if *role != DOWN => {
                *role = DOWN;
                continue;
            }
            Some(_) => {
                "another file contains a trace of the same node; pass only one trace file per node"
            }
            None => "this trace is from a larger cluster than the other traces",
        };
        return Err(trace.wrong(why));
    }
    Ok(roles)
}

impl Merge {
    /// Records the next event of a trace, and reads the one after it.
    fn record_next(&mut self, trace: &mut TraceFile) -> Result<(), Error> {
        let us = trace.us;
        let node = trace.node;
        match trace.next.take() {
            Some(Event::Line(line, mut details)) => {
                if let Some(details) = &mut details {
                    self.hidden.blank(details);
                }
                self.record_line(us, node, &line, details.as_ref());
            }
            Some(Event::Annotation(annotation)) => self.record_annotation(us, node, annotation),
            None => {}
        }
        trace.advance()?;
        let Some(process) = self.processes.get_mut(&node) else { return Ok(()) };
        if !trace.is_at_exit() {
            return Ok(());
        }
        let restart_us = trace.next.is_some().then_some(trace.us);
        process.exit_us = match process.cause {
            // An idle node writes its last line before the command that kills it.
            Some(Cause::Crash { step } | Cause::Bomb { step } | Cause::PowerCut { step }) => {
                Some(us.max(self.journal.steps[step].us).min(restart_us.unwrap_or(u64::MAX)))
            }
            Some(Cause::Error { .. } | Cause::Other(_)) => Some(us),
            None => restart_us.map(|_| us),
        };
        Ok(())
    }

    fn record_annotation(&mut self, us: u64, node: NodeId, mut annotation: Annotation) {
        if let Annotation::ScriptedStepDown = annotation {
            let reason = self.recorder.connectivity().step_down_reason(node);
            annotation = Annotation::StepDown(reason.to_owned());
        }
        let was_taking_over = self.recorder.is_taking_over();
        self.recorder.record_annotation(us, node, &annotation);
        if was_taking_over || matches!(annotation, Annotation::Fault(_) | Annotation::StepDown(_)) {
            self.folding.mark_notable(self.recorder.last_step());
        }
        if self.has_texts {
            self.overview.record_annotation(self.when(us), node, annotation);
        }
    }

    fn record_line(&mut self, us: u64, node: NodeId, line: &Line, details: Option<&Details>) {
        if let Line::Started(_) = line {
            self.has_texts |= details.is_some_and(|details| details.values.is_some());
            let exits = &mut self.journal.exits;
            let exit = exits.iter().position(|it| it.node == node && it.noticed_us >= us);
            let cause = exit.map(|at| exits.remove(at).cause);
            let is_first = self.started.insert(node);
            let has_parent = self.journal.end_us.is_some();
            let is_watched = has_parent && (is_first || self.journal.has_all_exits);
            self.processes.insert(node, Process { cause, is_watched, ..Process::default() });
            self.failed_nodes.remove(&node);
        }
        if let Line::Lost(sent) = line
            && let Some(process) = self.processes.get_mut(&node)
            && let Some(Cause::Bomb { .. }) = process.cause
        {
            return process.unsent.push(sent.clone());
        }
        self.recorder.record_detailed(us, node, line, details);
        // Only a leader that skips slots leaves a gap before its proposal.
        if let Line::Recorded(_, Written::Accepted { after, first, .. }) = line
            && after < first
        {
            self.folding.mark_notable(self.recorder.last_step());
        }
        let when = self.when(us);
        self.overview.record_line(when, node, line, details);
    }

    /// Records the steps of the journal and the exits up to this time.
    fn record_journal(&mut self, until_us: u64) {
        while let Some(step) = self.journal.steps.get_mut(self.steps)
            && step.us <= until_us
        {
            // The time stays in the journal, for the exits that this step causes.
            let emptied =
                Step { us: step.us, command: None, sentence: String::new(), disks: Vec::new() };
            let step = mem::replace(step, emptied);
            self.steps += 1;
            // An exit at the time of a step is the effect of that step.
            self.record_exits(step.us.saturating_sub(1));
            self.record_untraced_exits(step.us);
            self.record_step(step);
        }
        self.record_exits(until_us);
    }

    fn record_step(&mut self, Step { us, command, sentence, disks }: Step) {
        match command {
            Some(command) => {
                self.script_line = Some(command.number);
                let line = format!("line {}: {}", command.number, command.text);
                self.recorder.add_command(us, line, sentence);
            }
            None => self.recorder.add_sentence(us, sentence),
        }
        for (node, event) in disks {
            match event {
                DiskEvent::Stalls => self.recorder.add_disk_fault(node, DiskFault::Stalled),
                DiskEvent::IgnoresFsync => {
                    self.recorder.add_disk_fault(node, DiskFault::IgnoresFsync);
                    self.overview.record_ignored_fsync(node);
                }
                DiskEvent::PowerFailed(log) => self.record_power_failure(us, node, log),
            }
        }
    }

    /// Adds to the newest step what a power failure has left on a node's disk.
    fn record_power_failure(
        &mut self,
        us: u64,
        node: NodeId,
        log: Result<Box<AcceptorState>, String>,
    ) {
        let (log, error) = match log {
            Ok(log) => (log, None),
            Err(error) => (Box::default(), Some(error)),
        };
        let votes = chat_votes(&log);
        self.recorder.restore_power(node, &log, &votes);
        let lost = self.overview.record_power_failure(self.when(us), node, log.trimmed(), &votes);
        let disk = narration::capital(&narration::disks(&[node]));
        self.recorder.extend_sentence(match (error, lost) {
            (Some(error), _) => format!("{disk} is unreadable: {error}."),
            (None, Some(lost)) => format!("{disk} has lost {lost}."),
            (None, None) => format!("{disk} keeps its fsynced votes."),
        });
    }

    /// Records the exits of processes that have ended before their traces began.
    fn record_untraced_exits(&mut self, until_us: u64) {
        // A traced process has taken its exit from the journal when it started.
        let exits: Vec<_> =
            self.journal.exits.extract_if(.., |exit| exit.noticed_us <= until_us).collect();
        for exit in exits {
            let process = Process { cause: Some(exit.cause), ..Process::default() };
            self.recorder.add_sentence(exit.noticed_us, exit_sentence(exit.node, &process));
            self.record_node_failure(exit.node, &process);
        }
    }

    /// Keeps an exit for the outcome, unless the script or the user has asked for it.
    fn record_node_failure(&mut self, node: NodeId, process: &Process) {
        let how = match &process.cause {
            Some(Cause::Error { code, message }) => {
                format!("exited with status {code}. {}", narration::error(message))
            }
            Some(Cause::Other(status)) if !status.success() && !is_kill(*status) => {
                format!("failed ({status}).")
            }
            _ => return,
        };
        self.failed_nodes.insert(node, format!("Node {} {how}", node.0));
    }

    fn record_exits(&mut self, until_us: u64) {
        let due = |(node, process): (&NodeId, &Process)| Some((process.exit_us?, *node));
        while let Some((us, node)) = self.processes.iter().filter_map(due).min()
            && us <= until_us
            && let Some(process) = self.processes.remove(&node)
        {
            self.end(us, node, exit_sentence(node, &process));
            self.record_node_failure(node, &process);
        }
    }

    /// Ends the unwatched processes whose traces are over, before the next event of a trace.
    fn end_silent(&mut self, traces: &[TraceFile], active: &TraceFile) {
        let timeout_us = match self.journal.end_us {
            Some(_) => JOURNAL_SILENCE_TIMEOUT_US,
            None => SILENCE_TIMEOUT_US,
        };
        let is_election = matches!(
            &active.next,
            Some(Event::Line(Line::Sent(sent), _)) if sent.kind == "Canvass"
        );
        for trace in traces.iter().filter(|trace| trace.next.is_none()) {
            let node = trace.node;
            let is_known = |process: &Process| process.is_watched || process.exit_us.is_some();
            if self.processes.get(&node).is_none_or(is_known) {
                continue;
            }
            // Peers notice a killed leader within milliseconds, and it must not seem to lead on.
            let is_replaced = is_election && self.recorder.leader() == Some(node);
            if is_replaced || active.us > trace.us + timeout_us {
                self.processes.remove(&node);
                self.end(active.us, node, format!("The trace of node {} ends here.", node.0));
            }
        }
    }

    fn end(&mut self, us: u64, node: NodeId, sentence: String) {
        self.recorder.end(us, &[node], sentence.clone());
        let when = self.when(us);
        self.overview.record_exit(when, node, sentence);
    }

    fn when(&self, us: u64) -> When {
        let us = us.saturating_sub(self.begin_us);
        When { step: self.recorder.last_step(), us, script_line: self.script_line }
    }
}

/// Returns the votes in the log of a node that runs the master's service.
fn chat_votes(log: &AcceptorState) -> Vec<Value> {
    let text_of = texts::for_replay(table::DEFAULT);
    let votes = log.votes(Slot(0));
    votes.map(|(slot, vote)| Value::of(slot, vote.ballot, &vote.command, text_of)).collect()
}

fn exit_sentence(NodeId(node): NodeId, process: &Process) -> String {
    match &process.cause {
        None => format!("Node {node} exits."),
        Some(Cause::Crash { .. }) => format!("Node {node} is killed by the crashServer command."),
        Some(Cause::Bomb { .. }) => {
            format!("A scripted crash kills node {node}.{}", unsent(&process.unsent))
        }
        Some(Cause::PowerCut { .. }) => format!("Node {node} loses power."),
        Some(Cause::Error { code, message }) => {
            format!("Node {node} exits with status {code}. {}", narration::error(message))
        }
        Some(Cause::Other(status)) => format!("Node {node} {}.", ending(*status)),
    }
}

/// Returns a sentence for the Prepares or Accepts that a time bomb has stopped, if there are any.
pub(crate) fn unsent(messages: &[Sent]) -> String {
    let Some(first) = messages.iter().find(|it| matches!(&*it.kind, "Prepare" | "Accept")) else {
        return String::new();
    };
    let same = messages.iter().filter(|it| it.kind == first.kind && it.slots == first.slots);
    let to: Vec<NodeId> = same.map(|it| it.to).collect();
    format!(" The node dies before sending its {} to {}.", first.kind, narration::nodes(&to))
}

fn ending(status: ExitStatus) -> String {
    if is_kill(status) {
        "is killed".to_owned()
    } else if status.success() {
        "is stopped".to_owned()
    } else {
        format!("fails ({status})")
    }
}

fn is_kill(status: ExitStatus) -> bool {
    status.signal() == Some(Signal::KILL.as_raw())
}
