//! The routes for topics, on `all` clusters: `write` appends and deletes, `read` reads and lists,
//! `pages` fills the pages of calls and streams, `latest` fills those of last events and of keys,
//! and `listing` filters lists by permission.

pub(super) mod latest;
mod listing;
mod pages;
pub(super) mod read;
pub(super) mod write;

use super::error::{Code, Error};
use super::page_window::QueryKind;
use super::service::{ServiceClient, decode};
use crate::services::all::topics::{self, Answer, Query, Refusal, SELECTED_MAX, Selection};

/// Sends a query about topics. An answer that refuses the query becomes an error.
pub(super) async fn ask(service: &ServiceClient, query: Query) -> Result<Answer, Error> {
    match decode(&service.query_bytes(query.encode(), kind_of(&query)).await?)? {
        Answer::Unreadable => Err(Code::Unsupported.with(
            "topics and `since_ms` are unavailable until the cluster finishes upgrading to service \
             version 2; upgrade all members and make sure that they are running",
        )),
        Answer::Gone { first } => Err(Error::events_gone(first)),
        Answer::EventTopic => Err(Refusal::EventTopic.into()),
        answer => Ok(answer),
    }
}

fn kind_of(query: &Query) -> QueryKind {
    let is_one = |names: &[String]| matches!(names, [name] if !name.ends_with('*'));
    match query {
        Query::Last { topics, .. } | Query::Values { topics, .. } if is_one(&topics.0) => {
            QueryKind::Item
        }
        Query::Last { .. } | Query::Values { .. } | Query::List { .. } | Query::Keys { .. } => {
            QueryKind::List
        }
        Query::Read { cursor, .. } | Query::Current { cursor, .. } => {
            QueryKind::Forward(cursor.from.unwrap_or_default())
        }
        Query::CatchUp { from, .. } => QueryKind::Forward(*from),
        Query::Retired | Query::RetiredEventTopics | Query::Before { .. } | Query::Since { .. } => {
            QueryKind::History
        }
    }
}

/// Parses a list of names, each of which may end in `*`.
fn selection(list: &str) -> Result<Selection, Error> {
    let patterns: Vec<String> = list.split(',').map(|it| it.trim().to_owned()).collect();
    if patterns.len() > SELECTED_MAX {
        return Err(Code::BadRequest
            .with(format!("too many topics in the list; the limit is {SELECTED_MAX}")));
    }
    for pattern in patterns.iter().filter(|pattern| *pattern != "*") {
        topics::check_name(pattern.strip_suffix('*').unwrap_or(pattern))?;
    }
    Ok(Selection(patterns))
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Error {
        let with = |code: Code| code.with(refusal.to_string());
        match refusal {
            Refusal::Room(refusal) => refusal.into(),
            Refusal::BadName => with(Code::BadRequest),
            Refusal::NotJson => Code::BadRequest
                .with(format!("{refusal}; correct it, or declare it as text (`text/plain`)")),
            Refusal::EventTopic => with(Code::NotAKey),
            Refusal::IsKey => with(Code::IsKey),
            Refusal::TooManyProducers => with(Code::Limit),
            Refusal::TooManyTopics | Refusal::TooMuchKept => {
                Error { is_store_full: true, ..with(Code::Limit) }
            }
            Refusal::NotLast { last } => {
                Error { last_slot: Some(last.map(|slot| slot.0)), ..with(Code::NotLast) }
            }
            Refusal::NotHeld { last } => {
                Error { last_slot: Some(last.map(|slot| slot.0)), ..with(Code::NotHeld) }
            }
            Refusal::OutOfSequence { last } => {
                Error { last_seq: Some(last), ..with(Code::OutOfSequence) }
            }
            Refusal::SequenceReused => with(Code::KeyReused),
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse;

    use super::*;
    use crate::paxos::Slot;
    use crate::services::all;
    use crate::services::all::topics::Cursor;

    /// Fails if clients retry in vain, or give up on a table whose rows expire.
    #[test]
    fn only_limits_that_pass_ask_for_a_retry() {
        let cases = [
            (Refusal::TooManyTopics, false),
            (Refusal::TooMuchKept, false),
            (Refusal::TooManyProducers, true),
            (Refusal::Room(all::Refusal::TooManyKeys), true),
        ];
        for (refusal, asks_for_retry) in cases {
            let response = Error::from(refusal).into_response();
            assert_eq!(response.status(), 429);
            assert_eq!(response.headers().contains_key("retry-after"), asks_for_retry, "{refusal}");
        }
    }

    /// Fails if a scan of history counts as a short read, which lets readers of a quiet topic stall
    /// the leader, or if a read of registers counts as a scan, which lowers its throughput.
    #[test]
    fn only_scans_of_history_count_as_full_pages() {
        let topics = |list| selection(list).expect("valid names");
        let last = |list| Query::Last { topics: topics(list), after: String::new() };
        let cursor = Cursor::new_reader(None);
        let cases = [
            (last("a"), QueryKind::Item),
            (Query::Values { topics: topics("a"), after: String::new() }, QueryKind::Item),
            (last("a,b"), QueryKind::List),
            (last("a*"), QueryKind::List),
            (Query::List { topics: topics("*"), after: String::new() }, QueryKind::List),
            (Query::Read { topics: topics("a"), cursor, limit: 1 }, QueryKind::Forward(Slot(0))),
            (Query::Before { topics: topics("a"), before: None, limit: 1 }, QueryKind::History),
            (Query::Since { time_ms: 0, search: None }, QueryKind::History),
        ];
        for (query, kind) in cases {
            assert_eq!(kind_of(&query), kind, "{query:?}");
        }
    }
}
