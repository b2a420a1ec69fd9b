//! Tests of the auditor with the stores of real clusters: what it proves, what it refutes, and what
//! it cannot decide.
//!
//! Each case forges one record. The library writes the record, so all checksums hold and only its
//! meaning is wrong. (Every other test under load also ends with an audit: see
//! `support::final_checks`.)
//!
//! The tests fail if the exit status is always 0, if the reader omits the last commit, if a trimmed
//! slot counts as proved, or if the acknowledgements are not read.

use std::fs;
use std::path::Path;

use indelible::internals::apps::demo::proof;
use indelible::internals::paxos::{Ballot, Command as Value, Run};
use indelible::internals::tools::load::Storm;
use indelible::paxos::{Incarnation, NodeId, Record, Slot, Wal};
use indelible::storage::wal::Store;
use libtest_mimic::{Failed, Trial};
use serde_json::Value as Json;

use crate::support::exit::{BUSY, CONFIG, DISK, MISSING, REFUTED, USAGE};
use crate::support::history::{self, ChatWriter, PACE};
use crate::support::{Output, PROGRAM, Run as _, TIMEOUT, TestCluster, final_checks, test};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("operations::audits::a_forged_record_is_refuted", forged),
        test("operations::audits::trimmed_slots_are_read_from_the_archives", trimmed),
        test("operations::audits::a_missing_store_is_no_copy_of_a_message", missing_store),
        test("operations::audits::whatever_chat_prints_proves", printed),
    ]
}

const NODES: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

fn audit(cluster: &TestCluster, words: &str) -> Result<Output, Failed> {
    cluster.offline(&format!("audit --json {words}")).run()
}

/// Audits all stores, and checks the exit status.
fn audit_all(cluster: &TestCluster, flags: &str, status: i32) -> Result<Json, Failed> {
    Ok(audit(cluster, &format!("{flags} node-0 node-1 node-2"))?.fails(status, "")?.json())
}

async fn forged() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(3, &[]).await?;
    storm(&mut cluster).await?;
    let whole = audit_all(&cluster, "--cluster-file cluster.toml", 0)?;
    assert_eq!(whole["verdict"], "proved");
    assert_eq!(whole["slots"]["decided"], whole["slots"]["proved"]);
    refused(&mut cluster)?;
    for (forgery, invariant) in FORGERIES {
        let value = write(&cluster.keep_copy(NodeId(1))?, forgery)?;
        let found = audit(&cluster, "node-0 copy-1 node-2")?.fails(REFUTED, "")?;
        let refuted = &found.json()["refuted"];
        assert_eq!(refuted["invariant"], invariant, "{refuted}");
        let is_shown = |it: &Json| it["store"] == "copy-1" && it["value"] == value;
        let shown = refuted["records"].as_array().is_some_and(|all| all.iter().any(is_shown));
        assert!(shown, "value {value} of the copy is not shown: {refuted}");
        assert!(found.err.starts_with("indelible: audit failed: "), "{}", found.err);
    }
    Ok(())
}

/// Sends some messages with a change of leader among them. Then stops all nodes.
async fn storm(cluster: &mut TestCluster) -> Result<(), Failed> {
    let storm = Storm::start(cluster.cluster(), 2);
    final_checks::more(&storm, 50, TIMEOUT).await?;
    audit(cluster, "node-0")?.fails(BUSY, "")?;
    let leader = cluster.wait_for_leader().await?;
    cluster.kill(leader);
    final_checks::more(&storm, 50, TIMEOUT).await?;
    cluster.start(leader)?;
    final_checks::prove(storm, cluster, TIMEOUT).await.map(drop)
}

/// A function that creates the forged record for a store with these properties.
type Forgery = fn(&Found) -> Record;

/// The properties of a store that is to be forged.
struct Found {
    promised: Ballot,
    mark: Slot,
}

/// The forged records, each with the invariant that it breaks.
const FORGERIES: [(Forgery, &str); 6] = [
    (|_| Record::Promised(lowest()), "A1"),
    (|found| accepted(lowest(), found.mark), "A2"),
    (|found| accepted(Ballot { round: 99, ..found.promised }, Slot(5)), "A5"),
    (|found| Record::Decided(found.mark.next()), "R2"),
    (|found| accepted(found.promised, found.mark.plus(7)), "runs"),
    (|found| Record::Learned { first: found.mark, commands: vec![Value::Noop] }, "majority"),
];

fn lowest() -> Ballot {
    Ballot { round: 0, node: NodeId(0), incarnation: Incarnation(0) }
}

fn accepted(ballot: Ballot, at: Slot) -> Record {
    Record::Accepted(Run { ballot, after: at, first: at, commands: vec![Value::Noop] })
}

/// Appends a forged record to a store, and returns the number of its value.
fn write(store: &Path, forgery: Forgery) -> Result<u64, Failed> {
    let mut store = Store::open(store)?;
    let state = store.load()?;
    let promised = state.promised().ok_or("it has promised nothing")?;
    let value = store.next_value();
    store.commit(&[forgery(&Found { promised, mark: state.mark() })])?;
    Ok(value)
}

/// Audits stores that cannot be audited, and checks the exit status for each.
fn refused(cluster: &mut TestCluster) -> Result<(), Failed> {
    cluster.keep_copy(NodeId(0))?;
    fs::remove_file(cluster.keep_copy(NodeId(1))?.join("high-water"))?;
    fs::write(cluster.path("listed"), "hello\n")?;
    for (words, status, why) in [
        ("node-0 missing", MISSING, "no store"),
        ("node-0 copy-0", CONFIG, "more than one store was specified for node"),
        ("node-0 copy-1", DISK, "corrupted"),
        ("--acks listed node-0", USAGE, ""),
        ("--acks no-list node-0", MISSING, ""),
    ] {
        audit(cluster, words)?.fails(status, why)?;
    }
    Ok(())
}

async fn trimmed() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(3, &PACE).await?;
    let mut writer = ChatWriter::new(&cluster);
    for _ in 0..20 {
        writer.say(25, 100).await?;
    }
    history::all_show(&mut cluster, 3, |status| status.trimmed > Slot(100)).await?;
    cluster.ready(TIMEOUT).await?;
    cluster.kill_all(&NODES);
    proof::prove(Path::new(*PROGRAM), &cluster, &[])?;
    let said = cluster.offline("inspect node-0 --entries").run()?.out;
    fs::write(cluster.path("said.log"), &said)?;
    let found = audit_all(&cluster, "--acks said.log", 0)?;
    let slots = &found["slots"];
    let number = |name: &str| slots[name].as_u64().unwrap_or_default();
    // A disk may not know the last decisions, so the count has only a lower bound.
    let lines = said.lines().count();
    assert!(lines > 400, "{lines} lines");
    assert_eq!(found["acknowledged"], lines, "{slots}");
    let report = (number("undecided"), number("trimmed"), number("absent"));
    assert!(report.0 > 100 && report.1 == report.0 && report.2 == 0, "{slots}");
    assert_eq!(number("proved") + number("undecided"), number("decided"));
    fs::write(cluster.path("said.log"), said.replacen("7 teller", "8 teller", 1))?;
    let refuted = &audit_all(&cluster, "--acks said.log", REFUTED)?["refuted"];
    assert_eq!(refuted["invariant"], "acknowledged");
    assert_eq!(refuted["records"].as_array().map(Vec::len), Some(3), "{refuted}");
    Ok(())
}

/// Two of three stores hold the messages. Fails if the audit of fewer stores reports a majority,
/// or if it succeeds although no given store has the messages.
async fn missing_store() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(3, &[]).await?;
    cluster.kill(NODES[2]);
    fs::write(cluster.path("acks"), cluster.send("one\ntwo\n")?)?;
    cluster.kill_all(&NODES);
    for (stores, status, verdict, found, line) in [
        ("node-0 node-1", 0, "proved", 2, " 2 lines"),
        ("node-0 node-2", 0, "proved", 0, "0 acknowledged messages found on a majority, and 2"),
        ("node-2", MISSING, "inconclusive", 0, "2 cannot be checked: 2 on none of the given"),
    ] {
        let flags = format!("--acks acks -f cluster.toml {stores}");
        let json = audit(&cluster, &flags)?.fails(status, "")?.json();
        assert_eq!(json["verdict"], verdict, "{json}");
        assert_eq!([&json["acknowledged"], &json["acknowledged_unchecked"]], [found, 2 - found]);
        cluster.offline(&format!("audit {flags}")).run()?.prints(status, line)?;
    }
    Ok(())
}

/// Names and messages with every character that could confuse a reader of the log.
const SAID: [(&str, &str); 3] = [
    (
        "ann",
        "hello\nsee C:\\temp\n\n a\tb \n{\"a\": \"\\\\n\"}\n\\u{a} \\u{5c}u{a} \\xff\n: \n\u{feff}x\n",
    ),
    ("ann: work\\u{3a}", "3 bob: hi\nna\u{ef}ve \u{202e}x\u{2028}y\n"),
    ("", "\u{1b}[2J\u{0}\rend\n"),
];

/// Fails if the readers of acknowledgement lists misparse a line that `chat` prints, or cannot use
/// a list that an editor has saved.
async fn printed() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(3, &PACE).await?;
    let mut report = String::new();
    for (name, text) in SAID {
        report = cluster.command("chat").args(["--name", name]).run_with(text)?.success()?;
    }
    let said: usize = SAID.iter().map(|(_, text)| text.matches('\n').count()).sum();
    assert_eq!(report.lines().count(), said, "{report}");
    let end = history::end(&mut cluster).await;
    history::all_show(&mut cluster, 3, |status| status.applied >= end).await?;
    let utf_16 = format!("\u{feff}{report}");
    let saved: [(&str, Vec<u8>); 6] = [
        ("as-it-is", report.clone().into()),
        ("CR-LF", report.replace('\n', "\r\n").into()),
        ("a-mark", format!("\u{feff}{report}\n").into()),
        ("blanks-at-the-end", report.replace('\n', "  \n").into()),
        (
            "no-blanks-at-the-end",
            report.lines().flat_map(|it| [it.trim_end(), "\n"]).collect::<String>().into(),
        ),
        ("UTF-16", utf_16.encode_utf16().flat_map(u16::to_le_bytes).collect()),
    ];
    for (list, bytes) in &saved {
        fs::write(cluster.path(list), bytes)?;
        cluster.command(&format!("verify {list}")).run()?.prints(0, "identical")?;
    }
    cluster.kill_all(&NODES);
    for (list, _) in &saved {
        assert_eq!(
            audit_all(&cluster, &format!("--acks {list}"), 0)?["acknowledged"],
            said,
            "{list}"
        );
    }
    Ok(())
}
