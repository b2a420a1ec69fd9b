//! Requests that travel through another node than the one that holds the session.
//!
//! The other node forwards a request to the leader, and sends the reply after it has applied the
//! request itself. If the request or its reply gets lost, the session sends the request again over
//! its own connection. So this module never repeats anything and never waits: a node that does not
//! accept its connection only delays the requests that were meant for it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::mpsc;

use super::link::{Link, LinkError};
use crate::cluster::Cluster;
use crate::paxos::{ClientId, NodeId, Request};
use crate::wire::client::{FromNode, ToNode};

/// The node through which a request is sent first. Later copies go to the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Way {
    /// Through the leader.
    #[default]
    Leader,
    /// Through a random node, chosen for each request.
    Random,
    /// Through the node that a hash of the request selects, modulo the number of nodes.
    Hash,
    /// Through this node.
    Node(NodeId),
}

/// The maximum number of requests that wait for a connection. Further requests are dropped.
const WAITING_MAX: usize = 256;

/// The time limit for a node to accept a connection and greet.
const DIAL_PATIENCE: Duration = Duration::from_secs(1);

/// The maximum number of unread messages from other nodes.
const HEARD_MAX: usize = 1024;

/// The connections to other nodes that carry requests.
#[derive(Debug)]
pub(super) struct Relay {
    way: Way,
    /// The nodes that get an additional copy of each new request.
    copies: BTreeSet<NodeId>,
    /// The receiver of each new request, with the node that gets its first copy.
    observer: Option<mpsc::UnboundedSender<(NodeId, Request)>>,
    client: ClientId,
    open: BTreeMap<NodeId, mpsc::Sender<ToNode>>,
    hand_in: mpsc::Sender<FromNode>,
    heard: mpsc::Receiver<FromNode>,
}

impl Way {
    /// Returns the node through which a request travels, or `None` for the leader.
    fn pick(self, request: &Request, cluster: &Cluster) -> Option<NodeId> {
        let members = cluster.nodes.len();
        let place = match self {
            Way::Leader => return None,
            Way::Node(node) => return Some(node),
            Way::Random => fastrand::usize(..members),
            Way::Hash => crc32fast::hash(&request.body) as usize % members,
        };
        Some(cluster.nodes[place].id)
    }
}

impl Relay {
    pub(super) fn new(way: Way, client: ClientId) -> Relay {
        let (hand_in, heard) = mpsc::channel(HEARD_MAX);
        Relay {
            way,
            copies: BTreeSet::new(),
            observer: None,
            client,
            open: BTreeMap::new(),
            hand_in,
            heard,
        }
    }

    /// Whether requests travel through other nodes, and so may overtake each other.
    pub(super) fn are_used(&self) -> bool {
        self.way != Way::Leader
    }

    /// Whether any request was sent through another node.
    pub(super) fn have_sent(&self) -> bool {
        !self.open.is_empty()
    }

    /// Sends a copy of each new request to these nodes from now on.
    pub(super) fn copy_to(&mut self, nodes: BTreeSet<NodeId>) {
        self.copies = nodes;
    }

    /// Reports each new request to this observer from now on.
    pub(super) fn report_to(&mut self, observer: mpsc::UnboundedSender<(NodeId, Request)>) {
        self.observer = Some(observer);
    }

    /// Sends a new request through another node if the chosen way requires it. Otherwise returns
    /// the request to the caller. Copies are sent in both cases.
    pub(super) fn post(
        &mut self,
        message: ToNode,
        here: NodeId,
        cluster: &Cluster,
        found: &BTreeMap<NodeId, String>,
    ) -> Option<ToNode> {
        let ToNode::Request(request) = message else { return Some(message) };
        let picked = self.way.pick(&request, cluster).filter(|node| *node != here);
        let copies = self.copies.iter().copied().filter(|node| *node != here);
        let nodes: BTreeSet<NodeId> = copies.chain(picked).collect();
        let mut is_sent = false;
        for node in nodes {
            let posted = self.post_to(node, &request, cluster, found);
            is_sent |= posted && picked == Some(node);
        }
        if let Some(observer) = &self.observer {
            // The observer may have stopped listening.
            let _ = observer.send((picked.filter(|_| is_sent).unwrap_or(here), request.clone()));
        }
        (!is_sent).then_some(ToNode::Request(request))
    }

    /// Sends a request to this node. Returns false if there is no such member.
    fn post_to(
        &mut self,
        node: NodeId,
        request: &Request,
        cluster: &Cluster,
        found: &BTreeMap<NodeId, String>,
    ) -> bool {
        let Some(member) = cluster.member(node) else { return false };
        let post = self.open.get(&node).filter(|post| !post.is_closed()).cloned();
        let post = post.unwrap_or_else(|| {
            let address = found.get(&node).unwrap_or(&member.address).clone();
            let (post, posted) = mpsc::channel(WAITING_MAX);
            let (name, heard) = (cluster.identity(), self.hand_in.clone());
            tokio::spawn(carry(address, name, self.client, posted, heard));
            self.open.insert(node, post.clone());
            post
        });
        // If the node is too slow, the session sends the request again elsewhere.
        let _ = post.try_send(ToNode::Post(request.clone()));
        true
    }

    /// Returns the next message from another node. This method is cancel safe.
    pub(super) async fn next(&mut self) -> FromNode {
        match self.heard.recv().await {
            Some(message) => message,
            None => std::future::pending().await,
        }
    }
}

/// Carries requests to one other node, until the connection fails or the client is dropped.
async fn carry(
    address: String,
    cluster: String,
    client: ClientId,
    mut posted: mpsc::Receiver<ToNode>,
    heard: mpsc::Sender<FromNode>,
) {
    let carried = async {
        let mut link = Link::dial(&address, &cluster, client, DIAL_PATIENCE).await?;
        loop {
            let is_written = link.writer.is_done();
            tokio::select! {
                message = link.reader.next() => {
                    let message = message?;
                    if let FromNode::Reply { .. }
                    | FromNode::ReplyTooLong { .. }
                    | FromNode::Notice { .. } = message
                    {
                        // If the client's queue is full, the message still arrives over the
                        // session's own connection.
                        let _ = heard.try_send(message);
                    }
                }
                message = posted.recv() => match message {
                    Some(message) => link.writer.say(&message),
                    None => return Ok::<(), LinkError>(()),
                },
                written = link.writer.write(), if !is_written => written?,
            }
        }
    };
    if let Err(error) = carried.await {
        tracing::debug!(%client, "by another node: {error}");
    }
}
