//! Tests of activations, on three nodes that exchange messages in memory.

use bytes::Bytes;

use super::*;
use crate::node::{Event, Node, Output, RecoveredFiles};
use crate::paxos::doubles::SharedWal;
use crate::paxos::{ClientId, Envelope, Incarnation, Request, RequestNumber, Timing};
use crate::rsm::versions::testing::Counter;
use crate::wire::client::Outcome;

const ELECTION_TICKS: u64 = 100;

#[derive(Default)]
struct TestCluster {
    logs: [SharedWal; 3],
    nodes: BTreeMap<NodeId, Node<SharedWal, Counter>>,
    messages: Vec<Envelope>,
    replies: Vec<String>,
    errors: Vec<String>,
}

impl TestCluster {
    /// Starts nodes whose programs know these versions.
    fn knowing(newest: [u32; 3]) -> TestCluster {
        let mut cluster = TestCluster::default();
        (0..).zip(newest).for_each(|(node, newest)| cluster.start(node, newest));
        cluster.run();
        cluster
    }

    fn start(&mut self, node: u16, newest: u32) {
        let (log, id) = (self.logs[usize::from(node)].clone(), NodeId(node));
        let config = Config::new(id, Incarnation(1), 3, Timing::from_election(ELECTION_TICKS));
        self.nodes.remove(&id);
        match Node::open(config, log, RecoveredFiles::default(), Counter::knowing(newest)) {
            Ok(mut started) => {
                for (peer, running) in &mut self.nodes {
                    running.on_version(id, newest);
                    started.on_version(*peer, running.service_versions().newest);
                }
                self.nodes.insert(id, started);
            }
            Err(error) => self.errors.push(error.to_string()),
        }
    }

    fn handle(&mut self, id: NodeId, event: Event) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let is_leading = node.replica().is_leading();
        match node.handle([event], &mut self.messages) {
            Ok(outputs) => {
                for output in outputs.into_iter().filter(|_| is_leading) {
                    if let Output::Reply { outcome: Outcome::Applied(reply), .. } = output {
                        self.replies.push(String::from_utf8_lossy(&reply).into_owned());
                    }
                }
            }
            Err(error) => {
                self.errors.push(error.to_string());
                self.nodes.remove(&id);
            }
        }
    }

    /// Runs the cluster for ten election timeouts.
    fn run(&mut self) {
        for _ in 0..ELECTION_TICKS * 2 {
            (0..3).for_each(|node| self.handle(NodeId(node), Event::Tick { elapsed: 5 }));
            for envelope in std::mem::take(&mut self.messages) {
                self.handle(envelope.to, Event::Message(envelope));
            }
        }
    }

    /// Sends a request to the leader, and returns the reply.
    fn send(&mut self, number: u64, body: &'static str) -> String {
        let leader = self.nodes.values().find_map(Node::leader).expect("a leader");
        let (client, number, low_water) = (ClientId(1), RequestNumber(number), RequestNumber(1));
        let body = Bytes::from(body);
        let request = Request { client, number, low_water, ttl_ms: 0, time_ms: 0, body };
        self.handle(leader, Event::Request(request));
        self.run();
        self.replies.pop().expect("a reply")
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
    let refusal = "this command needs version 2 of the service, which was not active: ";
    assert_eq!(cluster.send(1, "tag"), format!("{refusal}upgrade node 2, and send it again"));
    assert_eq!((cluster.send(2, "add").as_str(), cluster.versions()), ("ok", vec![1; 3]));
    cluster.start(2, 3);
    cluster.run();
    assert_eq!(cluster.versions(), [2; 3]);
    assert_eq!(cluster.send(1, "tag"), format!("{refusal}send it again"));
    assert_eq!(cluster.send(3, "tag"), "ok");
    assert!(cluster.nodes.values().all(|node| node.executor().machine().snapshot() == [1, 1]));
}

/// Fails if the report of a member still counts while that member is down.
#[test]
fn a_member_that_is_down_prevents_the_activation() {
    let mut cluster = TestCluster::knowing([2, 1, 2]);
    cluster.nodes.remove(&NodeId(2));
    cluster.run();
    cluster.start(1, 2);
    cluster.run();
    assert!(cluster.send(1, "tag").ends_with(": start or remove node 2, and send it again"));
    assert_eq!(cluster.versions(), [1; 2]);
}

/// Fails if a member that was downgraded after its report applies the activation, or starts again
/// on its log; or if an upgrade does not bring it back.
#[test]
fn an_older_program_stops_at_the_activation() {
    let mut cluster = TestCluster::knowing([2, 2, 1]);
    cluster.nodes.values_mut().for_each(|node| node.on_version(NodeId(2), 2));
    cluster.run();
    assert_eq!(cluster.versions(), [2; 2]);
    cluster.start(2, 1);
    cluster.run();
    let named = |why: &String| why.contains("this program knows only versions up to 1: upgrade");
    assert!(cluster.errors.len() == 2 && cluster.errors.iter().all(named), "{:?}", cluster.errors);
    cluster.start(2, 2);
    cluster.run();
    assert_eq!(cluster.versions(), [2; 3]);
}
