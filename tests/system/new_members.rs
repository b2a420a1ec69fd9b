//! Clients that keep running while all members that they knew are replaced.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use fastrand::Rng;
use indelible::Client;
use indelible::cluster::Service;
use indelible::local::Rig;
use indelible::local::ports::Ports;
use indelible::local::process::{Output, Process};
use indelible::paxos::NodeId;
use indelible::services::chat::Message;
use libtest_mimic::{Failed, Trial};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::history::{self, PATIENCE, PROGRAM};
use crate::pages::page::Page;
use crate::pages::{Gateway, rig};
use crate::run;

pub(crate) fn trials() -> Vec<Trial> {
    vec![
        history::trial("new_members::idle_clients_and_new_sessions_find_them", chat),
        history::trial("new_members::a_supervisor_finds_them_with_an_old_file", polls),
    ]
}

const PAUSE: Duration = Duration::from_millis(50);

/// The nodes that join a cluster.
struct Joiners {
    /// A cluster file that is kept up to date.
    file: PathBuf,
    ports: Ports,
    nodes: Vec<Process>,
    next: u16,
}

impl Joiners {
    fn of(rig: &Rig) -> Result<Joiners, Failed> {
        let file = rig.folder().join("present.toml");
        fs::copy(rig.cluster_file(), &file)?;
        let (ports, next) = (Ports::reserve(2)?, rig.cluster().members());
        Ok(Joiners { file, ports, nodes: Vec::new(), next })
    }

    /// Repeats a command until it succeeds and its output is as wanted.
    async fn until(&self, words: &[&str], is_wanted: impl Fn(&str) -> bool) -> Result<(), Failed> {
        let repeating = async {
            loop {
                let mut command = Command::new(PROGRAM);
                command.args(words).arg("-f").arg(&self.file).kill_on_drop(true);
                let output = command.output().await?;
                if output.status.success() && is_wanted(&String::from_utf8_lossy(&output.stdout)) {
                    return Ok(());
                }
                sleep(PAUSE).await;
            }
        };
        timeout(PATIENCE, repeating).await.map_err(|_| format!("{words:?} does not succeed"))?
    }

    /// Starts the node `id` with this command and cluster file.
    fn start(&self, words: [String; 2], id: u16, file: &Path) -> Result<Process, Failed> {
        let store = self.file.with_file_name(format!("joined-{id}"));
        let flags = [
            format!("--cluster-file={}", file.display()),
            format!("--store={}", store.display()),
            format!("--address={}", self.address(id)),
        ];
        let (args, log) = (words.into_iter().chain(flags), store.with_extension("log"));
        Ok(Process::spawn(PROGRAM.as_ref(), args, Output::Nowhere, &log)?)
    }

    fn address(&self, id: u16) -> String {
        format!("127.0.0.1:{}", self.ports.port(usize::from(id % 2)))
    }

    /// Adds a member, and then removes this one.
    async fn replace(&mut self, old: NodeId) -> Result<(), Failed> {
        let (id, address) = (self.next, self.address(self.next));
        self.next += 1;
        self.nodes.push(self.start(["join".to_owned(), id.to_string()], id, &self.file)?);
        let votes = |row: &str| row.contains("follower") || row.contains("leader");
        let has_joined = |table: &str| table.lines().any(|it| it.contains(&address) && votes(it));
        self.until(&["status"], has_joined).await?;
        self.until(&["members", "--write", &self.file.display().to_string()], |_| true).await?;
        self.until(&["remove", &old.0.to_string()], |_| true).await
    }
}

/// Replaces two of three members and kills the third, which leads. Fails if an idle client misses a
/// change, if a new session or a new tab starts from the first members, or if a command that
/// reaches nobody does not read its cluster file again.
async fn chat() -> Result<(), Failed> {
    let data = run::data()?;
    let (mut rig, ports) = (rig(Service::Chat, 3, data.path()).await?, Ports::reserve(1)?);
    let (first, mut joiners) = (rig.cluster().clone(), Joiners::of(&rig)?);
    let say = async |client: &Client| {
        let line = Message { sender: "ann".into(), text: "hello".into() }.encode();
        Ok::<_, Failed>(timeout(PATIENCE, client.submit(line).await?.reply()).await??)
    };
    let idle = Client::connect(&first);
    say(&idle).await?;
    let _gateway = Gateway::of_files(&[rig.cluster_file()], ports.port(0), &[])?;
    let [mut early, mut late] =
        [1, 2].map(|seed| Page::new("bob".to_owned(), Rng::with_seed(seed)));
    timeout(PATIENCE, early.talk(&[ports.port(0)], 1, 2)).await?;

    let NodeId(leader) = rig.leader().await.ok_or("nobody leads")?;
    for step in [1, 2] {
        joiners.replace(NodeId((leader + step) % 3)).await?;
    }
    rig.kill_all(&[0, 1, 2].map(NodeId));

    say(&Client::connect(&first)).await?;
    say(&idle).await?;
    timeout(PATIENCE, late.talk(&[ports.port(0)], 1, 5)).await?;

    let file = data.path().join("follower.toml");
    fs::copy(rig.cluster_file(), &file)?;
    let mut follower = Command::new(PROGRAM);
    follower.args(["chat", "--follow", "--tail=1", "-f"]).arg(&file).kill_on_drop(true);
    follower.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut follower = follower.spawn()?;
    let mut complaints = BufReader::new(follower.stderr.take().ok_or("a pipe")?).lines();
    let mut lines = BufReader::new(follower.stdout.take().ok_or("a pipe")?).lines();
    let complaint = timeout(PATIENCE, complaints.next_line()).await??.unwrap_or_default();
    assert!(complaint.contains("no quorum"), "{complaint}");
    fs::copy(&joiners.file, &file)?;
    let line = timeout(PATIENCE, lines.next_line()).await??.unwrap_or_default();
    assert!(line.ends_with("bob: line 1"), "{line}");
    Ok(())
}

/// Restarts a member at another address, with a file that lists only a former member. Fails if its
/// supervisor calls the members of the file, and so never records the new primary.
async fn polls() -> Result<(), Failed> {
    let data = run::data()?;
    let mut rig = rig(Service::Poll, 1, data.path()).await?;
    let mut joiners = Joiners::of(&rig)?;
    joiners.replace(NodeId(0)).await?;
    rig.kill(NodeId(0));
    joiners.nodes.clear();
    let old = joiners.address(1);
    joiners.ports = Ports::reserve(2)?;
    let new = joiners.address(1);
    fs::write(&joiners.file, fs::read_to_string(&joiners.file)?.replace(&old, &new))?;
    let _node = joiners.start(["node", "--id=1"].map(str::to_owned), 1, &rig.cluster_file())?;
    joiners.until(&["poll", "status"], |status| status.contains(&format!("primary {new}"))).await
}
