//! Refuses the requests for which the disks or the tables have no room, and evicts idle sessions.
//!
//! New history is refused while a member is short of disk space, and the running members that have
//! space are no majority. A minority of full disks thus stops nothing, and the last majority keeps
//! room for reads, locks, moderation and retention.
//!
//! Only the leader refuses, by proposing a [stand-in](Shortage::stand_in) for the command. Earlier
//! releases would pass a stand-in to the state machine, so it is proposed only if all members know
//! it.

use bytes::Bytes;

use super::{Node, Output};
use crate::paxos::{ClientId, Input, NodeId, Request, Wal};
use crate::rsm::call::Call;
use crate::rsm::{Shortage, StateMachine, TableUsage};
use crate::wire::client::Outcome;
use crate::wire::protocol::SHORTAGES;

/// The silence after which a member counts as down, in election timeouts.
const SILENCE_ELECTIONS: u64 = 4;

/// The age up to which a report shows that its sender runs. A new leader has had no other message
/// from the members outside its quorum.
const REPORT_AGE_MS: u64 = 2500;

/// The growth of a session table's used share after which the leader looks for sessions to evict.
const SCAN_STEP: f64 = 0.01;

/// The maximum number of sessions that one scan evicts.
const EVICTIONS_MAX: usize = 4096;

/// A node's knowledge about the room that is left.
#[derive(Clone, Debug, Default)]
pub(super) struct Limits {
    /// Whether this node's own disk is almost full.
    pub(super) is_short_of_space: bool,
    /// Whether this node leads, and too few members have space.
    lacks_space: bool,
    /// Whether a request was refused since `lacks_space` is true.
    is_refusing: bool,
    /// The lowest used share of each session table since the last scan.
    scanned: [f64; 2],
    /// Whether the last scan has found no session to evict.
    has_no_surplus: bool,
}

impl<W: Wal, M: StateMachine> Node<W, M> {
    /// Records whether this node's disk is almost full, and reports that to the others at once.
    pub(crate) fn set_short_of_space(&mut self, is_short: bool) {
        self.limits.is_short_of_space = is_short;
        self.reports.expire_timer();
        self.update_space();
    }

    /// Whether this node refuses new history for lack of disk space.
    pub(crate) fn refuses_history(&self) -> bool {
        self.limits.is_refusing
    }

    /// The members whose disks are known to be almost full.
    pub(crate) fn members_short_of_space(&self) -> impl Iterator<Item = NodeId> {
        self.replica.config().nodes().filter(|node| self.is_short_of_space(*node))
    }

    /// The usage of the tables of the service and of the sessions.
    pub(crate) fn tables(&self) -> Vec<TableUsage> {
        if self.is_witness() {
            return Vec::new();
        }
        let mut tables = Call::of("tables").run(|| self.executor.machine().tables());
        tables.extend(self.executor.sessions().tables());
        tables
    }

    /// Evicts the surplus of idle sessions with the next requests, once the table has grown.
    /// `connected` returns the clients that are connected to this node, in ascending order.
    pub(crate) fn evict_sessions(&mut self, connected: impl FnOnce() -> Vec<ClientId>) {
        let sessions = self.executor.sessions();
        let mut is_due = false;
        for (lowest, table) in self.limits.scanned.iter_mut().zip(sessions.tables()) {
            // A large surplus needs several scans, each after the last evictions have begun.
            is_due |= table.ratio() < *lowest && !self.limits.has_no_surplus;
            *lowest = lowest.min(table.ratio());
            is_due |= table.ratio() >= *lowest + SCAN_STEP;
        }
        if !is_due || !self.replica.is_ready() || !self.all_know_limits() {
            return;
        }
        self.limits.scanned = sessions.tables().map(|table| table.ratio());
        let (connected, machine) = (connected(), self.executor.machine());
        let surplus = sessions.surplus(|client| {
            connected.binary_search(&client).is_ok()
                || Call::of("is_owner").by(client).run(|| machine.is_owner(client))
        });
        self.limits.has_no_surplus = surplus.is_empty();
        self.first.extend(surplus.into_iter().take(EVICTIONS_MAX).map(Input::Left));
    }

    /// Decides whether the cluster lacks disk space.
    pub(super) fn update_space(&mut self) {
        let lacks_space = self.replica.is_leading()
            && self.members_short_of_space().next().is_some()
            && self.count_members_with_space() < self.replica.config().quorum();
        self.limits.lacks_space = lacks_space;
        self.limits.is_refusing &= lacks_space;
    }

    /// Returns the request to propose: the given one, or its stand-in. Returns `None` if the
    /// request is refused without a slot, because its session would not fit.
    pub(super) fn limit_request(
        &mut self,
        request: Request,
        outputs: &mut Vec<Output>,
    ) -> Option<Request> {
        if self.lacks_room_for_session(&request) {
            let Request { client, number, .. } = request;
            let outcome = Outcome::Applied(Shortage::Sessions.stand_in());
            outputs.push(Output::Reply { client, number, slot: self.applied(), outcome });
            return None;
        }
        let body = match self.shortage(&request) {
            Some(shortage) if self.all_know_limits() => {
                self.limits.is_refusing |= shortage == Shortage::Disk;
                shortage.stand_in()
            }
            _ if Shortage::of_stand_in(&request.body).is_some() => Bytes::new(),
            _ => request.body,
        };
        Some(Request { body, ..request })
    }

    fn shortage(&self, Request { client, body, .. }: &Request) -> Option<Shortage> {
        let (machine, call) = (self.executor.machine(), |method| Call::of(method).by(*client));
        if self.limits.lacks_space && call("adds_history").run(|| machine.adds_history(body)) {
            return Some(Shortage::Disk);
        }
        call("shortage").run(|| machine.shortage(*client, body))
    }

    /// Whether a request would open a leased session in a full table. Sessions without a lease are
    /// always admitted, since they can be evicted.
    fn lacks_room_for_session(&self, request: &Request) -> bool {
        let sessions = self.executor.sessions();
        request.number.0 == 1
            && request.ttl_ms > 0
            && self.limits.has_no_surplus
            && sessions.tables().iter().any(|table| table.used >= table.limit)
            && self.replica.is_leading()
            && self.replica.is_ready()
            && !self.replica.has_request_of(request.client)
    }

    fn count_members_with_space(&self) -> usize {
        let config = self.replica.config();
        let silence_max = config.timing.election_ticks * SILENCE_ELECTIONS;
        let silences = self.last_contact.silences(config.peers());
        let has_reported = |peer| self.reports.of(peer).is_some_and(|it| it.age_ms < REPORT_AGE_MS);
        let runs = |(peer, silence): &(NodeId, u64)| *silence < silence_max || has_reported(*peer);
        let running = silences.into_iter().filter(runs).map(|(peer, _)| peer).chain([config.node]);
        running.filter(|node| !self.is_short_of_space(*node)).count()
    }

    fn is_short_of_space(&self, node: NodeId) -> bool {
        if node == self.replica.config().node {
            return self.limits.is_short_of_space;
        }
        self.reports.of(node).is_some_and(|last| last.report.is_short_of_space)
    }

    /// Whether all members know stand-ins. Under a later version of the service, no member can run
    /// an earlier release.
    fn all_know_limits(&self) -> bool {
        self.all_speak(SHORTAGES) || self.executor.has_activations()
    }
}

#[cfg(test)]
mod tests;
