//! A benchmark of nodes with a CPU limit, under more load than they can serve.

mod gateway;

use std::process::Stdio;

use indelible::cluster::Cluster;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Measurement, Trial};

use crate::support::cpu_limit::CpuLimit;
use crate::support::{Child, Run, TestCluster, block_on, exit, options, until};

const NODES: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// The number of clients that saturate the nodes, with 256 writes in flight each.
const CLIENTS_AT_CAPACITY: u32 = 4;

const LOCK_HOLDERS: usize = 3;

pub(crate) fn tests() -> Vec<Trial> {
    let native = Trial::bench("consensus::overload::writers_beside_lock_holders", |is_test| {
        if is_test {
            // Only checks that the benchmark runs, because its results depend on the machine.
            return block_on(measure(1000, &[1], 1)).map(|()| None);
        }
        for millicores in [200, 100] {
            block_on(measure(millicores, &[1, 4, 10], 20))?;
        }
        Ok(Some(Measurement { avg: 0, variance: 0 }))
    });
    [native].into_iter().chain(gateway::trials()).collect()
}

/// Prints the throughput, the step-downs and the lost locks at each multiple of the capacity.
async fn measure(millicores: u32, loads: &[u32], seconds: u32) -> Result<(), Failed> {
    let mut cluster = TestCluster::plaintext(options(3), Cluster::with_all_services)?;
    cluster.expect_faults();
    cluster.up().await?;
    let mut holders = Vec::new();
    for number in 0..LOCK_HOLDERS {
        holders.push(hold(&cluster, &format!("lock-{number}")).await?);
    }
    let process_ids = NODES.iter().filter_map(|node| cluster.process_id(*node));
    let _limit = CpuLimit::start(process_ids, millicores);
    let mut peak: f64 = 0.0;
    for load in loads {
        let step_downs_before = step_downs(&cluster);
        let clients = load * CLIENTS_AT_CAPACITY;
        let flags = format!("--size=256 --depth=256 --clients={clients} --seconds={seconds}");
        let rate = write_rate(&cluster, &flags).await?;
        peak = peak.max(rate);
        holders.retain_mut(Child::is_alive);
        eprintln!(
            "{millicores}m, load {load}x: {rate:.0} writes/s ({:.2} of the peak), {} step-downs, \
             {} of {LOCK_HOLDERS} locks still held",
            rate / peak,
            step_downs(&cluster) - step_downs_before,
            holders.len(),
        );
    }
    for mut holder in holders {
        drop(holder.stdin.take());
        holder.ended().await?;
    }
    Ok(())
}

/// Runs `indelible bench` with these flags, and returns its writes per second.
async fn write_rate(cluster: &TestCluster, flags: &str) -> Result<f64, Failed> {
    let bench = cluster.command(&format!("bench --yes --json {flags}")).run_async().await?;
    match bench.status {
        // No write was acknowledged in time.
        exit::UNAVAILABLE => Ok(0.0),
        _ => Ok(bench.json()["rate"].as_f64().ok_or(bench.err)?),
    }
}

/// Starts a process that holds a lock with the default time to live, and exits if it loses it.
async fn hold(cluster: &TestCluster, name: &str) -> Result<Child, Failed> {
    let mut lock = cluster.command(&format!("lock {name}"));
    lock.args(["--", "tee", name]).stdin(Stdio::piped());
    let holder = lock.start()?;
    until("the lock is held", async || Ok(cluster.path(name).exists())).await?;
    Ok(holder)
}

fn step_downs(cluster: &TestCluster) -> usize {
    let logs = cluster.cluster().nodes.iter().map(|member| cluster.log(member.id));
    logs.map(|log| log.matches("stepped down as leader").count()).sum()
}
