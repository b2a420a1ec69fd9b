//! Gateways and clients that are cut off from the leader, the majority, or the whole cluster.

use std::fs::{self, File};
use std::net::TcpListener;
use std::time::Duration;

use indelible::internals::tools::local::Options;
use indelible::internals::wire::Order;
use indelible::paxos::NodeId;
use libtest_mimic::Failed;
use serde_json::json;
use tokio::time::timeout;

use super::http_client::{ApiGateway, EventStream};
use super::{running, texts};
use crate::support::{Run, TestCluster, options, replace_file, until};

/// Reads a stream until it has a line with this text.
async fn read_until(stream: &mut EventStream, text: &str) -> Result<(), Failed> {
    while stream.event().await?.data["text"] != text {}
    Ok(())
}

/// Fails if a stream or `chat --follow` stays with a leader that the other members cannot reach.
pub(super) async fn isolated_leader() -> Result<(), Failed> {
    let options = Options { allow_faults: true, ..options(3) };
    let mut cluster = TestCluster::new(options, |cluster| cluster.with_all_services())?;
    cluster.expect_faults();
    cluster.up().await?;
    let (gateway, printed) = (ApiGateway::start(&cluster, "").await?, cluster.path("printed"));
    let mut follow = cluster.command("chat --follow");
    let _chat =
        follow.stdin(std::process::Stdio::null()).stdout(File::create(&printed)?).start()?;
    gateway.http.append("first").await?;
    let mut stream =
        until("a stream", async || Ok(gateway.http.follow("?from=0").await.ok())).await?;
    for text in ["before", "after"] {
        gateway.http.retrying().key(text).append(text).await?;
        read_until(&mut stream, text).await?;
        until(text, async || Ok(fs::read_to_string(&printed)?.contains(text))).await?;
        if text == "before" {
            let leader = cluster.wait_for_leader().await?;
            for other in (0..3).map(NodeId).filter(|node| *node != leader) {
                cluster.order(leader, Order::Lose { to: other, percent: 100 }).await?;
                cluster.order(other, Order::Lose { to: leader, percent: 100 }).await?;
            }
        }
    }
    Ok(())
}

/// Fails if a write, a read, a stream or any call for a hold needs a connection to the leader.
pub(super) async fn unreachable_leader() -> Result<(), Failed> {
    let mut cluster = running("all", 3).await?;
    let leader = cluster.wait_for_leader().await?;
    // The nodes have already read the file. The gateway gets a port that never sends a handshake.
    let silent = TcpListener::bind("127.0.0.1:0")?;
    let file = fs::read_to_string(cluster.cluster_file())?;
    let file = file.replace(cluster.address(leader), &silent.local_addr()?.to_string());
    replace_file(cluster.cluster_file(), file)?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    // Each of the gateway's connections may first wait for the silent port.
    let http = &gateway.http.retrying();

    http.key("k").append("through a follower").await?;
    assert_eq!(texts(&http.lines(10).await?), ["through a follower"]);
    let mut stream = until("a stream", async || Ok(http.follow("?from=0").await.ok())).await?;
    read_until(&mut stream, "through a follower").await?;
    let grant = http.call("PUT /v1/locks/a/holds/1?ttl_ms=600000").await?.ok();
    assert_eq!(http.call("POST /v1/locks/a/holds/1").await?.ok(), grant);
    for hold in [1, 2] {
        assert_eq!(http.call(&format!("DELETE /v1/locks/a/holds/{hold}")).await?.status, 204);
    }
    assert!(http.call("GET /v1/locks/a").await?.ok()["holder"].is_null());
    http.call("PUT /v1/locks/a/holds/1").await?.fails("410 hold_over");
    Ok(())
}

/// Fails if a gateway sends a line, a poll or a request for a lock after its caller has hung up, or
/// if such a request blocks later ones.
pub(super) async fn abandoned_calls() -> Result<(), Failed> {
    let mut cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let (http, hold) = (&gateway.http, "PUT /v1/locks/a/holds/1?ttl_ms=600000");
    http.key("before").append("before").await?;
    cluster.kill(NodeId(0));
    let as_json = http.with("Content-Type: application/json");
    let calls = async {
        tokio::join!(
            http.try_send("POST /v1/lines", b"abandoned"),
            as_json.try_send("POST /v1/polls", br#"{"question":"abandoned?"}"#),
            http.try_send(hold, b""),
        )
    };
    assert!(timeout(Duration::from_secs(1), calls).await.is_err(), "no node answers");
    // The gateway checks five times a second whether a caller has hung up.
    tokio::time::sleep(Duration::from_secs(1)).await;
    http.call("GET /v1/openapi.json").await?.ok();
    cluster.restart(&[NodeId(0)]).await?;

    let http = http.retrying();
    http.key("after").append("after").await?;
    // This sleep outlasts the longest backoff between two connection attempts.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(texts(&http.lines(10).await?), ["before", "after"]);
    http.call("GET /v1/polls/1").await?.fails("404 not_found");
    assert_eq!(http.call("GET /v1/locks").await?.ok()["locks"], json!([]));
    http.call(hold).await?.ok();
    Ok(())
}
