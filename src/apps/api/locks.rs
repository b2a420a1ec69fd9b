//! The routes for locks. A *hold* is a session of the lock service with a single request.
//!
//! The session id is a hash of the caller's name, the lock names and a random id from the caller.
//! Any gateway can therefore find the session without storing it.
//!
//! Invariant: a call returns 200 only after its own keep-alive was acknowledged and its own read
//! showed that the session holds all the locks. The cached reply to the lock request is no proof: a
//! lock may have been broken since, and a repeated request does not renew the lease.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};
use utoipa::{IntoParams, ToSchema};

use super::budget::Reservation;
use super::caller::Caller;
use super::error::{Code, Error};
use super::input::{NoParams, Params, Segments, check_id, check_text, lossy};
use super::page_window::QueryKind;
use super::rights::{Access, Area};
use super::service::{CALL_TIMEOUT, ServiceClient, decode, unavailable_for};
use super::sse::{self, Output};
use super::unused::{NoVersion, UnusedBody};
use super::{Gateway, digest, watches};
use crate::client::{self, ErrorKind, MultiplexedSession};
use crate::paxos::{ClientId, Slot};
use crate::services::lock::client::TTL_DEFAULT;
use crate::services::lock::client::confirm::{Confirmed, confirm};
use crate::services::lock::markers::is_marker;
use crate::services::lock::messages::{NAME_BYTES_MAX, NAMES_MAX};
use crate::services::lock::{self, Answer, Ask, By, Mode, Question, Said, ServiceMessage, names};

/// The allowed times to live. Zero is excluded, because such a session would never expire.
const TTL_MS: RangeInclusive<u64> = 1000..=24 * 60 * 60 * 1000;

/// The maximum time that one call waits. HTTP clients and proxies commonly give up after 10 s.
const WAIT_MAX: Duration = Duration::from_secs(8);

/// The interval at which a waiting call polls its hold, since another call may get the notice.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum length of a hold's label. The lock service stores it with the caller's name.
const LABEL_BYTES_MAX: usize = 100;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct HoldPath {
    /// Comma-separated lock names. The request acquires either all of the locks or none.
    #[param(min_length = 1, example = "backup")]
    names: String,
    /// A random, client-generated ID for this lock request (the hold ID). Use the same ID to retry,
    /// renew or release.
    #[param(min_length = 1, max_length = 128, example = "7f3a9c")]
    id: String,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct AcquireParams {
    /// The lease's time to live, in milliseconds. The lease expires unless it is renewed within
    /// this time. It cannot be changed after the first request.
    #[param(minimum = 1000, maximum = 86_400_000, default = 10_000)]
    ttl_ms: Option<u64>,
    /// If a lock is busy, join the queue and wait up to this long. The wait is capped at 8 s or a
    /// third of the time to live, whichever is shorter.
    wait_ms: Option<u64>,
    /// A label that identifies the holder to other clients, such as a host name. It cannot be
    /// changed after the first request.
    #[param(min_length = 1, max_length = 100)]
    label: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ListParams {
    /// List only locks whose names start with this prefix.
    prefix: Option<String>,
    /// The pagination cursor: pass the `next` field of the previous response.
    after: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ShowParams {
    /// A fencing token to compare with the current holder's. The result is returned as `current`.
    token: Option<u64>,
}

/// A granted lock request.
#[derive(Serialize, ToSchema)]
pub(super) struct Grant {
    /// The fencing token, which increases each time a lock is acquired. Zero is a valid token.
    token: u64,
    /// How long the locks remain held, measured from when the client sent this request.
    ttl_ms: u64,
}

/// The holder of a lock.
#[derive(Serialize, ToSchema)]
struct Holder {
    /// The label that the holder set when it acquired the lock. Defaults to the caller's name.
    label: String,
    /// The name of the caller that acquired the lock. Present only if the lock request set a label.
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<String>,
    /// The fencing token.
    token: u64,
    /// When the lock was granted, in milliseconds since the Unix epoch.
    since_ms: u64,
    ttl_ms: u64,
}

/// The state of a lock.
#[derive(Serialize, ToSchema)]
pub(super) struct Lock {
    name: String,
    /// The current holder, or null if the lock is free.
    #[schema(required)]
    holder: Option<Holder>,
    /// The number of requests waiting for the lock.
    waiting: u64,
    /// Whether the lock is currently held with the fencing token passed as `token`. Omitted if the
    /// request has no `token`.
    #[serde(skip_serializing_if = "Option::is_none")]
    current: Option<bool>,
}

/// A page of held locks, sorted by name.
#[derive(Serialize, ToSchema)]
pub(super) struct Locks {
    locks: Vec<Lock>,
    /// Pass this value as `after` to get the next page. Null on the last page.
    #[schema(required)]
    next: Option<String>,
}

/// Acquire locks
///
/// If the response status is 423, 429 or 503, retry with the same `id`. If it is 409 or 410, retry
/// with a new `id`.
#[utoipa::path(
    put, path = "/v1/locks/{names}/holds/{id}", params(HoldPath, AcquireParams),
    responses(
        (status = 200, description = "The caller holds all requested locks.", body = Grant),
        (status = 409, description = "A lock is busy and `wait_ms` was not set.", body = Error),
        (status = 410, description = "The lock request is no longer active.", body = Error),
        (status = 423, description = "The lock request is still waiting in the \
            queue.", body = Error),
    )
)]
pub(super) async fn acquire(
    State(gateway): State<Arc<Gateway>>,
    caller: Caller,
    Segments(path): Segments<HoldPath>,
    Params(AcquireParams { ttl_ms, wait_ms, label }): Params<AcquireParams>,
    _: NoVersion,
    body: UnusedBody,
) -> Result<Json<Grant>, Error> {
    caller.may(Access::Write, Area::Locks)?;
    label.iter().try_for_each(|label| check_text("the label", label, LABEL_BYTES_MAX, &[]))?;
    let label =
        label.map_or_else(|| caller.name.clone(), |it| format!("{it} (by {})", caller.name));
    if ttl_ms.is_some_and(|ttl_ms| !TTL_MS.contains(&ttl_ms)) {
        let message = format!("`ttl_ms` must be between {} and {}", TTL_MS.start(), TTL_MS.end());
        return Err(Code::BadRequest.with(message));
    }
    let ttl = ttl_ms.map_or(TTL_DEFAULT, Duration::from_millis);
    let wait = Duration::from_millis(wait_ms.unwrap_or(0));
    body.check_number("ttl_ms", Some(ttl.as_millis() as u64))?;
    body.check_number("wait_ms", Some(wait_ms.unwrap_or(0)))?;
    let until = Instant::now() + wait.min(ttl / 3).min(WAIT_MAX);
    let hold = Hold::open(gateway.locks()?, &caller, &path, ttl)?;
    let permit = wait_ms.and_then(|_| gateway.waits.try_enter(&caller));
    if wait_ms.is_some() && permit.is_none() {
        // While the cluster is slow, these attempts would pile up and take all request slots.
        if gateway.calls.is_almost_full() {
            return Err(gateway.waits.reject());
        }
        // Released clients back off only after 429. They give up after 409, and repeat 423 at once.
        return hold.acquire_if_free(label).await?.ok_or_else(|| gateway.waits.reject());
    }
    hold.request(label, if wait_ms.is_some() { Mode::Queue } else { Mode::Now }).await?;
    loop {
        let waiting = match hold.renew().await {
            Err(error) if error.error == Code::Waiting && Instant::now() < until => error,
            other => return other,
        };
        tokio::select! {
            () = hold.session.notified() => {}
            () = sleep_until(until.min(Instant::now() + POLL_INTERVAL)) => {}
            () = gateway.interrupted(&caller) => return Err(waiting),
        }
    }
}

/// Whether a request goes to [`renew`] or [`release`].
pub(super) fn is_renewal_or_release(method: &Method, path: &str) -> bool {
    // No other lock route accepts these methods.
    matches!(*method, Method::POST | Method::DELETE) && path.starts_with("/v1/locks/")
}

/// Renew a lock lease
///
/// Renewing never reacquires a lock that was lost.
#[utoipa::path(
    post, path = "/v1/locks/{names}/holds/{id}", params(HoldPath),
    responses(
        (status = 200, description = "The caller holds all requested locks.", body = Grant),
        (status = 410, description = "The lock request is no longer active, or never \
            existed.", body = Error),
        (status = 423, description = "The lock request is still waiting in the \
            queue.", body = Error),
    )
)]
pub(super) async fn renew(
    State(gateway): State<Arc<Gateway>>,
    caller: Caller,
    Segments(path): Segments<HoldPath>,
    _: Params<NoParams>,
    _: NoVersion,
    body: UnusedBody,
) -> Result<Json<Grant>, Error> {
    caller.may(Access::Write, Area::Locks)?;
    let grant = Hold::open(gateway.locks()?, &caller, &path, TTL_DEFAULT)?.renew().await?;
    // A caller may send its grant back, but must not believe that it has got more time.
    if body.check_number("ttl_ms", Some(grant.ttl_ms)).is_err() {
        let why = format!(
            "a renewal cannot change `ttl_ms` (currently {}); omit the request body",
            grant.ttl_ms
        );
        return Err(Code::BadRequest.with(why));
    }
    Ok(grant)
}

/// Release locks, or cancel a queued lock request
#[utoipa::path(
    delete, path = "/v1/locks/{names}/holds/{id}", params(HoldPath),
    responses((status = 204, description = "The locks were released, or were not held by this lock \
        request."))
)]
pub(super) async fn release(
    State(gateway): State<Arc<Gateway>>,
    caller: Caller,
    Segments(path): Segments<HoldPath>,
    _: Params<NoParams>,
    _: NoVersion,
    _: UnusedBody,
) -> Result<StatusCode, Error> {
    caller.may(Access::Write, Area::Locks)?;
    let hold = Hold::open(gateway.locks()?, &caller, &path, TTL_DEFAULT)?;
    hold.call(hold.session.end()).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List the held locks
#[utoipa::path(
    get, path = "/v1/locks", operation_id = "list_locks", params(ListParams),
    responses((status = 200, description = "A page of held locks.", body = Locks))
)]
pub(super) async fn list(
    State(gateway): State<Arc<Gateway>>,
    caller: Caller,
    Params(ListParams { prefix, after }): Params<ListParams>,
    body: UnusedBody,
) -> Result<Response, Error> {
    caller.may(Access::Read, Area::Locks)?;
    body.check_text("prefix", prefix.as_deref())?;
    body.check_text("after", after.as_deref())?;
    let locks = gateway.locks()?;
    let prefix = prefix.unwrap_or_default().into();
    let query = Question::List { after: after.map(Bytes::from), prefix }.encode();
    gateway.budget.read(|reservation| list_page(locks, query.clone(), reservation)).await
}

async fn list_page(
    service: &ServiceClient,
    query: Bytes,
    reservation: Reservation,
) -> Result<Response, Error> {
    let answer = decode(&service.query_bytes(query, QueryKind::List).await?)?;
    let Answer::List { mut locks, next } = answer else { return Err(Error::unexpected()) };
    // A node lists markers if the prefix selects them, but they are not locks of any user.
    locks.retain(|(name, ..)| !is_marker(name));
    let locks = locks.into_iter().map(|(name, hold, waiting)| Lock {
        name: lossy(&name),
        holder: Some(hold.into()),
        waiting,
        current: None,
    });
    reservation.json(Locks { locks: locks.collect(), next: next.as_deref().map(lossy) })
}

/// Show or watch a lock, or check a fencing token
///
/// With `Accept: text/event-stream`, the response is a continuous stream of server-sent events.
/// Each unnamed event contains a `Lock` object: first the current state, and then each change.
#[utoipa::path(
    get, path = "/v1/locks/{lock}", operation_id = "show_lock",
    params(("lock" = String, Path, min_length = 1, example = "backup"), ShowParams),
    responses((status = 200, description = "The state of the lock, whether held or free.",
        content((Lock = "application/json"), ("text/event-stream"))))
)]
pub(super) async fn show(
    State(gateway): State<Arc<Gateway>>,
    caller: Caller,
    Segments(name): Segments<String>,
    Params(ShowParams { token }): Params<ShowParams>,
    headers: HeaderMap,
    body: UnusedBody,
) -> Result<Response, Error> {
    caller.may(Access::Read, Area::Locks)?;
    body.check_number("token", token)?;
    let Ok([name]) = <[Bytes; 1]>::try_from(lock_names(&name)?) else {
        return Err(Code::BadRequest.with("expected one lock name, not a comma-separated list"));
    };
    let locks = gateway.locks()?;
    if !sse::is_wanted(&headers) {
        let query = Question::Show { name: name.clone() }.encode();
        let answer = locks.query_bytes(query, QueryKind::Item).await?;
        return Ok(Json(shown(&answer, &name, token)?).into_response());
    }
    let permit = gateway.streams.enter_soon(&caller).await?;
    Ok(sse::respond(gateway, caller, permit, move |gateway, to| watch(gateway, name, token, to)))
}

/// Sends the state of a lock whenever it differs from the last one.
async fn watch(gateway: Arc<Gateway>, name: Bytes, token: Option<u64>, to: Output) -> Option<()> {
    let (watcher, mut answers) = tokio::sync::watch::channel(None);
    let _task = watches::join(&gateway, Question::Show { name: name.clone() }.encode(), watcher);
    let mut sent = String::new();
    loop {
        answers.changed().await.ok()?;
        let lock = answers.borrow_and_update().as_ref().and_then(|it| shown(it, &name, token).ok());
        let state = lock.map(|lock| sse::data(&lock));
        to.report(state.is_some()).await?;
        // After `unavailable`, the client gets the state even if it is the same.
        let state = state.unwrap_or_default();
        if !state.is_empty() && state != sent {
            to.send(format!("data: {state}\n\n")).await?;
        }
        sent = state;
    }
}

fn shown(answer: &[u8], name: &Bytes, token: Option<u64>) -> Result<Lock, Error> {
    let Answer::Show { holder, waiting, left_out } = decode(answer)? else {
        return Err(Error::unexpected());
    };
    let current = token.map(|token| holder.as_ref().is_some_and(|it| it.token == Slot(token)));
    let (holder, waiting) = (holder.map(Holder::from), waiting.len() as u64 + left_out);
    Ok(Lock { name: lossy(name), holder, waiting, current })
}

impl From<lock::Hold> for Holder {
    fn from(lock::Hold { label, token, since_ms, ttl_ms, .. }: lock::Hold) -> Holder {
        let (own, by) = names::split_label(&label);
        Holder { label: lossy(own), by: by.map(lossy), token: token.0, since_ms, ttl_ms }
    }
}

/// Parses a list of names as the command line does, and sorts it.
pub(super) fn lock_names(list: &str) -> Result<Vec<Bytes>, Error> {
    let mut names = names::list(list.as_bytes());
    if names.len() > NAMES_MAX {
        return Err(Code::BadRequest
            .with(format!("too many lock names; the limit is {NAMES_MAX} per request")));
    }
    for name in &names {
        check_text("the lock name", &lossy(name), NAME_BYTES_MAX, &[])?;
    }
    names.sort();
    names.dedup();
    Ok(names)
}

/// The session of a hold, for the duration of one call.
struct Hold<'a> {
    locks: &'a ServiceClient,
    names: Vec<Bytes>,
    session: MultiplexedSession,
}

impl<'a> Hold<'a> {
    /// Finds the session. `ttl` has an effect only if this call begins the session.
    fn open(
        locks: &'a ServiceClient,
        caller: &Caller,
        path: &HoldPath,
        ttl: Duration,
    ) -> Result<Hold<'a>, Error> {
        check_id("the hold ID", path.id.as_bytes())?;
        let names = lock_names(&path.names)?;
        let parts = [b"hold", caller.name.as_bytes(), path.id.as_bytes()];
        let hash = digest(parts.into_iter().chain(names.iter().map(|name| &name[..])));
        Ok(Hold { locks, names, session: locks.multiplexed(ClientId(hash), ttl) })
    }

    /// Sends the lock request, the session's only command. A retry gets the cached reply.
    async fn request(&self, label: String, mode: Mode) -> Result<(), Error> {
        let ask = Ask::Lock { names: self.names.clone(), label: label.into(), mode };
        let refusal = match self.call(self.session.call(ask.encode())).await {
            Ok(reply) => match decode(&reply.body.unwrap_or_default())? {
                Said::Granted { .. } | Said::Queued { .. } => return Ok(()),
                Said::Busy { name, by } => busy(&lossy(&name), by),
                _ => return Err(Error::unexpected()),
            },
            Err(Error { error: Code::Limit, message, .. }) => {
                Code::Limit.with(format!("{message}. Retry with a new `id`"))
            }
            Err(error) => return Err(error),
        };
        // Ending the session may fail: it holds no lock, and expires anyway.
        let _ = self.call(self.session.end()).await;
        Err(refusal)
    }

    /// Acquires the locks without joining the queue, and returns `None` if that is not possible. A
    /// hold that is already queued is renewed, so that it keeps its place.
    async fn acquire_if_free(&self, label: String) -> Result<Option<Json<Grant>>, Error> {
        // A request for a held lock would end the hold, and a retry with the same id would get 410.
        if self.are_locks_free().await? {
            match self.request(label, Mode::Now).await {
                Err(error) if error.error == Code::Busy => return Ok(None),
                other => other?,
            }
        }
        match self.renew().await {
            Err(error) if matches!(error.error, Code::Waiting | Code::HoldOver) => Ok(None),
            other => other.map(Some),
        }
    }

    async fn are_locks_free(&self) -> Result<bool, Error> {
        // Any token gets the holder.
        let check = |name: &Bytes| Question::Check { name: name.clone(), token: Slot(0) }.encode();
        let checks = self.names.iter().map(|name| self.locks.query::<Answer>(check(name)));
        let answers = try_join_all(checks).await?;
        Ok(answers.iter().all(|answer| matches!(answer, Answer::Check { holder: None, .. })))
    }

    /// Renews the lease, and checks that the session holds all its locks.
    async fn renew(&self) -> Result<Json<Grant>, Error> {
        let keep_alive = self.call(self.session.keep_alive());
        let ask = |question: Question| self.locks.query(question.encode());
        match confirm(self.session.id(), &self.names, keep_alive, ask).await? {
            Confirmed::Held(hold) => Ok(Json(Grant { token: hold.token.0, ttl_ms: hold.ttl_ms })),
            Confirmed::Waiting(wait) => Err(Code::Waiting.with(format!(
                "the lock request is waiting at position {} in the queue; repeat the request to \
                 keep this position, or send a DELETE request to leave the queue",
                wait.ahead + 1
            ))),
            Confirmed::Lost => Err(over()),
        }
    }

    async fn call<T>(
        &self,
        call: impl Future<Output = Result<T, client::Error>>,
    ) -> Result<T, Error> {
        match self.session.client().within(CALL_TIMEOUT, call).await {
            Some(Ok(done)) => Ok(done),
            Some(Err(error)) if error.kind() == ErrorKind::SessionEnded => Err(over()),
            Some(Err(error)) if error.is_lack_of_room() => Err(Code::Limit.with(error.to_string())),
            Some(Err(_)) | None => Err(unavailable_for(self.session.refusal())),
        }
    }
}

fn busy(name: &str, by: By) -> Error {
    Code::Busy.with(match by {
        By::Held(holder) => format!("lock {name} is held by {}", describe_caller(&holder.label)),
        By::Reserved(waiter) => {
            format!(
                "lock {name} is reserved for {}, who is ahead in the queue",
                describe_caller(&waiter.label)
            )
        }
    })
}

/// Describes the holder or waiter that has this label.
fn describe_caller(label: &[u8]) -> String {
    match names::split_label(label) {
        (own, Some(caller)) => format!("{} (label {:?})", lossy(caller), lossy(own)),
        (own, None) => lossy(own),
    }
}

fn over() -> Error {
    Code::HoldOver.with(
        "lock request not found or no longer active; stop any work that relies on the lock, then \
         acquire it again with a new ID",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_caller_is_named_before_its_label() {
        assert_eq!(describe_caller(b"host-1 (by ann)"), "ann (label \"host-1\")");
        assert_eq!(describe_caller(b"ann"), "ann");
    }
}
