//! Runs the voters of a world, and compares the results in their files with the log.
//!
//! - *Results*: each file lists the results of the polls that asked its voter, in order and without
//!   gaps. After the faults have stopped, each living voter's file is complete up to the first open
//!   poll, and the voter has confirmed this to the cluster.
//! - *Deadlines*: after the faults have stopped, every poll with a deadline closes.
//!
//! The `workload` configures each `voter` and the errors of the nodes' clocks. `checks` computes
//! each poll's result from the log.

pub(super) mod checks;
pub(super) mod voter;
pub(super) mod workload;

use fastrand::Rng;

use super::checks::divergence::Reference;
use super::faults::scenario::Scenario;
use super::world::client_network::LATE_ELECTIONS;
use super::world::connection::{Party, TurnContext};
use crate::node::Output;
use crate::rsm::StateMachine;
use crate::services::poll::{Answer, Member, PollId, Question, Row, ServiceMessage};
use crate::wire::client::Outcome;
use checks::PollChecker;
use voter::Voter;
use workload::PollWorkload;

/// The number of turns within which a voter completes all its remaining work.
const VOTER_TURNS_MAX: u64 = 64;

/// The approximate number of polls that are checked individually at the end of a run.
const CHECKED_POLLS: usize = 16;

/// The voters of a run, and the checker of their polls.
#[derive(Debug)]
pub(crate) struct Polls {
    workload: PollWorkload,
    pub(crate) voters: Vec<Voter>,
    pub(crate) checker: PollChecker,
    /// The number of results that the voters have written to their files.
    pub(crate) results: u64,
}

impl Polls {
    /// Creates the voters. `first` is the position of the first among all parties.
    pub(super) fn new(scenario: &Scenario, first: usize) -> Polls {
        let Scenario { polling: workload, election_ticks, .. } = *scenario;
        let voter = |index| {
            let party = Party { index: first + index, election_ticks, posts: workload.posts };
            Voter::new(index, party, workload)
        };
        let voters = (0..usize::from(workload.voters)).map(voter).collect();
        Polls { workload, voters, checker: PollChecker::default(), results: 0 }
    }

    /// Checks that a node's reply to a voter equals the first reply to the same request.
    pub(super) fn check_reply(&self, output: &Output) {
        if let Output::Reply { client, number, slot, outcome: Outcome::Applied(reply) } = output
            && super::world::state_machine::voter(*client).is_some()
        {
            let first = self.checker.reply(*client, *number);
            let same = first.is_some_and(|(at, first)| at == slot && first == reply);
            assert!(
                same,
                "invariant `at most once` violated: request {number} of {client} returned \
                 {reply:?} in slot {slot}, but was first applied as {first:?}"
            );
        }
    }

    /// Delivers a message to a voter.
    pub(super) fn on_output(
        &mut self,
        index: usize,
        output: Output,
        context: &TurnContext,
        rng: &mut Rng,
    ) {
        if let Output::Answer { result: Ok(body), .. } = &output {
            self.check_answer(index, body);
        }
        let written = self.voters[index].file.len();
        self.voters[index].on_output(output, context, rng);
        self.check_file(index, written);
    }

    fn check_answer(&self, index: usize, body: &[u8]) {
        let name = &self.voters[index].name;
        match Answer::decode(body).expect("a valid poll service message") {
            Answer::Page { rows, .. } => {
                rows.iter().for_each(|row| self.checker.check_row(Some(name), row));
            }
            // The service lists the polls that ask this member, or all open polls.
            Answer::Open(rows) => {
                for row in rows {
                    self.checker.check_row(row.own.map(|_| name), &row);
                }
            }
            Answer::Show(_) | Answer::Joined(_) | Answer::Office(_) | Answer::Unreadable => {
                panic!("a simulated poll client received an unexpected type of response")
            }
        }
    }

    /// Checks that a voter's newly written lines are the next results from the log.
    fn check_file(&mut self, index: usize, written: usize) {
        let voter = &self.voters[index];
        let lines = voter.file.iter().skip(written);
        let mut due = self.checker.results(&voter.name).skip(written);
        for line in lines {
            let due = due.next();
            assert_eq!(
                Some(*line),
                due,
                "invariant `results` violated: {:?} wrote the wrong result",
                voter.name
            );
            self.results += 1;
        }
    }

    /// Kills some voters for good when the faults stop. The others then finish their work.
    pub(super) fn stop_faults(&mut self, rng: &mut Rng) {
        for voter in &mut self.voters {
            voter.restart();
            voter.answer_all();
            if rng.f64() < self.workload.left_behind {
                voter.die();
            }
        }
    }

    /// Returns an upper bound on the time until all timed polls are closed and their results known.
    /// A deadline may be late by `clock_error`.
    pub(super) fn timeout(&self, clock_error: u64, election_ticks: u64) -> u64 {
        if self.voters.is_empty() {
            return 0;
        }
        let PollWorkload { for_ticks, ttl_ticks, turn_ticks, .. } = self.workload;
        let late = election_ticks * LATE_ELECTIONS;
        late + clock_error + for_ticks + ttl_ticks * 2 + turn_ticks * 2 * VOTER_TURNS_MAX
    }

    fn living_voters(&self) -> impl Iterator<Item = &Voter> {
        self.voters.iter().filter(|voter| !voter.is_dead)
    }

    /// Whether all polls with deadlines are closed and all living voters are finished.
    pub(super) fn are_settled(&self, reference: &Reference) -> bool {
        // The polls of the room have deadlines too.
        let are_closed = reference.machine().deadline().is_none();
        if self.voters.is_empty() || !are_closed {
            return are_closed;
        }
        let is_left_open = !self.workload.tidies || self.living_voters().next().is_none();
        (is_left_open || self.checker.are_complete())
            && !self.checker.waits_for_a_deadline()
            && self.living_voters().all(|voter| self.is_up_to_date(voter))
    }

    fn is_up_to_date(&self, voter: &Voter) -> bool {
        let has = Member { session: voter.session(), confirmed: voter.last() };
        self.checker.joined().get(&voter.name) == Some(&has)
            && !self.checker.waits_for(&voter.name)
            && self.checker.results(&voter.name).count() == voter.file.len()
    }

    /// Describes the voters and polls that are not finished, for a panic message.
    pub(super) fn status(&self, reference: &Reference) -> Vec<String> {
        if self.are_settled(reference) {
            return Vec::new();
        }
        let late = self.living_voters().filter(|voter| !self.is_up_to_date(voter));
        let mut lines: Vec<String> = late
            .map(|voter| {
                format!(
                    "poll client `{}` has not finished joining, voting or fetching results",
                    voter.name.escape_ascii()
                )
            })
            .collect();
        lines.push(format!(
            "the poll workload has not finished (clients joined: {}, polls closed: {})",
            self.checker.joined().len(),
            self.checker.closed()
        ));
        lines
    }

    /// Checks at the end of a run that the poll service's answers match the log.
    pub(super) fn check_at_end(&self, reference: &Reference) {
        if self.voters.is_empty() {
            return;
        }
        let ask = |question: &Question| {
            let body = super::world::state_machine::poll_query(question);
            Answer::decode(&reference.machine().query(&body, reference.archive()))
        };
        let (mut rows, mut more) = (Vec::<Row>::new(), Some(PollId(0)));
        while let Some(after) = more {
            let Some(Answer::Page { rows: page, next }) = ask(&Question::List { after }) else {
                panic!("invalid response from the poll service");
            };
            rows.extend(page);
            more = next;
        }
        let mut ids: Vec<PollId> = self.checker.ids_and_next().collect();
        if reference.archive().first().0 > 0 {
            let first = rows.first().map_or(1, |row| row.poll.0 as usize);
            ids.drain(1..first).for_each(|id| self.checker.check_cut(id));
        }
        for id in ids.iter().rev().step_by(1 + ids.len() / CHECKED_POLLS) {
            let Some(Answer::Show(shown)) = ask(&Question::Show { poll: *id }) else {
                panic!("invalid response from the poll service");
            };
            self.checker.check_poll(*id, shown.as_ref());
        }
        let listed = rows.iter().map(|row| row.poll);
        assert!(
            listed.eq(ids[1..ids.len() - 1].iter().copied()),
            "invariant `ids` violated: the list of polls is wrong: {rows:?}"
        );
        rows.iter().for_each(|row| self.checker.check_row(None, row));
        let Some(Answer::Joined(joined)) = ask(&Question::Joined) else {
            panic!("invalid response from the poll service");
        };
        assert_eq!(
            &joined,
            self.checker.joined(),
            "invariant `joined` violated: the voters or their confirmed results differ from the \
             model"
        );
    }
}
