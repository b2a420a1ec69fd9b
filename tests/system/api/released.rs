//! Tests with an `all` cluster that release 0.3.0 wrote: its stores, its backup, and its API
//! answers in `team.json`.
//!
//! The tests fail if lines, hidden lines, names or polls have a new layout under the same version,
//! or if the API has lost a route or a field.

use std::fs;

use indelible::cluster::Cluster;
use indelible::paxos::NodeId;
use libtest_mimic::Failed;
use serde_json::{Value, json};

use super::http_client::ApiGateway;
use crate::support::released::unpack;
use crate::support::{Run, TestCluster, options};

const NODES: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

pub(super) async fn stores() -> Result<(), Failed> {
    let cluster = without_stores("team")?;
    for node in NODES {
        fs::rename(cluster.path(&format!("team-{}", node.0)), cluster.store(node))?;
    }
    goes_on(cluster).await
}

pub(super) async fn backup() -> Result<(), Failed> {
    let cluster = without_stores("restored")?;
    for node in NODES {
        let restore =
            format!("restore team.backup --id={} --ballast=0 --first-slot=1000000", node.0);
        cluster.on_store(node, &restore).run()?.success()?;
    }
    goes_on(cluster).await
}

/// Returns a cluster of this name, with the released files in its folder.
fn without_stores(name: &str) -> Result<TestCluster, Failed> {
    let named = |it: Cluster| Cluster { name: name.to_owned(), ..it }.with_all_services();
    let mut cluster = TestCluster::new(options(3), named)?;
    unpack("0.3.0", "team", cluster.folder())?;
    NODES.into_iter().try_for_each(|node| cluster.wipe(node))?;
    Ok(cluster)
}

async fn goes_on(mut cluster: TestCluster) -> Result<(), Failed> {
    let recorded: Value = serde_json::from_str(&fs::read_to_string(cluster.path("team.json"))?)?;
    cluster.up().await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    assert!(json!(http.lines(50).await?) == recorded["lines"], "the lines differ");
    assert_eq!(http.call("GET /v1/polls/1").await?.ok(), recorded["closed poll"][1]);
    assert_eq!(http.call("GET /v1/polls/2").await?.ok(), recorded["open poll"][1]);
    let door = http.call("GET /v1/locks/door").await?.ok();
    assert_eq!(door["holder"]["token"], recorded["holder"]["token"]);
    for name in ["ann", "cron"] {
        http.send(&format!("POST /v1/lines?name={name}"), "forged").await?.fails("403 name_taken");
    }
    let document = http.call("GET /v1/openapi.json").await?.ok();
    for (path, methods) in recorded["routes"].as_object().ok_or("no routes")? {
        for method in methods.as_object().ok_or("no methods")?.keys() {
            assert!(document["paths"][path][method].is_object(), "{method} {path}");
        }
    }
    http.append("and on").await?;
    for node in NODES {
        cluster.shut_down(node).await?;
    }
    cluster.command("audit node-0 node-1 node-2").run()?.success().map(drop)
}
