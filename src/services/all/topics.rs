//! Messages of topics: commands, refusals, queries, answers and archive entries, and their limits.
//!
//! A topic is a named sequence of events. It begins with its first event, and ends when it is
//! deleted or retention has cut all its events. Events share the log with the room, but never show
//! in it. A command that succeeds gets a [`Reply`] of the room.
//!
//! A reader is told exactly when it has missed something: of a cut by [`Answer::Gone`], and of a
//! deletion by its [`Deletion`].
//!
//! From version 4 on, a name is of one of three kinds:
//!
//! | kind | definition | key commands |
//! |---|---|---|
//! | key | [`Action::Put`] has marked it | apply; it takes only events that are kept |
//! | register | it has no mark, and its last event is kept | apply; a put makes it a key |
//! | event topic | any other name | are refused, or skip it |
//!
//! Commands and entries are stored, so variants never change, and new variants go at the end.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::messages::IdempotencyKey;
use super::{Actor, Reply};
use crate::paxos::Slot;
use crate::wire::service_tag::{TOPIC, TOPICS_DENIED};
use crate::wire::{codec, frame};

/// The limit of topics. From version 3 on, names that have few may exceed it by a fifth. So they
/// may the limits of producers and of kept events.
pub(crate) const TOPICS_MAX: usize = 10_000;

/// The limit of the size of all kept events.
pub(crate) const KEPT_BYTES_MAX: usize = 4 << 20;

/// The maximum size of an event's data: 190 KiB. A command also holds the names and conditions.
pub(crate) const DATA_BYTES_MAX: usize = frame::BODY_BYTES_MAX - 2048;

/// The maximum length of a topic's name.
pub(crate) const NAME_BYTES_MAX: usize = 128;

/// The maximum number of names in a [`Selection`].
pub(crate) const SELECTED_MAX: usize = 64;

/// The limit of producers whose sequence numbers a cluster remembers.
pub(crate) const PRODUCERS_MAX: usize = 20_000;

/// The log time for which a producer is remembered after its last event: one hour.
pub(crate) const PRODUCER_TTL_MS: u64 = 60 * 60 * 1000;

/// The longest time for which a reader with a position gets a replaced value: one minute.
pub(crate) const REPLACED_TTL_MS: u64 = 60 * 1000;

/// What a subscriber gets in place of an event that was deleted or has expired.
pub(crate) const WITHHELD: &[u8] = &[TOPIC];

/// A command for topics. Only admins may send it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Adds an event: [`Reply::Said`].
    Append(Append),
    /// Forgets a topic, so that no read returns its events: [`Reply::Done`].
    Delete { topic: String },
    /// Any write to a topic, from version 3 on: [`Reply::Said`].
    Write(Write),
    /// A write whose action [is for keys](Action::is_for_keys), from version 4 on: [`Reply::Said`].
    Key(Write),
}

/// A change of a topic, with the conditions of an [`Append`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Write {
    pub(crate) by: Actor,
    pub(crate) topic: String,
    pub(crate) action: Action,
    pub(crate) once: Option<Once>,
    pub(crate) if_last: Option<Option<Slot>>,
    pub(crate) fence: Option<(Bytes, Slot)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Action {
    Append(Data),
    /// Appends an event that retention spares while it is the topic's last one.
    Keep(Data),
    Delete,
    /// Like `Keep`, but marks the name as a key. Readers lose this value once it is replaced.
    Put(Data),
    /// Like `Put`, with the type of the current value. Here, `is_json` says that the bytes are
    /// valid JSON, since the state machine does not parse them.
    PutSameType(Data),
    /// Deletes a key or a register.
    DeleteKey,
}

/// The action that has written an event. Version 4 records it in a byte after the archive entry,
/// unless it is `Append`. Readers never get that byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A plain append, or any action before version 4.
    Append = 0,
    Keep = 1,
    Put = 2,
}

/// The fields of an archived [`Event`] that a scan needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EventHead<'a> {
    pub(crate) time_ms: u64,
    pub(crate) topic: &'a str,
    pub(crate) is_json: bool,
    pub(crate) origin: Origin,
    /// The entry without its origin.
    pub(crate) event: &'a [u8],
}

/// The names that a read covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Scope {
    All,
    /// Keys and registers. Before version 4, every name.
    Keys,
}

/// A new event, with the conditions under which it is added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Append {
    pub(crate) by: Actor,
    pub(crate) topic: String,
    pub(crate) data: Data,
    /// The means to recognize a retry. A retry gets the first slot, whatever the conditions say.
    pub(crate) once: Option<Once>,
    /// The slot that the topic's last event must have; `Some(None)` if the topic must not exist.
    pub(crate) if_last: Option<Option<Slot>>,
    /// A lock, and the fencing token with which it must be held.
    pub(crate) fence: Option<(Bytes, Slot)>,
}

/// The content of an event. The state machine does not look into it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Data {
    pub(crate) is_json: bool,
    pub(crate) bytes: Bytes,
}

/// The means to recognize the retry of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Once {
    /// A key in the room's table, which has a record for each event.
    Key(IdempotencyKey),
    /// A sequence number, counted from 1 without gaps. A producer has only one record.
    Sequence { producer: ProducerId, seq: u64 },
}

/// A hash of a caller's name and of the id that the caller has given its producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ProducerId(pub(crate) u128);

/// The reason why a write has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Refusal {
    /// The write breaks a rule of the room about names or keys.
    #[error(transparent)]
    Room(#[from] super::Refusal),
    #[error(
        "a topic name must be 1 to {NAME_BYTES_MAX} characters long and contain only ASCII \
         letters, digits and ._:/-"
    )]
    BadName,
    #[error(
        "the cluster has reached its limit of {TOPICS_MAX} topics and keys; delete unused ones \
         with the `kv del` command or DELETE /v1/topics/NAME"
    )]
    TooManyTopics,
    #[error(
        "the topic's last event does not match `if_last`; read the latest event before you retry"
    )]
    NotLast { last: Option<Slot> },
    #[error("the lock is not held with this fencing token; stop the work that the lock protects")]
    NotHeld { last: Option<Slot> },
    /// `last` is 0 for a producer that is new or forgotten.
    #[error(
        "`seq` must be one greater than this producer's last `seq` ({last}). A producer that is \
         new, or has been inactive for an hour, must start at 1"
    )]
    OutOfSequence { last: u64 },
    #[error(
        "this producer has already used this `seq` for a different event; increment `seq` for each \
         event"
    )]
    SequenceReused,
    #[error(
        "the cluster has reached its limit of {PRODUCERS_MAX} producers; retry later, and reuse \
         producer IDs. A producer expires after an hour of inactivity"
    )]
    TooManyProducers,
    #[error(
        "the cluster has reached its limit of {} MiB for the values of keys and events written \
         with `keep`; delete unused keys or topics",
        KEPT_BYTES_MAX >> 20
    )]
    TooMuchKept,
    #[error(
        "this name belongs to an event topic, not to a key; choose a different name, or use the \
         topic routes"
    )]
    EventTopic,
    #[error(
        "this name belongs to a key, which retention must not remove; write it with PUT \
         /v1/kv/KEY, or append with `keep=true`"
    )]
    IsKey,
    #[error("the key holds JSON, and the new value is not valid JSON")]
    NotJson,
}

/// An event, as the archive holds it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Event {
    /// The log time in milliseconds since 1970.
    pub(crate) time_ms: u64,
    pub(crate) topic: String,
    pub(crate) sender: Bytes,
    pub(crate) data: Data,
}

/// The deletion of a topic, as the archive holds it from version 3 on. It is shorter than any
/// [`Event`] with that name, so neither decodes as the other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Deletion {
    pub(crate) time_ms: u64,
    pub(crate) topic: String,
}

/// An archive entry of topics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Change {
    Event(Event),
    Deletion(Deletion),
}

/// What an entry of the archive or of a subscription means to a reader of topics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TopicEntry {
    Change(Change),
    /// An event that nobody can read any more. A later change supersedes it, so readers skip it.
    Withheld,
    /// Stands for all changes in its page, which the node does not permit this client to read. A
    /// reader must not move past that page until it has got them in a different way.
    Denied,
    /// An entry of a different service.
    Unrelated,
}

/// A list of topic names. A name that ends in `*` stands for all names with that beginning.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Selection(pub(crate) Vec<String>);

/// A query about topics. Each one reads a bounded part of the archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Query {
    /// Holds the number of a query that no longer exists: [`Answer::Unreadable`].
    Retired,
    /// Asks for the slots of the last events below a slot, or of the newest: [`Answer::Slots`].
    Before { topics: Selection, before: Option<Slot>, limit: u32 },
    /// Begins or continues the search for the first line or event at or after a time:
    /// [`Answer::Search`].
    Since { time_ms: u64, search: Option<Search> },
    /// Asks for a page of the topics whose names come after this one: [`Answer::Topics`].
    List { topics: Selection, after: String },
    /// Asks for the next changes, with up to `limit` events: [`Answer::Page`] or [`Answer::Gone`].
    /// Events before [`Page::lost`] come in any number, since no reader could resume among them.
    Read { topics: Selection, cursor: Cursor, limit: u32 },
    /// Asks for the last event of each topic whose name comes after this one: [`Answer::Last`].
    Last { topics: Selection, after: String },
    /// Like `List`, in [`Scope::Keys`].
    Keys { topics: Selection, after: String },
    /// Like `Last`, in [`Scope::Keys`]. Exactly one name may also get [`Answer::EventTopic`].
    Values { topics: Selection, after: String },
    /// Like `Retired`.
    RetiredEventTopics,
    /// Like `Read`, without any replaced value below the slot `below`.
    Current { topics: Selection, cursor: Cursor, limit: u32, below: Slot },
    /// Asks for the changes that bring the answers to `Last` or `Values` up to date:
    /// [`Answer::CatchUp`] or [`Answer::Gone`]. An event outside the scope comes as a deletion.
    CatchUp { topics: Selection, scope: Scope, from: Slot },
}

/// The state of a reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// The first slot to read; `None` for that of the oldest event.
    pub(crate) from: Option<Slot>,
    /// The losses below this slot had happened before the reader began, so it has not missed them.
    pub(crate) known_loss: Slot,
}

/// The changes of some topics, from a cursor up to `next`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Page {
    /// All readable events, and at least the last deletion of each topic, ascending.
    pub(crate) changes: Vec<(Slot, Change)>,
    pub(crate) next: Slot,
    /// The end of the archive. More may follow if `next < end`.
    pub(crate) end: Slot,
    /// The lowest position from which a reader misses nothing.
    pub(crate) lost: Slot,
    /// Whether retention has cut events of these topics since their last deletions.
    pub(crate) is_truncated: bool,
}

/// The answer to a [`Query`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Answer {
    /// The bytes are not a query, or version 2 is not active.
    Unreadable,
    /// Holds the number of an answer that no longer exists.
    Retired,
    /// Retention has cut changes that the query asks for. A reader can go on at `first`.
    Gone {
        first: Slot,
    },
    /// The slots, descending, and the value of `before` for the rest, if there may be any.
    Slots {
        slots: Vec<Slot>,
        before: Option<Slot>,
        end: Slot,
    },
    Search(Search),
    /// The topics with their last slots, and whether more follow.
    Topics {
        topics: Vec<(String, Slot)>,
        has_more: bool,
    },
    Page(Page),
    /// The events, by the names of their topics. All later changes lie from `end` on.
    Last {
        events: Vec<(Slot, Event)>,
        has_more: bool,
        end: Slot,
    },
    /// The name is not a key or a register.
    EventTopic,
    /// The page omits events that were deleted or have expired since. The changes that supersede
    /// them lie below `settled`, so a reader that stops earlier may have an inconsistent state.
    CatchUp {
        page: Page,
        settled: Slot,
    },
}

/// The state of a binary search for a time. When `low` has reached `high`, it is the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Search {
    /// All lines and events below this slot are too early.
    pub(crate) low: Slot,
    /// No line or event from this slot on is too early.
    pub(crate) high: Slot,
    /// The slots from the middle up to this one hold no line or event.
    pub(crate) scanned: Slot,
}

fn encode(message: &impl Serialize) -> Bytes {
    Bytes::from(codec::encode(&(TOPIC, message)))
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    codec::decode(bytes.strip_prefix(&[TOPIC])?).ok()
}

/// Checks the name of a topic.
pub(crate) fn check_name(name: &str) -> Result<(), Refusal> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._:/-".contains(&byte);
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed);
    if is_valid { Ok(()) } else { Err(Refusal::BadName) }
}

impl Command {
    pub(crate) fn encode(&self) -> Bytes {
        encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Command> {
        decode(bytes)
    }
}

impl From<Append> for Write {
    fn from(Append { by, topic, data, once, if_last, fence }: Append) -> Write {
        Write { by, topic, action: Action::Append(data), once, if_last, fence }
    }
}

impl From<Write> for Command {
    /// Returns a command of version 2 if one has the same effect, since any cluster takes those.
    fn from(write: Write) -> Command {
        match write {
            Write { action: Action::Append(data), by, topic, once, if_last, fence } => {
                Command::Append(Append { by, topic, data, once, if_last, fence })
            }
            Write {
                action: Action::Delete, topic, once: None, if_last: None, fence: None, ..
            } => Command::Delete { topic },
            write if write.action.is_for_keys() => Command::Key(write),
            write => Command::Write(write),
        }
    }
}

impl Action {
    /// Whether the action is one of the key commands, which leave event topics alone.
    pub(crate) fn is_for_keys(&self) -> bool {
        matches!(self, Action::Put(_) | Action::PutSameType(_) | Action::DeleteKey)
    }

    pub(crate) fn is_deletion(&self) -> bool {
        matches!(self, Action::Delete | Action::DeleteKey)
    }
}

impl Refusal {
    /// Encodes the refusal as a reply. Its tag sets it apart from each [`Reply`] of the room.
    pub(crate) fn encode(&self) -> Vec<u8> {
        match self {
            Refusal::Room(refusal) => Reply::Refused(*refusal).encode(),
            own => encode(own).into(),
        }
    }

    /// Decodes a reply; `None` if it is a [`Reply`] of the room.
    pub(crate) fn decode(reply: &[u8]) -> Option<Refusal> {
        decode(reply)
    }
}

impl Event {
    pub(crate) fn encode(&self) -> Bytes {
        encode(self)
    }

    /// Returns the archive entry for an event of this origin, and the same without the origin. The
    /// two share their memory.
    pub(crate) fn encode_with(&self, origin: Origin) -> (Bytes, Bytes) {
        let entry = encode(&(self, origin as u8));
        let event = entry.slice(..entry.len() - 1);
        match origin {
            Origin::Append => (event.clone(), event),
            Origin::Keep | Origin::Put => (entry, event),
        }
    }

    /// Decodes an archive entry; `None` if it is no event of a topic.
    pub(crate) fn decode(entry: &[u8]) -> Option<Event> {
        decode(EventHead::of(entry)?.event)
    }

    /// Returns the time and the topic of an archive entry, without copying anything.
    pub(crate) fn peek(entry: &[u8]) -> Option<(u64, &str)> {
        EventHead::of(entry).map(|head| (head.time_ms, head.topic))
    }
}

impl<'a> EventHead<'a> {
    /// Reads an archive entry without copying anything; `None` if it is no event of a topic.
    pub(crate) fn of(entry: &'a [u8]) -> Option<EventHead<'a>> {
        let (time_ms, rest) = entry.strip_prefix(&[TOPIC])?.split_first_chunk()?;
        let (topic, rest) = split_field(rest)?;
        let (_sender, rest) = split_field(rest)?;
        let (is_json, rest) = rest.split_first()?;
        let (_data, rest) = split_field(rest)?;
        let origin = match rest {
            [] => Origin::Append,
            [1] => Origin::Keep,
            [2] => Origin::Put,
            _ => return None,
        };
        Some(EventHead {
            time_ms: u64::from_le_bytes(*time_ms),
            topic: std::str::from_utf8(topic).ok()?,
            is_json: *is_json != 0,
            origin,
            event: &entry[..entry.len() - rest.len()],
        })
    }
}

/// Splits off a string or a byte string, which the codec writes after its length.
fn split_field(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u64::from_le_bytes(*length).try_into().ok()?)
}

impl Deletion {
    pub(crate) fn encode(&self) -> Bytes {
        encode(self)
    }

    /// Decodes an archive entry; `None` if it is no deletion of a topic.
    pub(crate) fn decode(entry: &[u8]) -> Option<Deletion> {
        decode(entry)
    }

    /// Returns the topic of an archive entry that is a deletion. A scan calls this for the events
    /// of other topics, so it must fail cheaply, which the codec does not.
    pub(crate) fn peek(entry: &[u8]) -> Option<&str> {
        let (_time, rest) = entry.strip_prefix(&[TOPIC])?.split_first_chunk::<8>()?;
        let (length, topic) = rest.split_first_chunk()?;
        if u64::from_le_bytes(*length) != topic.len() as u64 {
            return None;
        }
        std::str::from_utf8(topic).ok()
    }
}

impl TopicEntry {
    pub(crate) fn decode(entry: &[u8]) -> TopicEntry {
        match entry {
            WITHHELD => TopicEntry::Withheld,
            TOPICS_DENIED => TopicEntry::Denied,
            _ => Event::decode(entry)
                .map(Change::Event)
                .or_else(|| Deletion::decode(entry).map(Change::Deletion))
                .map_or(TopicEntry::Unrelated, TopicEntry::Change),
        }
    }
}

impl Change {
    pub(crate) fn topic(&self) -> &str {
        match self {
            Change::Event(Event { topic, .. }) | Change::Deletion(Deletion { topic, .. }) => topic,
        }
    }
}

impl Cursor {
    /// Returns the cursor of a reader that has named no position, and so has missed nothing.
    pub(crate) fn new_reader(from: Option<Slot>) -> Cursor {
        Cursor { from, known_loss: Slot(u64::MAX) }
    }

    /// Whether the reader has named no position.
    pub(crate) fn is_new(self) -> bool {
        self.known_loss == Slot(u64::MAX)
    }

    /// Returns the cursor of a reader that needs all changes from a slot on.
    pub(crate) fn at(from: Slot) -> Cursor {
        Cursor { from: Some(from), known_loss: Slot(0) }
    }
}

impl Page {
    /// Returns the cursor for the next page.
    pub(crate) fn cursor(&self) -> Cursor {
        Cursor { from: Some(self.next), known_loss: self.lost }
    }

    /// Whether `next` alone serves as a position. It does not between the kept events that a new
    /// reader gets from before the last loss.
    pub(crate) fn is_resumable(&self) -> bool {
        self.next >= self.lost
    }
}

impl Selection {
    pub(crate) fn contains(&self, topic: &str) -> bool {
        self.0.iter().any(|pattern| matches(pattern, topic))
    }
}

#[cfg(test)]
thread_local! {
    /// The number of calls of [`matches`], by which tests measure the cost of a query.
    pub(crate) static COMPARISONS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Whether a name, which may end in `*`, stands for this topic.
pub(crate) fn matches(pattern: &str, topic: &str) -> bool {
    #[cfg(test)]
    COMPARISONS.set(COMPARISONS.get() + 1);
    pattern.strip_suffix('*').map_or(pattern == topic, |prefix| topic.starts_with(prefix))
}

impl Query {
    pub(crate) fn encode(&self) -> Bytes {
        encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Query> {
        decode(bytes)
    }
}
