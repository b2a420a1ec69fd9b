//! Tests of activations, on three nodes that exchange messages in memory.

use super::*;
use crate::node::testing::{STEP_MS, TestCluster, request};
use crate::node::{Event, NodeInput, Output};
use crate::paxos::{Incarnation, Timing};
use crate::rsm::versions::testing::Counter;
use crate::rsm::{Archive, Context};
use crate::wire::client::Outcome;

const ELECTION_MS: u64 = 100;

/// The time in which the cluster gets over any change.
const SETTLE_MS: u64 = 10 * ELECTION_MS;

impl TestCluster<Counter> {
    /// Starts nodes whose programs know these versions.
    fn knowing(newest: [u32; 3]) -> Self {
        let mut cluster = Self::new(ELECTION_MS);
        (0..).zip(newest).for_each(|(node, newest)| cluster.start_knowing(node, newest));
        cluster.run(SETTLE_MS);
        cluster
    }

    fn start_knowing(&mut self, id: u16, newest: u32) {
        self.start(id, Counter::knowing(newest), None);
        let Some(mut started) = self.nodes.remove(&id) else { return };
        for (peer, running) in &mut self.nodes {
            running.on_version(NodeId(id), newest);
            started.on_version(NodeId(*peer), running.service_versions().newest);
        }
        self.nodes.insert(id, started);
    }

    /// Sends a request to the leader, and returns the reply.
    fn send(&mut self, number: u64, body: &'static str) -> String {
        String::from_utf8_lossy(&self.call(request(1, number, body), SETTLE_MS)).into_owned()
    }

    fn versions(&self) -> Vec<u32> {
        self.nodes.values().map(|node| node.executor().version()).collect()
    }
}

/// Fails if a majority activates a version, if a refusal lacks the member or blocks the session, or
/// if a retry after the activation hides that the command was refused.
#[test]
fn a_version_waits_for_the_last_member() {
    let mut cluster = TestCluster::knowing([2, 2, 1]);
    let refusal =
        "this command requires service version 2, which was not active when the command arrived; ";
    assert_eq!(
        cluster.send(1, "tag"),
        format!("{refusal}upgrade node 2, then send the command again")
    );
    assert_eq!((cluster.send(2, "add").as_str(), cluster.versions()), ("ok", vec![1; 3]));
    cluster.start_knowing(2, 3);
    cluster.run(SETTLE_MS);
    assert_eq!(cluster.versions(), [2; 3]);
    assert_eq!(cluster.send(1, "tag"), format!("{refusal}send the command again"));
    assert_eq!(cluster.send(3, "tag"), "ok");
    assert!(cluster.nodes.values().all(|node| node.executor().machine().snapshot() == [1, 1]));
}

/// Fails if the report of a member still counts while that member is down.
#[test]
fn a_member_that_is_down_prevents_the_activation() {
    let mut cluster = TestCluster::knowing([2, 1, 2]);
    cluster.nodes.remove(&2);
    cluster.run(SETTLE_MS);
    cluster.start_knowing(1, 2);
    cluster.run(SETTLE_MS);
    assert!(cluster.send(1, "tag").ends_with(" unreachable node 2, then send the command again"));
    assert_eq!(cluster.versions(), [1; 2]);
}

/// Fails if a member that was downgraded after its report applies the activation, or starts again
/// on its log; or if an upgrade does not bring it back.
#[test]
fn an_older_program_stops_at_the_activation() {
    let mut cluster = TestCluster::knowing([2, 2, 1]);
    cluster.errors = Some(Vec::new());
    cluster.nodes.values_mut().for_each(|node| node.on_version(NodeId(2), 2));
    cluster.run(SETTLE_MS);
    assert_eq!(cluster.versions(), [2; 2]);
    cluster.start_knowing(2, 1);
    cluster.run(SETTLE_MS);
    let named = |why: &String| why.contains("this binary supports only versions up to 1. Upgrade");
    let errors = cluster.errors.take().unwrap_or_default();
    assert!(errors.len() == 2 && errors.iter().all(named), "{errors:?}");
    cluster.start_knowing(2, 2);
    cluster.run(SETTLE_MS);
    assert_eq!(cluster.versions(), [2; 3]);
}

/// A service with this name. Every command needs version 2, and a query returns the version.
struct Named {
    service: &'static str,
    newest: u32,
    active: u8,
}

impl Named {
    fn knowing(service: &'static str, newest: u32) -> Named {
        Named { service, newest, active: 1 }
    }
}

impl StateMachine for Named {
    fn service(&self) -> &'static str {
        self.service
    }

    fn newest_version(&self) -> u32 {
        self.newest
    }

    fn required_version(&self, _: &[u8]) -> u32 {
        2
    }

    fn activate(&mut self, _: u32) {
        self.active += 1;
    }

    fn apply(&mut self, _: &mut Context<'_>, _: &[u8]) -> Vec<u8> {
        Vec::new()
    }

    fn query(&self, _: &[u8], _: &Archive) -> Vec<u8> {
        vec![self.active]
    }

    fn snapshot(&self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(&mut self, _: &[u8]) {}
}

/// Fails if a witness of a built-in service claims versions that its release does not know, or if
/// any other witness holds a version back.
#[test]
fn only_a_witness_of_a_built_in_service_reports_its_version() {
    let replica = Config::new(NodeId(2), Incarnation(1), 3, Timing::from_election(ELECTION_MS));
    let mut witness = replica.clone();
    witness.witnesses.insert(NodeId(2));
    let any = u32::MAX;
    for (service, newest) in [("all", 2), ("lock", 2), ("poll", 2), ("chat", any), ("bank", any)] {
        let executor = Executor::new(Named::knowing(service, 2));
        assert_eq!(own(&witness, &executor).newest, newest, "{service}");
        assert_eq!(own(&replica, &executor).newest, 2, "{service}");
    }
}

/// Starts two of three nodes, which know version 9 of a service. Node 2 has last reported `third`.
fn without_node_2(service: &'static str, third: Option<u32>) -> TestCluster<Named> {
    let mut cluster = TestCluster::new(ELECTION_MS);
    for id in [0, 1] {
        cluster.start(id, Named::knowing(service, 9), None);
        cluster.node(id).on_version(NodeId(1 - id), 9);
        if let Some(third) = third {
            cluster.node(id).on_version(NodeId(2), third);
        }
    }
    cluster
}

/// Fails if a member that is down holds back the floor, if it counts with more than the floor or
/// its last report, or if a custom service has a floor.
#[test]
fn a_member_that_is_down_counts_with_the_floor() {
    for (service, third, active) in [
        ("all", None, 4),
        ("lock", None, 2),
        ("poll", None, 2),
        ("bank", None, 1),
        ("all", Some(3), 3),
    ] {
        let mut cluster = without_node_2(service, third);
        cluster.run(SETTLE_MS);
        assert_eq!(cluster.node(0).executor().version(), active, "{service}, {third:?}");
    }
}

/// A request and a query come with every message, and so also with the one that elects the leader.
/// Fails if either of them gets ahead of the activation.
#[test]
fn the_floor_is_active_before_the_first_request() {
    let mut cluster = without_node_2("lock", None);
    let mut outputs = Vec::new();
    for id in 0..SETTLE_MS / STEP_MS {
        for node in [0, 1] {
            outputs.extend(cluster.handle(node, NodeInput::tick(STEP_MS)));
        }
        for envelope in std::mem::take(&mut cluster.messages) {
            let Some(node) = cluster.nodes.get_mut(&envelope.to.0) else { continue };
            let query = Event::Query { id, body: Default::default() };
            let batch = [Event::Message(envelope), query, Event::Request(request(1, 1, ""))];
            outputs.extend(node.handle(batch, &mut cluster.messages).expect("no error"));
        }
    }
    let mut replies = Vec::new();
    let mut answers = Vec::new();
    for output in outputs {
        match output {
            Output::Reply { outcome: Outcome::Applied(reply), .. } => replies.push(reply),
            Output::Answer { result: Ok(answer), .. } => answers.push(answer),
            _ => (),
        }
    }
    replies.dedup();
    answers.dedup();
    assert_eq!(replies, [""]);
    assert_eq!(answers, ["\x02"]);
}

/// Fails if a leader rejects reads for an activation that an old member prevents.
#[test]
fn an_old_member_blocks_no_reads() {
    let mut cluster = without_node_2("lock", Some(1));
    cluster.run(SETTLE_MS);
    let node = cluster.node(0);
    assert!(!node.versions.is_floor_due(node.replica.config(), &node.executor));
    let refusal = cluster.call(request(1, 1, ""), SETTLE_MS);
    assert!(refusal.ends_with(b"upgrade node 2, then send the command again"), "{refusal:?}");
}
