//! Counts the instructions of one-shot commands, from the start of the process to its exit.

use indelible::Cluster;
use indelible::internals::tools::local::LocalCluster;

use crate::support::{self, Outcome, TIMEOUT};
use crate::{Count, callgrind};

/// The count depends a little on the environment, and on the member that the command tries first.
const TOLERANCE: f64 = 0.15;

/// The names of the counts, each with its command line. The put stores the key for the get.
const COMMANDS: [(&str, &str); 3] = [
    ("one-shot/put", "kv put color blue"),
    ("one-shot/get", "kv get color"),
    ("one-shot/lock-ls", "lock ls"),
];

/// Counts the commands whose names contain `part`.
pub(crate) async fn count(part: &str) -> Outcome<Vec<Count>> {
    if !COMMANDS.iter().any(|(name, _)| name.contains(part)) {
        return Ok(Vec::new());
    }
    let mut cluster = LocalCluster::format_as(support::options(1), Cluster::with_all_services)?;
    cluster.start_all()?;
    cluster.ready(TIMEOUT).await?;
    let mut counts = Vec::new();
    for (name, line) in COMMANDS {
        let mut valgrind = callgrind::command("/dev/null".as_ref());
        valgrind.arg(support::program()).args(line.split(' '));
        let instructions = callgrind::collect(valgrind.arg("-f").arg(cluster.cluster_file()))?;
        counts.push(Count { name: name.to_owned(), instructions, tolerance: TOLERANCE, slack: 0 });
    }
    counts.retain(|count| count.name.contains(part));
    Ok(counts)
}
