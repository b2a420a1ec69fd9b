//! Checks that the members reach a new node at its address, before the members change.
//!
//! The new node cannot test its own address: a proxy or NAT may block it from reaching itself, and
//! a loopback address would pass wrongly. But when a node of the cluster connects to a member, the
//! member connects back, without persisting anything. The new node therefore connects to all
//! members, and waits for their connections. This also tests the certificates both ways.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{ANSWER_TIMEOUT, ChangeError, Newcomer, RETRY_DELAY, query_members};
use crate::client::{LinkError, Present, Probe, admin};
use crate::cluster::{Cluster, Member};
use crate::net::tls;
use crate::paxos::{Incarnation, Members, NodeId};
use crate::server::connection::authentication;
use crate::server::transport::address_book::AddressBook;
use crate::server::transport::incoming::{Identity, Incoming, meet};
use crate::server::transport::outgoing::{Answer, dial};
use crate::storage::wal::cluster_id::StoredId;
use crate::wire::hello::Caller;
use crate::wire::reason::Reason;

const LOG_TARGET: &str = "indelible::server::joining::callback";

/// The time within which the leader and a majority must connect.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The extra time for the remaining members to connect, once a majority has connected.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// The reason why a member that knows a newer store of the new node rejects it.
const ID_IN_USE: &str = "another process is already joining with this node ID";

/// The error for a new node that too few members can reach.
pub(crate) struct Unreached {
    pub(crate) line: String,
    /// The reason, if a connection was refused.
    pub(crate) reason: Option<Reason>,
}

/// The state of the connections between the new node and a member.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Contact {
    /// The new node cannot connect to the member, for this reason.
    Failed(String),
    /// The member rejects the new node, because it knows a newer store with the same ID.
    IdInUse,
    /// The member has not connected to the new node yet.
    Awaited,
    /// The member has reached the new node.
    Reached,
}

type Contacts = BTreeMap<NodeId, Contact>;

/// The state that the tasks of a check share.
struct Check {
    cluster: Cluster,
    me: Identity,
    book: Arc<AddressBook>,
    contacts: watch::Sender<Contacts>,
}

/// Waits until a majority of the members has connected to `listener` through the new node's
/// address. The leader must be among them, unless the leader is down.
///
/// # Errors
///
/// Names the members that have not connected in time, and the likely cause.
pub(crate) async fn check(
    listener: TcpListener,
    cluster: &Cluster,
    newcomer: &Newcomer,
) -> Result<(), Unreached> {
    let answer = query_members(cluster).await.map_err(|error| {
        let (ChangeError::NoAnswer(why) | ChangeError::Refused(why)) = &error;
        Unreached { line: error.to_string(), reason: Reason::parse(why) }
    })?;
    let leader = answer.probe.led().then(|| answer.probe.node());
    let facts = answer.facts();
    let mut present = Present::in_log(cluster, facts.present);
    // A member connects back only if it is called, so those that have moved must be found first.
    admin::update_addresses(&mut present).await;
    let cluster = present.cluster;
    let Newcomer { node, address, .. } = newcomer;
    let me = Identity {
        cluster: cluster.identity(),
        node: *node,
        // A learner that joins again uses its recorded incarnation, since lower values are refused.
        incarnation: answer.members.member(*node).map_or(Incarnation::NONE, |member| member.store),
        members: cluster.members(),
        address: address.clone(),
    };
    let book = AddressBook::new(&cluster.nodes).began_with(facts.first_members);
    let book = Arc::new(book.restored_with(facts.restored).with_tls(tls::installed(&me.cluster)));
    book.affiliation.set_stored(StoredId::inherited_from(&[answer.probe.affiliation()], *node));
    let awaited = cluster.nodes.iter().map(|member| (member.id, Contact::Awaited));
    let (contacts, mut seen) = watch::channel(awaited.collect());
    let check = Arc::new(Check { cluster, me, book, contacts });
    check.introduce_with(answer.members);

    let mut tasks = JoinSet::new();
    tasks.spawn(Arc::clone(&check).accept_all(listener));
    for member in &check.cluster.nodes {
        tasks.spawn(Arc::clone(&check).call(member.clone()));
    }
    let is_reached = timeout(TIMEOUT, seen.wait_for(|it| is_reachable(it, leader))).await.is_ok();
    let outcome = if is_reached {
        if timeout(GRACE_PERIOD, seen.wait_for(|it| awaited_of(it).is_none())).await.is_err()
            && let Some(nodes) = awaited_of(&seen.borrow())
        {
            tracing::warn!(
                target: LOG_TARGET,
                "still waiting for {nodes} to connect to this node at {address}"
            );
        }
        Ok(())
    } else {
        let (cause, reason) = check.cause().await;
        Err(Unreached { line: format!("the membership was not changed: {cause}"), reason })
    };
    // The server needs the port next.
    tasks.shutdown().await;
    outcome
}

/// Whether a majority has connected to the new node, including the leader unless it is down.
fn is_reachable(contacts: &Contacts, leader: Option<NodeId>) -> bool {
    let reached = contacts.values().filter(|contact| **contact == Contact::Reached).count();
    let leader = leader.and_then(|leader| contacts.get(&leader));
    2 * reached > contacts.len() && leader != Some(&Contact::Awaited)
}

/// Lists the members that have not connected back yet, if there are any.
fn awaited_of(contacts: &Contacts) -> Option<String> {
    let awaited = contacts.iter().filter(|(_, contact)| **contact == Contact::Awaited);
    let nodes: Vec<NodeId> = awaited.map(|(node, _)| *node).collect();
    let plural = if nodes.len() > 1 { "s" } else { "" };
    (!nodes.is_empty()).then(|| format!("node{plural} {}", NodeId::list(&nodes)))
}

/// Describes why the new node cannot connect to enough of these members.
fn describe_failures(members: &[Member], contacts: &Contacts) -> String {
    let mut failures = Vec::new();
    for Member { id, address, .. } in members {
        let why = match contacts.get(id) {
            Some(Contact::Failed(why)) => why,
            Some(Contact::IdInUse) => return ID_IN_USE.to_owned(),
            Some(Contact::Awaited | Contact::Reached) | None => continue,
        };
        failures.push(format!("node {} at {address}: {why}", id.0));
    }
    format!("this node cannot connect to a majority of the members ({})", failures.join("; "))
}

impl Check {
    /// Makes the handshake report these members, and mark the new node's id as allocated. Members
    /// accept connections only from allocated ids.
    fn introduce_with(&self, members: Members) {
        let next_id = members.next_id.max(NodeId(self.me.node.0.saturating_add(1)));
        self.book.enter(&Members { next_id, ..members });
    }

    /// Records the state of a member, unless it has reached the new node before.
    fn record(&self, member: NodeId, now: Contact) {
        self.contacts.send_modify(|contacts| {
            if let Some(contact) = contacts.get_mut(&member).filter(|it| **it != Contact::Reached) {
                *contact = now;
            }
        });
    }

    /// Keeps a connection to a member open, on which nothing is sent.
    async fn call(self: Arc<Check>, member: Member) {
        loop {
            let dialled = dial(member.clone(), self.me.clone(), Arc::clone(&self.book)).await;
            match dialled {
                Ok(Answer::Welcome(mut stream, ..)) => {
                    self.record(member.id, Contact::Awaited);
                    let _closed = stream.read(&mut [0]).await;
                }
                Ok(Answer::Replaced(_)) => {
                    self.record(member.id, Contact::IdInUse);
                }
                Ok(Answer::Conflict(why) | Answer::Stranger(why)) | Err(why) => {
                    self.record(member.id, Contact::Failed(why))
                }
            }
            sleep(RETRY_DELAY.1 / 4).await;
            // A member with a newer configuration closes the connection, so refresh the members.
            if let Ok(answer) = query_members(&self.cluster).await {
                self.introduce_with(answer.members);
            }
        }
    }

    async fn accept_all(self: Arc<Check>, listener: TcpListener) {
        let mut tasks = JoinSet::new();
        loop {
            while tasks.try_join_next().is_some() {}
            match listener.accept().await {
                Ok((stream, _)) => drop(tasks.spawn(Arc::clone(&self).greet(stream))),
                Err(_) => sleep(RETRY_DELAY.0).await,
            }
        }
    }

    /// Greets a caller like a server, and records it if it is a member.
    async fn greet(self: Arc<Check>, stream: TcpStream) {
        let tls = self.book.tls();
        let Ok(Some(stream)) = authentication::take(stream, tls, true).await else { return };
        let certificate = stream.certificate();
        let identify =
            |caller: &Caller| authentication::identify(tls, certificate.as_ref(), caller).map(drop);
        let acquire_permit = || Err::<(), _>(Reason::NotJoined.format(&[]));
        let greeted = meet(stream, &self.me, &self.book, None, identify, acquire_permit).await;
        if let Ok((Incoming::Peer(member, _, _open), _)) = greeted {
            self.record(member, Contact::Reached);
            // Keep the connection open: otherwise the member would keep reconnecting.
            std::future::pending().await
        }
    }

    /// Describes why too few members have reached the new node.
    async fn cause(&self) -> (String, Option<Reason>) {
        let (contacts, address) = (self.contacts.borrow().clone(), &self.me.address);
        let Some(nodes) = awaited_of(&contacts) else {
            let reasons = contacts.values().filter_map(|contact| match contact {
                Contact::Failed(why) => Reason::parse(why),
                Contact::IdInUse | Contact::Awaited | Contact::Reached => None,
            });
            let cause = describe_failures(&self.cluster.nodes, &contacts);
            return (cause, reasons.min_by_key(|reason| reason.kind()));
        };
        let dialled = Probe::dial(address, &self.me.cluster, ANSWER_TIMEOUT).await;
        let reason = dialled.as_ref().err().and_then(LinkError::reason);
        let advice = match dialled {
            Ok(probe) => {
                let owner = probe.node().0;
                format!("That address is already used by node {owner}; check --address")
            }
            Err(_) if reason == Some(Reason::NotJoined) => {
                "The address works from this machine, so check for a loopback --address, a DNS \
                 mismatch or a firewall"
                    .to_owned()
            }
            Err(error) => {
                format!(
                    "Check --address and --listen. Connecting from this machine also failed: \
                     {error}"
                )
            }
        };
        (format!("{nodes} cannot reach this node at {address}. {advice}"), reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a node can join although the leader or a majority cannot reach it, or if one dead
    /// member prevents a join.
    #[test]
    fn the_leader_and_a_majority_must_reach_the_node() {
        use Contact::{Awaited, Reached};
        let down = || Contact::Failed("down".to_owned());
        let led_by_first = |contacts: [Contact; 3]| {
            is_reachable(&(0..).map(NodeId).zip(contacts).collect(), Some(NodeId(0)))
        };
        assert!(
            led_by_first([Reached, Reached, Awaited]) && led_by_first([down(), Reached, Reached])
        );
        assert!(
            !led_by_first([Awaited, Reached, Reached]) && !led_by_first([Reached, Awaited, down()])
        );
    }

    /// Fails if a list repeats "node", or if a duplicate ID is reported as a network failure.
    #[test]
    fn failures_are_summarized() {
        let mut contacts: Contacts = (0..3).map(|id| (NodeId(id), Contact::Awaited)).collect();
        assert_eq!(awaited_of(&contacts).as_deref(), Some("nodes 0, 1 and 2"));
        contacts.insert(NodeId(0), Contact::IdInUse);
        let member = Member { id: NodeId(0), address: "a:1".to_owned(), witness: false };
        assert_eq!(describe_failures(&[member], &contacts), ID_IN_USE);
    }
}
