//! Handover (leadership transfer): a leader makes a peer its successor, without a timeout.
//!
//! The leader proposes its own queued commands and then no more, waits until all its proposals are
//! decided, and sends a Handover. The successor campaigns at once, without a pre-vote, and the old
//! leader steps down when it promises the new ballot. Safety does not depend on this file.
//!
//! Requests that arrive meanwhile wait in the leader's queue. If the handover times out, the leader
//! proposes them. Otherwise their clients retry at the new leader.
//!
//! A leader that hands over on its own initiative first runs a *link check*, because even a failed
//! campaign deposes the leader. Also, if the successor needs the old leader for a quorum, every
//! decision waits for the old leader's disk. The leader sends one probe per voter, through the
//! successor to the voter and back. Only the leader holds state, and it keeps proposing meanwhile.
//!
//! An admin command that arrives during a handover is rejected, and can be retried.

use std::collections::BTreeSet;

use super::{Lead, Leadership};
use crate::paxos::ballot::NodeId;
use crate::paxos::durable::Effects;
use crate::paxos::message::{Handover, LinkProbe};
use crate::paxos::replica::Replica;

/// The timeout of a handover, in heartbeat intervals: half an election timeout.
const HANDOVER_TIMEOUT_HEARTBEATS: u64 = 4;

/// The number of heartbeat intervals within which a live peer echoes a heartbeat.
const ECHO_TIMEOUT_HEARTBEATS: u64 = 2;

#[derive(Clone, Debug)]
pub(crate) struct HandingOver {
    successor: NodeId,
    /// The time at which the leader abandons the handover.
    pub(crate) until: u64,
    /// The time at which the Handover message is sent again, in case it was lost.
    due: u64,
}

/// A check that a possible successor can reach the voters that it would need.
#[derive(Clone, Debug)]
pub(crate) struct LinkCheck {
    successor: NodeId,
    /// The voters whose probes have not returned.
    missing: BTreeSet<NodeId>,
    is_sent: bool,
    /// The time at which the check expires.
    until: u64,
}

impl Lead {
    /// Handles a broken connection from a peer, and cancels any handover to that peer.
    pub(crate) fn on_disconnect(&mut self, node: NodeId) {
        self.heartbeats.on_disconnect(node);
        // The successor is probably down, and the queued requests need not wait for the timeout.
        self.handover.take_if(|handover| handover.successor == node);
    }
}

impl Replica {
    /// Whether this node leads and waits for another node to take over.
    #[must_use]
    pub fn is_handing_over(&self) -> bool {
        matches!(&self.leadership, Leadership::Lead(lead) if lead.handover.is_some())
    }

    /// The number of decided slots that a peer lacks. `None` if the peer does not answer, or if
    /// this node does not lead.
    #[must_use]
    pub fn lag_of(&self, peer: NodeId) -> Option<u64> {
        let Leadership::Lead(lead) = &self.leadership else { return None };
        let timeout = self.config.timing.heartbeat_ticks * ECHO_TIMEOUT_HEARTBEATS;
        if self.config.is_learner(peer) {
            let echo = lead.learners.get(&peer)?;
            let is_recent = self.now <= echo.received_at + timeout;
            return is_recent.then_some(echo.lag);
        }
        lead.heartbeats.lag(peer, self.now, timeout)
    }

    /// Whether a learner has reported that it holds all slots before the current configuration.
    /// Those slots include everything decided before the learner joined.
    pub(crate) fn has_learner_entered(&self, learner: NodeId) -> bool {
        let Leadership::Lead(lead) = &self.leadership else { return false };
        lead.learners.get(&learner).is_some_and(|echo| echo.decided >= self.config.since())
    }

    pub(crate) fn begin_handover(&mut self, successor: NodeId) {
        if let Leadership::Lead(lead) = &mut self.leadership {
            let until = self.now + self.config.timing.heartbeat_ticks * HANDOVER_TIMEOUT_HEARTBEATS;
            lead.handover = Some(HandingOver { successor, until, due: self.now });
        }
    }

    /// Sends a Handover if everything that this leader proposed is decided.
    pub(crate) fn send_handover(&mut self, fx: &mut Effects) {
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        let Some(handover) = &mut lead.handover else { return };
        // The successor's Prepare deposes this leader, so clients with undecided proposals would
        // have to retry.
        let is_done = lead.adopted.is_none() && lead.commander.is_idle();
        if is_done && self.now >= handover.due {
            handover.due = self.now + self.config.timing.heartbeat_ticks;
            fx.send_early(handover.successor, Handover { ballot: lead.ballot });
        }
    }

    /// The peers whose votes formed the quorum for this leader's latest decision.
    pub(crate) fn fastest_voters(&self) -> Vec<NodeId> {
        let Leadership::Lead(lead) = &self.leadership else { return Vec::new() };
        self.config.peers().filter(|peer| lead.commander.has_decided_last(*peer)).collect()
    }

    /// Starts to check the links between `successor` and `voters`, replacing any earlier check.
    pub(crate) fn check_links(&mut self, successor: NodeId, voters: &[NodeId]) {
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        let missing = voters.iter().copied().filter(|voter| *voter != successor).collect();
        let until = self.now + self.config.timing.election_ticks * 2;
        lead.link_check = Some(LinkCheck { successor, missing, is_sent: false, until });
    }

    /// Ends the check and returns its successor, if all probes have returned.
    pub(crate) fn take_checked_successor(&mut self) -> Option<NodeId> {
        let Leadership::Lead(lead) = &mut self.leadership else { return None };
        let check = lead.link_check.take_if(|check| check.missing.is_empty())?;
        // Links that worked long ago, or that slowly, are no reason to give up the leadership.
        (self.now <= check.until).then_some(check.successor)
    }

    pub(super) fn send_link_probes(&mut self, fx: &mut Effects) {
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        let Some(check) = lead.link_check.as_mut().filter(|check| !check.is_sent) else { return };
        check.is_sent = true;
        let leader = self.config.node;
        let successor = check.successor;
        for voter in check.missing.iter().copied() {
            fx.send_early(successor, LinkProbe { leader, successor, voter });
        }
    }

    /// Forwards a probe to the next node of its route, or records its return.
    pub(crate) fn on_link_probe(&mut self, from: NodeId, probe: LinkProbe, fx: &mut Effects) {
        let me = self.config.node;
        let LinkProbe { leader, successor, voter } = probe;
        // The probe may predate a reconfiguration. A link to a non-member is of no use to a leader.
        if ![leader, successor, voter].into_iter().all(|node| self.config.is_member(node)) {
            return;
        }
        // The route is leader, successor, voter, successor, leader. It tests both directions of the
        // link, because the successor must send proposals and receive votes.
        if (from, me) == (leader, successor) {
            fx.send_early(voter, probe);
        } else if (from, me) == (successor, voter) {
            fx.send_early(successor, probe);
        } else if (from, me) == (voter, successor) && self.may_lead() {
            // A successor that cannot lead drops the probe here, so that the check fails.
            fx.send_early(leader, probe);
        } else if (from, me) == (successor, leader)
            && let Leadership::Lead(lead) = &mut self.leadership
            && let Some(check) = lead.link_check.as_mut().filter(|it| it.successor == successor)
        {
            // Only for this successor: a late probe of an earlier check tested another link.
            check.missing.remove(&voter);
        }
    }
}
