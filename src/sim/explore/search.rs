//! Depth-first search that visits each state once and checks every invariant on the way.

use std::collections::BTreeMap;

use super::global_invariants;
use super::interner::{Call, Interner, MessageId, NodeStateId};
use super::seen::{VisitedSet, fingerprint};
use super::state::{Budget, Event, State};
use super::{Counts, NODES_MAX, SearchOptions, World};
use crate::paxos::invariants::{self, Broken, Proposed, Verdict};
use crate::paxos::{AcceptorState, Command, NodeId, Slot};
use crate::wire::codec;

/// The number of new states between two progress reports.
const PROGRESS_INTERVAL: u64 = 1 << 22;

#[derive(Debug)]
pub(super) struct Search {
    world: World,
    changes: u8,
    /// Whether to disable the reductions, and try every event.
    keeps_all: bool,
    interner: Interner,
    seen: VisitedSet,
    constellations: VisitedSet,
    decisions: Decisions,
    path: Vec<Branch>,
    counts: Counts,
}

/// An event on the search path, and the events after it that are still to be tried.
#[derive(Debug)]
struct Branch {
    event: Option<Event>,
    todo: Vec<(Event, State)>,
}

/// All distinct lists of decided commands that the search has met, by number.
#[derive(Debug)]
struct Decisions {
    all: Vec<Vec<Command>>,
    by_bytes: BTreeMap<Vec<u8>, u32>,
}

impl Search {
    pub(super) fn new(options: SearchOptions) -> Search {
        Search {
            interner: Interner::new(options),
            seen: VisitedSet::new(),
            constellations: VisitedSet::new(),
            decisions: Decisions { all: Vec::new(), by_bytes: BTreeMap::new() },
            path: Vec::new(),
            counts: Counts::default(),
            world: options.world,
            changes: options.changes,
            keeps_all: options.keeps_all,
        }
    }

    pub(super) fn counts(&self) -> Counts {
        let (node_states, messages) = self.interner.len();
        Counts {
            states: self.seen.len() as u64,
            moments: node_states as u64,
            letters: messages as u64,
            constellations: self.constellations.len() as u64,
            ..self.counts
        }
    }

    /// Searches all states.
    ///
    /// # Errors
    ///
    /// Stops at the first broken invariant. The search path then shows the events that led there.
    pub(super) fn all(&mut self, on_progress: &mut impl FnMut(&Counts)) -> Result<(), Broken> {
        let first = self.first();
        self.visit(&first)?;
        let todo = vec![];
        self.path.push(Branch { event: None, todo });
        self.expand(&first)?;
        let mut next_report = PROGRESS_INTERVAL;
        while let Some(branch) = self.path.last_mut() {
            let Some((event, state)) = branch.todo.pop() else {
                self.path.pop();
                continue;
            };
            self.path.push(Branch { event: Some(event), todo: Vec::new() });
            self.expand(&state)?;
            if self.seen.len() as u64 >= next_report {
                next_report += PROGRESS_INTERVAL;
                on_progress(&self.counts());
            }
        }
        on_progress(&self.counts());
        Ok(())
    }

    pub(super) fn schedule(&self) -> Vec<String> {
        let events = self.path.iter().filter_map(|branch| branch.event.as_ref());
        events.map(|event| self.line(event)).collect()
    }

    fn first(&mut self) -> State {
        let World { members, campaigns, commands, crashes, losses, .. } = self.world;
        let mut nodes = [0; NODES_MAX];
        for node in 0..members {
            nodes[usize::from(node)] = self.interner.first(NodeId(node));
        }
        let left = Budget { campaigns, commands, crashes, losses, changes: self.changes };
        State { nodes, in_flight: Vec::new(), left, decided: self.decisions.number(Vec::new()) }
    }

    /// Adds all new successors of a state to the states that the search must still visit.
    fn expand(&mut self, state: &State) -> Result<(), Broken> {
        self.counts.depth = self.counts.depth.max(self.path.len() as u64 - 1);
        for event in state.events(&self.world, &self.interner) {
            match &event {
                Event::Lose(message_id) => self.arrive(state.without(*message_id), &event, None)?,
                Event::At(node, call) | Event::Cut(node, call) => {
                    self.call(state, *node, call, &event)?;
                }
            }
        }
        Ok(())
    }

    fn call(&mut self, s: &State, node: usize, call: &Call, event: &Event) -> Result<(), Broken> {
        let outcomes = self.interner.follow(s.nodes[node], call);
        let outcomes = outcomes.inspect_err(|_| self.blame(event))?;
        for outcome in outcomes.iter() {
            if let Some(next) = s.after(&self.world, node, call, outcome) {
                let is_cut = outcome.is_crash && *call != Call::Restart;
                let cut = is_cut.then(|| Event::Cut(node, call.clone()));
                self.arrive(next, cut.as_ref().unwrap_or(event), Some((node, &outcome.sends)))?;
            }
        }
        Ok(())
    }

    /// Handles a successor state: checks its invariants, and keeps it for expansion if it is new.
    fn arrive(
        &mut self,
        mut state: State,
        event: &Event,
        moved: Option<(usize, &[MessageId])>,
    ) -> Result<(), Broken> {
        self.counts.transitions += 1;
        if let Some((node, sends)) = moved {
            let checked = self.check(&mut state, node, sends);
            checked.inspect_err(|_| self.blame(event))?;
        }
        if !self.keeps_all {
            state.drop_spent(&self.interner);
        }
        let checked = self.visit(&state);
        if checked.inspect_err(|_| self.blame(event))? {
            let branch = self.path.last_mut().expect("the path begins with the first state");
            branch.todo.push((event.clone(), state));
        }
        Ok(())
    }

    /// Checks a node's step: no slot changes its command, and no proposal contradicts a decision.
    fn check(&mut self, state: &mut State, node: usize, sends: &[MessageId]) -> Verdict {
        state.decided = self.decide(state, node)?;
        for run in sends.iter().filter_map(|message_id| self.interner.proposal(*message_id)) {
            let images = images(&self.interner, &self.world, &state.nodes);
            invariants::l2(&images, self.quorum(), run)?;
            let mut proposed = Proposed::new();
            for other in
                state.in_flight.iter().filter_map(|message_id| self.interner.proposal(*message_id))
            {
                invariants::l1(&mut proposed, other)?;
            }
        }
        Ok(())
    }

    /// Checks R1 over all nodes and all time. Also checks that each newly decided command is on a
    /// quorum of disks and that no request is decided twice.
    fn decide(&mut self, state: &State, node: usize) -> Result<u32, Broken> {
        let known = &self.decisions.all[state.decided as usize];
        let learned = &self.interner.facts(state.nodes[node]).decided;
        for (slot, (known, learned)) in known.iter().zip(learned).enumerate() {
            let detail = || {
                format!(
                    "node {node} learned command `{learned}` for slot {slot}, but `{known}` was \
                     already decided in that slot"
                )
            };
            invariants::hold(known == learned, "R1", detail)?;
        }
        if learned.len() <= known.len() {
            return Ok(state.decided);
        }
        let images = images(&self.interner, &self.world, &state.nodes);
        let closing = learned.iter().position(|command| command.members().is_some());
        for (slot, command) in learned.iter().enumerate().skip(known.len()) {
            // The last node leaves with the change, and has no vote in later slots.
            let is_later = closing.is_some_and(|closing| closing < slot);
            let voters = &images[..images.len() - usize::from(is_later)];
            let slot = Slot(slot as u64);
            global_invariants::rests_on_a_quorum(voters, voters.len() / 2 + 1, slot, command)?;
        }
        global_invariants::each_request_once(learned)?;
        let learned = learned.clone();
        self.counts.decided = self.counts.decided.max(learned.len() as u64);
        Ok(self.decisions.number(learned))
    }

    /// Returns whether a state is new. If the combination of its node states is new, checks the
    /// invariants between the disks.
    fn visit(&mut self, state: &State) -> Result<bool, Broken> {
        let members = usize::from(self.world.members);
        if !self.seen.insert(state.fingerprint(members)) {
            return Ok(false);
        }
        let nodes = state.nodes[..members].iter().copied().map(u64::from);
        if self.constellations.insert(fingerprint(nodes)) {
            let images = images(&self.interner, &self.world, &state.nodes);
            global_invariants::no_vote_after_leaving(images[members - 1])?;
            invariants::a4(&images, Slot(0))?;
            invariants::a5(&images, self.quorum(), Slot(0))?;
        }
        Ok(true)
    }

    fn quorum(&self) -> usize {
        usize::from(self.world.members) / 2 + 1
    }

    /// Appends the event that broke an invariant to the path.
    fn blame(&mut self, event: &Event) {
        self.path.push(Branch { event: Some(event.clone()), todo: Vec::new() });
    }

    fn line(&self, event: &Event) -> String {
        match event {
            Event::At(node, call) => format!("n{node} {}", self.describe(call)),
            Event::Cut(node, call) => format!("n{node} loses power as it {}", self.describe(call)),
            Event::Lose(message_id) => {
                let lost = &self.interner.message(*message_id).envelope;
                format!("a message from {} to {} is lost: {:?}", lost.from, lost.to, lost.message)
            }
        }
    }

    fn describe(&self, call: &Call) -> String {
        match call {
            Call::Deliver(message_id) => {
                let envelope = &self.interner.message(*message_id).envelope;
                format!("receives a message from {}: {:?}", envelope.from, envelope.message)
            }
            Call::Campaign(answers) if answers.is_empty() => {
                "starts an election without any pre-votes from other nodes".to_owned()
            }
            Call::Campaign(answers) => {
                let voters = answers.iter().map(|(node, promised, decided)| {
                    let promised = promised.map_or("none".to_owned(), |it| it.to_string());
                    format!("{node} (promised ballot: {promised}, decided slots: {decided})")
                });
                let voters = Vec::from_iter(voters).join(", ");
                format!("starts an election with pre-votes from {voters}")
            }
            Call::Propose(client) => format!("handles a request from client {client}"),
            Call::Change => "proposes to remove the member with the highest ID".to_owned(),
            Call::Restart => "restarts".to_owned(),
        }
    }
}

impl Decisions {
    fn number(&mut self, commands: Vec<Command>) -> u32 {
        let next = self.all.len() as u32;
        let number = *self.by_bytes.entry(codec::encode(&commands)).or_insert(next);
        if number == next {
            self.all.push(commands);
        }
        number
    }
}

fn images<'a>(
    interner: &'a Interner,
    world: &World,
    nodes: &[NodeStateId],
) -> Vec<&'a AcceptorState> {
    nodes[..usize::from(world.members)].iter().map(|id| interner.disk(*id)).collect()
}
