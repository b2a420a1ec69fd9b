//! Creates a dangerous situation on purpose: a session's end outlives the leader that proposed it.
//!
//! The first leader is cut off just as it proposes the end, so only its own disk holds the
//! proposal. A second leader then receives a message from the session, has nothing to propose, and
//! crashes. A third leader reaches the first one again and finds the end among the values that the
//! first one accepted. By chance this almost never happens, because some client always sends a
//! request in the second ballot. So all clients are silent here during that time.

use crate::paxos::{Command, Envelope, Message, NodeId};
use crate::sim::world::World;
use crate::sim::world::queue::SimEvent;

/// The number of election timeouts until the second leader learns of the session, and the number
/// from then until that leader crashes.
const HEARD_AFTER: u64 = 4;
const GONE_AFTER: u64 = 3;

/// The maximum time for which the first leader is cut off and clients are silent, in election
/// timeouts.
const HUSH_ELECTIONS: u64 = 16;

/// A step of the situation, after the first leader was cut off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The session sends a message to the second leader.
    Heard,
    /// The second leader crashes, and the first is connected again.
    Gone,
}

impl World {
    /// Cuts off the leader, with some probability, when it proposes the end of a live session.
    pub(crate) fn note_end(&mut self, envelope: &Envelope) {
        let share = self.scenario.tenancy.orphans;
        let Message::Accept(accept) = &envelope.message else { return };
        if share == 0.0 || !self.faults || self.is_hushed() {
            return;
        }
        let is_end = |command: &Command| {
            let of = |session| self.holders.iter().any(|it| it.keeps(session));
            matches!(command, Command::End(session) if of(*session))
        };
        if !accept.run.commands.iter().any(is_end) || self.rng.f64() >= share {
            return;
        }
        let (now, election, leader) = (self.now, self.scenario.election_ticks, envelope.from);
        self.hushed_until = now + election * HUSH_ELECTIONS;
        self.net.isolate(leader, self.hushed_until);
        self.note(leader, "orphans an end", String::new);
        self.plan(election * HEARD_AFTER, SimEvent::Orphan(leader, Stage::Heard));
    }

    pub(crate) fn is_hushed(&self) -> bool {
        self.faults && self.now < self.hushed_until
    }

    /// Carries out a step of the situation, after the first leader was cut off.
    pub(crate) fn orphan(&mut self, first: NodeId, stage: Stage) {
        let election = self.scenario.election_ticks;
        let leads = |node: &NodeId| {
            let running = self.machines[usize::from(node.0)].node.as_ref();
            running.is_some_and(|it| it.replica().is_leading())
        };
        let second = self.members().find(|node| *node != first && leads(node));
        let Some(second) = second.filter(|_| self.is_hushed()) else { return };
        match stage {
            Stage::Heard => {
                for index in 0..self.holders.len() {
                    self.holders[index].go_on(self.now);
                    self.holders[index].turn_to(second);
                    self.act(index);
                }
                self.plan(election * GONE_AFTER, SimEvent::Orphan(first, Stage::Gone));
            }
            Stage::Gone => {
                self.crash_for(second, "is gone before it proposes anything", election * 8);
                self.net.rejoin(first);
            }
        }
    }
}
