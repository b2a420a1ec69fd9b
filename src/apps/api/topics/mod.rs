//! The routes for topics, on `all` clusters: `write` appends and deletes, `read` reads and lists,
//! and `pages` fills the pages of calls and streams.

mod pages;
pub(super) mod read;
pub(super) mod write;

use super::error::{Code, Error};
use super::page_window::{ITEM_BYTES_MAX, PAGE_BYTES_MAX};
use super::service::{ServiceClient, decode};
use crate::services::all::topics::{self, Answer, Query, Refusal, SELECTED_MAX, Selection};

/// Sends a query about topics. An answer that refuses the query becomes an error.
pub(super) async fn ask(service: &ServiceClient, query: Query) -> Result<Answer, Error> {
    let is_one = |names: &[String]| matches!(names, [name] if !name.ends_with('*'));
    let is_register = matches!(&query, Query::Last { topics, .. } if is_one(&topics.0));
    let bytes_max = if is_register { ITEM_BYTES_MAX } else { PAGE_BYTES_MAX };
    match decode(&service.query_bytes(query.encode(), bytes_max).await?)? {
        Answer::Unreadable => Err(Code::Unsupported.with(
            "topics and `since_ms` need version 2 of the service, which is not active: upgrade \
             and start all members of the cluster",
        )),
        Answer::Gone { first } => Err(Error::events_gone(first)),
        answer => Ok(answer),
    }
}

/// Parses a list of names, each of which may end in `*`.
fn selection(list: &str) -> Result<Selection, Error> {
    let patterns: Vec<String> = list.split(',').map(|it| it.trim().to_owned()).collect();
    if patterns.len() > SELECTED_MAX {
        return Err(Code::BadRequest.with(format!("a list has at most {SELECTED_MAX} topics")));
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
            Refusal::TooManyTopics | Refusal::TooManyProducers | Refusal::TooMuchKept => {
                with(Code::Limit)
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
