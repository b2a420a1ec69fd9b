//! The key-value routes. They share conditions, permissions and sending with the topic routes, but
//! leave event topics alone. Unlike an event, a value is never trimmed or converted.

use std::sync::Arc;

use axum::extract::{FromRequest, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::budget::Reservation;
use super::caller::Caller;
use super::error::{Code, Error};
use super::input::{self, Kind, NoParams, Params, Segments};
use super::keys::Key as IdempotencyKey;
use super::rights::{Access, Area};
use super::service::ServiceClient;
use super::topics::ask;
use super::topics::latest::{LatestPage, PageRequest, ReadCursor};
use super::topics::write::{self, Conditions, SLOT_HEADER};
use super::unused::{NoBody, NoConditions};
use super::{Gateway, content_range};
use crate::services::all::topics::{Action, Answer, Query, Scope, Selection};
use crate::services::kv::{self, KeyValue, ValueType};

/// The path of a key.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct KeyPath {
    /// The key. Slashes need no escaping. A key must not have an empty, `.` or `..` segment.
    #[param(pattern = "^[A-Za-z0-9._:/-]{1,128}$", example = "color")]
    key: String,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct PrefixParams {
    /// Return only the keys that start with this text.
    prefix: Option<String>,
    /// Return only the keys that sort after this one.
    after: Option<String>,
    /// Continues a consistent read: pass the `cursor` field of the previous response. Cannot be
    /// combined with `after`.
    #[param(value_type = Option<String>, pattern = "^([0-9]{1,19}-){2}([0-9a-f]{6})+(-.*)?$")]
    cursor: Option<ReadCursor>,
}

/// A page of keys with their values, sorted by key.
#[derive(Serialize, ToSchema)]
struct Keys {
    keys: Vec<KeyEntry>,
    /// The names to remove from the results of the earlier pages.
    deleted: Vec<String>,
    /// Pass this value as `cursor` to continue a consistent read. Later pages repeat the names that
    /// have changed in the meantime. Null once the pages add up to the state of one moment.
    #[schema(required)]
    cursor: Option<String>,
    /// Pass this value as `after` to get the next keys, read at a later time. Null on the last
    /// page.
    #[schema(required)]
    next: Option<String>,
    /// Once `cursor` is null, pass this value as `from` to stream exactly the later changes.
    position: u64,
    /// The ID of the cluster's log. Pass it as `log` together with `position`.
    log: String,
}

#[derive(Serialize, ToSchema)]
struct KeyEntry {
    key: String,
    /// The value's log position. Pass it as `if_last` for compare-and-set.
    slot: u64,
    /// The value, exactly as it was stored. A JSON value is returned as a string with its text.
    value: String,
}

/// A request body that is a valid value, as the action that stores it.
pub(super) struct ValueBody(Action);

/// Store a value
///
/// The body is any UTF-8 text of up to 190 KiB, and is stored exactly as sent. The content types
/// `text/plain` and `application/json` set the type of the key. With any other content type, or
/// none, the key keeps its type, and a new key holds text. A key that holds JSON rejects a value
/// that is not valid JSON. An empty body must be declared as `text/plain`. Retention never removes
/// a key's current value.
#[utoipa::path(
    put, path = "/v1/kv/{key}", operation_id = "put_key",
    params(KeyPath, Conditions, IdempotencyKey),
    request_body(content((String = "text/plain"), (serde_json::Value = "application/json"))),
    responses(
        (status = 204, description = "The value is stored on disk on a majority of the members.",
            headers(("Indelible-Slot" = u64, description = "The value's log position (slot)."))),
        (status = 409, body = Error, description = "The name belongs to an event topic, or `seq` \
            is not the producer's next sequence number."),
        (status = 412, body = Error, description = "The `if_last` or `lock` condition failed."),
        (status = 422, body = Error,
            description = "The idempotency key or `seq` was already used for a different write."),
    )
)]
pub(super) async fn put(
    State(gateway): State<Arc<Gateway>>,
    caller: Caller,
    Segments(KeyPath { key }): Segments<KeyPath>,
    Params(conditions): Params<Conditions>,
    _: NoConditions,
    idempotency_key: IdempotencyKey,
    ValueBody(action): ValueBody,
) -> Result<(StatusCode, HeaderMap), Error> {
    kv::check_key(&key).map_err(invalid_input)?;
    caller.may(Access::Write, Area::Topic(&key))?;
    let service = gateway.topics()?;
    let command = conditions.write(&gateway, &caller, idempotency_key, key, action)?;
    let slot = write::send(service, command).await?;
    Ok(write::no_content(service, slot).await)
}

/// Read a value
///
/// The read reflects every write that was acknowledged before the request. If the key does not
/// exist, the response is 404 with the error code `no_key`.
#[utoipa::path(
    get, path = "/v1/kv/{key}", operation_id = "get_key", params(KeyPath),
    responses(
        (status = 200, description = "The value, exactly as it was stored.",
            content((String = "text/plain"), (serde_json::Value = "application/json")),
            headers(("Indelible-Slot" = u64, description = "The value's log position (slot). Pass \
                it as `if_last` for compare-and-set."))),
        (status = 409, body = Error, description = "The name belongs to an event topic."),
    )
)]
pub(super) async fn get(
    State(gateway): State<Arc<Gateway>>,
    caller: Caller,
    Segments(KeyPath { key }): Segments<KeyPath>,
    _: Params<NoParams>,
    _: NoBody,
) -> Result<Response, Error> {
    kv::check_key(&key).map_err(invalid_input)?;
    caller.may(Access::Read, Area::Topic(&key))?;
    let service = gateway.topics()?;
    gateway.budget.read(|reservation| read_value(service, &key, reservation)).await
}

async fn read_value(
    service: &ServiceClient,
    key: &str,
    reservation: Reservation,
) -> Result<Response, Error> {
    let topics = Selection(vec![key.to_owned()]);
    let Answer::Last { mut events, .. } =
        ask(service, Query::Values { topics, after: String::new() }).await?
    else {
        return Err(Error::unexpected());
    };
    let Some((slot, event)) = events.pop() else {
        return Err(Code::NoKey.with(format!("key {key:?} does not exist")));
    };
    let KeyValue { value, is_json, .. } = KeyValue::new(slot, event);
    // With any other type, a browser could run a stored value as a page of this origin.
    let content_type = if is_json { "application/json" } else { "text/plain; charset=utf-8" };
    let headers = [(header::CONTENT_TYPE, HeaderValue::from_static(content_type))];
    let slot_header = [(SLOT_HEADER, HeaderValue::from(slot.0))];
    Ok((headers, slot_header, reservation.attach(value.into_bytes())?).into_response())
}

/// Read the values under a prefix
///
/// Returns the keys that the caller may read, and skips event topics. Follow `cursor` until it is
/// null to get the values of one moment.
#[utoipa::path(
    get, path = "/v1/kv", operation_id = "list_keys", params(PrefixParams),
    responses(
        (status = 200, description = "A page of keys, possibly empty.", body = Keys),
        (status = 409, body = Error,
            description = "The cursor is from a different cluster, or predates a restore."),
        (status = 410, body = Error,
            description = "The retention policy has interrupted the read. Start again."),
    )
)]
pub(super) async fn list(
    State(gateway): State<Arc<Gateway>>,
    caller: Caller,
    Params(PrefixParams { prefix, after, cursor }): Params<PrefixParams>,
    _: NoBody,
) -> Result<Response, Error> {
    caller.may(Access::Read, Area::SomeTopic)?;
    let service = gateway.topics()?;
    let topics = kv::select_prefix(&prefix.unwrap_or_default()).map_err(invalid_input)?;
    let request = PageRequest { caller: &caller, topics, scope: Scope::Keys, after, cursor };
    gateway.budget.read(|reservation| read_page(service, &request, reservation)).await
}

async fn read_page(
    service: &ServiceClient,
    request: &PageRequest<'_>,
    mut reservation: Reservation,
) -> Result<Response, Error> {
    let LatestPage { events, deleted, after, cursor, position, log } =
        request.read(service, &mut reservation).await?;
    let keys = events
        .into_iter()
        .map(|(slot, event)| KeyValue::new(slot, event))
        .map(|KeyValue { key, slot, value, .. }| KeyEntry { key, slot: slot.0, value })
        .collect();
    let headers = [("indelible-log", log.clone())];
    let page = Keys { keys, deleted, cursor, next: after, position, log };
    Ok((headers, reservation.json(page)?).into_response())
}

/// Delete a key
///
/// The token needs both read and write permission for the key. To delete an event topic, use
/// `DELETE /v1/topics/{topic}`.
#[utoipa::path(
    delete, path = "/v1/kv/{key}", operation_id = "delete_key",
    params(KeyPath, Conditions, IdempotencyKey),
    responses(
        (status = 204, description = "The key was deleted, or did not exist.",
            headers(("Indelible-Slot" = u64, description = "The deletion's log position (slot)."))),
        (status = 409, body = Error, description = "The name belongs to an event topic, or `seq` \
            is not the producer's next sequence number."),
        (status = 412, body = Error, description = "The `if_last` or `lock` condition failed."),
        (status = 422, body = Error,
            description = "The idempotency key or `seq` was already used for a different write."),
    )
)]
pub(super) async fn delete(
    State(gateway): State<Arc<Gateway>>,
    caller: Caller,
    Segments(KeyPath { key }): Segments<KeyPath>,
    Params(conditions): Params<Conditions>,
    _: NoConditions,
    idempotency_key: IdempotencyKey,
    _: NoBody,
) -> Result<(StatusCode, HeaderMap), Error> {
    kv::check_key(&key).map_err(invalid_input)?;
    write::delete_name(&gateway, &caller, key, Action::DeleteKey, &conditions, idempotency_key)
        .await
}

/// Rejects a path without a key. The default response, 404, would look like a missing key.
pub(super) async fn reject_empty_key() -> Error {
    Code::BadRequest.with("the key is empty; use /v1/kv/KEY, or list keys with GET /v1/kv")
}

impl<S: Send + Sync> FromRequest<S> for ValueBody {
    type Rejection = Error;

    async fn from_request(request: Request, _: &S) -> Result<ValueBody, Error> {
        input::check_uncompressed(request.headers())?;
        let declared = match input::declared_kind(request.headers()) {
            Some(Kind::Text) => Some(ValueType::Text),
            Some(Kind::Json) => Some(ValueType::Json),
            Some(Kind::Undeclared) | None => None,
        };
        let headers = request.headers().clone();
        let bytes = input::read_body(request).await.map_err(|error| match error.error {
            // The limit on values is lower than the limit on bodies, which this error reports.
            Code::TooLong => invalid_input(kv::Error::ValueTooLarge),
            _ => error,
        })?;
        content_range::check_whole(&headers, bytes.len())?;
        // An upload from a command that has failed must not erase the value.
        if bytes.is_empty() && declared != Some(ValueType::Text) {
            return Err(Code::BadRequest.with(
                "the request body is empty; to store an empty value, send it with \
                 `Content-Type: text/plain`",
            ));
        }
        let text = kv::check_value(&bytes).map_err(invalid_input)?;
        Ok(ValueBody(kv::put_action(text, declared)?))
    }
}

fn invalid_input(error: kv::Error) -> Error {
    let code = if error == kv::Error::ValueTooLarge { Code::TooLong } else { Code::BadRequest };
    code.with(error.to_string())
}
