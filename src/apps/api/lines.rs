//! The routes that append and read lines, on `all` and `chat` clusters.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::caller::{Caller, Writer};
use super::error::{Code, Error};
use super::input::{self, Body, Key, Kind, NoParams, Params, lossy};
use super::{Gateway, stream};
use crate::paxos::Slot;
use crate::services::all::{self, messages::PAGE_ITEMS_MAX};
use crate::wire::frame;

/// The maximum length of a line's text: 191 KiB. A command also holds the name and the key.
pub(super) const TEXT_BYTES_MAX: usize = frame::BODY_BYTES_MAX - 1024;

/// The number of lines in a page, unless the caller gives another.
pub(super) const LIMIT_DEFAULT: usize = 100;

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewLine {
    /// At most 191 KiB, without control characters other than tabs and line ends.
    #[schema(min_length = 1, example = "the backup is done")]
    text: String,
}

#[derive(Serialize, ToSchema)]
pub(super) struct Appended {
    /// The slot of the line.
    slot: u64,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ReadParams {
    /// The first slot. By default, a page begins at 0, and a stream at the end of the log.
    from: Option<u64>,
    /// The maximum number of lines in a page.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    limit: Option<usize>,
}

/// A line of the log.
#[derive(Serialize, ToSchema)]
pub(super) struct Line {
    /// The position in the log. Slots ascend, with gaps.
    pub(super) slot: u64,
    sender: String,
    /// Absent if the line is hidden, or not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    /// A text that is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    text_base64: Option<String>,
    /// Present, and true, if the line is hidden.
    #[serde(skip_serializing_if = "Option::is_none")]
    hidden: Option<bool>,
    /// The log time in milliseconds since 1970; null for a line that a `chat` cluster took.
    #[schema(required)]
    time_ms: Option<u64>,
}

/// A page of lines, ascending by slot.
#[derive(Serialize, ToSchema)]
pub(super) struct Page {
    pub(super) lines: Vec<Line>,
    /// The value of `from` for the next page, or for a stream.
    pub(super) next: u64,
    /// Whether the log goes on after this page. A page may be short or empty although it does.
    pub(super) more: bool,
}

/// Append a line
#[utoipa::path(
    post, path = "/v1/lines", params(Key),
    request_body(content((NewLine = "application/json"), (String = "text/plain"))),
    responses(
        (status = 200, description = "A majority has the line on disk.", body = Appended),
        (status = 422, description = "The key was used for another text.", body = Error),
    )
)]
pub(super) async fn append(
    State(gateway): State<Arc<Gateway>>,
    Writer(caller): Writer,
    _: Params<NoParams>,
    key: Key,
    Body { kind, mut text }: Body,
) -> Result<Json<Appended>, Error> {
    if kind == Kind::Json {
        text = input::json::<NewLine>(&text)?.text.replace("\r\n", "\n");
    }
    // Files and program output usually end with a newline, which is not part of the line.
    text.truncate(text.trim_end_matches('\n').len());
    Ok(Json(Appended { slot: gateway.lines()?.append(caller.actor(), key, text).await?.0 }))
}

/// Read a page of lines, or follow them
///
/// With `Accept: text/event-stream`, the answer is an endless stream of server-sent events. The
/// data of each unnamed event is a `Line`. Named events are no lines: `start` gives the position of
/// a stream without `from`, and `hidden` the slot of a line that was hidden. `unavailable` repeats
/// while the gateway reaches no majority, so that lines may be missing, and `available` ends that.
#[utoipa::path(
    get, path = "/v1/lines",
    params(
        ReadParams,
        ("Last-Event-ID" = Option<u64>, Header, nullable = false,
            description = "Resumes a stream, in place of `from`."),
    ),
    responses(
        (status = 200, description = "Every line that was acknowledged before the call counts.",
            content((Page = "application/json"), ("text/event-stream"))),
        (status = 409, description = "`from` is beyond the end of the log.", body = Error),
    )
)]
pub(super) async fn read(
    State(gateway): State<Arc<Gateway>>,
    caller: Caller,
    Params(ReadParams { from, limit }): Params<ReadParams>,
    headers: HeaderMap,
) -> Result<Response, Error> {
    let (backend, limit) = (gateway.lines()?, limit.unwrap_or(LIMIT_DEFAULT));
    if !(1..=PAGE_ITEMS_MAX).contains(&limit) {
        return Err(Code::BadRequest.with(format!("limit is from 1 to {PAGE_ITEMS_MAX}")));
    }
    let header = |name| headers.get(name).map(|value| lossy(value.as_bytes()));
    let resumed = header("last-event-id").filter(|id| !id.is_empty()).map(|id| id.parse());
    let resumed = resumed.transpose().map_err(|_| Code::BadRequest.with("bad Last-Event-ID"))?;
    let from = resumed.or(from).map(Slot);
    let accepted = header(header::ACCEPT.as_str()).unwrap_or_default().to_ascii_lowercase();
    // Clients generated from the OpenAPI document accept both types, but expect JSON.
    if accepted.contains(stream::CONTENT_TYPE) && !accepted.starts_with("application/json") {
        return stream::open(gateway, caller, from).await;
    }
    let from = from.unwrap_or_default();
    let page = backend.page(from, limit).await?;
    if page.lines.is_empty() && !page.more && from > Slot(0) {
        check_within(from, backend.service().end_of_log().await?)?;
    }
    Ok(Json(page).into_response())
}

/// Rejects a read position beyond the end of the log.
pub(super) fn check_within(from: Slot, end: Slot) -> Result<(), Error> {
    if from <= end {
        return Ok(());
    }
    Err(Code::BeyondEnd.with(format!(
        "the log ends at {end}, so position {from} is of another log, or from before a restore: \
         begin again with from=0"
    )))
}

impl Line {
    pub(super) fn new(slot: Slot, all::Line { time_ms, sender, text, .. }: all::Line) -> Line {
        let hidden = text.is_none().then_some(true);
        let (text, text_base64) = match text.map(|text| String::from_utf8(text.into())) {
            Some(Ok(text)) => (Some(text), None),
            Some(Err(other)) => (None, Some(BASE64_STANDARD.encode(other.as_bytes()))),
            None => (None, None),
        };
        Line { slot: slot.0, sender: lossy(&sender), text, text_base64, hidden, time_ms }
    }
}
