//! The messages that write and read a key in Indelible's native protocol.
//!
//! They are the messages of `KvClient`, whose types are private. `KvClient` itself dials the
//! addresses in the cluster file, where the part `far` delays traffic, so it cannot serve as a
//! client next to the leader. The layouts are in `src/services/all/topics.rs`.

use bytes::Bytes;
use indelible::internals::wire::codec;
use serde::Deserialize;

use super::Outcome;

/// The first byte of the commands and queries of topics.
const TOPIC_TAG: u8 = b't';

// The codec identifies the variant of an enum by its index.
const COMMAND_WRITE: u32 = 2;
const PROOF_NONE: u32 = 0;
const ACTION_KEEP: u32 = 1;
const QUERY_LAST: u32 = 5;
const ANSWER_LAST: u32 = 7;

#[derive(Deserialize)]
struct LastEvents {
    variant: u32,
    events: Vec<Event>,
    _has_more: bool,
    _end: u64,
}

#[derive(Deserialize)]
struct Event {
    _slot: u64,
    _time_ms: u64,
    _topic: String,
    _sender: Bytes,
    _is_json: bool,
    value: Bytes,
}

/// Encodes an unconditional write.
pub(crate) fn put(key: &str, value: Vec<u8>) -> Bytes {
    let (name, folded_name, is_moderator) = ("", "", true);
    let actor = (name, folded_name, PROOF_NONE, is_moderator);
    let is_json = false;
    let action = (ACTION_KEEP, is_json, Bytes::from(value));
    let no_conditions = [None::<()>; 3];
    codec::encode(&(TOPIC_TAG, COMMAND_WRITE, actor, key, action, no_conditions)).into()
}

/// Encodes a query for the value of a key.
pub(crate) fn get(key: &str) -> Bytes {
    let after = "";
    codec::encode(&(TOPIC_TAG, QUERY_LAST, [key].as_slice(), after)).into()
}

/// Returns the value in the answer to [`get`].
pub(crate) fn decode_value(answer: &[u8]) -> Outcome<Bytes> {
    let LastEvents { variant, mut events, .. } = codec::decode(answer)?;
    if variant != ANSWER_LAST {
        return Err(format!("unexpected answer of type {variant}").into());
    }
    Ok(events.pop().ok_or("the key does not exist")?.value)
}
