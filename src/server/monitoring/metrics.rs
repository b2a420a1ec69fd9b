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
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::Monitor;
use super::exposition::{self, MetricsPage};
use crate::net::tls::Tls;
use crate::server::{Callers, Stats};
use crate::wire::client::Role;
use crate::wire::retention::RetentionHold;

/// The time limit for reading the free disk space. After a timeout, the scrape omits that metric.
const STATVFS_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the free space on the disk of a store, or `None` if the file system does not answer.
/// `pending` limits the blocked threads to one.
pub(super) async fn free_bytes(store: &Path, pending: &Arc<Mutex<()>>) -> Option<u64> {
    let asked = timeout(STATVFS_TIMEOUT, async {
        let (store, guard) = (store.to_owned(), Arc::clone(pending).lock_owned().await);
        spawn_blocking(move || (rustix::fs::statvfs(&store), guard).0).await
    });
    Some(asked.await.ok()?.ok()?.map_or(0, |space| space.f_bavail * space.f_frsize))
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
        page.group("indelible_info", "The program and its node.", MetricType::Gauge)?
            .value(&self.labels, 1u64)?;
        if let Some(ends) = self.certificate_ends {
            page.gauge(
                "indelible_certificate_expiry_timestamp_seconds",
                "Earliest expiry in the certificate chain of this node, since 1970.",
                ends.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs(),
            )?;
            page.gauge(
                "indelible_certificate_reload_failed",
                "1 if the last reload of the certificate or the rights has failed.",
                u64::from(self.has_reload_failed),
            )?;
        }
        if let Some(stats) = &self.stats {
            page.gauge(
                "indelible_event_loop_lag_seconds",
                "Time since both the event loop and the thread of the sockets have run.",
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
            let help = "Free space on the disk of the store.";
            page.gauge("indelible_store_free_bytes", help, bytes)?;
        }
        if let Some(time) = self.replaced_at {
            page.gauge(
                "indelible_store_replaced_timestamp_seconds",
                "Time at which this store has replaced a lost one, since 1970.",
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
    page.gauge("indelible_votes", "1 if the votes of this node count.", u64::from(status.votes))?;
    page.gauge("indelible_is_leader", "1 if this node leads.", is_leader)?;
    page.gauge("indelible_has_leader", "1 if this node knows a leader.", has_leader)?;
    page.gauge("indelible_view", "Number of the newest leadership that this node knows.", view)?;
    page.gauge(
        "indelible_configuration",
        "Number of the last change of members, after which views count anew.",
        u64::from(configuration),
    )?;
    page.counter("indelible_leader_changes_total", "Changes from one leader to another.", changes)?;
    page.gauge("indelible_members", "Members of the cluster.", u64::from(status.members))
}

fn log(page: &mut MetricsPage<'_>, stats: &Stats) -> fmt::Result {
    let (status, commits) = (&stats.status, &stats.commits);
    page.gauge("indelible_decided_slot", "All slots below are decided.", status.decided.0)?;
    page.gauge("indelible_applied_slot", "All slots below are executed.", status.applied.0)?;
    page.gauge(
        "indelible_missing_slots",
        "Slots that others have decided and this node has not executed.",
        stats.missing_slots,
    )?;
    let damage = stats.damage;
    page.gauge(
        "indelible_history_damaged",
        "Parts of the history that await a copy.",
        damage.waiting,
    )?;
    page.gauge("indelible_history_lost", "Parts of the history without any copy.", damage.lost)?;
    page.counter("indelible_repairs_total", "Repairs of damaged files.", damage.repairs)?;
    page.gauge("indelible_trimmed_slot", "First slot that the log still has.", status.trimmed.0)?;
    page.histogram(
        "indelible_commit_duration_seconds",
        "Time to write records to the log and to sync them.",
        &commits.durations,
    )?;
    page.counter("indelible_committed_records_total", "Records in the log.", commits.records)?;
    page.counter(
        "indelible_committed_bytes_total",
        "Size of the commands of clients in these records.",
        commits.bytes,
    )
}

fn requests(page: &mut MetricsPage<'_>, stats: &Stats) -> fmt::Result {
    let counts = &stats.counts;
    let results =
        [("applied", counts.applied), ("busy", counts.busy), ("rejected", counts.rejected)];
    page.group("indelible_requests_total", "Answered requests.", MetricType::Counter)?
        .values("result", results)?;
    page.histogram(
        "indelible_request_duration_seconds",
        "Time from the arrival of a request to its reply.",
        &counts.requests,
    )?;
    page.counter("indelible_reads_total", "Linearizable reads.", counts.reads)?;
    let help = "Requests that this leader has taken and not yet applied.";
    page.gauge("indelible_pending_requests", help, stats.status.outstanding)?;
    let (requests, bytes) = stats.waiting;
    page.gauge("indelible_queue_requests", "Requests that wait for a free slot.", requests as u64)?;
    page.gauge("indelible_queue_bytes", "Size of the requests that wait.", bytes as u64)?;
    if let Some(versions) = stats.service_versions {
        let (active, newest) = (u64::from(versions.active), u64::from(versions.newest));
        page.gauge("indelible_service_version", "Active version of the service.", active)?;
        page.gauge("indelible_service_version_newest", "Newest version that is known.", newest)?;
    }
    page.gauge("indelible_sessions", "Sessions of clients.", stats.sessions as u64)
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
    let help = "Time since the last message from another member.";
    page.group("indelible_peer_silence_seconds", help, MetricType::Gauge)?
        .values("peer", silences)?;
    let help = "Size of the messages to another member.";
    page.group("indelible_peer_sent_bytes_total", help, MetricType::Counter)?
        .values("peer", sent(|traffic| traffic.sent_bytes))?;
    let help = "Size of the messages from another member.";
    page.group("indelible_peer_received_bytes_total", help, MetricType::Counter)?
        .values("peer", received)?;
    let help = "Messages that found no connection to another member.";
    page.group("indelible_peer_lost_messages_total", help, MetricType::Counter)?
        .values("peer", sent(|traffic| traffic.lost_messages))?;
    let help = "1 if this node has a connection to another member.";
    page.group("indelible_peer_connected", help, MetricType::Gauge)?
        .values("peer", sent(|traffic| u64::from(traffic.is_connected)))?;
    let help = "1 if the connection to another member is encrypted.";
    page.group("indelible_peer_encrypted", help, MetricType::Gauge)?
        .values("peer", sent(|traffic| u64::from(traffic.is_encrypted)))
}

fn store(page: &mut MetricsPage<'_>, stats: &Stats) -> fmt::Result {
    let counts = &stats.counts;
    let remaining = stats.status.transfer.map_or(0, |transfer| transfer.to_come);
    page.gauge("indelible_snapshot_slot", "Slot of the newest snapshot.", stats.snapshot.0)?;
    page.histogram(
        "indelible_snapshot_duration_seconds",
        "Time until a snapshot is on the disk.",
        &counts.snapshots,
    )?;
    page.gauge(
        "indelible_snapshot_pending_seconds",
        "Age of the oldest snapshot that is not on the disk yet.",
        stats.snapshot_pending.map_or(0.0, |taken| taken.elapsed().as_secs_f64()),
    )?;
    page.gauge("indelible_archive_bytes", "Size of the executed history.", stats.archive_bytes)?;
    page.gauge(
        "indelible_transfer_remaining_entries",
        "Entries that another member still has to send to this node.",
        remaining,
    )?;
    page.counter(
        "indelible_state_differs_total",
        "Reports that another member has executed something else.",
        counts.differences,
    )
}

fn limits(page: &mut MetricsPage<'_>, stats: &Stats) -> fmt::Result {
    let help = "1 if this node leads, and refuses new lines because the disks are almost full.";
    page.gauge("indelible_refuses_history", help, u64::from(stats.refuses_history))?;
    let help = "Used share of a table of the replicated state; 1 at its limit.";
    page.group("indelible_table_fill_ratio", help, MetricType::Gauge)?
        .values("table", stats.tables.iter().map(|table| (table.name, table.ratio())))
}

fn clocks(page: &mut MetricsPage<'_>, stats: &Stats) -> fmt::Result {
    let clocks = stats.clocks.as_ref();
    let offset_ms = clocks.and_then(|it| it.offset_ms(stats.status.node)).unwrap_or(0);
    page.gauge(
        "indelible_clock_offset_seconds",
        "How far the clock of this node is ahead of the clocks of a majority.",
        offset_ms as f64 / 1000.0,
    )?;
    page.gauge(
        "indelible_log_time_ahead_seconds",
        "How far log time is ahead of the clocks of a majority.",
        clocks.map_or(0, |it| it.log_ahead_ms) as f64 / 1000.0,
    )?;
    let (is_suspended, step_ms) = match stats.retention_hold {
        Some(RetentionHold::Suspended) => (true, 0),
        Some(RetentionHold::Step { step_ms, .. }) => (false, step_ms),
        None => (false, 0),
    };
    page.gauge(
        "indelible_retention_waiting_step_seconds",
        "Size of the steps of log time that do not age the history yet.",
        step_ms as f64 / 1000.0,
    )?;
    let help = "Whether the retention policy is suspended since a restore.";
    page.gauge("indelible_retention_suspended", help, u64::from(is_suspended))
}

fn callers(page: &mut MetricsPage<'_>, callers: &Callers, stats: Option<&Stats>) -> fmt::Result {
    let sent = stats.map_or(&[][..], |stats| &stats.sent);
    let peers = sent.iter().filter(|(_, traffic)| traffic.is_connected).count();
    let kinds = [("client", callers.clients), ("peer", peers), ("unknown", callers.unidentified)];
    page.group("indelible_connections", "Open connections.", MetricType::Gauge)?
        .values("kind", kinds.map(|(kind, count)| (kind, count as u64)))?;
    let refused = callers.refused.iter().map(|(reason, count)| (*reason, *count));
    page.group("indelible_refused_connections_total", "Refused callers.", MetricType::Counter)?
        .values("reason", refused)
}

#[cfg(test)]
mod tests {
    use super::super::health::tests::stats;
    use super::*;
    use crate::client::View;

    /// Fails if the metrics report another view than `indelible status`, which shows `3:4` here.
    #[test]
    fn views_count_anew_after_a_change_of_members() {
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
