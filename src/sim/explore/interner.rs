//! Assigns ids to node states and messages, and caches the transitions between node states.
//!
//! A small world has few distinct node states and messages, but very many combinations of them. A
//! world state is therefore a handful of ids. Nodes are deterministic, so the real node runs only
//! once for each state and input. Two node states are equal if their `Replica::search_key` is.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use super::node_state::{After, NodeInput, NodeState, request};
use super::{SearchOptions, global_invariants};
use crate::paxos::invariants::{Broken, hold};
use crate::paxos::{AcceptorState, Ballot, Command, Envelope, Message, NodeId, Run, Slot};
use crate::wire::codec;

pub(super) type NodeStateId = u32;

pub(super) type MessageId = u32;

/// A possible result of an input to a node, with ids for the next state and the sent messages.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Outcome {
    pub(super) to: NodeStateId,
    /// The messages that the node sends, in ascending order.
    pub(super) sends: Vec<MessageId>,
    pub(super) is_crash: bool,
}

/// A granted pre-vote: the granting node, its promised ballot, and the end of its decided slots.
pub(super) type PreVote = (NodeId, Option<Ballot>, Slot);

/// An input to a node, with an id in place of a message.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Call {
    Deliver(MessageId),
    /// These peers grant a pre-vote, and the node campaigns.
    Campaign(Vec<PreVote>),
    Propose(u8),
    /// The node is asked to remove the last member.
    Change,
    /// The node crashes between two events and restarts.
    Restart,
}

/// A node state, with cached properties that the search needs often.
#[derive(Debug)]
pub(super) struct CachedState {
    node_state: NodeState,
    /// Without reductions: an equal state reached by another path. Both must behave alike.
    twin: Option<NodeState>,
    promised: Option<Ballot>,
    /// The number of the configuration that the node knows.
    configuration: u32,
    /// The ballot in which the node campaigns or leads.
    own_ballot: Option<Ballot>,
    /// Whether the node would accept a client's request now.
    pub(super) is_ready: bool,
    /// The commands that the node knows to be decided, from slot 0 on.
    pub(super) decided: Vec<Command>,
    /// The ballots of the votes above the durable decided mark.
    votes: Vec<Option<Ballot>>,
    known: BTreeMap<Call, Rc<[Outcome]>>,
}

#[derive(Debug)]
pub(super) struct InternedMessage {
    pub(super) envelope: Envelope,
    /// The index of the receiving node.
    pub(super) to: usize,
}

/// All node states and messages that the search has met.
#[derive(Debug)]
pub(super) struct Interner {
    options: SearchOptions,
    node_states: Vec<CachedState>,
    by_key: BTreeMap<String, NodeStateId>,
    messages: Vec<InternedMessage>,
    by_bytes: BTreeMap<Vec<u8>, MessageId>,
}

impl Interner {
    pub(super) fn new(options: SearchOptions) -> Interner {
        Interner {
            options,
            node_states: Vec::new(),
            by_key: BTreeMap::new(),
            messages: Vec::new(),
            by_bytes: BTreeMap::new(),
        }
    }

    pub(super) fn first(&mut self, node: NodeId) -> NodeStateId {
        self.intern_state(NodeState::first(node, &self.options))
    }

    pub(super) fn facts(&self, id: NodeStateId) -> &CachedState {
        &self.node_states[id as usize]
    }

    pub(super) fn message(&self, id: MessageId) -> &InternedMessage {
        &self.messages[id as usize]
    }

    /// Returns the acceptor state on the node's disk in this state.
    pub(super) fn disk(&self, id: NodeStateId) -> &AcceptorState {
        self.facts(id).node_state.state()
    }

    /// Returns the pre-vote that this node would grant in this state.
    pub(super) fn pre_vote(&self, node: NodeId, id: NodeStateId) -> PreVote {
        let facts = self.facts(id);
        (node, facts.promised, Slot(facts.decided.len() as u64))
    }

    /// Returns the numbers of known node states and messages.
    pub(super) fn len(&self) -> (usize, usize) {
        (self.node_states.len(), self.messages.len())
    }

    /// Returns the run that a message proposes, if the message is an Accept.
    pub(super) fn proposal(&self, id: MessageId) -> Option<&Run> {
        if let Message::Accept(accept) = &self.message(id).envelope.message {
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
    pub(super) fn follow(&mut self, id: NodeStateId, call: &Call) -> Result<Rc<[Outcome]>, Broken> {
        if let Some(known) = self.facts(id).known.get(call) {
            return Ok(Rc::clone(known));
        }
        let input = self.input(call);
        let outcomes = self.ask(id, &self.facts(id).node_state.clone(), &input)?;
        if let Some(twin) = self.facts(id).twin.clone() {
            let same = self.ask(id, &twin, &input)? == outcomes;
            hold(same, "search_key", || {
                format!(
                    "the model checker treats two node states as equivalent, but they handle the \
                     input {input:?} differently. One of the states is {twin:?}"
                )
            })?;
        }
        let outcomes: Rc<[Outcome]> = outcomes.into();
        self.node_states[id as usize].known.insert(call.clone(), Rc::clone(&outcomes));
        Ok(outcomes)
    }

    /// Whether a message can never change anything again. The module `explore` explains the rules.
    pub(super) fn is_spent(&self, id: MessageId, nodes: &[NodeStateId]) -> bool {
        let InternedMessage { envelope, to } = self.message(id);
        let to = self.facts(nodes[*to]);
        let is_over = |ballot: Ballot| {
            self.facts(nodes[usize::from(ballot.node.0)]).own_ballot != Some(ballot)
        };
        // A refusal also informs the ballot's owner of a newer configuration.
        let knows_all = |ballot: Ballot| {
            let owner = self.facts(nodes[usize::from(ballot.node.0)]);
            owner.configuration >= u32::from(self.options.changes)
        };
        let is_over = |ballot| is_over(ballot) && knows_all(ballot);
        match &envelope.message {
            Message::Preempted(preempted) => {
                let is_known = preempted.promised.configuration() <= to.configuration;
                to.own_ballot != Some(preempted.refused) && is_known
            }
            Message::Accepted(accepted) => to.own_ballot != Some(accepted.ballot),
            Message::Resend(resend) => to.own_ballot != Some(resend.ballot),
            Message::Prepare(it) => to.refuses(it.ballot) && is_over(it.ballot),
            Message::Accept(accept) => {
                let ballot = accept.run.ballot;
                to.refuses(ballot) && is_over(ballot) && to.has_no_use_of(ballot, accept.watermark)
            }
            Message::Decide(decide) => to.has_no_use_of(decide.ballot, decide.watermark),
            _ => false,
        }
    }

    fn input(&self, call: &Call) -> NodeInput {
        match call {
            Call::Deliver(message_id) => {
                NodeInput::Deliver(self.message(*message_id).envelope.clone())
            }
            Call::Campaign(answers) => NodeInput::Campaign(answers.clone()),
            Call::Propose(client) => NodeInput::Propose(request(u64::from(*client))),
            Call::Change => NodeInput::Change,
            Call::Restart => NodeInput::Restart,
        }
    }

    fn ask(
        &mut self,
        id: NodeStateId,
        node_state: &NodeState,
        input: &NodeInput,
    ) -> Result<Vec<Outcome>, Broken> {
        let all = catch_unwind(AssertUnwindSafe(|| node_state.follow(input)));
        let all = all.unwrap_or_else(|panic| {
            let detail = panic.downcast_ref::<String>().cloned();
            let detail = detail.or(panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            Err(Broken { invariant: "an assertion", detail: detail.unwrap_or_default() })
        })?;
        let mut outcomes: Vec<_> =
            all.into_iter().map(|after| self.intern_outcome(after)).collect();
        // A result that changes nothing is not an event: the message can always wait instead.
        let keeps_all = self.options.keeps_all;
        outcomes.retain(|it| keeps_all || it.to != id || !it.sends.is_empty());
        outcomes.sort();
        outcomes.dedup();
        Ok(outcomes)
    }

    fn intern_outcome(&mut self, after: After) -> Outcome {
        let relevant = after
            .sent
            .into_iter()
            .filter(|it| !global_invariants::is_liveness_message(&it.message));
        let mut sends: Vec<MessageId> =
            relevant.map(|envelope| self.intern_message(envelope)).collect();
        sends.sort_unstable();
        let to = self.intern_state(after.node_state);
        Outcome { to, sends, is_crash: after.is_crash }
    }

    fn intern_state(&mut self, node_state: NodeState) -> NodeStateId {
        let search_key = node_state.node().replica().search_key();
        let next = self.node_states.len() as NodeStateId;
        let id = *self.by_key.entry(search_key).or_insert(next);
        if id == next {
            self.node_states.push(CachedState::of(node_state));
        } else if self.options.keeps_all {
            self.node_states[id as usize].twin = Some(node_state);
        }
        id
    }

    fn intern_message(&mut self, envelope: Envelope) -> MessageId {
        let bytes = codec::encode(&envelope);
        let next = self.messages.len() as MessageId;
        let id = *self.by_bytes.entry(bytes).or_insert(next);
        if id == next {
            self.messages.push(InternedMessage { to: usize::from(envelope.to.0), envelope });
        }
        id
    }
}

impl CachedState {
    fn of(node_state: NodeState) -> CachedState {
        let replica = node_state.node().replica();
        let state = replica.state();
        let end = replica.decided();
        let below = state.votes(Slot(0)).take_while(|(slot, _)| *slot < end);
        CachedState {
            promised: state.promised(),
            configuration: replica.config().configuration(),
            own_ballot: node_state.own_ballot(),
            is_ready: replica.is_ready(),
            decided: below.map(|(_, vote)| vote.command.clone()).collect(),
            votes: state.votes(state.mark()).map(|(_, vote)| vote.ballot).collect(),
            known: BTreeMap::new(),
            twin: None,
            node_state,
        }
    }

    fn refuses(&self, ballot: Ballot) -> bool {
        self.promised > Some(ballot)
    }

    /// Whether a watermark of this ballot can decide nothing at this node, now or later.
    fn has_no_use_of(&self, ballot: Ballot, watermark: Slot) -> bool {
        let accepts_no_more = self.refuses(ballot) && !self.votes.contains(&Some(ballot));
        watermark <= self.node_state.state().mark() || accepts_no_more
    }
}
