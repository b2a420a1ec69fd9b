//! The id, the newest members and the leader of each cluster, shared by all clients of a process.
//!
//! A [`Cluster`] value can be stale: all of its members may have been replaced since it was read.
//! Each client therefore records the members that it discovers in this directory, and new
//! connections use them. An entry lasts as long as a client of its cluster is open. Clusters of the
//! same name share an entry only if they have had a member at the same address.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::time::Instant;

use super::identity::{Census, Choice};
use super::inquiry::SharedInquiry;
use super::router::Hint;
use crate::cluster::{self, Cluster, Member};
use crate::paxos::NodeId;
use crate::wire::cluster_id::ClusterId;

static ENTRIES: Mutex<Vec<Weak<Mutex<Entry>>>> = Mutex::new(Vec::new());

#[derive(Clone, Debug)]
pub(super) struct Directory(Arc<Mutex<Entry>>);

#[derive(Debug, Default)]
struct Entry {
    identity: String,
    choice: Choice,
    /// The id from [`expect_id`]. Unlike one that clients have chosen, it forbids a new store.
    expected: Option<ClusterId>,
    /// The entry of new clients, once the choice has yielded. It lasts as long as this one.
    successor: Option<Directory>,
    /// The members whose addresses have made the choice.
    listed: Vec<Member>,
    /// The last census of an open choice. The client that takes the next one holds the lock.
    last_census: Arc<tokio::sync::Mutex<Option<Arc<Census>>>>,
    /// The time of the last census that was taken to check a provisional choice.
    counted_at: Option<Instant>,
    /// The number of consecutive censuses that have lasted until their timeout.
    census_timeouts: u32,
    /// The time of the last handshake that was made only to learn the id.
    asked_at: Option<Instant>,
    /// The number of voters.
    size: u16,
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

/// Makes this process expect the cluster with this id, which `indelible status` shows.
///
/// Without this call, the clients of a process keep to the cluster at a majority of the addresses,
/// as long as any of them is open. After it, every client that is opened for `cluster` refuses the
/// nodes of all other clusters from the start, and [`Client::refusal`](super::Client::refusal)
/// says so. The same holds for backups, joins and replacements. Open clients that have met another
/// cluster keep to that one.
///
/// An ID also means that the cluster exists, so [`open_or_format`](crate::Storage::open_or_format)
/// no longer creates a store for it, and rejects the store of a different cluster.
///
/// ```
/// # use indelible::{Cluster, client};
/// let cluster = Cluster::from_addresses("room", &["127.0.0.1:7000".to_owned()])?;
/// client::expect_id(&cluster, "6f1c0b5e9d2a4c7f8e3b1a0d5c9f2e47".parse()?);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn expect_id(cluster: &Cluster, id: ClusterId) {
    let mut directory = Directory::of(cluster);
    let choice = directory.with_choice(|choice| choice.clone());
    if choice.id() != Some(id) || !choice.is_final() {
        if !choice.is_open() && choice.id() != Some(id) {
            // The sessions of open clients must not go on in another cluster.
            forget_cluster(cluster);
            directory = Directory::of(cluster);
        }
        directory.with_choice(|choice| *choice = Choice::of_id(id));
    }
    lock(&directory.0).expected = Some(id);
    // The id must hold even while no client is open.
    std::mem::forget(directory);
}

/// Returns the id that this process has passed to [`expect_id`] for the cluster.
pub(crate) fn expected_id(cluster: &Cluster) -> Option<ClusterId> {
    lock(&Directory::of(cluster).0).expected
}

impl Cluster {
    /// Reads a cluster file. If the file has a `cluster_id`, this process expects that ID from now
    /// on, as after [`expect_id`].
    ///
    /// # Errors
    ///
    /// If the file cannot be read, or does not describe a cluster. The error is one line that names
    /// the place and the cause.
    pub fn read(path: &Path) -> Result<Cluster, cluster::Error> {
        let (cluster, id) = Cluster::read_with_id(path)?;
        if let Some(id) = id {
            expect_id(&cluster, id.parse().expect("a file with an invalid ID is rejected"));
        }
        Ok(cluster)
    }
}

/// Gives later clients of the cluster a new entry. Open clients keep theirs.
pub(crate) fn forget_cluster(cluster: &Cluster) {
    let directory = Directory::of(cluster);
    lock(&ENTRIES).retain(|entry| entry.as_ptr() != Arc::as_ptr(&directory.0));
}

/// Keeps the cluster's directory entry alive until the process ends. Clients that reach no member
/// reload the members from `file`.
#[cfg(feature = "cli")]
pub(crate) fn pin_members(cluster: &Cluster, file: Option<&Path>) {
    let directory = Directory::of(cluster);
    // A pipe can be read only once.
    lock(&directory.0).file = file.filter(|file| file.is_file()).map(PathBuf::from);
    std::mem::forget(directory);
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn take_turn(last: &mut Option<Instant>, interval: Duration, now: Instant) -> bool {
    let is_due = last.is_none_or(|at| now >= at + interval);
    if is_due {
        *last = Some(now);
    }
    is_due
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
            let size = cluster.members();
            let listed = cluster.nodes.clone();
            let entry = Entry { identity, size, seen, listed, ..Entry::default() };
            let entry = Arc::new(Mutex::new(entry));
            entries.push(Arc::downgrade(&entry));
            entry
        }))
    }

    pub(super) fn with_choice<T>(&self, call: impl FnOnce(&mut Choice) -> T) -> T {
        call(&mut lock(&self.0).choice)
    }

    /// Gives later clients an entry with this choice, and without anything that the cluster of this
    /// entry has reported.
    pub(super) fn yield_to(&self, choice: Choice) {
        let mut entries = lock(&ENTRIES);
        let mut old = lock(&self.0);
        let new = Arc::new(Mutex::new(Entry {
            identity: old.identity.clone(),
            choice,
            size: old.listed.len() as u16,
            seen: addresses(&old.listed).collect(),
            file: old.file.clone(),
            ..Entry::default()
        }));
        // A forgotten entry has no place, and its successor gets none.
        if let Some(place) = entries.iter_mut().find(|it| it.as_ptr() == Arc::as_ptr(&self.0)) {
            *place = Arc::downgrade(&new);
        }
        old.successor = Some(Directory(new));
    }

    pub(super) fn size(&self) -> u16 {
        lock(&self.0).size
    }

    pub(super) fn listed(&self) -> Vec<Member> {
        lock(&self.0).listed.clone()
    }

    pub(super) fn set_listed(&self, members: &[Member]) {
        lock(&self.0).listed = members.to_vec();
    }

    pub(super) fn last_census(&self) -> Arc<tokio::sync::Mutex<Option<Arc<Census>>>> {
        Arc::clone(&lock(&self.0).last_census)
    }

    /// Returns true if no client has asked for the id within `interval`. The caller then asks.
    pub(super) fn take_turn_to_ask(&self, interval: Duration, now: Instant) -> bool {
        take_turn(&mut lock(&self.0).asked_at, interval, now)
    }

    /// Like [`Directory::take_turn_to_ask`], for the census of a provisional choice.
    pub(super) fn take_turn_to_count(&self, interval: Duration, now: Instant) -> bool {
        take_turn(&mut lock(&self.0).counted_at, interval, now)
    }

    /// Records the end of a census.
    pub(super) fn record_census(&self, has_timed_out: bool) {
        let timeouts = &mut lock(&self.0).census_timeouts;
        *timeouts = if has_timed_out { timeouts.saturating_add(1) } else { 0 };
    }

    /// Returns the number of consecutive censuses that have timed out.
    pub(super) fn census_timeouts(&self) -> u32 {
        lock(&self.0).census_timeouts
    }

    /// Records addresses of members, so that a cluster with only these has the same entry.
    pub(super) fn add_addresses(&self, members: &[Member]) {
        lock(&self.0).seen.extend(addresses(members));
    }

    /// Records the voters of a configuration, unless a later one is known.
    pub(super) fn report(&self, configuration: u32, members: &[Member]) {
        let mut entry = lock(&self.0);
        if configuration > entry.configuration {
            entry.seen.extend(addresses(members));
            entry.configuration = configuration;
            entry.size = members.len() as u16;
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
        let Ok((cluster, listed_id)) = Cluster::read_with_id(&file) else { return };
        // The file may describe another cluster by now.
        let has_other_name = cluster.identity() != lock(&self.0).identity;
        let ids = listed_id.zip(self.with_choice(|choice| choice.id()));
        let has_other_id = ids.is_some_and(|(listed, own)| listed.parse() != Ok(own));
        if !has_other_name && !has_other_id {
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

    /// Fails if a running client takes the members from the file of a twin, or none from its own.
    #[test]
    fn cluster_file_with_a_different_id_is_ignored() {
        let cluster = cluster("reloaded", &[(0, "a:1")]);
        let file = tempfile::NamedTempFile::new().expect("a file");
        expect_id(&cluster, ClusterId(1));
        let directory = Directory::of(&cluster);
        lock(&directory.0).file = Some(file.path().to_owned());
        for (id, address) in [(ClusterId(2), "a:1"), (ClusterId(1), "b:1")] {
            let text = format!(
                "cluster = \"reloaded\"\nconfiguration = 2\ncluster_id = \"{id}\"\n\
                 [[node]]\nid = 1\naddress = \"b:1\"\n"
            );
            std::fs::write(&file, text).expect("written");
            directory.read_file();
            assert_eq!(current(&cluster).nodes[0].address, address);
        }
    }

    /// Fails if an expected id is forgotten without a client, or if it moves open sessions.
    #[test]
    fn an_expected_id_holds_for_new_clients_only() {
        let cluster = cluster("expected", &[(0, "a:1")]);
        expect_id(&cluster, ClusterId(1));
        let open = Directory::of(&cluster);
        expect_id(&cluster, ClusterId(2));
        assert_eq!(open.with_choice(|it| it.id()), Some(ClusterId(1)));
        assert_eq!(Directory::of(&cluster).with_choice(|it| it.id()), Some(ClusterId(2)));
    }
}
