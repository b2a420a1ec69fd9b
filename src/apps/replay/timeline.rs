//! The timeline of a scene: records what the nodes do as moments, and describes each step.
//!
//! A *wave* is a set of messages that are delivered together, and its receivers act in the same
//! step. A wait for the disk ends a node's step. A command in parentheses is *brief*: all its
//! effects form one step, together with the comment before it.

use std::collections::BTreeMap;
use std::mem;

use super::actions::MessageSummary;
use super::moment::{Cell, Contents, Moment, Sent, What};
use super::narration::{self, Phrase};
use super::show;
use crate::paxos::{
    AcceptorState, Envelope, Input, NodeId, Notice, Observed, Observer, Record, Replica, Slot,
};

/// A message with its number.
pub(super) type Packet = (u64, Envelope);

#[derive(Debug, Default)]
pub(super) struct Timeline {
    moments: Vec<Moment>,
    /// The phrases about each node, by step.
    phrases: BTreeMap<u64, Vec<(NodeId, Vec<Phrase>)>>,
    /// The events between the nodes, by step.
    events: BTreeMap<u64, Vec<String>>,
    nodes: BTreeMap<NodeId, Node>,
    decided: BTreeMap<Slot, String>,
    /// Sentences that say which nodes cannot reach each other.
    cuts: Vec<String>,
    /// The records that a node is writing.
    writing: Vec<Record>,
    packets: u64,
    /// The first step of the present wave, the step of the node that acts, and the last step.
    wave: u64,
    now: u64,
    last: u64,
    brief: Option<Brief>,
}

/// The state of a node, as far as the timeline has recorded it.
#[derive(Clone, Debug)]
struct Node {
    role: &'static str,
    decided: Slot,
    /// The state of the disk, including what is being written.
    disk: AcceptorState,
}

/// The cluster's state before the current series of brief commands.
#[derive(Debug)]
struct Brief {
    before: Summary,
    moments: usize,
}

/// The roles, partitions, decisions and votes of a cluster, for the summary of brief commands.
#[derive(Debug, Default)]
struct Summary {
    facts: Vec<String>,
    decided: Vec<Cell>,
    /// The votes for undecided slots, each with the nodes that have it on disk.
    votes: Vec<(Cell, Vec<NodeId>)>,
}

/// Observes the disk of one node.
pub(super) struct AtNode<'a>(pub(super) &'a mut Timeline, pub(super) NodeId);

impl Observer for AtNode<'_> {
    fn hear(&mut self, observed: Observed<'_>) {
        match observed {
            Observed::Recorded(record) => self.0.writing.push(record.clone()),
            Observed::Synced => self.0.sync(self.1),
            _ => {}
        }
    }
}

/// Time: steps, waves and brief commands.
impl Timeline {
    /// Returns the number of moments up to now.
    pub(super) fn moments(&self) -> usize {
        self.moments.len()
    }

    /// Returns the step of the node that acts.
    pub(super) fn now(&self) -> u64 {
        self.now
    }

    /// Begins a step with a comment of the script.
    pub(super) fn add_comment(&mut self, text: &str) {
        self.end_brief();
        self.begin_wave();
        self.push(None, What::Note(text.to_owned()));
    }

    /// Begins a command. A brief command shares the step of the comment before it.
    pub(super) fn begin_command(&mut self, is_brief: bool) {
        if !is_brief {
            self.end_brief();
            self.begin_wave();
        } else if self.brief.is_none() {
            let is_comment =
                |moment: &Moment| moment.t == self.last && matches!(moment.what, What::Note(_));
            if !self.moments.last().is_some_and(is_comment) {
                self.begin_wave();
            }
            self.brief = Some(Brief { before: self.summary(), moments: self.moments.len() });
        }
    }

    /// Begins a wave of messages.
    pub(super) fn begin_wave(&mut self) {
        if self.brief.is_none() {
            self.wave = self.last + 1;
        }
        self.begin_turn();
    }

    /// Begins the turn of a node, at the same time as the other turns of the wave.
    pub(super) fn begin_turn(&mut self) {
        self.now = self.wave;
    }

    /// Moves the acting node to its next step.
    fn pass(&mut self) {
        if self.brief.is_none() {
            self.now += 1;
        }
    }

    /// Sums up the brief commands before this point.
    fn end_brief(&mut self) {
        let Some(Brief { before, moments }) = self.brief.take() else { return };
        let is_lost = |moment: &Moment| matches!(moment.what, What::Lost(_));
        let since = &self.moments[moments..];
        if since.is_empty() {
            return;
        }
        let fallback =
            if since.iter().any(is_lost) { "Some messages are lost." } else { "Time passes." };
        let Summary { mut facts, mut decided, mut votes } = self.summary();
        facts.retain(|fact| !before.facts.contains(fact));
        decided.retain(|cell| !before.decided.contains(cell));
        votes.retain(|vote| !before.votes.contains(vote));
        facts.extend(narration::votes(votes));
        if !decided.is_empty() {
            facts.push(narration::decided(&decided));
        }
        if facts.is_empty() {
            facts.push(fallback.to_owned());
        }
        self.now = self.wave;
        self.push(None, What::Brief {});
        self.events.insert(self.now, facts);
    }

    /// Returns all moments in the order of their steps, with a sentence for each step.
    pub(super) fn finish(&mut self) -> Vec<Moment> {
        self.end_brief();
        let mut moments = mem::take(&mut self.moments);
        let mut texts: BTreeMap<u64, Vec<String>> = BTreeMap::new();
        self.phrases.remove(&u64::MAX);
        for (t, phrases) in mem::take(&mut self.phrases) {
            texts.insert(t, narration::all(phrases));
        }
        for (t, events) in mem::take(&mut self.events) {
            texts.entry(t).or_default().extend(events);
        }
        for moment in moments.iter().filter(|moment| matches!(moment.what, What::Lost(_))) {
            let nobody = || vec!["A message is lost because its recipient is down.".to_owned()];
            texts.entry(moment.t).or_insert_with(nobody);
        }
        let sentence = |(t, text): (u64, Vec<String>)| Moment {
            t,
            n: None,
            what: What::Sentence(text.join(" ")),
        };
        moments.extend(texts.into_iter().map(sentence));
        moments.sort_by_key(|moment| moment.t);
        moments
    }

    fn push(&mut self, n: Option<NodeId>, what: What) {
        self.last = self.last.max(self.now);
        self.moments.push(Moment { t: self.now, n, what });
    }

    /// Adds to the sentences about a node in this step.
    pub(super) fn does(&mut self, node: NodeId, phrases: Vec<Phrase>) {
        if !phrases.is_empty() {
            self.phrases_of(node).extend(phrases);
        }
    }

    /// Returns the phrases about a node in this step. A brief command's phrases are never shown.
    fn phrases_of(&mut self, node: NodeId) -> &mut Vec<Phrase> {
        let t = if self.brief.is_some() { u64::MAX } else { self.now };
        if self.brief.is_none() {
            self.last = self.last.max(self.now);
        }
        let phrases = self.phrases.entry(t).or_default();
        let known = phrases.iter().position(|(known, _)| *known == node);
        let at = known.unwrap_or(phrases.len());
        if known.is_none() {
            phrases.push((node, Vec::new()));
        }
        &mut phrases[at].1
    }

    /// Adds a sentence about an event outside the nodes, such as a network fault.
    pub(super) fn happens(&mut self, sentence: String) {
        if self.brief.is_none() {
            self.last = self.last.max(self.now);
            self.events.entry(self.now).or_default().push(sentence);
        }
    }

    fn summary(&self) -> Summary {
        let mut facts = self.cuts.clone();
        let mut votes: Vec<(Cell, Vec<NodeId>)> = Vec::new();
        for (node, it) in &self.nodes {
            let (name, ballot) = (narration::nodes(&[*node]), show::ballot(it.disk.promised()));
            let does = match it.role {
                "leads" => format!("is the leader in ballot {ballot}"),
                "campaigns" => format!("is campaigning with ballot {ballot}"),
                "canvasses" => "is running a pre-vote".to_owned(),
                "down" => "is down".to_owned(),
                _ => String::new(),
            };
            if !does.is_empty() {
                facts.push(format!("{} {does}.", narration::capital(&name)));
            }
            let open = |cell: &Cell| cell.1.is_some() && !self.decided.contains_key(&cell.0);
            for cell in Contents::of(&it.disk).cells.into_iter().filter(open) {
                match votes.iter_mut().find(|(known, _)| *known == cell) {
                    Some((_, nodes)) => nodes.push(*node),
                    None => votes.push((cell, vec![*node])),
                }
            }
        }
        let decided = self.decided.iter();
        let decided = decided.map(|(slot, value)| Cell(*slot, None, value.clone())).collect();
        Summary { facts, decided, votes }
    }
}

/// Support for runs of the simulator, whose messages do not arrive in waves.
impl Timeline {
    /// Returns the number of the last step.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// Returns the number of the next message.
    pub(super) fn next_packet(&self) -> u64 {
        self.packets
    }

    /// Continues in the last step.
    pub(super) fn stay(&mut self) {
        self.now = self.last;
    }

    /// Returns the role of a node and the slot below which it knows all decisions.
    pub(super) fn known(&self, node: NodeId) -> (&'static str, Slot) {
        self.nodes.get(&node).map_or(("down", Slot(0)), |known| (known.role, known.decided))
    }

    /// Records the disk contents of a node that is down.
    pub(super) fn rest(&mut self, node: NodeId, disk: &AcceptorState) {
        if let Some(known) = self.nodes.get_mut(&node) {
            known.disk = disk.clone();
        }
    }

    /// Records that a node loses its disk.
    pub(super) fn lose_disk(&mut self, node: NodeId) {
        self.replace_disk(node, &AcceptorState::default());
        self.does(
            node,
            vec![Phrase("lose", "its disk, which is replaced with an empty one".to_owned())],
        );
    }

    /// Records that a node is down, and has a disk with other contents.
    pub(super) fn replace_disk(&mut self, node: NodeId, disk: &AcceptorState) {
        self.rest(node, disk);
        if let Some(known) = self.nodes.get_mut(&node) {
            known.role = "down";
        }
        self.push(Some(node), What::Started(Contents::of(disk)));
        self.push(Some(node), What::Killed {});
    }

    /// Drops all steps so far, and adds a step that shows the state of each node.
    pub(super) fn begin_here(&mut self) {
        self.moments.clear();
        self.phrases.clear();
        self.events.clear();
        self.begin_wave();
        self.push(None, What::Cluster(self.nodes.len() as u16));
        for (node, Node { role, decided, disk }) in self.nodes.clone() {
            self.push(Some(node), What::Started(Contents::of(&disk)));
            if role == "down" {
                self.push(Some(node), What::Killed {});
            } else {
                self.push(Some(node), What::Role(role));
                self.push(Some(node), What::Decided(decided));
            }
        }
        self.happens("This is the state of the disks at the start of the replay.".to_owned());
    }
}

/// Events.
impl Timeline {
    /// Records that a new cluster replaces all nodes.
    pub(super) fn cluster(&mut self, members: u16) {
        // The comments at the top of a scene would otherwise show a cluster without nodes.
        if let Some(&Moment { t, what: What::Note(_), .. }) = self.moments.first()
            && t < self.now
            && self.nodes.is_empty()
        {
            self.moments.push(Moment { t, n: None, what: What::Cluster(members) });
        }
        self.nodes.clear();
        self.decided.clear();
        if let Some(brief) = &mut self.brief {
            brief.before = Summary::default();
        }
        self.push(None, What::Cluster(members));
        let nodes: Vec<NodeId> = (0..members).map(NodeId).collect();
        let start =
            if members == 1 { "starts with an empty disk" } else { "start with empty disks" };
        self.happens(format!("{} {start}.", narration::capital(&narration::nodes(&nodes))));
    }

    /// Records a machine that has not joined yet.
    pub(super) fn absent(&mut self, node: NodeId) {
        let disk = AcceptorState::default();
        self.nodes.insert(node, Node { role: "down", decided: Slot(0), disk });
        self.push(Some(node), What::Killed {});
    }

    /// Records that a node starts with this state on its disk.
    pub(super) fn start(&mut self, node: NodeId, disk: &AcceptorState) {
        let started = Node { role: "follows", decided: disk.mark(), disk: disk.clone() };
        if self.nodes.insert(node, started).is_some() {
            self.push(Some(node), What::Started(Contents::of(disk)));
            self.does(node, vec![Phrase("restart and recover", "from disk".to_owned())]);
        }
    }

    /// Records that a node crashes, perhaps during a write.
    pub(super) fn crash(&mut self, node: NodeId) {
        if !self.writing.is_empty() {
            self.write(node);
            self.pass();
        }
        if let Some(known) = self.nodes.get_mut(&node) {
            known.role = "down";
        }
        self.push(Some(node), What::Killed {});
        self.does(node, vec![Phrase("crash", String::new())]);
    }

    /// Records that a message arrives, or is lost if its receiver is down.
    pub(super) fn arrive(&mut self, (id, envelope): &Packet) {
        let node = envelope.to;
        let is_up = self.nodes.get(&node).is_some_and(|known| known.role != "down");
        self.push(Some(node), if is_up { What::Got(*id) } else { What::Lost(*id) });
    }

    /// Records a node's inputs other than messages.
    pub(super) fn inputs(&mut self, node: NodeId, inputs: &[Input]) {
        self.does(node, narration::inputs(inputs));
    }

    /// Records a node's role, if it has changed.
    pub(super) fn role(&mut self, node: NodeId, replica: &Replica) {
        let role = show::role(replica);
        let Some(known) = self.nodes.get_mut(&node).filter(|known| known.role != role) else {
            return;
        };
        let before = mem::replace(&mut known.role, role);
        self.push(Some(node), What::Role(role));
        self.does(node, narration::role(before, role, replica.state().promised()));
    }

    /// Records that a node sends messages. Returns them with their ids.
    pub(super) fn send(&mut self, node: NodeId, messages: Vec<Envelope>) -> Vec<Packet> {
        self.does(node, narration::sent(&messages));
        let packets: Vec<Packet> = (self.packets..).zip(messages).collect();
        self.packets += packets.len() as u64;
        for (id, envelope) in &packets {
            let sent = Sent::of(*id, envelope.to, &MessageSummary::of(envelope));
            self.push(Some(node), What::Sent(sent));
        }
        packets
    }

    /// Records that the network loses a message.
    pub(super) fn lose(&mut self, (id, envelope): &Packet) {
        self.push(Some(envelope.to), What::Lost(*id));
    }

    /// Records a partition or its end. `unreachable` lists the peers that each node cannot reach.
    pub(super) fn cut(&mut self, unreachable: Vec<(NodeId, Vec<NodeId>)>) {
        self.cuts.clear();
        for (node, others) in unreachable {
            let later: Vec<NodeId> = others.iter().copied().filter(|other| *other > node).collect();
            if !later.is_empty() {
                let name = narration::capital(&narration::nodes(&[node]));
                self.cuts.push(format!("{name} cannot reach {}.", narration::nodes(&later)));
            }
            self.push(Some(node), What::Cut(others));
        }
        let whole = "All nodes can reach each other again.".to_owned();
        self.happens(if self.cuts.is_empty() { whole } else { self.cuts.join(" ") });
    }

    /// Records that a node writes its commit. Returns whether the page describes the write.
    pub(super) fn write(&mut self, node: NodeId) -> bool {
        let records = mem::take(&mut self.writing);
        let phrase = narration::writes(&records);
        let Some(known) = self.nodes.get_mut(&node) else { return false };
        let Some(change) = Contents::change(&mut known.disk, records) else { return false };
        self.push(Some(node), What::Wrote(change));
        let is_shown = phrase.is_some();
        self.does(node, phrase.into_iter().collect());
        is_shown
    }

    /// Records the sync of a commit. If the page describes the commit, the sync is a new step.
    fn sync(&mut self, node: NodeId) {
        let moments = self.moments.len();
        if self.write(node) {
            self.pass();
            self.does(node, vec![Phrase("finish", "writing to disk (fsync)".to_owned())]);
        }
        if self.moments.len() > moments {
            self.push(Some(node), What::Synced {});
        }
    }

    /// Records a replica's decisions, answers and refusals. A decision belongs to the step in which
    /// the message that caused it arrived.
    pub(super) fn notices(
        &mut self,
        node: NodeId,
        replica: &Replica,
        notices: &[Notice],
        is_counted: bool,
    ) {
        let now = mem::replace(&mut self.now, self.wave);
        for notice in notices {
            if let Notice::Decided(slot, command) = notice {
                self.decided.insert(*slot, show::command(command));
            }
        }
        if let Some(phrase) = narration::decisions(notices, is_counted) {
            self.phrases_of(node).insert(0, phrase);
        }
        let decided = replica.decided();
        if let Some(known) = self.nodes.get_mut(&node).filter(|known| known.decided != decided) {
            known.decided = decided;
            self.push(Some(node), What::Decided(decided));
        }
        self.now = now;
        self.does(node, narration::notices(node, notices));
    }

    /// Ends the turn of a node. `received` describes its messages, in case they changed nothing.
    pub(super) fn end_turn(&mut self, node: NodeId, received: Option<Phrase>) {
        let phrases = self.phrases.get(&self.wave).into_iter().flatten();
        if !phrases.into_iter().any(|(known, _)| *known == node) {
            self.now = self.wave;
            self.does(node, received.into_iter().collect());
        }
    }
}
