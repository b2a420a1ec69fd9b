//! Tests of traces: the auditor checks the recorded actions of nodes in their order.
//!
//! The simulator's nodes are traced under all kinds of faults. The replies of these nodes are
//! compared with the records that were synced before them: a million replies, and fewer in `make
//! test`. A real cluster is traced too, under load and with nodes that are killed.
//!
//! The tests fail if a Persister releases messages before it commits, if a Prepare leaves before
//! its record is synced, if each start overwrites the trace, if the end of the trace is not written
//! before the process ends, or if a sync is recorded before the commit.

use std::collections::BTreeMap;
use std::fs;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use fastrand::Rng;
use indelible::internals::node::Line;
use indelible::internals::sim::{self, Scenario, Sinks};
use indelible::internals::tools::audit::Replay;
use indelible::internals::tools::load::Storm;
use indelible::paxos::{Incarnation, NodeId};
use libtest_mimic::{Failed, Trial};

use crate::support::{Run, TIMEOUT, TestCluster, exit, final_checks, scale, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        Trial::test("operations::traces::replies_of_the_simulator_rest_on_their_disks", simulated),
        test("operations::traces::killed_nodes_say_nothing_that_they_could_forget", killed),
    ]
}

const NODES: u16 = 3;

/// The traces of all stores of one run, each checked while it is written.
#[derive(Default)]
struct Replays {
    stores: BTreeMap<(NodeId, Incarnation), Replay>,
    broken: Option<String>,
    text: Vec<u8>,
}

impl Replays {
    /// Checks a line after writing it as text and reading it back, as from a file.
    fn take(&mut self, store: (NodeId, Incarnation), line: &Line) {
        self.text.clear();
        line.write(&mut self.text);
        let read = Line::read(&self.text[..self.text.len() - 1]).expect("what was written");
        let broken = self.stores.entry(store).or_default().take(read).err();
        self.broken = self.broken.take().or(broken.map(|broken| format!("{store:?}: {broken}")));
    }
}

fn simulated() -> Result<(), Failed> {
    let (began, wanted) = (Instant::now(), scale::traced_replies());
    let (mut replies, mut lines, mut runs) = (0, 0, 0);
    let mut rng = Rng::with_seed(scale::seed());
    while replies < wanted {
        let seed = rng.u64(..);
        let mut scenario = Scenario::draw(seed, None);
        // A store that is set back loses synced records, and its trace would show this as an error.
        scenario.process.roll_back_ticks = 0;
        let replays = Arc::new(Mutex::new(Replays::default()));
        let of_run = Arc::clone(&replays);
        let tracer: sim::Tracer = Arc::new(Mutex::new(move |store, line: &Line| {
            of_run.lock().expect("nobody panicked").take(store, line);
        }));
        let report = sim::run_traced(seed, scenario, Sinks { sink: None, tracer: Some(tracer) });
        let replays = replays.lock().expect("nobody panicked");
        if let Some(broken) = &replays.broken {
            return Err(format!("seed {seed}: {broken}").into());
        }
        assert!(report.events > 0);
        for replayed in replays.stores.values().map(Replay::replayed) {
            replies += replayed.claims;
            lines += replayed.lines;
        }
        runs += 1;
    }
    let took = began.elapsed();
    eprintln!("traces: {replies} replies in {lines} lines of {runs} runs, {took:.1?}");
    Ok(())
}

/// Runs a storm while one node after the other is killed and restarted.
async fn killed() -> Result<(), Failed> {
    let (mut cluster, kills) = (TestCluster::formatted(NODES)?, scale::count(2, 6));
    for node in (0..NODES).map(NodeId) {
        let flag = format!("--trace={}", cluster.path(&format!("{}.trace", node.0)).display());
        cluster.set_flags_of(node, &[&flag]);
    }
    cluster.up().await?;
    let storm = Storm::start(cluster.cluster(), 4);
    for kill in 0..kills {
        final_checks::more(&storm, 240 / usize::from(kills), TIMEOUT).await?;
        starts_are_written(&cluster, NODES + kill).await?;
        let leader = cluster.leader().await;
        let victim = leader.filter(|_| kill % 2 == 0).unwrap_or(NodeId(kill % NODES));
        cluster.kill(victim);
        final_checks::more(&storm, 10, TIMEOUT).await?;
        cluster.restart(&[victim]).await?;
    }
    starts_are_written(&cluster, NODES + kills).await?;
    final_checks::prove(storm, &mut cluster, TIMEOUT).await?;
    let report =
        cluster.offline("audit --json --trace 0.trace 1.trace 2.trace").run()?.fails(0, "")?.json();
    assert_eq!(report["verdict"], "proved", "{report}");
    let sum = |name: &str| -> u64 {
        let all = report["traces"].as_array().into_iter().flatten();
        all.filter_map(|trace| trace[name].as_u64()).sum()
    };
    assert_eq!(sum("starts"), u64::from(NODES + kills), "each start, in one file: {report}");
    assert!(sum("claims") > 200 && sum("decided") > 200, "{report}");
    eprintln!("traces: {} lines, {} sends, {} claims", sum("lines"), sum("sends"), sum("claims"));
    doctored(&cluster)
}

/// Waits until the traces have this number of starts. The actions just before a kill may be missing
/// in the file.
async fn starts_are_written(cluster: &TestCluster, starts: u16) -> Result<(), Failed> {
    let trace =
        |node| fs::read_to_string(cluster.path(&format!("{node}.trace"))).unwrap_or_default();
    let count =
        || (0..NODES).map(|node| trace(node).matches("{\"started\"").count()).sum::<usize>();
    until("each start is in a trace", async || Ok(count() >= starts.into())).await
}

/// Checks three changed traces. A vote moved before its sync must be refuted, a torn end must be
/// ignored, and a file that is not a trace must be reported.
fn doctored(cluster: &TestCluster) -> Result<(), Failed> {
    let text = fs::read_to_string(cluster.path("0.trace"))?;
    assert!(
        text.contains("{\"receipt\"") && !text.contains("\"values\""),
        "receipts, but no texts"
    );
    let whole = &text[..text.rfind('\n').map_or(0, |at| at + 1)];
    let mut lines: Vec<&str> = whole.lines().collect();
    // The time and the details of the vote may be between the two.
    let is_event = |line: &&str| !line.starts_with("{\"at\"") && !line.starts_with("{\"details\"");
    let sync_before = |vote: usize| {
        let sync = lines[..vote].iter().rposition(is_event)?;
        let is_it = lines[sync].starts_with("{\"synced\"") && lines[vote].contains("\"Accepted\"");
        // A vote that repeats a count of votes needs only an earlier sync.
        let count = &lines[vote][lines[vote].find("\"pledges\"").filter(|_| is_it)?..];
        let is_new = lines[..vote].iter().all(|line| !line.ends_with(count));
        (is_new && awaits_sync(&lines[..sync], lines[vote])).then_some((sync, vote))
    };
    let (sync, vote) = (2..lines.len()).find_map(sync_before).ok_or("no vote behind a sync")?;
    lines.swap(sync, vote);
    let audit = |text: &str, status| {
        fs::write(cluster.path("other"), text)?;
        Ok::<_, Failed>(
            cluster.offline("audit --json --trace other").run()?.fails(status, "")?.json(),
        )
    };
    let refuted = &audit(&(lines.join("\n") + "\n"), exit::REFUTED)?["traces"][0]["refuted"];
    assert_eq!(refuted["rule"], "persist before send", "{refuted}");
    assert_eq!(refuted["line"], sync + 1, "{refuted}");
    let torn = audit(&whole[..whole.len() - 3], 0)?;
    assert!(torn["traces"][0]["torn"].as_u64() > Some(0), "{torn}");
    audit("hello\n", exit::DISK)?;
    cluster.offline("audit --json --trace missing").run()?.fails(exit::MISSING, "").map(drop)
}

/// Whether the record of a vote comes after the last sync in these lines. A vote that answers a
/// repeated `Accept` can follow an unrelated sync, although its record was durable before.
fn awaits_sync(lines: &[&str], vote: &str) -> bool {
    let parse = |line: &str| serde_json::from_str::<serde_json::Value>(line).unwrap_or_default();
    let vote = parse(vote);
    let voted = &vote["sent"]["claim"]["voted"];
    let is_unsynced =
        |line: &&&str| !line.starts_with("{\"synced\"") && !line.starts_with("{\"started\"");
    lines.iter().rev().take_while(is_unsynced).any(|line| {
        let record = parse(line);
        let accepted = &record["recorded"][1]["accepted"];
        accepted["ballot"] == voted["ballot"] && accepted["end"] == voted["end"]
    })
}
