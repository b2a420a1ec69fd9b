//! Messages of the poll service: commands, replies, notices, queries, answers and archive entries.
//!
//! All messages share one codec, so new variants are added at the end. Each message fits into one
//! frame to a client: names and questions have limits, and lists come in pages.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use crate::wire::service_message::ServiceMessage;

use super::record::{Member, Poll, PollId, Row, Settled, Tally};
use super::roles::{Office, Server};

/// The maximum length of a client's name, in bytes. The minimum is one byte.
pub const NAME_BYTES_MAX: usize = 64;

/// The maximum number of joined names, and so the maximum number of names that a poll asks.
pub const NAMES_MAX: usize = 256;

/// The maximum length of a question, in bytes. The minimum is one byte.
pub const QUESTION_BYTES_MAX: usize = 1024;

/// The maximum number of unarchived polls: open polls, and closed polls after an open one.
/// Sessions that have opened few of them may exceed it by a reserve.
pub const UNSETTLED_MAX: usize = 256;

/// The maximum duration of a poll, in milliseconds: 30 days.
pub const FOR_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1000;

/// The maximum bytes of archived polls in one answer. Unarchived polls do not count.
pub const PAGE_BYTES_MAX: usize = 256 << 10;

/// The maximum size of an archive entry, in bytes. An entry holds at least one poll, however long.
pub const ENTRY_BYTES_MAX: usize = 64 << 10;

/// A command to the poll service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// Joins under a name. This session replaces any former session of the name.
    Join {
        /// The name that the client gives itself.
        name: Bytes,
    },
    /// Leaves: the session gives up its name.
    Leave,
    /// Opens a poll.
    Open {
        /// The text of the question.
        question: Bytes,
        /// The maximum duration of the poll, in milliseconds; `None` means no deadline.
        for_ms: Option<u64>,
    },
    /// Answers a poll.
    Vote {
        /// The id of the poll.
        poll: PollId,
        /// Whether the answer is yes.
        yes: bool,
    },
    /// Closes a poll now.
    Close {
        /// The id of the poll.
        poll: PollId,
    },
    /// Confirms that the client has the results of all polls up to this one on its disk.
    Confirm {
        /// The name of the client.
        name: Bytes,
        /// The last poll whose result is on the client's disk.
        up_to: PollId,
    },
    /// Records the leading replica as the primary.
    Preside {
        /// The new primary.
        server: Server,
        /// The view that the new primary knows. The command is ignored in any other view.
        view: u64,
    },
    /// Reports that a replica has caught up with the primary and becomes a backup.
    Attend {
        /// The new backup.
        server: Server,
        /// The view that the new backup knows. The command is ignored in any other view.
        view: u64,
    },
    /// Removes a backup from which the primary no longer receives heartbeats.
    Dismiss {
        /// The node id of the backup.
        id: u16,
        /// The view that the primary knows. The command is ignored in any other view.
        view: u64,
    },
}

/// Whether a command changes the roles, which only a supervisor does.
pub(crate) fn is_from_supervisor(command: &[u8]) -> bool {
    matches!(
        Ask::decode(command),
        Some(Ask::Preside { .. } | Ask::Attend { .. } | Ask::Dismiss { .. })
    )
}

/// The rule that a refused command breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// The name is empty.
    EmptyName,
    /// The name is longer than `NAME_BYTES_MAX` bytes.
    LongName,
    /// There are already `NAMES_MAX` joined names.
    TooManyNames,
    /// The question is empty.
    EmptyQuestion,
    /// The question is longer than `QUESTION_BYTES_MAX` bytes.
    LongQuestion,
    /// The duration is longer than `FOR_MS_MAX` milliseconds.
    LongTime,
    /// There are already `UNSETTLED_MAX` polls that are open or wait for an earlier open poll.
    TooManyPolls,
}

/// The reply to a command of the poll service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Said {
    /// The session has joined under the name.
    Joined,
    /// The session has no name any more.
    Left,
    /// The poll is open.
    Opened {
        /// The id of the new poll.
        poll: PollId,
        /// The number of names that the poll asks.
        asked: u64,
        /// The log time at which the poll closes at the latest; `None` if it has no deadline.
        closes_ms: Option<u64>,
    },
    /// The answer of this name is recorded.
    Recorded {
        /// The id of the poll.
        poll: PollId,
        /// The recorded answer. Only the first vote counts, so it may differ from this vote.
        yes: bool,
    },
    /// The poll is closed, by this command or before.
    Closed {
        /// The id of the poll.
        poll: PollId,
        /// The result of the poll; `None` if it is archived, since commands do not read the
        /// archive. [`Question::Show`] returns archived results.
        tally: Option<Tally>,
    },
    /// The poll does not ask this name.
    NotAsked,
    /// No poll has this id.
    NoSuchPoll,
    /// The session has no name, or another session has taken the name over.
    NotJoined,
    /// The confirmation is recorded.
    Confirmed,
    /// The command breaks a rule; nothing has changed.
    Refused(Refusal),
    /// The bytes are not a command.
    Unreadable,
    /// The current primary and backups, in reply to `Preside`, `Attend` or `Dismiss`.
    Office(Office),
}

/// An unsolicited notice to a session. Notices may be lost or repeated; the facts can be queried.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Told {
    /// A poll has opened in which this client may vote.
    Asked {
        /// The id of the poll.
        poll: PollId,
        /// The text of the question.
        question: Bytes,
        /// The number of names that the poll asks.
        asked: u64,
        /// The log time at which the poll closes at the latest; `None` if it has no deadline.
        closes_ms: Option<u64>,
    },
    /// Somebody has voted in a poll in which this client may vote.
    Voted {
        /// The id of the poll.
        poll: PollId,
        /// The number of names that have answered.
        voted: u64,
        /// The number of names that the poll asks.
        asked: u64,
    },
    /// A poll has closed with this result.
    Result(Tally),
    /// Another session has taken over the client's name.
    TakenOver,
    /// The primary or the backups have changed. A new primary repeats the notices of all open
    /// polls; a client can query the results that it has not confirmed.
    Office(Office),
}

/// A query to the poll service, which changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// Asks for a poll with all its answers.
    Show {
        /// The id of the poll.
        poll: PollId,
    },
    /// Asks for the list of all polls.
    List {
        /// Lists only polls after this one.
        after: PollId,
    },
    /// Asks for the results of the polls in which a name may vote, up to the first open poll.
    Results {
        /// The name of the client.
        name: Bytes,
        /// Lists only polls after this one.
        after: PollId,
    },
    /// Asks for all open polls.
    Open {
        /// Lists only polls that ask this name; `None` lists all.
        name: Option<Bytes>,
    },
    /// Asks for the joined clients.
    Joined,
    /// Asks for the current primary and backups.
    Office,
}

/// The answer to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// Answers [`Question::Show`]; `None` if no poll has this id.
    Show(Option<Poll>),
    /// Answers [`Question::List`] and [`Question::Results`] with one page, ascending by id.
    Page {
        /// The summaries of the polls.
        rows: Vec<Row>,
        /// The poll after which the next page starts; `None` at the end.
        next: Option<PollId>,
    },
    /// Answers [`Question::Open`] with all open polls, ascending by id.
    Open(Vec<Row>),
    /// Answers [`Question::Joined`] with all joined clients, by name.
    Joined(BTreeMap<Bytes, Member>),
    /// The bytes are not a query.
    Unreadable,
    /// Answers [`Question::Office`].
    Office(Office),
}

impl ServiceMessage for Ask {}
impl ServiceMessage for Said {}
impl ServiceMessage for Told {}
impl ServiceMessage for Settled {}
impl ServiceMessage for Question {}
impl ServiceMessage for Answer {}
