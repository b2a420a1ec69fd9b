//! The routes that append an event and delete a topic.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;
use utoipa::IntoParams;

use super::super::caller::Caller;
use super::super::error::{Code, Error};
use super::super::input::{Body, Kind, NoParams, Params, Segments, check_id};
use super::super::keys::{self, Key};
use super::super::lines::Appended;
use super::super::locks::lock_names;
use super::super::rights::{Access, Area};
use super::super::unused::{NoBody, NoConditions};
use super::super::{Gateway, deadline, digest};
use crate::paxos::Slot;
use crate::services::all::Reply;
use crate::services::all::topics::{self, Append, Command, Data, Once, ProducerId, Refusal};
use crate::wire::frame;

/// The maximum size of an event's data: 190 KiB. A command also holds the names and conditions.
const DATA_BYTES_MAX: usize = frame::BODY_BYTES_MAX - 2048;

/// The maximum nesting of JSON. Common parsers fail at 128 levels, and with them every consumer.
const DEPTH_MAX: usize = 100;

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(in super::super) struct AppendParams {
    /// Appends only if the topic's last event has this slot; with `none`, only to a new topic.
    #[param(pattern = "^([0-9]{1,19}|none)$")]
    if_last: Option<String>,
    /// Appends only while this lock is held with `token`.
    #[param(min_length = 1)]
    lock: Option<String>,
    /// The fencing token of `lock`.
    token: Option<u64>,
    /// An id for a sequence of appends that are sent one at a time. Each takes effect once.
    #[param(min_length = 1, max_length = 128)]
    producer: Option<String>,
    /// The number of this event for its `producer`: 1, 2, 3, without gaps.
    #[param(minimum = 1)]
    seq: Option<u64>,
}

/// Append an event
///
/// The body is any JSON value, or a text. A body without a content type, or with that of a form,
/// is JSON if it parses as JSON. A topic begins with its first event.
#[utoipa::path(
    post, path = "/v1/topics/{names}/events", operation_id = "append_event",
    params(
        ("names" = String, Path, pattern = "^[A-Za-z0-9._:/-]{1,128}$", example = "orders",
            description = "The name of one topic."),
        AppendParams,
        Key,
    ),
    request_body(content((serde_json::Value = "application/json"), (String = "text/plain"))),
    responses(
        (status = 200, description = "A majority has the event on disk.", body = Appended),
        (status = 409, description = "`seq` is not the producer's next number.", body = Error),
        (status = 412, description = "`if_last` or `token` does not hold.", body = Error),
        (status = 422, description = "The key or `seq` was used for another event.", body = Error),
    )
)]
pub(in super::super) async fn append(
    State(gateway): State<Arc<Gateway>>,
    caller: Caller,
    Segments(topic): Segments<String>,
    Params(params): Params<AppendParams>,
    _: NoConditions,
    key: Key,
    body: Body,
) -> Result<(HeaderMap, Json<Appended>), Error> {
    topics::check_name(&topic)?;
    caller.may(Access::Write, Area::Topic(&topic))?;
    let service = gateway.topics()?;
    let (once, if_last, fence) = (params.once(&caller, key)?, params.if_last()?, params.fence()?);
    if fence.is_some() && !gateway.locks()?.cluster().runs_all() {
        let why = "this gateway's locks are in another cluster than its topics: leave out `lock`";
        return Err(Code::Unsupported.with(why));
    }
    let misread = body.misread().and_then(|body| data(body).ok());
    let send = |data| {
        let topic = topic.clone();
        let append =
            Append { by: caller.actor(), topic, data, once, if_last, fence: fence.clone() };
        let command = Command::Append(append).encode();
        async move {
            match once {
                Some(_) => reply(deadline::submit(service, command).await?),
                None => reply(service.submit(command).await?),
            }
        }
    };
    let Reply::Said { slot, .. } = keys::send_or_find(data(body)?, misread, send).await? else {
        return Err(Error::unexpected());
    };
    Ok((service.log_headers().await, Json(Appended { slot: slot.0 })))
}

/// Delete a topic
///
/// No read returns its events any more, and it no longer counts against the limit of topics. The
/// events stay in the stores until retention cuts them. The token must read and write the topic.
#[utoipa::path(
    delete, path = "/v1/topics/{topic}", operation_id = "delete_topic",
    params(("topic" = String, Path, pattern = "^[A-Za-z0-9._:/-]{1,128}$", example = "orders")),
    responses((status = 204, description = "The topic does not exist, now or earlier."))
)]
pub(in super::super) async fn delete(
    State(gateway): State<Arc<Gateway>>,
    caller: Caller,
    Segments(topic): Segments<String>,
    _: Params<NoParams>,
    _: NoConditions,
    _: NoBody,
) -> Result<StatusCode, Error> {
    topics::check_name(&topic)?;
    caller.may(Access::Write, Area::Topic(&topic))?;
    caller.may(Access::Read, Area::Topic(&topic))?;
    // A late copy would delete a new topic of the same name.
    reply(deadline::submit(gateway.topics()?, Command::Delete { topic }.encode()).await?)?;
    Ok(StatusCode::NO_CONTENT)
}

/// Decodes the reply to a command. A refusal becomes an error.
fn reply((slot, reply): (Slot, Bytes)) -> Result<Reply, Error> {
    match Refusal::decode(&reply) {
        Some(refusal) => Err(refusal.into()),
        None => super::super::backend::room_reply(slot, &reply),
    }
}

impl AppendParams {
    fn once(&self, caller: &Caller, Key(key): Key) -> Result<Option<Once>, Error> {
        match (key, &self.producer, self.seq) {
            // Release 0.3.0 had no topics, so no event has a key with quotes.
            (key, None, None) => Ok(key.map(|hashes| Once::Key(hashes.plain))),
            (None, Some(id), Some(seq @ 1..)) => {
                check_id("the id of a producer", id.as_bytes())?;
                let producer = ProducerId(digest([caller.name.as_bytes(), id.as_bytes()]));
                Ok(Some(Once::Sequence { producer, seq }))
            }
            (Some(_), ..) => {
                Err(Code::BadRequest.with("send an Idempotency-Key or `seq`, not both"))
            }
            _ => Err(Code::BadRequest.with("give both `producer` and `seq`, which counts from 1")),
        }
    }

    fn if_last(&self) -> Result<Option<Option<Slot>>, Error> {
        let parse = |text: &str| match text.parse() {
            Ok(slot) => Ok(Some(Slot(slot))),
            Err(_) if text.eq_ignore_ascii_case("none") => Ok(None),
            Err(_) => Err(Code::BadRequest.with("if_last is the slot of an event, or `none`")),
        };
        self.if_last.as_deref().map(parse).transpose()
    }

    fn fence(&self) -> Result<Option<(Bytes, Slot)>, Error> {
        match (self.lock.as_deref().map(lock_names).transpose()?.as_deref(), self.token) {
            (None, None) => Ok(None),
            (Some([lock]), Some(token)) => Ok(Some((lock.clone(), Slot(token)))),
            _ => Err(Code::BadRequest.with("give one `lock` together with its fencing `token`")),
        }
    }
}

/// Checks a body. JSON is never re-encoded, so numbers and the order of keys stay as they are.
fn data(Body { kind, text, .. }: Body) -> Result<Data, Error> {
    let parsed = (kind != Kind::Text).then(|| serde_json::from_str::<IgnoredAny>(&text));
    let (is_json, data) = match parsed {
        Some(Ok(_)) => (true, text.trim()),
        // Consumers would take an object with a typing error for a text.
        Some(Err(why)) if kind == Kind::Json || text.trim_start().starts_with('{') => {
            let why = format!("bad JSON: {why}. Send a text as text/plain");
            return Err(Code::BadRequest.with(why));
        }
        _ => (false, text.trim_end_matches('\n')),
    };
    if data.is_empty() {
        return Err(Code::BadRequest.with("the event is empty: send JSON or a text as the body"));
    }
    if data.len() > DATA_BYTES_MAX {
        let why = format!("the event has {} bytes, and the limit is {DATA_BYTES_MAX}", data.len());
        return Err(Code::TooLong.with(why));
    }
    if is_json && depth(data) > DEPTH_MAX {
        return Err(Code::BadRequest.with(format!("JSON may nest at most {DEPTH_MAX} levels")));
    }
    Ok(Data { is_json, bytes: Bytes::copy_from_slice(data.as_bytes()) })
}

/// Returns the deepest nesting of valid JSON.
fn depth(json: &str) -> usize {
    let (mut bytes, mut is_in_string, mut depth, mut deepest) = (json.bytes(), false, 0, 0);
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_in_string = !is_in_string,
            b'[' | b'{' if !is_in_string => depth += 1,
            b']' | b'}' if !is_in_string => depth -= 1,
            _ => (),
        }
        deepest = deepest.max(depth);
    }
    deepest
}
