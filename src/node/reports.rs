//! Periodic reports between all members and learners, with facts that no log can hold.
//!
//! Reports bypass the Paxos core: they are not traced, wait for no commit, and do not count as
//! contact. They may be lost or late. A node also reports at once when a peer is new, campaigns
//! or lacks a report, and when its own clock jumps. A promise waits for a commit, so a new leader
//! normally has the reports of its quorum before it leads.
//!
//! Invariant: a node sends and expects reports only after [`Node::start_reports`].

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::node_message::NodeMessage;
use super::{Event, Node};
use crate::paxos::{Envelope, Message, NodeId, Transfer, Wal};
use crate::rsm::StateMachine;
use crate::wire::protocol::REPORTS;

/// The interval between two reports, for each eight members. Their number grows with the square of
/// the cluster size.
const INTERVAL_MS: u64 = 1000;

/// The number of intervals for which a report counts.
const LIFETIME_INTERVALS: u64 = 10;

/// The number of reports in one interval, while a node lacks the reports of a majority.
const RETRIES_PER_INTERVAL: u64 = 10;

/// The longest round trip of a report that counts as prompt.
const PROMPT_MS: u64 = 1000;

/// The content of a report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    /// The sender's wall clock, in milliseconds since 1970.
    pub(super) clock_ms: u64,
    /// Whether the sender's disk is almost full.
    pub(super) is_short_of_space: bool,
    /// The time since the sender's start.
    uptime_ms: u64,
    /// The receiver's uptime, extrapolated from its last report. The difference from the true
    /// uptime is the round trip.
    echo_ms: Option<u64>,
}

/// The last report of a peer.
#[derive(Clone, Debug)]
pub(super) struct Received {
    pub(super) report: Report,
    /// The time since the report arrived.
    pub(super) age_ms: u64,
    /// Whether the report is known to have had no long delay.
    pub(super) is_prompt: bool,
}

/// The reports that a node has received, and the schedule of its own.
#[derive(Clone, Debug, Default)]
pub(super) struct Reports {
    is_started: bool,
    uptime_ms: u64,
    /// The uptime at the last report to all peers; `None` if the next one is due at once.
    sent_at_ms: Option<u64>,
    /// The peers that get a report ahead of the schedule.
    urgent: BTreeSet<NodeId>,
    received: BTreeMap<NodeId, Received>,
}

impl Reports {
    pub(super) fn is_started(&self) -> bool {
        self.is_started
    }

    /// The last report of a peer, unless it has expired.
    pub(super) fn of(&self, peer: NodeId) -> Option<&Received> {
        self.received.get(&peer)
    }

    /// Makes a report to all peers due.
    pub(super) fn expire_timer(&mut self) {
        self.sent_at_ms = None;
    }

    /// Makes a report to one peer due.
    pub(super) fn schedule(&mut self, peer: NodeId) {
        if self.is_started {
            self.urgent.insert(peer);
        }
    }
}

/// Whether an event is the arrival of a report.
pub(crate) fn is_report(event: &Event) -> bool {
    matches!(event, Event::Message(envelope) if report_in(envelope).is_some())
}

fn report_in(envelope: &Envelope) -> Option<Report> {
    let Message::Transfer(Transfer { body }) = &envelope.message else { return None };
    NodeMessage::decode_report(body)
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Starts the exchange of reports. The caller must add an [`Event::Clock`] to each tick, and
    /// send the [due reports](Node::take_reports) after each batch of events.
    pub(crate) fn start_reports(&mut self, clock_ms: u64) {
        self.reports.is_started = true;
        self.set_clock(clock_ms);
    }

    /// Returns the reports that are due, for the network.
    pub(crate) fn take_reports(&mut self) -> Vec<Envelope> {
        let retries = if self.majority_time().is_some() { 1 } else { RETRIES_PER_INTERVAL };
        let interval_ms = self.report_interval_ms() / retries;
        let Reports { is_started, uptime_ms, sent_at_ms, urgent, .. } = &mut self.reports;
        let mut peers = std::mem::take(urgent);
        if *is_started && sent_at_ms.is_none_or(|at_ms| *uptime_ms - at_ms >= interval_ms) {
            *sent_at_ms = Some(*uptime_ms);
            peers.extend(self.replica.config().present().seats.iter().map(|member| member.id));
        }
        let from = self.replica.config().node;
        peers.retain(|peer| *peer != from && self.peer_versions.supports(*peer, REPORTS));
        let envelope = |to| {
            let body = NodeMessage::Report(self.report_for(to)).encode();
            Envelope { from, to, message: Transfer { body }.into() }
        };
        peers.into_iter().map(envelope).collect()
    }

    fn report_for(&self, peer: NodeId) -> Report {
        let echo = |last: &Received| last.report.uptime_ms.saturating_add(last.age_ms);
        Report {
            clock_ms: self.clocks.own_ms(),
            is_short_of_space: self.limits.is_short_of_space,
            uptime_ms: self.reports.uptime_ms,
            echo_ms: self.reports.of(peer).map(echo),
        }
    }

    /// Records the report in a peer's message. Returns false for any other message.
    pub(crate) fn record_report(&mut self, envelope: &Envelope) -> bool {
        let Some(report) = report_in(envelope) else {
            if matches!(envelope.message, Message::Prepare(_)) {
                self.reports.schedule(envelope.from);
            }
            return false;
        };
        if report.echo_ms.is_none() {
            self.reports.schedule(envelope.from);
        }
        let uptime_ms = self.reports.uptime_ms;
        let is_prompt = report.echo_ms.is_some_and(|echo| echo.abs_diff(uptime_ms) <= PROMPT_MS);
        self.reports.received.insert(envelope.from, Received { report, age_ms: 0, is_prompt });
        self.update_majority_time();
        true
    }

    /// Ages the received reports, and drops those that have expired.
    pub(super) fn tick_reports(&mut self, elapsed: u64) {
        let lifetime_ms = self.report_interval_ms() * LIFETIME_INTERVALS;
        self.reports.uptime_ms += elapsed;
        self.reports.received.retain(|_, last| {
            last.age_ms += elapsed;
            last.age_ms <= lifetime_ms
        });
    }

    fn report_interval_ms(&self) -> u64 {
        INTERVAL_MS * u64::from((self.replica.config().members / 8).max(1))
    }
}
