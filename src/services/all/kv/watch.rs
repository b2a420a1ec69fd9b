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
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use super::client::Values;
use super::{Error, KeyValue, KvClient};
use crate::client::{self, Page};
use crate::paxos::Slot;
use crate::services::all::topics::{
    self, Answer, Deletion, Event, Query, SELECTED_MAX, Scope, Selection,
};
use crate::wire::service_tag::TOPICS_DENIED;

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
    /// The query for the next page of these changes, once it has started.
    query: Option<AbortOnDropHandle<Result<Answer, Error>>>,
}

impl Unread {
    /// Returns the query for the next page, and starts it if necessary.
    fn query(&mut self, client: &KvClient) -> &mut AbortOnDropHandle<Result<Answer, Error>> {
        self.query.get_or_insert_with(|| {
            let topics = self.topics.clone();
            let query = Query::CatchUp { topics, scope: Scope::Keys, from: self.slots.start };
            let client = client.clone();
            AbortOnDropHandle::new(tokio::spawn(async move { client.query(query).await }))
        })
    }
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

    /// Returns the changes that [`recv`](Watch::recv) would return without waiting.
    #[cfg(feature = "cli")]
    pub(crate) fn take_received(&mut self) -> impl Iterator<Item = Change> {
        self.changes.pending.drain(..)
    }

    fn on_page(&mut self, page: &Page) {
        for entry in &page.entries {
            let body = &entry.body[..];
            let name = Event::peek(body).map(|(_, name)| name).or_else(|| Deletion::peek(body));
            // A denial may hide a change of any key. While it lasts, queries fail with its cause.
            if !name.map_or(body == TOPICS_DENIED, |name| self.selection.contains(name)) {
                continue;
            }
            let unread = self.unread.get_or_insert_with(|| Unread {
                slots: entry.slot..page.next,
                topics: Selection(Vec::new()),
                query: None,
            });
            unread.slots.end = page.next;
            match name {
                Some(name) if unread.topics.contains(name) => (),
                Some(name) if unread.topics.0.len() < SELECTED_MAX => {
                    unread.topics.0.push(name.to_owned())
                }
                _ => unread.topics = self.selection.clone(),
            }
        }
    }

    /// Queues a page of the unread changes. Cancel safe.
    async fn read_changes(&mut self) -> Result<(), Error> {
        let Some(unread) = &mut self.unread else { return Ok(()) };
        let answer = unread.query(&self.client).await;
        unread.query = None;
        // The task is cancelled only if its runtime has shut down, which also closes the client.
        let page = match answer.map_err(|_| client::Error::Closed)?? {
            Answer::CatchUp { page, .. } => page,
            Answer::Gone { .. } => return self.skip_to_current_state().await,
            _ => return Err(Error::Unreadable),
        };
        let slots = &mut unread.slots;
        // In a long backlog, the queries cover every key anyway. The subscription skips that part,
        // so that the node does not send it twice.
        if unread.topics == self.selection && page.next < page.end && slots.end < page.end {
            self.pages = self.client.session.subscribe(page.end).await?;
            slots.end = page.end;
        }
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
        } else {
            // The leader reads the next page while the caller handles this one. On a runtime with
            // one thread, the query is sent only if this task yields.
            unread.query(&self.client);
            yield_now().await;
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
        match self.slots.get_mut(&value.key) {
            Some(known) if *known >= value.slot => return,
            Some(known) => *known = value.slot,
            None => _ = self.slots.insert(value.key.clone(), value.slot),
        }
        self.pending.push_back(Change::Put(value));
    }

    fn on_delete(&mut self, key: String) {
        if self.slots.remove(&key).is_some() {
            self.pending.push_back(Change::Delete(key));
        }
    }
}
