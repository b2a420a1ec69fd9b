//! Checks the records about whole stores: whether a store votes, its commitments (promises and
//! votes), and the recovery responses that it has sent. Each trim restates these in one commit.

use super::Invariant;
use super::reader::{BeforeTrim, Reader};
use super::refuted::Refuted;
use crate::paxos::{Ballot, Incarnation, NodeId, Record};

impl Reader<'_> {
    /// Checks that the store may vote. Only a voting store can write the record at `at`.
    pub(super) fn check_may_vote(&self, at: usize) -> Result<(), Refuted> {
        if self.log.state.is_fit() || self.may_have_missed_any_record() {
            return Ok(());
        }
        let why = "a replacement store voted before it had recovered its state from its peers";
        let born = |record: &Record| record.commitments().is_some();
        self.refute(Invariant::Suffrage, why.to_owned(), self.earlier(at, born), at)
    }

    /// Whether a gap since the last trim may have held an import, or a peer's newer store.
    fn may_have_missed_any_record(&self) -> bool {
        self.log.is_incomplete && !self.is_whole
    }

    /// Checks a record of imported recovery responses. A store imports them only once, before it
    /// votes. No accepted ballot in the record may be above the record's promise.
    pub(super) fn check_import(
        &self,
        at: usize,
        promised: Option<Ballot>,
        highest: Option<Ballot>,
    ) -> Result<(), Refuted> {
        self.check_promise(at, promised, Invariant::A1)?;
        if highest > promised {
            let why = "the promised ballot recovered from peers is too low: it must be at least \
                       the ballot of every recovered vote"
                .to_owned();
            return self.refute(Invariant::A2, why, None, at);
        }
        if self.log.state.is_fit() && self.is_whole {
            let why =
                "the store was already voting before it recovered its state from peers".to_owned();
            return self.refute(Invariant::Suffrage, why, None, at);
        }
        Ok(())
    }

    /// Whether this store is the first store of a node that has joined as a voter. Such a store
    /// needs no recovery responses.
    fn is_new_voter(&self) -> bool {
        let log = &self.log;
        let member = log.state.members().and_then(|(_, members)| members.member(log.node()));
        member.is_some_and(|member| member.votes && member.store == log.incarnation())
    }

    /// Checks that the number of commitments never falls. Also checks that a store votes only after
    /// importing recovery responses, unless it is the first store of a new member.
    pub(super) fn on_status(&mut self, at: usize, count: u64, votes: bool) -> Result<(), Refuted> {
        let state = &self.log.state;
        let is_birth = at == 0 && self.is_whole;
        let now = BeforeTrim {
            at,
            commitments: state.commitments(),
            is_fit: state.is_fit(),
            was_whole: self.is_whole,
        };
        let before = self.before_trim.take().unwrap_or(now);
        let earlier = Some(before.at).filter(|trim| *trim != at);
        if count < before.commitments || (before.was_whole && count != before.commitments) {
            let why = format!(
                "the store's count of promises and votes unexpectedly changed from {} to {count}",
                before.commitments
            );
            return self.refute(Invariant::Pledges, why, earlier, at);
        }
        let has_joined = votes && self.is_new_voter();
        if before.was_whole && votes != before.is_fit && !is_birth && !has_joined {
            let words = |votes: bool| if votes { "voting" } else { "not voting" };
            let (is, is_report) = (words(before.is_fit), words(votes));
            let why = format!("the store's status unexpectedly changed from {is} to {is_report}");
            return self.refute(Invariant::Suffrage, why, earlier, at);
        }
        Ok(())
    }

    /// Checks that a finished trim has restated the number of commitments.
    pub(super) fn check_restated(
        &self,
        goes_on: impl Fn(&BeforeTrim) -> bool,
    ) -> Result<(), Refuted> {
        match self.before_trim.filter(|before| !goes_on(before)) {
            None => Ok(()),
            Some(before) => {
                let why = format!(
                    "log compaction lost this store's count of promises and votes (expected {})",
                    before.commitments
                );
                self.refute(Invariant::Pledges, why, None, before.at)
            }
        }
    }

    /// Checks that a trim restates each peer's incarnation, commitment count and recovery response.
    pub(super) fn check_restated_stores(
        &self,
        at: usize,
        restated: &[(NodeId, Incarnation)],
    ) -> Result<(), Refuted> {
        let (state, records) = (&self.log.state, self.log.records());
        let commit = records[at..].iter().take_while(|(number, _)| *number == records[at].0);
        let commit: Vec<&Record> = commit.map(|(_, record)| record).collect();
        for (node, incarnation) in state.incarnations() {
            let newest = restated.iter().find(|(other, _)| *other == node);
            let newest = newest.map_or(Incarnation(0), |(_, restated)| *restated);
            self.check_incarnation(at, node, newest, "log compaction recorded")?;
            // The facts about a replaced store end with it.
            if newest > incarnation && self.log.is_incomplete {
                continue;
            }
            let response = Record::Testified { node, incarnation };
            if state.has_testified(node, incarnation) && !commit.contains(&&response) {
                let why = format!(
                    "log compaction dropped the record of this node's response to a recovery \
                     request from node {} (store ID {})",
                    node.0, incarnation.0
                );
                let gave = |record: &Record| *record == response;
                return self.refute(Invariant::A3, why, self.earlier(at, gave), at);
            }
            let reported = state.heard(node, incarnation);
            let is_restated = |record: &&Record| match record {
                Record::Heard { node: other, incarnation: store, pledges } => {
                    (*other, *store) == (node, incarnation) && *pledges >= reported
                }
                _ => false,
            };
            if reported > 0 && !commit.iter().any(is_restated) {
                let why = format!(
                    "log compaction lost the count of node {}'s promises and votes (expected \
                     {reported})",
                    node.0
                );
                let is_report = |record: &Record| is_restated(&record);
                return self.refute(Invariant::Pledges, why, self.earlier(at, is_report), at);
            }
        }
        Ok(())
    }
}
