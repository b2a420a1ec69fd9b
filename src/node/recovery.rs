//! Recovery of a node: from its newest intact snapshot, and from the log after it.
//!
//! The log is trimmed only below the older of two snapshots, or as far as it is spilled, so one
//! snapshot may be damaged. If damaged files leave a gap below the start of the log, the node
//! starts with the state before the gap, and fetches the rest from its peers (`repair`). It does
//! not start with such a gap if it has no peer, or no snapshot file at all. Nor does it start if
//! the service cannot read an intact snapshot.
//!
//! A node that has dropped its snapshots for a transfer (`transfer::stale_state`) starts without a
//! state.
//!
//! A snapshot that is ahead of the log's decided mark restores the state, but does not advance the
//! log: see `paxos::replica::snapshot_ahead`.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::compaction::{Pace, replay_spilled};
use super::snapshot_codec::Opened;
use super::transfer::Offered;
use crate::cluster::LOST_MAJORITY;
use crate::paxos::{AcceptorState, Config, Difference, NodeId, Slot};
use crate::rsm::{
    Archive, ArchiveError, ArchiveStore, Executor, Extent, MemoryArchive, SnapshotBytes,
    StateMachine,
};
use crate::text::advised::Advised;
use crate::text::invocation::{CLUSTER_FLAGS, PROGRAM};

/// The reason why a node stops or does not start. Every error is final.
#[derive(Clone, thiserror::Error)]
pub enum Error<E> {
    /// The log failed.
    #[error(transparent)]
    Log(E),
    /// The archive store failed, or the service cannot read a snapshot.
    #[error(transparent)]
    Shelf(#[from] Arc<ArchiveError>),
    /// The log starts at this slot, and no intact snapshot covers the earlier slots.
    #[error("{}", describe_no_snapshot(*.0))]
    NoSnapshot(Slot),
    /// The log has lost these decided slots, and there is no other member to fetch them from.
    #[error(
        "slots {}..{} of the log are corrupted, and no other member has them. Keep this store \
         directory, and create a new cluster from a backup: `{PROGRAM} restore BACKUP -f FILE --id \
         ID --store DIR`. To back up everything else that is in the store, run `{PROGRAM} backup \
         --from-store STORE --accept-loss --to BACKUP`",
        .0.start, .0.end
    )]
    LostSlots(Range<Slot>),
    /// The store was rolled back: a peer has recorded more of its promises and votes than it holds.
    /// Also returned if the store is an old copy whose decisions differ from the cluster's.
    #[error("{}", rollback(*node, *by, *told, *held))]
    Forgot {
        /// The node that the store belongs to.
        node: NodeId,
        /// The peer that detected the rollback.
        by: NodeId,
        /// The number of promises and votes that the peer has on record; 0 if the logs differ.
        told: u64,
        /// The number of promises and votes in this store; 0 if either side of a fork may be true.
        held: u64,
    },
    /// A newer store of the same node has replaced this one.
    #[error("{}", describe_replaced(*.0))]
    Replaced(NodeId),
    /// This store is empty, but another member has recorded an earlier store of this node.
    #[error(
        "cannot start node {} on an empty store, because node {} reports that it has run before. \
         Voting without its data could lose acknowledged writes. If the previous store still \
         exists, start the node on that store. {}",
        node.0, by.0, remedy(*node, *members)
    )]
    Unadmitted {
        /// The node that the store belongs to.
        node: NodeId,
        /// The member that has the earlier store on record.
        by: NodeId,
        /// The number of members of the cluster.
        members: u16,
    },
    /// This node was removed from the cluster, and the new configuration has a leader.
    #[error(
        "node {} was removed from the cluster at slot {since}; its store can be deleted",
        node.0
    )]
    Removed {
        /// The node that the store belongs to.
        node: NodeId,
        /// The first slot of the configuration without this node.
        since: Slot,
    },
    /// The state of this node differs from that of a majority after the same slots.
    #[error(
        "shutting down because this node's state does not match a majority of the members ({0}). \
         The most likely cause is a nondeterministic state machine, such as one that writes a \
         `HashMap` to its snapshot, or uses a clock or random numbers. Test it with `rsm::check`. \
         If the members run different binaries, the service may have changed without a new \
         version: test it with `rsm::check_upgrade`. Keep this node's store, and see \"A node \
         exits\" in docs/troubleshooting.md"
    )]
    Differs(Box<Difference>),
}

/// Prints a fork, which is stored as [`Error::Forgot`] without a count, as `Forked`.
impl<E: fmt::Debug> fmt::Debug for Error<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Log(error) => f.debug_tuple("Log").field(error).finish(),
            Error::Shelf(error) => f.debug_tuple("Shelf").field(error).finish(),
            Error::NoSnapshot(slot) => f.debug_tuple("NoSnapshot").field(slot).finish(),
            Error::LostSlots(slots) => f.debug_tuple("LostSlots").field(slots).finish(),
            Error::Forgot { node, by, told: 0, held } => f
                .debug_struct("Forked")
                .field("node", node)
                .field("by", by)
                .field("held", held)
                .finish(),
            Error::Forgot { node, by, told, held } => f
                .debug_struct("Forgot")
                .field("node", node)
                .field("by", by)
                .field("told", told)
                .field("held", held)
                .finish(),
            Error::Replaced(node) => f.debug_tuple("Replaced").field(node).finish(),
            Error::Unadmitted { node, by, members } => f
                .debug_struct("Unadmitted")
                .field("node", node)
                .field("by", by)
                .field("members", members)
                .finish(),
            Error::Removed { node, since } => {
                f.debug_struct("Removed").field("node", node).field("since", since).finish()
            }
            Error::Differs(difference) => f.debug_tuple("Differs").field(difference).finish(),
        }
    }
}

/// Returns the message of [`Error::NoSnapshot`].
pub(crate) fn describe_no_snapshot(start: Slot) -> Advised {
    let symptom = format!(
        "the log starts at slot {start}, but no intact snapshot covers the earlier slots, so this \
         node has lost part of its history"
    );
    let advice = format!(
        "Move the store directory away (do not delete it), and recover the node with `{PROGRAM} \
         replace ID {CLUSTER_FLAGS} --store DIR`"
    );
    Advised { symptom, advice }
}

/// Returns the message of [`Error::Replaced`].
pub(crate) fn describe_replaced(NodeId(node): NodeId) -> Advised {
    let symptom = format!(
        "this store has been replaced by a newer store of node {node}, which now votes in its place"
    );
    let advice = format!(
        "Start the node on the newer store. If that store is lost, move this directory away and \
         run `{PROGRAM} replace {node} {CLUSTER_FLAGS} --store DIR`. Keep this directory until \
         `{PROGRAM} audit STORE...` has verified the other stores"
    );
    Advised { symptom, advice }
}

/// Describes a peer's evidence against this store, and the remedy that it justifies.
fn rollback(NodeId(node): NodeId, NodeId(by): NodeId, recorded: u64, held: u64) -> String {
    // A peer that has found a fork reports no count.
    let evidence = if recorded > held {
        format!(
            "this store is missing Paxos promises or votes (it has {held}, but node {by} has seen \
             {recorded}), so this node must not vote"
        )
    } else if held > 0 {
        format!(
            "the store has forked from the log of node {by}, and may contain acknowledged writes \
             that node {by} lacks"
        )
    } else {
        return format!(
            "this store and the store of node {by} have forked (their logs conflict), and the \
             members cannot tell which log is correct. Some nodes are running on old copies or \
             clones of their stores. Keep all store directories, and compare them with `{PROGRAM} \
             audit STORE...`. Stop the nodes that are running on copies, and then restart each \
             member on its original, up-to-date store"
        );
    };
    // A clone that has run elsewhere may have seen more votes or changes than the real members.
    format!(
        "{evidence}. Either this store is outdated or node {by} is running on a cloned store; the \
         nodes cannot tell which. Keep both stores and compare them with `{PROGRAM} audit \
         STORE...`. Read \"Old copies and clones\" in docs/recovery.md before you run \
         `{PROGRAM} replace {node} {CLUSTER_FLAGS} --store DIR`"
    )
}

/// Returns the operator's instructions for recovering a member whose store is lost.
fn remedy(node: NodeId, members: u16) -> String {
    // A replacement needs a majority without the lost store, which two members do not have.
    if members > 2 {
        return format!(
            "If it is lost, run `{PROGRAM} replace {} {CLUSTER_FLAGS} --store DIR`. \
             {LOST_MAJORITY}",
            node.0
        );
    }
    if members == 1 {
        return format!(
            "If it is lost, update the outdated cluster file with `{PROGRAM} members --write \
             FILE`, then run `{PROGRAM} replace {} -f FILE --store DIR` with a new directory",
            node.0
        );
    }
    format!(
        "If it is lost, the member cannot be replaced, because the cluster has only two members. \
         Keep the other member's store, back it up with `{PROGRAM} backup --from-store DIR \
         --accept-loss --to BACKUP`, and restore the backup as a new cluster. {LOST_MAJORITY}"
    )
}

/// The archive and snapshots that a node starts from. Defaults to an empty in-memory archive.
#[derive(Clone, Debug)]
pub(crate) struct StoredFiles {
    pub(crate) archive: Box<dyn ArchiveStore>,
    /// The intact snapshots, newest first. Large ones may stay in their files.
    pub(crate) snapshots: Vec<(Slot, SnapshotBytes)>,
    /// The schedule of the next snapshots.
    pub(crate) pace: Pace,
}

impl Default for StoredFiles {
    fn default() -> StoredFiles {
        StoredFiles::loaded(Box::new(MemoryArchive::default()), Vec::new())
    }
}

impl StoredFiles {
    /// The files of a node that takes no snapshots, with the existing ones in memory.
    pub(crate) fn loaded(archive: Box<dyn ArchiveStore>, snapshots: Vec<(Slot, Bytes)>) -> Self {
        let snapshots = snapshots.into_iter().map(|(slot, bytes)| (slot, bytes.into())).collect();
        StoredFiles { archive, snapshots, pace: Pace::NEVER }
    }

    /// Returns the newest snapshot that can be decoded.
    pub(super) fn newest(&self) -> Result<Option<Opened>, Arc<ArchiveError>> {
        let mut opened = self.snapshots.iter().map(|(_, bytes)| Opened::new(bytes.clone()));
        // Bytes that are no snapshot are skipped for the older one. A read error ends the search.
        Ok(opened.find_map(Result::transpose).transpose()?)
    }
}

/// The state after recovery.
pub(super) struct Recovered<M> {
    pub(super) executor: Executor<M>,
    /// The snapshot that this node can offer to others.
    pub(super) newest: Option<Offered>,
}

/// Applies the decided commands of a log, starting from the newest snapshot.
///
/// # Errors
///
/// Fails if required data is missing or damaged, or if the service cannot read the snapshot.
pub(crate) fn replay<M: StateMachine, E>(
    state: &AcceptorState,
    files: StoredFiles,
    machine: M,
) -> Result<Executor<M>, Error<E>> {
    let (executor, _) = rebuild(state, files, machine, Archive::on)?;
    // The caller has no peers that could close a gap, and its result would hide the loss.
    if executor.applied() < state.trimmed() {
        return Err(Error::NoSnapshot(state.trimmed()));
    }
    Ok(executor)
}

pub(super) fn recover<M: StateMachine, E>(
    state: &AcceptorState,
    files: StoredFiles,
    machine: M,
) -> Result<Recovered<M>, Error<E>> {
    let (executor, newest) = rebuild(state, files, machine, Archive::repairable)?;
    let newest = newest.map(Offered::new).transpose().map_err(Arc::new)?;
    Ok(Recovered { executor, newest })
}

/// Whether a store has dropped its snapshots for a transfer that has not ended. A log that was
/// never trimmed needs none.
pub(crate) fn has_dropped_state<S>(
    state: &AcceptorState,
    archive: &dyn ArchiveStore,
    snapshots: &[S],
) -> Result<bool, Arc<ArchiveError>> {
    // The store's marker is written before the old snapshots go, and removed after a new one is
    // durable. A crash can thus leave it beside a snapshot, and then the snapshot counts.
    Ok(snapshots.is_empty() && state.trimmed() > Slot(0) && archive.has_dropped_snapshots()?)
}

/// Returns the state before the first slot, for a node that waits for a peer's snapshot.
pub(super) fn recover_without_state<M: StateMachine, E>(
    files: StoredFiles,
    machine: M,
) -> Result<Recovered<M>, Error<E>> {
    let mut archive = Archive::repairable(files.archive);
    // The entries that are left belong to no state.
    archive.cut(Extent::default())?;
    let executor = Executor::on(machine, archive).with_checkpoints(files.pace.checkpoint_slots);
    Ok(Recovered { executor, newest: None })
}

/// Like [`replay`], but ends at a gap below the log, or where the executor stalls. Also returns the
/// snapshot that was restored.
fn rebuild<M: StateMachine, E>(
    state: &AcceptorState,
    files: StoredFiles,
    machine: M,
    archive_on: fn(Box<dyn ArchiveStore>) -> Archive,
) -> Result<(Executor<M>, Option<Opened>), Error<E>> {
    let newest = files.newest()?;
    // Damage leaves its file behind. Without any, or with those of another store, a folder was
    // moved or is mounted wrongly, and the operator can correct that. A repair would replace it.
    if newest.is_none()
        && state.trimmed() > Slot(0)
        && !files.archive.has_snapshot_files().map_err(Arc::new)?
        && files.archive.read_spilled(Slot(0)).map_err(Arc::new)?.is_empty()
    {
        return Err(Error::NoSnapshot(state.trimmed()));
    }
    let mut executor = Executor::on(machine, archive_on(files.archive))
        .with_checkpoints(files.pace.checkpoint_slots);
    match &newest {
        Some(opened @ Opened { head: snapshot, .. }) => {
            // The replay appends the later entries again. Those on the disk may be torn, or come
            // from a transfer that has not ended.
            executor.archive_mut().cut_to_own(snapshot.archive)?;
            // A store may lack the cut entries below the snapshot's base, but no later ones.
            executor.archive().check_base(snapshot.base())?;
            opened.restore(&mut executor).map_err(Arc::new)?;
        }
        // The replay rebuilds the state and the archive from nothing.
        None => executor.archive_mut().cut(Extent::default())?,
    }
    replay_spilled(&mut executor, state.trimmed())?;
    // Votes from the mark on may never be decided.
    let decided = state.votes(executor.applied()).take_while(|(slot, _)| *slot < state.mark());
    for (slot, vote) in decided {
        // After damage in the log, a node must first fetch the missing slots from others. A stalled
        // slot ends the replay likewise.
        if slot != executor.applied() {
            break;
        }
        // A program that is older than the log must stop, not apply commands by old rules.
        executor.check_version(&vote.command).map_err(Arc::new)?;
        executor.try_apply(slot, &vote.command);
    }
    // A read that has failed without a stall leaves a wrong state.
    executor.archive_mut().check()?;
    executor.archive_mut().flush()?;
    Ok((executor, newest))
}

/// Whether no other node has a copy of the log.
pub(super) fn is_alone(config: &Config) -> bool {
    // A learner has a copy of the log too, and the core asks it if there is no other member.
    config.present().seats.iter().all(|member| member.id == config.node)
}

/// Checks that decided slots missing from the local log can be fetched from another member.
///
/// # Errors
///
/// Fails if slots are missing and there is no other member or learner.
pub(super) fn check_missing<E>(
    state: &AcceptorState,
    applied: Slot,
    config: &Config,
) -> Result<(), Error<E>> {
    if applied >= state.mark() || !is_alone(config) {
        return Ok(());
    }
    if applied < state.trimmed() {
        return Err(Error::NoSnapshot(state.trimmed()));
    }
    // The lost slots end where the log has a vote again. Those from the mark on are not known to be
    // decided, so they are no loss.
    let held = state.votes(applied).next().map_or(state.mark(), |(slot, _)| slot);
    Err(Error::LostSlots(applied..held.min(state.mark())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::Node;
    use crate::node::testing::snapshot_at;
    use crate::node::transfer::TransferMessage;
    use crate::paxos::{Command, Digest, Incarnation, Record, Timing, Wal};
    use crate::rsm::machine::Stateless;
    use crate::storage::wal::MemoryWal;

    #[test]
    fn a_snapshot_must_reach_up_to_where_the_log_begins() {
        let state = AcceptorState::default();
        let state = state.clone().then(state.trim(Slot(10)));
        let found = |applied| replay::<_, ()>(&state, snapshot_at(applied), Stateless);
        let digest = found(10).map(|executor| executor.digest());
        assert_eq!(digest.ok(), Some(Digest { slot: Slot(10), hash: 10 }));
        assert!(found(12).is_ok(), "ahead of the log");
        assert!(matches!(found(9), Err(Error::NoSnapshot(Slot(10)))));
        let nothing = replay::<_, ()>(&state, StoredFiles::default(), Stateless);
        assert!(matches!(nothing, Err(Error::NoSnapshot(Slot(10)))));
    }

    /// Fails if a snapshot advances a log that may lack a reconfiguration, or is offered with the
    /// members of that log. Also fails if a node withholds a snapshot that its log has reached,
    /// which a joining member may need, or if the only member waits for a peer.
    #[test]
    fn a_snapshot_is_offered_only_once_the_log_has_reached_it() {
        for (members, logged, decided, is_offered) in
            [(3, 10, 10, true), (3, 9, 9, false), (1, 9, 10, true)]
        {
            let mut wal = MemoryWal::default();
            let learned = Record::Learned { first: Slot(0), commands: vec![Command::Noop; logged] };
            wal.commit(&[learned]).expect("memory takes all");
            let timing = Timing::from_election(400);
            let config = Config::new(NodeId(0), Incarnation(1), members, timing);
            let mut node = Node::open(config, wal, snapshot_at(10), Stateless).expect("opens");
            node.handle(Vec::<crate::node::NodeInput>::new(), &mut Vec::new()).expect("no error");
            assert_eq!((node.replica.decided(), node.applied()), (Slot(decided), Slot(10)));
            let mut actions = Vec::new();
            node.on_transfer_message(NodeId(1), TransferMessage::WantOffer, &mut actions)
                .expect("no read error");
            assert_eq!(!actions.is_empty(), is_offered, "{members} members, {logged} slots");
        }
    }

    /// Fails if any evidence of a copy leads only to `replace`, which would destroy the votes of an
    /// intact store that has started next to a clone.
    #[test]
    fn the_advice_allows_that_the_peer_is_the_copy() {
        for (told, held) in [(9, 7), (0, 7), (0, 0)] {
            let error = Error::<String>::Forgot { node: NodeId(1), by: NodeId(2), told, held };
            let advice = error.to_string();
            for text in ["cannot tell which", "clone", "Keep ", "`indelible audit "] {
                assert!(advice.contains(text), "{advice}");
            }
        }
    }

    /// Fails if `unwrap` reports conflicting logs as lost votes, or lost votes as a fork.
    #[test]
    fn debug_output_distinguishes_a_fork_from_a_rollback() {
        for (told, held, name) in [(9, 7, "Forgot"), (0, 7, "Forked"), (0, 0, "Forked")] {
            let error = Error::<String>::Forgot { node: NodeId(1), by: NodeId(2), told, held };
            assert!(format!("{error:?}").starts_with(name), "{error:?}");
        }
    }

    /// Fails if the only member of a cluster waits for slots that nobody has, or if a member of
    /// three does not wait for the others.
    #[test]
    fn lost_slots_need_another_member() {
        let learned = |first| Record::Learned { first: Slot(first), commands: vec![Command::Noop] };
        let opened = |members| {
            let mut wal = MemoryWal::default();
            wal.commit(&[learned(0), learned(3)]).expect("memory takes all");
            let timing = Timing::from_election(400);
            let config = Config::new(NodeId(0), Incarnation(1), members, timing);
            Node::open(config, wal, StoredFiles::default(), Stateless)
        };
        let refused = opened(1).map(drop).expect_err("nobody has them").to_string();
        assert!(refused.starts_with("slots 1..3 of the log are corrupted"), "{refused}");
        assert!(opened(3).is_ok());
    }
}
