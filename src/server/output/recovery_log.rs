//! The progress log of a node that cannot vote yet, because it founds a cluster, joins one, or
//! replaces a lost store. The log shows which peers the node waits for, and what it is fetching. It
//! also shows a node that fetches the slots of a damaged file, or whose log has not reached its
//! snapshot.
//!
//! An operator needs to know whether the recovery advances, or which machine must be started. So
//! these lines are warnings, which appear even if little is logged.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::node::Event;
use crate::paxos::{Config, Message, NodeId, Slot};
use crate::server::erased::ServerNode;
use crate::server::transport::address_book::AddressBook;
use crate::text::invocation::{CLUSTER_FLAGS, PROGRAM};

const LOG_TARGET: &str = "indelible::server::recovery_log";

/// The interval at which an unchanged state is logged again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(5);

/// The delay before a founding node first logs that it waits. Its peers usually start sooner.
const FOUNDING_LOG_DELAY: Duration = Duration::from_secs(1);

/// The delay before a leader first logs that it withholds its snapshot. If a majority is up to
/// date, that state ends after one round trip.
const WITHHELD_LOG_DELAY: Duration = Duration::from_secs(1);

/// Logs the progress of a node that cannot vote yet.
#[derive(Debug, Default)]
pub(crate) struct RecoveryLog {
    /// The peers that have sent a recovery response to this store.
    responders: BTreeSet<NodeId>,
    /// The number of reports when the last line was logged, and the time of that line.
    logged: Option<(usize, Instant)>,
    /// Whether this node was a learner at the last check.
    is_learner: bool,
    /// Whether the node was founding at the last check.
    is_founding: bool,
    /// The time at which a founding node next logs that it waits for its peers.
    founding_due: Option<Instant>,
    /// The time of the last line about a repair, until that has ended.
    repair_logged: Option<Instant>,
    /// The time of the last line about a log that ends before the snapshot, while it still does.
    short_log_logged: Option<Instant>,
    /// The time at which a leader next logs that it withholds its snapshot.
    withheld_due: Option<Instant>,
}

impl RecoveryLog {
    pub(crate) fn new(node: &ServerNode) -> RecoveryLog {
        let is_founding = node.replica().awaited_founders().is_some();
        RecoveryLog { is_founding, ..RecoveryLog::default() }
    }

    /// Records the sender if the event is a recovery response for this store.
    pub(crate) fn record_response(&mut self, event: &Event, config: &Config) {
        if let Event::Message(envelope) = event
            && let Message::Testimony(response) = &envelope.message
            && response.to == config.incarnation
        {
            self.responders.insert(envelope.from);
        }
    }

    /// Logs it if the new configuration promotes this node from learner to voter.
    pub(crate) fn enter(&mut self, config: &Config, since: Slot) {
        let was_learner = std::mem::replace(&mut self.is_learner, config.is_learner(config.node));
        if was_learner && config.is_member(config.node) {
            let members = config.present();
            tracing::warn!(
                target: LOG_TARGET,
                "this node is now a voting member (promoted at slot {since}); members: {members}"
            );
        }
    }

    /// Logs the progress of a node that cannot vote yet, after a change or at regular intervals.
    pub(crate) fn log(&mut self, node: &ServerNode, book: &AddressBook) {
        self.log_repair(node);
        self.log_short_log(node);
        self.log_withheld_snapshot(node);
        let config = node.replica().config();
        if let Some(awaited) = node.replica().awaited_founders() {
            self.is_founding = true;
            return self.log_founding(config.node, awaited, book);
        }
        if std::mem::take(&mut self.is_founding) {
            (self.founding_due, self.logged) = (None, None);
            tracing::warn!(
                target: LOG_TARGET,
                "all members responded and formed a NEW cluster; this node can now vote. \
                 Configure the cluster ID on every node. Without it, nodes that lose their data \
                 could form a second cluster (see docs/running.md)"
            );
        }
        self.is_learner = config.is_learner(config.node);
        let is_unled_learner = self.is_learner && node.leader().is_none();
        if !(node.replica().is_rejoining() || is_unled_learner) || config.has_removed(config.node) {
            return;
        }
        let responders = self.responders.len();
        let is_old =
            self.logged.is_none_or(|(of, at)| of != responders || at.elapsed() >= REPEAT_INTERVAL);
        if is_old {
            self.logged = Some((responders, Instant::now()));
            tracing::warn!(target: LOG_TARGET, "{}", self.line(node, book));
        }
    }

    fn log_repair(&mut self, node: &ServerNode) {
        if !node.is_repairing() {
            if self.repair_logged.take().is_some() {
                tracing::warn!(
                    target: LOG_TARGET,
                    "recovered the slots that were lost to file corruption"
                );
            }
            return;
        }
        if self.repair_logged.is_none_or(|at| at.elapsed() >= REPEAT_INTERVAL) {
            self.repair_logged = Some(Instant::now());
            tracing::warn!(
                target: LOG_TARGET,
                "slots {}..{} were lost because a file was corrupted. This node can vote, but \
                 cannot become the leader until it has recovered them from another member. It is \
                 now {}",
                node.applied().0,
                node.replica().state().trimmed().0,
                fetching(node)
            );
        }
    }

    fn log_short_log(&mut self, node: &ServerNode) {
        let replica = node.replica();
        if !replica.ends_before_snapshot() {
            if self.short_log_logged.take().is_some() {
                tracing::warn!(
                    target: LOG_TARGET,
                    "recovered the missing slots between the end of the log and the snapshot"
                );
            }
            return;
        }
        if self.short_log_logged.is_none_or(|at| at.elapsed() >= REPEAT_INTERVAL) {
            self.short_log_logged = Some(Instant::now());
            tracing::warn!(
                target: LOG_TARGET,
                "the log ends at slot {}, before the snapshot at slot {}; waiting for a peer that \
                 has the missing slots. Either a crash interrupted a state transfer, or the log is \
                 an old copy. If this continues with all members running, keep all data \
                 directories and see docs/recovery.md",
                replica.state().end().0,
                replica.startup_snapshot_end().0
            );
        }
    }

    /// A node offers no snapshot that its log has not reached. If the leader's majority includes a
    /// member that needs the snapshot, writes stop although the cluster looks healthy.
    fn log_withheld_snapshot(&mut self, node: &ServerNode) {
        let replica = node.replica();
        if !(replica.is_behind_snapshot() && replica.is_leading()) {
            return;
        }
        let now = Instant::now();
        if now < *self.withheld_due.get_or_insert(now + WITHHELD_LOG_DELAY) {
            return;
        }
        self.withheld_due = Some(now + REPEAT_INTERVAL);
        tracing::warn!(
            target: LOG_TARGET,
            "this leader cannot send its snapshot to lagging members, because the snapshot is at \
             slot {} but the log is decided only up to slot {}. Writes are blocked until a \
             majority confirms the slots in between. Start all members (see \
             docs/troubleshooting.md)",
            replica.startup_snapshot_end().0,
            replica.decided().0
        );
    }

    fn log_founding(&mut self, own: NodeId, awaited: &BTreeSet<NodeId>, book: &AddressBook) {
        let now = Instant::now();
        if now < *self.founding_due.get_or_insert(now + FOUNDING_LOG_DELAY) {
            return;
        }
        (self.founding_due, self.logged) = (Some(now + REPEAT_INTERVAL), Some((0, now)));
        let awaited: Vec<String> = awaited.iter().map(|peer| place(*peer, book)).collect();
        tracing::warn!(
            target: LOG_TARGET,
            "this node has a new store and cannot vote until all other members have responded; \
             waiting for {}. Start any that are not running. If this node has run before, restart \
             it with its original data directory. If that data is lost, or the cluster has run \
             without this node, run `{PROGRAM} replace {} {CLUSTER_FLAGS} --store DIR`",
            awaited.join(", "),
            own.0
        );
    }

    fn line(&self, node: &ServerNode, book: &AddressBook) -> String {
        let config = node.replica().config();
        let (status, own) = (node.status(), book.address(config.node).unwrap_or_default());
        let (seconds, is_alone) = (status.leaderless.unwrap_or(0) / 1000, book.links.get().0 == 0);
        // A shorter time without a leader is normal at startup and in an election. On a slow link,
        // snapshot chunks can also delay heartbeats.
        let is_unreached = seconds >= 3 && (is_alone || status.transfer.is_none());
        let unreached = format!(
            "no leader has contacted this node at {own} for {seconds} s. If the cluster has a \
             leader, check --address, --listen and the firewall"
        );
        if config.is_learner(config.node) {
            if is_unreached {
                return format!("waiting to catch up as a learner: {unreached}");
            }
            let (since, decided) = (config.since(), node.replica().decided());
            let comes = fetching(node);
            return format!(
                "catching up as a learner (added at slot {since}): {comes}; reached slot \
                 {decided} so far"
            );
        }
        let needed = config.recovery_quorum();
        let no_vote = "this node is recovering from data loss and cannot vote yet";
        let has = match self.responders.len() {
            0 => "none has responded yet".to_owned(),
            1 => format!("{} has responded", names(&self.responders)),
            _ => format!("{} have responded", names(&self.responders)),
        };
        if self.responders.len() < needed {
            let rest: Vec<String> = config
                .peers()
                .filter(|peer| !self.responders.contains(peer))
                .map(|peer| place(peer, book))
                .collect();
            let missing = needed - self.responders.len();
            let any = if rest.len() > missing { format!("{missing} of ") } else { String::new() };
            let rest = rest.join(", ");
            let cause = match is_unreached && is_alone {
                true => format!("; {unreached}"),
                false => String::new(),
            };
            return format!(
                "{no_vote}. It needs responses from {needed} voting members ({has}); waiting for \
                 {any}{rest}{cause}"
            );
        }
        let (decided, comes) = (node.replica().decided(), fetching(node));
        format!("{no_vote}. It is {comes} and has reached slot {decided}")
    }
}

/// Describes how the node catches up: by a snapshot, or by fetching slots.
fn fetching(node: &ServerNode) -> String {
    match node.status().transfer {
        Some(it) => format!(
            "receiving a snapshot from node {} ({} of {} archive entries)",
            it.from.0,
            it.done,
            it.done + it.to_come
        ),
        None => "fetching decided slots".to_owned(),
    }
}

fn place(node: NodeId, book: &AddressBook) -> String {
    format!("node {} at {}", node.0, book.address(node).unwrap_or_default())
}

fn names(nodes: &BTreeSet<NodeId>) -> String {
    let ids: Vec<String> = nodes.iter().map(|node| node.0.to_string()).collect();
    let many = if ids.len() == 1 { "" } else { "s" };
    format!("node{many} {}", ids.join(", "))
}
