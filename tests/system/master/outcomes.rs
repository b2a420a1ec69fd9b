//! Tests that the outcome at the top of a replay is true. `model::outcomes` adds random scripts.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use fastrand::Rng;
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;
use serde::Deserialize;
use tempfile::TempDir;

use super::process::servers;
use crate::support::master::{Finished, Master};
use crate::support::need::{self, Need};
use crate::support::processes::survivors;
use crate::support::{Run, TIMEOUT, data, entries, exit, indelible, scale};

/// A text that is longer than what a replay shows of a message.
pub(super) const LONG_TEXT: &str = "Transfer 100 dollars from the savings account to account";

/// The start of a script. Only server 0 keeps the message of line 7, and it stays down.
const FORGETFUL: &str = "trackDisks\nstart 3 1\nsendMessage 0 first\nallClear\nignoreFsync 1\n\
    partition 2\nsendMessage 0 OLD\nallClear\ncrashClient 0\ncutPower 0 1 2\nhealPartition\n\
    restartServer 1 2\nrestartClient 0\nsendMessage 0 NEW\nallClear\n";

pub(super) fn tests() -> Vec<Trial> {
    let name = |name: &str| format!("master::outcomes::{name}");
    let seccomp = &[Need::SeccompListener];
    let mut tests = vec![
        Trial::test(name("the_undecided_one_of_two_equal_messages_is_named"), equal_messages),
        need::test(&name("messages_that_look_alike_can_conflict"), seccomp, similar_messages),
        need::test(&name("each_node_that_stops_at_a_conflict_is_listed"), seccomp, stopped_nodes),
        Trial::test(name("a_failure_comes_first"), failure),
        Trial::test(name("an_interruption_comes_first"), interruption),
        Trial::test(name("the_majority_depends_on_the_partition"), partitions),
        need::test(&name("a_step_down_has_one_cause"), seccomp, step_downs),
    ];
    for number in 0..scale::count(2, 6) {
        let seed = scale::seed().wrapping_add(number);
        let name = name(&format!("lost_data_{number:03}_agrees_with_the_stores"));
        tests.push(need::test(&name, seccomp, move || lost_data(seed)));
    }
    tests
}

/// The head of a replay's data.
#[derive(Debug, Deserialize)]
pub(super) struct Page {
    outcome: Vec<Finding>,
    pub(super) overview: Option<Overview>,
}

#[derive(Debug, Deserialize)]
struct Finding {
    text: String,
    is_bad: bool,
}

#[derive(Debug, Deserialize)]
pub(super) struct Overview {
    terms: Vec<Term>,
    pub(super) slots: Vec<SlotRow>,
}

#[derive(Debug, Deserialize)]
struct Term {
    why: String,
}

#[derive(Debug, Deserialize)]
pub(super) struct SlotRow {
    pub(super) first: usize,
    pub(super) last: usize,
    pub(super) value: Option<String>,
    pub(super) last_value: Option<String>,
}

impl Page {
    fn read(path: &Path) -> Result<Page, Failed> {
        let html = fs::read_to_string(path)?;
        let head = html.lines().find(|line| line.contains(r#""scene":"traces""#));
        Ok(serde_json::from_str(head.ok_or("the page has no scene")?)?)
    }

    pub(super) fn sentences(&self) -> Vec<&str> {
        self.outcome.iter().map(|finding| finding.text.as_str()).collect()
    }

    /// Returns the first sentence of the outcome that contains this text.
    pub(super) fn find(&self, text: &str) -> Option<&str> {
        self.sentences().into_iter().find(|sentence| sentence.contains(text))
    }

    /// Checks that the outcome marks a sentence with this text as bad news.
    fn warns(&self, text: &str) {
        let is_it = |finding: &Finding| finding.is_bad && finding.text.contains(text);
        assert!(self.outcome.iter().any(is_it), "no {text:?} in {:#?}", self.outcome);
    }
}

/// A finished run of the master with `--replay` and `--keep`.
pub(super) struct Recorded {
    pub(super) page: Page,
    pub(super) finished: Finished,
    folder: TempDir,
}

impl Recorded {
    pub(super) fn of(script: &str) -> Result<Recorded, Failed> {
        let folder = data()?;
        let path = folder.path().join("run.html");
        let flags = ["--keep", "--replay", &path.to_string_lossy()];
        let master = Master::start_with(folder.path(), &flags)?;
        let finished = master.finish(script.as_bytes(), 5 * TIMEOUT)?;
        Ok(Recorded { page: Page::read(&path)?, finished, folder })
    }

    /// Returns the directory with the stores and the cluster file.
    fn cluster(&self) -> Result<PathBuf, Failed> {
        Ok(entries(self.folder.path())?.into_iter().find(|it| it.is_dir()).ok_or("no stores")?)
    }
}

/// The client crashes with its first message, and sends the same text again. Fails if the outcome
/// blames the second line.
fn equal_messages() -> Result<(), Failed> {
    let script = "start 1 1\ncrashServer 0\nsendMessage 0 same\ncrashClient 0\nrestartServer 0\n\
        restartClient 0\nsendMessage 0 same\nallClear\n";
    Recorded::of(script)?.page.warns("Sent, but not decided: “0: same” (line 3).");
    Ok(())
}

/// Fails if the second value of a slot passes for the first, because it has the same text or the
/// same beginning.
fn similar_messages() -> Result<(), Failed> {
    for (old, new) in [("same", "same"), (&format!("{LONG_TEXT} A"), &format!("{LONG_TEXT} B"))] {
        let page = Recorded::of(&FORGETFUL.replace("OLD", old).replace("NEW", new))?.page;
        page.warns("” from line 7, and then “0: ");
        page.warns("” from line 14) was decided twice.");
        assert_eq!(page.find("not decided"), None);
    }
    Ok(())
}

/// Server 1 restarts and leads, before server 0 returns with a different value. Fails if the
/// outcome calls that a failed restart, or omits why a node is down.
fn stopped_nodes() -> Result<(), Failed> {
    let folder = data()?;
    let path = folder.path().join("run.html");
    let mut master = Master::start_with(folder.path(), &["--replay", &path.to_string_lossy()])?;
    // At `allClear`, the master would find the conflict before the servers do.
    master.say(FORGETFUL.strip_suffix("allClear\n").ok_or("no allClear")?)?;
    master.say("printText ready")?;
    master.line(TIMEOUT)?;
    let majority = servers(&master)?;
    master.say("restartServer 0")?;
    assert!(survivors(&majority, TIMEOUT).len() < 2, "no server stops");
    master.finish(b"", TIMEOUT)?;
    let page = Page::read(&path)?;
    assert_eq!(page.find("failed to restart"), None);
    // Timing decides which nodes stop before the master ends the run.
    let majority = page.find("At the end, ").ok_or("no majority")?;
    let running = majority.split_once(" running").ok_or("no nodes")?.0;
    for node in ["0", "1", "2"] {
        let exit = page.find(&format!("Node {node} exited with status 74. Its error message: “"));
        assert_eq!(exit.is_none(), running.contains(node), "node {node}: {:#?}", page.outcome);
    }
    page.warns("exited with status 74");
    page.warns("the servers decided two different values in slot 1.");
    Ok(())
}

/// Fails if the outcome of a failed script does not begin with the line and the error, or
/// describes a cluster that never existed.
fn failure() -> Result<(), Failed> {
    let cases = [
        (
            "start 3 1\nsendMessage 0 a\nallClear\nprintDisk 1\n",
            "4: cannot execute \"printDisk 1\"",
            2,
        ),
        ("start 1 1\ncrashServer 7\nhealPartition\n", "2: cannot execute \"crashServer 7\"", 2),
        ("start 64 1\n", "1: cannot execute \"start 64 1\"", 1),
    ];
    for (script, cause, count) in cases {
        let Recorded { page, finished, .. } = Recorded::of(script)?;
        assert_eq!(finished.status.code(), Some(exit::USAGE));
        let (sentences, first) = (page.sentences(), format!("The script failed at line {cause}"));
        assert!(sentences[0].starts_with(&first) && sentences.len() == count, "{sentences:#?}");
        page.warns(&first);
    }
    Ok(())
}

/// Fails if the outcome after Ctrl-C does not begin with the interruption, or counts a server as
/// down that the same Ctrl-C has stopped.
fn interruption() -> Result<(), Failed> {
    let folder = data()?;
    let path = folder.path().join("run.html");
    let mut master = Master::start_with(folder.path(), &["--replay", &path.to_string_lossy()])?;
    master.say("start 1 1\nsendMessage 0 a\nallClear\nprintText ready")?;
    master.line(TIMEOUT)?;
    // The server exits before the master can react, as it may after a real Ctrl-C.
    let (process, server) = (master.process()?, servers(&master)?[0]);
    process.signal(Signal::STOP);
    [process, server].iter().for_each(|it| it.signal(Signal::INT));
    assert_eq!(survivors(&[server], TIMEOUT), []);
    process.signal(Signal::CONT);
    master.await_end(TIMEOUT)?;
    let page = Page::read(&path)?;
    let sentences = page.sentences();
    assert_eq!(sentences[0], "The script was interrupted after line 4.");
    assert!(sentences[1].starts_with("At the end, node 0 is running"), "{sentences:#?}");
    Ok(())
}

/// Fails if nodes that cannot reach each other count as a majority, also after a restart, or if a
/// leader on the majority's side does not.
fn partitions() -> Result<(), Failed> {
    let none = "(2 of 3). None of them can reach a majority, so nothing can be decided.";
    let cases = [
        ("crashServer 2\npartition 0", none),
        ("crashServer 0 1 2\npartition 0\nrestartServer 0 1\nallClear", none),
        ("partition 0", "but the leader, node 0, is cut off from it, so requests have to wait."),
        ("partition 2", "That is a majority of the cluster, and node 0 is the leader."),
    ];
    for (faults, verdict) in cases {
        let page = Recorded::of(&format!("start 3 1\n{faults}\n"))?.page;
        assert!(page.sentences()[0].ends_with(verdict), "{faults}: {:#?}", page.outcome);
    }
    Ok(())
}

/// Fails if a scripted step-down is explained by a fault that the script has not injected.
fn step_downs() -> Result<(), Failed> {
    let cases = [
        ("partition 0", "the partition leaves it without a majority"),
        ("crashServer 1 2", "too few nodes are running to form a majority"),
        ("stallDisk 0", "its disk is stalled"),
        ("stallDisk 1 2\nsendMessage 0 a", "stalled disks leave it without a majority"),
    ];
    for (faults, cause) in cases {
        let page = Recorded::of(&format!("trackDisks\nstart 3 1\n{faults}\nallClear\n"))?.page;
        let why = &page.overview.ok_or("no overview")?.terms[0].why;
        assert!(why.ends_with(&format!("It steps down because {cause}.")), "{faults}: {why}");
    }
    Ok(())
}

/// Returns a script in which some disks lose acknowledged messages, and two servers then get
/// a further one. The page shows the same text for all messages. Each ends with its line.
fn lossy_script(seed: u64) -> String {
    let mut random = Rng::with_seed(seed);
    let mut nodes = ["0", "1", "2"];
    random.shuffle(&mut nodes);
    let faulty = nodes[..[3, 2, 3, 2, 2, 1][seed as usize % 6]].join(" ");
    let restarted = if random.u8(0..4) == 0 { &nodes[1..] } else { &nodes[..2] }.join(" ");
    let old = "SEND\n".repeat(random.usize(1..=2));
    // A conflict could end the run while a second message is in flight.
    let new = if random.u8(0..4) == 0 { "" } else { "SEND\n" };
    let script = format!(
        "trackDisks\nstart 3 1\nSEND\nallClear\nignoreFsync {faulty}\n{old}allClear\n\
         printChatLog 0\ncrashClient 0\ncutPower 0 1 2\nrestartServer {restarted}\n\
         restartClient 0\n{new}allClear"
    );
    let line = |(number, line): (usize, &str)| {
        line.replace("SEND", &format!("sendMessage 0 {LONG_TEXT} {number}")) + "\n"
    };
    (1..).zip(script.lines()).map(line).collect()
}

/// Returns the slot and the script's line for each message of a `lossy_script` in a printed log.
fn messages(log: &str) -> Result<BTreeSet<(u64, usize)>, Failed> {
    let message = |line: &str| -> Option<(u64, usize)> {
        Some((line.split(' ').next()?.parse().ok()?, line.rsplit(' ').next()?.parse().ok()?))
    };
    log.lines().map(|line| message(line).ok_or_else(|| line.into())).collect()
}

/// Fails if the lost messages, the conflicts or the undecided messages in the outcome differ from
/// what the kept stores hold, or if the outcome contradicts `audit` or the master's exit status.
fn lost_data(seed: u64) -> Result<(), Failed> {
    let script = lossy_script(seed);
    let run = Recorded::of(&script)?;
    let (page, cluster) = (&run.page, run.cluster()?);
    let context = format!("{script}{:#?}", page.outcome);
    let offline = |line: &str| indelible(line).current_dir(&cluster).run();
    let acknowledged = messages(str::from_utf8(&run.finished.output)?)?;
    let mut holders: BTreeMap<(u64, usize), usize> = BTreeMap::new();
    for node in 0..3 {
        for message in messages(&offline(&format!("inspect node-{node} --held"))?.success()?)? {
            *holders.entry(message).or_default() += 1;
        }
    }
    let on_majority = holders.iter().filter(|(_, count)| **count >= 2).map(|(it, _)| *it);
    let decided: BTreeSet<(u64, usize)> = on_majority.chain(acknowledged.clone()).collect();

    let says =
        |sentence: &str, text: String| page.find(sentence).is_some_and(|it| it.contains(&text));
    for message @ (slot, line) in &decided {
        let is_lost = !holders.contains_key(message);
        let is_disputed = decided.iter().any(|other| other.0 == *slot && other != message);
        let lost = says("acknowledged message", format!("(line {line}, slot {slot})"));
        let disputed = [",", ")"].iter().any(|end| says("twice", format!("from line {line}{end}")));
        assert_eq!((lost, disputed), (is_lost, is_disputed), "line {line} of\n{context}");
    }
    for (line, _) in (1..).zip(script.lines()).filter(|(_, it)| it.starts_with("sendMessage")) {
        let is_undecided = !decided.iter().any(|(_, other)| *other == line);
        let undecided = says("Sent, but not decided", format!("(line {line})"));
        assert_eq!(undecided, is_undecided, "line {line} of\n{context}");
    }

    let has_failed = page.sentences()[0].starts_with("The script failed");
    assert_eq!(has_failed, !run.finished.status.success(), "{context}");
    fs::write(cluster.join("acks"), &run.finished.output)?;
    let audit = offline("audit -f cluster.toml --acks acks --json node-0 node-1 node-2")?.json();
    // The audit also rejects a lost vote that has had no consequences.
    if page.find("acknowledged message").or(page.find("twice")).is_some() {
        assert_ne!(audit["verdict"], "proved", "{context}");
    } else if page.find("ignored fsync, and lost").is_none() {
        assert_eq!(audit["verdict"], "proved", "{audit}\n{context}");
    }
    Ok(())
}
