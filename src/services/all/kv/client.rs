//! The key-value client, which translates each call into a command or a query for topics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Error, KeyValue, ValueType, Watch, check_key, check_value, put_action, select_prefix};
use crate::client::{self, Client, ErrorKind, Options, Refused};
use crate::cluster::Cluster;
use crate::paxos::Slot;
use crate::services::all::consistent_read::ConsistentRead;
use crate::services::all::topics::{
    Action, Answer, Change, Command, Query, Refusal, Scope, Selection, Write,
};
use crate::services::all::{self, Actor, Proof, Reply};
use crate::wire::codec;

/// The interval at which a waiting watch checks whether the cluster has rejected the client.
const REJECTION_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A client that reads and writes keys directly on the nodes. Clones share one session.
///
/// Reads are linearizable. Each call retries until its timeout, and a write is applied only once,
/// even if the leader fails. With [TLS](crate::net::tls), writes require an admin's certificate.
/// After an error of the kind [`ErrorKind::SessionEnded`] or a permanent [`Error::Rejected`], open
/// a new client.
///
/// Keys share one namespace with topics. A call for one key fails with [`Error::EventTopic`] if the
/// name belongs to an event topic, and calls for a prefix skip event topics.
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

/// The values of some keys at one moment.
pub(super) struct Values {
    pub(super) values: BTreeMap<String, KeyValue>,
    /// The slot from which the log has exactly the changes that the values lack.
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
        match self.query(query_for(key)).await? {
            Answer::Last { mut events, .. } => {
                Ok(events.pop().map(|(slot, event)| KeyValue::new(slot, event)))
            }
            Answer::EventTopic => Err(Error::EventTopic(key.to_owned())),
            _ => Err(Error::Unreadable),
        }
    }

    /// Returns the values of the keys that start with `prefix`, sorted by key. All values are from
    /// one moment, however many there are.
    ///
    /// # Errors
    ///
    /// Fails if the prefix is invalid, if the cluster is unavailable, or if the whole read takes
    /// longer than the timeout.
    pub async fn get_prefix(&self, prefix: &str) -> Result<Vec<KeyValue>, Error> {
        Ok(self.read_values(&select_prefix(prefix)?).await?.values.into_values().collect())
    }

    /// Stores a value, and returns its slot. The key keeps its [type](ValueType), and a new key
    /// holds text.
    ///
    /// # Errors
    ///
    /// Fails if the key is invalid, a limit is exceeded, or the cluster is unavailable. Fails with
    /// [`Error::NotJson`] if the key holds JSON and the value is not valid JSON.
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
        self.store(key, value, None, condition).await
    }

    /// Like [`put_if`](KvClient::put_if), but sets the type of the key.
    ///
    /// # Errors
    ///
    /// Also fails with [`Error::InvalidJson`] if the value is not of that type.
    pub async fn put_as(
        &self,
        key: &str,
        value: &str,
        value_type: ValueType,
        condition: Condition,
    ) -> Result<Slot, Error> {
        self.store(key, value, Some(value_type), condition).await
    }

    /// Deletes a key, and returns the slot of the deletion. Deleting a missing key succeeds.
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
        self.write(key, Action::DeleteKey, condition).await
    }

    /// Returns the keys that start with `prefix` in sorted order, each with the slot of its value.
    /// A long list takes several reads, so it is not an atomic snapshot.
    ///
    /// # Errors
    ///
    /// Fails if the prefix is invalid, or if the cluster is unavailable.
    pub async fn list(&self, prefix: &str) -> Result<Vec<(String, Slot)>, Error> {
        let selection = select_prefix(prefix)?;
        let mut keys: Vec<(String, Slot)> = Vec::new();
        loop {
            let after = keys.last().map(|(key, _)| key.clone()).unwrap_or_default();
            let query = Query::Keys { topics: selection.clone(), after };
            let Answer::Topics { topics, has_more } = self.query(query).await? else {
                return Err(Error::Unreadable);
            };
            keys.extend(topics);
            if !has_more {
                return Ok(keys);
            }
        }
    }

    /// Starts watching the keys that start with `prefix`.
    ///
    /// # Errors
    ///
    /// Fails as [`get_prefix`](KvClient::get_prefix) does.
    pub async fn watch(&self, prefix: &str) -> Result<Watch, Error> {
        let selection = select_prefix(prefix)?;
        // A session has only one subscription, so each watch needs its own.
        Watch::start(KvClient::open(&self.cluster, self.timeout)?, selection).await
    }

    /// Closes the client and its clones, and lets the cluster forget their session.
    pub async fn close(&self) {
        self.session.leave().await;
    }

    /// Sends a put, with or without a declared type.
    pub(crate) async fn store(
        &self,
        key: &str,
        value: &str,
        declared: Option<ValueType>,
        condition: Condition,
    ) -> Result<Slot, Error> {
        check_value(value.as_bytes())?;
        check_key(key)?;
        let action =
            put_action(value, declared).map_err(|why| Error::InvalidJson(why.to_string()))?;
        self.write(key, action, condition).await
    }

    /// Sends any write. The caller has checked the name and the data.
    pub(crate) async fn write(
        &self,
        key: &str,
        action: Action,
        condition: Condition,
    ) -> Result<Slot, Error> {
        let command = Command::from(write_for(key, action, condition));
        let reply = self.wait_for(self.session.call(command.encode())).await?;
        decode_reply(key, &reply)
    }

    pub(super) async fn read_values(&self, selection: &Selection) -> Result<Values, Error> {
        let mut read = ConsistentRead::after(String::new());
        let mut values = BTreeMap::new();
        let started_at = Instant::now();
        while !read.is_finished() {
            // Each query has its own timeout, which tells an outage from a read that cannot finish.
            if read.position.is_some() && started_at.elapsed() > self.timeout {
                return Err(Error::Unfinished(self.timeout));
            }
            let answer = self.query(read.query(selection, Scope::Keys)).await?;
            // Retention has removed changes that came during the read.
            if matches!(answer, Answer::Gone { .. }) {
                read = ConsistentRead::after(String::new());
                values.clear();
                continue;
            }
            for (slot, change) in read.on_answer(answer).ok_or(Error::Unreadable)? {
                match change {
                    Change::Event(it) => values.insert(it.topic.clone(), KeyValue::new(slot, it)),
                    Change::Deletion(deletion) => values.remove(&deletion.topic),
                };
            }
        }
        Ok(Values { values, changes_from: read.position.unwrap_or_default() })
    }

    pub(super) async fn query(&self, query: Query) -> Result<Answer, Error> {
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
        let is_rejected = || self.session.refusal().is_some_and(|it| it.is_final);
        let symptom = match self.session.within_unless(self.timeout, is_rejected, call).await {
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

/// Returns the query for the value of a key.
pub(crate) fn query_for(key: &str) -> Query {
    Query::Values { topics: Selection(vec![key.to_owned()]), after: String::new() }
}

/// Returns the write of a native client.
pub(crate) fn write_for(key: &str, action: Action, condition: Condition) -> Write {
    let if_last = match condition {
        Condition::Always => None,
        Condition::Missing => Some(None),
        Condition::LastSlot(slot) => Some(Some(slot)),
    };
    // Nobody can claim or block the empty name, and a closed chat room still admits moderators.
    let by = Actor { is_moderator: true, ..Actor::new("", Proof::None) };
    // The session deduplicates retries, so the write needs no idempotency key.
    Write { by, topic: key.to_owned(), action, once: None, if_last, fence: None }
}

/// Returns the slot in which a write took effect.
fn decode_reply(key: &str, reply: &client::Reply) -> Result<Slot, Error> {
    let body = reply.body.as_deref().ok_or(Error::Unreadable)?;
    if let Some(refusal) = Refusal::decode(body) {
        return Err(match refusal {
            Refusal::NotLast { last } => Error::Conflict { last_slot: last },
            Refusal::TooManyTopics => Error::TooManyKeys,
            Refusal::TooMuchKept => Error::TotalSizeExceeded,
            Refusal::EventTopic => Error::EventTopic(key.to_owned()),
            Refusal::NotJson => Error::NotJson,
            // The other cases concern appends, locks and producers, which this client does not use.
            _ => Error::Unreadable,
        });
    }
    match Reply::decode(reply.slot, body) {
        Some(Reply::Said { .. } | Reply::Done) => Ok(reply.slot),
        Some(Reply::Inactive(why)) => Err(Error::Inactive(why)),
        Some(Reply::Refused(all::Refusal::Unreadable)) => Err(Error::Unsupported),
        _ => Err(Error::Unreadable),
    }
}
