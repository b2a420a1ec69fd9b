//! The life of a stream: its first position, and the readers that keep or lose it.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use libtest_mimic::{Failed, Trial};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use tokio::time::sleep;

use super::gaps::cut;
use super::http_client::{ApiGateway, EventStream, Http};
use super::running;
use crate::support::exit::USAGE;
use crate::support::{Run, TIMEOUT, test};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("api::streams::stream_sends_its_position_before_any_event", first_position),
        test("api::streams::a_position_among_kept_events_skips_nothing", kept_events),
        test("api::streams::stalled_readers_are_dropped_and_slow_ones_are_not", progress),
        test("api::streams::stream_limit_is_configurable", limit),
    ]
}

/// Opens a stream, and returns a client that resumes it at its first event, which has this name.
async fn resuming(http: &Http, path: &str, name: &str) -> Result<Http, Failed> {
    let mut stream = http.stream(path).await?;
    loop {
        let first = stream.next_or_position().await?.ok_or("the stream has ended")?;
        if !first.name.ends_with("available") {
            assert_eq!(first.name, name, "{path}");
            return Ok(http.with(&format!("Last-Event-ID: {}", first.id)));
        }
    }
}

async fn next_slots<const N: usize>(mut stream: EventStream) -> Result<[u64; N], Failed> {
    let mut slots = [0; N];
    for slot in &mut slots {
        *slot = stream.event().await?.data["slot"].as_u64().ok_or("no slot")?;
    }
    Ok(slots)
}

/// Fails if a client that reconnects with its first URL before any event skips some.
async fn first_position() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    for route in ["/v1/lines", "/v1/topics/alerts/events"] {
        let append = async || {
            let answer = http.send(&format!("POST {route}"), "hi").await?;
            answer.ok()["slot"].as_u64().ok_or(Failed::from("no slot"))
        };
        let mut clients = Vec::new();
        for (query, name) in [("", "start"), ("?last=1", "position"), ("?since_ms=0", "position")] {
            let path = format!("{route}{query}");
            clients.push((resuming(http, &path, name).await?, path));
        }
        resuming(&http.with("Last-Event-ID:"), route, "start").await?;
        let slots = [append().await?, append().await?];
        // With events to send, the position still comes before them.
        let newest = format!("{route}?last=2");
        clients.push((resuming(http, &newest, "position").await?, newest));
        append().await?;
        for (client, path) in clients {
            assert_eq!(next_slots(client.stream(&path).await?).await?, slots, "{path}");
        }
    }
    Ok(())
}

/// Fails if the first position of a stream of kept events is refused for a loss from before the
/// stream, or if it hides a later loss.
async fn kept_events() -> Result<(), Failed> {
    const PATH: &str = "/v1/topics/config.*/events?last=1";
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    let kept = http.publish("config.a?keep=true", "1").await?;
    cut(&cluster, http.publish("config.b", "2").await? + 1)?;
    let client = resuming(http, PATH, "position").await?;
    let slots = [kept, http.publish("config.c", "3").await?, http.publish("config.c", "4").await?];
    assert_eq!(next_slots(client.stream(PATH).await?).await?, slots);

    cut(&cluster, slots[2])?;
    let refusal = client.call(&format!("GET {PATH}")).await?;
    assert_eq!(
        (refusal.error().as_str(), &refusal.json()["first"]),
        ("410 gone", &json!(slots[2]))
    );
    Ok(())
}

/// Fails if a vanished or a stalled reader keeps its stream, or if a slow one loses it.
async fn progress() -> Result<(), Failed> {
    // The slow reader takes an event in 3 s, and the events exceed the buffers of its socket.
    const EVENT_BYTES: usize = 64 << 10;
    const EVENTS: usize = 100;
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    let data = "x".repeat(EVENT_BYTES);
    try_join_all((0..EVENTS).map(|_| http.publish("jobs", &data))).await?;
    let mut slow = http.stream("/v1/topics/jobs/events?from=0").await?;
    let _stalled = http.stream("/v1/topics/jobs/events?from=0").await?;
    let vanished = http.stream("/v1/topics/quiet/events").await?;
    vanished.vanish()?;

    let (start, mut unread) = (Instant::now(), EVENTS);
    while http.in_use("streams").await? > 1 {
        assert!(start.elapsed() < 2 * TIMEOUT, "a stream is not freed");
        slow.event().await?;
        unread -= 1;
        sleep(Duration::from_secs(3)).await;
    }
    for _ in 0..unread {
        slow.event().await?;
    }
    Ok(())
}

/// Fails if the flag is ignored, or if the connections of the port do not grow with it.
async fn limit() -> Result<(), Failed> {
    const STREAMS: usize = 1100;
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;
    let cluster = running("all", 1).await?;
    cluster.expect_warnings(&["open streams"]);
    let mut without_streams = cluster.offline("web --api=127.0.0.1:0 --api-streams=0");
    without_streams.arg(cluster.cluster_file()).run()?.fails(USAGE, "--api-streams")?;
    let mut many = cluster.offline("web --api=127.0.0.1:0 --api-streams=129");
    let mut few_files = crate::support::command("sh", "-c");
    few_files.args(["ulimit -n 512; exec \"$@\"", "sh"]).wrap(many.arg(cluster.cluster_file()));
    few_files.run_async().await?.fails(USAGE, "allows at most 128 streams")?;

    let gateway = ApiGateway::start(&cluster, &format!("--api-streams={STREAMS}")).await?;
    let http = &gateway.http;
    let mut streams = Vec::new();
    while streams.len() < STREAMS {
        streams.extend(try_join_all((0..100).map(|_| http.follow(""))).await?);
    }
    let refusal = http.with("Accept: text/event-stream").call("GET /v1/lines").await?;
    assert!(refusal.fails("429 limit").contains("--api-streams"));
    // So many streams can overload a busy machine.
    http.retrying().append("calls still have room").await.map(drop)
}
