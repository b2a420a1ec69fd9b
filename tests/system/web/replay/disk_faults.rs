//! Tests of what a replay shows of stalled disks, ignored fsync calls and power failures.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use fastrand::Rng;
use libtest_mimic::{Failed, Trial};
use serde::Deserialize;
use tempfile::TempDir;

use super::texts;
use crate::support::browser::Browser;
use crate::support::master::Master;
use crate::support::need::{self, Need};
use crate::support::{TIMEOUT, data, entries, scale};

const NEEDS: &[Need] = &[Need::SeccompListener, Need::Browser, Need::Program("chromedriver")];

/// The start of a script, after which every disk holds the message `a`.
const TRACKED: &str = "trackDisks\nstart 3 1\nsendMessage 0 a\nallClear\n";

pub(super) fn tests() -> Vec<Trial> {
    let name = |name: &str| format!("web::replay::disk_faults::{name}");
    let mut tests = vec![
        need::test(&name("a_lost_message_is_reported"), NEEDS, lost_message),
        need::test(&name("a_slot_that_is_decided_twice_is_reported"), NEEDS, decided_twice),
        need::test(&name("a_refusal_to_restart_has_its_reason"), NEEDS, refusal),
        need::test(&name("a_stalled_node_is_running"), NEEDS, stalled_node),
        need::test(&name("a_fault_is_marked_while_it_lasts"), NEEDS, marks),
    ];
    let mut experiments = entries(&experiments_folder()).unwrap_or_default();
    experiments.retain(|path| path.extension().is_some_and(|it| it == "test"));
    for path in experiments {
        let name = name(&format!("{}_is_true", path.file_stem().unwrap_or_default().display()));
        tests.push(need::test(&name, NEEDS, move || check_truth(&fs::read_to_string(&path)?)));
    }
    for number in 0..scale::count(3, 12) {
        let seed = scale::seed().wrapping_add(number);
        let name = name(&format!("random_{number:03}_is_true"));
        tests.push(need::test(&name, NEEDS, move || check_truth(&random_script(seed))));
    }
    tests
}

fn experiments_folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/experiments")
}

fn experiment(name: &str) -> Result<String, Failed> {
    Ok(fs::read_to_string(experiments_folder().join(format!("{name}.test")))?)
}

/// The page of a finished run in a browser.
pub(super) struct Replay {
    pub(super) browser: Browser,
    /// What the script has printed.
    output: String,
    _folder: TempDir,
}

impl Replay {
    /// Runs a script, and shows the last step of its page.
    pub(super) fn of(script: &str) -> Result<Replay, Failed> {
        let folder = data()?;
        let path = folder.path().join("run.html");
        let master = Master::start_with(folder.path(), &["--replay", &path.to_string_lossy()])?;
        // The longest experiment has a thousand messages.
        let output = master.finish(script.as_bytes(), 5 * TIMEOUT)?.cleanly()?.output;
        let browser = Browser::start()?;
        browser.go(&format!("file://{}", path.display()))?;
        browser.run("steps.lastChild.click()")?;
        Ok(Replay { browser, output: String::from_utf8(output)?, _folder: folder })
    }

    /// Returns the texts of the elements that a selector finds, one a line.
    pub(super) fn text(&self, selector: &str) -> Result<String, Failed> {
        Ok(texts(&self.browser, selector)?.join("\n"))
    }

    /// Checks that the elements of a selector have all of these texts.
    fn check(&self, selector: &str, expected: &[&str]) -> Result<(), Failed> {
        let shown = self.text(selector)?;
        match expected.iter().find(|text| !shown.contains(**text)) {
            Some(text) => Err(format!("{selector} lacks {text:?}:\n{shown}").into()),
            None => Ok(()),
        }
    }

    /// Shows the step of the first command with this text.
    pub(super) fn go_to(&self, command: &str) -> Result<(), Failed> {
        let commands = "[...steps.querySelectorAll('.command')]";
        let click = format!("{commands}.find(it => it.textContent.endsWith({command:?})).click()");
        self.browser.run(&click).map(drop)
    }
}

/// Fails if a lost message is drawn as stored or as decided, if the page does not say that it was
/// acknowledged or why it was lost, or if it is marked as lost before the power fails.
fn lost_message() -> Result<(), Failed> {
    let replay = Replay::of(&experiment("all_disks_ignore_fsync")?)?;
    assert_eq!(replay.text("#grid tbody")?.matches("before the fault").count(), 3);
    assert_eq!(replay.text("#grid tbody")?.matches("after the fault").count(), 0);
    assert_eq!(replay.text("#grid .disputed")?, "lost");
    let cause = "The disks of nodes 0, 1 and 2 ignored fsync, and lost";
    let lost = "An acknowledged message was lost: “0: after the fault” (line 8, slot 1).";
    replay.check("#outcome .bad", &[lost, cause])?;
    replay.check("#slots tr:nth-child(2)", &[cause, "an acknowledged message was lost"])?;
    assert!(!replay.text("#slots tr:first-child")?.contains("lost"));
    replay.go_to("crashClient 0")?;
    assert_eq!(replay.text("#grid tbody")?.matches("after the fault").count(), 3);
    assert_eq!(replay.text("#grid .disputed")?, "");
    Ok(())
}

/// Fails if the message that takes the slot of a lost one counts as undecided.
fn decided_twice() -> Result<(), Failed> {
    let script = experiment("all_disks_ignore_fsync")? + "sendMessage 0 new\nallClear\n";
    let replay = Replay::of(&script)?;
    let twice = ["Slot 1 (“0: after the fault” from", "and then “0: new” from", "decided twice."];
    replay.check("#outcome .bad", &twice)?;
    assert!(!replay.text("#outcome")?.contains("not decided"));
    replay.check("#slots tr:nth-child(2)", &["so the slot was decided twice"])?;
    assert_eq!(replay.text("#grid .disputed")?, "decided twice");
    Ok(())
}

/// Fails if a refusal lacks the node's own error, or if a message that two disks still hold is
/// called lost.
fn refusal() -> Result<(), Failed> {
    let rest = "ignoreFsync 2\nsendMessage 0 b\nallClear\ncutPower 2\nrestartServer 2\nallClear\n";
    let replay = Replay::of(&format!("{TRACKED}{rest}"))?;
    let error = "this store is missing Paxos promises or votes";
    let loss = "The disk of node 2 ignored fsync, and lost slot 1";
    replay.check("#outcome", &["(2 of 3)", "Node 2 exited with status 74", error, loss])?;
    replay.check("#steps .death", &[error])?;
    assert!(!replay.text("main")?.contains("message was lost"));
    assert_eq!(replay.text("#grid .disputed")?, "");
    Ok(())
}

/// Fails if the silence of a stalled node is taken for its death.
fn stalled_node() -> Result<(), Failed> {
    let replay = Replay::of(&format!("{TRACKED}stallDisk 0 1\nsendMessage 0 b\nallClear\n"))?;
    assert_eq!(replay.text("#grid .down")?, "");
    let stalled = "The disks of nodes 0 and 1 are stalled.";
    replay.check("#outcome", &["(3 of 3). Without a majority of working disks", stalled])
}

/// Fails if a fault is marked too early, too late or on a different node, if the outcome omits a
/// lasting fault, or if each repetition of a proposal to a stalled node has its own step.
fn marks() -> Result<(), Failed> {
    let rest = "stallDisk 1 2\nsendMessage 0 b\nallClear\ncutPower 1 2\nignoreFsync 0\n";
    let replay = Replay::of(&format!("{TRACKED}{rest}"))?;
    let marks = || -> Result<Vec<String>, Failed> {
        (1..=3).map(|row| replay.text(&format!("#grid tbody tr:nth-child({row}) .cut"))).collect()
    };
    assert_eq!(marks()?, ["disk ignores fsync", "", ""]);
    replay.check("#outcome .bad", &["The disk of node 0 ignores fsync."])?;
    replay.go_to("cutPower 1 2")?;
    assert_eq!(marks()?, ["", "disk is stalled", "disk is stalled"]);
    replay.go_to("sendMessage 0 a")?;
    assert_eq!(marks()?, ["", "", ""]);
    // The proposal and three repetitions for each of two peers, which need not share their steps.
    let proposals = replay.text("#steps li")?.matches("to accept “0: b”").count();
    assert!((1..=8).contains(&proposals), "{proposals} steps");
    Ok(())
}

/// What the page shows at the step of a command.
#[derive(Debug, Deserialize)]
struct Shown {
    command: String,
    sentence: String,
    slots: Vec<u64>,
    rows: Vec<Row>,
}

#[derive(Debug, Deserialize)]
struct Row {
    is_down: bool,
    /// The value in each of the slots, or an empty text.
    values: Vec<String>,
}

/// Fails if the grid differs from the output of a `printDisk`, or shows different nodes as running
/// than the master finds. In the script, each `printDisk` must follow a `cutPower`.
fn check_truth(script: &str) -> Result<(), Failed> {
    let start = script.lines().find_map(|line| line.strip_prefix("start ")?.split_once(' '));
    let nodes: usize = start.ok_or("no start")?.0.parse()?;
    // The master ignores `crashServer` if the process has exited, and the page quotes the warning.
    let probes = (0..nodes).map(|node| format!("crashServer {node}\n"));
    let reads = (0..nodes).map(|node| format!("cutPower {node}\nprintDisk {node}\n"));
    let is_other_print = |line: &&str| line.starts_with("print") && !line.starts_with("printDisk");
    let lines = script.lines().filter(|line| !is_other_print(line)).map(|line| format!("{line}\n"));
    let script: String = lines.chain(probes).chain(reads).collect();
    let replay = Replay::of(&script)?;
    let steps: Vec<Shown> =
        serde_json::from_value(replay.browser.run(include_str!("commands.js"))?)?;
    let checked = script.matches("\nprintDisk ").count() + script.matches("\ncrashServer ").count();
    assert_eq!(steps.len(), checked, "{steps:?}");

    let mut printed = Vec::new();
    for line in replay.output.lines() {
        let (slot, value) = line.split_once(' ').ok_or("no slot")?;
        printed.push((slot.parse::<u64>()?, value));
    }
    let mut printed = printed.as_slice();
    for step in steps {
        let (command, node) = step.command.rsplit_once(' ').ok_or("no node")?;
        let row = &step.rows[node.parse::<usize>()?];
        if command.ends_with("crashServer") {
            assert_eq!(row.is_down, step.sentence.contains("already down"), "{step:?}");
            continue;
        }
        // Each output is in the order of its slots. The step lists it in full unless it is long.
        let count = match step.sentence.ends_with('…') {
            true => printed.chunk_by(|one, next| one.0 < next.0).next().map_or(0, <[_]>::len),
            false => step.sentence.lines().count() - 1,
        };
        let disk: BTreeMap<u64, &str> =
            printed.split_off(..count).ok_or("too few lines")?.iter().copied().collect();
        for (slot, value) in step.slots.iter().zip(&row.values) {
            // `printDisk` omits commands that are not chat messages.
            let message = value.contains(": ").then_some(value.as_str());
            assert_eq!(message, disk.get(slot).copied(), "slot {slot}: {step:?}");
        }
        assert!(disk.keys().last() <= step.slots.last(), "{step:?}");
    }
    assert_eq!(printed, []);
    Ok(())
}

/// Returns a script with three rounds of a disk fault, a power failure and restarts.
fn random_script(seed: u64) -> String {
    let mut random = Rng::with_seed(seed);
    let mut script = TRACKED.to_owned();
    for round in 0..3 {
        // After a loss of data, a node may refuse to run, so only the last round has one.
        let fault = if round == 2 { "ignoreFsync" } else { "stallDisk" };
        let mut nodes = ["0", "1", "2"];
        random.shuffle(&mut nodes);
        let faulty = random.usize(usize::from(round == 2)..=3);
        let victims = &nodes[..random.usize(faulty.max(1)..=3)];
        if faulty > 0 {
            script += &format!("{fault} {}\n", nodes[..faulty].join(" "));
        }
        for number in 0..random.usize(1..=2) {
            script += &format!("sendMessage 0 m{round}.{number}\n");
        }
        script += &format!("allClear\ncrashClient 0\ncutPower {}\n", victims.join(" "));
        // The faulty disks come last, or timing would decide whether their nodes detect a loss.
        for command in ["printDisk", "restartServer"] {
            script.extend(victims.iter().rev().map(|node| format!("{command} {node}\n")));
        }
        script += "restartClient 0\nallClear\n";
    }
    script
}
