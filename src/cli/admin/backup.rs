//! `indelible backup` and `indelible restore`: write a backup file, and start a cluster from it.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::cli::common::args::ClusterArgs;
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::remote::RemoteArgs;
use crate::cli::common::{logging, paths, unanswered, unidentified, volume};
use crate::cli::node::{BallastArgs, check_is_new, member};
use crate::cluster::RENUMBER;
use crate::paxos::Slot;
use crate::services::table::ServiceSpec;
use crate::storage::wal::Contents;
use crate::text::invocation::{CLUSTER_FLAGS, PROGRAM};
use crate::text::{self, terminal::harmless};
use crate::tools::backup::{self, Erased, Fetched, Reader, Stores, StoresError, stream};
use crate::tools::signals;

/// Back up a cluster to a file.
///
/// The backup contains everything that was acknowledged before the command started: the chat
/// messages, keys, events, locks and polls, and the client sessions. The cluster stays available
/// during the backup. If the member that is sending the data fails, another member takes over. Use
/// `indelible restore` to create a new cluster from the backup.
///
/// If a majority of the stores are lost, use --from-store to create a backup from the remaining
/// stores. That backup contains the commands that they know to be decided, and the accepted
/// commands that a new leader would adopt. With less than a majority of the stores, acknowledged
/// writes may be missing. A store whose log is too corrupted to start from contributes what is
/// intact, but does not count toward the majority. The backup omits commands that are missing from
/// all logs. If part of the history is missing from all stores, the backup can contain only the
/// history after that part. If anything may be missing, the command fails unless you pass
/// --accept-loss. See docs/recovery.md.
///
/// The file gets its final name only after it is complete and fsynced. An existing file is never
/// overwritten. With `--to -`, the backup is written to standard output and the summary to standard
/// error.
///
/// If the cluster uses TLS, the client's name must be listed under `admins` in the cluster file.
#[derive(clap::Args)]
#[command(after_long_help = "\
Examples:
  indelible backup -f room.toml --to room-1217.backup
  indelible backup -f team.toml --to clean.backup --erase-hidden
  indelible backup --check room-1217.backup
  indelible backup -f room.toml --to - | gzip > room.backup.gz
  indelible backup --from-store store-2 --accept-loss --to last.backup    # a majority is lost")]
pub(crate) struct BackupArgs {
    #[command(flatten)]
    cluster: RemoteArgs,
    /// Output file, which must not exist yet. May also be a pipe, or `-` for standard output
    #[arg(
        long,
        env = "INDELIBLE_BACKUP_TO",
        value_name = "FILE",
        required_unless_present = "check"
    )]
    to: Option<PathBuf>,
    /// Back up the stores of stopped members instead of a running cluster. The stores are not
    /// modified, and no cluster file is needed
    #[arg(long, env = "INDELIBLE_FROM_STORE", value_name = "DIR", num_args = 1..)]
    #[arg(conflicts_with = "check")]
    from_store: Vec<PathBuf>,
    /// With --from-store, write the backup even if acknowledged writes or history may be missing
    #[arg(long, env = "INDELIBLE_ACCEPT_LOSS", conflicts_with = "check")]
    accept_loss: bool,
    /// Omit the text of hidden messages and polls, the events of deleted topics, and the deleted
    /// and replaced values of keys, so that a cluster restored from the backup has no copy of them.
    /// See docs/erasing.md
    #[arg(long, env = "INDELIBLE_ERASE_HIDDEN", conflicts_with = "check")]
    erase_hidden: bool,
    /// Verify an existing backup, and print a summary of its contents. If it is corrupted, report
    /// where. Pass `-` to read standard input. No cluster is needed
    #[arg(long, env = "INDELIBLE_CHECK", value_name = "FILE", conflicts_with = "to")]
    check: Option<PathBuf>,
}

/// Create a member's store from a backup, to start a new cluster.
///
/// Run this command instead of `format`, once for each member and with the same backup. Then start
/// the members with `node`. The new log continues where the backup ends. The new cluster needs a
/// different name, and may have different members. Node IDs must be consecutive, starting at 0. To
/// keep a member's certificate, set its `tls_name` to the name in that certificate.
///
/// Members that were restored from different backups, or created with `format`, reject each other.
///
/// A cluster with locks also needs --first-slot, because fencing tokens must never repeat. If you
/// omit the flag, the command suggests a value. Use the same value for all members of the new
/// cluster.
///
/// If log time (the log's clock) was ahead of the system clock when the backup was taken, it is set
/// back.
///
/// To recover a single member, use `replace` instead: the running cluster has newer data than any
/// backup. If a majority is lost, the remaining stores may also have newer data; see `backup
/// --from-store`.
#[derive(clap::Args)]
#[command(after_long_help = "\
Example:
  indelible restore room-1217.backup -f room2.toml --id 0 --store /var/lib/indelible/0")]
pub(crate) struct RestoreArgs {
    /// File written by `indelible backup`. May also be a pipe, or `-` for standard input
    #[arg(value_name = "BACKUP")]
    backup: PathBuf,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Node ID of the member, as listed in the new cluster file
    #[arg(long, env = "INDELIBLE_ID")]
    id: u16,
    /// Store directory to create. It must not exist yet
    #[arg(long, env = "INDELIBLE_STORE", value_name = "DIR")]
    store: PathBuf,
    /// Slot number at which the new log starts. Use the same value on all members. Defaults to the
    /// first slot after the backup
    #[arg(long, env = "INDELIBLE_FIRST_SLOT", value_name = "SLOT")]
    #[arg(value_parser = clap::value_parser!(u64).range(..SLOT_MAX))]
    first_slot: Option<u64>,
    #[command(flatten)]
    ballast: BallastArgs,
}

/// Upper limit for `--first-slot`: far above any real log, and far below the largest slot number.
const SLOT_MAX: u64 = 1 << 60;

pub(crate) fn run(args: &BackupArgs) -> Result<(), Failure> {
    let (Some(target), None) = (&args.to, &args.check) else {
        return args.check.as_deref().map_or(Ok(()), check);
    };
    if !stream::is_stream(target) {
        let advice = "To write the backup to standard output instead, pass --to -";
        volume::check_inside(target).map_err(|failure| failure.and(advice))?;
        signals::exit_after(backup::remove_unfinished).map_err(|error| Failure::system(&error))?;
    }
    if !args.from_store.is_empty() {
        return from_stores(args, target);
    }
    let cluster = args.cluster.cluster()?;
    let start = Instant::now();
    let fetching = async { Ok(backup::fetch(&cluster, target, args.erase_hidden).await?) };
    let fetched: Fetched = unanswered::run(&cluster, fetching)?;
    report(
        target,
        &format!(
            "{}: {}, all below slot {}, {} entries, {}, from node {} in {:.1} s",
            target.display(),
            harmless(cluster.short_name().as_bytes()),
            fetched.below,
            fetched.entries,
            size(fetched.bytes),
            fetched.from.0,
            start.elapsed().as_secs_f64()
        ),
    )?;
    report_erased(args, target, fetched.erased)
}

/// Says what the backup lacks. The flag may come from the environment, unnoticed.
fn report_erased(args: &BackupArgs, target: &Path, erased: Erased) -> Result<(), Failure> {
    if !args.erase_hidden {
        return Ok(());
    }
    let Erased { lines, polls, events, values } = erased;
    report(
        target,
        &format!(
            "erased: {lines} hidden lines, {polls} hidden polls, {events} deleted events, \
             {values} replaced values"
        ),
    )
}

/// Prints the summary of a backup: on standard error if the backup goes to standard output.
fn report(target: &Path, line: &str) -> Result<(), Failure> {
    if !stream::is_stdout(target) {
        return crate::cli::write_line(line);
    }
    logging::print(line);
    Ok(())
}

/// Writes a backup from stopped stores, and prints what it holds.
fn from_stores(args: &BackupArgs, target: &Path) -> Result<(), Failure> {
    let folders = paths::expand_stores(&args.from_store);
    let mut stores = Stores::read(&folders)?;
    let flags = args.cluster.offline();
    if stores.contents().iter().all(|store| store.identity().is_none()) {
        // A custom service needs its own binary, whatever the cluster is.
        stores.spec()?;
        let cluster = unidentified::assume_cluster(flags, stores.contents())?;
        stores.assume(cluster);
    }
    let (name, service) = (harmless(stores.name().as_bytes()), stores.spec()?);
    if flags.is_given() {
        let cluster = flags.given(stores.service())?;
        stores = stores.of_cluster(&cluster)?;
    }
    for store in stores.contents() {
        if let Some(incarnation) = store.incarnation() {
            args.cluster.check_store(store.path(), incarnation)?;
        }
    }
    let first_slot = stores.contents().iter().map(Contents::first_slot).max().unwrap_or_default();
    check_service(&stores, service, flags.service())?;
    let stores = stores.erasing(args.erase_hidden).accepting_loss(args.accept_loss);
    let recovered = stores.back_up(service.machine, target)?;
    report(
        target,
        &format!(
            "{}: {name} ({}), {} slots decided and {} accepted, {} entries, {}",
            target.display(),
            service.name,
            recovered.decided.since(first_slot),
            recovered.accepted,
            recovered.entries,
            size(recovered.bytes)
        ),
    )?;
    report_erased(args, target, recovered.erased)?;
    if let Some(why) = recovered.incomplete {
        let why = harmless(why.as_bytes());
        logging::print_warning(&format!("acknowledged writes may be missing: {why}"));
        if args.erase_hidden {
            logging::print_warning(
                "this backup may still contain recently hidden messages and deleted topics. For \
                 --erase-hidden to find them all, pass the stores of a majority of the members",
            );
        }
    }
    Ok(())
}

/// Refuses stores that this program would replay with the wrong state machine.
fn check_service(
    stores: &Stores,
    found: &ServiceSpec,
    given: Option<&ServiceSpec>,
) -> Result<(), Failure> {
    let line = match given {
        Some(given) if given != found => {
            format!(
                "the stores belong to the `{}` service, not the `{}` service",
                found.name, given.name
            )
        }
        None if stores.suggest_another_service() => {
            "the stores contain commands that are not chat messages. If they belong to a custom \
             service, create the backup with that service's binary (see docs/service.md). If they \
             belong to a chat room, pass --service chat"
                .to_owned()
        }
        Some(_) | None => return Ok(()),
    };
    Err(Failure::new(Status::Config, line))
}

/// Reads a whole backup, and prints what it holds.
fn check(path: &Path) -> Result<(), Failure> {
    let mut reader = Reader::open(path)?;
    // A backup has no cluster id, but two clusters hardly begin with the same entry.
    let mut first_entry = None;
    while let Some(page) = reader.page()? {
        if let (None, Some((slot, body))) = (&first_entry, page.first()) {
            first_entry = Some(format!("slot {slot}, checksum {}", crc32fast::hash(body)));
        }
    }
    let (header, bytes) = (reader.header(), reader.bytes());
    let service = if header.service.is_empty() { "unnamed" } else { &header.service };
    crate::cli::write_line(&format!(
        "{}: {} ({}), all below slot {}, {} entries, {}, made at {}\nfirst entry: {}",
        path.display(),
        harmless(header.cluster.as_bytes()),
        harmless(service.as_bytes()),
        header.snapshot.applied,
        header.snapshot.archive.entries - header.snapshot.base().entries,
        size(bytes),
        text::date(Duration::from_millis(header.made_ms)),
        first_entry.as_deref().unwrap_or("none, the history is empty")
    ))
}

pub(crate) fn restore(args: &RestoreArgs) -> Result<(), Failure> {
    let cluster = args.cluster.cluster()?;
    check_is_new(&args.cluster).map_err(|failure| failure.and(RENUMBER))?;
    let node = member(&cluster, args.id)?;
    let (options, first) = (args.ballast.options()?, args.first_slot.map(Slot));
    volume::check_inside(&args.store)?;
    let restored = backup::restore(&args.backup, &cluster, node, &args.store, options, first)?;
    crate::cli::write_line(&format!(
        "{}: node {} of {}, begins at slot {}",
        args.store.display(),
        node.0,
        harmless(cluster.short_name().as_bytes()),
        restored.begin
    ))?;
    if !restored.suspended.is_off() {
        logging::print(&format!(
            "indelible: the backup's retention policy ({}) is suspended so that all restored \
             history can be read. To resume truncating old history, run `{PROGRAM} retention \
             {CLUSTER_FLAGS} --resume` once the new cluster is running",
            super::retention::policy(restored.suspended)
        ));
    }
    Ok(())
}

/// Formats a size in kB or MB.
fn size(bytes: u64) -> String {
    match bytes {
        10_000_000.. => format!("{} MB", bytes / 1_000_000),
        _ => format!("{} kB", bytes.div_ceil(1000)),
    }
}

impl From<StoresError> for Failure {
    fn from(error: StoresError) -> Failure {
        let status = match error {
            StoresError::Store(error) => return Failure::from(error),
            StoresError::Backup(error) => return Failure::from(error),
            StoresError::Incomplete(_) => {
                let advice = "No backup was written. Pass all remaining stores. If no other store \
                              is left, add --accept-loss";
                return Failure::new(Status::Usage, harmless(error.to_string().as_bytes()))
                    .and(advice);
            }
            StoresError::Missing(_) => Status::Missing,
            StoresError::Mismatch(_) => Status::Config,
            StoresError::Damaged { .. }
            | StoresError::Gap { .. }
            | StoresError::Unreadable { .. } => Status::Disk,
        };
        Failure::new(status, harmless(error.to_string().as_bytes()))
    }
}

impl From<backup::Error> for Failure {
    fn from(error: backup::Error) -> Failure {
        let status = match error {
            backup::Error::Store(error) => return Failure::from(error),
            backup::Error::Shelf(error) => return Failure::archive(&error),
            backup::Error::NoLeader => return unanswered::no_leader(),
            // A majority may have answered, so the errors of the others need not be the cause.
            backup::Error::Unanswered { what } => return unanswered::no_quorum(&what),
            backup::Error::Refused(refusal) => {
                return unanswered::by_link(refusal);
            }
            backup::Error::Io { ref error, .. } if error.kind() == std::io::ErrorKind::NotFound => {
                Status::Missing
            }
            backup::Error::Io { .. }
            | backup::Error::Foreign(_)
            | backup::Error::Damaged { .. } => Status::Disk,
            backup::Error::Exists(_) => Status::Exists,
            backup::Error::Newer { .. } | backup::Error::Misfit(_) => Status::Config,
            backup::Error::Denied(_) => Status::NotOwner,
            backup::Error::Differs(_) => Status::Internal,
            backup::Error::FirstSlot(_) => Status::Usage,
        };
        Failure::new(status, harmless(error.to_string().as_bytes()))
    }
}
