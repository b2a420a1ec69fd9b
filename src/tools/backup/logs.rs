//! Merges the logs of stopped stores: finds the decided commands and those that a new leader would
//! adopt, and checks whether these include every acknowledged write.
//!
//! Values are taken from every log, even from a learner, a removed member or an old disk image: a
//! decided value never changes, and higher ballots adopt it (P2c). Such logs do not count towards a
//! majority, because they may lack votes of their members. The same holds for a log that is too
//! corrupted to vote from, except that its gaps limit what its votes prove (see [`Logs::adopt`]).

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

/// The maximum number of slots that a backup fills in place of corrupted ones. A log that has lost
/// the record of its trim seems to lack all earlier slots, however many there were.
const FILLED_SLOTS_MAX: u64 = 1 << 20;

/// The log of one store.
#[derive(Debug)]
pub(crate) struct Log {
    /// The name of the store in messages.
    pub(crate) name: String,
    /// `None` if the store has lost its file `identity`.
    pub(crate) identity: Option<Identity>,
    pub(crate) state: AcceptorState,
    /// The effect of corruption on the log, if there is any.
    pub(crate) loss: Option<Loss>,
}

/// What a log has lost to corruption.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Loss {
    /// The slot below which gaps may have taken or voided votes.
    pub(super) below: Slot,
    /// Whether the log may lack a promise or an undecided vote, so that its node refuses to start.
    pub(super) is_fatal: bool,
}

/// The logs of one cluster; at least one.
#[derive(Debug)]
pub(super) struct Logs(Vec<Log>);

impl Log {
    /// The command that this log holds as decided in a slot.
    fn decided(&self, slot: Slot) -> Option<&Command> {
        self.state.vote(slot).filter(|_| slot < self.state.mark()).map(|vote| &vote.command)
    }

    /// Whether corruption explains that this log lacks a decided slot.
    fn has_lost(&self, slot: Slot) -> bool {
        let slots = |loss: Loss| self.state.trimmed()..self.state.mark().max(loss.below);
        self.loss.is_some_and(|loss| slots(loss).contains(&slot))
    }

    /// Whether a gap may have taken votes for this slot or a later one.
    fn has_gap_from(&self, slot: Slot) -> bool {
        self.loss.is_some_and(|loss| loss.below > slot)
    }

    fn node(&self) -> Option<NodeId> {
        self.identity.as_ref().map(|identity| identity.node)
    }

    fn cannot_vote(&self) -> bool {
        self.loss.is_some_and(|loss| loss.is_fatal)
    }

    /// The newest incarnation of each node that this log records, including the store's own.
    fn known_stores(&self) -> BTreeMap<NodeId, Incarnation> {
        let own = self.identity.as_ref().map(|it| (it.node, it.incarnation));
        let all = self.state.incarnations().into_iter().chain(own);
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
        let identities = self.identity.as_ref().zip(other.identity.as_ref());
        if let Some((own, theirs)) = identities
            && own.cluster != theirs.cluster
        {
            let [cluster, others] = [own, theirs].map(|it| describe_identity(&it.cluster));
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
        if identities.is_none_or(|(own, theirs)| own.node != theirs.node) {
            let is_replaced_by = |log: &Log, node: NodeId, store: Incarnation| {
                log.identity.as_ref().is_some_and(|it| node == it.node && store < it.incarnation)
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

/// The error for two stores that this evidence assigns to different clusters.
pub(super) fn different_clusters(one: &str, other: &str, evidence: &str) -> StoresError {
    StoresError::Mismatch(format!(
        "{one} and {other} appear to belong to different clusters: {evidence}. Pass only stores \
         from the same cluster"
    ))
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
                    return Err(different_clusters(&log.name, &other.name, &evidence));
                }
            }
        }
        Ok(Logs(logs))
    }

    /// The identity of the cluster, unless all stores have lost it.
    pub(super) fn cluster(&self) -> Option<&str> {
        self.0.iter().find_map(|log| Some(log.identity.as_ref()?.cluster.as_str()))
    }

    /// All commands in the logs, whether decided or not.
    pub(super) fn commands(&self) -> impl Iterator<Item = &Command> {
        self.0.iter().flat_map(|log| log.state.votes(Slot(0))).map(|(_, vote)| &vote.command)
    }

    /// The highest decided mark.
    pub(super) fn mark(&self) -> Slot {
        self.0.iter().map(|log| log.state.mark()).max().unwrap_or_default()
    }

    /// Whether any log is too corrupted to vote from.
    pub(super) fn has_fatal_loss(&self) -> bool {
        self.0.iter().any(Log::cannot_vote)
    }

    /// Returns the decided commands from a slot up to the highest decided mark. A slot that no log
    /// holds as decided is `None`, and is an error if it is below `tolerated_from`. So is a missing
    /// slot 0 that corruption does not explain: without a snapshot, there is no state to continue.
    pub(super) fn decided(
        &self,
        from: Slot,
        tolerated_from: Option<Slot>,
    ) -> Result<Vec<Option<&Command>>, StoresError> {
        let mut commands = Vec::new();
        let mut lost = 0;
        for slot in (from.0..self.mark().0).map(Slot) {
            let held = self.0.iter().find_map(|log| log.decided(slot));
            if held.is_none() {
                lost += 1;
                let is_tolerated = tolerated_from.is_some_and(|first| slot >= first)
                    && (slot > Slot(0) || self.0.iter().any(|log| log.has_lost(slot)));
                if !is_tolerated {
                    return Err(self.gap(slot));
                }
                if lost > FILLED_SLOTS_MAX {
                    let first = commands.iter().position(Option::is_none).unwrap_or_default();
                    return Err(self.gap(from.plus(first as u64)));
                }
            }
            commands.push(held);
        }
        Ok(commands)
    }

    /// Returns the command of a decided slot from the votes of intact logs, if those are a majority
    /// of the slot's `voters`. The vote with the highest ballot is then the decided one (P2c).
    pub(super) fn chosen(
        &self,
        slot: Slot,
        voters: &[NodeId],
        configuration: u32,
    ) -> Option<&Command> {
        let intact = self.0.iter().filter(|log| {
            let has_slot = log.loss.is_none() && log.state.trimmed() <= slot;
            has_slot && self.disqualification(log, voters).is_none()
        });
        let nodes = BTreeSet::from_iter(intact.clone().filter_map(Log::node));
        if nodes.len() * 2 <= voters.len() {
            return None;
        }
        let votes = intact.filter_map(|log| log.state.vote(slot));
        let votes =
            votes.filter(|it| it.ballot.is_some_and(|it| it.configuration() == configuration));
        votes.max_by_key(|vote| vote.ballot).map(|vote| &vote.command)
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
    ///
    /// A scout drops all votes below the highest ballot, because a log of that ballot has every
    /// command that may be decided. A log with a gap from `mark` on may not, and would hide the
    /// acknowledged writes in the other logs. So its votes only add to the result of the others.
    pub(super) fn adopt(&self, mark: Slot, configuration: u32) -> Vec<Command> {
        // A store may be in an earlier or later configuration, so its own promise is not used.
        let counts = |ballot: &Ballot| ballot.configuration() >= configuration;
        let ballot = Ballot::lowest(configuration);
        let accepted_in = |log: &Log| log.state.chain().map(|chain| chain.ballot).filter(counts);
        let mut scout = Scout::new(ballot, self.0.len(), Slot(0));
        let mut beside_gaps = Vec::new();
        // The index serves as the node id, because one node may have several stores here.
        for (position, log @ Log { identity, state, .. }) in (0..).zip(&self.0) {
            let accepted = state.votes(mark).filter_map(|(slot, vote)| {
                let ballot = vote.ballot.filter(counts)?;
                Some(PValue { ballot, slot, command: vote.command.clone() })
            });
            let incarnation = identity.as_ref().map_or(Incarnation::NONE, |it| it.incarnation);
            let mut promise = Promise {
                ballot,
                mark,
                accepted_in: accepted_in(log),
                accepted: accepted.collect(),
                pledges: state.commitments(),
                seal: Seal { incarnation, known: Vec::new() },
            };
            if log.has_gap_from(mark) {
                promise.accepted_in = None;
                beside_gaps.append(&mut promise.accepted);
            }
            scout.on_promise(NodeId(position), promise);
        }
        let mut adopted = scout.adopt();
        // A vote in the adopted ballot or a later one never contradicts a decided command (P2c).
        let whole = self.0.iter().filter(|log| !log.has_gap_from(mark));
        let highest = whole.filter_map(accepted_in).max();
        beside_gaps
            .retain(|it| Some(it.ballot) >= highest && it.slot.since(mark) < FILLED_SLOTS_MAX);
        beside_gaps.sort_by_key(|vote| vote.ballot);
        for PValue { slot, command, .. } in beside_gaps {
            let at = slot.since(mark) as usize;
            adopted.commands.resize(adopted.commands.len().max(at + 1), Command::Noop);
            adopted.commands[at] = command;
        }
        adopted.up_to_change().commands
    }

    /// Returns the evidence that the members have changed after this configuration, if a corrupted
    /// log has any. That log may have lost the list of the new members.
    pub(super) fn later_configuration(&self, configuration: u32) -> Option<String> {
        let is_later = |ballot: Ballot| ballot.configuration() > configuration;
        let mut corrupted = self.0.iter().filter(|log| log.cannot_vote());
        let log = corrupted.find(|log| log.state.promised().is_some_and(is_later))?;
        Some(format!(
            "{} shows a membership change that no store has an intact record of",
            log.name
        ))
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
                None => present.extend(log.node()),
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
        let Some(Identity { node, incarnation, .. }) = log.identity else {
            return Some("its file `identity` is missing or corrupted");
        };
        let mut states = self.0.iter().map(|other| &other.state);
        if !voters.contains(&node) {
            Some("its node is not a voting member")
        } else if log.cannot_vote() {
            Some("its write-ahead log is corrupted")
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
        let identity = Some(Identity::new("room", NodeId(node), Incarnation(1)));
        Log {
            name: format!("s{node}"),
            identity,
            state: AcceptorState::replay(records),
            loss: None,
        }
    }

    /// A log that cannot vote, with a gap below this slot between two lists of records.
    fn corrupted(node: u16, before: Vec<Record>, below: u64, after: Vec<Record>) -> Log {
        let (below, accepted_in) = (Slot(below), Some(ballot(2, 1)));
        let gap = Record::Lost { below, promised: None, accepted_in, pledges: 9 };
        let loss = Some(Loss { below, is_fatal: true });
        Log { loss, ..log(node, [before, vec![gap], after].concat()) }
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
            logs.decided(Slot(1), None).expect("whole").into_iter().flatten().cloned().collect();
        assert_eq!(all, (1..6).map(command).collect::<Vec<_>>());
        let refusal =
            |logs, omits| Logs(logs).decided(Slot(0), omits).expect_err("a gap").to_string();
        let why = refusal(vec![behind(), witness(4)], None);
        assert!(why.contains("slots 3..4 were decided") && why.contains("omit s1"), "{why}");
        let why = refusal(vec![witness(4)], Some(Slot(0)));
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

    /// Fails if the ballot of a corrupted log hides the votes of intact logs, if its intact votes
    /// are ignored, or if they replace those of a higher ballot.
    #[test]
    fn votes_beside_a_gap_only_add_to_the_adopted_commands() {
        let adopted = |round| {
            let intact = log(0, [accepted(ballot(round, 0), 0, &[0, 1, 2].map(command))]);
            let after = vec![accepted(ballot(2, 1), 2, &[7, 8].map(command))];
            Logs(vec![intact, corrupted(1, Vec::new(), 2, after)]).adopt(Slot(0), 0)
        };
        assert_eq!(adopted(1), [0, 1, 7, 8].map(command));
        assert_eq!(adopted(3), [0, 1, 2].map(command));
    }

    /// Fails if a log that has lost its trim makes the backup fill every slot of a long history.
    #[test]
    fn the_number_of_filled_slots_is_limited() {
        let far = 1 << 40;
        let logs = Logs(vec![corrupted(0, Vec::new(), far, vec![learned(far..far + 1)])]);
        let gap = logs.decided(Slot(0), Some(Slot(0)));
        assert!(
            matches!(gap, Err(StoresError::Gap { slots, .. }) if slots == (Slot(0)..Slot(far)))
        );
    }

    /// Fails if a majority of the old members is enough, although a corrupted log has later votes.
    #[test]
    fn a_ballot_reveals_a_lost_membership_change() {
        let after = vec![Record::Promised(Ballot::lowest(1))];
        let logs = Logs(vec![corrupted(0, Vec::new(), 0, after)]);
        assert!(logs.later_configuration(0).is_some() && logs.later_configuration(1).is_none());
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
            (vec![], Log { identity: None, ..log(1, [voted()]) }, "is missing or corrupted"),
            (vec![], log(1, []), "it contains no votes"),
            (vec![], corrupted(1, vec![voted()], 0, vec![]), "its write-ahead log is corrupted"),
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
            identity: Some(Identity::new(cluster, NodeId(1), Incarnation(incarnation))),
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
