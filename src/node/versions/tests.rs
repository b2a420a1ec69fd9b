//! Tests of activations, on three nodes that exchange messages in memory.

use super::*;
use crate::node::testing::{TestCluster, request};
use crate::paxos::{Incarnation, Timing};
use crate::rsm::versions::testing::Counter;
use crate::rsm::{Archive, Context};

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

/// A service with this name, whose release knows version 2.
struct Named(&'static str);

impl StateMachine for Named {
    fn service(&self) -> &'static str {
        self.0
    }

    fn newest_version(&self) -> u32 {
        2
    }

    fn apply(&mut self, _: &mut Context<'_>, _: &[u8]) -> Vec<u8> {
        Vec::new()
    }

    fn query(&self, _: &[u8], _: &Archive) -> Vec<u8> {
        Vec::new()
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
        let executor = Executor::new(Named(service));
        assert_eq!(own(&witness, &executor).newest, newest, "{service}");
        assert_eq!(own(&replica, &executor).newest, 2, "{service}");
    }
}
