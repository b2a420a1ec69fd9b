//! Tests of hand-overs between real processes: by command, and at SIGTERM.

use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use indelible::cluster::ELECTION_DEFAULT;
use indelible::demo::storm::Storm;
use indelible::local::{Options, Rig};
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use tokio::process::Command;
use tokio::time::sleep;

use crate::history::PROGRAM;
use crate::{ending, run, scale};

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        scale::benchmark("restarts::one_node_after_the_other_and_clients_go_on", || play(in_turn)),
        Trial::test("restarts::a_leader_hands_over_by_command", || {
            let _beside = scale::beside();
            play(by_command)
        }),
    ]
}

const NODES: u16 = 3;

/// The time within which the cluster must work again.
const PATIENCE: Duration = Duration::from_secs(30);

/// The goal for the longest wait of a client during a restart, in election timeouts.
const TIMEOUTS_MAX: u32 = 5;

fn play<T>(trial: impl AsyncFnOnce(Rig) -> Result<T, Failed>) -> Result<T, Failed> {
    let data = run::data()?;
    let rig = Rig::format(Options {
        nodes: NODES,
        data: data.path().to_owned(),
        keep: false,
        program: PROGRAM.into(),
        allow_faults: false,
        log: "info".to_owned(),
    })?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(tokio::task::LocalSet::new().run_until(trial(rig)))
}

/// Restarts all nodes in turn, as for an upgrade, while clients send messages. Fails if a message
/// is lost or doubled, or if no leader hands over before it stops. Measures the longest wait of a
/// client.
async fn in_turn(mut rig: Rig) -> Result<(Duration, Duration), Failed> {
    rig.start_all()?;
    rig.ready(PATIENCE).await?;
    let storm = Storm::start(rig.cluster(), 8);
    storm.next(PATIENCE).await.ok_or("nobody is answered")?;
    let (start, mut waits) = (Instant::now(), Vec::new());
    let _ = storm.take_longest();
    for _ in 0..scale::rolling_restarts() {
        for node in (0..NODES).map(NodeId) {
            rig.terminate(node);
            assert_eq!(ended(&mut rig, node).await?, Some(0), "{}", rig.log(node));
            storm.next(PATIENCE).await.ok_or("the others do not go on")?;
            rig.start(node)?;
            takes_part(&mut rig, node).await?;
            waits.push(storm.take_longest());
        }
    }
    let took = start.elapsed();
    let acknowledged = ending::prove(storm, &mut rig, PATIENCE).await?;
    let logs = (0..NODES).map(|node| rig.log(NodeId(node)));
    let handed: usize = logs.map(|log| log.matches("has handed over").count()).sum();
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
async fn by_command(mut rig: Rig) -> Result<(), Failed> {
    // The leader waits half of it for its successor, which may be slow on a busy machine.
    rig.set_election(Duration::from_secs(2))?;
    rig.start_all()?;
    rig.ready(PATIENCE).await?;
    // By then all others have answered a heartbeat, and the next in the ring can take over.
    sleep(Duration::from_secs(1)).await;
    let (NodeId(first), view) = leader(&mut rig).await?;
    let [second, third] = [1, 2].map(|step| (first + step) % NODES);

    let line = printed(&handover(&rig, &[]).await?);
    let begins = format!("node {second} leads in view {}, after ", view + 1);
    assert!(line.starts_with(&begins) && line.ends_with(" ms"), "{line}, not {begins}");
    assert_eq!(leader(&mut rig).await?, (NodeId(second), view + 1));
    let line = printed(&handover(&rig, &["--to", &second.to_string()]).await?);
    assert_eq!(line, format!("node {second} leads in view {} already", view + 1));

    rig.kill(NodeId(third));
    sleep(Duration::from_millis(200)).await;
    let refused = handover(&rig, &["--to", &third.to_string()]).await?;
    let why = String::from_utf8_lossy(&refused.stderr);
    let expected = format!("indelible: node {third} cannot lead: it does not answer\n");
    assert_eq!((refused.status.code(), &*why), (Some(69), &*expected));

    // The successor stands still, so the leader waits.
    rig.stop(NodeId(first));
    rig.terminate(NodeId(second));
    sleep(Duration::from_millis(200)).await;
    assert!(rig.is_alive(NodeId(second)), "{}", rig.log(NodeId(second)));
    rig.terminate(NodeId(second));
    assert_eq!(ended(&mut rig, NodeId(second)).await?, Some(128 + 15));
    Ok(())
}

async fn handover(rig: &Rig, flags: &[&str]) -> Result<Output, Failed> {
    let mut command = Command::new(PROGRAM);
    command.arg("handover").arg("-f").arg(rig.cluster_file()).args(flags);
    Ok(command.stdin(Stdio::null()).kill_on_drop(true).output().await?)
}

fn printed(output: &Output) -> String {
    let why = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}: {why}", output.status);
    String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
}

/// Returns the leader and its view.
async fn leader(rig: &mut Rig) -> Result<(NodeId, u64), Failed> {
    let leader = rig.leader().await.ok_or("nobody leads")?;
    let status = rig.status(leader).await.ok_or("the leader does not answer")?;
    Ok((leader, status.ballot.ok_or("a leader without a ballot")?.view(NODES)))
}

/// Waits until the process of a node has ended, and returns its exit status.
async fn ended(rig: &mut Rig, node: NodeId) -> Result<Option<i32>, Failed> {
    let start = Instant::now();
    while rig.is_alive(node) {
        if start.elapsed() > PATIENCE {
            return Err(format!("{node} does not end: {}", rig.log(node)).into());
        }
        sleep(Duration::from_millis(2)).await;
    }
    Ok(rig.ended(node).and_then(|status| status.code()))
}

/// Waits until a restarted node votes, and has caught up.
async fn takes_part(rig: &mut Rig, node: NodeId) -> Result<(), Failed> {
    let start = Instant::now();
    while start.elapsed() < PATIENCE {
        let status = rig.status(node).await;
        if status.is_some_and(|it| it.votes && it.leader.is_some() && !it.catching_up) {
            return Ok(());
        }
        sleep(Duration::from_millis(10)).await;
    }
    Err(format!("{node} does not take part: {}", rig.log(node)).into())
}
