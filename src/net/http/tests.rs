//! Tests of the limits, over real sockets.

use axum::body::Bytes;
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
    let upgrade = async || (StatusCode::SWITCHING_PROTOCOLS, [(header::CONNECTION, "upgrade")]);
    let routes = routes.route("/upgrade", get(upgrade));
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
async fn only_connections_without_a_request_are_evicted() {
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
    assert!(refusal.starts_with("HTTP/1.1 503") && refusal.contains("of 2 conn"), "{refusal}");
}

/// Opens connections that each make one request, and checks that the server keeps them alive.
async fn keep_alive(address: SocketAddr, count: usize) -> Vec<TcpStream> {
    let mut streams = Vec::new();
    for _ in 0..count {
        let mut stream = send(address, REQUEST).await;
        let page = response(&mut stream).await;
        assert!(page.ends_with("page") && !page.contains("connection:"), "{page}");
        streams.push(stream);
    }
    streams
}

/// Fails if idle connections can fill a port, if keep-alive ends below the threshold, if an idle
/// connection is closed to make space, or if an upgrade loses its `Connection` header.
#[tokio::test]
async fn only_a_crowded_port_closes_connections_after_a_response() {
    let address = start(20, None).await;
    let mut idle = keep_alive(address, 18).await;
    for request in [REQUEST, "GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n"].repeat(2) {
        let mut stream = send(address, request).await;
        let page = response(&mut stream).await;
        assert!(page.ends_with("page") && page.contains("connection: close\r\n"), "{page}");
        assert_eq!(response(&mut stream).await, "");
    }
    idle[0].write_all(REQUEST.as_bytes()).await.expect("a request");
    let page = response(&mut idle[0]).await;
    assert!(page.ends_with("page") && !page.contains("connection:"), "{page}");

    let mut upgrading = send(address, "GET /upgrade HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let upgrade = response(&mut upgrading).await;
    assert!(upgrade.contains("connection: upgrade\r\n"), "{upgrade}");
}

/// Returns the head of a request that the server rejects without reading its body.
fn rejected_request(headers: &str) -> String {
    format!("POST / HTTP/1.1\r\nHost: a\r\n{headers}\r\n\r\n")
}

/// Fails if a rejection closes the connection while the client is sending the body.
#[tokio::test]
async fn the_body_of_a_rejected_request_is_drained() {
    let address = start(8, None).await;
    let head = rejected_request(&format!("Content-Length: {BODY_BYTES_MAX}"));
    let mut stream = send(address, &head).await;
    stream.write_all(&vec![b'x'; BODY_BYTES_MAX]).await.expect("the server reads the body");
    assert!(response(&mut stream).await.starts_with("HTTP/1.1 405"));
    stream.write_all(REQUEST.as_bytes()).await.expect("a request");
    assert!(response(&mut stream).await.ends_with("page"));
}

/// Fails if the server asks for a body only to discard it, or if it drains more than the limit.
#[tokio::test]
async fn draining_has_limits() {
    let address = start(8, None).await;
    let head = rejected_request("Content-Length: 5\r\nExpect: 100-continue");
    assert!(response(&mut send(address, &head).await).await.starts_with("HTTP/1.1 405"));

    let mut stream = send(address, &rejected_request("Transfer-Encoding: chunked")).await;
    let chunk = format!("{BODY_BYTES_MAX:x}\r\n{}\r\n", "x".repeat(BODY_BYTES_MAX));
    // Together, these chunks far exceed the buffers of the sockets.
    for _ in 0..64 {
        if stream.write_all(chunk.as_bytes()).await.is_err() {
            return;
        }
    }
    panic!("the server has read 64 times the limit");
}

/// Fails if rejected clients can occupy the last connections of a port with their bodies.
#[tokio::test]
async fn a_crowded_port_drains_no_body() {
    let address = start(1, None).await;
    let mut stream = send(address, &rejected_request("Content-Length: 5")).await;
    let rejection = timeout(READ_TIMEOUT, response(&mut stream)).await.expect("no drain");
    assert!(rejection.starts_with("HTTP/1.1 405"), "{rejection}");
}

/// Fails if a connection may stay open for ever before, during or between requests, or if headers
/// may have any size.
#[tokio::test]
async fn headers_have_a_timeout_and_a_size_limit() {
    let address = start(8, None).await;
    let mut streams = [send(address, "GET /").await, send(address, REQUEST).await];
    assert!(response(&mut streams[1]).await.ends_with("page"));
    let mut stalled = send(address, &rejected_request("Content-Length: 5")).await;
    let long = format!("GET / HTTP/1.1\r\nA: {}", "a".repeat(BUFFER_BYTES));
    let refusal = response(&mut send(address, &long).await).await;
    assert!(refusal.starts_with("HTTP/1.1 431") && refusal.contains("too_long"), "{refusal}");
    for stream in &mut streams {
        assert_eq!(response(stream).await, "");
    }
    assert!(response(&mut stalled).await.starts_with("HTTP/1.1 405"));
}

/// Fails if the limit on the number of headers differs from the one in the error.
#[tokio::test]
async fn too_many_headers_are_reported_as_such() {
    let address = start(8, None).await;
    let request = |headers| format!("GET / HTTP/1.1\r\n{}\r\n", "A: a\r\n".repeat(headers));
    assert!(response(&mut send(address, &request(100)).await).await.ends_with("page"));
    let refusal = response(&mut send(address, &request(101)).await).await;
    assert!(refusal.starts_with("HTTP/1.1 431"), "{refusal}");
    assert!(refusal.contains("more than 100 headers"), "{refusal}");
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
async fn half_close_triggers_early_heartbeats() {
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
