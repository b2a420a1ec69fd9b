//! The newest known members and the leader of each cluster, shared by all clients of a process.
//!
//! A [`Cluster`] value can be stale: all of its members may have been replaced since it was read.
//! Each client therefore records the members that it discovers in this directory, and new
//! connections use them. An entry lasts as long as a client of its cluster is open. Clusters of the
//! same name share an entry only if they have had a member at the same address.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use super::inquiry::SharedInquiry;
use super::router::Hint;
use crate::cluster::{Cluster, Member};
use crate::paxos::NodeId;

static ENTRIES: Mutex<Vec<Weak<Mutex<Entry>>>> = Mutex::new(Vec::new());

#[derive(Debug)]
pub(super) struct Directory(Arc<Mutex<Entry>>);

#[derive(Debug, Default)]
struct Entry {
    identity: String,
    /// All members that the cluster is known to have had, with their addresses.
    seen: BTreeSet<(NodeId, String)>,
    /// The newest configuration number and its voters; 0 and empty before any reconfiguration.
    configuration: u32,
    members: Vec<Member>,
    /// The cluster file, which an operator may keep up to date.
    file: Option<PathBuf>,
    /// The node that a new connection tries first.
    hint: Option<Hint>,
    /// The shared state for each member that a client has suspected.
    inquiries: BTreeMap<NodeId, Arc<SharedInquiry>>,
}

/// Returns the cluster with the newest members that any client of this process knows.
pub(crate) fn current(cluster: &Cluster) -> Cluster {
    let newer = Directory::of(cluster).newer(cluster, 0);
    newer.map_or_else(|| cluster.clone(), |(_, cluster)| cluster)
}

/// Keeps the cluster's directory entry alive until the process ends. Clients that reach no member
/// reload the members from `file`.
#[cfg(feature = "cli")]
pub(crate) fn pin_members(cluster: &Cluster, file: Option<&std::path::Path>) {
    let directory = Directory::of(cluster);
    // A pipe can be read only once.
    lock(&directory.0).file = file.filter(|file| file.is_file()).map(PathBuf::from);
    std::mem::forget(directory);
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn addresses(members: &[Member]) -> impl Iterator<Item = (NodeId, String)> {
    members.iter().map(|member| (member.id, member.address.clone()))
}

impl Directory {
    /// Returns the entry of a cluster, or a new one.
    pub(super) fn of(cluster: &Cluster) -> Directory {
        let identity = cluster.identity();
        let seen = addresses(&cluster.nodes).collect();
        let mut entries = lock(&ENTRIES);
        entries.retain(|entry| entry.strong_count() > 0);
        let known = entries.iter().filter_map(Weak::upgrade).find(|entry| {
            let entry = lock(entry);
            // Unrelated clusters may have the same name, and must not get each other's members.
            entry.identity == identity && !entry.seen.is_disjoint(&seen)
        });
        Directory(known.unwrap_or_else(|| {
            let entry = Arc::new(Mutex::new(Entry { identity, seen, ..Entry::default() }));
            entries.push(Arc::downgrade(&entry));
            entry
        }))
    }

    /// Records the voters of a configuration, unless a later one is known.
    pub(super) fn report(&self, configuration: u32, members: &[Member]) {
        let mut entry = lock(&self.0);
        if configuration > entry.configuration {
            entry.seen.extend(addresses(members));
            entry.configuration = configuration;
            entry.members = members.to_vec();
        }
    }

    /// If a configuration above `known` is on record, returns its number and the cluster with its
    /// voters. Members that `cluster` lists keep their addresses.
    pub(super) fn newer(&self, cluster: &Cluster, known: u32) -> Option<(u32, Cluster)> {
        let entry = lock(&self.0);
        let listed = |member: &Member| cluster.member(member.id).unwrap_or(member).clone();
        (entry.configuration > known).then(|| {
            let nodes = entry.members.iter().map(listed).collect();
            (entry.configuration, Cluster { nodes, ..cluster.clone() })
        })
    }

    /// Returns the node that has served a client of this process most recently.
    pub(super) fn hint(&self) -> Option<Hint> {
        lock(&self.0).hint
    }

    /// Replaces a client's `old` leader hint by `new`. Another client's hint takes precedence if
    /// `new` is `None`, or if the other client is connected directly to the same leader.
    pub(super) fn replace_hint(&self, old: Option<Hint>, new: Option<Hint>) {
        let mut entry = lock(&self.0);
        let other = entry.hint.filter(|hint| Some(*hint) != old);
        entry.hint = match (other, new) {
            // A direct connection proves that the leader is reachable, so no detour replaces it.
            (Some(other), Some(new))
                if other.node == other.leader && other.leader == new.leader =>
            {
                Some(other)
            }
            (_, Some(new)) => Some(new),
            (other, None) => other,
        };
    }

    pub(super) fn inquiry(&self, suspect: NodeId) -> Arc<SharedInquiry> {
        Arc::clone(lock(&self.0).inquiries.entry(suspect).or_default())
    }

    /// Drops the leader hint if it points to `node`, which has failed.
    pub(super) fn forget(&self, node: NodeId) {
        lock(&self.0).hint.take_if(|hint| hint.node == node);
    }

    /// Reloads the members from the cluster file, if the file has a newer configuration. Read
    /// errors are ignored, because the next connection attempt reads the file again.
    pub(super) fn read_file(&self) {
        let Some(file) = lock(&self.0).file.clone() else { return };
        // If the file is replaced between the two reads, `configuration` is too low: harmless.
        let Ok(Some(configuration)) = Cluster::configuration_in(&file) else { return };
        let identity = lock(&self.0).identity.clone();
        // The file may describe another cluster by now.
        if let Some(cluster) = Cluster::read(&file).ok().filter(|it| it.identity() == identity) {
            self.report(configuration, &cluster.nodes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(name: &str, members: &[(u16, &str)]) -> Cluster {
        let member = |(id, address): &(u16, &str)| Member {
            id: NodeId(*id),
            address: (*address).to_owned(),
            witness: false,
        };
        let first = Cluster::from_addresses(name, &["a:1".to_owned()]).expect("a cluster");
        Cluster { nodes: members.iter().map(member).collect(), ..first }
    }

    /// Fails if an older configuration replaces a newer one, if another cluster of the same name
    /// gets these members, or if the entry outlives the last client.
    #[test]
    fn members_are_shared_while_a_client_of_the_same_cluster_is_open() {
        let of = |members| cluster("directory", members);
        let (first, last) = (of(&[(0, "a:1"), (1, "b:1")]), of(&[(2, "c:1"), (3, "d:1")]));
        let (second, other) = (of(&[(1, "b:1"), (2, "c:1")]), of(&[(0, "x:1")]));
        let directory = Directory::of(&first);
        directory.report(4, &last.nodes);
        directory.report(2, &second.nodes);
        assert_eq!((current(&first), current(&second)), (last.clone(), last));
        assert_eq!(current(&other), other);
        let proxied = of(&[(1, "b:1"), (2, "proxy:1")]);
        assert_eq!(current(&proxied), of(&[(2, "proxy:1"), (3, "d:1")]));
        drop(directory);
        assert_eq!(current(&first), first);
    }
}
