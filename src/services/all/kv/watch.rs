//! Watches keys: reads their current values, and then follows the log from that point.
//!
//! Invariant: the slots that a watch reports for one key only increase.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::client::Values;
use super::{Error, KeyValue, KvClient};
use crate::client::Page;
use crate::paxos::Slot;
use crate::services::all::topics::{self, Selection};
use crate::wire::client::Entry;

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
/// watch has received them, it skips to the current state, and reports each key that differs.
#[derive(Debug)]
pub struct Watch {
    client: KvClient,
    selection: Selection,
    pages: mpsc::Receiver<Page>,
    snapshot_at: Instant,
    changes: ChangeQueue,
}

/// The current values, and a subscription that includes all later changes.
struct Snapshot {
    values: BTreeMap<String, KeyValue>,
    pages: mpsc::Receiver<Page>,
}

/// The changes to report. Drops those that a snapshot has already covered.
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
        Ok(Watch { client, selection, pages, snapshot_at: Instant::now(), changes })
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
            let page = tokio::select! {
                page = self.pages.recv() => page,
                cause = self.client.permanent_rejection() => return Err(Error::Rejected(cause)),
            };
            match page {
                Some(page) => page.entries.iter().for_each(|entry| self.on_entry(entry)),
                // A subscription ends only at history that is no longer readable.
                None => self.skip_to_current_state().await?,
            }
        }
    }

    fn on_entry(&mut self, entry: &Entry) {
        match topics::Change::decode(&entry.body) {
            Some(topics::Change::Event(event)) if self.selection.contains(&event.topic) => {
                self.changes.on_put(KeyValue::new(entry.slot, event));
            }
            Some(topics::Change::Deletion(deletion)) => {
                self.changes.on_delete(deletion.topic, entry.slot);
            }
            _ => (),
        }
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
        let values = values.into_iter().map(|value| (value.key.clone(), value)).collect();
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

    fn on_delete(&mut self, key: String, slot: Slot) {
        if self.slots.get(&key).is_some_and(|known| *known < slot) {
            self.slots.remove(&key);
            self.pending.push_back(Change::Delete(key));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a key goes back to an older state when a later page of a snapshot overlaps the log.
    #[test]
    fn changes_older_than_the_snapshot_are_dropped() {
        let key = || "a".to_owned();
        let value = |at| KeyValue { key: key(), value: key(), is_json: false, slot: Slot(at) };
        let mut changes = ChangeQueue::default();
        changes.on_snapshot([(key(), value(7))].into());
        changes.on_put(value(5));
        changes.on_delete(key(), Slot(6));
        changes.on_put(value(7));
        changes.on_delete(key(), Slot(8));
        assert_eq!(changes.pending, [Change::Put(value(7)), Change::Delete(key())]);
    }
}
