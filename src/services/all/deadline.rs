//! Commands with a deadline, which have no effect once log time has passed it.
//!
//! A command with an idempotency key needs one: a copy that arrives after the key has expired would
//! be applied again. Any command of the service can be wrapped, but only once.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::wire::codec;
use crate::wire::service_tag::DEADLINE;

/// The reply to a command with a deadline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TimedReply {
    /// The log time, from which the sender learns how to set its next deadlines.
    pub(crate) time_ms: u64,
    /// The reply to the wrapped command; `None` if the command came too late.
    pub(crate) reply: Option<Bytes>,
}

/// Gives a command a deadline, in log time.
pub(crate) fn wrap(deadline_ms: u64, command: &[u8]) -> Bytes {
    [&[DEADLINE][..], &deadline_ms.to_le_bytes(), command].concat().into()
}

impl TimedReply {
    pub(crate) fn encode(&self) -> Vec<u8> {
        codec::encode(&(DEADLINE, self))
    }

    /// Decodes a reply; `None` if a node has refused the command as a whole, with a reply of the
    /// room.
    pub(crate) fn decode(reply: &[u8]) -> Option<TimedReply> {
        codec::decode(reply.strip_prefix(&[DEADLINE])?).ok()
    }
}
