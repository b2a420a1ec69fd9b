//! Messages of the lock service: commands, replies, notices, queries and answers.
//!
//! All messages share one codec, so new variants are added at the end. Each message fits into one
//! frame to a client: names, labels and reasons have limits, and lists come in pages.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use crate::wire::service_message::ServiceMessage;

use crate::paxos::{ClientId, Slot};
use crate::text::escape::{is_harmful, print};
use crate::wire::client::Entry;

/// The maximum length of a lock's name, in bytes. The minimum is one byte.
pub const NAME_BYTES_MAX: usize = 1024;

/// The maximum number of names in one request, including repeated names.
pub const NAMES_MAX: usize = 64;

/// The maximum length of a label, in bytes.
pub const LABEL_BYTES_MAX: usize = 256;

/// The maximum length of the reason for breaking a lock, in bytes.
pub const REASON_BYTES_MAX: usize = 1024;

/// The maximum size of a page of a list, in bytes. A page has at least one item, however long.
pub const PAGE_BYTES_MAX: usize = 256 << 10;

/// The maximum number of edges in a deadlock report. The middle of a longer cycle is omitted.
pub const EDGES_MAX: usize = 32;

/// A command to the lock service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// Requests locks: all of them or none.
    Lock {
        /// The names of the locks. A repeated name counts once.
        names: Vec<Bytes>,
        /// A human-readable description of the client, such as `user@host pid 7`.
        label: Bytes,
        /// The action to take if the locks are not available now.
        mode: Mode,
    },
    /// Unlocks one lock.
    Unlock {
        /// The name of the lock to unlock.
        name: Bytes,
        /// The token of the grant, which makes a late duplicate of this command harmless. `None`
        /// releases any grant, for a session that never learned its token.
        token: Option<Slot>,
        /// The session that holds the lock; `None` means the session that sends the command. With
        /// TLS, it must be a session of the same certificate name.
        session: Option<ClientId>,
    },
    /// Withdraws the session's waiting request.
    Cancel,
    /// Forcibly releases a lock for an operator, and records the break in the archive.
    Break {
        /// The name of the lock to break.
        name: Bytes,
        /// The token that the operator saw. A newer grant of the lock is not broken.
        token: Slot,
        /// The operator's reason.
        reason: Bytes,
        /// A human-readable description of the operator.
        label: Bytes,
    },
}

/// The action for a request whose locks are not available now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// Replies `Busy` and forgets the request.
    Now,
    /// Replies `Busy`, and notifies the client when the locks become free, so that it retries.
    Retry,
    /// Puts the request into the queue and grants it when its turn comes.
    Queue,
}

/// Whether a waiting request is in the queue or is retried by its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Line {
    /// The request is in the queue ([`Mode::Queue`]).
    Queued,
    /// The request is not in the queue; its client retries ([`Mode::Retry`]).
    Trying,
}

/// The holder of a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    /// The session that holds the lock.
    pub session: ClientId,
    /// The label that the holder gave itself.
    pub label: Bytes,
    /// The fencing token: the slot of the grant. Later grants of the name have higher tokens.
    pub token: Slot,
    /// The log time of the grant ([`Context::time_ms`](crate::rsm::Context::time_ms)), for display.
    /// It is 0 if the grant followed the end of another session, which carries no time.
    pub since_ms: u64,
    /// The session's time to live, in milliseconds; 0 means for ever.
    pub ttl_ms: u64,
}

/// A session that waits for a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiter {
    /// The waiting session.
    pub session: ClientId,
    /// The label that the waiting session gave itself.
    pub label: Bytes,
    /// Whether the request is queued or retrying.
    pub line: Line,
    /// The slot of the waiting request.
    pub since: Slot,
}

/// The waiting request of a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    /// The names of the wanted locks, in the order asked.
    pub names: Vec<Bytes>,
    /// Whether the request is queued or retrying.
    pub line: Line,
    /// The slot of the request.
    pub since: Slot,
    /// The number of earlier queued requests that want one of the same names.
    pub ahead: u64,
}

/// The session that blocks a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum By {
    /// The session holds the lock.
    Held(Hold),
    /// The lock is free, but this session asked for it earlier.
    Reserved(Waiter),
}

/// An edge of the wait-for graph: one session that waits for another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edge {
    /// The waiting session.
    pub session: ClientId,
    /// The label of the waiting session, from its request.
    pub label: Bytes,
    /// The name of the lock that the session waits for.
    pub name: Bytes,
    /// The session that holds the lock. The next edge begins at this session, or at that of an
    /// `indelible lock` inside its command.
    pub holder: ClientId,
    /// The label of the holder at the time of its grant.
    pub holder_label: Bytes,
}

/// The reason why a malformed command is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The request names no lock.
    NoNames,
    /// The request has more than `NAMES_MAX` names.
    TooManyNames,
    /// A name is empty.
    EmptyName,
    /// A name is longer than `NAME_BYTES_MAX` bytes.
    LongName,
    /// The label is longer than `LABEL_BYTES_MAX` bytes.
    LongLabel,
    /// The reason is longer than `REASON_BYTES_MAX` bytes.
    LongReason,
}

/// The reply to a command of the lock service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Said {
    /// The session now holds all locks that it asked for.
    Granted {
        /// Each lock with its token, in the order asked.
        tokens: Vec<(Bytes, Slot)>,
    },
    /// Some lock is not available now. The session got none of the locks.
    Busy {
        /// The first requested name that is held. If none is held, the first reserved name.
        name: Bytes,
        /// The session that holds or reserves the lock.
        by: By,
    },
    /// The request waits in the queue.
    Queued {
        /// The number of earlier queued requests that want one of the same names.
        ahead: u64,
    },
    /// The request is refused because the session would wait for itself.
    Deadlock {
        /// The cycle of waiting sessions, from the requester to the session that waits for it.
        cycle: Vec<Edge>,
        /// The number of edges left out just before the last edge.
        left_out: u64,
    },
    /// The session already waits in the queue; nothing has changed.
    Pending,
    /// The lock is released. Another session may hold it by now.
    Unlocked,
    /// The session does not hold the lock with this token; nothing has changed.
    NotOwner {
        /// The holder of the lock, if any.
        holder: Option<Hold>,
    },
    /// The session's waiting request was removed.
    Cancelled,
    /// The session had no waiting request. It may just have got its locks: see [`Question::Mine`].
    Idle,
    /// The lock was taken away from its holder.
    Broken,
    /// The command breaks a rule; nothing has changed.
    Refused(Refusal),
    /// The bytes are not a command.
    Unreadable,
}

/// An unsolicited notice to a session. A notice may be lost or repeated; a client can query the
/// same facts with [`Question::Mine`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Told {
    /// The queued request was granted: the session holds all its locks.
    Granted {
        /// Each lock with its token, in the order asked.
        tokens: Vec<(Bytes, Slot)>,
    },
    /// All locks of a retrying request have become free. The first session to retry gets them.
    Free {
        /// The names of the free locks, in the order asked.
        names: Vec<Bytes>,
    },
    /// An operator has taken a lock away from the session.
    Broken {
        /// The name of the broken lock.
        name: Bytes,
        /// The token that the session had for the lock.
        token: Slot,
        /// The label of the operator who broke the lock.
        by: Bytes,
        /// The operator's reason.
        reason: Bytes,
    },
}

/// An archive entry that records a broken lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Broken {
    /// The name of the broken lock.
    pub name: Bytes,
    /// The former holder of the lock.
    pub holder: Hold,
    /// The label of the operator who broke the lock.
    pub by: Bytes,
    /// The session of the operator.
    pub by_session: ClientId,
    /// The operator's reason.
    pub reason: Bytes,
    /// The log time of the break ([`Context::time_ms`](crate::rsm::Context::time_ms)), for people.
    pub time_ms: u64,
}

/// A query to the lock service, which changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// Asks for the holder of a lock and the sessions that wait for it.
    Show {
        /// The name of the lock.
        name: Bytes,
    },
    /// Asks for all held locks. The markers of nested commands are listed only for a prefix that
    /// begins with `.indelible/waits/`.
    List {
        /// Lists only names after this one; `None` starts at the first name.
        after: Option<Bytes>,
        /// Lists only names with this prefix; an empty prefix matches all names.
        prefix: Bytes,
    },
    /// Asks whether a fencing token is current, for resources that do not track tokens themselves.
    Check {
        /// The name of the lock.
        name: Bytes,
        /// The token to check.
        token: Slot,
    },
    /// Asks for the locks that a session holds and the request that it waits for.
    Mine {
        /// The session in question.
        session: ClientId,
        /// Lists only names after this one; `None` starts at the first name.
        after: Option<Bytes>,
    },
    /// Asks for the records of broken locks.
    Breaks {
        /// The first slot to list.
        from: Slot,
    },
}

/// The answer to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// Answers [`Question::Show`].
    Show {
        /// The holder of the lock, if any.
        holder: Option<Hold>,
        /// The waiting sessions: first the queue in order, then the retrying sessions.
        waiting: Vec<Waiter>,
        /// The number of waiting sessions that did not fit into the answer.
        left_out: u64,
    },
    /// Answers [`Question::List`] with one page, ascending by name.
    List {
        /// Each held lock, its holder, and the number of requests that wait for it.
        locks: Vec<(Bytes, Hold, u64)>,
        /// The name after which the next page starts; `None` at the end.
        next: Option<Bytes>,
    },
    /// Answers [`Question::Check`].
    Check {
        /// Whether the lock is held with the token in question.
        current: bool,
        /// The holder of the lock, if any.
        holder: Option<Hold>,
    },
    /// Answers [`Question::Mine`] with one page, ascending by name.
    Mine {
        /// Each lock that the session holds, with its token.
        held: Vec<(Bytes, Slot)>,
        /// The name after which the next page starts; `None` at the end.
        next: Option<Bytes>,
        /// The waiting request of the session, repeated on every page.
        waits: Option<Wait>,
    },
    /// Answers [`Question::Breaks`] with one page, ascending by slot.
    Breaks {
        /// The records of broken locks, each with its slot.
        records: Vec<(Slot, Broken)>,
        /// The slot from which the next page starts; `None` at the end.
        next: Option<Slot>,
    },
    /// The bytes are not a query.
    Unreadable,
}

/// Formats the archive entry of a broken lock for the executed log (`--log-file`).
pub(crate) fn logged(entry: &Entry) -> Option<String> {
    let broken = Broken::decode(&entry.body)?;
    let mut line = format!("{} broke ", entry.slot);
    let parts = [("", &broken.name), (" for ", &broken.by), (": ", &broken.reason)];
    for (before, part) in parts {
        line.push_str(before);
        print(&mut line, part, |char| is_harmful(char) || matches!(char, '\\' | ':'));
    }
    Some(line)
}

impl ServiceMessage for Ask {}
impl ServiceMessage for Said {}
impl ServiceMessage for Told {}
impl ServiceMessage for Broken {}
impl ServiceMessage for Question {}
impl ServiceMessage for Answer {}
