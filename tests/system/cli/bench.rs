//! Tests of `indelible bench`.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;
use serde_json::Value;

use crate::support::processes::Process;
use crate::support::{Run, TestCluster, data, entries, exit, indelible, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("cli::bench::a_client_has_many_requests_in_flight", depth),
        test("cli::bench::a_local_cluster_uses_the_commit_mode", commit_mode),
        test("cli::bench::a_restart_is_measured_and_checked", restart),
        test("cli::bench::a_restart_fails_if_messages_are_lost", lost_store),
        test("cli::bench::a_fixed_rate_sends_each_due_request_once", fixed_rate),
        test("cli::bench::progress_has_a_timestamped_line_for_each_interval", intervals),
        test("cli::bench::locks_are_unique_and_a_conflict_is_an_error", locks),
        test("cli::bench::a_huge_load_is_rejected_or_bounded", huge_load),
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
        ("--progress --interval=0s", "must be at least 1ms"),
        ("--interval=10ms", "--progress"),
        ("--depth=2 --locks", "--depth must be 1 with --locks"),
        ("--restart=all", "--local"),
        ("--local=1 --restart=follower", "has no follower"),
        ("--local=1 --restart=all --down=5s", "must be shorter than --seconds 5"),
        ("--local=1 --restart=all --size=15", "must be at least 16"),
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
    assert_eq!(result["directory"].as_str(), folder.path().canonicalize()?.to_str());
    assert!(result["version"] == env!("CARGO_PKG_VERSION") && result["file_system"].is_string());
    Ok(())
}

/// Fails if the wrong nodes are killed, if a field of the nodes' logs or one of their metrics is
/// renamed, or if the check of the logs skips messages.
async fn restart() -> Result<(), Failed> {
    let folder = data()?;
    let mut bench = indelible("bench --local=3 --restart=all --down=300ms --seconds=3 --json");
    let result = bench.arg("--clients=2").current_dir(&folder).run()?.prints(0, "")?.json();
    let restart = &result["restart"];
    let number = |value: &Value| value.as_u64().ok_or_else(|| format!("incomplete: {result}"));
    assert!(number(&restart["verified"])? >= number(&result["acknowledged"])?, "{result}");
    assert!(number(&result["commit_mean_us"])? > 0, "{result}");
    let nodes = restart["nodes"].as_array().ok_or("no nodes")?;
    assert_eq!(Vec::from_iter(nodes.iter().map(|it| &it["node"])), [0, 1, 2]);
    for node in nodes {
        assert!(number(&node["records"])? > 0 && node["needed_snapshot"] == false, "{result}");
        assert!(number(&node["caught_up_us"])? >= number(&node["serving_us"])?, "{result}");
    }
    assert!(number(&restart["longest_pause_us"])? > 0, "{result}");
    Ok(())
}

/// Replaces the store of the only node while it is down. Fails if `bench` does not read the log.
async fn lost_store() -> Result<(), Failed> {
    let folder = data()?;
    let errors = folder.path().join("errors");
    let mut bench = indelible("bench --local=1 --restart=all --down=2s --seconds=3 --clients=1");
    bench.current_dir(&folder).stdout(Stdio::null()).stderr(File::create(&errors)?);
    let mut bench = bench.start()?;
    let parent = Process::of(bench.id()).ok_or("the benchmark has ended")?;
    let node = until("the node runs", async || Ok(parent.descendants().pop())).await?;
    until("the node is killed", async || Ok(!node.is_alive())).await?;
    parent.pause().await?;
    let run = entries(&folder.path().join("data"))?.pop().ok_or("no directory")?;
    fs::remove_dir_all(run.join("node-0"))?;
    let mut format = indelible("format -f cluster.toml --id 0 --store node-0 --ballast 0");
    format.current_dir(run).run()?.success()?;
    parent.signal(Signal::CONT);
    let status = bench.ended().await?;
    let errors = fs::read_to_string(errors)?;
    assert!(status.code() == Some(1) && errors.contains("lost and 0 duplicated"), "{errors}");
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

/// Fails if `--interval` is ignored, if `rate` is a count instead of a rate, if the shorter last
/// interval is missing or has the wrong length, or if a line has no clock time.
async fn intervals() -> Result<(), Failed> {
    let cluster = TestCluster::chat_alone(1, &[]).await?;
    let before = SystemTime::now();
    let mut bench = cluster.command("bench --seconds=2 --progress --interval=600ms --json");
    let out = bench.run()?.success()?;
    let objects = out.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
    let (_result, intervals) = objects.split_last().ok_or("no output")?;
    let seconds = Vec::from_iter(intervals.iter().map(|it| it["second"].to_string()));
    assert_eq!(seconds, ["0.6", "1.2", "1.8", "2"]);

    let rates = intervals.iter().filter_map(|it| it["rate"].as_f64());
    let replies = Vec::from_iter(rates.zip([0.6, 0.6, 0.6, 0.2]).map(|(rate, time)| rate * time));
    assert!(replies.iter().all(|count| (count - count.round()).abs() < 1e-6), "{out}");
    assert!(replies.iter().any(|count| *count > 0.0), "{out}");

    let time = |it: &Value| humantime::parse_rfc3339(it["timestamp"].as_str().unwrap_or_default());
    let times = objects.iter().map(time).collect::<Result<Vec<_>, _>>()?;
    assert!(times.iter().all(|time| (before..=SystemTime::now()).contains(time)), "{out}");
    assert_eq!(times[3].duration_since(times[0])?, Duration::from_millis(1400));
    Ok(())
}

/// Fails if `bench` uses the lock names of an application or of a concurrent run, or if it silently
/// drops a client whose lock is taken.
async fn locks() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    cluster.command("lock 0 --ttl=5m").run()?.success()?;
    let mut endless = cluster.command("bench --locks --clients=2 --seconds=600");
    let mut endless = endless.stderr(File::create(cluster.path("error"))?).start()?;
    let name = until("the benchmark holds a lock", async || {
        let held = cluster.command("lock ls").run()?.success()?;
        Ok(held.split_whitespace().find(|word| word.starts_with("bench-")).map(str::to_owned))
    })
    .await?;
    let mut other = cluster.command("bench --locks --clients=2 --seconds=1");
    other.run()?.prints(0, "locked and unlocked")?;
    assert!(endless.is_alive());

    cluster.command(&format!("lock {name} --ttl=5m")).run()?.success()?;
    assert_eq!(endless.ended().await?.code(), Some(exit::BUSY));
    let error = fs::read_to_string(cluster.path("error"))?;
    assert!(error.contains(&format!("lock {name} is in use")), "{error}");
    Ok(())
}

/// Fails if a mistyped number is allocated before it is checked, if `--rate` queues 256 large
/// messages for each client, or if that limit also applies to small messages or to `--depth`.
async fn huge_load() -> Result<(), Failed> {
    let cluster = TestCluster::chat_alone(1, &[]).await?;
    for command in ["bench", "bench --local=1", "chat --batch=1"] {
        for (flag, why) in [("--size", "bytes is too long"), ("--clients", "the limit is 65535")] {
            let mut huge = cluster.command(&format!("{command} {flag}=99999999999"));
            huge.run()?.fails(exit::USAGE, why)?;
        }
    }
    for (flags, depth) in [("--size=65536", 32), ("--size=65536 --depth=99", 99), ("", 256)] {
        let mut bench =
            cluster.command(&format!("bench --rate=20 --seconds=1 --json --yes {flags}"));
        assert_eq!(bench.run()?.json()["depth"], depth, "{flags}");
    }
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
