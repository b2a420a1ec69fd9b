//! The messages of `KvClient`, for a benchmark that needs its own connection to the leader.

use bytes::Bytes;

use super::Condition;
use super::client::{query_for, write_for};
use crate::services::all::topics::{Action, Answer, Command, Data};

/// Encodes a write.
pub fn put(key: &str, bytes: Bytes) -> Bytes {
    let action = Action::Put(Data { is_json: false, bytes });
    Command::from(write_for(key, action, Condition::Always)).encode()
}

/// Encodes the query for a value.
#[must_use]
pub fn get(key: &str) -> Bytes {
    query_for(key).encode()
}

/// Returns the value in the answer to [`get`].
#[must_use]
pub fn value(answer: &[u8]) -> Option<Bytes> {
    match crate::wire::codec::decode(answer) {
        Ok(Answer::Last { mut events, .. }) => Some(events.pop()?.1.data.bytes),
        _ => None,
    }
}
