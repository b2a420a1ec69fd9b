//! Determines from the script which server leads, and orders the elections.
//!
//! The servers never campaign or step down after a timeout. The master gives the *turn* to the next
//! server by ID that belongs to a *working majority*: one whose servers run, reach each other, and
//! have no stalled disk. That server campaigns as soon as the leader's connection closes.
//!
//! A time bomb kills the leader while its last messages are in flight. The turn is then given only
//! after the servers have read those messages, because a Prepare could overtake them.
//!
//! A stall or a partition closes no connection. The leader keeps its role and takes messages, until
//! `allClear` makes it step down.

use super::{Error, Room};
use crate::paxos::{NodeId, ScriptOrder, Turn};
use crate::tools::local::Pause;
use crate::wire::client::{NodeStatus, Order, Role};

/// The number of messages after which an impaired leader steps down without an `allClear`. The
/// limit is below the size of a client's window, at which a hand-over would wait forever.
const IMPAIRED_MESSAGES_MAX: usize = 200;

/// The same limit in bytes. Both are below the size of a scripted leader's proposal window.
const IMPAIRED_BYTES_MAX: usize = 1 << 20;

/// The roles that the master has given to the servers.
#[derive(Debug, Default)]
pub(super) struct Leadership {
    /// The server that leads, or is being elected.
    leader: Option<NodeId>,
    /// Whether that server has been seen to lead.
    is_elected: bool,
    /// Whether it had skipped slots when it was last seen.
    has_holes: bool,
    /// The latest such server, after which the next turn follows.
    last_leader: Option<NodeId>,
    /// The server that has the turn.
    turn: Option<(NodeId, Turn)>,
    /// The number and the size of the messages since the leader was last known to be healthy.
    messages: usize,
    bytes: usize,
}

impl Leadership {
    pub(super) fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    pub(super) fn has_holes(&self) -> bool {
        self.has_holes
    }

    /// Forgets the roles of a server whose process has ended.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.leader.take_if(|leader| *leader == node);
        self.turn.take_if(|(holder, _)| *holder == node);
    }

    pub(super) fn record_message(&mut self, bytes: usize) {
        self.messages += 1;
        self.bytes += bytes;
    }

    pub(super) fn record_healthy(&mut self) {
        self.messages = 0;
        self.bytes = 0;
    }

    /// Whether the leader, if it is impaired, must get no further message.
    pub(super) fn is_overloaded(&self) -> bool {
        self.messages >= IMPAIRED_MESSAGES_MAX || self.bytes >= IMPAIRED_BYTES_MAX
    }

    /// Returns the first of these servers after the last leader, in ascending order of IDs.
    fn next_of(&self, servers: &[NodeId]) -> Option<NodeId> {
        servers.iter().find(|node| Some(**node) > self.last_leader).or(servers.first()).copied()
    }
}

impl Room {
    /// Returns the live servers without a stalled disk, on each side of the partition.
    pub(super) fn working_sides(&mut self) -> [Vec<NodeId>; 2] {
        let alive = self.cluster.alive().into_iter();
        self.partition.sides(alive.filter(|node| !self.is_stalled(*node)))
    }

    /// Returns all working servers of the side that has a working majority, if there is one.
    pub(super) fn working_majority(&mut self) -> Option<Vec<NodeId>> {
        let quorum = self.cluster.cluster().quorum();
        self.working_sides().into_iter().find(|side| side.len() >= quorum)
    }

    /// Returns the leader if it belongs to a working majority. Any other leader is *impaired*.
    pub(super) fn healthy_leader(&mut self) -> Option<NodeId> {
        let majority = self.working_majority()?;
        self.leadership.leader.filter(|leader| majority.contains(leader))
    }

    /// Returns the status of the leader. If there is none, starts or continues its election, for
    /// which [`Leadership::leader`] then returns the candidate.
    pub(super) async fn poll_leader(&mut self) -> Result<Option<NodeStatus>, Error> {
        if let Some(leader) = self.leadership.leader {
            match self.status(leader).await? {
                Some(status) if status.role == Role::Leader => {
                    // The node has used up its turn.
                    self.leadership.turn.take_if(|(holder, _)| *holder == leader);
                    self.leadership.is_elected = true;
                    self.leadership.has_holes = !status.holes.is_empty();
                    return Ok(Some(status));
                }
                // A connection that closes for a different reason than a crash also starts a turn.
                Some(NodeStatus { ballot: Some(ballot), .. })
                    if self.leadership.is_elected && ballot.node != leader =>
                {
                    return Err(Error::Servers(format!(
                        "server {} replaced server {} as the leader, although the script injected \
                         no fault that explains this",
                        ballot.node.0, leader.0
                    )));
                }
                Some(_) if self.healthy_leader().is_some() => (),
                // The server has exited, or cannot finish its campaign.
                Some(_) | None => {
                    self.depose_leader().await?;
                    self.drain_if_exited(leader).await?;
                }
            }
        }
        let Some(voters) = self.working_majority() else { return Ok(None) };
        if self.leadership.leader.is_none() {
            self.leadership.leader = self.leadership.next_of(&voters);
            self.leadership.last_leader = self.leadership.leader;
            self.leadership.is_elected = false;
            self.hold_later_senders().await?;
        }
        let turn = self.leadership.leader.map(|node| (node, Turn { after: None, voters }));
        self.give_turn(turn).await?;
        Ok(None)
    }

    /// Waits until the working servers have read the last messages of a server that has exited.
    async fn drain_if_exited(&mut self, sender: NodeId) -> Result<(), Error> {
        if self.cluster.is_alive(sender) {
            return Ok(());
        }
        for node in self.working_sides().concat() {
            self.order(node, Order::Drain(sender)).await?;
        }
        Ok(())
    }

    /// Gives the turn to the server that should follow a healthy leader without a time bomb.
    pub(super) async fn appoint_successor(&mut self) -> Result<(), Error> {
        // A successor campaigns as soon as the leader exits, so its Prepare could overtake the
        // messages that set off the bomb. `poll_leader` starts that election instead.
        let after = if self.has_armed_leader() { None } else { self.healthy_leader() };
        let mut voters = self.working_majority().unwrap_or_default();
        voters.retain(|node| Some(*node) != after);
        // After an impaired leader, the order of the waiting messages must be prepared first.
        let is_possible = after.is_some() && voters.len() >= self.cluster.cluster().quorum();
        // So must the gate of a successor that still has a time bomb from an earlier leadership.
        let is_ready = |node: &NodeId| is_possible && !self.doomed.contains(node);
        let successor = self.leadership.next_of(&voters).filter(is_ready);
        let turn = successor.map(|node| (node, Turn { after, voters }));
        if turn == self.leadership.turn { Ok(()) } else { self.give_turn(turn).await }
    }

    pub(super) async fn give_turn(&mut self, turn: Option<(NodeId, Turn)>) -> Result<(), Error> {
        let before = std::mem::replace(&mut self.leadership.turn, turn.clone());
        if let Some((holder, _)) = before
            && turn.as_ref().is_none_or(|(next, _)| *next != holder)
        {
            self.script_order(holder, ScriptOrder::Turn(None)).await?;
        }
        match turn {
            Some((holder, turn)) => self.script_order(holder, ScriptOrder::Turn(Some(turn))).await,
            None => Ok(()),
        }
    }

    /// Makes the leader step down, and waits until it has.
    pub(super) async fn depose_leader(&mut self) -> Result<(), Error> {
        let Some(leader) = self.leadership.leader else { return Ok(()) };
        self.leadership.forget(leader);
        self.script_order(leader, ScriptOrder::StepDown).await?;
        let is_active =
            |status: NodeStatus| matches!(status.role, Role::Leader | Role::Campaigning);
        let mut pause = Pause::default();
        while self.status(leader).await?.is_some_and(is_active) {
            pause.wait().await;
        }
        Ok(())
    }

    /// Returns whether timeouts would end the leadership, in a cluster that has settled.
    pub(super) fn must_step_down(&mut self) -> bool {
        let Some(leader) = self.leadership.leader else { return false };
        if self.working_majority().is_some() {
            return self.healthy_leader().is_none();
        }
        // Servers with stalled disks respond to heartbeats until they have a vote to write.
        let sides = self.partition.sides(self.cluster.alive().into_iter());
        let quorum = self.cluster.cluster().quorum();
        let has_contact = sides.iter().any(|side| side.contains(&leader) && side.len() >= quorum);
        !has_contact || self.senders.are_waiting()
    }
}
