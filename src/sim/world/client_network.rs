//! Messages between the nodes and their clients, lock holders and voters (together: *parties*).

use super::World;
use super::connection::{self, TurnContext};
use super::queue::SimEvent;
use super::state_machine;
use crate::node::Output;
use crate::paxos::{ClientId, NodeId};
use crate::sim::checks::divergence;
use crate::sim::lock::workload::DRIFT_MAX;

impl World {
    /// Returns the number of clients, lock holders and voters together.
    pub(crate) fn parties(&self) -> usize {
        self.clients.len() + self.holders.len() + self.voters.len()
    }

    /// Returns the circumstances in which a party acts now.
    ///
    /// A lease is safe only if no node's clock runs faster than the client's. So the parties' clock
    /// runs as fast as the fastest clock of a node may run, and jumps whenever any of them jumps.
    pub(crate) fn context(&self) -> TurnContext {
        let drift = if self.scenario.process.drift { DRIFT_MAX } else { 1 };
        TurnContext {
            now: self.now,
            clock: self.now * drift.max(self.scenario.tenancy.fastest) + self.leapt,
            members: self.count(),
            faults: self.faults,
            is_hushed: self.is_hushed(),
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

    /// Checks all new decisions against the invariants of locks and polls.
    pub(crate) fn judge_news(&mut self) {
        if self.holders.is_empty() && self.voters.is_empty() {
            return;
        }
        for news in self.divergence.news(&self.checks) {
            if !self.holders.is_empty() {
                self.judge_beliefs(&news);
            }
            if !self.voters.is_empty() {
                self.poll_checker.learn(&news, !self.divergence.ever());
            }
        }
    }

    /// Whether a leader's state has diverged undetected. The simulation drops its answers.
    pub(crate) fn is_led_astray(&self) -> bool {
        self.machines.iter().any(|machine| {
            let leads = machine.node.as_ref().is_some_and(|node| node.replica().is_leading());
            leads && self.divergence.is_wrong(machine.id)
        })
    }

    /// Sends the outputs of a node to its clients and to its snapshot writer.
    pub(crate) fn reply(&mut self, node: NodeId, busy: u64, outputs: Vec<Output>) {
        for output in outputs {
            if let Output::Draft(draft) = output {
                self.snapshot_schedule.check(node, draft.slot, &self.checks, &self.scenario);
                let takes = 1 + self.rng.u64(0..self.scenario.election_ticks);
                self.machine(node).drafts.push_back(draft);
                self.plan(busy + takes, SimEvent::Keep(node));
                continue;
            }
            let party = match (&output, state_machine::whose(&output)) {
                (_, Some(session)) => self.party(session),
                (Output::Answer { id, .. } | Output::Left { id, .. }, None) => {
                    connection::party_of_query(*id)
                }
                (_, None) => continue,
            };
            let is_told = !self.divergence.is_wrong(node) || !divergence::reveals_state(&output);
            if is_told && let Some(holder) = party.checked_sub(self.clients.len()) {
                self.note_promise(holder, &output);
                self.note_reply(&output);
            }
            if let Some(delay) = self.net.client_delay(&mut self.rng)
                && party < self.parties()
            {
                let answer = if is_told { SimEvent::Answer } else { SimEvent::Misled };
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

    /// Delivers an answer that may be wrong. Only ordinary clients receive it; for holders and
    /// voters it is lost.
    pub(crate) fn misled(&mut self, party: usize, output: Output) {
        let context = self.context();
        if let Some(client) = self.clients.get_mut(party) {
            client.on_output(output, &context, None);
        }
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
        if self.is_hushed() {
            return self.plan(wait, SimEvent::Turn(index));
        }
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
        self.plan(wait, SimEvent::Turn(index));
    }
}
