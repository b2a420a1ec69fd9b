//! The simulated world: machines, links and clients, driven by one queue, an `event` at a time.
//!
//! - A `machine` runs a real node with a `state_machine` of three services. Its `disk`, `archive`
//!   and `clocks` are simulated, and it may speak the protocol of earlier `releases`. It waits for
//!   its disk, or has `late_commits`, and it may have `slow_restores`.
//! - The `network` connects the nodes. In every fourth seed, one node has `slow_links`.
//! - Each chat `client`, lock holder and voter has a `connection`: the real session of
//!   [`client`](crate::client), with its retries, low-water mark, lease and choice of a node.
//!   The `client_network` carries its messages. Each chat client is also a `subscriber`.

pub(super) mod archive;
pub(super) mod client;
pub(super) mod client_network;
pub(super) mod clocks;
pub(super) mod connection;
pub(super) mod disk;
pub(super) mod event;
pub(super) mod late_commits;
pub(super) mod machine;
pub(super) mod network;
pub(super) mod releases;
pub(super) mod slow_links;
mod slow_restores;
pub(super) mod state_machine;
mod subscriber;

use fastrand::Rng;

use super::checks::Checks;
use super::checks::aging::AgingChecker;
use super::checks::divergence::{Divergence, spreads_state};
use super::checks::history::History;
use super::checks::snapshot_schedule::SnapshotSchedule;
use super::faults::Fault;
use super::faults::files::FileFaults;
use super::faults::founding::is_founding_seed;
use super::faults::late_duplicates::LateDuplicates;
use super::faults::leaps::Leaps;
use super::faults::retention::Retainer;
use super::faults::rollout::Rollout;
use super::faults::scenario::Scenario;
use super::faults::stores::{IsolatedLeader, StaleNode, Stores};
use super::lock::checks::LockChecker;
use super::lock::holder::Holder;
use super::poll::checks::PollChecker;
use super::poll::voter::Voter;
use super::queue::Queue;
use super::report::Report;
use super::report::observer::{self, Observation};
use super::report::trace::{self, Line, Trace, TraceOutput};
use super::report::transfer_stats::TransferProgress;
use crate::node::{self, Event, Output};
use crate::paxos::{CommitmentReport, Committed, Envelope, Message, Network, NodeId, Released};
use crate::wire::codec;
use archive::SimArchive;
use client::Client;
use clocks::Clocks;
use disk::Disk;
use event::SimEvent;
use late_commits::LateCommits;
use machine::{Machine, TRUE_RATE};
use network::Net;
use slow_restores::SlowRestores;
use state_machine::ChatSummary;

pub(super) struct World {
    pub(super) scenario: Scenario,
    pub(super) rng: Rng,
    pub(super) now: u64,
    /// The sum of all forward jumps of the nodes' clocks.
    pub(super) clock_jumps: u64,
    /// The time until which all clients are silent.
    pub(super) muted_until: u64,
    /// The node that no client can reach, and the time until which the cut lasts.
    pub(super) client_cut: Option<(NodeId, u64)>,
    /// For each machine: the time of its node's last turn.
    last_turns: Vec<u64>,
    queue: Queue<SimEvent>,
    pub(super) disks: Vec<Disk>,
    pub(super) machines: Vec<Machine>,
    pub(super) stores: Stores,
    pub(super) stale_nodes: Vec<StaleNode>,
    /// During the turn of a stale node: the isolated leader that this node can reach, if any.
    pub(super) stale_partner: Option<IsolatedLeader>,
    pub(super) clients: Vec<Client>,
    pub(super) holders: Vec<Holder>,
    pub(super) lock_checker: LockChecker,
    pub(super) voters: Vec<Voter>,
    pub(super) poll_checker: PollChecker,
    pub(super) clocks: Clocks,
    pub(super) leaps: Leaps,
    pub(super) aging: AgingChecker,
    pub(super) net: Net,
    pub(super) late_duplicates: LateDuplicates,
    pub(super) late_commits: LateCommits,
    pub(super) history: History<ChatSummary>,
    pub(super) checks: Checks,
    pub(super) snapshot_schedule: SnapshotSchedule,
    pub(super) divergence: Divergence,
    /// Whether snapshots of frozen states may end late. Tests of runs without faults clear this.
    pub(super) has_late_snapshots: bool,
    slow_restores: SlowRestores,
    pub(super) rollout: Rollout,
    pub(super) retainer: Retainer,
    pub(super) file_faults: FileFaults,
    pub(super) trace: Trace,
    pub(super) faults: bool,
    /// Whether the nodes create their own stores.
    pub(super) uses_init: bool,
    pub(super) report: Report,
}

/// Collects the messages that a node releases, and checks each against the node's disk.
struct Gate<'a> {
    now: u64,
    from: &'a Disk,
    archive: &'a SimArchive,
    stores: &'a Stores,
    checks: &'a mut Checks,
    passed: Vec<(u64, Envelope)>,
}

impl Network for Gate<'_> {
    fn send(&mut self, released: Released) {
        let departs = self.now + self.from.busy();
        self.checks.committed(self.from, self.archive);
        for envelope in released.into_messages() {
            self.checks.released((self.from, self.archive), self.stores, &envelope);
            self.passed.push((departs, envelope));
        }
    }
}

impl World {
    pub(super) fn new(
        seed: u64,
        scenario: Scenario,
        trace_output: impl Into<TraceOutput>,
    ) -> World {
        let (members, clients) = (scenario.members, scenario.load.clients);
        let machines_max = scenario.machines();
        let mut rng = Rng::with_seed(seed ^ 0x5EED);
        let rate = |rng: &mut Rng| match scenario.process.drift {
            true => rng.u64(TRUE_RATE / 4..=TRUE_RATE * 4),
            false => TRUE_RATE,
        };
        let machine = |id| {
            let archive = SimArchive::new(seed ^ u64::from(id) << 32, scenario.disk.flips);
            Machine::new(NodeId(id), rate(&mut rng), archive)
        };
        let machines = (0..members).map(machine).collect();
        let uses_init = is_founding_seed(seed) && scenario.process.reformat_ticks > 0;
        let disk = |id: u16| {
            let mut own = scenario.disk.clone();
            own.commit_ticks *= if own.uneven { rng.u64(1..=10) } else { 1 };
            let disk = Disk::new(NodeId(id), rng.u64(..), own);
            let is_released = scenario.process.released.contains(&id);
            if uses_init && !is_released { disk.founding() } else { disk }
        };
        let disks: Vec<Disk> = (0..members).map(disk).collect();
        let mut world = World {
            stores: Stores::new(&disks),
            stale_nodes: Vec::new(),
            stale_partner: None,
            disks,
            machines,
            clients: (0..clients).map(|id| Client::new(id, &scenario)).collect(),
            holders: Vec::new(),
            lock_checker: LockChecker::default(),
            voters: Vec::new(),
            poll_checker: PollChecker::default(),
            clocks: Clocks::new(seed, machines_max, scenario.polling),
            leaps: Leaps::new(seed, &scenario),
            aging: AgingChecker::default(),
            net: Net::new(machines_max, scenario.election_ticks, scenario.network.clone())
                .with_bandwidth(seed),
            late_duplicates: LateDuplicates::new(scenario.network.kept),
            late_commits: LateCommits::of(seed, &scenario),
            rng: Rng::with_seed(seed ^ 0xC0FFEE),
            now: 0,
            clock_jumps: 0,
            muted_until: 0,
            client_cut: None,
            last_turns: vec![0; machines_max.into()],
            queue: Queue::default(),
            history: History::new(),
            checks: Checks::new(&scenario),
            snapshot_schedule: SnapshotSchedule::default(),
            divergence: Divergence::new(seed, &scenario),
            has_late_snapshots: true,
            slow_restores: SlowRestores::new(seed, &scenario),
            rollout: Rollout::new(seed, &scenario),
            retainer: Retainer::new(seed, &scenario),
            file_faults: FileFaults::new(seed, &scenario),
            trace: Trace::new(seed, trace_output.into()),
            faults: true,
            uses_init,
            report: Report::default(),
            scenario,
        };
        for node in world.members() {
            world.restart(node);
            world.plan(1, SimEvent::Tick(node));
        }
        for client in 0..world.clients.len() {
            // Some clients begin late, after the leader has changed.
            let late =
                if world.rng.bool() { world.rng.u64(0..world.scenario.storm_ticks) } else { 0 };
            world.plan(1 + late, SimEvent::Turn(client));
        }
        Fault::ALL.into_iter().for_each(|fault| world.plan_fault(fault));
        world.add_holders();
        world.add_voters();
        world
    }

    /// Iterates over all machines, also those that have left.
    pub(super) fn members(&self) -> impl Iterator<Item = NodeId> + use<> {
        (0..self.count()).map(NodeId)
    }

    pub(super) fn machine(&mut self, node: NodeId) -> &mut Machine {
        &mut self.machines[usize::from(node.0)]
    }

    pub(super) fn disk(&self, node: NodeId) -> &Disk {
        &self.disks[usize::from(node.0)]
    }

    pub(super) fn plan(&mut self, after: u64, event: SimEvent) {
        self.queue.push(self.now + after, event);
    }

    pub(super) fn next(&mut self) {
        let (at, event) = self.queue.pop().expect("ticks never end");
        self.now = at;
        self.report.events += 1;
        match event {
            SimEvent::Deliver(envelope) => self.deliver(*envelope),
            SimEvent::Receiving { from, to } => self.receiving(from, to),
            SimEvent::Ask(node, event) => self.asked(node, *event),
            SimEvent::Answer(party, output) => self.answered(party, *output),
            SimEvent::WrongAnswer(party, output) => self.on_wrong_answer(party, *output),
            SimEvent::Page(client, page) => self.deliver_page(client, *page),
            SimEvent::Tick(node) => self.tick(node),
            SimEvent::Wake(node) => self.wake(node),
            SimEvent::Commit(node) => self.advance_commit(node),
            SimEvent::Persist(node) => {
                if let Some(event) = self.machine(node).persist_snapshot() {
                    self.report.copies += u64::from(self.scenario.is_witness(node));
                    self.sometimes_crash(node);
                    self.arrive(node, event);
                }
            }
            SimEvent::Restart(node) => self.restart(node),
            SimEvent::End(node) => self.crash(node, "right after a question"),
            SimEvent::Turn(party) => self.turn(party),
            SimEvent::Redirect(node) => self.redirect(node),
            SimEvent::Lose(node) => self.lose(node),
            SimEvent::Orphan(node, stage) => self.orphan(node, stage),
            SimEvent::StaleTurn => self.run_stale_nodes(),
            SimEvent::Fault(fault) => {
                if self.faults {
                    self.inject(fault);
                    self.plan_fault(fault);
                }
            }
        }
    }

    fn tick(&mut self, node: NodeId) {
        self.plan(1 + self.scenario.election_ticks / 16, SimEvent::Tick(node));
        self.watch_files(node);
        let now = self.now;
        let machine = self.machine(node);
        machine.hash_frozen_state();
        machine.spill();
        if machine.node.is_some() && !machine.is_busy(now) {
            let events = self.tick_of(node);
            self.handle(node, events);
            self.exchange_reports(node);
        }
    }

    pub(super) fn arrive(&mut self, node: NodeId, event: Event) {
        let now = self.now;
        self.stale_nodes.iter_mut().for_each(|stale| stale.copy_event(node, &event, now));
        let machine = self.machine(node);
        if machine.node.is_none() {
            self.report_lost([&event]);
            return;
        }
        if machine.is_busy(now) {
            machine.enqueue(event);
        } else {
            // In the tick in which a node wakes, a new message can overtake the queued ones.
            if let Event::Message(envelope) = &event
                && machine.has_waiting_events()
            {
                self.net.chunks.exempt(envelope);
            }
            self.handle(node, vec![event]);
        }
    }

    /// Delivers a message. Release 0.1.0 records a newer store on `Recall`, while the
    /// current code records it on `Pledged`. An extra `Pledged` therefore emulates that release.
    fn deliver(&mut self, envelope: Envelope) {
        let (from, to) = (envelope.from, envelope.to);
        if let Message::Recall(recall) = &envelope.message
            && self.scenario.process.released.contains(&to.0)
        {
            let (incarnation, others) = (recall.incarnation, Vec::new());
            let message = CommitmentReport { incarnation, pledges: 0, others }.into();
            self.arrive(to, Event::Message(Envelope { from, to, message }));
        }
        self.arrive(to, Event::Message(envelope));
    }

    /// Handles the events that arrived while a machine was busy. Some are handled with an outdated
    /// time, as if the machine had paused just after reading its clock.
    fn wake(&mut self, node: NodeId) {
        let now = self.now;
        let machine = self.machine(node);
        if machine.node.is_none() || machine.is_busy(now) {
            return;
        }
        let mut early = machine.take_inbox();
        let late = early.split_off(self.rng.usize(0..=early.len()));
        if !early.is_empty() {
            self.handle(node, early);
        }
        if self.machine(node).is_busy(now) {
            late.into_iter().for_each(|event| self.machine(node).enqueue(event));
            return;
        }
        let mut events = self.tick_of(node);
        events.extend(late);
        self.handle(node, events);
    }

    pub(super) fn pause(&mut self, node: NodeId, ticks: u64) {
        let until = self.now + ticks;
        let machine = self.machine(node);
        machine.busy_until = machine.busy_until.max(until);
        let after = machine.busy_until - self.now;
        self.plan(after, SimEvent::Wake(node));
    }

    pub(super) fn handle(&mut self, node: NodeId, events: Vec<Event>) {
        self.take_turn(node, events, None);
    }

    /// Passes events, or the result of a late commit, to a node, and checks its actions.
    fn take_turn(&mut self, node: NodeId, events: Vec<Event>, ended: Option<Committed<Disk>>) {
        let index = usize::from(node.0);
        for event in &events {
            self.trace_event(node, event);
            if let Event::Query { id, .. } = event {
                self.checks.on_read(node, *id);
            }
        }
        // Stale nodes need no divergence check: nodes with bit flips never run on as stale nodes.
        let is_stale = self.is_stale(node);
        if self.machines[index].node.is_none() {
            return self.report_lost(&events);
        }
        self.last_turns[index] = self.now;
        let sink = self.trace.observation_sink().filter(|_| !is_stale).cloned();
        if let Some(sink) = &sink {
            observer::emit(sink, Observation::Turn(self.now, node, &events));
        }
        let events = if ended.is_some() { events } else { self.with_protocols(node, events) };
        let restore_ticks = self.draw_restore_delay(node, &events);
        let Machine { node: running, archive, .. } = &mut self.machines[index];
        let Some(running) = running.as_mut() else { return };
        let progress = TransferProgress::by(running);
        let digests = (!is_stale).then(|| self.divergence.record_digests(running, &events));
        let (checks, stores) = (&mut self.checks, &self.stores);
        let (from, passed) = (&self.disks[index], Vec::new());
        let mut gate =
            Gate { now: self.now + restore_ticks, from, archive, stores, checks, passed };
        let outcome = match self.late_commits.are_on {
            true => late_commits::drive(running, events, ended, &mut gate),
            false => running.handle(events, &mut gate).map(|outputs| (outputs, None)),
        };
        let passed = gate.passed;
        if let Some(sink) = &sink {
            let replica = outcome.is_ok().then(|| running.replica());
            self.disks[index]
                .inspect(|disk| observer::emit(sink, Observation::Done(node, replica, disk)));
        }
        self.checks.committed(&self.disks[index], archive);
        let busy = restore_ticks + self.disks[index].take_busy();
        let failed = match outcome {
            Ok((outputs, commit)) => {
                self.checks.after(running, &self.disks[index]);
                progress.count(running, &mut self.report);
                if !is_stale {
                    self.snapshot_schedule.check_replay(running, &self.checks, &self.scenario);
                }
                if let Some(digests) = &digests {
                    self.divergence.after(running, &self.checks);
                    // A blocked node sends nothing, and stops only when its commit ends.
                    if !running.is_blocked() {
                        self.divergence.check_running(running, digests);
                    }
                }
                let applied = running.applied();
                for output in &outputs {
                    match output {
                        Output::Answer { id, result: Ok(_) } => {
                            self.checks.check_read(node, *id, applied);
                        }
                        Output::Draft(pending) if pending.slot <= applied => {
                            self.checks.check_snapshot(&self.disks[index], pending.slot);
                        }
                        _ => (),
                    }
                }
                commit.into_iter().for_each(|commit| self.begin_commit(node, commit));
                self.check_activations();
                self.check_decisions();
                self.check_log_time();
                self.check_aging();
                let outputs = outputs.into_iter().filter_map(|it| self.check_refusal(node, it));
                self.reply(node, busy, outputs.collect());
                None
            }
            Err(error) => Some(error),
        };
        for (departs, envelope) in passed {
            self.post(departs, envelope);
        }
        match failed {
            Some(
                node::Error::Forgot { .. }
                | node::Error::Replaced(_)
                | node::Error::Unadmitted { .. },
            ) => self.stop_for_good(node),
            Some(node::Error::Removed { .. }) => self.leaves(node),
            Some(error) => self.end(node, &error),
            None if busy > 0 => self.pause(node, busy),
            None => (),
        }
    }

    fn post(&mut self, departs: u64, envelope: Envelope) {
        if !self.is_known(&envelope) {
            return self.report_lost([&Event::Message(envelope)]);
        }
        self.sometimes_orphan_expiry(&envelope);
        if let Some(old) = self.late_duplicates.pass(&mut self.rng, &envelope) {
            let delay = 1 + self.rng.u64(0..self.scenario.network.delay_ticks * 2);
            self.plan(departs - self.now + delay, SimEvent::Deliver(Box::new(old)));
        }
        if self.bypasses_partition(&envelope) {
            self.plan(1, SimEvent::Deliver(Box::new(envelope)));
            return;
        }
        let arrivals = self.route(departs, &envelope);
        if arrivals.is_empty() {
            return self.report_lost([&Event::Message(envelope)]);
        }
        if self.divergence.is_wrong(envelope.from) && spreads_state(&envelope.message) {
            return;
        }
        let (kind, from) = (&envelope.message, envelope.from);
        if matches!(kind, Message::Prepare(_) | Message::CatchUpAsk(_) | Message::Transfer(_)) {
            self.sometimes_crash(from);
        }
        // Each message is encoded and decoded, so that only encoded data arrives.
        let bytes = codec::encode(&envelope);
        for at in arrivals {
            let copy = codec::decode(&bytes).expect("what was encoded can be decoded");
            self.plan(at - self.now, SimEvent::Deliver(Box::new(copy)));
        }
    }

    fn trace_event(&mut self, node: NodeId, event: &Event) {
        let (what, ballot, slot) = trace::about(event);
        let disk = Some(self.disk(node).inspect(crate::paxos::AcceptorState::mark));
        let note = match event {
            Event::Message(envelope) if self.trace.is_read() => format!("from {}", envelope.from),
            _ => String::new(),
        };
        let line = Line { at: self.now, node: Some(node), what, ballot, slot, disk, note };
        self.trace.record(&line);
    }

    /// Adds a trace line for something other than a node's input, such as a fault or a restart.
    pub(super) fn log(&mut self, node: NodeId, what: &'static str, note: impl FnOnce() -> String) {
        let note = if self.trace.is_read() { note() } else { String::new() };
        let (ballot, slot, disk) = (None, None, None);
        let line = Line { at: self.now, node: Some(node), what, ballot, slot, disk, note };
        self.trace.record(&line);
        self.report_line(&line);
    }
}
