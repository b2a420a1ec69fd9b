//! Tests of orders around the end of a ballot, on three nodes that exchange messages in memory.

use bytes::Bytes;

use super::*;
use crate::node::step::testing::drive;
use crate::node::{Event, NodeInput, Output, Settings, StoredFiles};
use crate::paxos::doubles::SharedWal;
use crate::paxos::{
    ClientId, Config, Envelope, Incarnation, Request, RequestNumber, RetentionPolicy, Timing,
};
use crate::rsm::machine::Stateless;
use crate::rsm::sessions::SessionBounds;
use crate::wire::protocol::NEWEST;

const STEP_MS: u64 = 5;

const ELECTION_MS: u64 = 200;

const POLICY: RetentionPolicy = RetentionPolicy { max_age_ms: None, max_bytes: Some(5000) };

struct TestCluster {
    nodes: Vec<Node<SharedWal, Stateless>>,
    messages: Vec<Envelope>,
    clock_ms: u64,
    /// The node that gets no input.
    hung: Option<u16>,
}

impl TestCluster {
    /// Starts three nodes, of which node 0 leads. Their tables have room for one leased session.
    fn new() -> TestCluster {
        let clock_ms = 1 << 40;
        let open = |id| {
            let timing = Timing::from_election(ELECTION_MS);
            let config = Config::new(NodeId(id), Incarnation(1), 3, timing);
            let session_bounds = SessionBounds { sessions: 1, ..SessionBounds::default() };
            let settings = Settings { session_bounds, ..Settings::new(clock_ms, None) };
            let files = StoredFiles::default();
            Node::open_with(config, SharedWal::default(), files, Stateless, settings)
                .expect("opens")
        };
        let nodes = (0..3).map(open).collect();
        let mut cluster = TestCluster { nodes, messages: Vec::new(), clock_ms, hung: None };
        for id in 0..3 {
            for peer in (0..3).filter(|peer| *peer != id).map(NodeId) {
                cluster
                    .handle(id, NodeInput::Connected { peer, protocol: NEWEST, newest_version: 1 });
            }
        }
        cluster.run(3000);
        assert!(cluster.nodes[0].replica.is_ready());
        cluster
    }

    fn handle(&mut self, id: u16, input: impl Into<NodeInput>) -> Vec<Output> {
        if self.hung == Some(id) {
            return Vec::new();
        }
        drive(&mut self.nodes[usize::from(id)], input, &[], &mut self.messages).expect("no error")
    }

    fn run(&mut self, millis: u64) {
        for _ in 0..millis / STEP_MS {
            self.clock_ms += STEP_MS;
            for id in 0..3 {
                self.handle(id, NodeInput::Tick { elapsed: STEP_MS, clock_ms: self.clock_ms });
            }
            for envelope in std::mem::take(&mut self.messages) {
                self.handle(envelope.to.0, Event::Message(envelope));
            }
        }
    }

    /// Begins a handover that will time out, because its successor hangs.
    fn begin_failing_handover(&mut self) {
        self.hung = Some(2);
        self.handle(0, Event::Handover(NodeId(2)));
    }

    fn order_policy(&mut self, is_preview: bool) -> Result<RetentionReport, NoChange> {
        self.nodes[0].retain(Some(Retain::Policy(POLICY, Vec::new())), is_preview)
    }

    fn has_policy(&self) -> bool {
        self.nodes[1].executor.retention().policy() == POLICY
    }

    /// Begins a change that keeps all members.
    fn change(&mut self) -> Result<(), Unchanged> {
        let members = self.nodes[0].members_after(&Change::Vote(NodeId(1)))?;
        self.nodes[0].change_members(members)
    }

    fn open_session(&mut self, client: ClientId) -> Vec<Output> {
        let (number, body) = (RequestNumber(1), Bytes::new());
        let request =
            Request { client, number, low_water: number, ttl_ms: 60_000, time_ms: 0, body };
        self.handle(0, Event::Request(request))
    }
}

/// Fails if a leader accepts an order that its successor would never see, if it refuses one for
/// good, or if it refuses a preview.
#[test]
fn orders_during_a_handover_are_refused_until_it_ends() {
    let mut cluster = TestCluster::new();
    let members = cluster.nodes[0].members_after(&Change::Vote(NodeId(1))).expect("all answer");
    cluster.begin_failing_handover();
    assert!(cluster.order_policy(false).is_err_and(|refusal| refusal.passes));
    assert!(cluster.order_policy(true).is_ok());
    assert_eq!(cluster.nodes[0].set_time_back(), Err("node 0 does not lead: try again".into()));
    assert_eq!(cluster.nodes[0].members_after(&Change::Vote(NodeId(1))), Err(Unchanged::Busy));
    assert_eq!(cluster.nodes[0].change_members(members), Err(Unchanged::Busy));
    cluster.run(ELECTION_MS);
    assert!(cluster.order_policy(false).is_ok());
    assert_eq!(cluster.nodes[0].set_time_back(), Ok(()));
    cluster.run(50);
    assert_eq!((cluster.has_policy(), cluster.change()), (true, Ok(())));
}

/// Fails if an order is accepted behind a change, or while the leader campaigns after it.
#[test]
fn orders_during_a_change_are_refused_until_the_next_ballot_leads() {
    let mut cluster = TestCluster::new();
    cluster.change().expect("all answer");
    let mut has_campaigned = false;
    for _ in 0..20 {
        let replica = &cluster.nodes[0].replica;
        has_campaigned |= replica.is_campaigning();
        let leads_again = replica.is_leading() && replica.config().configuration() == 1;
        assert_eq!(cluster.nodes[0].set_time_back().is_ok(), leads_again);
        cluster.run(STEP_MS);
    }
    assert!(has_campaigned && cluster.nodes[0].replica.is_leading());
}

/// Fails if a handover overtakes an order that was accepted, but not yet proposed.
#[test]
fn an_accepted_order_precedes_a_handover() {
    let mut cluster = TestCluster::new();
    cluster.order_policy(false).expect("it leads");
    cluster.handle(0, Event::Handover(NodeId(1)));
    cluster.run(ELECTION_MS);
    assert!(cluster.nodes[1].replica.is_leading() && cluster.has_policy());
}

/// Fails if a change overtakes an order that was accepted, but not yet proposed. Also fails if an
/// injected hole comes between the two, and blocks the change.
#[test]
fn an_accepted_order_precedes_a_change() {
    let mut cluster = TestCluster::new();
    cluster.nodes[0].replica.on_skip(1);
    cluster.order_policy(false).expect("it leads");
    cluster.change().expect("all answer");
    cluster.run(ELECTION_MS);
    assert!(cluster.nodes[1].replica.config().configuration() == 1 && cluster.has_policy());
}

/// Fails if the end of a session is dropped in a handover, and its client is not told.
#[test]
fn an_end_during_a_handover_is_refused() {
    let mut cluster = TestCluster::new();
    let client = ClientId(1);
    cluster.open_session(client);
    cluster.run(50);
    cluster.begin_failing_handover();
    let busy = Output::Rejected(client, RequestNumber(0), Refusal::Busy);
    assert_eq!(cluster.handle(0, Event::End(client)), [busy]);
    cluster.run(ELECTION_MS);
    cluster.handle(0, Event::End(client));
    cluster.run(50);
    assert!(cluster.nodes[1].executor.sessions().has_ended(client));
}

/// Fails if a change separates the refusal of a session from its end, so that the session stays.
#[test]
fn a_session_that_is_refused_during_a_change_does_not_stay() {
    let mut cluster = TestCluster::new();
    cluster.open_session(ClientId(1));
    cluster.run(50);
    cluster.change().expect("all answer");
    let surplus = ClientId(2);
    let busy = Output::Rejected(surplus, RequestNumber(1), Refusal::Busy);
    assert_eq!(cluster.open_session(surplus), [busy]);
    cluster.run(ELECTION_MS);
    cluster.open_session(surplus);
    cluster.run(50);
    assert!(cluster.nodes[1].executor.sessions().has_ended(surplus));
}
