//! Keys, registers and event topics in a cluster that mixes this release and the previous one.
//!
//! The rolling upgrade starts from the stores of release 0.10.0, and one member is down. The
//! cluster therefore stays at service version 3 until a node of this release leads.

use std::path::Path;

use indelible::client::Probe;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use serde_json::Value;

use super::{kv, open_client};
use crate::api::http_client::{ApiGateway, Http};
use crate::api::released::with_stores;
use crate::support::need::Need::{Program, Released};
use crate::support::released::{self, command_on};
use crate::support::{PROGRAM, Run, TIMEOUT, TestCluster, exit, test_if, until};

const NODES: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

pub(super) fn tests() -> Vec<Trial> {
    let name = "api::kv::values_and_events_survive_a_rolling_upgrade";
    let hashes = "api::kv::both_releases_hash_overwritten_keys_alike";
    vec![
        test_if(name, &[Program("xz"), Released(released::newest())], rolling_upgrade),
        test_if(hashes, &[Released(released::newest())], same_hashes),
    ]
}

/// The commands and a gateway of one release.
struct Clients {
    program: &'static str,
    http: Http,
    _gateway: ApiGateway,
}

/// Fails if a new client waits for version 4, if a member that is down prevents that version, if
/// the members diverge, or if the upgrade, a later put or a backup loses a value or an event that
/// was written before version 4.
async fn rolling_upgrade() -> Result<(), Failed> {
    let previous = released::newest().program;
    let mut cluster = with_stores("0.10.0")?;
    cluster.expect_faults();
    for node in NODES {
        cluster.set_program_of(node, Path::new(previous));
        cluster.set_flags_of(node, &["--snapshot-every=5"]);
    }
    cluster.restart(&NODES[..2]).await?;
    wait_for_version(&cluster, 3).await?;
    let old = Clients::start(&cluster, previous).await?;
    let new = Clients::start(&cluster, *PROGRAM).await?;

    let mut written = Vec::new();
    for _ in 0..2 {
        old.write(&cluster, &mut written).await?;
    }
    kv(&cluster, "put up.early 1").run()?.fails(exit::CONFIG, "newer service version")?;
    command_on(previous, &cluster, "backup --to=previous.backup").run()?.success()?;
    for &node in &NODES[..2] {
        cluster.shut_down(node).await?;
        cluster.set_program_of(node, Path::new(*PROGRAM));
        cluster.restart(&[node]).await?;
    }
    wait_for_version(&cluster, 4).await?;
    // The last member still runs the previous release.
    cluster.up().await?;
    let before_version_4 = written.clone();
    new.write(&cluster, &mut written).await?;

    // Of the values of this key, only those that version 4 has written and replaced are gone.
    written.pop();
    kv(&cluster, "put up.command replaced").run()?.success()?;
    kv(&cluster, "put up.command current").run()?.success()?;
    written.push("current".to_owned());
    for clients in [&old, &new] {
        assert_eq!(history(&clients.http).await?, written);
    }
    let keys = kv(&cluster, "list up.").run()?.success()?;
    assert_eq!(keys, "up.command\nup.position\nup.register\nup.route\n");
    cluster.command("backup --to=erased.backup --erase-hidden").run()?.success()?;
    cluster.command("verify").run_async().await?.success()?;

    assert_eq!(restored_history(&cluster.path("previous.backup")).await?, before_version_4);
    assert_eq!(restored_history(&cluster.path("erased.backup")).await?, written);
    Ok(())
}

/// Fails if a row that is overwritten or removed leaves a different state hash than it does in the
/// previous release. The hashes are incremental from the first comparison on.
async fn same_hashes() -> Result<(), Failed> {
    let mut cluster = TestCluster::formatted(3)?;
    cluster.set_program_of(NODES[0], Path::new(released::newest().program));
    cluster.up().await?;
    wait_for_version(&cluster, 4).await?;
    let client = open_client(&cluster)?;
    for bytes in [1, 4096, 256, 4096, 0] {
        for number in 0..20 {
            client.put(&format!("key/{number}"), &"v".repeat(bytes + number)).await?;
        }
        client.delete("key/7").await?;
        compare_state_hashes(&cluster).await?;
    }
    Ok(())
}

/// Waits until all nodes are at the same slot, and then requires equal state hashes.
async fn compare_state_hashes(cluster: &TestCluster) -> Result<(), Failed> {
    until("all nodes have applied the same slots", async || {
        let mut digests = Vec::new();
        for node in NODES {
            let probe = Probe::find_node(cluster.cluster(), node, TIMEOUT).await?;
            digests.push(probe.state_hashes().await?.pop().ok_or("a node has no state hash")?);
        }
        let is_same_slot = digests.iter().all(|digest| digest.slot == digests[0].slot);
        if is_same_slot {
            assert_eq!(digests, [digests[0]; 3]);
        }
        Ok(is_same_slot)
    })
    .await
}

impl Clients {
    async fn start(cluster: &TestCluster, program: &'static str) -> Result<Clients, Failed> {
        let gateway = ApiGateway::start_program(program, cluster, "", &[]).await?;
        Ok(Clients { program, http: gateway.http.retrying(), _gateway: gateway })
    }

    /// Writes to each kind of name, adds the values to `written`, and checks the reads.
    async fn write(&self, cluster: &TestCluster, written: &mut Vec<String>) -> Result<(), Failed> {
        let run = async |line: &str| {
            let line = format!("kv {line} --connect-timeout=60s");
            command_on(self.program, cluster, &line).run_async().await?.success()
        };
        for request in [
            "PUT /v1/kv/up.route",
            "POST /v1/topics/up.register/events?keep=true",
            "POST /v1/topics/up.position/events?keep=true",
            "POST /v1/topics/up.orders/events",
        ] {
            let value = format!("value-{}", written.len());
            let response = self.http.key(&value).send(request, &value).await?;
            assert!(matches!(response.status, 200 | 204), "{request}: {response:?}");
            written.push(value);
        }
        let value = format!("value-{}", written.len());
        run(&format!("put up.command {value}")).await?;
        run("put up.deleted 1").await?;
        run("del up.deleted").await?;
        assert_eq!(run("get --prefix up.command").await?, format!("up.command {value}\n"));
        assert_eq!(self.http.call("GET /v1/kv/up.command").await?.expect(200)?, value);
        written.push(value);
        assert_eq!(history(&self.http).await?, *written);
        Ok(())
    }
}

async fn wait_for_version(cluster: &TestCluster, version: u32) -> Result<(), Failed> {
    let line = format!("service version {version} is active");
    until(&line, async || Ok(cluster.command("status").run_async().await?.out.contains(&line)))
        .await
}

/// Returns the data of all events that a reader without a position gets.
async fn history(http: &Http) -> Result<Vec<String>, Failed> {
    let events = http.read_all("/v1/topics/up.*/events", None, 1000).await?;
    let data = |event: &Value| event["data"].as_str().map(str::to_owned).ok_or("no text".into());
    events.iter().map(data).collect()
}

async fn restored_history(backup: &Path) -> Result<Vec<String>, Failed> {
    let mut cluster = TestCluster::formatted(1)?;
    cluster.wipe(NODES[0])?;
    cluster.expect_warnings(&["suspended since the restore"]);
    let restore = "restore --id=0 --ballast=0 --first-slot=1000000";
    cluster.on_store(NODES[0], restore).arg(backup).run()?.success()?;
    cluster.up().await?;
    wait_for_version(&cluster, 4).await?;
    history(&ApiGateway::start(&cluster, "").await?.http).await
}
