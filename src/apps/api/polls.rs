//! The routes for polls. On an `all` cluster, they use the room's polls, in which any visitor of
//! the web page can vote. On a `poll` cluster, only the joined clients can vote.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Gateway;
use super::caller::{Caller, Writer};
use super::error::{Code, Error};
use super::input::{self, Body, Key, Kind, NoParams, Params, Segments, check_text, lossy};
use super::service::{Service, decode};
use crate::services::all::messages::{self, CHOICE_BYTES_MAX, FOR_MS_MAX, QUESTION_BYTES_MAX};
use crate::services::all::{self, Command, Query, Refusal, Reply};
use crate::services::poll::{self, Ask, PollId, Question, Said, ServiceMessage};

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewPoll {
    /// At most 1,024 bytes.
    #[schema(min_length = 1, example = "Deploy today?")]
    question: String,
    /// Two to eight different choices. By default, they are yes and no.
    #[schema(max_items = 8)]
    choices: Option<Vec<String>>,
    /// The duration. By default, the poll is open until it is closed.
    #[schema(minimum = 1, maximum = 2_592_000_000_u64)]
    for_ms: Option<u64>,
}

/// A poll. Its times are in milliseconds since 1970.
#[derive(Serialize, ToSchema)]
pub(super) struct Poll {
    id: u64,
    question: String,
    choices: Vec<String>,
    open: bool,
    /// The number of votes.
    voted: u64,
    /// The number of votes for each choice; null while the poll is open.
    #[schema(required)]
    counts: Option<Vec<u64>>,
    opened_ms: u64,
    /// The deadline; null if the poll has none.
    #[schema(required)]
    closes_ms: Option<u64>,
}

/// Open a poll
#[utoipa::path(
    post, path = "/v1/polls", operation_id = "open_poll", params(Key), request_body = NewPoll,
    responses(
        (status = 200, description = "The new poll.", body = Poll),
        (status = 422, description = "The key was used for another poll.", body = Error),
    )
)]
pub(super) async fn open(
    State(gateway): State<Arc<Gateway>>,
    Writer(caller): Writer,
    _: Params<NoParams>,
    key: Key,
    body: Body,
) -> Result<Json<Poll>, Error> {
    let service = gateway.polls()?;
    let key = key.for_service(service)?;
    let poll = new_poll(&body)?;
    let id = if service.is_room() {
        match service.command(&Command::Open { by: caller.actor(), key, poll }).await? {
            Reply::Opened { poll, .. } => poll,
            _ => return Err(Error::unexpected()),
        }
    } else if poll.choices.is_empty() {
        let ask = Ask::Open { question: poll.question.into(), for_ms: poll.for_ms };
        match decode(&service.submit(ask.encode()).await?.1)? {
            Said::Opened { poll, .. } => poll,
            Said::Refused(poll::Refusal::TooManyPolls) => {
                return Err(Code::Limit.with("too many polls are open: close the oldest"));
            }
            _ => return Err(Error::unexpected()),
        }
    } else {
        let message = "a `poll` cluster asks only for yes or no: leave out `choices`";
        return Err(Code::Unsupported.with(message));
    };
    read(service, id).await
}

/// Show a poll
#[utoipa::path(
    get, path = "/v1/polls/{id}", operation_id = "show_poll",
    params(("id" = u64, Path, example = 1)),
    responses((status = 200, description = "The poll, open or closed.", body = Poll))
)]
pub(super) async fn show(
    State(gateway): State<Arc<Gateway>>,
    _: Caller,
    Segments(id): Segments<u64>,
    _: Params<NoParams>,
) -> Result<Json<Poll>, Error> {
    read(gateway.polls()?, PollId(id)).await
}

/// Close a poll
///
/// On an `all` cluster, only the name that has opened the poll may close it.
#[utoipa::path(
    post, path = "/v1/polls/{id}/close", operation_id = "close_poll",
    params(("id" = u64, Path, example = 1)),
    responses((status = 200, description = "The poll is closed, now or earlier.", body = Poll))
)]
pub(super) async fn close(
    State(gateway): State<Arc<Gateway>>,
    Writer(caller): Writer,
    Segments(id): Segments<u64>,
    _: Params<NoParams>,
) -> Result<Json<Poll>, Error> {
    let (service, poll) = (gateway.polls()?, PollId(id));
    if service.is_room() {
        service.command(&Command::Close { by: caller.actor(), poll }).await?;
    } else if decode::<Said>(&service.submit(Ask::Close { poll }.encode()).await?.1)?
        == Said::NoSuchPoll
    {
        return Err(Refusal::NoSuchPoll.into());
    }
    read(service, poll).await
}

fn new_poll(body: &Body) -> Result<messages::NewPoll, Error> {
    if body.kind == Kind::Text {
        return Err(Code::UnsupportedType.with("send a poll as application/json"));
    }
    let NewPoll { question, choices, for_ms } = input::json(&body.text)?;
    let choices = choices.unwrap_or_default();
    check_text("the question", &question, QUESTION_BYTES_MAX, &[])?;
    choices.iter().try_for_each(|choice| check_text("a choice", choice, CHOICE_BYTES_MAX, &[]))?;
    if choices.len() > messages::CHOICES_MAX {
        return Err(Refusal::ChoiceCount.into());
    }
    if for_ms.is_some_and(|for_ms| !(1..=FOR_MS_MAX).contains(&for_ms)) {
        return Err(Refusal::BadDuration.into());
    }
    Ok(messages::NewPoll { question, choices, for_ms })
}

async fn read(service: &Service, id: PollId) -> Result<Json<Poll>, Error> {
    let poll = if service.is_room() {
        match service.query(Query::Poll(id).encode()).await? {
            all::Answer::Polls(mut polls) => polls.pop().map(Poll::from),
            _ => return Err(Error::unexpected()),
        }
    } else {
        match service.query(Question::Show { poll: id }.encode()).await? {
            poll::Answer::Show(poll) => poll.map(Poll::from),
            _ => return Err(Error::unexpected()),
        }
    };
    Ok(Json(poll.ok_or(Refusal::NoSuchPoll)?))
}

impl From<all::Poll> for Poll {
    fn from(poll: all::Poll) -> Poll {
        Poll {
            id: poll.id.0,
            choices: poll.labels().into_iter().map(str::to_owned).collect(),
            question: poll.question,
            open: poll.outcome.is_none(),
            voted: poll.voted,
            counts: poll.outcome.map(|outcome| outcome.counts),
            opened_ms: poll.opened_ms,
            closes_ms: poll.closes_ms,
        }
    }
}

impl From<poll::Poll> for Poll {
    fn from(poll: poll::Poll) -> Poll {
        Poll {
            id: poll.id.0,
            question: lossy(&poll.question),
            choices: vec!["yes".to_owned(), "no".to_owned()],
            open: poll.closed.is_none(),
            voted: poll.voted(),
            counts: poll.tally().map(|tally| vec![tally.yes, tally.no]),
            opened_ms: poll.opened_ms,
            closes_ms: poll.closes_ms,
        }
    }
}
