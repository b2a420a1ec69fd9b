//! A machine: its store, its clock, its node while that runs, and the inputs that wait for it.
//!
//! `process` starts and drives the node, and `damage` tells what the faults have cost the store.
//! The main world and the twins are both made of these machines.

mod damage;
mod process;

use std::collections::{BTreeMap, VecDeque};

use super::archive::SimArchive;
use super::disk::Disk;
use super::late_commits::InFlight;
use super::state_machine::SimStateMachine;
use crate::node::free_space::FreeSpace;
use crate::node::{Node, NodeInput, SnapshotJob, SpillJob};
use crate::paxos::NodeId;
use crate::rsm::Flipped;
use crate::rsm::frozen::FrozenCheckpoint;
use crate::storage::wal::cluster_id::StoredId;
use crate::wire::cluster_id::IdState;
pub(crate) use process::{Commits, Process, SimHost, Turn, listed_address};

/// A node as it runs in the simulation.
pub(crate) type Running = Node<Disk, Flipped<SimStateMachine>>;

/// The machine of one member, which survives the crashes of its node.
pub(crate) struct Machine {
    pub(crate) id: NodeId,
    pub(crate) is_witness: bool,
    pub(crate) node: Option<Running>,
    pub(crate) disk: Disk,
    pub(crate) archive: SimArchive,
    pub(crate) id_file: StoredId,
    /// The running process, or else the last one. `None` before the first start.
    pub(crate) process: Option<Process>,
    /// The last handshake of the running process with each peer.
    pub(super) met: BTreeMap<NodeId, Met>,
    pub(crate) commit: Option<InFlight>,
    /// Snapshots that are being written and are not durable yet.
    pub(crate) pending_snapshots: VecDeque<SnapshotJob>,
    pending_spill: Option<SpillJob>,
    pending_checkpoint: Option<FrozenCheckpoint>,
    /// The state of the id that is being written.
    pending_id: Option<IdState>,
    /// Whether a snapshot or a spill has found the disk full, so that the node must stop.
    pub(crate) has_failed_job: bool,
    /// The time at which a full disk is freed.
    full_until: Option<u64>,
    was_ever_full: bool,
    free_space: FreeSpace,
    /// The inputs that arrived while the node was busy. The node handles all of them in one turn.
    inbox: Vec<NodeInput>,
    /// The time until which the node is paused or waits for its disk.
    pub(crate) busy_until: u64,
    /// The time of the node's last turn.
    pub(crate) last_turn: u64,
    /// Whether an input has arrived since the last tick.
    pub(super) has_had_input: bool,
    /// Whether the node has slept through a tick since it last read its clock.
    pub(super) is_asleep: bool,
    /// How far the machine's clock advances in one tick, in sixteenths of a tick.
    pub(super) rate: u64,
    /// The time at which the machine's clock was last read.
    ticked: u64,
    /// The number of ticks that the clock has jumped ahead since it was last read.
    jumped: u64,
    /// The time until which the clock stands still.
    stopped_until: u64,
    /// The reason why the node will not return in this run.
    pub(crate) gone: Option<String>,
}

/// A handshake with a peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Met {
    /// The serial number of the peer's process.
    pub(super) process: u64,
    /// False if the node has taken the peer for a stranger.
    pub(super) is_accepted: bool,
}

/// The rate of a clock that is neither fast nor slow.
pub(crate) const TRUE_RATE: u64 = 16;

impl Machine {
    pub(crate) fn new(disk: Disk, archive: SimArchive, is_witness: bool) -> Machine {
        Machine {
            id: disk.node(),
            is_witness,
            node: None,
            disk,
            archive,
            id_file: StoredId::default(),
            process: None,
            met: BTreeMap::new(),
            commit: None,
            pending_snapshots: VecDeque::new(),
            pending_spill: None,
            pending_checkpoint: None,
            pending_id: None,
            has_failed_job: false,
            full_until: None,
            was_ever_full: false,
            free_space: FreeSpace::default(),
            inbox: Vec::new(),
            busy_until: 0,
            last_turn: 0,
            has_had_input: false,
            is_asleep: false,
            rate: TRUE_RATE,
            ticked: 0,
            jumped: 0,
            stopped_until: 0,
            gone: None,
        }
    }

    /// Leaves only this much of the disk free, until the given time.
    pub(crate) fn fill_disk(&mut self, free_bytes: u64, free_inodes: u64, until: u64) {
        self.archive.fill(free_bytes, free_inodes);
        self.full_until = Some(until);
        self.was_ever_full = true;
    }

    /// Frees a full disk when its time has come. Returns an input if space has become short, or is
    /// short no more.
    pub(crate) fn watch_space(&mut self, now: u64) -> Option<NodeInput> {
        if self.full_until.take_if(|until| *until <= now).is_some() {
            self.archive.free();
        }
        let was_short = self.free_space.is_short();
        // A disk that is not filled has room for everything, so a measurement would change nothing.
        if self.node.is_none() || (self.full_until.is_none() && !was_short) {
            return None;
        }
        let (space, snapshot_bytes) = self.archive.measure();
        self.free_space.record(space, snapshot_bytes, now - self.ticked);
        let is_short = self.free_space.is_short();
        assert!(
            self.full_until.is_some() || !is_short,
            "free space is still reported as low after it was restored"
        );
        (is_short != was_short).then_some(NodeInput::Space { is_short })
    }

    pub(crate) fn is_busy(&self, now: u64) -> bool {
        now < self.busy_until || self.node.as_ref().is_some_and(Node::is_blocked)
    }

    /// Queues an input until the node is no longer busy.
    pub(crate) fn enqueue(&mut self, input: NodeInput) {
        self.inbox.push(input);
    }

    pub(crate) fn has_waiting_inputs(&self) -> bool {
        !self.inbox.is_empty()
    }

    pub(crate) fn take_inbox(&mut self) -> Vec<NodeInput> {
        std::mem::take(&mut self.inbox)
    }

    /// The time that the machine's monotonic clock has advanced since the last reading.
    pub(super) fn elapsed(&self, now: u64) -> u64 {
        let runs_since = self.ticked.max(now.min(self.stopped_until));
        (now - runs_since) * self.rate / TRUE_RATE + self.jumped
    }

    /// Reads the machine's monotonic clock, and returns the time since the last reading.
    pub(crate) fn take_elapsed(&mut self, now: u64) -> u64 {
        let passed = self.elapsed(now);
        self.ticked = now;
        self.jumped = 0;
        self.is_asleep = false;
        passed
    }

    pub(crate) fn jump(&mut self, ticks: u64) {
        self.jumped += ticks;
    }

    /// Stops the clock while the machine keeps running. This also covers clocks that jump back,
    /// since a node uses only the elapsed time, which is never negative.
    pub(crate) fn stop_clock(&mut self, now: u64, until: u64) {
        let tick = (now - self.ticked) * self.rate / TRUE_RATE;
        self.jumped += tick;
        self.ticked = now;
        self.stopped_until = self.stopped_until.max(until);
    }

    /// Whether the monotonic clock runs at the true speed.
    pub(crate) fn has_true_clock(&self, now: u64) -> bool {
        self.rate == TRUE_RATE && self.stopped_until <= now
    }

    pub(crate) fn reset_to_true_time(&mut self) {
        self.rate = TRUE_RATE;
        self.jumped = 0;
        self.stopped_until = 0;
    }
}
