//! Tests of orders around the end of a ballot, on three nodes that exchange messages in memory.

use super::*;
use crate::node::testing::{STEP_MS, TestCluster, request};
use crate::node::{Event, NodeInput, Output, Settings};
use crate::paxos::{ClientId, Request, RequestNumber, RetentionPolicy};
use crate::rsm::machine::Stateless;
use crate::rsm::sessions::SessionBounds;
use crate::wire::protocol::NEWEST;

const ELECTION_MS: u64 = 200;

const POLICY: RetentionPolicy = RetentionPolicy { max_age_ms: None, max_bytes: Some(5000) };

impl TestCluster<Stateless> {
    /// Starts three nodes, of which node 0 leads. Their tables have room for one leased session.
    fn with_one_session() -> Self {
        let mut cluster = Self::new(ELECTION_MS);
        for id in 0..3 {
            let session_bounds = SessionBounds { sessions: 1, ..SessionBounds::default() };
            let settings = Settings { session_bounds, ..Settings::new(cluster.now_ms, None) };
            cluster.start(id, Stateless, Some(settings));
            for peer in (0..3).filter(|peer| *peer != id).map(NodeId) {
                cluster
                    .handle(id, NodeInput::Connected { peer, protocol: NEWEST, newest_version: 1 });
            }
        }
        cluster.run(3000);
        assert!(cluster.node(0).replica.is_ready());
        cluster
    }

    /// Begins a handover that will time out, because its successor hangs.
    fn begin_failing_handover(&mut self) {
        self.nodes.remove(&2);
        self.handle(0, Event::Handover(NodeId(2)));
    }

    fn order_policy(&mut self, is_preview: bool) -> Result<RetentionReport, NoChange> {
        self.node(0).retain(Some(Retain::Policy(POLICY, Vec::new())), is_preview)
    }

    fn has_policy(&self) -> bool {
        self.nodes[&1].executor.retention().policy() == POLICY
    }

    /// Begins a change that keeps all members.
    fn change(&mut self) -> Result<(), Unchanged> {
        let members = self.node(0).members_after(&Change::Vote(NodeId(1)))?;
        self.node(0).change_members(members)
    }

    fn open_session(&mut self, client: ClientId) -> Vec<Output> {
        self.handle(0, Event::Request(Request { ttl_ms: 60_000, ..request(client.0, 1, "") }))
    }
}

/// Fails if a leader accepts an order that its successor would never see, if it refuses one for
/// good, or if it refuses a preview.
#[test]
fn admin_commands_are_rejected_during_a_handover() {
    let mut cluster = TestCluster::with_one_session();
    let members = cluster.node(0).members_after(&Change::Vote(NodeId(1))).expect("all answer");
    cluster.begin_failing_handover();
    assert!(cluster.order_policy(false).is_err_and(|refusal| refusal.passes));
    assert!(cluster.order_policy(true).is_ok());
    assert_eq!(cluster.node(0).set_time_back(), Err(super::SetBackError::NotLeader(NodeId(0))));
    assert_eq!(cluster.node(0).members_after(&Change::Vote(NodeId(1))), Err(Unchanged::Busy));
    assert_eq!(cluster.node(0).change_members(members), Err(Unchanged::Busy));
    cluster.run(ELECTION_MS);
    assert!(cluster.order_policy(false).is_ok());
    assert_eq!(cluster.node(0).set_time_back(), Ok(()));
    cluster.run(50);
    assert_eq!((cluster.has_policy(), cluster.change()), (true, Ok(())));
}

/// Fails if an order is accepted behind a change, or while the leader campaigns after it.
#[test]
fn admin_commands_are_rejected_during_a_membership_change() {
    let mut cluster = TestCluster::with_one_session();
    cluster.change().expect("all answer");
    let mut has_campaigned = false;
    for _ in 0..20 {
        let replica = &cluster.node(0).replica;
        has_campaigned |= replica.is_campaigning();
        let leads_again = replica.is_leading() && replica.config().configuration() == 1;
        assert_eq!(cluster.node(0).set_time_back().is_ok(), leads_again);
        cluster.run(STEP_MS);
    }
    assert!(has_campaigned && cluster.node(0).replica.is_leading());
}

/// Fails if a handover overtakes an order that was accepted, but not yet proposed.
#[test]
fn accepted_admin_command_precedes_a_handover() {
    let mut cluster = TestCluster::with_one_session();
    cluster.order_policy(false).expect("it leads");
    cluster.handle(0, Event::Handover(NodeId(1)));
    cluster.run(ELECTION_MS);
    assert!(cluster.node(1).replica.is_leading() && cluster.has_policy());
}

/// Fails if a change overtakes an order that was accepted, but not yet proposed. Also fails if an
/// injected hole comes between the two, and blocks the change.
#[test]
fn accepted_admin_command_precedes_a_membership_change() {
    let mut cluster = TestCluster::with_one_session();
    cluster.node(0).replica.on_skip(1);
    cluster.order_policy(false).expect("it leads");
    cluster.change().expect("all answer");
    cluster.run(ELECTION_MS);
    assert!(cluster.node(1).replica.config().configuration() == 1 && cluster.has_policy());
}

/// Fails if the end of a session is dropped in a handover, and its client is not told.
#[test]
fn ending_a_session_is_rejected_during_a_handover() {
    let mut cluster = TestCluster::with_one_session();
    let client = ClientId(1);
    cluster.open_session(client);
    cluster.run(50);
    cluster.begin_failing_handover();
    let busy = Output::Rejected(client, RequestNumber(0), Refusal::Busy);
    assert_eq!(cluster.handle(0, Event::End(client)), [busy]);
    cluster.run(ELECTION_MS);
    cluster.handle(0, Event::End(client));
    cluster.run(50);
    assert!(cluster.node(1).executor.sessions().has_ended(client));
}

/// Fails if a change separates the refusal of a session from its end, so that the session stays.
#[test]
fn session_rejected_during_a_membership_change_is_removed() {
    let mut cluster = TestCluster::with_one_session();
    cluster.open_session(ClientId(1));
    cluster.run(50);
    cluster.change().expect("all answer");
    let surplus = ClientId(2);
    let busy = Output::Rejected(surplus, RequestNumber(1), Refusal::Busy);
    assert_eq!(cluster.open_session(surplus), [busy]);
    cluster.run(ELECTION_MS);
    cluster.open_session(surplus);
    cluster.run(50);
    assert!(cluster.node(1).executor.sessions().has_ended(surplus));
}
