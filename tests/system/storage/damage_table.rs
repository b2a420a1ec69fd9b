//! Damages one kind of file in all three stores of a stopped cluster, in each of five ways.
//!
//! Either the cluster heals, or it reports the damage and a backup saves every message that is
//! still in some file. A soak runs all cells of the table, and any other run a sample.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use indelible::cluster::Service;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use self::Outcome::{Backup, Heals};
use crate::support::cluster::{only, options};
use crate::support::faults::{BAD_SECTOR, preloading};
use crate::support::history::ChatWriter;
use crate::support::need::Need;
use crate::support::{
    Run, TIMEOUT, TestCluster, command, data, entries, exit, scale, test_if, until,
};

const MEMBERS: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];
const MESSAGES: u64 = 120;
const MESSAGE_BYTES: usize = 600;
const BLOCK_BYTES: usize = 4096;

/// The distance between the cells of a sample. It shares no factor with the number of columns.
const SAMPLE_STEP: usize = 7;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    SledMode,
    TailMode,
    /// Tail mode, after a clean stop. The nodes of the other kinds are killed.
    CleanStop,
}

#[derive(Clone, Copy, Debug)]
enum Damage {
    FlippedBit,
    ZeroedBlock,
    Unreadable,
    Truncated,
    Deleted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Heals,
    Backup,
}

const COLUMNS: [Damage; 5] = [
    Damage::FlippedBit,
    Damage::ZeroedBlock,
    Damage::Unreadable,
    Damage::Truncated,
    Damage::Deleted,
];

/// Returns the beginning of each file's path, with the outcome for each of the [`COLUMNS`].
fn table(kind: Kind) -> [(&'static str, [Outcome; 5]); 10] {
    // The tail has the only copy of a commit only after a kill in tail mode.
    let lost_tail = if kind == Kind::TailMode { Backup } else { Heals };
    [
        ("identity", [Backup; 5]),
        ("members", [Backup, Backup, Backup, Backup, Heals]),
        ("cluster-id", [Heals; 5]),
        ("high-water", [Heals, Heals, Heals, Heals, Backup]),
        ("tail", [Heals, Heals, Heals, lost_tail, lost_tail]),
        ("log/db", [Heals, Heals, Heals, Backup, Backup]),
        ("log/conf", [Heals; 5]),
        ("log/snap.", [Heals; 5]),
        ("archive/00000000000000000000", [Heals, Heals, Heals, Backup, Backup]),
        ("snapshots/0", [Heals; 5]),
    ]
}

pub(crate) fn tests() -> Vec<Trial> {
    let kinds = [
        ("sled_mode", Kind::SledMode),
        ("tail_mode", Kind::TailMode),
        ("clean_stop", Kind::CleanStop),
    ];
    let trial = |(name, kind)| {
        let name = format!("storage::damage_table::{name}");
        test_if(&name, &[Need::Program("gcc")], async move || run(kind).await)
    };
    kinds.map(trial).into()
}

/// Fails if a cell has another outcome than expected, or if it loses a message.
async fn run(kind: Kind) -> Result<(), Failed> {
    let faults = data()?;
    let mut cluster = TestCluster::wrapped(options(3), preloading(&faults)?, only(Service::Chat))?;
    let mode = if kind == Kind::SledMode { "--commit=sled" } else { "--commit=tail" };
    cluster.set_flags(&[mode, "--snapshot-every=50"]);
    cluster.expect_faults();
    // The first stop puts commits into sled, and the second run leaves others in the tail.
    let mut writer = ChatWriter::new(&cluster);
    fill(&mut cluster, &mut writer, true).await?;
    fill(&mut cluster, &mut writer, kind == Kind::CleanStop).await?;
    drop(writer);
    let intact = data()?;
    for node in MEMBERS {
        copy(&cluster.store(node), &intact.path().join(node.0.to_string()))?;
    }

    let row = |(file, outcomes): (_, [_; 5])| {
        COLUMNS.into_iter().zip(outcomes).map(move |(damage, outcome)| (file, damage, outcome))
    };
    let (first, step) = if scale::soak() { (0, 1) } else { (2 * kind as usize, SAMPLE_STEP) };
    let mut failures = Vec::new();
    for (file, damage, expected) in table(kind).into_iter().flat_map(row).skip(first).step_by(step)
    {
        for node in MEMBERS {
            copy(&intact.path().join(node.0.to_string()), &cluster.store(node))?;
            apply(damage, &newest_file(&cluster.store(node).join(file))?, node)?;
        }
        match outcome(&mut cluster, &faults.path().join("faults.so")).await {
            Ok(outcome) if outcome == expected => (),
            other => {
                failures.push(format!("{file}, {damage:?}: {other:?} instead of {expected:?}"))
            }
        }
        cluster.kill_all(&MEMBERS);
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n").into()) }
}

/// Starts the nodes, sends half of the messages in one commit each, and stops or kills the nodes.
async fn fill(
    cluster: &mut TestCluster,
    writer: &mut ChatWriter,
    is_clean: bool,
) -> Result<(), Failed> {
    cluster.up().await?;
    cluster.wait_for_id().await?;
    for _ in 0..MESSAGES / 2 {
        writer.say(1, MESSAGE_BYTES).await?;
        cluster.ready(TIMEOUT).await?;
    }
    if is_clean {
        MEMBERS.into_iter().for_each(|node| cluster.terminate(node));
        return until("the nodes have exited", async || Ok(cluster.alive().is_empty())).await;
    }
    // Lets the idle nodes raise their high-water marks, without which a lost end goes unnoticed.
    tokio::time::sleep(std::time::Duration::from_millis(2500)).await;
    cluster.kill_all(&MEMBERS);
    Ok(())
}

fn copy(from: &Path, to: &Path) -> Result<(), Failed> {
    if to.exists() {
        fs::remove_dir_all(to)?;
    }
    command("cp", "-a --sparse=always").args([from, to]).run()?.success().map(drop)
}

/// Returns the last of the files whose paths begin like this.
fn newest_file(prefix: &Path) -> Result<PathBuf, Failed> {
    let has_prefix =
        |path: &PathBuf| path.to_string_lossy().starts_with(&*prefix.to_string_lossy());
    let files = entries(prefix.parent().ok_or("no directory")?)?;
    files.into_iter().filter(has_prefix).max().ok_or_else(|| format!("no {prefix:?}").into())
}

/// Returns the number and the offset of the last copy of each intact message.
fn messages(content: &[u8]) -> Vec<(u64, usize)> {
    let find = |number| {
        let text = format!("{:x<MESSAGE_BYTES$}", format!("{number} "));
        let mut copies = memchr::memmem::rfind_iter(content, &text);
        // Message 13 ends like message 3 if the byte after it happens to be an `x`.
        Some((number, copies.find(|at| !content[at - 1].is_ascii_digit())?))
    };
    (0..MESSAGES).filter_map(find).collect()
}

/// Damages a file: at another message on each node, or near its beginning if it has no messages.
fn apply(damage: Damage, path: &Path, node: NodeId) -> Result<(), Failed> {
    let mut content = fs::read(path)?;
    let held = messages(&content);
    let at = held.get((usize::from(node.0) + 1) * held.len() / 5).map_or(12, |(_, at)| at + 10);
    let used = content.iter().rposition(|byte| *byte != 0).unwrap_or(0);
    let block = content.chunks_mut(BLOCK_BYTES).nth(at / BLOCK_BYTES).ok_or("an empty file")?;
    match damage {
        Damage::FlippedBit => block[at % BLOCK_BYTES] ^= 1,
        Damage::ZeroedBlock => block.fill(0),
        Damage::Unreadable => {
            block.fill(0);
            block[..BAD_SECTOR.len()].copy_from_slice(BAD_SECTOR);
        }
        Damage::Truncated => content.truncate(used / 3),
        Damage::Deleted => return Ok(fs::remove_file(path)?),
    }
    Ok(fs::write(path, content)?)
}

/// The numbers of the intact messages in a file, or in all files of a directory.
fn surviving(path: &Path) -> Result<BTreeSet<u64>, Failed> {
    if !path.is_dir() {
        return Ok(messages(&fs::read(path)?).into_iter().map(|(number, _)| number).collect());
    }
    let mut numbers = BTreeSet::new();
    for entry in entries(path)? {
        numbers.extend(surviving(&entry)?);
    }
    Ok(numbers)
}

/// Starts the nodes, and takes a backup unless they heal. `library` makes bad sectors unreadable.
async fn outcome(cluster: &mut TestCluster, library: &Path) -> Result<Outcome, Failed> {
    cluster.start_all()?;
    // A cluster whose nodes have all exited counts as ready, too.
    if cluster.ready(TIMEOUT).await.is_ok() && cluster.alive() == MEMBERS {
        let chat = cluster.command("chat --name=ann --wait=60s").run_with("later\n")?;
        if chat.status != exit::DISK {
            let held = messages(chat.success()?.as_bytes()).len() as u64;
            if held != MESSAGES || cluster.alive() != MEMBERS {
                return Err(format!("{:?} run, and hold {held} messages", cluster.alive()).into());
            }
            return Ok(Heals);
        }
        // The nodes run, but report that a part of the history is lost.
        cluster.kill_all(&MEMBERS);
    } else {
        until("all nodes have refused", async || Ok(cluster.alive().is_empty())).await?;
        for node in MEMBERS {
            let status = cluster.ended(node).and_then(|status| status.code());
            assert_eq!(status, Some(exit::DISK), "{}", cluster.log(node));
        }
    }
    let mut expected = BTreeSet::new();
    for node in MEMBERS {
        expected.extend(surviving(&cluster.store(node))?);
    }
    let folder = data()?;
    let backup = folder.path().join("backup");
    let stores = "--from-store node-0 --from-store node-1 --from-store node-2";
    let mut command = cluster.command(&format!("backup {stores} --accept-loss"));
    command.arg("--to").arg(&backup).env("LD_PRELOAD", library).run()?.success()?;
    let lacking = &expected - &surviving(&backup)?;
    if lacking.is_empty() {
        Ok(Backup)
    } else {
        Err(format!("the backup lacks {lacking:?}").into())
    }
}
