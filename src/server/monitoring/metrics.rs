//! The metrics of a node in the text format of Prometheus.
//!
//! No label names a client, a room, a lock or a poll: each label value creates a time series in
//! Prometheus, and user names do not belong in monitoring data.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use prometheus_client::metrics::MetricType;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::Monitor;
use super::exposition::{self, MetricsPage};
use crate::net::tls::Tls;
use crate::server::{Callers, Stats};
use crate::threads;
use crate::wire::client::Role;
use crate::wire::retention::RetentionHold;

/// The time limit for reading the free disk space. After a timeout, the scrape omits that metric.
const STATVFS_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the free space on the disk of a store, or `None` if the file system does not answer.
/// `pending` limits the blocked threads to one.
pub(super) async fn free_bytes(store: &Path, pending: &Arc<Mutex<()>>) -> Option<u64> {
    let asked = timeout(STATVFS_TIMEOUT, async {
        let (store, guard) = (store.to_owned(), Arc::clone(pending).lock_owned().await);
        let read = move || (rustix::fs::statvfs(&store), guard).0;
        threads::spawn_awaited("statvfs", read).ok()?.await.ok()
    });
    Some(asked.await.ok()??.map_or(0, |space| space.f_bavail * space.f_frsize))
}

/// Returns the current metrics of a node.
pub(super) fn text(monitor: &Monitor, free_bytes: Option<u64>) -> String {
    let scrape = Scrape {
        labels: [
            ("version", env!("CARGO_PKG_VERSION").to_owned()),
            ("cluster", monitor.cluster.clone()),
            ("service", monitor.service.to_owned()),
            ("node", monitor.node.0.to_string()),
        ],
        certificate_ends: monitor.tls.as_ref().map(Tls::ends),
        has_reload_failed: monitor.tls.as_ref().and_then(Tls::reload_error).is_some(),
        replaced_at: monitor.meter.store().replaced_at,
        stats: monitor.meter.observed_stats(),
        callers: monitor.meter.callers(),
        free_bytes,
    };
    scrape.text()
}

/// The values of all metrics for one scrape.
#[derive(Debug)]
struct Scrape {
    labels: [(&'static str, String); 4],
    certificate_ends: Option<SystemTime>,
    has_reload_failed: bool,
    /// `None` unless the store has replaced a lost one.
    replaced_at: Option<SystemTime>,
    /// `None` while the node reads its log.
    stats: Option<Stats>,
    callers: Callers,
    free_bytes: Option<u64>,
}

impl Scrape {
    fn text(self) -> String {
        exposition::text(move |page| self.write(page))
    }

    fn write(&self, page: &mut MetricsPage<'_>) -> fmt::Result {
        page.group(
            "indelible_info",
            "Information about the binary and the node, reported in the labels.",
            MetricType::Gauge,
        )?
        .value(&self.labels, 1u64)?;
        if let Some(ends) = self.certificate_ends {
            page.gauge(
                "indelible_certificate_expiry_timestamp_seconds",
                "Earliest expiry time in this node's certificate chain, in seconds since the Unix \
                 epoch.",
                ends.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs(),
            )?;
            page.gauge(
                "indelible_certificate_reload_failed",
                "1 if the last reload of the certificate or permissions failed.",
                u64::from(self.has_reload_failed),
            )?;
        }
        if let Some(stats) = &self.stats {
            page.gauge(
                "indelible_event_loop_lag_seconds",
                "Seconds since the event loop or the network thread last ran, whichever is longer.",
                stats.at.elapsed().as_secs_f64(),
            )?;
            leading(page, stats)?;
            log(page, stats)?;
            requests(page, stats)?;
            peers(page, stats)?;
            store(page, stats)?;
            clocks(page, stats)?;
            limits(page, stats)?;
        }
        if let Some(bytes) = self.free_bytes {
            let help = "Free space on the disk that holds the store, in bytes.";
            page.gauge("indelible_store_free_bytes", help, bytes)?;
        }
        if let Some(time) = self.replaced_at {
            page.gauge(
                "indelible_store_replaced_timestamp_seconds",
                "Time at which this store replaced a lost store, in seconds since the Unix epoch.",
                time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs(),
            )?;
        }
        callers(page, &self.callers, self.stats.as_ref())?;
        page.own_process()
    }
}

fn leading(page: &mut MetricsPage<'_>, stats: &Stats) -> fmt::Result {
    let status = &stats.status;
    let known = stats.view;
    let (configuration, view) = known.map_or((0, 0), |view| (view.configuration, view.number));
    let is_leader = u64::from(status.role == Role::Leader);
    let has_leader = u64::from(status.leader.is_some());
    let changes = stats.counts.leader_changes;
    page.gauge(
        "indelible_votes",
        "1 if this node is currently able to vote.",
        u64::from(status.votes),
    )?;
    page.gauge("indelible_is_leader", "1 if this node is the leader.", is_leader)?;
    page.gauge("indelible_has_leader", "1 if this node knows of a current leader.", has_leader)?;
    page.gauge("indelible_view", "Latest view (leadership term) known to this node.", view)?;
    page.gauge(
        "indelible_configuration",
        "Sequence number of the latest membership change. Each membership change resets \
         `indelible_view`.",
        u64::from(configuration),
    )?;
    page.counter(
        "indelible_leader_changes_total",
        "Total number of leader changes seen.",
        changes,
    )?;
    page.gauge("indelible_members", "Number of members in the cluster.", u64::from(status.members))
}

fn log(page: &mut MetricsPage<'_>, stats: &Stats) -> fmt::Result {
    let (status, commits) = (&stats.status, &stats.commits);
    page.gauge(
        "indelible_decided_slot",
        "Slot number below which all slots are decided.",
        status.decided.0,
    )?;
    page.gauge(
        "indelible_applied_slot",
        "Slot number below which all slots are applied.",
        status.applied.0,
    )?;
    page.gauge(
        "indelible_missing_slots",
        "Number of slots that other members have decided but this node has not applied.",
        stats.missing_slots,
    )?;
    page.counter(
        "indelible_fetched_slots_total",
        "Total number of decided slots fetched from other members by learner sync.",
        stats.counts.fetched_slots,
    )?;
    let damage = stats.damage;
    page.gauge(
        "indelible_history_damaged",
        "Number of corrupted history ranges awaiting repair from an intact copy.",
        damage.waiting,
    )?;
    page.gauge(
        "indelible_history_lost",
        "Number of corrupted history ranges for which no intact copy exists.",
        damage.lost,
    )?;
    page.counter(
        "indelible_repairs_total",
        "Total number of repairs of corrupted files.",
        damage.repairs,
    )?;
    page.gauge(
        "indelible_trimmed_slot",
        "First slot that is still in the write-ahead log.",
        status.trimmed.0,
    )?;
    page.histogram(
        "indelible_commit_duration_seconds",
        "Time taken to write and fsync a batch of records to the write-ahead log.",
        &commits.durations,
    )?;
    page.counter(
        "indelible_committed_records_total",
        "Total number of records written to the write-ahead log.",
        commits.records,
    )?;
    page.counter(
        "indelible_committed_bytes_total",
        "Total bytes of client commands written to the write-ahead log.",
        commits.bytes,
    )
}

fn requests(page: &mut MetricsPage<'_>, stats: &Stats) -> fmt::Result {
    let counts = &stats.counts;
    let results =
        [("applied", counts.applied), ("busy", counts.busy), ("rejected", counts.rejected)];
    page.group(
        "indelible_requests_total",
        "Total number of completed requests, by result.",
        MetricType::Counter,
    )?
    .values("result", results)?;
    page.histogram(
        "indelible_request_duration_seconds",
        "Time from receiving a request to sending its response.",
        &counts.requests,
    )?;
    page.counter("indelible_reads_total", "Total number of linearizable reads.", counts.reads)?;
    let help = "Number of requests that this leader has accepted but not yet applied.";
    page.gauge("indelible_pending_requests", help, stats.status.outstanding)?;
    let (requests, bytes) = stats.waiting;
    page.gauge(
        "indelible_queue_requests",
        "Number of requests waiting to be proposed.",
        requests as u64,
    )?;
    page.gauge(
        "indelible_queue_bytes",
        "Size of the requests waiting to be proposed, in bytes.",
        bytes as u64,
    )?;
    if let Some(versions) = stats.service_versions {
        let (active, newest) = (u64::from(versions.active), u64::from(versions.newest));
        page.gauge(
            "indelible_service_version",
            "Version of the replicated service (state machine) that is active in the cluster.",
            active,
        )?;
        page.gauge(
            "indelible_service_version_newest",
            "Newest service version that this binary supports.",
            newest,
        )?;
    }
    page.gauge("indelible_sessions", "Number of client sessions.", stats.sessions as u64)
}

fn peers(page: &mut MetricsPage<'_>, stats: &Stats) -> fmt::Result {
    let silences = stats.status.silences.iter();
    let silences = silences.map(|(peer, millis)| (peer.0.to_string(), *millis as f64 / 1000.0));
    let sent = |count: fn(&_) -> u64| {
        stats.sent.iter().map(move |(peer, traffic)| (peer.0.to_string(), count(traffic)))
    };
    let received = stats.sent.iter().map(|(peer, _)| {
        let bytes = stats.counts.received.get(peer).copied().unwrap_or_default();
        (peer.0.to_string(), bytes)
    });
    let help = "Seconds since the last message from the peer.";
    // Clock reports do not count as messages. Followers send each other nothing else, so only the
    // leader's values show a fault.
    page.group("indelible_peer_silence_seconds", help, MetricType::Gauge)?
        .values("peer", silences)?;
    let help = "Total bytes sent to the peer.";
    page.group("indelible_peer_sent_bytes_total", help, MetricType::Counter)?
        .values("peer", sent(|traffic| traffic.sent_bytes))?;
    let help = "Total bytes received from the peer.";
    page.group("indelible_peer_received_bytes_total", help, MetricType::Counter)?
        .values("peer", received)?;
    let help = "Total number of messages dropped because there was no connection to the peer.";
    page.group("indelible_peer_lost_messages_total", help, MetricType::Counter)?
        .values("peer", sent(|traffic| traffic.lost_messages))?;
    let help = "1 if this node is connected to the peer.";
    page.group("indelible_peer_connected", help, MetricType::Gauge)?
        .values("peer", sent(|traffic| u64::from(traffic.is_connected)))?;
    let help = "1 if the connection to the peer is encrypted.";
    page.group("indelible_peer_encrypted", help, MetricType::Gauge)?
        .values("peer", sent(|traffic| u64::from(traffic.is_encrypted)))
}

fn store(page: &mut MetricsPage<'_>, stats: &Stats) -> fmt::Result {
    let counts = &stats.counts;
    let remaining = stats.status.transfer.map_or(0, |transfer| transfer.to_come);
    page.gauge("indelible_snapshot_slot", "Slot of the newest snapshot.", stats.snapshot.0)?;
    page.histogram(
        "indelible_snapshot_duration_seconds",
        "Time taken to write a snapshot to disk.",
        &counts.snapshots,
    )?;
    page.gauge(
        "indelible_snapshot_pending_seconds",
        "Age of the oldest snapshot that has not been written to disk yet.",
        stats.snapshot_pending.map_or(0.0, |taken| taken.elapsed().as_secs_f64()),
    )?;
    page.gauge(
        "indelible_archive_bytes",
        "Size of the archived history, in bytes.",
        stats.archive_bytes,
    )?;
    page.gauge(
        "indelible_transfer_remaining_entries",
        "Number of archive entries still to be received in the current state transfer.",
        remaining,
    )?;
    page.counter(
        "indelible_state_differs_total",
        "Total number of times that another member's state was found to have diverged.",
        counts.differences,
    )
}

fn limits(page: &mut MetricsPage<'_>, stats: &Stats) -> fmt::Result {
    let help =
        "1 if this node is the leader and is rejecting new messages because disks are almost full.";
    page.gauge("indelible_refuses_history", help, u64::from(stats.refuses_history))?;
    let help =
        "How full each size-limited table in the replicated state is, from 0 (empty) to 1 (full).";
    page.group("indelible_table_fill_ratio", help, MetricType::Gauge)?
        .values("table", stats.tables.iter().map(|table| (table.name, table.ratio())))
}

fn clocks(page: &mut MetricsPage<'_>, stats: &Stats) -> fmt::Result {
    let clocks = stats.clocks.as_ref();
    let offset_ms = clocks.and_then(|it| it.offset_ms(stats.status.node)).unwrap_or(0);
    page.gauge(
        "indelible_clock_offset_seconds",
        "Offset of this node's clock from the majority of members, in seconds (positive if ahead).",
        offset_ms as f64 / 1000.0,
    )?;
    page.gauge(
        "indelible_log_time_ahead_seconds",
        "How far log timestamps are ahead of the system time on a majority of members, in seconds.",
        clocks.map_or(0, |it| it.log_ahead_ms) as f64 / 1000.0,
    )?;
    let (is_suspended, step_ms) = match stats.retention_hold {
        Some(RetentionHold::Suspended) => (true, 0),
        Some(RetentionHold::Step { step_ms, .. }) => (false, step_ms),
        None => (false, 0),
    };
    page.gauge(
        "indelible_retention_waiting_step_seconds",
        "Size of the forward clock jump that age-based retention is temporarily ignoring, in \
         seconds.",
        step_ms as f64 / 1000.0,
    )?;
    let help = "1 if the retention policy is suspended after a restore.";
    page.gauge("indelible_retention_suspended", help, u64::from(is_suspended))
}

fn callers(page: &mut MetricsPage<'_>, callers: &Callers, stats: Option<&Stats>) -> fmt::Result {
    let sent = stats.map_or(&[][..], |stats| &stats.sent);
    let peers = sent.iter().filter(|(_, traffic)| traffic.is_connected).count();
    let kinds = [("client", callers.clients), ("peer", peers), ("unknown", callers.unidentified)];
    let help = "Number of open connections, by kind; `unknown` means not yet identified.";
    page.group("indelible_connections", help, MetricType::Gauge)?
        .values("kind", kinds.map(|(kind, count)| (kind, count as u64)))?;
    let refused = callers.refused.iter().map(|(reason, count)| (*reason, *count));
    page.group(
        "indelible_refused_connections_total",
        "Total number of rejected connections, by reason.",
        MetricType::Counter,
    )?
    .values("reason", refused)
}

#[cfg(test)]
mod tests {
    use super::super::health::tests::stats;
    use super::*;
    use crate::client::View;

    /// Fails if the metrics report another view than `indelible status`, which shows `3:4` here.
    #[test]
    fn view_metric_restarts_after_a_membership_change() {
        let view = Some(View { configuration: 3, number: 4 });
        let scrape = Scrape {
            labels: ["version", "cluster", "service", "node"].map(|name| (name, String::new())),
            certificate_ends: None,
            has_reload_failed: false,
            replaced_at: None,
            stats: Some(Stats { view, ..stats() }),
            callers: Callers::default(),
            free_bytes: None,
        };
        let text = scrape.text();
        assert!(text.contains("\nindelible_view 4\n"), "{text}");
        assert!(text.contains("\nindelible_configuration 3\n"), "{text}");
    }
}
