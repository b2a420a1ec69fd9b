//! The learner: determines which slots are decided, in order, and fetches missing values.
//!
//! A slot counts as decided in only two cases. Either the slot lies below a leader's watermark and
//! was accepted here in the leader's ballot, or a peer sends the slot's decided value (*catch-up*,
//! in chunks, always from the first slot missing here). A learner counts no votes.
//!
//! Invariant: there is no gap below `decided`. Once the records of a step are on disk, this node's
//! log holds the decided value of every slot below `decided`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::snapshot_source::SnapshotSource;
use crate::paxos::ballot::{Ballot, NodeId, Slot};
use crate::paxos::command::Command;
use crate::paxos::config::Config;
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
    asked: Option<CatchUpRequest>,
    /// Whether no further request may be sent, because the log has no room for the answer.
    pub(super) is_paused: bool,
    /// A peer's trim point and the time of its report, if the peer trimmed values missing here.
    stranded: Option<(Slot, u64)>,
    /// The last peer that had trimmed the missing values. Equally advanced peers are asked first.
    trimmed_by: Option<NodeId>,
    pub(super) source: SnapshotSource,
    /// The last chunk for each peer that fetches a long stretch of the log from this node.
    served: BTreeMap<NodeId, ServedChunk>,
    /// Trimmed commands with their first slot, for each peer whose request comes next.
    pub(super) loaded: BTreeMap<NodeId, (Slot, Vec<Command>)>,
    pub(super) fetched: Fetched,
}

/// The slots that catch-up has fetched since the start, for logs and metrics.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fetched {
    /// The number of slots from each peer.
    pub(crate) by_peer: BTreeMap<NodeId, u64>,
    /// The slot after the last fetched slot.
    pub(crate) end: Slot,
}

impl Fetched {
    pub(crate) fn total(&self) -> u64 {
        self.by_peer.values().sum()
    }
}

/// The sizes of full catch-up chunks that adapt to the link. A smaller chunk says nothing about the
/// bandwidth, and a larger one with its last command might not fit into a frame.
const ADAPTIVE_CHUNK_BYTES: RangeInclusive<usize> = 64 << 10..=1 << 20;

/// A full catch-up chunk that was sent to a peer.
#[derive(Clone, Copy, Debug)]
struct ServedChunk {
    /// The slot after the chunk.
    end: Slot,
    bytes_max: usize,
    sent_at: u64,
}

/// A catch-up request that is in flight.
#[derive(Clone, Copy, Debug)]
struct CatchUpRequest {
    peer: NodeId,
    first: Slot,
    pending: Pending,
    /// The time of the request, or of the last contact with the peer since then.
    contact_at: u64,
}

impl Learner {
    /// Creates a learner for which all slots below `mark` are decided.
    pub(crate) fn new(mark: Slot) -> Learner {
        Learner {
            decided: mark,
            ahead: BTreeMap::new(),
            asked: None,
            is_paused: false,
            stranded: None,
            trimmed_by: None,
            source: SnapshotSource::default(),
            served: BTreeMap::new(),
            loaded: BTreeMap::new(),
            fetched: Fetched::default(),
        }
    }

    /// The learner's part of [`Replica::search_key`](crate::paxos::Replica::search_key).
    #[cfg(feature = "sim")]
    pub(crate) fn search_key(&self, now: u64) -> String {
        // The commands of a search are too small for `served`, and are never trimmed.
        let Learner {
            decided,
            ahead,
            asked,
            is_paused: _,
            stranded,
            trimmed_by,
            source: _,
            served: _,
            loaded: _,
            fetched: _,
        } = self;
        let lately = asked.map(|asked| (asked.peer, asked.first, asked.contact_at == now));
        format!("{decided} {ahead:?} {lately:?} {stranded:?} {trimmed_by:?}")
    }

    /// The first undecided slot: all slots below it are decided.
    pub(crate) fn decided(&self) -> Slot {
        self.decided
    }

    /// Whether a catch-up request is in flight.
    pub(crate) fn is_asking(&self) -> bool {
        self.asked.is_some()
    }

    /// Whether any peer is known to have decided more.
    pub(crate) fn is_behind(&self) -> bool {
        self.ahead.values().any(|decided| *decided > self.decided)
    }

    /// The number of decided slots by which this node trails the most advanced known peer.
    pub(crate) fn lag(&self) -> u64 {
        // A peer that has trimmed the next slot loses its hint, but its trim point is decided too.
        let trimmed = self.stranded.iter().map(|(trimmed, _)| trimmed);
        self.ahead.values().chain(trimmed).map(|slot| slot.since(self.decided)).max().unwrap_or(0)
    }

    /// Whether a peer has trimmed values that this node lacks. Reports expire after `timeout`
    /// ticks. This node then needs a snapshot before it can lead.
    pub(crate) fn is_stranded(&self, now: u64, timeout: u64) -> bool {
        self.stranded.is_some_and(|(trimmed, at)| self.decided < trimmed && now < at + timeout)
    }

    /// Skips ahead to `below`, because a snapshot of all earlier slots was installed.
    pub(crate) fn on_installed(&mut self, below: Slot) {
        self.decided = self.decided.max(below);
        // The request in flight is for slots that the snapshot covers, and would delay the next.
        self.asked = None;
    }

    /// Decides the slots below `watermark` that this node accepted in `ballot`. Stops after a
    /// reconfiguration command, and returns its members.
    pub(crate) fn on_watermark(
        &mut self,
        state: &AcceptorState,
        ballot: Ballot,
        watermark: Slot,
        fx: &mut Effects,
    ) -> Option<Members> {
        while self.decided < watermark {
            match state.vote(self.decided) {
                // A ballot proposes one command per slot (L1), so this is the decided command.
                Some(vote) if vote.ballot == Some(ballot) => {
                    fx.notify(Notice::Decided(self.decided, vote.command.clone()));
                    self.decided = self.decided.next();
                    // Later slots belong to the new members, so this ballot decides none of them.
                    if let Some(members) = vote.command.members() {
                        return Some(members.clone());
                    }
                }
                // A vote of another ballot may be for another command, and no slot may be skipped
                // (R2). Catch-up fetches the decided value.
                Some(_) | None => break,
            }
        }
        None
    }

    /// Records how far a peer has decided, in order to choose a source for catch-up.
    pub(crate) fn on_hint(&mut self, from: NodeId, decided: Slot) {
        if decided > self.decided {
            self.ahead.insert(from, decided);
        } else {
            self.ahead.remove(&from);
        }
    }

    /// Restarts the timeout of the catch-up request in flight, if it went to this peer.
    pub(crate) fn on_contact(&mut self, from: NodeId, now: u64) {
        if let Some(asked) = self.asked.as_mut().filter(|asked| asked.peer == from) {
            asked.contact_at = now;
        }
    }

    /// Abandons the catch-up request to a silent or disconnected peer, so as to ask another peer.
    pub(crate) fn abandon_request(&mut self, peer: NodeId) {
        if self.asked.take_if(|asked| asked.peer == peer).is_some() {
            // With its hint, the same peer could be chosen again. A live peer renews the hint.
            self.ahead.remove(&peer);
            self.source.on_abandoned(peer);
        }
    }

    /// Returns the peer to send a catch-up request to now: the source of the last snapshot, or
    /// `preferred` if it is ahead, or the peer furthest ahead. Sends only probes while a request is
    /// in flight. A request is abandoned if its peer is silent for an election timeout.
    pub(crate) fn next_source(
        &mut self,
        config: &Config,
        preferred: Option<NodeId>,
        now: u64,
        fx: &mut Effects,
    ) -> Option<NodeId> {
        // This node may have reached a peer's slot since the hint arrived.
        self.ahead.retain(|_, decided| *decided > self.decided);
        if let Some(CatchUpRequest { peer, pending, contact_at, .. }) = &mut self.asked {
            let peer = *peer;
            if now < *contact_at + config.timing.election_ticks {
                // The chunk may still be in transit, and a retry would add a copy to a slow link. A
                // probe reveals a loss without that cost.
                if let Some(from) = pending.probe(now, config.timing.heartbeat_ticks) {
                    fx.send_early(peer, CatchUpAsk { from });
                }
                return None;
            }
            // The peer answers not even probes. Waiting for it could last forever.
            self.abandon_request(peer);
        }
        if self.is_paused {
            return None;
        }
        let preferred = preferred.filter(|node| self.ahead.contains_key(node));
        // Among equally advanced peers, avoid the one that has trimmed the missing slots. Another
        // may still have them, which saves a state transfer.
        let rank = |(node, decided): &(&NodeId, &Slot)| {
            let may_have_slots = Some(**node) != self.trimmed_by;
            (**decided, may_have_slots)
        };
        let furthest = || self.ahead.iter().max_by_key(rank).map(|(node, _)| *node);
        let peer = self.source.peer().or(preferred).or_else(furthest)?;
        assert!(self.asked.is_none(), "one catch-up request at a time");
        let first = self.decided;
        let pending = Pending::new(now);
        self.asked = Some(CatchUpRequest { peer, first, pending, contact_at: now });
        Some(peer)
    }

    /// Learns the decided values below `limit` from a chunk. Returns true if the next request
    /// should follow at once, because a value was new or the last request was lost.
    pub(crate) fn on_catch_up(
        &mut self,
        state: &mut AcceptorState,
        from: NodeId,
        chunk: CatchUp,
        limit: Slot,
        now: u64,
        fx: &mut Effects,
    ) -> bool {
        self.on_contact(from, now);
        // Only its own answer or that of its probe ends the request. If a late duplicate did so
        // too, two requests would be in flight from then on.
        let ends = |asked: &CatchUpRequest| {
            asked.first == chunk.first || asked.pending.is_lost(chunk.first)
        };
        let ended = self.asked.take_if(|asked| asked.peer == from && ends(asked));
        if is_probe(chunk.first) {
            // A probe's answer has no commands. If it has overtaken the chunk, the chunk is lost.
            return ended.is_some();
        }
        if ended.is_some() {
            self.source.on_answer(from, &chunk, self.decided);
        }
        // The peer's log begins above the next slot, so this peer can help only with a snapshot.
        // None is needed while the source of the last one may have the slot.
        if chunk.trimmed > self.decided && self.source.peer().is_none() {
            self.stranded = Some((chunk.trimmed, now));
            self.trimmed_by = Some(from);
            fx.notify(Notice::Stranded(from));
        }
        // Trimmed slots that are learned again must not return to the log, so their chunk ends
        // where the log begins.
        let is_trimmed = self.decided < state.trimmed();
        let limit = if is_trimmed { limit.min(state.trimmed()) } else { limit };
        let known = self.decided.since(chunk.first) as usize;
        let wanted = limit.since(chunk.first).min(chunk.commands.len() as u64) as usize;
        // A chunk above the next slot would leave a gap, and a late or empty one has nothing new.
        if chunk.first > self.decided || wanted <= known {
            // With its hint, the peer would get the same useless request at every tick.
            self.ahead.remove(&from);
            return false;
        }
        let mut commands = chunk.commands;
        commands.truncate(wanted);
        // Answers can overlap. Known commands would otherwise be decided again, in later slots.
        commands.drain(..known);
        // Stop after a reconfiguration: the node must switch members before it learns later slots.
        let closing = commands.iter().position(|command| command.members().is_some());
        commands.truncate(closing.map_or(commands.len(), |closing| closing + 1));
        let first = self.decided;
        for command in &commands {
            fx.notify(Notice::Decided(self.decided, command.clone()));
            self.decided = self.decided.next();
        }
        assert!(
            first < self.decided && self.decided <= limit,
            "catch-up advances within its limit"
        );
        *self.fetched.by_peer.entry(from).or_default() += commands.len() as u64;
        self.fetched.end = self.decided;
        // Values that are on disk already need no second record; the decided mark will cover them.
        let held = |(slot, command): (u64, &_)| {
            state.vote(Slot(slot)).is_some_and(|vote| vote.command == *command)
        };
        let is_held = is_trimmed || (first.0..).zip(&commands).all(held);
        // With the decision alone, this node would restart in the old configuration.
        if let Some(members) = commands.last().and_then(Command::members).cloned()
            && state.lacks_members(self.decided, &members)
        {
            fx.record(state, Record::Members { at: self.decided, members });
        }
        // A vote for another command must be overwritten, or the mark would cover the wrong value.
        if !is_held {
            // A `Learned` record must begin at or below the mark, which may lag the learner.
            if state.mark() < first {
                fx.record(state, Record::Decided(first));
            }
            fx.record(state, Record::Learned { first, commands });
        }
        // The chunk may have closed the gap of a damaged log.
        self.advance_over_held(state, Slot(0), fx);
        self.on_hint(from, chunk.decided);
        true
    }

    /// Advances over the decided values that a repaired log still holds above its gap. Emits a
    /// `Decided` notice for each slot from `report_from` on.
    pub(crate) fn advance_over_held(
        &mut self,
        state: &AcceptorState,
        report_from: Slot,
        fx: &mut Effects,
    ) {
        while self.decided < state.mark()
            && let Some(vote) = state.vote(self.decided)
        {
            // The `Node` must not apply a slot twice.
            if self.decided >= report_from {
                fx.notify(Notice::Decided(self.decided, vote.command.clone()));
            }
            self.decided = self.decided.next();
        }
    }

    /// Builds a catch-up chunk that starts at `from`. The chunk holds only decided values.
    pub(crate) fn serve(
        &mut self,
        state: &AcceptorState,
        peer: NodeId,
        from: Slot,
        config: &Config,
        now: u64,
    ) -> CatchUp {
        let bytes_max = self.chunk_bytes(peer, from, config, now);
        let decided = self.decided;
        // The `Node` may have loaded trimmed commands for exactly this request. The true trim point
        // would then make the peer fetch a snapshot that it does not need.
        let loaded = self.loaded.remove(&peer).filter(|(first, _)| *first == from);
        let trimmed = if loaded.is_some() { from } else { state.trimmed() };
        let mut chunk = CatchUp { first: from, commands: Vec::new(), decided, trimmed };
        let mut bytes = 0;
        let mut next = from;
        // The empty chunk, with its trim point, tells the peer that it needs a snapshot.
        if from < trimmed {
            return chunk;
        }
        let loaded = (from.0..).map(Slot).zip(loaded.iter().flat_map(|(_, commands)| commands));
        let logged = state.votes(from).map(|(slot, vote)| (slot, &vote.command));
        // The peer takes every command as decided, so mere votes must stay out (R1).
        for (slot, command) in loaded.chain(logged).take_while(|(slot, _)| *slot < decided) {
            // A chunk cannot express a gap, which a damaged log may have.
            if slot != next || bytes >= bytes_max {
                break;
            }
            bytes += command.weight();
            chunk.commands.push(command.clone());
            next = slot.next();
        }
        assert!(next <= decided.max(from), "catch-up serves only decided slots");
        // Only a full chunk shows how fast the link is.
        if bytes >= bytes_max && ADAPTIVE_CHUNK_BYTES.contains(&bytes_max) {
            self.served.insert(peer, ServedChunk { end: next, bytes_max, sent_at: now });
        }
        chunk
    }

    /// Returns the target size of a chunk for a peer. Each chunk costs a round trip, so the size
    /// doubles while the peer asks for the next chunk within half an election timeout.
    fn chunk_bytes(&self, peer: NodeId, from: Slot, config: &Config, now: u64) -> usize {
        let is_prompt = |last: &&ServedChunk| {
            last.end == from && now - last.sent_at < config.timing.election_ticks / 2
        };
        match self.served.get(&peer).filter(is_prompt) {
            Some(last) => (2 * last.bytes_max).min(*ADAPTIVE_CHUNK_BYTES.end()),
            // A limit of 0 would give empty chunks, and the peer would never catch up.
            None => config.limits.chunk_bytes.max(1),
        }
    }
}
