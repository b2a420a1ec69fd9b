//! Watches keys: reads their current values, and then follows the log from that point.
//!
//! A subscription does not tell a value from a plain event, which makes a register an event topic.
//! It therefore only announces which names have changed, and the watch reads those changes with the
//! query that a prefix read uses.
//!
//! Invariant: the slots that a watch reports for one key only increase.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::client::Values;
use super::{Error, KeyValue, KvClient};
use crate::client::Page;
use crate::paxos::Slot;
use crate::services::all::topics::{
    self, Answer, Query, SELECTED_MAX, Scope, Selection, TopicEntry,
};

/// The minimum time between two snapshots, in case subscriptions keep failing immediately.
const SNAPSHOT_INTERVAL_MIN: Duration = Duration::from_millis(200);

/// A change of a watched key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// The key has this value.
    Put(KeyValue),
    /// This key was deleted, or a plain append has made this register an event topic.
    Delete(String),
}

/// The current values of some keys, followed by their changes. See [`KvClient::watch`].
///
/// A watch continues after a leader failure or an outage. If retention removes changes before the
/// watch has received them, it skips to the current state, and reports each key that differs. It
/// also skips a value that has been deleted since, or that was replaced over a minute ago.
#[derive(Debug)]
pub struct Watch {
    client: KvClient,
    selection: Selection,
    pages: mpsc::Receiver<Page>,
    unread: Option<Unread>,
    snapshot_at: Instant,
    changes: ChangeQueue,
}

/// The changes that the subscription has announced, and that the watch has not read yet.
#[derive(Debug)]
struct Unread {
    slots: Range<Slot>,
    /// Covers the changed names. The cost of a query grows with the number of keys that it selects.
    topics: Selection,
}

/// The current values, and a subscription that includes all later changes.
struct Snapshot {
    values: BTreeMap<String, KeyValue>,
    pages: mpsc::Receiver<Page>,
}

/// The changes to report.
#[derive(Debug, Default)]
struct ChangeQueue {
    pending: VecDeque<Change>,
    /// The slot of each key that exists after the pending changes.
    slots: BTreeMap<String, Slot>,
}

impl Watch {
    pub(super) async fn start(mut client: KvClient, selection: Selection) -> Result<Watch, Error> {
        let Snapshot { values, pages } = Snapshot::read(&client, &selection).await?;
        // Once it has started, a watch waits for the end of any outage.
        client.timeout = Duration::MAX;
        let mut changes = ChangeQueue::default();
        changes.on_snapshot(values);
        Ok(Watch { client, selection, pages, unread: None, snapshot_at: Instant::now(), changes })
    }

    /// Waits for the next change, without a timeout. This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if the cluster rejects the client permanently, as it does after a restore from backup.
    pub async fn recv(&mut self) -> Result<Change, Error> {
        loop {
            if let Some(change) = self.changes.pending.pop_front() {
                return Ok(change);
            }
            if self.unread.is_some() {
                self.read_changes().await?;
                continue;
            }
            let page = tokio::select! {
                page = self.pages.recv() => page,
                cause = self.client.permanent_rejection() => return Err(Error::Rejected(cause)),
            };
            // A subscription ends only at history that is no longer readable.
            let Some(page) = page else {
                self.skip_to_current_state().await?;
                continue;
            };
            self.on_page(&page);
            // One query serves all pages that have arrived.
            for _ in 0..self.pages.len() {
                let Ok(page) = self.pages.try_recv() else { break };
                self.on_page(&page);
            }
        }
    }

    fn on_page(&mut self, page: &Page) {
        for entry in &page.entries {
            let name = match TopicEntry::decode(&entry.body) {
                TopicEntry::Change(it) if self.selection.contains(it.topic()) => {
                    Some(it.topic().to_owned())
                }
                TopicEntry::Change(_) | TopicEntry::Withheld | TopicEntry::Unrelated => continue,
                // Any key may have changed. While the denial lasts, the query fails with its cause.
                TopicEntry::Denied => None,
            };
            let unread = self.unread.get_or_insert_with(|| Unread {
                slots: entry.slot..page.next,
                topics: Selection(Vec::new()),
            });
            unread.slots.end = page.next;
            match name {
                Some(name) if unread.topics.contains(&name) => (),
                Some(name) if unread.topics.0.len() < SELECTED_MAX => unread.topics.0.push(name),
                _ => unread.topics = self.selection.clone(),
            }
        }
    }

    /// Queues a page of the unread changes. Changes nothing before its last `await`.
    async fn read_changes(&mut self) -> Result<(), Error> {
        let Some(Unread { slots, topics }) = &mut self.unread else { return Ok(()) };
        let query =
            Query::CatchUp { topics: topics.clone(), scope: Scope::Keys, from: slots.start };
        let page = match self.client.query(query).await? {
            Answer::CatchUp { page, .. } => page,
            Answer::Gone { .. } => return self.skip_to_current_state().await,
            _ => return Err(Error::Unreadable),
        };
        // A later change would overtake those of the names that this query has not selected.
        for (slot, change) in page.changes.into_iter().filter(|(slot, _)| slots.contains(slot)) {
            match change {
                topics::Change::Event(event) => self.changes.on_put(KeyValue::new(slot, event)),
                topics::Change::Deletion(deletion) => self.changes.on_delete(deletion.topic),
            }
        }
        slots.start = page.next;
        if page.next >= slots.end.min(page.end) {
            self.unread = None;
        }
        Ok(())
    }

    async fn skip_to_current_state(&mut self) -> Result<(), Error> {
        sleep_until(self.snapshot_at + SNAPSHOT_INTERVAL_MIN).await;
        let Snapshot { values, pages } = Snapshot::read(&self.client, &self.selection).await?;
        self.changes.on_snapshot(values);
        self.pages = pages;
        self.unread = None;
        self.snapshot_at = Instant::now();
        Ok(())
    }
}

impl Snapshot {
    async fn read(client: &KvClient, selection: &Selection) -> Result<Snapshot, Error> {
        let Values { values, changes_from } = client.read_values(selection).await?;
        Ok(Snapshot { values, pages: client.session.subscribe(changes_from).await? })
    }
}

impl ChangeQueue {
    fn on_snapshot(&mut self, values: BTreeMap<String, KeyValue>) {
        let deleted = self.slots.extract_if(.., |key, _| !values.contains_key(key));
        self.pending.extend(deleted.map(|(key, _)| Change::Delete(key)));
        for value in values.into_values() {
            self.on_put(value);
        }
    }

    fn on_put(&mut self, value: KeyValue) {
        if self.slots.get(&value.key).is_none_or(|known| *known < value.slot) {
            self.slots.insert(value.key.clone(), value.slot);
            self.pending.push_back(Change::Put(value));
        }
    }

    fn on_delete(&mut self, key: String) {
        if self.slots.remove(&key).is_some() {
            self.pending.push_back(Change::Delete(key));
        }
    }
}
