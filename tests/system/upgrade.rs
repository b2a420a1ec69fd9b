//! Tests of upgrades from releases 0.1.0 and 0.2.0, node by node and under load.
//!
//! The released program formats the stores, and clients of both releases use every mix of nodes.
//! Each release leads once while it is in the minority. One node is upgraded after a SIGKILL.
//! Another returns to the released program after a clean stop, and is upgraded again. Upgraded nodes
//! have certificates, and encrypt what the others understand. At the end all replicas must have
//! executed the same log. The audits of both programs must prove from the disks that no acknowledged
//! message is missing.
//!
//! With release 0.2.0, each program also joins a cluster of the other one through a snapshot, takes
//! a backup of it, and removes a member. The members change in a mixed cluster, too.
//!
//! The tests fail if a hello offers only the newest protocol, if a released node or client gets a
//! message that it does not know, or if a store that was closed cleanly has a record or a tail that
//! the released program cannot read.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use indelible::cluster::Cluster;
use indelible::demo::proof;
use indelible::demo::storm::Storm;
use indelible::local::ports::Ports;
use indelible::local::process::{Output, Process};
use indelible::local::{Options, Rig};
use indelible::paxos::{NodeId, Slot};
use libtest_mimic::{Failed, Trial};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::history::{self, PATIENCE, PROGRAM};
use crate::need::{self, Need, PROGRAM_0_1, PROGRAM_0_2};
use crate::{ending, run, scale};

const NODES: u16 = 3;

/// A pace at which a node that joins needs a snapshot.
const PACE: [&str; 2] = ["--snapshot-every=200", "--margin-slots=50"];

pub(crate) fn trials() -> Vec<Trial> {
    let trial = |name, needs, released| {
        need::trial(name, needs, move || {
            let _beside = scale::beside();
            let data = run::data()?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(tokio::task::LocalSet::new().run_until(upgrade(released, data.path())))
        })
    };
    vec![
        trial("upgrade::from_0_1_node_by_node", &[Need::Released(PROGRAM_0_1)][..], PROGRAM_0_1),
        trial("upgrade::from_0_2_node_by_node", &[Need::Released(PROGRAM_0_2)], PROGRAM_0_2),
    ]
}

/// A cluster under load, with the list of its upgraded nodes.
struct Upgrade {
    /// The released program.
    released: &'static str,
    rig: Rig,
    storm: Storm,
    upgraded: [bool; NODES as usize],
}

async fn upgrade(released: &'static str, data: &Path) -> Result<(), Failed> {
    let mut it = start(released, data).await?;
    let can_reconfigure = released != PROGRAM_0_1;
    if can_reconfigure {
        it.works_with(PROGRAM, NODES).await?;
    }
    let old_leader = it.leader().await?;
    let [first, second] = [1, 2].map(|step| NodeId((old_leader.0 + step) % NODES));

    it.replace(first, true).await?;
    it.let_lead(true).await?;
    if can_reconfigure {
        it.works_with(PROGRAM, NODES + 1).await?;
    } else {
        it.keeps_members(second, old_leader).await?;
    }
    it.replace(first, false).await?;
    it.replace(first, true).await?;

    it.rig.kill(second);
    it.replace(second, true).await?;
    it.let_lead(false).await?;
    it.replace(old_leader, true).await?;
    if can_reconfigure {
        it.works_with(released, NODES + 2).await?;
    }

    let Upgrade { mut rig, storm, .. } = it;
    let acknowledged = ending::settle(storm, &mut rig, PATIENCE).await?;
    ending::verify(&rig.cluster_file())?;
    for node in rig.alive() {
        end(&mut rig, node).await?;
    }
    for program in [released, PROGRAM] {
        proof::prove(Path::new(program), &rig, &acknowledged)?;
    }
    eprintln!("upgrade: {} acknowledged", acknowledged.len());
    Ok(())
}

/// Starts a cluster of the released program, on stores that this program has formatted.
async fn start(released: &'static str, data: &Path) -> Result<Upgrade, Failed> {
    // Names in certificates have lower case.
    let named = |cluster: Cluster| Cluster { name: cluster.name.to_lowercase(), ..cluster };
    let options = Options {
        nodes: NODES,
        data: data.to_owned(),
        keep: false,
        program: released.into(),
        allow_faults: false,
        log: "info".to_owned(),
    };
    let mut rig = Rig::format_as(options, named)?;
    let mut certs = Command::new(PROGRAM);
    certs.args(["certs", "make", "-f"]).arg(rig.cluster_file());
    certs.arg("--out").arg(rig.folder().join("certs")).stdout(Stdio::null());
    assert!(certs.status().await?.success(), "makes certificates");
    for node in (0..NODES).map(NodeId) {
        fs::remove_dir_all(rig.store(node))?;
        let mut format = Command::new(released);
        format.arg("format").arg("--cluster-file").arg(rig.cluster_file());
        format.arg("--store").arg(rig.store(node)).arg(format!("--id={}", node.0));
        let formatted = format.stdout(Stdio::null()).status().await?;
        assert!(formatted.success(), "format: {formatted}");
    }
    if released != PROGRAM_0_1 {
        rig.set_flags(&PACE);
    }
    rig.start_all()?;
    rig.ready(PATIENCE).await?;
    let storm = Storm::start(rig.cluster(), 4);
    let it = Upgrade { released, rig, storm, upgraded: [false; NODES as usize] };
    it.serves_both().await?;
    Ok(it)
}

impl Upgrade {
    /// Ends a node if it runs, and starts it with the current or the released program.
    async fn replace(&mut self, node: NodeId, upgraded: bool) -> Result<(), Failed> {
        end(&mut self.rig, node).await?;
        self.rig.set_program_of(node, Path::new(if upgraded { PROGRAM } else { self.released }));
        let certs = self.rig.folder().join(format!("certs/node-{}", node.0));
        let certs = format!("--certs={}", certs.display());
        let flags = [certs.as_str(), "--tls=prefer"];
        self.rig.set_flags_of(node, if upgraded { &flags } else { &[] });
        self.upgraded[usize::from(node.0)] = upgraded;
        self.rig.start(node)?;
        self.rig.answers(node, PATIENCE).await?;
        self.serves_both().await
    }

    /// Kills the current leader until a node of the wanted release leads. The next node in the ring
    /// asks first whether it may take over. It is refused, and the one after it wins, if the others
    /// have not yet noticed that the leader is gone. A leader that ends by itself would hand over to
    /// a node of its own release.
    async fn let_lead(&mut self, upgraded: bool) -> Result<(), Failed> {
        let start = Instant::now();
        while start.elapsed() < 2 * PATIENCE {
            let leader = self.leader().await?;
            let is_upgraded = self.upgraded[usize::from(leader.0)];
            if is_upgraded == upgraded {
                eprintln!("upgrade: {leader} leads, upgraded are {:?}", self.upgraded);
                return self.serves_both().await;
            }
            self.rig.kill(leader);
            self.replace(leader, is_upgraded).await?;
        }
        Err(format!("no node leads that is upgraded: {upgraded}").into())
    }

    /// Uses the cluster with this program: a node joins through a snapshot, gets its vote and is
    /// removed, and a client compares the logs and takes a backup.
    async fn works_with(&mut self, program: &str, id: u16) -> Result<(), Failed> {
        history::all_show(&mut self.rig, NODES.into(), |status| status.trimmed > Slot(0)).await?;
        let (ports, store) = (Ports::reserve(1)?, self.rig.store(NodeId(id)));
        let flags = [
            format!("--cluster-file={}", self.rig.cluster_file().display()),
            format!("--store={}", store.display()),
            format!("--address=127.0.0.1:{}", ports.port(0)),
        ];
        let (id, log) = (id.to_string(), store.with_extension("log"));
        let words = ["join", &id, "--ballast=0", "--log=info"].into_iter().chain(PACE);
        let words = words.chain(flags.iter().map(String::as_str));
        let mut joiner = Process::spawn(program.as_ref(), words, Output::Nowhere, &log)?;
        let start = Instant::now();
        loop {
            let log = fs::read_to_string(&log)?;
            if log.contains("this node votes from slot ") && !history::snapshots(&store).is_empty()
            {
                break;
            }
            assert!(joiner.is_alive() && start.elapsed() < PATIENCE, "{program} joins: {log}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        self.serves_both().await?;
        let backup = format!("--to={}", store.with_extension("backup").display());
        for words in [&["remove", &id][..], &["verify"], &["backup", &backup]] {
            let mut command = Command::new(program);
            command.args(words).arg("-f").arg(self.rig.cluster_file());
            let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await?;
            assert!(output.status.success(), "{program} {words:?}: {output:?}");
        }
        Ok(())
    }

    /// Checks that `removed` stays a member, because `earlier` runs the released program.
    async fn keeps_members(&self, removed: NodeId, earlier: NodeId) -> Result<(), Failed> {
        let mut command = Command::new(PROGRAM);
        command.args(["remove", "-f"]).arg(self.rig.cluster_file()).arg(removed.0.to_string());
        let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await?;
        let why = String::from_utf8_lossy(&output.stderr);
        let expected = format!("node {} runs an earlier release", earlier.0);
        assert!(output.status.code() == Some(69) && why.contains(&expected), "{why}");
        Ok(())
    }

    async fn leader(&mut self) -> Result<NodeId, Failed> {
        let start = Instant::now();
        while start.elapsed() < PATIENCE {
            if let Some(leader) = self.rig.leader().await {
                return Ok(leader);
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Err("nobody leads".into())
    }

    /// Checks that clients of both releases get answers.
    async fn serves_both(&self) -> Result<(), Failed> {
        self.storm.next(PATIENCE).await.ok_or("today's clients are not answered")?;
        let mut client = Command::new(self.released);
        client.args(["chat", "--name=released", "--wait=60s", "--cluster-file"]);
        client.arg(self.rig.cluster_file()).kill_on_drop(true);
        let mut client = client.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let text = format!("message at {:?}", Instant::now());
        let mut stdin = client.stdin.take().ok_or("no pipe")?;
        stdin.write_all(format!("{text}\n").as_bytes()).await?;
        drop(stdin);
        let output = client.wait_with_output().await?;
        let printed = String::from_utf8_lossy(&output.stdout);
        let is_printed = printed.lines().any(|line| line.ends_with(&text));
        assert!(output.status.success() && is_printed, "a released client: {}", output.status);
        Ok(())
    }
}

/// Ends a running node as an operator does.
async fn end(rig: &mut Rig, node: NodeId) -> Result<(), Failed> {
    if !rig.is_alive(node) {
        return Ok(());
    }
    rig.terminate(node);
    let start = Instant::now();
    while rig.is_alive(node) {
        if start.elapsed() > PATIENCE {
            return Err(format!("{node} does not end").into());
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    let ended = rig.ended(node).ok_or("it runs")?;
    assert!(ended.success(), "{node} ended with {ended}: {}", rig.log(node));
    Ok(())
}
