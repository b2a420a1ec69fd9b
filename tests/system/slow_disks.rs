//! Tests of nodes whose syncs are slow or hang, by `monitoring/faults.c`.

use std::fs;
use std::time::Duration;

use indelible::client::Client;
use indelible::cluster::Cluster;
use indelible::paxos::NodeId;
use indelible::services::chat::Message;
use indelible::tools::local::{Place, Rig, ports::Ports};
use libtest_mimic::{Failed, Trial};
use tempfile::TempDir;
use tokio::time::timeout;

use crate::need::Need;
use crate::support::{PATIENCE, Run, TestCluster, command, data, options, test_if, until};

pub(crate) fn tests() -> Vec<Trial> {
    let gcc = &[Need::Program("gcc")];
    vec![
        test_if("slow_disks::followers_decide_without_the_leaders_disk", gcc, hanging_leader),
        test_if("slow_disks::a_leader_with_a_slow_disk_hands_over", gcc, slow_leader),
        test_if("slow_disks::slow_disks_elect_a_leader", gcc, election),
    ]
}

const LEADER: NodeId = NodeId(0);

/// Three nodes whose disks obey files in a folder.
struct Faulty {
    rig: TestCluster,
    client: Client,
    faults: TempDir,
    _ports: Ports,
}

/// Compiles `faults.c` into this folder. Returns the words before the command of each node.
pub(crate) fn preloading(faults: &TempDir) -> Result<impl Fn(u16) -> [String; 3] + use<>, Failed> {
    let (folder, library) = (faults.path().to_owned(), faults.path().join("faults.so"));
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/monitoring/faults.c");
    command("gcc", "-shared -fPIC -o").arg(&library).arg(source).run()?.success()?;
    Ok(move |node| {
        let preload = format!("LD_PRELOAD={}", library.display());
        ["env".to_owned(), preload, format!("FAULTS={}/{node}", folder.display())]
    })
}

impl Faulty {
    /// Starts the nodes, and makes node 0 the leader.
    async fn start(election: Duration) -> Result<Faulty, Failed> {
        let (ports, faults) = (Ports::reserve(3)?, data()?);
        let enter = preloading(&faults)?;
        let place = |node: u16| Place {
            enter: enter(node).into(),
            ..Place::loopback(ports.port(node.into()))
        };
        let places = (0..3).map(place).collect();
        let mut rig: TestCluster =
            Rig::format_at(options(3), places, |cluster| Cluster { election, ..cluster })?.into();
        rig.up_led_by_first().await?;
        let client = Client::connect(rig.cluster());
        let faulty = Faulty { rig, client, faults, _ports: ports };
        faulty.write(PATIENCE).await?;
        Ok(faulty)
    }

    fn inject(&self, node: NodeId, fault: &str) -> Result<(), Failed> {
        Ok(fs::write(self.faults.path().join(format!("{}-{fault}", node.0)), "")?)
    }

    async fn write(&self, limit: Duration) -> Result<(), Failed> {
        let ticket = self.client.submit(Message { sender: "a".into(), text: "b".into() }.encode());
        timeout(limit, ticket.await?.reply()).await??;
        Ok(())
    }
}

/// Fails if the event loop waits for a commit, or if the leader's vote counts before it is durable.
async fn hanging_leader() -> Result<(), Failed> {
    // So long a timeout rules out an election, a handover, and the silence of a hanging node.
    let mut faulty = Faulty::start(Duration::from_secs(20)).await?;
    // Promises and new peers are barriers, and a node would wait for their commits.
    until("the leader knows both followers", async || {
        Ok(faulty.rig.status(LEADER).await.is_some_and(|status| status.stores.len() >= 2))
    })
    .await?;
    faulty.inject(LEADER, "hang")?;
    for _ in 0..10 {
        faulty.write(PATIENCE).await?;
    }
    timeout(PATIENCE, faulty.client.query("".into())).await??;
    assert_eq!(faulty.rig.leader().await, Some(LEADER));
    faulty.rig.kill(NodeId(2));
    assert!(faulty.write(Duration::from_millis(500)).await.is_err(), "only one disk has it");
    fs::remove_file(faulty.faults.path().join("0-hang"))?;
    faulty.write(PATIENCE).await
}

/// Fails if a leader stays although its commits end long after their decisions.
async fn slow_leader() -> Result<(), Failed> {
    let mut faulty = Faulty::start(Duration::from_secs(1)).await?;
    faulty.inject(LEADER, "slow")?;
    until("another node leads", async || {
        faulty.write(PATIENCE).await?;
        Ok(faulty.rig.leader().await.is_some_and(|leader| leader != LEADER))
    })
    .await?;
    faulty.rig.wait_for_log(LEADER, "hands over: its disk is much slower").await
}

/// Fails if a campaign ends before the four syncs of its two promises, which take 600 ms here.
async fn election() -> Result<(), Failed> {
    let mut faulty = Faulty::start(Duration::from_millis(400)).await?;
    for node in (0..3).map(NodeId) {
        faulty.inject(node, "slow")?;
    }
    let leader = faulty.rig.leader().await.unwrap_or(LEADER);
    faulty.rig.kill(leader);
    faulty.write(PATIENCE).await
}
