//! The record of a poll: its id, the names it asks, their answers, and the result.
//!
//! These types are part of snapshots, archives and messages.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::messages::{ServiceMessage, Told};
use crate::paxos::ClientId;
use crate::wire::client::Entry;

/// The id of a poll: 1, 2, 3, ... in the order of opening.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct PollId(pub u64);

/// The result of a poll. `yes + no + abstained` is the number of names asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    /// The id of the poll.
    pub poll: PollId,
    /// The number of yes answers.
    pub yes: u64,
    /// The number of no answers.
    pub no: u64,
    /// The number of names that did not answer.
    pub abstained: u64,
}

/// The reason why a poll closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Why {
    /// All names that the poll asks have answered.
    Answered,
    /// The deadline of the poll has passed.
    Deadline,
    /// A client closed the poll.
    ByHand,
}

/// The time and the reason of a poll's closing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Closed {
    /// The log time of the close ([`Context::time_ms`](crate::rsm::Context::time_ms)).
    pub at_ms: u64,
    /// The reason for the close.
    pub why: Why,
}

/// A poll with all its answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Poll {
    /// The id of the poll.
    pub id: PollId,
    /// The text of the question.
    pub question: Bytes,
    /// The log time of the opening ([`Context::time_ms`](crate::rsm::Context::time_ms)).
    pub opened_ms: u64,
    /// The log time at which the poll closes at the latest; `None` if it has no deadline.
    pub closes_ms: Option<u64>,
    /// The names that the poll asks, each with its answer.
    pub answers: BTreeMap<Bytes, Option<bool>>,
    /// The close of the poll; `None` while it is open.
    pub closed: Option<Closed>,
}

/// An archive entry with closed polls. No earlier poll is still open. The ids are consecutive,
/// within an entry and from one entry to the next.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settled(pub Vec<Poll>);

/// The summary of a poll in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The id of the poll.
    pub poll: PollId,
    /// The text of the question.
    pub question: Bytes,
    /// The number of names that the poll asks.
    pub asked: u64,
    /// The number of names that have answered.
    pub voted: u64,
    /// The log time at which the poll closes at the latest; `None` if it has no deadline.
    pub closes_ms: Option<u64>,
    /// The result; `None` while the poll is open.
    pub tally: Option<Tally>,
    /// The answer of the name that the query was about.
    pub own: Option<bool>,
}

/// A joined client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The session that currently holds the client's name.
    pub session: ClientId,
    /// The last poll whose result the client has confirmed as durable since it joined.
    pub confirmed: PollId,
}

/// Formats the poll results in an archive entry for the executed log (`--log-file`).
pub(crate) fn logged(entry: &Entry) -> Option<String> {
    let Settled(polls) = Settled::decode(&entry.body)?;
    let of = |it: Tally| format!("poll {}: {}", it.poll, it.counts());
    let all: Vec<String> = polls.iter().filter_map(Poll::tally).map(of).collect();
    Some(format!("{} {}", entry.slot, all.join("; ")))
}

impl fmt::Display for PollId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl Tally {
    /// The number of names that were asked.
    #[must_use]
    pub fn asked(&self) -> u64 {
        self.yes + self.no + self.abstained
    }

    /// The percentage of yes answers among all names asked, rounded down; `None` without names.
    #[must_use]
    pub fn percent(&self) -> Option<u64> {
        (100 * self.yes).checked_div(self.asked())
    }

    /// Formats the numbers of answers: `5 yes, 4 no, 0 abstained`.
    pub(crate) fn counts(&self) -> String {
        format!("{} yes, {} no, {} abstained", self.yes, self.no, self.abstained)
    }
}

impl Poll {
    /// The number of names that the poll asks.
    #[must_use]
    pub fn asked(&self) -> u64 {
        self.answers.len() as u64
    }

    /// The number of names that have answered.
    #[must_use]
    pub fn voted(&self) -> u64 {
        self.answers.values().flatten().count() as u64
    }

    /// The notice that announces the open poll to the names it asks.
    pub(crate) fn asked_of_all(&self) -> Told {
        let (poll, question, closes_ms) = (self.id, self.question.clone(), self.closes_ms);
        Told::Asked { poll, question, asked: self.asked(), closes_ms }
    }

    /// The result of the poll; `None` while it is open.
    #[must_use]
    pub fn tally(&self) -> Option<Tally> {
        self.closed?;
        let yes = self.answers.values().filter(|answer| **answer == Some(true)).count() as u64;
        let (no, abstained) = (self.voted() - yes, self.asked() - self.voted());
        Some(Tally { poll: self.id, yes, no, abstained })
    }

    /// The summary of the poll for a list, with the answer of this name.
    #[must_use]
    pub fn row(&self, name: Option<&Bytes>) -> Row {
        Row {
            poll: self.id,
            question: self.question.clone(),
            asked: self.asked(),
            voted: self.voted(),
            closes_ms: self.closes_ms,
            tally: self.tally(),
            own: name.and_then(|name| self.answers.get(name).copied().flatten()),
        }
    }
}
