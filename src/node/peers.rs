//! The facts about the other members that are not in the log, and the two judgements that rest on
//! them: whether a peer runs, and whether all members know a feature.

use super::last_contact::LastContact;
use super::peer_versions::PeerVersions;
use super::reports::Reports;
use crate::paxos::{Config, NodeId};
use crate::rsm::{Executor, StateMachine};
use crate::wire::protocol::{CHANGING, OLDEST, TIME_CHECKS, VERSIONS};

/// The silence up to which a peer counts as up, in election timeouts.
const UP_ELECTIONS: u64 = 2;

/// The silence from which a peer counts as down, in election timeouts.
const DOWN_ELECTIONS: u64 = 4;

/// The age up to which a report keeps its sender from counting as down. Reports are rarer than
/// short election timeouts, and a new leader has had nothing else from those outside its quorum.
const REPORT_AGE_MS: u64 = 2500;

/// Each peer's protocol, last message and last report.
#[derive(Clone, Debug, Default)]
pub(super) struct Peers {
    pub(super) versions: PeerVersions,
    pub(super) contact: LastContact,
    pub(super) reports: Reports,
}

/// A leader's judgement of whether a peer runs. Followers send each other too little for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Liveness {
    Up,
    /// Too silent to be relied on, but not for long enough to be given up.
    Doubtful,
    Down,
}

/// The members and learners that may not know a feature.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Unaware {
    /// Those that have connected with an earlier protocol.
    pub(super) older: Vec<NodeId>,
    /// Those that have not connected since this node started, and may run any release.
    pub(super) unheard: Vec<NodeId>,
}

impl Unaware {
    pub(super) fn is_empty(&self) -> bool {
        self.older.is_empty() && self.unheard.is_empty()
    }
}

impl Peers {
    /// The time since a peer's last message or report, or since the start, in milliseconds.
    pub(super) fn silence(&self, peer: NodeId) -> u64 {
        // Reports are the only messages between two followers.
        self.contact.silence(peer).min(self.report_age_ms(peer))
    }

    pub(super) fn liveness(&self, peer: NodeId, config: &Config) -> Liveness {
        let silence = self.silence(peer);
        let election_ticks = config.timing.election_ticks;
        if silence < election_ticks * UP_ELECTIONS {
            Liveness::Up
        } else if silence < election_ticks * DOWN_ELECTIONS
            || self.report_age_ms(peer) < REPORT_AGE_MS
        {
            Liveness::Doubtful
        } else {
            Liveness::Down
        }
    }

    fn report_age_ms(&self, peer: NodeId) -> u64 {
        self.reports.of(peer).map_or(u64::MAX, |last| last.age_ms)
    }

    /// Whether a leader may propose the commands that came with this protocol.
    pub(super) fn all_know<M: StateMachine>(
        &self,
        protocol: u16,
        config: &Config,
        executor: &Executor<M>,
    ) -> bool {
        self.unaware_of(protocol, config, executor).is_empty()
    }

    /// Returns the nodes that keep a leader from proposing the commands of this protocol.
    pub(super) fn unaware_of<M: StateMachine>(
        &self,
        protocol: u16,
        config: &Config,
        executor: &Executor<M>,
    ) -> Unaware {
        let mut unaware = Unaware::default();
        // A learner applies the log too.
        for node in config.nodes().chain(config.learners()) {
            match self.versions.protocol_of(node, config) {
                Some(spoken) if spoken >= protocol => (),
                Some(_) => unaware.older.push(node),
                None => unaware.unheard.push(node),
            }
        }
        // A program that cannot follow the log so far has no say, so a dead member blocks nothing.
        if !unaware.is_empty() && protocol_in_use(config, executor) >= protocol {
            return Unaware::default();
        }
        unaware
    }
}

/// The protocol that a program needs to follow the log so far.
fn protocol_in_use<M: StateMachine>(config: &Config, executor: &Executor<M>) -> u16 {
    if executor.needs_time_checks() {
        TIME_CHECKS
    } else if executor.is_extended() {
        VERSIONS
    } else if config.configuration() > 0 {
        CHANGING
    } else {
        OLDEST
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::{
        AcceptorState, Change, Command, Incarnation, MemberEntry, Members, Record, Retain,
        RetentionPolicy, Slot, Timing,
    };
    use crate::rsm::machine::Stateless;
    use crate::wire::protocol::RETENTION;

    fn config() -> Config {
        Config::new(NodeId(0), Incarnation(1), 3, Timing::from_election(100))
    }

    /// Fails if a silent member or an older learner counts as up to date, if an older connection
    /// does not replace a newer one, or if a node blocks a protocol that the log already needs.
    #[test]
    fn a_feature_needs_all_members_and_learners() {
        let (id, store) = (NodeId(3), Incarnation(1));
        let added =
            MemberEntry { id, address: "a:1".into(), is_witness: false, votes: false, store };
        let members = Members::first(&config()).after(&Change::Learn(added)).expect("the next id");
        let log = AcceptorState::replay([Record::Members { at: Slot(0), members }]);
        let config = config().with_members_of(&log);
        let mut executor = Executor::new(Stateless);
        let mut peers = Peers::default();
        peers.versions.record(NodeId(1), RETENTION);
        peers.versions.record(NodeId(3), RETENTION);
        peers.versions.record(NodeId(3), RETENTION - 1);
        let unaware = Unaware { older: vec![NodeId(3)], unheard: vec![NodeId(2)] };
        assert_eq!(peers.unaware_of(RETENTION, &config, &executor), unaware);
        assert!(peers.all_know(CHANGING, &config, &executor));
        let policy = RetentionPolicy::new(None, Some(5000));
        executor.apply(Slot(0), &Command::Retain(Retain::Policy(policy, Vec::new())));
        assert!(peers.all_know(RETENTION, &config, &executor));
        assert!(!peers.all_know(TIME_CHECKS, &config, &executor));
    }

    /// Fails if a peer is relied on, or given up, after the wrong silence.
    #[test]
    fn a_silent_peer_is_doubtful_before_it_is_down() {
        let mut peers = Peers::default();
        let after = [199, 200, 399, 400].map(|now| {
            peers.contact.tick(now, true);
            peers.liveness(NodeId(1), &config())
        });
        assert_eq!(after, [Liveness::Up, Liveness::Doubtful, Liveness::Doubtful, Liveness::Down]);
    }
}
