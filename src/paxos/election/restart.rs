//! Elections after a restart: the former leader goes first, unless it has restarted alone.
//!
//! A restarted node normally waits, because the owner of its promise may still lead. Two rules end
//! that wait. The owner itself knows that it does not lead, and begins a pre-vote. The others grant
//! that pre-vote during their grace period, because the request shows them the same. A later leader
//! is not at risk: the majority that elected it has a higher promise, and refuses.
//!
//! The wait also gives late answers to the rollback check time to stop an old copy of a store. A
//! node therefore uses the two rules only once *every* peer has answered that check. If a member
//! stays down, the nodes take their usual turns. A refused connection to the former leader ends no
//! wait, because it says nothing about a later leader.
//!
//! A node that has seen the leader restart refuses its pre-votes until the others have had their
//! turns. The leader would otherwise compete with its successor, or take over after every crash.

use std::collections::{BTreeMap, BTreeSet};

use crate::paxos::ballot::NodeId;
use crate::paxos::config::Config;
use crate::paxos::durable::{AcceptorState, Effects};
use crate::paxos::message::Recall;
use crate::paxos::replica::Replica;

/// A node's knowledge of its own restart, and of those of its peers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Restarts {
    /// The owner of the promise with which this node has started, if the rules above apply.
    former_leader: Option<NodeId>,
    /// The peers that have answered the rollback check of this process.
    confirmed_by: BTreeSet<NodeId>,
    /// The time at which the other peers are asked again.
    ask_at: u64,
    /// The process of each peer that has last sent a rollback check.
    lives: BTreeMap<NodeId, u64>,
    /// A leader that has restarted, and the time until which its pre-votes are refused.
    deferred: Option<(NodeId, u64)>,
}

impl Restarts {
    pub(crate) fn new(config: &Config, state: &AcceptorState) -> Restarts {
        // Only a store that has voted begins with a check of its own promises and votes.
        let is_checked = config.recalls && state.is_fit() && state.commitments() > 0;
        let promised = state.promised().filter(|_| is_checked && !config.is_scripted);
        Restarts { former_leader: promised.map(|ballot| ballot.node), ..Restarts::default() }
    }

    /// Records a peer's answer to the rollback check, also after the check has ended.
    pub(crate) fn on_confirmed(&mut self, peer: NodeId) {
        self.confirmed_by.insert(peer);
    }

    /// Whether this node need not wait before `candidate` runs for leader.
    pub(super) fn goes_first(&self, candidate: NodeId, config: &Config) -> bool {
        self.former_leader == Some(candidate)
            && config.peers().all(|peer| self.confirmed_by.contains(&peer))
    }

    /// Whether `candidate` is a restarted leader that must let the others go first.
    pub(super) fn goes_last(&self, candidate: NodeId, now: u64) -> bool {
        self.deferred.is_some_and(|(leader, until)| leader == candidate && now < until)
    }
}

impl Replica {
    /// Whether this node has restarted, knows no leader or candidate, and has yet to take its turn.
    fn waits_after_restart(&self) -> bool {
        self.restarts.former_leader.is_some()
            && self.election.view().is_none()
            && self.now < self.config.timing.election_ticks
    }

    /// Whether this peer's answer to the rollback check could still shorten the wait.
    pub(crate) fn awaits_confirmation_by(&self, peer: NodeId) -> bool {
        self.waits_after_restart() && !self.restarts.confirmed_by.contains(&peer)
    }

    /// Makes the former leader's pre-vote due, or asks the peers whose answers are missing.
    pub(super) fn tick_restart(&mut self, fx: &mut Effects) {
        // Until the node votes, the rollback check repeats its questions itself.
        if !self.waits_after_restart() || !self.may_vote() {
            return;
        }
        if self.restarts.goes_first(self.config.node, &self.config) {
            // Only once, because the pre-vote schedules its own retries.
            self.restarts.former_leader = None;
            self.election.expire_timer(self.now);
        } else if self.now >= self.restarts.ask_at {
            let interval = self.config.interval_for_all(self.config.timing.heartbeat_ticks);
            self.restarts.ask_at = self.now + interval;
            for peer in self.config.peers().filter(|peer| self.awaits_confirmation_by(*peer)) {
                self.send_recall(peer, self.config.incarnation, fx);
            }
        }
    }

    /// Handles the news of a peer's restart, which its rollback check brings.
    pub(crate) fn on_peer_restart(&mut self, peer: NodeId, recall: &Recall, fx: &mut Effects) {
        // A repeated question must neither prolong the refusal, nor cause an endless exchange.
        let is_repeated = self.restarts.lives.insert(peer, recall.life) == Some(recall.life);
        if is_repeated || self.config.is_scripted || !self.config.is_member(peer) {
            return;
        }
        if self.election.view().is_some_and(|ballot| ballot.node == peer) {
            let timing = self.config.timing;
            let turns = timing.step_ticks * u64::from(self.config.members);
            self.restarts.deferred = Some((peer, self.now + timing.election_ticks + turns));
        }
        // The peer was down when this node last asked.
        if self.awaits_confirmation_by(peer) {
            self.send_recall(peer, self.config.incarnation, fx);
        }
    }
}
