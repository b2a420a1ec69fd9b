//! Makes a backup from the stores of a cluster that has lost its majority.
//!
//! The state begins at the newest snapshot in any store. The decided commands of all logs follow,
//! and then the accepted commands that a new leader would adopt, since these may be acknowledged.
//! Damaged entries of that snapshot's archive come from the other stores. If those lack one too,
//! the next older snapshot is tried, and finally the empty state, in case the logs are untrimmed.
//! Failing that, the backup has the whole state, but only the history after the lost entries.
//! As a last resort, it omits the decided commands that no log has.

use std::cmp::Reverse;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::combined::CombinedArchive;
use super::erasure::Erased;
use super::file::{ArchivePage, Header, Writer};
use super::leftovers;
use super::logs::{Log, Logs, Loss, different_clusters};
use super::state::SnapshotSink;
use super::{Error, custom_service};
use crate::cluster::{Cluster, NAME_DEFAULT, Service, describe_mismatch};
use crate::node::snapshot_codec::{Encoder, decode_head};
use crate::node::{self, Pace, StoredFiles};
use crate::paxos::{AcceptorState, Command, Members, NodeId, Slot};
use crate::rsm::frozen::{FrozenSnapshot, Pieces};
use crate::rsm::{
    ArchiveError, ArchiveStore, Executor, Extent, Snapshot, SnapshotStore, StateMachine,
};
use crate::server::now_ms;
use crate::services::chat::Message;
use crate::services::table::{self, ServiceSpec};
use crate::storage::archive::ReadOnlyArchive;
use crate::storage::disk::blocks::is_unreadable;
use crate::storage::wal::cluster_id::StoredId;
use crate::storage::wal::{self, Contents};
use crate::text;

const LOG_TARGET: &str = "indelible::backup::stores";

/// The size of a page of the archive in the backup, in bytes.
pub(super) const PAGE_BYTES: usize = 256 << 10;

/// The maximum number of slot ranges in one message.
const RANGES_MAX: usize = 20;

/// The stopped stores of one cluster. Their files stay unchanged, and no node can start on them
/// until this value is dropped.
#[derive(Debug)]
pub struct Stores {
    logs: Logs,
    /// The identity of the cluster. It is assumed if all stores have lost it.
    cluster: String,
    /// The intact snapshots, newest first, each with the path and the archive of its store.
    snapshots: Vec<(PathBuf, StoredFiles)>,
    /// The first error from reading an archive that does not show damage, such as a permission.
    read_error: Option<wal::Error>,
    /// The initial members of the cluster, if they are known.
    first_voters: Option<Vec<NodeId>>,
    /// The stores, whose locks keep nodes from starting.
    contents: Vec<Contents>,
    /// Whether the backup leaves out hidden text and deleted topics.
    erases: bool,
    /// Whether a backup is written although it may lack acknowledged writes.
    accepts_loss: bool,
    /// The slot from which lost commands may be omitted, once nothing else has worked.
    omits_from: Option<Slot>,
}

/// A finished backup from stores.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recovered {
    /// The first slot that no store knows to be decided.
    pub decided: Slot,
    /// The number of undecided but accepted slots that the backup holds, from `decided` on.
    pub accepted: u64,
    /// The number of entries in the archive.
    pub entries: u64,
    /// The size of the file in bytes.
    pub bytes: u64,
    /// The reason why acknowledged writes may be missing: the stores are no majority, have only
    /// old copies of their logs, or have all lost decided slots or a part of the history.
    pub incomplete: Option<String>,
    pub(crate) erased: Erased,
    /// The decided slots whose commands are lost, ascending.
    omitted: Vec<Slot>,
}

/// The reason why no backup can be made from the stores.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoresError {
    /// There is no store in this folder.
    #[error("{}: no store found in this directory. Pass only the surviving stores", .0.display())]
    Missing(PathBuf),
    /// A store is in use, or cannot be read.
    #[error(transparent)]
    Store(wal::Error),
    /// A store cannot be read at all, because nothing shows which of its records are its own.
    #[error("{}: the store is corrupted: {what}. Retry without this store", path.display())]
    Damaged {
        /// The path of the store.
        path: PathBuf,
        /// The damage and its position.
        what: String,
    },
    /// The stores belong to different clusters, or not to the given cluster or service.
    #[error("{0}")]
    Mismatch(String),
    /// Decided slots are in no log and in no intact snapshot.
    #[error(
        "slots {}..{} were decided, but are missing from all of the specified stores (compacted or \
         lost). Also pass the store of another replica{}",
        slots.start, slots.end, leave_out(ahead)
    )]
    Gap {
        /// The first range of missing slots.
        slots: Range<Slot>,
        /// The stores that could be left out to get an earlier backup without the gap, if any.
        ahead: Vec<String>,
    },
    /// The backup could lack acknowledged writes, for this reason. Only `indelible backup` fails in
    /// this way: [`Stores::back_up`] returns the reason in [`Recovered::incomplete`].
    #[error("acknowledged writes may be missing: {0}")]
    Incomplete(String),
    /// The service cannot read a snapshot.
    #[error("{}/{error}", store.display())]
    Unreadable {
        /// The path of the store.
        store: PathBuf,
        /// The error, which names the snapshot.
        error: Arc<ArchiveError>,
    },
    /// The backup cannot be written.
    #[error(transparent)]
    Backup(#[from] Error),
}

fn leave_out(ahead: &[String]) -> String {
    if ahead.is_empty() {
        return String::new();
    }
    format!(", or omit {} to get a backup that ends before these slots", ahead.join(" and "))
}

impl From<wal::Error> for StoresError {
    fn from(error: wal::Error) -> StoresError {
        // These two errors normally advise `replace`, which is impossible without a majority.
        match error {
            wal::Error::Missing(path) => StoresError::Missing(path),
            wal::Error::Damaged { path, what } => StoresError::Damaged { path, what },
            error => StoresError::Store(error),
        }
    }
}

/// The reason why no backup can be made from one particular snapshot.
enum Failed {
    /// The snapshot or its archive cannot be used.
    Archive(Arc<ArchiveError>),
    /// No other snapshot would help.
    Final(StoresError),
}

impl<E: Into<StoresError>> From<E> for Failed {
    fn from(error: E) -> Failed {
        Failed::Final(error.into())
    }
}

impl Stores {
    /// Reads the stores in these folders, which may be read-only. A corrupted log is used as far as
    /// it is intact. If its node cannot start from it, the store does not count toward a majority.
    ///
    /// If all stores have lost their file `identity`, they are assumed to belong to a chat cluster
    /// with the default name, unless you call [`of_cluster`](Stores::of_cluster).
    ///
    /// # Errors
    ///
    /// If a store is missing or in use, or if the stores' clusters differ.
    pub fn read(paths: &[impl AsRef<Path>]) -> Result<Stores, StoresError> {
        let mut stores = Vec::new();
        let mut all = Vec::new();
        for path in paths {
            let contents = Contents::read_any(path.as_ref())?;
            let name = contents.path().display().to_string();
            let is_fatal = contents.may_lack_votes();
            if is_fatal && let Some(damage) = contents.condition().describe_damage() {
                tracing::warn!(
                    target: LOG_TARGET,
                    "using only the intact records of {name}, which is corrupted: {damage}"
                );
            }
            // A repair brings back the commands of a gap, but not its votes.
            let has_loss =
                is_fatal || contents.recovery().lost > 0 || contents.recovery().is_salvaged;
            let loss = has_loss.then(|| Loss { below: contents.lost_below(), is_fatal });
            let identity = contents.identity().cloned();
            let log = Log { name, identity, state: contents.state(), loss };
            stores.push((log, open_archive(&contents)));
            all.push(contents);
        }
        let stores = Stores::new(stores, all.iter().find_map(Contents::first_members))?;
        check_cluster_ids(&all)?;
        Ok(Stores { contents: all, ..stores })
    }

    /// Combines the logs and the archives of stores.
    pub(crate) fn new(
        stores: Vec<(Log, Result<ReadOnlyArchive, ArchiveError>)>,
        first_voters: Option<Vec<NodeId>>,
    ) -> Result<Stores, StoresError> {
        let (logs, archives): (Vec<Log>, Vec<_>) = stores.into_iter().unzip();
        let paths = logs.iter().map(|log| PathBuf::from(&log.name));
        let mut read_error = None;
        let snapshots = newest_first(paths.zip(archives).collect(), &mut read_error);
        let logs = Logs::of_one_cluster(logs)?;
        Ok(Stores {
            cluster: logs.cluster().unwrap_or(NAME_DEFAULT).to_owned(),
            logs,
            snapshots,
            read_error,
            first_voters,
            contents: Vec::new(),
            erases: false,
            accepts_loss: true,
            omits_from: None,
        })
    }

    /// Chooses whether the backup leaves out hidden text and deleted topics.
    #[cfg(feature = "cli")]
    pub(crate) fn erasing(self, erases: bool) -> Stores {
        Stores { erases, ..self }
    }

    /// Chooses whether a backup that may lack acknowledged writes is written, or is an error.
    #[cfg(feature = "cli")]
    pub(crate) fn accepting_loss(self, accepts_loss: bool) -> Stores {
        Stores { accepts_loss, ..self }
    }

    /// The content of each store, in the order of the folders.
    #[cfg(feature = "cli")]
    pub(crate) fn contents(&self) -> &[Contents] {
        &self.contents
    }

    /// Sets the identity of the cluster, if all stores have lost it.
    pub(crate) fn assume(&mut self, cluster: String) {
        if self.logs.cluster().is_none() {
            self.cluster = cluster;
        }
    }

    /// Checks that the stores belong to `cluster`. Stores of release 0.1.0 do not record their
    /// members, so they need this call to count as a majority.
    ///
    /// # Errors
    ///
    /// If the cluster has another name or another service.
    pub fn of_cluster(mut self, cluster: &Cluster) -> Result<Stores, StoresError> {
        self.assume(cluster.identity());
        let found = self.cluster.as_str();
        let given = cluster.identity();
        if found != given {
            let mismatch = describe_mismatch(found, &given);
            let line = format!("the stores belong to cluster {mismatch}");
            return Err(StoresError::Mismatch(line));
        }
        self.first_voters.get_or_insert_with(|| cluster.nodes.iter().map(|it| it.id).collect());
        Ok(self)
    }

    /// The name of the cluster.
    #[must_use]
    pub fn name(&self) -> &str {
        table::split(&self.cluster).0
    }

    /// The service in the cluster file. A custom service is reported as chat.
    #[must_use]
    pub fn service(&self) -> Service {
        Service::of_identity(&self.cluster)
    }

    /// The name of the service that any of the stores records. The empty name counts last, because
    /// the service may have got its name after a store was last used.
    fn recorded_service(&self) -> Option<&str> {
        let names = self.contents.iter().filter_map(Contents::service);
        names.min_by_key(|name| name.is_empty())
    }

    /// Looks up the stores' service among the built-in services.
    pub(crate) fn spec(&self) -> Result<&'static ServiceSpec, StoresError> {
        table::of_store(&self.cluster, self.recorded_service()).map_err(|unknown| {
            StoresError::Mismatch(format!(
                "{unknown}. Create the backup with the binary that implements that service; see \
                 docs/service.md"
            ))
        })
    }

    /// Whether the stores are labelled as chat, but hold a request that is not a chat message.
    pub(crate) fn suggest_another_service(&self) -> bool {
        let mut requests = self.logs.commands().filter_map(Command::request);
        self.spec().is_ok_and(|spec| spec.name == Service::Chat.name())
            && requests.any(|it| Message::decode(&it.body).is_none())
    }

    /// Writes a backup to this file, which must not exist. `machine` creates the cluster's state
    /// machine as it is before the first command.
    ///
    /// # Errors
    ///
    /// If the stores record another service or were emptied, if neither a usable snapshot nor the
    /// start of the log is left, if the service cannot read the snapshot, or if the file cannot be
    /// written. No file is left behind.
    pub fn back_up<M: StateMachine>(
        mut self,
        machine: impl Fn() -> M,
        target: &Path,
    ) -> Result<Recovered, StoresError> {
        let mut file = Writer::create(target)?.erasing(self.erases);
        let service = self.service_of_backup(machine().service())?.to_owned();
        let (mut executor, mut recovered) = self.recover_what_is_left(&machine)?;
        if let Some(why) = &mut recovered.incomplete {
            let histories = self.contents.iter();
            let histories =
                histories.filter_map(|it| Some((it.path(), open_archive(it).ok()?.files()?)));
            *why += &leftovers::describe(histories, &recovered.omitted, executor.applied());
        }
        // Only a majority proves that a cluster has decided nothing.
        if executor.applied() == Slot(0) && recovered.incomplete.is_some() {
            let line = "the stores contain no commands; they may be corrupted, or have been \
                        recreated after a disk loss. Pass a surviving store, or restore an \
                        earlier backup";
            return Err(StoresError::Mismatch(line.to_owned()));
        }
        if let Some(why) = &recovered.incomplete
            && !self.accepts_loss
        {
            return Err(StoresError::Incomplete(why.clone()));
        }

        let cluster = self.name().to_owned();
        // `restore` uses this time to estimate how many more slots the old cluster has decided.
        let header = |snapshot: Snapshot| Header {
            cluster: cluster.clone(),
            service: service.clone(),
            made_ms: snapshot.time_ms.min(now_ms()),
            snapshot,
        };
        let mut snapshot = executor.freeze();
        snapshot.head.clear_aging();
        write_snapshot(snapshot, SnapshotSink::new(&mut file, &header))?;
        copy(&mut executor, |page| file.add_page(page)).map_err(|failed| match failed {
            Failed::Archive(error) => {
                Error::io(Path::new("archive"), io::Error::other(error)).into()
            }
            Failed::Final(error) => error,
        })?;
        let erased = file.end_erasure()?;
        Ok(Recovered { bytes: file.finish()?, erased, ..recovered })
    }

    fn newest_snapshot(&self) -> Slot {
        self.snapshots.first().map(|(_, files)| first_slot(files)).unwrap_or_default()
    }

    /// Like [`recover`](Stores::recover), but omits lost commands if nothing else works.
    fn recover_what_is_left<M: StateMachine>(
        &mut self,
        machine: &impl Fn() -> M,
    ) -> Result<(Executor<M>, Recovered), StoresError> {
        let newest = self.newest_snapshot();
        let gap = match self.recover(machine) {
            Err(gap @ StoresError::Gap { .. }) => gap,
            result => return result,
        };
        // A state that lacks commands is worse than a snapshot that has them and lacks history.
        for omits_from in [newest, Slot(0)] {
            self.omits_from = Some(omits_from);
            // A replay moves the end of its archive, so each attempt needs fresh views.
            let archives = self.contents.iter().map(|it| (it.path().to_owned(), open_archive(it)));
            self.snapshots = newest_first(archives.collect(), &mut self.read_error);
            match self.recover(machine) {
                Err(StoresError::Gap { .. }) => (),
                result => return result,
            }
        }
        Err(gap)
    }

    /// Returns the state and the archive from the newest snapshot that is usable.
    pub(crate) fn recover<M: StateMachine>(
        &mut self,
        machine: impl Fn() -> M,
    ) -> Result<(Executor<M>, Recovered), StoresError> {
        let mut first_gap = None;
        let newest = self.newest_snapshot();
        // The default is the empty state.
        let snapshots = std::mem::take(&mut self.snapshots).into_iter().chain([Default::default()]);
        for (store, files) in snapshots {
            match self.recover_from(files, machine(), Extent::default()) {
                // The logs end before a newer snapshot, whose state may be saved without history.
                Ok(older) if older.0.applied() < newest => {
                    let newer = self.recover_after_loss(machine);
                    return Ok(newer
                        .filter(|it| it.0.applied() > older.0.applied())
                        .unwrap_or(older));
                }
                Ok(recovered) => return Ok(recovered),
                // The store of an earlier snapshot may have spilled the missing slots.
                Err(Failed::Final(gap @ StoresError::Gap { .. })) => {
                    first_gap.get_or_insert(gap);
                }
                Err(Failed::Final(error)) => return Err(error),
                Err(Failed::Archive(error)) if error.is_unreadable() => {
                    return Err(StoresError::Unreadable { store, error });
                }
                Err(Failed::Archive(error)) => skip(&store, &error, &mut self.read_error),
            }
        }
        let gap = first_gap.expect("the archive of the empty state is in memory, and cannot fail");
        // The missing slots may be intact in the file that could not be read.
        if let Some(error) = self.read_error.take() {
            return Err(StoresError::Store(error));
        }
        self.recover_after_loss(machine).ok_or(gap)
    }

    /// Returns the newest state with the longest history that has no lost entry, if the service
    /// allows cuts. [`recover`](Stores::recover) has logged why a store or a snapshot is of no use.
    fn recover_after_loss<M: StateMachine>(
        &self,
        machine: impl Fn() -> M,
    ) -> Option<(Executor<M>, Recovered)> {
        machine().check_cut().ok()?;
        // A replay moves the end of its archive, so each one needs a fresh view of the files.
        let open = |store| open_archive(store).ok();
        let stores: Arc<[_]> = self.contents.iter().filter_map(open).collect();
        let mut candidates = Vec::new();
        for folder in &self.contents {
            for (slot, bytes) in open(folder).and_then(|it| it.stored().ok()).unwrap_or_default() {
                let Ok(Some((head, _))) = decode_head(&bytes) else { continue };
                let stores = Arc::clone(&stores);
                let base = head.base();
                let named = head.archive;
                let mut archive = CombinedArchive { own: open(folder)?, base, named, stores };
                archive.set_hash_switch(head.hash_switch());
                archive.skip_lost(head.archive);
                candidates.push((archive, slot, bytes));
            }
        }
        let reach = |snapshot: Slot| Reverse(snapshot.max(self.logs.mark()));
        candidates
            .sort_by_key(|(archive, slot, _)| (reach(*slot), archive.base.end, Reverse(*slot)));
        candidates.into_iter().find_map(|(archive, slot, bytes)| {
            let lost = archive.base;
            let snapshots = vec![(slot, bytes)];
            let files = StoredFiles { archive: Box::new(archive), snapshots, pace: Pace::NEVER };
            let recovered = self.recover_from(files, machine(), lost).ok();
            // A store checks its snapshot against the newest entry, so that one must be left.
            recovered.filter(|(_, recovered)| recovered.entries > 0)
        })
    }

    /// Applies the commands of all logs to the snapshot in `files`, and cuts the `lost` entries.
    ///
    /// A cut may change the results of later commands, which may be acknowledged. So this one comes
    /// at the end, or where a cut of the log needs those entries and has stalled the cluster.
    fn recover_from<M: StateMachine>(
        &self,
        files: StoredFiles,
        machine: M,
        lost: Extent,
    ) -> Result<(Executor<M>, Recovered), Failed> {
        let mut executor = match node::replay::<M, ()>(&AcceptorState::default(), files, machine) {
            Ok(executor) => executor,
            Err(node::Error::Shelf(error)) => return Err(Failed::Archive(error)),
            Err(error) => unreachable!("an empty log needs no snapshot: {error:?}"),
        };
        let has_loss = lost.entries > executor.retention().base().entries;
        if has_loss {
            executor.archive_mut().expect_damage();
        }
        node::replay_spilled(&mut executor, Slot(u64::MAX)).map_err(Failed::Archive)?;
        if executor.is_stalled() && executor.cut_lost(lost) {
            node::replay_spilled(&mut executor, Slot(u64::MAX)).map_err(Failed::Archive)?;
        }
        let snapshot_end = executor.applied();
        let mut members = self.logs.members_at(snapshot_end);
        let mut omitted = Vec::new();
        for held in self.logs.decided(snapshot_end, self.omits_from)? {
            let slot = executor.applied();
            let command = held
                .or_else(|| self.logs.chosen(slot, &self.voters(members)?, configuration(members)));
            if command.is_none() {
                omitted.push(slot);
            }
            let command = command.unwrap_or(&Command::Noop);
            apply(&mut executor, command, lost, &omitted)?;
            members = command.members().or(members);
        }
        let decided = executor.applied();
        let adopted = self.logs.adopt(decided, configuration(members));
        for command in &adopted {
            apply(&mut executor, command, lost, &omitted)?;
        }
        let is_all_lost = executor.archive().extent() == lost
            && executor.retention().base().entries < lost.entries;
        let histories = self.contents.iter().filter_map(|it| open_archive(it).ok()?.files());
        let kept = is_all_lost.then(|| leftovers::keep_newest_entry(&mut executor, histories));
        executor.cut_lost(kept.flatten().unwrap_or(lost));
        // An accepted reconfiguration may be decided, and the new members may have decided more.
        let next_members = adopted.last().and_then(Command::members);
        let mut incomplete = self
            .minority(members)
            .or_else(|| self.minority(Some(next_members?)))
            .or_else(|| self.logs.decided_beyond(executor.applied()))
            .or_else(|| self.logs.later_configuration(configuration(next_members.or(members))))
            .or_else(|| self.logs.older_than_snapshot(snapshot_end));
        if self.logs.has_fatal_loss()
            && let Some(why) = &mut incomplete
        {
            *why += &format!(". This affects the slots from {decided} on");
        }
        if !omitted.is_empty() {
            let more = incomplete.map(|why| format!(". Also, {why}")).unwrap_or_default();
            let slots = describe_slots(&omitted);
            incomplete = Some(format!(
                "no write-ahead log has an intact copy of the decided {slots}, which the backup \
                 omits{more}"
            ));
        }
        if has_loss {
            let first = executor.archive().first();
            let more = incomplete.map(|why| format!(". Also, {why}")).unwrap_or_default();
            incomplete = Some(format!(
                "no store has the complete history. The backup contains the application state, but \
                 no history before slot {first}. If any other store has survived, pass it as \
                 well{more}"
            ));
        }

        // Output to a pipe cannot be undone, so the whole archive is checked before writing.
        copy(&mut executor, |_| Ok(()))?;
        let entries = executor.archive().extent().entries - executor.retention().base().entries;
        let accepted = adopted.len() as u64;
        let erased = Erased::default();
        let recovered =
            Recovered { decided, accepted, entries, bytes: 0, incomplete, erased, omitted };
        Ok((executor, recovered))
    }

    /// Returns the service name for the backup's header. `machine` is the state machine's name.
    fn service_of_backup(&self, machine: &'static str) -> Result<&str, StoresError> {
        let name = self.recorded_service().filter(|name| !name.is_empty()).unwrap_or(machine);
        if name != machine && !machine.is_empty() {
            let line = format!("the stores belong to the service {name:?}, not to {machine:?}");
            return Err(StoresError::Mismatch(line));
        }
        let (_, listed) = table::split(&self.cluster);
        Ok(custom_service(listed, name).unwrap_or(listed.name))
    }

    /// The voters among `members`, or the initial members for `None`, if those are known.
    fn voters(&self, members: Option<&Members>) -> Option<Vec<NodeId>> {
        members.map(|it| it.voters().collect()).or_else(|| self.first_voters.clone())
    }

    /// Explains why the stores are not a majority of `members` (the initial members for `None`).
    fn minority(&self, members: Option<&Members>) -> Option<String> {
        match self.voters(members) {
            Some(voters) => self.logs.minority(&voters),
            None => Some(
                "the cluster file is needed to check that these stores come from a \
                 majority of the members"
                    .to_owned(),
            ),
        }
    }
}

fn open_archive(store: &Contents) -> Result<ReadOnlyArchive, ArchiveError> {
    match store.fingerprint() {
        Some(fingerprint) => ReadOnlyArchive::open_damaged(store.path(), fingerprint),
        None => Ok(ReadOnlyArchive::open_unidentified(store.path())),
    }
}

/// Refuses a store without an identity whose cluster ID differs from that of another store.
fn check_cluster_ids(stores: &[Contents]) -> Result<(), StoresError> {
    let id = |it: &Contents| StoredId::read(it.path(), it.incarnation()?).ok()?.id.settled();
    for store in stores.iter().filter(|store| store.identity().is_none()) {
        for other in stores {
            if let Some((own, theirs)) = id(store).zip(id(other))
                && own != theirs
            {
                let [one, other] = [store, other].map(|it| it.path().display().to_string());
                let evidence = format!("their cluster IDs are {own} and {theirs}");
                return Err(different_clusters(&one, &other, &evidence));
            }
        }
    }
    Ok(())
}

/// The slot at which a replay from these files begins.
fn first_slot(files: &StoredFiles) -> Slot {
    files.snapshots.first().map(|(slot, _)| *slot).unwrap_or_default()
}

/// The number of a configuration; `None` stands for the initial members.
fn configuration(members: Option<&Members>) -> u32 {
    members.map_or(0, |members| members.number)
}

/// Returns `slot 1` or `slots 1, 3-5`, for slots in ascending order.
pub(super) fn describe_slots(slots: &[Slot]) -> String {
    let range = |run: &[Slot]| text::inclusive(run[0].0..run[0].0 + run.len() as u64);
    let mut ranges = Vec::from_iter(slots.chunk_by(|one, next| one.next() == *next).map(range));
    if ranges.len() > RANGES_MAX {
        ranges.truncate(RANGES_MAX);
        ranges.push(format!("and more ({} in total)", slots.len()));
    }
    format!("slot{} {}", if slots.len() == 1 { "" } else { "s" }, ranges.join(", "))
}

/// Applies the next command, unless it activates a version that the state machine does not know.
fn apply<M: StateMachine>(
    executor: &mut Executor<M>,
    command: &Command,
    lost: Extent,
    omitted: &[Slot],
) -> Result<(), Failed> {
    // A session would otherwise wait for its omitted request, and ignore all later ones.
    if !omitted.is_empty()
        && let Some(request) = command.request()
    {
        executor.skip_lost_requests(request);
    }
    executor.check_version(command).map_err(|error| Failed::Archive(error.into()))?;
    while executor.try_apply(executor.applied(), command).is_none() {
        if !executor.cut_lost(lost) {
            let what = "a history entry is corrupted";
            return Err(Failed::Archive(ArchiveError::damaged(Path::new("archive"), what).into()));
        }
    }
    Ok(())
}

/// Returns the intact snapshots of these stores, newest first, and saves the first I/O error.
fn newest_first(
    archives: Vec<(PathBuf, Result<ReadOnlyArchive, ArchiveError>)>,
    read_error: &mut Option<wal::Error>,
) -> Vec<(PathBuf, StoredFiles)> {
    let all = archives.iter().filter_map(|(_, archive)| archive.as_ref().ok().cloned());
    let all: Arc<[ReadOnlyArchive]> = all.collect();
    let mut snapshots = Vec::new();
    for (store, archive) in archives {
        match archive.and_then(|archive| snapshots_in(&archive, &all)) {
            Ok(found) => snapshots.extend(found.into_iter().map(|files| (store.clone(), files))),
            Err(error) => skip(&store, &error, read_error),
        }
    }
    snapshots.sort_by_key(|(_, files)| Reverse(first_slot(files)));
    snapshots
}

/// Returns each intact snapshot of a store with the archive, which all `stores` can complete. A
/// spilled log that begins at slot 0 counts as the oldest snapshot.
fn snapshots_in(
    archive: &ReadOnlyArchive,
    stores: &Arc<[ReadOnlyArchive]>,
) -> Result<Vec<StoredFiles>, ArchiveError> {
    let files = |(base, named), snapshots| {
        let own = archive.clone();
        let stores = Arc::clone(stores);
        let archive = Box::new(CombinedArchive { own, base, named, stores });
        StoredFiles { archive, snapshots, pace: Pace::NEVER }
    };
    let mut found = Vec::new();
    for (slot, bytes) in archive.stored()? {
        let extents = decode_head(&bytes)?.map(|(head, _)| (head.base(), head.archive));
        found.push(files(extents.unwrap_or_default(), vec![(slot, bytes)]));
    }
    if archive.read_spilled(Slot(0)).is_ok_and(|commands| !commands.is_empty()) {
        found.push(files(Default::default(), Vec::new()));
    }
    Ok(found)
}

/// Writes the header and the state of a backup.
fn write_snapshot(snapshot: FrozenSnapshot, mut sink: SnapshotSink<'_>) -> Result<(), Error> {
    let mut fault = None;
    let written = Encoder::new(snapshot).and_then(|encoder| {
        encoder.write_to(&mut Pieces(|piece: &[u8]| {
            fault = sink.add(piece, encoder.length()).err();
            fault.as_ref().map_or(Ok(()), |_| Err(io::ErrorKind::Other.into()))
        }))
    });
    written.map_err(|error| fault.unwrap_or_else(|| Error::io(Path::new("snapshot"), error)))
}

/// Passes all pages of an archive to `add`, and checks them against its extent.
fn copy(
    executor: &mut Executor<impl StateMachine>,
    mut add: impl FnMut(&ArchivePage) -> Result<(), Error>,
) -> Result<(), Failed> {
    let (mut copied, archive) = (executor.retention().base(), executor.archive_mut());
    archive.check().and_then(|()| archive.flush()).map_err(Failed::Archive)?;
    while copied != archive.extent() {
        let page = archive.stored_page(copied.end, PAGE_BYTES);
        archive.check().map_err(Failed::Archive)?;
        if page.is_empty() {
            let what = "the entries do not match the snapshot";
            return Err(Failed::Archive(ArchiveError::damaged(Path::new("archive"), what).into()));
        }
        copied = copied.and_all(archive.hash_switch(), &page);
        add(&page)?;
    }
    Ok(())
}

/// Logs that a snapshot or its archive is skipped, and saves the first error that is no damage.
fn skip(store: &Path, error: &ArchiveError, read_error: &mut Option<wal::Error>) {
    let (path, what) = match error {
        ArchiveError::Io { path, source } => {
            if !is_unreadable(source) {
                let error = io::Error::new(source.kind(), source.to_string());
                read_error.get_or_insert(wal::Error::Io { path: path.clone(), error });
            }
            (path, source.to_string())
        }
        ArchiveError::Damaged { path, what } => (path, what.clone()),
    };
    tracing::warn!(
        target: LOG_TARGET,
        "cannot use a snapshot of {} ({}: {what}); trying other snapshots or the write-ahead logs",
        store.display(), path.display()
    );
}

#[cfg(test)]
mod random_damage;
#[cfg(test)]
mod tests;
