//! Tests of refusals and evictions, on three nodes that exchange messages in memory.

use super::*;
use crate::node::testing::{STEP_MS, TestCluster, request};
use crate::node::{Event, NodeInput, Settings};
use crate::paxos::{ClientId, Retain, RetentionPolicy};
use crate::rsm::{Archive, Context};
use crate::wire::protocol::NEWEST;

/// Counts lines, and replies to any other command with as many mebibytes as the command has bytes.
#[derive(Default)]
struct Lines(u8);

impl StateMachine for Lines {
    fn adds_history(&self, command: &[u8]) -> bool {
        command == b"line"
    }

    fn is_owner(&self, session: ClientId) -> bool {
        session == ClientId(0)
    }

    fn apply(&mut self, _: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        if self.adds_history(command) {
            self.0 += 1;
            return Vec::new();
        }
        vec![0; command.len() << 20]
    }

    fn query(&self, _: &[u8], _: &Archive) -> Vec<u8> {
        Vec::new()
    }

    fn snapshot(&self) -> Vec<u8> {
        vec![self.0]
    }

    fn restore(&mut self, snapshot: &[u8]) {
        self.0 = snapshot[0];
    }
}

impl TestCluster<Lines> {
    /// Starts three nodes, of which node 0 leads.
    fn running() -> Self {
        let mut cluster = Self::new(100);
        cluster.has_stopped_clocks = true;
        cluster.start_only(0..3);
        cluster
    }

    /// Stops all nodes and restarts two, so that the leader has never heard from node 2.
    fn restarted_beside_a_dead_member() -> Self {
        let mut cluster = Self::running();
        cluster.start_only(0..2);
        cluster.run(4000);
        cluster
    }

    fn start_only(&mut self, ids: std::ops::Range<u16>) {
        self.nodes.clear();
        self.messages.clear();
        for id in ids.clone() {
            self.start(id, Lines::default(), Some(Settings::new(self.now_ms, None)));
            for peer in ids.clone().filter(|peer| *peer != id) {
                self.handle(id, Event::Speaks(NodeId(peer), NEWEST));
            }
        }
        self.run(1500);
    }

    fn set_short(&mut self, id: u16, is_short: bool) {
        self.handle(id, NodeInput::Space { is_short });
        self.run(4 * STEP_MS);
    }

    /// Sends the first request of a session to the leader, and returns its refusal.
    fn send(&mut self, client: u128, ttl_ms: u64, body: &'static str) -> Option<Shortage> {
        Shortage::of_stand_in(&self.call(Request { ttl_ms, ..request(client, 1, body) }, 50))
    }
}

/// Fails if a minority of full disks stops lines, if anything else is refused, if a refused line is
/// applied, or if a retry at another leader hides the refusal.
#[test]
fn messages_need_a_majority_with_free_space() {
    let mut cluster = TestCluster::running();
    cluster.set_short(2, true);
    assert_eq!(cluster.send(1, 0, "line"), None);
    cluster.set_short(1, true);
    assert_eq!(cluster.send(2, 0, "line"), Some(Shortage::Disk));
    assert_eq!((cluster.send(3, 0, ""), cluster.node(0).refuses_history()), (None, true));
    (1..3).for_each(|id| cluster.set_short(id, false));
    assert_eq!((cluster.send(4, 0, "line"), cluster.node(0).refuses_history()), (None, false));
    cluster.nodes.remove(&0);
    cluster.run(1500);
    assert_eq!(cluster.send(2, 0, "line"), Some(Shortage::Disk));
    assert!(cluster.nodes.values().all(|node| node.executor.machine().0 == 2));
}

/// Fails if the last majority fills its disks.
#[test]
fn a_member_that_is_down_has_no_space() {
    let mut cluster = TestCluster::running();
    cluster.set_short(0, true);
    cluster.nodes.remove(&2);
    cluster.run(4000);
    assert_eq!(cluster.send(1, 0, "line"), Some(Shortage::Disk));
}

/// Fails if a stand-in waits until every member has connected.
#[test]
fn restarted_leader_beside_a_dead_member_rejects_writes_on_a_full_disk() {
    let mut cluster = TestCluster::restarted_beside_a_dead_member();
    assert_eq!(cluster.send(1, 0, "line"), None);
    cluster.set_short(0, true);
    assert_eq!(cluster.send(2, 0, "line"), Some(Shortage::Disk));
}

/// Fails if evictions wait until every member has connected.
#[test]
fn restarted_leader_beside_a_dead_member_evicts_sessions() {
    let mut cluster = TestCluster::restarted_beside_a_dead_member();
    (0..6).for_each(|client| assert_eq!(cluster.send(client, 0, "5 MiB"), None));
    cluster.run_with_clients(40, [&[1], &[2], &[]]);
    assert_eq!(cluster.sessions_after_request(100), [0, 1, 2, 5]);
}

/// Fails if the first retention order waits until every member has connected.
#[test]
fn restarted_leader_beside_a_dead_member_accepts_a_retention_order() {
    let mut cluster = TestCluster::restarted_beside_a_dead_member();
    let policy = RetentionPolicy::new(None, Some(5000));
    let leader = cluster.nodes.values_mut().find(|node| node.replica.is_leading());
    let order = Retain::Policy(policy, Vec::new());
    leader.expect("one leads").retain(Some(order), false).expect("accepted");
    cluster.run(500);
    assert_eq!(cluster.node(1).executor.retention().policy(), policy);
}

impl TestCluster<Lines> {
    /// Runs for some seconds, in which these clients are connected to the nodes 0, 1 and 2.
    fn run_with_clients(&mut self, seconds: u64, clients: [&[u128]; 3]) {
        self.clients = clients.map(|ids| ids.iter().copied().map(ClientId).collect());
        self.run(seconds * 1000);
    }

    /// Sends a request, which carries the due evictions. Returns the open sessions below 10.
    fn sessions_after_request(&mut self, client: u128) -> Vec<u128> {
        assert_eq!(self.send(client, 0, ""), None);
        let sessions = self.node(1).executor.sessions();
        (0..10).filter(|id| sessions.last(ClientId(*id)).is_some()).collect()
    }
}

/// Fails if abandoned sessions stay, if they go before the grace period ends, or if the session of
/// an owner goes, of a client at any node, or of one that returns before the next request.
#[test]
fn only_abandoned_sessions_are_evicted() {
    let mut cluster = TestCluster::running();
    (0..6).for_each(|client| assert_eq!(cluster.send(client, 0, "5 MiB"), None));
    cluster.run_with_clients(9, [&[], &[], &[]]);
    assert_eq!(cluster.sessions_after_request(100), [0, 1, 2, 3, 4, 5]);
    cluster.run_with_clients(30, [&[1], &[2], &[]]);
    cluster.run_with_clients(3, [&[1], &[2], &[3]]);
    assert_eq!(cluster.sessions_after_request(101), [0, 1, 2, 3, 5]);
    // The table has not grown since, but its clients have died.
    cluster.run_with_clients(22, [&[], &[], &[]]);
    assert_eq!(cluster.sessions_after_request(102), [0, 5]);
}

/// Fails if leased sessions have no limit, if sessions without a lease take their room, or if a
/// refused request is applied when its copy arrives after the table has room again.
#[test]
fn leased_session_over_the_limit_is_rejected_permanently() {
    const HOUR_MS: u64 = 3_600_000;
    let mut cluster = TestCluster::running();
    cluster.node(0).limits.session_bounds.sessions = 2;
    (0..3).for_each(|client| assert_eq!(cluster.send(client, 0, ""), None));
    (3..5).for_each(|client| assert_eq!(cluster.send(client, HOUR_MS, ""), None));
    let request = |number| Request { ttl_ms: HOUR_MS, ..request(5, number, "line") };
    // The second request overtakes the first, and must not be applied in the refused session.
    cluster.handle(0, Event::Request(request(2)));
    assert_eq!(cluster.send(5, HOUR_MS, "line"), Some(Shortage::Sessions));
    cluster.handle(0, Event::End(ClientId(4)));
    cluster.run(50);
    cluster.handle(0, Event::Request(request(1)));
    assert_eq!(cluster.send(6, HOUR_MS, ""), None);
    assert_eq!(cluster.node(1).executor.machine().0, 0, "no line is applied");
}
