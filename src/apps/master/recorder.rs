//! Records a run of the master in a journal: each command in words, why each server ended, and what
//! happened to its disk.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::os::unix::process::ExitStatusExt;

use rustix::process::Signal;

use super::parse::{Command, DiskFault, Experiment};
use super::room::{Error, Outcome, Room};
use crate::paxos::NodeId;
use crate::storage::wal::Contents;
use crate::tools::local::LocalCluster;
use crate::tools::local::journal::{
    Cause, DiskEvent, Exit, Journal, ScriptLine, exit_error, shortened,
};

/// The number of bytes of a command or a printed line that the journal keeps.
const LINE_BYTES_MAX: usize = 120;

/// The number of lines of a printed log that the journal keeps.
const PRINTED_LINES_MAX: usize = 30;

/// The way in which a run ends without an error.
#[derive(Clone, Copy, Debug)]
pub(super) enum End {
    Finished,
    Interrupted,
    OutputClosed,
}

/// The master's position in the script.
#[derive(Clone, Copy, Debug)]
enum Position {
    Start,
    At(usize),
    After(usize),
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Position::Start => f.write_str("before its first line"),
            Position::At(line) => write!(f, "at line {line}"),
            Position::After(line) => write!(f, "after line {line}"),
        }
    }
}

pub(super) struct Recorder<'j> {
    journal: &'j mut Journal,
    position: Position,
    /// The cause that each server process has if SIGKILL ends it, by process id.
    causes: BTreeMap<u32, Cause>,
    /// The ids of the processes whose end is recorded.
    ended: BTreeSet<u32>,
}

impl<'j> Recorder<'j> {
    pub(super) fn new(journal: &'j mut Journal) -> Recorder<'j> {
        journal.has_all_exits = true;
        Recorder {
            journal,
            position: Position::Start,
            causes: BTreeMap::new(),
            ended: BTreeSet::new(),
        }
    }

    pub(super) fn journal(&mut self) -> &mut Journal {
        self.journal
    }

    /// Records that a line begins. Its step begins later, once the earlier lines have had their
    /// effects.
    pub(super) fn begin_line(&mut self, number: usize) {
        self.position = Position::At(number);
    }

    pub(super) fn end_line(&mut self, number: usize) {
        self.position = Position::After(number);
    }

    /// Begins the step of a line.
    pub(super) fn begin_step(&mut self, room: Option<&mut Room>, number: usize, line: &[u8]) {
        // A restart replaces the process, and with it the exit status.
        self.record_exits(room);
        let command = ScriptLine { number, text: shortened(line.trim_ascii(), LINE_BYTES_MAX) };
        self.journal.record_step(Some(command), String::new());
    }

    /// Replaces the description of the present step.
    pub(super) fn describe(&mut self, sentence: String) {
        if let Some(step) = self.journal.steps.last_mut() {
            step.sentence = sentence;
        }
    }

    /// Completes the present step.
    pub(super) fn record_outcome(
        &mut self,
        room: Option<&mut Room>,
        command: &Command,
        outcome: &Outcome,
    ) {
        let Some(room) = room else { return };
        let step = self.journal.steps.len() - 1;
        let mut expect_kill = |node, cause| {
            self.causes.extend(room.cluster.process_id(node).map(|process| (process, cause)));
        };
        match (command, outcome) {
            (Command::Send { client, text }, Outcome::Done) => {
                if let Some(request) = room.last_request(*client) {
                    self.journal.record_message(*client, request, text);
                }
            }
            (Command::Crash(nodes), Outcome::Done) => {
                nodes.iter().for_each(|node| expect_kill(*node, Cause::Crash { step }));
            }
            (Command::Experiment(Experiment::Fault(DiskFault::CutPower, nodes)), Outcome::Done) => {
                nodes.iter().for_each(|node| expect_kill(*node, Cause::PowerCut { step }));
                self.record_power_failure(&room.cluster, nodes);
            }
            (Command::Experiment(Experiment::Fault(DiskFault::Stall, nodes)), Outcome::Done) => {
                nodes.iter().for_each(|node| self.journal.record_disk(*node, DiskEvent::Stalls));
            }
            (
                Command::Experiment(Experiment::Fault(DiskFault::IgnoreFsync, nodes)),
                Outcome::Done,
            ) => {
                for node in nodes {
                    self.journal.record_disk(*node, DiskEvent::IgnoresFsync);
                }
            }
            (Command::Bomb(fuse), Outcome::Ordered(leader)) => {
                expect_kill(*leader, Cause::Bomb { step });
                self.describe(bomb(&format!("The leader, node {},", leader.0), *fuse));
            }
            (Command::Skip(count), Outcome::Ordered(leader)) => {
                self.describe(skip(&format!("The leader, node {},", leader.0), *count));
            }
            (Command::Print(client), Outcome::Printed(lines)) => {
                self.describe(printed(*client, lines));
            }
            (Command::Experiment(Experiment::PrintDisk(node)), Outcome::Printed(lines)) => {
                self.describe(stored(*node, lines));
            }
            _ => {}
        }
    }

    /// Adds a step with the logs that a power failure has left. The traces cannot show them: a
    /// node does not know what its disk loses.
    fn record_power_failure(&mut self, cluster: &LocalCluster, nodes: &[NodeId]) {
        let read = |node: &NodeId| match Contents::read(&cluster.store(*node)) {
            Ok(contents) => (*node, Ok(Box::new(contents.state()))),
            Err(error) => (*node, Err(error.to_string())),
        };
        let logs: Vec<_> = nodes.iter().map(read).collect();
        self.journal.record_step(None, String::new());
        for (node, log) in logs {
            self.journal.record_disk(node, DiskEvent::PowerFailed(log));
        }
    }

    /// Records the end of the run.
    pub(super) fn record_end(mut self, room: Option<&mut Room>, end: &Result<End, Error>) {
        let earlier_exits = self.journal.exits.len();
        self.record_exits(room);
        if let Ok(End::Interrupted) = end {
            // Ctrl-C also stops the servers, and some may have been faster than the master.
            let is_by_signal = |exit: &mut Exit| matches!(exit.cause, Cause::Other(_));
            self.journal.exits.extract_if(earlier_exits.., is_by_signal).for_each(drop);
        }
        let position = self.position;
        let failure = match end {
            Ok(End::Finished) => {
                return self.journal.record_end("The script has finished, so the run ends here.");
            }
            Ok(End::Interrupted) => format!("The script was interrupted {position}."),
            Ok(End::OutputClosed) => format!(
                "The script was stopped {position}, because standard output was closed (for \
                 example, by a test runner that timed out)."
            ),
            // An invalid line may be reported only when a later line begins an experiment.
            Err(Error::Script { line, report, .. }) => {
                format!("The script failed at line {line}: {report}.")
            }
            // The page shows both values, so it omits the advice on how to see them.
            Err(Error::Forked(slot)) => format!(
                "The script failed {position}: the servers decided two different values in slot \
                 {slot}."
            ),
            Err(error) => format!("The script failed {position}: {error}."),
        };
        self.journal.record_end(&format!("{failure} The run ends here."));
        self.journal.failure = Some(failure);
    }

    fn record_exits(&mut self, room: Option<&mut Room>) {
        let Some(room) = room else { return };
        for node in (0..room.cluster.cluster().members()).map(NodeId) {
            if let Some(status) = room.cluster.ended(node)
                && let Some(process) = room.cluster.process_id(node)
                && self.ended.insert(process)
            {
                let cause = match (self.causes.remove(&process), status.code()) {
                    (Some(cause), _) if status.signal() == Some(Signal::KILL.as_raw()) => cause,
                    (_, Some(code @ 1..)) => {
                        let message = exit_error(&room.cluster.log(node)).to_owned();
                        Cause::Error { code, message }
                    }
                    _ => Cause::Other(status),
                };
                self.journal.record_exit(node, cause);
            }
        }
    }
}

/// Describes a command before it runs.
pub(super) fn intent(command: &Command) -> String {
    match command {
        Command::Start { nodes, clients } => format!(
            "The script starts {} and {}. In this replay, servers are called nodes.",
            counted((*nodes).into(), "server"),
            counted(*clients as u64, "client")
        ),
        Command::Send { client, .. } => {
            format!("Client {client} sends a chat message, and retries until a leader responds.")
        }
        Command::Crash(nodes) => format!("The script kills {}.", named(nodes)),
        Command::Restart(nodes) => {
            let owner = if nodes.len() == 1 { "its" } else { "their" };
            format!("The script restarts {} with {owner} existing data.", named(nodes))
        }
        Command::AllClear => {
            "The script waits until the cluster has committed as many pending messages as it can. \
             If the log has gaps, the script asks the leader to fill them."
                .to_owned()
        }
        Command::Bomb(fuse) => bomb("The leader", *fuse),
        Command::Skip(count) => skip("The leader", *count),
        Command::Print(client) => format!("Client {client} prints its log."),
        Command::Experiment(experiment) => experiment_intent(experiment),
    }
}

fn experiment_intent(experiment: &Experiment) -> String {
    match experiment {
        Experiment::PrintDisk(node) => format!("The script reads the disk of node {}.", node.0),
        Experiment::CrashClient(client) => format!("The script kills client {client}."),
        Experiment::RestartClient(client) => {
            format!("The script restarts client {client} with an empty memory.")
        }
        Experiment::TrackDisks => "The script tracks which data each node has fsynced.".to_owned(),
        Experiment::Partition(nodes) => {
            format!("A partition separates {} from the other nodes.", named(nodes))
        }
        Experiment::HealPartition => "The script reconnects all nodes.".to_owned(),
        Experiment::PrintText(text) => {
            format!("The script prints: {}", shortened(text, LINE_BYTES_MAX))
        }
        Experiment::Fault(fault, nodes) => {
            let effect = |NodeId(node): &NodeId| match fault {
                DiskFault::Stall => format!("The disk of node {node} stalls in every fsync."),
                DiskFault::IgnoreFsync => format!("The disk of node {node} now ignores fsync."),
                DiskFault::CutPower => {
                    format!("A power failure discards the unsynced data of node {node}.")
                }
            };
            nodes.iter().map(effect).collect::<Vec<_>>().join(" ")
        }
    }
}

fn named(nodes: &[NodeId]) -> String {
    let ids: Vec<String> = nodes.iter().map(|node| node.0.to_string()).collect();
    format!("{} {}", if ids.len() == 1 { "node" } else { "nodes" }, ids.join(", "))
}

fn bomb(leader: &str, fuse: u64) -> String {
    match fuse {
        0 => format!("{leader} is told to crash immediately."),
        _ => format!(
            "{leader} is told to crash after sending {}.",
            counted(fuse, "more Prepare or Accept message")
        ),
    }
}

fn skip(leader: &str, count: u64) -> String {
    format!("{leader} is told to leave {} empty in the log.", counted(count, "slot"))
}

fn printed(client: usize, lines: &[u8]) -> String {
    if lines.is_empty() {
        return format!("Client {client} prints nothing: it has not received any messages yet.");
    }
    listing(&format!("Client {client} prints its log"), lines)
}

fn stored(NodeId(node): NodeId, lines: &[u8]) -> String {
    if lines.is_empty() {
        return format!("The disk of node {node} holds no messages.");
    }
    listing(&format!("The disk of node {node} holds these messages"), lines)
}

fn listing(heading: &str, lines: &[u8]) -> String {
    let mut lines = lines.split_inclusive(|byte| *byte == b'\n');
    let mut text = format!("{heading} (slot, sender and text):");
    for line in lines.by_ref().take(PRINTED_LINES_MAX) {
        text += &format!("\n{}", shortened(line.trim_ascii_end(), LINE_BYTES_MAX));
    }
    if lines.next().is_some() {
        text += "\n\u{2026}";
    }
    text
}

/// Returns a number with its noun, in the singular or the plural.
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
