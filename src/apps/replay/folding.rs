//! Shortens a long run: folds each stretch of routine steps into one step.
//!
//! The unit is a *round*: the steps from one request to its decision on all nodes. A round with a
//! fault, an election or a takeover is *notable*. It stays, with the rounds around it, and so does
//! the end of the run.

mod cluster_state;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;

use super::moment::{Moment, What};
use super::narration;
use super::recording::Recording;
use crate::paxos::{NodeId, Slot};
use cluster_state::ClusterState;

/// Shorter stretches of routine steps are shown in full.
const FOLD_STEPS_MIN: usize = 200;

/// The maximum length of a round. Under load, or without a majority, no round ends by itself.
const ROUND_STEPS_MAX: usize = 50;

/// The number of routine rounds that stay before a notable round, and at the end.
const ROUNDS_BEFORE: usize = 2;

/// The number of steps that the page holds at least, if there are too many even after folding.
const KEPT_STEPS_MIN: u64 = 10_000;

pub(super) struct Folding {
    shown: ShownSteps,
    /// The notable steps that the recorder has not handed over yet.
    notable_steps: BTreeSet<u64>,
    open: Round,
    /// The routine rounds that may still be folded.
    routine: VecDeque<Round>,
    /// The folded rounds before those.
    fold: Option<Fold>,
    follows_notable_round: bool,
    /// The state after all shown and folded rounds.
    state: ClusterState,
}

pub(super) struct ShownSteps {
    pub(super) recording: Recording,
    /// The numbers of the steps that show a command of the script.
    pub(super) commands: Vec<u64>,
}

#[derive(Default)]
struct Round {
    moments: Vec<Moment>,
    steps: usize,
    is_notable: bool,
    has_decision: bool,
    in_flight: BTreeSet<u64>,
    writers: BTreeSet<Option<NodeId>>,
}

/// The summary of folded rounds.
#[derive(Default)]
struct Fold {
    /// The number of the first step, and the time of the last.
    t: u64,
    us: u64,
    steps: usize,
    decided_before: Slot,
    /// The first and the last command of the script.
    commands: Option<(String, String)>,
    /// The ends of earlier messages, and the messages that are still in flight. Without them, a
    /// shown arrow would lack one of its ends.
    arrow_ends: BTreeMap<u64, Moment>,
}

impl Folding {
    pub(super) fn new() -> Folding {
        Folding {
            shown: ShownSteps {
                recording: Recording::keeping(KEPT_STEPS_MIN),
                commands: Vec::new(),
            },
            notable_steps: BTreeSet::new(),
            open: Round::default(),
            routine: VecDeque::new(),
            fold: None,
            follows_notable_round: true,
            state: ClusterState::default(),
        }
    }

    /// Marks a step that is yet to be added as notable, although its moments may not show that.
    pub(super) fn mark_notable(&mut self, t: u64) {
        self.notable_steps.insert(t);
    }

    /// Adds the moments of whole steps.
    pub(super) fn add(&mut self, moments: &[Moment]) {
        for step in moments.chunk_by(|one, next| one.t == next.t) {
            if self.open.ends_before(step) {
                self.close_round();
            }
            self.open.is_notable |= self.notable_steps.remove(&step[0].t);
            self.open.add(step);
        }
    }

    pub(super) fn finish(mut self) -> ShownSteps {
        self.close_round();
        self.show_routine();
        self.shown
    }

    fn close_round(&mut self) {
        let round = mem::take(&mut self.open);
        let follows_notable_round = mem::replace(&mut self.follows_notable_round, round.is_notable);
        if round.is_notable || follows_notable_round {
            self.show_routine();
            self.show(&round.moments);
            return;
        }
        self.routine.push_back(round);
        let steps: usize = self.routine.iter().map(|round| round.steps).sum();
        if self.fold.is_none() && steps < FOLD_STEPS_MIN {
            return;
        }
        let surplus = self.routine.len().saturating_sub(ROUNDS_BEFORE);
        for round in self.routine.drain(..surplus) {
            let fold = self.fold.get_or_insert_with(|| Fold::new(&round, &self.state));
            self.state.apply(&round.moments);
            fold.add(round);
        }
    }

    /// Shows the present stretch of routine: its fold, if it has one, and its last rounds.
    fn show_routine(&mut self) {
        if let Some(fold) = self.fold.take() {
            self.shown.recording.add(&fold.into_step(&self.state), &[]);
        }
        for round in mem::take(&mut self.routine) {
            self.show(&round.moments);
        }
    }

    fn show(&mut self, moments: &[Moment]) {
        self.state.apply(moments);
        self.shown.recording.add(moments, &[]);
        let commands = moments.iter().filter(|moment| matches!(moment.what, What::Note(_)));
        self.shown.commands.extend(commands.map(|moment| moment.t));
    }
}

impl Round {
    /// Whether this round is complete, and the step begins another.
    fn ends_before(&self, step: &[Moment]) -> bool {
        let is_complete = self.has_decision && self.in_flight.is_empty() && self.writers.is_empty();
        let is_request = |moment: &Moment| match &moment.what {
            What::Note(_) => true,
            What::Sent(sent) => sent.label.starts_with(narration::ACCEPT_LABEL),
            _ => false,
        };
        self.steps >= ROUND_STEPS_MAX || (is_complete && step.iter().any(is_request))
    }

    fn add(&mut self, step: &[Moment]) {
        for Moment { n: node, what, .. } in step {
            match what {
                What::Started(_)
                | What::Killed {}
                | What::Found(_)
                | What::Faults(_)
                | What::Role("leads" | "campaigns") => self.is_notable = true,
                What::Decided(_) => self.has_decision = true,
                What::Sent(sent) => _ = self.in_flight.insert(sent.id),
                What::Got(id) | What::Lost(id) => _ = self.in_flight.remove(id),
                What::Wrote(_) => _ = self.writers.insert(*node),
                What::Synced {} => _ = self.writers.remove(node),
                _ => {}
            }
        }
        self.moments.extend_from_slice(step);
        self.steps += 1;
    }
}

impl Fold {
    fn new(first: &Round, before: &ClusterState) -> Fold {
        let t = first.moments.first().map_or(0, |moment| moment.t);
        Fold { t, decided_before: before.decided(), ..Fold::default() }
    }

    fn add(&mut self, round: Round) {
        self.steps += round.steps;
        for moment in round.moments {
            match &moment.what {
                What::At(us) => self.us = *us,
                What::Note(command) => {
                    let first = match self.commands.take() {
                        Some((first, _)) => first,
                        None => command.clone(),
                    };
                    self.commands = Some((first, command.clone()));
                }
                What::Sent(sent) => _ = self.arrow_ends.insert(sent.id, moment),
                &(What::Got(id) | What::Lost(id)) => {
                    let is_sent_earlier = self.arrow_ends.remove(&id).is_none();
                    if is_sent_earlier {
                        self.arrow_ends.insert(id, moment);
                    }
                }
                _ => {}
            }
        }
    }

    fn into_step(self, after: &ClusterState) -> Vec<Moment> {
        let t = self.t;
        let sentence = self.sentence(after.decided());
        let whats = [after.frame(), What::At(self.us), What::Brief {}, What::Sentence(sentence)];
        let mut moments = Vec::from(whats.map(|what| Moment { t, n: None, what }));
        moments.extend(self.arrow_ends.into_values().map(|moment| Moment { t, ..moment }));
        moments
    }

    fn sentence(&self, decided: Slot) -> String {
        let result = match decided.since(self.decided_before) {
            0 => "no slots".to_owned(),
            _ => narration::range(self.decided_before, decided),
        };
        let mut sentence = format!(
            "This step summarizes {} similar steps with no new fault or leader change. The cluster \
             decides {result}.",
            self.steps
        );
        if let Some((first, last)) = &self.commands {
            sentence += &format!("\nFrom {first}\nto {last}");
        }
        sentence
    }
}
