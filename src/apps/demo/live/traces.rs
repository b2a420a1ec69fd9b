//! Passes the nodes' trace events and exits to the recorder, in the order in which they happened.
//!
//! Peers notice a death within milliseconds, often before the demo does. So an exit is recorded at
//! the end of the node's trace, ahead of the election that it causes.

use std::process::ExitStatus;
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::{LOG_TARGET, Live};
use crate::apps::demo::trace_reader::TraceReader;
use crate::apps::replay::trace_file::Event;
use crate::apps::replay::unsent;
use crate::apps::web::live::EventKind;
use crate::node::trace::annotation::{Annotation, Fault};
use crate::node::trace::{Line, Sent, Written};
use crate::paxos::NodeId;
use crate::tools::local::journal::exit_error;

/// The maximum wait for the exit of a leader that has begun to kill itself.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Live<'_> {
    /// Records the exits of all nodes, and their trace events up to `until_us`.
    pub(super) fn read_traces(&mut self, until_us: u64) {
        self.read_files();
        self.await_bomb();
        let ended = |node: &NodeId| Some((*node, self.cluster.ended(*node)?));
        let mut exits: Vec<(NodeId, ExitStatus)> = self.up.iter().filter_map(ended).collect();
        if !exits.is_empty() {
            // Only now are the traces of these nodes complete.
            self.read_files();
        }
        exits.sort_by_key(|(node, _)| self.exit_us(*node));
        for (node, status) in exits {
            self.record_events(self.exit_us(node));
            self.record_exit(node, status);
        }
        self.record_events(until_us);
    }

    /// Queues the events that the nodes have appended to their traces.
    pub(super) fn read_files(&mut self) {
        for (node, trace) in self.traces.iter_mut().enumerate() {
            if let Err(error) = trace.read() {
                tracing::warn!(
                    target: LOG_TARGET,
                    "stopped reading node {node}'s trace file: {error}"
                );
                *trace = TraceReader::new(trace.path().with_extension("ended"), false);
            }
        }
    }

    /// Waits for the exit of a leader whose trace shows that it is killing itself. Its connections
    /// close before its exit status is available.
    fn await_bomb(&mut self) {
        let Some((node, _)) = self.bomb else { return };
        let is_dying = self.traces[usize::from(node.0)].events.iter().any(|(_, event)| {
            matches!(event, Event::Line(Line::Lost(sent), _) if self.is_stopped_by_bomb(node, sent))
        });
        let until = Instant::now() + EXIT_TIMEOUT;
        while is_dying && self.cluster.is_alive(node) && Instant::now() < until {
            sleep(EXIT_POLL_INTERVAL);
        }
    }

    /// Returns the time at which the page shows the exit of a node whose trace is complete.
    pub(super) fn exit_us(&self, node: NodeId) -> u64 {
        let last = self.traces[usize::from(node.0)].events.back();
        last.map_or(0, |(us, _)| *us).max(self.recorded_us)
    }

    fn record_exit(&mut self, node: NodeId, status: ExitStatus) {
        let sentence = match (status.code(), self.bomb.take_if(|(it, _)| *it == node)) {
            (None, Some((_, stopped))) => {
                format!("Node {} is killed mid-write.{}", node.0, unsent(&stopped))
            }
            (Some(code), _) => {
                let log = self.cluster.log(node);
                format!("Node {} exited with status {code}: {}", node.0, exit_error(&log))
            }
            (None, None) => format!("Node {} was killed by a signal.", node.0),
        };
        self.recorder.end(self.recorded_us, &[node], sentence.clone());
        self.add_key_event(EventKind::Fault, sentence);
        self.mark_down(node);
    }

    /// Records the queued events of all nodes up to `until_us`, in time order.
    pub(super) fn record_events(&mut self, until_us: u64) {
        self.recorded_us = self.recorded_us.max(until_us);
        let mut events = Vec::new();
        for (node, trace) in (0..).map(NodeId).zip(&mut self.traces) {
            while let Some((us, event)) = trace.events.pop_front_if(|(us, _)| *us <= until_us) {
                events.push((us, node, event));
            }
        }
        events.sort_by_key(|(us, _, _)| *us);
        for (us, node, event) in events {
            self.record_event(us, node, event);
        }
    }

    fn record_event(&mut self, us: u64, node: NodeId, event: Event) {
        let was_leader = self.recorder.leader() == Some(node);
        match event {
            Event::Line(Line::Lost(sent), _) if self.is_stopped_by_bomb(node, &sent) => {
                if let Some((_, stopped)) = &mut self.bomb {
                    stopped.push(sent);
                }
            }
            Event::Line(line, details) => {
                self.recorder.record_detailed(us, node, &line, details.as_ref());
                self.record_recovery(node, &line);
            }
            // A node gets the settings of all its links again and again. Only a cut is news.
            Event::Annotation(Annotation::Fault(Fault::LinkLoss { to, percent }))
                if self.recorder.cut_from(node).contains(&to) == (percent == 100) => {}
            Event::Annotation(it) => self.recorder.record_annotation(us, node, &it),
        }
        if !was_leader && self.recorder.leader() == Some(node) {
            self.has_missed_leader = false;
            self.add_key_event(EventKind::Election, format!("Node {} was elected leader.", node.0));
        }
    }

    /// Lists a key event if this trace line completes the recovery of a node.
    fn record_recovery(&mut self, node: NodeId, line: &Line) {
        let what = match line {
            Line::Started(_) if self.crashed.contains(&node) && !self.wiped.contains(&node) => {
                "recovered from its disk"
            }
            Line::Recorded(_, Written::Imported { .. }) if self.wiped.contains(&node) => {
                "recovered from its peers"
            }
            _ => return,
        };
        self.crashed.remove(&node);
        self.wiped.remove(&node);
        self.add_key_event(EventKind::Recovery, format!("Node {} {what}.", node.0));
    }

    /// Whether a message that the trace calls lost has never left the node, because of its death.
    fn is_stopped_by_bomb(&self, node: NodeId, sent: &Sent) -> bool {
        self.bomb.as_ref().is_some_and(|(target, _)| *target == node)
            && matches!(&*sent.kind, "Prepare" | "Accept")
            && !self.links.are_cut(node)
    }
}
