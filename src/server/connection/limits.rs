//! The limits on simultaneous connections, in total and from one address.
//!
//! There are three separate pools, so that no kind of caller can starve another: unidentified
//! callers, unidentified callers from a member's address, and clients. The pools together leave
//! enough file descriptors for the node's own files. Otherwise the node would fail to open its
//! archive and exit, and its clients would overload the next node.
//!
//! Callers from the same machine have no limit per address, because benches, demonstrations and
//! whole clusters run there.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::net::limits::raise_file_limit;
use crate::server::{CLIENTS_MAX, STRANGERS_MAX};
use crate::storage::archive::UNSYNCED_SEGMENTS_MAX;
use crate::wire::reason::Reason;

const LOG_TARGET: &str = "indelible::server::places";

/// The maximum number of extra permits for unidentified connections from members' addresses.
const MEMBERS_MAX: usize = 64;

/// The maximum number of unidentified callers from one address.
const UNIDENTIFIED_PER_ADDRESS: usize = 32;

/// The number of file descriptors for store, archive, logs, standard streams and runtime.
const OWN_FILES: usize = 64;

/// The further descriptors that the archive takes while its syncs lag: for the segments that await
/// a sync, and for those that the snapshot writer is syncing.
const SEGMENT_FILES: usize = 2 * UNSYNCED_SEGMENTS_MAX;

/// The number of file descriptors per peer: one connection each way, and a replacement for each.
const FILES_PER_PEER: usize = 4;

/// The number of connections that a node accepts even if the process has too few descriptors.
const CONNECTIONS_MIN: usize = 16;

#[derive(Debug)]
pub(crate) struct ConnectionLimits {
    unidentified: Arc<Pool>,
    members: Arc<Pool>,
    clients: Arc<Pool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Sizes {
    unidentified: usize,
    members: usize,
    clients: usize,
}

#[derive(Debug)]
struct Pool {
    permits: usize,
    per_address: usize,
    taken: Mutex<Taken>,
}

#[derive(Debug, Default)]
struct Taken {
    permits: usize,
    by_address: BTreeMap<IpAddr, usize>,
}

/// A permit for one connection. Dropping the permit returns it to its pool.
#[derive(Debug)]
pub(crate) struct Permit {
    pool: Arc<Pool>,
    address: IpAddr,
}

impl ConnectionLimits {
    /// Sizes the pools for a node with this many peers, within the process's open file limit.
    pub(crate) fn new(peers: usize, clients_per_address: usize) -> ConnectionLimits {
        let descriptors = raise_file_limit();
        let sizes = Sizes::within(descriptors, peers);
        if sizes.clients < CLIENTS_MAX {
            let clients = sizes.clients;
            tracing::info!(
                target: LOG_TARGET,
                descriptors,
                clients,
                "the open file limit is {descriptors}, which limits concurrent clients to \
                 {clients}. Raise the limit with `ulimit -n`"
            );
        }
        ConnectionLimits::of(sizes, clients_per_address)
    }

    fn of(sizes: Sizes, clients_per_address: usize) -> ConnectionLimits {
        ConnectionLimits {
            unidentified: Pool::new(sizes.unidentified, UNIDENTIFIED_PER_ADDRESS),
            members: Pool::new(sizes.members, UNIDENTIFIED_PER_ADDRESS),
            clients: Pool::new(sizes.clients, clients_per_address),
        }
    }

    /// Returns the number of clients and the number of unidentified callers.
    pub(crate) fn taken(&self) -> (usize, usize) {
        let unidentified = self.unidentified.taken().permits + self.members.taken().permits;
        (self.clients.taken().permits, unidentified)
    }

    /// Returns a permit for an unidentified connection, if one is free.
    pub(crate) fn for_unidentified(&self, address: IpAddr, is_member: bool) -> Option<Permit> {
        let permit = Pool::enter(&self.unidentified, address);
        permit.or_else(|| is_member.then(|| Pool::enter(&self.members, address)).flatten())
    }

    /// Returns a permit for a client, or the reason why there is none.
    pub(crate) fn for_client(&self, address: IpAddr) -> Result<Permit, String> {
        Pool::enter(&self.clients, address).ok_or_else(|| {
            let all = self.clients.permits;
            let here = self.clients.taken().by_address.get(&address.to_canonical()).copied();
            let here = here.unwrap_or_default();
            let limit = if here >= self.clients.per_address && !is_this_machine(address) {
                format!(": {here} from {address} alone (see --clients-per-address)")
            } else {
                format!(": the limit on this node is {all}")
            };
            Reason::Full.format(&[&limit])
        })
    }
}

impl Sizes {
    fn within(descriptors: u64, peers: usize) -> Sizes {
        let descriptors = usize::try_from(descriptors).unwrap_or(usize::MAX);
        // With fewer than 1,024 descriptors, the full reserve would leave too few for clients.
        let segments = SEGMENT_FILES.min(descriptors / 8);
        let reserved = OWN_FILES + segments + FILES_PER_PEER * peers;
        let connections = descriptors.saturating_sub(reserved).max(CONNECTIONS_MIN);
        let unidentified = (connections / 4).min(STRANGERS_MAX);
        let members = (connections / 8).min(MEMBERS_MAX);
        let clients = (connections - unidentified - members).min(CLIENTS_MAX);
        Sizes { unidentified, members, clients }
    }
}

impl Pool {
    fn new(permits: usize, per_address: usize) -> Arc<Pool> {
        Arc::new(Pool { permits, per_address, taken: Mutex::default() })
    }

    fn enter(pool: &Arc<Pool>, address: IpAddr) -> Option<Permit> {
        let address = address.to_canonical();
        let mut taken = pool.taken();
        let here = taken.by_address.get(&address).copied().unwrap_or_default();
        let is_welcome = here < pool.per_address || is_this_machine(address);
        (is_welcome && taken.permits < pool.permits).then(|| {
            taken.permits += 1;
            taken.by_address.insert(address, here + 1);
            Permit { pool: Arc::clone(pool), address }
        })
    }

    fn taken(&self) -> MutexGuard<'_, Taken> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut taken = self.pool.taken();
        taken.permits -= 1;
        if let Entry::Occupied(mut here) = taken.by_address.entry(self.address) {
            *here.get_mut() -= 1;
            if *here.get() == 0 {
                here.remove();
            }
        }
    }
}

/// Returns whether callers from this address are exempt from the limit per address. Other loopback
/// addresses are not exempt, so that tests can reach the limit.
fn is_this_machine(address: IpAddr) -> bool {
    address == Ipv4Addr::LOCALHOST || address == Ipv6Addr::LOCALHOST
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An address of another machine.
    const FAR: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
    const OTHER: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2));
    const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    fn permits() -> ConnectionLimits {
        ConnectionLimits::of(Sizes { unidentified: 100, members: 40, clients: 10 }, 3)
    }

    /// Takes permits until the pool refuses.
    fn fill(enter: impl Fn() -> Option<Permit>) -> Vec<Permit> {
        std::iter::from_fn(enter).collect()
    }

    /// Fails if there is no limit per address, or if a permit is not freed.
    #[test]
    fn connections_are_limited_per_address() {
        let permits = permits();
        let clients = fill(|| permits.for_client(FAR).ok());
        assert_eq!(clients.len(), 3);
        assert_eq!(fill(|| permits.for_client(OTHER).ok()).len(), 3, "given back at once");
        assert_eq!(fill(|| permits.for_client(HERE).ok()).len(), 7, "all that are left");
        drop(clients);
        assert_eq!(fill(|| permits.for_client(HERE).ok()).len(), 10);
        let mapped = Ipv4Addr::new(10, 0, 0, 1).to_ipv6_mapped().into();
        let _three = fill(|| permits.for_client(mapped).ok());
        let why = permits.for_client(FAR).expect_err("the same machine by another name");
        assert!(why.contains("3 from 10.0.0.1 alone"), "{why}");
        let why = ConnectionLimits::new(2, 0).for_client(FAR).expect_err("no permits");
        assert!(why.contains("0 from 10.0.0.1 alone (see --clients-per-address)"), "{why}");
    }

    /// Fails if connections from other addresses can use up the permits reserved for members.
    #[test]
    fn connection_permits_are_reserved_for_members() {
        let permits = permits();
        let unidentified = fill(|| permits.for_unidentified(HERE, false));
        assert_eq!(unidentified.len(), 100);
        assert!(permits.for_unidentified(FAR, false).is_none());
        let of_one = fill(|| permits.for_unidentified(FAR, true));
        assert_eq!(of_one.len(), UNIDENTIFIED_PER_ADDRESS);
        assert!(
            permits.for_unidentified(OTHER, true).is_some(),
            "one member leaves some for another"
        );
    }

    /// Fails if connections can use up the node's own descriptors, or if the pools shrink although
    /// there are enough descriptors.
    #[test]
    fn connection_limits_reserve_descriptors_for_store_files() {
        for (descriptors, peers) in [(128, 2), (256, 6), (1024, 2), (4096, 2), (u64::MAX, 2)] {
            let Sizes { unidentified, members, clients } = Sizes::within(descriptors, peers);
            let open = unidentified + members + clients + OWN_FILES + FILES_PER_PEER * peers;
            assert!(open as u64 <= descriptors && clients > 20, "{descriptors}: {clients}");
            let is_spared = (open + SEGMENT_FILES) as u64 <= descriptors;
            assert_eq!(is_spared, descriptors >= 1024, "the archive's reserve in {descriptors}");
        }
        let enough = Sizes { unidentified: 512, members: 64, clients: 4096 };
        assert_eq!(Sizes::within(1 << 20, 2), enough);
    }
}
