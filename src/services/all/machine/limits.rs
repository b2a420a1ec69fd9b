//! The usage of the tables of [`All`], and the commands that a leader refuses for lack of room.

use super::super::Command;
use super::super::messages::{HIDDEN_MAX, KEYS_MAX, NAMES_MAX, OPEN_POLLS_MAX, VOTES_MAX};
use super::super::moderation::HIDDEN_AUTHORS_MAX;
use super::super::topics::{KEPT_BYTES_MAX, PRODUCERS_MAX, TOPICS_MAX};
use super::All;
use crate::paxos::ClientId;
use crate::rsm::{Shortage, StateMachine, TableUsage};
use crate::wire::service_tag::{self, LOCK, POLL, TOPIC};

/// The maximum number of items that point into the archive, which keeps them within 65 MB of a
/// snapshot. Lines alone reach the limit with about 130 GB of history, and then take 10 MB.
const INDEX_ITEMS_MAX: usize = 2_000_000;

impl All {
    pub(super) fn usage(&self) -> Vec<TableUsage> {
        let room = &self.room;
        let (open, votes, _) = room.polls.counts();
        let mut tables = vec![
            TableUsage::new("names", room.names.len(), NAMES_MAX),
            TableUsage::new("hidden_lines", room.history.hidden.len(), HIDDEN_MAX),
            TableUsage::new(
                "hidden_authors",
                room.history.hidden_authors.len(),
                HIDDEN_AUTHORS_MAX,
            ),
            TableUsage::new("idempotency_keys", room.keys.len(), KEYS_MAX),
            TableUsage::new("open_polls", open, OPEN_POLLS_MAX),
            TableUsage::new("votes", votes, VOTES_MAX),
            TableUsage::new("topics", self.topics.index.topic_count(), TOPICS_MAX),
            TableUsage::new("kept_events", self.topics.kept_bytes(), KEPT_BYTES_MAX),
            TableUsage::new("producers", self.topics.producers.count(), PRODUCERS_MAX),
            TableUsage::new("history_index", self.index_items(), INDEX_ITEMS_MAX),
        ];
        tables.extend(self.locks.machine().tables());
        tables.extend(self.polls.machine().tables());
        tables
    }

    /// Whether a command adds content to the archive. Moderation and votes do not count, and
    /// neither does a retry with a known key, which must get its first reply.
    pub(super) fn is_new_history(&self, command: &[u8]) -> bool {
        let (_, command) = service_tag::split_deadline(command);
        if command.first() == Some(&TOPIC) {
            return self.topics.is_new_history(command, &self.room);
        }
        if let Some((&POLL, ask)) = command.split_first() {
            return self.polls.machine().adds_history(ask);
        }
        match Command::decode(command) {
            Some(Command::Say { by, key, .. } | Command::Open { by, key, .. }) => {
                !key.is_some_and(|key| self.room.keys.contains(key, &by.name))
            }
            _ => false,
        }
    }

    /// Returns the table that has no room for a command, among those that `apply` does not limit.
    pub(super) fn full_table(&self, session: ClientId, command: &[u8]) -> Option<Shortage> {
        if let Some((&LOCK, ask)) = service_tag::split_deadline(command).1.split_first() {
            return self.locks.machine().shortage(session, ask);
        }
        let is_full = self.index_items() >= INDEX_ITEMS_MAX;
        (is_full && self.is_new_history(command)).then_some(Shortage::HistoryIndex)
    }

    fn index_items(&self) -> usize {
        let (_, _, closed_polls) = self.room.polls.counts();
        let entries = self.locks.entry_count() + self.polls.entry_count();
        self.room.history.block_count() + closed_polls + entries
    }
}
