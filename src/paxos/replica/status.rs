//! The read-only status of a replica, for the `Node` and for observers.

use serde::{Deserialize, Serialize};

use super::Replica;
use super::learner::Fetched;
use crate::paxos::ballot::{Ballot, NodeId, Slot};
use crate::paxos::command::ClientId;
use crate::paxos::config::Config;
use crate::paxos::durable::AcceptorState;
use crate::paxos::leader::Leadership;
use crate::paxos::message::Digest;

/// A summary of the current leadership, for log messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tenure {
    /// The ballot of the leader.
    pub ballot: Ballot,
    /// The first slot that the leader proposed.
    pub first: Slot,
    /// The number of slots that phase 1 found and proposed again.
    pub adopted: u64,
    /// The number of adopted slots that were empty and got no-ops.
    pub filled: u64,
}

/// The result of a leader's phase 1, for logs and replays.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Takeover {
    pub(crate) ballot: Ballot,
    /// The members whose promises the leader has counted, including itself.
    pub(crate) promised_by: Vec<NodeId>,
    /// The leader proposes the slots in `first..end` before any new command.
    pub(crate) first: Slot,
    pub(crate) end: Slot,
    /// The slots of that range in which no promise reported a command to keep, in ascending order.
    pub(crate) noops: Vec<Slot>,
}

impl Takeover {
    /// The slots in which the leader proposes a reported command again, in ascending order.
    pub(crate) fn kept(&self) -> Vec<Slot> {
        let slots = (self.first.0..self.end.0).map(Slot);
        slots.filter(|slot| self.noops.binary_search(slot).is_err()).collect()
    }
}

impl Replica {
    /// The hashes of this node's recent checkpoints, in ascending order.
    pub(crate) fn checkpoints(&self) -> Vec<Digest> {
        self.state_check.own.iter().copied().collect()
    }

    /// The configuration of this node.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// The acceptor's state, including records that are not yet durable.
    #[must_use]
    pub fn state(&self) -> &AcceptorState {
        &self.acceptor.state
    }

    /// The first undecided slot: all slots below it are decided.
    #[must_use]
    pub fn decided(&self) -> Slot {
        self.learner.decided()
    }

    /// The ballot of the current view: the highest ballot that this node has promised or seen in a
    /// leader's heartbeat. A node can follow a leader without having promised its ballot.
    #[must_use]
    pub fn view(&self) -> Option<Ballot> {
        self.acceptor.promised().max(self.election.view())
    }

    /// The current leader: this node itself, or a leader that has made contact recently.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        match &self.leadership {
            Leadership::Lead(_) => Some(self.config.node),
            Leadership::Campaign(_) => None,
            Leadership::None => self.election.recent_leader(&self.config, self.now),
        }
    }

    /// Whether the decided mark or a peer's count waits for the next commit, or for its timer.
    pub(crate) fn has_delayed_records(&self) -> bool {
        self.acceptor.state.mark() < self.learner.decided()
            || !self.peer_commitments.is_empty()
            || self.script.must_persist
    }

    /// Whether this node leads, as far as it knows.
    #[must_use]
    pub fn is_leading(&self) -> bool {
        matches!(self.leadership, Leadership::Lead(_))
    }

    /// A summary of this node's leadership, or `None` if it does not lead.
    #[must_use]
    pub fn tenure(&self) -> Option<Tenure> {
        match &self.leadership {
            Leadership::None | Leadership::Campaign(_) => None,
            Leadership::Lead(lead) => Some(Tenure {
                ballot: lead.ballot,
                first: lead.first,
                adopted: lead.adopted_end.since(lead.first),
                filled: lead.noops.len() as u64,
            }),
        }
    }

    /// The result of the phase 1 that made this node the leader, or `None` if it does not lead.
    pub(crate) fn takeover(&self) -> Option<Takeover> {
        let Leadership::Lead(lead) = &self.leadership else { return None };
        Some(Takeover {
            ballot: lead.ballot,
            promised_by: lead.promised_by.clone(),
            first: lead.first,
            end: lead.adopted_end,
            noops: lead.noops.clone(),
        })
    }

    /// Whether this node leads, and no later leader can adopt a proposal of an earlier ballot that
    /// this one has not adopted. That holds once a majority has *stored* a vote in this ballot.
    pub(crate) fn is_confirmed(&self) -> bool {
        // The adopted slots prove nothing: an earlier ballot may have decided them, and an acceptor
        // that knows this votes without storing the vote. No earlier ballot decides a later slot.
        matches!(&self.leadership,
            Leadership::Lead(lead) if lead.commander.watermark() > lead.adopted_end)
    }

    /// Whether this node leads, and some of its proposals are not yet decided.
    #[must_use]
    pub fn is_deciding(&self) -> bool {
        matches!(&self.leadership, Leadership::Lead(lead) if !lead.commander.is_idle())
    }

    /// Whether reads wait for a heartbeat round that one of the next ticks begins.
    pub(crate) fn has_waiting_reads(&self) -> bool {
        matches!(&self.leadership, Leadership::Lead(lead) if lead.heartbeats.has_waiting_reads())
    }

    /// Whether this node runs phase 1.
    #[must_use]
    pub fn is_campaigning(&self) -> bool {
        matches!(self.leadership, Leadership::Campaign(_))
    }

    /// Whether this node is running a pre-vote.
    #[must_use]
    pub fn is_in_pre_vote(&self) -> bool {
        matches!(self.leadership, Leadership::None) && self.election.is_in_pre_vote()
    }

    /// Whether any peer is known to have decided more.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.lacks_state() || self.learner.is_behind()
    }

    /// The number of slots that a peer is known to have decided and this node has not.
    #[must_use]
    pub fn lag(&self) -> u64 {
        self.learner.lag()
    }

    /// The slots that this node has fetched from its peers since it started.
    pub(crate) fn fetched(&self) -> &Fetched {
        &self.learner.fetched
    }

    /// Whether this node could vote for the next proposal of its leader: it has accepted or decided
    /// all slots that it knows to be decided, and has a state for them.
    pub(crate) fn keeps_up(&self) -> bool {
        let chain = self.state().chain().filter(|chain| Some(chain.ballot) == self.view());
        let held = chain.map_or(self.decided(), |chain| chain.end.max(self.decided()));
        self.leader().is_some() && !self.lacks_state() && held >= self.decided().plus(self.lag())
    }

    /// Whether this node leads and accepts requests. A new leader must first apply all slots below
    /// its own proposals, or it could not distinguish new requests from retries.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        match &self.leadership {
            Leadership::None => false,
            // A leader that campaigns again keeps its queue, so that clients are not turned away.
            Leadership::Campaign(campaign) => campaign.intake.is_some(),
            Leadership::Lead(lead) => lead.adopted.is_none() && self.applied >= lead.first,
        }
    }

    /// Whether this leader has a queued or proposed request of the client that is not yet applied.
    #[must_use]
    pub fn has_request_of(&self, client: ClientId) -> bool {
        self.leadership.intake().is_some_and(|intake| intake.has(client))
    }

    /// The number of queued or proposed requests that are not yet applied.
    #[must_use]
    pub fn outstanding(&self) -> usize {
        self.leadership.intake().map_or(0, crate::paxos::leader::intake::Intake::outstanding)
    }

    /// The number and total bytes of queued requests that wait for room in the proposal window.
    #[must_use]
    pub fn waiting(&self) -> (usize, usize) {
        self.leadership.intake().map_or((0, 0), crate::paxos::leader::intake::Intake::waiting)
    }

    /// The slot after the last decision, or after the last proposal of the promised ballot. Older
    /// proposals above that slot do not count, because no leader will adopt them.
    #[must_use]
    pub fn end(&self) -> Slot {
        let decided = self.learner.decided();
        match &self.leadership {
            Leadership::Lead(lead) => decided.max(lead.commander.next()),
            Leadership::None | Leadership::Campaign(_) => {
                self.proposed().last().map_or(decided, Slot::next)
            }
        }
    }

    /// The empty slots below [`end`](Replica::end), as ranges `from..to`.
    #[must_use]
    pub fn holes(&self) -> Vec<(Slot, Slot)> {
        let mut next = self.learner.decided();
        match &self.leadership {
            // Only the leader knows of holes that no proposal follows yet.
            Leadership::Lead(lead) => {
                let open = lead.commander.holes().iter().filter(|(_, to)| *to > next);
                open.map(|(from, to)| ((*from).max(next), *to)).collect()
            }
            Leadership::None | Leadership::Campaign(_) => {
                let mut holes = Vec::new();
                for slot in self.proposed() {
                    if slot > next {
                        holes.push((next, slot));
                    }
                    next = slot.next();
                }
                holes
            }
        }
    }

    /// The decided slots that this node has lost to damage and still lacks, as ranges `from..to`.
    pub(crate) fn lost_slots(&self) -> Vec<(Slot, Slot)> {
        let mark = self.acceptor.state.mark();
        let mut next = self.learner.decided();
        let held = self.acceptor.state.votes(next).map(|(slot, _)| slot);
        let mut lost = Vec::new();
        for slot in held.take_while(|slot| *slot < mark).chain([mark]) {
            if slot > next {
                lost.push((next, slot));
            }
            next = slot.next();
        }
        lost
    }

    /// The undecided slots with a proposal of the promised ballot.
    fn proposed(&self) -> impl Iterator<Item = Slot> {
        let promised = self.acceptor.promised();
        let votes = self.acceptor.state.votes(self.learner.decided());
        votes.filter(move |(_, vote)| vote.ballot == promised).map(|(slot, _)| slot)
    }
}
