//! Tests of the limits, over real sockets.

use std::convert::Infallible;

use axum::body::{Body, Bytes};
use axum::routing::get;
use tokio::io::AsyncReadExt;

use super::*;

const REQUEST: &str = "GET / HTTP/1.1\r\nHost: a\r\n\r\n";

async fn start(connections: usize, bytes_per_second: Option<u32>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let chunk = Ok::<_, Infallible>(Bytes::from_static(&[0; 1 << 16]));
    let endless = async move || Body::from_stream(futures_util::stream::repeat(chunk));
    let routes = Router::new().route("/", get(async || "page")).route("/endless", get(endless));
    let slow = async || {
        sleep(Duration::from_millis(700)).await;
        "slow"
    };
    let idle = async || {
        let heartbeat = Heartbeat { bytes: b"beat", interval: Duration::from_secs(200) };
        let silence = futures_util::stream::pending::<Result<Bytes, Infallible>>();
        (axum::Extension(heartbeat), Body::from_stream(silence))
    };
    let routes = routes.route("/slow", get(slow)).route("/idle", get(idle));
    let limits = Limits { connections, bytes_per_second, has_streams: false };
    tokio::spawn(serve(listener, routes, limits, CancellationToken::new()));
    address
}

async fn send(address: SocketAddr, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.expect("a connection");
    stream.write_all(request.as_bytes()).await.expect("a request");
    stream
}

/// Returns the beginning of the next response; nothing if the connection is closed.
async fn response(stream: &mut TcpStream) -> String {
    let mut bytes = [0; 1024];
    let read = timeout(Duration::from_secs(120), stream.read(&mut bytes)).await;
    String::from_utf8_lossy(&bytes[..read.expect("no timeout").unwrap_or(0)]).into_owned()
}

/// Fails if unfinished requests lock other clients out, if a connection in use is evicted, or if a
/// refusal has no reason.
#[tokio::test]
async fn only_connections_without_a_request_give_way() {
    let address = start(2, None).await;
    let mut idle = Vec::new();
    for _ in 0..5 {
        idle.push(send(address, "GET / HTTP/1.1\r\n").await);
    }
    let mut busy = Vec::new();
    for _ in 0..2 {
        let mut stream = send(address, "GET /endless HTTP/1.1\r\nHost: a\r\n\r\n").await;
        assert!(response(&mut stream).await.starts_with("HTTP/1.1 200"));
        busy.push(stream);
    }
    let refusal = response(&mut send(address, REQUEST).await).await;
    assert!(refusal.starts_with("HTTP/1.1 503") && refusal.contains("all 2 conn"), "{refusal}");
}

/// Fails if a connection may stay open for ever before or between requests, or if headers may have
/// any size.
#[tokio::test]
async fn headers_have_a_timeout_and_a_size_limit() {
    let address = start(8, None).await;
    let mut streams = [send(address, "GET /").await, send(address, REQUEST).await];
    assert!(response(&mut streams[1]).await.ends_with("page"));
    let long = format!("GET / HTTP/1.1\r\nA: {}", "a".repeat(BUFFER_BYTES));
    let refusal = response(&mut send(address, &long).await).await;
    assert!(refusal.starts_with("HTTP/1.1 431") && refusal.contains("too_long"), "{refusal}");
    for stream in &mut streams {
        assert_eq!(response(stream).await, "");
    }
}

/// Fails if a half-closed connection is taken for a closed one, or if the byte that distinguishes
/// them is missing from the response or is there twice.
#[tokio::test]
async fn a_half_closed_connection_gets_its_response() {
    let address = start(8, None).await;
    for (path, body) in [("/", "page"), ("/slow", "slow")] {
        let mut stream = send(address, &format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n")).await;
        stream.shutdown().await.expect("a shutdown");
        let mut text = String::new();
        stream.read_to_string(&mut text).await.expect("a response");
        assert!(text.starts_with("HTTP/1.1 200 OK\r\n") && text.ends_with(body), "{text}");
    }
}

/// Fails if a client is read faster than its rate. Only a lower bound of time is asserted.
#[tokio::test]
async fn a_fast_sender_is_paused() {
    let address = start(8, Some(1000)).await;
    let began = Instant::now();
    let request = format!("GET / HTTP/1.1\r\nHost: a\r\nA: {}\r\n\r\n", "a".repeat(4500));
    let mut stream = send(address, &request).await;
    assert!(response(&mut stream).await.ends_with("page"));
    stream.write_all(REQUEST.as_bytes()).await.expect("a request");
    assert!(response(&mut stream).await.ends_with("page"));
    assert!(began.elapsed() >= Duration::from_millis(500));
}

/// Fails if a closed stream keeps its place until its regular heartbeats, or if a stream ends
/// because its client has shut down its sending side.
#[tokio::test]
async fn the_end_of_the_input_brings_heartbeats_forward() {
    let address = start(1, None).await;
    let mut stream = send(address, "GET /idle HTTP/1.1\r\nHost: a\r\n\r\n").await;
    assert!(response(&mut stream).await.starts_with("HTTP/1.1 200"));
    stream.shutdown().await.expect("a shutdown");
    for _ in 0..2 {
        assert!(response(&mut stream).await.contains("beat"));
    }
    drop(stream);
    let room = async {
        while !response(&mut send(address, REQUEST).await).await.ends_with("page") {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(120), room).await.expect("the stream has ended");
}
