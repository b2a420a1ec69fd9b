//! Watchers, workers and leaders run as the manual prints them, while processes fail around them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::PathBuf;

use indelible::cluster::Cluster;
use indelible::internals::tools::local::Options;
use indelible::paxos::NodeId;
use libtest_mimic::Failed;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::super::gaps::cut;
use super::super::http_client::{ApiGateway, Http};
use super::super::topics::post;
use super::{Installed, MANUAL};
use crate::support::{Child, Run, TestCluster, options, until};

const LINES_MAX: usize = 12;
const JOB_TOPICS: u64 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Watcher,
    Worker,
    Leader,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Running,
    Paused,
    Killed,
}

/// A process that runs a program of the manual.
struct Process {
    role: Role,
    state: State,
    child: Child,
    /// The file with its standard output. Its errors are beside it.
    output: PathBuf,
}

/// The processes of the programs, and what the test has written for them.
struct Programs {
    client: Installed,
    addresses: [String; 2],
    processes: Vec<Process>,
    /// A gateway that works, for the test's own calls.
    http: Http,
    writes: u64,
    settings: BTreeMap<String, u64>,
    jobs: BTreeSet<u64>,
    /// The slot of the last change of each topic of jobs.
    last_changes: BTreeMap<String, u64>,
    /// The topic and the value of each fenced write by its slot, also of those that are cut.
    fenced_writes: BTreeMap<u64, (String, u64)>,
}

/// Fails if a call or a stream stays with a failed gateway, if a watcher ignores a deletion or
/// stops at a gap, or if a worker does not read its position again under the lock, or does not save
/// it after a deletion.
pub(super) async fn faults(program: &str) -> Result<(), Failed> {
    let options = Options { program: program.into(), ..options(3) };
    // Under TLS, the members of 0.5.0 refuse each other's reports, which the final checks forbid.
    let mut cluster = TestCluster::plaintext(options, Cluster::with_all_services)?;
    cluster.up().await?;
    let mut first = ApiGateway::start_program(program, &cluster, "", &[]).await?;
    let mut second = ApiGateway::start_program(program, &cluster, "", &[]).await?;
    let mut programs = Programs::new(&cluster, [&first, &second])?;
    // A new cluster takes kept events once its leader knows that all members support them.
    let keep = post("probe?keep=true");
    until("events are kept", async || Ok(first.http.send(&keep, "0").await?.status == 200)).await?;
    programs.write(6).await?;
    programs.start(&[Role::Watcher, Role::Worker, Role::Worker, Role::Leader, Role::Leader])?;
    programs.settle().await?;

    // Each fault comes amid writes, and lasts until the programs have caught up in spite of it.
    programs.write(30).await?;
    let leader = cluster.wait_for_leader().await?;
    cluster.kill(leader);
    programs.write_and_settle().await?;
    cluster.restart(&[leader]).await?;

    programs.write(30).await?;
    let leader = cluster.wait_for_leader().await?;
    cluster.stop(leader);
    programs.write_and_settle().await?;
    cluster.resume(leader);

    programs.write(30).await?;
    first.process.signal(Signal::KILL)?;
    programs.http = second.http.retrying();
    programs.write_and_settle().await?;
    first.kill_and_restart().await?;

    // All programs use the second gateway now.
    programs.write(30).await?;
    second.process.signal(Signal::STOP)?;
    programs.http = first.http.retrying();
    programs.write_and_settle().await?;
    second.process.signal(Signal::CONT)?;

    programs.pause_with_locks().await?;
    programs.signal(State::Paused, State::Killed)?;
    programs.start(&[Role::Watcher, Role::Worker, Role::Worker, Role::Leader])?;
    programs.write_and_settle().await?;

    // The paused watcher loses its stream, and then its position. Successors replace the others.
    programs.pause_with_locks().await?;
    first.kill_and_restart().await?;
    second.kill_and_restart().await?;
    programs.start(&[Role::Watcher, Role::Worker, Role::Leader])?;
    programs.set("config.written-once").await?;
    programs.write_and_settle().await?;
    programs.delete("config.1").await?;
    programs.delete("jobs.1").await?;
    programs.settle().await?;
    cut(&cluster, programs.record_fenced_writes().await?)?;
    programs.signal(State::Paused, State::Running)?;
    programs.settle().await?;
    let is_queued =
        async || Ok(programs.http.call("GET /v1/locks/leader").await?.ok()["waiting"] == 1);
    until("the deposed leader waits for the lock", is_queued).await?;

    programs.write_and_settle().await?;
    programs.check_fenced_writes().await
}

/// The programs fail over to a cluster that was restored from an earlier backup. Fails if a watcher
/// keeps a value that the backup lacks, or if the position of the workers names the old log.
pub(super) async fn restore() -> Result<(), Failed> {
    let named = |name: &str| {
        let shape = |it: Cluster| Cluster { name: name.to_owned(), ..it }.with_all_services();
        TestCluster::plaintext(options(1), shape)
    };
    let (mut old, mut new) = (named("old")?, named("new")?);
    old.up().await?;
    new.expect_faults();
    let mut first = ApiGateway::start(&old, "").await?;
    let second = ApiGateway::start(&new, "").await?;
    let mut programs = Programs::new(&old, [&first, &second])?;
    programs.start(&[Role::Watcher, Role::Worker])?;
    programs.write_and_settle().await?;
    old.command("backup").arg("--to").arg(new.path("backup")).run()?.success()?;
    programs.set("config.lost").await?;
    programs.settle().await?;

    new.wipe(NodeId(0))?;
    let restore = "restore backup --id=0 --ballast=0 --first-slot=1000000";
    new.on_store(NodeId(0), restore).run()?.success()?;
    new.up().await?;
    first.process.signal(Signal::KILL)?;
    programs.http = second.http.retrying();
    programs.settings.remove("config.lost");
    programs.write_and_settle().await
}

impl Role {
    /// Returns the block of the manual with this program.
    fn source(self) -> Result<&'static str, Failed> {
        let call = match self {
            Role::Watcher => "client.watch(",
            Role::Worker => "client.work(",
            Role::Leader => "client.lock(",
        };
        let mut blocks = MANUAL.split("```python\n").skip(1).flat_map(|it| it.split("```").next());
        let block =
            blocks.find(|block| block.contains(call)).ok_or("the manual lacks a program")?;
        assert!(block.lines().count() <= LINES_MAX, "the {self:?} is too long");
        Ok(block)
    }
}

impl Process {
    /// Returns each complete line of output. The programs print numbers, or dictionaries of them.
    fn printed(&self) -> Result<Vec<Value>, Failed> {
        let text = fs::read_to_string(&self.output)?.replace('\'', "\"");
        let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        Ok(lines.map(serde_json::from_str).collect::<Result<_, _>>()?)
    }
}

impl Programs {
    fn new(cluster: &TestCluster, gateways: [&ApiGateway; 2]) -> Result<Programs, Failed> {
        Ok(Programs {
            client: Installed::in_folder_of(cluster)?,
            addresses: gateways.map(|gateway| gateway.http.address.clone()),
            processes: Vec::new(),
            http: gateways[0].http.retrying(),
            writes: 0,
            settings: BTreeMap::new(),
            jobs: BTreeSet::new(),
            last_changes: BTreeMap::new(),
            fenced_writes: BTreeMap::new(),
        })
    }

    /// Starts a process for each role. Only the addresses in the programs are replaced.
    fn start(&mut self, roles: &[Role]) -> Result<(), Failed> {
        for &role in roles {
            let source = role.source()?.replace("127.0.0.1:7081", &self.addresses[0]);
            let source = source.replace("127.0.0.1:7082", &self.addresses[1]);
            let output = self.client.folder.join(format!("program-{}.out", self.processes.len()));
            let mut python = self.client.python("-u -c");
            python.arg(source).stdout(File::create(&output)?);
            let child = python.stderr(File::create(output.with_extension("err"))?).start()?;
            self.processes.push(Process { role, state: State::Running, child, output });
        }
        Ok(())
    }

    /// Moves all processes of one state into another.
    fn signal(&mut self, from: State, to: State) -> Result<(), Failed> {
        let signal = match to {
            State::Running => Signal::CONT,
            State::Paused => Signal::STOP,
            State::Killed => Signal::KILL,
        };
        for process in self.processes.iter_mut().filter(|process| process.state == from) {
            process.child.signal(signal)?;
            process.state = to;
        }
        Ok(())
    }

    /// Pauses all programs at a moment when a worker holds the lock of a topic.
    async fn pause_with_locks(&mut self) -> Result<(), Failed> {
        until("a paused worker holds a lock", async || {
            self.signal(State::Paused, State::Running)?;
            self.write(30).await?;
            self.signal(State::Running, State::Paused)?;
            Ok(self.http.call("GET /v1/locks?prefix=mailers.").await?.ok()["locks"] != json!([]))
        })
        .await
    }

    /// Returns a new number, and a client that sends it as its key.
    fn next_write(&mut self) -> (u64, Http) {
        self.writes += 1;
        (self.writes, self.http.key(&self.writes.to_string()))
    }

    async fn set(&mut self, topic: &str) -> Result<(), Failed> {
        let (value, http) = self.next_write();
        http.publish(&format!("{topic}?keep=true"), &value.to_string()).await?;
        self.settings.insert(topic.to_owned(), value);
        Ok(())
    }

    /// Appends this many jobs, and changes two settings.
    async fn write(&mut self, jobs: u64) -> Result<(), Failed> {
        self.set("config.0").await?;
        self.set("config.1").await?;
        for _ in 0..jobs {
            let (job, http) = self.next_write();
            let topic = format!("jobs.{}", job % JOB_TOPICS);
            let slot = http.publish(&topic, &job.to_string()).await?;
            self.jobs.insert(job);
            self.last_changes.insert(topic, slot);
        }
        Ok(())
    }

    async fn delete(&mut self, topic: &str) -> Result<(), Failed> {
        let answer = self.next_write().1.call(&format!("DELETE /v1/topics/{topic}")).await?;
        let slot = answer.head.lines().find_map(|line| line.strip_prefix("indelible-slot: "));
        let slot = slot.ok_or("no slot")?.parse()?;
        self.settings.remove(topic);
        self.last_changes.entry(topic.to_owned()).and_modify(|last| *last = slot);
        Ok(())
    }

    async fn write_and_settle(&mut self) -> Result<(), Failed> {
        self.write(15).await?;
        self.settle().await
    }

    /// Waits until the running programs have caught up with all writes.
    async fn settle(&mut self) -> Result<(), Failed> {
        let counter = self.register("counter").await?;
        let mut lag = None;
        let settled = until("the programs catch up", async || {
            self.check_alive()?;
            lag = self.lag(counter).await?;
            Ok(lag.is_none())
        });
        settled.await.map_err(|error| format!("{error:?}: {lag:?}").into())
    }

    /// Describes what is still missing. The leader must have counted on from `counter`.
    async fn lag(&self, counter: u64) -> Result<Option<String>, Failed> {
        let mut open_jobs = self.jobs.clone();
        let mut has_leader = false;
        for process in &self.processes {
            let printed = process.printed()?;
            match (process.role, process.state) {
                (Role::Worker, _) => open_jobs.retain(|job| !printed.contains(&json!(job))),
                (Role::Watcher, State::Running)
                    if printed.last() != Some(&json!(self.settings)) =>
                {
                    return Ok(Some(format!("{:?} is not {:?}", printed.last(), self.settings)));
                }
                (Role::Leader, State::Running) => has_leader = true,
                _ => (),
            }
        }
        if !open_jobs.is_empty() {
            return Ok(Some(format!("no worker has done {open_jobs:?}")));
        }
        for (topic, last) in &self.last_changes {
            if self.register(&format!("mailers.{topic}")).await? <= *last {
                return Ok(Some(format!("the position of {topic} is not after {last}")));
            }
        }
        // One write may have been in flight during the fault.
        let is_stuck = has_leader && self.register("counter").await? < counter + 2;
        Ok(is_stuck.then(|| "the counter stands still".to_owned()))
    }

    fn check_alive(&mut self) -> Result<(), Failed> {
        for process in &mut self.processes {
            if process.state != State::Killed && !process.child.is_alive() {
                let errors = fs::read_to_string(process.output.with_extension("err"))?;
                return Err(format!("a {:?} has ended: {errors}", process.role).into());
            }
        }
        Ok(())
    }

    /// Returns the number in the last event of a topic, or 0.
    async fn register(&self, topic: &str) -> Result<u64, Failed> {
        let page = self.http.call(&format!("GET /v1/topics/{topic}/last")).await?.ok();
        Ok(page["events"][0]["data"].as_u64().unwrap_or(0))
    }

    /// Reads the counter and the workers' positions. Returns the slot after the last of them.
    async fn record_fenced_writes(&mut self) -> Result<u64, Failed> {
        for event in self.http.events("counter,mailers.*").await? {
            let (slot, topic, value) =
                serde_json::from_value(json!([event["slot"], event["topic"], event["data"]]))?;
            self.fenced_writes.insert(slot, (topic, value));
        }
        Ok(self.fenced_writes.keys().next_back().ok_or("no fenced write")? + 1)
    }

    /// Checks that the counter has had each value once, and that each position has only advanced.
    async fn check_fenced_writes(&mut self) -> Result<(), Failed> {
        self.record_fenced_writes().await?;
        let mut previous = BTreeMap::new();
        for (slot, (topic, value)) in &self.fenced_writes {
            let previous = previous.insert(topic, *value);
            let is_next = match topic.as_str() {
                "counter" => *value == previous.unwrap_or(0) + 1,
                _ => Some(*value) > previous,
            };
            assert!(is_next, "slot {slot}: {topic} goes from {previous:?} to {value}");
        }
        Ok(())
    }
}
