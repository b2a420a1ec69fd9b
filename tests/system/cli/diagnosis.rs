//! Runs each command that calls a cluster against each common cause of a failure.
//!
//! A cell of this table passes if the command works, or if its last line names the true cause. It
//! fails if the command goes round the diagnosis, or advises a step that the cause does not justify.
//! A diagnosis that is wrong half of the time fails each cell that uses it with a chance of 45%, so
//! it practically always fails its row or its column.

use std::ffi::OsString;
use std::fs;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use indelible::cluster::Cluster;
use indelible::internals::tools::local::{Options, Ports};
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use tokio::sync::Semaphore;

use crate::support::authority::Authority;
use crate::support::certificates::{self, VARIABLE};
use crate::support::need::Need;
use crate::support::{Run, TestCluster, command, exit, isolation, options, test, test_if, until};

pub(super) fn tests() -> Vec<Trial> {
    let gcc = [Need::Program("gcc")];
    vec![
        test_if("cli::diagnosis::each_command_names_each_cause", &gcc, table),
        test_if("cli::diagnosis::a_late_or_failed_lookup_is_named", &gcc, lookups),
        test("cli::diagnosis::a_command_warns_of_its_ending_certificate", ending_certificate),
    ]
}

/// The commands that leave the members as they are. Each has a text that shows that the cluster has
/// served it, if status 0 does not.
const COMMANDS: &[(&str, Option<&str>)] = &[
    ("status", None),
    ("members", None),
    ("verify", None),
    ("backup --to=-", None),
    ("retention --off", None),
    ("clock --set-back", None),
    ("handover --to=1", None),
    ("link heal 0 1", None),
    ("chat --wait=SECONDSs --tail=0", None),
    ("chat --wait=SECONDSs --batch=1 --clients=1", None),
    ("bench --yes --seconds=SECONDS --clients=1", None),
    ("lock job -- true", None),
    ("lock ls --json", None),
    ("lock show door", Some("is free")),
    ("lock check door 1", Some("is free")),
    ("lock break door --token=1 --reason=test", Some("is free")),
    // The first half of the session is a hash of the certificate's name.
    ("unlock door 1 --session=a92c36e66a25ee990123456789abcdef", Some("is free")),
    ("poll open Lunch?", None),
    ("poll close 999999", Some("poll 999999 does not exist")),
    ("poll show 999999", Some("poll 999999 does not exist")),
    ("poll ls", None),
    ("poll status", None),
    ("poll client --name=ops --results=FRESH", Some("primary")),
];

/// The commands that change the members, in an order in which all work while node 2 is down.
const CHANGES: &[(&str, Option<&str>)] = &[
    ("replace 2 --store=FRESH --ballast=0 --address=ADDRESS", Some("is now a voting member")),
    ("remove 2", None),
    ("join 3 --store=FRESH --ballast=0 --address=ADDRESS", Some("is a learner")),
];

/// The number of commands that run at a time. More would starve the nodes.
const AT_ONCE: u32 = 6;

/// A way to run the command of a cell.
#[derive(Clone, Copy)]
struct Round {
    /// The timeouts of the command.
    seconds: u32,
    /// Whether no other command may run meanwhile.
    is_alone: bool,
    /// The number of runs, all of which must be right.
    runs: u32,
}

/// A cell passes with the first round that it passes. A busy machine is a second cause of timeouts,
/// so later rounds have longer ones, or run alone. They also have more runs, so that a command that
/// is right only by chance is unlikely to pass them.
const ROUNDS: &[Round] = &[
    Round { seconds: 1, is_alone: false, runs: 1 },
    Round { seconds: 3, is_alone: false, runs: 5 },
    Round { seconds: 3, is_alone: true, runs: 5 },
    Round { seconds: 10, is_alone: true, runs: 5 },
];

/// The only round of a change that works, and therefore cannot be repeated.
const ONCE: &[Round] = &[Round { seconds: 20, is_alone: true, runs: 1 }];

const DAY: Duration = Duration::from_hours(24);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    NoCertificate,
    NoRight,
    Expired,
    WrongId,
    /// The only address is that of this follower, and so has the id 0.
    OnlyFollower(u16),
    SlowNameServer,
    OneDown,
    TwoDown,
}

impl Cause {
    /// The texts that name this cause.
    fn texts(self) -> &'static [&'static str] {
        match self {
            Cause::NoCertificate => &["pass --certs"],
            Cause::NoRight => &["only admins may", "is for node-0"],
            Cause::Expired => &["the certificate expired on"],
            Cause::WrongId => &["00000000000000000000000000000001 was expected"],
            Cause::OnlyFollower(_) => {
                &["the addresses of all members", "is not in the member list"]
            }
            Cause::SlowNameServer => &["the DNS lookup took too long"],
            Cause::OneDown => &[],
            Cause::TwoDown => {
                &["Nodes 1 and 2 are not responding", "Connection refused", "vote: node 1 at"]
            }
        }
    }

    /// The texts that would mislead the operator.
    fn wrong_texts(self) -> &'static [&'static str] {
        match self {
            Cause::TwoDown => &["restart"],
            Cause::OneDown => &["restart", "recovery.md"],
            _ => &["restart", "recovery.md", "is down", "start the", "; start it", "certs make"],
        }
    }

    /// Returns the variables with which a command meets this cause.
    fn variables(self, cluster: &TestCluster) -> Result<Vec<(&'static str, OsString)>, Failed> {
        Ok(match self {
            Cause::NoCertificate => vec![("INDELIBLE_TLS", "off".into()), (VARIABLE, "".into())],
            Cause::NoRight => {
                let mut member = cluster.offline("");
                let mut variables = cluster.as_node(NodeId(0), &mut member).get_envs();
                let folder = variables.find_map(|(name, value)| value.filter(|_| name == VARIABLE));
                vec![(VARIABLE, folder.ok_or("no certificate")?.into())]
            }
            Cause::Expired => {
                let now = SystemTime::now();
                Authority::new()?.issue(cluster, "old", now - 2 * DAY..now - DAY)?;
                vec![(VARIABLE, "old".into())]
            }
            Cause::WrongId => vec![("INDELIBLE_CLUSTER_ID", format!("{:032}", 1).into())],
            Cause::OnlyFollower(node) => {
                let mut listed = cluster.cluster().clone();
                listed.nodes.truncate(1);
                cluster.address(NodeId(node)).clone_into(&mut listed.nodes[0].address);
                vec![file_variable(cluster, &format!("only-{node}.toml"), &listed)?]
            }
            Cause::SlowNameServer => with_names(cluster, "test", 600)?,
            Cause::OneDown | Cause::TwoDown => Vec::new(),
        })
    }
}

/// Writes a cluster file, and returns the variable that names it.
fn file_variable(
    cluster: &TestCluster,
    name: &str,
    listed: &Cluster,
) -> Result<(&'static str, OsString), Failed> {
    listed.write(&cluster.path(name))?;
    certificates::name_admin(&cluster.path(name))?;
    Ok(("INDELIBLE_CLUSTER_FILE", name.into()))
}

/// Returns the variables that give the members host names, for `slow_lookup.c`.
fn with_names(
    cluster: &TestCluster,
    domain: &str,
    seconds: u32,
) -> Result<Vec<(&'static str, OsString)>, Failed> {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/cli/slow_lookup.c");
    let library = cluster.path("slow_lookup.so");
    command("gcc", "-shared -fPIC -o").arg(&library).arg(source).run()?.success()?;
    let mut listed = cluster.cluster().clone();
    for member in &mut listed.nodes {
        member.address = member.address.replace(':', &format!(".{domain}:"));
    }
    Ok(vec![
        file_variable(cluster, &format!("{domain}.toml"), &listed)?,
        ("LD_PRELOAD", library.into()),
        ("LOOKUP_SECONDS", seconds.to_string().into()),
    ])
}

/// One cause in one cluster.
struct Row<'a> {
    cluster: &'a TestCluster,
    cause: Cause,
    variables: Vec<(&'static str, OsString)>,
}

impl Row<'_> {
    /// Runs a command until it ends, or until a lasting one says whether it works. Returns its
    /// output, and whether that is right.
    async fn attempt(
        &self,
        line: &str,
        served: Option<&str>,
        seconds: u32,
    ) -> Result<(String, bool), Failed> {
        let Row { cluster, cause, .. } = *self;
        let folder = tempfile::tempdir_in(cluster.folder())?;
        let fresh = folder.path().strip_prefix(cluster.folder())?.join("fresh");
        let line = line.replace("SECONDS", &seconds.to_string());
        let mut line = line.replace("FRESH", &fresh.to_string_lossy());
        let ports = line.contains("ADDRESS").then(|| Ports::reserve(1)).transpose()?;
        if let Some(ports) = &ports {
            line = line.replace("ADDRESS", &isolation::address(ports.port(0)));
        }
        let mut command = cluster.offline(&line);
        if ports.is_some() {
            let id = line.split(' ').nth(1).ok_or("no id")?.parse()?;
            cluster.as_node(NodeId(id), &mut command);
        }
        command.env("INDELIBLE_CLUSTER_FILE", cluster.cluster_file());
        command
            .env("INDELIBLE_CONNECT_TIMEOUT", format!("{seconds}s"))
            .envs(self.variables.clone());
        let log = folder.path().join("output");
        let file = fs::File::create(&log)?;
        command.stdout(file.try_clone()?).stderr(file);
        let mut child = command.start()?;
        let is_lasting = line.contains("fresh");
        let mut text = String::new();
        let verdict = until(&line, async || {
            let status = child.try_wait()?;
            text = String::from_utf8_lossy(&fs::read(&log)?).into_owned();
            let last = text.lines().last().unwrap_or_default();
            let is_right = status.is_some_and(|status| status.success())
                || served.is_some_and(|served| text.contains(served))
                || cause.texts().iter().any(|it| last.contains(it));
            let is_retrying = line.starts_with("poll client") && last.contains("; retrying");
            Ok((status.is_some() || is_lasting && (is_right || is_retrying)).then_some(is_right))
        });
        let is_right = verdict.await.unwrap_or(false);
        let misleads = cause.wrong_texts().iter().any(|wrong| text.contains(wrong));
        Ok((text, is_right && !misleads))
    }

    /// Returns the output of the first run that is wrong, if any.
    async fn round(&self, (line, served): (&str, Option<&str>), round: Round) -> Option<String> {
        static RUNNING: Semaphore = Semaphore::const_new(AT_ONCE as usize);
        // A command that waits for a lookup costs nothing.
        let share = u32::from(self.cause != Cause::SlowNameServer);
        let _permits = RUNNING.acquire_many(if round.is_alone { AT_ONCE } else { share }).await;
        for _ in 0..round.runs {
            match self.attempt(line, served, round.seconds).await {
                Ok((_, true)) => (),
                Ok((text, false)) => return Some(text),
                Err(failed) => return Some(failed.message().unwrap_or_default().to_owned()),
            }
        }
        None
    }

    /// Returns the report of a cell that fails all rounds.
    async fn cell(&self, command: (&str, Option<&str>), rounds: &[Round]) -> Option<String> {
        let mut report = format!("{:?}, {}:\n", self.cause, command.0);
        for round in rounds {
            let wrong = self.round(command, *round).await?;
            report += &wrong;
        }
        Some(report)
    }

    async fn failures(&self) -> Vec<String> {
        // Changes that work would disturb each other, and the other commands.
        let (at_once, in_turn) = CHANGES.split_at(if self.cause == Cause::OneDown { 0 } else { 3 });
        let mut cells =
            join_all(at_once.iter().chain(COMMANDS).map(|it| self.cell(*it, ROUNDS))).await;
        for change in in_turn {
            cells.push(self.cell(*change, ONCE).await);
        }
        cells.into_iter().flatten().collect()
    }
}

/// Starts a cluster in which node 1 leads, and then kills these nodes.
async fn cluster_without(down: &[NodeId]) -> Result<TestCluster, Failed> {
    let mut cluster = TestCluster::new(Options { allow_faults: true, ..options(3) }, |it| it)?;
    // The followers must remain followers on a busy machine.
    cluster.set_election(Duration::from_secs(5))?;
    cluster.expect_faults();
    cluster.up_led_by_first().await?;
    cluster.send("hello\n")?;
    cluster.wait_for_id().await?;
    cluster.when_available("handover --to=1").await?.success()?;
    cluster.kill_all(down);
    Ok(cluster)
}

async fn table() -> Result<(), Failed> {
    let healthy = cluster_without(&[]).await?;
    let one_down = cluster_without(&[NodeId(2)]).await?;
    let two_down = cluster_without(&[NodeId(1), NodeId(2)]).await?;
    let mut rows = Vec::new();
    // The rows with the longest timeouts begin first.
    for (cluster, cause) in [
        (&healthy, Cause::SlowNameServer),
        (&two_down, Cause::TwoDown),
        (&healthy, Cause::OnlyFollower(0)),
        (&healthy, Cause::OnlyFollower(2)),
        (&one_down, Cause::OneDown),
        (&healthy, Cause::NoCertificate),
        (&healthy, Cause::WrongId),
        (&healthy, Cause::NoRight),
        (&healthy, Cause::Expired),
    ] {
        rows.push(Row { cluster, cause, variables: cause.variables(cluster)? });
    }
    let failures = join_all(rows.iter().map(Row::failures)).await.concat();
    assert!(failures.is_empty(), "{}", failures.join("\n"));

    let mut verify = healthy.command("verify --timeout=30s");
    healthy.as_node(NodeId(0), &mut verify).run()?.fails(exit::FORBIDDEN, "only admins").map(drop)
}

/// Fails if the leader is blamed for a lookup that ends during the diagnosis, or if an unknown name
/// counts as a silent member.
async fn lookups() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    cluster.expect_faults();
    let variables = with_names(&cluster, "test", 2)?;
    let late = Row { cluster: &cluster, cause: Cause::SlowNameServer, variables };
    // One cell alone would miss half of the bugs that depend on chance.
    let cells = (0..10).map(|_| late.cell(("lock ls --connect-timeout=1s", None), ROUNDS));
    let failures: Vec<String> = join_all(cells).await.into_iter().flatten().collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));

    let status = cluster.offline("status").envs(with_names(&cluster, "invalid", 0)?).run()?;
    let status = status.fails(exit::UNAVAILABLE, "the name servers")?;
    assert!(!status.out.contains("is down") && !status.err.contains("recovery.md"), "{status:?}");
    Ok(())
}

/// Fails if only nodes and gateways warn, if both processes of `lock` do, or if the remedy would
/// create a new authority.
async fn ending_certificate() -> Result<(), Failed> {
    let cluster = TestCluster::formatted(1)?;
    let now = SystemTime::now();
    for (days, warnings) in [(29, 1), (31, 0)] {
        Authority::new()?.issue(&cluster, "own", now - DAY..now + days * DAY)?;
        let mut lock = cluster.command("lock --certs=own --connect-timeout=1s job");
        lock.args(["--", "true"]);
        for mut command in [cluster.command("status --certs=own"), lock] {
            let err = command.run_async().await?.err;
            let found = err.matches("certificate on the machine that has the CA key").count();
            assert_eq!(found, warnings, "{err}");
        }
    }
    Ok(())
}
