//! The room from version 2 on: moderators' measures, and the rules that tie votes to browsers.
//!
//! The tables of version 2 are empty under version 1, so queries need not know the version.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::super::messages::{PAGE_ITEMS_MAX, PollId};
use super::super::moderation::{
    Author, HIDDEN_AUTHORS_MAX, Measure, NOTICE_BYTES_MAX, NameChange, Removal, Settings, Who,
};
use super::super::{Actor, ClaimId, Command, Event, Name, Poll, Proof, Refusal, Reply, SecretHash};
use super::hashed::{HashedMap, hash_of};
use super::polls::PollTables;
use super::room::{Applied, Room};
use super::version::Version;
use super::visitors::{Usage, Visitors};
use crate::paxos::Slot;
use crate::rsm::{Context, HashFunction};
use crate::wire::service_tag::ROOM;

/// The state of moderation that concerns neither names nor polls nor the reading of lines.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Moderation {
    restricts_polls: bool,
    notice: String,
    /// The authors of the lines that were hidden singly. Hiding an author frees these rows.
    hidden_lines: HashedMap<Slot, ClaimId>,
}

/// The part of a snapshot that version 2 adds to the room.
pub(super) type RoomTables = (Moderation, Option<Visitors>, PollTables, HashedMap<Author, Slot>);

/// A person to whom a measure applies.
struct Target {
    name: Name,
    author: Author,
    /// The row of the name; `None` for a guest, and for an author whose name was freed.
    usage: Option<Usage>,
}

impl Room {
    /// Fills the tables of version 2 from those of version 1.
    pub(super) fn activate(&mut self) {
        self.names.activate();
        let names = &self.names;
        self.polls.activate(|name, claim| {
            names.usage(name).filter(|usage| usage.claim == Some(claim))?.browser
        });
    }

    /// Returns a value that has the encoding of [`RoomTables`].
    pub(super) fn tables(&self) -> impl Serialize {
        (&self.moderation, &self.names.visitors, &self.polls.tables, &self.history.hidden_authors)
    }

    pub(super) fn restore_tables(&mut self, tables: RoomTables) {
        (self.moderation, self.names.visitors, self.polls.tables, self.history.hidden_authors) =
            tables;
    }

    pub(super) fn tables_hash(&self, function: HashFunction) -> u64 {
        let Moderation { restricts_polls, notice, hidden_lines } = &self.moderation;
        let visitors = self.names.visitors.as_ref().map(|visitors| visitors.hash(function));
        let hidden = (hidden_lines.hash(function), self.history.hidden_authors.hash(function));
        hash_of(&(restricts_polls, notice, hidden, visitors, self.polls.tables.hash(function)))
    }

    /// Shrinks the tables of version 2 that refer to the history below a slot.
    pub(super) fn cut_tables(&mut self, first: Slot) {
        self.moderation.hidden_lines.retain(|line, _| *line >= first);
        self.history.hidden_authors.retain(|_, before| *before > first);
        self.polls.cut_tables();
    }

    /// Applies a command under version 2 or later.
    pub(super) fn apply_moderated(
        &mut self,
        context: &Context<'_>,
        command: Command,
        version: Version,
    ) -> Applied {
        let by = match command {
            Command::Moderate { by, .. } if !by.is_moderator => return Err(Refusal::NotModerator),
            Command::Moderate { measure, .. } => return self.moderate(context, measure, version),
            Command::Hide { by, line, claim } => return self.hide_line(context, by, line, claim),
            Command::Close { by, poll } if by.proof == Proof::Token => {
                // The polls of a name count against its token's quota, whoever has opened them.
                let claim = self.names.check(&by, context.at).map(|_| self.polls.claim_of(poll));
                return Ok((Reply::Done, self.polls.close_by_hand(context, (&by, claim), poll)?));
            }
            Command::Open { by, .. } if self.moderation.restricts_polls && !by.is_moderator => {
                return Err(Refusal::NotModerator);
            }
            Command::Say { ref by, .. } if by.proof == Proof::None => {
                return self.apply(context, command);
            }
            Command::Say { ref by, .. }
            | Command::Claim { ref by }
            | Command::Identify { ref by }
            | Command::Open { ref by, .. }
            | Command::Vote { ref by, .. } => by.clone(),
            _ => return self.apply(context, command),
        };
        let browser = by.proof.browser();
        if let Command::Vote { poll, .. } = command
            && let Some(choice) = browser.and_then(|it| self.polls.choice_of(it, poll))
        {
            self.names.check(&by, context.at)?;
            return Ok((Reply::Voted { choice }, None));
        }
        let (mut reply, mut event) = self.apply(context, command)?;
        match (&mut reply, &mut event, browser) {
            (_, Some(Event::Line(line)), _) => {
                if by.is_moderator {
                    line.claim = line.claim.map(ClaimId::marked);
                }
                // All lines of a browser's claim have one spelling, by which readers find them.
                if let Some(shown) = browser.and_then(|_| self.names.shown(&by.name)) {
                    line.sender = shown.clone();
                }
            }
            (_, Some(Event::Opened(poll)), _) => {
                self.polls.record_asker(poll);
                if by.is_moderator && version >= Version::V3 {
                    self.polls.mark(poll);
                }
            }
            (_, Some(Event::Voted { poll, .. }), Some(browser)) => {
                self.polls.record_browser(*poll, &by.name.folded, browser);
            }
            (Reply::Member(member), _, Some(browser)) => {
                member.votes = self.polls.votes_of_browser(browser);
            }
            _ => (),
        }
        let lines = u64::from(matches!(event, Some(Event::Line(_))));
        self.names.record_use(&by.name, context.time_ms, lines);
        Ok((reply, event))
    }

    pub(super) fn settings(&self) -> Settings {
        Settings {
            is_closed: self.names.visitors.as_ref().is_some_and(|visitors| visitors.is_closed),
            restricts_polls: self.moderation.restricts_polls,
            notice: self.moderation.notice.clone(),
        }
    }

    /// Returns an archive entry for readers, without the text of a hidden line or poll.
    pub(super) fn shown(&self, slot: Slot, entry: Bytes) -> Bytes {
        if entry.first() != Some(&ROOM) {
            return self.history.shown(slot, entry);
        }
        let shown = |poll: Poll| if self.is_hidden(&poll) { poll.without_text() } else { poll };
        match Event::decode(&entry) {
            Some(Event::Opened(poll)) => Event::Opened(shown(poll)).encode(),
            Some(Event::Closed(polls)) => {
                Event::Closed(polls.into_iter().map(shown).collect()).encode()
            }
            _ => entry,
        }
    }

    pub(super) fn is_hidden(&self, poll: &Poll) -> bool {
        self.polls.is_hidden(poll.id)
            || self.history.hides(&Author::new(poll.claim, &poll.asker), poll.slot)
    }

    fn hide_line(
        &mut self,
        context: &Context<'_>,
        by: Actor,
        line: Slot,
        claim: Option<ClaimId>,
    ) -> Applied {
        let claim = claim.map(ClaimId::unmarked);
        let applied = self.apply(context, Command::Hide { by, line, claim })?;
        if let (Some(Event::Hidden { .. }), Some(claim)) = (&applied.1, claim) {
            self.moderation.hidden_lines.insert(line, claim);
        }
        Ok(applied)
    }

    fn moderate(&mut self, context: &Context<'_>, measure: Measure, version: Version) -> Applied {
        match measure {
            Measure::People { who, hides, change } => {
                let targets = self.targets(who, change)?;
                let mut removal = Removal::default();
                if hides {
                    removal = self.hide_all(context, &targets, version)?;
                }
                let mut claims = BTreeSet::from_iter(removal.claims);
                claims.extend(self.change_names(&targets, change));
                removal.claims = claims.into_iter().collect();
                return Ok((Reply::Done, Some(Event::Removed(removal))));
            }
            Measure::HidePoll(id) => {
                self.polls.hide(context, id)?;
                let removal = Removal { polls: vec![id], ..Removal::default() };
                return Ok((Reply::Done, Some(Event::Removed(removal))));
            }
            Measure::Close(is_closed) => {
                self.names.visitors.get_or_insert_default().is_closed = is_closed;
            }
            Measure::RestrictPolls(restricts) => self.moderation.restricts_polls = restricts,
            Measure::Pin(notice) if notice.len() > NOTICE_BYTES_MAX => {
                return Err(Refusal::LongNotice);
            }
            Measure::Pin(notice) => self.moderation.notice = notice,
        }
        Ok((Reply::Done, Some(Event::SettingsChanged)))
    }

    /// Looks up the people of a measure, and checks that the change of their names is possible.
    fn targets(&self, who: Who, change: Option<NameChange>) -> Result<Vec<Target>, Refusal> {
        let holder = |name: Name| self.holder(name.folded).ok_or(Refusal::NoSuchName);
        let (name, claim) = match who {
            Who::Names(names) => return names.into_iter().map(holder).collect(),
            Who::Author { name, claim } => (name, claim.map(ClaimId::unmarked)),
        };
        name.check()?;
        let row = self.names.usage(&name.folded);
        let usage = row.filter(|usage| usage.claim == claim);
        match (change, usage) {
            (None, _) | (_, Some(_)) => (),
            (Some(NameChange::Block), None) if claim.is_none() && row.is_none() => {
                self.names.check_block(&name)?;
            }
            (Some(_), None) => return Err(Refusal::AuthorLeft),
        }
        Ok(vec![Target { author: Author::new(claim, &name.shown), name, usage }])
    }

    /// Returns the holder of a claimed or blocked name.
    fn holder(&self, folded: Bytes) -> Option<Target> {
        let usage = self.names.usage(&folded)?;
        let mut name = Name { shown: Bytes::new(), folded };
        name.shown = self.names.shown(&name).cloned().unwrap_or_default();
        Some(Target { author: Author::new(usage.claim, &name.shown), name, usage: Some(usage) })
    }

    /// Returns the holders of all claimed and blocked names of these browsers.
    fn holders_in(&self, browsers: &BTreeSet<SecretHash>) -> Vec<Target> {
        let Some(visitors) = &self.names.visitors else { return Vec::new() };
        let names = browsers.iter().flat_map(|browser| visitors.all_names_of(*browser));
        names.filter_map(|name| self.holder(name.clone())).collect()
    }

    /// Frees or blocks the names of these people. Returns the claims that this may affect.
    fn change_names(
        &mut self,
        targets: &[Target],
        change: Option<NameChange>,
    ) -> BTreeSet<ClaimId> {
        let mut claims = BTreeSet::new();
        for Target { name, usage, .. } in targets {
            claims.extend(usage.and_then(|usage| usage.claim));
            match change {
                Some(NameChange::Free) => self.names.free(name),
                Some(NameChange::Block) => {
                    self.names.insert_block(name);
                    let browser = usage.and_then(|usage| usage.browser);
                    if let (Some(visitors), Some(browser)) = (&self.names.visitors, browser) {
                        claims.extend(visitors.claims_of(browser));
                    }
                }
                None => (),
            }
        }
        claims
    }

    /// Hides the lines and polls of these people, and deletes their votes in open polls.
    fn hide_all(
        &mut self,
        context: &Context<'_>,
        named: &[Target],
        version: Version,
    ) -> Result<Removal, Refusal> {
        // From version 3 on, a change of name does not keep anything of a person visible.
        let mut browsers = BTreeSet::new();
        if version >= Version::V3 {
            browsers.extend(named.iter().filter_map(|target| target.usage?.browser));
        }
        let other_names = self.holders_in(&browsers);
        let targets = || named.iter().chain(&other_names);

        // The polls of a claim that counts its lines are hidden by their ids, and need no row.
        let may_have_lines = |it: &&Target| it.usage.is_none_or(|it| it.activity.lines != Some(0));
        let writers = targets().filter(may_have_lines);
        let writers: BTreeMap<Author, Bytes> =
            writers.map(|target| (target.author.clone(), target.name.shown.clone())).collect();
        let hidden = &mut self.history.hidden_authors;
        let new = writers.keys().filter(|author| !hidden.contains_key(*author)).count();
        if hidden.len() + new > HIDDEN_AUTHORS_MAX {
            return Err(Refusal::TooManyHiddenAuthors);
        }
        for author in writers.keys() {
            hidden.insert(author.clone(), context.at);
        }
        let rows = self.moderation.hidden_lines.iter();
        let covered = rows.filter(|(_, claim)| writers.contains_key(&Author::Claim(**claim)));
        for line in covered.map(|(line, _)| *line).collect::<Vec<_>>() {
            self.moderation.hidden_lines.remove(&line);
            self.history.hidden.remove(&line);
        }

        let authors: BTreeSet<&Author> = targets().map(|target| &target.author).collect();
        let mut polls: Vec<PollId> = self.polls.asked_by(&authors);
        for id in &polls {
            self.polls.hide(context, *id)?;
        }
        polls.truncate(PAGE_ITEMS_MAX);
        let guests = targets().filter(|target| matches!(target.author, Author::Guest(_)));
        let guests: BTreeSet<&Bytes> = guests.map(|target| &target.name.folded).collect();
        self.polls.delete_votes(|name, claim| match claim {
            Some(claim) => authors.contains(&Author::Claim(claim)),
            None => guests.contains(name),
        });
        // A vote outlives the name under which it was cast, if a moderator has freed that name.
        self.polls.delete_votes_of(&browsers);
        let claims = targets().filter_map(|target| target.usage?.claim).collect();
        Ok(Removal { authors: writers.into_iter().collect(), polls, claims })
    }
}
