//! The conditions of a member that `indelible status` reports, each with its remedy.
//!
//! They have the names and thresholds of `packaging/alerts.yml`, but need neither `--http` nor
//! Prometheus. `status` itself derives those that a member's [status](crate::wire::client) shows.
//! No message has the name of a role, because scripts search the output of `status` for those.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use super::Shared;
use super::connection::refusals::ConnectionLimit;
use super::erased::ServerNode;
use super::output::missing_slots::{self, MissingSlots};
use super::output::repair_log;
use super::output::status_log::TRANSFER_FAILS;
use crate::net::tls::Tls;
use crate::paxos::{NodeId, Slot};
use crate::storage::disk::repairs;
use crate::storage::wal::{SET_ASIDE, Store};
use crate::wire::client::Alert;

/// The share of a table above which it is almost full.
const TABLE_FILL_MAX: f64 = 0.8;

/// A disk is slow if one sync in a hundred takes longer than this, in two periods in a row.
const SLOW_SYNC: Duration = Duration::from_millis(100);
const SYNC_PERIOD: Duration = Duration::from_mins(5);

const SNAPSHOT_TIME_MAX: Duration = Duration::from_mins(5);

/// The time for which a leader may have requests and apply nothing.
const STANDSTILL_MAX: Duration = Duration::from_mins(1);

const RECONNECT_TIME_MAX: Duration = Duration::from_secs(10);

const LEADER_CHANGES_MAX: usize = 10;
const LEADER_CHANGES_PERIOD: Duration = Duration::from_mins(15);

/// The time for which a refused connection is reported.
const REFUSAL_MEMORY: Duration = Duration::from_mins(5);

/// The time for which a diverged state, a repair or a replaced store is reported.
const EVENT_MEMORY: Duration = Duration::from_hours(1);

/// The facts whose duration or frequency matters.
#[derive(Clone, Debug, Default)]
pub(super) struct Sample {
    /// The slot of the durable snapshot, while the next one is being written.
    writing_after: Option<Slot>,
    /// The applied slot, while this node has requests to decide.
    deciding_at: Option<Slot>,
    leader: Option<NodeId>,
    /// The peers to which this node has no connection.
    unlinked: Vec<NodeId>,
    /// The number of files that the node has repaired with its peers' help, or by a snapshot.
    repairs: u64,
    /// The lost slots that this node awaits from its peers.
    awaited: Vec<(Slot, Slot)>,
}

impl Sample {
    pub(super) fn of(node: &ServerNode, unlinked: Vec<NodeId>) -> Sample {
        Sample {
            writing_after: node.is_writing_snapshot().then(|| node.snapshot_slot()),
            deciding_at: (node.replica().outstanding() > 0).then(|| node.applied()),
            leader: node.leader(),
            unlinked,
            repairs: node.repair_count(),
            awaited: missing_slots::awaited(node),
        }
    }
}

/// The recent past of a member, which its event loop records.
#[derive(Debug, Default)]
pub(super) struct AlertWatch {
    /// The values of the last [`Sample`], each with the time since which it is unchanged.
    writing_after: Option<(Slot, Instant)>,
    deciding_at: Option<(Slot, Instant)>,
    unlinked: BTreeMap<NodeId, Instant>,
    /// The last known leader, and the times of the latest changes.
    leader: Option<NodeId>,
    leader_changes: VecDeque<Instant>,
    /// The numbers of all syncs and of the slow ones, in the period that has begun at this time.
    syncs: (u64, u64),
    period_began: Option<Instant>,
    /// The number of complete periods in a row in which the disk was slow.
    slow_periods: u32,
    differed_at: Option<Instant>,
    /// The number of repairs of files, and the time of the last.
    repairs: u64,
    repaired_at: Option<Instant>,
    missing_slots: MissingSlots,
    /// The time at which the store was made, if it has replaced a lost one.
    replaced_at: Option<SystemTime>,
    /// The folder of the store.
    folder: Option<PathBuf>,
}

impl AlertWatch {
    pub(super) fn new(folder: Option<PathBuf>) -> AlertWatch {
        let replaced_at = folder.as_deref().and_then(Store::replaced_at);
        AlertWatch { replaced_at, folder, ..AlertWatch::default() }
    }

    pub(super) fn on_sync(&mut self, duration: Duration) {
        self.syncs = (self.syncs.0 + 1, self.syncs.1 + u64::from(duration > SLOW_SYNC));
    }

    pub(super) fn on_difference(&mut self, now: Instant) {
        self.differed_at = Some(now);
    }

    pub(super) fn on_sample(&mut self, sample: Sample, now: Instant) {
        let since = |earlier: Option<(Slot, Instant)>, slot: Option<Slot>| {
            earlier.filter(|(at, _)| Some(*at) == slot).or(slot.map(|slot| (slot, now)))
        };
        self.writing_after = since(self.writing_after, sample.writing_after);
        self.deciding_at = since(self.deciding_at, sample.deciding_at);
        let since = |peer| (peer, self.unlinked.get(&peer).copied().unwrap_or(now));
        self.unlinked = sample.unlinked.into_iter().map(since).collect();
        let repairs = sample.repairs + self.folder.as_deref().map_or(0, repairs::count);
        if std::mem::replace(&mut self.repairs, repairs) < repairs {
            self.repaired_at = Some(now);
        }
        self.missing_slots.observe(sample.awaited, now);

        if let Some(leader) = sample.leader
            && self.leader.replace(leader).is_some_and(|before| before != leader)
        {
            self.leader_changes.push_front(now);
            self.leader_changes.truncate(LEADER_CHANGES_MAX + 1);
        }
        if now >= *self.period_began.get_or_insert(now) + SYNC_PERIOD {
            let (all, slow) = std::mem::take(&mut self.syncs);
            self.slow_periods = if slow * 100 > all { self.slow_periods + 1 } else { 0 };
            self.period_began = Some(now);
        }
    }

    /// Returns the alerts of the member `node` that depend on its past.
    pub(super) fn alerts(&self, NodeId(node): NodeId, now: Instant) -> Vec<Alert> {
        let mut alerts = Vec::from_iter(self.missing_slots.alert(NodeId(node)));
        let unlinked = self.unlinked.iter().filter(|(_, at)| now > **at + RECONNECT_TIME_MAX);
        alerts.extend(unlinked.map(|(peer, _)| Alert::link_down(NodeId(node), *peer)));
        let mut add = |name, message| alerts.push(Alert::new(name, message));
        if self.slow_periods >= 2 {
            let remedy = "check the disk and any other processes that use it";
            add("SlowDisk", format!("fsync is slow on node {node}: {remedy}"));
        }
        if self.writing_after.is_some_and(|(_, since)| now > since + SNAPSHOT_TIME_MAX) {
            add(
                "SnapshotStuck",
                format!("node {node} cannot finish writing a snapshot: check its disk"),
            );
        }
        if self.deciding_at.is_some_and(|(_, since)| now > since + STANDSTILL_MAX) {
            let remedy =
                "restart the node, and check that the network is not dropping large packets (MTU)";
            add(
                "WritesStuck",
                format!("node {node} is the leader but is not committing any requests: {remedy}"),
            );
        }
        let change = self.leader_changes.get(LEADER_CHANGES_MAX);
        if change.is_some_and(|at| now < *at + LEADER_CHANGES_PERIOD) {
            let remedy = "check for packet loss and overload, or raise the `election` timeout";
            add("LeaderUnstable", format!("elections are happening frequently: {remedy}"));
        }
        if self.differed_at.is_some_and(|at| now < at + EVENT_MEMORY) {
            let remedy = format!("see the log of node {node} and docs/troubleshooting.md");
            add(
                "StateDiffers",
                format!("node {node} detected that a member's state has diverged: {remedy}"),
            );
        }
        if self.repaired_at.is_some_and(|at| now < at + EVENT_MEMORY) {
            let remedy = "see the node's log for the file names, and check its disk";
            add("FilesRepaired", format!("node {node} repaired corrupted files: {remedy}"));
        }
        if self.replaced_at.is_some_and(|at| at.elapsed().is_ok_and(|age| age < EVENT_MEMORY)) {
            let remedy = "check that the node's data directory is on a persistent volume";
            add(
                "StoreReplaced",
                format!(
                    "node {node} recently lost its data and started with a new store: {remedy}"
                ),
            );
        }
        if self.folder.as_deref().is_some_and(Store::lacks_identity) {
            let state = format!("node {node} has lost the file STORE/identity and cannot restart");
            let remedy = "create a backup, and then replace the node's store";
            add("StoreDamaged", format!("{state}: {remedy}"));
        }
        if self.folder.as_ref().is_some_and(|it| it.join(SET_ASIDE).symlink_metadata().is_ok()) {
            let state = format!("node {node} still has an old store in STORE/{SET_ASIDE}");
            let remedy = "this blocks another recovery with --replace-lost. Move that directory \
                          elsewhere once the node is a voting member again";
            add("StoreSetAside", format!("{state}: {remedy}"));
        }
        alerts
    }
}

/// Returns the alerts that a node's present state shows.
pub(super) fn of_node(node: &ServerNode) -> Vec<Alert> {
    const MAKE_ROOM: &str =
        "free up disk space, or truncate the history with `indelible retention`";
    let NodeId(id) = node.replica().config().node;
    let mut alerts = Vec::new();
    let mut add = |name, message| alerts.push(Alert::new(name, message));
    if node.members_short_of_space().any(|member| member.0 == id) {
        add("DiskAlmostFull", format!("the disk of node {id} is almost full: {MAKE_ROOM}"));
    }
    if node.refuses_history() {
        add(
            "HistoryRefused",
            format!("new messages are being rejected because disk space is low: {MAKE_ROOM}"),
        );
    }
    if node.is_repairing() {
        let remedy = "automatic recovery is in progress; check the disk";
        add("StoreDamaged", format!("node {id} lost log entries to file corruption: {remedy}"));
    }
    if node.executor().is_stalled() {
        let cause = format!(
            "corrupted history is blocking the truncation command in slot {}",
            node.applied()
        );
        let remedy = "see \"Corrupted history\" in docs/troubleshooting.md";
        add(
            "ApplyStalled",
            format!("node {id} stopped applying commands because {cause}: {remedy}"),
        );
    }
    if node.is_transfer_failing() {
        add("TransferFails", format!("node {id} {TRANSFER_FAILS}"));
    }
    // One part stands for the others of its kind, which the log names.
    for (name, is_lost) in [("HistoryDamaged", false), ("HistoryLost", true)] {
        if let Some(part) = node.unrepaired().find(|part| part.is_lost == is_lost) {
            add(name, format!("node {id} {}", repair_log::describe(part)));
        }
    }
    // All replicas have the same tables, so one of them reports.
    let tables = if node.replica().is_leading() { node.tables() } else { Vec::new() };
    for table in tables.iter().filter(|table| table.ratio() > TABLE_FILL_MAX) {
        let (name, percent) = (table.name, table.ratio() * 100.0);
        let remedy = "see docs/limits.md for how to free up capacity";
        add("TableAlmostFull", format!("the {name} table is {percent:.0}% full: {remedy}"));
    }
    alerts
}

/// Returns the alerts about a member's connections.
pub(super) fn of_connections(shared: &Shared) -> Vec<Alert> {
    let NodeId(node) = shared.identity.node;
    let mut alerts = Vec::new();
    let mut add = |name, message| alerts.push(Alert::new(name, message));
    if shared.refusals.has_reached(ConnectionLimit::Clients, REFUSAL_MEMORY) {
        let remedy = "find the client that is leaking connections, or raise `ulimit -n` or \
            --clients-per-address";
        add("ClientsRefused", format!("node {node} has too many connections: {remedy}"));
    } else if shared.refusals.has_reached(ConnectionLimit::Handshakes, REFUSAL_MEMORY) {
        let remedy = "check whether the node has enough CPU time, and start clients gradually";
        add("ClientsRefused", format!("node {node} has too many unfinished handshakes: {remedy}"));
    }
    if shared.book.tls().and_then(Tls::reload_error).is_some() {
        let refusal = format!("node {node} failed to reload its certificate or permissions");
        let remedy = "fix the file named in the node's log";
        add(
            "CertificateReloadFailed",
            format!("{refusal} and is still using the previous ones: {remedy}"),
        );
    }
    alerts
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes a sample each second. Returns the alerts after 5 seconds and after 11 minutes.
    fn names(sample: impl Fn(u64) -> Sample, sync_ms: impl Fn(u64) -> u64) -> [String; 2] {
        let (mut watch, began) = (AlertWatch::default(), Instant::now());
        [0..6, 6..660].map(|seconds| {
            let mut names = Vec::new();
            for second in seconds {
                let now = began + Duration::from_secs(second);
                watch.on_sync(Duration::from_millis(sync_ms(second)));
                watch.on_sample(sample(second), now);
                names = watch.alerts(NodeId(0), now).into_iter().map(|alert| alert.name).collect();
            }
            names.join(" ")
        })
    }

    /// Fails if a condition is reported at once or never, or despite progress.
    #[test]
    fn only_lasting_conditions_are_reported() {
        let stuck = |second: u64| Sample {
            writing_after: Some(Slot(7)),
            deciding_at: Some(Slot(9)),
            leader: Some(NodeId((second % 2) as u16)),
            unlinked: vec![NodeId(1)],
            awaited: vec![(Slot(second.min(5)), Slot(9))],
            repairs: 0,
        };
        let all = "SlotsMissing LinkDown SlowDisk SnapshotStuck WritesStuck LeaderUnstable";
        assert_eq!(names(stuck, |second| if second % 50 == 0 { 150 } else { 1 }), ["", all]);
        let busy = |second: u64| Sample {
            writing_after: Some(Slot(second / 100)),
            deciding_at: Some(Slot(second)),
            leader: (second % 7 != 1).then_some(NodeId((second / 100) as u16)),
            unlinked: vec![NodeId((second / 5) as u16)],
            awaited: vec![(Slot(second), Slot(999))],
            repairs: 0,
        };
        assert_eq!(names(busy, |second| if second > 300 { 150 } else { 1 }), ["", ""]);
    }
}
