//! Invariants of polls, checked against the log, slot by slot, and against the answers of the
//! service.
//!
//! A fault-free executor applies the log a second time (`divergence`). This module compares each
//! slot's result with its own list of polls, which follows from the commands alone.
//!
//! - *Ids* are dense: 1, 2, 3, ... in the order of the slots.
//! - *Asked*: a poll asks exactly the members who are joined when it opens.
//! - *First answer*: the first answer of a member is final.
//! - *Closed once*: a poll closes when all members have answered, when someone closes it by hand,
//!   or at a wake-up after its deadline, and always in that very slot. All joined members are
//!   notified, and `yes + no + abstained` always equals the number of members asked.
//! - *No wake without a cause*: a wake-up comes only after some leader's clock has passed a
//!   deadline.
//! - *At most once*: every copy of a request gets the first reply.
//! - *Results* in a voter's file are in ascending order, match the log, and are complete.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::paxos::{ClientId, Command, Request, RequestNumber, Retain, Slot};
use crate::rsm::{Notice, Outcome, SlotEffect};
use crate::services::all;
use crate::services::poll::messages::UNSETTLED_MAX;
use crate::services::poll::{
    Ask, Closed, Member, Poll, PollId, Refusal, Row, Said, ServiceMessage, Tally, Told, Why,
};
use crate::sim::lock::checks::AppliedSlot;
use crate::sim::world::state_machine;

/// All polls of a run, and the members who are joined now.
#[derive(Debug, Default)]
pub(crate) struct PollChecker {
    /// The log time, in milliseconds.
    time_ms: u64,
    joined: BTreeMap<Bytes, Member>,
    /// The highest poll that each name has ever confirmed.
    confirmed: BTreeMap<Bytes, PollId>,
    polls: Vec<PollRecord>,
    replies: BTreeMap<(ClientId, RequestNumber), (Slot, Bytes)>,
    /// The earliest deadline of any poll so far, including polls of the chat room, or of the
    /// history's age.
    earliest: Option<u64>,
    /// The earliest time that a retention policy has given to any entry.
    oldest_date: Option<u64>,
    /// The notices that the current slot must send.
    told: Vec<(ClientId, Told)>,
}

/// The expected state of a poll. Its index in `PollChecker::polls` is its id minus one.
#[derive(Debug)]
struct PollRecord {
    answers: BTreeMap<Bytes, Option<bool>>,
    closes_ms: Option<u64>,
    /// The deadlines before log time was set back, which a late answer may still show.
    former_closes_ms: Vec<Option<u64>>,
    closed: Option<Closed>,
}

impl PollRecord {
    fn tally(&self, poll: PollId) -> Tally {
        let count = |what| self.answers.values().filter(|it| **it == what).count() as u64;
        Tally { poll, yes: count(Some(true)), no: count(Some(false)), abstained: count(None) }
    }

    fn is_complete(&self) -> bool {
        self.answers.values().all(Option::is_some)
    }
}

impl PollChecker {
    /// Checks the result of a slot. `is_sound` means that no node's state has ever diverged.
    pub(crate) fn learn(&mut self, decision: &AppliedSlot, is_sound: bool) {
        let AppliedSlot { slot, command, applied } = decision;
        self.told.clear();
        match (command, &applied.fate) {
            (
                Command::Request(request)
                | Command::RequestAfter(_, request)
                | Command::SwitchHash(_, request),
                effect,
            ) => {
                self.time_ms = self.time_ms.max(request.time_ms);
                if let Some(all::Command::Open { poll, .. }) = all::Command::decode(&request.body) {
                    let closes_ms = poll.for_ms.map(|for_ms| self.time_ms + for_ms);
                    self.earliest = self.earliest.into_iter().chain(closes_ms).min();
                }
                if state_machine::voter(request.client).is_some()
                    && let SlotEffect::Request { outcome: Outcome::Applied(at, reply), .. } = effect
                    && at == slot
                {
                    self.on_request(*slot, request, reply);
                }
            }
            (Command::End(session), _) => self.leave(*session),
            (Command::Wake(at_ms), _) => self.on_wake(*slot, *at_ms, is_sound),
            (Command::SetTime(to_ms), _) => self.set_time_back(*to_ms),
            (Command::Retain(Retain::Policy(policy, dates)), _) => {
                let dates = dates.iter().map(|(_, time_ms)| *time_ms).chain(self.oldest_date);
                let oldest = *self.oldest_date.insert(dates.fold(self.time_ms, u64::min));
                let deadline = policy.max_age_ms.map(|age_ms| oldest + age_ms);
                self.earliest = self.earliest.into_iter().chain(deadline).min();
            }
            (Command::TimeCheck(check), _) => self.time_ms = self.time_ms.max(check.time_ms),
            (
                Command::Noop | Command::Members(_) | Command::Activate(_) | Command::Retain(_),
                _,
            ) => (),
        }
        self.check_notices(*slot, &applied.notices);
    }

    fn on_request(&mut self, slot: Slot, request: &Request, reply: &Bytes) {
        let (session, number) = (request.client, request.number);
        let first = self.replies.insert((session, number), (slot, reply.clone()));
        assert_eq!(
            first, None,
            "invariant `at most once` violated: request {number} of {session} was applied twice"
        );
        // The table of sessions was full.
        if crate::rsm::Shortage::of_stand_in(&request.body).is_some() {
            return;
        }
        let ask = state_machine::poll_request(&request.body).expect("a valid poll request");
        let said = Said::decode(reply).expect("a valid poll service message");
        let (invariant, due) = self.due(session, &ask);
        let is_due = match (&said, &due) {
            // The reply for a poll that closed long ago lacks the result, since commands do not
            // search the archive.
            (Said::Closed { poll, tally: None }, Said::Closed { poll: due, tally: Some(_) }) => {
                poll == due && *poll < self.first_open()
            }
            (said, due) => said == due,
        };
        assert!(
            is_due,
            "invariant `{invariant}` violated: in slot {slot}, request {ask:?} from session \
             {session} returned {said:?}, expected {due:?}"
        );
    }

    /// Returns the reply that the service must give, and the invariant that demands it.
    fn due(&mut self, session: ClientId, ask: &Ask) -> (&'static str, Said) {
        match ask {
            Ask::Join { name } => ("joined", self.join(session, name)),
            Ask::Leave => {
                self.leave(session);
                ("joined", Said::Left)
            }
            Ask::Open { question, for_ms } => ("ids", self.open_one(question, *for_ms)),
            Ask::Vote { poll, yes } => ("first answer", self.vote(session, *poll, *yes)),
            Ask::Close { poll } => ("closed once", self.close_by_hand(*poll)),
            Ask::Confirm { name, up_to } => ("joined", self.confirm(session, name, *up_to)),
            Ask::Preside { .. } | Ask::Attend { .. } | Ask::Dismiss { .. } => {
                panic!(
                    "the log contains an unexpected command: simulated clients never change the \
                     poll service's primary or backup servers"
                )
            }
        }
    }

    fn join(&mut self, session: ClientId, name: &Bytes) -> Said {
        let former = self.joined.get(name).cloned();
        if former.as_ref().is_some_and(|former| former.session == session) {
            return Said::Joined;
        }
        self.leave(session);
        let confirmed = former.as_ref().map_or(PollId(0), |former| former.confirmed);
        self.told.extend(former.map(|former| (former.session, Told::TakenOver)));
        self.joined.insert(name.clone(), Member { session, confirmed });
        Said::Joined
    }

    fn leave(&mut self, session: ClientId) {
        self.joined.retain(|_, member| member.session != session);
    }

    fn open_one(&mut self, question: &Bytes, for_ms: Option<u64>) -> Said {
        let unsettled = self.polls.len() as u64 + 1 - self.first_open().0;
        if unsettled >= UNSETTLED_MAX as u64 {
            return Said::Refused(Refusal::TooManyPolls);
        }
        let closes_ms = for_ms.map(|for_ms| self.time_ms + for_ms);
        let answers = self.joined.keys().map(|name| (name.clone(), None)).collect();
        self.polls.push(PollRecord {
            answers,
            closes_ms,
            former_closes_ms: Vec::new(),
            closed: None,
        });
        let (poll, asked) = (PollId(self.polls.len() as u64), self.joined.len() as u64);
        self.notify_all(&Told::Asked { poll, question: question.clone(), asked, closes_ms });
        self.earliest = self.earliest.into_iter().chain(closes_ms).min();
        self.close_if_complete(poll);
        Said::Opened { poll, asked, closes_ms }
    }

    fn vote(&mut self, session: ClientId, poll: PollId, yes: bool) -> Said {
        let name = self.joined.iter().find(|(_, member)| member.session == session);
        let Some((name, _)) = name else { return Said::NotJoined };
        let Some(held) = at(poll).and_then(|at| self.polls.get_mut(at)) else {
            return Said::NoSuchPoll;
        };
        if held.closed.is_some() {
            return Said::Closed { poll, tally: Some(held.tally(poll)) };
        }
        let Some(answer) = held.answers.get_mut(name) else { return Said::NotAsked };
        if let Some(yes) = *answer {
            return Said::Recorded { poll, yes };
        }
        *answer = Some(yes);
        let voted = held.answers.values().flatten().count() as u64;
        let told = Told::Voted { poll, voted, asked: held.answers.len() as u64 };
        let whom = held.answers.keys().filter_map(|name| self.joined.get(name));
        self.told.extend(whom.map(|member| (member.session, told.clone())));
        self.close_if_complete(poll);
        Said::Recorded { poll, yes }
    }

    fn close_by_hand(&mut self, poll: PollId) -> Said {
        let Some(held) = self.held(poll) else { return Said::NoSuchPoll };
        let tally = Some(held.tally(poll));
        if held.closed.is_none() {
            self.close(poll, Why::ByHand);
        }
        Said::Closed { poll, tally }
    }

    fn confirm(&mut self, session: ClientId, name: &Bytes, up_to: PollId) -> Said {
        match self.joined.get_mut(name).filter(|member| member.session == session) {
            Some(member) => {
                member.confirmed = member.confirmed.max(up_to);
                let highest = self.confirmed.entry(name.clone()).or_default();
                *highest = up_to.max(*highest);
                Said::Confirmed
            }
            None => Said::NotJoined,
        }
    }

    fn on_wake(&mut self, slot: Slot, at_ms: u64, is_sound: bool) {
        self.time_ms = self.time_ms.max(at_ms);
        let has_cause = self.earliest.is_some_and(|earliest| earliest <= at_ms);
        assert!(
            has_cause || !is_sound,
            "invariant `no wake without a cause` violated: slot {slot} woke the service at \
             {at_ms} ms, but the earliest deadline is {:?}",
            self.earliest
        );
        let is_due = |held: &PollRecord| {
            held.closed.is_none() && held.closes_ms.is_some_and(|closes| closes <= self.time_ms)
        };
        let due: Vec<PollId> =
            self.ids().filter(|poll| self.held(*poll).is_some_and(is_due)).collect();
        due.into_iter().for_each(|poll| self.close(poll, Why::Deadline));
    }

    /// Moves all deadlines with log time, so that each keeps its remaining time.
    fn set_time_back(&mut self, to_ms: u64) {
        let by_ms = self.time_ms.saturating_sub(to_ms);
        self.time_ms -= by_ms;
        let moved = |at_ms: Option<u64>| at_ms.map(|at_ms| at_ms.saturating_sub(by_ms));
        for held in self.polls.iter_mut().filter(|held| held.closed.is_none()) {
            held.former_closes_ms.push(held.closes_ms);
            held.closes_ms = moved(held.closes_ms);
        }
        (self.earliest, self.oldest_date) = (moved(self.earliest), moved(self.oldest_date));
    }

    fn close_if_complete(&mut self, poll: PollId) {
        if self.held(poll).is_some_and(PollRecord::is_complete) {
            self.close(poll, Why::Answered);
        }
    }

    fn close(&mut self, poll: PollId, why: Why) {
        let at_ms = self.time_ms;
        let Some(held) = at(poll).and_then(|at| self.polls.get_mut(at)) else { return };
        held.closed = Some(Closed { at_ms, why });
        let told = Told::Result(held.tally(poll));
        self.notify_all(&told);
    }

    fn notify_all(&mut self, told: &Told) {
        self.told.extend(self.joined.values().map(|member| (member.session, told.clone())));
    }

    /// Checks that a slot sends exactly the notices that it must send, in any order.
    fn check_notices(&mut self, slot: Slot, notices: &[Notice]) {
        let to_voters = notices.iter().filter(|it| state_machine::voter(it.session).is_some());
        let told = |notice: &Notice| {
            (notice.session, Told::decode(&notice.body).expect("a valid poll service message"))
        };
        let mut told: Vec<(ClientId, Told)> = to_voters.map(told).collect();
        let poll_command = |told: &Told| {
            use Told::{Asked, Result, TakenOver, Voted};
            matches!(told, Asked { .. } | Voted { .. } | Result(_) | TakenOver)
        };
        told.retain(|(_, told)| poll_command(told));
        let in_order = |(session, told): &(ClientId, Told)| (*session, told.encode());
        told.sort_by_cached_key(in_order);
        self.told.sort_by_cached_key(in_order);
        assert!(
            told == self.told,
            "invariant `asked` or `closed once` violated: slot {slot} sent the notices {told:?}, \
             expected {:?}",
            self.told
        );
    }

    fn held(&self, poll: PollId) -> Option<&PollRecord> {
        self.polls.get(at(poll)?)
    }

    fn ids(&self) -> impl Iterator<Item = PollId> + use<> {
        (1..=self.polls.len() as u64).map(PollId)
    }

    /// Returns the id of the first open poll, or of the next poll if none is open.
    fn first_open(&self) -> PollId {
        let closed = self.polls.iter().take_while(|held| held.closed.is_some()).count();
        PollId(closed as u64 + 1)
    }

    pub(crate) fn reply(&self, session: ClientId, number: RequestNumber) -> Option<&(Slot, Bytes)> {
        self.replies.get(&(session, number))
    }

    pub(crate) fn closed(&self) -> u64 {
        self.polls.iter().filter(|held| held.closed.is_some()).count() as u64
    }

    /// Returns the results of the polls that asked this member, up to the first open poll.
    pub(crate) fn results(&self, name: &Bytes) -> impl Iterator<Item = Tally> {
        let asking = self.polls.iter().zip(1..).filter(|(held, _)| held.answers.contains_key(name));
        let closed = asking.take_while(|(held, _)| held.closed.is_some());
        closed.map(|(held, id)| held.tally(PollId(id)))
    }

    /// Whether an open poll waits for this member's answer.
    pub(crate) fn waits_for(&self, name: &Bytes) -> bool {
        self.open().any(|held| held.answers.get(name).is_some_and(Option::is_none))
    }

    pub(crate) fn waits_for_a_deadline(&self) -> bool {
        self.open().any(|held| held.closes_ms.is_some())
    }

    pub(crate) fn are_complete(&self) -> bool {
        self.open().next().is_none()
    }

    fn open(&self) -> impl Iterator<Item = &PollRecord> {
        self.polls.iter().filter(|held| held.closed.is_none())
    }

    pub(crate) fn joined(&self) -> &BTreeMap<Bytes, Member> {
        &self.joined
    }

    /// Checks a row that the service has returned for a poll. `name` is the member who must have
    /// been asked. The row of an open poll may lack the member's latest answer.
    pub(crate) fn check_row(&self, name: Option<&Bytes>, row: &Row) {
        let Some(held) = self.held(row.poll) else {
            panic!(
                "invariant `ids` violated: the service returned poll {}, which was never opened",
                row.poll
            )
        };
        let is_asked = name.is_none_or(|name| held.answers.contains_key(name));
        let asked = held.answers.len() as u64;
        assert!(
            is_asked && row.asked == asked,
            "invariant `asked` violated: the poll {row:?} returned for {name:?} has the wrong \
             participants; expected {held:?}"
        );
        if !held.former_closes_ms.contains(&row.closes_ms) {
            assert_eq!(row.closes_ms, held.closes_ms, "poll {} has the wrong deadline", row.poll);
        }
        let own = name.and_then(|name| held.answers.get(name).copied().flatten());
        assert!(
            row.own.is_none() || row.own == own,
            "invariant `first answer` violated: {row:?} for {name:?} should have the answer \
             {own:?}"
        );
        if let Some(tally) = row.tally {
            let due = held.closed.map(|_| held.tally(row.poll));
            assert_eq!(
                Some(tally),
                due,
                "invariant `closed once` violated: {tally:?} is not the expected tally"
            );
            assert_eq!(
                tally.yes + tally.no + tally.abstained,
                asked,
                "invariant `closed once` violated: {tally:?} does not add up to the number of \
                 participants"
            );
            assert!(
                name.is_none() || row.own == own,
                "invariant `first answer` violated: {row:?} has the wrong answer for {name:?}"
            );
        }
    }

    /// Checks the service's complete record of a poll, which must be `None` for an unknown poll.
    pub(crate) fn check_poll(&self, id: PollId, shown: Option<&Poll>) {
        let (Some(held), Some(shown)) = (self.held(id), shown) else {
            assert_eq!(
                self.held(id).is_some(),
                shown.is_some(),
                "invariant `ids` violated: the service and the model disagree on whether poll \
                 {id} exists"
            );
            return;
        };
        assert_eq!(shown.id, id, "invariant `ids` violated: the service returned the wrong poll");
        assert_eq!(
            shown.answers, held.answers,
            "invariant `asked` or `first answer` violated: poll {id} has the wrong answers"
        );
        assert_eq!(
            (shown.closes_ms, shown.closed),
            (held.closes_ms, held.closed),
            "invariant `closed once` violated: poll {id} has the wrong deadline or closing state"
        );
    }

    /// Checks that a poll may be cut: each name that it asks has confirmed its result.
    pub(crate) fn check_cut(&self, id: PollId) {
        for name in self.held(id).iter().flat_map(|held| held.answers.keys()) {
            let has_result = self.confirmed.get(name) >= Some(&id);
            assert!(
                has_result,
                "invariant `retention` violated: poll {id} was truncated before {name:?} \
                 confirmed its result"
            );
        }
    }

    /// Returns 0, all ids of polls, and the next id.
    pub(crate) fn ids_and_next(&self) -> impl Iterator<Item = PollId> + use<> {
        (0..=self.polls.len() as u64 + 1).map(PollId)
    }
}

fn at(poll: PollId) -> Option<usize> {
    (poll.0 as usize).checked_sub(1)
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;
    use crate::rsm::Executor;
    use crate::sim::world::state_machine::SimStateMachine;

    fn request(voter: usize, number: u64, time_ms: u64, ask: &Ask) -> Command {
        Command::Request(Request {
            client: state_machine::voter_session(voter, 0),
            number: RequestNumber(number),
            low_water: RequestNumber(1),
            ttl_ms: 5,
            time_ms,
            body: state_machine::poll_command(ask),
        })
    }

    fn name(name: &'static str) -> Bytes {
        Bytes::from_static(name.as_bytes())
    }

    fn open(for_ms: Option<u64>) -> Ask {
        Ask::Open { question: name("?"), for_ms }
    }

    fn vote(poll: u64, yes: bool) -> Ask {
        Ask::Vote { poll: PollId(poll), yes }
    }

    /// Returns a short correct history that contains an example of every kind of command.
    fn valid_history() -> Vec<AppliedSlot> {
        let join = |name| Ask::Join { name };
        let close = || Ask::Close { poll: PollId(3) };
        let commands = [
            request(0, 1, 0, &join(name("ann"))),
            request(1, 1, 0, &join(name("bob"))),
            request(0, 2, 50, &open(None)),
            request(0, 3, 60, &vote(1, true)),
            request(0, 4, 70, &vote(1, false)),
            request(1, 2, 100, &open(Some(10))),
            Command::Wake(110),
            request(1, 3, 0, &vote(1, false)),
            request(2, 1, 0, &join(name("ann"))),
            Command::End(state_machine::voter_session(1, 0)),
            request(2, 2, 0, &open(None)),
            request(2, 3, 0, &close()),
            request(2, 4, 0, &close()),
        ];
        let mut executor = Executor::new(SimStateMachine::default());
        let apply = |(slot, command): (u64, Command)| {
            let (slot, applied) = (Slot(slot), executor.apply(Slot(slot), &command));
            AppliedSlot { slot, command, applied }
        };
        (0..).zip(commands).map(apply).collect()
    }

    fn checked(history: &[AppliedSlot]) -> PollChecker {
        let mut poll_checker = PollChecker::default();
        history.iter().for_each(|decision| poll_checker.learn(decision, true));
        poll_checker
    }

    /// Replaces the reply in a slot.
    fn say(decision: &mut AppliedSlot, said: &Said) {
        let SlotEffect::Request { outcome: Outcome::Applied(_, reply), .. } =
            &mut decision.applied.fate
        else {
            panic!("a request");
        };
        *reply = said.encode();
    }

    #[test]
    fn a_valid_history_passes() {
        let poll_checker = checked(&valid_history());
        let results: Vec<_> = poll_checker.results(&name("ann")).collect();
        let tally = |poll, yes, no, abstained| Tally { poll: PollId(poll), yes, no, abstained };
        assert_eq!(results, [tally(1, 1, 1, 0), tally(2, 0, 0, 2), tally(3, 0, 0, 1)]);
        assert_eq!(poll_checker.joined().len(), 1);
    }

    /// Fails if any of the invariants is not checked.
    #[test]
    fn each_invariant_can_be_broken() {
        type Break = fn(&mut Vec<AppliedSlot>);
        let cases: [(&str, Break); 9] = [
            ("ids", |it| {
                say(&mut it[2], &Said::Opened { poll: PollId(2), asked: 2, closes_ms: None });
            }),
            ("ids", |it| {
                say(&mut it[10], &Said::Opened { poll: PollId(3), asked: 2, closes_ms: None });
            }),
            ("first answer", |it| {
                say(&mut it[4], &Said::Recorded { poll: PollId(1), yes: false });
            }),
            ("asked", |it| drop(it[2].applied.notices.pop())),
            ("closed once", |it| it[6].applied.notices.clear()),
            ("closed once", |it| {
                let again = it[7].applied.notices.clone();
                it[11].applied.notices.extend(again);
            }),
            ("no wake without a cause", |it| it[6].command = Command::Wake(109)),
            ("joined", |it| say(&mut it[8], &Said::NotJoined)),
            ("at most once", |it| {
                let mut again = valid_history().swap_remove(3);
                again.slot = Slot(20);
                if let SlotEffect::Request { outcome: Outcome::Applied(at, _), .. } =
                    &mut again.applied.fate
                {
                    *at = Slot(20);
                }
                it.push(again);
            }),
        ];
        for (invariant, break_it) in cases {
            let mut history = valid_history();
            break_it(&mut history);
            let blamed = catch_unwind(AssertUnwindSafe(|| checked(&history))).expect_err(invariant);
            let why = blamed.downcast::<String>().expect("in words");
            assert!(why.contains(invariant), "{invariant}: {why}");
        }
    }
}
