//! Tests of clusters that grow and shrink under load, with real processes and commands.
//!
//! Nodes and clients always use the original cluster file, so each restart also shows that a node
//! finds the current members in its store. Admin commands use a second file, which
//! `indelible members` keeps up to date.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use indelible::internals::tools::load::{Acknowledgement, Storm};
use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use tokio::time::sleep;

use crate::support::exit::CONFIG;
use crate::support::{Child, Run, TIMEOUT, TestCluster, block_on, isolation, scale, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("membership::under_load::cluster_resizes_from_three_to_five_to_one", || {
            under_load(3, 2, three_five_one)
        }),
        test("membership::under_load::returning_member_finds_the_new_members", || {
            under_load(3, 2, away)
        }),
        test("membership::under_load::cluster_resizes_from_one_to_five_to_one", async || {
            for _ in 0..scale::growths().div_ceil(GROWTHS) {
                under_load(1, 4 * GROWTHS, again_and_again).await?;
            }
            Ok(())
        }),
        scale::benchmark("membership::under_load::the_wait_of_clients_during_a_change", || {
            block_on(under_load(3, changes(), longest_waits))
        }),
    ]
}

/// The maximum number of times that one cluster grows and shrinks. Each node takes its own port.
const GROWTHS: u16 = 5;

/// The number of measured changes. At least one leader and one follower leave.
fn changes() -> u16 {
    scale::changes().max(2)
}

const CLIENTS: usize = 4;

/// The longest pause before a node is killed during a change.
const MOMENT_MS: u64 = 200;

/// The members of a cluster in which nodes join and leave.
struct Members {
    nodes: BTreeMap<u16, Child>,
    cluster: TestCluster,
    /// The ports of the nodes that join, by id.
    ports: Ports,
    /// The expected members.
    present: Vec<u16>,
    next: u16,
    rng: fastrand::Rng,
}

/// Runs a test while clients send, and then audits the stores.
async fn under_load<T>(
    first: u16,
    joiners: u16,
    body: impl AsyncFnOnce(&mut Members, &Storm) -> Result<T, Failed>,
) -> Result<T, Failed> {
    let mut members = Members::start(first, joiners)?;
    let storm = Storm::start(members.cluster.cluster(), CLIENTS);
    storm.next(TIMEOUT).await.ok_or("nobody is answered")?;
    let outcome = body(&mut members, &storm).await.map_err(|failed| members.with_logs(failed))?;
    let unanswered = |open| members.with_logs(format!("{open} messages had no answer").into());
    let acknowledged = storm.end(TIMEOUT).await.map_err(unanswered)?;
    members.prove(&acknowledged)?;
    Ok(outcome)
}

/// Fails if a change loses an acknowledged line, if a node that joins never votes, or if one that
/// leaves does not end. Also fails if a killed node or a client does not find the members again.
async fn three_five_one(members: &mut Members, storm: &Storm) -> Result<(), Failed> {
    for _ in 0..2 {
        members.grow(true).await?;
    }
    for _ in 0..4 {
        members.shrink(true).await?;
    }
    storm.next(TIMEOUT).await.ok_or("the last member does not go on")?;
    Ok(())
}

/// Like the test above, from one member to five and back, again and again.
async fn again_and_again(members: &mut Members, storm: &Storm) -> Result<(), Failed> {
    let (start, growths) = (Instant::now(), scale::count(1, GROWTHS));
    for _ in 0..growths {
        for _ in 0..4 {
            members.grow(true).await?;
        }
        for _ in 0..4 {
            members.shrink(true).await?;
        }
        storm.next(TIMEOUT).await.ok_or("the last member does not go on")?;
    }
    eprintln!("members: 1 to 5 to 1, {growths} times in {:.1?}", start.elapsed());
    Ok(())
}

/// A member misses all changes, and the others that it knows leave meanwhile. Later another member
/// loses its store.
///
/// Fails if a node refuses the call of a member that it does not know yet, or if `replace` goes by
/// the cluster file.
async fn away(members: &mut Members, storm: &Storm) -> Result<(), Failed> {
    let away = 2;
    // The first change needs the release of each member, so all must have connected.
    for node in (0..3).map(NodeId) {
        let votes =
            async || Ok(members.cluster.status(node).await.is_some_and(|status| status.votes));
        until("each member votes", votes).await?;
    }
    sleep(Duration::from_secs(1)).await;
    members.kill(away);
    for _ in 0..2 {
        members.grow(false).await?;
    }
    for id in [0, 1] {
        members.remove(id, false).await?;
    }
    members.run(away)?;
    members.cluster.wait_for_log(NodeId(away), ": 2, 3, 4").await?;
    members.kill(3);
    storm.next(TIMEOUT).await.ok_or("it does not take part")?;
    members.run(3)?;
    members.kill(4);
    fs::remove_dir_all(members.cluster.store(NodeId(4)))?;
    members.start_with(4, "replace 4 --ballast=0 -f cluster.toml")?;
    members.cluster.wait_for_log(NodeId(4), "caught up; this node is now a voting member").await?;
    members.kill(away);
    storm.next(TIMEOUT).await.ok_or("the replaced store does not vote")?;
    Ok(())
}

/// Measures the longest wait of a client during a change, beside that during a hand-over. The goal
/// for the median of each kind is twice as long. It is missed if a leader waits for a timer after a
/// change, or if a node that joins holds up the shared disk, for instance by opening sled twice.
async fn longest_waits(
    members: &mut Members,
    storm: &Storm,
) -> Result<(Duration, Duration), Failed> {
    let [mut handovers, mut joined, mut left, mut leaders] = [(); 4].map(|()| Vec::new());
    // The first messages wait for the first leader.
    let clients = || storm.acknowledgements().iter().map(|it| it.client).collect::<BTreeSet<_>>();
    until("each client has an answer", async || Ok(clients().len() == CLIENTS)).await?;
    let mut join_took = Duration::ZERO;
    for round in 0..changes() {
        let _ = storm.take_longest();
        let line = members.cluster.when_available("handover").await?.success()?;
        let leader = line.split(' ').nth(1).and_then(|id| id.parse().ok()).ok_or(line)?;
        let wait = async || {
            storm.next(TIMEOUT).await.ok_or("no answer")?;
            Ok::<_, Failed>(storm.take_longest())
        };
        // Other work on the machine must have as much time to delay a client as during a join.
        sleep(join_took).await;
        handovers.push(wait().await?);
        let since = Instant::now();
        members.grow(false).await?;
        join_took = since.elapsed();
        joined.push(wait().await?);
        if round % 2 == 0 {
            members.remove(leader, false).await?;
            leaders.push(wait().await?);
        } else {
            let other = members.present.iter().copied().find(|id| *id != leader);
            members.remove(other.ok_or("no follower")?, false).await?;
            left.push(wait().await?);
        }
    }
    let [handovers, joined, left, leaders] = [handovers, joined, left, leaders].map(Waits::new);
    eprintln!(
        "members: the longest wait of a client (median and maximum) while a node joins: {joined}, \
         while a follower leaves: {left}, while the leader leaves: {leaders}, during a hand-over: \
         {handovers}"
    );
    Ok((joined.median.max(left.median).max(leaders.median), handovers.median * 2))
}

/// The longest waits during all changes of a kind.
struct Waits {
    median: Duration,
    maximum: Duration,
}

impl Waits {
    fn new(mut waits: Vec<Duration>) -> Waits {
        waits.sort_unstable();
        let (median, maximum) = (waits[waits.len() / 2], waits[waits.len() - 1]);
        Waits { median, maximum }
    }
}

impl fmt::Display for Waits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1?} and {:.1?}", self.median, self.maximum)
    }
}

impl Members {
    /// Makes the first members and starts them. Reserves ports for `joiners` more.
    fn start(first: u16, joiners: u16) -> Result<Members, Failed> {
        static CLUSTERS: AtomicU64 = AtomicU64::new(0);
        let seed = scale::seed().wrapping_add(CLUSTERS.fetch_add(1, Ordering::Relaxed));
        let mut members = Members {
            nodes: BTreeMap::new(),
            cluster: TestCluster::formatted(first)?,
            ports: Ports::reserve(usize::from(first + joiners))?,
            present: (0..first).collect(),
            next: first,
            rng: fastrand::Rng::with_seed(seed),
        };
        fs::copy(members.cluster.cluster_file(), members.cluster.path("present.toml"))?;
        members.cluster.flag = "--cluster-file=present.toml".to_owned();
        (0..first).try_for_each(|id| members.run(id))?;
        Ok(members)
    }

    /// Starts a node: with `node` if it has a store, and otherwise with `join`.
    fn run(&mut self, id: u16) -> Result<(), Failed> {
        let store = self.cluster.store(NodeId(id));
        // A node that is killed while it makes its store must join again.
        if store.join("identity").exists() && !store.join("unfinished-replacement").exists() {
            return self.start_with(id, &format!("node --id={id} -f cluster.toml"));
        }
        // A member in the file must still answer a node that joins.
        let address = isolation::address(self.ports.port(usize::from(id)));
        self.start_with(id, &format!("join {id} --address={address} --ballast=0 -f present.toml"))
    }

    fn start_with(&mut self, id: u16, line: &str) -> Result<(), Failed> {
        let mut command = self.cluster.offline(&format!("{line} --store=node-{id} --log=info"));
        // At this pace, most nodes that join need a snapshot.
        command.args(["--snapshot-every=300", "--margin-slots=50"]);
        self.nodes.insert(id, self.cluster.spawn(NodeId(id), &mut command)?);
        Ok(())
    }

    fn kill(&mut self, id: u16) {
        self.nodes.remove(&id);
    }

    /// Kills a random node with SIGKILL after a random moment, and starts it again.
    async fn disturb(&mut self) -> Result<(), Failed> {
        sleep(Duration::from_millis(self.rng.u64(0..MOMENT_MS))).await;
        let id = self.rng.choice(self.present.iter().copied()).ok_or("no members")?;
        self.kill(id);
        self.run(id)
    }

    /// Adds a member, and waits until it votes.
    async fn grow(&mut self, with_kill: bool) -> Result<(), Failed> {
        let id = self.next;
        self.next += 1;
        self.run(id)?;
        self.present.push(id);
        if with_kill {
            self.disturb().await?;
        }
        until(&format!("node {id} gets its vote"), async || {
            let votes = self
                .cluster
                .log(NodeId(id))
                .contains("this node is now a voting member (promoted at slot ");
            if !votes && self.nodes.get_mut(&id).is_some_and(|node| !node.is_alive()) {
                // The cluster refused the change for the moment, so retry.
                self.run(id)?;
            }
            Ok(votes)
        })
        .await
    }

    /// Removes a random member, and waits until its process ends.
    async fn shrink(&mut self, with_kill: bool) -> Result<(), Failed> {
        let id = self.rng.choice(self.present.iter().copied()).ok_or("no members")?;
        self.remove(id, with_kill).await
    }

    async fn remove(&mut self, id: u16, with_kill: bool) -> Result<(), Failed> {
        self.cluster.when_available("members --write present.toml").await?.success()?;
        if with_kill {
            self.disturb().await?;
        }
        let lines = self.cluster.when_available(&format!("remove {id}")).await?.success()?;
        assert!(lines.ends_with(&format!("Machine {id} may be switched off\n")), "{lines}");
        self.present.retain(|present| *present != id);
        let ended = self.nodes.get_mut(&id).ok_or("no such node")?.ended().await?;
        let log = self.cluster.log(NodeId(id));
        let last = log.lines().last().unwrap_or_default();
        let is_reported =
            last.contains(&format!("node {id} was removed from the cluster at slot "));
        assert!(ended.code() == Some(CONFIG) && is_reported, "node {id}, {ended}: {log}");
        Ok(())
    }

    /// Kills all nodes, and audits the stores of all that were ever members.
    fn prove(&mut self, acknowledged: &[Acknowledgement]) -> Result<(), Failed> {
        assert!(!acknowledged.is_empty(), "a storm");
        self.nodes.clear();
        let lines: String = acknowledged.iter().map(|it| it.line() + "\n").collect();
        fs::write(self.cluster.path("acknowledged.log"), lines)?;
        let stores = (0..self.next).map(|id| format!("node-{id}"));
        self.cluster
            .command("audit --acks=acknowledged.log")
            .args(stores)
            .run()?
            .success()
            .map(drop)
    }

    /// Adds the ends of the logs of the newest nodes to a failure.
    fn with_logs(&self, failed: Failed) -> Failed {
        let newest = self.next.saturating_sub(8)..self.next;
        newest.fold(failed, |failed, id| self.cluster.with_log(NodeId(id), &failed))
    }
}
