//! Fills the pages of a [`ConsistentRead`], for the last events of topics and for keys.
//!
//! The client holds the progress of the read as a cursor, so any gateway can serve the next page.
//!
//! Invariant: a page reveals no name that the caller may not read, not even in its cursor.

use std::fmt;

use serde::Deserialize;

use super::super::backend::QUERIES_MAX;
use super::super::budget::Reservation;
use super::super::caller::Caller;
use super::super::error::{Code, Error};
use super::super::position::LogName;
use super::super::rights::{Access, Area};
use super::super::service::ServiceClient;
use super::ask;
use super::pages::CHANGE_OVERHEAD_BYTES;
use crate::paxos::Slot;
use crate::services::all::consistent_read::ConsistentRead;
use crate::services::all::messages::PAGE_ITEMS_MAX;
use crate::services::all::topics::{Change, Event, Scope, Selection};

/// The size of the data from which a page is not filled any further.
const PAGE_BYTES: usize = 256 << 10;

const START_AGAIN: &str = "discard the earlier pages, and start again without `cursor`";

/// The progress of a read in one log. Its text is `POSITION-UNTIL-LOG`, and then `-AFTER`.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(in super::super) struct ReadCursor {
    read: ConsistentRead,
    log: LogName,
}

/// The request for one page.
pub(in super::super) struct PageRequest<'a> {
    pub(in super::super) caller: &'a Caller,
    pub(in super::super) topics: Selection,
    pub(in super::super) scope: Scope,
    pub(in super::super) after: Option<String>,
    pub(in super::super) cursor: Option<ReadCursor>,
}

/// A page, sorted by name. No name is in both lists.
pub(in super::super) struct LatestPage {
    pub(in super::super) events: Vec<(Slot, Event)>,
    pub(in super::super) deleted: Vec<String>,
    /// The name after which more names follow.
    pub(in super::super) after: Option<String>,
    /// The cursor of the next page; `None` once the pages add up to the state below `position`.
    pub(in super::super) cursor: Option<String>,
    pub(in super::super) position: u64,
    pub(in super::super) log: String,
}

/// The changes on a page, in the order in which they apply.
#[derive(Default)]
struct Changes {
    list: Vec<(Slot, Change)>,
    bytes: usize,
}

impl PageRequest<'_> {
    pub(in super::super) async fn read(
        &self,
        service: &ServiceClient,
        reservation: &mut Reservation,
    ) -> Result<LatestPage, Error> {
        let mut read = match (&self.cursor, &self.after) {
            (None, after) => ConsistentRead::after(after.clone().unwrap_or_default()),
            (Some(cursor), None) => cursor.read.clone(),
            (Some(_), Some(_)) => {
                return Err(Code::BadRequest.with("only one of `after` and `cursor` can be set"));
            }
        };
        let changes = self.fill(service, &mut read, reservation).await?;
        let log = service.log_name().await?;
        if self.cursor.as_ref().is_some_and(|cursor| !cursor.log.is_same_log(&log)) {
            return Err(Code::OtherLog.with(format!(
                "the cursor is from a different cluster or predates a restore from backup; \
                 {START_AGAIN}"
            )));
        }
        let mut page = LatestPage {
            events: Vec::with_capacity(changes.list.len()),
            deleted: Vec::new(),
            after: read.after.clone(),
            position: read.position.unwrap_or_default().0,
            log: log.to_string(),
            cursor: (!read.is_finished()).then(|| ReadCursor { read, log }.to_string()),
        };
        for (slot, change) in changes.into_last_of_each_name() {
            match change {
                Change::Event(event) => page.events.push((slot, event)),
                Change::Deletion(deletion) => page.deleted.push(deletion.topic),
            }
        }
        Ok(page)
    }

    /// Advances the read by one page, and returns the changes that the caller may read.
    async fn fill(
        &self,
        service: &ServiceClient,
        read: &mut ConsistentRead,
        reservation: &mut Reservation,
    ) -> Result<Changes, Error> {
        let mut changes = Changes::default();
        for queries in 1.. {
            let answer =
                ask(service, read.query(&self.topics, self.scope)).await.map_err(advise)?;
            let mut added = read.on_answer(answer).ok_or_else(Error::unexpected)?;
            added.retain(|(_, it)| self.caller.may(Access::Read, Area::Topic(it.topic())).is_ok());
            changes.append(added);
            reservation.cover(changes.bytes + changes.list.len() * CHANGE_OVERHEAD_BYTES)?;
            let is_full = changes.is_full(self.scope) || queries >= QUERIES_MAX;
            if read.after.is_none() {
                // A caller that pages with `after` expects no earlier name again.
                if is_full || read.is_finished() || self.after.is_some() {
                    break;
                }
            } else if is_full && let Some((_, readable)) = changes.list.last() {
                read.after = Some(readable.topic().to_owned());
                break;
            }
        }
        Ok(changes)
    }
}

/// Replaces the advice after a gap, which is meant for readers of events.
fn advise(error: Error) -> Error {
    if error.error != Code::Gone {
        return error;
    }
    Code::Gone.with(format!("the retention policy has removed unread changes; {START_AGAIN}"))
}

impl Changes {
    fn append(&mut self, mut added: Vec<(Slot, Change)>) {
        for (_, change) in &added {
            if let Change::Event(event) = change {
                self.bytes += event.data.bytes.len();
            }
        }
        self.list.append(&mut added);
    }

    /// Returns the last change of each name, sorted by name.
    fn into_last_of_each_name(mut self) -> Vec<(Slot, Change)> {
        // Of equal names, the stable sort and `dedup_by` keep the first.
        self.list.reverse();
        self.list.sort_by(|(_, one), (_, other)| one.topic().cmp(other.topic()));
        self.list.dedup_by(|(_, one), (_, other)| one.topic() == other.topic());
        self.list
    }

    fn is_full(&self, scope: Scope) -> bool {
        match scope {
            // A page of keys comes from one answer, so it is atomic by itself.
            Scope::Keys => !self.list.is_empty(),
            Scope::All => self.list.len() >= PAGE_ITEMS_MAX || self.bytes >= PAGE_BYTES,
        }
    }
}

impl fmt::Display for ReadCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ConsistentRead { after, position, until } = &self.read;
        write!(f, "{}-{until}-{}", position.unwrap_or_default(), self.log)?;
        after.iter().try_for_each(|after| write!(f, "-{after}"))
    }
}

impl TryFrom<String> for ReadCursor {
    type Error = &'static str;

    fn try_from(text: String) -> Result<ReadCursor, &'static str> {
        let mut parts = text.splitn(4, '-');
        let mut parse = || {
            let position = Some(Slot(parts.next()?.parse().ok()?));
            let until = Slot(parts.next()?.parse().ok()?);
            let log = LogName::try_from(parts.next()?.to_owned()).ok()?;
            let after = parts.next().map(str::to_owned);
            Some(ReadCursor { read: ConsistentRead { after, position, until }, log })
        };
        parse().ok_or("expected the `cursor` of the previous response")
    }
}
