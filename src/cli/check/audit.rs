//! `indelible audit`: checks the stores of a cluster offline.
//!
//! This module opens the stores and prints the result. The rules are in [`crate::tools::audit`].

mod acknowledgements;
mod report;
mod traces;

use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::cli::common::args::ClusterArgs;
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::{given_id, paths};
use crate::cluster::{Cluster, describe_mismatch};
use crate::node::{self, Storage, StoredFiles};
use crate::paxos::{NodeId, Record};
use crate::rsm::{ArchiveStore, SnapshotStore};
use crate::services::table::{self, ServiceSpec};
use crate::storage::archive::ReadOnlyArchive;
use crate::storage::wal::{self, Contents, Identity};
use crate::tools::audit::{self, Acknowledged, Book, Failed, Proof, Refuted, StoreLog};
use crate::wire::cluster_id::ClusterId;
use report::Row;

/// Check the invariants of Paxos on the stores of a stopped cluster.
///
/// `audit` reads the write-ahead logs, archives and snapshots, and checks that a single correct
/// cluster could have written them: each record follows the protocol, each slot has one decided
/// value, and a majority accepted that value in one ballot. With --acks, it also checks that a
/// majority holds each acknowledged message in the expected slot. The stores are not modified.
///
/// Pass the cluster file if you have it. Without it, `audit` takes the membership from the stores,
/// and cannot tell which members are witnesses. Slots and messages that cannot be checked, because
/// of log compaction or a missing store, are counted and reported with the reason. If an
/// acknowledged message is on none of the given stores, the audit fails.
///
/// Prints a table of the stores, and how much was checked for each invariant. Invariants A1 to R4
/// are from "Paxos Made Moderately Complex". If an invariant is violated, `audit` prints the
/// offending records and exits with status 65.
///
/// If a write-ahead log is corrupted, `audit` checks what is intact and reports the corruption.
/// It exits with status 74 until the member has repaired its log. If the member cannot do that, the
/// audit is inconclusive.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible audit my-cluster
  indelible audit -f room.toml store-0 store-1 store-2
  indelible audit -f room.toml --acks acks.log store-0 store-1 store-2
  indelible audit --trace 0.trace 1.trace 2.trace")]
pub(crate) struct AuditArgs {
    /// Store directories, or the directory of a cluster created by `indelible local`
    #[arg(value_name = "STORE", required_unless_present = "trace")]
    stores: Vec<PathBuf>,
    /// Check trace files written by `node --trace` instead of stores. This verifies that each
    /// member fsynced its records before sending messages that depend on them
    #[arg(long, env = "INDELIBLE_TRACES", value_name = "FILE", num_args = 1..)]
    #[arg(conflicts_with_all = ["stores", "acks"])]
    trace: Vec<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// File that lists the messages acknowledged to clients, one `SLOT SENDER: text` per line, as
    /// `chat` prints them. The order does not matter. An incomplete last line is ignored
    #[arg(long, env = "INDELIBLE_ACKS", value_name = "FILE")]
    acks: Option<PathBuf>,
    /// Do not replay the logged commands, for example because this binary does not include the
    /// service that the cluster runs. Logs are still checked in full, but archives and service
    /// state are checked only up to each store's latest snapshot
    #[arg(long, env = "INDELIBLE_NO_REPLAY")]
    no_replay: bool,
    /// Print the result as one JSON object
    #[arg(long, env = "INDELIBLE_JSON")]
    json: bool,
}

/// A store opened read-only, with its path for messages.
struct Opened {
    name: String,
    path: PathBuf,
    identity: Identity,
    storage: Storage<Contents, ReadOnlyArchive>,
}

pub(crate) fn run(args: &AuditArgs) -> Result<(), Failure> {
    if !args.trace.is_empty() {
        return traces::run(&args.trace, args.json);
    }
    let acknowledged = args.acks.as_deref().map(acknowledgements::read).transpose()?;
    let stores = paths::expand_stores(&args.stores);
    let opened: Vec<Opened> =
        stores.iter().map(|path| Opened::open(path)).collect::<Result<_, _>>()?;
    let mut rows = Vec::new();
    let outcome = match audit(args, &opened, acknowledged.unwrap_or_default(), &mut rows) {
        Ok(proof) => Ok(proof),
        Err(Ended::Refuted(refuted)) => Err(refuted),
        Err(Ended::Failed(failure)) => return Err(failure),
    };
    let text = match args.json {
        true => report::json(&rows, &outcome),
        false => report::text(&rows, &outcome),
    };
    writeln!(std::io::stdout(), "{text}").map_err(|error| Failure::system(&error))?;
    match outcome {
        Ok(proof) => {
            let mut stores = Vec::from_iter(opened.iter().map(|it| &it.storage.wal));
            // A store whose node cannot start is the more urgent news.
            stores.sort_by_key(|store| store.condition().refusal().is_none());
            stores.into_iter().try_for_each(paths::check_condition)?;
            report::inconclusive(&rows, &proof).map_or(Ok(()), |why| {
                Err(Failure::new(Status::Missing, format!("audit is inconclusive: {why}")))
            })
        }
        Err(Refuted { invariant, why, .. }) => {
            let line = format!("audit failed: {why} (violates invariant `{}`)", invariant.name());
            Err(Failure::new(Status::Refuted, line))
        }
    }
}

/// The reason why an audit did not succeed: a violated invariant, or an error.
enum Ended {
    Refuted(Refuted),
    Failed(Failure),
}

impl From<Refuted> for Ended {
    fn from(refuted: Refuted) -> Ended {
        Ended::Refuted(refuted)
    }
}

impl<F: Into<Failure>> From<F> for Ended {
    fn from(failure: F) -> Ended {
        Ended::Failed(failure.into())
    }
}

fn audit(
    args: &AuditArgs,
    opened: &[Opened],
    acknowledged: Vec<Acknowledged>,
    rows: &mut Vec<Row>,
) -> Result<Proof, Ended> {
    let named = named(args, opened)?;
    let mut logs = Vec::new();
    for Opened { name, identity, storage, .. } in opened {
        let store = (identity.node, identity.incarnation);
        let log = match storage.wal.may_lack_votes() {
            false => StoreLog::read(name, store, storage.wal.records())?,
            true => StoreLog::read_incomplete(name, store, storage.wal.records())?,
        };
        let log = log.with_first_slot(storage.wal.first_slot());
        rows.push(Row::of(&log, &storage.wal));
        logs.push(log);
    }
    let logged_members = logs.iter().map(StoreLog::members).max().unwrap_or_default();
    let mut books = Vec::new();
    for ((log, Opened { storage, .. }), row) in logs.into_iter().zip(opened).zip(rows) {
        let kept = storage.shelf.kept().map_err(Arc::new);
        let snapshots = kept.map_err(node::Error::<wal::Error>::from)?;
        let beside = StoredFiles::loaded(storage.shelf.clone_box(), snapshots.clone());
        let member = log.state().members().and_then(|(_, members)| members.member(log.node()));
        let is_witness = named.as_ref().is_some_and(|it| it.witnesses().contains(&log.node()));
        let is_witness = member.map_or(is_witness, |member| member.is_witness);
        let service = service(opened);
        let is_whole = !args.no_replay && service.as_ref().is_ok_and(|it| it.archives_commands);
        let lacks_state = node::has_dropped_state(log.state(), &storage.shelf, &snapshots)
            .map_err(node::Error::<wal::Error>::Shelf)?;
        let digest = match is_witness || lacks_state || args.no_replay {
            true => node::copied(log.state(), beside),
            false => node::replay(log.state(), beside, (service?.machine)())
                .map(|executor| executor.digest()),
        };
        let digest = digest.map_err(|error| unreadable(error, named.as_ref(), log.name()))?;
        row.record_state(digest, storage.shelf.extent());
        let (archive, applied) = (&storage.shelf, digest.slot);
        books.push(Book { ledger: log, archive, is_whole, applied, digest, snapshots });
    }
    let members = named.map_or(logged_members, |cluster| cluster.members());
    let service = service(opened).unwrap_or(table::DEFAULT);
    match audit::compare_as(service, members, &books, acknowledged) {
        Ok(proof) => Ok(proof),
        Err(Failed::Refuted(refuted)) => Err(Ended::Refuted(refuted)),
        Err(Failed::Shelf(error)) => Err(Failure::archive(&error).into()),
        Err(replaced @ Failed::Replaced { .. }) => {
            Err(Failure::new(Status::Config, replaced).into())
        }
    }
}

/// Returns the service that the stores run. One store that records the service is enough, because
/// witnesses and stores of earlier releases record none.
fn service(opened: &[Opened]) -> Result<&'static ServiceSpec, Failure> {
    let recording = opened.iter().find(|it| it.storage.wal.service().is_some());
    let Opened { name, identity, storage, .. } = recording.unwrap_or(&opened[0]);
    table::of_store(&identity.cluster, storage.wal.service()).map_err(|unknown| {
        let advice = "Pass --no-replay to check the logs and snapshots without running the \
            service's state machine";
        Failure::new(Status::Config, format!("{name}: {unknown}. {advice}"))
    })
}

/// Converts a replay error. A missing snapshot is normal for a witness, so without a cluster file
/// the message suggests giving one.
fn unreadable(error: node::Error<wal::Error>, named: Option<&Cluster>, store: &str) -> Failure {
    if let node::Error::NoSnapshot(begin) = error
        && named.is_none()
    {
        let line = format!(
            "{store}: the log begins at slot {begin}, and no snapshot covers the earlier slots. If \
             the member is a witness, also pass the cluster file (-f FILE). Otherwise, the store \
             is corrupted"
        );
        return Failure::new(Status::Config, line);
    }
    error.into()
}

/// Returns the cluster that the flags name, or whose folder is given in place of its stores, with
/// the id in its file.
fn given_cluster(args: &AuditArgs) -> Result<Option<(Cluster, Option<ClusterId>)>, Failure> {
    if args.cluster.is_given() {
        let cluster = args.cluster.cluster()?;
        return Ok(Some((cluster, args.cluster.id_in_file())));
    }
    let [folder] = &args.stores[..] else { return Ok(None) };
    let file = folder.join(paths::CLUSTER_FILE);
    if paths::is_store(folder) || !file.exists() {
        return Ok(None);
    }
    given_id::read_file(&file).map(Some)
}

/// Returns the given cluster, if any. Checks that the stores belong to distinct members of one
/// cluster.
fn named(args: &AuditArgs, opened: &[Opened]) -> Result<Option<Cluster>, Failure> {
    let (cluster, id) = given_cluster(args)?.unzip();
    let config = |line: String| Err(Failure::new(Status::Config, line));
    let mut nodes: BTreeSet<NodeId> = BTreeSet::new();
    for Opened { name, path, identity, storage } in opened {
        let first = &opened[0].identity;
        let named = cluster.as_ref().map(Cluster::identity);
        let expected = named.as_ref().unwrap_or(&first.cluster);
        if identity.cluster != *expected {
            let mismatch = describe_mismatch(&identity.cluster, expected);
            return config(format!("{name}: the store belongs to cluster {mismatch}"));
        }
        given_id::check_store(path, identity.incarnation, id.flatten(), given_id::KEY)?;
        let node = identity.node;
        // The cluster file may be outdated if the log records a membership change.
        let is_change = |(_, record): &(u64, Record)| matches!(record, Record::Members { .. });
        let has_changed = storage.wal.records().iter().any(is_change);
        let is_missing = cluster.as_ref().is_some_and(|cluster| cluster.member(node).is_none());
        if is_missing && !has_changed {
            return config(format!(
                "{name}: the store belongs to node {}, but the cluster has no member with that ID",
                node.0
            ));
        }
        if !nodes.insert(node) {
            return config(format!(
                "{name}: more than one store was specified for node {}",
                node.0
            ));
        }
    }
    Ok(cluster)
}

impl Opened {
    fn open(path: &Path) -> Result<Opened, Failure> {
        let name = path.display().to_string();
        let storage = paths::read_store(path)?;
        // The invariants are about the votes of known nodes.
        let Some(identity) = storage.wal.identity().cloned() else {
            let refusal = storage.wal.condition().refusal();
            return Err(refusal.expect("no node starts without an identity").into());
        };
        Ok(Opened { name, path: path.to_owned(), identity, storage })
    }
}
