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
//!
//! On slow disks, rival campaigns can depose each leader right after its election has ended the
//! backoff. After many ballots without a decision, a node therefore stays at the maximum backoff,
//! and also lengthens the turns in the ring.
//!
//! `restart` has the exceptions from these turns after a restart.

pub(super) mod restart;
pub(super) mod scout;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::ballot::{Ballot, Incarnation, NodeId, Slot};
use super::config::Config;
use super::durable::Effects;
use super::leader::intake::Intake;
use super::leader::{Campaign, Leadership};
use super::message::{Handover, PreVote, PreVoteAnswer, Preempted, Prepare, Promise};
use super::replica::Replica;
use super::stores::voting::{Admission, VotingState};
use scout::Scout;

/// The election timer and pre-vote state of a node.
#[derive(Clone, Debug)]
pub(super) struct Election {
    last_contact: Option<(NodeId, u64)>,
    /// Whether that node has since sent a message that no leader sends.
    is_leader_doubted: bool,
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
    /// The number of ballots that this node has promised since a leader last decided or lasted.
    futile_ballots: u32,
    /// The time of the last new ballot, and the first undecided slot at the last tick.
    promised_at: u64,
    decided: Slot,
    rounds: u64,
    jitter: u64,
}

#[derive(Clone, Debug)]
struct PreVoteTally {
    /// The round numbers of the pre-vote and its retries. An answer may arrive after a retry.
    rounds: RangeInclusive<u64>,
    yes: BTreeMap<NodeId, Incarnation>,
    /// The highest ballot that any granting node has promised.
    highest: Option<Ballot>,
}

/// The maximum number of times that failed campaigns double the timeouts.
const BACKOFF_MAX: u32 = 4;

/// The number of ballots without a decision that shows a livelock of rival campaigns.
const FUTILE_BALLOTS_MAX: u32 = 16;

/// The time without a new ballot after which an idle leader counts as stable, in election timeouts.
const STABLE_ELECTIONS: u64 = 32;

/// The round of an echo that answers no heartbeat. Real rounds begin at 1, so no read is confirmed.
const NO_ROUND: u64 = 0;

impl Election {
    /// Creates the election state of a node that starts at `now` with this promise in its log.
    pub(super) fn new(config: &Config, promised: Option<Ballot>, now: u64) -> Election {
        let mut election = Election {
            last_contact: None,
            is_leader_doubted: false,
            view: None,
            grace_until: now,
            deadline: now,
            pre_vote: None,
            campaigns: 0,
            futile_ballots: 0,
            promised_at: now,
            decided: Slot(0),
            rounds: 0,
            jitter: config.seed,
        };
        match promised {
            Some(ballot) => {
                // The owner of the promise may still lead. Its heartbeat needs time to arrive, or
                // each restart could cause an election.
                election.grace_until = now + config.timing.grace_ticks;
                election.schedule_turn(
                    config,
                    Some(ballot.node),
                    now,
                    config.timing.election_ticks,
                );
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

    /// The last time at which [`recent_leader`](Election::recent_leader) returns a node.
    pub(super) fn leader_recent_until(&self, config: &Config) -> Option<u64> {
        self.last_contact.map(|(_, at)| at + self.backoff(config.timing.reach_ticks))
    }

    /// The highest ballot seen from a leader or candidate since this node started.
    pub(super) fn view(&self) -> Option<Ballot> {
        self.view
    }

    /// Restarts the election timer after a leader's heartbeat or a promise to a candidate.
    pub(super) fn on_leader_contact(&mut self, config: &Config, ballot: Ballot, now: u64) {
        self.last_contact = Some((ballot.node, now));
        self.is_leader_doubted = false;
        self.view = self.view.max(Some(ballot));
        // A late grant must not start a campaign against this leader.
        self.pre_vote = None;
        let timeout = self.backoff(config.timing.election_ticks);
        self.schedule_turn(config, Some(ballot.node), now, timeout);
    }

    /// Restarts the election timer after a promise, and increases the backoff if the ballot is new.
    pub(super) fn on_promised(&mut self, config: &Config, ballot: Ballot, now: u64) {
        // A repeated Prepare is not another campaign.
        if self.view < Some(ballot) {
            self.campaigns = self.campaigns.saturating_add(1);
            self.futile_ballots = self.futile_ballots.saturating_add(1);
            self.promised_at = now;
        }
        self.on_leader_contact(config, ballot, now);
    }

    /// Ends the backoff, because a campaign has succeeded.
    pub(super) fn on_elected(&mut self) {
        self.campaigns = 0;
    }

    /// Forgets the futile ballots once a slot is decided, or once an elected leader is stable.
    pub(super) fn check_progress(&mut self, config: &Config, decided: Slot, now: u64) {
        let stable_at = self.promised_at + config.timing.election_ticks * STABLE_ELECTIONS;
        // An election alone is no progress, because a rival may depose its winner at once. An idle
        // leader decides nothing, so it proves itself by lasting.
        if decided > self.decided || (self.campaigns == 0 && now >= stable_at) {
            self.futile_ballots = 0;
        }
        self.decided = decided;
    }

    fn is_livelocked(&self) -> bool {
        self.futile_ballots >= FUTILE_BALLOTS_MAX
    }

    /// The timeout of a campaign that begins now, in ticks.
    fn campaign_timeout(&self, config: &Config) -> u64 {
        self.backoff(config.timing.campaign_ticks)
    }

    /// Moves this node to the end of the ring, because its own disk may have slowed the campaign.
    fn on_campaign_timeout(&mut self, config: &Config, now: u64) {
        // The promise to itself counted as leader contact, and would refuse the others' pre-votes.
        self.last_contact = None;
        let timeout = self.backoff(config.timing.election_ticks);
        self.schedule_turn(config, Some(config.node), now, timeout);
    }

    fn backoff(&self, ticks: u64) -> u64 {
        let failures = if self.is_livelocked() { u32::MAX } else { self.campaigns };
        // If syncs outlast a fixed timeout, candidates outbid each other forever. The latest
        // campaign has not failed yet, so it does not count.
        ticks << failures.saturating_sub(1).min(BACKOFF_MAX)
    }

    /// Handles a broken connection. If the peer was the leader, this node skips the election
    /// timeout and waits only for its turn in the ring.
    pub(super) fn on_disconnect(&mut self, config: &Config, node: NodeId, now: u64) {
        // The leader's process has probably ended. If it has not, the others refuse the pre-vote.
        if self.last_contact.is_some_and(|(leader, _)| leader == node) {
            self.last_contact = None;
            self.schedule_turn(config, Some(node), now, 0);
        }
    }

    /// Handles a message that no leader sends. The sender's bytes then no longer prolong its
    /// leadership. The timeout still runs its course, because the message may be late or a clone's.
    pub(super) fn doubt(&mut self, node: NodeId) {
        self.is_leader_doubted |= self.last_contact.is_some_and(|(leader, _)| leader == node);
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
    fn is_due(&self, config: &Config, now: u64) -> bool {
        now >= self.deadline && self.recent_leader(config, now).is_none()
    }

    /// Begins or retries a pre-vote, and returns its round number.
    fn begin_pre_vote(&mut self, config: &Config, now: u64) -> u64 {
        self.rounds += 1;
        let first = self.pre_vote.as_ref().map_or(self.rounds, |tally| *tally.rounds.start());
        // A pre-vote without a quorum is repeated, or nobody leads once all nodes have tried.
        self.schedule_retry(config, now);
        // A round trip can outlast the retry interval, so answers to the last few rounds count. An
        // older grant says too little about whether its sender has a leader now.
        let age_max = config.timing.answer_age_max;
        let rounds = first.max(self.rounds.saturating_sub(age_max))..=self.rounds;
        let tally = PreVoteTally { rounds, yes: BTreeMap::new(), highest: None };
        self.pre_vote = Some(tally);
        self.rounds
    }

    pub(super) fn is_in_pre_vote(&self) -> bool {
        self.pre_vote.is_some()
    }

    /// Counts a granted pre-vote for this round. Once a quorum has granted the pre-vote, ends it
    /// and returns its tally.
    fn on_pre_vote_granted(
        &mut self,
        config: &Config,
        from: NodeId,
        round: u64,
        promised: Option<Ballot>,
        incarnation: Incarnation,
    ) -> Option<PreVoteTally> {
        let tally = self.pre_vote.as_mut().filter(|tally| tally.rounds.contains(&round))?;
        tally.yes.insert(from, incarnation);
        // The campaign must outbid these promises, or its own supporters would refuse it.
        tally.highest = tally.highest.max(promised);
        if tally.yes.len() < config.quorum() {
            return None;
        }
        self.pre_vote.take()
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
        let mut places = config.ring_distance(owner);
        // There is no leader to wait for, so the next node in the ring starts at once.
        if timeout == 0 {
            places -= 1;
        }
        let mut step = config.timing.step_ticks;
        // On a slow disk, a candidate's Prepare may leave only after the next node's turn has
        // begun. Longer turns keep the two campaigns apart.
        if self.is_livelocked() {
            step = self.backoff(step);
        }
        self.deadline = now + timeout + places * step + self.draw_jitter(config);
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

impl Replica {
    pub(crate) fn tick_following(&mut self, fx: &mut Effects) {
        self.tick_restart(fx);
        if self.may_lead() && self.election.is_due(&self.config, self.now) {
            self.send_pre_vote(fx);
        }
    }

    /// Whether this node may lead: it votes, is not a witness, and needs no snapshot or log repair.
    pub(crate) fn may_lead(&self) -> bool {
        if self.awaits_slots_of_snapshot() {
            return false;
        }
        // A leader must apply every decided slot, in order to tell new requests from retries.
        let is_intact = !self.is_stranded() && self.has_complete_log();
        self.may_vote() && !self.config.is_witness() && is_intact
    }

    /// Campaigns at once at the leader's request. A pre-vote would fail, because the other nodes
    /// still receive the leader's heartbeats. A late Handover from an earlier leader is ignored.
    pub(crate) fn on_handover(&mut self, from: NodeId, handover: &Handover, fx: &mut Effects) {
        let ballot = handover.ballot;
        // Without a pre-vote, only this test keeps a late Handover from deposing a newer leader. A
        // removed leader hands over with a ballot of the configuration that it has closed.
        let is_last = self.view() <= Some(ballot) || self.is_last_before_change(ballot);
        let is_current = ballot.node == from && is_last;
        let is_free = matches!(self.leadership, Leadership::None) && self.may_lead();
        if is_current && is_free && self.admit_owner(ballot, fx) {
            self.campaign(Some(ballot), Slot(0), None, fx);
        }
    }

    /// Sends a pre-vote request to all peers, and counts this node's own vote.
    fn send_pre_vote(&mut self, fx: &mut Effects) {
        let round = self.election.begin_pre_vote(&self.config, self.now);
        let decided = self.learner.decided();
        for peer in self.config.peers() {
            fx.send_early(peer, PreVote { round, decided });
        }
        self.count_pre_vote(self.config.node, round, self.acceptor.promised(), fx);
    }

    /// Whether to refuse the pre-vote of `asker`, because another node may lead or should be next.
    fn prefers_other_than(&self, asker: NodeId) -> bool {
        let Replica { election, restarts, config, now, .. } = self;
        let is_in_grace = *now < election.grace_until && !restarts.goes_first(asker, config);
        is_in_grace
            || restarts.goes_last(asker, *now)
            || election.recent_leader(config, *now).is_some_and(|leader| leader != asker)
    }

    pub(crate) fn on_pre_vote(&mut self, from: NodeId, request: &PreVote, fx: &mut Effects) {
        // Without a leader there are no heartbeats, so pre-votes must show who is behind.
        self.learner.on_hint(from, request.decided);
        let leads = match &self.leadership {
            // A candidate's own promise counts as leader contact, which is checked below.
            Leadership::None | Leadership::Campaign(_) => false,
            // A leader that has lost its quorum must not stand in the way of a successor.
            Leadership::Lead(lead) => {
                lead.heartbeats.has_recent_quorum(self.now, self.config.timing.reach_ticks)
            }
        };
        // A node that has lost only its own link to the leader must not depose that leader.
        let is_free = !leads && !self.prefers_other_than(from);
        // A pre-vote has no ballot. The decided slot shows if the sender knows this configuration.
        let is_current_member =
            self.config.is_member(from) && self.config.since() <= request.decided;
        let yes = is_free && is_current_member && self.may_vote() && self.may_support_candidates();
        // A refusal is sent too, because its decided slot lets the sender catch up.
        let answer = PreVoteAnswer {
            round: request.round,
            yes,
            promised: self.acceptor.promised(),
            decided: self.learner.decided(),
            seal: self.confirmed_seal(),
        };
        fx.send_early(from, answer);
    }

    pub(crate) fn on_pre_vote_answer(
        &mut self,
        from: NodeId,
        answer: &PreVoteAnswer,
        fx: &mut Effects,
    ) {
        self.learner.on_hint(from, answer.decided);
        let replaced = self.admit(from, &answer.seal, fx) == Admission::Replaced;
        // Neither a replaced store nor a non-member could back its grant with a promise.
        let counts = !replaced && self.config.is_member(from);
        if answer.yes && counts && matches!(self.leadership, Leadership::None) {
            // The pre-vote counts even if this step has just recorded the sender's store, because
            // the Prepare messages are sent only after the commit.
            self.count_pre_vote(from, answer.round, answer.promised, fx);
        }
    }

    fn count_pre_vote(
        &mut self,
        from: NodeId,
        round: u64,
        promised: Option<Ballot>,
        fx: &mut Effects,
    ) {
        // The log names only the stores of peers, not this node's own.
        let incarnation = self.acceptor.state.incarnation(from).unwrap_or(self.config.incarnation);
        let won =
            self.election.on_pre_vote_granted(&self.config, from, round, promised, incarnation);
        if let Some(tally) = won
            && self.may_campaign()
        {
            self.campaign(tally.highest, Slot(0), None, fx);
        }
    }

    /// Runs phase 1 in a new ballot above all known promises. Fills empty slots below `fill_to`.
    pub(crate) fn campaign(
        &mut self,
        highest: Option<Ballot>,
        fill_to: Slot,
        intake: Option<Intake>,
        fx: &mut Effects,
    ) {
        assert!(self.leadership.ballot().is_none(), "only a follower starts a campaign");
        assert!(!self.config.is_witness(), "a witness never campaigns");
        // A ballot above a promise of a later configuration would belong to that configuration,
        // whose members this node does not know.
        let is_ours = |it: &Ballot| it.configuration() == self.config.configuration();
        let floor = highest.filter(is_ours).max(self.acceptor.promised());
        let ballot = Ballot::above(floor, self.config.node, self.config.incarnation);
        let scout = Scout::new(ballot, self.config.quorum(), fill_to);
        self.election.on_promised(&self.config, ballot, self.now);
        self.script.on_campaign();
        let until = self.now + self.election.campaign_timeout(&self.config);
        let retry_at = self.now + self.config.timing.heartbeat_ticks;
        self.leadership =
            Leadership::Campaign(Campaign { scout, until, retry_at, intake: intake.map(Box::new) });
        let me = self.config.node;
        let decided = self.learner.decided();
        // The candidate promises first, and each Prepare waits for that commit. After a crash, the
        // node could otherwise use the ballot again, for other commands (L1).
        let promised = self.acceptor.on_prepare(&self.config, me, ballot, decided, fx);
        assert!(promised, "A1: a fresh ballot lies above every own promise");
        self.send_prepares(fx);
    }

    fn send_prepares(&self, fx: &mut Effects) {
        for peer in self.config.peers() {
            self.send_prepare(peer, fx);
        }
    }

    /// Sends a Prepare to `peer`, if this node campaigns and the peer has not promised yet.
    pub(crate) fn send_prepare(&self, peer: NodeId, fx: &mut Effects) {
        if let Leadership::Campaign(Campaign { scout, .. }) = &self.leadership
            && !scout.has_promise_of(peer)
        {
            let pledges = self.acceptor.state.commitments();
            fx.send(peer, Prepare { ballot: scout.ballot, pledges });
        }
    }

    pub(crate) fn tick_campaigning(&mut self, fx: &mut Effects) {
        let Leadership::Campaign(campaign) = &mut self.leadership else { return };
        if self.now >= campaign.until {
            // This node may have lost its quorum, or its disk may be too slow. Another node may do
            // better.
            self.step_down(fx);
            self.election.on_campaign_timeout(&self.config, self.now);
        } else if self.now >= campaign.retry_at {
            // A Prepare or its Promise may have been lost, or the peer could not vote yet.
            campaign.retry_at = self.now + self.config.timing.heartbeat_ticks;
            self.send_prepares(fx);
        }
    }

    pub(crate) fn on_promise(&mut self, from: NodeId, promise: Promise, fx: &mut Effects) {
        if from != self.config.node {
            self.on_commitments(from, promise.seal.incarnation, promise.pledges);
            match self.admit(from, &promise.seal, fx) {
                Admission::Known => (),
                // A new store's promise counts only once its incarnation is durable here. The
                // campaign soon repeats the Prepare. A replaced store's promise never counts.
                Admission::New | Admission::Replaced => return,
            }
        }
        // A promise lists no votes below its mark, so those slots must come by catch-up.
        self.learner.on_hint(from, promise.mark);
        if let Leadership::Campaign(campaign) = &mut self.leadership
            && campaign.scout.on_promise(from, promise)
            && !self.awaits_voters()
        {
            self.become_leader(fx);
        }
    }

    pub(crate) fn on_preempted(&mut self, from: NodeId, preempted: &Preempted, fx: &mut Effects) {
        // The late refusal of an earlier ballot says nothing about the current one.
        if self.leadership.ballot() == Some(preempted.refused) {
            self.step_down(fx);
            // The higher ballot may belong to a failed campaign. A pre-vote finds that out at once,
            // and does not disturb a live leader.
            self.election.expire_timer(self.now);
        }
        // The refusal may be the first sign of a reconfiguration that this node has missed.
        self.catch_up_if_later_ballot(from, preempted.promised, fx);
    }

    /// Steps down if this leader has lost contact with its quorum, or cannot catch up.
    pub(crate) fn check_quorum(&mut self, fx: &mut Effects) {
        let Leadership::Lead(lead) = &self.leadership else { return };
        let timing = self.config.timing;
        // The member that reported the highest decided mark may die, or lose its store, before this
        // leader has caught up. A new phase 1 adopts the missing slots from the others' votes.
        let timeout = timing.quorum_ticks * 6;
        let is_source_silent = lead.heartbeats.is_silent(lead.first_from, self.now, timeout)
            || self.script.has_exited(lead.first_from);
        let is_nobody_ahead = !self.learner.is_behind() && self.now >= lead.proposed_at + timeout;
        let is_stuck = self.learner.decided() < lead.first && (is_source_silent || is_nobody_ahead);
        // A leader without a quorum decides nothing, and its heartbeats would keep the followers
        // that it still reaches from electing another.
        let lacks_quorum = !lead.heartbeats.has_recent_quorum(self.now, timing.quorum_ticks);
        if lacks_quorum || is_stuck {
            self.step_down(fx);
            self.election.expire_timer(self.now);
            self.election.schedule_retry(&self.config, self.now);
        }
    }

    /// Records that part of a peer's message has arrived. The next tick resets its timeouts.
    pub(crate) fn on_partial_message(&mut self, from: NodeId) {
        self.receiving.insert(from);
    }

    /// Restarts the timeouts that wait for the peers from which bytes have arrived.
    ///
    /// On a slow link, a large message can delay heartbeats and replies beyond any timeout. Partial
    /// messages therefore count as contact. Only liveness depends on this rule.
    pub(super) fn tick_receiving(&mut self, fx: &mut Effects) {
        let now = self.now;
        let timing = self.config.timing;
        while let Some(from) = self.receiving.pop_first() {
            self.learner.on_contact(from, now);
            // The answers to a poll would only queue up behind the large message.
            self.removal_poll_due = self.removal_poll_due.max(now + timing.reach_ticks);
            // The bytes may be the peer's recovery response. A retry would ask for another copy.
            if let VotingState::Rejoining(rejoining) = &mut self.voting
                && !rejoining.responses.contains_key(&from)
            {
                rejoining.due = now + timing.reach_ticks;
            }
            match &mut self.leadership {
                Leadership::None => self.on_leader_bytes(from, fx),
                // Likewise for a large Promise, which must also not outlast the campaign.
                Leadership::Campaign(campaign) if !campaign.scout.has_promise_of(from) => {
                    campaign.retry_at = now + timing.heartbeat_ticks * 2;
                    campaign.until = campaign.until.max(now + timing.reach_ticks);
                }
                Leadership::Campaign(_) => (),
                // The follower's echoes may be waiting behind its message.
                Leadership::Lead(lead) => lead.heartbeats.on_contact(from, now),
            }
        }
    }

    /// Treats bytes from the leader like a heartbeat, so that neither side times out.
    fn on_leader_bytes(&mut self, from: NodeId, fx: &mut Effects) {
        let Some(ballot) = self.view() else { return };
        // The bytes carry no ballot yet, so they can only prolong the contact with a known leader.
        let leads = self.election.recent_leader(&self.config, self.now) == Some(from);
        if !leads || ballot.node != from || self.election.is_leader_doubted {
            return;
        }
        self.election.on_leader_contact(&self.config, ballot, self.now);
        // The heartbeats wait behind the large message, and without echoes the leader steps down.
        if self.may_vote() || self.config.is_learner(self.config.node) {
            self.send_echo(ballot, NO_ROUND, fx);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::message::{Heartbeat, Recall};
    use crate::paxos::testing::ballot;
    use crate::paxos::{AcceptorState, Envelope, Incarnation, Input, Message, Timing};

    /// Fails if the rollback check of a restarted leader, on a slow link, keeps its followers from
    /// electing another. Also fails if one such message deposes a leader that sends heartbeats.
    #[test]
    fn only_the_bytes_of_a_leader_prolong_its_leadership() {
        let leader = NodeId(0);
        let heartbeat = Message::from(Heartbeat {
            ballot: ballot(1, 0),
            round: 1,
            watermark: Slot(0),
            decided: Slot(0),
            digests: Vec::new(),
        });
        let recall = Message::from(Recall { incarnation: Incarnation(1), life: 1, address: None });
        let leader_after = |messages: &[&Message], ticks| {
            let mut config = Config::new(NodeId(1), Incarnation(1), 3, Timing::from_election(400));
            config.recalls = false;
            let mut replica = Replica::recover(config, AcceptorState::default());
            for message in messages.iter().copied().cloned() {
                drop(replica.step(Input::Message(Envelope {
                    from: leader,
                    to: NodeId(1),
                    message,
                })));
            }
            for _ in 0..ticks {
                replica.on_partial_message(leader);
                drop(replica.step(Input::Tick { elapsed: 100 }));
            }
            replica.leader()
        };
        assert_eq!(leader_after(&[&heartbeat, &recall], 1), Some(leader));
        assert_eq!(leader_after(&[&heartbeat, &recall], 20), None);
        assert_eq!(leader_after(&[&heartbeat, &recall, &heartbeat], 20), Some(leader));
    }

    /// Fails if an election ends the backoff although its leaders decide nothing, or if the backoff
    /// stays after a decision or under a stable leader.
    #[test]
    fn ballots_without_a_decision_keep_the_backoff() {
        let config = Config::new(NodeId(0), Incarnation(1), 3, Timing::from_election(100));
        for (decided, now, factor) in [(0, 3199, 16), (1, 0, 1), (0, 3200, 1)] {
            let mut election = Election::new(&config, None, 0);
            for round in 1..=FUTILE_BALLOTS_MAX {
                assert_eq!(election.backoff(1), 1, "before ballot {round}");
                election.on_promised(&config, ballot(round.into(), 1), 0);
                election.on_elected();
            }
            election.check_progress(&config, Slot(decided), now);
            assert_eq!(election.backoff(1), factor, "{decided} slots at tick {now}");
        }
    }
}
