//! Tests of leadership transfers between real processes: by command, and at SIGTERM.

use std::time::{Duration, Instant};

use indelible::NodeStatus;
use indelible::internals::cluster::ELECTION_DEFAULT;
use indelible::internals::tools::load::Storm;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use tokio::time::sleep;

use crate::support::{Run, TIMEOUT, TestCluster, block_on, exit, final_checks, scale, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        scale::benchmark("consensus::handovers::clients_continue_during_a_rolling_restart", || {
            block_on(in_turn())
        }),
        test("consensus::handovers::a_leader_hands_over_by_command", by_command),
    ]
}

const NODES: u16 = 3;

/// The goal for the longest wait of a client during a restart, in election timeouts.
const TIMEOUTS_MAX: u32 = 5;

/// Restarts all nodes in turn, as for an upgrade, while clients send messages. Fails if a message
/// is lost or doubled, or if no leader hands over before it stops. Measures the longest wait of a
/// client.
async fn in_turn() -> Result<(Duration, Duration), Failed> {
    let mut cluster = TestCluster::running(NODES, &[]).await?;
    let storm = Storm::start(cluster.cluster(), 8);
    storm.next(TIMEOUT).await.ok_or("nobody is answered")?;
    let (start, mut waits) = (Instant::now(), Vec::new());
    let _ = storm.take_longest();
    for _ in 0..scale::rolling_restarts() {
        for node in (0..NODES).map(NodeId) {
            cluster.shut_down(node).await?;
            storm.next(TIMEOUT).await.ok_or("the others do not go on")?;
            cluster.start(node)?;
            let takes_part = |it: NodeStatus| it.votes && it.leader.is_some() && !it.catching_up;
            let is_back = async || Ok(cluster.status(node).await.is_some_and(takes_part));
            until("the node votes and has caught up", is_back).await?;
            waits.push(storm.take_longest());
        }
    }
    let took = start.elapsed();
    let acknowledged = final_checks::prove(storm, &mut cluster, TIMEOUT).await?;
    let logs = (0..NODES).map(|node| cluster.log(NodeId(node)));
    let handed: usize = logs.map(|log| log.matches("transferred leadership").count()).sum();
    waits.sort_unstable();
    let (median, longest) = (waits[waits.len() / 2], waits[waits.len() - 1]);
    eprintln!(
        "restarts: {} in {took:.1?}, {handed} of them with a hand-over; the longest wait of a \
         client in each: median {median:.0?}, maximum {longest:.0?}; {acknowledged} acknowledged",
        waits.len()
    );
    assert!(handed > 0, "no leader has handed over");
    Ok((longest, ELECTION_DEFAULT * TIMEOUTS_MAX))
}

/// Fails if the command reports another leader or view than there is, or hands over to a dead node;
/// or if a second SIGTERM waits for the hand-over.
async fn by_command() -> Result<(), Failed> {
    let mut cluster = TestCluster::formatted(NODES)?;
    // The leader waits half of this timeout for its successor, which may be slow on a busy machine.
    cluster.set_election(Duration::from_secs(2))?;
    cluster.up().await?;
    // By then all others have answered a heartbeat, and the next in the ring can take over.
    sleep(Duration::from_secs(1)).await;
    let (NodeId(first), view) = leader(&mut cluster).await?;
    let [second, third] = [1, 2].map(|step| (first + step) % NODES);

    let line = cluster.command("handover").run()?.success()?;
    let begins = format!("node {second} leads in view {}, after ", view + 1);
    assert!(line.starts_with(&begins) && line.ends_with(" ms\n"), "{line}, not {begins}");
    assert_eq!(leader(&mut cluster).await?, (NodeId(second), view + 1));
    let line = cluster.command(&format!("handover --to {second}")).run()?.success()?;
    assert_eq!(line, format!("node {second} leads in view {} already\n", view + 1));

    cluster.kill(NodeId(third));
    sleep(Duration::from_millis(200)).await;
    let refused = cluster.command(&format!("handover --to {third}")).run()?;
    let expected =
        format!("indelible: node {third} cannot become the leader: it is not responding\n");
    assert_eq!((refused.status, refused.err), (exit::UNAVAILABLE, expected));

    // The successor is paused, so the leader waits.
    cluster.stop(NodeId(first));
    cluster.terminate(NodeId(second));
    sleep(Duration::from_millis(200)).await;
    assert!(cluster.is_alive(NodeId(second)), "{}", cluster.log(NodeId(second)));
    cluster.terminate(NodeId(second));
    assert_eq!(cluster.wait_for_exit(NodeId(second)).await?.0, 128 + 15);
    Ok(())
}

/// Returns the leader and its view.
async fn leader(cluster: &mut TestCluster) -> Result<(NodeId, u64), Failed> {
    let leader = cluster.leader().await.ok_or("nobody leads")?;
    let status = cluster.status(leader).await.ok_or("the leader does not answer")?;
    Ok((leader, status.ballot.ok_or("a leader without a ballot")?.view(NODES)))
}
