//! The errors of key-value requests.

use std::time::Duration;

use super::VALUE_BYTES_MAX;
use crate::client::{self, Refused};
use crate::paxos::Slot;
use crate::services::all::topics::{NAME_BYTES_MAX, Refusal};

/// The reason why a key-value request failed. A missing key is not an error.
///
/// Check [`Error::may_have_been_applied`] before you repeat a write.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The key is invalid.
    #[error("invalid key {:?}: {}", .0, describe_key_rule(.0))]
    InvalidKey(String),
    /// The prefix is invalid.
    #[error(
        "invalid prefix {0:?}: a prefix must consist of at most {NAME_BYTES_MAX} ASCII letters, \
         digits and ._:/- characters, without a wildcard"
    )]
    InvalidPrefix(String),
    /// The value exceeds [`VALUE_BYTES_MAX`].
    #[error("the value exceeds the limit of {} KiB", VALUE_BYTES_MAX >> 10)]
    ValueTooLarge,
    /// The value is not UTF-8 text.
    #[error("the value is not valid UTF-8; encode binary data as base64")]
    NotUtf8,
    /// The key holds JSON, and the new value is not valid JSON. To change the type of a key, use
    /// [`put_as`](super::KvClient::put_as).
    #[error("{}", Refusal::NotJson)]
    NotJson,
    /// The value was declared as JSON, but is invalid for this reason.
    #[error("the value is not valid JSON: {0}")]
    InvalidJson(String),
    /// This name belongs to an event topic, which key commands do not read, overwrite or delete.
    #[error(
        "{0:?} is an event topic, not a key; read it through the HTTP API, or delete all of its \
         events with `kv del --topic`"
    )]
    EventTopic(String),
    /// The cluster with this name does not run the `all` service.
    #[error(
        "cluster {0:?} cannot store keys because it was not created with the `all` service; to \
         create such a cluster, pass `--service all` to the `local` command with a new directory"
    )]
    NoService(String),
    /// The write's [`Condition`](super::Condition) was false.
    #[error("the condition failed because the key {}", describe_state(*last_slot))]
    #[non_exhaustive]
    Conflict {
        /// The slot of the current value, or `None` if the key does not exist.
        last_slot: Option<Slot>,
    },
    /// The cluster has reached its limit on the number of keys and topics.
    #[error("{}", Refusal::TooManyTopics)]
    TooManyKeys,
    /// The cluster has reached its limit on the total size of all values.
    #[error("{}", Refusal::TooMuchKept)]
    TotalSizeExceeded,
    /// The cluster has not activated a service version that supports keys.
    #[error(
        "keys are unavailable until the cluster activates a newer service version; make sure that \
         all members are running and upgraded"
    )]
    Unsupported,
    /// A write needs a service version that is not active. The text lists the members to upgrade.
    #[error("{0}")]
    Inactive(String),
    /// A member rejected the client, for example because only admins may write.
    #[error("{}", .0.cause)]
    Rejected(Refused),
    /// No response arrived within this time.
    #[error("no quorum responded within {}", humantime::format_duration(*.0))]
    TimedOut(Duration),
    /// The cluster responded, but a prefix read needed more than this time for all its pages.
    #[error(
        "the read did not finish within {}, because the keys change too fast or the connection is \
         too slow; read a longer prefix, or allow more time",
        humantime::format_duration(*.0)
    )]
    Unfinished(Duration),
    /// The session cannot be used, or the cluster is out of disk space.
    #[error(transparent)]
    Client(#[from] client::Error),
    /// The response has an unexpected format.
    #[error("cannot decode the cluster's response; run the same release on clients and nodes")]
    Unreadable,
}

impl Error {
    /// Whether the write that failed with this error may have been applied, or may still be.
    #[must_use]
    pub fn may_have_been_applied(&self) -> bool {
        match self {
            Error::Client(error) => error.may_have_been_applied(),
            // A different member may have accepted the write before this one rejected the client.
            Error::Rejected(_) | Error::TimedOut(_) | Error::Unreadable => true,
            Error::InvalidKey(_)
            | Error::InvalidPrefix(_)
            | Error::ValueTooLarge
            | Error::NotUtf8
            | Error::NotJson
            | Error::InvalidJson(_)
            | Error::EventTopic(_)
            | Error::NoService(_)
            | Error::Conflict { .. }
            | Error::TooManyKeys
            | Error::TotalSizeExceeded
            | Error::Unfinished(_)
            | Error::Unsupported
            | Error::Inactive(_) => false,
        }
    }
}

fn describe_key_rule(key: &str) -> String {
    // Users of other stores write keys like absolute paths, and would not see an empty segment.
    if key.starts_with('/') {
        return "a key must not start with a slash; remove the leading slash".to_owned();
    }
    format!(
        "a key must consist of 1 to {NAME_BYTES_MAX} ASCII letters, digits and ._:/- characters, \
         and must not have an empty, `.` or `..` segment before or after a slash"
    )
}

fn describe_state(last_slot: Option<Slot>) -> String {
    match last_slot {
        Some(slot) => format!("was last written in slot {slot}"),
        None => "does not exist".to_owned(),
    }
}
