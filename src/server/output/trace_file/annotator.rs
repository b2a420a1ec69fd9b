//! Records in a trace what a node does, with annotations for the causes.
//!
//! The node reports its records and roles as to any observer. The event loop adds what only it
//! knows: the messages that arrive, those that really leave, and the injected faults.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use super::{Shared, TraceFile};
use crate::node::trace::annotation::{Annotation, Fault, Receipt, Role};
use crate::paxos::{Ballot, Envelope, Observed, Observer, Replica, Slot};
use crate::server::output::status_log::step_down::Evidence;

/// A handle of an annotated trace. Only the event loop uses it, so its lock is never contended.
#[derive(Clone)]
pub(crate) struct Annotator(Arc<Mutex<AnnotatedTrace>>);

struct AnnotatedTrace {
    output: Arc<Shared>,
    /// The role and the end of the decided slots that were written last.
    role: Role,
    decided: Slot,
    /// The ballot in which the node leads, and what may explain its step-down.
    leadership: Option<(Ballot, Evidence)>,
}

impl Annotator {
    pub(crate) fn new(file: &TraceFile) -> Annotator {
        let output = Arc::clone(&file.shared);
        let trace =
            AnnotatedTrace { output, role: Role::Follower, decided: Slot(0), leadership: None };
        Annotator(Arc::new(Mutex::new(trace)))
    }

    /// Records a message to a peer, and calls `queue`, which returns false if it drops the message.
    pub(crate) fn record_send(&self, envelope: &Envelope, queue: impl FnOnce() -> bool) {
        // With a later time, the receipt could seem to come first.
        let at = Instant::now();
        let is_dropped = !queue();
        let output = &self.trace().output;
        output.append(|formatter, lines| formatter.write_sent(envelope, at, is_dropped, lines));
    }

    /// Records that the node is about to handle a peer's message.
    pub(crate) fn record_receipt(&self, envelope: &Envelope) {
        self.trace().annotate(&Annotation::Receipt(Receipt::of(envelope)));
    }

    pub(crate) fn record_fault(&self, fault: Fault) {
        self.trace().annotate(&Annotation::Fault(fault));
    }

    fn trace(&self) -> MutexGuard<'_, AnnotatedTrace> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Observer for Annotator {
    fn hear(&mut self, observed: Observed<'_>) {
        match observed {
            // The network records these, because it delays or drops some of them.
            Observed::Sent(envelope) if envelope.to != envelope.from => {}
            _ => self.trace().output.append(|formatter, lines| formatter.write(observed, lines)),
        }
    }

    fn lose(&mut self, lost: &Envelope) {
        self.trace().output.append(|formatter, lines| formatter.write_lost(lost, lines));
    }

    fn inspect(&mut self, replica: &Replica) {
        let mut trace = self.trace();
        trace.record_role(replica);
        if replica.decided() != trace.decided {
            trace.decided = replica.decided();
            trace.annotate(&Annotation::DecidedBelow(replica.decided()));
        }
    }
}

impl AnnotatedTrace {
    fn record_role(&mut self, replica: &Replica) {
        if let Some((_, evidence)) = &mut self.leadership {
            evidence.observe(replica);
        }
        // No batch both ends and wins a leadership, since a campaign waits for the disk.
        let role = Role::of(replica);
        if role == self.role {
            return;
        }
        self.role = role;
        if let Some((ballot, evidence)) = self.leadership.take() {
            let has_same_members = replica.config().configuration() == ballot.configuration();
            let step_down = if replica.was_ordered_to_end(ballot) {
                Annotation::ScriptedStepDown
            } else if role == Role::Candidate && has_same_members {
                Annotation::StepDown("it needs a new ballot to fill the empty slots".to_owned())
            } else {
                Annotation::StepDown(evidence.reason(ballot, replica))
            };
            self.annotate(&step_down);
        }
        match replica.takeover() {
            Some(takeover) => {
                self.leadership = Some((takeover.ballot, Evidence::default()));
                self.annotate(&Annotation::Takeover(takeover));
            }
            None => self.annotate(&Annotation::Role(role, replica.state().promised())),
        }
    }

    fn annotate(&self, annotation: &Annotation) {
        self.output.append(|formatter, lines| formatter.write_annotation(annotation, lines));
    }
}
