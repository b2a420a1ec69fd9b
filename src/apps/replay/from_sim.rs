//! Records a run of the simulator on a timeline.
//!
//! Most events of the simulator are routine, so the page omits heartbeats and idle time. Nearly
//! simultaneous events at several nodes form one step, but an effect never shares the step of its
//! cause.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use super::actions::is_routine;
use super::moment::{Moment, What};
use super::narration::{self, Phrase};
use super::timeline::{AtNode, Packet, Timeline};
use crate::node::Event;
use crate::paxos::{
    AcceptorState, ClientId, Envelope, Input, NodeId, Notice, Observed, Observer, Record, Replica,
    RequestNumber,
};
use crate::sim::{Line, Observation, Scenario};

/// The recording ends after this number of steps.
pub const STEPS: u64 = 300;

/// The maximum time between the events of a step, in milliseconds.
pub const STEP_MS: u64 = 20;

/// Turns the observations of a simulated run into moments.
#[derive(Debug)]
pub struct SimRecorder {
    timeline: Timeline,
    /// The number of steps to leave out at the beginning.
    skips: u64,
    /// The first and the last step of the recording, as soon as they are known.
    first: Option<u64>,
    end: Option<u64>,
    turn: Option<Turn>,
    /// The messages in flight.
    in_flight: Vec<Packet>,
    /// The nodes that have acted in the present step, its time, and its first message.
    acted: BTreeSet<NodeId>,
    began_ms: u64,
    first_packet: u64,
    /// The time of each step.
    times: BTreeMap<u64, u64>,
    /// The requests that each node is known to have.
    requests: BTreeSet<(NodeId, ClientId, RequestNumber)>,
}

/// A turn of a node: the events that it handles, and their effects.
#[derive(Debug)]
struct Turn {
    at_ms: u64,
    node: NodeId,
    inputs: Vec<Input>,
    effects: Vec<Effect>,
}

#[derive(Debug)]
enum Effect {
    Records(Record),
    Syncs,
    Sends(Envelope),
}

impl SimRecorder {
    /// Begins a recording of a new cluster, which omits the first `skips` steps.
    #[must_use]
    pub fn new(members: u16, skips: u64) -> SimRecorder {
        let mut timeline = Timeline::default();
        timeline.cluster(members);
        SimRecorder {
            timeline,
            skips,
            first: (skips == 0).then_some(0),
            end: None,
            turn: None,
            in_flight: Vec::new(),
            acted: BTreeSet::new(),
            began_ms: 0,
            first_packet: 0,
            times: BTreeMap::new(),
            requests: BTreeSet::new(),
        }
    }

    /// Begins a recording of a run in this scenario. Machines that join later are down at first.
    #[must_use]
    pub fn of_run(scenario: &Scenario, skips: u64) -> SimRecorder {
        let mut recorder = SimRecorder::new(scenario.machines(), skips);
        (scenario.members..scenario.machines())
            .for_each(|node| recorder.timeline.absent(NodeId(node)));
        recorder
    }

    /// Records an observation.
    pub fn see(&mut self, observation: &Observation<'_>) {
        match observation {
            Observation::Note(line, disk) => self.record_line(line, disk),
            Observation::Turn(at_ms, node, events) => {
                let inputs = events.iter().filter_map(input).collect();
                let (at_ms, node) = (*at_ms, *node);
                self.turn = Some(Turn { at_ms, node, inputs, effects: Vec::new() });
            }
            Observation::Observed(observed) => {
                if let Some(turn) = &mut self.turn {
                    turn.effects.extend(effect(turn.node, *observed));
                }
            }
            Observation::Done(_, replica, _) => self.play(*replica),
            Observation::Lost(envelope) => {
                if let Some(packet) = self.take(envelope) {
                    self.timeline.stay();
                    self.timeline.lose(&packet);
                }
            }
        }
    }

    /// Whether the recording has all its steps. The run may go on.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.end.is_some()
    }

    /// Returns the number of steps of the whole run up to now.
    #[must_use]
    pub fn steps(&self) -> u64 {
        self.timeline.last()
    }

    /// Ends the recording, perhaps in the middle of a turn, and returns its moments.
    pub fn finish(&mut self) -> Vec<Moment> {
        if let Some(node) = self.turn.as_ref().map(|turn| turn.node) {
            self.play(None);
            self.timeline.write(node);
        }
        let end = self.end.unwrap_or(u64::MAX);
        let mut moments = self.timeline.finish();
        moments.retain(|moment| moment.t <= end);
        for Moment { t, what, .. } in &mut moments {
            if let (What::Sentence(text), Some(at_ms)) = (what, self.times.get(t)) {
                *text = format!("{at_ms} ms: {text}");
            }
        }
        moments
    }

    /// Begins a turn of a node. The turn joins the current step, unless the node has already acted
    /// in that step, or now receives a message from that step.
    fn begin(&mut self, at_ms: u64, node: NodeId, packets: &[Packet]) {
        let is_cause = |(id, _): &Packet| *id >= self.first_packet;
        let is_late = at_ms > self.began_ms + STEP_MS;
        let is_new = self.times.is_empty() || self.acted.contains(&node);
        if is_new || is_late || packets.iter().any(is_cause) {
            self.cut();
            self.timeline.begin_wave();
            self.acted.clear();
            (self.began_ms, self.first_packet) = (at_ms, self.timeline.next_packet());
            self.times.insert(self.timeline.last() + 1, at_ms);
        } else {
            self.timeline.begin_turn();
        }
        self.acted.insert(node);
    }

    /// Starts or stops the recording between two steps, once the step count is reached.
    fn cut(&mut self) {
        let last = self.timeline.last();
        match self.first {
            None if last >= self.skips => {
                self.timeline.begin_here();
                self.in_flight.clear();
                self.first = Some(self.timeline.last());
            }
            Some(first) if self.end.is_none() && last >= first + STEPS => self.end = Some(last),
            _ => {}
        }
    }

    /// Replays a turn on the timeline, unless it is routine.
    fn play(&mut self, replica: Option<&Replica>) {
        let Some(Turn { at_ms, node, mut inputs, effects }) = self.turn.take() else { return };
        let (role, decided) = self.timeline.known(node);
        let leads = replica.is_some_and(Replica::is_leading);
        let received = narration::received(&inputs);
        inputs.retain(|input| match input {
            Input::Message(envelope) => !is_routine(envelope.message.kind()),
            Input::Propose { request, .. } => {
                leads && self.requests.insert((node, request.client, request.number))
            }
            _ => true,
        });
        let is_message = |input: &Input| matches!(input, Input::Message(_));
        let is_shown = |effect: &Effect| match effect {
            Effect::Records(record) => narration::writes(std::slice::from_ref(record)).is_some(),
            Effect::Syncs => false,
            Effect::Sends(_) => true,
        };
        let is_changed = replica.is_some_and(|replica| {
            super::show::role(replica) != role || replica.decided() != decided
        });
        if !is_changed && !inputs.iter().any(is_message) && !effects.iter().any(is_shown) {
            self.timeline.stay();
            self.acted.insert(node);
            self.replay(node, effects);
            return;
        }
        let messages = inputs.iter().filter_map(|input| match input {
            Input::Message(envelope) => Some(envelope),
            _ => None,
        });
        let packets: Vec<Packet> = messages.filter_map(|envelope| self.take(envelope)).collect();
        if !is_changed && effects.is_empty() {
            // A node that only gets messages need not begin a step.
            self.acted.remove(&node);
        }
        self.begin(at_ms, node, &packets);
        packets.iter().for_each(|packet| self.timeline.arrive(packet));
        self.timeline.inputs(node, &inputs);
        if let Some(replica) = replica {
            self.timeline.role(node, replica);
        }
        self.replay(node, effects);
        if let Some(replica) = replica {
            let votes =
                replica.state().votes(decided).take_while(|(slot, _)| *slot < replica.decided());
            let notices = votes.map(|(slot, vote)| Notice::Decided(slot, vote.command.clone()));
            let notices: Vec<Notice> = notices.collect();
            self.timeline.notices(node, replica, &notices, narration::has_vote(&inputs));
        }
        let received = narration::received(&inputs).or(received);
        self.timeline.end_turn(node, received.or(Some(Phrase("wait", String::new()))));
    }

    fn replay(&mut self, node: NodeId, effects: Vec<Effect>) {
        let mut messages = Vec::new();
        for effect in effects {
            let observed = match &effect {
                Effect::Records(record) => Observed::Recorded(record),
                Effect::Syncs => Observed::Synced,
                Effect::Sends(envelope) => {
                    messages.push(envelope.clone());
                    continue;
                }
            };
            self.send(node, mem::take(&mut messages));
            AtNode(&mut self.timeline, node).hear(observed);
        }
        self.send(node, messages);
    }

    fn send(&mut self, node: NodeId, messages: Vec<Envelope>) {
        self.in_flight.extend(self.timeline.send(node, messages));
    }

    /// Removes a message that arrives or is lost. Returns `None` for a duplicate, which has no
    /// arrow.
    fn take(&mut self, envelope: &Envelope) -> Option<Packet> {
        let at = self.in_flight.iter().position(|(_, in_flight)| in_flight == envelope)?;
        Some(self.in_flight.remove(at))
    }

    fn record_line(&mut self, line: &Line, disk: &AcceptorState) {
        let Some(node) = line.node else { return };
        let is_down = self.timeline.known(node).0 == "down";
        match line.what {
            // All nodes start at the beginning. The first step shows this.
            "starts" if self.timeline.last() == 0 => self.timeline.start(node, disk),
            "starts" => {
                self.begin(line.at, node, &[]);
                self.timeline.start(node, disk);
            }
            "ends" | "ends for good" | "has left" if !is_down => {
                self.begin(line.at, node, &[]);
                self.timeline.crash(node);
                self.timeline.rest(node, disk);
                if let Some(sentence) = end(line) {
                    self.timeline.happens(sentence.to_owned());
                }
            }
            "loses its store" => {
                self.begin(line.at, node, &[]);
                self.timeline.lose_disk(node);
            }
            _ => {
                if let Some(sentence) = fault(node, line) {
                    self.begin(line.at, node, &[]);
                    self.timeline.happens(sentence);
                }
            }
        }
    }
}

/// Returns a sentence that explains why a node stopped, if the reason is unusual.
fn end(line: &Line) -> Option<&'static str> {
    match (line.what, &*line.note) {
        ("ends for good", _) => Some(
            "The node stays down because its disk has lost votes that were already sent to peers.",
        ),
        ("has left", _) => Some("The node has been removed from the cluster."),
        (_, "its disk is rolled back to an older copy") => {
            Some("The node's disk is replaced with an older copy.")
        }
        _ => None,
    }
}

/// Returns a sentence for a fault that the page does not otherwise show.
fn fault(node: NodeId, Line { what, note, .. }: &Line) -> Option<String> {
    let name = narration::nodes(&[node]);
    Some(match *what {
        "cut" => format!("Network fault: {note}."),
        "clog" => format!("All messages on one network link are delayed {note}."),
        "deposed" => format!("The leader, {name}, is {note}."),
        "pauses" => format!("{} is paused {note}.", narration::capital(&name)),
        "clock jumps" => format!("The clock on {name} jumps ahead {note}."),
        "clock stops" => format!("The clock on {name} stops {note}."),
        "rot" => format!("Disk corruption on {name}: {note}."),
        "stays away" => format!("{} fails to start: {note}.", narration::capital(&name)),
        "stops" => format!(
            "{} stops because its state differs from that of the other nodes.",
            narration::capital(&name)
        ),
        _ => return None,
    })
}

/// Converts an event to an input for the page. Omits routine events, such as ticks and reads.
fn input(event: &Event) -> Option<Input> {
    Some(match event {
        Event::Message(envelope) => Input::Message(envelope.clone()),
        Event::Request(request) => {
            Input::Propose { request: request.clone(), applied: RequestNumber(0) }
        }
        Event::Skip(count) => Input::Skip(*count),
        Event::Heal => Input::Heal,
        Event::Handover(successor) => Input::Handover(*successor),
        Event::Change(members) => Input::Change(members.clone()),
        _ => return None,
    })
}

/// Converts a node's action to an effect for the page. Omits routine messages.
fn effect(node: NodeId, observed: Observed<'_>) -> Option<Effect> {
    match observed {
        Observed::Recorded(record) => Some(Effect::Records(record.clone())),
        Observed::Synced => Some(Effect::Syncs),
        Observed::Sent(envelope) if envelope.to != node && !is_routine(envelope.message.kind()) => {
            Some(Effect::Sends(envelope.clone()))
        }
        _ => None,
    }
}
