//! The key-value client, which translates each call into a command or a query for topics.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::{Error, KeyValue, Watch, check_key, check_value, select_prefix};
use crate::client::{self, Client, ErrorKind, Options, Refused};
use crate::cluster::Cluster;
use crate::paxos::Slot;
use crate::services::all::topics::{
    Action, Answer, Command, Data, Query, Refusal, Selection, Write,
};
use crate::services::all::{self, Actor, Proof, Reply};
use crate::wire::codec;

/// The interval at which a waiting call checks whether the cluster has rejected the client.
const REJECTION_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A client that reads and writes keys directly on the nodes. Clones share one session.
///
/// Reads are linearizable. Each call retries until its timeout, and a write is applied only once,
/// even if the leader fails. With [TLS](crate::net::tls), writes require an admin's certificate.
/// After an error of the kind [`ErrorKind::SessionEnded`] or a permanent [`Error::Rejected`], open
/// a new client.
///
/// ```no_run
/// use std::time::Duration;
///
/// use indelible::Cluster;
/// use indelible::services::kv::{Condition, KvClient};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let cluster = Cluster::read("team/cluster.toml".as_ref())?;
/// let client = KvClient::open(&cluster, Duration::from_secs(15))?;
/// client.put("color", "blue").await?;
/// if let Some(color) = client.get("color").await? {
///     // Fails with `Error::Conflict` if somebody else has changed the key since the read.
///     client.put_if("color", "green", Condition::LastSlot(color.slot)).await?;
/// }
/// client.close().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct KvClient {
    pub(super) session: Client,
    pub(super) timeout: Duration,
    cluster: Arc<Cluster>,
}

/// The condition of a write (compare-and-set), which is checked atomically with the write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition {
    /// The write is unconditional.
    Always,
    /// The key must not exist.
    Missing,
    /// The key's current value must have this [slot](KeyValue::slot).
    LastSlot(Slot),
}

/// The current values of some keys, sorted by key.
pub(super) struct Values {
    pub(super) values: Vec<KeyValue>,
    /// A slot from which the log has every change that the values lack.
    pub(super) changes_from: Slot,
}

impl KvClient {
    /// Opens a client whose requests time out after `timeout`. Connects in the background, and must
    /// be called within a tokio runtime.
    ///
    /// # Errors
    ///
    /// Fails if the cluster does not [run the `all` service](Cluster::runs_all).
    pub fn open(cluster: &Cluster, timeout: Duration) -> Result<KvClient, Error> {
        if !cluster.runs_all() {
            return Err(Error::NoService(cluster.short_name().to_owned()));
        }
        let session =
            Client::open_service(all::NAME, cluster, client::new_id(), Options::default());
        Ok(KvClient { session, timeout, cluster: Arc::new(cluster.clone()) })
    }

    /// Returns the value of a key, or `None` if the key does not exist.
    ///
    /// # Errors
    ///
    /// Fails if the key is invalid, or if the cluster is unavailable.
    pub async fn get(&self, key: &str) -> Result<Option<KeyValue>, Error> {
        check_key(key)?;
        let query = Query::Last { topics: Selection(vec![key.to_owned()]), after: String::new() };
        let Answer::Last { mut events, .. } = self.query(&query).await? else {
            return Err(Error::Unreadable);
        };
        Ok(events.pop().map(|(slot, event)| KeyValue::new(slot, event)))
    }

    /// Returns the values of the keys and topics that start with `prefix`, sorted by key.
    ///
    /// The read is atomic only if it fits one page: at most 1,000 names, about 256 KiB, and fewer
    /// than 32 event topics. A larger read combines pages from different times.
    ///
    /// # Errors
    ///
    /// Fails if the prefix is invalid, or if the cluster is unavailable.
    pub async fn get_prefix(&self, prefix: &str) -> Result<Vec<KeyValue>, Error> {
        Ok(self.read_values(&select_prefix(prefix)?).await?.values)
    }

    /// Stores a value, and returns its slot.
    ///
    /// # Errors
    ///
    /// Fails if the key is invalid, a limit is exceeded, or the cluster is unavailable.
    pub async fn put(&self, key: &str, value: &str) -> Result<Slot, Error> {
        self.put_if(key, value, Condition::Always).await
    }

    /// Like [`put`](KvClient::put), with a condition.
    ///
    /// # Errors
    ///
    /// Also fails with [`Error::Conflict`] if the condition is false.
    pub async fn put_if(
        &self,
        key: &str,
        value: &str,
        condition: Condition,
    ) -> Result<Slot, Error> {
        check_value(value.as_bytes())?;
        check_key(key)?;
        let data = Data { is_json: false, bytes: Bytes::copy_from_slice(value.as_bytes()) };
        self.write(key, Action::Keep(data), condition).await
    }

    /// Deletes a key, or **the whole history of a topic** with this name. Returns the slot of the
    /// deletion. Deleting a missing key succeeds.
    ///
    /// # Errors
    ///
    /// Fails if the key is invalid, or if the cluster is unavailable.
    pub async fn delete(&self, key: &str) -> Result<Slot, Error> {
        self.delete_if(key, Condition::Always).await
    }

    /// Like [`delete`](KvClient::delete), with a condition.
    ///
    /// # Errors
    ///
    /// Also fails with [`Error::Conflict`] if the condition is false.
    pub async fn delete_if(&self, key: &str, condition: Condition) -> Result<Slot, Error> {
        check_key(key)?;
        self.write(key, Action::Delete, condition).await
    }

    /// Deletes an item of a [list](KvClient::list) unless it has changed. The item may be a topic
    /// whose name is not a valid key.
    #[cfg(feature = "cli")]
    pub(crate) async fn delete_listed(&self, name: &str, slot: Slot) -> Result<Slot, Error> {
        self.write(name, Action::Delete, Condition::LastSlot(slot)).await
    }

    /// Returns the keys and topics that start with `prefix` in sorted order, each with the slot of
    /// its value. A long list takes several reads, so it is not an atomic snapshot.
    ///
    /// # Errors
    ///
    /// Fails if the prefix is invalid, or if the cluster is unavailable.
    pub async fn list(&self, prefix: &str) -> Result<Vec<(String, Slot)>, Error> {
        let selection = select_prefix(prefix)?;
        let mut keys: Vec<(String, Slot)> = Vec::new();
        loop {
            let after = keys.last().map(|(key, _)| key.clone()).unwrap_or_default();
            let query = Query::List { topics: selection.clone(), after };
            let Answer::Topics { topics, has_more } = self.query(&query).await? else {
                return Err(Error::Unreadable);
            };
            keys.extend(topics);
            if !has_more {
                return Ok(keys);
            }
        }
    }

    /// Starts watching the keys and topics that start with `prefix`.
    ///
    /// # Errors
    ///
    /// Fails if the prefix is invalid, or if the cluster is unavailable.
    pub async fn watch(&self, prefix: &str) -> Result<Watch, Error> {
        let selection = select_prefix(prefix)?;
        // A session has only one subscription, so each watch needs its own.
        Watch::start(KvClient::open(&self.cluster, self.timeout)?, selection).await
    }

    /// Closes the client and its clones, and lets the cluster forget their session.
    pub async fn close(&self) {
        self.session.leave().await;
    }

    async fn write(&self, key: &str, action: Action, condition: Condition) -> Result<Slot, Error> {
        let if_last = match condition {
            Condition::Always => None,
            Condition::Missing => Some(None),
            Condition::LastSlot(slot) => Some(Some(slot)),
        };
        // Nobody can claim or block the empty name, and a closed chat room still admits moderators.
        let by = Actor { is_moderator: true, ..Actor::new("", Proof::None) };
        // The session deduplicates retries, so the write needs no idempotency key.
        let write = Write { by, topic: key.to_owned(), action, once: None, if_last, fence: None };
        decode_reply(&self.wait_for(self.session.call(Command::from(write).encode())).await?)
    }

    pub(super) async fn read_values(&self, selection: &Selection) -> Result<Values, Error> {
        let mut values: Vec<KeyValue> = Vec::new();
        let mut first_end = None;
        loop {
            let after = values.last().map(|value| value.key.clone()).unwrap_or_default();
            let query = Query::Last { topics: selection.clone(), after };
            let Answer::Last { events, has_more, end } = self.query(&query).await? else {
                return Err(Error::Unreadable);
            };
            values.extend(events.into_iter().map(|(slot, event)| KeyValue::new(slot, event)));
            // The keys of the first page may change while the other pages are being read.
            let changes_from = *first_end.get_or_insert(end);
            if !has_more {
                return Ok(Values { values, changes_from });
            }
        }
    }

    async fn query(&self, query: &Query) -> Result<Answer, Error> {
        match codec::decode(&self.wait_for(self.session.query(query.encode())).await?) {
            Ok(Answer::Unreadable) => Err(Error::Unsupported),
            Ok(answer) => Ok(answer),
            Err(_) => Err(Error::Unreadable),
        }
    }

    /// Waits for a call until the timeout, or until the cluster rejects the client permanently.
    async fn wait_for<T>(
        &self,
        call: impl Future<Output = Result<T, client::Error>>,
    ) -> Result<T, Error> {
        let outcome = tokio::select! {
            outcome = self.session.within(self.timeout, call) => outcome,
            rejection = self.permanent_rejection() => return Err(Error::Rejected(rejection)),
        };
        let symptom = match outcome {
            // A member that denies a request also closes the client.
            Some(Err(error)) if error.kind() == ErrorKind::Closed => Error::Client(error),
            Some(result) => return Ok(result?),
            None => Error::TimedOut(self.timeout),
        };
        Err(self.session.refusal().map_or(symptom, Error::Rejected))
    }

    pub(super) async fn permanent_rejection(&self) -> Refused {
        loop {
            sleep(REJECTION_CHECK_INTERVAL).await;
            if let Some(rejection) = self.session.refusal().filter(|it| it.is_final) {
                return rejection;
            }
        }
    }
}

/// Returns the slot in which a write took effect.
fn decode_reply(reply: &client::Reply) -> Result<Slot, Error> {
    let body = reply.body.as_deref().ok_or(Error::Unreadable)?;
    if let Some(refusal) = Refusal::decode(body) {
        return Err(match refusal {
            Refusal::NotLast { last } => Error::Conflict { last_slot: last },
            Refusal::TooManyTopics => Error::TooManyKeys,
            Refusal::TooMuchKept => Error::TotalSizeExceeded,
            // The other cases concern locks and producers, which this client does not use.
            _ => Error::Unreadable,
        });
    }
    match Reply::decode(reply.slot, body) {
        Some(Reply::Said { .. } | Reply::Done) => Ok(reply.slot),
        Some(Reply::Inactive(_) | Reply::Refused(all::Refusal::Unreadable)) => {
            Err(Error::Unsupported)
        }
        _ => Err(Error::Unreadable),
    }
}
