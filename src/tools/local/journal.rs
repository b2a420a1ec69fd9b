//! The journal of a run with `--replay`: what the parent process did, and how its nodes ended.
//!
//! A trace cannot record the kill of its own node. The replay merges the journal with the traces,
//! by their times, which are microseconds since 1970.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::node::trace::annotation::RequestId;
use crate::paxos::{AcceptorState, NodeId};
use crate::storage::disk::mode;
use crate::text::terminal::harmless;

/// The flag with which a node writes its trace to [`trace_path`].
pub(crate) const NODE_FLAG: &str = "--record-for-replay";

/// The number of bytes of a message that the journal keeps.
const TEXT_BYTES_MAX: usize = 120;

#[derive(Debug, Default)]
pub(crate) struct Journal {
    /// The traces of the nodes. They are open, so they outlast the folder of the run.
    pub(crate) traces: Vec<Trace>,
    pub(crate) steps: Vec<Step>,
    pub(crate) exits: Vec<Exit>,
    pub(crate) messages: Vec<ScriptMessage>,
    /// Whether the parent also restarts the nodes, and so knows the exit of every process.
    /// Otherwise, it knows only that of each node's first process.
    pub(crate) has_all_exits: bool,
    /// The time after which nodes only shut down.
    pub(crate) end_us: Option<u64>,
    /// A sentence that says where and why the script has failed or was interrupted.
    pub(crate) failure: Option<String>,
}

#[derive(Debug)]
pub(crate) struct Trace {
    pub(crate) path: PathBuf,
    pub(crate) file: File,
}

/// An action of the parent.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) us: u64,
    /// The line of the script that asks for the action.
    pub(crate) command: Option<ScriptLine>,
    pub(crate) sentence: String,
    /// What the action does to the disks of these nodes.
    pub(crate) disks: Vec<(NodeId, DiskEvent)>,
}

#[derive(Debug)]
pub(crate) enum DiskEvent {
    /// The disk no longer answers fsync calls.
    Stalls,
    /// The disk confirms fsync calls without storing anything.
    IgnoresFsync,
    /// A power failure has ended the disk's faults, and has left this log of chat commands. The
    /// error says why the log is unreadable.
    PowerFailed(Result<Box<AcceptorState>, String>),
}

#[derive(Clone, Debug)]
pub(crate) struct ScriptLine {
    pub(crate) number: usize,
    pub(crate) text: String,
}

/// A chat message that a line of the script has sent.
#[derive(Debug)]
pub(crate) struct ScriptMessage {
    pub(crate) line: usize,
    pub(crate) client: usize,
    pub(crate) request: RequestId,
    /// The start of the text, with more bytes than the page shows.
    pub(crate) text: Vec<u8>,
}

/// The end of a node's process.
#[derive(Debug)]
pub(crate) struct Exit {
    pub(crate) node: NodeId,
    /// The time at which the parent noticed the end, which may be much later.
    pub(crate) noticed_us: u64,
    pub(crate) cause: Cause,
}

#[derive(Debug)]
pub(crate) enum Cause {
    /// The parent killed the node, at the step with this index.
    Crash { step: usize },
    /// The node killed itself, as the step with this index had ordered.
    Bomb { step: usize },
    /// The parent cut the node's power, at the step with this index.
    PowerCut { step: usize },
    /// The node exited by itself, with this status and this error message.
    Error { code: i32, message: String },
    /// The parent had no part in it, and knows only the status.
    Other(ExitStatus),
}

impl Journal {
    /// Creates an empty trace for the node with this store. It will hold texts, as the store does.
    pub(crate) fn add_trace(&mut self, store: &Path) -> io::Result<()> {
        let path = trace_path(store);
        mode::create(&path)?;
        self.traces.push(Trace { file: File::open(&path)?, path });
        Ok(())
    }

    pub(crate) fn record_step(&mut self, command: Option<ScriptLine>, sentence: String) {
        self.steps.push(Step { us: now_us(), command, sentence, disks: Vec::new() });
    }

    /// Records that the line of the last step has sent a message.
    pub(crate) fn record_message(&mut self, client: usize, request: RequestId, text: &[u8]) {
        if let Some(Step { command: Some(command), .. }) = self.steps.last() {
            let text = text[..text.len().min(TEXT_BYTES_MAX)].to_vec();
            self.messages.push(ScriptMessage { line: command.number, client, request, text });
        }
    }

    /// Records an effect of the last step on a node's disk.
    pub(crate) fn record_disk(&mut self, node: NodeId, event: DiskEvent) {
        if let Some(step) = self.steps.last_mut() {
            step.disks.push((node, event));
        }
    }

    pub(crate) fn record_exit(&mut self, node: NodeId, cause: Cause) {
        self.exits.push(Exit { node, noticed_us: now_us(), cause });
    }

    /// Records the last step. Call it before the nodes are stopped.
    pub(crate) fn record_end(&mut self, sentence: &str) {
        self.record_step(None, sentence.to_owned());
        self.end_us = Some(now_us());
    }
}

/// Returns the place of the trace of the node with this store.
pub(crate) fn trace_path(store: &Path) -> PathBuf {
    store.with_added_extension("replay")
}

/// Returns the error with which a node has exited, given the node's log.
pub(crate) fn exit_error(log: &str) -> &str {
    log.lines().last().unwrap_or_default().trim_start_matches("indelible: ")
}

/// Returns a user's text for the page: with escapes for control characters, and cut after about
/// `bytes_max` bytes.
pub(crate) fn shortened(text: &[u8], bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return harmless(text);
    }
    // A cut within a character of UTF-8 would show escapes.
    let is_start = |at: &usize| text[*at] & 0b1100_0000 != 0b1000_0000;
    let end = (0..=bytes_max).rev().find(is_start).unwrap_or(bytes_max);
    harmless(&text[..end]) + "\u{2026}"
}

pub(crate) fn now_us() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64
}
