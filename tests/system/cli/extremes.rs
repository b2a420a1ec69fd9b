//! Tests a node with its numeric flags at zero and at their maximum.

use indelible::cluster::Cluster;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use crate::support::exit::USAGE;
use crate::support::{Run, TestCluster, final_checks, options, test};

pub(crate) fn tests() -> Vec<Trial> {
    vec![test("cli::extremes::extreme_flag_values_do_not_crash_a_node", flags)]
}

/// Each flag with the lowest value that it accepts.
const LOWEST: [(&str, u64); 7] = [
    ("snapshot-every", 1),
    ("margin-slots", 0),
    ("log-bytes", 1 << 20),
    ("min-free", 0),
    ("witness-log-limit", 0),
    ("clients-per-address", 0),
    ("drop-seed", 0),
];

/// Fails if a value that the parser accepts makes a node panic, or if it accepts a lower one.
async fn flags() -> Result<(), Failed> {
    let lowest = LOWEST.map(|(flag, value)| format!("--{flag}={value}"));
    let highest = LOWEST.map(|(flag, _)| format!("--{flag}={}", u64::MAX));
    // With `--clients-per-address=0`, a node takes only clients at the loopback address.
    let mut cluster = TestCluster::plaintext(options(1), Cluster::with_all_services)?;
    for flags in [lowest, highest] {
        cluster.set_flags(&flags.each_ref().map(String::as_str));
        cluster.up().await?;
        let sent = cluster.command("chat --name=ann").run_with("a\nb\nc\n")?;
        // No disk has the highest --min-free, so a node with that refuses lines.
        assert!(sent.status == 0 || sent.err.contains("almost full"), "{}", sent.err);
        final_checks::verify(&cluster.cluster_file())?;
        cluster.shut_down(NodeId(0)).await?;
    }
    for (flag, value) in LOWEST.into_iter().filter(|(_, value)| *value > 0) {
        let flag = format!("--{flag}={}", value - 1);
        cluster.node(NodeId(0), &flag).run()?.fails(USAGE, "is not in")?;
    }
    Ok(())
}
