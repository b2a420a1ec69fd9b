//! The room: applies its commands and answers its queries.
//!
//! Each command checks all its rules before it changes anything, and yields at most one event.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::super::messages::{HIDDEN_MAX, IdempotencyKey, NewPoll, PAGE_ITEMS_MAX, PollId};
use super::super::{
    Actor, Answer, ClaimId, Command, Event, Line, Member, Name, Poll, Query, Refusal, Reply,
};
use super::expiry_clock::ExpiryClock;
use super::hashed::hash_of;
use super::history::History;
use super::keys::{KeyUse, Keys};
use super::moderation::Moderation;
use super::names::Names;
use super::polls::RoomPolls;
use crate::paxos::Slot;
use crate::rsm::{Archive, Context, HashFunction};
use crate::services::chat::PAGE_BYTES_MAX;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Room {
    pub(super) history: History,
    pub(super) names: Names,
    pub(super) polls: RoomPolls,
    pub(super) keys: Keys,
    #[serde(skip)]
    pub(super) moderation: Moderation,
    #[serde(skip)]
    pub(super) expiry_clock: ExpiryClock,
}

/// The reply to a command, and its archive entry.
pub(super) type Applied = Result<(Reply, Option<Event>), Refusal>;

impl Room {
    /// Applies a command of version 1. The caller archives the event.
    pub(super) fn apply(&mut self, context: &Context<'_>, command: Command) -> Applied {
        let at = context.at;
        match command {
            Command::Say { by, key, text } => self.say(context, by, key, text),
            Command::Claim { by } => self.member(at, &by, self.names.check_claim(&by, at)?),
            Command::Identify { by } => {
                self.member(at, &by, self.names.check(&by, at)?.ok_or(Refusal::NotClaimed)?)
            }
            Command::Free { by, name } => self.free(&by, &name),
            Command::Block { by, name } => self.block(&by, name),
            Command::Moderate { .. } => Err(Refusal::Unreadable),
            Command::Hide { by, line, claim } => self.hide(&by, line, claim),
            Command::Open { by, key, poll } => self.open(context, &by, key, poll),
            Command::Vote { by, poll, choice } => {
                let claim = self.names.check(&by, at)?;
                let (choice, event) =
                    self.polls.vote(context.time_ms, (&by.name, claim), poll, choice)?;
                self.names.record(&by, claim, at);
                Ok((Reply::Voted { choice }, event))
            }
            Command::Close { by, poll } => {
                let claim = self.names.check(&by, at);
                Ok((Reply::Done, self.polls.close_by_hand(context, (&by, claim), poll)?))
            }
        }
    }

    pub(super) fn answer(&self, query: Query, archive: &Archive) -> Answer {
        let Room { history, names, polls, .. } = self;
        let is_visible = |poll: &Poll| !self.is_hidden(poll);
        match query {
            Query::Before { before, limit } => {
                Answer::Lines(history.before(before, limit, None, archive))
            }
            Query::From { from, limit } => Answer::Lines(history.from(from, limit, archive)),
            Query::Search { term, before, limit } => {
                Answer::Lines(history.before(before, limit, Some(&term), archive))
            }
            Query::Poll(id) => {
                Answer::Polls(polls.find(id, archive).into_iter().filter(is_visible).collect())
            }
            Query::OpenPolls => Answer::Polls(polls.all_open().cloned().collect()),
            Query::Polls { before } => Answer::Polls(polls.page(before, archive, is_visible)),
            Query::Names { after } => Answer::Names(
                names.page(after).into_iter().map(|it| (it.name, it.holder)).collect(),
            ),
            Query::NameRows { after } => Answer::NameRows(names.page(after)),
            Query::BrowserRows { after } => Answer::BrowserRows(names.page_with_browsers(after)),
            Query::HiddenAuthors { from, after } => {
                Answer::HiddenAuthors(history.authors_hidden(from, after))
            }
            Query::Settings => Answer::Settings(self.settings()),
            Query::Events { from, limit } => self.events(from, limit, archive),
            Query::Hidden { from } => {
                let hidden = history.hidden.range(from..).take(PAGE_ITEMS_MAX);
                Answer::Hidden(hidden.map(|(slot, ())| *slot).collect())
            }
        }
    }

    /// Shrinks the tables that refer to the history below a slot.
    pub(super) fn cut(&mut self, first: Slot) {
        if self.history.hidden.range(..first).next().is_some() {
            self.names.reset_hidden();
        }
        self.history.cut(first);
        self.polls.cut(first);
        self.cut_tables(first);
    }

    pub(super) fn hash(&self, function: HashFunction) -> u64 {
        hash_of(&[
            self.history.hash(function),
            self.names.hash(function),
            self.polls.hash(function),
            self.keys.hash(),
        ])
    }

    /// Returns the first lines from a slot on, and the events among them that hide lines.
    fn events(&self, from: Slot, limit: u32, archive: &Archive) -> Answer {
        let (limit, end) = ((limit as usize).clamp(1, PAGE_ITEMS_MAX), self.history.end());
        let (mut events, mut next) = (Vec::new(), end.max(from));
        for (slot, entry) in archive.page(from, PAGE_BYTES_MAX) {
            if slot >= end || events.len() == limit {
                break;
            }
            let event = Event::decode(&self.history.shown(slot, entry));
            let event = event.filter(|it| {
                matches!(it, Event::Line(_) | Event::Hidden { .. } | Event::Removed(_))
            });
            events.extend(event.map(|event| (slot, event)));
            next = slot.next();
        }
        Answer::Events { events, next, end }
    }

    fn say(
        &mut self,
        context: &Context<'_>,
        by: Actor,
        key: Option<IdempotencyKey>,
        text: Bytes,
    ) -> Applied {
        let (at, now_ms) = (context.at, context.time_ms);
        let key = key.map(|key| KeyUse::new(key, &by.name, &("line", &text)));
        // A retry gets the original reply, even if the name was blocked since.
        if let Some(slot) = self.first_result(key, now_ms)? {
            return Ok((Reply::Said { slot: Slot(slot), is_repeat: true }, None));
        }
        let claim = self.names.check(&by, at)?;
        self.names.record(&by, claim, at);
        self.record_key(key, at.0, now_ms);
        let line = Line { time_ms: Some(now_ms), claim, sender: by.name.shown, text: Some(text) };
        Ok((Reply::Said { slot: at, is_repeat: false }, Some(Event::Line(line))))
    }

    fn open(
        &mut self,
        context: &Context<'_>,
        by: &Actor,
        key: Option<IdempotencyKey>,
        new: NewPoll,
    ) -> Applied {
        let key = key.map(|key| KeyUse::new(key, &by.name, &("poll", &new)));
        if let Some(id) = self.first_result(key, context.time_ms)? {
            return Ok((Reply::Opened { poll: PollId(id), is_repeat: true }, None));
        }
        let claim = self.names.check(by, context.at)?;
        let poll = self.polls.open(context, (by, claim), new)?;
        self.names.record(by, claim, context.at);
        self.record_key(key, poll.id.0, context.time_ms);
        Ok((Reply::Opened { poll: poll.id, is_repeat: false }, Some(Event::Opened(poll))))
    }

    /// Returns the original result of a command whose key is known.
    pub(super) fn first_result(
        &mut self,
        key: Option<KeyUse>,
        log_ms: u64,
    ) -> Result<Option<u64>, Refusal> {
        key.map_or(Ok(None), |key| self.keys.check(key, self.expiry_clock.now_ms(log_ms)))
    }

    pub(super) fn record_key(&mut self, key: Option<KeyUse>, result: u64, log_ms: u64) {
        if let Some(key) = key {
            self.keys.insert(key, result, self.expiry_clock.start_ms(log_ms));
        }
    }

    fn member(&mut self, at: Slot, by: &Actor, claim: ClaimId) -> Applied {
        self.names.record(by, Some(claim), at);
        let name = self.names.shown(&by.name).cloned().unwrap_or_default();
        let votes = self.polls.votes_of(&by.name, claim);
        Ok((Reply::Member(Member { name, claim, votes }), None))
    }

    fn free(&mut self, by: &Actor, name: &Name) -> Applied {
        let Some(shown) = self.names.shown(name).cloned() else { return Ok((Reply::Done, None)) };
        let claim = self.names.claim_of(name);
        if !by.is_moderator && !self.owns(by, claim) {
            return Err(Refusal::NotModerator);
        }
        self.names.free(name);
        Ok((Reply::Done, Some(Event::Revoked { name: shown, claim, is_blocked: false })))
    }

    fn block(&mut self, by: &Actor, name: Name) -> Applied {
        if !by.is_moderator {
            return Err(Refusal::NotModerator);
        }
        let claim = self.names.claim_of(&name);
        self.names.block(&name)?;
        Ok((Reply::Done, Some(Event::Revoked { name: name.shown, claim, is_blocked: true })))
    }

    fn hide(&mut self, by: &Actor, line: Slot, claim: Option<ClaimId>) -> Applied {
        if line >= self.history.end() {
            return Err(Refusal::NoSuchLine);
        }
        if !by.is_moderator && !self.owns(by, claim) {
            return Err(Refusal::NotAuthor);
        }
        if self.history.hidden.contains_key(&line) {
            return Ok((Reply::Done, None));
        }
        match (by.is_moderator, self.history.hidden.len()) {
            (true, count) if count >= 2 * HIDDEN_MAX => return Err(Refusal::HiddenReserveUsed),
            (true, _) => (),
            (false, count) if count >= HIDDEN_MAX => return Err(Refusal::TooManyHidden),
            (false, _) => self.names.count_hidden(&by.name)?,
        }
        self.history.hidden.insert(line, ());
        Ok((Reply::Done, Some(Event::Hidden { line, by_moderator: by.is_moderator })))
    }

    /// Whether `claim` is the actor's current claim; false for `None`.
    fn owns(&self, by: &Actor, claim: Option<ClaimId>) -> bool {
        claim.is_some() && self.names.own_claim(by) == Ok(claim)
    }
}
