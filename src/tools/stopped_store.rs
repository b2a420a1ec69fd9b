//! The state and the chat messages in the store of a stopped node, for `inspect`, the master
//! program and the demos.

use std::path::Path;

use bytes::Bytes;

use crate::node::{self, Pace, Storage};
use crate::paxos::{AcceptorState, Slot};
use crate::rsm::Executor;
use crate::services::chat::Message;
use crate::services::hosted::BoxedMachine;
use crate::services::table::{self, ServiceSpec};
use crate::storage::archive::ReadOnlyArchive;
use crate::storage::wal::{self, Contents};

/// Number of bytes to read from the archive at a time.
const PAGE_BYTES: usize = 1 << 20;

type Error = node::Error<wal::Error>;

/// A store whose decided commands are applied, up to the first one that it lacks.
pub(crate) struct StoppedStore {
    pub(crate) storage: Storage<Contents, ReadOnlyArchive>,
    pub(crate) replay: Replay,
}

/// A log, and the result of its replay.
pub(crate) struct Replay {
    pub(crate) service: &'static ServiceSpec,
    pub(crate) log: AcceptorState,
    /// The initial state, unless `state` is [`State::Replayed`].
    pub(crate) executor: Executor<BoxedMachine>,
    pub(crate) state: State,
}

/// Whether a store has the state of its service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Replayed,
    /// The node has dropped its snapshots for a transfer, which has not finished.
    Dropped,
    /// No snapshot covers the slots before the log, which is normal for a witness.
    Absent,
}

/// The chat messages of a store, in the order of their slots.
#[derive(Debug)]
pub(crate) struct Messages {
    /// The messages that were applied.
    pub(crate) applied: Vec<(Slot, Message)>,
    /// The messages in the history and in the log, including those that are only votes.
    pub(crate) held: Vec<(Slot, Message)>,
    /// The first slot whose decided command is not in the store.
    pub(crate) known: Slot,
}

impl Messages {
    /// Reads the store of a built-in service.
    ///
    /// # Errors
    ///
    /// If the node cannot start from this store.
    pub(crate) fn read(path: &Path) -> Result<Messages, Error> {
        let storage = Storage::read(path)?;
        if let Some(refusal) = storage.wal.condition().refusal() {
            return Err(Error::Log(refusal));
        }
        let identity = storage.wal.identity().expect("no node starts without an identity");
        let (_, service) = table::split(&identity.cluster);
        let mut store = StoppedStore::new(storage, service)?;
        let replay = &store.replay;
        let messages = Messages {
            applied: store.applied_messages().collect(),
            held: replay.held_messages().collect(),
            known: replay.log.known(),
        };
        store.check_reads().map(|()| messages)
    }
}

impl StoppedStore {
    /// Replays the log up to its mark, below which every slot is decided.
    ///
    /// # Errors
    ///
    /// If the history or the snapshot cannot be read.
    pub(crate) fn new(
        storage: Storage<Contents, ReadOnlyArchive>,
        service: &'static ServiceSpec,
    ) -> Result<StoppedStore, Error> {
        let log = storage.wal.state();
        let files = storage.stored(Pace::NEVER)?;
        let is_dropped = node::has_dropped_state(&log, &storage.shelf, &files.snapshots)?;
        let initial = || Executor::new((service.machine)());
        let (executor, state) = match node::replay(&log, files, (service.machine)()) {
            Ok(executor) => (executor, State::Replayed),
            Err(Error::NoSnapshot(_)) if is_dropped => (initial(), State::Dropped),
            // Any node but a witness reports a missing snapshot when it starts.
            Err(Error::NoSnapshot(_)) => (initial(), State::Absent),
            Err(error) => return Err(error),
        };
        Ok(StoppedStore { storage, replay: Replay { service, log, executor, state } })
    }

    /// The messages that were applied, including those that a moderator has hidden.
    pub(crate) fn applied_messages(&self) -> impl Iterator<Item = (Slot, Message)> {
        let Replay { executor, state, .. } = &self.replay;
        // The replay stops at the first lost slot. Only the history shows which of the later
        // commands were applied, because the service ignores retries and may reject a command.
        let is_damaged = self.storage.wal.condition().describe_damage().is_some();
        let history =
            self.storage.shelf.files().filter(|_| is_damaged && *state == State::Replayed);
        let later = history.into_iter().flat_map(|files| files.copies_from(executor.applied()));
        let later = later.filter_map(|entry| self.replay.message_of(entry));
        self.replay.archived_messages(executor.applied()).chain(later)
    }

    /// Reports a failed read of the history, which has cut a list of messages short.
    ///
    /// # Errors
    ///
    /// The error of that read.
    pub(crate) fn check_reads(&mut self) -> Result<(), Error> {
        Ok(self.replay.executor.archive_mut().check()?)
    }
}

impl Replay {
    /// The end of the decided slots: the later of the log's mark and the snapshot's end.
    pub(crate) fn decided(&self) -> Slot {
        self.executor.applied().max(self.log.mark())
    }

    /// The ranges of slots that the store lacks, although it has later ones.
    pub(crate) fn holes(&self) -> Vec<(Slot, Slot)> {
        let mut holes = Vec::new();
        let mut next = self.log_start();
        for (slot, _) in self.log.votes(next) {
            if slot > next {
                holes.push((next, slot));
            }
            next = slot.next();
        }
        if next < self.log.mark() {
            holes.push((next, self.log.mark()));
        }
        holes
    }

    /// The messages in the archive, and those in the commands of the log, whether applied or not.
    pub(crate) fn held_messages(&self) -> impl Iterator<Item = (Slot, Message)> {
        let logged = self.log.votes(self.log_start()).filter_map(|(slot, vote)| {
            Some((slot, (self.service.message_of_command)(&vote.command.request()?.body)?))
        });
        self.archived_messages(self.log_start()).chain(logged)
    }

    /// The first slot to read from the log instead of the archive. That is the log's first slot,
    /// or the end of the state if that includes slots which the log lacks.
    fn log_start(&self) -> Slot {
        let applied = self.executor.applied();
        if applied > self.log.known() { applied } else { self.log.trimmed() }
    }

    fn archived_messages(&self, end: Slot) -> impl Iterator<Item = (Slot, Message)> {
        let mut next = Slot(0);
        let pages = std::iter::from_fn(move || {
            let page = (next < end).then(|| self.executor.archive().page(next, PAGE_BYTES))?;
            next = page.last()?.0.next();
            Some(page)
        });
        let entries = pages.flatten().take_while(move |(slot, _)| *slot < end);
        entries.filter_map(|entry| self.message_of(entry))
    }

    fn message_of(&self, (slot, entry): (Slot, Bytes)) -> Option<(Slot, Message)> {
        Some((slot, (self.service.message_of_entry)(&entry)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::{Command, NodeId, Record, Request, Wal};
    use crate::storage::wal::{Identity, Store};

    fn said(number: u64) -> Command {
        let message = Message { sender: "ann".into(), text: number.to_string().into() };
        Command::Request(Request::sample(1, number + 1, message.encode()))
    }

    /// The log has lost slot 1, and has a retry of slot 2 in slot 3. Fails if the commands after a
    /// gap are listed as applied, or if the time of the read is not measured.
    #[test]
    fn commands_after_a_gap_are_only_held() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path();
        let identity = Identity::of_first_store("room", NodeId(0));
        Store::format(path, &identity, wal::Options { ballast_bytes: 0 }).expect("a store");
        let mut log = Store::open(path).expect("opens");
        for (slot, number) in (0..).zip([0, 1_111_111, 2, 2]) {
            let learned = Record::Learned { first: Slot(slot), commands: vec![said(number)] };
            log.commit(&[learned]).expect("written");
        }
        let mut tail = std::fs::read(path.join("tail")).expect("read");
        let at = memchr::memmem::find(&tail, b"1111111").expect("in the tail");
        tail[at] ^= 1;
        let db = std::fs::read(path.join("log/db")).expect("read");
        // A clean stop moves the commits to sled, so the files are put back as a kill leaves them.
        drop(log);
        std::fs::write(path.join("tail"), tail).expect("written");
        std::fs::write(path.join("log/db"), db).expect("written");

        let Messages { applied, held, .. } = Messages::read(path).expect("repairable");
        let slots = |all: Vec<(Slot, Message)>| Vec::from_iter(all.iter().map(|it| it.0.0));
        assert_eq!((slots(applied), slots(held)), (vec![0], vec![0, 2, 3]));
        assert!(!Contents::read(path).expect("repairable").recovery().took.is_zero());
    }

    /// A node crashed after persisting a received snapshot, but before recording it in its log.
    ///
    /// Fails if only the log's mark counts, because lines on this disk would be missing.
    #[test]
    fn a_snapshot_ahead_of_the_log_takes_its_place() {
        let mut executor = Executor::new((table::DEFAULT.machine)());
        (0..5).for_each(|slot| drop(executor.apply(Slot(slot), &said(slot))));
        let learned = Record::Learned { first: Slot(0), commands: vec![said(0), said(1)] };
        let log = AcceptorState::replay([learned]);
        let replay = Replay { service: table::DEFAULT, log, executor, state: State::Replayed };
        assert_eq!((replay.log.mark(), replay.decided()), (Slot(2), Slot(5)));
        assert_eq!(replay.holes(), []);
        let held = Vec::from_iter(replay.held_messages().map(|(slot, it)| it.printed(slot)));
        assert_eq!(held, ["0 ann: 0", "1 ann: 1", "2 ann: 2", "3 ann: 3", "4 ann: 4"]);
    }
}
