//! Hand-over: a leader makes a chosen peer its successor, without an election timeout.
//!
//! The leader proposes nothing new, waits until all its proposals are decided, and then sends a
//! Handover. The receiver campaigns at once, without a canvass. The rest is an ordinary change of
//! leaders: the old leader steps down when it promises the new ballot. So this file holds no rule
//! for safety.
//!
//! Requests that arrive meanwhile wait in the leader's queue. If nobody takes over in time, the
//! leader proposes them. Otherwise their clients send them to the new leader, as after any change.

use super::{Lead, Leadership};
use crate::paxos::ballot::NodeId;
use crate::paxos::durable::Effects;
use crate::paxos::message::Handover;
use crate::paxos::replica::Replica;

/// The number of heartbeat intervals after which a leader goes on if nobody has taken over: half an
/// election timeout.
const PATIENCE: u64 = 4;

/// The number of heartbeat intervals within which a live peer echoes a heartbeat.
const ECHO_PATIENCE: u64 = 2;

/// A hand-over that is under way.
#[derive(Clone, Debug)]
pub(crate) struct HandingOver {
    heir: NodeId,
    /// The time at which the leader gives up the hand-over.
    pub(crate) until: u64,
    /// The time of the next Handover. The last one may be lost.
    due: u64,
}

impl Lead {
    /// Notes that the connection from a peer broke. A hand-over to that peer ends.
    pub(crate) fn lose(&mut self, node: NodeId) {
        self.pulse.lose(node);
        self.handover.take_if(|handover| handover.heir == node);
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
        let patience = self.config.timing.heartbeat_ticks * ECHO_PATIENCE;
        if self.config.is_learner(peer) {
            let echoed = lead.learners.get(&peer).filter(|(at, _)| self.now <= at + patience);
            return echoed.map(|(_, lacked)| lacked.end.since(lacked.start));
        }
        lead.pulse.lag(peer, self.now, patience)
    }

    /// Whether a learner has reported to this leader that it has every slot before the present
    /// members, and so everything that was decided before it joined.
    pub(crate) fn has_learner_entered(&self, learner: NodeId) -> bool {
        let Leadership::Lead(lead) = &self.leadership else { return false };
        lead.learners.get(&learner).is_some_and(|(_, lacked)| lacked.start >= self.config.since())
    }

    pub(crate) fn begin_handover(&mut self, heir: NodeId) {
        if let Leadership::Lead(lead) = &mut self.leadership {
            let until = self.now + self.config.timing.heartbeat_ticks * PATIENCE;
            lead.handover = Some(HandingOver { heir, until, due: self.now });
        }
    }

    /// Sends a Handover if everything that this leader proposed is decided.
    pub(crate) fn send_handover(&mut self, fx: &mut Effects) {
        let Leadership::Lead(lead) = &mut self.leadership else { return };
        let is_done = lead.adopted.is_none() && lead.commander.is_idle();
        if let Some(handover) = lead.handover.as_mut().filter(|it| is_done && self.now >= it.due) {
            handover.due = self.now + self.config.timing.heartbeat_ticks;
            fx.send_early(handover.heir, Handover { ballot: lead.ballot });
        }
    }
}
