//! Elections in a *scripted* cluster, whose leaders must not depend on the speed of the machine.
//!
//! The timers of such a cluster still repeat messages, but none starts a campaign or ends a
//! leadership. Instead, the script gives one node the [`Turn`], and that node runs the usual
//! pre-vote and phase 1. An order only delays or hastens what a node may do anyway, so it cannot
//! affect safety. The simulator checks this with random orders.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::Replica;
use crate::paxos::ballot::{Ballot, NodeId, Slot};
use crate::paxos::command::ClientId;
use crate::paxos::durable::Effects;
use crate::paxos::leader::Leadership;

/// An order to a node of a scripted cluster. Other nodes ignore it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScriptOrder {
    /// Gives the node the turn to lead, or takes the turn away. A leader ignores this order.
    Turn(Option<Turn>),
    /// Ends the node's leadership or campaign at the next tick.
    StepDown,
    /// Makes the next tick write the records that would otherwise wait for a timer.
    Persist,
    /// Replaces the restrictions that apply while the node leads.
    Gate(Gate),
    /// Makes the node serve its log only while it leads, for the rest of its process.
    WithholdLog,
}

/// Restricts a new leader, so that the script decides in which order waiting requests go on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gate {
    /// The clients whose requests the leader rejects as if it were busy.
    pub deferred: Vec<ClientId>,
    /// The slot from which on the leader proposes no queued command.
    pub end: Option<Slot>,
}

impl Gate {
    /// The number of slots from `next` on in which the leader may propose queued commands.
    pub(crate) fn open_slots(&self, next: Slot) -> u64 {
        self.end.map_or(u64::MAX, |end| end.since(next))
    }
}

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
    pub(crate) gate: Gate,
    withholds_log: bool,
    /// The peers whose connections have closed since this node's last campaign began.
    disconnected: BTreeSet<NodeId>,
}

impl Script {
    /// Begins the turn if it has waited for the connection from `node` to close.
    pub(super) fn on_disconnect(&mut self, node: NodeId) {
        self.disconnected.insert(node);
        if let Some(turn) = &mut self.turn {
            turn.after.take_if(|leader| *leader == node);
        }
    }

    pub(crate) fn on_campaign(&mut self) {
        self.disconnected.clear();
    }

    /// Whether a peer has exited since this node's last campaign began.
    pub(crate) fn has_exited(&self, peer: NodeId) -> bool {
        self.disconnected.contains(&peer)
    }

    pub(crate) fn on_elected(&mut self) {
        self.turn = None;
    }

    fn voters(&self) -> &[NodeId] {
        self.turn.as_ref().map_or(&[], |turn| &turn.voters)
    }
}

impl Replica {
    pub(super) fn on_script_order(&mut self, order: ScriptOrder) {
        if !self.config.is_scripted {
            return;
        }
        match order {
            ScriptOrder::Turn(turn) => self.set_turn(turn),
            ScriptOrder::StepDown => {
                self.script.turn = None;
                self.script.must_step_down = true;
            }
            ScriptOrder::Persist => self.script.must_persist = true,
            ScriptOrder::Gate(gate) => self.script.gate = gate,
            ScriptOrder::WithholdLog => self.script.withholds_log = true,
        }
    }

    fn set_turn(&mut self, turn: Option<Turn>) {
        if self.leadership.intake().is_some() {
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

    /// Whether an order has ended this node's leadership in `ballot`.
    pub(crate) fn was_ordered_to_end(&self, ballot: Ballot) -> bool {
        self.script.ended == Some(ballot)
    }

    /// Whether neither peers nor clients may read this node's log.
    pub(crate) fn withholds_log(&self) -> bool {
        self.script.withholds_log && !self.is_leading()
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
