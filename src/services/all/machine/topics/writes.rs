//! Applies the commands of topics.
//!
//! A write checks all its rules before it changes anything. Its conditions are decided in its own
//! slot, so no other write and no change of a lock can come in between.

use bytes::Bytes;

use super::super::hashed::hash_of;
use super::super::keys::KeyUse;
use super::super::room::Room;
use super::Topics;
use super::kept::Kept;
use super::shares::{Growth, Shares};
use crate::paxos::Slot;
use crate::rsm::Context;
use crate::services::all::topics::{
    self, Action, Command, Data, Deletion, Event, EventHead, Once, Origin, PRODUCERS_MAX, Refusal,
    TOPICS_MAX, Write,
};
use crate::services::all::{self, Name, Reply};
use crate::services::lock::Locks;

/// The reply to a command, and its archive entry.
type Applied = Result<(Reply, Option<Bytes>), Refusal>;

impl Topics {
    /// Applies a command, and returns its reply. The caller archives and indexes the entry.
    pub(in super::super) fn apply(
        &mut self,
        context: &Context<'_>,
        command: &[u8],
        room: &mut Room,
        locks: &Locks,
    ) -> (Vec<u8>, Option<Bytes>) {
        let applied = match Command::decode(command) {
            Some(Command::Append(append)) => self.write(context, append.into(), room, locks),
            Some(Command::Write(write)) if !write.action.is_for_keys() => {
                self.write(context, write, room, locks)
            }
            Some(Command::Key(write)) => self.write(context, write, room, locks),
            Some(Command::Delete { topic }) => Ok((Reply::Done, self.delete(context, topic))),
            // Version 3 cannot decode an action for keys, so its command never has one.
            Some(Command::Write(_)) | None => Err(all::Refusal::Unreadable.into()),
        };
        applied.map_or_else(|why| (why.encode(), None), |(reply, entry)| (reply.encode(), entry))
    }

    /// Whether a command adds an entry to the archive, and is no retry. The deletion of a topic
    /// that exists does not count: it makes room in the tables, and happens once for each topic.
    pub(in super::super) fn is_new_history(&self, command: &[u8], room: &Room) -> bool {
        let write = match Command::decode(command) {
            Some(Command::Append(append)) => append.into(),
            Some(Command::Write(write) | Command::Key(write)) => write,
            Some(Command::Delete { topic }) => return self.may_have_expired(&topic),
            None => return false,
        };
        match write.action {
            Action::DeleteKey => return false,
            Action::Delete if !self.may_have_expired(&write.topic) => return false,
            _ => (),
        }
        match write.once {
            Some(Once::Key(key)) => !room.keys.contains(key, &write.by.name),
            Some(Once::Sequence { producer, seq }) => self.producers.last_seq(producer) < seq,
            None => true,
        }
    }

    /// Whether retention may have ended a topic. That holds for any name under a merged row.
    fn may_have_expired(&self, topic: &str) -> bool {
        self.index.last(topic).is_none() && self.tables.ended.lost(topic) > Slot(0)
    }

    fn write(
        &mut self,
        context: &Context<'_>,
        Write { by, topic, action, once, if_last, fence }: Write,
        room: &mut Room,
        locks: &Locks,
    ) -> Applied {
        let at = context.at;
        let now_ms = context.time_ms;
        topics::check_name(&topic)?;
        // A key command has the content of a kept event, so a retry finds a copy that was written
        // as one before version 4.
        let content = match &action {
            Action::Append(data) => ("event", &topic, data),
            Action::Keep(data) | Action::Put(data) | Action::PutSameType(data) => {
                ("kept event", &topic, data)
            }
            Action::Delete | Action::DeleteKey => {
                ("deletion", &topic, &Data { is_json: false, bytes: Bytes::new() })
            }
        };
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
        let is_new_producer = matches!(once, Some(Once::Sequence { seq: 1, .. }));
        if is_new_producer {
            let growth = Growth { used: self.producers.count(), added: 1, limit: PRODUCERS_MAX };
            if !self.has_room(&self.tables.producer_shares, &by.name, growth) {
                return Err(Refusal::TooManyProducers);
            }
        }
        let claim = room.names.check(&by, at)?;
        let last = self.index.last(&topic);
        let kept = self.tables.kept.get(&topic);
        self.check_kind(&topic, &action, kept)?;
        if fence.is_some_and(|(lock, token)| !locks.is_held_with(&lock, token)) {
            return Err(Refusal::NotHeld { last });
        }
        if if_last.is_some_and(|expected| expected != last) {
            return Err(Refusal::NotLast { last });
        }
        let append = |this: &mut Topics, topic, data, origin| {
            let event = Event { time_ms: now_ms, topic, sender: by.name.shown.clone(), data };
            this.append(context, &by.name, &event, origin, last).map(Some)
        };
        let entry = match action {
            Action::Append(data) => append(self, topic, data, Origin::Append)?,
            Action::Keep(data) => append(self, topic, data, Origin::Keep)?,
            Action::Put(data) => append(self, topic, data, Origin::Put)?,
            Action::PutSameType(data) => {
                let data = with_type_of(kept, data)?;
                append(self, topic, data, Origin::Put)?
            }
            // If retention has ended an event topic of this name, its readers must still see a gap.
            Action::DeleteKey if last.is_none() => None,
            // A deletion that finds no topic still uses its key, or a retry would delete a new one.
            Action::Delete | Action::DeleteKey => self.delete(context, topic),
        };
        room.names.record(&by, claim, at);
        room.record_key(key, at.0, now_ms);
        if let Some((producer, seq, content)) = sequence {
            self.producers.insert(producer, seq, content, at, room.expiry_clock.start_ms(now_ms));
            if is_new_producer && self.tables.is_active {
                self.tables.producer_shares.insert(&producer, &by.name, 1);
            }
        }
        Ok((Reply::Said { slot: at, is_repeat: false }, entry))
    }

    /// Refuses a key command for an event topic, and an event that would expose a key to retention.
    fn check_kind(&self, name: &str, action: &Action, kept: Option<&Kept>) -> Result<(), Refusal> {
        // A name with a kept event is no event topic, so most writes need no further lookup.
        if action.is_for_keys() && kept.is_none() && self.is_event_topic(name) {
            return Err(Refusal::EventTopic);
        }
        if matches!(action, Action::Append(_)) && self.marks.get(name).is_some() {
            return Err(Refusal::IsKey);
        }
        Ok(())
    }

    /// Makes an event follow its topic's `last` one, if the tables have room. Returns its entry.
    fn append(
        &mut self,
        context: &Context<'_>,
        name: &Name,
        event: &Event,
        origin: Origin,
        last: Option<Slot>,
    ) -> Result<Bytes, Refusal> {
        let is_kept = origin != Origin::Append;
        let topic = &event.topic;
        // Earlier versions record no origin, which reads as that of an append.
        let recorded = if self.marks.is_active() { origin } else { Origin::Append };
        let (entry, copy) = event.encode_with(recorded);
        let growth = Growth { used: self.index.topic_count(), added: 1, limit: TOPICS_MAX };
        if last.is_none() && !self.has_room(&self.tables.topic_shares, name, growth) {
            return Err(Refusal::TooManyTopics);
        }
        if !self.tables.is_active {
            return Ok(entry);
        }
        let tables = &mut self.tables;
        if is_kept && !tables.kept.has_room(name, topic, &copy) {
            return Err(Refusal::TooMuchKept);
        }
        match last {
            // A topic that retention has ended goes on without its beginning.
            None => {
                self.index.begin_topic(topic, context.at, tables.ended.lost(topic));
                tables.topic_shares.insert(topic, name, 1);
            }
            // The kept copy was the only one, so the previous event is lost now.
            Some(last) if last < context.archive.first() => self.index.record_loss(topic, last),
            Some(_) => (),
        }
        if is_kept {
            let previous_end = last.map_or(Slot(0), Slot::next);
            tables.kept.insert(name, topic, Kept { entry: copy, previous_end });
            self.marks.record(topic, origin, context.at, last, context.time_ms);
        } else {
            tables.kept.remove(topic);
        }
        Ok(entry)
    }

    /// Deletes a topic. Returns the entry that tells its readers, if it has had any events.
    fn delete(&mut self, context: &Context<'_>, topic: String) -> Option<Bytes> {
        // Readers may still hold the events of a topic that retention has ended.
        let has_had_events = self.index.remove(&topic) || self.may_have_expired(&topic);
        let tables = &mut self.tables;
        // The command of version 2 may carry any text, and a `*` would make a row for a prefix.
        if !tables.is_active || !has_had_events || topics::check_name(&topic).is_err() {
            return None;
        }
        self.marks.remove(&topic);
        tables.kept.remove(&topic);
        tables.topic_shares.remove(&topic);
        tables.ended.record_deletion(topic.clone(), context.at);
        Some(Deletion { time_ms: context.time_ms, topic }.encode())
    }

    /// Whether a name may add a row to a table. Version 2 has no shares, and so no reserve.
    fn has_room<K>(&self, shares: &Shares<K>, name: &Name, growth: Growth) -> bool
    where
        K: Clone + Ord + serde::Serialize,
    {
        if self.tables.is_active { shares.has_room(name, growth) } else { growth.is_within_limit() }
    }
}

/// Gives the data of [`Action::PutSameType`] the type of the current value. A new key is text.
fn with_type_of(current: Option<&Kept>, data: Data) -> Result<Data, Refusal> {
    let head = current.and_then(|kept| EventHead::of(&kept.entry));
    let is_json = head.is_some_and(|head| head.is_json);
    if is_json && !data.is_json {
        return Err(Refusal::NotJson);
    }
    Ok(Data { is_json, ..data })
}
