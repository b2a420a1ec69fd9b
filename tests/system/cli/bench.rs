//! Tests of `indelible bench`.

use libtest_mimic::{Failed, Trial};

use crate::support::{Run, TestCluster, exit, test};

pub(crate) fn tests() -> Vec<Trial> {
    vec![test("cli::bench::a_client_has_many_requests_in_flight", depth)]
}

/// Fails if `--depth` is ignored. By Little's law, the rate times the mean latency is the number of
/// requests in flight, on any machine. With one in flight, the median gives at most 2.
async fn depth() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    let result = cluster.command("bench --clients=1 --depth=256 --seconds=1 --json").run()?.json();
    let field = |name| result[name].as_f64().ok_or_else(|| format!("no {name}: {result}"));
    assert!(field("rate")? * field("p50_us")? / 1e6 > 4.0, "{result}");
    for (flags, why) in [
        ("--depth=0", "must be between 1 and 256"),
        ("--depth=257", "must be between 1 and 256"),
        ("--depth=2 --locks", "--depth must be 1 with --locks"),
    ] {
        cluster.command(&format!("bench {flags}")).run()?.fails(exit::USAGE, why)?;
    }
    Ok(())
}
