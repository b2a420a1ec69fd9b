//! Tests with five replicas on five hosts. Each host is a network namespace with its own address.
//!
//! Each test runs this binary again under `unshare --net`, in the role `hosts`. That child process
//! owns the switch, the hosts, the nodes and the clients, which all end with it. The test forwards
//! the child's standard error, and quotes it in a failure. The child exits when its standard input
//! closes, so it never outlives its test.
//!
//! `network` creates the hosts, `isolation` cuts single links, `outage` cuts all links, `lossy`
//! drops packets, `steps` runs the demonstration by views, `polls` cuts the links of the poll
//! service, and `joins` adds a node. `compose` and `kubernetes` run the files of `packaging` in the
//! containers of `image`, `systemd` runs the units, and `trial` runs the recipe for three machines.
//! The tests of this file fail if a namespace has a name (`ip netns`), or if its holder or the
//! child process survives the end of its input.

mod compose;
mod image;
mod isolation;
mod joins;
mod kubernetes;
mod lossy;
mod network;
mod outage;
mod polls;
mod steps;
mod systemd;
mod trial;

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread::spawn;
use std::time::{Duration, Instant};

use indelible::internals::tools::load::Storm;
use indelible::internals::tools::local::{LocalCluster, Options, tied};
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;

use crate::support::need::{self, Need};
use crate::support::processes::{Process, survivors};
use crate::support::{TestCluster, block_on, data, options, scale};
use network::Hosts;

/// The tools and rights that the tests need.
const NEEDS: &[Need] = &[
    Need::Root,
    Need::Program("unshare"),
    Need::Program("nsenter"),
    Need::Program("setpriv"),
    Need::Program("ip"),
    Need::Program("iptables"),
    Need::Network,
];

/// The role of the process that holds the hosts.
pub(crate) const ROLES: &[(&str, crate::Role)] = &[("hosts", role)];

pub(crate) fn tests() -> Vec<Trial> {
    // For `make measure NAME=waits`, these scenarios report the time until clients get answers.
    let cuts = isolation::names().chain(outage::names()).map(|name| ("cuts::", name));
    let others = lossy::names().chain(steps::names()).chain(polls::names());
    let containers = [&compose::NAMES[..], &kubernetes::NAMES, &[systemd::NAME]].concat();
    let others = others.chain([joins::NAME].iter().chain(&containers).map(|it| (*it).to_owned()));
    let others = others.chain([systemd::deployment::NAME, trial::NAME].map(str::to_owned));
    let plays: Vec<_> = cuts.chain(others.map(|name| ("", name))).collect();
    let test = |(group, name): (&str, String)| {
        let tools =
            [&compose::needs(&name)[..], kubernetes::needs(&name), &systemd::needs(&name)].concat();
        let needs = [NEEDS, &tools].concat();
        need::test(&format!("network::hosts::{group}{name}"), &needs, move || {
            let data = data()?;
            ScenarioProcess::start(&name, data.path())?.finish(SCENARIO_TIMEOUT)
        })
    };
    let own = [("a_killed_role", true), ("a_role_whose_test_ends", false)];
    let own = own.map(|(who, by_kill)| {
        need::test(&format!("network::hosts::{who}_leaves_nothing"), NEEDS, move || {
            leaves_nothing(by_kill)
        })
    });
    let context =
        Trial::test("network::hosts::compose::the_build_gets_only_sources", compose::build_context);
    plays.into_iter().map(test).chain(own).chain([context]).collect()
}

/// The time within which a scenario must end.
const SCENARIO_TIMEOUT: Duration = Duration::from_secs(300);

/// The time within which processes must end after their role has ended.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

/// The number of replicas, and of hosts.
const NODES: u16 = 5;

/// The number of messages in a second at the quick level.
const QUICK_RATE: u32 = 40;

/// A scenario, which runs in the child process.
type Scenario = Pin<Box<dyn Future<Output = Result<(), Failed>>>>;

/// The main function of the child process. The arguments are a scenario and a folder for stores.
fn role(words: &[String]) -> ExitCode {
    let played = tied::end_with_stdin().map_err(Failed::from).and_then(|()| act(words));
    match played {
        Ok(()) => ExitCode::SUCCESS,
        Err(failed) => {
            eprintln!("{}", failed.message().unwrap_or("failed"));
            ExitCode::FAILURE
        }
    }
}

fn act(words: &[String]) -> Result<(), Failed> {
    let [name, data] = words else { return Err("a play and a folder, please".into()) };
    let data = PathBuf::from(data);
    let play = isolation::play(name, &data).or_else(|| lossy::play(name, &data));
    let play = play.or_else(|| steps::play(name, &data)).or_else(|| polls::play(name, &data));
    let play = play.or_else(|| outage::play(name, &data)).or_else(|| joins::play(name, &data));
    let play =
        play.or_else(|| compose::play(name, &data)).or_else(|| kubernetes::play(name, &data));
    let play = play.or_else(|| systemd::play(name, &data)).or_else(|| trial::play(name, &data));
    let play = play.or_else(|| (name == IDLE).then(|| Box::pin(idle(data)) as Scenario));
    let play = play.ok_or_else(|| format!("no play is called {name}"))?;
    block_on(play)
}

/// Returns the cluster id in the output of `status`.
fn id_in(status: &str) -> Result<&str, Failed> {
    let id = status.lines().find_map(|line| line.strip_prefix("cluster id: "));
    id.ok_or_else(|| format!("no id in {status}").into())
}

/// Creates a node on each host, and starts none of them.
fn format_cluster(hosts: &Hosts, data: &Path) -> Result<TestCluster, Failed> {
    let options = Options { data: data.to_owned(), ..options(NODES) };
    TestCluster::at(options, hosts.places(), |cluster| cluster)
}

/// Starts clients that keep sending. At the quick level they send few messages, because these
/// tests mostly wait, and others need the processors meanwhile.
fn load(cluster: &LocalCluster, clients: usize) -> Storm {
    let storm = Storm::start(cluster.cluster(), clients);
    if !scale::is_full() {
        storm.set_rate(QUICK_RATE);
    }
    storm
}

/// The child process of a test. Dropping this value kills it, and waits until its descendants end.
struct ScenarioProcess {
    child: Child,
    said: Receiver<String>,
}

impl ScenarioProcess {
    fn start(play: &str, data: &Path) -> Result<ScenarioProcess, Failed> {
        let mut unshare = Command::new("unshare");
        unshare.args(["--net", "--"]).arg(std::env::current_exe()?);
        unshare.args(["--role", "hosts", play]).arg(data);
        let piped = unshare.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = piped.spawn()?;
        let stderr = child.stderr.take().ok_or("no pipe")?;
        let (lines, said) = channel();
        spawn(move || {
            for line in BufReader::new(stderr).lines().map_while(Result::ok) {
                eprintln!("{line}");
                // An error means that the test has ended, and nobody needs the line.
                let _ = lines.send(line);
            }
        });
        Ok(ScenarioProcess { child, said })
    }

    fn process(&self) -> Result<Process, Failed> {
        Process::of(self.child.id()).ok_or_else(|| "the role is gone".into())
    }

    /// Waits until the role prints this line.
    fn says(&self, wanted: &str, limit: Duration) -> Result<(), Failed> {
        let until = Instant::now() + limit;
        while self.said.recv_timeout(until.saturating_duration_since(Instant::now()))? != wanted {}
        Ok(())
    }

    /// Waits until the role ends by itself with success.
    fn finish(mut self, limit: Duration) -> Result<(), Failed> {
        let (until, mut lines) = (Instant::now() + limit, Vec::new());
        let why = loop {
            match self.said.recv_timeout(until.saturating_duration_since(Instant::now())) {
                Ok(line) => lines.push(line),
                Err(RecvTimeoutError::Timeout) => break format!("not at its end after {limit:?}"),
                Err(RecvTimeoutError::Disconnected) => match self.child.wait()? {
                    status if status.success() => return Ok(()),
                    status => break status.to_string(),
                },
            }
        };
        Err(format!("{why}; it said:\n{}", lines.join("\n")).into())
    }
}

impl Drop for ScenarioProcess {
    fn drop(&mut self) {
        let family = self.process().map(Process::descendants).unwrap_or_default();
        let _ended_before = self.child.kill();
        let _reaped_before = self.child.wait();
        // Without this wait, the descendants could still write to the folder while it is removed.
        survivors(&family, EXIT_TIMEOUT);
    }
}

const IDLE: &str = "idle";

async fn idle(data: PathBuf) -> Result<(), Failed> {
    let hosts = Hosts::make(NODES)?;
    let mut cluster = format_cluster(&hosts, &data)?;
    cluster.up().await?;
    eprintln!("{IDLE}");
    std::future::pending().await
}

/// Checks that no process of a role survives the role. Then the namespaces are gone too, because
/// only processes hold them.
fn leaves_nothing(by_kill: bool) -> Result<(), Failed> {
    let data = data()?;
    let mut actor = ScenarioProcess::start(IDLE, data.path())?;
    actor.says(IDLE, SCENARIO_TIMEOUT)?;
    let role = actor.process()?;
    let mut family = role.descendants();
    assert_eq!(family.len(), 2 * usize::from(NODES), "a keeper and a node for each host");
    family.push(role);
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    for process in &family {
        let namespace = fs::read_link(format!("/proc/{}/ns/net", process.pid))?;
        let namespace = namespace.to_str().ok_or("a number")?;
        assert!(!mounts.contains(namespace), "{namespace} has a name: {mounts}");
    }
    match by_kill {
        true => role.signal(Signal::KILL),
        false => drop(actor.child.stdin.take()),
    }
    let left = survivors(&family, EXIT_TIMEOUT);
    left.iter().for_each(|process| process.signal(Signal::KILL));
    assert_eq!(left, [], "these still ran");
    Ok(())
}
