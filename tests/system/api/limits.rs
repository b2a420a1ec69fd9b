//! Full disks and a full table of locks, as pages, programs and terminals see them.

use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::Failed;
use serde_json::{Value, json};
use tokio::time::timeout;
use tokio_tungstenite::connect_async;
use tokio_tungstenite::tungstenite::Message;

use super::http_client::{ApiGateway, Http};
use super::{formatted, running};
use crate::support::exit::DISK;
use crate::support::small_disk::SmallDisk;
use crate::support::{Run, TIMEOUT, until};

/// The write-ahead log of long lines takes up to half of this size, and no cut frees that.
const DISK_MEBIBYTES: u64 = 192;

/// The free space of a disk that stays short, although sled's file may shrink by 24 MiB.
const SHORT_MEBIBYTES: u64 = 20;

const LINE_BYTES: usize = 100 << 10;

/// Fails if a node runs out of space, if a refusal ends a session or passes for an acknowledgement,
/// if anything but new lines and polls is refused, or if lines stay refused after a cut.
pub(super) async fn full_disks() -> Result<(), Failed> {
    let (mut cluster, ports) = (formatted("all", 3)?, Ports::reserve(1)?);
    cluster.expect_faults();
    let disks = SmallDisk::for_each_store(&mut cluster, DISK_MEBIBYTES)?;
    cluster.set_election(Duration::from_secs(2))?;
    cluster.up().await?;
    let page = format!("--listen=127.0.0.1:{}", ports.port(0));
    let gateway = ApiGateway::start(&cluster, &page).await?;
    // Filling three disks can stall the members. A line that is added twice only fills them sooner.
    let http = &gateway.http.retrying();
    let keyed = http.key("first").append("first").await?;

    let (line, mut count) = ("x".repeat(LINE_BYTES), 0);
    let refused = loop {
        let answer = http.send("POST /v1/lines", &line).await?;
        if answer.status != 200 {
            break answer;
        }
        count += 1;
        assert!(count * LINE_BYTES as u64 <= DISK_MEBIBYTES << 20, "the disks never fill");
        if count % 20 == 0 {
            lock_and_read(http, count, keyed).await?;
        }
    };
    assert!(refused.fails("507 storage_full").contains("indelible retention"));
    assert!(count > 100, "only {count} lines fit");

    for disk in &disks {
        disk.fill_until(SHORT_MEBIBYTES)?;
    }
    let is_refused = async || Ok(http.send("POST /v1/lines", "more").await?.status == 507);
    until("lines are refused", is_refused).await?;
    for round in 1..=20 {
        http.send("POST /v1/lines", &line).await?.fails("507 storage_full");
        lock_and_read(http, 10_000 + round, keyed).await?;
    }
    http.send("POST /v1/polls", r#"{"question":"Go?"}"#).await?.fails("507 storage_full");
    assert_eq!(http.key("first").append("first").await?, keyed, "a retry gets its first reply");
    cluster.command("chat --name=ann --tail=0").run_with("lost\n")?.fails(DISK, "almost full")?;
    page_is_refused(ports.port(0)).await?;
    let leader = cluster.wait_for_leader().await?;
    cluster.wait_for_log(leader, "Low on disk space: node").await?;

    cluster.command("retention --yes --max-bytes=2MB").run_async().await?.success()?;
    let is_taken = async || Ok(http.send("POST /v1/lines", "again").await?.status == 200);
    until("lines are taken again", is_taken).await?;
    lock_and_read(http, 20_000, http.append("last").await?).await?;
    assert_eq!(cluster.alive(), [0, 1, 2].map(NodeId));
    Ok(())
}

/// Takes and releases a lock, and reads the line in a slot.
async fn lock_and_read(http: &Http, id: u64, slot: u64) -> Result<(), Failed> {
    http.call(&format!("PUT /v1/locks/door/holds/{id}?ttl_ms=60000")).await?.ok();
    assert_eq!(http.call(&format!("DELETE /v1/locks/door/holds/{id}")).await?.status, 204);
    let page = http.call(&format!("GET /v1/lines?from={slot}&limit=1")).await?.ok();
    assert_eq!(page["lines"][0]["slot"], slot);
    Ok(())
}

/// Sends two lines from a page, and checks that each gets the reason for its refusal.
async fn page_is_refused(port: u16) -> Result<(), Failed> {
    let (mut socket, _) = connect_async(format!("ws://127.0.0.1:{port}/socket")).await?;
    let mut call = async |message: Value, kind: &str| {
        socket.send(Message::text(message.to_string())).await?;
        while let Some(frame) = timeout(TIMEOUT, socket.next()).await? {
            let answer: Value = serde_json::from_slice(&frame?.into_data()).unwrap_or_default();
            assert!(answer.get("taken").is_none(), "{answer}");
            if let Some(value) = answer.get(kind) {
                return Ok(value.clone());
            }
        }
        Err::<Value, Failed>(format!("no answer to {message}").into())
    };
    let (session, secret) = (format!("{:032x}", 1), "0123456789abcdef".repeat(2));
    let hello = json!({"page": 1, "session": session, "secret": secret, "name": ""});
    call(json!({ "hello": hello }), "you").await?;
    assert_eq!(call(json!({ "name": "kim" }), "you").await?["name"], "kim");
    for number in [1, 2] {
        let refused = call(json!({ "say": [number, "kim", "lost"] }), "refused").await?;
        assert!(refused[0] == number && refused.to_string().contains("almost full"), "{refused}");
    }
    Ok(())
}

/// Fails if locks have no total limit, if a full table refuses a renewal or a release, or if a
/// release gives no room.
pub(super) async fn locks() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let call = async |method: &str, hold: u32, query: &str| {
        let names: Vec<String> = (0..32).map(|at| format!("{hold:0>500}{at:0>473}")).collect();
        let names = names.join(",");
        gateway.http.call(&format!("{method} /v1/locks/{names}/holds/1{query}")).await
    };
    // A hold counts 32 * (973 + 3 + 48) bytes, so 8 MiB have room for 256.
    for hold in 0..256 {
        call("PUT", hold, "?ttl_ms=600000").await?.ok();
    }
    assert!(call("PUT", 256, "").await?.fails("429 limit").contains("indelible lock ls"));
    cluster.command("lock one --ttl 10s --label api").run()?.fails(DISK, "lock table is full")?;
    call("POST", 0, "").await?.ok();
    assert_eq!(call("DELETE", 0, "").await?.status, 204);
    call("PUT", 257, "").await?.ok();
    // The table is full again, but has a reserve for other callers.
    cluster.command("lock one --ttl 10s --label ann").run()?.success()?;
    Ok(())
}
