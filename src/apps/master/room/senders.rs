//! Determines the order in which a new leader decides the messages that have waited for it.
//!
//! They are decided client by client. The master suspends the later clients meanwhile, because the
//! timers of their retries would otherwise decide the order. The leader's [`Gate`] also rejects
//! these clients, whose last requests may still be unread in its sockets.
//!
//! If the new leader has a time bomb, the gate opens for one slot at a time, and the cluster
//! settles in between. Each message thus has its own Accept, as if the script had just sent it.

use std::collections::{BTreeMap, VecDeque};

use super::{Error, Room};
use crate::paxos::{ClientId, Gate, ScriptOrder, Slot};
use crate::tools::local::driven;

/// The clients whose messages may be unanswered.
#[derive(Debug, Default)]
pub(super) struct Senders {
    /// These clients, in the order in which they began to wait.
    waiting: Vec<usize>,
    /// Those of them that the master has suspended, with their sessions.
    suspended: VecDeque<(usize, ClientId)>,
    /// The slot below which a new leader with a time bomb may propose messages.
    gate_end: Option<Slot>,
    /// The client whose last message might still be on its way to the leader's queue.
    pub(super) last: Option<usize>,
    /// Whether the cluster has settled, and no further message can change the roles of its servers.
    pub(super) is_steady: bool,
}

impl Senders {
    pub(super) fn record(&mut self, client: usize) {
        self.last = Some(client);
        if !self.waiting.contains(&client) {
            self.waiting.push(client);
        }
    }

    pub(super) fn are_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(super) fn is_suspended(&self, client: usize) -> bool {
        self.suspended.iter().any(|(suspended, _)| *suspended == client)
    }

    /// Whether the leader proposes each message only when the master opens its gate.
    pub(super) fn are_paced(&self) -> bool {
        self.gate_end.is_some()
    }
}

impl Room {
    /// Before an election, holds back all clients with unanswered messages but the first.
    pub(super) async fn hold_later_senders(&mut self) -> Result<(), Error> {
        // If some are suspended, a new leader has died, and the order is already set.
        if self.senders.suspended.is_empty() {
            let mut running = self.senders.waiting.clone();
            running.retain(|client| !self.crashed_clients.contains(client));
            for client in running.into_iter().skip(1) {
                let session = self.client_state(client).await?.session;
                self.clients[client].process().stop();
                self.senders.suspended.push_back((client, session));
            }
        }
        self.senders.gate_end = self.has_armed_leader().then_some(Slot(0));
        self.send_gate().await
    }

    /// Resumes the first suspended client. Returns whether there was one.
    pub(super) async fn resume_next_sender(&mut self) -> Result<bool, Error> {
        let Some((client, _)) = self.senders.suspended.pop_front() else { return Ok(false) };
        self.send_gate().await?;
        self.clients[client].process().resume();
        Ok(true)
    }

    /// Lets the leader propose a message in this slot.
    pub(super) async fn open_slot(&mut self, slot: Slot) -> Result<(), Error> {
        self.senders.gate_end = Some(slot.next());
        self.send_gate().await
    }

    /// Forgets the clients whose messages are answered, and opens the gate for good.
    pub(super) async fn release_senders(
        &mut self,
        states: &BTreeMap<usize, driven::State>,
    ) -> Result<(), Error> {
        self.senders.waiting.retain(|client| states.get(client).is_some_and(|it| it.pending > 0));
        self.senders.last = None;
        if self.senders.gate_end.take().is_some() {
            self.send_gate().await?;
        }
        Ok(())
    }

    async fn send_gate(&mut self) -> Result<(), Error> {
        let Some(leader) = self.leadership.leader() else { return Ok(()) };
        let deferred = self.senders.suspended.iter().map(|(_, session)| *session).collect();
        let gate = Gate { deferred, end: self.senders.gate_end };
        self.script_order(leader, ScriptOrder::Gate(gate)).await
    }
}
