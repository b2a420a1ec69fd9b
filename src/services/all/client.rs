//! A typed client for the room of an `all` cluster.
//!
//! Each call waits until a majority answers, as with [`Client`]. The caller adds a timeout. To
//! pipeline commands in order, submit [`Command::encode`] on the client and pass each result to
//! [`reply`]. To follow the room, subscribe on the client and use
//! [`Event::decode`](super::Event::decode).

use super::messages::{Holder, PAGE_ITEMS_MAX, PollId};
use super::moderation::{Author, BrowserRow, NameRow, Settings};
use super::{Actor, Answer, Command, Line, Lines, Member, Name, Poll, Query, Refusal, Reply};
use crate::client::{self, Client, ErrorKind, Options};
use crate::cluster::Cluster;
use crate::paxos::Slot;
use crate::wire::service_message::ServiceMessage;

/// The maximum number of queries with which one call fills a page of history.
const QUERIES_MAX: usize = 16;

/// The reason why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    /// The room has refused the command, which has no effect.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The command needs a version of the service that is not active, and has no effect.
    #[error("{0}")]
    Inactive(String),
    /// The session cannot be used, or the command is too long.
    #[error(transparent)]
    Client(#[from] client::Error),
    /// The reply has the wrong type, or is no longer cached. The command's outcome is unknown.
    #[error("cannot decode the cluster's response; run the same release on clients and nodes")]
    Unreadable,
}

/// A session with the room. Clones share the session, which serves any number of actors.
#[derive(Clone, Debug)]
pub(crate) struct RoomClient(pub(crate) Client);

/// Decodes the reply to a command. A refusal becomes an error.
pub(crate) fn reply(reply: &client::Reply) -> Result<Reply, Error> {
    let decoded = reply.body.as_deref().and_then(|body| Reply::decode(reply.slot, body));
    match decoded.ok_or(Error::Unreadable)? {
        Reply::Refused(refusal) => Err(refusal.into()),
        Reply::Inactive(why) => Err(Error::Inactive(why)),
        reply => Ok(reply),
    }
}

impl RoomClient {
    /// Opens a new session. Must be called within a tokio runtime.
    pub(crate) fn open(cluster: &Cluster) -> RoomClient {
        RoomClient(Client::open_service(super::NAME, cluster, client::new_id(), Options::default()))
    }

    /// Sends a command, and retries until the future is dropped. A refusal becomes an error.
    pub(crate) async fn send(&self, command: &Command) -> Result<Reply, Error> {
        reply(&self.0.call(command.encode()).await?)
    }

    pub(crate) async fn claim(&self, by: Actor) -> Result<Member, Error> {
        self.member(&Command::Claim { by }).await
    }

    pub(crate) async fn identify(&self, by: Actor) -> Result<Member, Error> {
        self.member(&Command::Identify { by }).await
    }

    /// Votes in a poll. Returns the recorded choice, which is the name's first vote.
    pub(crate) async fn vote(&self, by: Actor, poll: PollId, choice: u8) -> Result<u8, Error> {
        match self.send(&Command::Vote { by, poll, choice }).await? {
            Reply::Voted { choice } => Ok(choice),
            _ => Err(Error::Unreadable),
        }
    }

    /// Sends one query for lines: [`Query::Before`], [`Query::From`] or [`Query::Search`].
    pub(crate) async fn lines(&self, query: &Query) -> Result<Lines, Error> {
        match self.query(query).await? {
            Answer::Lines(lines) => Ok(lines),
            _ => Err(Error::Unreadable),
        }
    }

    pub(crate) async fn line(&self, slot: Slot) -> Result<Option<Line>, Error> {
        let mut page = match self.lines(&Query::From { from: slot, limit: 1 }).await {
            Err(Error::Client(error)) if error.kind() == ErrorKind::HistoryGone => return Ok(None),
            page => page?,
        };
        Ok(page.lines.pop().filter(|(found, _)| *found == slot).map(|(_, line)| line))
    }

    /// Returns the last lines below a slot, or the newest lines. A term selects only matching
    /// lines. After an empty page the search continues further back, but only a few times, so the
    /// result may still be short or empty: see [`Lines`].
    pub(crate) async fn before(
        &self,
        before: Option<Slot>,
        limit: u32,
        term: Option<&str>,
    ) -> Result<Lines, Error> {
        let query = |before| match term {
            Some(term) => Query::Search { term: term.to_owned(), before, limit },
            None => Query::Before { before, limit },
        };
        let mut page = self.lines(&query(before)).await?;
        for _ in 1..QUERIES_MAX {
            if !page.lines.is_empty() || page.first == Slot(0) {
                break;
            }
            let Lines { lines, first, .. } = self.lines(&query(Some(page.first))).await?;
            page = Lines { lines, first, ..page };
        }
        Ok(page)
    }

    /// Sends one query for polls: [`Query::OpenPolls`] or [`Query::Polls`].
    pub(crate) async fn polls(&self, query: &Query) -> Result<Vec<Poll>, Error> {
        match self.query(query).await? {
            Answer::Polls(polls) => Ok(polls),
            _ => Err(Error::Unreadable),
        }
    }

    /// Returns all claimed and blocked names.
    pub(crate) async fn names(&self) -> Result<Vec<(Name, Holder)>, Error> {
        let mut names: Vec<(Name, Holder)> = Vec::new();
        loop {
            let after = names.last().map(|(name, _)| name.folded.clone()).unwrap_or_default();
            let Answer::Names(page) = self.query(&Query::Names { after }).await? else {
                return Err(Error::Unreadable);
            };
            let is_last = page.len() < PAGE_ITEMS_MAX;
            names.extend(page);
            if is_last {
                return Ok(names);
            }
        }
    }

    /// Returns all claimed and blocked names with their use.
    pub(crate) async fn name_rows(&self) -> Result<Vec<NameRow>, Error> {
        let mut rows: Vec<NameRow> = Vec::new();
        loop {
            let after = rows.last().map(|row| row.name.folded.clone()).unwrap_or_default();
            let Answer::NameRows(page) = self.query(&Query::NameRows { after }).await? else {
                return Err(Error::Unreadable);
            };
            let is_last = page.len() < PAGE_ITEMS_MAX;
            rows.extend(page);
            if is_last {
                return Ok(rows);
            }
        }
    }

    /// Like [`Self::name_rows`], with the browser of each name.
    pub(crate) async fn browser_rows(&self) -> Result<Vec<BrowserRow>, Error> {
        let mut rows: Vec<BrowserRow> = Vec::new();
        loop {
            let after = rows.last().map(|last| last.row.name.folded.clone()).unwrap_or_default();
            let Answer::BrowserRows(page) = self.query(&Query::BrowserRows { after }).await? else {
                return Err(Error::Unreadable);
            };
            let is_last = page.len() < PAGE_ITEMS_MAX;
            rows.extend(page);
            if is_last {
                return Ok(rows);
            }
        }
    }

    /// Returns a page of [`Query::HiddenAuthors`].
    pub(crate) async fn hidden_authors(
        &self,
        from: Slot,
        after: Option<Author>,
    ) -> Result<Vec<(Author, Slot)>, Error> {
        match self.query(&Query::HiddenAuthors { from, after }).await? {
            Answer::HiddenAuthors(authors) => Ok(authors),
            _ => Err(Error::Unreadable),
        }
    }

    /// Returns the moderator's settings.
    pub(crate) async fn settings(&self) -> Result<Settings, Error> {
        match self.query(&Query::Settings).await? {
            Answer::Settings(settings) => Ok(settings),
            _ => Err(Error::Unreadable),
        }
    }

    /// Returns up to [`PAGE_ITEMS_MAX`] hidden slots from this one on, ascending.
    pub(crate) async fn hidden(&self, from: Slot) -> Result<Vec<Slot>, Error> {
        match self.query(&Query::Hidden { from }).await? {
            Answer::Hidden(slots) => Ok(slots),
            _ => Err(Error::Unreadable),
        }
    }

    async fn member(&self, command: &Command) -> Result<Member, Error> {
        match self.send(command).await? {
            Reply::Member(member) => Ok(member),
            _ => Err(Error::Unreadable),
        }
    }

    async fn query(&self, query: &Query) -> Result<Answer, Error> {
        Answer::decode(&self.0.query(query.encode()).await?).ok_or(Error::Unreadable)
    }
}
