//! Tests of a disk that is lost, set back or damaged, and of the member's return on an empty store.
//!
//! Meanwhile the other members must go on. The new store must not vote without permission, and the
//! old store must be refused wherever it appears. The disks prove that no acknowledged message is
//! lost.
//!
//! The tests fail if `format_replacement` omits its first commit (the store then votes at once), if
//! the dialler uses only the address in the cluster file, if a peer welcomes a replaced store, if
//! `recalls` is off, or if `replace` ends where `node` would go on.

use std::path::Path;
use std::time::{Duration, Instant};

use fastrand::Rng;
use indelible::paxos::{NodeId, Wal};
use indelible::storage::wal::Store;
use indelible::tools::load::storm::Storm;
use indelible::tools::local::ports::Ports;
use libtest_mimic::{Failed, Trial};

use crate::history::{self, PACE, Teller};
use crate::need::Need;
use crate::support::exit::{CONFIG, DISK, EXISTS, USAGE};
use crate::support::{PATIENCE, PROGRAM, Run, TestCluster, command, test, test_if, until};
use crate::{ending, run, scale};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("replace::a_replaced_member_carries_the_quorum", carries_the_quorum),
        test("replace::killed_midway_it_goes_on_and_votes_no_sooner", killed_midway),
        test("replace::it_waits_for_who_is_down_and_says_so", waits),
        test("replace::the_lost_machine_is_refused", lost_machine),
        test("replace::one_that_still_runs_is_told_and_stops", still_runs),
        test_if("replace::a_terminal_is_asked_about_a_running_member", TERMINAL, asks),
        test("replace::a_store_that_was_set_back_is_refused", set_back),
        test("replace::two_old_copies_do_not_confirm_each_other", two_set_back),
        test("replace::a_flipped_bit_is_harmless_or_refused", flipped),
        test("replace::the_demonstration_ends_with_its_proof", demonstration),
        test("replace::a_cluster_of_one_and_a_store_in_use_are_refused", refused),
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
    let rig = TestCluster::running(3, &PACE).await?;
    let storm = Storm::start(rig.cluster(), 4);
    ending::more(&storm, 50, PATIENCE).await?;
    Ok((rig, storm))
}

/// The first primary loses its disk, and comes back at another port. Then another member loses its
/// disk, and comes back at the same port. After each return an old member is killed, and two of
/// three nodes must go on. One of the remaining two is the replaced member.
async fn carries_the_quorum() -> Result<(), Failed> {
    let (mut rig, storm) = under_load().await?;
    for (victim, other, moves) in [(0, 2, true), (1, 2, false)] {
        let (victim, other) = (NodeId(victim), NodeId(other));
        rig.wipe(victim)?;
        storm.next(PATIENCE).await.ok_or("two of three do not go on")?;
        if moves {
            rig.relocate(victim)?;
        }
        rig.replace(victim)?;
        while !rig.status(victim).await.is_some_and(|status| status.votes) {
            storm.next(PATIENCE).await.ok_or("nothing goes on beside a replacement")?;
        }
        rig.wait_for_log(victim, "this member votes from now on").await?;
        rig.kill(other);
        ending::more(&storm, 50, PATIENCE).await?;
        rig.start(other)?;
        rig.wait_for_vote(other).await?;
    }
    ending::prove(storm, &mut rig, PATIENCE).await.map(drop)
}

/// The member is killed at random moments, both while `replace` runs and while `node` continues its
/// work. As long as the store may not vote, it must hold no promise and no acceptance.
async fn killed_midway() -> Result<(), Failed> {
    let mut rng = Rng::with_seed(scale::seed());
    let (mut rig, storm) = under_load().await?;
    let (mut unfinished, mut unfit, mut fit) = (0, 0, 0);
    for _ in 0..scale::lost_disks() / 5 {
        rig.wipe(VICTIM)?;
        rig.replace(VICTIM)?;
        for kill in 0..rng.u32(1..4) {
            if kill == 0 && rng.bool() {
                is_being_made(&rig.store(VICTIM)).await;
            } else {
                pause(rng.u64(0..400)).await;
            }
            rig.kill(VICTIM);
            match Store::open(&rig.store(VICTIM)) {
                Ok(mut store) => {
                    let state = store.load()?;
                    let said = state.promised().is_some() || state.chain().is_some();
                    // The state that a store takes over with its vote begins with a promise.
                    assert_eq!(state.is_fit(), said, "{:?}", state.promised());
                    unfit += u32::from(!state.is_fit());
                    fit += u32::from(state.is_fit());
                    drop(store);
                    rig.start(VICTIM)?;
                }
                Err(_) => {
                    unfinished += 1;
                    rig.replace(VICTIM)?;
                }
            }
        }
        rig.wait_for_vote(VICTIM).await?;
        ending::more(&storm, 20, PATIENCE).await?;
    }
    eprintln!("replace: killed {unfinished} unfinished, {unfit} not voting, {fit} voting");
    ending::prove(storm, &mut rig, PATIENCE).await.map(drop)
}

/// Waits until a store is being created.
async fn is_being_made(store: &Path) {
    let until = Instant::now() + PATIENCE;
    while !store.join("unfinished-replacement").exists() {
        if Instant::now() > until || store.join("identity").exists() {
            return;
        }
        // The moment lasts a few milliseconds, so no sleep is short enough.
        tokio::task::yield_now().await;
    }
}

/// In a cluster of three, a replacement needs both other members. While one of them is down, no
/// store is created, and no message can be decided. When that member is back, everything goes on.
async fn waits() -> Result<(), Failed> {
    let (mut rig, storm) = under_load().await?;
    let down = NodeId(2);
    rig.kill(down);
    ending::more(&storm, 20, PATIENCE).await?;
    rig.wipe(VICTIM)?;
    rig.replace(VICTIM)?;
    rig.wait_for_log(VICTIM, "until 1 more of the others run and vote: node 2 at").await?;
    let before = storm.acknowledged();
    pause(scale::count(800, 2000)).await;
    assert!(!rig.store(VICTIM).join("identity").exists(), "its number is not drawn yet");
    assert_eq!(storm.acknowledged(), before, "one of three decides nothing");
    rig.start(down)?;
    rig.wait_for_vote(VICTIM).await?;
    ending::more(&storm, 50, PATIENCE).await?;
    ending::prove(storm, &mut rig, PATIENCE).await.map(drop)
}

/// The old machine comes back with the replaced store. The other members must refuse it, both
/// before and after their own restart.
async fn lost_machine() -> Result<(), Failed> {
    let (mut rig, storm) = under_load().await?;
    let old = rig.keep_copy(VICTIM)?;
    rig.wipe(VICTIM)?;
    rig.relocate(VICTIM)?;
    rig.replace(VICTIM)?;
    rig.wait_for_vote(VICTIM).await?;
    for is_restarted in [false, true] {
        if is_restarted {
            rig.kill_all(&[NodeId(0), NodeId(2)]);
            rig.start_all()?;
            storm.next(PATIENCE).await.ok_or("a quorum does not go on")?;
        }
        // The old machine has the address in the cluster file.
        let refused = rig.command("node --id=1").arg("--store").arg(&old).run_async().await?;
        refused.fails(CONFIG, "a newer store of node 1 has replaced this one")?;
        storm.next(PATIENCE).await.ok_or("a quorum does not go on")?;
    }
    ending::prove(storm, &mut rig, PATIENCE).await.map(drop)
}

/// A member is replaced although it still runs, because somebody believed that it was cut off. The
/// old process leads, and its connections to the others work.
async fn still_runs() -> Result<(), Failed> {
    let (mut rig, storm) = under_load().await?;
    let old = rig.leader().await.ok_or("nobody leads")?;
    let (new, ports) = (NodeId(3), Ports::reserve(1)?);
    let line = format!("replace {} --ballast=0 --address=127.0.0.1:{}", old.0, ports.port(0));
    // The replacement has the store and the log of an unused id.
    let mut replacement = rig.spawn(new, &mut rig.on_store(new, &line))?;
    let (status, line) = rig.wait_for_exit(old).await?;
    assert_eq!(status, CONFIG, "{line}");
    assert!(line.contains("has replaced this one"), "{line}");
    ending::more(&storm, 50, PATIENCE).await?;
    assert!(replacement.is_alive(), "{}", rig.log(new));
    storm.end(PATIENCE).await.map_err(|open| format!("{open} messages had no answer"))?;
    Ok(())
}

/// Fails if `replace` asks nothing, or creates a store after a no. With one member down, it would
/// wait instead of replacing. `still_runs` shows that scripts are not asked.
async fn asks() -> Result<(), Failed> {
    let mut rig = TestCluster::formatted(3)?;
    rig.restart(&[NodeId(0), VICTIM]).await?;
    let ports = Ports::reserve(1)?;
    let flags = format!("-f cluster.toml --store=new --address=127.0.0.1:{}", ports.port(0));
    let mut terminal = command("timeout", "60 script --quiet --return /dev/null --command");
    terminal.arg(format!("'{PROGRAM}' replace 1 {flags}")).current_dir(rig.folder());
    let output = terminal.run_with("n\n")?.prints(1, "Node 1 runs and answers at")?;
    assert!(output.out.contains("nothing has changed") && !rig.path("new").exists(), "{output:?}");
    Ok(())
}

/// A store is set back to a copy from many messages earlier. The other members remember the
/// lost votes, even after a restart. A replacement repairs the member.
async fn set_back() -> Result<(), Failed> {
    let mut rig = TestCluster::running(3, &PACE).await?;
    let mut teller = Teller::new(&rig);
    teller.say(50, 100).await?;
    rig.keep_copy(VICTIM)?;
    rig.start(VICTIM)?;
    rig.wait_for_vote(VICTIM).await?;
    teller.say(scale::count(200, 1000), 100).await?;
    rig.ready(PATIENCE).await?;
    // Until now the member may have lagged without voting. The member certainly votes for the
    // following messages, and all members learn of these votes.
    for _ in 0..20 {
        teller.say(1, 100).await?;
    }
    pause(1000).await;
    for is_restarted in [false, true] {
        rig.roll_back(VICTIM)?;
        if is_restarted {
            rig.kill_all(&[NodeId(0), NodeId(2)]);
            rig.start(NodeId(0))?;
            rig.start(NodeId(2))?;
        }
        rig.start(VICTIM)?;
        let (status, line) = rig.wait_for_exit(VICTIM).await?;
        assert_eq!(status, DISK, "{line}");
        let says = "the store has lost some, and must not vote again";
        assert!(line.contains(says) && line.contains("indelible replace 1"), "{line}");
    }
    rig.wipe(VICTIM)?;
    rig.replace(VICTIM)?;
    rig.wait_for_vote(VICTIM).await?;
    rig.kill(NodeId(0));
    teller.say(50, 100).await?;
    rig.start(NodeId(0))?;
    rig.ready(PATIENCE).await?;
    ending::verify(&rig.cluster_file())
}

/// Two of five stores are set back, and start while the other members are down. Neither votes, and
/// both are refused when a member returns that remembers their votes.
async fn two_set_back() -> Result<(), Failed> {
    let mut rig = TestCluster::running(5, &PACE).await?;
    let (sound, old) = ([0, 1, 2].map(NodeId), [3, 4].map(NodeId));
    let mut teller = Teller::new(&rig);
    // From now on each decision needs the votes of both stores.
    rig.kill_all(&sound[1..]);
    teller.say(1, 100).await?;
    old.iter().try_for_each(|node| rig.keep_copy(*node).map(drop))?;
    old.iter().try_for_each(|node| rig.start(*node))?;
    for _ in 0..20 {
        teller.say(1, 100).await?;
        pause(50).await;
    }
    rig.kill(sound[0]);
    old.iter().try_for_each(|node| rig.roll_back(*node))?;
    old.iter().try_for_each(|node| rig.start(*node))?;
    history::all_show(&mut rig, old.len(), |_| true).await?;
    pause(scale::count(800, 2000)).await;
    history::all_show(&mut rig, old.len(), |status| !status.votes).await?;
    rig.start(sound[0])?;
    for node in old {
        let (status, line) = rig.wait_for_exit(node).await?;
        assert_eq!(status, DISK, "{line}");
    }
    Ok(())
}

/// One bit in a file of the log is flipped while the node is down. Either the node refuses to open
/// the store or to vote, and a replacement repairs it, or the bit was not in use.
async fn flipped() -> Result<(), Failed> {
    let mut rng = Rng::with_seed(scale::seed());
    let (mut rig, storm) = under_load().await?;
    let (mut refused, mut harmless) = (0, 0);
    for _ in 0..scale::lost_disks() / 3 {
        ending::more(&storm, 20, PATIENCE).await?;
        let file = if rng.bool() { "tail" } else { "log/db" };
        rig.flip(VICTIM, file, |below| rng.u64(..below))?;
        rig.start(VICTIM)?;
        if heals(&mut rig, VICTIM).await? {
            refused += 1;
        } else {
            harmless += 1;
        }
    }
    eprintln!("replace: of the flipped bits {refused} were refused, {harmless} harmless");
    ending::prove(storm, &mut rig, PATIENCE).await.map(drop)
}

/// Waits until a member votes, or replaces it if it refuses its store. Returns true if replaced.
/// The leader's report can stop a member that has just begun to vote.
pub(crate) async fn heals(rig: &mut TestCluster, node: NodeId) -> Result<bool, Failed> {
    let is_refused = until("the node votes or ends", async || {
        if rig.status(node).await.is_some_and(|status| status.votes) {
            tokio::time::sleep(REPORT_TIME).await;
            if rig.status(node).await.is_some_and(|status| status.votes) {
                return Ok(Some(false));
            }
        }
        Ok((!rig.is_alive(node)).then_some(true))
    });
    if !is_refused.await.map_err(|failed| rig.with_log(node, &failed))? {
        return Ok(false);
    }
    let (status, line) = rig.wait_for_exit(node).await?;
    assert_eq!(status, DISK, "{line}");
    rig.wipe(node)?;
    rig.replace(node)?;
    rig.wait_for_vote(node).await?;
    Ok(true)
}

/// An impossible replacement is refused before anything is created.
async fn refused() -> Result<(), Failed> {
    let rig = TestCluster::formatted(3)?;
    let alone = format!("replace 0 --ballast=0 --replicas {} --store new", rig.address(NodeId(0)));
    rig.offline(&alone).run()?.fails(USAGE, "cannot be replaced")?;
    assert!(!rig.path("new").exists(), "nothing was made");
    rig.on_store(NodeId(0), "replace 0 --ballast=0")
        .run()?
        .fails(EXISTS, "exists already")
        .map(drop)
}

/// Fails if a replica never votes again, or if the proof does not hold.
async fn demonstration() -> Result<(), Failed> {
    let told = ["the replaced one carries the quorum", "the store has lost some", "The proof."];
    run::demonstration("lost-disk", &told)
}
