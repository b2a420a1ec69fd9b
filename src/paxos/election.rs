//! Elections: which node may campaign, and when. Nodes take turns in a ring, and ask the others
//! before they campaign.
//!
//! Elections only serve liveness. A wrong decision here does no harm, because safety rests on
//! ballots alone. No node campaigns without a yes from a quorum, so a live leader is not disturbed
//! (Ongaro 9.6). Any node that reaches a quorum can become leader, even if single links fail (Ng et
//! al., *Omni-Paxos*). A node that cannot reach a quorum never gets to outbid another.
//!
//! A campaign needs the syncs of two promises in a row, and a node is silent during its own. So a
//! campaign has a long timeout, but keeps other candidates away only as long as a leader's
//! heartbeat does. Both times double with each campaign that a node sees fail.

pub(super) mod campaigning;
pub(super) mod scout;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::ballot::{Ballot, Incarnation, NodeId};
use super::config::Config;

/// The election state of a node that does not lead: the last sign of a leader, and the node's turn.
#[derive(Clone, Debug)]
pub(super) struct Election {
    heard: Option<(NodeId, u64)>,
    /// The highest ballot ever heard, for reporting the current view.
    view: Option<Ballot>,
    /// Until this time, a node that has just started assumes that a leader exists, because it may
    /// have promised a live leader before its restart.
    grace_until: u64,
    /// The time of the next canvass, unless a leader is heard before.
    deadline: u64,
    canvass: Option<Tally>,
    /// The number of ballots that this node has promised since it last knew an elected leader.
    campaigns: u32,
    rounds: u64,
    jitter: u64,
}

/// The answers to one canvass.
#[derive(Clone, Debug)]
struct Tally {
    /// The numbers of the canvass and of its retries. An answer may take longer than a retry.
    rounds: RangeInclusive<u64>,
    yes: BTreeMap<NodeId, Incarnation>,
    highest: Option<Ballot>,
}

/// The number of retries of a canvass during which its answers count: about an election timeout.
const RETRIES_COUNTED: u64 = 3;

/// The timeout of a first campaign, in election timeouts.
const CAMPAIGN_ELECTIONS: u64 = 8;

/// The number of failed campaigns that each double the timeouts.
const BACKOFF_MAX: u32 = 4;

impl Election {
    /// The state of a node that starts at time `now` and finds this promise on its disk.
    pub(super) fn new(config: &Config, promised: Option<Ballot>, now: u64) -> Election {
        let mut election = Election {
            heard: None,
            view: None,
            grace_until: now,
            deadline: now,
            canvass: None,
            campaigns: 0,
            rounds: 0,
            jitter: config.seed,
        };
        match promised {
            Some(ballot) => {
                election.grace_until = now + config.timing.reach_ticks;
                election.wait_in_ring(config, Some(ballot.node), now, config.timing.election_ticks);
            }
            // Without a promise on disk, there is no earlier leader to wait for. So the first node
            // in the ring starts at once; the others give its process time to start.
            None if config.ring_distance(None) == 1 => election.wait_in_ring(config, None, now, 0),
            None => election.wait_in_ring(config, None, now, config.timing.election_ticks),
        }
        election
    }

    /// The leader heard within the last R ticks, if any (see [`Timing`](super::config::Timing)).
    /// A candidate counts as a leader, and for longer after failed campaigns.
    pub(super) fn heard(&self, config: &Config, now: u64) -> Option<NodeId> {
        let (node, at) = self.heard?;
        (now <= at + self.backoff(config.timing.reach_ticks)).then_some(node)
    }

    /// The highest ballot heard since the start, if any.
    pub(super) fn view(&self) -> Option<Ballot> {
        self.view
    }

    /// Whether this node would answer `asker` that another node leads.
    pub(super) fn hears_other_than(&self, asker: NodeId, config: &Config, now: u64) -> bool {
        now < self.grace_until || self.heard(config, now).is_some_and(|leader| leader != asker)
    }

    /// A leader's sign of life, or a promise to a campaigner, delays this node's next canvass.
    pub(super) fn hear(&mut self, config: &Config, ballot: Ballot, now: u64) {
        self.heard = Some((ballot.node, now));
        self.view = self.view.max(Some(ballot));
        self.canvass = None;
        let timeout = self.backoff(config.timing.election_ticks);
        self.wait_in_ring(config, Some(ballot.node), now, timeout);
    }

    /// Records a promise to a candidate, which may be this node, or a retry of its Prepare.
    pub(super) fn on_promised(&mut self, config: &Config, ballot: Ballot, now: u64) {
        self.campaigns = self.campaigns.saturating_add(u32::from(self.view < Some(ballot)));
        self.hear(config, ballot, now);
    }

    /// Ends the backoff, because a campaign has succeeded.
    pub(super) fn on_elected(&mut self) {
        self.campaigns = 0;
    }

    /// The time after which this node gives up a campaign that begins now.
    pub(super) fn campaign_timeout(&self, config: &Config) -> u64 {
        self.backoff(config.timing.election_ticks * CAMPAIGN_ELECTIONS)
    }

    /// Gives all other nodes their turn first, because this node's disk may be the slow one.
    pub(super) fn on_campaign_timeout(&mut self, config: &Config, now: u64) {
        self.heard = None;
        let timeout = self.backoff(config.timing.election_ticks);
        self.wait_in_ring(config, Some(config.node), now, timeout);
    }

    fn backoff(&self, ticks: u64) -> u64 {
        ticks << self.campaigns.saturating_sub(1).min(BACKOFF_MAX)
    }

    /// Records that the connection from a node broke, and returns whether that node was the leader.
    /// After losing its leader, this node waits only for its turn in the ring.
    pub(super) fn lose(&mut self, config: &Config, node: NodeId, now: u64) -> bool {
        let was_leader = self.heard.is_some_and(|(leader, _)| leader == node);
        if was_leader {
            self.heard = None;
            self.wait_in_ring(config, Some(node), now, 0);
        }
        was_leader
    }

    /// Makes this node's turn come now.
    pub(super) fn hurry(&mut self, now: u64) {
        self.heard = None;
        self.deadline = now;
    }

    /// Delays the next canvass by some heartbeats.
    pub(super) fn wait(&mut self, config: &Config, now: u64) {
        self.canvass = None;
        let interval = config.interval_for_all(config.timing.heartbeat_ticks * 2);
        self.deadline = now + interval + self.draw(config);
    }

    /// Whether a canvass is due.
    pub(super) fn is_due(&self, config: &Config, now: u64) -> bool {
        now >= self.deadline && self.heard(config, now).is_none()
    }

    /// Begins a canvass and returns its number.
    pub(super) fn begin_canvass(&mut self, config: &Config, now: u64) -> u64 {
        self.rounds += 1;
        let first = self.canvass.as_ref().map_or(self.rounds, |tally| *tally.rounds.start());
        self.wait(config, now);
        let rounds = first.max(self.rounds.saturating_sub(RETRIES_COUNTED))..=self.rounds;
        let tally = Tally { rounds, yes: BTreeMap::new(), highest: None };
        self.canvass = Some(tally);
        self.rounds
    }

    /// Whether a canvass is under way.
    pub(super) fn is_canvassing(&self) -> bool {
        self.canvass.is_some()
    }

    /// Counts a yes to the canvass with this number. Once a quorum has said yes, returns the
    /// highest ballot that any of its members has promised.
    pub(super) fn on_yes(
        &mut self,
        config: &Config,
        from: NodeId,
        round: u64,
        promised: Option<Ballot>,
        incarnation: Incarnation,
    ) -> Option<Option<Ballot>> {
        let tally = self.canvass.as_mut().filter(|tally| tally.rounds.contains(&round))?;
        tally.yes.insert(from, incarnation);
        tally.highest = tally.highest.max(promised);
        let highest = tally.highest;
        if tally.yes.len() < config.quorum() {
            return None;
        }
        self.canvass = None;
        Some(highest)
    }

    /// Ends a canvass among earlier members, and forgets a leader that has left.
    pub(super) fn enter(&mut self, config: &Config) {
        self.canvass = None;
        self.heard.take_if(|(leader, _)| !config.is_member(*leader));
    }

    /// Takes a node for the leader, because this node has handed over to it.
    pub(super) fn expect(&mut self, heir: NodeId, now: u64) {
        self.heard = Some((heir, now));
    }

    /// Drops the answers of a node's older stores, because a newer store is known.
    pub(super) fn forget(&mut self, node: NodeId, older_than: Incarnation) {
        if let Some(tally) = &mut self.canvass {
            tally.yes.retain(|from, incarnation| *from != node || *incarnation >= older_than);
        }
    }

    fn wait_in_ring(&mut self, config: &Config, owner: Option<NodeId>, now: u64, silence: u64) {
        let places = config.ring_distance(owner) - u64::from(silence == 0);
        let turn = silence + config.timing.step_ticks * places;
        self.deadline = now + turn + self.draw(config);
    }

    /// Draws a small random delay, so that nodes with the same turn get out of step (splitmix64).
    fn draw(&mut self, config: &Config) -> u64 {
        self.jitter = self.jitter.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut word = self.jitter;
        word = (word ^ (word >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        (word ^ (word >> 31)) % (config.timing.jitter_ticks + 1)
    }
}
