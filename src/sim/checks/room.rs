//! Checks the room of the service `all` against a model that reads only the decided log.
//!
//! - *Names*: a name has one owner at a time, and only the owner writes under it.
//! - *Keys*: an idempotency key gives one line, however often it is repeated within ten minutes of
//!   true time, whatever log time does.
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
    /// The true time from which each key of a name may be forgotten.
    keys: BTreeMap<(Vec<u8>, IdempotencyKey), u64>,
    /// The deadline of each open poll.
    open: BTreeMap<PollId, u64>,
    /// The hidden lines, each with the slot in which it was hidden.
    hidden: BTreeMap<Slot, Slot>,
}

/// What the world knows of a slot.
#[derive(Clone, Copy)]
struct Applied {
    true_ms: u64,
    has_entry: bool,
}

fn name(by: &Actor) -> Vec<u8> {
    by.name.shown.to_ascii_lowercase()
}

impl RoomModel {
    /// Applies a decided command, and returns the line that it must add.
    fn apply(&mut self, command: &paxos::Command, applied: Applied) -> Option<Message> {
        self.time_ms = self.time_ms.max(command.time_ms().unwrap_or(0));
        if let paxos::Command::SetTime(to_ms) = command {
            let by_ms = self.time_ms.saturating_sub(*to_ms);
            self.time_ms -= by_ms;
            self.open.values_mut().for_each(|at_ms| *at_ms = at_ms.saturating_sub(by_ms));
        }
        let request = command.request()?;
        match Command::decode(&request.body)? {
            Command::Say { by, key, text } => return self.say(by, key, text, applied),
            Command::Claim { by } => _ = self.owners.entry(name(&by)).or_insert(by.proof),
            Command::Free { by, .. } if self.owners.get(&name(&by)) == Some(&by.proof) => {
                self.owners.remove(&name(&by));
            }
            _ => (),
        }
        None
    }

    fn say(
        &mut self,
        by: Actor,
        key: Option<IdempotencyKey>,
        text: Bytes,
        applied: Applied,
    ) -> Option<Message> {
        let owner = self.owners.get(&name(&by)).copied().unwrap_or(Proof::None);
        if by.proof != owner && by.proof != Proof::Token {
            return None;
        }
        if let Some(key) = key {
            let key = (name(&by), key);
            // A key may outlive its time, so only the archive can tell that it has gone.
            let is_known = |until_ms: &u64| applied.true_ms < *until_ms || !applied.has_entry;
            if self.keys.get(&key).is_some_and(is_known) {
                return None;
            }
            self.keys.insert(key, applied.true_ms + KEY_TTL_MS);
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
                assert!(
                    is_open,
                    "invariant `deadlines` violated: chat room poll {poll} accepted a late vote \
                     in slot {slot}"
                );
            }
            Event::Closed(polls) => {
                for poll in polls {
                    let by = poll.outcome.as_ref().map(|outcome| outcome.closed_by);
                    let is_due = |until| by != Some(ClosedBy::Deadline) || until <= self.time_ms;
                    let may_close = self.open.remove(&poll.id).is_some_and(is_due);
                    assert!(
                        may_close,
                        "invariant `deadlines` violated: slot {slot} closed {poll:?} too early or \
                         a second time"
                    );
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
    pub(crate) fn check_room(&self) -> BTreeSet<Slot> {
        let reference = self.divergence.reference();
        let entries = BTreeMap::from_iter(reference.archive().stored_page(Slot(0), usize::MAX));
        let (mut model, mut lines) = (RoomModel::default(), BTreeSet::new());
        for (slot, command) in self.checks.log().take_while(|(slot, _)| *slot < reference.applied())
        {
            let true_ms = self.aging.applied_at.get(&slot).copied().unwrap_or(self.fastest_clock());
            let applied = Applied { true_ms, has_entry: entries.contains_key(&slot) };
            let expected = model.apply(command, applied);
            let event = entries.get(&slot).and_then(|entry| Event::decode(entry));
            event.iter().for_each(|event| model.check_event(slot, event));
            let line = event.and_then(|event| event.into_line()?.message());
            assert_eq!(
                line, expected,
                "invariant `names and keys` violated: the message in slot {slot} differs from the \
                 model"
            );
            lines.extend(line.map(|_| slot));
        }
        let correct = self.cluster.iter().filter(|it| !self.divergence.is_wrong(it.id));
        for (id, node) in correct.filter_map(|it| Some((it.id, it.node.as_ref()?))) {
            for slot in lines.range(node.executor().archive().first()..node.applied()) {
                let is_hidden = model.hidden.get(slot).is_some_and(|at| *at < node.applied());
                let shown = node.executor().shown(*slot, entries[slot].clone());
                let text = Event::decode(&shown).and_then(|event| event.into_line()?.text);
                assert_eq!(
                    text.is_none(),
                    is_hidden,
                    "invariant `hiding` violated: {id} wrongly shows or hides the message in slot \
                     {slot}"
                );
            }
        }
        lines
    }
}
