//! The state machine of the poll service. The guarantees are in the [parent module](super).

mod answers;
mod limits;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;

use super::messages::{Ask, Refusal, Said, ServiceMessage, Told};
use super::messages::{
    ENTRY_BYTES_MAX, FOR_MS_MAX, NAME_BYTES_MAX, NAMES_MAX, QUESTION_BYTES_MAX, UNSETTLED_MAX,
};
use super::record::{Closed, Member, Poll, PollId, Row, Settled, Why};
use super::roles::{Office, Server};
use crate::cluster::Service;
use crate::paxos::ClientId;
use crate::rsm::{Archive, Context, Guard, StateMachine, TableUsage};
use crate::wire::codec;

/// The state of the poll service: the joined names, and the polls that are not archived yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Polls {
    joined: BTreeMap<Bytes, Member>,
    /// The names of the joined clients, by session.
    names: BTreeMap<ClientId, Bytes>,
    /// All polls that are not in the archive: consecutive ids up to `last`.
    polls: BTreeMap<PollId, Poll>,
    last: PollId,
    roles: Office,
    /// Whether version 2 is active. The replies and states of version 1 never change.
    has_reserve: bool,
    /// The session that has opened each of `polls`. Version 1 records none.
    openers: BTreeMap<PollId, ClientId>,
}

impl StateMachine for Polls {
    fn service(&self) -> &'static str {
        Service::Poll.name()
    }

    fn newest_version(&self) -> u32 {
        Polls::RESERVE_VERSION
    }

    fn activate(&mut self, version: u32) {
        assert_eq!(version, Polls::RESERVE_VERSION, "only known versions are activated");
        self.has_reserve = true;
    }

    /// Clients may join only under their own name. Only members and admins may change the roles.
    fn guard(&self) -> Guard {
        |caller, command| match Ask::decode(command) {
            Some(Ask::Join { name } | Ask::Confirm { name, .. }) => caller.may_speak_as(&name),
            Some(Ask::Preside { .. } | Ask::Attend { .. } | Ask::Dismiss { .. })
                if !caller.is_member =>
            {
                caller.must_be_admin_to("change the poll service's primary and backup servers")
            }
            _ => Ok(()),
        }
    }

    fn adds_history(&self, command: &[u8]) -> bool {
        matches!(Ask::decode(command), Some(Ask::Open { .. }))
    }

    fn tables(&self) -> Vec<TableUsage> {
        vec![
            TableUsage::new("poll_clients", self.joined.len(), NAMES_MAX),
            TableUsage::new("unarchived_polls", self.polls.len(), UNSETTLED_MAX),
        ]
    }

    fn is_owner(&self, session: ClientId) -> bool {
        self.names.contains_key(&session)
    }

    /// Applies an [`Ask`], replies with a [`Said`], and notifies other sessions with [`Told`].
    fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        let said = match Ask::decode(command) {
            Some(Ask::Join { name }) => self.join(context, name),
            Some(Ask::Leave) => self.leave(context.session),
            Some(Ask::Open { question, for_ms }) => self.open(context, question, for_ms),
            Some(Ask::Vote { poll, yes }) => self.vote(context, poll, yes),
            Some(Ask::Close { poll }) => self.close_by_hand(context, poll),
            Some(Ask::Confirm { name, up_to }) => self.confirm(context.session, &name, up_to),
            Some(Ask::Preside { server, view }) => self.set_primary(context, server, view),
            Some(Ask::Attend { server, view }) => {
                let has_changed = self.roles.add_backup(server, view, context.at);
                self.announce(context, has_changed)
            }
            Some(Ask::Dismiss { id, view }) => {
                let has_changed = self.roles.remove_backup(id, view);
                self.announce(context, has_changed)
            }
            None => Said::Unreadable,
        };
        self.settle(context);
        codec::encode(&said)
    }

    fn end(&mut self, context: &mut Context<'_>) {
        self.leave(context.session);
    }

    fn deadline(&self) -> Option<u64> {
        let open = self.polls.values().filter(|poll| poll.closed.is_none());
        open.filter_map(|poll| poll.closes_ms).min()
    }

    /// Closes all polls whose deadline has passed.
    fn wake(&mut self, context: &mut Context<'_>) {
        let is_due = |poll: &&Poll| poll.closes_ms.is_some_and(|closes| closes <= context.time_ms);
        let open = self.polls.values().filter(|poll| poll.closed.is_none());
        let due: Vec<PollId> = open.filter(is_due).map(|poll| poll.id).collect();
        for poll in due {
            self.close(context, poll, Why::Deadline);
        }
        self.settle(context);
    }

    fn set_time_back(&mut self, from_ms: u64, to_ms: u64) {
        for poll in self.polls.values_mut().filter(|poll| poll.closed.is_none()) {
            poll.opened_ms = poll.opened_ms.min(to_ms);
            poll.closes_ms = poll.closes_ms.map(|at_ms| at_ms.saturating_sub(from_ms - to_ms));
        }
    }

    /// Answers a [`Question`](super::Question) with an [`Answer`](super::Answer).
    fn query(&self, query: &[u8], archive: &Archive) -> Vec<u8> {
        self.query_in(query, archive)
    }

    fn check_cut(&self) -> Result<(), String> {
        Err("the poll service does not support retention, because clients may still need old poll \
             results"
            .to_owned())
    }

    fn snapshot(&self) -> Vec<u8> {
        let mut snapshot = codec::encode(&(&self.joined, &self.polls, self.last, &self.roles));
        // Version 1 has no openers, and its snapshot ends here.
        if !self.openers.is_empty() {
            codec::encode_into(&mut snapshot, &self.openers);
        }
        snapshot
    }

    fn restore(&mut self, snapshot: &[u8]) {
        self.try_restore(snapshot).expect("a snapshot of the poll service");
    }

    fn try_restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        type Held = (BTreeMap<Bytes, Member>, BTreeMap<PollId, Poll>, PollId, Office);
        let of_v1: Held = codec::decode_prefix(snapshot).map_err(|error| error.to_string())?;
        let openers = match &snapshot[codec::length(&of_v1)..] {
            [] => BTreeMap::new(),
            rest => codec::decode(rest).map_err(|error| error.to_string())?,
        };
        let (joined, polls, last, roles) = of_v1;
        let names = joined.iter().map(|(name, member)| (member.session, name.clone())).collect();
        *self = Polls { joined, names, polls, last, roles, has_reserve: self.has_reserve, openers };
        Ok(())
    }
}

impl Polls {
    fn join(&mut self, context: &mut Context<'_>, name: Bytes) -> Said {
        let is_full = self.joined.len() >= NAMES_MAX && !self.names.contains_key(&context.session);
        let cases = [
            (name.is_empty(), Refusal::EmptyName),
            (name.len() > NAME_BYTES_MAX, Refusal::LongName),
            (is_full && !self.joined.contains_key(&name), Refusal::TooManyNames),
        ];
        if let Some(refusal) = refusal(&cases) {
            return Said::Refused(refusal);
        }
        if self.names.get(&context.session) == Some(&name) {
            return Said::Joined;
        }
        self.leave(context.session);
        let former = self.joined.get(&name);
        let confirmed = former.map_or(PollId(0), |member| member.confirmed);
        if let Some(former) = former.map(|member| member.session) {
            self.names.remove(&former);
            context.notify(former, codec::encode(&Told::TakenOver));
        }
        self.joined.insert(name.clone(), Member { session: context.session, confirmed });
        self.names.insert(context.session, name);
        Said::Joined
    }

    fn leave(&mut self, session: ClientId) -> Said {
        if let Some(name) = self.names.remove(&session) {
            self.joined.remove(&name);
        }
        Said::Left
    }

    fn open(&mut self, context: &mut Context<'_>, question: Bytes, for_ms: Option<u64>) -> Said {
        let cases = [
            (question.is_empty(), Refusal::EmptyQuestion),
            (question.len() > QUESTION_BYTES_MAX, Refusal::LongQuestion),
            (for_ms.is_some_and(|for_ms| for_ms > FOR_MS_MAX), Refusal::LongTime),
            (!self.has_room_for_poll(context.session), Refusal::TooManyPolls),
        ];
        if let Some(refusal) = refusal(&cases) {
            return Said::Refused(refusal);
        }
        self.last = PollId(self.last.0 + 1);
        let (id, opened_ms, asked) = (self.last, context.time_ms, self.joined.len() as u64);
        let closes_ms = for_ms.map(|for_ms| opened_ms.saturating_add(for_ms));
        let answers = self.joined.keys().map(|name| (name.clone(), None)).collect();
        let poll = Poll { id, question, opened_ms, closes_ms, answers, closed: None };
        let notice = poll.asked_of_all();
        self.polls.insert(id, poll);
        if self.has_reserve {
            self.openers.insert(id, context.session);
        }
        self.notify_all(context, &notice);
        if asked == 0 {
            self.close(context, id, Why::Answered);
        }
        Said::Opened { poll: id, asked, closes_ms }
    }

    fn vote(&mut self, context: &mut Context<'_>, id: PollId, yes: bool) -> Said {
        let Some(name) = self.names.get(&context.session) else { return Said::NotJoined };
        let Some(poll) = self.polls.get_mut(&id) else { return self.gone(id) };
        if poll.closed.is_some() {
            return Said::Closed { poll: id, tally: poll.tally() };
        }
        let Some(answer) = poll.answers.get_mut(name) else { return Said::NotAsked };
        if let Some(yes) = *answer {
            return Said::Recorded { poll: id, yes };
        }
        *answer = Some(yes);
        let (voted, asked) = (poll.voted(), poll.asked());
        let notice = Told::Voted { poll: id, voted, asked }.encode();
        for member in poll.answers.keys().filter_map(|name| self.joined.get(name)) {
            context.notify(member.session, notice.to_vec());
        }
        if voted == asked {
            self.close(context, id, Why::Answered);
        }
        Said::Recorded { poll: id, yes }
    }

    fn close_by_hand(&mut self, context: &mut Context<'_>, id: PollId) -> Said {
        let Some(poll) = self.polls.get(&id) else { return self.gone(id) };
        if poll.closed.is_none() {
            self.close(context, id, Why::ByHand);
        }
        Said::Closed { poll: id, tally: self.polls.get(&id).and_then(Poll::tally) }
    }

    fn confirm(&mut self, session: ClientId, name: &Bytes, up_to: PollId) -> Said {
        let member = self.joined.get_mut(name).filter(|member| member.session == session);
        let Some(member) = member else { return Said::NotJoined };
        member.confirmed = member.confirmed.max(up_to.min(self.last));
        Said::Confirmed
    }

    /// Records a new primary, and repeats all notices that the former primary may not have sent.
    fn set_primary(&mut self, context: &mut Context<'_>, server: Server, view: u64) -> Said {
        let has_changed = self.roles.set_primary(server, view);
        let said = self.announce(context, has_changed);
        for poll in self.polls.values().filter(|_| has_changed) {
            self.notify_again(context, poll);
        }
        said
    }

    fn announce(&self, context: &mut Context<'_>, has_changed: bool) -> Said {
        if has_changed {
            self.notify_all(context, &Told::Office(self.roles.clone()));
        }
        Said::Office(self.roles.clone())
    }

    /// Repeats the notice of a poll. An open poll is announced to its voters. The result of a
    /// closed poll goes to all members that have not confirmed it.
    fn notify_again(&self, context: &mut Context<'_>, poll: &Poll) {
        let notice = poll.tally().map_or_else(|| poll.asked_of_all(), Told::Result).encode();
        for (name, member) in &self.joined {
            let concerns = match poll.closed {
                Some(_) => member.confirmed < poll.id,
                None => poll.answers.contains_key(name),
            };
            if concerns {
                context.notify(member.session, notice.to_vec());
            }
        }
    }

    /// Returns the reply for a poll that is not in memory: either archived or nonexistent.
    fn gone(&self, id: PollId) -> Said {
        if id == PollId(0) || id > self.last {
            return Said::NoSuchPoll;
        }
        Said::Closed { poll: id, tally: None }
    }

    /// Closes a poll. The answers at this point are final.
    fn close(&mut self, context: &mut Context<'_>, id: PollId, why: Why) {
        let Some(poll) = self.polls.get_mut(&id) else { return };
        poll.closed = Some(Closed { at_ms: context.time_ms, why });
        if let Some(tally) = poll.tally() {
            self.notify_all(context, &Told::Result(tally));
        }
    }

    /// Archives the closed polls that precede the first open poll. A slot has only one archive
    /// entry, so polls that do not fit wait for the next slot.
    fn settle(&mut self, context: &mut Context<'_>) {
        let (mut settled, mut bytes) = (Vec::new(), 0);
        while let Some(first) = self.polls.first_entry().filter(|it| it.get().closed.is_some()) {
            let length = codec::encode(first.get()).len();
            if !settled.is_empty() && bytes + length > ENTRY_BYTES_MAX {
                break;
            }
            bytes += length;
            self.openers.remove(first.key());
            settled.push(first.remove());
        }
        if !settled.is_empty() {
            context.archive.append(context.at, Settled(settled).encode());
        }
    }

    /// Returns the id of the last archived poll. All earlier polls are archived too.
    fn settled(&self) -> PollId {
        self.polls.keys().next().map_or(self.last, |first| PollId(first.0 - 1))
    }

    fn notify_all(&self, context: &mut Context<'_>, notice: &Told) {
        let notice = notice.encode();
        self.joined.values().for_each(|member| context.notify(member.session, notice.to_vec()));
    }
}

fn refusal(cases: &[(bool, Refusal)]) -> Option<Refusal> {
    cases.iter().find_map(|(is_so, refusal)| is_so.then_some(*refusal))
}
