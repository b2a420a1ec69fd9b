//! Tests of `backup --from-store`, `audit` and `inspect` on stores with corrupted bytes in sled's
//! file, which holds the whole log after a clean stop.

use indelible::NodeId;
use libtest_mimic::{Failed, Trial};

use super::from_stores::backup;
use crate::support::corruption::{flip_bit, zero_block};
use crate::support::exit::{DISK, USAGE};
use crate::support::history::{ChatWriter, PACE};
use crate::support::released::checksums;
use crate::support::{Run, TIMEOUT, TestCluster, test, until};

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test("backups::corrupted_logs::complete_each_other_in_tail_mode", || all_refuse(&[])),
        test("backups::corrupted_logs::complete_each_other_in_sled_mode", || all_refuse(SLED)),
        test("backups::corrupted_logs::do_not_count_toward_a_majority", one_refuses),
        test("backups::corrupted_logs::a_slot_without_any_copy_is_named", no_copy),
        test("backups::corrupted_logs::leave_the_snapshot_and_the_archive_usable", no_log),
    ]
}

const SLED: &[&str] = &["--commit=sled"];

const ALL: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// The number of messages in [`stopped`]. A message's commit may take its neighbors with it.
const MESSAGES: usize = 16;

fn message(number: usize) -> String {
    format!("message-{number:02}")
}

/// Returns a cluster that was shut down after it had decided each message in a commit of its own,
/// and the acknowledged lines.
async fn stopped(nodes: u16, flags: &[&str]) -> Result<(TestCluster, Vec<String>), Failed> {
    let mut cluster = TestCluster::chat_alone(nodes, flags).await?;
    let mut lines = Vec::new();
    for text in (0..MESSAGES).map(message) {
        let printed = cluster.send(&format!("{text}\n"))?;
        lines.push(printed.lines().find(|it| it.contains(&text)).ok_or("no line")?.to_owned());
        cluster.ready(TIMEOUT).await?;
    }
    for node in (0..nodes).map(NodeId) {
        cluster.shut_down(node).await?;
    }
    Ok((cluster, lines))
}

/// Each log loses a different message, and its end. Fails if a tool stops at the corruption, hides
/// it or changes a store, or if a start destroys what is intact.
async fn all_refuse(flags: &[&str]) -> Result<(), Failed> {
    let (mut cluster, lines) = stopped(3, flags).await?;
    let stores = ALL.map(|node| cluster.store(node));
    for (node, lost) in ALL.into_iter().zip([2, 6, 10]) {
        flip_bit(&cluster.store(node), &message(lost))?;
        zero_block(&cluster.store(node), &message(MESSAGES - 1))?;
        if flags != SLED {
            // The tail still has the commit that decides the last message, so the node would start.
            std::fs::remove_file(cluster.store(node).join("high-water"))?;
        }
        cluster.start(node)?;
        let (status, log) = cluster.wait_for_exit(node).await?;
        assert!(status == DISK && log.contains("the store is corrupted"), "{status}: {log}");
    }
    let before = checksums(&stores)?;

    backup(&stores, &[])?.0.fails(USAGE, "its write-ahead log is corrupted")?;
    let (output, saved) = backup(&stores, &["--accept-loss"])?;
    output.fails(0, "This affects the slots from ")?;
    assert!(saved.len() >= MESSAGES - 2 && lines.starts_with(&saved), "{saved:#?}");

    for flag in ["--records", "--entries", "--held"] {
        let output = cluster.offline(&format!("inspect node-0 {flag}")).run()?;
        let out = output.fails(DISK, "the store is corrupted")?.out;
        let printed = [0, 2, 5, 12].map(|number| out.contains(&message(number)));
        // The log does not show which commands after the gap were applied.
        let lists_log = flag != "--entries";
        assert_eq!(printed, [true, false, lists_log, lists_log], "{flag}: {out}");
    }
    let summary = cluster.offline("inspect node-0").run()?.prints(DISK, "\ncorrupted  ")?;
    assert!(summary.out.contains("\nhole  "), "{summary:?}");

    std::fs::write(cluster.path("acks"), saved.join("\n") + "\n")?;
    let audit = cluster.offline("audit --json --acks=acks node-0 node-1 node-2").run()?;
    let audit = audit.fails(DISK, "the store is corrupted")?.json();
    assert_eq!(audit["verdict"], "inconclusive", "{audit}");
    assert_eq!(audit["acknowledged_missing"], 0, "{audit}");
    assert!(audit["stores"][2]["corrupted"].is_string(), "{audit}");
    assert!(checksums(&stores)? == before, "a file has changed");
    Ok(())
}

/// Fails if a store that cannot vote completes a majority or spoils one, or if a store whose node
/// can repair it does not count.
async fn one_refuses() -> Result<(), Failed> {
    let (cluster, lines) = stopped(3, SLED).await?;
    let stores = ALL.map(|node| cluster.store(node));
    flip_bit(&stores[1], &message(5))?;
    let audit = cluster.offline("audit node-0 node-1 node-2").run()?;
    audit.prints(DISK, "node-1: the log is corrupted: no promise or undecided vote is lost")?;
    cluster.offline("inspect --entries node-1").run()?.prints(DISK, &message(0))?;

    zero_block(&stores[2], &message(MESSAGES - 1))?;
    backup(&stores[1..], &[])?.0.fails(USAGE, "only 1 of 3 voting members")?;
    let (output, saved) = backup(&stores, &[])?;
    let output = output.fails(0, "using only the intact records of")?;
    assert!(!output.err.contains("may be missing"), "{output:?}");
    assert_eq!(saved, lines);
    Ok(())
}

/// Fails if the only node's error advises a command that does not work, if a slot is omitted
/// without consent or without its number, or if the backup ends at that slot.
async fn no_copy() -> Result<(), Failed> {
    let (mut cluster, mut lines) = stopped(1, SLED).await?;
    let stores = [cluster.store(NodeId(0))];
    flip_bit(&stores[0], &message(5))?;
    cluster.start(NodeId(0))?;
    let (_, log) = cluster.wait_for_exit(NodeId(0)).await?;
    assert!(log.contains("backup --from-store STORE --accept-loss"), "{log}");

    backup(&stores, &[])?
        .0
        .fails(USAGE, "no write-ahead log has an intact copy of the decided slot")?;
    let (output, saved) = backup(&stores, &["--accept-loss"])?;
    let err = output.fails(0, "")?.err;
    let lost = Vec::from_iter(lines.extract_if(.., |line| !saved.contains(line)));
    assert_eq!(saved, lines);
    // sled copies the message whenever it rewrites the page, and stores the newest commit only in
    // that copy. Which other messages are lost therefore depends on the timing of the commits.
    assert!(lost.iter().any(|line| line.contains(&message(5))), "{lost:?}");
    let is_later = |line: &String| (6..MESSAGES).any(|number| line.contains(&message(number)));
    assert!(saved.len() >= MESSAGES / 2 && saved.iter().any(is_later), "{lost:?}");
    assert!(err.contains(&format!(" {}, which the backup omits", slot_ranges(&lost)?)), "{err}");
    Ok(())
}

/// Describes the slots of these chat lines as `backup` does, such as `4-5, 9`.
fn slot_ranges(lines: &[String]) -> Result<String, Failed> {
    let slot = |line: &String| line.split(' ').next().unwrap_or_default().parse();
    let slots: Vec<u64> = lines.iter().map(slot).collect::<Result<_, _>>()?;
    let describe = |run: &[u64]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    };
    Ok(Vec::from_iter(slots.chunk_by(|one, next| one + 1 == *next).map(describe)).join(", "))
}

/// Fails if a log without any intact record makes the rest of its store useless.
async fn no_log() -> Result<(), Failed> {
    let (mut cluster, node) = (TestCluster::chat_alone(1, &PACE).await?, NodeId(0));
    let mut writer = ChatWriter::new(&cluster);
    cluster.send("archived-message\n")?;
    until("the log is trimmed", async || {
        writer.say(50, 10).await?;
        Ok(cluster.status(node).await.is_some_and(|status| status.trimmed.0 > 40))
    })
    .await?;
    cluster.shut_down(node).await?;
    let stores = [cluster.store(node)];
    for file in ["log/db", "tail"].map(|name| stores[0].join(name)) {
        std::fs::write(&file, vec![0; std::fs::metadata(&file)?.len() as usize])?;
    }
    backup(&stores, &[])?.0.fails(USAGE, "its write-ahead log is corrupted")?;
    let (output, saved) = backup(&stores, &["--accept-loss"])?;
    output.fails(0, "")?;
    assert!(saved.len() > 30 && saved[0].contains("archived-message"), "{saved:?}");
    cluster.offline("inspect --entries node-0").run()?.prints(DISK, "archived-message").map(drop)
}
