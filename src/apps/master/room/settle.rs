//! Waits until the earlier commands have had all their effects, so that the next one cannot race
//! with them.
//!
//! The cluster has *settled* when nothing more can happen without a command. A working majority
//! then has a leader, and has decided all messages. An impaired leader has taken all messages, and
//! the servers that it reaches have voted. On each side of a partition, all working servers know
//! the same decisions. A server with a stalled disk passes nothing on unless it leads, so it needs
//! no wait.
//!
//! A message is *handed over* once it is in the leader's queue, where no later message overtakes
//! it. While the leader is healthy, a message waits only for the hand-over of other clients'
//! messages. `senders` orders the messages that wait for an election.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use tokio::time::Instant;

use super::{Error, Room};
use crate::apps::master::parse::{Command, Experiment};
use crate::paxos::{Ballot, NodeId, Slot};
use crate::tools::local::{Pause, driven};
use crate::wire::client::{NodeStatus, Order, Role};

/// The interval at which a hand-over checks for servers that have exited.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The time after which an idle cluster that has lost data is assumed never to accept a message.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(10);

/// The rounds of writes after which each server has the others' vote counts on its disk, and can
/// detect their loss: the votes reach the leader, its report reaches the followers, and they write.
const COUNT_ROUNDS: usize = 3;

/// The subject of a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::apps::master) enum Awaited {
    Server(NodeId),
    Client(usize),
    Election(NodeId),
    /// A leader's response to this client.
    Acceptance(usize),
    Cluster(&'static str),
}

impl fmt::Display for Awaited {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Awaited::Server(node) => write!(f, "server {}", node.0),
            Awaited::Client(client) => write!(f, "client {client}"),
            Awaited::Election(node) => write!(f, "the election of server {}", node.0),
            Awaited::Acceptance(client) => {
                write!(f, "the leader to accept the messages of client {client}")
            }
            Awaited::Cluster(what) => f.write_str(what),
        }
    }
}

/// How far the cluster must settle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    /// The leader has taken all messages, and the clients have its decisions. Followers may lag.
    Delivered,
    /// Nothing more happens without a command.
    Quiet,
}

/// The result of one look at the cluster.
enum Progress {
    /// The servers have settled, and have decided the slots below this one.
    Settled(Slot),
    Waiting(Awaited),
}

/// The ballot of the leader that each server has been seen to follow during one wait. On a busy
/// machine, a follower forgets its leader between two heartbeats.
type Followers = BTreeMap<NodeId, Option<Ballot>>;

impl Room {
    /// Waits until the earlier commands can no longer race with this one.
    pub(in crate::apps::master) async fn prepare(
        &mut self,
        command: &Command,
    ) -> Result<(), Error> {
        let is_steady = self.senders.is_steady;
        match command {
            Command::Start { .. } | Command::Experiment(Experiment::PrintText(_)) => return Ok(()),
            Command::Send { client, .. } if is_steady => return self.hand_over(*client).await,
            Command::Send { .. } => return self.prepare_message().await,
            Command::Print(_) if is_steady && self.leadership.leader().is_some() => {
                return self.settle(Goal::Delivered).await;
            }
            Command::Print(_) => return self.settle(Goal::Quiet).await,
            // The command does its own waiting.
            Command::AllClear => return Ok(()),
            Command::Crash(_) | Command::Bomb(_) | Command::Experiment(Experiment::Fault(..)) => {
                self.settle(Goal::Quiet).await?;
                self.persist_working().await?;
            }
            // The followers can catch up meanwhile, because a restart takes nothing from them.
            Command::Restart(_) if !self.has_armed_leader() => self.settle(Goal::Delivered).await?,
            Command::Restart(_) | Command::Skip(_) | Command::Experiment(_) => {
                self.settle(Goal::Quiet).await?;
            }
        }
        self.senders.is_steady = false;
        Ok(())
    }

    /// Waits until the cluster has settled, lets the servers notice a stall or a partition, and
    /// fills the skipped slots.
    pub(super) async fn all_clear(&mut self) -> Result<(), Error> {
        self.settle(Goal::Quiet).await?;
        if self.must_step_down() {
            self.depose_leader().await?;
            self.settle(Goal::Quiet).await?;
        }
        self.fill_skipped_slots().await?;
        if self.disks.is_some() {
            self.persist_working().await?;
        }
        self.check_decisions().await?;
        self.check_servers().await
    }

    /// Makes a healthy leader fill the slots that it has skipped.
    ///
    /// The cluster must have settled. The leader fills the slots in a new ballot, whose Prepare
    /// could otherwise set off a time bomb before the Accept of an earlier message does.
    async fn fill_skipped_slots(&mut self) -> Result<(), Error> {
        // A skip that fills the leader's window delays later skips, which need another ballot.
        while let Some(leader) = self.healthy_leader()
            && self.status(leader).await?.is_some_and(|status| !status.holes.is_empty())
        {
            if self.has_armed_leader() {
                self.persist_working().await?;
            }
            self.order(leader, Order::Heal).await?;
            self.settle(Goal::Quiet).await?;
        }
        Ok(())
    }

    /// Prepares for a message that may meet an impaired leader, or set off a time bomb.
    async fn prepare_message(&mut self) -> Result<(), Error> {
        self.settle(Goal::Quiet).await?;
        if self.leadership.leader().is_some() && self.leadership.is_overloaded() {
            self.depose_leader().await?;
            self.settle(Goal::Quiet).await?;
        }
        if self.has_armed_leader() {
            self.persist_working().await?;
        }
        Ok(())
    }

    pub(super) fn has_armed_leader(&self) -> bool {
        self.leadership.leader().is_some_and(|leader| self.doomed.contains(&leader))
    }

    /// Waits until a message of the client `next` cannot overtake the last message.
    async fn hand_over(&mut self, next: usize) -> Result<(), Error> {
        let Some(last) = self.senders.last.filter(|last| *last != next) else { return Ok(()) };
        self.awaited.send_replace(Awaited::Acceptance(last));
        while self.leadership.leader().is_some() {
            let handed_over = self.clients[last].hand_over(EXIT_CHECK_INTERVAL).await;
            if handed_over.map_err(|_| self.client_failure(last))? {
                break;
            }
            self.check_servers().await?;
        }
        Ok(())
    }

    /// Waits until the working disks hold everything. Timers would otherwise decide what a crashed
    /// server remembers.
    async fn persist_working(&mut self) -> Result<(), Error> {
        let working = self.working_sides().concat();
        for _ in 0..if self.disks.is_some() { COUNT_ROUNDS } else { 1 } {
            self.persist(&working).await?;
        }
        Ok(())
    }

    /// Waits until the cluster has settled.
    pub(super) async fn settle(&mut self, goal: Goal) -> Result<(), Error> {
        let mut pause = Pause::default();
        let mut followers = Followers::new();
        let mut idle_since: BTreeMap<Slot, Instant> = BTreeMap::new();
        loop {
            self.check_servers().await?;
            let alive = self.cluster.alive();
            // The clients come first: once none has a message under way, idle servers stay idle.
            let states = self.client_states().await?;
            let awaited = match self.poll_servers(goal, &mut followers).await? {
                Progress::Waiting(awaited) => awaited,
                Progress::Settled(decided) => match self.check_clients(&states, decided) {
                    Some(Awaited::Acceptance(client)) => {
                        let since = *idle_since.entry(decided).or_insert_with(Instant::now);
                        self.check_acceptance(client, since)?;
                        if self.senders.are_paced() && states.values().all(|it| it.seen >= decided)
                        {
                            self.persist_working().await?;
                            self.open_slot(decided).await?;
                        }
                        Awaited::Acceptance(client)
                    }
                    Some(awaited) => awaited,
                    None if self.resume_next_sender().await? => continue,
                    // A server that died meanwhile may have been the leader or part of its quorum.
                    None if self.cluster.alive() != alive => continue,
                    None => return self.record_settled(&states).await,
                },
            };
            self.awaited.send_replace(awaited);
            pause.wait().await;
        }
    }

    /// Fails if lost data seems to keep an idle cluster from answering a client.
    ///
    /// A leader takes a client's messages only in order, and the client cannot resend an
    /// acknowledged one.
    fn check_acceptance(&self, client: usize, idle_since: Instant) -> Result<(), Error> {
        if !self.has_lost_data() || idle_since.elapsed() <= ACCEPT_TIMEOUT {
            return Ok(());
        }
        Err(Error::Stuck(format!(
            "the cluster does not accept the messages of client {client}, probably because it has \
             lost earlier ones; crash and restart the client after `cutPower`"
        )))
    }

    async fn record_settled(
        &mut self,
        states: &BTreeMap<usize, driven::State>,
    ) -> Result<(), Error> {
        self.release_senders(states).await?;
        let is_healthy = self.healthy_leader().is_some();
        if is_healthy {
            self.leadership.record_healthy();
        }
        // Messages that share an Accept would move a time bomb. A server with lost data may exit.
        let is_safe = is_healthy && !self.has_armed_leader() && !self.has_lost_data();
        // The ballot that fills skipped slots may drop the leader's queue, and with it the order.
        let is_safe = is_safe && !self.leadership.has_holes();
        self.senders.is_steady = is_safe || self.leadership.leader().is_none();
        self.appoint_successor().await
    }

    /// Returns the states of the clients that are neither crashed nor suspended.
    async fn client_states(&mut self) -> Result<BTreeMap<usize, driven::State>, Error> {
        let mut states = BTreeMap::new();
        for client in self.running_clients() {
            if !self.senders.is_suspended(client) {
                states.insert(client, self.client_state(client).await?);
            }
        }
        Ok(states)
    }

    /// Returns what the clients still wait for, once the servers have settled.
    fn check_clients(
        &mut self,
        states: &BTreeMap<usize, driven::State>,
        decided: Slot,
    ) -> Option<Awaited> {
        let leader = self.leadership.leader();
        let can_decide = leader.is_some_and(|leader| self.can_decide(leader));
        states.iter().find_map(|(client, state)| {
            let unaccepted = if can_decide { state.pending } else { state.unqueued };
            if leader.is_some() && unaccepted > 0 {
                return Some(Awaited::Acceptance(*client));
            }
            (state.seen < decided).then_some(Awaited::Client(*client))
        })
    }

    /// Whether a leader reaches a working majority, even if its own disk is stalled.
    fn can_decide(&mut self, leader: NodeId) -> bool {
        self.working_majority().is_some_and(|side| self.partition.is_with(leader, &side))
    }

    /// Takes one look at the servers, and orders an election if they need a leader.
    async fn poll_servers(
        &mut self,
        goal: Goal,
        followers: &mut Followers,
    ) -> Result<Progress, Error> {
        let leader = self.poll_leader().await?;
        match (&leader, self.leadership.leader()) {
            (None, Some(candidate)) => return Ok(Progress::Waiting(Awaited::Election(candidate))),
            (Some(leader), _) if goal == Goal::Delivered && !self.senders.are_paced() => {
                return Ok(Progress::Settled(leader.decided));
            }
            _ => (),
        }
        let mut decided = Slot(0);
        if let Some(leader) = &leader {
            let has_requests = leader.outstanding > 0 && !self.senders.are_paced();
            let is_busy = has_requests || proposals_end(leader) > leader.decided;
            if is_busy && self.can_decide(leader.node) {
                return Ok(Progress::Waiting(Awaited::Cluster(
                    "the leader's proposals to be decided",
                )));
            }
            decided = leader.decided;
        }
        for side in self.working_sides() {
            let mut statuses = Vec::new();
            for node in &side {
                let Some(status) = self.status(*node).await? else {
                    return Ok(Progress::Waiting(Awaited::Server(*node)));
                };
                if !self.remembers_lost_slots(&status, leader.as_ref()).await? {
                    decided = decided.max(status.decided);
                    statuses.push(status);
                }
            }
            let late = match leader.as_ref().filter(|it| self.partition.is_with(it.node, &side)) {
                Some(leader) => find_late_follower(leader, &statuses, followers),
                None => find_late_learner(&statuses),
            };
            if let Some(node) = late {
                // Servers whose logs contradict each other never catch up.
                self.check_decisions().await?;
                return Ok(Progress::Waiting(Awaited::Server(node)));
            }
        }
        Ok(Progress::Settled(decided))
    }

    /// Whether a server has decisions that the leader's majority has lost and not yet replaced.
    /// Such a server stays ahead of the leader, and no client hears of those decisions.
    async fn remembers_lost_slots(
        &mut self,
        own: &NodeStatus,
        leader: Option<&NodeStatus>,
    ) -> Result<bool, Error> {
        let is_ahead = leader.is_some_and(|leader| own.decided > leader.decided);
        if !is_ahead || !self.has_lost_data() {
            return Ok(false);
        }
        self.check_decisions().await?;
        Ok(true)
    }
}

/// Returns the slot after a leader's last proposal. Skipped slots may follow it.
fn proposals_end(leader: &NodeStatus) -> Slot {
    match leader.holes.last() {
        Some((from, to)) if *to == leader.end => *from,
        Some(_) | None => leader.end,
    }
}

/// Returns a server that does not yet follow the leader, or lacks a decision or a proposal.
fn find_late_follower(
    leader: &NodeStatus,
    side: &[NodeStatus],
    followers: &mut Followers,
) -> Option<NodeId> {
    for status in side.iter().filter(|status| status.leader == Some(leader.node)) {
        followers.insert(status.node, leader.ballot);
    }
    let is_late = |status: &&NodeStatus| {
        let follows = followers.get(&status.node) == Some(&leader.ballot)
            && status.ballot <= leader.ballot
            && status.role != Role::Campaigning;
        let has_all = status.decided == leader.decided
            && status.applied == leader.decided
            && status.end >= proposals_end(leader);
        !(follows && status.votes && has_all)
    };
    side.iter().find(is_late).map(|status| status.node)
}

/// Returns a server on a side without a leader that has yet to fetch decisions from the others.
fn find_late_learner(side: &[NodeStatus]) -> Option<NodeId> {
    // Pre-votes show who is behind. A server that may not vote yet polls its peers instead.
    let decided = side.iter().map(|status| status.decided).max()?;
    side.iter().find(|status| status.applied < decided).map(|status| status.node)
}
