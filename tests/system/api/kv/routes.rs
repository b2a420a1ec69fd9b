//! `/v1/kv/KEY`: content types, invalid requests, conditions and permissions.

use std::fs;

use libtest_mimic::{Failed, Trial};
use serde_json::json;

use crate::api::http_client::{Answer, ApiGateway};
use crate::api::running;
use crate::support::need::Need::Program;
use crate::support::{Run, command, test, test_if};

const JSON: &str = "Content-Type: application/json";

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("api::kv::values_are_served_as_text_or_json", content_types),
        test("api::kv::invalid_requests_store_nothing", invalid_requests),
        test_if("api::kv::only_whole_uploads_are_stored", &[Program("curl")], uploads),
        test("api::kv::full_store_does_not_ask_for_a_retry", full_store),
        test("api::kv::routes_check_conditions_and_deduplicate_retries", conditions),
        test("api::kv::routes_check_topic_permissions", permissions),
    ]
}

fn slot_of(response: Answer) -> Result<u64, Failed> {
    let slot = response.head.lines().find_map(|line| line.strip_prefix("indelible-slot: "));
    Ok(slot.ok_or_else(|| format!("{response:?}"))?.parse()?)
}

/// Fails if a writer can choose the served type, or if a value is unreadable as a topic's event.
async fn content_types() -> Result<(), Failed> {
    const TEXT: &str = "text/plain; charset=utf-8";
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    for (declared, value, served, event_data) in [
        ("text/html", "<b>hi</b>", TEXT, json!("<b>hi</b>")),
        ("application/octet-stream", "{}", TEXT, json!("{}")),
        ("application/json", " [1.50,\r\n2]\n", "application/json", json!([1.5, 2])),
        ("text/plain", "", TEXT, json!("")),
    ] {
        let writer = http.with(&format!("Content-Type: {declared}"));
        writer.send("PUT /v1/kv/a/b", value).await?.expect(204)?;
        let response = http.call("GET /v1/kv/a%2Fb").await?;
        assert!(response.head.contains(&format!("content-type: {served}\r")), "{response:?}");
        assert_eq!(response.body, value);
        let last = http.call("GET /v1/topics/a%2Fb/last").await?.ok();
        assert_eq!(last["events"][0]["data"], event_data);
    }
    Ok(())
}

/// Fails if an invalid key or value is accepted, or if the rules for keys also restrict topics.
async fn invalid_requests() -> Result<(), Failed> {
    const BAD: &str = "400 bad_request";
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    let text = http.with("Content-Type: text/plain");
    let long_key = "k".repeat(129);
    for key in ["", "/a", "a/", "a//b", ".", "a/../b", "%2E%2E", "a*", "a,b", "%ff", &long_key] {
        for method in ["PUT", "GET", "DELETE"] {
            let response = text.call(&format!("{method} /v1/kv/{key}")).await?;
            assert_eq!(response.error(), BAD, "{method} {key}");
        }
    }
    let deep_json = "[".repeat(101) + &"]".repeat(101);
    let huge = vec![b'x'; 2 << 20];
    let cases: [(&str, &[u8], &str, &str); 9] = [
        ("Content-Type: application/x-www-form-urlencoded", b"", BAD, "text/plain"),
        ("Accept: */*", b"", BAD, "is empty"),
        ("Content-Type: text/plain; charset=latin1", b"caf\xe9", BAD, "base64"),
        ("Content-Type: text/plain", &huge[..=190 << 10], "413 too_long", "190 KiB"),
        ("Content-Type: text/plain", &huge, "413 too_long", "190 KiB"),
        ("Content-Encoding: gzip", b"1", "415 unsupported_type", "uncompressed"),
        ("If-None-Match: *", b"1", BAD, "if_last"),
        (JSON, b"{a", BAD, "invalid JSON"),
        (JSON, deep_json.as_bytes(), BAD, "nested"),
    ];
    for (header, body, error, cause) in cases {
        let message = http.with(header).send("PUT /v1/kv/a", body).await?.fails(error);
        assert!(message.contains(cause), "{header}: {message}");
    }
    assert!(http.send("PUT /v1/kv//app/host", "1").await?.fails(BAD).contains("leading slash"));
    http.send("PUT /v1/kv/a?cas=0", "1").await?.fails(BAD);
    assert_eq!(http.call("GET /v1/topics").await?.ok()["topics"], json!([]));

    http.send("PUT /v1/kv/.a/...", "1").await?.expect(204)?;
    http.publish("a%2F%2F..", "1").await.map(drop)
}

/// Fails if a fragment replaces a value, or if a range that covers the whole value is rejected.
async fn uploads() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    let file = cluster.path("upload");
    for (content, source) in [("", "upload"), ("piped", "-"), ("0123456789", "upload")] {
        fs::write(&file, content)?;
        let line = format!(
            "-fsS -H Content-Type:text/plain -C - -T {source} http://{}/v1/kv/a",
            http.address
        );
        let mut curl = command("curl", &line);
        curl.current_dir(cluster.folder()).env("no_proxy", "*").run_with(content)?.success()?;
        assert_eq!(http.call("GET /v1/kv/a").await?.expect(200)?, content);
    }
    for range in ["bytes 5-9/10", "bytes 0-4/10", "bytes 0-9/10", "bytes 0-4/*", "bytes */5", "5"] {
        let partial = http.with(&format!("Content-Range: {range}"));
        let response = partial.send("PUT /v1/kv/a", "56789").await?;
        assert!(response.fails("400 bad_request").contains("Content-Range"), "{range}");
    }
    assert_eq!(http.call("GET /v1/kv/a").await?.expect(200)?, "0123456789");
    Ok(())
}

/// Fails if a full store tells clients to retry, or changes its released status and code.
async fn full_store() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let value = "x".repeat(190 << 10);
    for number in 0..(4 << 20) / value.len() {
        gateway.http.send(&format!("PUT /v1/kv/{number}"), &value).await?.expect(204)?;
    }
    for request in ["PUT /v1/kv/more", "POST /v1/topics/more/events?keep=true"] {
        let response = gateway.http.send(request, &value).await?;
        assert!(response.fails("429 limit").contains("4 MiB"));
        assert!(!response.head.contains("retry-after"), "{response:?}");
    }
    Ok(())
}

/// Fails if a route ignores a condition, an idempotency key or a sequence number.
async fn conditions() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http.with("Content-Type: text/plain");
    let create = async || slot_of(http.key("k").send("PUT /v1/kv/a?if_last=none", "1").await?);
    let slot = create().await?;
    assert_eq!(create().await?, slot);
    for method in ["PUT", "DELETE"] {
        let request = |query| format!("{method} /v1/kv/a?{query}");
        http.call(&request("if_last=none")).await?.fails("412 not_last");
        http.call(&request("lock=door&token=1")).await?.fails("412 not_held");
        http.call(&request("producer=p&seq=2")).await?.fails("409 out_of_sequence");
        http.key("k").call(&request("")).await?.fails("422 key_reused");
    }
    assert_eq!(slot_of(http.call("GET /v1/kv/a").await?)?, slot);
    assert!(slot_of(http.call(&format!("DELETE /v1/kv/a?if_last={slot}")).await?)? > slot);
    http.call("GET /v1/kv/a").await?.fails("404 no_key");
    http.call("DELETE /v1/kv/a").await?.expect(204).map(drop)
}

/// Fails if the routes bypass the permissions of a token.
async fn permissions() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let secret = |name: &str| format!("{name}-0123456789abcdef");
    let tokens = [
        ("writer", "write"),
        ("reader", "read"),
        ("other", "topic:other/*"),
        ("app", "topic:app/*"),
    ];
    let lines = tokens.map(|(name, rights)| format!("{name} {} {rights}\n", secret(name)));
    fs::write(cluster.path("tokens"), lines.concat())?;
    let gateway = ApiGateway::start(&cluster, "--tokens=tokens").await?;
    for (name, statuses) in [
        ("writer", [204, 403, 403]),
        ("reader", [403, 200, 403]),
        ("other", [403, 403, 403]),
        ("unknown", [401, 401, 401]),
        ("app", [204, 200, 204]),
    ] {
        let http = gateway.http.bearer(&secret(name)).with("Content-Type: text/plain");
        for (method, status) in ["PUT", "GET", "DELETE"].into_iter().zip(statuses) {
            let response = http.call(&format!("{method} /v1/kv/app/a")).await?;
            assert_eq!(response.status, status, "{method} as {name}");
        }
    }
    gateway.http.bearer(&secret("writer")).call("GET /v1/kv").await?.fails("403 forbidden");
    Ok(())
}
