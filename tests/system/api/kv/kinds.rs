//! The differences between keys and event topics, and the fate of replaced and deleted values.

use std::fs;

use indelible::paxos::NodeId;
use indelible::services::kv::{Change, Condition, Error, ValueType};
use libtest_mimic::{Failed, Trial};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{kv, open_client};
use crate::api::gaps::cut;
use crate::api::http_client::{ApiGateway, Http};
use crate::api::running;
use crate::support::exit::USAGE;
use crate::support::need::Need::Program;
use crate::support::{Run, TIMEOUT, command, replace_file, test, test_if, until};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("api::kv::key_commands_leave_event_topics_alone", event_topics),
        test("api::kv::an_append_cannot_expose_a_key_to_retention", appends),
        test("api::kv::put_keeps_a_json_value_json", types),
        test("api::kv::an_upload_without_a_type_keeps_a_json_value_json", http_types),
        test("api::kv::the_rust_client_keeps_a_json_value_json", rust_types),
        test("api::kv::reads_without_a_position_omit_replaced_values", replaced_values),
        test_if("api::kv::replaced_values_expire_on_an_idle_node", &[Program("faketime")], expiry),
    ]
}

/// Returns the data of the events in one page.
async fn data(http: &Http, query: &str) -> Result<Value, Failed> {
    let page = http.call(&format!("GET /v1/topics/*/events?{query}")).await?.ok();
    let events = page["events"].as_array().ok_or("a page lacks its events")?;
    Ok(events.iter().map(|event| event["data"].clone()).collect())
}

/// Fails if any interface reads, lists, watches or changes an event topic as a key, if it skips a
/// register, or if `del --topic` cannot delete a topic.
async fn event_topics() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    let client = open_client(&cluster)?;
    http.publish("orders", "1").await?;
    for line in ["get orders", "put orders 2", "del orders"] {
        kv(&cluster, line).run()?.fails(USAGE, "is an event topic")?;
    }
    for (method, body) in [("GET", ""), ("PUT", "2"), ("DELETE", "")] {
        http.send(&format!("{method} /v1/kv/orders"), body).await?.fails("409 not_a_key");
    }
    assert_eq!(client.delete("orders").await, Err(Error::EventTopic("orders".to_owned())));

    let mut watch = client.watch("").await?;
    http.publish("orders", "3").await?;
    http.publish("position?keep=true", "4").await?;
    let change = timeout(TIMEOUT, watch.recv()).await??;
    assert!(matches!(&change, Change::Put(it) if it.key == "position"), "{change:?}");
    assert_eq!(kv(&cluster, "list").run()?.success()?, "position\n");
    assert_eq!(kv(&cluster, "get --prefix").arg("").run()?.success()?, "position 4\n");
    assert_eq!(http.call("GET /v1/kv").await?.ok()["keys"][0]["key"], "position");
    assert_eq!(data(http, "").await?, json!([1, 3, 4]));

    kv(&cluster, "del --topic orders").run()?.success()?;
    assert_eq!(data(http, "").await?, json!([4]));
    Ok(())
}

/// Fails if a key written through either interface accepts a plain append, or refuses a kept one.
async fn appends() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    kv(&cluster, "put a 1").run()?.success()?;
    http.send("PUT /v1/kv/b", "1").await?.expect(204)?;
    for key in ["a", "b"] {
        http.send(&format!("POST /v1/topics/{key}/events"), "2").await?.fails("409 is_key");
    }
    cut(&cluster, http.publish("b?keep=true", "3").await? + 1)?;
    assert_eq!(kv(&cluster, "get --prefix").arg("").run()?.success()?, "a 1\nb 3\n");
    Ok(())
}

/// Fails if `put` changes the type of a key unasked, ignores `--type`, or stores invalid JSON.
async fn types() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    for (line, stored) in [
        ("put a [1]", json!(["[1]"])),
        ("put a [2] --type=json", json!([[2]])),
        ("put a [3]", json!([[3]])),
    ] {
        kv(&cluster, line).run()?.success()?;
        assert_eq!(data(&gateway.http, "").await?, stored, "{line}");
    }
    kv(&cluster, "put a [4").run()?.fails(USAGE, "pass --type text")?;
    kv(&cluster, "put a").run_with("[".repeat(101) + &"]".repeat(101))?.fails(USAGE, "nested")?;
    kv(&cluster, "put b [4 --type=json").run()?.fails(USAGE, "not valid JSON")?;
    assert_eq!(data(&gateway.http, "").await?, json!([[3]]));
    kv(&cluster, "put a [4 --type=text").run()?.success()?;
    assert_eq!(data(&gateway.http, "").await?, json!(["[4"]));
    Ok(())
}

/// Fails if an upload changes the type of a key unasked, ignores a declared type, or stores invalid
/// JSON. Also fails if a retry is rejected because its first copy was sent as text.
async fn http_types() -> Result<(), Failed> {
    const FORM: &str = "Content-Type: application/x-www-form-urlencoded";
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    for (header, value, stored) in [
        (FORM, "[1]", json!(["[1]"])),
        ("Content-Type: application/json", "[2]", json!([[2]])),
        (FORM, "[3]\n", json!([[3]])),
        ("Content-Type: application/octet-stream", "[4]", json!([[4]])),
        ("Accept: */*", "[5]", json!([[5]])),
    ] {
        http.with(header).send("PUT /v1/kv/a", value).await?.expect(204)?;
        assert_eq!(data(http, "").await?, stored, "{header}");
    }
    for invalid in ["[6".to_owned(), "[".repeat(101) + &"]".repeat(101)] {
        let message = http.send("PUT /v1/kv/a", invalid).await?.fails("400 bad_request");
        assert!(message.contains("holds JSON") && message.contains("text/plain"), "{message}");
    }
    assert_eq!(data(http, "").await?, json!([[5]]));

    let keyed = http.key("once");
    let as_text = keyed.with("Content-Type: text/plain");
    as_text.send("PUT /v1/kv/a", "[7]").await?.expect(204)?;
    assert_eq!(data(http, "").await?, json!(["[7]"]));
    http.send("PUT /v1/kv/a", "[8").await?.expect(204)?;
    as_text.send("PUT /v1/kv/a", "[7]").await?.expect(204)?;
    as_text.send("PUT /v1/kv/a", "[9]").await?.fails("422 key_reused");
    // A retry must repeat the request, including its type.
    keyed.send("PUT /v1/kv/a", "[7]").await?.fails("422 key_reused");
    assert_eq!(data(http, "").await?, json!(["[8"]));
    Ok(())
}

/// Fails if `put` changes the type of a key, if `put_as` does not, or if either stores invalid JSON.
async fn rust_types() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let client = open_client(&cluster)?;
    let put_as = |value, value_type| client.put_as("a", value, value_type, Condition::Always);
    let stored = async || Ok::<_, Error>(client.get("a").await?.map(|it| (it.value, it.is_json)));
    client.put("a", "[1]").await?;
    assert_eq!(stored().await?, Some(("[1]".to_owned(), false)));
    put_as("[2]", ValueType::Json).await?;
    client.put("a", "[3]").await?;
    assert_eq!(client.put("a", "[4").await, Err(Error::NotJson));
    assert!(matches!(put_as("[4", ValueType::Json).await, Err(Error::InvalidJson(_))));
    assert_eq!(stored().await?, Some(("[3]".to_owned(), true)));
    put_as("[5]", ValueType::Text).await?;
    assert_eq!(stored().await?, Some(("[5]".to_owned(), false)));
    Ok(())
}

/// Fails if a page or a stream without a position has a replaced value, also in a later query of
/// the gateway, or if an open stream misses one. Also fails if an erased backup has that value.
async fn replaced_values() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    let client = open_client(&cluster)?;
    let mut open = http.stream("/v1/topics/app.*/events").await?;
    assert_eq!(open.event().await?.name, "start");
    client.put("app.a", "first").await?;
    // A node scans less than this in one query.
    for number in 0..8 {
        http.publish("other", &"x".repeat(100 << 10)).await?;
        http.publish("app.events", &number.to_string()).await?;
    }
    for value in ["secret", "current"] {
        client.put("app.b", value).await?;
    }
    kv(&cluster, "del --topic other").run()?.success()?;

    let current = json!(["first", 0, 1, 2, 3, 4, 5, 6, 7, "current"]);
    assert_eq!(data(http, "").await?, current);
    assert_eq!(data(http, "last=10").await?, current);
    let mut newest = http.stream("/v1/topics/app.*/events?last=2").await?;
    let received = [newest.event().await?, newest.event().await?];
    assert_eq!(received.map(|event| event.data["data"].clone()), [json!(7), json!("current")]);
    for _ in 0..9 {
        open.event().await?;
    }
    assert_eq!(open.event().await?.data["data"], "secret");

    cluster.command("backup --to=clean --erase-hidden").run()?.prints(0, "1 replaced values")?;
    let backup = String::from_utf8_lossy(&fs::read(cluster.path("clean"))?).into_owned();
    assert!(backup.contains("current") && !backup.contains("secret"));
    Ok(())
}

/// Fails if the expiry needs a later write, and so does not follow the clock of the node.
async fn expiry() -> Result<(), Failed> {
    let mut cluster = running("all", 1).await?;
    for value in ["secret", "current"] {
        kv(&cluster, &format!("put a {value}")).run()?.success()?;
    }
    cluster.shut_down(NodeId(0)).await?;
    let library = command("faketime", "-f +0 printenv LD_PRELOAD").run()?.success()?;
    let clock = cluster.path("clock");
    fs::write(&clock, "-1h")?;
    let mut node = cluster.node(NodeId(0), "");
    node.env("LD_PRELOAD", library.trim()).env("FAKETIME_TIMESTAMP_FILE", &clock);
    node.env("FAKETIME_NO_CACHE", "1").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    cluster.expect_faults();
    let _node = cluster.spawn(NodeId(0), &mut node)?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = gateway.http.retrying();
    assert_eq!(data(&http, "from=0").await?, json!(["secret", "current"]));
    replace_file(&clock, "+61")?;
    until("the value expires", async || Ok(data(&http, "from=0").await? == json!(["current"])))
        .await
}
