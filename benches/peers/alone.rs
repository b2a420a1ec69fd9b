//! The parts that compare Indelible with itself. The load is that of `indelible bench`, through the
//! client library.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;
use tokio::time::sleep;

use super::ours::{self, Ours};
use super::report::median;
use super::servers::{self, Layout, Server, memory_mb};
use super::{Options, Outcome};

/// A cluster of three in a folder of its own.
struct Alone {
    ours: Ours,
    _folder: TempDir,
}

/// The rate of a load, and its median latency in milliseconds.
type Measurement = (f64, f64);

impl Alone {
    /// Starts nodes whose syncs are delayed by these numbers of microseconds.
    async fn start(program: &Path, sync_us: [u64; 3]) -> Outcome<Alone> {
        let folder = servers::folder()?;
        let library = std::path::absolute(folder.path().join("slow_sync.so"))?;
        if sync_us != [0; 3] {
            let source = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/peers/slow_sync.c");
            let mut compile = Command::new("cc");
            servers::output(compile.args(["-shared", "-fPIC", "-o"]).arg(&library).arg(source))?;
        }
        let slow = |node: usize, command: &mut Command| {
            if sync_us[node] > 0 {
                command.env("LD_PRELOAD", &library).env("SYNC_US", sync_us[node].to_string());
            }
        };
        let ours = ours::start("indelible", program, folder.path(), Layout::THREE, slow).await?;
        Ok(Alone { ours, _folder: folder })
    }

    fn bench(&self, flags: &str, seconds: u64) -> Outcome<Measurement> {
        let mut command = self.ours.command("bench");
        command.args(flags.split(' ')).arg("--json").arg(format!("--seconds={seconds}"));
        // Unlike the flag, the variable also works with the previous release.
        command.env("INDELIBLE_YES", "1");
        let result: Value = serde_json::from_slice(&servers::output(&mut command)?)?;
        let measurement = result["rate"].as_f64().zip(result["p50_us"].as_f64());
        let (rate, p50_us) = measurement.ok_or_else(|| format!("`bench` printed {result}"))?;
        Ok((rate, p50_us / 1e3))
    }
}

/// Measures some cases in turn, round after round. Prints and returns their medians.
async fn in_turn<const N: usize>(
    options: &Options,
    names: [&str; N],
    mut measure: impl AsyncFnMut(usize, u64) -> Outcome<Measurement>,
) -> Outcome<[Measurement; N]> {
    let mut rounds = [const { Vec::new() }; N];
    for _ in 0..options.rounds {
        for (case, measurement) in rounds.iter_mut().enumerate() {
            measurement.push(measure(case, options.plan.measure.as_secs().max(1)).await?);
        }
    }
    let medians = rounds.map(|measurement| {
        (median(measurement.iter().map(|it| it.0)), median(measurement.iter().map(|it| it.1)))
    });
    for (name, (rate, p50_ms)) in names.iter().zip(medians) {
        println!("{name:<44} {rate:>9.0}/s  p50 {p50_ms:.2} ms");
    }
    Ok(medians)
}

pub(crate) async fn slow_disks(options: &Options) -> Outcome<()> {
    let program = ours::program();
    let healthy = Alone::start(&program, [0; 3]).await?;
    let one = Alone::start(&program, [80_000, 0, 0]).await?;
    let all = Alone::start(&program, [4000; 3]).await?;
    let names = [
        "healthy, 2 clients",
        "leader's syncs + 80 ms, its first second",
        "all syncs + 4 ms, 1 client",
        "all syncs + 4 ms, 64 clients",
    ];
    let [usual, slow, single, many] = in_turn(options, names, async |case, seconds| match case {
        0 => healthy.bench("--clients=2", seconds),
        1 => {
            if one.ours.leader().await? != 0 {
                servers::output(one.ours.command("handover").arg("--to=0"))?;
            }
            // In a longer run, a leader with a slow disk would hand over.
            one.bench("--clients=2", 1)
        }
        2 => all.bench("--clients=1", seconds),
        _ => all.bench("--clients=64", seconds),
    })
    .await?;
    println!("slow leader / healthy: {:.2} (goal: at most 3)", slow.1 / usual.1);
    println!("64 clients / 1 client: {:.2} (goal: at most 1.6)", many.1 / single.1);
    Ok(())
}

pub(crate) async fn depth(options: &Options) -> Outcome<()> {
    let alone = Alone::start(&ours::program(), [0; 3]).await?;
    let names = ["1 client, depth 256", "64 clients"];
    let flags = ["--clients=1 --depth=256", "--clients=64"];
    let [deep, wide] =
        in_turn(options, names, async |case, seconds| alone.bench(flags[case], seconds)).await?;
    println!("ratio: {:.2}", deep.0 / wide.0);
    Ok(())
}

pub(crate) async fn readers(options: &Options) -> Outcome<()> {
    let names = ["16 writers", "16 writers, 100 `chat --follow`"];
    let [without, with] = in_turn(options, names, async |case, seconds| {
        let alone = Alone::start(&ours::program(), [0; 3]).await?;
        let follow = |_| {
            let mut command = alone.ours.command("chat");
            command.arg("--follow").stdin(Stdio::null()).stdout(Stdio::null());
            Server::spawn(command)
        };
        let mut readers = (0..case * 100).map(follow).collect::<Outcome<Vec<_>>>()?;
        sleep(Duration::from_secs(1)).await;
        let measurement = alone.bench("--clients=16", seconds)?;
        if readers.iter_mut().all(Server::runs) {
            Ok(measurement)
        } else {
            Err("a reader ended".into())
        }
    })
    .await?;
    println!("ratio: {:.2} (goal: 0.5)", with.0 / without.0);
    Ok(())
}

pub(crate) async fn steady() -> Outcome<()> {
    const LOADS: [&str; 4] = [
        "--clients=256",
        "--clients=16 --size=4096",
        "--clients=1 --depth=256",
        "--clients=16 --size=65536",
    ];
    let alone = Alone::start(&ours::program(), [0; 3]).await?;
    let ballot = async || Outcome::Ok(alone.ours.status(0).await?.ballot.ok_or("no view")?);
    let (first, began) = (ballot().await?, Instant::now());
    // The last load writes gigabytes, so its turns are short.
    let turns = LOADS.into_iter().zip([25, 10, 15, 4]).cycle();
    for (flags, seconds) in turns.take_while(|_| began.elapsed() < Duration::from_secs(600)) {
        let (rate, _) = alone.bench(flags, seconds)?;
        let (ballot, mb) = (ballot().await?, memory_mb(&servers::ids(&alone.ours.servers)));
        println!("{flags:<26} {rate:>7.0}/s, {mb} MB, ballot {ballot}");
    }
    println!("the ballot was {first}, and is {} (goal: the same)", ballot().await?);
    Ok(())
}
