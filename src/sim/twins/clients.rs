//! A client process of each cluster, which knows only the addresses of its cluster file.
//!
//! It chooses its cluster by the real rule, and now and then restarts.
//!
//! **Invariant:** once a census has found most addresses right and answering, no write of that
//! process lands in the twin.

use std::collections::BTreeSet;

use super::checks::can_be_told_apart;
use super::{Place, Side, Twins};
use crate::client::rule::{Answer, Choice, Effect, Tally};
use crate::paxos::NodeId;

/// The id by which the network knows the machine of a client. No member has it.
const CLIENT: NodeId = NodeId(u16::MAX);

#[derive(Default)]
pub(super) struct Client {
    /// The members in its cluster file, with their addresses. Empty before the first start.
    listed: Vec<(NodeId, String)>,
    choice: Choice,
    /// Whether a census of this process could have found its own cluster at most addresses.
    has_met_majority: bool,
}

impl Client {
    fn ids(&self) -> BTreeSet<NodeId> {
        self.listed.iter().map(|(node, _)| *node).collect()
    }
}

impl Twins {
    /// Runs one turn of the client of this cluster.
    pub(super) fn run_client(&mut self, side: Side) {
        if self.client(side).listed.is_empty() || self.rng.u8(0..8) == 0 {
            let entry = |it: Place| (it.node, self.sites[&it].address.clone());
            let listed = self.members(side).into_iter().map(entry).collect();
            *self.client(side) = Client { listed, ..Client::default() };
        }
        let choice = &self.client(side).choice;
        if choice.is_open() || choice.is_provisional() {
            self.take_census(side);
        }
        if self.rng.u8(0..4) == 0 {
            self.write_as_client(side);
        }
    }

    fn client(&mut self, side: Side) -> &mut Client {
        &mut self.clients[side as usize]
    }

    /// Returns the nodes that answer at the listed addresses, in the order of their answers.
    fn dial_listed(&mut self, side: Side) -> Vec<(Place, Answer)> {
        let caller = Place { side, node: CLIENT };
        let mut answers = Vec::new();
        for (node, address) in self.client(side).listed.clone() {
            let Some(place) = self.reach(caller, node, &address) else { continue };
            if !self.happens(|faults| 3.0 * faults.loss) {
                let evidence = self.sites[&place].introduction().evidence();
                answers.push((place, Answer { address, evidence, ..Answer::default() }));
            }
        }
        self.rng.shuffle(&mut answers);
        answers
    }

    /// Counts answers until a majority agrees, as `client::identity::census` does.
    fn take_census(&mut self, side: Side) {
        let answers = self.dial_listed(side);
        let client = self.client(side);
        client.has_met_majority |= shows_majority(side, &answers, client.listed.len());
        let mut tally = Tally { listed: client.ids(), answers: Vec::new() };
        for (_, answer) in answers {
            if !tally.has_majority() {
                tally.answers.push(answer);
            }
        }
        if let Some(Effect::Yield(successor)) = client.choice.on_tally(&tally) {
            client.choice = successor;
            self.log(
                Place { side, node: CLIENT },
                "yields to a majority",
                "(a client) switches to the cluster that most addresses report",
            );
        }
    }

    /// Writes at the first leader that the client reaches and admits.
    fn write_as_client(&mut self, side: Side) {
        for (place, answer) in self.dial_listed(side) {
            let client = self.client(side);
            let listed = client.ids();
            let is_admitted = client.choice.admit(&answer, &listed, listed.len() as u16).is_ok();
            let has_met_majority = client.has_met_majority;
            if !is_admitted || !self.sites[&place].replica().is_some_and(|it| it.is_leading()) {
                continue;
            }
            if place.side != side {
                // A replacement that has asked no member may show too little to be refused.
                let is_excluded = !has_met_majority || answer.evidence.is_incomplete;
                assert!(is_excluded, "a write from the client of {side:?} reached {place}");
                self.log(place, "accepts a write from the other cluster's client", "");
            }
            return self.write_at(place);
        }
    }
}

/// Whether most of the `listed` addresses show the settled id of this cluster, and each other
/// answer can be told from these.
fn shows_majority(side: Side, answers: &[(Place, Answer)], listed: usize) -> bool {
    let (own, others): (Vec<_>, Vec<_>) = answers.iter().partition(|(it, _)| it.side == side);
    let is_distinct = |(_, other): &&(Place, Answer)| {
        own.iter().all(|(_, it)| can_be_told_apart(&it.evidence, &other.evidence, listed as u16))
    };
    let settled = own.iter().filter(|(_, it)| it.evidence.id.settled().is_some());
    settled.count() > listed / 2 && others.iter().all(is_distinct)
}
