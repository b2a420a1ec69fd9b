//! Tests of clusters whose members come and go, with real processes and commands.
//!
//! Nodes always start with the first cluster file, so each restart also shows that a node finds the
//! present members in its store. The clients have the first file, too. The commands have a second
//! one, which `indelible members` brings up to date.

mod joins;

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use indelible::cluster::{Cluster, ELECTION_DEFAULT, Member, Service};
use indelible::demo::storm::{Acknowledgement, Storm};
use indelible::local::ports::Ports;
use indelible::local::process::{self, Process};
use indelible::paxos::NodeId;
use indelible::wal::{self, Identity, Store};
use libtest_mimic::{Failed, Trial};
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::sleep;

use crate::history::PROGRAM;
use crate::{run, scale};

pub(crate) fn trials() -> Vec<Trial> {
    let mut trials = vec![
        Trial::test("members::three_become_five_and_one", || play(3, 2, three_five_one)),
        Trial::test("members::one_that_was_away_finds_the_others", || play(3, 2, away)),
        Trial::test("members::one_becomes_five_and_one_again", || {
            (0..scale::growths() / GROWTHS).try_for_each(|_| play(1, 4 * GROWTHS, again_and_again))
        }),
        scale::benchmark("members::the_wait_of_clients_during_a_change", || {
            under_load(3, scale::changes(), longest_waits)
        }),
    ];
    trials.extend(joins::trials());
    trials
}

/// The number of times that one cluster grows and shrinks. Each node takes a port of its own.
const GROWTHS: u16 = 5;

/// The time within which each step must end.
const PATIENCE: Duration = Duration::from_secs(30);

/// The exit status of a node that was removed.
const REMOVED: i32 = 78;

/// The exit status of a command that changes nothing at present.
const UNAVAILABLE: i32 = 69;

/// The longest pause before a node is killed during a change.
const MOMENT_MS: u64 = 200;

/// A cluster in which nodes join and leave.
struct Site {
    folder: TempDir,
    ports: Ports,
    nodes: BTreeMap<u16, Process>,
    /// The members that should be there.
    present: Vec<u16>,
    next: u16,
    rng: fastrand::Rng,
}

/// Runs a trial beside others.
fn play(
    first: u16,
    joiners: u16,
    trial: impl AsyncFnOnce(&mut Site, &Storm) -> Result<(), Failed>,
) -> Result<(), Failed> {
    let _beside = scale::beside();
    under_load(first, joiners, trial)
}

/// Runs a trial while clients send, and then audits the stores.
fn under_load<T>(
    first: u16,
    joiners: u16,
    trial: impl AsyncFnOnce(&mut Site, &Storm) -> Result<T, Failed>,
) -> Result<T, Failed> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(tokio::task::LocalSet::new().run_until(async {
        let (mut site, cluster) = Site::start(first, joiners)?;
        let storm = Storm::start(&cluster, 4);
        storm.next(PATIENCE).await.ok_or("nobody is answered")?;
        let outcome = trial(&mut site, &storm).await;
        let outcome = outcome.map_err(|failed| {
            format!("{}\n{}", failed.message().unwrap_or_default(), site.logs())
        })?;
        let acknowledged = storm.end(PATIENCE).await;
        let acknowledged = acknowledged
            .map_err(|open| format!("{open} messages had no answer\n{}", site.logs()))?;
        site.prove(&acknowledged).await?;
        Ok(outcome)
    }))
}

/// Fails if a change loses an acknowledged line, if a node that joins never votes, or if one that
/// leaves does not end. Also fails if a killed node or a client does not find the members again.
async fn three_five_one(site: &mut Site, storm: &Storm) -> Result<(), Failed> {
    for _ in 0..2 {
        site.grow(true).await?;
    }
    for _ in 0..4 {
        site.shrink(true).await?;
    }
    storm.next(PATIENCE).await.ok_or("the last member does not go on")?;
    Ok(())
}

/// Like the trial above, from one member to five and back, again and again.
async fn again_and_again(site: &mut Site, storm: &Storm) -> Result<(), Failed> {
    let start = Instant::now();
    for _ in 0..GROWTHS {
        for _ in 0..4 {
            site.grow(true).await?;
        }
        for _ in 0..4 {
            site.shrink(true).await?;
        }
        storm.next(PATIENCE).await.ok_or("the last member does not go on")?;
    }
    eprintln!("members: 1 to 5 to 1, {GROWTHS} times in {:.1?}", start.elapsed());
    Ok(())
}

/// A member misses all changes, and the others that it knows leave meanwhile. Later another member
/// loses its store.
///
/// Fails if a node refuses the call of a member that it does not know yet, or if `replace` goes by
/// the cluster file.
async fn away(site: &mut Site, storm: &Storm) -> Result<(), Failed> {
    let away = 2;
    // The first change needs the release of each member, so all must have connected.
    sleep(Duration::from_secs(2)).await;
    site.kill(away);
    for _ in 0..2 {
        site.grow(false).await?;
    }
    for id in [0, 1] {
        site.remove(id, false).await?;
    }
    site.run(away)?;
    site.says(away, "on: 2, 3, 4").await?;
    site.kill(3);
    storm.next(PATIENCE).await.ok_or("it does not take part")?;
    site.run(3)?;
    site.kill(4);
    fs::remove_dir_all(site.store(4))?;
    site.start_with(4, vec!["replace".to_owned(), "4".to_owned(), "--ballast=0".to_owned()])?;
    site.says(4, "this member votes from now on").await?;
    site.kill(away);
    storm.next(PATIENCE).await.ok_or("the replaced store does not vote")?;
    Ok(())
}

/// Measures the longest wait of a client during a change, beside that during a hand-over. The goal
/// for the median of each kind is twice as long. It is missed if a leader waits for a timer after a
/// change, or if a node that joins holds up the shared disk, for instance by opening sled twice.
async fn longest_waits(site: &mut Site, storm: &Storm) -> Result<(Duration, Duration), Failed> {
    let [mut handovers, mut joined, mut left, mut leaders] = [(); 4].map(|()| Vec::new());
    // The first messages wait for the first leader.
    sleep(Duration::from_secs(1)).await;
    let mut join_took = Duration::ZERO;
    for round in 0..scale::changes() {
        let _ = storm.take_longest();
        let line = site.told(&["handover"]).await?;
        let leader = line.split(' ').nth(1).and_then(|id| id.parse().ok()).ok_or(line)?;
        let wait = async || {
            storm.next(PATIENCE).await.ok_or("no answer")?;
            Ok::<_, Failed>(storm.take_longest())
        };
        // Other work on the machine must have as much time to delay a client as during a join.
        sleep(join_took).await;
        handovers.push(wait().await?);
        let since = Instant::now();
        site.grow(false).await?;
        join_took = since.elapsed();
        joined.push(wait().await?);
        if round % 2 == 0 {
            site.remove(leader, false).await?;
            leaders.push(wait().await?);
        } else {
            let other = site.present.iter().copied().find(|id| *id != leader);
            site.remove(other.ok_or("no follower")?, false).await?;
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

impl Site {
    /// Makes the first members and starts them. Reserves ports for `joiners` more.
    fn start(first: u16, joiners: u16) -> Result<(Site, Cluster), Failed> {
        let folder = run::data()?;
        let ports = Ports::reserve(usize::from(first + joiners))?;
        let member = |id: u16| Member {
            id: NodeId(id),
            address: format!("127.0.0.1:{}", ports.port(usize::from(id))),
            witness: false,
        };
        let cluster = Cluster {
            // The name keeps nodes of other runs out.
            name: format!("members-{}", ports.port(0)),
            service: Service::Chat,
            election: ELECTION_DEFAULT,
            nodes: (0..first).map(member).collect(),
        };
        let (nodes, present) = (BTreeMap::new(), (0..first).collect());
        static CLUSTERS: AtomicU64 = AtomicU64::new(0);
        let seed = scale::seed().wrapping_add(CLUSTERS.fetch_add(1, Ordering::Relaxed));
        let rng = fastrand::Rng::with_seed(seed);
        let mut site = Site { folder, ports, nodes, present, next: first, rng };
        for file in ["first.toml", "cluster.toml"] {
            cluster.write(&site.folder.path().join(file))?;
        }
        for id in 0..first {
            let identity = Identity::of_first_store(&cluster.identity(), NodeId(id));
            Store::format(&site.store(id), &identity, wal::Options { ballast_bytes: 0 })?;
            site.run(id)?;
        }
        Ok((site, cluster))
    }

    fn store(&self, id: u16) -> PathBuf {
        self.folder.path().join(format!("node-{id}"))
    }

    fn log(&self, id: u16) -> PathBuf {
        self.folder.path().join(format!("node-{id}.log"))
    }

    /// Starts the process of a node: on its store, or to get one.
    fn run(&mut self, id: u16) -> Result<(), Failed> {
        let store = self.store(id);
        // A node that is killed while it makes its store must join again.
        if store.join("identity").exists() && !store.join("unfinished-replacement").exists() {
            return self.start_with(id, vec!["node".to_owned(), format!("--id={id}")]);
        }
        let address = format!("--address=127.0.0.1:{}", self.ports.port(usize::from(id)));
        let ballast = "--ballast=0".to_owned();
        self.start_with(id, vec!["join".to_owned(), id.to_string(), address, ballast])
    }

    fn start_with(&mut self, id: u16, mut args: Vec<String>) -> Result<(), Failed> {
        // Somebody in the file must still answer a node that joins.
        let file = if args[0] == "join" { "cluster.toml" } else { "first.toml" };
        args.push(format!("--cluster-file={}", self.folder.path().join(file).display()));
        args.extend([format!("--store={}", self.store(id).display()), "--log=info".to_owned()]);
        // So most nodes that join need a snapshot.
        args.extend(["--snapshot-every=300", "--margin-slots=50"].map(str::to_owned));
        let (program, log) = (PROGRAM.as_ref(), self.log(id));
        let process = Process::spawn(program, args, process::Output::Nowhere, &log)?;
        self.nodes.insert(id, process);
        Ok(())
    }

    /// Runs a command.
    async fn command(&self, words: &[&str]) -> Result<Output, Failed> {
        let mut command = Command::new(PROGRAM);
        command.current_dir(self.folder.path()).arg(words[0]).args(["-f", "cluster.toml"]);
        command.args(&words[1..]).stdin(Stdio::null()).kill_on_drop(true);
        Ok(command.output().await?)
    }

    /// Runs a command, again and again while it changes nothing at present, and returns its output.
    async fn told(&self, words: &[&str]) -> Result<String, Failed> {
        let since = Instant::now();
        loop {
            let output = self.command(words).await?;
            if output.status.success() {
                return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
            }
            if output.status.code() != Some(UNAVAILABLE) || since.elapsed() > PATIENCE {
                let why = String::from_utf8_lossy(&output.stderr);
                return Err(format!("{words:?}: {}: {why}", output.status).into());
            }
        }
    }

    fn kill(&mut self, id: u16) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.kill();
        }
    }

    /// Waits until the log of a node has this text.
    async fn says(&self, id: u16, text: &str) -> Result<(), Failed> {
        let since = Instant::now();
        while !self.log_of(id).contains(text) {
            if since.elapsed() > PATIENCE {
                return Err(format!("node {id} does not log: {text}").into());
            }
            sleep(Duration::from_millis(5)).await;
        }
        Ok(())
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
        let since = Instant::now();
        while !self.log_of(id).contains("this node votes from slot ") {
            if since.elapsed() > PATIENCE {
                return Err(format!("node {id} does not get its vote").into());
            }
            if self.nodes.get_mut(&id).is_some_and(|node| !node.is_alive()) {
                // The cluster could not change just then.
                self.run(id)?;
            }
            sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    }

    /// Removes a random member, and waits until its process ends.
    async fn shrink(&mut self, with_kill: bool) -> Result<(), Failed> {
        let id = self.rng.choice(self.present.iter().copied()).ok_or("no members")?;
        self.remove(id, with_kill).await
    }

    async fn remove(&mut self, id: u16, with_kill: bool) -> Result<(), Failed> {
        self.told(&["members", "--write", "cluster.toml"]).await?;
        if with_kill {
            self.disturb().await?;
        }
        let lines = self.told(&["remove", &id.to_string()]).await?;
        assert!(lines.ends_with(&format!("Machine {id} may be switched off\n")), "{lines}");
        self.present.retain(|present| *present != id);
        let (since, node) = (Instant::now(), self.nodes.get_mut(&id).ok_or("no such node")?);
        let ended = loop {
            if let Some(status) = node.ended() {
                break status;
            }
            if since.elapsed() > PATIENCE {
                return Err(format!("node {id} was removed and does not end").into());
            }
            sleep(Duration::from_millis(2)).await;
        };
        let log = self.log_of(id);
        let last = log.lines().last().unwrap_or_default();
        let is_told = last.contains(&format!("node {id} was removed in slot "));
        assert!(ended.code() == Some(REMOVED) && is_told, "node {id}, {ended}: {log}");
        Ok(())
    }

    /// Kills all nodes, and audits the stores of all that were ever members.
    async fn prove(&mut self, acknowledged: &[Acknowledgement]) -> Result<(), Failed> {
        assert!(!acknowledged.is_empty(), "a storm");
        self.nodes.values_mut().for_each(Process::kill);
        let lines: String = acknowledged.iter().map(|it| it.line() + "\n").collect();
        fs::write(self.folder.path().join("acknowledged.log"), lines)?;
        let mut words = vec!["audit".to_owned(), "--acks=acknowledged.log".to_owned()];
        words.extend((0..self.next).map(|id| format!("node-{id}")));
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let output = self.command(&words).await?;
        if output.status.success() {
            return Ok(());
        }
        let text = [output.stdout, output.stderr].concat();
        Err(format!("audit: {}\n{}", output.status, String::from_utf8_lossy(&text)).into())
    }

    fn log_of(&self, id: u16) -> String {
        fs::read_to_string(self.log(id)).unwrap_or_default()
    }

    /// Returns the ends of the logs of the newest nodes.
    fn logs(&self) -> String {
        let end = |id: u16| {
            let log = self.log_of(id);
            let lines: Vec<&str> = log.lines().collect();
            format!("node {id}:\n{}\n", lines[lines.len().saturating_sub(12)..].join("\n"))
        };
        (self.next.saturating_sub(8)..self.next).map(end).collect()
    }
}
