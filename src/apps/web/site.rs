//! A web server for a page: files from the program itself, and a WebSocket for each tab.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::ConnectInfo;
use axum::extract::ws::{WebSocket, WebSocketUpgrade};
use axum::http::{StatusCode, header};
use axum::middleware::from_fn_with_state;
use axum::response::IntoResponse;
use axum::routing::get;
use axum::serve::ListenerExt;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::guard::{self, Guard};

/// The path of the WebSocket.
pub const SOCKET: &str = "/socket";

/// The maximum number of open tabs. More are refused.
pub const TABS_MAX: usize = 1000;

/// The maximum size of a message from a tab.
pub const MESSAGE_BYTES_MAX: usize = 16 * 1024;

/// The size of a tab's read buffer. Each read fills it with zeros first, and tabs send little.
const READ_BYTES: usize = 4 * 1024;

/// The time that connections have to finish when the server ends.
const GRACE: Duration = Duration::from_secs(1);

/// A file that is part of the program.
#[derive(Clone, Copy, Debug)]
pub struct File {
    /// The path in the address, with its first slash.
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
    /// The address of the browser, or of the proxy before it.
    pub from: SocketAddr,
    /// The end of the server. The tab's task must end soon after it.
    pub ending: CancellationToken,
}

/// Returns the routes of these files.
pub fn files(files: &[File]) -> Router {
    files.iter().fold(Router::new(), |routes, &File { path, kind, text }| {
        routes.route(path, get(move || async move { ([(header::CONTENT_TYPE, kind)], text) }))
    })
}

/// Serves `routes` and a WebSocket at [`SOCKET`] until `ending` is cancelled. Runs `on_tab` for
/// each tab that connects, and waits for these tasks at the end, for a short time.
///
/// # Errors
///
/// If the operating system refuses the listener.
pub async fn serve<F>(
    listener: TcpListener,
    guard: Guard,
    routes: Router,
    ending: CancellationToken,
    on_tab: impl Fn(Tab) -> F + Clone + Send + Sync + 'static,
) -> io::Result<()>
where
    F: Future<Output = ()> + Send + 'static,
{
    let tabs = TaskTracker::new();
    let (tasks, end) = (tabs.clone(), ending.clone());
    let connect = move |ConnectInfo(from): ConnectInfo<SocketAddr>, upgrade: WebSocketUpgrade| {
        let (on_tab, tasks, ending) = (on_tab.clone(), tasks.clone(), end.clone());
        async move {
            if tasks.len() >= TABS_MAX {
                return StatusCode::SERVICE_UNAVAILABLE.into_response();
            }
            let upgrade = upgrade
                .max_message_size(MESSAGE_BYTES_MAX)
                .max_frame_size(MESSAGE_BYTES_MAX)
                .read_buffer_size(READ_BYTES);
            let token = tasks.token();
            upgrade.on_upgrade(async move |socket| {
                on_tab(Tab { socket, from, ending }).await;
                drop(token);
            })
        }
    };
    let routes = routes
        .route(SOCKET, get(connect))
        .layer(from_fn_with_state(Arc::new(guard), guard::check))
        .into_make_service_with_connect_info::<SocketAddr>();
    // Messages are short, and none may wait for the next one.
    let listener = listener.tap_io(|stream| drop(stream.set_nodelay(true)));
    let server = axum::serve(listener, routes);
    let server = server.with_graceful_shutdown(ending.clone().cancelled_owned());
    // A browser may hold a connection open on which it asks for nothing.
    let late = async {
        ending.cancelled().await;
        sleep(GRACE).await;
    };
    tokio::select! {
        ended = server.into_future() => ended?,
        () = late => {}
    }
    tabs.close();
    // Who is late loses the connection.
    let _ = timeout(GRACE, tabs.wait()).await;
    Ok(())
}
