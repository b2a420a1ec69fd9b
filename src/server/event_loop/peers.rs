//! The connections to and from the other nodes.
//!
//! The connection to a member is kept until that member is removed. A non-member gets an outgoing
//! connection only while its own connection to this node is open. Such a node was either removed
//! and must learn of it, or has joined in a configuration that this node has not seen yet.

use std::collections::BTreeMap;
use std::slice;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::runtime::Handle;
use tokio::sync::SetOnce;

use crate::cluster::Member;
use crate::paxos::NodeId;
use crate::server::transport::address_book::AddressBook;
use crate::server::transport::incoming::{Identity, PeerConnection};
use crate::server::transport::outgoing::{Outgoing, to_all};
use crate::wire::drop::Loss;

/// The connections of this node to all others.
#[derive(Debug)]
pub(crate) struct Peers {
    all: Mutex<BTreeMap<NodeId, Peer>>,
    /// A version counter that grows whenever the set of peers may have changed.
    changes: AtomicU64,
    me: Identity,
    loss: Loss,
    book: Arc<AddressBook>,
    /// The runtime of the outgoing connections.
    runtime: Handle,
    /// The runtime of the incoming connections, which the event loop sets when it starts.
    pub(crate) reading_runtime: SetOnce<Handle>,
}

#[derive(Debug)]
struct Peer {
    outgoing: Outgoing,
    incoming: Arc<PeerConnection>,
    is_member: bool,
    /// The number of open connections from this node.
    inbound: usize,
}

/// An open incoming connection from another node. Dropping the value unregisters it.
pub(crate) struct Inbound {
    peers: Arc<Peers>,
    from: NodeId,
    pub(crate) outgoing: Outgoing,
    pub(crate) incoming: Arc<PeerConnection>,
}

impl Peers {
    /// Opens connections to all members. Their tasks run on the current tokio runtime.
    pub(crate) fn new(
        members: impl IntoIterator<Item = NodeId>,
        me: Identity,
        loss: Loss,
        book: Arc<AddressBook>,
    ) -> Peers {
        let (all, changes, runtime) = (Mutex::default(), AtomicU64::new(0), Handle::current());
        let peers =
            Peers { all, changes, me, loss, book, runtime, reading_runtime: SetOnce::new() };
        peers.enter(members);
        peers
    }

    /// Sets the current members. A removed member keeps its outgoing connection while it still has
    /// an incoming one.
    pub(crate) fn enter(&self, members: impl IntoIterator<Item = NodeId>) {
        let mut all = self.all();
        all.values_mut().for_each(|peer| peer.is_member = false);
        for node in members.into_iter().filter(|node| *node != self.me.node) {
            all.entry(node).or_insert_with(|| self.connect(node)).is_member = true;
        }
        all.retain(|node, peer| {
            let stays = peer.is_member || peer.inbound > 0;
            if !stays {
                self.book.forget(*node);
            }
            stays
        });
        self.bump_version();
    }

    /// Registers a connection from a node whose address is in the book.
    pub(crate) fn register_inbound(self: &Arc<Peers>, from: NodeId) -> Inbound {
        let mut all = self.all();
        let peer = all.entry(from).or_insert_with(|| {
            self.bump_version();
            self.connect(from)
        });
        peer.inbound += 1;
        let (outgoing, incoming) = (peer.outgoing.clone(), Arc::clone(&peer.incoming));
        Inbound { peers: Arc::clone(self), from, outgoing, incoming }
    }

    /// Waits until the incoming connection from a node has been read to its end.
    pub(crate) async fn drain(&self, from: NodeId) {
        let incoming = self.all().get(&from).map(|peer| Arc::clone(&peer.incoming));
        if let Some(incoming) = incoming {
            incoming.drained().await;
        }
    }

    /// Returns all outgoing connections if they changed after version `seen`, and updates `seen`.
    pub(crate) fn changed_since(&self, seen: &mut u64) -> Option<Vec<(NodeId, Outgoing)>> {
        let changes = self.changes.load(Ordering::Acquire);
        if std::mem::replace(seen, changes) == changes {
            return None;
        }
        Some(self.outgoing())
    }

    /// Returns all outgoing connections.
    pub(crate) fn outgoing(&self) -> Vec<(NodeId, Outgoing)> {
        self.all().iter().map(|(node, peer)| (*node, peer.outgoing.clone())).collect()
    }

    fn connect(&self, node: NodeId) -> Peer {
        let _inside = self.runtime.enter();
        let address = self.book.address(node).unwrap_or_default();
        let member = Member { id: node, address, witness: false };
        let mut connections = to_all(slice::from_ref(&member), &self.me, self.loss, &self.book);
        let (_, outgoing) = connections.pop().expect("a connection to another node");
        Peer { outgoing, incoming: Arc::default(), is_member: false, inbound: 0 }
    }

    fn bump_version(&self) {
        self.changes.fetch_add(1, Ordering::Release);
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<NodeId, Peer>> {
        // A panic never leaves the map half updated, so lock poisoning is ignored.
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Inbound {
    fn drop(&mut self) {
        let mut all = self.peers.all();
        let Some(peer) = all.get_mut(&self.from) else { return };
        peer.inbound -= 1;
        if peer.inbound == 0 && !peer.is_member {
            all.remove(&self.from);
            self.peers.book.forget(self.from);
            self.peers.bump_version();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::Incarnation;

    /// Fails if a removed node gets no replies while it is connected, or keeps its connection for
    /// ever. Also fails if a member loses its outgoing connection when an incoming one ends.
    #[tokio::test]
    async fn a_removed_node_is_answered_while_connected() {
        let member = |id| Member { id: NodeId(id), address: "127.0.0.1:1".into(), witness: false };
        let book = Arc::new(AddressBook::new(&[0, 1, 2].map(member)));
        let (node, incarnation) = (NodeId(0), Incarnation(1));
        let (cluster, address) = ("room".to_owned(), "127.0.0.1:1".to_owned());
        let me = Identity { cluster, node, incarnation, members: 3, address };
        let ids = |ids: &[u16]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let peers = Arc::new(Peers::new(ids(&[0, 1, 2]), me, Loss::default(), Arc::clone(&book)));
        let mut seen = 0;
        let mut present = || -> Option<Vec<u16>> {
            let connections = peers.changed_since(&mut seen)?;
            Some(connections.into_iter().map(|(node, _)| node.0).collect())
        };
        assert_eq!(present(), Some(vec![1, 2]));
        let (first, second) =
            (peers.register_inbound(NodeId(2)), peers.register_inbound(NodeId(2)));
        assert_eq!(present(), None);
        peers.enter(ids(&[0, 1]));
        assert_eq!(present(), Some(vec![1, 2]), "node 2 is still connected");
        drop(first);
        assert_eq!(present(), None, "and connects again");
        drop(second);
        assert_eq!(present(), Some(vec![1]));
        book.record_own_address(NodeId(7), incarnation, "127.0.0.1:1");
        let later = peers.register_inbound(NodeId(7));
        assert_eq!(present(), Some(vec![1, 7]));
        drop((later, peers.register_inbound(NodeId(1))));
        assert_eq!((present(), book.address(NodeId(7))), (Some(vec![1]), None));
    }
}
