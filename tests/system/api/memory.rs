//! The budget of memory that the answers and streams of a gateway share.

use futures_util::future::try_join_all;
use libtest_mimic::{Failed, Trial};

use super::gaps::cut;
use super::http_client::{Answer, ApiGateway, Http};
use super::running;
use crate::support::processes::peak_memory;
use crate::support::{TestCluster, test, until};

/// The read of a new consumer. It gets all kept events, whatever its limit.
const FIRST_PAGE: &str = "GET /v1/topics/config.*/events?limit=1";

const EVENT_BYTES: usize = 180_000;

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("api::memory::large_responses_share_a_memory_budget", long_answers),
        test("api::memory::unread_responses_delay_only_large_responses", unread_answers),
    ]
}

/// Keeps 3.6 MB of events from before a gap.
async fn keep_events(cluster: &TestCluster, http: &Http) -> Result<(), Failed> {
    for number in 0..20 {
        http.publish(&format!("config.{number}?keep=true"), &"x".repeat(EVENT_BYTES)).await?;
    }
    cut(cluster, http.publish("config.lost", "1").await? + 1)
}

/// Fails if a gateway builds all pages at once, or if a read that is repeated gets another page.
async fn long_answers() -> Result<(), Failed> {
    const READERS: usize = 60;
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    keep_events(&cluster, http).await?;
    let alone = http.call(FIRST_PAGE).await?;
    assert_eq!(alone.ok()["events"].as_array().map(Vec::len), Some(20));
    let (events, _) = alone.body.rsplit_once("\"deleted\"").ok_or("no deletions")?;

    let before = peak_memory(gateway.process.id())?;
    let read = async || {
        // On a busy machine, the queue may stand still for long enough to refuse a read.
        let is_served = |answer: &Answer| !matches!(answer.status, 429 | 503);
        let served = async || Ok(Some(http.call(FIRST_PAGE).await?).filter(is_served));
        assert!(until("a page", served).await?.body.starts_with(events));
        Ok::<_, Failed>(())
    };
    try_join_all((0..READERS).map(|_| read())).await?;
    let growth = peak_memory(gateway.process.id())? - before;
    assert!(growth < 160 << 20, "the gateway has grown by {growth} bytes");
    until("all memory is returned", async || Ok(http.in_use("answer_bytes").await? == 0)).await
}

/// Fails if an answer stops counting before it is sent, if a full budget holds up a write or a
/// short answer, or if a stream skips the events for which it had no room.
async fn unread_answers() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    keep_events(&cluster, http).await?;
    let mut stream = http.stream("/v1/topics/jobs/events").await?;
    stream.event().await?;

    // The budget holds 18 pages.
    let mut unread = Vec::new();
    for _ in 0..18 {
        unread.push(http.begin(FIRST_PAGE, b"").await?);
    }
    // While this read waits, it takes all room that is left.
    let writing = async {
        let is_full = async || Ok(http.in_use("answer_bytes").await? == 64 << 20);
        until("the budget is full", is_full).await?;
        let slot = http.publish("jobs", &"x".repeat(EVENT_BYTES)).await?;
        http.append("short").await?;
        assert_eq!(http.call("GET /v1/lines").await?.ok()["lines"][0]["text"], "short");
        Ok::<_, Failed>(slot)
    };
    let (refusal, slot) = tokio::try_join!(http.call(FIRST_PAGE), writing)?;
    assert!(refusal.fails("429 limit").contains("reading too slowly"));

    drop(unread);
    assert_eq!(stream.event().await?.data["slot"], slot);
    Ok(())
}
