//! Tests of `indelible bench`.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use serde_json::Value;

use crate::support::processes::Process;
use crate::support::{Run, TestCluster, data, exit, indelible, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("cli::bench::a_client_has_many_requests_in_flight", depth),
        test("cli::bench::a_local_cluster_uses_the_commit_mode", commit_mode),
        test("cli::bench::a_fixed_rate_sends_each_due_request_once", fixed_rate),
        test("cli::bench::a_lasting_outage_fails_a_closed_loop", || outage("", 2..=2)),
        // Of the 1,100 requests, more than the two in flight are due during the outage.
        test("cli::bench::a_lasting_outage_counts_all_due_requests", || {
            outage("--rate=200 --depth=1", 3..=1100)
        }),
    ]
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
        ("--rate=0", "0 is not in 1..=1000000"),
        ("--depth=2 --locks", "--depth must be 1 with --locks"),
    ] {
        cluster.command(&format!("bench {flags}")).run()?.fails(exit::USAGE, why)?;
    }
    Ok(())
}

/// Fails if the variable does not reach the nodes, or if the result does not name the cluster.
async fn commit_mode() -> Result<(), Failed> {
    let folder = data()?;
    let result = folder.path().join("result");
    let mut bench = indelible("bench --local=1 --clients=1 --seconds=2 --json --data");
    bench.arg(folder.path()).env("INDELIBLE_COMMIT", "sled").stdout(File::create(&result)?);
    let mut bench = bench.start()?;
    let parent = Process::of(bench.id()).ok_or("the benchmark has ended")?;
    until("a node runs in sled mode", async || {
        let mut arguments = parent.descendants().into_iter().flat_map(Process::arguments);
        Ok(arguments.any(|it| it == "--commit=sled"))
    })
    .await?;
    assert!(bench.ended().await?.success());
    let result: Value = serde_json::from_slice(&fs::read(result)?)?;
    assert!(result["nodes"] == 1 && result["commit"] == "sled", "{result}");
    Ok(())
}

/// Fails if each client sends at the whole rate, or if requests in flight at the end count as
/// unanswered. With the warm-up, 22 requests are due.
async fn fixed_rate() -> Result<(), Failed> {
    let cluster = TestCluster::chat_alone(1, &[]).await?;
    let mut bench = cluster.command("bench --rate=10 --seconds=2 --clients=3 --progress");
    let out = bench.run()?.prints(0, "\nsecond 2: ")?.out;
    assert!(out.lines().count() == 3 && !out.contains("unanswered"), "{out}");
    assert_eq!(cluster.send("end\n")?.matches(" seq ").count(), 22);
    Ok(())
}

/// Kills the only node during a run. Fails if `bench` succeeds, omits the seconds of the outage, or
/// leaves the waiting requests out of its result.
async fn outage(flags: &str, unanswered: std::ops::RangeInclusive<u64>) -> Result<(), Failed> {
    let mut cluster = TestCluster::chat_alone(1, &[]).await?;
    let mut bench = cluster.command(&format!("bench --clients=2 --progress --json {flags}"));
    let mut bench = bench.stdout(Stdio::piped()).stderr(Stdio::null()).start()?;
    let mut objects = Vec::new();
    for line in BufReader::new(bench.stdout.take().ok_or("a pipe")?).lines() {
        let object: Value = serde_json::from_str(&line?)?;
        if object["rate"] != 0 {
            cluster.kill(NodeId(0));
        }
        objects.push(object);
    }
    assert_eq!(bench.ended().await?.code(), Some(exit::UNAVAILABLE));
    let [_, _, _, _, last_second, result] = &objects[..] else {
        return Err(format!("expected five seconds and a result: {objects:?}").into());
    };
    assert!(last_second["rate"] == 0 && last_second["max_us"].is_null(), "{last_second}");
    let field = |name| result[name].as_u64().ok_or_else(|| format!("no {name}: {result}"));
    assert!(unanswered.contains(&field("unanswered")?), "{result}");
    assert!((1..=field("max_us")?).contains(&field("unanswered_wait_us")?), "{result}");
    Ok(())
}
