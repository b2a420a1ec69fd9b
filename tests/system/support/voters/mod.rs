//! Client processes of the poll service, and checks of the results that they save and the
//! announcements that they print.
//!
//! Whichever processes were killed or cut off, three properties must hold. Poll ids have no gaps.
//! Each client's file has exactly the results of the polls that asked this client. All clients got
//! the same announcements of primary and backups.
//!
//! The tests with these clients fail if an announcement is printed twice or repeats the previous
//! number, or if a new primary keeps the view of the old one.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use indelible::cluster::{Cluster, Service};
use indelible::internals::tools::local::LocalCluster;
use indelible::paxos::NodeId;
use indelible::services::poll::client::{PollClient, Terms};
use indelible::services::poll::{Ask, PollId, Said};
use libtest_mimic::Failed;
use serde_json::Value;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

mod announcements;

pub(crate) use announcements::{Roles, check_announcements};

use announcements::announced;

use super::{Child, PROGRAM, Run, TIMEOUT, command, until};

/// The exit status for a poll that does not exist.
const FAILED: i32 = 1;

/// The witness in a cluster of this [`shape`].
pub(crate) const WITNESS: NodeId = NodeId(2);

/// Turns a cluster into two replicas of the poll service and a witness.
pub(crate) fn shape(mut cluster: Cluster) -> Cluster {
    cluster.nodes[usize::from(WITNESS.0)].witness = true;
    cluster.with_service(Service::Poll)
}

/// Runs `indelible poll` commands on a given host, with a given timeout.
pub(crate) struct PollCommands<'r> {
    cluster: &'r LocalCluster,
    /// The command prefix that enters the host's network namespace.
    enter: &'r [String],
    timeout: &'r str,
}

impl<'r> PollCommands<'r> {
    /// Returns a runner for this host, with a long timeout.
    pub(crate) fn here(cluster: &'r LocalCluster) -> PollCommands<'r> {
        PollCommands { cluster, enter: &[], timeout: "60s" }
    }

    /// Returns a runner for another host, with this timeout.
    pub(crate) fn at(
        cluster: &'r LocalCluster,
        enter: &'r [String],
        timeout: &'r str,
    ) -> PollCommands<'r> {
        PollCommands { cluster, enter, timeout }
    }

    pub(crate) fn command(&self, words: &[&str]) -> Command {
        let (name, rest) = words.split_first().expect("a command");
        let mut line = self.enter.iter().map(String::as_str).chain([*PROGRAM]);
        let mut command = command(line.next().expect("a program"), "");
        command.args(line).args(["poll", name, "-f"]).arg(self.cluster.cluster_file()).args(rest);
        command.arg(format!("--connect-timeout={}", self.timeout));
        command
    }
}

/// Runs a command, checks its exit status and output, and returns the output.
pub(crate) async fn expect(
    cluster: &LocalCluster,
    words: &[&str],
    status: i32,
    out: &str,
) -> Result<String, Failed> {
    let output =
        PollCommands::here(cluster).command(words).run_async().await?.prints(status, out)?;
    Ok(output.out.trim().to_owned())
}

/// A client process. Dropping this value kills it.
pub(crate) struct Voter {
    pub(crate) name: String,
    pub(crate) results: PathBuf,
    pub(crate) child: Child,
    out: PathBuf,
}

impl Voter {
    pub(crate) fn start(cluster: &LocalCluster, name: &str, answer: &str) -> Result<Voter, Failed> {
        Voter::at(cluster, name, answer, cluster.folder().join(format!("{name}.results")))
    }

    /// Starts a client that answers at random, with further flags.
    pub(crate) fn restless(
        cluster: &LocalCluster,
        name: &str,
        flags: &[&str],
    ) -> Result<Voter, Failed> {
        let results = cluster.folder().join(format!("{name}.results"));
        let words = [&["--name", name, "--answer", "random"], flags].concat();
        Voter::spawn(&PollCommands::here(cluster), &words, results)
    }

    /// Starts a client that saves its results in another file.
    pub(crate) fn at(
        cluster: &LocalCluster,
        name: &str,
        answer: &str,
        results: PathBuf,
    ) -> Result<Voter, Failed> {
        Voter::spawn(&PollCommands::here(cluster), &["--name", name, "--answer", answer], results)
    }

    /// Starts a client with these flags. The first two must be `--name` and the name.
    pub(crate) fn spawn(
        desk: &PollCommands<'_>,
        words: &[&str],
        results: PathBuf,
    ) -> Result<Voter, Failed> {
        let (name, folder) = (words[1], desk.cluster.folder());
        let append = |path: &Path| std::fs::File::options().create(true).append(true).open(path);
        // Each start gets its own file, because each output begins with an announcement.
        let outs = (1..).map(|number| folder.join(format!("{name}.{number}.out")));
        let out = outs.into_iter().find(|out| !out.exists()).ok_or("numbers have no end")?;
        let mut command = desk.command(&[&["client"], words].concat());
        command.arg("--results").arg(&results).stdin(Stdio::piped());
        command.stdout(append(&out)?).stderr(append(&folder.join(format!("{name}.log")))?);
        Ok(Voter { name: name.to_owned(), results, child: command.start()?, out })
    }

    pub(crate) fn kill(&mut self) {
        // The client may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Sends a line to the client's standard input.
    pub(crate) fn answer(&mut self, line: &str) -> Result<(), Failed> {
        let stdin = self.child.stdin.as_mut().ok_or("a pipe")?;
        Ok(writeln!(stdin, "{line}")?)
    }

    fn content(&self) -> String {
        std::fs::read_to_string(&self.results).unwrap_or_default()
    }

    /// Waits until the file of results has exactly this content.
    pub(crate) async fn wait_for_results(&self, expected: &str) -> Result<(), Failed> {
        let saved = until("the results are saved", async || Ok(self.content() == expected)).await;
        saved.map_err(|_| format!("{}: {:?}, not {expected:?}", self.name, self.content()).into())
    }

    pub(crate) async fn prints(&self, text: &str) -> Result<(), Failed> {
        let printed = || std::fs::read_to_string(&self.out).unwrap_or_default();
        let found = until(text, async || Ok(printed().contains(text))).await;
        found.map_err(|_| format!("{} has not printed {text:?}:\n{}", self.name, printed()).into())
    }

    /// Waits until the last announcement to the client names these roles.
    pub(crate) async fn announces(
        &self,
        cluster: &LocalCluster,
        roles: &Roles,
    ) -> Result<(), Failed> {
        let is_last = async || Ok(self.course(cluster)?.last() == Some(roles));
        let found = until("the office is announced", is_last).await;
        found
            .map_err(|_| format!("{}: {:?}, not {roles:?}", self.name, self.course(cluster)).into())
    }

    /// Returns the roles in all announcements to the client, in order.
    pub(crate) fn course(&self, cluster: &LocalCluster) -> Result<Vec<Roles>, Failed> {
        Ok(announced(cluster, &self.out)?.into_iter().map(|it| it.roles).collect())
    }
}

/// Returns a session that can query polls and open them.
pub(crate) fn poll_client(cluster: &LocalCluster) -> PollClient {
    PollClient::open(cluster.cluster(), Terms { patience: TIMEOUT, ..Terms::default() })
}

/// Waits until exactly these clients have joined.
pub(crate) async fn joined(poll_client: &PollClient, names: &[&str]) -> Result<(), Failed> {
    until(&format!("exactly {names:?} have joined"), async || {
        let joined = poll_client.joined().await?;
        Ok(joined.iter().map(|(name, _)| &name[..]).eq(names.iter().map(|name| name.as_bytes())))
    })
    .await
}

/// Waits until there is a primary, and a backup that has joined it.
pub(crate) async fn wait_for_primary_and_backup(poll_client: &PollClient) -> Result<Roles, Failed> {
    until("a primary has a backup", async || {
        let roles = poll_client.office().await?;
        let backups: Vec<u16> = roles.backups.keys().copied().collect();
        let primary = roles.primary.filter(|_| !backups.is_empty());
        Ok(primary.map(|primary| Roles::new(roles.view, primary.id, &backups)))
    })
    .await
}

/// A task that opens one poll after another. Some polls close by their time limit, others by their
/// last answer. The task must start within a `LocalSet`.
pub(crate) struct PollStream {
    over: Rc<Cell<bool>>,
    opened: Rc<Cell<u64>>,
    task: JoinHandle<Result<u64, Failed>>,
}

impl PollStream {
    /// Starts the task. The pauses between two polls are at most this long.
    pub(crate) fn start(cluster: &LocalCluster, rng: Rng, pause: Duration) -> PollStream {
        let (over, opened) = (Rc::new(Cell::new(false)), Rc::new(Cell::new(0)));
        let opening =
            open_many(poll_client(cluster), (rng, pause), Rc::clone(&over), Rc::clone(&opened));
        PollStream { over, opened, task: spawn_local(opening) }
    }

    /// Waits until this number of further polls is open.
    pub(crate) async fn more(&self, count: u64) -> Result<(), Failed> {
        let from = self.opened.get();
        until("more polls are opened", async || Ok(self.opened.get() >= from + count)).await
    }

    /// Ends the task. Returns the number of polls that it opened, and the id of the last one.
    pub(crate) async fn end(self) -> Result<(u64, u64), Failed> {
        self.over.set(true);
        let last = self.task.await??;
        Ok((self.opened.get(), last))
    }
}

async fn open_many(
    poll_client: PollClient,
    (mut rng, pause): (Rng, Duration),
    over: Rc<Cell<bool>>,
    opened: Rc<Cell<u64>>,
) -> Result<u64, Failed> {
    let mut last = 0;
    while !over.get() {
        let for_ms = Some(rng.u64(100..2000));
        let question = Bytes::from(format!("question {}?", last + 1));
        let said = poll_client.ask(&Ask::Open { question, for_ms }).await?;
        let Said::Opened { poll: PollId(poll), .. } = said else {
            return Err(format!("not opened: {said:?}").into());
        };
        assert!(poll > last, "{poll} after {last}");
        last = poll;
        opened.set(opened.get() + 1);
        sleep(pause.mul_f64(rng.f64())).await;
    }
    Ok(last)
}

/// Returns the expected content of each client's file, according to `poll show` for all polls up to
/// `last`. Also returns the total number of times that a client was asked.
pub(crate) async fn expected_files(
    cluster: &LocalCluster,
    last: u64,
) -> Result<(BTreeMap<String, String>, u64), Failed> {
    let (poll_client, mut files, mut asked) =
        (poll_client(cluster), BTreeMap::<String, String>::new(), 0);
    for id in 1..=last {
        tokio::time::timeout(TIMEOUT, poll_client.closed(PollId(id))).await??;
        let shown = expect(cluster, &["show", &id.to_string(), "--json"], 0, "\"closed\"").await?;
        let object: Value = serde_json::from_str(&shown)?;
        let count = |key: &str| object[key].as_u64().ok_or_else(|| format!("{key} in {object}"));
        let (yes, no) = (count("yes")?, count("no")?);
        let names = object["names"].as_object().ok_or("names")?;
        assert_eq!(yes + no + count("abstained")?, names.len() as u64, "{object}");
        assert_eq!(count("asked")?, names.len() as u64, "{object}");
        asked += names.len() as u64;
        for name in names.keys() {
            files.entry(name.clone()).or_default().push_str(&format!("{id} {yes} {no}\n"));
        }
    }
    expect(cluster, &["show", &(last + 1).to_string()], FAILED, "").await?;
    Ok((files, asked))
}

/// Checks that each client's file has exactly the expected results of all polls up to `last`.
/// Returns the total number of times that a client was asked.
pub(crate) async fn files_are_right(
    cluster: &LocalCluster,
    voters: &[Voter],
    last: u64,
) -> Result<u64, Failed> {
    let (expected, asked) = expected_files(cluster, last).await?;
    for voter in voters {
        voter.wait_for_results(expected.get(&voter.name).map_or("", String::as_str)).await?;
    }
    Ok(asked)
}
