//! `indelible inspect`: shows the content of a store offline.

mod records;

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde_json::json;

use crate::apps::replay::texts;
use crate::cli::common::exit::{Failure, Status};
use crate::cli::common::paths;
use crate::cli::common::shell::quote_os;
use crate::node::trace::annotation;
use crate::node::{self, Pace};
use crate::paxos::{AcceptorState, Command, Slot};
use crate::rsm::Executor;
use crate::services::hosted::BoxedMachine;
use crate::services::table::{self, ServiceSpec};
use crate::storage::wal::{self, Damage, Identity, ReadableLog};
use crate::text::{self, invocation::PROGRAM};

/// Read the store of a stopped member.
///
/// Prints the member that the store belongs to, its promises, and its accepted, decided and missing
/// slots. The store is not modified.
///
/// If the write-ahead log is corrupted, `inspect` prints what is intact and reports the corruption.
/// It exits with status 74 if the member cannot start from this store.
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
}

/// Number of bytes to read from the archive at a time.
const PAGE_BYTES: usize = 1 << 20;

pub(crate) fn run(args: &InspectArgs) -> Result<(), Failure> {
    if args.records {
        return records::run(&args.store, args.json);
    }
    let storage = paths::read_store(&args.store)?;
    let service = service_of(&args.store, &storage.wal.identity, storage.wal.service.as_deref())?;
    let mut out = io::BufWriter::new(io::stdout().lock());
    let (machine, state) = (service.machine, storage.wal.state());
    // Replay the log up to its mark, below which every slot is decided.
    let beside = storage.stored::<wal::Error>(Pace::NEVER)?;
    let is_dropped = node::has_dropped_state(&state, &storage.shelf, &beside.snapshots)
        .map_err(node::Error::<wal::Error>::Shelf)?;
    let (mut executor, has_state) = match node::replay::<_, wal::Error>(&state, beside, machine()) {
        Ok(executor) => (executor, true),
        // A witness has no snapshot. Any other node reports a missing snapshot when it starts.
        Err(node::Error::NoSnapshot(_)) => (Executor::new(machine()), false),
        Err(error) => return Err(error.into()),
    };
    let store = &storage.wal;
    let printed = if args.held {
        print_held(&mut out, service, &executor, &state, state.end())
    } else if args.entries && has_state && store.damage.is_some() {
        // The replay has stopped at the first lost slot, so later messages are only in the log.
        print_held(&mut out, service, &executor, &state, state.mark())
    } else if args.entries {
        print_entries(&mut out, service, &executor, executor.applied())
    } else if args.json {
        print_json(&mut out, service, store, &state, &executor)
    } else {
        print_text(&mut out, service, store, &state, (&executor, has_state), is_dropped)
    };
    printed.and_then(|()| out.flush()).map_err(|error| Failure::system(&error))?;
    // An unreadable archive page looks empty and cuts the output short, so report the error now.
    executor.archive_mut().check().map_err(node::Error::<wal::Error>::Shelf)?;
    store.refusal().map_or(Ok(()), |refusal| Err(refusal.into()))
}

/// Returns the service of a store. `recorded` is the service name in the store, if it has one.
fn service_of(
    store: &Path,
    identity: &Identity,
    recorded: Option<&str>,
) -> Result<&'static ServiceSpec, Failure> {
    table::of_store(&identity.cluster, recorded).map_err(|unknown| {
        let store = quote_os(store);
        let advice = format!(
            "Run `{PROGRAM} audit --no-replay {store}` to see the promised ballot and the log \
             slots in this store"
        );
        Failure::new(Status::Config, format!("{store}: {unknown}. {advice}"))
    })
}

/// Returns the first slot to read from the log instead of the archive. That is the log's first
/// slot, or the end of the state if that includes slots which the log lacks.
fn begin(executor: &Executor<BoxedMachine>, state: &AcceptorState) -> Slot {
    if executor.applied() > state.known() { executor.applied() } else { state.trimmed() }
}

/// Returns the end of the decided slots: the later of the log's mark and the snapshot's end.
fn decided(executor: &Executor<BoxedMachine>, state: &AcceptorState) -> Slot {
    executor.applied().max(state.mark())
}

fn holes(executor: &Executor<BoxedMachine>, state: &AcceptorState) -> Vec<(Slot, Slot)> {
    let mut holes = Vec::new();
    let mut next = begin(executor, state);
    for (slot, _) in state.votes(next) {
        if slot > next {
            holes.push((next, slot));
        }
        next = slot.next();
    }
    if next < state.mark() {
        holes.push((next, state.mark()));
    }
    holes
}

/// Prints the archived chat lines below slot `end`.
fn print_entries(
    out: &mut impl Write,
    service: &ServiceSpec,
    executor: &Executor<BoxedMachine>,
    end: Slot,
) -> io::Result<()> {
    let mut next = Slot(0);
    while next < end {
        let page = executor.archive().page(next, PAGE_BYTES);
        let Some((last, _)) = page.last() else { break };
        next = last.next();
        for (slot, body) in page.iter().filter(|(slot, _)| *slot < end) {
            if let Some(message) = (service.message_of_entry)(body) {
                writeln!(out, "{}", message.printed(*slot))?;
            }
        }
    }
    Ok(())
}

/// Prints the chat messages in the archive, and those in the log below slot `end`.
fn print_held(
    out: &mut impl Write,
    service: &ServiceSpec,
    executor: &Executor<BoxedMachine>,
    state: &AcceptorState,
    end: Slot,
) -> io::Result<()> {
    let begin = begin(executor, state);
    print_entries(out, service, executor, begin)?;
    for (slot, vote) in state.votes(begin).take_while(|(slot, _)| *slot < end) {
        if let Some(request) = vote.command.request()
            && let Some(message) = (service.message_of_command)(&request.body)
        {
            writeln!(out, "{}", message.printed(slot))?;
        }
    }
    Ok(())
}

fn print_json(
    out: &mut impl Write,
    service: &ServiceSpec,
    store: &ReadableLog,
    state: &AcceptorState,
    executor: &Executor<BoxedMachine>,
) -> io::Result<()> {
    let (identity, recovery) = (&store.identity, store.recovery);
    let decided = decided(executor, state);
    let accepted = state.votes(decided).map(|(slot, vote)| {
        json!({
            "slot": slot.0,
            "round": vote.ballot.map(|ballot| ballot.round),
            "owner": vote.ballot.map(|ballot| ballot.node.0),
            "command": describe(&vote.command, service),
        })
    });
    let value = json!({
        "cluster": identity.cluster,
        "node": identity.node.0,
        "incarnation": identity.incarnation.0,
        "votes": state.is_fit() && store.refusal().is_none(),
        "corrupted": store.damage.as_ref().map(Damage::describe),
        "promised": state.promised().map(|b| json!({ "round": b.round, "owner": b.node.0 })),
        "decided": decided.0,
        "accepted": accepted.collect::<Vec<_>>(),
        "holes": holes(executor, state).iter().map(|(from, to)| [from.0, to.0]).collect::<Vec<_>>(),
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
    service: &ServiceSpec,
    store: &ReadableLog,
    state: &AcceptorState,
    (executor, has_state): (&Executor<BoxedMachine>, bool),
    is_dropped: bool,
) -> io::Result<()> {
    let (identity, recovery) = (&store.identity, store.recovery);
    let decided = decided(executor, state);
    let promised = state.promised().map_or("nothing".to_owned(), |b| format!("ballot {b}"));
    let cluster = identity.cluster.replace(crate::cluster::ALL_SUFFIX, " (all services)");
    writeln!(out, "store      node {} of cluster {cluster}", identity.node.0)?;
    writeln!(out, "made       incarnation {}", identity.incarnation.0)?;
    if let Some(damage) = &store.damage {
        writeln!(out, "corrupted  {}", damage.describe())?;
    }
    if !state.is_fit() {
        writeln!(out, "votes      not yet: this store replaces a lost store")?;
    }
    writeln!(out, "promised   {promised}")?;
    writeln!(out, "decided    every slot below {decided}")?;
    if has_state {
        writeln!(out, "lines      {}", executor.archive().extent().entries)?;
        writeln!(out, "state      {:016x}", executor.digest().hash)?;
    } else if is_dropped {
        writeln!(out, "state      none: dropped for a state transfer, which has not finished")?;
    } else {
        let begin = state.trimmed();
        writeln!(
            out,
            "state      none: the log begins at slot {begin}, which is normal for a witness"
        )?;
    }
    for (slot, vote) in state.votes(decided) {
        let ballot = vote.ballot.map_or("learnt".to_owned(), |ballot| format!("in {ballot}"));
        writeln!(out, "accepted   slot {slot} {ballot}: {}", describe(&vote.command, service))?;
    }
    for (from, to) in holes(executor, state) {
        writeln!(out, "hole       {}", text::inclusive(from.0..to.0))?;
    }
    let took = recovery.took.as_secs_f64() * 1000.0;
    writeln!(out, "read       {} records, {} bytes, {took:.1} ms", recovery.records, recovery.bytes)
}

/// Describes a command as a replay does: in one line, with long texts shortened.
fn describe(command: &Command, service: &ServiceSpec) -> String {
    annotation::describe(command, texts::of(service)).text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paxos::{Record, Request};
    use crate::services::chat::Message;

    fn said(number: u64) -> Command {
        let message = Message { sender: "ann".into(), text: number.to_string().into() };
        Command::Request(Request::sample(1, number + 1, message.encode()))
    }

    /// A node crashed after persisting a received snapshot, but before recording it in its log.
    ///
    /// Fails if only the log's mark counts, because lines on this disk would be missing.
    #[test]
    fn a_snapshot_ahead_of_the_log_takes_its_place() {
        let mut executor = Executor::new((table::DEFAULT.machine)());
        (0..5).for_each(|slot| drop(executor.apply(Slot(slot), &said(slot))));
        let learned = Record::Learned { first: Slot(0), commands: vec![said(0), said(1)] };
        let state = AcceptorState::replay([learned]);
        assert_eq!((state.mark(), decided(&executor, &state)), (Slot(2), Slot(5)));
        assert_eq!(holes(&executor, &state), []);
        let mut held = Vec::new();
        print_held(&mut held, table::DEFAULT, &executor, &state, state.end())
            .expect("a vector takes all");
        let held = String::from_utf8(held).expect("text");
        assert_eq!(held, "0 ann: 0\n1 ann: 1\n2 ann: 2\n3 ann: 3\n4 ann: 4\n");
    }
}
