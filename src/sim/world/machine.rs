//! A member's machine: its node while it runs, its snapshots, its clock, and waiting events.

use std::collections::VecDeque;

use fastrand::Rng;

use super::archive::SimArchive;
use super::disk::Disk;
use super::late_commits::InFlight;
use super::state_machine::SimStateMachine;
use crate::node::{Event, Node, SnapshotJob, SpillJob};
use crate::paxos::NodeId;
use crate::rsm::Flipped;

/// A node as it runs in the simulation.
pub(crate) type Running = Node<Disk, Flipped<SimStateMachine>>;

/// The machine of one member, which survives the crashes of its node.
#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) id: NodeId,
    pub(crate) node: Option<Running>,
    pub(crate) archive: SimArchive,
    pub(crate) commit: Option<InFlight>,
    /// Snapshots that are being written and are not durable yet.
    pub(crate) pending_snapshots: VecDeque<SnapshotJob>,
    pending_spill: Option<SpillJob>,
    /// The events that arrived while the node was busy. The node handles all of them in one turn.
    inbox: Vec<Event>,
    /// The time until which the node is paused or waits for its disk.
    pub(crate) busy_until: u64,
    /// How far the machine's clock advances in one tick, in sixteenths of a tick.
    rate: u64,
    /// The time at which the machine's clock was last read.
    ticked: u64,
    /// The number of ticks that the clock has jumped ahead since it was last read.
    jumped: u64,
    /// The time until which the clock stands still.
    stopped_until: u64,
    /// The reason why the node will not return in this run.
    pub(crate) gone: Option<String>,
}

/// The rate of a clock that is neither fast nor slow.
pub(crate) const TRUE_RATE: u64 = 16;

impl Machine {
    pub(crate) fn new(id: NodeId, rate: u64, archive: SimArchive) -> Machine {
        Machine {
            id,
            node: None,
            archive,
            commit: None,
            pending_snapshots: VecDeque::new(),
            pending_spill: None,
            inbox: Vec::new(),
            busy_until: 0,
            rate,
            ticked: 0,
            jumped: 0,
            stopped_until: 0,
            gone: None,
        }
    }

    pub(crate) fn start(&mut self, node: Running, now: u64) {
        self.node = Some(node);
        self.ticked = now;
        self.jumped = 0;
        self.busy_until = now;
    }

    /// Stops the node, and returns whether it was running.
    pub(crate) fn stop(&mut self, rng: &mut Rng) -> bool {
        self.inbox.clear();
        self.commit = None;
        if self.node.take().is_none() {
            return false;
        }
        if let Some(job) = self.pending_spill.take() {
            self.archive.plan_crash();
            // The node crashes, so it never sees the result.
            let _ = job.run();
        }
        // The crash may interrupt the oldest pending snapshot, or come just after it is durable.
        self.archive.crash(self.pending_snapshots.front().filter(|_| rng.bool()));
        self.pending_snapshots.clear();
        true
    }

    /// Persists the oldest pending snapshot, and returns the event that informs the node.
    pub(crate) fn persist_snapshot(&mut self) -> Option<Event> {
        let pending = self.pending_snapshots.pop_front()?;
        self.archive.cancel_crash();
        Some(pending.run(&mut self.archive, || false).expect("no crash is planned"))
    }

    /// Hashes the frozen state of a checkpoint, if there is one. The node sees the result later.
    pub(crate) fn hash_frozen_state(&mut self) {
        if let Some(checkpoint) = self.node.as_mut().and_then(Node::take_frozen_checkpoint) {
            checkpoint.run().expect("a simulated view can be written");
        }
    }

    /// Finishes the pending job of the spilled log, and takes the next one.
    pub(crate) fn spill(&mut self) {
        if let Some(job) = self.pending_spill.take() {
            self.archive.cancel_crash();
            job.run().expect("no crash is planned");
        }
        self.pending_spill = self.node.as_mut().and_then(Node::take_spill_job);
    }

    pub(crate) fn is_busy(&self, now: u64) -> bool {
        now < self.busy_until || self.node.as_ref().is_some_and(Node::is_blocked)
    }

    /// Queues an event until the node is no longer busy.
    pub(crate) fn enqueue(&mut self, event: Event) {
        self.inbox.push(event);
    }

    pub(crate) fn has_waiting_events(&self) -> bool {
        !self.inbox.is_empty()
    }

    pub(crate) fn take_inbox(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.inbox)
    }

    pub(crate) fn tick(&mut self, now: u64) -> Event {
        self.ticked = self.ticked.max(now.min(self.stopped_until));
        let passed = (now - self.ticked) * self.rate / TRUE_RATE + std::mem::take(&mut self.jumped);
        self.ticked = now;
        Event::Tick { elapsed: passed }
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

    pub(crate) fn reset_to_true_time(&mut self) {
        self.rate = TRUE_RATE;
        self.jumped = 0;
        self.stopped_until = 0;
    }
}
