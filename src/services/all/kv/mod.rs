//! Key-value storage on a cluster that runs the `all` service. Start with [`KvClient`].
//!
//! Keys share one namespace with topics, but key commands leave event topics alone. Retention never
//! removes the current value of a key. `docs/kv.md` is the manual.

pub(crate) mod client;
#[cfg(feature = "bench")]
pub(crate) mod encoding;
mod error;
mod watch;

pub use client::{Condition, KvClient};
pub use error::Error;
pub use watch::{Change, Watch};

use bytes::Bytes;

use super::json;
use super::topics::{self, Action, Data, Event, Selection};
use crate::paxos::Slot;

/// The maximum size of a value in bytes: 190 KiB.
pub const VALUE_BYTES_MAX: usize = topics::DATA_BYTES_MAX;

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyValue {
    /// The key.
    pub key: String,
    /// The value, exactly as it was stored.
    pub value: String,
    /// Whether the value was stored as JSON. `value` is then the JSON text.
    pub is_json: bool,
    /// The log position of the write that stored the value, for [`Condition::LastSlot`].
    pub slot: Slot,
}

/// The type of a value. Consumers of topics get text as a string, and JSON as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ValueType {
    /// Any UTF-8 text.
    Text,
    /// Valid JSON.
    Json,
}

impl KeyValue {
    pub(crate) fn new(slot: Slot, Event { topic, data, .. }: Event) -> KeyValue {
        // Every client writes UTF-8, but the nodes do not enforce it. The strict check is many
        // times faster than the lossy one.
        let value =
            String::from_utf8(data.bytes.into()).unwrap_or_else(|error| error.into_utf8_lossy());
        KeyValue { key: topic, value, is_json: data.is_json, slot }
    }
}

/// Checks that a key is a topic name that can appear unescaped in a URL path.
pub(crate) fn check_key(key: &str) -> Result<(), Error> {
    // Proxies and HTTP clients normalize these segments, so a request would reach a different key.
    let is_rewritten = |segment| matches!(segment, "" | "." | "..");
    if topics::check_name(key).is_err() || key.split('/').any(is_rewritten) {
        return Err(Error::InvalidKey(key.to_owned()));
    }
    Ok(())
}

/// Checks the size and the encoding of a value, and returns it as text.
pub(crate) fn check_value(value: &[u8]) -> Result<&str, Error> {
    // The size comes first, because a reader that stops at the limit may have split a character.
    if value.len() > VALUE_BYTES_MAX {
        return Err(Error::ValueTooLarge);
    }
    str::from_utf8(value).map_err(|_| Error::NotUtf8)
}

/// Returns the action that stores a value. Without a declared type, the key keeps its type.
pub(crate) fn put_action(
    value: &str,
    declared: Option<ValueType>,
) -> Result<Action, json::Invalid> {
    let data = |is_json| Data { is_json, bytes: Bytes::copy_from_slice(value.as_bytes()) };
    match declared {
        None => Ok(Action::PutSameType(data(json::check(value).is_ok()))),
        Some(ValueType::Text) => Ok(Action::Put(data(false))),
        Some(ValueType::Json) => json::check(value).map(|()| Action::Put(data(true))),
    }
}

/// Selects the keys that start with a prefix, which may be empty.
pub(crate) fn select_prefix(prefix: &str) -> Result<Selection, Error> {
    if !prefix.is_empty() && topics::check_name(prefix).is_err() {
        return Err(Error::InvalidPrefix(prefix.to_owned()));
    }
    Ok(Selection(vec![format!("{prefix}*")]))
}
