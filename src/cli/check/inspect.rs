//! `indelible inspect`: shows the content of a store offline.

mod records;

use std::io::{self, Write};
use std::path::PathBuf;

use serde_json::json;

use crate::apps::replay::texts;
use crate::cli::common::args::ClusterArgs;
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::shell::quote_os;
use crate::cli::common::{paths, unidentified};
use crate::node::trace::annotation;
use crate::paxos::{Command, Slot};
use crate::services::chat::Message;
use crate::services::table::{self, ServiceSpec};
use crate::storage::wal::{Contents, StoreCondition};
use crate::text::{self, invocation::PROGRAM};
use crate::tools::stopped_store::{Replay, State, StoppedStore};

/// Read the store of a stopped member.
///
/// Prints the member that the store belongs to, its promises, and its accepted, decided and missing
/// slots. The store is not modified.
///
/// If the write-ahead log is corrupted, `inspect` prints what is intact and reports the corruption.
/// It exits with status 74 until the member has repaired its log.
///
/// The cluster flags are used only if the store has lost its `identity` file.
#[derive(clap::Args)]
#[command(after_long_help = "\
Records:
  Promised 1.2              the member promised ballot 1.2 (round 1 of node 2)
  Accepted 1.2 slot 7 [..]  it voted for this command in slot 7, in ballot 1.2
  Learned slot 7 [..]       it fetched this decided command from a peer
  Decided 8                 all slots below 8 are decided
  Trimmed 5                 a snapshot replaced the slots below 5
  -- commit                 the commit ends; its records were written together
The other records track the members and their stores: see docs/audit.md.

Examples:
  indelible inspect /var/lib/indelible/0
  indelible inspect /var/lib/indelible/0 --entries    # print the chat messages
  indelible inspect /var/lib/indelible/0 --records    # print the write-ahead log")]
pub(crate) struct InspectArgs {
    /// Store directory
    #[arg(value_name = "STORE")]
    store: PathBuf,
    /// Print only the decided chat messages, including those hidden by a moderator, as `SLOT
    /// SENDER: text`
    #[arg(long, env = "INDELIBLE_ENTRIES")]
    entries: bool,
    /// Like --entries, but also print the messages that this member has accepted but does not know
    /// to be decided
    #[arg(long, env = "INDELIBLE_HELD", conflicts_with = "entries")]
    held: bool,
    /// Print the write-ahead log in order, with a line for each record. A record that holds several
    /// slots has a line for each slot. If the log is corrupted, print its intact records and exit
    /// with status 74
    #[arg(long, env = "INDELIBLE_RECORDS", conflicts_with_all = ["entries", "held"])]
    records: bool,
    /// Print the result as one JSON object, or as one object per line with --records. Has no effect
    /// with --entries or --held
    #[arg(long, env = "INDELIBLE_JSON")]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(crate) fn run(args: &InspectArgs) -> Result<(), Failure> {
    if args.records {
        return records::run(args);
    }
    let storage = paths::read_store(&args.store)?;
    let (cluster, service) = cluster_of(&storage.wal, &args.cluster)?;
    let mut store = StoppedStore::new(storage, service)?;
    let mut out = io::BufWriter::new(io::stdout().lock());
    let printed = if args.held {
        print_messages(&mut out, store.replay.held_messages())
    } else if args.entries {
        print_messages(&mut out, store.applied_messages())
    } else if args.json {
        print_json(&mut out, &cluster, &store.storage.wal, &store.replay)
    } else {
        print_text(&mut out, &cluster, &store.storage.wal, &store.replay)
    };
    printed.and_then(|()| out.flush()).map_err(|error| Failure::system(&error))?;
    store.check_reads()?;
    paths::check_condition(&store.storage.wal)
}

/// Returns the identity of a store's cluster, and its service.
fn cluster_of(
    store: &Contents,
    flags: &ClusterArgs,
) -> Result<(String, &'static ServiceSpec), Failure> {
    let cluster = match store.identity() {
        Some(identity) => identity.cluster.clone(),
        None => unidentified::assume_cluster(flags, std::slice::from_ref(store))?,
    };
    let service = table::of_store(&cluster, store.service()).map_err(|unknown| {
        let store = quote_os(store.path());
        let advice = format!(
            "Run `{PROGRAM} audit --no-replay {store}` to see the promised ballot and the log \
             slots in this store"
        );
        Failure::new(Status::Config, format!("{store}: {unknown}. {advice}"))
    })?;
    Ok((cluster, service))
}

fn print_messages(
    out: &mut impl Write,
    mut messages: impl Iterator<Item = (Slot, Message)>,
) -> io::Result<()> {
    messages.try_for_each(|(slot, message)| writeln!(out, "{}", message.printed(slot)))
}

fn print_json(
    out: &mut impl Write,
    cluster: &str,
    store: &Contents,
    replay: &Replay,
) -> io::Result<()> {
    let Replay { service, log: state, executor, .. } = replay;
    let identity = store.identity();
    let recovery = store.recovery();
    let decided = replay.decided();
    let accepted = state.votes(decided).map(|(slot, vote)| {
        json!({
            "slot": slot.0,
            "round": vote.ballot.map(|ballot| ballot.round),
            "owner": vote.ballot.map(|ballot| ballot.node.0),
            "command": describe(&vote.command, service),
        })
    });
    let value = json!({
        "cluster": cluster,
        "node": identity.map(|it| it.node.0),
        "incarnation": identity.map(|it| it.incarnation.0),
        "votes": state.is_fit() && store.condition().refusal().is_none(),
        "corrupted": store.condition().describe_damage(),
        "promised": state.promised().map(|b| json!({ "round": b.round, "owner": b.node.0 })),
        "decided": decided.0,
        "accepted": accepted.collect::<Vec<_>>(),
        "holes": replay.holes().iter().map(|(from, to)| [from.0, to.0]).collect::<Vec<_>>(),
        "entries": executor.archive().extent().entries,
        "state": format!("{:016x}", executor.digest().hash),
        "records": recovery.records,
        "bytes": recovery.bytes,
        "cut": recovery.cut,
        "took_ms": recovery.took.as_secs_f64() * 1000.0,
    });
    writeln!(out, "{value}")
}

fn print_text(
    out: &mut impl Write,
    cluster: &str,
    store: &Contents,
    replay: &Replay,
) -> io::Result<()> {
    let Replay { service, log: state, executor, .. } = replay;
    let identity = store.identity();
    let recovery = store.recovery();
    let decided = replay.decided();
    let promised = state.promised().map_or("nothing".to_owned(), |b| format!("ballot {b}"));
    let cluster = cluster.replace(crate::cluster::ALL_SUFFIX, " (all services)");
    if let Some(identity) = identity {
        writeln!(out, "store      node {} of cluster {cluster}", identity.node.0)?;
        writeln!(out, "made       incarnation {}", identity.incarnation.0)?;
    } else {
        writeln!(out, "store      an unknown node, assumed to be of cluster {cluster}")?;
    }
    if let Some(damage) = store.condition().describe_damage() {
        writeln!(out, "corrupted  {damage}")?;
    } else if *store.condition() == StoreCondition::Repaired {
        writeln!(out, "repaired   the log lost records earlier, and has all of their slots again")?;
    }
    if !state.is_fit() {
        writeln!(out, "votes      not yet: this store replaces a lost store")?;
    }
    writeln!(out, "promised   {promised}")?;
    writeln!(out, "decided    every slot below {decided}")?;
    match replay.state {
        State::Replayed => {
            writeln!(out, "lines      {}", executor.archive().extent().entries)?;
            writeln!(out, "state      {:016x}", executor.digest().hash)?;
        }
        State::Dropped => {
            writeln!(out, "state      none: dropped for a state transfer, which has not finished")?;
        }
        State::Absent => writeln!(
            out,
            "state      none: the log begins at slot {}, which is normal for a witness",
            state.trimmed()
        )?,
    }
    for (slot, vote) in state.votes(decided) {
        let ballot = vote.ballot.map_or("learnt".to_owned(), |ballot| format!("in {ballot}"));
        writeln!(out, "accepted   slot {slot} {ballot}: {}", describe(&vote.command, service))?;
    }
    for (from, to) in replay.holes() {
        writeln!(out, "hole       {}", text::inclusive(from.0..to.0))?;
    }
    let took = recovery.took.as_secs_f64() * 1000.0;
    writeln!(out, "read       {} records, {} bytes, {took:.1} ms", recovery.records, recovery.bytes)
}

/// Describes a command as a replay does: in one line, with long texts shortened.
fn describe(command: &Command, service: &ServiceSpec) -> String {
    annotation::describe(command, texts::of(service)).text
}
