//! The rolling upgrade from the previous release, node by node and under load.
//!
//! The released program formats the stores, and clients of both releases use every mix of nodes.
//! Each release leads once while it is in the minority, and catches up once through a snapshot from
//! the other release. Before the last member is upgraded, one node returns to the released program
//! after a clean stop, and another after a SIGKILL. Upgraded nodes have certificates, and encrypt
//! what the others understand. Each program also adds a node, removes it, and takes a backup. After
//! the last member is upgraded, all nodes return to the released program.
//!
//! At the end, all replicas must have executed the same log, and the audit must find every
//! acknowledged message on the disks.
//!
//! The test fails if a released node or client gets a message that it does not know, or if either
//! program cannot read the other's store or snapshot.

use std::fs::{self, File};
use std::path::Path;
use std::time::Instant;

use indelible::internals::apps::demo::proof;
use indelible::internals::tools::load::Storm;
use indelible::internals::tools::local::{Options, Ports};
use indelible::paxos::{NodeId, Slot};
use libtest_mimic::{Failed, Trial};

use crate::support::need::Need;
use crate::support::released::{self, Release};
use crate::support::{
    Output, PROGRAM, Run, TIMEOUT, TestCluster, command, final_checks, history, options, test_if,
    until,
};

const NODES: u16 = 3;

/// A pace at which a node that joins needs a snapshot.
const PACE: [&str; 2] = ["--snapshot-every=200", "--margin-slots=50"];

pub(crate) fn tests() -> Vec<Trial> {
    let release = released::newest();
    let name = "releases::upgrade::rolling_upgrade_under_load_loses_nothing";
    vec![test_if(name, &[Need::Released(release)], move || upgrade(release))]
}

/// A cluster under load, with the list of its upgraded nodes.
struct Upgrade {
    /// The released program.
    released: &'static str,
    cluster: TestCluster,
    storm: Storm,
    upgraded: [bool; NODES as usize],
}

async fn upgrade(release: &Release) -> Result<(), Failed> {
    let released = release.program;
    let mut it = start(release).await?;
    it.works_with(*PROGRAM, NODES).await?;
    let last = it.cluster.wait_for_leader().await?;
    let [first, second] = [1, 2].map(|step| NodeId((last.0 + step) % NODES));

    it.restart_through_a_snapshot(first, true).await?;
    it.shows_versions(release.version).await?;
    it.let_lead(true).await?;
    it.works_with(released, NODES + 1).await?;
    it.replace(first, false).await?;
    it.replace(first, true).await?;

    it.cluster.kill(second);
    it.replace(second, true).await?;
    it.restart_through_a_snapshot(last, false).await?;
    it.let_lead(false).await?;
    it.cluster.kill(second);
    it.replace(second, false).await?;
    it.replace(second, true).await?;
    it.replace(last, true).await?;
    it.restart_through_a_snapshot(first, false).await?;
    it.replace(second, false).await?;
    it.replace(last, false).await?;

    let Upgrade { mut cluster, storm, .. } = it;
    let acknowledged = final_checks::settle(storm, &mut cluster, TIMEOUT).await?;
    final_checks::verify(&cluster.cluster_file())?;
    for node in cluster.alive() {
        cluster.shut_down(node).await?;
    }
    proof::prove(Path::new(*PROGRAM), &cluster, &acknowledged)?;
    eprintln!("upgrade: {} acknowledged", acknowledged.len());
    Ok(())
}

/// Starts a cluster of the released program, on stores that this program has formatted.
async fn start(release: &Release) -> Result<Upgrade, Failed> {
    let released = release.program;
    let mut cluster =
        TestCluster::plaintext(Options { program: released.into(), ..options(NODES) }, |it| it)?;
    cluster.command("certs make --out=certs").run()?.success()?;
    for id in 0..NODES {
        cluster.wipe(NodeId(id))?;
        run(&cluster, released, &format!("format --id={id} --store=node-{id}")).await?.success()?;
    }
    cluster.set_flags(&PACE);
    cluster.up().await?;
    let storm = Storm::start(cluster.cluster(), 4);
    let it = Upgrade { released, cluster, storm, upgraded: [false; NODES as usize] };
    it.serves_both().await?;
    Ok(it)
}

impl Upgrade {
    /// Ends a node if it runs, and starts it with the current or the released program.
    async fn replace(&mut self, node: NodeId, upgraded: bool) -> Result<(), Failed> {
        if self.cluster.is_alive(node) {
            self.cluster.shut_down(node).await?;
        }
        self.cluster
            .set_program_of(node, Path::new(if upgraded { *PROGRAM } else { self.released }));
        let certs = self.cluster.path(&format!("certs/node-{}", node.0));
        let certs = format!("--certs={}", certs.display());
        let flags = [certs.as_str(), "--tls=prefer"];
        self.cluster.set_flags_of(node, if upgraded { &flags } else { &[] });
        self.upgraded[usize::from(node.0)] = upgraded;
        self.cluster.restart(&[node]).await?;
        self.serves_both().await
    }

    /// Like [`Upgrade::replace`], but the node stays down until it needs a snapshot. Both other
    /// nodes run the other release, so the snapshot comes from that release.
    async fn restart_through_a_snapshot(
        &mut self,
        node: NodeId,
        upgraded: bool,
    ) -> Result<(), Failed> {
        let mut others = (0..NODES).filter(|id| *id != node.0);
        assert!(others.all(|id| self.upgraded[usize::from(id)] != upgraded));
        self.cluster.shut_down(node).await?;
        let end = history::end(&mut self.cluster).await;
        history::all_show(&mut self.cluster, 2, |status| status.trimmed > end).await?;

        let transfers = |it: &TestCluster| it.log(node).matches("snapshot transfer ended").count();
        let before = transfers(&self.cluster);
        self.replace(node, upgraded).await?;
        until("the snapshot arrives", async || Ok(transfers(&self.cluster) > before)).await?;
        history::all_show(&mut self.cluster, NODES.into(), |status| status.applied > end).await
    }

    /// Kills the current leader until a node of the wanted release leads. The next node in the ring
    /// starts a pre-vote first. If the others have not yet noticed the leader's death, they refuse
    /// it, and the node after it wins. A leader that exits cleanly would hand over to a node of its
    /// own release.
    async fn let_lead(&mut self, upgraded: bool) -> Result<(), Failed> {
        let start = Instant::now();
        while start.elapsed() < 2 * TIMEOUT {
            let leader = self.cluster.wait_for_leader().await?;
            let is_upgraded = self.upgraded[usize::from(leader.0)];
            if is_upgraded == upgraded {
                eprintln!("upgrade: {leader} leads, upgraded are {:?}", self.upgraded);
                return self.serves_both().await;
            }
            self.cluster.kill(leader);
            self.replace(leader, is_upgraded).await?;
        }
        Err(format!("no node leads that is upgraded: {upgraded}").into())
    }

    /// Uses the cluster with this program: a node joins through a snapshot, gets its vote and is
    /// removed, and a client compares the logs and takes a backup.
    async fn works_with(&mut self, program: &str, id: u16) -> Result<(), Failed> {
        history::all_show(&mut self.cluster, NODES.into(), |status| status.trimmed > Slot(0))
            .await?;
        let (cluster, node, ports) = (&self.cluster, NodeId(id), Ports::reserve(1)?);
        let mut join = command(program, &format!("join {id} --ballast=0 --log=info --store"));
        join.arg(cluster.store(node)).arg(format!("--address=127.0.0.1:{}", ports.port(0)));
        let mut joiner = cluster.spawn(node, join.arg(&cluster.flag).args(PACE))?;
        until("the node joins through a snapshot", async || {
            let log = cluster.log(node);
            assert!(joiner.is_alive(), "{program} joins: {log}");
            let has_snapshot = !history::snapshots(&cluster.store(node)).is_empty();
            Ok(log.contains("this node is now a voting member") && has_snapshot)
        })
        .await?;
        self.serves_both().await?;
        for line in [&format!("remove {id}"), "verify", &format!("backup --to={id}.backup")] {
            run(cluster, program, line).await?.success()?;
        }
        Ok(())
    }

    /// Checks that `status` tells the upgraded nodes from those of the release with this version.
    async fn shows_versions(&self, version: &str) -> Result<(), Failed> {
        let expected = self.upgraded.map(|it| if it { env!("CARGO_PKG_VERSION") } else { version });
        until("`status` shows each version", async || {
            let json = run(&self.cluster, *PROGRAM, "status --json").await?.json();
            let table = run(&self.cluster, *PROGRAM, "status").await?.out;
            let mut rows = expected.iter().enumerate().zip(table.lines().skip(1));
            let is_shown =
                rows.all(|((at, it), row)| json[at]["version"] == *it && row.ends_with(it));
            Ok(is_shown && table.lines().count() > expected.len())
        })
        .await
    }

    /// Checks that clients of both releases get answers.
    async fn serves_both(&self) -> Result<(), Failed> {
        self.storm.next(TIMEOUT).await.ok_or("today's clients are not answered")?;
        let (input, text) =
            (self.cluster.path("input"), format!("message at {:?}\n", Instant::now()));
        fs::write(&input, &text)?;
        let mut client = command(self.released, "chat --name=released --wait=60s");
        client.arg(&self.cluster.flag).stdin(File::open(input)?);
        client.run_async().await?.prints(0, &text).map(drop)
    }
}

/// Runs a command of this program on the cluster.
async fn run(cluster: &TestCluster, program: &str, line: &str) -> Result<Output, Failed> {
    released::command_on(program, cluster, line).env("INDELIBLE_YES", "1").run_async().await
}
