//! Merges the logs of stopped stores: finds the decided commands and those that a new leader would
//! adopt, and checks whether these include every acknowledged write.
//!
//! Values are taken from every log, even from a learner, a removed member or an old disk image: a
//! decided value never changes, and higher ballots adopt it (P2c). Such logs do not count towards a
//! majority, because they may lack votes of their members.

use std::collections::{BTreeMap, BTreeSet};

use super::StoresError;
use crate::cluster::describe_identity;
use crate::paxos::{
    AcceptorState, Ballot, Command, Incarnation, Members, NodeId, PValue, Promise, Scout, Seal,
    Slot,
};
use crate::storage::wal::Identity;

/// The evidence in a [`StoresError::Mismatch`] that omitting a store may resolve.
pub(crate) const NOTHING_IN_COMMON: &str = "their logs have no commands or store IDs in common. \
    This can also happen if a store's member was removed or cannot vote yet; omit such a store";

/// The log of one store.
#[derive(Debug)]
pub(crate) struct Log {
    /// The name of the store in messages.
    pub(crate) name: String,
    pub(crate) identity: Identity,
    pub(crate) state: AcceptorState,
}

/// The logs of one cluster; at least one.
#[derive(Debug)]
pub(super) struct Logs(Vec<Log>);

impl Log {
    /// The command that this log holds as decided in a slot.
    fn decided(&self, slot: Slot) -> Option<&Command> {
        self.state.vote(slot).filter(|_| slot < self.state.mark()).map(|vote| &vote.command)
    }

    /// The newest incarnation of each node that this log records, including the store's own.
    fn known_stores(&self) -> BTreeMap<NodeId, Incarnation> {
        let own = (self.identity.node, self.identity.incarnation);
        let all = self.state.incarnations().into_iter().chain([own]);
        all.filter(|(_, incarnation)| *incarnation != Incarnation::NONE).collect()
    }

    /// Whether both logs record the same store of any node.
    fn shares_a_store(&self, other: &Log) -> bool {
        let theirs = other.known_stores();
        self.known_stores().iter().any(|(node, store)| theirs.get(node) == Some(store))
    }

    fn is_empty(&self) -> bool {
        self.state.commitments() == 0 && self.state.end() == Slot(0)
    }

    /// Returns the evidence that two logs belong to different clusters, whose names may be equal.
    fn contradiction(&self, other: &Log, all: &[Log]) -> Option<String> {
        let (cluster, others) = (&self.identity.cluster, &other.identity.cluster);
        if cluster != others {
            let (cluster, others) = (describe_identity(cluster), describe_identity(others));
            return Some(format!("their cluster names are {cluster} and {others}"));
        }
        let mut shares_a_request = false;
        for (slot, _) in self.state.votes(Slot(0)) {
            let Some((own, theirs)) = self.decided(slot).zip(other.decided(slot)) else { continue };
            if own != theirs {
                return Some(format!("they decided different commands in slot {slot}"));
            }
            shares_a_request |= own.request().is_some();
        }
        // Two logs may be from before and after replacements, which a third log connects.
        let connects = |third: &Log| third.shares_a_store(self) && third.shares_a_store(other);
        if shares_a_request || self.is_empty() || other.is_empty() || all.iter().any(connects) {
            return None;
        }
        let (mut own, mut theirs) = (self.known_stores(), other.known_stores());
        // Ignore incarnations that one of these two stores has replaced; they prove nothing.
        if self.identity.node != other.identity.node {
            let is_replaced_by = |log: &Log, node: NodeId, store: Incarnation| {
                node == log.identity.node && store < log.identity.incarnation
            };
            own.retain(|node, store| !is_replaced_by(other, *node, *store));
            theirs.retain(|node, store| !is_replaced_by(self, *node, *store));
        }
        let is_same = |(node, store)| theirs.get(&node).map(|theirs| *theirs == store);
        let common: Vec<bool> = own.into_iter().filter_map(is_same).collect();
        let is_foreign = !common.is_empty() && !common.contains(&true);
        // The store of a long-removed member or one that has yet to vote may also have nothing in
        // common, but no backup needs it.
        is_foreign.then(|| NOTHING_IN_COMMON.to_owned())
    }
}

impl Logs {
    /// Checks that these logs belong to one cluster.
    pub(super) fn of_one_cluster(logs: Vec<Log>) -> Result<Logs, StoresError> {
        if logs.is_empty() {
            return Err(StoresError::Mismatch("no store was specified".to_owned()));
        }
        for (at, log) in logs.iter().enumerate() {
            for other in &logs[at + 1..] {
                if let Some(evidence) = log.contradiction(other, &logs) {
                    return Err(StoresError::Mismatch(format!(
                        "{} and {} appear to belong to different clusters: {evidence}. Pass only \
                         stores from the same cluster",
                        log.name, other.name
                    )));
                }
            }
        }
        Ok(Logs(logs))
    }

    /// The identity of the cluster.
    pub(super) fn cluster(&self) -> &str {
        &self.0[0].identity.cluster
    }

    /// All commands in the logs, whether decided or not.
    pub(super) fn commands(&self) -> impl Iterator<Item = &Command> {
        self.0.iter().flat_map(|log| log.state.votes(Slot(0))).map(|(_, vote)| &vote.command)
    }

    /// Returns the decided commands from a slot up to the highest decided mark.
    pub(super) fn decided(&self, from: Slot) -> Result<Vec<&Command>, StoresError> {
        let end = self.0.iter().map(|log| log.state.mark()).max().unwrap_or_default();
        let held = |slot| self.0.iter().find_map(|log| log.decided(slot));
        (from.0..end.0).map(Slot).map(|slot| held(slot).ok_or_else(|| self.gap(slot))).collect()
    }

    /// Builds the error for the missing decided slots that begin at `from`.
    fn gap(&self, from: Slot) -> StoresError {
        let ahead: Vec<&Log> = self.0.iter().filter(|log| log.state.mark() > from).collect();
        let resumes = |log: &&Log| {
            let held = log.state.votes(from).next().map(|(slot, _)| slot);
            held.map_or(log.state.mark(), |held| held.min(log.state.mark()))
        };
        let end = ahead.iter().map(resumes).min().unwrap_or(from);
        let has_others = ahead.len() < self.0.len() && from > Slot(0);
        let ahead = ahead.iter().filter(|_| has_others).map(|log| log.name.clone()).collect();
        StoresError::Gap { slots: from..end, ahead }
    }

    /// The members that decide a slot; `None` for the first members of the cluster.
    pub(super) fn members_at(&self, slot: Slot) -> Option<&Members> {
        let known = self.0.iter().filter_map(|log| log.state.members_at(slot));
        known.map(|(_, members)| members).max_by_key(|members| members.number)
    }

    /// Returns the commands that a leader of this configuration would propose after phase 1 with
    /// these logs, if every slot below `mark` is decided.
    pub(super) fn adopt(&self, mark: Slot, configuration: u32) -> Vec<Command> {
        // A store may be in an earlier or later configuration, so its own promise is not used.
        let counts = |ballot: &Ballot| ballot.configuration() >= configuration;
        let ballot = Ballot::lowest(configuration);
        let mut scout = Scout::new(ballot, self.0.len(), Slot(0));
        // The index serves as the node id, because one node may have several stores here.
        for (position, Log { identity, state, .. }) in (0..).zip(&self.0) {
            let accepted = state.votes(mark).filter_map(|(slot, vote)| {
                let ballot = vote.ballot.filter(counts)?;
                Some(PValue { ballot, slot, command: vote.command.clone() })
            });
            let promise = Promise {
                ballot,
                mark,
                accepted_in: state.chain().map(|chain| chain.ballot).filter(counts),
                accepted: accepted.collect(),
                pledges: state.commitments(),
                seal: Seal { incarnation: identity.incarnation, known: Vec::new() },
            };
            scout.on_promise(NodeId(position), promise);
        }
        scout.adopt().up_to_change().commands
    }

    /// Returns the evidence that slots from `end` on are decided, if any. A node may record a later
    /// configuration before it has the slots that precede that configuration.
    pub(super) fn decided_beyond(&self, end: Slot) -> Option<String> {
        self.0.iter().find_map(|log| {
            let (since, _) = log.state.members().filter(|(since, _)| *since > end)?;
            Some(format!(
                "{} shows that the cluster had already reached slot {since}, which is past the \
                 end of this backup",
                log.name
            ))
        })
    }

    /// Explains why writes may be missing if every log ends before the snapshot at this slot. One
    /// log of a majority has a vote for each decided slot, unless the logs are old copies.
    pub(super) fn older_than_snapshot(&self, snapshot: Slot) -> Option<String> {
        self.0.iter().all(|log| log.state.end() < snapshot).then(|| {
            format!(
                "all write-ahead logs end before the snapshot at slot {snapshot}, so these stores \
                 are probably old copies"
            )
        })
    }

    /// Explains why the logs are not a majority of `voters`; `None` if they are a majority.
    pub(super) fn minority(&self, voters: &[NodeId]) -> Option<String> {
        let (mut present, mut reasons) = (BTreeSet::new(), Vec::new());
        for log in &self.0 {
            match self.disqualification(log, voters) {
                None => drop(present.insert(log.identity.node)),
                Some(why) => reasons.push(format!("; {} does not count because {why}", log.name)),
            }
        }
        let (present, all, reasons) = (present.len(), voters.len(), reasons.concat());
        (present * 2 <= all).then(|| {
            format!(
                "the backup has data from only {present} of {all} voting members, which is not a \
                 majority{reasons}"
            )
        })
    }

    /// Returns the reason why a log does not count towards a majority of `voters`, if any.
    fn disqualification(&self, log: &Log, voters: &[NodeId]) -> Option<&'static str> {
        let Identity { node, incarnation, .. } = log.identity;
        let mut states = self.0.iter().map(|other| &other.state);
        if !voters.contains(&node) {
            Some("its node is not a voting member")
        } else if !log.state.is_fit() || log.state.commitments() == 0 {
            Some("it contains no votes")
        } else if states.clone().any(|other| other.incarnation(node) > Some(incarnation)) {
            Some("it was superseded by a newer store")
        } else if states.any(|other| other.heard(node, incarnation) > log.state.commitments()) {
            Some("it is an outdated copy")
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::testing::{ballot, command};
    use crate::paxos::{Change, Config, Record, Run, Timing};

    const THREE: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

    fn log(node: u16, records: impl IntoIterator<Item = Record>) -> Log {
        let identity = Identity::new("room", NodeId(node), Incarnation(1));
        Log { name: format!("s{node}"), identity, state: AcceptorState::replay(records) }
    }

    fn learned(slots: std::ops::Range<u64>) -> Record {
        Record::Learned { first: Slot(slots.start), commands: slots.map(command).collect() }
    }

    fn accepted(ballot: Ballot, first: u64, commands: &[Command]) -> Record {
        let (first, commands) = (Slot(first), commands.to_vec());
        Record::Accepted(Run { ballot, after: first, first, commands })
    }

    fn trimmed(below: u64) -> Record {
        AcceptorState::default().trim(Slot(below)).remove(0)
    }

    fn met(node: u16, incarnation: u64) -> Record {
        Record::Incarnation { node: NodeId(node), incarnation: Incarnation(incarnation) }
    }

    /// The members 1 and 2, after the removal of 0.
    fn two() -> Members {
        let config = Config::new(NodeId(0), Incarnation(1), 3, Timing::from_election(400));
        Members::first(&config).after(&Change::Remove(NodeId(0))).expect("two remain")
    }

    /// Fails if one log must hold everything, or if an accepted value fills a decided slot.
    #[test]
    fn decided_slots_come_from_all_logs_and_have_no_gap() {
        let behind = || log(0, [learned(0..3), accepted(ballot(1, 0), 3, &[command(9)])]);
        let witness = |from| log(1, [trimmed(from), learned(from..6)]);
        let logs = Logs(vec![behind(), witness(3)]);
        let all: Vec<Command> =
            logs.decided(Slot(1)).expect("whole").into_iter().cloned().collect();
        assert_eq!(all, (1..6).map(command).collect::<Vec<_>>());
        let refusal = |logs| Logs(logs).decided(Slot(0)).expect_err("a gap").to_string();
        let why = refusal(vec![behind(), witness(4)]);
        assert!(why.contains("slots 3..4 were decided") && why.contains("omit s1"), "{why}");
        let why = refusal(vec![witness(4)]);
        assert!(why.contains("slots 0..4 were decided") && !why.contains("omit"), "{why}");
    }

    /// Fails if the longest log wins over the highest ballot, if a hole ends the adoption, or if
    /// the second store of a node is ignored.
    #[test]
    fn the_highest_ballot_is_adopted_with_noops_in_its_holes() {
        let old = log(0, [accepted(ballot(1, 0), 0, &[1, 2, 3, 4, 5].map(command))]);
        let runs = [(0, 1), (1, 6), (3, 7)];
        let new = log(0, runs.map(|(slot, it)| accepted(ballot(2, 1), slot, &[command(it)])));
        let adopted = Logs(vec![old, new]).adopt(Slot(1), 0);
        assert_eq!(adopted, [command(6), Command::Noop, command(7)]);
    }

    /// Fails if a vote from an earlier configuration is adopted in a slot of a later one, or if a
    /// store that knows a later configuration hides its votes.
    #[test]
    fn adoption_stays_within_one_configuration() {
        let (change, entered) =
            (Command::Members(two()), Record::Members { at: Slot(2), members: two() });
        let run = || accepted(ballot(1, 0), 0, &[command(0), change.clone(), command(2)]);
        let told = Logs(vec![log(0, [run(), entered.clone()])]);
        assert_eq!(told.members_at(Slot(0)), None);
        assert_eq!(told.adopt(Slot(0), 0), [command(0), change.clone()]);
        assert!(told.decided_beyond(Slot(1)).is_some() && told.decided_beyond(Slot(2)).is_none());
        let logs = Logs(vec![log(0, [run()]), log(1, [trimmed(2), entered])]);
        assert_eq!(logs.members_at(Slot(2)), Some(&two()));
        assert_eq!(logs.adopt(Slot(2), 1), []);
    }

    /// Fails if a store counts towards a majority although its member may have voted elsewhere.
    #[test]
    fn only_current_stores_of_voters_make_a_majority() {
        let voted = || Record::Promised(ballot(1, 0));
        let minority = |known: Vec<Record>, other| {
            Logs(vec![log(0, known.into_iter().chain([voted()])), other]).minority(&THREE)
        };
        assert_eq!(minority(vec![met(1, 1)], log(1, [voted()])), None);
        let heard = Record::Heard { node: NodeId(1), incarnation: Incarnation(1), pledges: 2 };
        let cases = [
            (vec![], log(0, [voted()]), "is not a majority"),
            (vec![], log(3, [voted()]), "its node is not a voting member"),
            (vec![], log(1, []), "it contains no votes"),
            (
                vec![],
                log(1, [Record::Standing { pledges: 1, votes: false }]),
                "it contains no votes",
            ),
            (vec![met(1, 2)], log(1, [voted()]), "it was superseded by a newer store"),
            (vec![heard], log(1, [voted()]), "it is an outdated copy"),
        ];
        for (known, other, expected) in cases {
            let why = minority(known, other).expect(expected);
            assert!(why.contains("1 of 3 voting members") && why.ends_with(expected), "{why}");
        }
        let half = Logs(vec![log(0, [voted()])]).minority(&THREE[..2]);
        assert!(half.is_some(), "half is no majority");
    }

    /// Fails if two stores count as foreign although a third one knows both.
    #[test]
    fn a_third_log_connects_two_that_share_no_store() {
        let two = || vec![log(0, [met(3, 1), trimmed(9)]), log(1, [met(3, 2), trimmed(9)])];
        assert!(Logs::of_one_cluster(two()).is_err());
        let three = two().into_iter().chain([log(2, [met(0, 1), met(1, 1)])]);
        assert!(Logs::of_one_cluster(three.collect()).is_ok());
    }

    /// Fails if only the names are compared: most clusters have the default name. Also fails if a
    /// replaced or an empty store counts as foreign.
    #[test]
    fn clusters_with_the_same_name_are_distinguished() {
        let refusal = |other| {
            let own = log(0, [met(1, 1), met(2, 1), learned(0..2)]);
            Logs::of_one_cluster(vec![own, other]).err().map(|error| error.to_string())
        };
        let store = |cluster, incarnation, records: Vec<Record>| Log {
            identity: Identity::new(cluster, NodeId(1), Incarnation(incarnation)),
            ..log(1, records)
        };
        let other_command = Record::Learned { first: Slot(0), commands: vec![command(7)] };
        let cases = [
            (store("room/lock", 1, vec![]), Some("\"room\" and \"room\" with the `lock` service")),
            (store("room", 1, vec![other_command]), Some("different commands in slot 0")),
            (
                store("room", 5, vec![met(0, 5), trimmed(9)]),
                Some("no commands or store IDs in common"),
            ),
            (store("room", 5, vec![met(0, 1), trimmed(9)]), None),
            (store("room", 5, vec![trimmed(9)]), None),
            (store("room", 5, vec![learned(0..1)]), None),
            (store("room", 5, vec![]), None),
        ];
        for (other, expected) in cases {
            let why = refusal(other);
            assert_eq!(why.is_some(), expected.is_some(), "{why:?}");
            assert!(why.unwrap_or_default().contains(expected.unwrap_or_default()), "{expected:?}");
        }
    }
}
