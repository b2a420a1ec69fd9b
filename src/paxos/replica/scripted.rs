//! Elections in a *scripted* cluster, whose leaders must not depend on the speed of the machine.
//!
//! The master program runs such clusters. Their timers still repeat messages, but no timer starts a
//! campaign or ends a leadership. Instead, the script gives one node the [`Turn`], and that node
//! runs the usual pre-vote and phase 1. A turn only restricts when a node campaigns and wins, so it
//! cannot affect safety.

use serde::{Deserialize, Serialize};

use super::Replica;
use crate::paxos::ballot::{Ballot, NodeId};
use crate::paxos::durable::Effects;
use crate::paxos::leader::Leadership;

/// The permission to become the next leader of a scripted cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Turn {
    /// The leader whose connection must close first. With `None`, the turn begins at once.
    pub after: Option<NodeId>,
    /// The nodes whose promises phase 1 waits for. With the fastest quorum alone, timing would
    /// decide whether the new leader finds the vote of a minority.
    pub voters: Vec<NodeId>,
}

/// The orders that a replica has yet to execute.
#[derive(Clone, Debug, Default)]
pub(crate) struct Script {
    turn: Option<Turn>,
    must_step_down: bool,
    /// The last ballot that an order has ended.
    ended: Option<Ballot>,
    pub(super) must_persist: bool,
}

impl Script {
    /// Begins the turn if it has waited for the connection from `node` to close.
    pub(super) fn on_disconnect(&mut self, node: NodeId) {
        if let Some(turn) = &mut self.turn {
            turn.after.take_if(|leader| *leader == node);
        }
    }

    pub(crate) fn on_elected(&mut self) {
        self.turn = None;
    }

    fn voters(&self) -> &[NodeId] {
        self.turn.as_ref().map_or(&[], |turn| &turn.voters)
    }
}

impl Replica {
    /// Gives this node the turn, or takes it away. A leader ignores the order.
    pub(crate) fn set_turn(&mut self, turn: Option<Turn>) {
        if !self.config.is_scripted || self.leadership.intake().is_some() {
            return;
        }
        let voters_before = self.script.voters().to_vec();
        self.script.turn = turn;
        if self.is_campaigning() {
            // The campaign may be waiting for a voter that has exited.
            self.script.must_step_down |= self.script.voters() != voters_before;
        } else if self.may_campaign() && !self.is_in_pre_vote() {
            self.election.expire_timer(self.now);
        }
    }

    /// Ends the leadership or the campaign at the next tick.
    pub(crate) fn request_step_down(&mut self) {
        self.script.turn = None;
        self.script.must_step_down = true;
    }

    /// Whether an order has ended this node's leadership in `ballot`.
    pub(crate) fn was_ordered_to_end(&self, ballot: Ballot) -> bool {
        self.script.ended == Some(ballot)
    }

    /// Makes the next tick write the records that would otherwise wait for a timer.
    pub(crate) fn request_persist(&mut self) {
        self.script.must_persist = true;
    }

    /// Whether a successful pre-vote may start a campaign.
    pub(crate) fn may_campaign(&self) -> bool {
        let has_turn = self.script.turn.as_ref().is_some_and(|turn| turn.after.is_none());
        has_turn || !self.config.is_scripted
    }

    /// Whether the campaign lacks the promise of a voter that its turn lists.
    pub(crate) fn awaits_voters(&self) -> bool {
        let Leadership::Campaign(campaign) = &self.leadership else { return false };
        self.script.voters().iter().any(|voter| !campaign.scout.has_promise_of(*voter))
    }

    pub(super) fn tick_script(&mut self, fx: &mut Effects) {
        if std::mem::take(&mut self.script.must_step_down) {
            self.script.ended = self.leadership.ballot();
            self.step_down(fx);
        }
        if std::mem::take(&mut self.script.must_persist) {
            self.mark_due = self.now;
            self.commitments_due = self.now;
            if self.is_leading() {
                self.send_commitments(fx);
            }
        }
    }
}
