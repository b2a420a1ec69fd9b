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

use super::lock::LATE_ELECTIONS;
use super::world::World;
use super::world::connection::{Party, Sent};
use super::world::event::SimEvent;
use crate::node::Output;
use crate::rsm::StateMachine;
use crate::services::poll::{Answer, Member, PollId, Question, Row, ServiceMessage};
use crate::wire::client::Outcome;
use voter::Voter;

/// The number of turns within which a voter completes all its remaining work.
const VOTER_TURNS_MAX: u64 = 64;

/// The approximate number of polls that are checked individually at the end of a run.
const CHECKED_POLLS: usize = 16;

impl World {
    pub(super) fn add_voters(&mut self) {
        for index in 0..usize::from(self.scenario.polling.voters) {
            let (polling, election_ticks) = (self.scenario.polling, self.scenario.election_ticks);
            let party =
                Party { index: self.place_of_voter(index), election_ticks, posts: polling.posts };
            self.voters.push(Voter::new(index, party, polling));
            let late = 1 + self.rng.u64(0..self.scenario.election_ticks * 4);
            self.plan(late, SimEvent::Turn(party.index));
        }
    }

    pub(super) fn turn_voter(&mut self, index: usize) {
        if !self.is_muted() {
            let context = self.context();
            let sent = self.voters[index].turn(&context, &mut self.rng);
            self.send_all(sent);
        }
        let wait = 1 + self.rng.u64(0..self.scenario.polling.turn_ticks * 2);
        self.plan(wait, SimEvent::Turn(self.place_of_voter(index)));
    }

    fn send_all(&mut self, sent: Sent) {
        for (node, event) in sent {
            self.send_to_node(node, event);
        }
    }

    /// Checks that a node's reply to a voter equals the first reply to the same request.
    pub(super) fn check_voter_reply(&self, output: &Output) {
        if let Output::Reply { client, number, slot, outcome: Outcome::Applied(reply) } = output
            && super::world::state_machine::voter(*client).is_some()
        {
            let first = self.poll_checker.reply(*client, *number);
            let same = first.is_some_and(|(at, first)| at == slot && first == reply);
            assert!(
                same,
                "at most once: request {number} of {client} is answered {reply:?} in {slot}, and \
                 was applied with {first:?}"
            );
        }
    }

    /// Delivers a message to a voter and sends the voter's next messages.
    pub(super) fn answer_voter(&mut self, index: usize, output: Output) {
        if index >= self.voters.len() {
            return;
        }
        if let Output::Answer { result: Ok(body), .. } = &output {
            self.check_answer(index, body);
        }
        let (context, voter) = (self.context(), &mut self.voters[index]);
        let written = voter.file.len();
        voter.on_output(output, &context, &mut self.rng);
        self.check_file(index, written);
        if !self.is_muted() {
            let sent = self.voters[index].go_on(&context, &mut self.rng);
            self.send_all(sent);
        }
    }

    fn check_answer(&self, index: usize, body: &[u8]) {
        let name = &self.voters[index].name;
        match Answer::decode(body).expect("the polls' own words") {
            Answer::Page { rows, .. } => {
                rows.iter().for_each(|row| self.poll_checker.check_row(Some(name), row));
            }
            // The service lists the polls that ask this member, or all open polls.
            Answer::Open(rows) => {
                for row in rows {
                    self.poll_checker.check_row(row.own.map(|_| name), &row);
                }
            }
            Answer::Show(_) | Answer::Joined(_) | Answer::Office(_) | Answer::Unreadable => {
                panic!("nobody asks that here")
            }
        }
    }

    /// Checks that a voter's newly written lines are the next results from the log.
    fn check_file(&mut self, index: usize, written: usize) {
        let voter = &self.voters[index];
        let lines = voter.file.iter().skip(written);
        let mut due = self.poll_checker.results(&voter.name).skip(written);
        for line in lines {
            let due = due.next();
            assert_eq!(Some(*line), due, "results: what {:?} writes, and is to write", voter.name);
            self.report.results += 1;
        }
    }

    /// Kills some voters for good when the faults stop. The others then finish their work.
    pub(super) fn stop_voter_faults(&mut self) {
        self.clocks.reset_to_true_time();
        for voter in &mut self.voters {
            voter.restart();
            voter.answer_all();
            if self.rng.f64() < self.scenario.polling.left_behind {
                voter.die();
            }
        }
    }

    /// Returns an upper bound on the time until all timed polls are closed and their results known.
    pub(super) fn poll_timeout(&self) -> u64 {
        let polling = &self.scenario.polling;
        if polling.voters == 0 {
            return 0;
        }
        let late = self.scenario.election_ticks * LATE_ELECTIONS;
        let lasts = self.clocks.was_ahead(self.now) + self.leaps.delay_ticks() + polling.for_ticks;
        late + lasts + polling.ttl_ticks * 2 + polling.turn_ticks * 2 * VOTER_TURNS_MAX
    }

    fn living_voters(&self) -> impl Iterator<Item = &Voter> {
        self.voters.iter().filter(|voter| !voter.is_dead)
    }

    /// Whether all polls with deadlines are closed and all living voters are finished. Also true
    /// under a leader whose state has diverged, since its clients never receive an answer, and
    /// while log time is years ahead and cannot be set back.
    pub(super) fn polls_are_settled(&self) -> bool {
        if self.has_diverged_leader() || self.leaps.is_admin_blocked() {
            return true;
        }
        // The polls of the room have deadlines too.
        let are_closed = self.divergence.reference().machine().deadline().is_none();
        if self.voters.is_empty() || !are_closed {
            return are_closed;
        }
        let is_left_open = !self.scenario.polling.tidies || self.living_voters().next().is_none();
        (is_left_open || self.poll_checker.are_complete())
            && !self.poll_checker.waits_for_a_deadline()
            && self.living_voters().all(|voter| self.is_up_to_date(voter))
    }

    fn is_up_to_date(&self, voter: &Voter) -> bool {
        let has = Member { session: voter.session(), confirmed: voter.last() };
        self.poll_checker.joined().get(&voter.name) == Some(&has)
            && !self.poll_checker.waits_for(&voter.name)
            && self.poll_checker.results(&voter.name).count() == voter.file.len()
    }

    /// Describes the voters and polls that are not finished, for a panic message.
    pub(super) fn poll_status(&self) -> Vec<String> {
        if self.polls_are_settled() {
            return Vec::new();
        }
        let late = self.living_voters().filter(|voter| !self.is_up_to_date(voter));
        let mut lines: Vec<String> = late.map(|voter| format!("results: {voter:?}")).collect();
        let hour = self.clocks.right(self.now);
        lines.push(format!("deadlines: it is {hour}, and there are {:?}", self.poll_checker));
        lines
    }

    /// Checks at the end of a run that the poll service's answers match the log.
    pub(super) fn check_poll_results(&self) {
        if self.voters.is_empty() {
            return;
        }
        let ask = |question: &Question| {
            let reference = self.divergence.reference();
            let body = super::world::state_machine::poll_query(question);
            Answer::decode(&reference.machine().query(&body, reference.archive()))
        };
        let (mut rows, mut more) = (Vec::<Row>::new(), Some(PollId(0)));
        while let Some(after) = more {
            let Some(Answer::Page { rows: page, next }) = ask(&Question::List { after }) else {
                panic!("the polls' own words");
            };
            rows.extend(page);
            more = next;
        }
        let mut ids: Vec<PollId> = self.poll_checker.ids_and_next().collect();
        if self.divergence.reference().archive().first().0 > 0 {
            let first = rows.first().map_or(1, |row| row.poll.0 as usize);
            ids.drain(1..first).for_each(|id| self.poll_checker.check_cut(id));
        }
        for id in ids.iter().rev().step_by(1 + ids.len() / CHECKED_POLLS) {
            let Some(Answer::Show(shown)) = ask(&Question::Show { poll: *id }) else {
                panic!("the polls' own words");
            };
            self.poll_checker.check_poll(*id, shown.as_ref());
        }
        let listed = rows.iter().map(|row| row.poll);
        assert!(listed.eq(ids[1..ids.len() - 1].iter().copied()), "ids: {rows:?}");
        rows.iter().for_each(|row| self.poll_checker.check_row(None, row));
        let Some(Answer::Joined(joined)) = ask(&Question::Joined) else {
            panic!("the polls' own words");
        };
        assert_eq!(&joined, self.poll_checker.joined(), "joined, and what each has confirmed");
    }
}
