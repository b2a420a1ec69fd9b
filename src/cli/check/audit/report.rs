//! Output of an audit.

use serde_json::{Value, json};

use crate::cli::common::table::table;
use crate::paxos::{Digest, Slot};
use crate::rsm::Extent;
use crate::storage::wal::Contents;
use crate::text::terminal::harmless;
use crate::tools::audit::{Exhibit, FULLY_PROVED, Invariant, Proof, Refuted, StoreLog};

/// One store's row in the audit report.
pub(super) struct Row {
    store: String,
    node: u16,
    incarnation: u64,
    records: u64,
    promised: Option<String>,
    decided: Slot,
    trimmed: Slot,
    replayed: Option<AppliedState>,
    /// The effect of unrepaired corruption, if there is any.
    corrupted: Option<String>,
    /// Whether the log may lack any record, so that its node cannot start.
    is_incomplete: bool,
}

/// The state that results from replaying the log on top of the snapshot.
struct AppliedState {
    applied: Slot,
    lines: u64,
    state: String,
}

impl Row {
    /// Creates the row from a store's log, without the applied state.
    pub(super) fn of(log: &StoreLog<'_>, store: &Contents) -> Row {
        let state = log.state();
        Row {
            store: log.name().to_owned(),
            node: log.node().0,
            incarnation: log.incarnation().0,
            records: log.counts().records,
            promised: state.promised().map(|ballot| ballot.to_string()),
            decided: state.mark(),
            trimmed: state.trimmed(),
            replayed: None,
            corrupted: store.condition().describe_damage(),
            is_incomplete: store.may_lack_votes(),
        }
    }

    /// Records the store's applied state. For a witness, that is the snapshot it has copied.
    pub(super) fn record_state(&mut self, digest: Digest, archive: Extent) {
        let state = format!("{:016x}", digest.hash);
        self.replayed = Some(AppliedState { applied: digest.slot, lines: archive.entries, state });
    }
}

/// Returns a table of the stores, a table of the invariants, and the verdict.
pub(super) fn text(rows: &[Row], outcome: &Result<Proof, Refuted>) -> String {
    let header =
        ["STORE", "NODE", "RECORDS", "PROMISED", "DECIDED", "TRIMMED", "APPLIED", "LINES", "STATE"];
    let corruption = |row: &Row| {
        let line = format!("{}: the log is corrupted: {}", row.store, row.corrupted.as_ref()?);
        Some(format!("\n{}", harmless(line.as_bytes())))
    };
    let corruptions = String::from_iter(rows.iter().filter_map(corruption));
    let stores = table(&header, rows.iter().map(cells)) + &corruptions;
    match outcome {
        Ok(proof) => format!("{stores}\n{}\n{}", proved(proof), verdict(rows, proof)),
        Err(refuted) => {
            let shown: Vec<String> =
                refuted.exhibits.iter().map(|it| format!("\n  {it}")).collect();
            let sentence = refuted.invariant.sentence();
            let why = format!("refuted: {refuted}\n  invariant: {sentence}{}", shown.concat());
            if rows.is_empty() { why } else { format!("{stores}\n{why}") }
        }
    }
}

fn cells(row: &Row) -> [String; 9] {
    let replayed =
        |text: fn(&AppliedState) -> String| row.replayed.as_ref().map_or("-".to_owned(), text);
    [
        harmless(row.store.as_bytes()),
        row.node.to_string(),
        row.records.to_string(),
        row.promised.clone().unwrap_or_else(|| "-".to_owned()),
        row.decided.to_string(),
        row.trimmed.to_string(),
        replayed(|it| it.applied.to_string()),
        replayed(|it| it.lines.to_string()),
        replayed(|it| it.state.clone()),
    ]
}

fn proved(proof: &Proof) -> String {
    let row = |it: Invariant| [it.name().to_owned(), it.sentence().to_owned(), extent(it, proof)];
    table(&[], Invariant::ALL.map(row))
}

/// Describes how much was checked for an invariant.
fn extent(invariant: Invariant, proof: &Proof) -> String {
    let Proof { read, slots, .. } = proof;
    match invariant {
        Invariant::A1 => {
            format!("{}, {}, {}", promises(proof), count(read.runs, "run"), trims(proof))
        }
        Invariant::A2 => count(read.runs, "run"),
        Invariant::A3 => trims(proof),
        Invariant::A4 | Invariant::A5 => count(slots.votes, "acceptance"),
        Invariant::R1 => {
            format!("{}, {}", count(slots.decided, "slot"), count(proof.entries, "archived line"))
        }
        Invariant::R2
        | Invariant::R4
        | Invariant::Incarnations
        | Invariant::Suffrage
        | Invariant::Pledges => count(proof.stores, "log"),
        Invariant::R3 => format!("{} compared across stores", proof.states),
        Invariant::Runs => match read.unfollowed {
            0 => count(read.runs, "run"),
            gone => format!("{}; {gone} with a trimmed predecessor", count(read.runs, "run")),
        },
        Invariant::Majority => majority(proof),
        Invariant::Once => count(slots.requests, "request"),
        Invariant::Acknowledged => acknowledged(proof),
    }
}

fn acknowledged(proof: &Proof) -> String {
    let (found, unchecked) = (proof.acknowledged, proof.unchecked);
    match (found, unchecked.total()) {
        (0, 0) => return "no acknowledged messages to check (see --acks)".to_owned(),
        (_, 0) => return count(found, "line"),
        _ => (),
    }
    let reasons = [
        (unchecked.on_minority, "with a missing or replaced store"),
        (unchecked.on_no_store, "on none of the given stores"),
        (unchecked.truncated, "truncated"),
    ];
    let reasons = reasons.iter().filter(|(number, _)| *number > 0);
    let reasons: Vec<String> = reasons.map(|(number, why)| format!("{number} {why}")).collect();
    format!(
        "{found} of {}; {} cannot be checked: {}",
        count(found + unchecked.total(), "line"),
        unchecked.total(),
        reasons.join(", ")
    )
}

fn majority(proof: &Proof) -> String {
    let slots = &proof.slots;
    let proved = format!("{} of {}", slots.proved, count(slots.decided, "slot"));
    if slots.undecided == 0 {
        return proved;
    }
    let mut why = Vec::new();
    if slots.trimmed > 0 {
        why.push(format!("{} trimmed", slots.trimmed));
    }
    if slots.lost > 0 {
        why.push(format!("{} with a possibly lost vote", slots.lost));
    }
    if slots.absent > 0 {
        why.push(format!("{} with a missing store", slots.absent));
    }
    format!("{proved}; {} cannot be checked: {}", slots.undecided, why.join(", "))
}

fn promises(proof: &Proof) -> String {
    count(proof.read.promises, "promise")
}

fn trims(proof: &Proof) -> String {
    count(proof.read.trims, "trim")
}

fn count(number: u64, what: &str) -> String {
    format!("{number} {what}{}", if number == 1 { "" } else { "s" })
}

/// Returns the verdict if no invariant is violated.
fn verdict(rows: &[Row], proof: &Proof) -> String {
    let stores = format!("{} of {} members", count(proof.stores, "store"), proof.members);
    if let Some(why) = inconclusive(rows, proof) {
        return format!("inconclusive: {why}");
    }
    match (proof.slots.undecided, proof.unchecked.total()) {
        (0, 0) => format!("{FULLY_PROVED} {stores}"),
        (_, 0) => format!("proved, as far as can be told: {stores}"),
        (_, unchecked) => format!(
            "proved, as far as can be told: {stores}; {} found on a majority, and {unchecked} \
             could not be checked",
            count(proof.acknowledged, "acknowledged message")
        ),
    }
}

/// Explains why an audit without a violation still fails: a record or a message may be lost.
pub(super) fn inconclusive(rows: &[Row], proof: &Proof) -> Option<String> {
    let incomplete = rows.iter().filter(|row| row.is_incomplete).count() as u64;
    if incomplete > 0 {
        let logs = count(incomplete, "corrupted log");
        return Some(format!("the intact records violate no invariant, but {logs} may lack votes"));
    }
    let missing = proof.unchecked.on_no_store;
    (missing > 0).then(|| {
        format!("{} found on none of the given stores", count(missing, "acknowledged message"))
    })
}

/// Returns the audit as one JSON object.
pub(super) fn json(rows: &[Row], outcome: &Result<Proof, Refuted>) -> String {
    let row = |row: &Row| -> Value {
        let replayed = row.replayed.as_ref();
        json!({
            "store": row.store,
            "node": row.node,
            "incarnation": row.incarnation,
            "records": row.records,
            "promised": row.promised,
            "decided": row.decided.0,
            "trimmed": row.trimmed.0,
            "applied": replayed.map(|it| it.applied.0),
            "lines": replayed.map(|it| it.lines),
            "state": replayed.map(|it| &it.state),
            "corrupted": row.corrupted,
        })
    };
    let proof = outcome.as_ref().ok();
    let invariant = |proof: &Proof| -> Vec<Value> {
        let one = |it: &Invariant| json!({ "name": it.name(), "proved": extent(*it, proof) });
        Invariant::ALL.iter().map(one).collect()
    };
    let verdict = match proof {
        None => "refuted",
        Some(proof) if inconclusive(rows, proof).is_some() => "inconclusive",
        Some(_) => "proved",
    };
    json!({
        "verdict": verdict,
        "members": proof.map(|proof| proof.members),
        "stores": rows.iter().map(row).collect::<Vec<_>>(),
        "invariants": proof.map(invariant),
        "slots": proof.map(|Proof { slots, .. }| json!({
            "decided": slots.decided,
            "proved": slots.proved,
            "undecided": slots.undecided,
            "trimmed": slots.trimmed,
            "lost": slots.lost,
            "absent": slots.absent,
        })),
        "acknowledged": proof.map(|proof| proof.acknowledged),
        "acknowledged_unchecked": proof.map(|proof| proof.unchecked.total()),
        "acknowledged_missing": proof.map(|proof| proof.unchecked.on_no_store),
        "refuted": outcome.as_ref().err().map(|refuted| json!({
            "invariant": refuted.invariant.name(),
            "why": refuted.why,
            "records": refuted.exhibits.iter().map(exhibit).collect::<Vec<_>>(),
        })),
    })
    .to_string()
}

fn exhibit(exhibit: &Exhibit) -> Value {
    json!({
        "store": exhibit.store,
        "node": exhibit.node.0,
        "value": exhibit.place.map(|place| place.value),
        "record": exhibit.place.map(|place| place.record),
        "words": exhibit.words,
    })
}
