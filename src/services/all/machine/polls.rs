//! The polls of the room.
//!
//! The state holds the open polls with their votes. A closed poll is an archive entry without its
//! votes, and the state keeps only the slot of that entry.

mod moderated;

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(super) use self::moderated::PollTables;
use super::super::messages::{
    CHOICE_BYTES_MAX, CHOICES_MAX, ClosedBy, FOR_MS_MAX, NewPoll, OPEN_POLLS_MAX,
    OPEN_POLLS_PER_NAME_MAX, Outcome, PAGE_ITEMS_MAX, PAGE_POLLS_MAX, PollId, QUESTION_BYTES_MAX,
    VOTES_MAX,
};
use super::super::{Actor, ClaimId, Event, Name, Poll, Refusal};
use super::hashed::{CompactMap, HashedMap, hash_of};
use crate::paxos::Slot;
use crate::rsm::{Archive, Context, HashFunction};

/// The higher limit on open polls, which applies to moderators.
const PRIVILEGED_MAX: usize = OPEN_POLLS_MAX + OPEN_POLLS_MAX / 4;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct RoomPolls {
    /// The open polls, each with the folded name of its asker.
    open: HashedMap<PollId, (Poll, Bytes)>,
    /// The votes in open polls, by poll and folded name.
    votes: HashedMap<(PollId, Bytes), Vote>,
    /// The slot of the archive entry of each closed poll.
    closed: CompactMap<PollId, Slot>,
    #[serde(skip)]
    pub(super) tables: PollTables,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Vote {
    claim: Option<ClaimId>,
    choice: u8,
}

impl RoomPolls {
    pub(super) fn open(
        &mut self,
        context: &Context<'_>,
        (by, claim): (&Actor, Option<ClaimId>),
        new: NewPoll,
    ) -> Result<Poll, Refusal> {
        by.name.check()?;
        check(&new)?;
        let own = self.open.values().filter(|(_, asker)| *asker == by.name.folded).count();
        if !by.is_moderator && own >= OPEN_POLLS_PER_NAME_MAX {
            return Err(Refusal::PollQuota);
        }
        if self.open.len() >= if by.is_moderator { PRIVILEGED_MAX } else { OPEN_POLLS_MAX } {
            return Err(Refusal::TooManyPolls);
        }
        let poll = Poll {
            id: PollId(self.last() + 1),
            slot: context.at,
            asker: by.name.shown.clone(),
            claim,
            question: new.question,
            choices: new.choices,
            opened_ms: context.time_ms,
            closes_ms: new.for_ms.map(|for_ms| context.time_ms.saturating_add(for_ms)),
            voted: 0,
            outcome: None,
        };
        self.open.insert(poll.id, (poll.clone(), by.name.folded.clone()));
        Ok(poll)
    }

    /// Records a vote. Returns the recorded choice, and the event if the vote is new.
    pub(super) fn vote(
        &mut self,
        now_ms: u64,
        (name, claim): (&Name, Option<ClaimId>),
        id: PollId,
        choice: u8,
    ) -> Result<(u8, Option<Event>), Refusal> {
        name.check()?;
        let (mut poll, asker) = self.open_poll(id)?.cloned().ok_or(Refusal::PollClosed)?;
        let key = (id, name.folded.clone());
        match self.votes.get(&key) {
            Some(vote) if claim.is_some() && vote.claim == claim => return Ok((vote.choice, None)),
            Some(_) => return Err(Refusal::NameHasVoted),
            None if is_due(&poll, now_ms) => return Err(Refusal::PollClosed),
            None if usize::from(choice) >= poll.labels().len() => {
                return Err(Refusal::NoSuchChoice);
            }
            None if self.votes.len() >= VOTES_MAX => return Err(Refusal::TooManyVotes),
            None => self.votes.insert(key, Vote { claim, choice }),
        }
        poll.voted += 1;
        let event = Event::Voted { poll: id, voted: poll.voted };
        self.open.insert(id, (poll, asker));
        Ok((choice, Some(event)))
    }

    /// Closes a poll for its asker or a moderator. Returns no event if the poll was already closed.
    /// `claim` is the result of checking the actor's name.
    pub(super) fn close_by_hand(
        &mut self,
        context: &Context<'_>,
        (by, claim): (&Actor, Result<Option<ClaimId>, Refusal>),
        id: PollId,
    ) -> Result<Option<Event>, Refusal> {
        let Some((poll, asker)) = self.open_poll(id)? else { return Ok(None) };
        let closed_by = match *asker == by.name.folded && claim == Ok(poll.asker_claim()) {
            true => ClosedBy::Asker,
            false if by.is_moderator => ClosedBy::Moderator,
            false => return Err(Refusal::NotAsker),
        };
        Ok(self.close(context, &[id], closed_by))
    }

    /// Closes all polls whose deadline has passed. Returns their event, if any poll closed.
    pub(super) fn close_due(&mut self, context: &Context<'_>) -> Option<Event> {
        let due = self.all_open().filter(|poll| is_due(poll, context.time_ms));
        let due: Vec<PollId> = due.map(|poll| poll.id).collect();
        self.close(context, &due, ClosedBy::Deadline)
    }

    /// Moves the times of the open polls back with log time.
    pub(super) fn set_time_back(&mut self, from_ms: u64, to_ms: u64) {
        for (mut poll, asker) in self.open.values().cloned().collect::<Vec<_>>() {
            poll.opened_ms = poll.opened_ms.min(to_ms);
            poll.closes_ms = poll.closes_ms.map(|at_ms| at_ms.saturating_sub(from_ms - to_ms));
            self.open.insert(poll.id, (poll, asker));
        }
    }

    pub(super) fn deadline(&self) -> Option<u64> {
        self.all_open().filter_map(|poll| poll.closes_ms).min()
    }

    /// Returns the choices in open polls that were made under this claim of a name.
    pub(super) fn votes_of(&self, name: &Name, claim: ClaimId) -> Vec<(PollId, u8)> {
        let own = |id: &PollId| {
            let vote = self.votes.get(&(*id, name.folded.clone()))?;
            (vote.claim == Some(claim)).then_some((*id, vote.choice))
        };
        self.open.keys().filter_map(own).collect()
    }

    pub(super) fn all_open(&self) -> impl Iterator<Item = &Poll> {
        self.open.values().map(|(poll, _)| poll)
    }

    /// Returns a poll, open or closed.
    pub(super) fn find(&self, id: PollId, archive: &Archive) -> Option<Poll> {
        if let Some((poll, _)) = self.open.get(&id) {
            return Some(poll.clone());
        }
        let slot = self.closed.get(&id).filter(|slot| **slot >= archive.first())?;
        let (_, entry) = archive.page(*slot, 0).pop()?;
        let Event::Closed(polls) = Event::decode(&entry)? else { return None };
        polls.into_iter().find(|poll| poll.id == id)
    }

    /// Returns a page of the visible polls below an id, newest first.
    pub(super) fn page(
        &self,
        before: Option<PollId>,
        archive: &Archive,
        is_visible: impl Fn(&Poll) -> bool,
    ) -> Vec<Poll> {
        let end = before.unwrap_or(PollId(u64::MAX));
        let closed = self.closed.range(..end).rev().filter(|(_, slot)| **slot >= archive.first());
        // Only its entry shows that a closed poll of version 1 or of a guest is hidden.
        let closed = closed.map(|(id, _)| *id).filter(|id| !self.is_hidden(*id));
        let mut ids: BTreeSet<_> = closed.take(PAGE_ITEMS_MAX).collect();
        ids.extend(self.open.range(..end).map(|(id, _)| *id));
        let polls = ids.iter().rev().filter_map(|id| self.find(*id, archive));
        polls.filter(is_visible).take(PAGE_POLLS_MAX).collect()
    }

    /// Forgets the polls that closed below a slot. The newest id stays, so that none is used again.
    pub(super) fn cut(&mut self, first: Slot) {
        let last = self.last();
        self.closed.retain(|id, slot| *slot >= first || id.0 == last);
    }

    /// Returns the numbers of open polls, of their votes, and of closed polls.
    pub(super) fn counts(&self) -> (usize, usize, usize) {
        (self.open.len(), self.votes.len(), self.closed.len())
    }

    pub(super) fn hash(&self, function: HashFunction) -> u64 {
        hash_of(&[self.open.hash(function), self.votes.hash(function), self.closed.hash(function)])
    }

    /// The id of the newest poll, or 0.
    fn last(&self) -> u64 {
        self.open.keys().next_back().max(self.closed.keys().next_back()).map_or(0, |id| id.0)
    }

    /// Returns an open poll with its asker, or `None` if the poll is closed.
    fn open_poll(&self, id: PollId) -> Result<Option<&(Poll, Bytes)>, Refusal> {
        let exists = (1..=self.last()).contains(&id.0);
        if exists { Ok(self.open.get(&id)) } else { Err(Refusal::NoSuchPoll) }
    }

    /// Closes these polls, tallying and dropping their votes. The caller must archive the event.
    fn close(&mut self, context: &Context<'_>, ids: &[PollId], by: ClosedBy) -> Option<Event> {
        let mut polls = Vec::new();
        for id in ids {
            let Some((poll, _)) = self.open.remove(id) else { continue };
            let mut counts = vec![0; poll.labels().len()];
            let votes = self.votes.range((*id, Bytes::new())..(PollId(id.0 + 1), Bytes::new()));
            let voters: Vec<_> = votes.map(|(key, _)| key.clone()).collect();
            for vote in voters.iter().filter_map(|key| self.votes.remove(key)) {
                counts[usize::from(vote.choice)] += 1;
            }
            self.tables.forget_browsers(*id);
            self.closed.insert(*id, context.at);
            let outcome = Some(Outcome { closed_ms: context.time_ms, closed_by: by, counts });
            polls.push(Poll { outcome, ..poll });
        }
        (!polls.is_empty()).then_some(Event::Closed(polls))
    }
}

fn is_due(poll: &Poll, now_ms: u64) -> bool {
    poll.closes_ms.is_some_and(|closes_ms| closes_ms <= now_ms)
}

/// Returns the first rule that a new poll breaks.
fn check(NewPoll { question, choices, for_ms }: &NewPoll) -> Result<(), Refusal> {
    let texts: BTreeSet<&str> = choices.iter().map(|choice| choice.trim_ascii()).collect();
    let is_long = choices.iter().any(|choice| choice.len() > CHOICE_BYTES_MAX);
    let cases = [
        (question.trim_ascii().is_empty(), Refusal::EmptyQuestion),
        (question.len() > QUESTION_BYTES_MAX, Refusal::LongQuestion),
        (choices.len() == 1 || choices.len() > CHOICES_MAX, Refusal::ChoiceCount),
        (is_long || texts.contains("") || texts.len() < choices.len(), Refusal::BadChoice),
        (for_ms.is_some_and(|for_ms| !(1..=FOR_MS_MAX).contains(&for_ms)), Refusal::BadDuration),
    ];
    cases.into_iter().find(|(is_so, _)| *is_so).map_or(Ok(()), |(_, refusal)| Err(refusal))
}
