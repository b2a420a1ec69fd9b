//! Collects statistics in the event loop. Without a [`Meter`], nothing is counted.

use std::collections::BTreeMap;
use std::mem;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use super::{Commits, Counts, DamageStats, Meter, Stats};
use crate::client::View;
use crate::node::{Event, NodeInput, Output};
use crate::paxos::Wal;
use crate::paxos::{ClientId, Command, NodeId, Observed, Observer, Record, RequestNumber, Slot};
use crate::server::erased::ServerNode;
use crate::server::event_loop::jobs::{Job, QueuedJob};
use crate::server::event_loop::peer_network::PeerNetwork;
use crate::storage::disk::repairs;
use crate::wire::client::{FirstRequest, Outcome, Refusal, Role};

/// The event loop's counters, or nothing if the server has no meter.
pub(crate) struct StatsRecorder(Option<Box<Counters>>);

struct Counters {
    meter: Meter,
    counts: Counts,
    commits: Arc<Mutex<Commits>>,
    /// The requests that arrived here and have no reply yet, with the time of their arrival.
    open: BTreeMap<(ClientId, RequestNumber), Instant>,
    /// The snapshots that are not durable yet, with the time when they were taken.
    snapshots: BTreeMap<Slot, Instant>,
    /// The last known leader.
    leader: Option<NodeId>,
    kept_up_at: Option<Instant>,
    /// The folder of the store.
    folder: Option<PathBuf>,
}

impl StatsRecorder {
    /// Starts counting for this meter, if there is one. Call it before the node's first event.
    pub(crate) fn start(meter: Option<&Meter>, node: &mut ServerNode) -> StatsRecorder {
        let Some(meter) = meter.cloned() else { return StatsRecorder(None) };
        let commits = Arc::default();
        node.listen(Box::new(CommitObserver {
            all: Arc::clone(&commits),
            next: Commits::default(),
            began: None,
        }));
        let (counts, open, snapshots) = (Counts::default(), BTreeMap::new(), BTreeMap::new());
        StatsRecorder(Some(Box::new(Counters {
            meter,
            counts,
            commits,
            open,
            snapshots,
            leader: None,
            kept_up_at: None,
            folder: node.wal().folder().map(Path::to_owned),
        })))
    }

    /// Counts a job before the node handles it.
    pub(crate) fn take(&mut self, waiting: &QueuedJob) {
        let Some(counters) = &mut self.0 else { return };
        match &waiting.job {
            Job::Input(NodeInput::Event(Event::Message(envelope))) => {
                *counters.counts.received.entry(envelope.from).or_default() += waiting.bytes as u64;
            }
            Job::Input(NodeInput::Event(Event::Kept(slot, _))) => {
                if let Some(began) = counters.snapshots.remove(slot) {
                    counters.counts.snapshots.add(began.elapsed());
                }
            }
            Job::Client(
                NodeInput::Event(Event::Request(request) | Event::Post(request))
                | NodeInput::First(FirstRequest { request, .. }),
                _,
            ) => {
                let arrived = waiting.arrived.unwrap_or_else(Instant::now);
                counters.open.entry((request.client, request.number)).or_insert(arrived);
            }
            Job::Client(NodeInput::Event(Event::Query { .. }), _) => counters.counts.reads += 1,
            Job::Disconnected(client) => {
                let all = (*client, RequestNumber(0))..=(*client, RequestNumber(u64::MAX));
                counters.open.extract_if(all, |_, _| true).for_each(drop);
            }
            _ => (),
        }
    }

    /// Counts an output of the node.
    pub(crate) fn record_output(&mut self, output: &Output) {
        let Some(Counters { counts, open, .. }) = self.0.as_deref_mut() else {
            return;
        };
        match output {
            Output::Reply { client, number, outcome, .. } => {
                // All nodes produce each reply, but only the request's receiver counts it.
                let Some(arrived) = open.remove(&(*client, *number)) else { return };
                if *outcome == Outcome::UnknownSession {
                    counts.rejected += 1;
                } else {
                    counts.applied += 1;
                    counts.requests.add(arrived.elapsed());
                }
            }
            // After a gap, the node buffers the request until the missing request arrives.
            Output::Rejected(_, _, Refusal::Gap(_)) => (),
            Output::Rejected(client, number, why) => {
                let is_busy = *why == Refusal::Busy;
                let count = if is_busy { &mut counts.busy } else { &mut counts.rejected };
                *count += u64::from(open.remove(&(*client, *number)).is_some());
            }
            Output::Differs(_) => counts.differences += 1,
            _ => (),
        }
    }

    /// Begins to time the snapshot at this slot.
    pub(crate) fn record_snapshot(&mut self, slot: Slot) {
        if let Some(counters) = &mut self.0 {
            counters.snapshots.insert(slot, Instant::now());
        }
    }

    /// Publishes all statistics.
    pub(crate) fn publish(&mut self, node: &ServerNode, network: &PeerNetwork) {
        let Some(counters) = &mut self.0 else { return };
        let (status, replica) = (node.status(), node.replica());
        if let Some(leader) = status.leader {
            let before = counters.leader.replace(leader);
            counters.counts.leader_changes += u64::from(before.is_some_and(|it| it != leader));
        }
        counters.counts.fetched_slots = replica.fetched().total();
        let is_witness = status.role == Role::Witness;
        let unapplied = if is_witness { 0 } else { status.decided.since(status.applied) };
        if replica.keeps_up() {
            counters.kept_up_at = Some(Instant::now());
        }
        counters.meter.publish(Stats {
            kept_up_at: counters.kept_up_at,
            at: Instant::now(),
            view: status.ballot.map(|ballot| View::known(ballot, replica.config())),
            missing_slots: node.count_missing(replica.lag() + unapplied),
            damage: DamageStats {
                waiting: node.unrepaired().filter(|part| !part.is_lost).count() as u64,
                lost: node.unrepaired().filter(|part| part.is_lost).count() as u64,
                repairs: node.repair_count() + counters.folder.as_deref().map_or(0, repairs::count),
                is_stalled: node.executor().is_stalled(),
            },
            snapshot: node.snapshot_slot(),
            snapshot_pending: counters.snapshots.values().min().copied(),
            clocks: node.clock_status(),
            retention_hold: node.retention_hold(),
            archive_bytes: node.executor().archive().extent().bytes,
            sessions: node.executor().sessions().len(),
            tables: node.tables(),
            refuses_history: node.refuses_history(),
            service_versions: (!is_witness).then(|| node.service_versions()),
            waiting: replica.waiting(),
            sent: network.traffic().collect(),
            counts: counters.counts.clone(),
            commits: lock(&counters.commits).clone(),
            status,
        });
    }
}

impl Drop for Counters {
    /// Clears the meter however the event loop ends, including by a panic. Otherwise a stopped node
    /// would keep reporting its last role.
    fn drop(&mut self) {
        self.meter.clear();
    }
}

/// Measures the commits of a log.
struct CommitObserver {
    all: Arc<Mutex<Commits>>,
    /// The records of the next commit.
    next: Commits,
    began: Option<Instant>,
}

impl Observer for CommitObserver {
    fn hear(&mut self, observed: Observed<'_>) {
        match observed {
            Observed::Recorded(record) => {
                self.began.get_or_insert_with(Instant::now);
                self.next.records += 1;
                self.next.bytes += bytes(record);
            }
            Observed::Synced => {
                let Some(began) = self.began.take() else { return };
                let next = mem::take(&mut self.next);
                let mut all = lock(&self.all);
                all.durations.add(began.elapsed());
                all.records += next.records;
                all.bytes += next.bytes;
            }
            _ => (),
        }
    }
}

fn lock(commits: &Mutex<Commits>) -> MutexGuard<'_, Commits> {
    commits.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the size of the clients' commands in a record.
fn bytes(record: &Record) -> u64 {
    let commands = match record {
        Record::Accepted(run) => run.commands.as_slice(),
        Record::Learned { commands, .. } => commands.as_slice(),
        _ => &[],
    };
    commands.iter().filter_map(Command::request).map(|request| request.body.len() as u64).sum()
}
