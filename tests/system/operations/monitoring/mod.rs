//! Tests of a node's monitoring interfaces: the HTTP port, systemd notifications, and JSON logs.

mod alerts;
mod catch_up;
mod missing_slots;
mod prometheus;
mod repairs;

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;
use serde_json::Value;

use crate::support::history::PACE;
use crate::support::http::{ask, get, wait_for};
use crate::support::need::Need;
use crate::support::{Run, TIMEOUT, TestCluster, command, exit, test, test_if, until};

pub(crate) fn tests() -> Vec<Trial> {
    let mut tests = vec![
        test("operations::monitoring::a_port_shows_metrics_and_health", port),
        test("operations::monitoring::systemd_learns_when_a_node_is_ready_and_stops", || {
            systemd(false)
        }),
        test("operations::monitoring::systemd_may_listen_on_an_abstract_socket", || systemd(true)),
        test_if(
            "operations::monitoring::promtool_finds_no_fault",
            &[Need::Program("promtool")],
            promtool,
        ),
    ];
    tests.extend(alerts::tests());
    tests.extend(catch_up::tests());
    tests.extend(missing_slots::tests());
    tests.extend(repairs::tests());
    tests
}

/// All metrics, in the order of `/metrics`. Alerts and dashboards depend on these names.
const METRICS: [&str; 56] = [
    "indelible_info gauge",
    "indelible_certificate_expiry_timestamp_seconds gauge",
    "indelible_certificate_reload_failed gauge",
    "indelible_event_loop_lag_seconds gauge",
    "indelible_votes gauge",
    "indelible_is_leader gauge",
    "indelible_has_leader gauge",
    "indelible_view gauge",
    "indelible_configuration gauge",
    "indelible_leader_changes_total counter",
    "indelible_members gauge",
    "indelible_decided_slot gauge",
    "indelible_applied_slot gauge",
    "indelible_missing_slots gauge",
    "indelible_fetched_slots_total counter",
    "indelible_history_damaged gauge",
    "indelible_history_lost gauge",
    "indelible_repairs_total counter",
    "indelible_trimmed_slot gauge",
    "indelible_commit_duration_seconds histogram",
    "indelible_committed_records_total counter",
    "indelible_committed_bytes_total counter",
    "indelible_requests_total counter",
    "indelible_request_duration_seconds histogram",
    "indelible_reads_total counter",
    "indelible_pending_requests gauge",
    "indelible_queue_requests gauge",
    "indelible_queue_bytes gauge",
    "indelible_service_version gauge",
    "indelible_service_version_newest gauge",
    "indelible_sessions gauge",
    "indelible_peer_silence_seconds gauge",
    "indelible_peer_sent_bytes_total counter",
    "indelible_peer_received_bytes_total counter",
    "indelible_peer_lost_messages_total counter",
    "indelible_peer_connected gauge",
    "indelible_peer_encrypted gauge",
    "indelible_snapshot_slot gauge",
    "indelible_snapshot_duration_seconds histogram",
    "indelible_snapshot_pending_seconds gauge",
    "indelible_archive_bytes gauge",
    "indelible_transfer_remaining_entries gauge",
    "indelible_state_differs_total counter",
    "indelible_clock_offset_seconds gauge",
    "indelible_log_time_ahead_seconds gauge",
    "indelible_retention_waiting_step_seconds gauge",
    "indelible_retention_suspended gauge",
    "indelible_refuses_history gauge",
    "indelible_table_fill_ratio gauge",
    "indelible_store_free_bytes gauge",
    "indelible_connections gauge",
    "indelible_refused_connections_total counter",
    "process_cpu_seconds_total counter",
    "process_resident_memory_bytes gauge",
    "process_open_fds gauge",
    "process_start_time_seconds gauge",
];

/// Returns the value of a metric, which is named with its labels.
fn value(page: &str, name: &str) -> Result<f64, Failed> {
    let found = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(found.ok_or_else(|| format!("no {name} in\n{page}"))?.parse()?)
}

/// Starts a cluster whose nodes have these monitoring ports, and waits until all are ready.
async fn start(nodes: u16, ports: &Ports) -> Result<TestCluster, Failed> {
    let mut cluster = TestCluster::formatted(nodes)?;
    cluster.set_flags(&PACE);
    for node in 0..nodes {
        cluster.set_flags_of(
            NodeId(node),
            &[&format!("--http=127.0.0.1:{}", ports.port(node.into()))],
        );
    }
    cluster.start_all()?;
    for node in 0..nodes {
        wait_for(ports.port(node.into()), "/readyz", 200).await?;
    }
    Ok(cluster)
}

/// Fails if a metric is missing or always 0, if a node without a majority counts as dead or as
/// ready, or if a hanging node counts as alive.
async fn port() -> Result<(), Failed> {
    let ports = Ports::reserve(3)?;
    let mut cluster = start(3, &ports).await?;
    cluster.command("chat --batch=100 --clients=4").run()?.success()?;
    let leads = |node: &usize| {
        get(ports.port(*node), "/metrics").is_ok_and(|(_, page)| {
            value(&page, "indelible_is_leader").is_ok_and(|value| value == 1.0)
        })
    };
    let leader = (0..3).find(leads).ok_or("one leads")?;
    until("the leader has counted all", async || {
        let (_, page) = get(ports.port(leader), "/metrics")?;
        Ok(value(&page, "indelible_requests_total{result=\"applied\"}")? >= 100.0
            && value(&page, "indelible_snapshot_slot")? > 0.0)
    })
    .await?;
    let (_, page) = get(ports.port(leader), "/metrics")?;
    let names = page.lines().filter_map(|line| line.strip_prefix("# TYPE ")).collect::<Vec<_>>();
    assert_eq!(names, METRICS);
    let other = (leader + 1) % 3;
    for name in [
        "indelible_votes",
        "indelible_applied_slot",
        "indelible_commit_duration_seconds_sum",
        "indelible_committed_bytes_total",
        "indelible_request_duration_seconds_count",
        "indelible_snapshot_slot",
        "indelible_snapshot_duration_seconds_count",
        "indelible_archive_bytes",
        "indelible_store_free_bytes",
        "indelible_connections{kind=\"peer\"}",
        &format!("indelible_peer_sent_bytes_total{{peer=\"{other}\"}}"),
        &format!("indelible_peer_received_bytes_total{{peer=\"{other}\"}}"),
        "process_resident_memory_bytes",
    ] {
        assert!(value(&page, name)? > 0.0, "{name} in\n{page}");
    }
    assert_eq!(ask(ports.port(leader), "POST /livez", TIMEOUT)?.0, 405);
    let (_, text) = get(ports.port(leader), "/readyz?verbose")?;
    assert!(
        text.contains(&format!("ok       in contact with a leader (node {leader})\n")),
        "{text}"
    );

    let others: Vec<NodeId> =
        (0..3).filter(|it| *it != leader).map(|it| NodeId(it as u16)).collect();
    cluster.kill_all(&others);
    let port = ports.port(leader);
    wait_for(port, "/readyz", 503).await?;
    assert!(
        get(port, "/readyz")?.1.starts_with("NOT YET  in contact with a leader: no leader for ")
    );
    assert_eq!(get(port, "/livez")?, (200, "ok\n".to_owned()));
    cluster.stop(NodeId(leader as u16));
    // The signal stops the threads one after the other.
    let is_silent = async || Ok(ask(port, "GET /livez", Duration::from_millis(500)).is_err());
    until("a stopped process does not answer", is_silent).await
}

/// Fails if a node waits for a majority before it is ready, if it does not report its end, or if a
/// line of its log is no JSON. Fails also if a name that begins with `@` is taken for a path.
async fn systemd(is_abstract: bool) -> Result<(), Failed> {
    let (cluster, node, ports) = (TestCluster::by_addresses(3)?, NodeId(1), Ports::reserve(1)?);
    // The path of a socket has at most 107 bytes.
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("notify").display().to_string();
    let (socket, address) = match is_abstract {
        true => (format!("@{path}"), SocketAddr::from_abstract_name(&path)?),
        false => (path.clone(), SocketAddr::from_pathname(&path)?),
    };
    let systemd = UnixDatagram::bind_addr(&address)?;
    systemd.set_read_timeout(Some(TIMEOUT))?;
    let next = || -> Result<String, Failed> {
        let mut bytes = [0; 1024];
        let length = systemd.recv(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes[..length]).into_owned())
    };
    let flags = format!("--log-format=json --http=127.0.0.1:{}", ports.port(0));
    let mut child = cluster
        .spawn(node, cluster.node(node, &flags).arg("--log=info").env("NOTIFY_SOCKET", &socket))?;
    let ready = next()?;
    assert!(ready.contains("READY=1\nSTATUS=no leader in view "), "{ready}");
    let refused = cluster.command(&format!("node --id=1 --store=node-1 {flags}")).run()?;
    let reason: Value = serde_json::from_str(&refused.fails(exit::UNAVAILABLE, "")?.err)?;
    let reason = reason["message"].as_str().unwrap_or_default();
    assert!(reason.starts_with("--http: address 127.0.0.1:"), "{reason}");
    child.signal(Signal::TERM)?;
    while !next()?.starts_with("STOPPING=1\n") {}
    assert!(child.ended().await?.success());
    let log = cluster.log(node);
    for line in log.lines() {
        let event: Value =
            serde_json::from_str(line).map_err(|error| format!("{error}: {line}"))?;
        let has = |name: &str| event.get(name).is_some();
        assert!(event["node"] == 1 && has("timestamp") && has("level") && has("message"), "{line}");
    }
    assert!(log.contains("\"message\":\"listening\""), "{log}");
    Ok(())
}

/// Fails if a metric breaks a rule for names or types, or if an alert does not fire.
async fn promtool() -> Result<(), Failed> {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging");
    for line in ["check rules alerts.yml", "test rules alerts-test.yml"] {
        command("promtool", line).current_dir(folder).run()?.success()?;
    }
    let ports = Ports::reserve(1)?;
    let _cluster = start(1, &ports).await?;
    let (_, page) = get(ports.port(0), "/metrics")?;
    command("promtool", "check metrics").run_with(page)?.success().map(drop)
}
