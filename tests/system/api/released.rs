//! Tests with the `all` cluster that each release from 0.3.0 on wrote: its stores, its backup, and
//! its API answers in `team.json`. The Python programs of the previous release run with its own
//! client and with today's.
//!
//! The tests fail if lines, hidden lines, names, polls, topics or a cut have a new layout under the
//! same version, or if the API has lost a route or a field.

use std::fs::{self, File};
use std::path::PathBuf;

use indelible::cluster::Cluster;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use serde_json::{Value, json};

use super::clients::PYTHON;
use super::gaps::cut;
use super::http_client::{ApiGateway, Http};
use super::python::Installed;
use super::running;
use crate::support::need::Need;
use crate::support::released::{self, Release, unpack};
use crate::support::{Run, TestCluster, options, test_if, until};

const NODES: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

pub(super) fn tests() -> Vec<Trial> {
    let xz = &[Need::Program("xz")];
    let mut tests = Vec::new();
    for release in released::since("0.3.0") {
        let name = |test| format!("api::released::cluster_of_{}_{test}", release.label());
        tests.push(test_if(&name("resumes"), xz, move || stores(release.version)));
        tests.push(test_if(&name("is_restored"), xz, move || backup(release.version)));
    }
    let (python, previous) = (&[Need::Program(PYTHON)], released::newest());
    tests.extend([
        test_if("api::released::the_released_python_programs_run", python, || {
            python_programs(previous, None)
        }),
        test_if("api::released::the_released_python_client_works", python, || {
            python_programs(previous, Some(previous.python_client()))
        }),
    ]);
    tests
}

/// Fails if the client loses a name, an argument, a field or an error that these programs use.
/// With the path of a released client, fails if the gateway no longer serves that client.
async fn python_programs(
    release: &Release,
    released_client: Option<PathBuf>,
) -> Result<(), Failed> {
    let cluster = running("all", 1).await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    // Python would ignore a missing archive, and import today's client.
    assert!(released_client.as_ref().is_none_or(|path| path.is_file()), "{released_client:?}");
    let client = Installed::in_folder_of(&cluster)?;
    let program = |name: &str, arguments: &[&str]| {
        let mut python = client.python("-B");
        if let Some(path) = &released_client {
            python.env("PYTHONPATH", path);
        }
        python.arg(release.fixture("python").join(name)).args(arguments);
        python.arg(format!("http://{}", http.address));
        python
    };
    program("fenced.py", &["counter.db"]).run_async().await?.prints(0, "the counter is 3")?;

    let mut consume = program("consume.py", &["orders", "position"]);
    let output = cluster.path("output");
    let consumer = consume.stdout(File::create(&output)?).start()?;
    http.publish("orders", "\"tea\"").await?;
    until("the event", async || Ok(fs::read_to_string(&output)?.contains("\"tea\""))).await?;
    http.call("DELETE /v1/topics/orders").await?;
    until("the deletion", async || Ok(fs::read_to_string(&output)?.contains("deleted"))).await?;
    drop(consumer);

    cut(&cluster, http.publish("orders", "\"missed\"").await? + 1)?;
    let resumed = program("consume.py", &["orders", "position"]).run_async().await?;
    resumed.fails(1, "Repair any state that depends on these events").map(drop)
}

/// Returns a stopped cluster with the stores that this release wrote.
pub(super) fn with_stores(version: &str) -> Result<TestCluster, Failed> {
    let cluster = without_stores(version, "team")?;
    for node in NODES {
        fs::rename(cluster.path(&format!("team-{}", node.0)), cluster.store(node))?;
    }
    Ok(cluster)
}

async fn stores(version: &str) -> Result<(), Failed> {
    let mut cluster = with_stores(version)?;
    start_majority(&mut cluster).await?;
    // Releases have a cluster id from 0.5.0 on.
    if let Some(id) = recorded(&cluster)?["id"][0].as_str() {
        cluster.up().await?;
        assert_eq!(cluster.wait_for_id().await?, id);
    }
    goes_on(cluster).await
}

async fn backup(version: &str) -> Result<(), Failed> {
    let mut cluster = without_stores(version, "restored")?;
    for node in NODES {
        let restore =
            format!("restore team.backup --id={} --ballast=0 --first-slot=1000000", node.0);
        cluster.on_store(node, &restore).run()?.success()?;
    }
    start_majority(&mut cluster).await?;
    goes_on(cluster).await
}

/// Starts two members. Fails if the third one keeps them at the service version of the release.
async fn start_majority(cluster: &mut TestCluster) -> Result<(), Failed> {
    cluster.restart(&NODES[..2]).await?;
    let line = "service version 4 is active";
    until(line, async || Ok(cluster.command("status").run_async().await?.out.contains(line))).await
}

/// Returns a cluster of this name, with the released files in its folder.
fn without_stores(version: &str, name: &str) -> Result<TestCluster, Failed> {
    let named = |it: Cluster| Cluster { name: name.to_owned(), ..it }.with_all_services();
    let mut cluster = TestCluster::plaintext(options(3), named)?;
    unpack(version, "team", cluster.folder())?;
    NODES.into_iter().try_for_each(|node| cluster.wipe(node))?;
    Ok(cluster)
}

/// Returns the answers of the release.
fn recorded(cluster: &TestCluster) -> Result<Value, Failed> {
    Ok(serde_json::from_str(&fs::read_to_string(cluster.path("team.json"))?)?)
}

async fn goes_on(mut cluster: TestCluster) -> Result<(), Failed> {
    let recorded = recorded(&cluster)?;
    cluster.up().await?;
    let gateway = ApiGateway::start(&cluster, "").await?;
    let http = &gateway.http;
    assert!(
        json!(http.read_all("/v1/lines", None, 50).await?) == recorded["lines"],
        "the lines differ"
    );
    // Releases have topics and retention from 0.4.0 on.
    if !recorded["topics"].is_null() {
        assert_eq!(http.call("GET /v1/topics").await?.ok()["topics"], recorded["topics"]);
        // From 0.5.0 on, a kept event from below the cut comes first.
        let parts = [&recorded["kept"], &recorded["events"], &recorded["keys"]["history"]];
        let events: Vec<&Value> = parts.into_iter().filter_map(Value::as_array).flatten().collect();
        assert_eq!(json!(http.read_all("/v1/topics/*/events", None, 50).await?), json!(events));
        http.call("GET /v1/lines?from=0").await?.fails("410 gone");
        cluster.command("retention").run()?.prints(0, "--max-bytes 10GB")?;
    }
    // Releases have keys from 0.9.0 on.
    if !recorded["keys"].is_null() {
        check_keys(&cluster, http, &recorded["keys"]).await?;
    }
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

/// Fails if the API or `indelible kv` returns anything other than the release did for its keys.
async fn check_keys(cluster: &TestCluster, http: &Http, recorded: &Value) -> Result<(), Failed> {
    let values = [
        ("app/db/host", "db1"),
        ("app/empty", ""),
        ("app/text", "1.10\r\n\n"),
        ("app/from-cli", "grüße"),
        ("app/json", r#"{"n": 100000000000000000000}"#),
    ];
    let mut lines = vec!["kv list app/".to_owned(), "kv list app/ --json".to_owned()];
    for (key, value) in values {
        assert_eq!(http.call(&format!("GET /v1/kv/{key}")).await?.expect(200)?, value);
        lines.extend([format!("kv get {key}"), format!("kv get {key} --json")]);
    }
    for (line, shown) in lines.iter().zip(recorded["cli"].as_array().ok_or("no output")?) {
        // The recording has normalized the newlines.
        let output = cluster.command(line).run()?.success()?.replace("\r\n", "\n");
        assert_eq!(json!([0, output]), *shown, "{line}");
    }
    Ok(())
}
