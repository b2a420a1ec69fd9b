//! The state machine of the service `all`. The guarantees are in the [parent module](super).
//!
//! Invariant: a slot has at most one archive entry, and the history indexes every entry. All
//! entries must therefore pass through [`All::archive`].

mod admission;
mod expiry_clock;
mod hashed;
mod history;
mod keys;
mod limits;
mod look_alikes;
mod moderation;
mod names;
mod polls;
mod room;
mod topics;
mod version;
mod visitors;
mod wrapped;

#[cfg(test)]
mod tests;

use std::cell::Cell;

use bytes::Bytes;

use self::expiry_clock::ExpiryClock;
use self::hashed::hash_of;
use self::moderation::RoomTables;
use self::room::Room;
use self::topics::{KeyMarks, TopicTables, Topics};
use self::version::Version;
use self::wrapped::{Stored, Wrapped};
use super::deadline::{self, TimedReply};
use super::{Answer, Command, Query, Refusal, Reply};
use crate::paxos::{ClientId, Slot};
use crate::rsm::{Archive, Context, Guard, HashFunction, Shortage, StateMachine, TableUsage};
use crate::services::chat::{self, HistoryAsk};
use crate::services::lock::Locks;
use crate::services::lock::version::Version as LockVersion;
use crate::services::poll::Polls;
use crate::wire::codec;
use crate::wire::service_tag::{self, CHAT, LOCK, POLL, TOPIC};

/// The maximum number of idle producers removed per command, which bounds a command's work.
const EXPIRIES_MAX: usize = 64;

/// The part of a snapshot that all versions have: room, locks, polls, and `postponed`.
type Common = (Room, Stored, Stored, u64);

/// The state of a room, of the lock service and of the poll service.
#[derive(Clone, Debug, Default)]
pub(crate) struct All {
    /// The active version. Replies, snapshots and hashes of a released version never change.
    version: Version,
    room: Room,
    locks: Wrapped<Locks, LOCK>,
    polls: Wrapped<Polls, POLL>,
    /// The number of consecutive wake-ups in which the poll service used the slot's only archive
    /// entry, so that the room's polls could not close. Each such wake-up delays the room's
    /// deadline by a millisecond, because a leader proposes only one wake-up per deadline.
    postponed: u64,
    /// The topics, and the index of the archive. Version 1 leaves both empty.
    topics: Topics,
    /// The clock of this node, by which replaced values expire. Only reads may depend on it.
    clock_ms: Cell<u64>,
}

impl StateMachine for All {
    fn service(&self) -> &'static str {
        super::NAME
    }

    fn newest_version(&self) -> u32 {
        Version::NEWEST as u32
    }

    fn required_version(&self, command: &[u8]) -> u32 {
        Version::required_by(command) as u32
    }

    fn activate(&mut self, version: u32) {
        assert_eq!(version, self.version as u32 + 1, "versions are activated one at a time");
        self.version = Version::numbered(version).expect("only known versions are activated");
        match self.version {
            Version::V1 => (),
            Version::V2 => {
                self.room.activate();
                self.topics.index.begin(self.room.history.end());
            }
            Version::V3 => {
                // The state does not record log time, but it has reached that of the newest row.
                let log_ms = self.room.keys.newest_ms().max(self.topics.producers.newest_ms());
                self.room.expiry_clock = ExpiryClock::measuring_from(log_ms);
                self.activate_embedded();
                self.topics.activate(&self.room.history);
            }
            Version::V4 => {
                self.topics.marks.activate(self.room.history.end());
                // The tables hash new rows with the function of the last call.
                self.state_hash();
            }
        }
    }

    fn refusal(&self, _command: &[u8], why: &str) -> Vec<u8> {
        Reply::Inactive(why.to_owned()).encode()
    }

    fn admit(&self, command: &Bytes) -> Bytes {
        let (deadline_ms, inner) = service_tag::split_deadline(command);
        let inner = command.slice_ref(inner);
        let mut admitted = match inner.split_first() {
            Some((&LOCK, _)) => admit_inner(self.locks.machine(), &inner),
            Some((&POLL, _)) => admit_inner(self.polls.machine(), &inner),
            Some((&CHAT, _)) => admission::admit_chat(&self.room.names, &inner.slice(1..)),
            _ => admission::admit_room(&self.room.names, &inner),
        };
        if let Some(deadline_ms) = deadline_ms {
            admitted = admitted.map(|inner| deadline::wrap(deadline_ms, &inner));
        }
        admitted.unwrap_or_else(|| command.clone())
    }

    fn guard(&self) -> Guard {
        admission::guard
    }

    fn adds_history(&self, command: &[u8]) -> bool {
        self.is_new_history(command)
    }

    fn tables(&self) -> Vec<TableUsage> {
        self.usage()
    }

    fn shortage(&self, session: ClientId, command: &[u8]) -> Option<Shortage> {
        self.full_table(session, command)
    }

    fn is_owner(&self, session: ClientId) -> bool {
        self.locks.machine().is_owner(session) || self.polls.machine().is_owner(session)
    }

    fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        let now_ms = self.room.expiry_clock.now_ms(context.time_ms);
        self.room.keys.expire(now_ms);
        // Version 1 cannot read a deadline. Later versions check it before they refuse a command.
        if self.version == Version::V1 && Version::required_by(command) > Version::V1 {
            return Reply::Refused(Refusal::Unreadable).encode();
        }
        self.topics.expire_producers(now_ms, EXPIRIES_MAX);
        match service_tag::split_deadline(command) {
            (None, command) => self.apply_in_time(context, command),
            (Some(deadline_ms), command) => {
                let time_ms = context.time_ms;
                let is_in_time = time_ms <= deadline_ms;
                let reply = is_in_time.then(|| self.apply_in_time(context, command).into());
                TimedReply { time_ms, reply }.encode()
            }
        }
    }

    fn end(&mut self, context: &mut Context<'_>) {
        let ((), entry) = self.locks.step(context, Locks::end);
        self.archive(context, entry);
        let ((), entry) = self.polls.step(context, Polls::end);
        self.archive(context, entry);
    }

    fn deadline(&self) -> Option<u64> {
        let room = self.room.polls.deadline().map(|at_ms| at_ms.saturating_add(self.postponed));
        room.into_iter().chain(self.polls.machine().deadline()).min()
    }

    fn wake(&mut self, context: &mut Context<'_>) {
        let ((), mut entry) = self.polls.step(context, Polls::wake);
        if self.room.polls.deadline().is_some_and(|at_ms| at_ms <= context.time_ms) {
            if entry.is_some() {
                self.postponed += 1;
            } else {
                self.postponed = 0;
                entry = self.room.polls.close_due(context).map(|event| event.encode());
            }
        }
        self.archive(context, entry);
    }

    fn set_time_back(&mut self, from_ms: u64, to_ms: u64) {
        // From version 3 on, keys and producers do not expire by log time.
        if self.version < Version::V3 {
            self.room.keys.move_back(from_ms - to_ms);
            self.topics.producers.set_back(from_ms - to_ms);
        }
        self.room.polls.set_time_back(from_ms, to_ms);
        if let Some(visitors) = &mut self.room.names.visitors {
            visitors.set_time_back(to_ms);
        }
        self.polls.set_time_back(from_ms, to_ms);
        if self.version > Version::V1 {
            self.topics.set_back(self.room.history.end(), to_ms);
        }
    }

    fn elapses_from(&self) -> Option<u32> {
        Some(Version::V3 as u32)
    }

    fn expiring_rows(&self) -> usize {
        self.room.keys.len() + self.topics.producers.count()
    }

    fn elapse(&mut self, measured_ms: u64) {
        let Some(now_ms) = self.room.expiry_clock.advance(measured_ms) else { return };
        // All expired rows go: an idle cluster would else keep some, and check time for ever.
        while self.room.keys.expire_one(now_ms) {}
        self.topics.expire_producers(now_ms, usize::MAX);
    }

    fn set_clock(&self, clock_ms: u64) {
        self.clock_ms.set(clock_ms);
    }

    fn query(&self, query: &[u8], archive: &Archive) -> Vec<u8> {
        let (history, has_index) = (&self.room.history, self.version > Version::V1);
        let answer = |query| self.room.answer(query, archive);
        match query.split_first() {
            Some((&TOPIC, _)) if has_index => {
                self.topics.answer(query, history, archive, self.clock_ms.get())
            }
            Some((&LOCK, ask)) => self.locks.machine().query_in(ask, &self.locks.view(archive)),
            Some((&POLL, ask)) => self.polls.machine().query_in(ask, &self.polls.view(archive)),
            Some((&CHAT, ask)) => codec::encode(&match codec::decode(ask) {
                Ok(HistoryAsk { from }) if has_index => {
                    history.chat(self.topics.skip_to_room(from, history.end(), archive), archive)
                }
                Ok(HistoryAsk { from }) => history.chat(from, archive),
                Err(_) => chat::History::default(),
            }),
            _ => codec::encode(&match Query::decode(query) {
                Some(query) if has_index => {
                    self.topics.with_skips(query, history.end(), archive, answer)
                }
                Some(query) => answer(query),
                None => Answer::Unreadable,
            }),
        }
    }

    fn shown(&self, slot: Slot, entry: Bytes) -> Bytes {
        match entry.first() {
            Some(&TOPIC) => self.topics.shown(slot, entry, self.clock_ms.get()),
            _ => self.room.shown(slot, entry),
        }
    }

    fn cut(&mut self, first: Slot, archive: &Archive) {
        if self.version > Version::V1 {
            self.topics.cut(first, &self.room.history, archive);
        }
        self.room.cut(first);
        self.locks.cut(first);
        self.polls.cut_keeping(first, archive, Polls::owes);
    }

    fn read_for_cut(&self, first: Slot, archive: &Archive) {
        if self.version > Version::V1 {
            self.topics.read_for_cut(first, &self.room.history, archive);
        }
        self.polls.read_newest_below(first, archive);
    }

    fn entry_time_ms(&self, entry: &[u8]) -> Option<u64> {
        topics::time_of(entry).filter(|time_ms| *time_ms > 0)
    }

    fn snapshot(&self) -> Vec<u8> {
        let common = (&self.room, self.locks.stored(), self.polls.stored(), self.postponed);
        let of_v2 = (&common, &self.topics, self.room.tables());
        let of_v3 = (self.room.expiry_clock, &self.topics.tables);
        let version = self.version as u8;
        match self.version {
            Version::V1 => codec::encode(&(version, &common)),
            Version::V2 => codec::encode(&(version, of_v2)),
            Version::V3 => codec::encode(&(version, of_v2, of_v3)),
            Version::V4 => codec::encode(&(version, of_v2, of_v3, &self.topics.marks)),
        }
    }

    fn state_hash(&self) -> Option<u64> {
        let function =
            if self.version < Version::V4 { HashFunction::Fnv } else { HashFunction::Xxh3 };
        let common = hash_of(&[
            self.room.hash(function),
            self.locks.hash(function),
            self.polls.hash(function),
            self.postponed,
        ]);
        let of_v2 =
            || hash_of(&[common, self.topics.hash(function), self.room.tables_hash(function)]);
        let of_v3 =
            || hash_of(&(of_v2(), self.room.expiry_clock, self.topics.tables.hash(function)));
        Some(match self.version {
            Version::V1 => common,
            Version::V2 => of_v2(),
            Version::V3 => of_v3(),
            Version::V4 => hash_of(&[of_v3(), self.topics.marks.hash(function)]),
        })
    }

    fn restore(&mut self, snapshot: &[u8]) {
        self.try_restore(snapshot).expect("a snapshot of the service `all`");
    }

    fn try_restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        let version = self.version;
        let Some(state) = snapshot.strip_prefix(&[version as u8]) else {
            return Err(format!(
                "the data is not a version {} snapshot of the service `all`",
                version as u8
            ));
        };
        // The old state is freed first, or a state transfer would need memory for both. Nothing
        // uses the empty state after an error: the node stops, and restarts from its store.
        let clock_ms = self.clock_ms.clone();
        *self = All { version, ..All::default() };
        let of_v3 = (ExpiryClock::default(), TopicTables::default());
        let of_v4 = KeyMarks::default();
        let decoded = match version {
            Version::V1 => codec::decode(state)
                .map(|common| ((common, Topics::default(), RoomTables::default()), of_v3, of_v4)),
            Version::V2 => codec::decode(state).map(|of_v2| (of_v2, of_v3, of_v4)),
            Version::V3 => codec::decode(state).map(|(of_v2, of_v3)| (of_v2, of_v3, of_v4)),
            Version::V4 => codec::decode(state),
        };
        let ((common, mut topics, tables), (expiry_clock, topic_tables), marks) =
            decoded.map_err(|error| error.to_string())?;
        topics.tables = topic_tables;
        topics.marks = marks;
        let (mut room, locks, polls, postponed): Common = common;
        room.restore_tables(tables);
        room.expiry_clock = expiry_clock;
        let (locks, polls) = (Wrapped::restored(locks)?, Wrapped::restored(polls)?);
        *self = All { version, room, locks, polls, postponed, topics, clock_ms };
        if version >= Version::V3 {
            self.activate_embedded();
        }
        // The first hash reads every row, which would otherwise delay a checkpoint under load.
        self.state_hash();
        Ok(())
    }
}

impl All {
    /// Activates the versions of the lock and the poll service that version 3 includes.
    fn activate_embedded(&mut self) {
        self.locks.activate(LockVersion::V2 as u32);
        self.polls.activate(Polls::RESERVE_VERSION);
    }

    /// Applies a command that has no deadline, or has met it.
    fn apply_in_time(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        // A release that lacks the command's version cannot read it, and must get the same result.
        if Version::required_by(command) > self.version {
            return Reply::Refused(Refusal::Unreadable).encode();
        }
        let (reply, entry) = match command.split_first() {
            Some((&TOPIC, _)) => {
                self.topics.apply(context, command, &mut self.room, self.locks.machine())
            }
            Some((&LOCK, ask)) => self.locks.step(context, |it, context| it.apply(context, ask)),
            Some((&POLL, ask)) => self.polls.step(context, |it, context| it.apply(context, ask)),
            _ => {
                let command = Command::decode(command).ok_or(Refusal::Unreadable);
                let applied = command.and_then(|command| match self.version {
                    Version::V1 => self.room.apply(context, command),
                    Version::V2 | Version::V3 | Version::V4 => {
                        self.room.apply_moderated(context, command, self.version)
                    }
                });
                match applied {
                    Ok((reply, event)) => (reply.encode(), event.map(|event| event.encode())),
                    Err(refusal) => (Reply::Refused(refusal).encode(), None),
                }
            }
        };
        self.archive(context, entry);
        reply
    }

    /// Appends the entry of this slot, if there is one.
    fn archive(&mut self, context: &mut Context<'_>, entry: Option<Bytes>) {
        let Some(entry) = entry else { return };
        // The archive would drop a second entry silently.
        assert!(self.room.history.end() <= context.at, "a slot has one archive entry at most");
        self.room.history.index_entry(context.at, entry.len() as u64);
        if self.version > Version::V1 {
            self.topics.index.add(context.at, &entry);
        }
        context.archive.append(context.at, entry);
    }
}

/// Passes a tagged command to the lock or poll machine's `admit`. Returns `None` if unchanged.
fn admit_inner(machine: &impl StateMachine, command: &Bytes) -> Option<Bytes> {
    let ask = command.slice(1..);
    let admitted = machine.admit(&ask);
    (admitted != ask).then(|| service_tag::tagged(command[0], &admitted))
}

/// Builds the state of an `all` cluster from the lines in a chat cluster's backup.
#[derive(Debug, Default)]
pub(crate) struct ChatImport(All);

impl ChatImport {
    /// Indexes the next entry of the converted archive.
    pub(crate) fn add(&mut self, slot: Slot, entry: &[u8]) {
        self.0.room.history.index_entry(slot, entry.len() as u64);
    }

    /// Returns the snapshot of the state. Call this after adding all entries.
    pub(crate) fn snapshot(&self) -> Vec<u8> {
        self.0.snapshot()
    }
}
