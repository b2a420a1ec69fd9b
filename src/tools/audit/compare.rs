//! Compares all stores of a cluster with each other.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Invariant;
use super::archives::{self, Acknowledged, Unchecked};
use super::configurations::Configurations;
use super::refuted::Refuted;
use super::slots::{self, Slots};
use super::store_log::{Read, StoreLog};
use crate::node::snapshot_codec::decode_head_prefix;
use crate::paxos::{Digest, NodeId, Record, Slot};
use crate::rsm::{ArchiveError, ArchiveStore, Rolling};
use crate::services::table::ServiceSpec;

/// The contents of one store: its log, archive, state hash and snapshots.
#[derive(Clone, Debug)]
pub struct Book<'a> {
    /// The log of the store.
    pub ledger: StoreLog<'a>,
    /// The archive of the store, up to the last applied slot.
    pub archive: &'a dyn ArchiveStore,
    /// Whether the archive has an entry for each command, and each entry is the command itself.
    pub is_whole: bool,
    /// The next slot to apply. All archive entries of earlier slots are present.
    pub applied: Slot,
    /// The hash of the state after the applied slots.
    pub digest: Digest,
    /// The complete snapshots of the store, with their slots.
    pub snapshots: Vec<(Slot, Bytes)>,
}

impl Book<'_> {
    /// The first slot from which the archive must be complete. The newest snapshot names it.
    pub(super) fn first(&self) -> Slot {
        let heads = self.snapshots.iter().filter_map(|(_, bytes)| decode_head_prefix(bytes));
        heads.map(|(head, _)| head.base().end).max().unwrap_or_default()
    }
}

/// The result of a successful audit: the amount of data that was checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Proof {
    /// The number of members of the cluster, after the last change.
    pub members: u16,
    /// The number of stores that were audited.
    pub stores: u64,
    /// The number of records in all logs, by kind.
    pub read: Read,
    /// The slots in all logs, by result.
    pub slots: Slots,
    /// The number of slots that have an archive entry.
    pub entries: u64,
    /// The number of snapshots and states that were compared with those of another store.
    pub states: u64,
    /// The number of acknowledgements that a majority of the members holds.
    pub acknowledged: u64,
    /// The other acknowledgements.
    pub unchecked: Unchecked,
}

/// The reason why an audit fails.
#[derive(Debug, thiserror::Error)]
pub enum Failed {
    /// An invariant does not hold.
    #[error(transparent)]
    Refuted(#[from] Refuted),
    /// An archive cannot be read.
    #[error(transparent)]
    Shelf(#[from] ArchiveError),
    /// A store has been replaced by a newer store of the same node.
    #[error(
        "{store}: this store has been replaced. According to {by}, node {} has a newer store; \
         pass the newer store instead",
        node.0
    )]
    Replaced {
        /// The name of the replaced store.
        store: String,
        /// The node of the replaced store.
        node: NodeId,
        /// The name of the store whose log records the replacement.
        by: String,
    },
}

/// Compares the stores of a chat cluster.
#[cfg(test)]
pub fn compare(
    members: u16,
    books: &[Book<'_>],
    acknowledged: Vec<Acknowledged>,
) -> Result<Proof, Failed> {
    compare_as(crate::services::table::DEFAULT, members, books, acknowledged)
}

/// Compares the stores of a cluster with each other, and with the acknowledgements of clients.
/// `members` is the initial size of the cluster, and `service` decodes its chat messages.
///
/// # Errors
///
/// Returns the first invariant that does not hold, or an error if an archive cannot be read.
///
/// # Panics
///
/// Panics if two stores belong to one node, or if a store belongs to no member.
pub(crate) fn compare_as(
    service: &ServiceSpec,
    members: u16,
    books: &[Book<'_>],
    mut acknowledged: Vec<Acknowledged>,
) -> Result<Proof, Failed> {
    let mut nodes: Vec<_> = books.iter().map(|book| book.ledger.node()).collect();
    nodes.sort_unstable();
    nodes.dedup();
    let logs: Vec<&StoreLog<'_>> = books.iter().map(|book| &book.ledger).collect();
    let has_changed = logs.iter().any(|log| log.state().members().is_some());
    let is_member = |node: &NodeId| node.0 < members || has_changed;
    let is_sound = nodes.len() == books.len() && nodes.iter().all(is_member);
    assert!(
        is_sound,
        "expected at most one store per member, got nodes {nodes:?} for {members} members"
    );
    let configurations = Configurations::new(members, &logs);
    check_not_replaced(&logs)?;
    check_commitments(&logs)?;
    let ends = books.iter().map(|book| book.applied.max(book.ledger.mark()));
    let decided = ends.max().unwrap_or_default();
    let slots = slots::sweep(&logs, &configurations, decided)?;
    let first = books.iter().map(Book::first).max().unwrap_or_default();
    let listed = acknowledged.len() as u64;
    acknowledged.retain(|it| it.slot >= first);
    acknowledged.sort_by_key(|it| it.slot);
    let (entries, mut unchecked) = archives::merge(service, books, &configurations, &acknowledged)?;
    unchecked.truncated = listed - acknowledged.len() as u64;
    let states = check_states(books)?;
    let mut read = Read::default();
    logs.iter().for_each(|log| read.add(log.counts()));
    let (stores, acknowledged) = (books.len() as u64, listed - unchecked.total());
    let members = configurations.last().members as u16;
    Ok(Proof { members, stores, read, slots, entries, states, acknowledged, unchecked })
}

/// Checks that no store has been replaced. Votes from a replaced store do not count.
fn check_not_replaced(logs: &[&StoreLog<'_>]) -> Result<(), Failed> {
    for log in logs {
        let knows =
            |it: &&&StoreLog<'_>| it.state().incarnation(log.node()) > Some(log.incarnation());
        if let Some(by) = logs.iter().find(knows) {
            let (store, by) = (log.name().to_owned(), by.name().to_owned());
            return Err(Failed::Replaced { store, node: log.node(), by });
        }
    }
    Ok(())
}

/// Checks that no peer has recorded more promises and votes of a store than the store holds.
fn check_commitments(logs: &[&StoreLog<'_>]) -> Result<(), Refuted> {
    // The loss in an incomplete log is known, and its node refuses to vote.
    for log in logs.iter().filter(|log| !log.is_incomplete) {
        let made = log.state().commitments();
        for other in logs {
            let reported = other.state().heard(log.node(), log.incarnation());
            if reported > made {
                let (store, by) = (log.name(), other.name());
                let why = format!(
                    "{store} has lost promises or votes: it reported a total of {reported} to \
                     {by}, but now has only {made}"
                );
                let report = |(_, record): &(u64, Record)| match record {
                    Record::Heard { pledges, .. } => *pledges == reported,
                    _ => false,
                };
                let report = other.records().iter().position(report);
                let mut exhibits =
                    vec![log.remark(format!("promises and votes recorded in this store: {made}"))];
                exhibits.extend(report.map(|at| other.exhibit(at, None)));
                return Err(Refuted { invariant: Invariant::Pledges, why, exhibits });
            }
        }
    }
    Ok(())
}

/// Checks R3: snapshots at equal slots are equal, and so are states. Returns the number of
/// snapshots and states that were compared with those of another store.
fn check_states(books: &[Book<'_>]) -> Result<u64, Refuted> {
    let mut compared = 0;
    let mut snapshots: BTreeMap<Slot, (usize, &Bytes)> = BTreeMap::new();
    let mut states: BTreeMap<Slot, (usize, Digest)> = BTreeMap::new();
    for (at, book) in books.iter().enumerate() {
        for (slot, bytes) in &book.snapshots {
            let (one, first) = *snapshots.entry(*slot).or_insert((at, bytes));
            compared += u64::from(one != at);
            if first != bytes {
                let text = |bytes: &Bytes| {
                    let mut hash = Rolling::default();
                    hash.mix(bytes);
                    let hash = hash.value();
                    format!(
                        "the snapshot at slot {slot} has {} bytes and hash {hash:016x}",
                        bytes.len()
                    )
                };
                let exhibits =
                    vec![books[one].ledger.remark(text(first)), book.ledger.remark(text(bytes))];
                let why = format!("the snapshots of two stores differ at slot {slot}");
                return Err(Refuted { invariant: Invariant::R3, why, exhibits });
            }
        }
        let (one, first) = *states.entry(book.digest.slot).or_insert((at, book.digest));
        compared += u64::from(one != at);
        if first != book.digest {
            let text =
                |it: Digest| format!("the state hash at slot {} is {:016x}", it.slot, it.hash);
            let exhibits =
                vec![books[one].ledger.remark(text(first)), book.ledger.remark(text(book.digest))];
            let why = format!("the states of two stores differ at slot {}", first.slot);
            return Err(Refuted { invariant: Invariant::R3, why, exhibits });
        }
    }
    Ok(compared)
}
