//! The checks with which every [`TestCluster`] ends.
//!
//! In any test, no member may have refused a valid certificate. In a test without faults, the
//! cluster id must also settle, and no log may have an unexpected warning. A node that has ended,
//! is stopped or has restarted counts as a fault. A test declares any other fault.
//!
//! The checks run when the cluster is dropped. A drop cannot return an error, so it records its
//! findings, and the process of the test reports them at its end.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use super::{TestCluster, shared_id};
use crate::support::processes::Process;
use crate::support::{Run, TIMEOUT, test};

/// The pause between two questions for the cluster id.
const ID_INTERVAL: Duration = Duration::from_millis(200);

/// Parts of the warnings that need no fault. Most come from a busy machine: a process or a disk is
/// late, and others take it for failed.
const ALWAYS_EXPECTED: &[&str] = &[
    "this node stepped down as leader",
    "transferring leadership because this node's disk is much slower",
    "blocked this node for",
    "this node needs another snapshot",
    "this witness's log has grown to",
    "stopped writing the trace file because its disk is too slow",
    // A caller has given up, or is late itself.
    "connection closed: Connection reset by peer",
    "is not reading its responses",
    // A member starts late, or joins.
    "cannot reach any peer",
    "waiting to catch up as a learner",
    "catching up as a learner",
    "this node is recovering from data loss",
    "this node is now a voting member",
    "this node has a new store and cannot vote until",
    "all members responded and formed a NEW cluster",
    "to connect to this node at",
    // The record of what an admin or a moderator has ordered.
    "because of a manual truncation",
    "gateway::moderation: moderator",
    // The supervisor of polls, and the gateway's monitor.
    "suspended: ",
    "heartbeats. The service continues without it",
    "is responding again",
    "is unavailable to this gateway",
];

/// The findings of all clusters of this process.
static FINDINGS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// The exceptions that a test has declared.
#[derive(Default)]
pub(super) struct Expected {
    faults: Cell<bool>,
    warnings: RefCell<Vec<&'static str>>,
}

impl TestCluster {
    /// Declares faults that no process shows, such as lost messages or a full disk.
    pub(crate) fn expect_faults(&self) {
        self.expected.faults.set(true);
    }

    /// Declares that the test causes warnings or refusals that contain one of these texts.
    pub(crate) fn expect_warnings(&self, texts: &[&'static str]) {
        self.expected.warnings.borrow_mut().extend(texts);
    }

    /// Runs the checks of a test without faults now. Call this before the nodes are killed for an
    /// audit, because from then on the cluster has a fault.
    pub(crate) fn check_health(&mut self) {
        let id = self.check_id();
        if !self.has_faults() {
            record(id.err().into_iter().chain(self.unexpected(is_warning)));
        }
    }

    fn has_faults(&mut self) -> bool {
        let nodes: Vec<NodeId> = self.cluster().nodes.iter().map(|member| member.id).collect();
        let has_failed = |cluster: &mut TestCluster, node| {
            let process = cluster.process_id(node).and_then(Process::of);
            let has_restarted = cluster.log(node).matches(" recovered node=").count() > 1;
            cluster.ended(node).is_some()
                || process.is_some_and(Process::is_stopped)
                || has_restarted
        };
        self.expected.faults.get() || nodes.into_iter().any(|node| has_failed(self, node))
    }

    /// Waits until all members have the id. The id needs every member, so this checks nothing unless
    /// all of them run.
    fn check_id(&mut self) -> Result<(), String> {
        let deadline = Instant::now() + TIMEOUT;
        // The nodes that the test has started itself may be members, and have ended before the drop.
        while !self.has_faults()
            && !self.has_spawned.get()
            && self.alive().len() == self.cluster().nodes.len()
        {
            // A test may have changed the cluster file, so `status` is only the second source.
            let has_logged = |node| {
                let log = self.log(node);
                log.contains("the cluster ID is")
            };
            if self.cluster().nodes.iter().all(|member| has_logged(member.id)) {
                break;
            }
            let status = self.command("status --json").run().map_err(|it| format!("{it:?}"))?;
            if shared_id(&status).is_some() {
                break;
            }
            if Instant::now() > deadline {
                return Err(format!(
                    "the cluster id has not settled: {}{}",
                    status.out, status.err
                ));
            }
            std::thread::sleep(ID_INTERVAL);
        }
        Ok(())
    }

    /// Returns the log lines of this kind that the test has not declared.
    fn unexpected(&self, is_of_kind: fn(&str) -> bool) -> Vec<String> {
        let is_expected =
            |line: &str| self.expected.warnings.borrow().iter().any(|it| line.contains(it));
        let mut lines = log_lines(self.folder());
        lines.retain(|line| is_of_kind(line) && !is_expected(line));
        lines
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        // The test has failed already, and the wait for the id would only delay its report.
        if !std::thread::panicking() {
            self.check_health();
        }
        // A test that begins without TLS makes its own certificates, which need not be valid.
        if self.certificates.is_some() {
            record(self.unexpected(is_refusal));
        }
    }
}

fn record(findings: impl IntoIterator<Item = String>) {
    FINDINGS.lock().expect("no holder panics").extend(findings);
}

/// Returns all findings so far, one in each line.
pub(crate) fn findings() -> Option<String> {
    let findings = FINDINGS.lock().expect("no holder panics");
    let lines: Vec<&str> = findings.iter().map(String::as_str).collect();
    (!lines.is_empty()).then(|| format!("the final checks found:\n{}", lines.join("\n")))
}

/// Returns the lines of all logs in a folder, each after the name of its file. The logs are those
/// of nodes, gateways and voters.
fn log_lines(folder: &Path) -> Vec<String> {
    let mut lines = Vec::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        // A test may give this ending to a pipe or a device, whose read would never end.
        if name.ends_with(".log") && entry.file_type().is_ok_and(|kind| kind.is_file()) {
            let log = fs::read(entry.path()).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            lines.extend(log.lines().map(|line| format!("{name}: {line}")));
        }
    }
    lines
}

/// Whether a line is a warning or an error that is not always expected.
fn is_warning(line: &str) -> bool {
    let has_level = line.split_whitespace().take(3).any(|word| matches!(word, "WARN" | "ERROR"));
    has_level && !ALWAYS_EXPECTED.iter().any(|part| line.contains(part))
}

/// Whether a line says that either end of a connection has refused the certificate of the other.
fn is_refusal(line: &str) -> bool {
    let is_ended = ["connection closed: ", "rejected", "cannot accept node", "not connected: "];
    let is_about_it = ["the certificate", "this certificate", "node's certificate"];
    is_about_it.iter().any(|part| line.contains(part))
        && is_ended.iter().any(|part| line.contains(part))
}

/// Returns the tests of these checks.
pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("support::health::a_warning_counts_unless_it_is_expected", warnings),
        test("support::health::a_refused_certificate_counts_in_spite_of_faults", refusals),
    ]
}

fn take_findings() -> String {
    let findings = findings().unwrap_or_default();
    FINDINGS.lock().expect("no holder panics").clear();
    findings
}

/// Fails if the drop checks nothing, if the format of the log hides a warning from it, or if a
/// cluster accepts plaintext.
async fn warnings() -> Result<(), Failed> {
    const WARNING: &str = "this node requires TLS";
    for is_expected in [false, true] {
        let cluster = TestCluster::running(1, &[]).await?;
        assert!(cluster.cluster().runs_all());
        if is_expected {
            cluster.expect_warnings(&[WARNING]);
        }
        cluster.command("status --tls=off").run()?;
        cluster.wait_for_log(NodeId(0), WARNING).await?;
        drop(cluster);
        assert_eq!(take_findings().contains(WARNING), !is_expected);
    }
    Ok(())
}

/// Fails if a fault turns off the search for refusals.
async fn refusals() -> Result<(), Failed> {
    const REFUSAL: &str = "ops does not own this session";
    let mut cluster = TestCluster::running(1, &[]).await?;
    let refusal = "WARN connection closed: ops does not own this session; use the certificate of \
                   the client that started it";
    fs::write(cluster.path("node-1.log"), refusal)?;
    cluster.kill(NodeId(0));
    drop(cluster);
    assert!(take_findings().contains(REFUSAL));
    Ok(())
}
