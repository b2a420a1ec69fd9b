//! The demonstration of the lock service: contention, dead and stopped holders, and a deadlock.

use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rustix::process::{Pid, Signal, kill_process};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::harness::{WAIT_TIMEOUT, print_command, replicas, wait_for_leader, wait_until};
use super::{Error, Options, program, proof, refuted};
use crate::cluster::{Cluster, Service};
use crate::paxos::{NodeId, Slot};
use crate::services::lock::client::{self, LockClient, Outcome, Terms, Want};
use crate::tools::local::LocalCluster;
use crate::tools::local::local_cluster::NO_RESERVE_FLAG;

const NODES: u16 = 3;

/// The number of sessions that contend for one lock, and the acquisitions per session.
const CONTENTION: (u64, u64) = (10, 20);

/// The time to live of sessions whose holder is killed or stopped.
const TTL: Duration = Duration::from_secs(2);

/// Runs the demo and describes it on `out`.
///
/// # Errors
///
/// If the cluster cannot be created, or a step has an unexpected result.
pub async fn play(options: &Options, out: &mut impl Write) -> Result<(), Error> {
    let mut cluster = LocalCluster::format_as(options.local(NODES), |cluster| {
        cluster.with_service(Service::Lock)
    })?;
    writeln!(out, "Starting a lock service with {NODES} nodes. Each node is a separate process.")?;
    cluster.set_flags(&[NO_RESERVE_FLAG]);
    cluster.start_all()?;
    cluster.ready(WAIT_TIMEOUT).await?;
    let mut demo = LockDemo { cluster, program: options.program.clone(), out };
    demo.contention().await?;
    demo.dead_holder().await?;
    demo.stopped_holder().await?;
    demo.deadlock().await?;
    demo.prove()
}

struct LockDemo<'o, W> {
    cluster: LocalCluster,
    program: PathBuf,
    out: &'o mut W,
}

impl<W: Write> LockDemo<'_, W> {
    /// Many sessions increment a shared counter under one lock, with a separate read and write.
    async fn contention(&mut self) -> Result<(), Error> {
        let (sessions, times) = CONTENTION;
        writeln!(
            self.out,
            "\nStep 1: contend for one lock while the leader fails\n  {sessions} sessions each \
             increment a shared counter {times} times, with a separate read and write.\n  Without \
             mutual exclusion, some increments would be lost."
        )?;
        let counter = std::sync::Arc::new(std::sync::Mutex::new((0, None)));
        let mut tasks = JoinSet::new();
        for at in 0..sessions {
            let client =
                open(self.cluster.cluster(), &format!("counter {at}"), Duration::from_secs(30));
            tasks.spawn(count(client, times, counter.clone()));
        }
        sleep(Duration::from_millis(300)).await;
        let leader = wait_for_leader(&mut self.cluster).await?;
        writeln!(self.out, "  Killing node {} (the leader) with SIGKILL.", leader.0)?;
        self.cluster.kill(leader);
        let started = Instant::now();
        for counted in tasks.join_all().await {
            counted?;
        }
        let (number, token) = *counter.lock().map_err(|_| refuted("a session panicked"))?;
        if number != sessions * times {
            return Err(refuted(format!(
                "mutual exclusion was violated; the shared counter is {number}, expected {}",
                sessions * times
            )));
        }
        writeln!(
            self.out,
            "  The counter reached {number} as expected ({} ms after the kill), so no increment \
             was lost.\n  Each grant came with a higher fencing token; the last token was {}.",
            started.elapsed().as_millis(),
            token.unwrap_or_default()
        )?;
        self.cluster.start(leader)?;
        self.cluster.ready(WAIT_TIMEOUT).await?;
        Ok(())
    }

    /// Kills a lock holder, and checks that another session then gets the lock.
    async fn dead_holder(&mut self) -> Result<(), Error> {
        let shown = "lock job --ttl 2s --label ann -- sleep 1000";
        writeln!(self.out, "\nStep 2: kill a lock holder\n  ann runs a command under a lock:")?;
        let mut holder = self.hold(shown).await?;
        let mut waiting = open(self.cluster.cluster(), "bob", TTL);
        holder.kill()?;
        holder.wait()?;
        let killed = Instant::now();
        writeln!(self.out, "  Killed ann's process with SIGKILL. bob is waiting for the lock.")?;
        let token = granted_token(waiting.lock(&names(&["job"]), queue()).await.map_err(failed)?)?;
        writeln!(
            self.out,
            "  ann's command was killed too, and bob got the lock after {} ms, with token {token}.",
            killed.elapsed().as_millis()
        )?;
        waiting.end().await.map_err(failed)
    }

    /// Pauses a lock holder (SIGSTOP), and checks that the lock passes to the next session.
    async fn stopped_holder(&mut self) -> Result<(), Error> {
        let shown = "lock file --ttl 2s --label ann -- sleep 1000";
        writeln!(
            self.out,
            "\nStep 3: pause a lock holder\n  ann runs a command under a different lock:"
        )?;
        let mut holder = self.hold(shown).await?;
        let old = self.token("file").await?;
        let pid = Pid::from_child(&holder);
        writeln!(self.out, "  Pausing ann's process with SIGSTOP. bob is waiting for the lock.")?;
        kill_process(pid, Signal::STOP).map_err(std::io::Error::from)?;
        let mut waiting = open(self.cluster.cluster(), "bob", TTL);
        let new = granted_token(waiting.lock(&names(&["file"]), queue()).await.map_err(failed)?)?;
        writeln!(
            self.out,
            "  ann's command was terminated, and then bob got the lock with token {new}.\n  \
             Requests with ann's old token, {old}, may still be in flight. The protected resource \
             can\n  reject them by remembering the highest token it has seen, or by asking the \
             cluster:"
        )?;
        let stale = format!("check file {old}");
        let output = self.run(&stale)?;
        if output.ok {
            return Err(refuted("a stale fencing token was accepted"));
        }
        print_command(self.out, &stale, &output.err)?;
        kill_process(pid, Signal::CONT).map_err(std::io::Error::from)?;
        wait_until("the lock holder kept running after it lost its lock", || {
            Ok(holder.try_wait()?.is_some())
        })
        .await?;
        let status = holder
            .wait()?
            .code()
            .ok_or_else(|| refuted("the lock holder was killed by a signal instead of exiting"))?;
        writeln!(
            self.out,
            "  After SIGCONT, ann's process found that it had lost the lock, and exited with \
             status {status}."
        )?;
        if status != 76 {
            return Err(refuted(format!(
                "the lock holder exited with status {status}; expected 76 (lock lost)"
            )));
        }
        waiting.end().await.map_err(failed)
    }

    /// Three sessions wait for each other's locks.
    async fn deadlock(&mut self) -> Result<(), Error> {
        writeln!(
            self.out,
            "\nStep 4: provoke a deadlock\n  ann, bob and eve each hold one lock, and then each \
             requests the next person's lock."
        )?;
        let mut lock_clients = Vec::new();
        for (who, what) in [("ann", "pen"), ("bob", "ink"), ("eve", "paper")] {
            let mut client = open(self.cluster.cluster(), who, TTL * 5);
            granted_token(client.lock(&names(&[what]), Want::Now).await.map_err(failed)?)?;
            lock_clients.push(client);
        }
        let mut eve = lock_clients
            .pop()
            .ok_or_else(|| refuted("no clients were started for the deadlock step"))?;
        let mut waiting = JoinSet::new();
        for (mut client, wanted) in lock_clients.into_iter().zip(["ink", "paper"]) {
            waiting.spawn(async move {
                let outcome = client.lock(&names(&[wanted]), queue()).await;
                client.end().await?;
                outcome
            });
        }
        self.wait_for_waiter("ink").await?;
        self.wait_for_waiter("paper").await?;
        let outcome = eve.lock(&names(&["pen"]), queue()).await.map_err(failed)?;
        let Outcome::Deadlock { cycle, .. } = outcome else {
            return Err(refuted(format!("expected a deadlock error, but {}", describe(&outcome))));
        };
        writeln!(self.out, "  eve's request would cause a deadlock, so it is rejected:")?;
        for edge in &cycle {
            let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
            let (who, what) = (text(&edge.label), text(&edge.name));
            writeln!(self.out, "    {who} waits for {what}, held by {}", text(&edge.holder_label))?;
        }
        eve.end().await.map_err(failed)?;
        for outcome in waiting.join_all().await {
            granted_token(outcome.map_err(failed)?)?;
        }
        writeln!(
            self.out,
            "  eve releases her lock, and bob and ann get the locks they requested."
        )?;
        Ok(())
    }

    /// Kills all replicas, and audits their disks together.
    fn prove(&mut self) -> Result<(), Error> {
        let all: Vec<NodeId> = replicas(&self.cluster);
        self.cluster.kill_all(&all);
        writeln!(self.out, "\nFinal check: kill all nodes and audit their disks")?;
        proof::audit(&self.program, &self.cluster, &[])?.print_verdict(self.out)
    }

    /// Runs the `indelible lock` command line `shown`, and waits until it holds the lock.
    async fn hold(&mut self, shown: &str) -> Result<Child, Error> {
        writeln!(self.out, "  $ indelible {shown}")?;
        let words: Vec<&str> = shown.split(' ').collect();
        let mut command = Command::new(&self.program);
        command.arg(words[0]).arg("-f").arg(self.cluster.cluster_file()).args(&words[1..]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let child = command.spawn()?;
        let is_held = || Ok(self.run(&format!("show {}", words[1]))?.ok);
        wait_until("timed out waiting to acquire an uncontended lock", is_held).await?;
        Ok(child)
    }

    /// Waits until a session is in the queue of a lock.
    async fn wait_for_waiter(&self, name: &str) -> Result<(), Error> {
        let has_waiter = || Ok(self.show(name)?["waiting"].get(0).is_some());
        wait_until("timed out waiting for a client to queue for the lock", has_waiter).await
    }

    /// Returns the token of a lock's holder.
    async fn token(&self, name: &str) -> Result<u64, Error> {
        let token = self.show(name)?["holder"]["token"].as_u64();
        token.ok_or_else(|| refuted("the status of a held lock has no fencing token"))
    }

    /// Returns the state of a lock, or `null` if the command has printed none.
    fn show(&self, name: &str) -> Result<serde_json::Value, Error> {
        let shown = self.run(&format!("show {name} --json"))?;
        Ok(serde_json::from_str(&shown.out).unwrap_or_default())
    }

    fn run(&self, line: &str) -> Result<program::Output, Error> {
        let words = line.split(' ').chain(["-f", "cluster.toml"]);
        Ok(program::run(&self.program, self.cluster.folder(), words)?)
    }
}

fn open(cluster: &Cluster, label: &str, ttl: Duration) -> LockClient {
    let label = Bytes::copy_from_slice(label.as_bytes());
    LockClient::open(cluster, Terms { ttl, label, patience: WAIT_TIMEOUT, ..Terms::default() })
}

fn names(names: &[&str]) -> Vec<Bytes> {
    names.iter().map(|name| Bytes::copy_from_slice(name.as_bytes())).collect()
}

fn queue() -> Want {
    Want::Queue(Some(tokio::time::Instant::now() + WAIT_TIMEOUT))
}

/// Increments the counter under the lock `count`, and checks that the tokens grow.
async fn count(
    mut client: LockClient,
    times: u64,
    counter: std::sync::Arc<std::sync::Mutex<(u64, Option<Slot>)>>,
) -> Result<(), Error> {
    let panicked = || refuted("a session panicked");
    for _ in 0..times {
        let token = granted_token(client.lock(&names(&["count"]), queue()).await.map_err(failed)?)?;
        let (number, before) = *counter.lock().map_err(|_| panicked())?;
        if Some(token) <= before {
            return Err(refuted(format!(
                "fencing token {token} is not higher than the previous token, {}",
                before.unwrap_or_default()
            )));
        }
        sleep(Duration::from_millis(1)).await;
        *counter.lock().map_err(|_| panicked())? = (number + 1, Some(token));
        let name = Bytes::from_static(b"count");
        let unlock = crate::services::lock::Ask::Unlock { name, token: Some(token), session: None };
        client.ask(&unlock).await.map_err(failed)?;
    }
    client.end().await.map_err(failed)
}

/// Returns the token of a lock that was granted.
fn granted_token(outcome: Outcome) -> Result<Slot, Error> {
    match outcome {
        Outcome::Granted(tokens) => tokens
            .first()
            .map(|(_, token)| *token)
            .ok_or_else(|| refuted("a lock was granted without a fencing token")),
        Outcome::Busy { .. } | Outcome::Deadlock { .. } | Outcome::Refused(_) => {
            Err(refuted(format!("expected the lock to be granted, but {}", describe(&outcome))))
        }
    }
}

/// Describes an unexpected outcome of a lock request.
fn describe(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Granted(tokens) => {
            let grants = tokens.iter().map(|(name, token)| {
                format!("lock `{}` was granted with token {token}", String::from_utf8_lossy(name))
            });
            grants.collect::<Vec<_>>().join(" and ")
        }
        Outcome::Refused(why) => {
            format!("the request was rejected as malformed (error code {why:?})")
        }
        Outcome::Busy { .. } | Outcome::Deadlock { .. } => format!("got {outcome:?}"),
    }
}

#[allow(clippy::needless_pass_by_value)]
fn failed(error: client::Error) -> Error {
    refuted(error.to_string())
}
