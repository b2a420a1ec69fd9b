//! The HTTP API for keys, topics, lines, locks and polls. `docs/http-api.md` is its manual.
//!
//! | module | content |
//! |---|---|
//! | `kv`, `topics`, `lines`, `stream`, `hook`, `locks`, `polls` | the routes |
//! | `sse`, `position`, `slack` | server-sent events; read positions; Slack's messages as text |
//! | `start`, `deadline` | the parameters `last` and `since_ms`; the deadlines of keyed calls |
//! | `budget`, `page_window` | the memory that answers and streams share; the reads in flight |
//! | `log_tail` | the slots from which a scan of history is short |
//! | `limit` | the limits on concurrent calls, waits and streams |
//! | `watches` | the reads that the watchers of a lock share |
//! | `openapi` | the OpenAPI document, generated from the routes |
//! | `input`, `charset`, `caller`, `error` | the parts of a request, its sender, and the errors |
//! | `unused`, `keys` | input that a route ignores or refuses; idempotency keys |
//! | `content_range` | the check for partial uploads |
//! | `refusals` | the log of refused webhooks |
//! | `tokens`, `rights` | the tokens file, and what a token may do |
//! | `service`, `backend` | the shared cluster clients; the commands for each kind of cluster |
//!
//! **Architecture invariant:** gateways are stateless, so any call may go to any gateway.
//!
//! **Compatibility invariant:** a request that a release has served correctly is still served.
//!
//! Nodes see only the gateway's certificate. The gateway therefore puts the caller's name into each
//! command, and no route sends a command that needs operator rights.

mod backend;
mod budget;
mod caller;
mod charset;
mod content_range;
mod deadline;
mod end_of_log;
mod error;
mod hook;
mod input;
mod keys;
mod kv;
mod limit;
mod lines;
mod locks;
mod log_tail;
mod openapi;
mod page_window;
mod polls;
mod position;
mod refusals;
mod rights;
mod service;
mod slack;
mod sse;
mod start;
mod stream;
mod tokens;
mod topics;
mod unused;
mod watches;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, delete, get, post, put};
use sha2::{Digest, Sha256};
use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio_util::sync::CancellationToken;

use self::backend::{Backend, RoomBackend, SingleBackend};
use self::budget::Budget;
use self::caller::Caller;
use self::error::{Code, Error};
use self::limit::{Limit, TrackedLimit};
use self::refusals::{HookCall, RefusalLog};
use self::service::ServiceClient;
use self::stream::Feed;
use self::tokens::Tokens;
pub(crate) use self::tokens::{TokenFile, TokenFileError};
use self::watches::Watches;
use super::web::guard::{Guard, is_from_this_machine};
use super::web::monitor::GatewayMonitor;
use crate::cluster::{self, Cluster};
use crate::net::http;
use crate::services::all;

/// The default of the limit on open streams.
pub(crate) const STREAMS_DEFAULT: u16 = 256;

/// The maximum number of concurrent calls. Each call for a hold opens its own connection to the
/// leader, and a node accepts 1,024 connections from one address.
const CALLS_MAX: usize = 512;

/// The number of additional calls that can only renew or release a hold, so that an overloaded
/// gateway does not cost holders their locks.
const RESERVED_CALLS: usize = 128;

/// The maximum number of calls that wait for a lock.
const WAITS_MAX: usize = CALLS_MAX / 2;

/// The number of connections that the port accepts in addition to one for each stream.
const OTHER_CONNECTIONS_MAX: usize = 768;

/// The error text for a request from a different machine to an API without tokens.
const LOCAL_ONLY: &str = "without tokens, the API accepts only direct connections to localhost; to \
    use a proxy or a host name, start the gateway with --tokens (or INDELIBLE_TOKENS)";

/// The state that all calls share.
struct Gateway {
    lines: Option<Box<dyn Backend>>,
    locks: Option<ServiceClient>,
    polls: Option<Box<dyn Backend>>,
    topics: Option<ServiceClient>,
    line_feed: Feed,
    /// The same lines with ids that do not name the log.
    plain_line_feed: Feed,
    topic_feed: Feed,
    watches: Watches,
    /// The current tokens; `None` if callers need none.
    tokens: Option<watch::Receiver<Tokens>>,
    guard: Guard,
    monitor: GatewayMonitor,
    refused_hooks: RefusalLog,
    calls: Limit,
    reserved_calls: Limit,
    waits: TrackedLimit,
    streams: TrackedLimit,
    budget: Budget,
    ending: CancellationToken,
}

/// Serves the API for these clusters until `ending` is cancelled. Without `tokens`, callers are not
/// authenticated, so only this machine is served. `hosts` are the allowed origins.
pub(crate) async fn serve(
    listener: TcpListener,
    clusters: &[Cluster],
    mut tokens: Option<TokenFile>,
    streams_max: usize,
    hosts: &[String],
    monitor: &GatewayMonitor,
    ending: CancellationToken,
) {
    let (of_all, singles): (Vec<_>, Vec<_>) = clusters.iter().partition(|it| it.runs_all());
    let in_all = |name| Some(ServiceClient::new(name, of_all.first()?));
    let single = |wanted: cluster::Service| {
        Some(ServiceClient::new(wanted.name(), singles.iter().find(|it| it.service == wanted)?))
    };
    let backend = |wanted| match single(wanted) {
        Some(service) => Some(Box::new(SingleBackend(service)) as Box<dyn Backend>),
        None => Some(Box::new(RoomBackend(in_all(all::NAME)?)) as Box<dyn Backend>),
    };
    let gateway = Arc::new(Gateway {
        lines: backend(cluster::Service::Chat),
        locks: single(cluster::Service::Lock).or_else(|| in_all(cluster::Service::Lock.name())),
        polls: backend(cluster::Service::Poll),
        topics: in_all(all::NAME),
        line_feed: Feed::default(),
        plain_line_feed: Feed::default(),
        topic_feed: Feed::default(),
        watches: Watches::default(),
        tokens: tokens.as_ref().map(TokenFile::subscribe),
        guard: Guard::new(hosts, &[]),
        monitor: monitor.clone(),
        refused_hooks: RefusalLog::default(),
        calls: Limit::new(CALLS_MAX, "concurrent requests"),
        reserved_calls: Limit::new(RESERVED_CALLS, "renewals and releases"),
        waits: TrackedLimit::new(WAITS_MAX, "requests waiting for locks"),
        streams: TrackedLimit::new(streams_max, "open streams (see --api-streams)"),
        budget: Budget::new(),
        ending: ending.clone(),
    });
    let following = async {
        let Some(file) = &mut tokens else { return };
        let Ok(lines) = gateway.lines() else { return file.follow(monitor).await };
        let reserving = tokens::reserve_names(file.subscribe(), lines);
        tokio::join!(file.follow(monitor), reserving);
    };
    gateway.calls.export("calls", monitor);
    gateway.waits.export("waits", monitor);
    gateway.streams.export("streams", monitor);
    gateway.budget.export(monitor);
    let routes = monitor.routes().merge(routes(&gateway));
    let connections = streams_max + OTHER_CONNECTIONS_MAX;
    let limits = http::Limits { connections, bytes_per_second: None, has_streams: true };
    let serving = http::serve(listener, routes, limits, ending.clone());
    tokio::join!(serving, ending.run_until_cancelled(following));
}

fn routes(gateway: &Arc<Gateway>) -> Router {
    let hold = put(locks::acquire).post(locks::renew).delete(locks::release);
    let no_method = async |method: Method| {
        Code::MethodNotAllowed
            .with(format!("method {method} is not allowed on this route; see the Allow header"))
    };
    // The path may hold a secret, so no message quotes it.
    let no_route = async || {
        Code::NotFound.with("no such route; see /v1/openapi.json for the available routes")
    };
    Router::new()
        .route("/v1/kv", get(kv::list))
        .route("/v1/kv/", any(kv::reject_empty_key))
        .route("/v1/kv/{*key}", get(kv::get).put(kv::put).delete(kv::delete))
        .route("/v1/topics", get(topics::read::list))
        .route("/v1/topics/{names}", delete(topics::write::delete))
        .route("/v1/topics/{names}/events", get(topics::read::events).post(topics::write::append))
        .route("/v1/topics/{names}/last", get(topics::read::last))
        .route("/v1/lines", get(lines::read).post(lines::append))
        .route("/v1/lines/{slot}", delete(lines::hide))
        .route("/v1/locks", get(locks::list))
        .route("/v1/locks/{names}", get(locks::show))
        .route("/v1/locks/{names}/holds/{id}", hold)
        .route("/v1/polls", post(polls::open))
        .route("/v1/polls/{id}", get(polls::show))
        .route("/v1/polls/{id}/close", post(polls::close))
        .route("/hooks/{*secret}", post(hook::post))
        .route("/v1/openapi.json", get(openapi::document))
        .method_not_allowed_fallback(no_method)
        .fallback(no_route)
        .layer(from_fn_with_state(Arc::clone(gateway), admit))
        .with_state(Arc::clone(gateway))
}

/// Middleware: rejects cross-origin calls and calls over the limit. Counts the responses, logs
/// refused webhooks, and adds the common headers.
async fn admit(State(gateway): State<Arc<Gateway>>, request: Request, next: Next) -> Response {
    let hook_call = HookCall::of(&request);
    let permit = match gateway.refusal(request.headers()) {
        Some(refusal) => Err(Code::Forbidden.with(refusal.trim_end())),
        None => gateway.try_enter(&request).ok_or_else(|| gateway.calls.error()),
    };
    let mut response = match permit {
        Ok(_permit) => next.run(request).await,
        Err(error) => error.into_response(),
    };
    gateway.monitor.count_response(response.status());
    if let Some(call) = hook_call {
        gateway.refused_hooks.on_answer(&call, &response);
    }
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

impl Gateway {
    /// Returns a request slot, if one is free for this request.
    fn try_enter(&self, request: &Request) -> Option<OwnedSemaphorePermit> {
        match self.calls.try_enter() {
            None if locks::is_renewal_or_release(request.method(), request.uri().path()) => {
                self.reserved_calls.try_enter()
            }
            permit => permit,
        }
    }

    /// Returns the reason to refuse a call that a stranger or another site's page may have made.
    fn refusal(&self, headers: &HeaderMap) -> Option<String> {
        match self.tokens {
            // A page that rebinds a name has no token, so it gets only the OpenAPI document. The
            // origin still counts: a browser adds stored Basic credentials to any page's call.
            Some(_) => self.guard.cross_origin_refusal(headers),
            None if is_from_this_machine(headers) => self.guard.refusal(headers),
            None => Some(LOCAL_ONLY.to_owned()),
        }
    }

    fn lines(&self) -> Result<&dyn Backend, Error> {
        self.lines.as_deref().ok_or_else(|| no_service("chat"))
    }

    fn locks(&self) -> Result<&ServiceClient, Error> {
        self.locks.as_ref().ok_or_else(|| no_service("lock"))
    }

    fn polls(&self) -> Result<&dyn Backend, Error> {
        self.polls.as_deref().ok_or_else(|| no_service("poll"))
    }

    fn topics(&self) -> Result<&ServiceClient, Error> {
        let why = "keys and topics require a cluster that was created with the `all` service; \
            create a new cluster, or migrate a chat cluster as described in docs/chat.md";
        self.topics.as_ref().ok_or_else(|| Code::NoService.with(why))
    }

    /// Resolves when a long call must end: the gateway stops, or the caller's token changes.
    async fn interrupted(&self, caller: &Caller) {
        self.ending.run_until_cancelled(caller.revoked(self)).await;
    }
}

fn no_service(service: &str) -> Error {
    Code::NoService.with(format!(
        "this gateway does not provide the {service} service; connect the gateway to a cluster \
         that was created with the `all` or `{service}` service"
    ))
}

/// Returns 128 bits of the SHA-256 hash of a list of byte strings. Session ids of holds and
/// idempotency keys derive from this hash, so it must never change between releases.
fn digest<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> u128 {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hash.finalize()[..16].iter().fold(0, |number, byte| number << 8 | u128::from(*byte))
}

#[cfg(test)]
mod tests {
    /// Fails if the hash changes: an upgraded gateway would not find existing holds.
    #[test]
    fn the_digest_is_stable() {
        assert_eq!(super::digest([&b"a"[..], b"bc"]), 0x3faf_a1cf_2f19_a7c1_129b_eb20_cf09_83f7);
    }
}
