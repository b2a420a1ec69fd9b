//! Positions, and the gateways that give them, when the stores or the whole cluster change.

use std::fs;

use indelible::paxos::NodeId;
use libtest_mimic::Failed;

use super::http_client::ApiGateway;
use super::{running, texts};
use crate::support::{Run, replace_file, until};

const NODES: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// A new cluster with the same name and a longer log replaces the first one under a live gateway.
/// Fails if that gateway serves the new cluster or does not say why, if an old position is accepted
/// after its restart, or if a position is refused at another gateway of its own log.
pub(super) async fn another_log() -> Result<(), Failed> {
    let mut cluster = running("chat", 3).await?;
    cluster.send("one\n")?;
    let mut first = ApiGateway::start(&cluster, "").await?;
    let answer = first.http.call("GET /v1/lines").await?;
    let page = answer.ok();
    let log = page["log"].as_str().ok_or("no log")?;
    let mut plain = first.http.follow("?from=0").await?;
    let number: u64 = plain.event().await?.id.parse()?;
    assert_eq!(page["next"], number, "released clients read the id as a number");
    let mut named = first.http.follow(&format!("?from=0&log={log}")).await?;
    let id = named.event().await?.id;
    assert!(answer.head.contains(&format!("indelible-log: {log}\r")), "{answer:?}");
    assert!(first.http.send("POST /v1/lines", "two").await?.head.contains("indelible-log: "));
    // A live event keeps the form of its stream's ids.
    let number: u64 = plain.event().await?.id.parse()?;
    assert!(named.event().await?.id.starts_with(&format!("{number}-")));
    drop((plain, named));
    let (next, resume) =
        (format!("GET /v1/lines?from={}&log={log}", page["next"]), format!("Last-Event-ID: {id}"));

    let same = ApiGateway::start(&cluster, "").await?;
    assert_eq!(same.http.call(&next).await?.ok()["lines"][0]["text"], "two");
    assert_eq!(same.http.with(&resume).follow("").await?.event().await?.data["text"], "two");

    cluster.create_again().await?;
    cluster.send("one\ntwo\nthree\n")?;
    let is_unready = async || {
        Ok(first.http.try_send("GET /readyz", b"").await?.body.contains("different cluster"))
    };
    until("the gateway names the cause", is_unready).await?;
    until("the cause is logged", async || Ok(first.log().contains("first connected to"))).await?;
    let refusal = first.http.try_send("POST /v1/lines", b"stray").await?.fails("503 unavailable");
    assert!(refusal.contains("first connected to"), "{refusal}");

    first.kill_and_restart().await?;
    assert_eq!(texts(&first.http.retrying().lines(10).await?), ["one", "two", "three"]);
    let http = &first.http;
    http.call(&next).await?.fails("409 other_log");
    http.call(&format!("GET /v1/lines?from={id}")).await?.fails("409 other_log");
    // On a busy machine the check is late, and the refusal is the stream's only event.
    until("the stream is refused", async || match http.with(&resume).follow("").await {
        Ok(mut stream) => Ok(stream.event().await?.data["error"] == "other_log"),
        Err(head) => Ok(head.to_string().contains(" 409 ")),
    })
    .await
}

/// Fails if a gateway ignores `--cluster-id`, or the id in its cluster file.
pub(super) async fn expected_id() -> Result<(), Failed> {
    let cluster = running("chat", 1).await?;
    cluster.expect_warnings(&["cluster ID mismatch: the client expects"]);
    let right = format!("--cluster-id={}", cluster.wait_for_id().await?);
    let right = ApiGateway::start(&cluster, &right).await?;
    let wrong = ApiGateway::start(&cluster, &format!("--cluster-id={:032}", 1)).await?;
    let plain = fs::read_to_string(cluster.cluster_file())?;
    replace_file(cluster.cluster_file(), format!("cluster_id = \"{:032}\"\n{plain}", 1))?;
    let wrong_file = ApiGateway::start(&cluster, "").await?;
    replace_file(cluster.cluster_file(), plain)?;
    for gateway in [wrong, wrong_file] {
        let answer = gateway.http.try_send("POST /v1/lines", b"stray").await?;
        let refusal = answer.fails("503 unavailable");
        assert!(refusal.contains("was expected"), "{refusal}");
    }
    right.http.append("one").await?;
    assert_eq!(texts(&right.http.lines(10).await?), ["one"]);
    Ok(())
}

/// Appends a line, and returns the request for all later lines, with the name of the log.
async fn position_after(gateway: &ApiGateway, text: &str) -> Result<String, Failed> {
    gateway.http.append(text).await?;
    let page = gateway.http.call("GET /v1/lines").await?.ok();
    let log = page["log"].as_str().ok_or("no log")?;
    Ok(format!("GET /v1/lines?from={}&log={log}", page["next"]))
}

/// Fails if a position or a running gateway depends on any of the first stores.
pub(super) async fn replaced_stores() -> Result<(), Failed> {
    let mut cluster = running("chat", 3).await?;
    cluster.wait_for_id().await?;
    let first = ApiGateway::start(&cluster, "").await?;
    let position = position_after(&first, "one").await?;
    for node in NODES {
        cluster.wipe(node)?;
        cluster.replace(node)?;
        cluster.wait_for_vote(node).await?;
    }
    cluster.send("two\n")?;
    let second = ApiGateway::start(&cluster, "").await?;
    for gateway in [first, second] {
        assert_eq!(gateway.http.retrying().call(&position).await?.ok()["lines"][0]["text"], "two");
    }
    Ok(())
}

/// Fails if a read skips cut lines silently, or if a read without a position is refused.
pub(super) async fn cut_history() -> Result<(), Failed> {
    for service in ["chat", "all"] {
        let cluster = running(service, 1).await?;
        cluster.send("one\ntwo\n")?;
        let gateway = ApiGateway::start(&cluster, "").await?;
        let first = gateway.http.call("GET /v1/lines").await?.ok()["lines"][1]["slot"].clone();
        cluster.command(&format!("retention --yes --before={first}")).run()?.success()?;
        let gone = gateway.http.call("GET /v1/lines?from=0").await?;
        gone.fails("410 gone");
        assert_eq!(gone.json()["first"], first);
        assert_eq!(gateway.http.call("GET /v1/lines").await?.ok()["lines"][0]["text"], "two");
    }
    Ok(())
}
