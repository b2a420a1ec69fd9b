//! The HTTP server behind every port of the program, and its limits.
//!
//! No client can hold a connection or memory for long without making progress:
//!
//! | limit | past it |
//! |---|---|
//! | [`READ_TIMEOUT`] for a request's headers, also between requests | the connection closes |
//! | [`BUFFER_BYTES`] of headers, or [`HEADERS_MAX`] headers | 431 |
//! | [`CROWDED_PERCENT`] of the connections | each response closes its connection |
//! | [`Limits::connections`] | a connection without a request gives way; else 503 |
//! | [`Limits::bytes_per_second`] from one connection, WebSockets too | reading pauses |
//! | [`WRITE_TIMEOUT`] for a client that reads nothing | the connection closes |
//!
//! A request is cancelled soon after its client has hung up. A client that has only shut down its
//! sending side gets its response.

mod heartbeat;
mod socket;
mod stream;
#[cfg(test)]
mod tests;
mod unread_body;

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::ConnectInfo;
use axum::http::{HeaderValue, StatusCode, Version, header};
use axum::response::Response;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::limits::{RateLimit, raise_file_limit};
pub(crate) use heartbeat::Heartbeat;
use socket::SharedSocket;
use stream::LimitedStream;
use unread_body::UnreadBody;

/// The time in which a client must send the headers of a request. Use it for bodies, too.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum body size. The longest allowed text fits even if every character is JSON-escaped.
pub(crate) const BODY_BYTES_MAX: usize = 1 << 20;

/// The share of a port's connections above which no connection is kept alive. Clients that leave
/// connections idle therefore cannot take the rest.
const CROWDED_PERCENT: usize = 90;

/// The time after which a write fails if the client has read nothing. A client's kernel reports
/// reads in steps of about 128 KiB, so a longer time keeps slower clients.
const WRITE_TIMEOUT: Duration = Duration::from_secs(45);

/// The maximum size of a connection's read buffer, and of its write buffer.
const BUFFER_BYTES: usize = 64 << 10;

/// The maximum number of headers in a request. This is hyper's default. Setting it would cost an
/// allocation per request.
const HEADERS_MAX: usize = 100;

/// The time that a new connection has for its first request before it may be evicted.
const EVICTION_DELAY: Duration = Duration::from_millis(50);

/// The time limit for reading a refusal, and for finishing open requests at shutdown.
pub(crate) const GRACE: Duration = Duration::from_secs(1);

/// The maximum number of 503 responses in progress. Further connections are closed without one.
const REFUSALS_MAX: usize = 8;

/// The limits that differ between ports.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The maximum number of connections. A port never takes more than half of the open files.
    pub(crate) connections: usize,
    /// The maximum read rate of a connection. A burst may use four seconds of this rate at once.
    pub(crate) bytes_per_second: Option<u32>,
    /// Whether responses may be endless, so that only TCP shows whether their client still reads.
    pub(crate) has_streams: bool,
}

/// Serves `routes` until `ending` is cancelled. Handlers can extract `ConnectInfo<SocketAddr>`.
pub(crate) async fn serve(
    listener: TcpListener,
    routes: Router,
    limits: Limits,
    ending: CancellationToken,
) {
    let files = usize::try_from(raise_file_limit()).unwrap_or(usize::MAX);
    let mut permits = Permits::new(limits.connections.min(files / 2));
    let port = Arc::new(Port {
        routes,
        free: Arc::clone(&permits.free),
        reserve: permits.count - permits.count * CROWDED_PERCENT / 100,
        ending: ending.clone(),
    });
    let (mut connections, mut refusals) = (JoinSet::new(), JoinSet::new());
    let mut warnings = RateLimit::new(1, Duration::from_secs(60));
    let mut warn = |why: &str| {
        if warnings.try_take().is_ok() {
            tracing::warn!("rejected an HTTP connection: {why}");
        }
    };
    while let Some(accepted) = ending.run_until_cancelled(listener.accept()).await {
        while connections.try_join_next().is_some() || refusals.try_join_next().is_some() {}
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // Most likely no file descriptor is free. Other connections will end.
                warn(&error.to_string());
                sleep(EVICTION_DELAY).await;
                continue;
            }
        };
        let Some(permit) = permits.acquire().await else {
            let mut why =
                format!("this port has reached its limit of {} connections", permits.count);
            if permits.count < limits.connections {
                why += ". Raise the server's limit with `ulimit -n`";
            }
            warn(&why);
            if refusals.len() < REFUSALS_MAX {
                refusals.spawn(timeout(GRACE, refuse(stream, why)));
            }
            continue;
        };
        // Disable Nagle's algorithm, because messages are short and must not be delayed.
        let _ = stream.set_nodelay(true);
        if limits.has_streams {
            // This fails only if the connection is over already.
            let _ = track_delivery(&stream);
        }
        let socket = SharedSocket::new(stream);
        let stream = LimitedStream::new(socket.clone(), permit, limits.bytes_per_second);
        let has_request = CancellationToken::new();
        let serving = answer(stream, socket, from, Arc::clone(&port), has_request.clone());
        let task = connections.spawn(serving);
        permits.fresh.push_back(Fresh { since: Instant::now(), has_request, task });
    }
    drop(listener);
    // Dropping the set aborts the connections that have not finished by then.
    let _ = timeout(GRACE, async { while connections.join_next().await.is_some() {} }).await;
}

/// Makes [`WRITE_TIMEOUT`] count from the last data that the client has acknowledged.
fn track_delivery(stream: &TcpStream) -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        let socket = socket2::SockRef::from(stream);
        // Short writes to a vanished client never block, and Linux resends them for 15 minutes.
        socket.set_tcp_user_timeout(Some(WRITE_TIMEOUT))?;
        // Otherwise a write stays blocked until a slow client has read over a megabyte.
        socket.set_tcp_notsent_lowat(BUFFER_BYTES as u32)?;
    }
    Ok(())
}

/// The state that the connections of one port share.
struct Port {
    routes: Router,
    /// One permit for each further connection that the port can accept.
    free: Arc<Semaphore>,
    /// The number of permits that idle connections must leave free.
    reserve: usize,
    ending: CancellationToken,
}

impl Port {
    fn is_crowded(&self) -> bool {
        self.free.available_permits() < self.reserve
    }

    /// Waits for the response of a handler, and decides whether its connection stays open.
    async fn finish(
        &self,
        responding: impl Future<Output = Result<Response, Infallible>>,
        unread: Option<UnreadBody>,
        version: Version,
    ) -> Response {
        let Ok(mut response) = responding.await;
        let status = response.status();
        // A crowded port does not wait for a body, or rejected clients could occupy its reserve.
        if let Some(unread) = unread
            && (status.is_client_error() || status.is_server_error())
            && !self.is_crowded()
        {
            unread.drain().await;
        }
        if self.is_crowded() && status != StatusCode::SWITCHING_PROTOCOLS {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            // Otherwise hyper adds `keep-alive` for an HTTP/1.0 client that has asked for it.
            *response.version_mut() = version;
        }
        response
    }
}

/// The permits for the connections of one port.
struct Permits {
    count: usize,
    free: Arc<Semaphore>,
    /// Recent connections, oldest first. A connection can be evicted until its first request.
    fresh: VecDeque<Fresh>,
}

struct Fresh {
    since: Instant,
    has_request: CancellationToken,
    task: AbortHandle,
}

impl Permits {
    fn new(count: usize) -> Permits {
        Permits { count, free: Arc::new(Semaphore::new(count)), fresh: VecDeque::new() }
    }

    /// Returns a permit; `None` if each permit belongs to a connection that has sent a request.
    async fn acquire(&mut self) -> Option<OwnedSemaphorePermit> {
        let is_idle = |it: &Fresh| !it.has_request.is_cancelled() && !it.task.is_finished();
        if self.fresh.len() > 2 * self.count {
            self.fresh.retain(is_idle);
        }
        loop {
            if let Ok(permit) = Arc::clone(&self.free).try_acquire_owned() {
                return Some(permit);
            }
            let oldest = self.fresh.front()?;
            if is_idle(oldest) {
                let next = || Arc::clone(&self.free).acquire_owned();
                if let Ok(permit) = timeout_at(oldest.since + EVICTION_DELAY, next()).await {
                    return permit.ok();
                }
                if is_idle(oldest) {
                    oldest.task.abort();
                    self.fresh.pop_front();
                    return timeout(GRACE, next()).await.ok()?.ok();
                }
            }
            self.fresh.pop_front();
        }
    }
}

/// Answers the requests of one connection, until it closes or becomes a WebSocket.
async fn answer(
    stream: LimitedStream,
    socket: SharedSocket,
    from: SocketAddr,
    port: Arc<Port>,
    has_request: CancellationToken,
) {
    let routes = TowerToHyperService::new(port.routes.clone());
    let ending = port.ending.clone();
    let service = service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
        has_request.cancel();
        let mut request = request.map(Body::new);
        request.extensions_mut().insert(ConnectInfo(from));
        let unread = UnreadBody::track(&mut request);
        let version = request.version();
        let responding = routes.call(request);
        let port = Arc::clone(&port);
        let socket = socket.clone();
        async move {
            tokio::select! {
                biased;
                response = port.finish(responding, unread, version) => {
                    Ok(heartbeat::add(response, &socket))
                }
                error = socket.hung_up() => Err(error),
            }
        }
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(READ_TIMEOUT).max_buf_size(BUFFER_BYTES);
    builder.half_close(true);
    let connection = builder.serve_connection(TokioIo::new(stream), service).with_upgrades();
    let mut connection = std::pin::pin!(connection);
    // An error concerns only this client.
    if ending.run_until_cancelled(connection.as_mut()).await.is_none() {
        connection.as_mut().graceful_shutdown();
        let _ = connection.await;
    }
}

/// Answers 503 without parsing the request. The body has the shape of the HTTP API's errors.
async fn refuse(mut stream: TcpStream, why: String) -> std::io::Result<u64> {
    let body = serde_json::json!({ "error": "overloaded", "message": why }).to_string();
    let response = format!(
        "HTTP/1.1 503 Service Unavailable\r\ncontent-type: application/json\r\n\
         content-length: {}\r\nretry-after: 1\r\nconnection: close\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await?;
    // Closing with unread input would send a reset, which can destroy the response.
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
}

/// Returns the URL at which this machine reaches a listening address, without a final slash.
/// Browsers refuse the host `0.0.0.0`.
pub(crate) fn url(listening: SocketAddr) -> String {
    match listening.ip().to_canonical().is_unspecified() {
        true => format!("http://{}:{}", Ipv4Addr::LOCALHOST, listening.port()),
        false => format!("http://{listening}"),
    }
}
