//! Leaves out of a backup the text of hidden lines and polls, the events of deleted topics, and the
//! replaced values of keys.
//!
//! A cut of the history also forgets what was hidden or deleted there. So all that a backup would
//! keep of the cut history is erased as well: the newest entry, and the hashes of the others.
//!
//! The header of a backup holds the hash of the archive, which is known only after the last entry.
//! The pages therefore wait in an anonymous file. All hashes that covered the text are replaced,
//! because a short secret could be found from a hash by trying.
//!
//! Invariant: the erased text reaches no file, not even a temporary one.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::Error;
use super::file::{ArchivePage, Header, Writer};
use super::state::SnapshotSink;
use crate::paxos::Slot;
use crate::rsm::{Extent, Snapshot, StateMachine, versions};
use crate::services::all::topics::{self, Data, Deletion};
use crate::services::all::{self, All, Event};
use crate::services::table;
use crate::wire::codec;

/// The topic of an entry that stands for an erased one. No real topic can have this name.
const ERASED_TOPIC: &str = "(erased)";

/// What a backup leaves out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Erased {
    /// The number of hidden lines.
    pub(crate) lines: u64,
    /// The number of hidden polls.
    pub(crate) polls: u64,
    /// The number of events of deleted topics.
    pub(crate) events: u64,
    /// The number of replaced values of keys.
    pub(crate) values: u64,
}

/// A backup whose parts are held back until all its entries are erased.
#[derive(Debug)]
pub(super) struct Erasure {
    header: Header,
    /// The large state that follows the header.
    state: Vec<u8>,
    /// Created at the first page, when the state is complete.
    eraser: Option<Eraser>,
    /// The folder of the anonymous file.
    folder: PathBuf,
    /// The erased pages, each after its length.
    pages: BufWriter<File>,
    /// The extent of the erased pages. It begins anew, without the hash of the cut history.
    extent: Extent,
}

impl Erasure {
    /// Begins the erasure, with an anonymous file in `folder`. Returns `None` for a service that
    /// hides nothing.
    pub(super) fn begin(header: &Header, folder: &Path) -> Result<Option<Erasure>, Error> {
        let service = &header.service;
        if table::named(service).is_none() {
            return Err(Error::Misfit(format!(
                "cannot erase hidden data: this binary does not implement {}",
                table::describe(service)
            )));
        }
        if service != all::NAME {
            tracing::warn!("nothing to erase: the `{service}` service has no hidden messages");
            return Ok(None);
        }
        let pages = tempfile::tempfile_in(folder).map_err(|error| Error::io(folder, error))?;
        Ok(Some(Erasure {
            header: header.clone(),
            state: Vec::new(),
            eraser: None,
            folder: folder.to_owned(),
            pages: BufWriter::new(pages),
            extent: Extent::default(),
        }))
    }

    pub(super) fn add_state(&mut self, bytes: &[u8]) {
        self.state.extend_from_slice(bytes);
    }

    pub(super) fn add_page(&mut self, page: &ArchivePage) -> Result<(), Error> {
        let mut eraser = self.take_eraser()?;
        let erased = page.iter().map(|(slot, entry)| (*slot, eraser.entry(*slot, entry.clone())));
        let page: ArchivePage = erased.collect();
        self.eraser = Some(eraser);
        self.extent = self.extent.and_all(self.header.snapshot.hash_switch(), &page);
        let bytes = codec::encode(&page);
        let written = self.pages.write_all(&bytes.len().to_le_bytes());
        let written = written.and_then(|()| self.pages.write_all(&bytes));
        written.map_err(|error| Error::io(&self.folder, error))
    }

    /// Writes the erased backup to a writer that does not erase.
    pub(super) fn finish(mut self, file: &mut Writer) -> Result<Erased, Error> {
        let eraser = self.take_eraser()?;
        let counts = eraser.counts;
        let machine = eraser.state().into();
        self.header.snapshot.clear_base();
        let Erasure { header, folder, pages, extent, .. } = self;
        let (hash, checkpoint, old) = (extent.hash, None, header.snapshot.clone());
        let erased = codec::encode(&Snapshot { hash, checkpoint, archive: extent, machine, ..old });
        let header = |snapshot| Header { snapshot, ..header.clone() };
        SnapshotSink::new(file, &header).add(&erased, erased.len() as u64)?;

        let io = |error| Error::io(&folder, error);
        let mut pages = BufReader::new(pages.into_inner().map_err(|it| io(it.into_error()))?);
        pages.rewind().map_err(io)?;
        while let Some(page) = read_page(&mut pages).map_err(io)? {
            file.add_page(&page)?;
        }
        Ok(counts)
    }

    fn take_eraser(&mut self) -> Result<Eraser, Error> {
        if let Some(eraser) = self.eraser.take() {
            return Ok(eraser);
        }
        let snapshot = &mut self.header.snapshot;
        if !self.state.is_empty() {
            snapshot.machine = std::mem::take(&mut self.state).into();
        }
        Eraser::new(snapshot).map_err(|why| {
            Error::Misfit(format!(
                "cannot decode the cluster's state ({why}); check that this binary is the same \
                 release as the nodes"
            ))
        })
    }
}

/// The state of a backup, and the entries that were erased from its archive so far.
#[derive(Debug)]
struct Eraser {
    all: All,
    /// The first slot that is not cut.
    first: Slot,
    /// The slots of the lines and events, and the ids of the polls: the results of their keys.
    erased: BTreeSet<u64>,
    /// The results of keys and producers whose entries have not come yet. A deletion that has found
    /// no topic has none, and its hash covers a name.
    without_entry: BTreeSet<u64>,
    counts: Erased,
}

impl Eraser {
    /// Reads the state in a snapshot, or says why it is unreadable.
    fn new(snapshot: &Snapshot) -> Result<Eraser, String> {
        let (mut all, version) = (All::default(), snapshot.version());
        versions::advance(&mut all, versions::FIRST_VERSION, version)?;
        all.try_restore(&snapshot.machine)?;
        let first = snapshot.first();
        let without_entry = all.retry_results().collect();
        Ok(Eraser { all, first, erased: BTreeSet::new(), without_entry, counts: Erased::default() })
    }

    /// Returns an entry of the archive without what no reader gets.
    fn entry(&mut self, slot: Slot, entry: Bytes) -> Bytes {
        if slot < self.first {
            return self.stand_in(&entry);
        }
        self.without_entry.remove(&slot.0);
        // A deletion has the name of its topic, and its key has a hash of that name.
        if Deletion::decode(&entry).is_some() {
            self.erased.insert(slot.0);
            return self.stand_in(&entry);
        }
        if self.all.is_deleted_event(slot, &entry) {
            let stand_in = self.stand_in(&entry);
            self.erased.insert(slot.0);
            self.counts.events += u64::from(stand_in != entry);
            return stand_in;
        }
        if self.all.is_replaced_value(slot, &entry) {
            self.erased.insert(slot.0);
            self.counts.values += 1;
            return self.stand_in(&entry);
        }
        // A subscriber's copy lacks the origin, by which a value is known after its replacement.
        if topics::Event::peek(&entry).is_some() {
            return entry;
        }
        if let Some(Event::Opened(poll)) = Event::decode(&entry) {
            self.without_entry.remove(&poll.id.0);
        }
        let shown = self.all.shown(slot, entry.clone());
        if shown != entry {
            match Event::decode(&entry) {
                Some(Event::Opened(poll)) => {
                    self.erased.insert(poll.id.0);
                    self.counts.polls += 1;
                }
                Some(Event::Line(_)) => {
                    self.erased.insert(slot.0);
                    self.counts.lines += 1;
                }
                // The result of a hidden poll repeats its text.
                _ => (),
            }
        }
        shown
    }

    /// Returns an empty event of no topic. It keeps the entry's time, by which history ages.
    fn stand_in(&self, entry: &[u8]) -> Bytes {
        let time_ms = self.all.entry_time_ms(entry).unwrap_or_default();
        let data = Data { is_json: false, bytes: Bytes::new() };
        topics::Event { time_ms, topic: ERASED_TOPIC.to_owned(), sender: Bytes::new(), data }
            .encode()
    }

    /// Returns the state, after all entries. Keys and producers hold a hash of their text, which
    /// would confirm a guessed password, so those hashes are erased too.
    fn state(mut self) -> Vec<u8> {
        self.erased.append(&mut self.without_entry);
        let is_erased = |result| result < self.first.0 || self.erased.contains(&result);
        self.all.erase_key_contents(is_erased);
        self.all.erase_producer_contents(|slot| is_erased(slot.0));
        self.all.erase_ended_topics(self.first);
        self.all.snapshot()
    }
}

fn read_page(pages: &mut BufReader<File>) -> io::Result<Option<ArchivePage>> {
    if pages.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut length = [0; size_of::<usize>()];
    pages.read_exact(&mut length)?;
    let mut bytes = vec![0; usize::from_le_bytes(length)];
    pages.read_exact(&mut bytes)?;
    codec::decode(&bytes).map(Some).map_err(io::Error::other)
}

#[cfg(test)]
mod tests;
