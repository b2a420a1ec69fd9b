//! The history of the room: the hidden lines, and pages of lines in both directions.
//!
//! An archive can be read only forwards, and a range of slots may hold any number of entries. The
//! state therefore divides the archive into *blocks* of bounded size, and stores the first slot of
//! each. A query reads a bounded number of blocks, however long or sparse the log is.

use std::ops::Bound;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::super::messages::PAGE_ITEMS_MAX;
use super::super::moderation::Author;
use super::super::{ClaimId, Event, Line, Lines};
use super::hashed::{HashedMap, SlotSet, hash_of};
use crate::paxos::Slot;
use crate::rsm::{Archive, HashFunction};
use crate::services::chat::{self, PAGE_BYTES_MAX};
use crate::text::search::Terms;
use crate::wire::client::Entry;
use crate::wire::service_tag;

/// The maximum size of a block with more than one entry, in bytes.
const BLOCK_BYTES: u64 = 64 << 10;

/// The overhead counted per entry: at least the entry's overhead in an archive page.
const ENTRY_BYTES: u64 = 32;

/// The number of blocks that are read at once. The newest block may be almost empty.
const BLOCKS_PER_READ: usize = 2;

/// The maximum number of archive reads per query.
const READS_MAX: usize = 2;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct History {
    /// The first slot of each block.
    blocks: SlotSet,
    /// The size of the last block.
    block_bytes: u64,
    /// The slot after the last entry. During a state transfer, the archive itself may be longer.
    end: Slot,
    pub(super) hidden: SlotSet,
    /// The slot below which all lines and polls of an author are hidden. Version 1 has none.
    #[serde(skip)]
    pub(super) hidden_authors: HashedMap<Author, Slot>,
}

impl History {
    /// Adds a new archive entry of any service to the block index.
    pub(super) fn index_entry(&mut self, slot: Slot, body_bytes: u64) {
        let bytes = body_bytes + ENTRY_BYTES;
        if self.blocks.is_empty() || self.block_bytes + bytes > BLOCK_BYTES {
            self.blocks.insert(slot, ());
            self.block_bytes = 0;
        }
        self.block_bytes += bytes;
        self.end = slot.next();
    }

    /// Forgets the entries below a slot. The rest of a partly cut block begins at that slot.
    pub(super) fn cut(&mut self, first: Slot) {
        self.hidden.retain(|slot, ()| *slot >= first);
        self.blocks.retain(|slot, ()| *slot >= first);
        if first < self.end {
            self.blocks.insert(first, ());
        }
        // Readers continue at the end, which must not lie in the cut history.
        self.end = self.end.max(first);
    }

    pub(super) fn block_count(&self) -> usize {
        self.blocks.len()
    }

    /// Returns a slot from which no entry is cut, and below which none is left.
    pub(super) fn first_block(&self) -> Slot {
        self.blocks.keys().next().copied().unwrap_or(self.end)
    }

    pub(super) fn end(&self) -> Slot {
        self.end
    }

    /// Returns an archive entry for readers, with the text removed if the line is hidden.
    pub(super) fn shown(&self, slot: Slot, entry: Bytes) -> Bytes {
        let hidden = self.is_hidden(slot, &entry).then(|| self.line(slot, &entry)).flatten();
        hidden.map_or(entry, |line| Event::Line(line).encode())
    }

    /// Whether a moderator has hidden this author after this slot.
    pub(super) fn hides(&self, author: &Author, slot: Slot) -> bool {
        self.hidden_authors.get(author).is_some_and(|before| slot < *before)
    }

    /// Returns a page of the authors after `after` who were hidden after the slot `from`.
    pub(super) fn authors_hidden(&self, from: Slot, after: Option<Author>) -> Vec<(Author, Slot)> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let rows = self.hidden_authors.range((start, Bound::Unbounded));
        let rows = rows.filter(|(_, before)| from < **before).take(PAGE_ITEMS_MAX);
        rows.map(|(author, before)| (author.clone(), *before)).collect()
    }

    /// Returns the last lines below a slot. With a term, returns only lines that match it.
    pub(super) fn before(
        &self,
        before: Option<Slot>,
        limit: u32,
        term: Option<&str>,
        archive: &Archive,
    ) -> Lines {
        let term = term.map(Terms::new);
        let next = before.map_or(self.end, |before| before.min(self.end));
        let (mut page, mut first) = (PageBuilder::new(limit), next);
        'reads: for _ in 0..READS_MAX {
            let blocks = self.blocks.range(..first).rev().take(BLOCKS_PER_READ);
            let Some((&start, ())) = blocks.last() else { break };
            for (slot, entry) in read(archive, start, first).into_iter().rev() {
                let is_wanted = |line: &Line| term.as_ref().is_none_or(|term| matches(line, term));
                if self.line(slot, &entry).filter(is_wanted).is_some_and(|it| !page.add(slot, it)) {
                    first = slot.next();
                    break 'reads;
                }
            }
            first = start;
        }
        if self.blocks.range(..first).next().is_none() {
            first = Slot(0);
        }
        page.lines.reverse();
        Lines { lines: page.lines, first, next, end: self.end }
    }

    /// Returns the first lines from a slot on.
    pub(super) fn from(&self, first: Slot, limit: u32, archive: &Archive) -> Lines {
        let (mut page, mut next) = (PageBuilder::new(limit), first);
        // One block usually fills the page, and each entry that is read costs a copy.
        'reads: for bytes in [BLOCK_BYTES as usize, PAGE_BYTES_MAX - BLOCK_BYTES as usize] {
            let (entries, after) = self.forward(next, bytes, archive);
            for (slot, entry) in entries {
                if self.line(slot, &entry).is_some_and(|line| !page.add(slot, line)) {
                    next = slot;
                    break 'reads;
                }
            }
            next = after;
        }
        Lines { lines: page.lines, first, next, end: self.end }
    }

    /// Reads the last blocks below a slot. Returns their first slot and their entries.
    pub(super) fn last_blocks(&self, end: Slot, archive: &Archive) -> (Slot, Vec<(Slot, Bytes)>) {
        match self.blocks.range(..end).rev().take(BLOCKS_PER_READ).last() {
            Some((&start, ())) => (start, read(archive, start, end)),
            None => (Slot(0), Vec::new()),
        }
    }

    /// Answers the query of the chat service, without the hidden lines.
    pub(super) fn chat(&self, from: Slot, archive: &Archive) -> chat::History {
        let (mut entries, next) = self.forward(from, PAGE_BYTES_MAX, archive);
        entries.retain(|(slot, entry)| !self.is_hidden(*slot, entry));
        let message = |(slot, entry): &(Slot, Bytes)| {
            Some(Entry { slot: *slot, body: service_tag::untagged(service_tag::CHAT, entry)? })
        };
        let entries = entries.iter().filter_map(message).collect();
        chat::History { entries, next: (next < self.end).then_some(next) }
    }

    pub(super) fn hash(&self, function: HashFunction) -> u64 {
        hash_of(&[
            self.blocks.hash(function),
            self.block_bytes,
            self.end.0,
            self.hidden.hash(function),
        ])
    }

    /// Reads one page of entries. Returns them, and the slot at which the next page begins.
    fn forward(&self, from: Slot, bytes: usize, archive: &Archive) -> (Vec<(Slot, Bytes)>, Slot) {
        let mut entries = archive.page(from, bytes);
        entries.retain(|(slot, _)| *slot < self.end);
        let next = entries.last().map_or(self.end.max(from), |(slot, _)| slot.next());
        (entries, next)
    }

    /// Whether an entry is a hidden line. Only the line of a guest must be decoded for that.
    fn is_hidden(&self, slot: Slot, entry: &[u8]) -> bool {
        let author = || match service_tag::split_line(entry)?.1.checked_sub(1) {
            Some(claim) => Some(Author::Claim(ClaimId(Slot(claim)).unmarked())),
            None => Some(Event::decode(entry)?.into_line()?.author()),
        };
        self.hidden.contains_key(&slot)
            || !self.hidden_authors.is_empty() && author().is_some_and(|it| self.hides(&it, slot))
    }

    /// Decodes an entry that is a line, and removes its text if it is hidden.
    fn line(&self, slot: Slot, entry: &[u8]) -> Option<Line> {
        let line = Event::decode(entry)?.into_line()?;
        Some(if self.is_hidden(slot, entry) { Line { text: None, ..line } } else { line })
    }
}

/// Collects the lines of an answer, up to a count and a size limit.
struct PageBuilder {
    lines: Vec<(Slot, Line)>,
    limit: usize,
    bytes: usize,
}

impl PageBuilder {
    fn new(limit: u32) -> Self {
        Self { lines: Vec::new(), limit: (limit as usize).clamp(1, PAGE_ITEMS_MAX), bytes: 0 }
    }

    /// Adds a line, unless the page is full. The first line always fits.
    fn add(&mut self, slot: Slot, line: Line) -> bool {
        self.bytes += line.sender.len() + line.text.as_ref().map_or(0, Bytes::len);
        let is_full = self.lines.len() >= self.limit || self.bytes > PAGE_BYTES_MAX;
        let fits = self.lines.is_empty() || !is_full;
        if fits {
            self.lines.push((slot, line));
        }
        fits
    }
}

/// Reads all entries in `first..end`. One page suffices, unless an entry is larger than a block.
fn read(archive: &Archive, mut first: Slot, end: Slot) -> Vec<(Slot, Bytes)> {
    let mut entries = Vec::new();
    while first < end {
        let page = archive.page(first, BLOCKS_PER_READ * BLOCK_BYTES as usize);
        let Some((last, _)) = page.last() else { break };
        first = last.next();
        entries.extend(page.into_iter().filter(|(slot, _)| *slot < end));
    }
    entries
}

/// Whether a visible line has all terms in its text or sender. Hidden lines never match.
fn matches(line: &Line, terms: &Terms) -> bool {
    line.text.as_ref().is_some_and(|text| terms.match_line(&line.sender, text))
}
