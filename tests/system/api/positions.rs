//! Positions of an earlier cluster with the same name.

use indelible::paxos::NodeId;
use libtest_mimic::Failed;

use super::http_client::ApiGateway;
use super::running;
use crate::support::{Run, until};

/// A new cluster with the same name and a longer log replaces the first one under a live gateway.
/// Fails if an old position is accepted there, or is refused at another gateway of its own log.
pub(super) async fn another_log() -> Result<(), Failed> {
    let mut cluster = running("chat", 3).await?;
    cluster.send("one\n")?;
    let first = ApiGateway::start(&cluster, "").await?;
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

    let nodes = [0, 1, 2].map(NodeId);
    nodes.iter().for_each(|node| cluster.kill(*node));
    for node in nodes {
        cluster.wipe(node)?;
        cluster.on_store(node, &format!("format --id={} --ballast=0", node.0)).run()?.success()?;
    }
    cluster.up().await?;
    cluster.send("one\ntwo\nthree\n")?;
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

/// Fails if a read skips cut lines silently, or if a read without a position is refused.
pub(super) async fn cut_history() -> Result<(), Failed> {
    for service in ["chat", "all"] {
        let cluster = running(service, 1).await?;
        cluster.send("one\ntwo\n")?;
        let gateway = ApiGateway::start(&cluster, "").await?;
        let first = gateway.http.call("GET /v1/lines").await?.ok()["lines"][1]["slot"].clone();
        cluster.command(&format!("retention --before={first}")).run()?.success()?;
        let gone = gateway.http.call("GET /v1/lines?from=0").await?;
        gone.fails("410 gone");
        assert_eq!(gone.json()["first"], first);
        assert_eq!(gateway.http.call("GET /v1/lines").await?.ok()["lines"][0]["text"], "two");
    }
    Ok(())
}
