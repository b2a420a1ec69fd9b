//! The tag byte that begins commands, queries and archive entries in a cluster of all services.
//!
//! | bytes | layout |
//! |---|---|
//! | a command or a query | the tag, and the bytes that the service takes in a cluster of its own |
//! | an entry of locks or polls | the tag, and the entry of that service |
//! | a line of the chat | [`CHAT`], its log time, the claim of its sender's name, the message |
//! | anything else of the room | [`ROOM`], and a message of the room |
//! | anything of topics | [`TOPIC`], and a message of topics |
//! | a command with a deadline | [`DEADLINE`], the log time in 8 bytes, and a command |
//!
//! The time and the claim (a name's registration) are 8 bytes each, little endian; 0 means none.
//!
//! Replies and notices have no tag, because a session uses one service.
//!
//! The claim is the slot in which the sender claimed the name, plus 1. From version 2 of the
//! service, its highest bit marks a moderator's message. Messages restored from the backup of a
//! `chat` cluster have neither a time nor a claim. The archive entry of an event holds its log
//! time, topic, sender, whether it is JSON, and its data. From version 3, a topic's deletion is
//! also archived, with its log time and topic. From version 4, a kept event ends with a byte that
//! tells an append from the put of a key.

use bytes::Bytes;
use serde::Serialize;

use super::codec;

/// The tag of the chat service.
pub(crate) const CHAT: u8 = b'c';

/// The tag of the lock service.
pub(crate) const LOCK: u8 = b'l';

/// The tag of the poll service.
pub(crate) const POLL: u8 = b'p';

/// The tag of the room: its names, its moderation and its polls.
pub(crate) const ROOM: u8 = b'r';

/// The tag of topics.
pub(crate) const TOPIC: u8 = b't';

/// What a subscriber that may not read topics gets in place of the first such entry of a page. It
/// tells a watch or a gateway that it misses changes.
pub(crate) const TOPICS_DENIED: &[u8] = &[TOPIC, b'?'];

/// The tag of a command with a deadline.
pub(crate) const DEADLINE: u8 = b'd';

/// Whether a query of the room lists its names, their activity, or the browsers that they share.
pub(crate) fn lists_names(query: &[u8]) -> bool {
    // The encoding of a query begins with its number, which has a fixed width.
    matches!(query, [ROOM, 6 | 9 | 12, ..])
}

/// Splits a command into its deadline, if it has one, and the command proper.
pub(crate) fn split_deadline(command: &[u8]) -> (Option<u64>, &[u8]) {
    match command.strip_prefix(&[DEADLINE]).and_then(<[u8]>::split_first_chunk) {
        Some((deadline_ms, command)) => (Some(u64::from_le_bytes(*deadline_ms)), command),
        None => (None, command),
    }
}

/// Puts a tag in front of a body.
pub(crate) fn tagged(tag: u8, body: &[u8]) -> Bytes {
    [&[tag], body].concat().into()
}

/// Encodes a chat archive entry. `claim` identifies the registration of the sender's name, or is 0.
pub(crate) fn line(time_ms: u64, claim: u64, message: &impl Serialize) -> Bytes {
    codec::encode(&(CHAT, time_ms, claim, message)).into()
}

/// Splits a chat line's archive entry into log time, claim and message; `None` for other entries.
pub(crate) fn split_line(entry: &[u8]) -> Option<(u64, u64, &[u8])> {
    let (time, rest) = entry.strip_prefix(&[CHAT])?.split_first_chunk()?;
    let (claim, message) = rest.split_first_chunk()?;
    Some((u64::from_le_bytes(*time), u64::from_le_bytes(*claim), message))
}

/// Converts an entry to its single-service format, without copying; `None` if the tag differs.
pub(crate) fn untagged(tag: u8, entry: &Bytes) -> Option<Bytes> {
    let own = if tag == CHAT { split_line(entry)?.2 } else { entry.strip_prefix(&[tag])? };
    Some(entry.slice_ref(own))
}
