//! Causes each failure of packaging/alerts.yml on real nodes, and checks that its alert fires.
//!
//! One job scrapes the cluster `faulty`, whose instances are `n0`, `n1` and so on, and a healthy
//! cluster. A test fails if a rule is missing, if a metric hides the fault, or if an alert does not
//! name its cluster.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, SystemTime};

use indelible::cluster::Cluster;
use indelible::internals::tools::load::Storm;
use indelible::internals::tools::local::{Options, Ports};
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::prometheus::Prometheus;
use super::start;
use crate::support::authority::Authority;
use crate::support::faults::preloading;
use crate::support::history::PACE;
use crate::support::http::{get, wait_for};
use crate::support::need::Need;
use crate::support::{Run, TestCluster, data, exit, options, test_if, until};

const NEEDS: &[Need] = &[Need::Program("promtool"), Need::Program("gcc")];

const MOUNTS: &[Need] = &[NEEDS[0], NEEDS[1], Need::Root, Need::Container];

const LAST: NodeId = NodeId(2);

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test_if("operations::monitoring::alerts::none_on_a_healthy_cluster", NEEDS, healthy),
        test_if("operations::monitoring::alerts::process_and_leader_alerts_fire", NEEDS, processes),
        test_if("operations::monitoring::alerts::network_alerts_fire", NEEDS, network),
        test_if("operations::monitoring::alerts::disk_alerts_fire", NEEDS, disk),
        test_if("operations::monitoring::alerts::free_space_alerts_fire", MOUNTS, space),
        test_if("operations::monitoring::alerts::state_machine_alerts_fire", NEEDS, state_machine),
        test_if("operations::monitoring::alerts::certificate_alerts_fire", NEEDS, certificate),
        test_if(
            "operations::monitoring::alerts::status_says_that_nobody_leads",
            &NEEDS[1..],
            nobody_leads,
        ),
    ]
}

/// The two clusters. The nodes of `cluster` have `faults.c` preloaded, and few file descriptors.
struct AlertClusters {
    cluster: TestCluster,
    /// The monitoring ports of the nodes.
    ports: Ports,
    faults: TempDir,
    healthy: (TestCluster, Ports),
}

impl AlertClusters {
    /// Starts the healthy cluster only. `enter` comes before the command of each faulty node.
    async fn new(nodes: u16, enter: &[&str]) -> Result<AlertClusters, Failed> {
        let (ports, faults) = (Ports::reserve(nodes.into())?, data()?);
        let preload = preloading(&faults)?;
        let enter = |node: u16| {
            let words = enter.iter().chain(&["prlimit", "--nofile=200"]).map(ToString::to_string);
            words.chain(preload(node)).collect()
        };
        let options = Options { allow_faults: true, ..options(nodes) };
        let named = |cluster: Cluster| Cluster {
            name: cluster.name.replace(cluster.short_name(), "faulty"),
            ..cluster
        };
        let cluster = TestCluster::wrapped(options, enter, named)?;
        cluster.expect_faults();
        let port = Ports::reserve(1)?;
        let mut scene =
            AlertClusters { cluster, ports, faults, healthy: (start(1, &port).await?, port) };
        (0..nodes).for_each(|node| scene.set_flags(NodeId(node), &[]));
        Ok(scene)
    }

    fn set_flags(&mut self, node: NodeId, flags: &[&str]) {
        let http = format!("--http=127.0.0.1:{}", self.http(node));
        self.cluster.set_flags_of(node, &[flags, &[&http]].concat());
    }

    fn http(&self, node: NodeId) -> u16 {
        self.ports.port(node.0.into())
    }

    /// Starts the nodes, and scrapes them once they are ready.
    async fn up(&mut self) -> Result<Prometheus, Failed> {
        self.cluster.start_all()?;
        let mut targets = vec![("healthy".to_owned(), self.healthy.1.port(0))];
        for node in self.cluster.alive() {
            wait_for(self.http(node), "/readyz", 200).await?;
            targets.push((format!("n{}", node.0), self.http(node)));
        }
        Prometheus::new(targets)
    }

    /// The fault that refuses connections to this node.
    fn connect_fault(&self, to: NodeId) -> String {
        let address: SocketAddr = self.cluster.address(to).parse().expect("an IP address");
        format!("connect-{}", address.port())
    }

    fn inject(&self, node: NodeId, fault: &str) -> Result<(), Failed> {
        Ok(fs::write(self.faults.path().join(format!("{}-{fault}", node.0)), "")?)
    }

    fn heal(&self, node: NodeId, fault: &str) -> Result<(), Failed> {
        Ok(fs::remove_file(self.faults.path().join(format!("{}-{fault}", node.0)))?)
    }

    async fn restart(&mut self, node: NodeId) -> Result<(), Failed> {
        self.cluster.kill(node);
        self.cluster.restart(&[node]).await
    }

    /// Starts clients that write all the time, at a low rate.
    fn load(&self) -> Storm {
        let storm = Storm::start(self.cluster.cluster(), 2);
        storm.set_rate(200);
        storm
    }
}

/// Fails also if followers count as silent, or a witness as behind, or if a rolling restart
/// leaves an alert.
async fn healthy() -> Result<(), Failed> {
    let mut scene = AlertClusters::new(3, &[]).await?;
    scene.cluster.set_witness(LAST)?;
    scene.cluster.set_flags(&PACE);
    let prometheus = scene.up().await?;
    prometheus.expect(&[]).await?;
    let storm = Storm::start(scene.cluster.cluster(), 8);
    prometheus.expect(&[]).await?;
    for node in (0..3).map(NodeId) {
        scene.cluster.shut_down(node).await?;
        scene.up().await?;
    }
    prometheus.expect(&[]).await?;
    assert!(storm.acknowledged() > 0, "the cluster was busy");
    Ok(())
}

/// Fails also if a leader steps down without a warning that has the right reason.
async fn processes() -> Result<(), Failed> {
    let mut scene = AlertClusters::new(3, &[]).await?;
    let prometheus = scene.up().await?;
    let handover = async || scene.cluster.when_available("handover").await?.success().map(drop);
    prometheus.expect_during(&["LeaderUnstable"], handover).await?;
    assert!(has_warned(&scene.cluster, "it transferred leadership to node"));
    prometheus.expect_during(&["NodeRestarts n2"], async || scene.restart(LAST).await).await?;
    scene.cluster.kill(LAST);
    prometheus.expect(&["NodeDown n2"]).await?;

    let leader = scene.cluster.wait_for_leader().await?;
    scene.cluster.kill(NodeId(1 - leader.0));
    prometheus.expect(&["NoLeader"]).await?;
    assert!(has_warned(&scene.cluster, "it lost its quorum after receiving no response from node"));

    // The replacement of a store needs both other members.
    let flags = format!("replace 2 --store=new --ballast=0 --http=127.0.0.1:{}", scene.http(LAST));
    scene.cluster.restart(&[NodeId(1 - leader.0)]).await?;
    scene.inject(leader, &scene.connect_fault(LAST))?;
    let _replacement = scene.cluster.spawn(LAST, &mut scene.cluster.command(&flags))?;
    prometheus.expect(&["NodeNotVoting n2", "StoreReplaced n2"]).await
}

/// Whether any node has warned that it steps down for this reason.
fn has_warned(cluster: &TestCluster, reason: &str) -> bool {
    let line = format!("this node stepped down as leader: {reason}");
    let logs: String = (0..3).map(|node| cluster.log(NodeId(node))).collect();
    logs.lines().any(|it| it.contains("WARN") && it.contains(&line))
}

/// A restart of node 2 ends its connections, and then some cannot be opened again.
async fn network() -> Result<(), Failed> {
    let mut scene = AlertClusters::new(3, &[]).await?;
    let prometheus = scene.up().await?;
    let to = [0, 1, 2].map(|node| scene.connect_fault(NodeId(node)));
    let others = [NodeId(0), NodeId(1)];

    others.iter().try_for_each(|node| scene.inject(*node, &to[2]))?;
    scene.restart(LAST).await?;
    scene
        .cluster
        .command("chat --batch=4500 --clients=48 --size=20")
        .run_async()
        .await?
        .success()?;
    prometheus.expect(&["NodeCutOff n2"]).await?;

    to[..2].iter().try_for_each(|fault| scene.inject(LAST, fault))?;
    scene.restart(LAST).await?;
    others.iter().try_for_each(|node| scene.heal(*node, &to[2]))?;
    prometheus.expect(&["PeerSilent * 2", "NodeBehind n2"]).await?;

    // The link between two followers matters only once the leader has failed.
    let leader = scene.cluster.wait_for_leader().await?.0;
    scene.heal(LAST, &to[usize::from(leader)])?;
    wait_for(scene.http(LAST), "/readyz", 200).await?;
    prometheus.expect(&[&format!("LinkDown n2 {}", 1 - leader)]).await?;

    scene.inject(LAST, "hang-accept")?;
    let _blocks_the_node = TcpStream::connect(scene.cluster.address(LAST))?;
    prometheus.expect(&["NodeStalled n2"]).await?;
    scene.heal(LAST, "hang-accept")?;

    let mut silent = Vec::new();
    let crowd = async || {
        let connect = |_| TcpStream::connect(scene.cluster.address(LAST));
        silent = (0..80).map(connect).collect::<Result<_, _>>()?;
        Ok(())
    };
    prometheus.expect_during(&["ClientsRefused n2"], crowd).await
}

/// Fails also if `/livez` waits for the disk, or if a stalled leader gives another reason.
async fn disk() -> Result<(), Failed> {
    let mut scene = AlertClusters::new(3, &[]).await?;
    scene.cluster.set_flags(&PACE);
    let prometheus = scene.up().await?;
    let _storm = scene.load();
    for (fault, alert) in [("slow", "SlowDisk n2"), ("hang-snapshot", "SnapshotStuck n2")] {
        scene.inject(LAST, fault)?;
        prometheus.expect(&[alert]).await?;
        scene.heal(LAST, fault)?;
    }

    let leader = scene.cluster.wait_for_leader().await?;
    scene.inject(leader, "hang")?;
    prometheus.expect(&[&format!("NodeStalled n{}", leader.0)]).await?;
    scene.heal(leader, "hang")?;

    wait_for(scene.http(leader), "/readyz", 200).await?;
    let leader = scene.cluster.wait_for_leader().await?;
    scene.cluster.stop(leader);
    // The others elect a leader meanwhile, or the write could not succeed.
    scene.cluster.send("meanwhile\n")?;
    scene.cluster.resume(leader);
    until("a leader has stalled", async || {
        Ok(has_warned(&scene.cluster, "its event loop stalled"))
    })
    .await?;

    scene.inject(LAST, "fail")?;
    assert_eq!(scene.cluster.wait_for_exit(LAST).await?.0, exit::DISK);
    prometheus.expect(&["NodeDown n2"]).await?;

    scene.heal(LAST, "fail")?;
    scene.inject(LAST, "hang")?;
    scene.cluster.start(LAST)?;
    wait_for(scene.http(LAST), "/livez", 200).await?;
    prometheus.expect(&["NodeStarting n2"]).await?;
    assert_eq!(
        get(scene.http(LAST), "/readyz")?,
        (503, "NOT YET  write-ahead log loaded\n".to_owned())
    );
    Ok(())
}

/// The node runs on a copy of its store, in a small file system that only it can see.
async fn space() -> Result<(), Failed> {
    let script = "for word; do case $word in --store=*) store=${word#*=};; esac; done
        cd \"$store\" && mount -t tmpfs -o size=200m tmpfs \"$store\" && cp -a . \"$store\" &&
        exec \"$@\"";
    let mut scene =
        AlertClusters::new(1, &["unshare", "--mount", "sh", "-c", script, "sh"]).await?;
    scene.up().await?.expect(&["DiskAlmostFull n0"]).await
}

async fn state_machine() -> Result<(), Failed> {
    let mut scene = AlertClusters::new(3, &[]).await?;
    // Only the leader of the first view leaves a slot empty, so it must stay.
    scene.cluster.set_election(Duration::from_secs(10))?;
    scene.cluster.set_flags(&["--leave-slot-empty=1100"]);
    scene.set_flags(LAST, &["--corrupt-at=5"]);
    scene.cluster.up_in_first_view().await?;
    let prometheus = scene.up().await?;
    let _storm = Storm::start(scene.cluster.cluster(), 32);
    prometheus.expect(&["StateDiffers n0"]).await?;
    prometheus.expect(&["WritesStuck n0"]).await
}

/// Fails also if a node with an expired certificate is ready.
async fn certificate() -> Result<(), Failed> {
    let mut scene = AlertClusters::new(1, &[]).await?;
    let (node, authority, day) = (NodeId(0), Authority::new()?, Duration::from_hours(24));
    let issue = |cluster: &TestCluster, lasts: Duration| {
        authority.issue(cluster, "certs", SystemTime::now() - day..SystemTime::now() + lasts)
    };
    let reload = |cluster: &TestCluster| -> Result<(), Failed> {
        let pid = cluster.process_id(node).and_then(|id| Pid::from_raw(id as i32));
        Ok(kill_process(pid.ok_or("the node has ended")?, Signal::HUP)?)
    };
    issue(&scene.cluster, 15 * day)?;
    scene.set_flags(node, &[&format!("--certs={}", scene.cluster.path("certs").display())]);
    let prometheus = scene.up().await?;
    prometheus.expect(&[]).await?;

    fs::write(scene.cluster.path("certs/tls.key"), "")?;
    reload(&scene.cluster)?;
    prometheus.expect(&["CertificateReloadFailed n0"]).await?;

    // On a busy machine a certificate may expire before the node has read it.
    let refusal = until("the node has an expired certificate", async || {
        issue(&scene.cluster, Duration::from_secs(2))?;
        reload(&scene.cluster)?;
        tokio::time::sleep(Duration::from_secs(2)).await;
        let (status, text) = get(scene.http(node), "/readyz")?;
        Ok(text.contains("NOT YET  certificate valid: expired on").then_some(status))
    });
    assert_eq!(refusal.await?, 503);
    prometheus.expect(&["CertificateEnds n0"]).await
}

/// Fails if `status` does not explain that a majority answers but nobody leads, or still says so
/// after an election.
async fn nobody_leads() -> Result<(), Failed> {
    let mut scene = AlertClusters::new(2, &[]).await?;
    let fault = scene.connect_fault(NodeId(0));
    scene.inject(NodeId(1), &fault)?;
    let cluster = &mut scene.cluster;
    cluster.restart(&[NodeId(0), NodeId(1)]).await?;
    let table = cluster
        .when_available("status")
        .await?
        .prints(0, "\nno member is leading, so requests")?
        .out;
    assert!(!table.contains("leader"), "scripts wait for this word: {table}");
    let json =
        cluster.when_available("status --json").await?.fails(0, "no member is leading")?.json();
    assert_eq!(json[1]["node"], 1);
    scene.heal(NodeId(1), &fault)?;
    let is_led =
        async || Ok(!scene.cluster.when_available("status").await?.out.contains("no member"));
    until("somebody leads", is_led).await
}
