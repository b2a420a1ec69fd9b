//! The errors of the API: a stable code for programs, and a message for people.

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use utoipa::ToSchema;

use crate::paxos::Slot;
use crate::services::all::Refusal;

/// The challenges of a 401. Some clients send a password only after the second one.
const CHALLENGES: [&str; 2] = [r#"Bearer realm="indelible""#, r#"Basic realm="indelible""#];

/// The advice after a refused position. Slot 0 may be cut, and a new stream begins at the end.
pub(super) const BEGIN_AGAIN: &str =
    "to start over, request a page without `from` and continue from its `next`";

/// A machine-readable error code. Only `unavailable` means that the request may or may not have
/// been applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum Code {
    BadRequest,
    Unsupported,
    Unauthorized,
    Forbidden,
    NameTaken,
    NotFound,
    NoKey,
    NoService,
    MethodNotAllowed,
    Timeout,
    Busy,
    BeyondEnd,
    OtherLog,
    OutOfSequence,
    NotAKey,
    IsKey,
    HoldOver,
    Gone,
    NotLast,
    NotHeld,
    TooLong,
    UnsupportedType,
    KeyReused,
    Waiting,
    Limit,
    Unavailable,
    StorageFull,
    /// Returned by the HTTP server itself rather than by a route.
    #[expect(dead_code, reason = "it completes the schema")]
    Overloaded,
}

/// The body of every response with status 400 or higher.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub(super) struct Error {
    pub(super) error: Code,
    /// A human-readable description of the cause and how to fix it. The wording may change.
    pub(super) message: String,
    /// For status 412: the slot of the topic's latest event, or null if the topic has no events.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub(super) last_slot: Option<Option<u64>>,
    /// For the `out_of_sequence` error: the sequence number of the producer's latest event, or 0 if
    /// there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) last_seq: Option<u64>,
    /// For the `gone` error: the first slot from which reading can resume. To also read older
    /// events that were retained with `keep=true`, omit `from`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) first: Option<u64>,
    /// Whether the limit on keys and topics, or on their values, is reached. A retry cannot help.
    #[serde(skip)]
    pub(super) is_store_full: bool,
}

impl Code {
    pub(super) fn with(self, message: impl Into<String>) -> Error {
        Error {
            error: self,
            message: message.into(),
            last_slot: None,
            last_seq: None,
            first: None,
            is_store_full: false,
        }
    }

    fn status(self) -> StatusCode {
        match self {
            Code::BadRequest | Code::Unsupported => StatusCode::BAD_REQUEST,
            Code::Unauthorized => StatusCode::UNAUTHORIZED,
            Code::Forbidden | Code::NameTaken => StatusCode::FORBIDDEN,
            Code::NotFound | Code::NoKey | Code::NoService => StatusCode::NOT_FOUND,
            Code::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
            Code::Timeout => StatusCode::REQUEST_TIMEOUT,
            Code::Busy
            | Code::BeyondEnd
            | Code::OtherLog
            | Code::OutOfSequence
            | Code::NotAKey
            | Code::IsKey => StatusCode::CONFLICT,
            Code::HoldOver | Code::Gone => StatusCode::GONE,
            Code::NotLast | Code::NotHeld => StatusCode::PRECONDITION_FAILED,
            Code::TooLong => StatusCode::PAYLOAD_TOO_LARGE,
            Code::UnsupportedType => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Code::KeyReused => StatusCode::UNPROCESSABLE_ENTITY,
            Code::Waiting => StatusCode::LOCKED,
            Code::Limit => StatusCode::TOO_MANY_REQUESTS,
            Code::StorageFull => StatusCode::INSUFFICIENT_STORAGE,
            Code::Unavailable | Code::Overloaded => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

impl Error {
    /// Returns the error for a read of lines that retention has cut below this slot.
    pub(super) fn gone(first: Slot) -> Error {
        let message = format!(
            "the retention policy has removed the history before slot {first}; use from={first} to \
             skip the removed history"
        );
        Error { first: Some(first.0), ..Code::Gone.with(message) }
    }

    /// Like [`gone`](Error::gone), for topics. These may have kept events below that slot.
    pub(super) fn events_gone(first: Slot) -> Error {
        let message = format!(
            "the retention policy has removed unread changes; {BEGIN_AGAIN} (current values \
             written with `keep=true` are still available)"
        );
        Error { message, ..Error::gone(first) }
    }

    /// Returns the error for a cluster reply that cannot be decoded or has the wrong type.
    pub(super) fn unexpected() -> Error {
        Code::Unavailable.with(
            "the gateway cannot decode the cluster's response, so the outcome of this request is \
             unknown; run the same version on the gateway and the nodes",
        )
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Error {
        let code = match refusal {
            Refusal::NameTaken | Refusal::NameOfToken | Refusal::NameBlocked => Code::NameTaken,
            Refusal::NotAsker
            | Refusal::NotAuthor
            | Refusal::NotModerator
            | Refusal::NotClaimed => Code::Forbidden,
            Refusal::NoSuchPoll | Refusal::NoSuchLine => Code::NotFound,
            Refusal::KeyReused => Code::KeyReused,
            Refusal::KeyQuota
            | Refusal::TooManyKeys
            | Refusal::TooManyNames
            | Refusal::HiddenQuota
            | Refusal::TooManyHidden
            | Refusal::PollQuota
            | Refusal::TooManyPolls => Code::Limit,
            _ => Code::BadRequest,
        };
        code.with(refusal.to_string())
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let (name, values): (_, &[&'static str]) = match self.error {
            Code::Unauthorized => (header::WWW_AUTHENTICATE, &CHALLENGES),
            Code::Limit | Code::Unavailable if !self.is_store_full => (header::RETRY_AFTER, &["1"]),
            _ => (header::RETRY_AFTER, &[]),
        };
        let mut response = (self.error.status(), Json(&self)).into_response();
        for value in values {
            response.headers_mut().append(&name, HeaderValue::from_static(value));
        }
        // The log of refused webhooks reads it there.
        response.extensions_mut().insert(self);
        response
    }
}
