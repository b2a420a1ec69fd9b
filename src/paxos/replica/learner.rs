//! The learner: determines which slots are decided, in order, and fetches missing values.
//!
//! A slot counts as decided in only two cases. Either the slot lies below a leader's watermark and
//! was accepted here in the leader's ballot, or a peer reports the slot's decided value (learner
//! sync, in chunks, always from the first slot missing here). A learner counts no votes.
//!
//! Invariant: there is no gap below `decided`. Once the records of a step are on disk, this node's
//! log holds the decided value of every slot below `decided`.

use std::collections::BTreeMap;

use crate::paxos::ballot::{Ballot, NodeId, Slot};
use crate::paxos::command::Command;
use crate::paxos::config::{Config, Limits};
use crate::paxos::durable::{AcceptorState, Effects, Record};
use crate::paxos::members::Members;
use crate::paxos::message::{CatchUp, CatchUpAsk};
use crate::paxos::notice::Notice;
use crate::paxos::probe::{Pending, is_probe};

/// The decided slots, and the peers that have decided more.
#[derive(Clone, Debug)]
pub(crate) struct Learner {
    decided: Slot,
    /// The peers that have decided more than this node, each with its last reported slot.
    ahead: BTreeMap<NodeId, Slot>,
    asked: Option<Asked>,
    /// The slot below which a peer has trimmed values missing here, and the time of its report.
    stranded: Option<(Slot, u64)>,
    /// The last peer that had trimmed the missing values. Others as far ahead get their turn first.
    trimmed_by: Option<NodeId>,
}

/// A request for missing values that waits for its answer.
#[derive(Clone, Copy, Debug)]
struct Asked {
    peer: NodeId,
    first: Slot,
    pending: Pending,
    /// The time of the request, or of the peer's last sign of life since then.
    heard_at: u64,
}

impl Learner {
    /// A learner that knows the decided slots on its disk.
    pub(crate) fn new(mark: Slot) -> Learner {
        let (ahead, asked, stranded) = (BTreeMap::new(), None, None);
        Learner { decided: mark, ahead, asked, stranded, trimmed_by: None }
    }

    /// Everything that determines the learner's future, as text: see
    /// [`Replica::search_key`](crate::paxos::Replica::search_key).
    #[cfg(feature = "sim")]
    pub(crate) fn search_key(&self, now: u64) -> String {
        let Learner { decided, ahead, asked, stranded, trimmed_by } = self;
        let lately = asked.map(|asked| (asked.peer, asked.first, asked.heard_at == now));
        format!("{decided} {ahead:?} {lately:?} {stranded:?} {trimmed_by:?}")
    }

    /// The slot up to which everything is decided.
    pub(crate) fn decided(&self) -> Slot {
        self.decided
    }

    /// Whether a request for values waits for its answer.
    pub(crate) fn is_asking(&self) -> bool {
        self.asked.is_some()
    }

    /// Whether any peer is known to have decided more.
    pub(crate) fn is_behind(&self) -> bool {
        self.ahead.values().any(|decided| *decided > self.decided)
    }

    /// The number of slots that a peer has decided, as far as known, and this node has not.
    pub(crate) fn lag(&self) -> u64 {
        self.ahead.values().map(|decided| decided.since(self.decided)).max().unwrap_or(0)
    }

    /// Whether a peer has reported, within the last `patience` ticks, that the values missing here
    /// are gone from its log. Then a snapshot must come before this node can lead.
    pub(crate) fn is_stranded(&self, now: u64, patience: u64) -> bool {
        self.stranded.is_some_and(|(trimmed, at)| self.decided < trimmed && now < at + patience)
    }

    /// Notes that a snapshot of everything below `below` is on this disk.
    pub(crate) fn on_installed(&mut self, below: Slot) {
        self.decided = self.decided.max(below);
        self.asked = None;
    }

    /// Learns that everything a leader proposed in `ballot` below `watermark` is decided. Stops at
    /// a change of members, and returns them.
    pub(crate) fn on_watermark(
        &mut self,
        state: &AcceptorState,
        ballot: Ballot,
        watermark: Slot,
        fx: &mut Effects,
    ) -> Option<Members> {
        while self.decided < watermark {
            match state.vote(self.decided) {
                Some(vote) if vote.ballot == Some(ballot) => {
                    fx.notify(Notice::Decided(self.decided, vote.command.clone()));
                    self.decided = self.decided.next();
                    if let Some(members) = vote.command.members() {
                        return Some(members.clone());
                    }
                }
                Some(_) | None => break,
            }
        }
        None
    }

    /// Notes the slot up to which a peer has decided everything.
    pub(crate) fn on_hint(&mut self, from: NodeId, decided: Slot) {
        if decided > self.decided {
            self.ahead.insert(from, decided);
        } else {
            self.ahead.remove(&from);
        }
    }

    /// Notes a sign of life of a peer whose answer may be on its way.
    pub(crate) fn hear(&mut self, from: NodeId, now: u64) {
        if let Some(asked) = self.asked.as_mut().filter(|asked| asked.peer == from) {
            asked.heard_at = now;
        }
    }

    /// Stops waiting for a peer that is silent or whose connection broke, so that another one gets
    /// its turn.
    pub(crate) fn lose(&mut self, peer: NodeId) {
        if self.asked.take_if(|asked| asked.peer == peer).is_some() {
            self.ahead.remove(&peer);
        }
    }

    /// Returns the peer to ask for missing values now: `preferred` if it is ahead, otherwise the
    /// one furthest ahead. While an answer is due, sends probes instead. If the peer is silent for
    /// an election timeout, another peer gets its turn.
    pub(crate) fn ask(
        &mut self,
        config: &Config,
        preferred: Option<NodeId>,
        now: u64,
        fx: &mut Effects,
    ) -> Option<NodeId> {
        self.ahead.retain(|_, decided| *decided > self.decided);
        if let Some(Asked { peer, pending, heard_at, .. }) = &mut self.asked {
            let peer = *peer;
            if now < *heard_at + config.timing.election_ticks {
                if let Some(from) = pending.probe(now, config.timing.heartbeat_ticks) {
                    fx.send_early(peer, CatchUpAsk { from });
                }
                return None;
            }
            self.lose(peer);
        }
        let preferred = preferred.filter(|node| self.ahead.contains_key(node));
        let turn =
            |(node, decided): &(&NodeId, &Slot)| (**decided, Some(**node) != self.trimmed_by);
        let furthest = || self.ahead.iter().max_by_key(turn).map(|(node, _)| *node);
        let peer = preferred.or_else(furthest)?;
        let (first, pending) = (self.decided, Pending::new(now));
        self.asked = Some(Asked { peer, first, pending, heard_at: now });
        Some(peer)
    }

    /// Takes the decided values below `limit` from a chunk. Returns whether to ask again at once:
    /// if any value was new, or if the last request was lost.
    pub(crate) fn on_catch_up(
        &mut self,
        state: &mut AcceptorState,
        from: NodeId,
        chunk: CatchUp,
        (limit, now): (Slot, u64),
        fx: &mut Effects,
    ) -> bool {
        self.hear(from, now);
        let ends = |asked: &Asked| asked.first == chunk.first || asked.pending.is_lost(chunk.first);
        let ended = self.asked.take_if(|asked| asked.peer == from && ends(asked));
        if is_probe(chunk.first) {
            return ended.is_some();
        }
        if chunk.trimmed > self.decided {
            self.stranded = Some((chunk.trimmed, now));
            self.trimmed_by = Some(from);
            fx.notify(Notice::Stranded(from));
        }
        let known = self.decided.since(chunk.first) as usize;
        let wanted = limit.since(chunk.first).min(chunk.commands.len() as u64) as usize;
        if chunk.first > self.decided || wanted <= known {
            self.on_hint(from, chunk.decided.min(self.decided));
            return false;
        }
        let mut commands = chunk.commands;
        commands.truncate(wanted);
        commands.drain(..known);
        // The node enters the next configuration before it learns any of its slots.
        let closing = commands.iter().position(|command| command.members().is_some());
        commands.truncate(closing.map_or(commands.len(), |closing| closing + 1));
        let first = self.decided;
        for command in &commands {
            fx.notify(Notice::Decided(self.decided, command.clone()));
            self.decided = self.decided.next();
        }
        // Values that are on disk already need no second record; the decided mark will cover them.
        let held = |(slot, command): (u64, &_)| {
            state.vote(Slot(slot)).is_some_and(|vote| vote.command == *command)
        };
        let is_held = (first.0..).zip(&commands).all(held);
        if let Some(members) = commands.last().and_then(Command::members).cloned()
            && state.lacks_members(self.decided, &members)
        {
            fx.record(state, Record::Members { at: self.decided, members });
        }
        if !is_held {
            if state.mark() < first {
                fx.record(state, Record::Decided(first));
            }
            fx.record(state, Record::Learned { first, commands });
        }
        self.pass_held(state, Slot(0), fx);
        self.on_hint(from, chunk.decided);
        true
    }

    /// Counts as decided the values that a damaged log still holds above the damage. Reports the
    /// slots from `untold` on to the node around the core.
    pub(crate) fn pass_held(&mut self, state: &AcceptorState, untold: Slot, fx: &mut Effects) {
        while self.decided < state.mark()
            && let Some(vote) = state.vote(self.decided)
        {
            if self.decided >= untold {
                fx.notify(Notice::Decided(self.decided, vote.command.clone()));
            }
            self.decided = self.decided.next();
        }
    }

    /// Answers a peer that lacks all slots from `from` on, with decided values only, never votes.
    pub(crate) fn serve(&self, state: &AcceptorState, from: Slot, limits: &Limits) -> CatchUp {
        let decided = self.decided;
        let trimmed = state.trimmed();
        let mut chunk = CatchUp { first: from, commands: Vec::new(), decided, trimmed };
        let mut bytes = 0;
        let mut next = from;
        if from < trimmed {
            return chunk;
        }
        for (slot, vote) in state.votes(from).take_while(|(slot, _)| *slot < decided) {
            if slot != next || bytes >= limits.chunk_bytes.max(1) {
                break;
            }
            bytes += vote.command.weight();
            chunk.commands.push(vote.command.clone());
            next = slot.next();
        }
        chunk
    }
}
