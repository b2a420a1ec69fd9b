//! Tests of a disk that is lost, rolled back or damaged, and of the member's return on an empty
//! store.
//!
//! Meanwhile the other members must go on. The new store must not vote without permission, and the
//! old store must be refused wherever it appears. The disks prove that no acknowledged message is
//! lost.
//!
//! The tests fail if `format_replacement` omits its first commit (the store then votes at once), if
//! the dialler uses only the address in the cluster file, if a peer accepts a replaced store, if
//! rollback detection is off, or if `replace` exits where `node` would keep running.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use fastrand::Rng;
use indelible::internals::tools::load::Storm;
use indelible::internals::tools::local::Ports;
use indelible::paxos::{NodeId, Wal};
use indelible::storage::wal::Store;
use libtest_mimic::{Failed, Trial};

use crate::support::exit::{CONFIG, DISK, EXISTS, USAGE};
use crate::support::history::{self, ChatWriter, PACE};
use crate::support::need::Need;
use crate::support::{
    PROGRAM, Run, TIMEOUT, TestCluster, command, final_checks, isolation, master, scale, test,
    test_if, until,
};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("membership::replace::a_replaced_member_carries_the_quorum", carries_the_quorum),
        test("membership::replace::killed_midway_it_goes_on_and_votes_no_sooner", killed_midway),
        test("membership::replace::it_waits_for_who_is_down_and_says_so", waits),
        test("membership::replace::the_lost_machine_is_refused", lost_machine),
        test("membership::replace::one_that_still_runs_is_notified_and_stops", still_runs),
        test_if("membership::replace::a_terminal_is_asked_about_a_running_member", TERMINAL, asks),
        test("membership::replace::a_store_that_was_set_back_is_refused", set_back),
        test("membership::replace::two_old_copies_do_not_confirm_each_other", two_set_back),
        test("membership::replace::a_flipped_bit_is_harmless_or_refused", flipped),
        test("membership::replace::the_demonstration_ends_with_its_proof", demonstration),
        test("membership::replace::a_cluster_of_one_and_a_store_in_use_are_refused", refused),
    ]
}

/// The program that runs a command on a terminal.
const TERMINAL: &[Need] = &[Need::Program("script")];

/// The member whose disk is lost.
const VICTIM: NodeId = NodeId(1);

/// The time in which the leader reports the votes of all stores with several heartbeats.
pub(crate) const REPORT_TIME: Duration = Duration::from_millis(500);

async fn pause(millis: u64) {
    tokio::time::sleep(Duration::from_millis(millis)).await;
}

/// Starts a cluster of three, and a storm of messages.
async fn under_load() -> Result<(TestCluster, Storm), Failed> {
    let cluster = TestCluster::running(3, &PACE).await?;
    let storm = Storm::start(cluster.cluster(), 4);
    final_checks::more(&storm, 50, TIMEOUT).await?;
    Ok((cluster, storm))
}

/// The first primary loses its disk, and comes back at another port. Then another member loses its
/// disk, and comes back at the same port. After each return an old member is killed, and two of
/// three nodes must go on. One of the remaining two is the replaced member.
async fn carries_the_quorum() -> Result<(), Failed> {
    let (mut cluster, storm) = under_load().await?;
    for (victim, other, moves) in [(0, 2, true), (1, 2, false)] {
        let (victim, other) = (NodeId(victim), NodeId(other));
        cluster.wipe(victim)?;
        storm.next(TIMEOUT).await.ok_or("two of three do not go on")?;
        if moves {
            cluster.relocate(victim)?;
        }
        cluster.replace(victim)?;
        while !cluster.status(victim).await.is_some_and(|status| status.votes) {
            storm.next(TIMEOUT).await.ok_or("nothing goes on beside a replacement")?;
        }
        cluster.wait_for_log(victim, "caught up; this node is now a voting member").await?;
        cluster.kill(other);
        final_checks::more(&storm, 50, TIMEOUT).await?;
        cluster.start(other)?;
        cluster.wait_for_vote(other).await?;
    }
    final_checks::prove(storm, &mut cluster, TIMEOUT).await.map(drop)
}

/// The member is killed at random moments, both while `replace` runs and while `node` continues its
/// work. As long as the store may not vote, it must hold no promise and no acceptance.
async fn killed_midway() -> Result<(), Failed> {
    let mut rng = Rng::with_seed(scale::seed());
    let (mut cluster, storm) = under_load().await?;
    let (mut unfinished, mut unfit, mut fit) = (0, 0, 0);
    for _ in 0..scale::lost_disks() / 5 {
        cluster.wipe(VICTIM)?;
        cluster.replace(VICTIM)?;
        for kill in 0..rng.u32(1..4) {
            if kill == 0 && rng.bool() {
                is_being_made(&cluster.store(VICTIM)).await;
            } else {
                pause(rng.u64(0..400)).await;
            }
            cluster.kill(VICTIM);
            match Store::open(&cluster.store(VICTIM)) {
                Ok(mut store) => {
                    let state = store.load()?;
                    let said = state.promised().is_some() || state.chain().is_some();
                    // The state that a replacement adopts when it becomes a voter begins with a
                    // promise.
                    assert_eq!(state.is_fit(), said, "{:?}", state.promised());
                    unfit += u32::from(!state.is_fit());
                    fit += u32::from(state.is_fit());
                    drop(store);
                    cluster.start(VICTIM)?;
                }
                Err(_) => {
                    unfinished += 1;
                    cluster.replace(VICTIM)?;
                }
            }
        }
        cluster.wait_for_vote(VICTIM).await?;
        final_checks::more(&storm, 20, TIMEOUT).await?;
    }
    eprintln!("replace: killed {unfinished} unfinished, {unfit} not voting, {fit} voting");
    final_checks::prove(storm, &mut cluster, TIMEOUT).await.map(drop)
}

/// Waits until a store is being created.
async fn is_being_made(store: &Path) {
    let until = Instant::now() + TIMEOUT;
    while !store.join("unfinished-replacement").exists() {
        if Instant::now() > until || store.join("identity").exists() {
            return;
        }
        // Creating the store takes a few milliseconds, so no sleep is short enough.
        tokio::task::yield_now().await;
    }
}

/// In a cluster of three, a replacement needs both other members. While one of them is down, no
/// store is created, and no message can be decided. When that member is back, everything goes on.
async fn waits() -> Result<(), Failed> {
    let (mut cluster, storm) = under_load().await?;
    let down = NodeId(2);
    // With an id, the answer of node 0 alone does not confirm the cluster. It still runs.
    cluster.wait_for_log(NodeId(0), "the cluster ID is").await?;
    cluster.kill(down);
    final_checks::more(&storm, 20, TIMEOUT).await?;
    cluster.wipe(VICTIM)?;
    cluster.replace(VICTIM)?;
    let reason = "for 1 more member to be running and able to vote: node 2 at";
    cluster.wait_for_log(VICTIM, reason).await?;
    let before = storm.acknowledged();
    pause(scale::count(800, 2000)).await;
    assert!(!cluster.store(VICTIM).join("identity").exists(), "its number is not drawn yet");
    assert_eq!(storm.acknowledged(), before, "one of three decides nothing");
    cluster.start(down)?;
    cluster.wait_for_vote(VICTIM).await?;
    final_checks::more(&storm, 50, TIMEOUT).await?;
    final_checks::prove(storm, &mut cluster, TIMEOUT).await.map(drop)
}

/// The old machine comes back with the replaced store. The other members must refuse it, both
/// before and after their own restart.
async fn lost_machine() -> Result<(), Failed> {
    let (mut cluster, storm) = under_load().await?;
    let old = cluster.keep_copy(VICTIM)?;
    cluster.wipe(VICTIM)?;
    cluster.relocate(VICTIM)?;
    cluster.replace(VICTIM)?;
    cluster.wait_for_vote(VICTIM).await?;
    for is_restarted in [false, true] {
        if is_restarted {
            cluster.kill_all(&[NodeId(0), NodeId(2)]);
            cluster.start_all()?;
            storm.next(TIMEOUT).await.ok_or("a quorum does not go on")?;
        }
        // The old machine has the address in the cluster file.
        let mut node = cluster.command("node --id=1");
        let refused =
            cluster.as_node(VICTIM, &mut node).arg("--store").arg(&old).run_async().await?;
        refused.fails(CONFIG, "has been replaced by a newer store of node 1")?;
        storm.next(TIMEOUT).await.ok_or("a quorum does not go on")?;
    }
    final_checks::prove(storm, &mut cluster, TIMEOUT).await.map(drop)
}

/// A member is replaced although it still runs, because somebody believed that it was cut off. The
/// old process leads, and its connections to the others work.
async fn still_runs() -> Result<(), Failed> {
    let (mut cluster, storm) = under_load().await?;
    let old = cluster.leader().await.ok_or("nobody leads")?;
    let ports = Ports::reserve(1)?;
    let address = isolation::address(ports.port(0));
    let line = format!("replace {} --ballast=0 --store=new --address={address}", old.0);
    let unconfirmed = cluster.as_node(old, &mut cluster.command(&line)).run_async().await?;
    unconfirmed.fails(USAGE, "is still running at")?.fails(USAGE, "pass --yes")?;
    assert!(!cluster.path("new").exists());
    let log = cluster.path("replacement.log");
    let mut replace = cluster.command(&format!("{line} --yes"));
    let mut replacement =
        cluster.as_node(old, &mut replace).stderr(fs::File::create(&log)?).start_tied()?;
    let (status, line) = cluster.wait_for_exit(old).await?;
    assert_eq!(status, CONFIG, "{line}");
    assert!(line.contains("has been replaced by a newer store"), "{line}");
    final_checks::more(&storm, 50, TIMEOUT).await?;
    assert!(replacement.is_alive(), "{}", fs::read_to_string(log)?);
    storm.end(TIMEOUT).await.map_err(|open| format!("{open} messages had no answer"))?;
    Ok(())
}

/// Fails if `replace` asks nothing, or creates a store after a no. With one member down, it would
/// wait instead of replacing. `still_runs` shows that scripts need `--yes`.
async fn asks() -> Result<(), Failed> {
    let mut cluster = TestCluster::formatted(3)?;
    cluster.restart(&[NodeId(0), VICTIM]).await?;
    let ports = Ports::reserve(1)?;
    let flags =
        format!("-f cluster.toml --store=new --address={}", isolation::address(ports.port(0)));
    let mut terminal = command("timeout", "60 script --quiet --return /dev/null --command");
    terminal.arg(format!("'{PROGRAM}' replace 1 {flags}")).current_dir(cluster.folder());
    let output = cluster
        .as_node(VICTIM, &mut terminal)
        .run_with("n\n")?
        .prints(1, "Node 1 is still running at")?;
    assert!(
        output.out.contains("nothing was changed") && !cluster.path("new").exists(),
        "{output:?}"
    );
    Ok(())
}

/// A store is set back to a copy from many messages earlier. The other members remember the
/// lost votes, even after a restart. A replacement repairs the member.
async fn set_back() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(3, &PACE).await?;
    let mut writer = ChatWriter::new(&cluster);
    writer.say(50, 100).await?;
    cluster.keep_copy(VICTIM)?;
    cluster.start(VICTIM)?;
    cluster.wait_for_vote(VICTIM).await?;
    writer.say(scale::count(200, 1000), 100).await?;
    cluster.ready(TIMEOUT).await?;
    // Until now the member may have lagged without voting. The member certainly votes for the
    // following messages, and all members learn of these votes.
    for _ in 0..20 {
        writer.say(1, 100).await?;
    }
    pause(1000).await;
    for is_restarted in [false, true] {
        cluster.roll_back(VICTIM)?;
        if is_restarted {
            cluster.kill_all(&[NodeId(0), NodeId(2)]);
            cluster.start(NodeId(0))?;
            cluster.start(NodeId(2))?;
        }
        cluster.start(VICTIM)?;
        let (status, line) = cluster.wait_for_exit(VICTIM).await?;
        assert_eq!(status, DISK, "{line}");
        let says = "so this node must not vote";
        assert!(line.contains(says) && line.contains("indelible replace 1"), "{line}");
    }
    cluster.wipe(VICTIM)?;
    cluster.replace(VICTIM)?;
    cluster.wait_for_vote(VICTIM).await?;
    cluster.kill(NodeId(0));
    writer.say(50, 100).await?;
    cluster.start(NodeId(0))?;
    cluster.ready(TIMEOUT).await?;
    final_checks::verify(&cluster.cluster_file())
}

/// Two of five stores are set back, and start while the other members are down. Neither votes, and
/// both are refused when a member returns that remembers their votes.
async fn two_set_back() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(5, &PACE).await?;
    let (sound, old) = ([0, 1, 2].map(NodeId), [3, 4].map(NodeId));
    let mut writer = ChatWriter::new(&cluster);
    // From now on each decision needs the votes of both stores.
    cluster.kill_all(&sound[1..]);
    writer.say(1, 100).await?;
    old.iter().try_for_each(|node| cluster.keep_copy(*node).map(drop))?;
    old.iter().try_for_each(|node| cluster.start(*node))?;
    for _ in 0..20 {
        writer.say(1, 100).await?;
        pause(50).await;
    }
    cluster.kill(sound[0]);
    old.iter().try_for_each(|node| cluster.roll_back(*node))?;
    old.iter().try_for_each(|node| cluster.start(*node))?;
    history::all_show(&mut cluster, old.len(), |_| true).await?;
    pause(scale::count(800, 2000)).await;
    history::all_show(&mut cluster, old.len(), |status| !status.votes).await?;
    cluster.start(sound[0])?;
    for node in old {
        let (status, line) = cluster.wait_for_exit(node).await?;
        assert_eq!(status, DISK, "{line}");
    }
    Ok(())
}

/// One bit in a file of the log is flipped while the node is down. Either the node refuses to open
/// the store or to vote, and a replacement repairs it, or the bit was not in use.
async fn flipped() -> Result<(), Failed> {
    let mut rng = Rng::with_seed(scale::seed());
    let (mut cluster, storm) = under_load().await?;
    let (mut refused, mut harmless) = (0, 0);
    for _ in 0..scale::lost_disks() / 3 {
        final_checks::more(&storm, 20, TIMEOUT).await?;
        let file = if rng.bool() { "tail" } else { "log/db" };
        cluster.flip(VICTIM, file, |below| rng.u64(..below))?;
        cluster.start(VICTIM)?;
        if heals(&mut cluster, VICTIM).await? {
            refused += 1;
        } else {
            harmless += 1;
        }
    }
    eprintln!("replace: of the flipped bits {refused} were refused, {harmless} harmless");
    final_checks::prove(storm, &mut cluster, TIMEOUT).await.map(drop)
}

/// Waits until a member votes, or replaces it if it refuses its store. Returns true if replaced.
/// The leader's report can stop a member that has just begun to vote.
pub(crate) async fn heals(cluster: &mut TestCluster, node: NodeId) -> Result<bool, Failed> {
    let is_refused = until("the node votes or ends", async || {
        if cluster.status(node).await.is_some_and(|status| status.votes) {
            tokio::time::sleep(REPORT_TIME).await;
            if cluster.status(node).await.is_some_and(|status| status.votes) {
                return Ok(Some(false));
            }
        }
        Ok((!cluster.is_alive(node)).then_some(true))
    });
    if !is_refused.await.map_err(|failed| cluster.with_log(node, &failed))? {
        return Ok(false);
    }
    let (status, line) = cluster.wait_for_exit(node).await?;
    assert_eq!(status, DISK, "{line}");
    cluster.wipe(node)?;
    cluster.replace(node)?;
    cluster.wait_for_vote(node).await?;
    Ok(true)
}

/// An impossible replacement is refused before anything is created.
async fn refused() -> Result<(), Failed> {
    let cluster = TestCluster::formatted(3)?;
    let alone =
        format!("replace 0 --ballast=0 --replicas {} --store new", cluster.address(NodeId(0)));
    cluster.offline(&alone).run()?.fails(USAGE, "cannot be replaced")?;
    assert!(!cluster.path("new").exists(), "nothing was made");
    cluster
        .on_store(NodeId(0), "replace 0 --ballast=0")
        .run()?
        .fails(EXISTS, "already exists")
        .map(drop)
}

/// Fails if a replica never votes again, or if the proof does not hold.
async fn demonstration() -> Result<(), Failed> {
    let expected = [
        "Node 2 repaired its file",
        "which proves that node",
        "this node must not vote",
        "disks, 0 lost, 0 duplicated.\n",
    ];
    master::demonstration("lost-disk", &expected)
}
