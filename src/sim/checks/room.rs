//! Checks the room of the service `all` against a model that reads only the decided log.
//!
//! - *Names*: a name has one owner at a time, and only the owner writes under it.
//! - *Keys*: an idempotency key gives one line, however often it is repeated before it expires.
//! - *Deadlines*: a poll takes no vote from its deadline on, and closes once, and not early.
//! - *Hiding*: every node shows a line without its text if, and only if, the line is hidden.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::paxos::{self, Slot};
use crate::services::all::messages::{ClosedBy, IdempotencyKey, KEY_TTL_MS, PollId};
use crate::services::all::{Actor, Command, Event, Proof};
use crate::services::chat::Message;
use crate::sim::world::World;

#[derive(Default)]
struct RoomModel {
    /// The log time, in milliseconds.
    time_ms: u64,
    /// The owner's secret for each claimed name, by lower-case name. Token names are separate.
    owners: BTreeMap<Vec<u8>, Proof>,
    /// The time at which each key of a name expires.
    keys: BTreeMap<(Vec<u8>, IdempotencyKey), u64>,
    /// The deadline of each open poll.
    open: BTreeMap<PollId, u64>,
    /// The hidden lines, each with the slot in which it was hidden.
    hidden: BTreeMap<Slot, Slot>,
}

fn name(by: &Actor) -> Vec<u8> {
    by.name.shown.to_ascii_lowercase()
}

impl RoomModel {
    /// Applies a decided command, and returns the line that it must add.
    fn apply(&mut self, command: &paxos::Command) -> Option<Message> {
        if let paxos::Command::Wake(at_ms) = command {
            self.time_ms = self.time_ms.max(*at_ms);
        }
        if let paxos::Command::SetTime(to_ms) = command {
            let by_ms = self.time_ms.saturating_sub(*to_ms);
            self.time_ms -= by_ms;
            let deadlines = self.keys.values_mut().chain(self.open.values_mut());
            deadlines.for_each(|at_ms| *at_ms = at_ms.saturating_sub(by_ms));
        }
        let request = command.request()?;
        self.time_ms = self.time_ms.max(request.time_ms);
        match Command::decode(&request.body)? {
            Command::Say { by, key, text } => return self.say(by, key, text),
            Command::Claim { by } => _ = self.owners.entry(name(&by)).or_insert(by.proof),
            Command::Free { by, .. } if self.owners.get(&name(&by)) == Some(&by.proof) => {
                self.owners.remove(&name(&by));
            }
            _ => (),
        }
        None
    }

    fn say(&mut self, by: Actor, key: Option<IdempotencyKey>, text: Bytes) -> Option<Message> {
        let owner = self.owners.get(&name(&by)).copied().unwrap_or(Proof::None);
        if by.proof != owner && by.proof != Proof::Token {
            return None;
        }
        if let Some(key) = key {
            let expires_ms = self.keys.entry((name(&by), key)).or_default();
            if self.time_ms < *expires_ms {
                return None;
            }
            *expires_ms = self.time_ms + KEY_TTL_MS;
        }
        Some(Message { sender: by.name.shown, text })
    }

    /// Checks an archive entry other than a chat line.
    fn check_event(&mut self, slot: Slot, event: &Event) {
        match event {
            Event::Opened(poll) => {
                self.open.insert(poll.id, poll.closes_ms.unwrap_or(u64::MAX));
            }
            Event::Voted { poll, .. } => {
                let is_open = self.open.get(poll).is_some_and(|until| self.time_ms < *until);
                assert!(is_open, "deadlines: room poll {poll} takes a late vote in slot {slot}");
            }
            Event::Closed(polls) => {
                for poll in polls {
                    let by = poll.outcome.as_ref().map(|outcome| outcome.closed_by);
                    let is_due = |until| by != Some(ClosedBy::Deadline) || until <= self.time_ms;
                    let may_close = self.open.remove(&poll.id).is_some_and(is_due);
                    assert!(may_close, "deadlines: slot {slot} closes {poll:?} early or again");
                }
            }
            Event::Hidden { line, .. } => _ = self.hidden.insert(*line, slot),
            _ => (),
        }
    }
}

impl World {
    /// Checks the room's history, and returns the slots that hold a line.
    ///
    /// # Panics
    ///
    /// Panics if the archive differs from the model, or if a node shows a line wrongly.
    pub(super) fn check_room(&self) -> BTreeSet<Slot> {
        let reference = self.divergence.reference();
        let entries = BTreeMap::from_iter(reference.archive().stored_page(Slot(0), usize::MAX));
        let (mut model, mut lines) = (RoomModel::default(), BTreeSet::new());
        for (slot, command) in self.checks.log().take_while(|(slot, _)| *slot < reference.applied())
        {
            let expected = model.apply(command);
            let event = entries.get(&slot).and_then(|entry| Event::decode(entry));
            event.iter().for_each(|event| model.check_event(slot, event));
            let line = event.and_then(|event| event.into_line()?.message());
            assert_eq!(line, expected, "names and keys: the line in slot {slot}");
            lines.extend(line.map(|_| slot));
        }
        let correct = self.machines.iter().filter(|it| !self.divergence.is_wrong(it.id));
        for (id, node) in correct.filter_map(|it| Some((it.id, it.node.as_ref()?))) {
            for slot in lines.range(node.executor().archive().first()..node.applied()) {
                let is_hidden = model.hidden.get(slot).is_some_and(|at| *at < node.applied());
                let shown = node.executor().shown(*slot, entries[slot].clone());
                let text = Event::decode(&shown).and_then(|event| event.into_line()?.text);
                assert_eq!(text.is_none(), is_hidden, "hiding: {id} and the line in slot {slot}");
            }
        }
        lines
    }
}
