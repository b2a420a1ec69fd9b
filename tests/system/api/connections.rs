//! Counts the connections that a gateway opens to its nodes.

use std::collections::BTreeSet;
use std::fs;

use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use super::http_client::ApiGateway;
use super::running;
use crate::support::{TestCluster, test, until};

/// The number of calls of each kind.
const CALLS: usize = 40;

/// The number of new connections that those calls may meet. A gateway opens its shared ones on
/// first use, and replaces them if the machine stalls.
const CONNECTIONS_MAX: usize = CALLS / 4;

pub(super) fn tests() -> Vec<Trial> {
    vec![test("api::requests_reuse_cluster_connections", no_call_opens_a_connection)]
}

/// Fails if a route opens a connection for each call. Linux blocks the port of a closed connection
/// for a minute, so such a gateway runs out of ports.
async fn no_call_opens_a_connection() -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    cluster.wait_for_id().await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    let line = http.append("hello").await?;
    let event = http.send("POST /v1/topics/jobs/events", "1").await?.ok()["slot"].as_u64();
    let end = event.ok_or("no slot")?.max(line) + 1;
    until("the gateway is ready", async || Ok(http.call("GET /readyz").await?.status == 200))
        .await?;
    // A `#` stands for the number of the call.
    let calls = [
        ("PUT /v1/locks/job-#/holds/a?ttl_ms=600000".to_owned(), 200),
        ("POST /v1/locks/job-#/holds/a".to_owned(), 200),
        ("PUT /v1/locks/job-#/holds/refused".to_owned(), 409),
        ("PUT /v1/locks/job-#/holds/queued?wait_ms=1".to_owned(), 423),
        ("GET /v1/locks/job-#".to_owned(), 200),
        ("GET /v1/locks".to_owned(), 200),
        ("DELETE /v1/locks/job-#/holds/a".to_owned(), 204),
        ("POST /v1/locks/job-#/holds/a".to_owned(), 410),
        (format!("GET /v1/topics/jobs/events?from={end}"), 200),
        (format!("GET /v1/lines?from={end}"), 200),
        ("GET /v1/lines?last=1".to_owned(), 200),
        ("GET /v1/topics".to_owned(), 200),
        ("GET /readyz".to_owned(), 200),
    ];
    for (request, status) in calls {
        let before = connections(&cluster)?;
        for number in 0..CALLS {
            let answer = http.call(&request.replace('#', &number.to_string())).await?;
            assert_eq!(answer.status, status, "{request}: {}", answer.body);
        }
        let opened = connections(&cluster)?.difference(&before).count();
        assert!(opened <= CONNECTIONS_MAX, "{CALLS} times {request}: {opened} connections");
    }

    // A caller that waits for one event at a time, with a new stream for each.
    let (before, mut from) = (connections(&cluster)?, line + 1);
    for _ in 0..CALLS {
        let mut stream = http.follow(&format!("?from={from}")).await?;
        let slot = http.append("awaited").await?;
        while stream.event().await?.data["slot"] != slot {}
        drop(stream);
        from = http.append("unread").await? + 1;
    }
    let opened = connections(&cluster)?.difference(&before).count();
    assert!(opened <= CONNECTIONS_MAX, "{CALLS} streams: {opened} connections");
    Ok(())
}

/// Returns the callers' addresses of all connections to the node, open or recently closed.
fn connections(cluster: &TestCluster) -> Result<BTreeSet<String>, Failed> {
    let (_, port) = cluster.address(NodeId(0)).rsplit_once(':').ok_or("no port")?;
    let port = format!(":{:04X}", port.parse::<u16>()?);
    let mut callers = BTreeSet::new();
    for row in fs::read_to_string("/proc/net/tcp")?.lines() {
        let mut ends = row.split_whitespace().skip(1);
        // The end that has closed first keeps its row, and that may be either.
        match (ends.next(), ends.next()) {
            (Some(caller), Some(node)) | (Some(node), Some(caller)) if node.ends_with(&port) => {
                callers.insert(caller.to_owned());
            }
            _ => (),
        }
    }
    assert!(callers.len() > 1, "the listener and the gateway have no rows");
    Ok(callers)
}
