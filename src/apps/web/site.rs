//! A web server for one page: static files embedded in the program, and a WebSocket for each tab.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::ConnectInfo;
use axum::extract::ws::{WebSocket, WebSocketUpgrade};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::guard::{self, Guard};
use crate::net::http::{self, Limits};

/// The path of the WebSocket.
pub const SOCKET: &str = "/socket";

/// The maximum number of open tabs. More are refused.
pub const TABS_MAX: usize = 1000;

/// The maximum size of a message from a tab.
pub const MESSAGE_BYTES_MAX: usize = 16 * 1024;

/// The size of a tab's read buffer. It is small because each read zeroes it, and tabs send little.
const READ_BYTES: usize = 4 * 1024;

/// Allows four connections per tab, since a browser loads a page over several connections.
const LIMITS: Limits =
    Limits { connections: 4 * TABS_MAX, bytes_per_second: Some(64 << 10), has_streams: false };

/// A static file that is embedded in the program.
#[derive(Clone, Copy, Debug)]
pub struct File {
    /// The URL path, with its leading slash.
    pub path: &'static str,
    /// The media type, such as `text/html; charset=utf-8`.
    pub kind: &'static str,
    /// The content.
    pub text: &'static str,
}

/// The connection of an open tab.
#[derive(Debug)]
pub struct Tab {
    /// The WebSocket.
    pub socket: WebSocket,
    /// The address of the browser, or of its proxy.
    pub from: SocketAddr,
    /// Cancelled when the server shuts down. The tab's task must then end promptly.
    pub ending: CancellationToken,
}

/// Returns routes that serve these files, with ETags for browser caching.
pub fn files(files: &[File]) -> Router {
    files.iter().fold(Router::new(), |routes, &File { path, kind, text }| {
        let tag = format!("\"{:08x}-{}\"", crc32fast::hash(text.as_bytes()), text.len());
        let send = move |headers: HeaderMap| async move {
            // A proxy that compresses the file puts `W/` before the tag.
            let known = headers.get(header::IF_NONE_MATCH).and_then(|tags| tags.to_str().ok());
            if known.is_some_and(|tags| tags.contains(&tag)) {
                return (StatusCode::NOT_MODIFIED, [(header::ETAG, tag)]).into_response();
            }
            ([(header::CONTENT_TYPE, kind), (header::ETAG, &tag)], text).into_response()
        };
        routes.route(path, get(send))
    })
}

/// Like [`serve`], but also passes each tab's request headers to `on_tab`. `unsent_bytes_max`
/// limits a tab's write buffer, and so the size of a message to the tab.
pub(crate) async fn serve_tabs<F>(
    listener: TcpListener,
    guard: Guard,
    routes: Router,
    ending: CancellationToken,
    unsent_bytes_max: usize,
    on_tab: impl Fn(Tab, HeaderMap) -> F + Clone + Send + Sync + 'static,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let tabs = TaskTracker::new();
    let (tasks, end) = (tabs.clone(), ending.clone());
    let connect = move |ConnectInfo(from), headers: HeaderMap, upgrade: WebSocketUpgrade| {
        let (on_tab, tasks, ending) = (on_tab.clone(), tasks.clone(), end.clone());
        async move {
            if tasks.len() >= TABS_MAX {
                return full();
            }
            let upgrade = upgrade
                .max_message_size(MESSAGE_BYTES_MAX)
                .max_frame_size(MESSAGE_BYTES_MAX)
                .read_buffer_size(READ_BYTES)
                .max_write_buffer_size(unsent_bytes_max);
            let token = tasks.token();
            upgrade.on_upgrade(async move |socket| {
                on_tab(Tab { socket, from, ending }, headers).await;
                drop(token);
            })
        }
    };
    // A page cannot read why its WebSocket was refused, so it asks with a plain request.
    let open = tabs.clone();
    let diagnose = move || async move {
        let headers = [("upgrade", "websocket"), ("connection", "upgrade")];
        let no_upgrade = (StatusCode::UPGRADE_REQUIRED, headers, guard::NO_UPGRADE);
        if open.len() >= TABS_MAX { full() } else { no_upgrade.into_response() }
    };
    let routes = routes.route(SOCKET, get(connect).post(diagnose));
    let routes = routes.layer(from_fn_with_state(Arc::new(guard), guard::check));
    http::serve(listener, routes, LIMITS, ending).await;
    tabs.close();
    // Tabs that outlast the grace period lose their connections.
    let _ = timeout(http::GRACE, tabs.wait()).await;
}

fn full() -> Response {
    let why = format!("This server has reached its limit of {TABS_MAX} connected browser tabs.\n");
    (StatusCode::SERVICE_UNAVAILABLE, why).into_response()
}
