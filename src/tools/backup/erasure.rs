//! Leaves the text of hidden lines and polls out of a backup.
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
use crate::services::all::{self, All, Event};
use crate::services::table;
use crate::wire::codec;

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
    /// The extent of the archive up to the last erased page.
    extent: Extent,
}

impl Erasure {
    /// Begins the erasure, with an anonymous file in `folder`. Returns `None` for a service that
    /// hides nothing.
    pub(super) fn begin(header: &Header, folder: &Path) -> Result<Option<Erasure>, Error> {
        let service = &header.service;
        if table::named(service).is_none() {
            return Err(Error::Misfit(format!(
                "this program does not know what the service {service:?} hides, so it cannot erase \
                 that"
            )));
        }
        if service != all::NAME {
            tracing::warn!("nothing is erased: the {service} service has no hidden lines");
            return Ok(None);
        }
        let pages = tempfile::tempfile_in(folder).map_err(|error| Error::io(folder, error))?;
        Ok(Some(Erasure {
            header: header.clone(),
            state: Vec::new(),
            eraser: None,
            folder: folder.to_owned(),
            pages: BufWriter::new(pages),
            extent: header.snapshot.base(),
        }))
    }

    pub(super) fn add_state(&mut self, bytes: &[u8]) {
        self.state.extend_from_slice(bytes);
    }

    pub(super) fn add_page(&mut self, page: &ArchivePage) -> Result<(), Error> {
        let mut eraser = self.take_eraser()?;
        let erased = page.iter().map(|(slot, entry)| (*slot, eraser.entry(*slot, entry.clone())));
        let page: ArchivePage = erased.collect();
        (self.eraser, self.extent) = (Some(eraser), self.extent.and_all(&page));
        let bytes = codec::encode(&page);
        let written = self.pages.write_all(&bytes.len().to_le_bytes());
        let written = written.and_then(|()| self.pages.write_all(&bytes));
        written.map_err(|error| Error::io(&self.folder, error))
    }

    /// Writes the erased backup to a writer that does not erase.
    pub(super) fn finish(mut self, file: &mut Writer) -> Result<(), Error> {
        let machine = self.take_eraser()?.state().into();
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
        Ok(())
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
                "this program cannot read the cluster's state ({why}): use the release of the nodes"
            ))
        })
    }
}

/// The state of a backup, and the lines and polls that were erased from its archive so far.
#[derive(Debug)]
struct Eraser {
    all: All,
    /// The slots of the lines, and the ids of the polls: the results of their idempotency keys.
    erased: BTreeSet<u64>,
}

impl Eraser {
    /// Reads the state in a snapshot, or says why it is unreadable.
    fn new(snapshot: &Snapshot) -> Result<Eraser, String> {
        let (mut all, version) = (All::default(), snapshot.sessions.activations.active());
        versions::advance(&mut all, versions::FIRST_VERSION, version)?;
        all.try_restore(&snapshot.machine)?;
        Ok(Eraser { all, erased: BTreeSet::new() })
    }

    /// Returns an entry of the archive as readers get it.
    fn entry(&mut self, slot: Slot, entry: Bytes) -> Bytes {
        let shown = self.all.shown(slot, entry.clone());
        if shown != entry {
            self.erased.insert(match Event::decode(&entry) {
                Some(Event::Opened(poll)) => poll.id.0,
                _ => slot.0,
            });
        }
        shown
    }

    /// Returns the state, after all entries. The key of an erased line holds a hash of the text,
    /// which would confirm a guessed password, so that hash is erased too.
    fn state(mut self) -> Vec<u8> {
        self.all.erase_key_contents(&self.erased);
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
mod tests {
    use super::super::Reader;
    use super::*;
    use crate::paxos::{self, ClientId, Request, RequestNumber};
    use crate::rsm::Executor;
    use crate::services::all::messages::{IdempotencyKey, NewPoll, PollId};
    use crate::services::all::moderation::{Measure, Who};
    use crate::services::all::{Actor, Command, Proof};

    /// Returns the erased backup of a room in which this text is hidden in three ways: as a line,
    /// as a poll, and with all lines of its author.
    fn backup_with(secret: &'static str) -> Vec<u8> {
        let mut executor = Executor::new(All::default()).with_checkpoints(2);
        executor.apply(Slot(0), &paxos::Command::Activate(2));
        let by = Actor { is_moderator: true, ..Actor::new("ann", Proof::Token) };
        let (key, bob) = (|key| Some(IdempotencyKey(key)), Actor::new("bob", Proof::None));
        let say =
            |by: &Actor, key, text| Command::Say { by: by.clone(), key, text: Bytes::from(text) };
        let moderate = |measure| Command::Moderate { by: by.clone(), measure };
        let choices = vec![secret.to_owned(), "other".to_owned()];
        let poll = NewPoll { question: secret.to_owned(), choices, for_ms: None };
        let who = Who::Author { name: bob.name.clone(), claim: None };
        let commands = [
            say(&by, None, "oops"),
            say(&by, key(1), secret),
            Command::Hide { by: by.clone(), line: Slot(2), claim: None },
            Command::Open { by: by.clone(), key: key(2), poll },
            moderate(Measure::HidePoll(PollId(1))),
            say(&bob, key(3), secret),
            moderate(Measure::People { who, hides: true, change: None }),
        ];
        for (slot, command) in (1..).zip(commands) {
            let (client, number, body) = (ClientId(1), RequestNumber(slot), command.encode());
            let request =
                Request { client, number, low_water: number, ttl_ms: 0, time_ms: 9, body };
            executor.apply(Slot(slot), &paxos::Command::Request(request));
        }
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("backup");
        let mut file = Writer::create(&path).expect("created").erasing(true);
        let (cluster, service) = ("room".to_owned(), all::NAME.to_owned());
        // The state follows the header, as a large one does.
        let mut snapshot = executor.snapshot();
        let state = std::mem::take(&mut snapshot.machine);
        let header = Header { cluster, service, made_ms: 9, snapshot };
        file.begin(&header, state.len() as u64).expect("begun");
        file.add_state(&state).expect("added");
        file.add_page(&executor.archive().page(Slot(0), usize::MAX)).expect("added");
        file.finish().expect("finished");
        let mut reader = Reader::open(&path).expect("a backup");
        assert_eq!(reader.page().expect("intact").map(|page| page.len()), Some(7));
        assert_eq!(reader.page().expect("complete"), None);
        std::fs::read(path).expect("read")
    }

    /// Fails if any byte depends on the secret: the text, or a hash of a key, a checkpoint, the
    /// commands or the archive. Also fails if a visible line is erased.
    #[test]
    fn no_byte_of_the_backup_depends_on_the_hidden_text() {
        let backup = backup_with("hunter2");
        assert_eq!(backup, backup_with("letmein"));
        assert!(backup.windows(4).any(|bytes| bytes == b"oops"));
    }
}
