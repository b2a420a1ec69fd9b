//! The rules that version 2 adds to the polls of the room: one vote per browser, and hidden polls.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::super::hashed::{HashedMap, hash_of};
use super::{RoomPolls, Vote};
use crate::rsm::{Context, HashFunction};
use crate::services::all::messages::{ClosedBy, PollId};
use crate::services::all::moderation::Author;
use crate::services::all::{ClaimId, Poll, Refusal, SecretHash};

/// The tables of version 2.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PollTables {
    /// The folded name under which a browser has voted in an open poll.
    browsers: HashedMap<(PollId, SecretHash), Bytes>,
    /// The asker's claim of each visible poll of version 2, since `apply` cannot read closed polls.
    askers: HashedMap<PollId, ClaimId>,
    hidden: HashedMap<PollId, ()>,
}

impl PollTables {
    pub(crate) fn hash(&self, function: HashFunction) -> u64 {
        hash_of(&[
            self.browsers.hash(function),
            self.askers.hash(function),
            self.hidden.hash(function),
        ])
    }

    pub(super) fn forget_browsers(&mut self, id: PollId) {
        let rows = self.browsers.range((id, SecretHash([0; 32]))..=(id, SecretHash([u8::MAX; 32])));
        for key in rows.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.browsers.remove(&key);
        }
    }
}

impl RoomPolls {
    /// Ties the votes of version 1 to their browsers. `browser_of` takes a name and its claim.
    pub(crate) fn activate(&mut self, browser_of: impl Fn(&Bytes, ClaimId) -> Option<SecretHash>) {
        for ((id, name), vote) in self.votes.iter() {
            if let Some(browser) = vote.claim.and_then(|claim| browser_of(name, claim)) {
                self.tables.browsers.insert((*id, browser), name.clone());
            }
        }
    }

    /// Drops the rows of the polls that a cut of the history has removed.
    pub(crate) fn cut_tables(&mut self) {
        let is_known = |id: &PollId| self.open.contains_key(id) || self.closed.contains_key(id);
        self.tables.askers.retain(|id, _| is_known(id));
        self.tables.hidden.retain(|id, ()| is_known(id));
    }

    pub(crate) fn record_asker(&mut self, poll: &Poll) {
        if let Some(claim) = poll.claim {
            self.tables.askers.insert(poll.id, claim);
        }
    }

    /// Marks a new poll as a moderator's, in the state and in its event.
    pub(crate) fn mark(&mut self, poll: &mut Poll) {
        poll.claim = poll.claim.map(ClaimId::marked);
        if let Some((_, asker)) = self.open.remove(&poll.id) {
            self.open.insert(poll.id, (poll.clone(), asker));
        }
    }

    pub(crate) fn record_browser(&mut self, id: PollId, name: &Bytes, of: SecretHash) {
        self.tables.browsers.insert((id, of), name.clone());
    }

    /// Returns the choice of a browser in an open poll, under any name.
    pub(crate) fn choice_of(&self, browser: SecretHash, id: PollId) -> Option<u8> {
        let name = self.tables.browsers.get(&(id, browser))?;
        Some(self.votes.get(&(id, name.clone()))?.choice)
    }

    pub(crate) fn votes_of_browser(&self, browser: SecretHash) -> Vec<(PollId, u8)> {
        self.open.keys().filter_map(|id| Some((*id, self.choice_of(browser, *id)?))).collect()
    }

    /// Returns the claim under which an open poll was asked.
    pub(crate) fn claim_of(&self, id: PollId) -> Option<ClaimId> {
        self.open.get(&id)?.0.asker_claim()
    }

    /// Returns the open polls of these authors, and then their known closed polls, newest first.
    pub(crate) fn asked_by(&self, authors: &BTreeSet<&Author>) -> Vec<PollId> {
        let open = self.all_open().filter(|it| authors.contains(&Author::new(it.claim, &it.asker)));
        let closed = self.tables.askers.iter().rev().filter(|(id, claim)| {
            authors.contains(&Author::Claim(**claim)) && !self.open.contains_key(*id)
        });
        open.map(|poll| poll.id).chain(closed.map(|(id, _)| *id)).collect()
    }

    /// Hides a poll. An open poll closes without a result.
    pub(crate) fn hide(&mut self, context: &Context<'_>, id: PollId) -> Result<(), Refusal> {
        if !self.open.contains_key(&id) && !self.closed.contains_key(&id) {
            return Err(Refusal::NoSuchPoll);
        }
        self.close(context, &[id], ClosedBy::Moderator);
        self.tables.askers.remove(&id);
        self.tables.hidden.insert(id, ());
        Ok(())
    }

    pub(crate) fn is_hidden(&self, id: PollId) -> bool {
        self.tables.hidden.contains_key(&id)
    }

    /// Deletes the votes in open polls whose folded name and claim `is_chosen` selects.
    pub(crate) fn delete_votes(&mut self, is_chosen: impl Fn(&Bytes, Option<ClaimId>) -> bool) {
        let votes =
            self.votes.iter().filter(|((_, name), Vote { claim, .. })| is_chosen(name, *claim));
        let deleted = votes.map(|(key, _)| key.clone()).collect();
        self.delete(&deleted);
    }

    /// Deletes the votes that these browsers have cast in open polls.
    pub(crate) fn delete_votes_of(&mut self, browsers: &BTreeSet<SecretHash>) {
        let rows = self.tables.browsers.iter().filter(|((_, of), _)| browsers.contains(of));
        let deleted = rows.map(|((id, _), name)| (*id, name.clone())).collect();
        self.delete(&deleted);
    }

    /// Deletes the votes with these polls and folded names.
    fn delete(&mut self, deleted: &BTreeSet<(PollId, Bytes)>) {
        for key in deleted {
            self.votes.remove(key);
            if let Some((mut poll, asker)) = self.open.remove(&key.0) {
                poll.voted -= 1;
                self.open.insert(key.0, (poll, asker));
            }
        }
        let rows = self.tables.browsers.iter();
        let stale = rows.filter(|((id, _), name)| deleted.contains(&(*id, (*name).clone())));
        for key in stale.map(|(key, _)| *key).collect::<Vec<_>>() {
            self.tables.browsers.remove(&key);
        }
    }
}
