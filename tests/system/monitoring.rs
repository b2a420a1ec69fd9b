//! Tests of what watches a node: the port for monitors, systemd, and logs in JSON.

mod alerts;
mod authority;
mod prometheus;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use indelible::paxos::NodeId;
use indelible::tools::local::ports::Ports;
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;
use serde_json::Value;

pub(crate) use self::authority::Authority;
use crate::history::PACE;
use crate::need::Need;
use crate::support::{PATIENCE, Run, TestCluster, command, exit, test, test_if, until};

pub(crate) fn tests() -> Vec<Trial> {
    let mut tests = vec![
        test("monitoring::a_port_shows_metrics_and_health", port),
        test("monitoring::systemd_learns_when_a_node_is_ready_and_stops", || systemd(false)),
        test("monitoring::systemd_may_listen_on_an_abstract_socket", || systemd(true)),
        test_if("monitoring::promtool_finds_no_fault", &[Need::Program("promtool")], promtool),
    ];
    tests.extend(alerts::tests());
    tests
}

/// All metrics, in the order of the page. Alerts and dashboards rest on these names.
const METRICS: [&str; 42] = [
    "indelible_info gauge",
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
    "indelible_store_free_bytes gauge",
    "indelible_connections gauge",
    "indelible_refused_connections_total counter",
    "process_cpu_seconds_total counter",
    "process_resident_memory_bytes gauge",
    "process_open_fds gauge",
    "process_start_time_seconds gauge",
];

/// Sends a request, and returns the status and the text of the answer.
fn ask(port: u16, method: &str, path: &str, limit: Duration) -> Result<(u16, String), Failed> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(limit))?;
    write!(stream, "{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let status = answer.split(' ').nth(1).and_then(|status| status.parse().ok());
    let text = answer.split_once("\r\n\r\n").map(|(_, text)| text.to_owned());
    Ok((status.ok_or("no status")?, text.ok_or("no text")?))
}

fn get(port: u16, path: &str) -> Result<(u16, String), Failed> {
    ask(port, "GET", path, PATIENCE)
}

/// Returns the value of a metric, which is named with its labels.
fn value(page: &str, name: &str) -> Result<f64, Failed> {
    let found = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(found.ok_or_else(|| format!("no {name} in\n{page}"))?.parse()?)
}

/// Waits until a path has this status.
pub(crate) async fn wait_for(port: u16, path: &str, status: u16) -> Result<(), Failed> {
    let what = format!("{path} at port {port} has status {status}");
    until(&what, async || Ok(get(port, path).is_ok_and(|answer| answer.0 == status))).await
}

/// Starts a cluster whose nodes have these ports for monitors, and waits until all are ready.
async fn start(nodes: u16, ports: &Ports) -> Result<TestCluster, Failed> {
    let mut rig = TestCluster::formatted(nodes)?;
    rig.set_flags(&PACE);
    for node in 0..nodes {
        rig.set_flags_of(NodeId(node), &[&format!("--http=127.0.0.1:{}", ports.port(node.into()))]);
    }
    rig.start_all()?;
    for node in 0..nodes {
        wait_for(ports.port(node.into()), "/readyz", 200).await?;
    }
    Ok(rig)
}

/// Fails if a metric is missing or always 0, if a node without a majority counts as dead or as
/// ready, or if a hanging node counts as alive.
async fn port() -> Result<(), Failed> {
    let ports = Ports::reserve(3)?;
    let mut rig = start(3, &ports).await?;
    rig.command("chat --batch=100 --clients=4").run()?.success()?;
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
    assert_eq!(ask(ports.port(leader), "POST", "/livez", PATIENCE)?.0, 405);
    let (_, text) = get(ports.port(leader), "/readyz?verbose")?;
    assert!(text.contains(&format!("ok       hears a leader (node {leader})\n")), "{text}");

    let others: Vec<NodeId> =
        (0..3).filter(|it| *it != leader).map(|it| NodeId(it as u16)).collect();
    rig.kill_all(&others);
    let port = ports.port(leader);
    wait_for(port, "/readyz", 503).await?;
    assert!(get(port, "/readyz")?.1.starts_with("NOT YET  hears a leader: none for "));
    assert_eq!(get(port, "/livez")?, (200, "ok\n".to_owned()));
    rig.stop(NodeId(leader as u16));
    // The signal stops the threads one after the other.
    let is_silent = async || Ok(ask(port, "GET", "/livez", Duration::from_millis(500)).is_err());
    until("a stopped process does not answer", is_silent).await
}

/// Fails if a node waits for a majority before it is ready, if it does not report its end, or if a
/// line of its log is no JSON. Fails also if a name that begins with `@` is taken for a path.
async fn systemd(is_abstract: bool) -> Result<(), Failed> {
    let (rig, node, ports) = (TestCluster::by_addresses(3)?, NodeId(1), Ports::reserve(1)?);
    // The path of a socket has at most 107 bytes.
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("notify").display().to_string();
    let (socket, address) = match is_abstract {
        true => (format!("@{path}"), SocketAddr::from_abstract_name(&path)?),
        false => (path.clone(), SocketAddr::from_pathname(&path)?),
    };
    let systemd = UnixDatagram::bind_addr(&address)?;
    systemd.set_read_timeout(Some(PATIENCE))?;
    let next = || -> Result<String, Failed> {
        let mut bytes = [0; 1024];
        let length = systemd.recv(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes[..length]).into_owned())
    };
    let flags = format!("--log-format=json --http=127.0.0.1:{}", ports.port(0));
    let mut child =
        rig.spawn(node, rig.node(node, &flags).arg("--log=info").env("NOTIFY_SOCKET", &socket))?;
    let ready = next()?;
    assert!(ready.contains("READY=1\nSTATUS=hears no leader in view "), "{ready}");
    let refused = rig.command(&format!("node --id=1 --store=none {flags}")).run()?;
    let reason: Value = serde_json::from_str(&refused.fails(exit::UNAVAILABLE, "")?.err)?;
    let reason = reason["message"].as_str().unwrap_or_default();
    assert!(reason.starts_with("--http: address 127.0.0.1:"), "{reason}");
    child.signal(Signal::TERM)?;
    while !next()?.starts_with("STOPPING=1\n") {}
    assert!(child.ended().await?.success());
    let log = rig.log(node);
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
    let _rig = start(1, &ports).await?;
    let (_, page) = get(ports.port(0), "/metrics")?;
    command("promtool", "check metrics").run_with(page)?.success().map(drop)
}
