//! Compares the outcome of a replay with the model, for random scripts that end amid their faults.
//!
//! The model needs a different text for each message. The master gets texts that look alike.

use std::collections::BTreeMap;

use fastrand::Rng;
use libtest_mimic::{Failed, Trial};

use super::cluster::Cluster;
use super::command::{Command, Script};
use super::generate;
use crate::master::outcomes::{LONG_TEXT, Page, Recorded};
use crate::support::need::{self, Need};
use crate::support::{exit, scale};

/// The number of bytes that a replay shows of a text.
const SHOWN_BYTES: usize = 48;

/// The number of undecided messages that an outcome names.
const NAMED_MAX: usize = 5;

pub(super) fn tests() -> impl Iterator<Item = Trial> {
    (0..scale::modeled_scripts()).map(|number| {
        let name = format!("master::model::outcome_{number:04}");
        let seed = scale::seed().wrapping_add(number);
        let tracks_disks = number % 3 == 2;
        let needs: &[Need] = if tracks_disks { &[Need::SeccompListener] } else { &[] };
        need::test(&name, needs, move || check(seed, tracks_disks))
    })
}

/// A message of the script that the master runs.
struct Sent {
    line: usize,
    /// The text in the model.
    id: String,
    /// The sender and the text, as the page shows them.
    shown: String,
}

/// Fails if the outcome differs from the model in its decided or undecided messages or in its
/// majority, if it reports a loss, or if it contradicts the master's exit status.
fn check(seed: u64, tracks_disks: bool) -> Result<(), Failed> {
    let mut rng = Rng::with_seed(seed);
    let (mut script, cluster) = unfinished(generate::script(seed, tracks_disks), &mut rng);
    let sent = disguise(&mut script, &mut rng);
    let must_fail = rng.u8(0..4) == 0;
    let text = format!("{script}{}", if must_fail { "printDisk 99\n" } else { "" });
    let Recorded { page, finished, .. } = Recorded::of(&text)?;
    let context = format!("{text}{page:#?}");

    let status = if must_fail { exit::USAGE } else { 0 };
    assert_eq!(finished.status.code(), Some(status), "{context}");
    let failure = format!("The script failed at line {}: ", text.lines().count());
    assert_eq!(page.sentences()[0].starts_with(&failure), must_fail, "{context}");
    assert_eq!(page.find("lost").or(page.find("twice")).or(page.find("exited")), None, "{context}");

    let (who, verdict) = majority(&cluster, script.servers);
    let majority = page.find("At the end, ").unwrap_or_default();
    let is_true = majority.contains(&who) && majority.contains(&verdict);
    assert!(is_true, "expected {who:?} and {verdict:?} after\n{context}");

    let chosen = cluster.chosen_texts();
    let undecided = sent.iter().filter(|it| !chosen.values().any(|id| *id == it.id));
    let mut undecided: Vec<String> =
        undecided.map(|it| format!("“{}” (line {})", it.shown, it.line)).collect();
    if undecided.len() > NAMED_MAX {
        let rest = undecided.split_off(NAMED_MAX);
        undecided.push(format!("{} more", rest.len()));
    }
    let expected = list(&undecided).map(|list| format!("Sent, but not decided: {list}."));
    assert_eq!(page.find("Sent, but"), expected.as_deref(), "{context}");

    let shown = |id: &str| sent.iter().find(|it| it.id == id).map(|it| it.shown.as_str());
    let decided = chosen.iter().filter_map(|(slot, id)| Some((*slot, shown(id)?))).collect();
    assert!(has_decisions(&page, &decided), "expected {decided:#?} after\n{context}");
    Ok(())
}

/// Cuts a script short, preferably while messages are undecided. Returns it with its last state.
fn unfinished(mut script: Script, rng: &mut Rng) -> (Script, Cluster) {
    let mut cluster = Cluster::start(script.servers, script.clients);
    let mut messages = 0;
    let mut endings = Vec::new();
    for (index, command) in script.commands.iter().enumerate() {
        assert!(cluster.execute(command), "the model rejects this script:\n{script}");
        messages += usize::from(matches!(command, Command::Send { .. }));
        let weight = if messages > cluster.chosen_texts().len() { 8 } else { 1 };
        endings.extend(vec![(index + 1, cluster.clone()); weight]);
    }
    let (length, cluster) = endings.swap_remove(rng.usize(endings.len() / 4..endings.len()));
    script.commands.truncate(length);
    // This command changes nothing, but waits until the earlier ones have had their effects.
    let is_partition = |it: &&Command| matches!(it, Command::Partition(_) | Command::Heal);
    let partition = script.commands.iter().rfind(is_partition).cloned();
    script.commands.push(partition.unwrap_or(Command::Heal));
    (script, cluster)
}

/// Replaces the texts of a script by equal ones, and by ones that differ only in their ends.
fn disguise(script: &mut Script, rng: &mut Rng) -> Vec<Sent> {
    let mut line = 1 + usize::from(script.tracks_disks());
    let mut sent = Vec::new();
    for command in &mut script.commands {
        line += command.to_string().lines().count();
        let Command::Send { client, text } = command else { continue };
        let (new, shown) = match rng.bool() {
            true => ("same".to_owned(), "same".to_owned()),
            false => (format!("{LONG_TEXT} {text}"), format!("{}…", &LONG_TEXT[..SHOWN_BYTES])),
        };
        let id = std::mem::replace(text, new);
        sent.push(Sent { line, id, shown: format!("{client}: {shown}") });
    }
    sent
}

/// Returns two parts of the sentence about the majority: who runs, and what follows from that.
fn majority(cluster: &Cluster, servers: usize) -> (String, String) {
    let running = cluster.running();
    let ids = list(&Vec::from_iter(running.iter().map(usize::to_string)));
    let verb = if running.len() > 1 { "are" } else { "is" };
    let ids = ids.unwrap_or_else(|| "no node".to_owned());
    let who = format!("{ids} {verb} running ({} of {servers})", running.len());
    let verdict = match cluster.leader() {
        _ if !running.iter().any(|id| cluster.reaches_majority(*id)) => {
            "nothing can be decided".to_owned()
        }
        Some(id) if cluster.reaches_majority(id) => format!("and node {id} is the leader"),
        Some(id) => format!("the leader, node {id}, is cut off"),
        None => "there is no leader".to_owned(),
    };
    (who, verdict)
}

/// Whether the table of slots shows exactly these messages as decided.
fn has_decisions(page: &Page, decided: &BTreeMap<usize, &str>) -> bool {
    let rows = page.overview.iter().flat_map(|overview| &overview.slots);
    let is_listed = |slot: &usize| rows.clone().any(|row| (row.first..=row.last).contains(slot));
    let holds = |slot: usize, value: &Option<String>| {
        value.as_deref().filter(|text| text.contains(": ")) == decided.get(&slot).copied()
    };
    decided.keys().all(is_listed)
        && rows.clone().all(|row| match row.last_value {
            // A folded row shows only its first and its last value.
            Some(_) => holds(row.first, &row.value) && holds(row.last, &row.last_value),
            None => (row.first..=row.last).all(|slot| holds(slot, &row.value)),
        })
}

/// Returns `a`, `a and b` or `a, b and c`, unless there are no items.
fn list(items: &[String]) -> Option<String> {
    Some(match items.split_last()? {
        (last, []) => last.clone(),
        (last, rest) => format!("{} and {last}", rest.join(", ")),
    })
}
