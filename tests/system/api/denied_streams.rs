//! Streams of a gateway whose certificate loses the permission to read topics for a while.

use std::fs;

use indelible::cluster::Cluster;
use indelible::paxos::NodeId;
use libtest_mimic::Failed;
use rustix::process::Signal;

use super::http_client::{ApiGateway, EventStream};
use crate::support::exit::FORBIDDEN;
use crate::support::{Run, TestCluster, options, replace_file, until};

const PATH: &str = "/v1/topics/mode/events";

/// Fails if a stream skips the events that its gateway was denied, does not report the denial, or
/// reports a recovery too early. Also fails if the denial stalls a stream of chat messages.
pub(super) async fn run() -> Result<(), Failed> {
    let cluster = TestCluster::plaintext(options(1), Cluster::with_all_services)?;
    cluster.expect_warnings(&["only admins", "no longer an admin"]);
    let members = fs::read_to_string(cluster.cluster_file())?;
    let write_admins = |admins: &str| {
        replace_file(cluster.cluster_file(), format!("{members}\n[tls]\nadmins = [{admins}]\n"))
    };
    write_admins(r#""ops", "gateway""#)?;
    cluster.command("certs make --out certs").run()?.success()?;
    let mut node =
        cluster.spawn(NodeId(0), &mut cluster.node(NodeId(0), "--certs=certs/node-0"))?;
    let by =
        |name: &str, line: &str| cluster.command(&format!("{line} --certs=certs/client-{name}"));
    let put = |value: &str| by("ops", &format!("kv put mode {value} --connect-timeout=60s")).run();
    let mut set_admins = async |admins: &str, read_status| {
        write_admins(admins)?;
        node.signal(Signal::HUP)?;
        let has_reloaded = async || Ok(by("gateway", "kv get mode").run()?.status == read_status);
        until("the node has reloaded its file", has_reloaded).await
    };

    until("keys are available", async || Ok(put("initial")?.status == 0)).await?;
    let gateway = ApiGateway::start(&cluster, "--certs=certs/client-gateway").await?;
    let http = &gateway.http;
    let mut open = http.stream(PATH).await?;
    let mut chat = http.follow("?from=0").await?;
    assert_eq!(open.event().await?.name, "start");
    put("first")?.success()?;
    let first = open.event().await?;
    assert_eq!(first.data["data"], "first");

    set_admins(r#""ops""#, FORBIDDEN).await?;
    put("second")?.success()?;
    let resuming =
        http.with("Accept: text/event-stream").with(&format!("Last-Event-ID: {}", first.id));
    let (response, mut resumed) = resuming.begin(&format!("GET {PATH}"), b"").await?;
    assert!(response.status == 200 && !response.head.contains("indelible-log"), "{response:?}");
    // The feed reports its majority several times meanwhile.
    expect_unavailable(&mut resumed, 4).await?;
    expect_unavailable(&mut open, 1).await?;
    by("ops", "chat --wait=60s").run_with("hello\n")?.success()?;
    assert_eq!(chat.event().await?.data["text"], "hello");

    set_admins(r#""ops", "gateway""#, 0).await?;
    put("third")?.success()?;
    for stream in [&mut open, &mut resumed] {
        assert_eq!(stream.event().await?.data["data"], "second");
        assert_eq!(stream.event().await?.data["data"], "third");
    }
    Ok(())
}

async fn expect_unavailable(stream: &mut EventStream, count: usize) -> Result<(), Failed> {
    for _ in 0..count {
        let event = stream.next_of_any_kind().await?.ok_or("the stream has ended")?;
        assert_eq!((&*event.name, &*event.id), ("unavailable", ""), "{event:?}");
    }
    Ok(())
}
