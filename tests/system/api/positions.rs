//! Positions from before a restore, and of an earlier cluster with the same name.

use indelible::cluster::Cluster;
use libtest_mimic::Failed;

use super::http_client::ApiGateway;
use super::running;
use crate::support::{TestCluster, options, until};

/// The second cluster has the name of the first one, and a longer log. Fails if a position of the
/// first log is accepted there, or if a position is refused at another gateway of its own log.
pub(super) async fn another_log() -> Result<(), Failed> {
    let old = running("chat", 3).await?;
    let name = &old.cluster().name;
    let mut new = TestCluster::new(options(1), |it| Cluster { name: name.clone(), ..it })?;
    new.up().await?;
    old.send("one\n")?;
    new.send("one\ntwo\nthree\n")?;
    let first = ApiGateway::start(&old, "").await?;
    let answer = first.http.call("GET /v1/lines").await?;
    let (page, id) = (answer.ok(), first.http.follow("?from=0").await?.event().await?.id);
    let log = page["log"].as_str().ok_or("no log")?;
    assert!(answer.head.contains(&format!("indelible-log: {log}\r")), "{answer:?}");
    assert!(first.http.send("POST /v1/lines", "two").await?.head.contains("indelible-log: "));
    let (next, resume) =
        (format!("GET /v1/lines?from={}&log={log}", page["next"]), format!("Last-Event-ID: {id}"));

    let same = ApiGateway::start(&old, "").await?;
    assert_eq!(same.http.call(&next).await?.ok()["lines"][0]["text"], "two");
    assert_eq!(same.http.with(&resume).follow("").await?.event().await?.data["text"], "two");

    let other = ApiGateway::start(&new, "").await?;
    other.http.call(&next).await?.fails("409 other_log");
    other.http.call(&format!("GET /v1/lines?from={id}")).await?.fails("409 other_log");
    // On a busy machine the check is late, and the refusal is the stream's only event.
    until("the stream is refused", async || match other.http.with(&resume).follow("").await {
        Ok(mut stream) => Ok(stream.event().await?.data["error"] == "other_log"),
        Err(head) => Ok(head.to_string().contains(" 409 ")),
    })
    .await
}
