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

use super::Peers;
use super::peer_versions::PeerVersions;
use super::reports::Reports;
use crate::paxos::{ClientId, Config, NodeId, Replica, Request};
use crate::rsm::call::Call;
use crate::rsm::{Executor, Sessions, Shortage, StateMachine};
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
    is_short_of_space: bool,
    /// Whether this node leads, and too few members have space.
    lacks_space: bool,
    /// Whether a request was refused since `lacks_space` is true.
    is_refusing: bool,
    /// The lowest used share of each session table since the last scan.
    scanned: [f64; 2],
    /// Whether the last scan has found no session to evict.
    has_no_surplus: bool,
}

/// Disk space.
impl Limits {
    pub(super) fn set_short_of_space(&mut self, is_short: bool) {
        self.is_short_of_space = is_short;
    }

    /// Whether this node's own disk is almost full.
    pub(super) fn is_short_of_space(&self) -> bool {
        self.is_short_of_space
    }

    /// Whether this node refuses new history for lack of disk space.
    pub(super) fn refuses_history(&self) -> bool {
        self.is_refusing
    }

    /// Whether the disk of a member is known to be almost full.
    pub(super) fn is_member_short(&self, node: NodeId, config: &Config, reports: &Reports) -> bool {
        if node == config.node {
            return self.is_short_of_space;
        }
        reports.of(node).is_some_and(|last| last.report.is_short_of_space)
    }

    /// Decides whether the cluster lacks disk space.
    pub(super) fn update_space(&mut self, replica: &Replica, peers: &Peers) {
        let config = replica.config();
        // Without any full disk, a missing majority is an outage, and no reason for a refusal.
        self.lacks_space = replica.is_leading()
            && config.nodes().any(|node| self.is_member_short(node, config, &peers.reports))
            && self.count_members_with_space(config, peers) < config.quorum();
        self.is_refusing &= self.lacks_space;
    }

    fn count_members_with_space(&self, config: &Config, peers: &Peers) -> usize {
        let silence_max = config.timing.election_ticks * SILENCE_ELECTIONS;
        let has_reported =
            |peer| peers.reports.of(peer).is_some_and(|it| it.age_ms < REPORT_AGE_MS);
        // The space of a member that is down cannot take the writes of the last majority.
        let runs =
            |peer: &NodeId| peers.contact.silence(*peer) < silence_max || has_reported(*peer);
        let running = config.peers().filter(runs).chain([config.node]);
        running.filter(|node| !self.is_member_short(*node, config, &peers.reports)).count()
    }
}

/// Requests and sessions.
impl Limits {
    /// Returns the idle sessions to evict, once the table has grown. `connected` returns the
    /// clients that are connected to this node, in ascending order.
    pub(super) fn evict<M: StateMachine>(
        &mut self,
        connected: impl FnOnce() -> Vec<ClientId>,
        replica: &Replica,
        executor: &Executor<M>,
        versions: &PeerVersions,
    ) -> Vec<ClientId> {
        let sessions = executor.sessions();
        let is_due = self.is_scan_due(sessions);
        // Only a leader can propose an eviction, and only if no member runs an earlier release.
        if !is_due || !replica.is_ready() || !are_known(replica.config(), executor, versions) {
            return Vec::new();
        }
        self.scanned = sessions.tables().map(|table| table.ratio());
        let connected = connected();
        // A connected client will use its session again, and an owner would lose what it holds.
        let mut surplus = sessions.surplus(|client| {
            connected.binary_search(&client).is_ok()
                || Call::of("is_owner").by(client).run(|| executor.machine().is_owner(client))
        });
        self.has_no_surplus = surplus.is_empty();
        surplus.truncate(EVICTIONS_MAX);
        surplus
    }

    /// Follows the size of the session tables. A scan visits every session, so it must be rare.
    fn is_scan_due(&mut self, sessions: &Sessions) -> bool {
        let mut is_due = false;
        for (lowest, table) in self.scanned.iter_mut().zip(sessions.tables()) {
            // A large surplus needs several scans, each after the last evictions have begun.
            is_due |= table.ratio() < *lowest && !self.has_no_surplus;
            *lowest = lowest.min(table.ratio());
            is_due |= table.ratio() >= *lowest + SCAN_STEP;
        }
        is_due
    }

    /// Whether a request would open a leased session in a full table. Such a request gets no slot,
    /// because even a stand-in would open the session.
    pub(super) fn lacks_room_for_session(
        &self,
        request: &Request,
        replica: &Replica,
        sessions: &Sessions,
    ) -> bool {
        // Sessions without a lease are always admitted, since they can be evicted.
        let opens_lease = request.number.0 == 1 && request.ttl_ms > 0;
        // While some sessions can be evicted, room is on its way. Before its first scan, a node
        // does not know, and admits the session.
        if !opens_lease || !self.has_no_surplus {
            return false;
        }
        // A session takes an entry and room for its replies, so either limit refuses it.
        if sessions.tables().iter().all(|table| table.used < table.limit) {
            return false;
        }
        // Only a ready leader knows that no copy of the request is in its log or in its queue. One
        // that campaigns again is ready too, but may yet adopt a copy from another's log.
        replica.is_leading() && replica.is_ready() && !replica.has_request_of(request.client)
    }

    /// Returns the request to propose: the given one, or its stand-in.
    pub(super) fn limit<M: StateMachine>(
        &mut self,
        request: Request,
        config: &Config,
        executor: &Executor<M>,
        versions: &PeerVersions,
    ) -> Request {
        // While a member may not know stand-ins, nothing is refused despite the shortage.
        if let Some(shortage) = self.shortage(&request, executor.machine())
            && are_known(config, executor, versions)
        {
            self.is_refusing |= shortage == Shortage::Disk;
            return Request { body: shortage.stand_in(), ..request };
        }
        // A client must not forge a stand-in: releases would differ in how they apply it. All
        // pass an empty body to the state machine, which answers it like any unknown command.
        if Shortage::of_stand_in(&request.body).is_some() {
            return Request { body: Bytes::new(), ..request };
        }
        request
    }

    fn shortage(&self, request: &Request, machine: &impl StateMachine) -> Option<Shortage> {
        let Request { client, body, .. } = request;
        let call = |method| Call::of(method).by(*client);
        // All other commands go on, among them those with which an admin frees space.
        if self.lacks_space && call("adds_history").run(|| machine.adds_history(body)) {
            return Some(Shortage::Disk);
        }
        call("shortage").run(|| machine.shortage(*client, body))
    }
}

/// Whether all members know stand-ins.
fn are_known<M: StateMachine>(
    config: &Config,
    executor: &Executor<M>,
    versions: &PeerVersions,
) -> bool {
    // Under a later version of the service, no member can run an earlier release.
    versions.all(config, SHORTAGES) || executor.has_activations()
}

#[cfg(test)]
mod tests;
