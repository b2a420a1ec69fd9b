//! Readers of topics under cuts and deletions: kept events, positions, and the example consumer.

use std::fs;

use libtest_mimic::Failed;
use serde_json::{Value, json};

use super::http_client::{ApiGateway, Event, EventStream};
use super::python::Installed;
use super::running;
use super::topics::post;
use crate::support::{Run, TestCluster, until};

pub(super) fn cut(cluster: &TestCluster, before: u64) -> Result<(), Failed> {
    cluster.command(&format!("retention --yes --before={before}")).run()?.success().map(drop)
}

fn field(items: &Value, name: &str) -> Value {
    items.as_array().into_iter().flatten().map(|item| item[name].clone()).collect()
}

/// Returns the next event that gives a position from this slot on.
async fn position_from(stream: &mut EventStream, slot: u64) -> Result<Event, Failed> {
    for _ in 0..20 {
        let event = stream.next_or_position().await?.ok_or("the stream has ended")?;
        if event.name == "position" && event.data["next"].as_u64() >= Some(slot) {
            return Ok(event);
        }
    }
    Err("the position does not advance".into())
}

/// Fails if a cut takes a kept value, if a new reader is refused or gets a position that is, if
/// `last` skips topics or changes, or if a truncated topic reads like a whole one.
pub(super) async fn registers() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    let get = async |target: &str| http.call(&format!("GET /v1/topics/{target}")).await;
    let a = http.publish("config.a?keep=true", "1").await?;
    http.publish("config.b?keep=true", "2").await?;
    let expired = http.publish("config.c", "3").await?;
    cut(&cluster, expired + 1)?;

    let page = get("config.*/events?limit=1").await?.ok();
    assert_eq!((field(&page["events"], "data"), &page["truncated"]), (json!([1, 2]), &json!(true)));
    get(&format!("config.*/events?from={}", page["next"])).await?.ok();
    assert_eq!(get("config.a/events?from=0").await?.ok()["truncated"], false);
    assert_eq!(get("config.a/events?last=1").await?.ok()["events"][0]["slot"], a);
    get("config.c/events?from=0").await?.fails("410 gone");
    http.send(&post("config.a?if_last=none"), "9").await?.fails("412 not_last");
    let mut newest = http.stream("/v1/topics/config.*/events?last=9").await?;
    let oldest = newest.event().await?;
    assert_eq!((&oldest.data["data"], oldest.id.as_str()), (&json!(1), ""));
    position_from(&mut newest, expired + 1).await?;

    // The nodes read fewer events from the archive for one answer.
    for number in 10..50 {
        http.publish(&format!("config.d{number}"), "4").await?;
    }
    let last = get("config.*/last").await?.ok();
    let topics = field(&last["events"], "topic");
    assert_eq!(
        json!([topics[1], topics[41], last["after"]]),
        json!(["config.b", "config.d49", null])
    );
    let rest = get("config.*/last?after=config.d48").await?.ok();
    assert_eq!(field(&rest["events"], "topic"), json!(["config.d49"]));
    http.publish("config.a?keep=true", "5").await?;
    let mut watch =
        http.stream(&format!("/v1/topics/config.*/events?from={}", last["next"])).await?;
    assert_eq!(watch.event().await?.data["data"], 5);
    Ok(())
}

/// Fails if a refusal advises a read that skips a kept event, or one that is refused in turn.
pub(super) async fn advice() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    http.append("cut").await?;
    http.publish("config.once?keep=true", "1").await?;
    http.publish("config.twice?keep=true", "2").await?;
    cut(&cluster, http.publish("config.twice?keep=true", "3").await? + 1)?;
    let line = http.append("left").await?;

    let (events, lines) = ("GET /v1/topics/config.*/events", "GET /v1/lines");
    for (request, error) in [
        (format!("{events}?from=0"), "410 gone"),
        (format!("{events}?from=999999"), "409 beyond_end"),
        (format!("{lines}?from={line}&log=abcdef"), "409 other_log"),
    ] {
        let message = http.call(&request).await?.fails(error);
        assert!(message.contains("a page without `from`") && !message.contains("from="));
    }
    for (request, items, name, expected) in
        [(events, "events", "data", json!([1, 3])), (lines, "lines", "text", json!(["left"]))]
    {
        let page = http.call(request).await?.ok();
        assert_eq!(field(&page[items], name), expected);
        http.call(&format!("{request}?from={}", page["next"])).await?.ok();
    }
    Ok(())
}

/// Fails if a deletion ignores a condition or its key, or if a live stream, a resumed one or a page
/// does not tell it.
pub(super) async fn deletions() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    let mut live = http.stream("/v1/topics/order.*/events").await?;
    let start = live.event().await?;
    let last = http.publish("order.1", "1").await?;
    live.event().await?;
    let token = http.call("PUT /v1/locks/l/holds/1?ttl_ms=600000").await?.ok()["token"].clone();
    http.call("DELETE /v1/topics/order.1?if_last=none").await?.fails("412 not_last");
    let fenced = format!("DELETE /v1/topics/order.1?lock=l&token={token}");
    let keyed = http.key("k");
    let first = keyed.call(&format!("{fenced}&if_last={last}")).await?;
    http.call("DELETE /v1/locks/l/holds/1").await?;
    http.publish("order.1", "2").await?;
    http.call(&fenced).await?.fails("412 not_held");
    let retry = keyed.call(&format!("{fenced}&if_last={last}")).await?;

    let deleted = live.event().await?;
    assert_eq!((deleted.name.as_str(), &deleted.data["topic"]), ("deleted", &json!("order.1")));
    let header = format!("indelible-slot: {}\r\n", deleted.data["slot"]);
    assert!([first, retry].iter().all(|it| it.status == 204 && it.head.contains(&header)));
    let resumed = http.with(&format!("Last-Event-ID: {}", start.id));
    assert_eq!(resumed.stream("/v1/topics/order.*/events").await?.event().await?, deleted);
    let page = http.call("GET /v1/topics/order.*/events?from=0").await?.ok();
    assert_eq!(
        json!([page["deleted"], field(&page["events"], "data")]),
        json!([[deleted.data], [2]])
    );
    Ok(())
}

/// Fails if the position of a quiet stream stands still, if the example does not save it or does
/// not begin with the kept events, or if it gives no advice after a real gap.
pub(super) async fn quiet_readers() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    let kept = http.publish("alerts?keep=true", "1").await?;
    cut(&cluster, kept + 1)?;
    let client = Installed::in_folder_of(&cluster)?;
    let consume = || {
        let mut python = client.python("examples/consume.py alerts position");
        python.arg(format!("http://{}", http.address));
        python
    };
    let mut consumer = consume().stdout(fs::File::create(cluster.path("output"))?).start()?;
    let saved =
        || fs::read_to_string(cluster.path("position")).ok()?.split('-').next()?.parse().ok();
    until("the consumer begins", async || Ok(saved().is_some())).await?;
    let mut lines = http.follow("").await?;
    lines.event().await?;
    let other = http.publish("other", "2").await?;
    let position = position_from(&mut lines, other + 1).await?;
    assert_eq!(position.id, position.data["next"].to_string());
    until("the position advances", async || Ok(saved() > Some(other))).await?;
    consumer.kill()?;
    consumer.wait()?;
    let printed: Value = serde_json::from_str(&fs::read_to_string(cluster.path("output"))?)?;
    assert_eq!(printed["slot"], kept);

    let missed = http.publish("alerts", "3").await?;
    cut(&cluster, missed + 1)?;
    http.call(&format!("GET /v1/lines?from={}", position.id)).await?.ok();
    consume().run_async().await?.fails(1, "delete position").map(drop)
}
