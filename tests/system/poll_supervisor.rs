//! Tests of a primary of the poll service that restarts its failed backup, with real processes.
//!
//! A restarted replica is not a child of the test process. The test finds it by the process id in
//! the lock file of its store. Such a replica is killed together with the [`Pair`], however the
//! test ends. If the test process is killed, a [`Sweeper`] does this.
//!
//! The tests fail if a backup is restarted while a process holds its lock, or in the process group
//! of its primary, if a backup is not restarted after a second death, or if a restarted backup
//! cannot restart its primary.

use std::time::{Duration, Instant};

use fastrand::Rng;
use indelible::paxos::NodeId;
use indelible::tools::local::Rig;
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;
use tokio::time::sleep;

use crate::locks::audit;
use crate::processes::{Process, Sweeper, survivors};
use crate::scale;
use crate::support::{TestCluster, options, test, until};
use crate::voters::{self, Office, Stream, Voter, WITNESS, both_in_office, one_story, poller};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test(
            "poll_supervisor::a_killed_backup_is_started_again_and_outlives_its_primary",
            outlives,
        ),
        test("poll_supervisor::a_backup_that_was_asked_to_end_is_left_alone", on_purpose),
        test("poll_supervisor::a_stopped_backup_is_left_alone_and_joins_again", stopped),
        test("poll_supervisor::what_dies_at_once_is_started_again_and_never_twice", dies_at_once),
        test("poll_supervisor::files_are_right_whoever_is_started_again", in_turn),
    ]
}

/// An election timeout so long that a busy machine does not count as silent: five heartbeats take
/// more than a second.
const ELECTION: Duration = Duration::from_secs(2);

/// The two replicas.
const FIRST: NodeId = NodeId(0);
const SECOND: NodeId = NodeId(1);

/// The time within which a killed process must be gone.
const GOING: Duration = Duration::from_secs(20);

/// The time within which a newly forked process must run its own program instead of a copy of its
/// parent.
const FORKING: Duration = Duration::from_millis(200);

/// Two replicas that restart each other, a witness, and two clients. Dropping this value kills all
/// processes on its stores.
struct Pair {
    voters: Vec<Voter>,
    rig: TestCluster,
    _sweeper: Sweeper,
}

impl Pair {
    /// Starts the pair, and waits until it works: the first replica is primary, the second has
    /// joined it, and polls are being opened.
    async fn start() -> Result<(Pair, Stream), Failed> {
        let mut rig = TestCluster::new(options(3), voters::shape)?;
        rig.set_election(ELECTION)?;
        for (node, other) in [(FIRST, SECOND), (SECOND, FIRST)] {
            let revive = format!("--revive={}={}", other.0, rig.store(other).display());
            rig.set_flags_of(node, &[&revive, "--restart-delay=1s"]);
        }
        let sweeper = Sweeper::over(rig.folder())?;
        let mut pair = Pair { voters: Vec::new(), rig, _sweeper: sweeper };
        pair.rig.up_led_by_first().await?;
        let office = both_in_office(&poller(&pair.rig)).await?;
        assert_eq!(office, Office::new(1, FIRST.0, &[SECOND.0]));
        for (name, answer) in [("ann", "yes"), ("bob", "random")] {
            pair.voters.push(Voter::start(&pair.rig, name, answer)?);
        }
        voters::joined(&poller(&pair.rig), &["ann", "bob"]).await?;
        pair.announced(&office).await?;
        let rng = Rng::with_seed(scale::seed());
        let stream = Stream::start(&pair.rig, rng, Duration::from_secs(1));
        Ok((pair, stream))
    }

    /// Waits until this office is the last one announced to each client.
    async fn announced(&self, office: &Office) -> Result<(), Failed> {
        for voter in &self.voters {
            voter.announces(&self.rig, office).await?;
        }
        Ok(())
    }

    /// Returns the process on a node's store, and checks that there is at most one.
    fn running(&self, node: NodeId) -> Option<Process> {
        let on_it = || on_store(&self.rig, node);
        let mut found = on_it();
        if found.len() > 1 {
            // A process that forks appears twice until the child runs its own program.
            std::thread::sleep(FORKING);
            found = on_it();
        }
        assert!(found.len() < 2, "two on one store: {found:?}");
        found.first().copied()
    }

    /// Returns the process that holds the lock of a node's store.
    fn holder(&self, node: NodeId) -> Option<Process> {
        let lock = std::fs::read_to_string(self.rig.store(node).join("lock")).unwrap_or_default();
        self.running(node).filter(|it| lock.trim() == it.pid.to_string())
    }

    /// Waits until a process other than `last` runs on a node's store.
    async fn another(&self, node: NodeId, last: Process) -> Result<Process, Failed> {
        let other = async || Ok(self.running(node).filter(|found| *found != last));
        let found = until("the other replica is restarted", other).await;
        found.map_err(|failed| self.rig.with_log(NodeId(1 - node.0), &failed))
    }

    /// Kills a replica, whichever process has started it.
    fn kill(&mut self, node: NodeId) -> Result<Process, Failed> {
        let process = self.running(node).ok_or("it does not run")?;
        process.signal(Signal::KILL);
        self.rig.kill(node);
        assert_eq!(survivors(&[process], GOING), []);
        Ok(process)
    }

    /// Ends the test: all clients know this office, their files are right, and the audit passes.
    async fn finish(mut self, stream: Stream, office: &Office) -> Result<usize, Failed> {
        self.announced(office).await?;
        stream.more(3).await?;
        let (opened, last) = stream.end().await?;
        assert_eq!(opened, last, "ids are dense");
        voters::files_are_right(&self.rig, &self.voters, last).await?;
        let heard = one_story(&self.rig)?;
        self.voters.clear();
        self.kill_all();
        audit(&mut self.rig)?;
        Ok(heard)
    }

    /// Kills all processes on the stores, including those that start meanwhile.
    fn kill_all(&mut self) {
        self.rig.kill_all(&[FIRST, SECOND, WITNESS]);
        let until = Instant::now() + GOING;
        while Instant::now() < until {
            let found = [on_store(&self.rig, FIRST), on_store(&self.rig, SECOND)].concat();
            if found.is_empty() {
                return;
            }
            found.iter().for_each(|process| process.signal(Signal::KILL));
            survivors(&found, GOING);
        }
    }
}

/// Returns the processes that run on a node's store.
fn on_store(rig: &Rig, node: NodeId) -> Vec<Process> {
    let store = format!("--store={}", rig.store(node).display());
    Process::who(|argument| argument == store)
}

impl Drop for Pair {
    fn drop(&mut self) {
        self.kill_all();
    }
}

/// The backup dies, is restarted, and joins. Then the primary dies. The restarted replica takes
/// over, and restarts the old primary.
async fn outlives() -> Result<(), Failed> {
    let (mut pair, stream) = Pair::start().await?;
    let first = pair.kill(SECOND)?;
    pair.announced(&Office::new(1, FIRST.0, &[])).await?;
    let started = pair.another(SECOND, first).await?;
    pair.announced(&Office::new(1, FIRST.0, &[SECOND.0])).await?;
    assert_eq!(pair.holder(SECOND), Some(started), "who holds the store is who was started");
    assert!(started.leads_its_group());
    let line = format!("the backup, node 1, is restarted as process {}", started.pid);
    pair.rig.wait_for_log(FIRST, &line).await?;
    let primary = pair.kill(FIRST)?;
    pair.announced(&Office::new(2, SECOND.0, &[])).await?;
    assert_eq!(pair.holder(SECOND), Some(started), "it outlives who started it");
    let back = pair.another(FIRST, primary).await?;
    let office = Office::new(2, SECOND.0, &[FIRST.0]);
    pair.announced(&office).await?;
    assert_eq!(pair.holder(FIRST), Some(back));
    let course = [
        Office::new(1, FIRST.0, &[SECOND.0]),
        Office::new(1, FIRST.0, &[]),
        Office::new(1, FIRST.0, &[SECOND.0]),
        Office::new(2, SECOND.0, &[]),
        office.clone(),
    ];
    for voter in &pair.voters {
        assert_eq!(voter.course(&pair.rig)?, course, "{}", voter.name);
    }
    pair.finish(stream, &office).await.map(drop)
}

/// A stopped backup misses heartbeats like a dead one, but still holds its store.
async fn stopped() -> Result<(), Failed> {
    let (mut pair, stream) = Pair::start().await?;
    let process = pair.running(SECOND).ok_or("it runs")?;
    pair.rig.stop(SECOND);
    pair.announced(&Office::new(1, FIRST.0, &[])).await?;
    let store = pair.rig.store(SECOND);
    pair.rig.wait_for_log(FIRST, &format!("its store {} is in use", store.display())).await?;
    stream.more(3).await?;
    sleep(ELECTION * 2).await;
    assert_eq!(pair.holder(SECOND), Some(process), "it is the one that was stopped");
    pair.rig.resume(SECOND);
    let office = Office::new(1, FIRST.0, &[SECOND.0]);
    pair.announced(&office).await?;
    pair.rig.wait_for_log(FIRST, "the backup, node 1, answers again").await?;
    assert!(!pair.rig.log(FIRST).contains("is restarted"), "{}", pair.rig.log(FIRST));
    pair.finish(stream, &office).await.map(drop)
}

/// A backup that was asked to end stays away until an operator starts it. After that, its primary
/// restarts the backup again when it fails.
async fn on_purpose() -> Result<(), Failed> {
    let (mut pair, stream) = Pair::start().await?;
    let process = pair.running(SECOND).ok_or("it runs")?;
    process.signal(Signal::TERM);
    pair.announced(&Office::new(1, FIRST.0, &[])).await?;
    pair.rig.wait_for_log(FIRST, "node 1, is not restarted: somebody has stopped it").await?;
    assert_eq!(pair.running(SECOND), None);
    // The kill only removes the harness's record of the old process.
    pair.rig.kill(SECOND);
    pair.rig.start(SECOND)?;
    let office = Office::new(1, FIRST.0, &[SECOND.0]);
    pair.announced(&office).await?;
    let last = pair.kill(SECOND)?;
    pair.another(SECOND, last).await?;
    pair.announced(&office).await?;
    pair.finish(stream, &office).await.map(drop)
}

/// The restarted replica is killed as soon as it appears, or while it starts or joins.
async fn dies_at_once() -> Result<(), Failed> {
    let (mut pair, stream) = Pair::start().await?;
    let mut rng = Rng::with_seed(scale::seed());
    let mut last = pair.kill(SECOND)?;
    for _ in 0..scale::revivals() {
        last = pair.another(SECOND, last).await?;
        sleep(Duration::from_millis(rng.u64(0..300))).await;
        assert_eq!(pair.kill(SECOND)?, last);
    }
    let stays = pair.another(SECOND, last).await?;
    let office = Office::new(1, FIRST.0, &[SECOND.0]);
    pair.announced(&office).await?;
    assert_eq!(pair.holder(SECOND), Some(stays));
    let log = pair.rig.log(FIRST);
    let ends = log.matches("node 1, which this member has restarted, has ended: signal: 9").count();
    assert_eq!(ends, scale::revivals() as usize, "{log}");
    pair.finish(stream, &office).await.map(drop)
}

/// Replicas are killed at random, and only the other replica restarts them.
async fn in_turn() -> Result<(), Failed> {
    let (mut pair, stream) = Pair::start().await?;
    let mut rng = Rng::with_seed(scale::seed());
    let asking = poller(&pair.rig);
    for _ in 0..scale::revivals() {
        let node = NodeId(rng.u16(0..2));
        let mut last = pair.kill(node)?;
        while rng.u8(0..3) == 0 {
            last = pair.another(node, last).await?;
            sleep(Duration::from_millis(rng.u64(0..300))).await;
            pair.kill(node)?;
        }
        pair.another(node, last).await?;
        both_in_office(&asking).await?;
        stream.more(2).await?;
    }
    let office = both_in_office(&asking).await?;
    let heard = pair.finish(stream, &office).await?;
    eprintln!("poll_supervisor: {} killed, {heard} announcements", scale::revivals());
    Ok(())
}
