//! Tests of `indelible inspect`.

use std::fs;
use std::path::Path;

use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use crate::support::{Output, Run, TestCluster, exit, test};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("cli::inspect::votes_are_shown_with_their_commands", votes),
        test("cli::inspect::records_need_only_the_log", only_the_log),
        test("cli::inspect::records_around_a_corrupted_vote_are_printed", corrupted_tail),
        test("cli::inspect::records_before_corruption_in_sled_are_printed", corrupted_sled),
    ]
}

const NODE: NodeId = NodeId(0);

/// The line that stands for unreadable commits.
const GAP: &str = "-- corrupted or missing commits\n";

/// The messages of [`stopped_node`]. Each has a commit of its own.
const MESSAGES: [&str; 3] = ["first-message", "second-message", "third-message"];

/// Returns a cluster whose only node was killed after it had decided [`MESSAGES`].
async fn stopped_node(flags: &[&str]) -> Result<TestCluster, Failed> {
    let mut cluster = TestCluster::chat_alone(1, flags).await?;
    for message in MESSAGES {
        cluster.send(&format!("{message}\n"))?;
    }
    cluster.kill(NODE);
    Ok(cluster)
}

fn records(cluster: &TestCluster) -> Result<Output, Failed> {
    cluster.offline("inspect --records node-0").run()
}

/// Changes one byte in each occurrence of `text` in a file.
fn corrupt(file: &Path, text: &str) -> Result<(), Failed> {
    let mut bytes = fs::read(file)?;
    let places = Vec::from_iter(memchr::memmem::find_iter(&bytes, text));
    assert!(!places.is_empty(), "{} does not contain {text}", file.display());
    places.into_iter().for_each(|at| bytes[at] ^= 1);
    Ok(fs::write(file, bytes)?)
}

/// Fails if a missing or corrupted file beside the log hides the records.
async fn only_the_log() -> Result<(), Failed> {
    let cluster = stopped_node(&[]).await?;
    let (intact, store) = (records(&cluster)?.success()?, cluster.store(NODE));
    fs::remove_dir_all(store.join("archive"))?;
    assert_eq!(records(&cluster)?.success()?, intact);
    fs::remove_file(store.join("high-water"))?;
    assert_eq!(records(&cluster)?.fails(exit::DISK, "is missing")?.out, intact);
    // In tail mode, sled has only the pointer to the tail.
    fs::remove_dir_all(store.join("log"))?;
    assert_eq!(records(&cluster)?.fails(exit::DISK, "is missing")?.out, intact);
    Ok(())
}

/// Fails if a bad byte hides an intact commit or is not reported, or if the records of a repair,
/// such as `Lost below 0`, are printed.
async fn corrupted_tail() -> Result<(), Failed> {
    // The empty slot keeps the later votes undecided, so that their loss cannot be repaired.
    let mut undecided = TestCluster::chat_alone(1, &["--leave-slot-empty=1"]).await?;
    for message in MESSAGES {
        undecided.command("chat --wait=2s").run_with(format!("{message}\n"))?;
    }
    undecided.kill(NODE);
    let decided = stopped_node(&[]).await?;
    for (cluster, why) in [(undecided, "the store is corrupted"), (decided, "already decided")] {
        let intact = records(&cluster)?.success()?;
        corrupt(&cluster.store(NODE).join("tail"), MESSAGES[1])?;
        let commits = intact.split_inclusive("-- commit\n");
        let expected =
            commits.map(|commit| if commit.contains(MESSAGES[1]) { GAP } else { commit });
        let expected = String::from_iter(expected);
        assert!(expected.contains(GAP) && expected.contains(MESSAGES[2]), "{expected}");
        assert_eq!(records(&cluster)?.fails(exit::DISK, why)?.out, expected);
        let json = cluster.offline("inspect --records --json node-0").run()?;
        assert_eq!(json.fails(exit::DISK, why)?.out.matches(r#""follows_gap":true"#).count(), 1);
    }
    Ok(())
}

/// Fails if sled's error hides the commits before a bad byte. After the restart, sled has an index
/// that points to the corrupted page.
async fn corrupted_sled() -> Result<(), Failed> {
    let mut cluster = stopped_node(&["--commit=sled"]).await?;
    cluster.restart(&[NODE]).await?;
    cluster.shut_down(NODE).await?;
    let intact = records(&cluster)?.success()?;
    corrupt(&cluster.store(NODE).join("log/db"), MESSAGES[2])?;
    let out = records(&cluster)?.fails(exit::DISK, "is corrupted")?.out;
    let before_gap = out.split(GAP).next().unwrap_or_default();
    assert!(before_gap.contains(MESSAGES[1]) && intact.starts_with(before_gap), "{out}");
    Ok(())
}

/// Fails if the summary or `--records` does not decode a vote, or prints the records out of order.
async fn votes() -> Result<(), Failed> {
    // The empty slot keeps the second message undecided.
    let mut cluster = TestCluster::chat_alone(1, &["--leave-slot-empty=1"]).await?;
    cluster.expect_faults();
    cluster.send("one\n")?;
    cluster.command("chat --wait=2s").run_with("two\n")?;
    cluster.shut_down(NodeId(0)).await?;
    let inspect = |flags: &str| cluster.offline(&format!("inspect node-0 {flags}")).run();

    inspect("")?.prints(0, ": two\nhole       1\n")?;
    let records = inspect("--records")?.success()?;
    let mut rest = records.as_str();
    for part in ["Promised ", "-- commit\n", " slot 0 [", ": one]\n", " slot 2 [", ": two]\n"] {
        (_, rest) = rest.split_once(part).ok_or_else(|| format!("no {part:?} in\n{records}"))?;
    }
    let objects = inspect("--records --json")?.success()?;
    assert_eq!(
        objects.matches(r#""ends_commit":true"#).count(),
        records.matches("-- commit").count()
    );
    inspect("--records --held")?.fails(exit::USAGE, "cannot be used with").map(drop)
}
