//! The check that a successor reaches a quorum, before a working leader hands over unasked.
//!
//! A successor's campaign ends the leadership even if it fails. And a successor that reaches its
//! quorum only with the old leader waits for that leader's disk in every decision. So the leader
//! first sends a probe for each voter that the successor needs: over the successor to the voter,
//! and back the same way. Only the leader keeps state, and it goes on proposing meanwhile.

use std::collections::BTreeSet;

use super::Leadership;
use crate::paxos::ballot::NodeId;
use crate::paxos::durable::Effects;
use crate::paxos::message::LinkProbe;
use crate::paxos::replica::Replica;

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

impl Replica {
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
        (self.now <= check.until).then_some(check.successor)
    }

    pub(super) fn send_link_probes(&mut self, fx: &mut Effects) {
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        let Some(check) = lead.link_check.as_mut().filter(|check| !check.is_sent) else { return };
        check.is_sent = true;
        let (leader, successor) = (self.config.node, check.successor);
        for voter in check.missing.iter().copied() {
            fx.send_early(successor, LinkProbe { leader, successor, voter });
        }
    }

    /// Forwards a probe to the next node of its route, or records its return.
    pub(crate) fn on_link_probe(&mut self, from: NodeId, probe: LinkProbe, fx: &mut Effects) {
        let (me, LinkProbe { leader, successor, voter }) = (self.config.node, probe);
        if ![leader, successor, voter].into_iter().all(|node| self.config.is_member(node)) {
            return;
        }
        if (from, me) == (leader, successor) {
            fx.send_early(voter, probe);
        } else if (from, me) == (successor, voter) {
            fx.send_early(successor, probe);
        } else if (from, me) == (voter, successor) && self.may_lead() {
            fx.send_early(leader, probe);
        } else if (from, me) == (successor, leader)
            && let Leadership::Lead(lead) = &mut self.leadership
            && let Some(check) = lead.link_check.as_mut().filter(|it| it.successor == successor)
        {
            check.missing.remove(&voter);
        }
    }
}
