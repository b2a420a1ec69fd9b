//! Tests of what watches a node: the port for monitors, systemd, and logs in JSON.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use indelible::local::ports::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use serde_json::Value;

use crate::history::{PROGRAM, format};
use crate::need::{Need, trial};
use crate::{run, scale};

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        Trial::test("monitoring::a_port_shows_metrics_and_health", port),
        Trial::test("monitoring::systemd_learns_when_a_node_is_ready_and_stops", systemd),
        trial("monitoring::promtool_finds_no_fault", &[Need::Extra("promtool")], promtool),
    ]
}

const PATIENCE: Duration = Duration::from_secs(60);

/// All metrics, in the order of the page. Alerts and dashboards rest on these names.
const METRICS: [&str; 38] = [
    "indelible_info gauge",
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
    "indelible_queue_requests gauge",
    "indelible_queue_bytes gauge",
    "indelible_sessions gauge",
    "indelible_peer_silence_seconds gauge",
    "indelible_peer_sent_bytes_total counter",
    "indelible_peer_received_bytes_total counter",
    "indelible_peer_lost_messages_total counter",
    "indelible_peer_encrypted gauge",
    "indelible_snapshot_slot gauge",
    "indelible_snapshot_duration_seconds histogram",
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
fn ask(port: u16, method: &str, path: &str) -> Result<(u16, String), Failed> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(PATIENCE))?;
    write!(stream, "{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let status = answer.split(' ').nth(1).and_then(|status| status.parse().ok());
    let text = answer.split_once("\r\n\r\n").map(|(_, text)| text.to_owned());
    Ok((status.ok_or("no status")?, text.ok_or("no text")?))
}

pub(crate) fn get(port: u16, path: &str) -> Result<(u16, String), Failed> {
    ask(port, "GET", path)
}

/// Returns the value of a metric, which is named with its labels.
fn value(page: &str, name: &str) -> Result<f64, Failed> {
    let found = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(found.ok_or_else(|| format!("no {name} in\n{page}"))?.parse()?)
}

pub(crate) fn until(
    what: &str,
    mut holds: impl FnMut() -> Result<bool, Failed>,
) -> Result<(), Failed> {
    let end = Instant::now() + PATIENCE;
    while !holds().unwrap_or(false) {
        if Instant::now() > end {
            return Err(format!("not in {PATIENCE:?}: {what}").into());
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

/// Fails if a metric is missing or always 0, if a node without a majority counts as dead or as
/// ready, or if a hanging node counts as alive.
fn port() -> Result<(), Failed> {
    let _beside = scale::beside();
    let (data, ports) = (run::data()?, Ports::reserve(3)?);
    let mut rig = format(3, data.path())?;
    for node in 0..3 {
        let http = format!("--http=127.0.0.1:{}", ports.port(node));
        rig.set_flags_of(NodeId(node as u16), &[&http]);
    }
    rig.start_all()?;
    until("all are ready", || {
        Ok((0..3).all(|node| get(ports.port(node), "/readyz").is_ok_and(|it| it.0 == 200)))
    })?;
    let mut chat = Command::new(PROGRAM);
    chat.args(["chat", "--batch=100", "--clients=4", "-f"]).arg(rig.cluster_file());
    assert!(chat.stdin(Stdio::null()).output()?.status.success());
    let leads = |node: &usize| {
        get(ports.port(*node), "/metrics").is_ok_and(|(_, page)| {
            value(&page, "indelible_is_leader").is_ok_and(|value| value == 1.0)
        })
    };
    let leader = (0..3).find(leads).ok_or("one leads")?;
    until("the leader has counted all", || {
        let (_, page) = get(ports.port(leader), "/metrics")?;
        Ok(value(&page, "indelible_requests_total{result=\"applied\"}")? >= 100.0)
    })?;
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
    assert_eq!(ask(ports.port(leader), "POST", "/livez")?.0, 405);
    let (_, text) = get(ports.port(leader), "/readyz?verbose")?;
    assert!(text.contains(&format!("ok       hears a leader (node {leader})\n")), "{text}");

    let others: Vec<NodeId> =
        (0..3).filter(|it| *it != leader).map(|it| NodeId(it as u16)).collect();
    rig.kill_all(&others);
    let port = ports.port(leader);
    until("a node alone is not ready", || Ok(get(port, "/readyz")?.0 == 503))?;
    assert!(get(port, "/readyz")?.1.starts_with("NOT YET  hears a leader: none for "));
    assert_eq!(get(port, "/livez")?, (200, "ok\n".to_owned()));
    rig.stop(NodeId(leader as u16));
    assert!(get(port, "/livez").is_err(), "a stopped process answers");
    Ok(())
}

/// Fails if a node waits for a majority before it is ready, if it does not report its end, or if a
/// line of its log is no JSON.
fn systemd() -> Result<(), Failed> {
    let _beside = scale::beside();
    let (data, ports) = (run::data()?, Ports::reserve(4)?);
    let address = |port| format!("127.0.0.1:{}", ports.port(port));
    let replicas = format!("--replicas={},{},{}", address(0), address(1), address(2));
    let store = format!("--store={}", data.path().join("store").display());
    let made = Command::new(PROGRAM)
        .args(["format", &replicas, "--id=1", &store, "--ballast=0"])
        .status()?;
    assert!(made.success());
    let (socket, log) = (data.path().join("notify"), data.path().join("log"));
    let systemd = UnixDatagram::bind(&socket)?;
    systemd.set_read_timeout(Some(PATIENCE))?;
    let next = || -> Result<String, Failed> {
        let mut bytes = [0; 1024];
        let length = systemd.recv(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes[..length]).into_owned())
    };
    let http = format!("--http={}", address(3));
    let mut node = Command::new(PROGRAM);
    node.args(["node", &replicas, "--id=1", &store, "--log=info", "--log-format=json", &http]);
    node.env("NOTIFY_SOCKET", &socket).stdin(Stdio::null()).stderr(File::create(&log)?);
    let mut child = node.spawn()?;
    let played = (|| -> Result<(), Failed> {
        let ready = next()?;
        assert!(ready.contains("READY=1\nSTATUS=hears no leader in view "), "{ready}");
        let mut other = Command::new(PROGRAM);
        other.args(["node", &replicas, "--id=1", "--store=none", "--log-format=json", &http]);
        let refused = other.stdin(Stdio::null()).output()?;
        let reason: Value = serde_json::from_slice(&refused.stderr)?;
        assert_eq!(refused.status.code(), Some(69), "{reason}");
        let reason = reason["message"].as_str().unwrap_or_default().to_owned();
        assert!(reason.starts_with("--http: address 127.0.0.1:"), "{reason}");
        let pid = rustix::process::Pid::from_child(&child);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM)?;
        while !next()?.starts_with("STOPPING=1\n") {}
        Ok(())
    })();
    if played.is_err() {
        let _ended_before = child.kill();
    }
    assert!(child.wait()?.success());
    let log = fs::read_to_string(log)?;
    for line in log.lines() {
        let event: Value =
            serde_json::from_str(line).map_err(|error| format!("{error}: {line}"))?;
        let has = |name: &str| event.get(name).is_some();
        assert!(event["node"] == 1 && has("timestamp") && has("level") && has("message"), "{line}");
    }
    assert!(log.contains("\"message\":\"listening\""), "{log}");
    played
}

/// Fails if a metric breaks a rule for names or types, or if an alert does not fire.
fn promtool() -> Result<(), Failed> {
    let _beside = scale::beside();
    let check = |args: &[&str], input: Stdio| -> Result<(), Failed> {
        let output = Command::new("promtool").args(args).stdin(input).output()?;
        let text = String::from_utf8_lossy(&output.stderr);
        if output.status.success() { Ok(()) } else { Err(format!("{args:?}: {text}").into()) }
    };
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging");
    check(&["check", "rules", &format!("{folder}/alerts.yml")], Stdio::null())?;
    check(&["test", "rules", &format!("{folder}/alerts-test.yml")], Stdio::null())?;
    let (data, ports) = (run::data()?, Ports::reserve(1)?);
    let mut rig = format(1, data.path())?;
    rig.set_flags_of(NodeId(0), &[&format!("--http=127.0.0.1:{}", ports.port(0))]);
    rig.start_all()?;
    until("the node is ready", || Ok(get(ports.port(0), "/readyz")?.0 == 200))?;
    let page = data.path().join("page");
    fs::write(&page, get(ports.port(0), "/metrics")?.1)?;
    check(&["check", "metrics"], File::open(&page)?.into())
}
