//! Leader election: the election timer, pre-vote, and the campaign that runs phase 1.
//!
//! After an election timeout, the nodes take turns in the order of their ids (the *ring*). Timers
//! affect only liveness, because safety depends on ballots alone. A node campaigns only after a
//! quorum has granted its pre-vote, so it cannot depose a live leader (Ongaro 9.6). Any node that
//! reaches a quorum can become leader, even if single links fail (Ng et al., *Omni-Paxos*).
//!
//! A campaign always takes a new ballot, which the candidate first promises durably to itself.
//! Neither a crash nor a late message can therefore make a node use a ballot twice.
//!
//! A campaign waits for two disk syncs in a row, the candidate's and the voters', so its timeout is
//! long. A promise to a candidate delays other candidates only as long as a heartbeat does. Both
//! durations double with each failed campaign that a node sees.

pub(super) mod campaigning;
pub(super) mod scout;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::ballot::{Ballot, Incarnation, NodeId};
use super::config::Config;

/// The election timer and pre-vote state of a node.
#[derive(Clone, Debug)]
pub(super) struct Election {
    last_contact: Option<(NodeId, u64)>,
    /// The highest ballot seen from a leader or candidate, for reporting the current view.
    view: Option<Ballot>,
    /// The end of the startup grace period. Until then the node refuses pre-votes, because it may
    /// have followed a live leader before its restart.
    grace_until: u64,
    /// The time of the next pre-vote, unless a leader makes contact first.
    deadline: u64,
    pre_vote: Option<PreVoteTally>,
    /// The number of ballots that this node has promised since it last knew an elected leader.
    campaigns: u32,
    rounds: u64,
    jitter: u64,
}

/// The answers to one pre-vote.
#[derive(Clone, Debug)]
struct PreVoteTally {
    /// The round numbers of the pre-vote and its retries. An answer may arrive after a retry.
    rounds: RangeInclusive<u64>,
    yes: BTreeMap<NodeId, Incarnation>,
    highest: Option<Ballot>,
}

/// The number of retries during which a pre-vote answer still counts: about an election timeout.
const ANSWER_AGE_MAX: u64 = 3;

/// The timeout of a first campaign, in election timeouts.
const CAMPAIGN_TIMEOUT_ELECTIONS: u64 = 8;

/// The maximum number of times that failed campaigns double the timeouts.
const BACKOFF_MAX: u32 = 4;

impl Election {
    /// Creates the election state of a node that starts at `now` with this promise in its log.
    pub(super) fn new(config: &Config, promised: Option<Ballot>, now: u64) -> Election {
        let mut election = Election {
            last_contact: None,
            view: None,
            grace_until: now,
            deadline: now,
            pre_vote: None,
            campaigns: 0,
            rounds: 0,
            jitter: config.seed,
        };
        match promised {
            Some(ballot) => {
                election.grace_until = now + config.timing.reach_ticks;
                election.schedule_turn(config, Some(ballot.node), now, config.timing.election_ticks);
            }
            // A node without a promise has no earlier leader to wait for. The first node in the
            // ring starts at once, and the other nodes allow time for its process to start.
            None if config.ring_distance(None) == 1 => election.schedule_turn(config, None, now, 0),
            None => election.schedule_turn(config, None, now, config.timing.election_ticks),
        }
        election
    }

    /// The leader that made contact within the last `reach_ticks`, if any. A candidate counts as a
    /// leader, and the period grows after failed campaigns.
    pub(super) fn recent_leader(&self, config: &Config, now: u64) -> Option<NodeId> {
        let (node, at) = self.last_contact?;
        (now <= at + self.backoff(config.timing.reach_ticks)).then_some(node)
    }

    /// The highest ballot seen from a leader or candidate since this node started.
    pub(super) fn view(&self) -> Option<Ballot> {
        self.view
    }

    /// Whether to refuse the pre-vote of `asker`, because another node may still lead.
    pub(super) fn follows_other_than(&self, asker: NodeId, config: &Config, now: u64) -> bool {
        now < self.grace_until || self.recent_leader(config, now).is_some_and(|leader| leader != asker)
    }

    /// Restarts the election timer after a leader's heartbeat or a promise to a candidate.
    pub(super) fn on_leader_contact(&mut self, config: &Config, ballot: Ballot, now: u64) {
        self.last_contact = Some((ballot.node, now));
        self.view = self.view.max(Some(ballot));
        self.pre_vote = None;
        let timeout = self.backoff(config.timing.election_ticks);
        self.schedule_turn(config, Some(ballot.node), now, timeout);
    }

    /// Restarts the election timer after a promise, and increases the backoff if the ballot is new.
    pub(super) fn on_promised(&mut self, config: &Config, ballot: Ballot, now: u64) {
        self.campaigns = self.campaigns.saturating_add(u32::from(self.view < Some(ballot)));
        self.on_leader_contact(config, ballot, now);
    }

    /// Ends the backoff, because a campaign has succeeded.
    pub(super) fn on_elected(&mut self) {
        self.campaigns = 0;
    }

    /// The timeout of a campaign that begins now, in ticks.
    pub(super) fn campaign_timeout(&self, config: &Config) -> u64 {
        self.backoff(config.timing.election_ticks * CAMPAIGN_TIMEOUT_ELECTIONS)
    }

    /// Moves this node to the end of the ring, because its own disk may have slowed the campaign.
    pub(super) fn on_campaign_timeout(&mut self, config: &Config, now: u64) {
        self.last_contact = None;
        let timeout = self.backoff(config.timing.election_ticks);
        self.schedule_turn(config, Some(config.node), now, timeout);
    }

    fn backoff(&self, ticks: u64) -> u64 {
        ticks << self.campaigns.saturating_sub(1).min(BACKOFF_MAX)
    }

    /// Handles a broken connection, and returns whether the peer was the leader. If so, this node
    /// skips the election timeout and waits only for its turn in the ring.
    pub(super) fn on_disconnect(&mut self, config: &Config, node: NodeId, now: u64) -> bool {
        let was_leader = self.last_contact.is_some_and(|(leader, _)| leader == node);
        if was_leader {
            self.last_contact = None;
            self.schedule_turn(config, Some(node), now, 0);
        }
        was_leader
    }

    /// Forgets the leader and makes a pre-vote due at once.
    pub(super) fn expire_timer(&mut self, now: u64) {
        self.last_contact = None;
        self.deadline = now;
    }

    /// Cancels the current pre-vote, and schedules the next one a few heartbeat intervals from now.
    pub(super) fn schedule_retry(&mut self, config: &Config, now: u64) {
        self.pre_vote = None;
        let interval = config.interval_for_all(config.timing.heartbeat_ticks * 2);
        self.deadline = now + interval + self.draw_jitter(config);
    }

    /// Whether the election timer has expired, so that a pre-vote should begin.
    pub(super) fn is_due(&self, config: &Config, now: u64) -> bool {
        now >= self.deadline && self.recent_leader(config, now).is_none()
    }

    /// Begins or retries a pre-vote, and returns its round number.
    pub(super) fn begin_pre_vote(&mut self, config: &Config, now: u64) -> u64 {
        self.rounds += 1;
        let first = self.pre_vote.as_ref().map_or(self.rounds, |tally| *tally.rounds.start());
        self.schedule_retry(config, now);
        let rounds = first.max(self.rounds.saturating_sub(ANSWER_AGE_MAX))..=self.rounds;
        let tally = PreVoteTally { rounds, yes: BTreeMap::new(), highest: None };
        self.pre_vote = Some(tally);
        self.rounds
    }

    /// Whether a pre-vote is in progress.
    pub(super) fn is_in_pre_vote(&self) -> bool {
        self.pre_vote.is_some()
    }

    /// Counts a granted pre-vote for this round. Once a quorum has granted it, returns the highest
    /// ballot that any member of the quorum has promised.
    pub(super) fn on_pre_vote_granted(
        &mut self,
        config: &Config,
        from: NodeId,
        round: u64,
        promised: Option<Ballot>,
        incarnation: Incarnation,
    ) -> Option<Option<Ballot>> {
        let tally = self.pre_vote.as_mut().filter(|tally| tally.rounds.contains(&round))?;
        tally.yes.insert(from, incarnation);
        tally.highest = tally.highest.max(promised);
        let highest = tally.highest;
        if tally.yes.len() < config.quorum() {
            return None;
        }
        self.pre_vote = None;
        Some(highest)
    }

    /// Cancels the pre-vote after a reconfiguration, and forgets the leader if it was removed.
    pub(super) fn on_reconfiguration(&mut self, config: &Config) {
        self.pre_vote = None;
        self.last_contact.take_if(|(leader, _)| !config.is_member(*leader));
    }

    /// Treats `successor` as the leader, because this node has just handed over to it.
    pub(super) fn expect_leader(&mut self, successor: NodeId, now: u64) {
        self.last_contact = Some((successor, now));
    }

    /// Drops the answers of a node's older stores, because a newer store is known.
    pub(super) fn drop_replaced(&mut self, node: NodeId, older_than: Incarnation) {
        if let Some(tally) = &mut self.pre_vote {
            tally.yes.retain(|from, incarnation| *from != node || *incarnation >= older_than);
        }
    }

    fn schedule_turn(&mut self, config: &Config, owner: Option<NodeId>, now: u64, timeout: u64) {
        let places = config.ring_distance(owner) - u64::from(timeout == 0);
        let turn = timeout + config.timing.step_ticks * places;
        self.deadline = now + turn + self.draw_jitter(config);
    }

    /// Draws a small random delay, so that nodes with the same turn do not collide (splitmix64).
    fn draw_jitter(&mut self, config: &Config) -> u64 {
        self.jitter = self.jitter.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut word = self.jitter;
        word = (word ^ (word >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (word ^ (word >> 31)) % (config.timing.jitter_ticks + 1)
    }
}
