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
use indelible::cluster::Service;
use indelible::internals::tools::local::{LocalCluster, Place, Ports};
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;
use tokio::time::sleep;

use crate::support::final_checks::kill_and_audit;
use crate::support::processes::{Process, Sweeper, survivors};
use crate::support::voters::{
    self, PollStream, Roles, Voter, WITNESS, check_announcements, poll_client,
    wait_for_primary_and_backup,
};
use crate::support::{TestCluster, isolation, only, options, scale, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test(
            "services::poll_supervisor::a_killed_backup_is_started_again_and_outlives_its_primary",
            outlives,
        ),
        test("services::poll_supervisor::a_backup_that_was_asked_to_end_is_left_alone", on_purpose),
        test("services::poll_supervisor::a_stopped_backup_is_left_alone_and_joins_again", stopped),
        test(
            "services::poll_supervisor::what_dies_at_once_is_started_again_and_never_twice",
            dies_at_once,
        ),
        test("services::poll_supervisor::files_are_right_whoever_is_started_again", in_turn),
    ]
}

/// An election timeout long enough that a busy machine causes no election: five heartbeats take
/// more than a second.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// The two replicas.
const FIRST: NodeId = NodeId(0);
const SECOND: NodeId = NodeId(1);

/// The time within which a killed process must be gone.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

/// The time within which a newly forked process must run its own program instead of a copy of its
/// parent.
const EXEC_TIMEOUT: Duration = Duration::from_millis(200);

/// Two replicas that restart each other, a witness, and two clients. Dropping this value kills all
/// processes on its stores.
struct Pair {
    voters: Vec<Voter>,
    cluster: TestCluster,
    _sweeper: Sweeper,
    _ports: Ports,
}

impl Pair {
    /// Starts the pair, and waits until it works: the first replica is primary, the second has
    /// joined it, and polls are being opened.
    async fn start() -> Result<(Pair, PollStream), Failed> {
        // A replica restarts only a member on its own host.
        let ports = Ports::reserve(3)?;
        let place = |at| Place { address: isolation::address(ports.port(at)), enter: Vec::new() };
        let shape = |cluster| voters::shape(only(Service::Poll)(cluster));
        let mut cluster = TestCluster::at(options(3), (0..3).map(place).collect(), shape)?;
        cluster.set_election(ELECTION_TIMEOUT)?;
        for (node, other) in [(FIRST, SECOND), (SECOND, FIRST)] {
            let revive = format!("--revive={}={}", other.0, cluster.store(other).display());
            cluster.set_flags_of(node, &[&revive, "--restart-delay=1s"]);
        }
        let sweeper = Sweeper::over(cluster.folder())?;
        let mut pair = Pair { voters: Vec::new(), cluster, _sweeper: sweeper, _ports: ports };
        pair.cluster.up_in_first_view().await?;
        let roles = wait_for_primary_and_backup(&poll_client(&pair.cluster)).await?;
        assert_eq!(roles, Roles::new(1, FIRST.0, &[SECOND.0]));
        for (name, answer) in [("ann", "yes"), ("bob", "random")] {
            pair.voters.push(Voter::start(&pair.cluster, name, answer)?);
        }
        voters::joined(&poll_client(&pair.cluster), &["ann", "bob"]).await?;
        pair.announced(&roles).await?;
        let rng = Rng::with_seed(scale::seed());
        let stream = PollStream::start(&pair.cluster, rng, Duration::from_secs(1));
        Ok((pair, stream))
    }

    /// Waits until the last announcement to each client names these roles.
    async fn announced(&self, roles: &Roles) -> Result<(), Failed> {
        for voter in &self.voters {
            voter.announces(&self.cluster, roles).await?;
        }
        Ok(())
    }

    /// Returns the process on a node's store, and checks that there is at most one.
    fn running(&self, node: NodeId) -> Option<Process> {
        let on_it = || on_store(&self.cluster, node);
        let mut found = on_it();
        if found.len() > 1 {
            // A process that forks appears twice until the child runs its own program.
            std::thread::sleep(EXEC_TIMEOUT);
            found = on_it();
        }
        assert!(found.len() < 2, "two on one store: {found:?}");
        found.first().copied()
    }

    /// Returns the process that holds the lock of a node's store.
    fn holder(&self, node: NodeId) -> Option<Process> {
        let lock =
            std::fs::read_to_string(self.cluster.store(node).join("lock")).unwrap_or_default();
        self.running(node).filter(|it| lock.trim() == it.pid.to_string())
    }

    /// Waits until a process other than `last` runs on a node's store.
    async fn another(&self, node: NodeId, last: Process) -> Result<Process, Failed> {
        let other = async || Ok(self.running(node).filter(|found| *found != last));
        let found = until("the other replica is restarted", other).await;
        found.map_err(|failed| self.cluster.with_log(NodeId(1 - node.0), &failed))
    }

    /// Kills a replica, whichever process has started it.
    fn kill(&mut self, node: NodeId) -> Result<Process, Failed> {
        let process = self.running(node).ok_or("it does not run")?;
        process.signal(Signal::KILL);
        self.cluster.kill(node);
        assert_eq!(survivors(&[process], EXIT_TIMEOUT), []);
        Ok(process)
    }

    /// Ends the test. Checks the last announced roles, the clients' files, and the audit.
    async fn finish(mut self, stream: PollStream, roles: &Roles) -> Result<usize, Failed> {
        self.announced(roles).await?;
        stream.more(3).await?;
        let (opened, last) = stream.end().await?;
        assert_eq!(opened, last, "ids are dense");
        voters::files_are_right(&self.cluster, &self.voters, last).await?;
        let announcements = check_announcements(&self.cluster)?;
        self.voters.clear();
        self.kill_all();
        kill_and_audit(&mut self.cluster)?;
        Ok(announcements)
    }

    /// Kills all processes on the stores, including those that start meanwhile.
    fn kill_all(&mut self) {
        self.cluster.kill_all(&[FIRST, SECOND, WITNESS]);
        let until = Instant::now() + EXIT_TIMEOUT;
        while Instant::now() < until {
            let found = [on_store(&self.cluster, FIRST), on_store(&self.cluster, SECOND)].concat();
            if found.is_empty() {
                return;
            }
            found.iter().for_each(|process| process.signal(Signal::KILL));
            survivors(&found, EXIT_TIMEOUT);
        }
    }
}

/// Returns the processes that run on a node's store.
fn on_store(cluster: &LocalCluster, node: NodeId) -> Vec<Process> {
    let store = format!("--store={}", cluster.store(node).display());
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
    pair.announced(&Roles::new(1, FIRST.0, &[])).await?;
    let started = pair.another(SECOND, first).await?;
    pair.announced(&Roles::new(1, FIRST.0, &[SECOND.0])).await?;
    assert_eq!(pair.holder(SECOND), Some(started), "who holds the store is who was started");
    assert!(started.leads_its_group());
    let line = format!("backup node 1 was restarted as process {}", started.pid);
    pair.cluster.wait_for_log(FIRST, &line).await?;
    let primary = pair.kill(FIRST)?;
    pair.announced(&Roles::new(2, SECOND.0, &[])).await?;
    assert_eq!(pair.holder(SECOND), Some(started), "it outlives who started it");
    let back = pair.another(FIRST, primary).await?;
    let roles = Roles::new(2, SECOND.0, &[FIRST.0]);
    pair.announced(&roles).await?;
    assert_eq!(pair.holder(FIRST), Some(back));
    let course = [
        Roles::new(1, FIRST.0, &[SECOND.0]),
        Roles::new(1, FIRST.0, &[]),
        Roles::new(1, FIRST.0, &[SECOND.0]),
        Roles::new(2, SECOND.0, &[]),
        roles.clone(),
    ];
    for voter in &pair.voters {
        assert_eq!(voter.course(&pair.cluster)?, course, "{}", voter.name);
    }
    pair.finish(stream, &roles).await.map(drop)
}

/// A stopped backup misses heartbeats like a dead one, but still holds its store.
async fn stopped() -> Result<(), Failed> {
    let (mut pair, stream) = Pair::start().await?;
    let process = pair.running(SECOND).ok_or("it runs")?;
    pair.cluster.stop(SECOND);
    pair.announced(&Roles::new(1, FIRST.0, &[])).await?;
    let store = pair.cluster.store(SECOND);
    pair.cluster.wait_for_log(FIRST, &format!("store {} is still in use", store.display())).await?;
    stream.more(3).await?;
    sleep(ELECTION_TIMEOUT * 2).await;
    assert_eq!(pair.holder(SECOND), Some(process), "it is the one that was stopped");
    pair.cluster.resume(SECOND);
    let roles = Roles::new(1, FIRST.0, &[SECOND.0]);
    pair.announced(&roles).await?;
    pair.cluster.wait_for_log(FIRST, "backup node 1 is responding again").await?;
    assert!(!pair.cluster.log(FIRST).contains("was restarted"), "{}", pair.cluster.log(FIRST));
    pair.finish(stream, &roles).await.map(drop)
}

/// A backup that was asked to end stays away until an operator starts it. After that, its primary
/// restarts the backup again when it fails.
async fn on_purpose() -> Result<(), Failed> {
    let (mut pair, stream) = Pair::start().await?;
    let process = pair.running(SECOND).ok_or("it runs")?;
    process.signal(Signal::TERM);
    pair.announced(&Roles::new(1, FIRST.0, &[])).await?;
    pair.cluster
        .wait_for_log(FIRST, "node 1 was not restarted: the node was stopped deliberately")
        .await?;
    assert_eq!(pair.running(SECOND), None);
    // The kill only removes the harness's record of the old process.
    pair.cluster.kill(SECOND);
    pair.cluster.start(SECOND)?;
    let roles = Roles::new(1, FIRST.0, &[SECOND.0]);
    pair.announced(&roles).await?;
    let last = pair.kill(SECOND)?;
    pair.another(SECOND, last).await?;
    pair.announced(&roles).await?;
    pair.finish(stream, &roles).await.map(drop)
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
    let roles = Roles::new(1, FIRST.0, &[SECOND.0]);
    pair.announced(&roles).await?;
    assert_eq!(pair.holder(SECOND), Some(stays));
    let log = pair.cluster.log(FIRST);
    let ends = log.matches("node 1 exited after being restarted (signal: 9").count();
    assert_eq!(ends, scale::revivals() as usize, "{log}");
    pair.finish(stream, &roles).await.map(drop)
}

/// Replicas are killed at random, and only the other replica restarts them.
async fn in_turn() -> Result<(), Failed> {
    let (mut pair, stream) = Pair::start().await?;
    let mut rng = Rng::with_seed(scale::seed());
    let asking = poll_client(&pair.cluster);
    for _ in 0..scale::revivals() {
        let node = NodeId(rng.u16(0..2));
        let mut last = pair.kill(node)?;
        while rng.u8(0..3) == 0 {
            last = pair.another(node, last).await?;
            sleep(Duration::from_millis(rng.u64(0..300))).await;
            pair.kill(node)?;
        }
        pair.another(node, last).await?;
        wait_for_primary_and_backup(&asking).await?;
        stream.more(2).await?;
    }
    let roles = wait_for_primary_and_backup(&asking).await?;
    let announcements = pair.finish(stream, &roles).await?;
    eprintln!("poll_supervisor: {} killed, {announcements} announcements", scale::revivals());
    Ok(())
}
