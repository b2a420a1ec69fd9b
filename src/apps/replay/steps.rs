//! The open steps of a recording of real nodes: those that later trace lines may still change.
//!
//! Some steps begin with a *frame*: the full state of all nodes. A frame allows a
//! [`Recording`](super::recording::Recording) to drop all older steps.

use std::collections::VecDeque;

use super::actions::{self, Action};
use super::moment::{Moment, State, What};
use super::narration;
use super::transcript::Transcript;
use crate::paxos::{NodeId, Slot};

/// The maximum time between the events of a step, in microseconds.
pub(super) const STEP_US: u64 = 2_000;

/// The number of steps from one frame to the next.
const FRAME_STEPS: u64 = 200;

/// The open steps, in order.
#[derive(Debug, Default)]
pub(super) struct Steps {
    open: VecDeque<Step>,
    last: u64,
    /// The step of the last frame.
    framed: Option<u64>,
    begin_us: Option<u64>,
    /// Also receives each event, if the run is wanted as text.
    pub(super) transcript: Option<Transcript>,
}

#[derive(Debug)]
struct Step {
    t: u64,
    begin_us: u64,
    end_us: u64,
    moments: Vec<Moment>,
    actions: Vec<(NodeId, Vec<Action>)>,
    events: Vec<String>,
}

impl Steps {
    /// Returns the number of the newest step.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// Whether the next step must begin with a frame.
    pub(super) fn is_frame_due(&self) -> bool {
        self.framed.is_none_or(|t| self.last >= t + FRAME_STEPS)
    }

    /// Begins a step, and returns its number.
    pub(super) fn begin(&mut self, us: u64, frame: Option<Vec<State>>) -> u64 {
        self.set_time(us);
        self.last += 1;
        let (t, begin_us) = (self.last, *self.begin_us.get_or_insert(us));
        if frame.is_some() {
            self.framed = Some(t);
        }
        let whats =
            frame.map(What::Frame).into_iter().chain([What::At(us.saturating_sub(begin_us))]);
        let moments = whats.map(|what| Moment { t, n: None, what }).collect();
        let (actions, events) = (Vec::new(), Vec::new());
        self.open.push_back(Step { t, begin_us: us, end_us: us, moments, actions, events });
        t
    }

    /// Returns the newest step if this node can act in it at this time.
    pub(super) fn join(&mut self, us: u64, node: NodeId) -> Option<u64> {
        self.set_time(us);
        let step = self.open.back_mut()?;
        let has_acted = step.actions.iter().any(|(known, _)| *known == node);
        if has_acted || !step.events.is_empty() || us > step.begin_us + STEP_US {
            return None;
        }
        step.end_us = step.end_us.max(us);
        Some(step.t)
    }

    /// Extends step `t` to the time `us`. Returns `false` if the step is no longer open, or if a
    /// command or a death has followed it, which may be the cause of what happens now.
    pub(super) fn go_on(&mut self, t: u64, us: u64) -> bool {
        self.set_time(us);
        if self.open.iter().any(|step| step.t > t && !step.events.is_empty()) {
            return false;
        }
        let step = self.find(t);
        step.map(|step| step.end_us = step.end_us.max(us)).is_some()
    }

    /// Adds a moment to a step.
    pub(super) fn push(&mut self, t: u64, n: Option<NodeId>, what: What) {
        if let Some(step) = self.find(t) {
            step.moments.push(Moment { t, n, what });
        }
    }

    /// Records in step `t` that the node knows all slots below `below` to be decided.
    pub(super) fn decide(&mut self, t: u64, node: NodeId, below: Slot) {
        let Some(step) = self.find(t) else { return };
        let decided = step.moments.iter_mut().find_map(|moment| match &mut moment.what {
            What::Decided(slot) if moment.n == Some(node) => Some(slot),
            _ => None,
        });
        match decided {
            Some(slot) => *slot = below,
            None => self.push(t, Some(node), What::Decided(below)),
        }
    }

    /// Adds an action of a node to a step.
    pub(super) fn act(&mut self, t: u64, node: NodeId, action: Action) {
        // The recorder collects the writes of a step, and so reports them too late for the text.
        if !matches!(action, Action::Writes(_)) {
            self.transcribe(node, &action);
        }
        let Some(step) = self.find(t) else { return };
        match step.actions.iter_mut().find(|(known, _)| *known == node) {
            Some((_, known)) => actions::add(known, action),
            None => step.actions.push((node, vec![action])),
        }
    }

    /// Adds an action only to the transcript.
    pub(super) fn transcribe(&mut self, node: NodeId, action: &Action) {
        if let Some(transcript) = &mut self.transcript {
            transcript.add_action(node, action);
        }
    }

    /// Adds a sentence to the newest step.
    pub(super) fn add_sentence(&mut self, sentence: String) {
        if let Some(transcript) = &mut self.transcript {
            transcript.add_sentence(&sentence);
        }
        if let Some(step) = self.open.back_mut() {
            step.events.push(sentence);
        }
    }

    /// Returns the number of the oldest open step, and the time of its end.
    pub(super) fn first(&self) -> Option<(u64, u64)> {
        self.open.front().map(|step| (step.t, step.end_us))
    }

    /// Closes the oldest step, and returns its moments.
    pub(super) fn take_first(&mut self) -> Vec<Moment> {
        self.open.pop_front().map(Step::finish).unwrap_or_default()
    }

    /// Drops all open steps. The next one begins with a frame.
    pub(super) fn drop_all(&mut self) {
        self.open.clear();
        self.framed = None;
    }

    fn set_time(&mut self, us: u64) {
        if let Some(transcript) = &mut self.transcript {
            transcript.now_us = us;
        }
    }

    fn find(&mut self, t: u64) -> Option<&mut Step> {
        self.open.iter_mut().rfind(|step| step.t == t)
    }
}

impl Step {
    fn finish(mut self) -> Vec<Moment> {
        self.actions.sort_by_key(|(node, _)| *node);
        let phrases = |actions: &[Action]| actions.iter().flat_map(narration::action).collect();
        let actions = self.actions.iter().map(|(node, actions)| (*node, phrases(actions)));
        let texts = narration::all(actions).into_iter().chain(self.events);
        let texts = texts.filter(|text| !text.is_empty());
        let text = texts.collect::<Vec<_>>().join(" ");
        let mut moments = self.moments;
        moments.push(Moment { t: self.t, n: None, what: What::Sentence(text) });
        moments
    }
}
