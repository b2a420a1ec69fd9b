//! Watches keys: reads their current values, and then follows the log from that point.
//!
//! The log does not tell a subscriber the kind of a name, so the watch asks the cluster about each
//! name that it does not know as a key.
//!
//! Invariant: the slots that a watch reports for one key only increase.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::client::Values;
use super::{Error, KeyValue, KvClient};
use crate::client::Page;
use crate::paxos::Slot;
use crate::services::all::topics::{self, Selection};
use crate::wire::client::Entry;
use crate::wire::service_tag::TOPICS_DENIED;

/// The minimum time between two snapshots, in case subscriptions keep failing immediately.
const SNAPSHOT_INTERVAL_MIN: Duration = Duration::from_millis(200);

/// A change of a watched key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// The key has this value.
    Put(KeyValue),
    /// This key was deleted.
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
    /// The changes of the selected names that have arrived, including those of event topics.
    received: Vec<(Slot, topics::Change)>,
    snapshot_at: Instant,
    changes: ChangeQueue,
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
        Ok(Watch {
            client,
            selection,
            pages,
            received: Vec::new(),
            snapshot_at: Instant::now(),
            changes,
        })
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
            if !self.received.is_empty() {
                self.queue_received().await?;
                continue;
            }
            let page = tokio::select! {
                page = self.pages.recv() => page,
                cause = self.client.permanent_rejection() => return Err(Error::Rejected(cause)),
            };
            match page {
                // The certificate was removed from the readers, so the query fails with the cause.
                Some(page) if page.entries.iter().any(|entry| entry.body == TOPICS_DENIED) => {
                    self.skip_to_current_state().await?;
                }
                Some(page) => page.entries.iter().for_each(|entry| self.on_entry(entry)),
                // A subscription ends only at history that is no longer readable.
                None => self.skip_to_current_state().await?,
            }
        }
    }

    fn on_entry(&mut self, entry: &Entry) {
        if let topics::TopicEntry::Change(change) = topics::TopicEntry::decode(&entry.body)
            && self.selection.contains(change.topic())
        {
            self.received.push((entry.slot, change));
        }
    }

    /// Queues the received changes of keys. Changes nothing before its last `await`.
    async fn queue_received(&mut self) -> Result<(), Error> {
        let names: BTreeSet<&str> = self.received.iter().map(|(_, it)| it.topic()).collect();
        let unknown = names.into_iter().filter(|name| !self.changes.slots.contains_key(*name));
        let unknown: Vec<String> = unknown.map(str::to_owned).collect();
        let event_topics = self.client.event_topics(&unknown).await?;
        for (slot, change) in self.received.drain(..) {
            match change {
                topics::Change::Event(event) if event_topics.contains(&event.topic) => (),
                topics::Change::Event(event) => self.changes.on_put(KeyValue::new(slot, event)),
                topics::Change::Deletion(deletion) => self.changes.on_delete(deletion.topic),
            }
        }
        Ok(())
    }

    async fn skip_to_current_state(&mut self) -> Result<(), Error> {
        sleep_until(self.snapshot_at + SNAPSHOT_INTERVAL_MIN).await;
        let Snapshot { values, pages } = Snapshot::read(&self.client, &self.selection).await?;
        self.changes.on_snapshot(values);
        self.pages = pages;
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
