//! Streams without a majority, and the burst of reads that follows an outage.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::try_join_all;
use indelible::paxos::NodeId;
use libtest_mimic::Failed;

use super::http_client::{ApiGateway, EventStream};
use super::running;
use crate::support::throttle::Throttle;
use crate::support::{Run, certificates, replace_file};

/// The gateway reaches only one node of three, and that node keeps its connections alive. Fails if
/// the stream does not report the lost majority, if a report moves the stream's position, or if the
/// stream does not recover.
pub(super) async fn streams() -> Result<(), Failed> {
    let mut cluster = running("all", 3).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let mut stream = gateway.http.follow("?from=0").await?;
    let mut lock = gateway.http.stream("/v1/locks/lead").await?;
    lock.event().await?;
    gateway.http.key("1").append("before").await?;
    assert_eq!(stream.event().await?.data["text"], "before");
    let leader = cluster.wait_for_leader().await?;
    let others = [1, 2].map(|step| NodeId((leader.0 + step) % 3));
    others.iter().for_each(|node| cluster.stop(*node));
    until_report(&mut stream, "unavailable").await?;
    while lock.next_of_any_kind().await?.ok_or("the stream has ended")?.name != "unavailable" {}
    others.iter().for_each(|node| cluster.resume(*node));
    until_report(&mut stream, "available").await?;
    gateway.http.retrying().key("2").append("after").await?;
    assert_eq!(stream.event().await?.data["text"], "after");
    gateway.http.retrying().call("PUT /v1/locks/lead/holds/1?ttl_ms=600000").await?.ok();
    while lock.event().await?.data["holder"].is_null() {}
    Ok(())
}

/// Waits for the event with this name. Earlier reports may come first.
async fn until_report(stream: &mut EventStream, name: &str) -> Result<(), Failed> {
    for _ in 0..10 {
        let event = stream.next_of_any_kind().await?.ok_or("the stream has ended")?;
        assert!(event.name.ends_with("available") && event.id.is_empty(), "{event:?}");
        if event.name == name {
            return Ok(());
        }
    }
    Err(format!("the stream has no event `{name}`").into())
}

/// The answers together exceed the node's queue for the gateway's connection. Fails if the node
/// closes that connection, or if a call that waits for its turn gets 503.
pub(super) async fn burst() -> Result<(), Failed> {
    let mut cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let lines = format!("{}\n", "x".repeat(25_000)).repeat(12);
    cluster.command("chat --name=ann").run_with(lines)?.success()?;
    let first = gateway.http.call("GET /v1/lines").await?;
    assert!(first.body.len() > 200_000);
    // The queries arrive together after this pause.
    cluster.stop(NodeId(0));
    let reads = try_join_all((0..80).map(|_| gateway.http.try_send("GET /v1/lines", b"")));
    let resuming = async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        cluster.resume(NodeId(0));
    };
    for answer in tokio::join!(reads, resuming).0? {
        assert!(answer.body == first.body, "{}: {:.200}", answer.status, answer.body);
    }
    let log = cluster.log(NodeId(0));
    assert!(!log.contains("is not reading"), "{log}");
    Ok(())
}

/// Over a link with a round trip of 400 ms, the last calls wait longer for their turn than the
/// timeout of a call. Fails if that wait counts although the cluster answers.
pub(super) async fn long_queue() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    // Short pages would not wait for their turn.
    let lines = format!("{}\n", "x".repeat(25_000)).repeat(12);
    cluster.command("chat --name=ann").run_with(lines)?.success()?;
    let node: SocketAddr = cluster.address(NodeId(0)).parse()?;
    let link = Throttle::between(
        SocketAddr::new(node.ip(), 0),
        node,
        100 << 20,
        Duration::from_millis(200),
    )?;
    let mut remote = cluster.cluster().clone();
    remote.nodes[0].address = link.address().to_string();
    replace_file(cluster.cluster_file(), remote.to_toml())?;
    certificates::name_admin(&cluster.cluster_file())?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    // The handshakes over this link take several round trips.
    gateway.http.retrying().call("GET /v1/lines").await?.ok();
    let reads = (0..240).map(|_| gateway.http.try_send("GET /v1/lines", b""));
    for answer in try_join_all(reads).await? {
        assert_eq!(answer.status, 200, "{:.200}", answer.body);
    }
    Ok(())
}
