//! Tests of the library, as the author of a service uses it: `rsm::check`, and the reports of a
//! node whose state machine panics or has slow methods.

use std::collections::{BTreeMap, HashMap};
use std::error::Error;
use std::path::Path;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use indelible::internals::services::chat::{Chat, HistoryAsk, Message};
use indelible::internals::services::poll::Polls;
use indelible::internals::services::{Locks, ServiceMessage};
use indelible::internals::tools::local::Ports;
use indelible::internals::wire::codec;
use indelible::rsm::{self, CheckError, Flaw};
use indelible::services::lock::{self, Mode};
use indelible::services::poll::{self, PollId};
use indelible::{
    Archive, Client, Cluster, Context, NodeId, Pace, Slot, StateMachine, Storage, server,
};
use libtest_mimic::{Failed, Trial};

use super::kv::example;
use crate::support::{Output, Run, TIMEOUT, command, data, test};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test(
            "library::state_machines::check_names_each_kind_of_flaw",
            check_names_each_kind_of_flaw,
        ),
        Trial::test(
            "library::state_machines::check_passes_our_services",
            check_passes_our_services,
        ),
        test(
            "library::state_machines::a_command_that_panics_is_never_skipped",
            a_panic_is_never_skipped,
        ),
        test("library::state_machines::a_slow_snapshot_warns_once", a_slow_snapshot_warns_once),
        test("library::state_machines::a_slow_method_is_named", a_slow_method_is_named),
    ]
}

pub(crate) const ROLES: &[(&str, crate::Role)] = &[
    ("check-flaws", |_| check_flaws()),
    ("tally-node", |words| match run_node(words) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("the node ends: {error}");
            ExitCode::FAILURE
        }
    }),
];

/// A state machine that counts each distinct command, with a bug selected by name.
#[derive(Default)]
struct Tally {
    bug: String,
    counts: BTreeMap<Vec<u8>, u64>,
    /// The sum of all counts, which also serves as the state hash.
    total: u64,
    due: Option<u64>,
}

impl Tally {
    fn with(bug: &str) -> Tally {
        Tally { bug: bug.to_owned(), ..Tally::default() }
    }
}

impl StateMachine for Tally {
    fn apply(&mut self, context: &mut Context<'_>, command: &[u8]) -> Vec<u8> {
        *self.counts.entry(command.to_vec()).or_default() += 1;
        self.total += 1;
        self.due = self.due.or(Some(context.time_ms + 60_000));
        match self.bug.as_str() {
            "clock" => return UNIX_EPOCH.elapsed().map_or(0, |it| it.as_secs()).to_string().into(),
            "random entry" => {
                context.archive.append(context.at, fastrand::u64(..).to_string().into())
            }
            "random notice" => {
                context.notify(context.session, fastrand::u64(..).to_le_bytes().into())
            }
            "only text" => drop(String::from_utf8(command.to_vec()).expect("text")),
            "slow calls" => thread::sleep(Duration::from_millis(100)),
            _ => (),
        }
        self.total.to_string().into()
    }

    fn end(&mut self, _context: &mut Context<'_>) {
        assert_ne!(self.bug, "no end");
    }

    fn deadline(&self) -> Option<u64> {
        self.due
    }

    fn wake(&mut self, _context: &mut Context<'_>) {
        assert_ne!(self.bug, "no wake");
        self.due = None;
    }

    fn query(&self, query: &[u8], _archive: &Archive) -> Vec<u8> {
        assert!(self.bug != "no empty query" || !query.is_empty());
        if self.bug == "slow calls" {
            thread::sleep(Duration::from_millis(100));
        }
        self.total.to_string().into()
    }

    fn snapshot(&self) -> Vec<u8> {
        let mut counts: Vec<_> = self.counts.iter().collect();
        match self.bug.as_str() {
            "hash map" => counts = HashMap::<_, _>::from_iter(counts).into_iter().collect(),
            "slow" => thread::sleep(Duration::from_millis(100)),
            _ => (),
        }
        codec::encode(&(counts, self.due))
    }

    fn state_hash(&self) -> Option<u64> {
        match self.bug.as_str() {
            "none" => Some(self.total * 2 + u64::from(self.due.is_some())),
            "stale hash" => Some(self.counts.len() as u64),
            "random hash" => Some(fastrand::u64(..)),
            _ => None,
        }
    }

    fn restore(&mut self, snapshot: &[u8]) {
        self.try_restore(snapshot).expect("readable");
    }

    fn try_restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        let snapshot = if self.bug == "unreadable" { &snapshot[1..] } else { snapshot };
        (self.counts, self.due) = codec::decode(snapshot).map_err(|error| error.to_string())?;
        let sum = self.counts.values().sum();
        match self.bug.as_str() {
            "missing field" => (),
            "restore adds" => self.total += sum,
            _ => self.total = sum,
        }
        Ok(())
    }
}

/// Runs checks in parallel, because each check sleeps.
fn side_by_side<T: Sync>(
    cases: &[T],
    check: impl Fn(&T) -> Result<(), CheckError> + Sync,
) -> Vec<Result<(), CheckError>> {
    thread::scope(|scope| {
        let threads: Vec<_> = cases.iter().map(|case| scope.spawn(|| check(case))).collect();
        threads.into_iter().map(|thread| thread.join().expect("no panic escapes")).collect()
    })
}

/// Fails if `check` misses a flaw, takes it for another, or does not say what differed.
async fn check_names_each_kind_of_flaw() -> Result<(), Failed> {
    // A process of its own keeps the messages of the expected panics out of the test run.
    command(std::env::current_exe()?, "--role check-flaws").run_async().await?.success().map(drop)
}

fn check_flaws() -> ExitCode {
    let cases = [
        ("clock", Flaw::Nondeterminism, "slot 0: the reply differs at byte "),
        ("random entry", Flaw::Nondeterminism, "slot 0: the archive entry differs"),
        ("random notice", Flaw::Nondeterminism, "slot 0: the list of client notifications"),
        ("hash map", Flaw::Nondeterminism, "the snapshot differs"),
        ("missing field", Flaw::Snapshot, "but \"0\" on a replica restored after slot "),
        ("restore adds", Flaw::Snapshot, "on a replica restored after slot "),
        ("unreadable", Flaw::Snapshot, "rejected the state machine's own snapshot: malformed"),
        ("only text", Flaw::Panic, "panicked in `apply`"),
        ("no empty query", Flaw::Panic, "empty() (while checking the command \"\""),
        ("no end", Flaw::Panic, "while checking the end of session"),
        ("no wake", Flaw::Panic, "while checking a wake-up"),
        ("stale hash", Flaw::StateHash, "slot 2: the snapshot changed, but the state hash"),
        ("random hash", Flaw::StateHash, "slot 0: the state hash differs"),
    ];
    let found =
        side_by_side(&cases, |(bug, ..)| rsm::check(|| Tally::with(bug), ["a", "b", "a"], 1));
    for ((bug, flaw, text), found) in cases.into_iter().zip(found) {
        let error = found.expect_err(bug);
        assert!(error.flaw == flaw && error.to_string().contains(text), "{bug}: {error:?}");
    }
    ExitCode::SUCCESS
}

/// Fails if one of our services has a flaw, or if `check` reports one where there is none.
fn check_passes_our_services() -> Result<(), Failed> {
    let text = Bytes::from_static;
    let chat = [
        Message { sender: text(b"ann\n"), text: text(b"hello") }.encode(),
        codec::encode(&HistoryAsk { from: Slot(u64::MAX) }).into(),
    ];
    let take = |names: &[&'static str], mode| {
        let names = names.iter().copied().map(Bytes::from).collect();
        lock::Ask::Lock { names, label: text(b"me"), mode }.encode()
    };
    let (name, label) = (text(b"a"), text(b"ops"));
    let locks = [
        take(&["a"], Mode::Now),
        lock::Ask::Break { name, token: Slot(0), reason: text(b"stuck"), label }.encode(),
        take(&["a", "b"], Mode::Queue),
        take(&["b"], Mode::Retry),
        take(&["c", "a"], Mode::Queue),
        lock::Question::List { after: None, prefix: Bytes::new() }.encode(),
        lock::Ask::Unlock { name: text(b"a"), token: None, session: None }.encode(),
        lock::Ask::Unlock { name: text(b"b"), token: None, session: None }.encode(),
        lock::Ask::Cancel.encode(),
    ];
    let server = |id| poll::Server { id, address: text(b"a:1") };
    let polls = [
        poll::Ask::Preside { server: server(0), view: 0 }.encode(),
        poll::Ask::Attend { server: server(1), view: 1 }.encode(),
        poll::Ask::Join { name: text(b"ann") }.encode(),
        poll::Ask::Join { name: text(b"bob") }.encode(),
        poll::Ask::Open { question: text(b"tea?"), for_ms: Some(1000) }.encode(),
        poll::Ask::Vote { poll: PollId(1), yes: true }.encode(),
        poll::Ask::Close { poll: PollId(2) }.encode(),
        poll::Ask::Confirm { name: text(b"ann"), up_to: PollId(1) }.encode(),
        indelible::internals::services::poll::Question::Joined.encode(),
        poll::Ask::Leave.encode(),
    ];
    let names = ["chat", "lock", "poll", "kv", "tally"];
    let found = side_by_side(&names, |name| match *name {
        "chat" => rsm::check(|| Chat, chat.clone(), 1),
        "lock" => rsm::check(Locks::default, locks.clone(), 1),
        "poll" => rsm::check(Polls::default, polls.clone(), 1),
        "kv" => example::check(1),
        _ => rsm::check(|| Tally::with("none"), Vec::<Bytes>::new(), 1),
    });
    for (name, found) in names.into_iter().zip(found) {
        found.map_err(|error| format!("{name}: {error}"))?;
    }
    Ok(())
}

/// Runs a cluster of one node with a client, and reports the total. The arguments are the store,
/// the bug, and the number of commands. The commands are binary.
#[tokio::main]
async fn run_node(words: &[String]) -> Result<(), Box<dyn Error>> {
    let [folder, bug, commands] = words else { return Err("words are missing".into()) };
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let (ports, commands) = (Ports::reserve(1)?, commands.parse()?);
    let cluster = Cluster::from_addresses("tally", &[format!("127.0.0.1:{}", ports.port(0))])?;
    let storage = Storage::open_or_format(Path::new(folder), &cluster, NodeId(0))?;
    let pace = Pace { checkpoint_slots: 1, ..Pace::default() };
    let options = server::Options { pace, ..server::Options::of(&storage) };
    let work = async {
        let client = Client::connect(&cluster);
        for _ in 0..commands {
            client.submit(vec![0xff].into()).await.expect("open").reply().await.expect("applied");
        }
        eprintln!("total: {:?}", client.query("total".into()).await.expect("answered"));
    };
    let node = indelible::Server::new(&cluster, options).run(storage, Tally::with(bug), work);
    Ok(tokio::time::timeout(TIMEOUT, node).await??)
}

async fn node(folder: &Path, bug: &str, commands: u8) -> Result<Output, Failed> {
    let mut node = command(std::env::current_exe()?, "--role tally-node");
    node.arg(folder.join("store")).arg(bug).arg(commands.to_string()).run_async().await
}

/// Fails if a node goes on after a panic, or if a later start leaves the command out.
async fn a_panic_is_never_skipped() -> Result<(), Failed> {
    let folder = data()?;
    let named = "panicked: the state machine panicked in `apply`, slot 0, session ";
    node(folder.path(), "only text", 1).await?.fails(1, named)?;
    node(folder.path(), "only text", 0).await?.fails(1, named)?;
    node(folder.path(), "none", 0).await?.fails(0, "total: b\"1\"")?;
    Ok(())
}

/// Fails if the server does not time the snapshots of checkpoints, or warns at each one.
async fn a_slow_snapshot_warns_once() -> Result<(), Failed> {
    let folder = data()?;
    let log = node(folder.path(), "slow", 3).await?.fails(0, "total: b\"3\"")?.err;
    assert_eq!(log.matches("a snapshot of 34 bytes blocked this node for ").count(), 1, "{log}");
    Ok(())
}

/// Fails if the server does not time `apply` or `query`, or warns at each call.
async fn a_slow_method_is_named() -> Result<(), Failed> {
    let folder = data()?;
    let log = node(folder.path(), "slow calls", 3).await?.fails(0, "total: b\"3\"")?.err;
    for method in ["apply", "query"] {
        let warning = format!("`StateMachine::{method}` blocked this node for ");
        assert_eq!(log.matches(&warning).count(), 1, "{log}");
    }
    Ok(())
}
