//! Answers the queries about topics, and lets the room's queries skip the parts without lines.

use bytes::Bytes;

use super::super::history::History;
use super::index::Track;
use super::{Topics, times};
use crate::paxos::Slot;
use crate::rsm::Archive;
use crate::services::all as room;
use crate::services::all::messages::PAGE_ITEMS_MAX;
use crate::services::all::topics::{Answer, Event, Query, SELECTED_MAX, Selection};
use crate::services::chat::PAGE_BYTES_MAX;

/// The maximum number of archive reads per query.
const READS_MAX: usize = 4;

/// The size of the entries of one read.
const READ_BYTES: usize = 128 << 10;

impl Topics {
    pub(in super::super) fn answer(
        &self,
        query: &[u8],
        history: &History,
        archive: &Archive,
    ) -> Answer {
        let reader = |topics: Selection, limit: u32| {
            let tracks = self.index.select(&topics).into_values().collect();
            let limit = (limit as usize).clamp(1, PAGE_ITEMS_MAX);
            Reader { state: self, history, archive, topics, tracks, limit }
        };
        match Query::decode(query) {
            Some(
                Query::From { topics, .. }
                | Query::Before { topics, .. }
                | Query::List { topics, .. },
            ) if topics.0.len() > SELECTED_MAX => Answer::Unreadable,
            Some(Query::From { topics, from, limit }) => {
                reader(topics, limit).from(from.unwrap_or(archive.first()))
            }
            Some(Query::Before { topics, before, limit }) => reader(topics, limit).before(before),
            Some(Query::Since { time_ms, search }) => {
                let mut search =
                    search.unwrap_or_else(|| self.times.search(time_ms, history.end()));
                for _ in 0..READS_MAX {
                    if search.low < search.high {
                        search = times::step(search, time_ms, archive);
                    }
                }
                Answer::Search(search)
            }
            Some(Query::List { topics, after }) => {
                let selected = self.index.select(&topics).into_iter();
                let mut later = selected.filter(|(name, _)| *name > after.as_str());
                let page = later.by_ref().take(PAGE_ITEMS_MAX);
                let topics = page.map(|(name, track)| (name.to_owned(), track.last())).collect();
                Answer::Topics { topics, has_more: later.next().is_some() }
            }
            None => Answer::Unreadable,
        }
    }

    /// Returns the first slot from this one on that may hold an entry of the room, or `end`. A slot
    /// in the cut history stays, so that its reader learns of the cut.
    pub(in super::super) fn skip_to_room(&self, from: Slot, end: Slot, archive: &Archive) -> Slot {
        if from < archive.first() {
            return from;
        }
        self.index.next(&[self.index.room()], from).unwrap_or(end.max(from))
    }

    /// Has `answer` answer a query of the room, from the nearest slot that may hold a line.
    pub(in super::super) fn with_skips(
        &self,
        mut query: room::Query,
        end: Slot,
        archive: &Archive,
        answer: impl FnOnce(room::Query) -> room::Answer,
    ) -> room::Answer {
        let (mut first, mut next) = (None, None);
        match &mut query {
            room::Query::From { from, .. } | room::Query::Events { from, .. } => {
                first = Some(*from);
                *from = self.skip_to_room(*from, end, archive);
            }
            room::Query::Before { before, .. } | room::Query::Search { before, .. } => {
                let asked = *next.insert(before.map_or(end, |before| before.min(end)));
                let previous = self.index.previous(&[self.index.room()], asked);
                *before = Some(previous.unwrap_or_default().max(asked.min(archive.first())));
            }
            _ => (),
        }
        let mut answer = answer(query);
        if let room::Answer::Lines(page) = &mut answer {
            page.first = first.unwrap_or(page.first);
            page.next = next.unwrap_or_else(|| self.skip_to_room(page.next, end, archive));
        }
        answer
    }
}

/// One query for the events of some topics.
struct Reader<'a> {
    state: &'a Topics,
    history: &'a History,
    archive: &'a Archive,
    topics: Selection,
    tracks: Vec<&'a Track>,
    limit: usize,
}

impl Reader<'_> {
    fn from(&self, from: Slot) -> Answer {
        let (index, end) = (&self.state.index, self.history.end());
        if index.has_lost(&self.tracks, from) {
            return Answer::Gone { first: self.archive.first() };
        }
        let skip = |from: Slot| index.next(&self.tracks, from).unwrap_or(end.max(from));
        let (mut events, mut bytes, mut next) =
            (Vec::new(), 0, skip(from.max(self.archive.first())));
        for _ in 0..READS_MAX {
            if next >= end {
                break;
            }
            // During a state transfer, the archive may be longer than the state.
            let page = self.archive.page(next, READ_BYTES);
            for (slot, entry) in page.iter().take_while(|(slot, _)| *slot < end) {
                if self.is_wanted(*slot, entry) {
                    bytes += entry.len();
                    if events.len() >= self.limit || bytes > PAGE_BYTES_MAX && !events.is_empty() {
                        return Answer::Events { events, next: *slot, end };
                    }
                    events.extend(Event::decode(entry).map(|event| (*slot, event)));
                }
                next = slot.next();
            }
            next = skip(next);
        }
        Answer::Events { events, next, end }
    }

    fn before(&self, before: Option<Slot>) -> Answer {
        let (index, end) = (&self.state.index, self.history.end());
        let skip =
            |before| index.previous(&self.tracks, before).filter(|it| *it > self.archive.first());
        let mut before = skip(before.unwrap_or(end));
        let mut slots = Vec::new();
        for _ in 0..READS_MAX {
            let Some(next) = before.filter(|_| slots.len() < self.limit) else { break };
            let (start, entries) = self.history.last_blocks(next, self.archive);
            let wanted = entries.iter().rev().filter(|(slot, entry)| self.is_wanted(*slot, entry));
            slots.extend(wanted.map(|(slot, _)| *slot).take(self.limit - slots.len()));
            let rest = if slots.len() < self.limit { start } else { slots[self.limit - 1] };
            before = skip(rest);
        }
        Answer::Slots { slots, before, end }
    }

    fn is_wanted(&self, slot: Slot, entry: &Bytes) -> bool {
        let is_wanted = |topic| self.topics.contains(topic) && self.state.index.has(topic, slot);
        Event::peek(entry).is_some_and(|(_, topic)| is_wanted(topic))
    }
}
