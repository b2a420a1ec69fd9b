//! The configuration of a replica: its identity, the other members, timeouts and limits.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::ballot::{Ballot, Incarnation, NodeId, Slot};
use super::bounds::TICKS_MAX;
use super::durable::AcceptorState;
use super::members::Members;

/// The settings of a replica, fixed from its start, and the members of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The identifier of this node.
    pub node: NodeId,
    /// The store that this node uses.
    pub incarnation: Incarnation,
    /// The number of voting members. Their ids are `0..members` until a reconfiguration.
    pub members: u16,
    /// The nodes that vote but never lead and run no state machine.
    pub witnesses: BTreeSet<NodeId>,
    /// The timeouts.
    pub timing: Timing,
    /// The bounds on memory and message sizes.
    pub limits: Limits,
    /// Seeds the random delays, and distinguishes this run of the process from earlier runs.
    pub seed: u64,
    /// Whether to run the rollback check, which detects a store that has lost promises or votes.
    /// The check is unnecessary if no disk ever loses acknowledged data.
    pub recalls: bool,
    /// The address of this node for its peers, if it differs from the cluster file.
    pub address: Option<Bytes>,
    /// The slots that the first view's leader leaves empty, for fault injection.
    pub skip_slots: BTreeSet<Slot>,
    /// Whether this node leaves [`skip_slots`](Config::skip_slots) empty in later views, too.
    pub(crate) skips_in_any_view: bool,
    /// Whether a script takes the place of the election timeouts: see `replica::scripted`.
    pub(crate) is_scripted: bool,
    /// The current members, if the cluster was ever reconfigured.
    pub(super) changed: Option<Arc<Changed>>,
}

/// The members after a reconfiguration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Changed {
    /// The first slot that these members decide.
    since: Slot,
    members: Members,
    voters: Vec<NodeId>,
}

/// Timeouts in ticks, all derived from the election timeout T. A server's tick is a millisecond.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// T: the time without contact from the leader after which a node starts a pre-vote.
    pub election_ticks: u64,
    /// H, at most T/8: the interval between heartbeats.
    pub heartbeat_ticks: u64,
    /// R = 2T/3: how long a peer counts as reachable after its last message.
    pub reach_ticks: u64,
    /// The delay between two nodes' turns to campaign: more than H, the jitter and a round trip.
    pub step_ticks: u64,
    /// The maximum random delay.
    pub jitter_ticks: u64,
    /// How long a restarted node refuses pre-votes, because its earlier leader may still lead.
    pub(crate) grace_ticks: u64,
    /// The timeout of a first campaign.
    pub(crate) campaign_ticks: u64,
    /// The time without contact with a quorum after which a leader steps down.
    pub(crate) quorum_ticks: u64,
    /// The maximum age of a pre-vote answer, in retries: about one election timeout.
    pub(crate) answer_age_max: u64,
    /// Whether a slow disk silences its node, or moves the leadership.
    pub(crate) watches_disk: bool,
}

/// Upper bounds on the proposal window, the request queue and catch-up chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum number of slots between the lowest undecided slot and the highest proposed slot.
    pub window_slots: u64,
    /// The maximum size of all undecided commands, in bytes. One Promise must be able to list them.
    pub window_bytes: usize,
    /// The maximum number of undecided runs of commands.
    pub window_runs: usize,
    /// The maximum number of requests that wait at a leader for room in the proposal window.
    pub queue_requests: usize,
    /// The maximum size of all waiting requests, in bytes.
    pub queue_bytes: usize,
    /// The target size of a catch-up chunk, in bytes. The last command may exceed the size, and
    /// chunks grow to 1 MiB on a fast link.
    pub chunk_bytes: usize,
}

impl Timing {
    /// Derives all timeouts from an election timeout in ticks.
    ///
    /// # Panics
    ///
    /// If `election_ticks` is below 16: the other timeouts would be too short.
    #[must_use]
    pub fn from_election(election_ticks: u64) -> Timing {
        assert!(election_ticks >= 16, "an election timeout of at least 16 ticks");
        let heartbeat_ticks = election_ticks / 8;
        let reach_ticks = election_ticks.saturating_mul(2) / 3;
        Timing {
            election_ticks,
            heartbeat_ticks,
            reach_ticks,
            step_ticks: heartbeat_ticks * 2,
            jitter_ticks: heartbeat_ticks / 2,
            grace_ticks: reach_ticks,
            campaign_ticks: election_ticks.saturating_mul(8),
            quorum_ticks: reach_ticks,
            answer_age_max: 3,
            watches_disk: true,
        }
    }

    /// Switches off the timeouts that take slowness for a failure.
    fn without_failure_detection(self) -> Timing {
        Timing {
            grace_ticks: 0,
            campaign_ticks: TICKS_MAX,
            quorum_ticks: TICKS_MAX,
            answer_age_max: u64::MAX,
            watches_disk: false,
            ..self
        }
    }
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            window_slots: 4096,
            window_bytes: 512 << 10,
            window_runs: 16,
            queue_requests: 8192,
            queue_bytes: 4 << 20,
            chunk_bytes: 256 << 10,
        }
    }
}

impl Config {
    /// The configuration of a member with the default limits, in a cluster without witnesses.
    #[must_use]
    #[doc(hidden)]
    pub fn new(node: NodeId, incarnation: Incarnation, members: u16, timing: Timing) -> Config {
        Config {
            node,
            incarnation,
            members,
            witnesses: BTreeSet::new(),
            timing,
            limits: Limits::default(),
            seed: u64::from(node.0),
            recalls: true,
            address: None,
            skip_slots: BTreeSet::new(),
            skips_in_any_view: false,
            is_scripted: false,
            changed: None,
        }
    }

    /// Makes this the configuration of a node in a scripted cluster.
    pub(crate) fn make_scripted(&mut self) {
        self.is_scripted = true;
        self.timing = self.timing.without_failure_detection();
        // A script gives a leader without a quorum up to 200 requests or 1 MiB, and a time bomb
        // counts the Accept of each. A Promise with such a window still fits into a frame.
        self.limits.window_runs = 256;
        self.limits.window_bytes = (1 << 20) + (64 << 10);
    }

    /// Returns this configuration with the newest members in `state`.
    #[must_use]
    pub(crate) fn with_members_of(mut self, state: &AcceptorState) -> Config {
        if let Some((since, members)) = state.members() {
            self.change(since, members);
        }
        self
    }

    /// Switches to these members, unless the current configuration is at least as new.
    pub(super) fn change(&mut self, since: Slot, members: &Members) {
        if members.number <= self.configuration() {
            return;
        }
        let voters: Vec<NodeId> = members.voters().collect();
        // A removed witness remains a witness, although the list no longer names it.
        let is_witness = |node| match members.member(node) {
            Some(member) => member.is_witness,
            None => node == self.node && self.is_witness(),
        };
        let nodes = members.seats.iter().map(|member| member.id).chain([self.node]);
        self.witnesses = nodes.filter(|node| is_witness(*node)).collect();
        self.members = voters.len() as u16;
        self.changed = Some(Arc::new(Changed { since, members: members.clone(), voters }));
    }

    /// The number of the current configuration; 0 if the members have never changed.
    #[must_use]
    pub(crate) fn configuration(&self) -> u32 {
        self.changed.as_ref().map_or(0, |changed| changed.members.number)
    }

    /// The first slot that the current members decide.
    #[must_use]
    pub(crate) fn since(&self) -> Slot {
        self.changed.as_ref().map_or(Slot(0), |changed| changed.since)
    }

    /// The current members and learners.
    #[must_use]
    pub(crate) fn present(&self) -> Members {
        let changed = self.changed.as_ref().map(|changed| changed.members.clone());
        changed.unwrap_or_else(|| Members::first(self))
    }

    /// Whether a node is a member, and so its votes count.
    #[must_use]
    pub(crate) fn is_member(&self, node: NodeId) -> bool {
        match &self.changed {
            None => node.0 < self.members,
            Some(changed) => changed.voters.binary_search(&node).is_ok(),
        }
    }

    /// Whether a node was a member or a learner and has been removed.
    #[must_use]
    pub(crate) fn has_removed(&self, node: NodeId) -> bool {
        self.changed.as_ref().is_some_and(|changed| changed.members.has_removed(node))
    }

    /// Whether this node joined the cluster with its current store. Such a store has no predecessor
    /// whose votes it must recover.
    pub(super) fn is_first_store(&self) -> bool {
        let member = self.changed.as_ref().and_then(|changed| changed.members.member(self.node));
        member.is_some_and(|member| member.store == self.incarnation)
    }

    /// Whether a node follows the log without a vote, until it becomes a member.
    #[must_use]
    pub(crate) fn is_learner(&self, node: NodeId) -> bool {
        let member = self.changed.as_ref().and_then(|changed| changed.members.member(node));
        member.is_some_and(|member| !member.votes)
    }

    /// The learners, except this node.
    pub(crate) fn learners(&self) -> Vec<NodeId> {
        let Some(changed) = &self.changed else { return Vec::new() };
        let seats = changed.members.seats.iter();
        seats.filter(|it| !it.votes && it.id != self.node).map(|member| member.id).collect()
    }

    /// The first slot at or above `from` that this ballot must leave empty, for fault injection. By
    /// default only the first view's leader skips slots. The next leader fills them with no-ops in
    /// phase 1.
    pub(super) fn next_skipped(&self, ballot: Ballot, from: Slot) -> Option<Slot> {
        let is_first_view = ballot.configuration() == 0 && ballot.view(self.members) == 0;
        if !is_first_view && !self.skips_in_any_view {
            return None;
        }
        self.skip_slots.range(from..).next().copied()
    }

    /// Scales the retry interval `ticks` for messages that every member broadcasts while there is
    /// no leader. Their number grows with the square of the cluster size, so large clusters retry
    /// less.
    pub(super) fn interval_for_all(&self, ticks: u64) -> u64 {
        /// The interval stays at `ticks` for clusters of fewer than twice this number of members.
        const MEMBERS: u16 = 8;
        ticks * u64::from((self.members / MEMBERS).max(1))
    }

    /// The number of members in a majority.
    #[must_use]
    pub(crate) fn quorum(&self) -> usize {
        usize::from(self.members) / 2 + 1
    }

    /// The number of recovery responses that a replacement store needs before it votes: a quorum.
    pub(crate) fn recovery_quorum(&self) -> usize {
        self.quorum()
    }

    /// The number of members that run a state machine: all except the witnesses.
    #[must_use]
    pub(crate) fn replicas(&self) -> usize {
        self.nodes().filter(|node| !self.witnesses.contains(node)).count()
    }

    /// The number of nodes in a majority of the members that run a state machine.
    #[must_use]
    pub(crate) fn majority_of_replicas(&self) -> usize {
        self.replicas() / 2 + 1
    }

    /// All members, this node included.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        let changed = self.changed.clone();
        (0..self.members).map(move |place| member_at(changed.as_deref(), place))
    }

    /// All members except this node.
    pub(crate) fn peers(&self) -> impl Iterator<Item = NodeId> + use<> {
        let me = self.node;
        self.nodes().filter(move |node| *node != me)
    }

    /// Whether this member votes but never leads.
    #[must_use]
    pub(crate) fn is_witness(&self) -> bool {
        self.witnesses.contains(&self.node)
    }

    /// This node's place in the election order after the leader `owner`; 1 means next. Witnesses do
    /// not count. Without an owner, the order starts at the first node.
    #[must_use]
    pub(crate) fn ring_distance(&self, owner: Option<NodeId>) -> u64 {
        // A program can list no members, and its node then never leads.
        if self.members == 0 {
            return 1;
        }
        let owner = owner.map_or(self.members - 1, |owner| self.place(owner));
        let mut distance = 0;
        for step in 1..=self.members {
            let place = (owner + step) % self.members;
            let node = member_at(self.changed.as_deref(), place);
            // A witness never campaigns, so a turn for it would only delay the election.
            if !self.witnesses.contains(&node) {
                distance += 1;
            }
            if node == self.node {
                break;
            }
        }
        // Callers subtract one place, even on a witness that directly follows the owner.
        distance.max(1)
    }

    /// The index of a node among the voters. A removed node gets the index of the preceding voter.
    fn place(&self, node: NodeId) -> u16 {
        let Some(changed) = &self.changed else { return node.0 % self.members };
        let after = changed.voters.partition_point(|voter| *voter <= node) as u16;
        (after + self.members - 1) % self.members
    }
}

/// The member at this place in ascending order of the ids.
fn member_at(changed: Option<&Changed>, place: u16) -> NodeId {
    changed.map_or(NodeId(place), |changed| changed.voters[usize::from(place)])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::members::MemberEntry;

    /// Fails if `recovery_quorum` returns n - q + 1, which is less than a quorum for even n.
    #[test]
    fn two_recovery_quorums_share_an_unreplaced_member() {
        for members in 2..=9u16 {
            let timing = Timing::from_election(80);
            let config = Config::new(NodeId(0), Incarnation(1), members, timing);
            // Neither replaced node answers its own request, and one counts the other's lost store.
            let (knowing, asked) = (config.recovery_quorum(), config.recovery_quorum() - 1);
            let others = usize::from(members) - 2;
            let meets = knowing - 1 + asked > others;
            assert!(meets, "{members} members: {knowing} and {asked} of {others} need not meet");
        }
    }

    #[test]
    fn the_ring_counts_from_the_owner_and_skips_witnesses() {
        let timing = Timing::from_election(400);
        let config = |node| Config::new(NodeId(node), Incarnation(1), 5, timing);
        let distances =
            |owner| -> Vec<u64> { (0..5).map(|node| config(node).ring_distance(owner)).collect() };
        assert_eq!(distances(None), [1, 2, 3, 4, 5]);
        assert_eq!(distances(Some(NodeId(0))), [5, 1, 2, 3, 4]);
        assert_eq!(distances(Some(NodeId(3))), [2, 3, 4, 5, 1]);
        let mut behind_a_witness = config(2);
        behind_a_witness.witnesses.insert(NodeId(1));
        assert_eq!(behind_a_witness.ring_distance(Some(NodeId(0))), 1);
    }

    /// Fails if the interval is the same for all cluster sizes.
    #[test]
    fn a_large_cluster_repeats_less_often() {
        let interval = |members| {
            let timing = Timing::from_election(400);
            Config::new(NodeId(0), Incarnation(1), members, timing).interval_for_all(100)
        };
        assert_eq!([1, 3, 9, 15, 16, 51].map(interval), [100, 100, 100, 100, 200, 600]);
    }

    /// Fails if learners count for a majority, if ids are used as positions in the ring, or if an
    /// earlier list of members replaces a later one.
    #[test]
    fn members_with_gaps_in_their_ids() {
        let timing = Timing::from_election(400);
        let config = |node| {
            let mut config = Config::new(NodeId(node), Incarnation(1), 3, timing);
            let member = |id| MemberEntry {
                id: NodeId(id),
                address: Bytes::new(),
                is_witness: false,
                votes: id != 5,
                store: Incarnation::NONE,
            };
            let members = |number, ids: &[u16]| {
                let seats = ids.iter().copied().map(member).collect();
                Members { number, next_id: NodeId(6), seats, stores: Vec::new() }
            };
            config.change(Slot(9), &members(4, &[1, 2, 4, 5]));
            config.change(Slot(7), &members(3, &[0, 1, 2, 4]));
            config
        };
        let nodes: Vec<u16> = config(1).nodes().map(|node| node.0).collect();
        assert_eq!(
            (nodes, config(1).quorum(), config(1).learners()),
            (vec![1, 2, 4], 2, vec![NodeId(5)])
        );
        let distances =
            |owner| [1, 2, 4].map(|node| config(node).ring_distance(Some(NodeId(owner))));
        assert_eq!(distances(4), [1, 2, 3]);
        assert_eq!(distances(0), [1, 2, 3], "node 0 has left");
        assert_eq!(distances(3), [2, 3, 1], "and node 3");
        assert!(config(1).has_removed(NodeId(0)) && !config(1).has_removed(NodeId(6)));
    }

    #[test]
    fn only_the_first_view_leaves_slots_out() {
        let mut config = Config::new(NodeId(0), Incarnation(1), 3, Timing::from_election(400));
        config.skip_slots = [Slot(2), Slot(5)].into();
        let ballot =
            |round, node| Ballot { round, node: NodeId(node), incarnation: Incarnation(1) };
        let ahead = [0, 2, 3, 6].map(|from| config.next_skipped(ballot(0, 0), Slot(from)));
        assert_eq!(ahead, [Some(Slot(2)), Some(Slot(2)), Some(Slot(5)), None]);
        assert_eq!(config.next_skipped(ballot(0, 1), Slot(0)), None, "view 1");
        assert_eq!(config.next_skipped(ballot(1, 0), Slot(0)), None, "view 3");
    }

    #[test]
    fn the_parts_of_an_election_timeout_fit_together() {
        for election in [16, 100, 400, 1000, 60_000] {
            let timing = Timing::from_election(election);
            assert!(timing.heartbeat_ticks * 8 <= election);
            assert!(timing.step_ticks > timing.heartbeat_ticks + timing.jitter_ticks);
            assert!(timing.reach_ticks > timing.heartbeat_ticks * 4);
        }
    }
}
