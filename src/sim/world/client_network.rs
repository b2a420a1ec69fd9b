//! Messages between the nodes and their clients, lock holders and voters (together: *parties*).
//!
//! While links between nodes are cut, the parties sometimes lose their own link to the leader.

use super::World;
use super::connection::{self, NodeView, TurnContext};
use super::event::SimEvent;
use super::state_machine;
use crate::node::Output;
use crate::paxos::{ClientId, NodeId};
use crate::sim::checks::divergence;
use crate::sim::faults::scenario::Scenario;
use crate::sim::lock::workload::DRIFT_MAX;
use crate::wire::client::FromNode;

/// The mean number of cuts between nodes for each cut between the parties and a node.
const CUTS_PER_CLIENT_CUT: u64 = 2;

/// The number of election timeouts without a ping after which a node counts as unresponsive.
const UNRESPONSIVE_ELECTIONS: u64 = 2;

impl World {
    /// Returns the number of clients, lock holders and voters together.
    pub(crate) fn parties(&self) -> usize {
        self.clients.len() + self.holders.len() + self.voters.len()
    }

    /// Reads a monotonic clock that no node's clock outruns.
    pub(crate) fn fastest_clock(&self) -> u64 {
        let drift = if self.scenario.process.drift { DRIFT_MAX } else { 1 };
        self.now * drift.max(self.scenario.tenancy.fastest) + self.clock_jumps
    }

    /// Returns the time and the node views for a party's turn.
    ///
    /// A lease is safe only if no node's clock runs faster than the client's. The parties' clock
    /// therefore runs at the maximum rate of a node's clock, and jumps with every node's clock.
    pub(crate) fn context(&self) -> TurnContext {
        TurnContext {
            now: self.now,
            clock: self.fastest_clock(),
            nodes: self.members().map(|node| self.view(node)).collect(),
            faults: self.faults,
            is_muted: self.is_muted(),
        }
    }

    /// Returns a node's state as the parties currently see it.
    pub(super) fn view(&self, node: NodeId) -> NodeView {
        let machine = &self.machines[usize::from(node.0)];
        let (is_cut, is_running) = (self.is_cut_from_parties(node), machine.node.is_some());
        let last_turn = self.last_turns[usize::from(node.0)];
        let pinged_at = if machine.is_busy(self.now) { last_turn } else { self.now };
        let is_recent =
            self.now <= pinged_at + self.scenario.election_ticks * UNRESPONSIVE_ELECTIONS;
        NodeView {
            is_cut,
            is_down: !is_cut && !is_running,
            is_responsive: !is_cut && is_running && is_recent,
            is_witness: self.scenario.is_witness(node),
            pinged_at,
            leader: machine.node.as_ref().and_then(|running| running.leader()),
        }
    }

    fn is_cut_from_parties(&self, node: NodeId) -> bool {
        self.client_cut.is_some_and(|(cut, until)| cut == node && self.now < until)
    }

    /// Sometimes cuts the parties off from the leader. Such a cut ends with the other faults.
    fn cut_parties(&mut self) {
        let Scenario { network, load, storm_ticks, .. } = &self.scenario;
        let (cut_ticks, heal_ticks, end) = (network.cut_ticks, network.heal_ticks, *storm_ticks);
        let turns = CUTS_PER_CLIENT_CUT * cut_ticks * u64::from(load.clients) / load.request_ticks;
        if self.faults && cut_ticks > 0 && self.rng.u64(0..=turns) == 0 {
            let until = end.min(self.now + self.rng.u64(0..=heal_ticks));
            self.client_cut = self.leader().map(|leader| (leader, until));
        }
    }

    fn party(&self, session: ClientId) -> usize {
        match (state_machine::holder(session), state_machine::voter(session)) {
            (Some(holder), _) => self.clients.len() + holder,
            (_, Some(voter)) => self.place_of_voter(voter),
            (None, None) => session.0 as usize,
        }
    }

    pub(crate) fn place_of_voter(&self, voter: usize) -> usize {
        self.clients.len() + self.holders.len() + voter
    }

    /// Checks new decisions against the invariants of locks and polls, and updates the log end that
    /// subscribers must reach.
    pub(crate) fn check_decisions(&mut self) {
        let log_end = self.divergence.reference().applied();
        self.clients.iter_mut().for_each(|client| client.subscriber.log_end = log_end);
        if self.holders.is_empty() && self.voters.is_empty() {
            return;
        }
        for applied in self.divergence.take_applied(&self.checks) {
            if !self.holders.is_empty() {
                self.check_beliefs(&applied);
            }
            if !self.voters.is_empty() {
                self.poll_checker.learn(&applied, !self.divergence.ever());
            }
        }
    }

    /// Whether a leader's state has diverged undetected. The simulation drops its answers.
    pub(crate) fn has_diverged_leader(&self) -> bool {
        self.machines.iter().any(|machine| {
            let leads = machine.node.as_ref().is_some_and(|node| node.replica().is_leading());
            leads && self.divergence.is_wrong(machine.id)
        })
    }

    /// Sends the outputs of a node to its clients and to its snapshot writer.
    pub(crate) fn reply(&mut self, node: NodeId, busy: u64, outputs: Vec<Output>) {
        for output in outputs {
            if let Output::Draft(pending) = output {
                if !self.file_faults.has_damage {
                    self.snapshot_schedule.check(node, pending.slot, &self.checks, &self.scenario);
                }
                let takes = 1 + self.rng.u64(0..self.scenario.election_ticks);
                // A frozen state may be large, so its snapshot may outlast several elections.
                let may_be_late = self.has_late_snapshots && self.divergence.freezes();
                let is_late = self.faults && may_be_late && self.rng.u8(0..4) == 0;
                let takes = if is_late { takes * 8 } else { takes };
                let takes = takes + self.draw_write_delay(node, pending.slot);
                let machine = self.machine(node);
                let job = machine.node.as_ref().map(|running| running.snapshot_job(&pending));
                machine.pending_snapshots.extend(job);
                self.plan(busy + takes, SimEvent::Persist(node));
                continue;
            }
            let party = match (&output, state_machine::session_of(&output)) {
                (_, Some(session)) => self.party(session),
                (Output::Answer { id, .. } | Output::Left { id, .. }, None) => {
                    connection::party_of_query(*id)
                }
                (_, None) => continue,
            };
            let is_trusted = !self.divergence.is_wrong(node) || !divergence::reveals_state(&output);
            if is_trusted && let Some(holder) = party.checked_sub(self.clients.len()) {
                self.record_promise(holder, &output);
                self.check_voter_reply(&output);
            }
            if let Some(delay) = self.net.client_delay(&mut self.rng)
                && party < self.parties()
                && !self.is_cut_from_parties(node)
            {
                let answer = if is_trusted { SimEvent::Answer } else { SimEvent::WrongAnswer };
                self.plan(busy + delay, answer(party, Box::new(output)));
            }
        }
    }

    pub(crate) fn answered(&mut self, party: usize, output: Output) {
        self.report.reads += u64::from(matches!(output, Output::Answer { result: Ok(_), .. }));
        let (first_voter, context) = (self.place_of_voter(0), self.context());
        match self.clients.get_mut(party) {
            Some(client) => client.on_output(output, &context, Some(&mut self.history)),
            None if party < first_voter => {
                self.answer_holder(party - self.clients.len(), output);
            }
            None => self.answer_voter(party - first_voter, output),
        }
    }

    /// Delivers an answer that may be wrong. Chat clients receive it, holders and voters do not.
    pub(crate) fn on_wrong_answer(&mut self, party: usize, output: Output) {
        let context = self.context();
        if let Some(client) = self.clients.get_mut(party) {
            client.on_output(output, &context, None);
        }
    }

    pub(crate) fn deliver_page(&mut self, client: usize, page: FromNode) {
        let context = self.context();
        self.clients[client].connection.receive(page, &context);
    }

    pub(crate) fn turn(&mut self, party: usize) {
        match (party.checked_sub(self.clients.len()), party.checked_sub(self.place_of_voter(0))) {
            (_, Some(voter)) => self.turn_voter(voter),
            (Some(holder), None) => self.turn_holder(holder),
            (None, None) => self.turn_client(party),
        }
    }

    fn turn_client(&mut self, index: usize) {
        let wait = 1 + self.rng.u64(0..self.scenario.load.request_ticks * 2);
        if self.is_muted() {
            return self.plan(wait, SimEvent::Turn(index));
        }
        self.cut_parties();
        self.read_pages(index);
        let (context, client) = (self.context(), &mut self.clients[index]);
        let events = client.turn(&context, &self.scenario, &mut self.history, &mut self.rng);
        // The messages travel together, as over one connection, or separately and out of order.
        let is_scattered = self.rng.u8(0..4) == 0;
        let mut delay = self.net.client_delay(&mut self.rng);
        for (to, event) in events {
            if is_scattered {
                delay = self.net.client_delay(&mut self.rng);
            }
            if let Some(delay) = delay {
                self.plan(delay, SimEvent::Ask(to, Box::new(event)));
            }
        }
        self.send_pages(index);
        self.plan(wait, SimEvent::Turn(index));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::faults::scenario::{LockWorkload, PollWorkload};
    use crate::sim::report::trace::Sinks;
    use crate::test_counts::count;

    /// Runs a world without faults until it has a leader, and returns both.
    fn led(seed: u64, scenario: Scenario) -> (World, NodeId) {
        let mut world = World::new(seed, scenario, Sinks::default());
        loop {
            world.next();
            if let Some(leader) = world.leader() {
                return (world, leader);
            }
        }
    }

    /// Fails if a write, a read, a keep-alive or a subscription needs a link to the leader.
    #[test]
    fn parties_that_never_reach_the_leader_work_through_followers() {
        for seed in 0..count(1, 10) {
            let mut scenario = Scenario::calm(3, 64);
            scenario.polling = PollWorkload::calm(3, 64);
            let (ttl_ticks_min, ttl_ticks_max) = (1000, 1001);
            scenario.tenancy = LockWorkload {
                holders: 2,
                ttl_ticks_min,
                ttl_ticks_max,
                ends: 0.1,
                busy: 1.0,
                ..LockWorkload::NONE
            };
            let (mut world, leader) = led(seed, scenario);
            world.client_cut = Some((leader, u64::MAX));
            world.run_with_faults();
            world.calm();
            assert_eq!(world.leader(), Some(leader));
            let it = world.final_checks();
            assert!(it.answered > 10 && it.reads > 2, "seed {seed}: {it:?}");
            assert!(it.grants > 0 && it.results > 0, "seed {seed}: {it:?}");
        }
    }

    /// Fails if clients wait for the silence timeout, 2.5 election timeouts, before they move.
    #[test]
    fn clients_follow_an_election_after_the_leader_falls_silent() {
        for seed in 0..count(3, 30) {
            let mut scenario = Scenario::calm(3, 64);
            (scenario.load.clients, scenario.load.request_ticks) = (2, 2);
            let (mut world, leader) = led(seed, scenario);
            world.run_with_faults();
            world.calm();
            let are_at = |world: &World, node| {
                world.clients.iter().all(|client| client.connection.target() == node)
            };
            while !are_at(&world, Some(leader)) {
                world.next();
            }
            world.net.isolate(leader, u64::MAX);
            world.client_cut = Some((leader, u64::MAX));
            let end = world.now + 2 * 64;
            while !world.leader().is_some_and(|it| it != leader && are_at(&world, Some(it))) {
                world.next();
                assert!(world.now < end, "seed {seed}: {}", world.status_report());
            }
        }
    }

    /// Fails if a client that only subscribes stays with a leader that is cut off.
    #[test]
    fn a_subscriber_leaves_an_isolated_leader() {
        let mut scenario = Scenario::calm(3, 64);
        scenario.load.clients = 2;
        let (mut world, leader) = led(1, scenario);
        world.run_with_faults();
        world.calm();
        world.clients[1].turn_to(leader);
        world.net.isolate(leader, u64::MAX);
        world.clients[0].issue(world.now, &mut world.history);
        let end = world.now + 64 * 100;
        while !world.clients.iter().all(|client| client.is_done()) {
            world.next();
            assert!(world.now < end, "{}", world.status_report());
        }
    }
}
