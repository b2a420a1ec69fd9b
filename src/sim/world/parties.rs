//! The *parties* of a run: its chat clients, lock holders, voters and users, with their checkers.
//!
//! Each party has a position, by which the world addresses it. `client_network` carries the
//! messages.

use fastrand::Rng;

use super::client::Client;
use super::connection::party_of_query;
use super::state_machine::{self, ChatSummary};
use crate::node::Output;
use crate::paxos::{ClientId, NodeId};
use crate::sim::checks::history::History;
use crate::sim::faults::scenario::Scenario;
use crate::sim::lock::Locks;
use crate::sim::poll::Polls;
use crate::sim::sessions::Sessions;

pub(crate) struct Parties {
    pub(crate) clients: Vec<Client>,
    /// The operations of the chat clients.
    pub(crate) history: History<ChatSummary>,
    pub(crate) locks: Locks,
    pub(crate) polls: Polls,
    pub(crate) sessions: Sessions,
    /// The role at each position.
    roles: Vec<Role>,
    /// The time until which all parties are silent.
    pub(crate) muted_until: u64,
    /// The node that no party can reach, and the time until which the cut lasts.
    pub(crate) cut: Option<(NodeId, u64)>,
}

/// A party, with its index among those of its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Client(usize),
    Holder(usize),
    Voter(usize),
    User(usize),
}

impl Parties {
    pub(super) fn new(seed: u64, scenario: &Scenario, rng: &mut Rng) -> Parties {
        let clients =
            Vec::from_iter((0..scenario.load.clients).map(|id| Client::new(id, scenario)));
        let mut roles = Vec::from_iter((0..clients.len()).map(Role::Client));
        let locks = Locks::new(scenario, roles.len(), rng);
        roles.extend((0..locks.holders.len()).map(Role::Holder));
        let polls = Polls::new(scenario, roles.len());
        roles.extend((0..polls.voters.len()).map(Role::Voter));
        let sessions = Sessions::new(seed, scenario, roles.len());
        roles.extend((0..sessions.users.len()).map(Role::User));
        let history = History::new();
        Parties { clients, history, locks, polls, sessions, roles, muted_until: 0, cut: None }
    }

    pub(super) fn roles(&self) -> Vec<Role> {
        self.roles.clone()
    }

    /// Returns the party for which an output is meant, if it is for one.
    pub(super) fn receiver_of(&self, output: &Output) -> Option<Role> {
        if let Output::Answer { id, .. } | Output::Left { id, .. } = output {
            return self.roles.get(party_of_query(*id)).copied();
        }
        let session = state_machine::session_of(output)?;
        let is_client = session.0 < self.clients.len() as u128;
        (state_machine::holder(session).map(Role::Holder))
            .or(state_machine::voter(session).map(Role::Voter))
            .or(state_machine::user(session).map(Role::User))
            .or(is_client.then_some(Role::Client(session.0 as usize)))
    }

    /// Checks the output of a node with a correct state, whether or not it will arrive.
    pub(super) fn check_output(&mut self, receiver: Role, output: &Output, clock: u64) {
        match receiver {
            Role::Client(_) => (),
            Role::Holder(index) => self.locks.record_promise(index, output),
            Role::Voter(_) => self.polls.check_reply(output),
            Role::User(index) => self.sessions.check_output(index, output, clock),
        }
    }

    pub(super) fn is_cut_from(&self, node: NodeId, now: u64) -> bool {
        self.cut.is_some_and(|(cut, until)| cut == node && now < until)
    }

    /// Returns the chat clients and users that are connected to a node, in ascending order.
    pub(super) fn connected_to(&self, node: NodeId, now: u64) -> Vec<ClientId> {
        if self.is_cut_from(node, now) {
            return Vec::new();
        }
        let clients = self.clients.iter().map(|client| &client.connection);
        let users = self.sessions.users.iter().filter_map(|user| user.connection_at(now));
        let connections = clients.chain(users).filter(|it| it.target() == Some(node));
        let mut sessions: Vec<ClientId> = connections.map(|it| it.id()).collect();
        sessions.sort_unstable();
        sessions
    }

    /// Connects a random half of the parties to this node.
    pub(crate) fn redirect(&mut self, node: NodeId, rng: &mut Rng) {
        for role in self.roles.iter().filter(|_| rng.bool()) {
            match *role {
                Role::Client(index) => self.clients[index].turn_to(node),
                Role::Holder(index) => self.locks.holders[index].turn_to(node),
                Role::Voter(index) => self.polls.voters[index].turn_to(node),
                // A user goes only where its router leads it, which the checks of evictions need.
                Role::User(_) => (),
            }
        }
    }

    pub(crate) fn stop_faults(&mut self, rng: &mut Rng) {
        self.locks.stop_faults(rng);
        self.polls.stop_faults(rng);
    }
}
