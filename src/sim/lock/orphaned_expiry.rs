//! Provokes an orphaned expiry: a proposal to end a session outlives the leader that made it.
//!
//! The first leader is cut off just as it proposes the expiry, so only its own disk holds the
//! proposal. A second leader then receives a keep-alive of the session, proposes nothing, and
//! crashes. A third leader reaches the first leader again, and adopts the expiry from that node's
//! votes. Any request in the second ballot would prevent this, so all clients are muted meanwhile.

use crate::paxos::{Command, Envelope, Message, NodeId};
use crate::sim::world::World;
use crate::sim::world::event::SimEvent;
use crate::sim::world::parties::Role;

/// In election timeouts: the delay of the keep-alive, and the further delay of the crash.
const KEEP_ALIVE_DELAY: u64 = 4;
const CRASH_DELAY: u64 = 3;

/// The maximum duration of the partition and of the clients' silence, in election timeouts.
const MUTE_ELECTIONS: u64 = 16;

/// A stage of the fault, after the first leader was cut off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The session sends a message to the second leader.
    KeepAlive,
    /// The second leader crashes, and the first is connected again.
    Crash,
}

impl World {
    /// Cuts off the leader, with some probability, when it proposes the end of a live session.
    pub(crate) fn sometimes_orphan_expiry(&mut self, envelope: &Envelope) {
        let share = self.scenario.tenancy.orphans;
        let Message::Accept(accept) = &envelope.message else { return };
        if share == 0.0 || !self.faults || self.is_muted() {
            return;
        }
        let is_end = |command: &Command| {
            let of = |session| self.parties.locks.holders.iter().any(|it| it.keeps(session));
            matches!(command, Command::End(session) if of(*session))
        };
        if !accept.run.commands.iter().any(is_end) || self.rng.f64() >= share {
            return;
        }
        let (now, election, leader) = (self.now, self.scenario.election_ticks, envelope.from);
        self.parties.muted_until = now + election * MUTE_ELECTIONS;
        self.net.isolate(leader, self.parties.muted_until);
        self.log(leader, "orphans an end", || {
            "the leader is disconnected while proposing to end a session".to_owned()
        });
        self.plan(election * KEEP_ALIVE_DELAY, SimEvent::Orphan(leader, Stage::KeepAlive));
    }

    pub(crate) fn is_muted(&self) -> bool {
        self.faults && self.now < self.parties.muted_until
    }

    /// Runs the next stage of the fault. `first` is the leader that was cut off.
    pub(crate) fn orphan(&mut self, first: NodeId, stage: Stage) {
        let election = self.scenario.election_ticks;
        let second = self.cluster.leading().find(|node| *node != first);
        let Some(second) = second.filter(|_| self.is_muted()) else { return };
        match stage {
            Stage::KeepAlive => {
                for index in 0..self.parties.locks.holders.len() {
                    self.parties.locks.holders[index].go_on(self.now);
                    self.parties.locks.holders[index].turn_to(second);
                    self.act(Role::Holder(index));
                }
                self.plan(election * CRASH_DELAY, SimEvent::Orphan(first, Stage::Crash));
            }
            Stage::Crash => {
                self.crash_for(second, "crashes before proposing anything", election * 8);
                self.net.rejoin(first);
            }
        }
    }
}
