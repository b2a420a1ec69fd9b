//! All states of single nodes and all messages that the search has met, by number, with the
//! transitions between node states.
//!
//! A small world has few distinct node states (*moments*) and few distinct messages (*letters*),
//! but very many combinations of them. So a state of the world is a handful of numbers. The real
//! node runs only once for each pair of a moment and an input (*cue*): nodes are deterministic, so
//! the outcome is always the same. Two nodes are at the same moment if their search keys
//! (`Replica::search_key`) are equal.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use super::node_state::{After, Cue, Moment, request};
use super::{Trial, global_invariants};
use crate::paxos::invariants::Broken;
use crate::paxos::{AcceptorState, Ballot, Command, Envelope, Message, NodeId, Run, Slot};
use crate::wire::codec;

/// The number of a node state (moment).
pub(super) type MomentId = u32;

/// The number of a message (letter).
pub(super) type LetterId = u32;

/// A possible result of an input to a node. Numbers stand for the node state and the messages.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Outcome {
    pub(super) to: MomentId,
    /// The letters that the node sends, in ascending order.
    pub(super) sends: Vec<LetterId>,
    pub(super) is_crash: bool,
}

/// A vote for a canvass: the node that would follow, its promise, and the end of its decided slots.
pub(super) type Yes = (NodeId, Option<Ballot>, Slot);

/// An input to a node, in which a number stands for the message.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Call {
    Deliver(LetterId),
    /// These peers answer a canvass with yes, and the node campaigns.
    Campaign(Vec<Yes>),
    Propose(u8),
    /// The node takes the order to remove the last member.
    Change,
    /// The node crashes between two events and restarts.
    Restart,
}

/// The facts about a node state that the search needs often.
#[derive(Debug)]
pub(super) struct Facts {
    moment: Moment,
    /// The same node state reached in another way, if the search keeps all. Both must behave alike.
    twin: Option<Moment>,
    promised: Option<Ballot>,
    /// The number of the configuration that the node knows.
    configuration: u32,
    /// The ballot in which the node campaigns or leads.
    office: Option<Ballot>,
    /// Whether the node would accept a client's request now.
    pub(super) is_ready: bool,
    /// The commands that the node knows to be decided, from slot 0 on.
    pub(super) decided: Vec<Command>,
    /// The ballots of the votes above the durable mark, to which a crash would set the node back.
    votes: Vec<Option<Ballot>>,
    known: BTreeMap<Call, Rc<[Outcome]>>,
}

#[derive(Debug)]
pub(super) struct Letter {
    pub(super) envelope: Envelope,
    /// The index of the receiving node.
    pub(super) to: usize,
}

/// All node states and messages that the search has met.
#[derive(Debug)]
pub(super) struct Atlas {
    trial: Trial,
    moments: Vec<Facts>,
    by_key: BTreeMap<String, MomentId>,
    letters: Vec<Letter>,
    by_bytes: BTreeMap<Vec<u8>, LetterId>,
}

impl Atlas {
    pub(super) fn new(trial: Trial) -> Atlas {
        Atlas {
            trial,
            moments: Vec::new(),
            by_key: BTreeMap::new(),
            letters: Vec::new(),
            by_bytes: BTreeMap::new(),
        }
    }

    pub(super) fn first(&mut self, node: NodeId) -> MomentId {
        self.note_moment(Moment::first(node, &self.trial))
    }

    pub(super) fn facts(&self, id: MomentId) -> &Facts {
        &self.moments[id as usize]
    }

    pub(super) fn letter(&self, id: LetterId) -> &Letter {
        &self.letters[id as usize]
    }

    /// Returns the acceptor state on the node's disk at this moment.
    pub(super) fn disk(&self, id: MomentId) -> &AcceptorState {
        self.facts(id).moment.state()
    }

    /// Returns the answer with which this node would support a canvass at this moment.
    pub(super) fn yes(&self, node: NodeId, id: MomentId) -> Yes {
        let facts = self.facts(id);
        (node, facts.promised, Slot(facts.decided.len() as u64))
    }

    /// Returns the numbers of known node states and messages.
    pub(super) fn len(&self) -> (usize, usize) {
        (self.moments.len(), self.letters.len())
    }

    /// Returns the run that a message proposes, if the message is an Accept.
    pub(super) fn proposal(&self, id: LetterId) -> Option<&Run> {
        if let Message::Accept(accept) = &self.letter(id).envelope.message {
            Some(&accept.run)
        } else {
            None
        }
    }

    /// Returns the possible results of an input to a node in this state. The real node runs only
    /// once for each input, and later calls reuse the results.
    ///
    /// # Errors
    ///
    /// Fails if the node breaks one of its own invariants, or panics.
    pub(super) fn follow(&mut self, id: MomentId, call: &Call) -> Result<Rc<[Outcome]>, Broken> {
        if let Some(known) = self.facts(id).known.get(call) {
            return Ok(Rc::clone(known));
        }
        let cue = self.cue(call);
        let outcomes = self.ask(id, &self.facts(id).moment.clone(), &cue)?;
        if let Some(twin) = self.facts(id).twin.clone() {
            let same = self.ask(id, &twin, &cue)? == outcomes;
            global_invariants::hold(same, "search_key", || {
                format!("twins differ after {cue:?}: {twin:?}")
            })?;
        }
        let outcomes: Rc<[Outcome]> = outcomes.into();
        self.moments[id as usize].known.insert(call.clone(), Rc::clone(&outcomes));
        Ok(outcomes)
    }

    /// Whether a message can change nothing any more, neither now nor later, and so can be dropped.
    /// The head of `explore` explains the rules.
    pub(super) fn is_spent(&self, id: LetterId, nodes: &[MomentId]) -> bool {
        let Letter { envelope, to } = self.letter(id);
        let to = self.facts(nodes[*to]);
        let is_over =
            |ballot: Ballot| self.facts(nodes[usize::from(ballot.node.0)]).office != Some(ballot);
        // Others learn of later members from a refusal.
        let knows_all = |ballot: Ballot| {
            let owner = self.facts(nodes[usize::from(ballot.node.0)]);
            owner.configuration >= u32::from(self.trial.changes)
        };
        let is_over = |ballot| is_over(ballot) && knows_all(ballot);
        match &envelope.message {
            Message::Preempted(preempted) => {
                let is_known = preempted.promised.configuration() <= to.configuration;
                to.office != Some(preempted.refused) && is_known
            }
            Message::Accepted(accepted) => to.office != Some(accepted.ballot),
            Message::Resend(resend) => to.office != Some(resend.ballot),
            Message::Prepare(it) => to.refuses(it.ballot) && is_over(it.ballot),
            Message::Accept(accept) => {
                let ballot = accept.run.ballot;
                to.refuses(ballot) && is_over(ballot) && to.has_no_use_of(ballot, accept.watermark)
            }
            Message::Decide(decide) => to.has_no_use_of(decide.ballot, decide.watermark),
            _ => false,
        }
    }

    fn cue(&self, call: &Call) -> Cue {
        match call {
            Call::Deliver(letter) => Cue::Deliver(self.letter(*letter).envelope.clone()),
            Call::Campaign(answers) => Cue::Campaign(answers.clone()),
            Call::Propose(client) => Cue::Propose(request(u64::from(*client))),
            Call::Change => Cue::Change,
            Call::Restart => Cue::Restart,
        }
    }

    fn ask(&mut self, id: MomentId, moment: &Moment, cue: &Cue) -> Result<Vec<Outcome>, Broken> {
        let all = catch_unwind(AssertUnwindSafe(|| moment.follow(cue)));
        let all = all.unwrap_or_else(|panic| {
            let detail = panic.downcast_ref::<String>().cloned();
            let detail = detail.or(panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            Err(Broken { invariant: "an assertion", detail: detail.unwrap_or_default() })
        })?;
        let mut outcomes: Vec<_> = all.into_iter().map(|after| self.note(after)).collect();
        // A result that changes nothing is not an event: the message can always wait instead.
        let keeps_all = self.trial.keeps_all;
        outcomes.retain(|it| keeps_all || it.to != id || !it.sends.is_empty());
        outcomes.sort();
        outcomes.dedup();
        Ok(outcomes)
    }

    fn note(&mut self, after: After) -> Outcome {
        let heard =
            after.sent.into_iter().filter(|it| !global_invariants::is_sign_of_life(&it.message));
        let mut sends: Vec<LetterId> = heard.map(|envelope| self.note_letter(envelope)).collect();
        sends.sort_unstable();
        let to = self.note_moment(after.moment);
        Outcome { to, sends, is_crash: after.is_crash }
    }

    fn note_moment(&mut self, moment: Moment) -> MomentId {
        let search_key = moment.node().replica().search_key();
        let next = self.moments.len() as MomentId;
        let id = *self.by_key.entry(search_key).or_insert(next);
        if id == next {
            self.moments.push(Facts::of(moment));
        } else if self.trial.keeps_all {
            self.moments[id as usize].twin = Some(moment);
        }
        id
    }

    fn note_letter(&mut self, envelope: Envelope) -> LetterId {
        let bytes = codec::encode(&envelope);
        let next = self.letters.len() as LetterId;
        let id = *self.by_bytes.entry(bytes).or_insert(next);
        if id == next {
            self.letters.push(Letter { to: usize::from(envelope.to.0), envelope });
        }
        id
    }
}

impl Facts {
    fn of(moment: Moment) -> Facts {
        let replica = moment.node().replica();
        let state = replica.state();
        let end = replica.decided();
        let below = state.votes(Slot(0)).take_while(|(slot, _)| *slot < end);
        Facts {
            promised: state.promised(),
            configuration: replica.config().configuration(),
            office: moment.office(),
            is_ready: replica.is_ready(),
            decided: below.map(|(_, vote)| vote.command.clone()).collect(),
            votes: state.votes(state.mark()).map(|(_, vote)| vote.ballot).collect(),
            known: BTreeMap::new(),
            twin: None,
            moment,
        }
    }

    fn refuses(&self, ballot: Ballot) -> bool {
        self.promised > Some(ballot)
    }

    /// Whether a watermark of this ballot can decide nothing at this node, now or later.
    fn has_no_use_of(&self, ballot: Ballot, watermark: Slot) -> bool {
        let accepts_no_more = self.refuses(ballot) && !self.votes.contains(&Some(ballot));
        watermark <= self.moment.state().mark() || accepts_no_more
    }
}
