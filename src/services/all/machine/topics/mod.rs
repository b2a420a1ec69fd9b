//! Topics: applies their commands. The messages and limits are in [`topics`].
//!
//! An append checks all its rules before it changes anything. Its conditions are decided in its
//! own slot, so no other append and no change of a lock can come in between.

mod index;
mod producers;
mod reads;
mod times;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use self::index::Index;
use self::producers::Producers;
use self::times::Times;
pub(super) use self::times::time_of;
use super::super::topics::{self, Append, Command, Event, Once, Refusal, TOPICS_MAX};
use super::super::{self as all, Reply};
use super::hashed::hash_of;
use super::history::History;
use super::keys::KeyUse;
use super::room::Room;
use crate::paxos::Slot;
use crate::rsm::{Archive, Context};
use crate::services::lock::Locks;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Topics {
    pub(super) index: Index,
    pub(super) producers: Producers,
    times: Times,
}

/// The reply to a command, and its archive entry.
type Applied = Result<(Reply, Option<Bytes>), Refusal>;

impl Topics {
    /// Applies a command, and returns its reply. The caller archives and indexes the entry.
    pub(super) fn apply(
        &mut self,
        context: &Context<'_>,
        command: &[u8],
        room: &mut Room,
        locks: &Locks,
    ) -> (Vec<u8>, Option<Bytes>) {
        let applied = match Command::decode(command) {
            Some(Command::Append(append)) => self.append(context, append, room, locks),
            Some(Command::Delete { topic }) => {
                self.index.remove(&topic);
                Ok((Reply::Done, None))
            }
            None => Err(all::Refusal::Unreadable.into()),
        };
        applied.map_or_else(|why| (why.encode(), None), |(reply, entry)| (reply.encode(), entry))
    }

    /// Whether a command appends an event, and is no retry.
    pub(super) fn is_new_event(&self, command: &[u8], room: &Room) -> bool {
        let Some(Command::Append(append)) = Command::decode(command) else { return false };
        match append.once {
            Some(Once::Key(key)) => !room.keys.contains(key, &append.by.name),
            Some(Once::Sequence { producer, seq }) => self.producers.last_seq(producer) < seq,
            None => true,
        }
    }

    /// Forgets the history below `first`, which the room's history and the archive still have.
    pub(super) fn cut(&mut self, first: Slot, history: &History, archive: &Archive) {
        self.index.cut(first);
        self.times.cut(first, &history.last_blocks(first, archive).1);
    }

    /// Follows log time when it is set back. The archive ends at `end`.
    pub(super) fn set_back(&mut self, end: Slot, new_ms: u64) {
        self.times.mark(end, new_ms);
    }

    pub(super) fn hash(&self) -> u64 {
        hash_of(&(self.index.hash(), self.producers.hash(), &self.times))
    }

    fn append(
        &mut self,
        context: &Context<'_>,
        Append { by, topic, data, once, if_last, fence }: Append,
        room: &mut Room,
        locks: &Locks,
    ) -> Applied {
        let (at, now_ms, content) = (context.at, context.time_ms, ("event", &topic, &data));
        topics::check_name(&topic)?;
        let (key, sequence) = match once {
            Some(Once::Key(key)) => (Some(KeyUse::new(key, &by.name, &content)), None),
            Some(Once::Sequence { producer, seq }) => {
                (None, Some((producer, seq, hash_of(&content))))
            }
            None => (None, None),
        };
        let first = match (key, sequence) {
            (Some(_), _) => room.first_result(key, now_ms)?.map(Slot),
            (_, Some((producer, seq, content))) => self.producers.check(producer, seq, content)?,
            (None, None) => None,
        };
        // A retry comes before the conditions, which its own first copy may have made false.
        if let Some(slot) = first {
            return Ok((Reply::Said { slot, is_repeat: true }, None));
        }
        let (claim, last) = (room.names.check(&by, at)?, self.index.last(&topic));
        if fence.is_some_and(|(lock, token)| !locks.is_held_with(&lock, token)) {
            return Err(Refusal::NotHeld { last });
        }
        if if_last.is_some_and(|expected| expected != last) {
            return Err(Refusal::NotLast { last });
        }
        if last.is_none() && self.index.topic_count() >= TOPICS_MAX {
            return Err(Refusal::TooManyTopics);
        }
        room.names.record(&by, claim, at);
        room.record_key(key, at.0, now_ms);
        if let Some((producer, seq, content)) = sequence {
            self.producers.insert(producer, seq, content, at, room.expiry_clock.start_ms(now_ms));
        }
        let event = Event { time_ms: now_ms, topic, sender: by.name.shown, data };
        Ok((Reply::Said { slot: at, is_repeat: false }, Some(event.encode())))
    }
}

impl all::All {
    /// Whether an archive entry is an event of a deleted topic, even if the name is in use again.
    pub(crate) fn is_deleted_event(&self, slot: Slot, entry: &[u8]) -> bool {
        Event::peek(entry).is_some_and(|(_, topic)| !self.topics.index.has(topic, slot))
    }

    /// Erases the hash of the content from the producers whose last events are in these slots. A
    /// retry of such an event is refused, and adds nothing.
    pub(crate) fn erase_producer_contents(&mut self, is_erased: impl Fn(Slot) -> bool) {
        self.topics.producers.erase_contents(is_erased);
    }
}
