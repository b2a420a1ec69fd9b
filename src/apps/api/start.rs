//! Turns the parameters `last` and `since_ms` into the position at which a read begins.

use axum::http::HeaderMap;

use super::error::{Code, Error};
use super::position::{LogName, Position};
use super::service::ServiceClient;
use super::topics::ask;
use crate::paxos::Slot;
use crate::services::all as room;
use crate::services::all::messages::PAGE_ITEMS_MAX;
use crate::services::all::topics::{Answer, Query, Selection};

/// The parameters that say where a read begins.
pub(super) struct Start {
    pub(super) from: Option<Position>,
    pub(super) log: Option<LogName>,
    pub(super) last: Option<usize>,
    pub(super) since_ms: Option<u64>,
}

/// The place at which a read begins.
pub(super) enum Begin {
    /// The caller has named a slot, and must learn of each loss from there on.
    Named(Position),
    /// The same for the slot of a time.
    Since(Position),
    /// The position of the oldest of the newest events. The caller has missed nothing yet.
    Newest(Position),
    /// A page begins with the history, and a stream at its end.
    Default,
}

impl Begin {
    /// Returns the position if the caller must learn of each loss from there on.
    pub(super) fn named(&self) -> Option<&Position> {
        match self {
            Begin::Named(position) | Begin::Since(position) => Some(position),
            Begin::Newest(_) | Begin::Default => None,
        }
    }

    pub(super) fn position(&self) -> Option<&Position> {
        match self {
            Begin::Named(position) | Begin::Since(position) | Begin::Newest(position) => {
                Some(position)
            }
            Begin::Default => None,
        }
    }
}

impl Start {
    /// Returns the beginning in these topics, or else in the room.
    /// `Last-Event-ID` overrides the parameters, since a client resumes with its first URL.
    pub(super) async fn resolve(
        self,
        headers: &HeaderMap,
        service: &ServiceClient,
        topics: Option<&Selection>,
    ) -> Result<Begin, Error> {
        let Start { from, log, last, since_ms } = self;
        let given = [from.is_some(), last.is_some(), since_ms.is_some()];
        if given.into_iter().filter(|is_given| *is_given).count() > 1 {
            return Err(
                Code::BadRequest.with("only one of `from`, `last` and `since_ms` can be set")
            );
        }
        if last.is_some_and(|last| !(1..=PAGE_ITEMS_MAX).contains(&last)) {
            return Err(
                Code::BadRequest.with(format!("`last` must be between 1 and {PAGE_ITEMS_MAX}"))
            );
        }
        match (Position::requested(headers, from, log)?, last, since_ms) {
            (None, Some(_), _) | (None, _, Some(_)) if !service.cluster().runs_all() => {
                let why = "`last` and `since_ms` require a cluster with service = \"all\"; use \
                           `from` instead";
                Err(Code::Unsupported.with(why))
            }
            (None, Some(last), _) => {
                Ok(Begin::Newest(Position::at(of_last(service, topics, last).await?)))
            }
            (None, _, Some(time_ms)) => {
                Ok(Begin::Since(Position::at(of_time(service, time_ms).await?)))
            }
            (position, ..) => Ok(position.map_or(Begin::Default, Begin::Named)),
        }
    }
}

/// Returns the slot of the oldest of the newest `count` events or lines; the end if there is none.
async fn of_last(
    service: &ServiceClient,
    topics: Option<&Selection>,
    mut count: usize,
) -> Result<Slot, Error> {
    let (mut start, mut before) = (None, None);
    loop {
        let (slots, rest, end) = newest(service, topics, before, count as u32).await?;
        let oldest = slots.iter().copied().min().or(start).unwrap_or(end);
        (start, before, count) = (Some(oldest), rest, count.saturating_sub(slots.len()));
        if count == 0 || rest.is_none() {
            return Ok(oldest);
        }
    }
}

/// Returns the slots of some events or lines below a slot, the value of `before` for the rest, and
/// the end of the archive.
async fn newest(
    service: &ServiceClient,
    topics: Option<&Selection>,
    before: Option<Slot>,
    limit: u32,
) -> Result<(Vec<Slot>, Option<Slot>, Slot), Error> {
    if let Some(topics) = topics.cloned() {
        return match ask(service, Query::Before { topics, before, limit }).await? {
            Answer::Slots { slots, before, end } => Ok((slots, before, end)),
            _ => Err(Error::unexpected()),
        };
    }
    match service.query_history(room::Query::Before { before, limit }.encode()).await? {
        room::Answer::Lines(room::Lines { lines, first, end, .. }) => {
            let slots = lines.into_iter().map(|(slot, _)| slot).collect();
            Ok((slots, Some(first).filter(|first| *first > Slot(0)), end))
        }
        _ => Err(Error::unexpected()),
    }
}

/// Returns the slot after the last line or event that is older than this time.
async fn of_time(service: &ServiceClient, time_ms: u64) -> Result<Slot, Error> {
    let mut search = None;
    loop {
        match ask(service, Query::Since { time_ms, search }).await? {
            Answer::Search(done) if done.low >= done.high => return Ok(done.low),
            Answer::Search(rest) => search = Some(rest),
            _ => return Err(Error::unexpected()),
        }
    }
}
