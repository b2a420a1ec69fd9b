//! Topics through a gateway: data, reads, conditions, producers, rights, deadlines and the manual.

use std::fs::{self, File};

use libtest_mimic::Failed;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::http_client::{ApiGateway, Http};
use super::python::Installed;
use super::{running, texts};
use crate::support::{Run, until};

const JSON: &str = "Content-Type: application/json";

impl Http {
    /// Appends an event, and returns its slot. The target is a topic, perhaps with a query.
    pub(super) async fn publish(&self, target: &str, body: &str) -> Result<u64, Failed> {
        Ok(self.send(&post(target), body).await?.ok()["slot"].as_u64().ok_or("no slot")?)
    }

    /// Reads all events of these topics.
    pub(super) async fn events(&self, names: &str) -> Result<Vec<Value>, Failed> {
        self.read_all(&format!("/v1/topics/{names}/events"), None, 100).await
    }

    /// Returns the data of the events in one page.
    async fn data(&self, names: &str, query: &str) -> Result<Value, Failed> {
        let page = self.call(&format!("GET /v1/topics/{names}/events?{query}")).await?.ok();
        Ok(page["events"]
            .as_array()
            .ok_or("no events")?
            .iter()
            .map(|it| it["data"].clone())
            .collect())
    }
}

/// Returns the request that appends to a topic, perhaps with a query.
pub(super) fn post(target: &str) -> String {
    let (topic, query) = target.split_once('?').unwrap_or((target, ""));
    format!("POST /v1/topics/{topic}/events?{query}")
}

/// Fails if JSON is re-encoded, if a read has events of other topics or lacks some, if `last` or
/// `since_ms` is off by one, or if an event shows as a line.
pub(super) async fn reads() -> Result<(), Failed> {
    const EXACT: &str = "{\"z\": 123456789012345678901234567890,\n \"a\": 1.10, \"a\": 1e999}";
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    let mut stream = http.stream("/v1/topics/app.*,jobs%2Fa/events").await?;
    assert_eq!(stream.event().await?.name, "start");
    http.with(JSON).publish("exact", EXACT).await?;
    assert!(http.call("GET /v1/topics/exact/events").await?.body.contains(EXACT));
    let sent = [
        ("app.a", "", "{\n\"n\": 1}\n", json!({ "n": 1 })),
        ("app.b", "Content-Type: text/plain", "2\r3\r\n\n", json!("2\r3\r\n\n")),
        ("jobs%2Fa", "", "[INFO] \"three\"\r\n", json!("[INFO] \"three\"")),
        ("app.a", JSON, "null", json!(null)),
    ];
    let mut events = Vec::new();
    for (topic, header, body, data) in &sent {
        // The sleep gives each event and its line a time of their own.
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        let client = if header.is_empty() { http.clone() } else { http.with(header) };
        let slot = client.publish(topic, body).await?;
        http.append(&format!("line {}", events.len())).await?;
        for _ in 0..3 {
            http.publish("app", &"x".repeat(190 << 10)).await?;
        }
        let event = stream.event().await?;
        assert_eq!(json!([event.data["slot"], event.data["data"]]), json!([slot, data]));
        events.push(event);
    }
    let all: Vec<_> = events.iter().map(|event| event.data.clone()).collect();
    assert_eq!(http.events("jobs%2Fa,app.*").await?, all);
    assert_eq!(json!([all[2]["topic"], all[2]["sender"]]), json!(["jobs/a", "api"]));
    let since = format!("since_ms={}", all[1]["time_ms"]);
    assert_eq!(http.data("app.*", "last=2").await?, json!(["2\r3\r\n\n", null]));
    assert_eq!(http.data("app.*", "last=9&limit=1").await?, json!([{ "n": 1 }]));
    assert_eq!(http.data("app.*", &since).await?, json!(["2\r3\r\n\n", null]));
    assert_eq!(http.data("app.*,none", "since_ms=99999999999999").await?, json!([]));
    for query in ["last=3", &since] {
        let page = http.call(&format!("GET /v1/lines?{query}")).await?.ok();
        let lines = page["lines"].as_array().ok_or("no lines")?;
        assert_eq!(texts(lines), ["line 1", "line 2", "line 3"], "{query}");
    }
    let newest = "/v1/topics/app.*/events?last=2";
    assert_eq!(http.stream(newest).await?.event().await?, events[1]);
    let resumed = http.with(&format!("Last-Event-ID: {}", events[1].id));
    assert_eq!(resumed.stream(newest).await?.event().await?, events[3]);
    assert_eq!(http.lines(10).await?.len(), 4);
    assert_eq!(cluster.send("last\n")?.lines().count(), 5);

    assert_eq!(http.call("DELETE /v1/topics/app.a").await?.status, 204);
    let topics =
        json!({ "topics": [{ "name": "app.b", "last_slot": all[1]["slot"] }], "next": null });
    assert_eq!(http.call("GET /v1/topics?prefix=app.").await?.ok(), topics);
    assert_eq!(http.data("app.*", "").await?, json!(["2\r3\r\n\n"]));
    Ok(())
}

/// Fails if bad input or a false condition adds an event, if a refusal lacks the value that a
/// program needs to go on, or if a retry is judged by its conditions.
pub(super) async fn refusals() -> Result<(), Failed> {
    const BAD: &str = "400 bad_request";
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let (http, long, deep) =
        (&gateway.http, "x".repeat((190 << 10) + 1), "[".repeat(101) + &"]".repeat(101));
    for (target, body) in [("a*", "1"), ("a,b", "1"), ("a", ""), ("a", "{\"n\":"), ("a", &deep)] {
        http.send(&post(target), body).await?.fails(BAD);
    }
    for query in [
        "if_last=x",
        "if_last=",
        "lock=l",
        "token=1",
        "lock=l,m&token=1",
        "seq=1",
        "producer=p&seq=0",
    ] {
        http.send(&post(&format!("a?{query}")), "1").await?.fails(BAD);
    }
    for target in ["a/events?last=0", "a/events?last=1&from=0", "a*b/events", "a,/events"] {
        http.call(&format!("GET /v1/topics/{target}")).await?.fails(BAD);
    }
    http.key("k").send(&post("a?producer=p&seq=1"), "1").await?.fails(BAD);
    http.send(&post("a"), &long).await?.fails("413 too_long");
    http.call("GET /v1/topics/a/events?from=999").await?.fails("409 beyond_end");

    let refused = async |target: &str, error: &str, field: &str| {
        let answer = http.send(&post(target), "0").await?;
        answer.fails(error);
        Ok::<_, Failed>(answer.json().get(field).cloned())
    };
    assert_eq!(refused("a?if_last=0", "412 not_last", "last_slot").await?, Some(json!(null)));
    let first = http.key("k").publish("a?if_last=none", "1").await?;
    assert_eq!(http.key("k").publish("a?if_last=none", "1").await?, first);
    assert_eq!(refused("a?if_last=none", "412 not_last", "last_slot").await?, Some(json!(first)));
    let token = http.call("PUT /v1/locks/l/holds/1?ttl_ms=600000").await?.ok()["token"].clone();
    let fenced = format!("a?lock=l&token={token}");
    let both = format!("{fenced}&if_last={first}&producer=p&seq=1");
    let second = http.publish(&both, "2").await?;
    http.call("DELETE /v1/locks/l/holds/1").await?;
    assert_eq!(http.publish(&both, "2").await?, second);
    assert_eq!(refused(&fenced, "412 not_held", "last_slot").await?, Some(json!(second)));
    refused(&both, "422 key_reused", "").await?;
    assert_eq!(
        refused("a?producer=p&seq=3", "409 out_of_sequence", "last_seq").await?,
        Some(json!(1))
    );
    http.publish("a?producer=p&seq=1&name=other", "3").await?;
    assert_eq!(http.data("*", "").await?, json!([1, 2, 3]));

    cluster.command(&format!("retention --yes --before={second}")).run()?.success()?;
    let answer = http.call(&format!("GET /v1/topics/a/events?from={first}")).await?;
    assert_eq!((answer.status, &answer.json()["first"]), (410, &json!(second)));
    assert_eq!(http.call("GET /v1/topics/a/events?since_ms=1").await?.status, 410);
    assert_eq!(http.data("a", "").await?, json!([2, 3]));
    Ok(())
}

/// Fails if a token reads, lists, writes or deletes a topic outside its rights.
pub(super) async fn rights() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let tokens = "all secret-1-of-a-bot\nhook secret-2-of-a-bot write topic:app.*\nboard secret-3-of-a-bot read topic:app.*\n";
    fs::write(cluster.path("tokens"), tokens)?;
    let gateway = ApiGateway::start(&cluster, "--tokens=tokens").await?;
    let [all, hook, board] = ["secret-1-of-a-bot", "secret-2-of-a-bot", "secret-3-of-a-bot"]
        .map(|it| gateway.http.bearer(it));
    all.publish("other", "1").await?;
    let slot = hook.publish("app.a", "2").await?;
    let forbidden = [
        (&hook, "POST /v1/topics/other/events"),
        (&hook, "GET /v1/topics/app.a/events"),
        (&hook, "GET /v1/topics"),
        (&hook, "DELETE /v1/topics/app.a"),
        (&board, "POST /v1/topics/app.a/events"),
        (&board, "DELETE /v1/topics/app.a"),
        (&board, "GET /v1/topics/app.a,other/events"),
        (&board, "GET /v1/topics/app*/events"),
        (&board, "GET /v1/topics/app*/last"),
    ];
    for (client, request) in forbidden {
        let body = if request.starts_with("POST") { "3" } else { "" };
        client.send(request, body).await?.fails("403 forbidden");
    }
    let listed = board.call("GET /v1/topics").await?.ok();
    assert_eq!(listed["topics"], json!([{ "name": "app.a", "last_slot": slot }]));
    assert_eq!(board.events("app.*").await?[0]["sender"], "hook");
    Ok(())
}

/// Fails if the manual's consumer skips or repeats an event when it or its gateway is restarted.
pub(super) async fn manual() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let mut gateway = ApiGateway::start(&cluster, "").await?;
    gateway.http.publish("orders", r#"{"id": 17}"#).await?;

    let client = Installed::in_folder_of(&cluster)?;
    let address = gateway.http.address.clone();
    let (output, position) = (cluster.path("output"), cluster.path("orders.position"));
    let start = || {
        let output = File::options().create(true).append(true).open(&output)?;
        client.example("consume.py", &address)?.stdout(output).start()
    };
    let (mut consumer, http) = (start()?, gateway.http.clone());
    for number in 0..3 {
        match number {
            1 => gateway.kill_and_restart().await?,
            2 => consumer.signal(Signal::KILL)?,
            _ => (),
        }
        let next = http.publish("orders", &format!("{{\"id\": {number}}}")).await? + 1;
        if number == 2 {
            consumer = start()?;
        }
        let is_saved =
            |saved: String| saved.split('-').next().and_then(|it| it.parse().ok()) >= Some(next);
        until("the position", async || Ok(fs::read_to_string(&position).is_ok_and(is_saved)))
            .await?;
    }
    let consumed = fs::read_to_string(&output)?;
    let consumed: Vec<Value> =
        consumed.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    assert_eq!(consumed, http.events("orders").await?);
    Ok(())
}
