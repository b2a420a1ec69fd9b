//! Ends a simulated run: the faults stop, and the cluster must recover within a stated time.

use super::history::History;
use super::linearizability::Verdict;
use crate::paxos::{AcceptorState, Command, NodeId, Slot};
use crate::rsm::{Archive, SnapshotStore};
use crate::sim::report::Report;
use crate::sim::world::World;
use crate::sim::world::machine::Running;
use crate::sim::world::state_machine::ChatSummary;

/// The number of election timeouts within which the cluster must recover after the faults stop.
const RECOVERY_ELECTIONS: u64 = 40;

/// The number of session TTLs within which a lock holder must get its locks.
const LOCK_WAIT_TTLS: u64 = 3;

/// An upper limit for the number of chunks of a snapshot, however small the chunks are.
const SNAPSHOT_CHUNKS_MAX: u64 = 256;

impl World {
    /// Runs the simulation with faults until their time is over.
    pub(crate) fn run_with_faults(&mut self) {
        while self.now < self.scenario.storm_ticks {
            self.next();
        }
    }

    /// Stops the faults and runs until everything is decided and every node knows it.
    ///
    /// # Panics
    ///
    /// Panics if the cluster does not recover in time, and describes the waiting nodes and clients.
    pub(crate) fn calm(&mut self) {
        self.heal_all();
        self.report.lost = !self.recovers(World::is_lost);
    }

    /// Stops the faults, replaces lost and rolled-back stores, and starts all nodes.
    pub(crate) fn heal_all(&mut self) {
        self.stop_faults();
        self.stop_failed_founders();
        for node in self.members() {
            let is_gone = self.machines[usize::from(node.0)].gone.is_some();
            let disk = self.disk(node);
            let is_unsound = is_gone || disk.is_rolled_back() || disk.is_reformatted();
            if is_unsound && self.may_lose(node) {
                self.replace(node, false);
            }
            self.heal(node);
        }
    }

    /// Ends the faults of the network and of clients, and plans no new ones.
    pub(crate) fn stop_faults(&mut self) {
        self.faults = false;
        self.net.heal(self.scenario.election_ticks);
        self.late_duplicates.stop();
        self.stop_holder_faults();
        self.stop_voter_faults();
        if !self.scenario.load.skip_slots.is_empty() {
            // The first leader never fills its skipped slots, so it must crash now.
            self.crash(NodeId(0), "the first view ends");
        }
        self.stale_nodes.clear();
        self.finish_rollout();
        if self.scenario.joiners > 0 {
            self.members().for_each(|node| self.upgrade(node));
        }
    }

    /// Ends the faults of a machine, and starts its node.
    pub(crate) fn heal(&mut self, node: NodeId) {
        self.disk(node).stop_faults();
        let machine = self.machine(node);
        machine.archive.stop_faults();
        machine.reset_to_true_time();
        machine.busy_until = 0;
        self.restart(node);
        self.inform(node);
        self.pause(node, 0);
    }

    /// Runs until every node knows all decisions. Returns `false` if recovery becomes impossible.
    ///
    /// # Panics
    ///
    /// Panics if the cluster does not recover in time.
    pub(crate) fn recovers(&mut self, is_lost: impl Fn(&World) -> bool) -> bool {
        let timeout = self.recovery_timeout();
        // A node with a wrong snapshot stops for good, so the quorum can still be lost here.
        if self.run_until(timeout, |world| is_lost(world) || world.has_recovered()) {
            return !is_lost(self);
        }
        assert!(
            self.is_stuck_on_wrong_snapshot(),
            "not well {timeout} ticks after the last fault:\n{}",
            self.status_report()
        );
        false
    }

    /// The time within which a cluster without faults must serve its clients.
    pub(crate) fn recovery_timeout(&self) -> u64 {
        // A connection reset loses messages, which clients send again at their next turn.
        let turns = self.scenario.load.request_ticks * 2 * 64;
        // The session of a dead client ends after its time to live, which frees its locks.
        let tenancy = &self.scenario.tenancy;
        let lives = tenancy.ttl_ticks_max * LOCK_WAIT_TTLS * u64::from(tenancy.holders);
        self.scenario.election_ticks * RECOVERY_ELECTIONS + turns + lives + self.poll_timeout()
    }

    /// Runs until a condition holds, and returns whether that happened in time. A snapshot
    /// transfer extends the timeout, within a limit.
    pub(crate) fn run_until(&mut self, timeout: u64, holds: impl Fn(&World) -> bool) -> bool {
        let mut end = self.now + timeout;
        // A transfer takes a round trip and a tick for each chunk, which may hold only one entry.
        let chunks = self.checks.decided() + SNAPSHOT_CHUNKS_MAX;
        let last = end + chunks * (2 + self.scenario.election_ticks / 2);
        while !holds(self) {
            self.next();
            if self.is_transferring() {
                end = end.max(last.min(self.now + timeout));
            }
            if self.now >= end {
                return false;
            }
        }
        true
    }

    /// Whether the cluster can never recover: fewer nodes than a quorum can return, or a decided
    /// value is on no disk any more.
    pub(crate) fn is_lost(&self) -> bool {
        let decided = self.disks.iter().map(|disk| disk.inspect(AcceptorState::mark)).max();
        self.able_voters().len() < self.quorum() || !self.is_held_below(decided.unwrap_or_default())
    }

    /// Returns the present members that can start and vote, and need no repair by the others.
    pub(crate) fn able_voters(&self) -> Vec<NodeId> {
        let present = self.present();
        let votes = |node: &NodeId| {
            let disk = self.disk(*node);
            let is_gone = self.machines[usize::from(node.0)].gone.is_some();
            let is_sound =
                !disk.is_rolled_back() && !disk.is_reformatted() && !self.lacks_files(*node);
            // A new member's first store may vote once it has caught up with the log.
            let member = present.member(*node).filter(|member| member.votes);
            let may_vote = |store| disk.inspect(AcceptorState::is_fit) || disk.store().1 == store;
            !is_gone && is_sound && member.is_some_and(|member| may_vote(member.store))
        };
        self.members().filter(votes).collect()
    }

    /// Whether every slot below `to` is still on the disk of a member or learner that can start. A
    /// value is lost once all its copies are damaged, lost or on removed nodes.
    pub(crate) fn is_held_below(&self, to: Slot) -> bool {
        let present = self.present();
        let is_on = |node: &NodeId| self.machines[usize::from(node.0)].gone.is_none();
        let known =
            self.members().filter(is_on).map(|it| self.disk(it).inspect(AcceptorState::known));
        let from = known.min().unwrap_or_default();
        (from.0..to.0).map(Slot).all(|slot| {
            let holds = |it: &AcceptorState| {
                it.trimmed() > slot || (it.mark() > slot && it.vote(slot).is_some())
            };
            let mut left = present.seats.iter().map(|member| member.id).filter(|node| is_on(node));
            left.any(|node| self.disk(node).inspect(holds) && !self.has_lost_slot(node, slot))
        })
    }

    fn is_transferring(&self) -> bool {
        let mut nodes = self.machines.iter().filter_map(|machine| machine.node.as_ref());
        nodes.any(|node| node.transfer().is_some())
    }

    /// Whether all requests are answered and all available nodes have applied the same log. Each
    /// diverged node must also have stopped, if its divergence is detectable.
    fn has_recovered(&self) -> bool {
        let replicas = self.machines.iter().filter(|it| !self.scenario.is_witness(it.id));
        let replicas = replicas.filter(|machine| self.is_present(machine.id));
        let mut nodes = replicas.filter(|machine| machine.gone.is_none());
        let digest = self.correct_nodes().next().map(|node| node.executor().digest());
        let Some(digest) = digest else { return false };
        self.clients.iter().all(crate::sim::world::client::Client::is_done)
            && self.locks_are_settled()
            && self.polls_are_settled()
            && self.members_are_settled()
            && self.is_rolled_out()
            && self.witnesses_caught_up(digest.slot)
            && nodes.all(|machine| {
                machine.node.as_ref().is_some_and(|node| {
                    match self.divergence.is_wrong(machine.id) {
                        true => node.replica().is_behind() || !self.divergence.is_detectable(node),
                        false if self.awaits_wrong_snapshot(node) => true,
                        false => {
                            let decided = node.replica().decided();
                            node.executor().digest() == digest && decided == digest.slot
                        }
                    }
                })
            })
    }

    /// Whether every witness has learnt all decided slots and has trimmed its log as far as the
    /// snapshots of a quorum allow.
    fn witnesses_caught_up(&self, decided: Slot) -> bool {
        let held = self.held();
        let witnesses = self.machines.iter().filter(|it| self.scenario.is_witness(it.id));
        let witnesses = witnesses.filter(|machine| self.is_present(machine.id));
        witnesses.filter(|machine| machine.gone.is_none()).all(|machine| {
            machine.node.as_ref().is_some_and(|node| {
                let trimmed = node.replica().state().trimmed();
                // The members report their snapshots only to members.
                let is_short = !self.is_member(machine.id)
                    || trimmed.plus(self.scenario.margin_slots) >= held.min(decided);
                node.replica().decided() == decided && is_short
            })
        })
    }

    /// Returns the highest slot that the second-newest snapshots of a quorum all cover.
    fn held(&self) -> Slot {
        let running = self.machines.iter().filter(|machine| machine.node.is_some());
        let running = running.filter(|machine| self.is_member(machine.id));
        let older = running.filter_map(|it| Some(it.archive.kept().ok()?.get(1)?.0));
        let mut all: Vec<Slot> = older.collect();
        all.sort_unstable_by(|one, other| other.cmp(one));
        all.get(self.quorum() - 1).copied().unwrap_or_default()
    }

    /// Iterates over the running replicas with a correct state. Skips those that wait for a
    /// diverged node.
    fn correct_nodes(&self) -> impl Iterator<Item = &Running> {
        let nodes = self.machines.iter().filter(|machine| !self.divergence.is_wrong(machine.id));
        let nodes = nodes.filter(|machine| !self.scenario.is_witness(machine.id));
        let nodes = nodes.filter(|machine| self.is_present(machine.id));
        let nodes = nodes.filter_map(|machine| machine.node.as_ref());
        nodes.filter(|node| !self.awaits_wrong_snapshot(node))
    }

    /// Whether this node waits for a snapshot from a node whose wrong state is not detected yet.
    /// The simulation drops such snapshots, so the transfer never ends.
    fn awaits_wrong_snapshot(&self, node: &Running) -> bool {
        node.transfer().is_some_and(|transfer| self.divergence.is_wrong(transfer.from))
    }

    /// Whether some nodes wait for a diverged node's snapshot, and fewer than a quorum remain.
    fn is_stuck_on_wrong_snapshot(&self) -> bool {
        let nodes = self.machines.iter().filter_map(|machine| machine.node.as_ref());
        let (waiting, others): (Vec<_>, Vec<_>) =
            nodes.partition(|it| self.awaits_wrong_snapshot(it));
        let voters = others.iter().filter(|node| node.replica().may_vote()).count();
        !waiting.is_empty() && voters < self.quorum()
    }

    /// Describes the waiting clients and the status of each node, for a panic message.
    pub(crate) fn status_report(&self) -> String {
        let mut lines = Vec::new();
        for client in self.clients.iter().filter(|client| !client.is_done()) {
            let first = client.unanswered().next().map(|request| request.number);
            let number = first.map_or(0, |number| number.0);
            lines.push(format!(
                "client {} waits for {} to answer request {number}",
                client.id,
                client.target()
            ));
        }
        for machine in &self.machines {
            lines.push(match (&machine.node, &machine.gone) {
                (Some(node), _) => format!("{:?}", node.status()),
                (None, Some(why)) => format!("{} stays away: {why}", machine.id),
                (None, None) => format!("{} is not running", machine.id),
            });
        }
        lines.extend(self.lock_status());
        lines.extend(self.poll_status());
        lines.join("\n")
    }

    /// Checks that all archives are equal and that the history of the clients is linearizable.
    ///
    /// # Panics
    ///
    /// Panics if the archives differ or the history is not linearizable.
    pub(crate) fn final_checks(mut self) -> Report {
        if !self.report.lost {
            self.check_archives();
            self.check_lock_holders();
            self.check_topics();
            self.check_poll_results();
        }
        self.record_unanswered();
        if let Err(contradiction) = self.history.check_witness(ChatSummary::default()) {
            panic!("the history contradicts its slots: {contradiction}");
        }
        match self.history.check_linear(ChatSummary::default()) {
            Verdict::Linear { .. } => (),
            Verdict::Refused { why } => panic!("the history is not linearizable: {why}"),
            Verdict::TooWide { .. } | Verdict::TooLong => self.report.unjudged += 1,
        }
        self.audit();
        self.report.ticks = self.now;
        self.report.decided = self.checks.decided();
        self.report.trims = self.checks.trims;
        self.report.installs = self.checks.installs;
        self.report.rejoined = self.checks.rejoined;
        self.report.changes = self.checks.changes();
        self.report.answered =
            self.clients.iter().map(crate::sim::world::client::Client::answered_count).sum();
        self.report.grants = self.lock_checker.grants;
        self.report.ended = self.lock_checker.ends;
        self.report.deadlocks = self.lock_checker.deadlocks;
        self.report.polls = self.poll_checker.closed();
        self.report.trace = self.trace.hash();
        self.report
    }

    fn check_archives(&self) {
        let mut nodes = self.correct_nodes();
        let Some(first) = nodes.next() else { return };
        for node in nodes {
            let (one, other) = (first.executor().archive(), node.executor().archive());
            let whole = |archive: &Archive| archive.page(Slot(0), usize::MAX);
            assert!(one.extent() == other.extent(), "the archives differ");
            assert!(whole(one) == whole(other), "the archives differ");
        }
    }

    /// Records in the history the slot of each request that was decided but never answered.
    fn record_unanswered(&mut self) {
        let World { checks, clients, history, .. } = self;
        record_slots(history, checks.log(), |request| {
            let client = clients.get(request.client.0 as usize)?;
            client.op(request.number)
        });
    }
}

fn record_slots<'a>(
    history: &mut History<ChatSummary>,
    log: impl Iterator<Item = (Slot, &'a Command)>,
    op: impl Fn(&crate::paxos::Request) -> Option<super::history::OpId>,
) {
    for (slot, command) in log {
        if let Some(request) = command.request()
            && let Some(op) = op(request)
        {
            history.decided(op, slot);
        }
    }
}
