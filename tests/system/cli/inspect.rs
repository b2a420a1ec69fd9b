//! Tests of `indelible inspect`.

use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use crate::support::{Run, TestCluster, exit, test};

pub(crate) fn tests() -> Vec<Trial> {
    vec![test("cli::inspect::votes_are_shown_with_their_commands", votes)]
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
    for part in ["Promised ", "-- fsync\n", " slot 0 [", ": one]\n", " slot 2 [", ": two]\n"] {
        (_, rest) = rest.split_once(part).ok_or_else(|| format!("no {part:?} in\n{records}"))?;
    }
    let objects = inspect("--records --json")?.success()?;
    assert_eq!(
        objects.matches(r#""ends_commit":true"#).count(),
        records.matches("-- fsync").count()
    );
    inspect("--records --held")?.fails(exit::USAGE, "cannot be used with").map(drop)
}
