//! The demonstration of the poll service. The cluster has a primary, a backup and a witness, and
//! three clients save the results. The primary, the backup and a client fail in turn.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::time::sleep;

use super::harness::{WAIT_TIMEOUT, print_command, replicas, wait_until};
use super::{Error, Options, program, proof, refuted};
use crate::cluster::Service;
use crate::paxos::NodeId;
use crate::services::poll::VOTED_YES;
use crate::services::poll::roles::ANNOUNCEMENT;
use crate::services::poll::supervisor::NOT_RESTARTED;
use crate::tools::local::LocalCluster;
use crate::tools::local::local_cluster::NO_RESERVE_FLAG;

/// The number of nodes: two replicas and a witness.
const NODES: u16 = 3;

/// The election timeout, which gives a heartbeat every 200 ms.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(1600);

/// The clients, and how each of them votes.
const CLIENTS: [(&str, &str); 3] = [("ann", "yes"), ("bob", "no"), ("eve", "ask")];

/// The time between the failure of a replica and its restart by the primary.
const RESTART_DELAY: &str = "3s";

/// Runs the demo and describes it on `out`.
///
/// # Errors
///
/// If the cluster cannot be created, or a step has an unexpected result.
pub async fn play(options: &Options, out: &mut impl Write) -> Result<(), Error> {
    let mut cluster = LocalCluster::format_as(options.local(NODES), |mut cluster| {
        cluster.nodes[2].witness = true;
        cluster.election = ELECTION_TIMEOUT;
        cluster.with_service(Service::Poll)
    })?;
    writeln!(
        out,
        "Starting a poll service with {NODES} nodes. Nodes 0 and 1 are the primary and its \
         backup.\nNode 2 is a witness: it counts toward the quorum, but does not run the service."
    )?;
    for node in replicas(&cluster) {
        start(&mut cluster, node)?;
    }
    cluster.ready(WAIT_TIMEOUT).await?;
    let program = options.program.clone();
    let mut demo = PollDemo { cluster, program, out, clients: Vec::new(), revived: None };
    demo.first().await?;
    demo.primary_dies().await?;
    demo.backup_stops().await?;
    demo.client_dies().await?;
    demo.prove()
}

struct PollDemo<'o, W> {
    cluster: LocalCluster,
    program: PathBuf,
    out: &'o mut W,
    clients: Vec<ClientProcess>,
    revived: Option<Revived>,
}

/// A client process. Dropping this value kills the process.
struct ClientProcess(Child);

/// A replica that the primary restarted. Dropping this value kills the process.
struct Revived(Pid);

impl<W: Write> PollDemo<'_, W> {
    /// Starts the clients, and runs one poll without any failure.
    async fn first(&mut self) -> Result<(), Error> {
        for (name, answer) in CLIENTS {
            let client = self.client(name, answer)?;
            self.clients.push(client);
        }
        writeln!(
            self.out,
            "\nStep 1: run a poll without failures\n  Three clients join: ann votes yes, bob votes \
             no, and eve abstains.\n  Each client saves the results to its own file."
        )?;
        self.wait_for("all three clients to join", "ls --names", |output| {
            output.lines().count() == 3
        })
        .await?;
        self.wait_for_status("the backup node to join", has_backup).await?;
        self.show("status")?;
        if self.status()?["epoch"] != 1 {
            return Err(refuted("the primary changed although no node failed"));
        }
        self.show("open \"Adopt the budget?\" --for 1s --wait")?;
        Ok(())
    }

    /// The primary is killed with a poll open. The backup closes the poll and restarts the primary.
    async fn primary_dies(&mut self) -> Result<(), Error> {
        writeln!(self.out, "\nStep 2: kill the primary while a poll is open")?;
        self.show("open \"Paint it black?\" --for 5s")?;
        let primary = self.primary()?;
        writeln!(self.out, "  Killing node {} (the primary) with SIGKILL.", primary.0)?;
        let killed = Instant::now();
        self.cluster.kill(primary);
        self.wait_for_status("the backup node to take over", |status| status["epoch"] == 2).await?;
        let took = killed.elapsed().as_millis();
        writeln!(self.out, "  The backup took over after {took} ms. The poll is still open:")?;
        self.show("status")?;
        self.wait_for("the poll to close", "show 2", |output| output.contains(VOTED_YES)).await?;
        self.show("show 2")?;
        self.wait_for_status("the backup node to rejoin", has_backup).await?;
        self.revived = Some(Revived::on(&self.cluster, primary)?);
        writeln!(
            self.out,
            "  The new primary automatically restarted the killed node, which is on the same \
             host.\n  That node caught up and rejoined as the backup, without another failover:"
        )?;
        self.show("status")?;
        Ok(())
    }

    /// The backup is stopped. The primary goes on without the backup, and does not start a second
    /// process on the backup's store.
    async fn backup_stops(&mut self) -> Result<(), Error> {
        let Some(Revived(backup)) = self.revived.as_ref() else { return Ok(()) };
        let backup = *backup;
        writeln!(
            self.out,
            "\nStep 3: pause the backup\n  Pausing the backup with SIGSTOP. The primary continues \
             without it."
        )?;
        kill_process(backup, Signal::STOP).map_err(std::io::Error::from)?;
        self.wait_for_status("the primary to drop the paused backup", |status| !has_backup(status))
            .await?;
        self.show("open \"Continue alone?\" --for 1s --wait")?;
        let primary = self.primary()?;
        let is_logged = || Ok(self.cluster.log(primary).contains(NOT_RESTARTED));
        wait_until(
            "the primary's log lacks the expected \"not restarted\" message for the paused backup",
            is_logged,
        )
        .await?;
        writeln!(
            self.out,
            "  The paused backup node still locks its data directory, so the primary does not \
             restart it.\n  After SIGCONT, the backup rejoins:"
        )?;
        kill_process(backup, Signal::CONT).map_err(std::io::Error::from)?;
        self.wait_for_status("the backup node to rejoin", has_backup).await?;
        self.show("status")?;
        Ok(())
    }

    /// A client is killed while it writes a result, and comes back.
    async fn client_dies(&mut self) -> Result<(), Error> {
        writeln!(
            self.out,
            "\nStep 4: kill a client\n  Killing ann's client with SIGKILL, and leaving a partial \
             line in her results file."
        )?;
        self.clients.remove(0);
        let mut file = File::options().append(true).open(self.results("ann"))?;
        file.write_all(b"4 1")?;
        self.show("open \"Where is ann?\" --for 1s --wait")?;
        writeln!(self.out, "  Restarting ann's client.")?;
        let ann = self.client("ann", "yes")?;
        self.clients.insert(0, ann);
        self.show("open \"And now?\" --for 1s --wait")?;
        for (name, _) in CLIENTS {
            let has_all = || Ok(fs::read_to_string(self.results(name))?.lines().count() >= 5);
            wait_until(&format!("a poll result is missing from {name}'s results file"), has_all)
                .await?;
        }
        Ok(())
    }

    /// Compares the clients' files with each other, and audits the disks of all nodes.
    fn prove(&mut self) -> Result<(), Error> {
        self.clients.clear();
        writeln!(
            self.out,
            "\nFinal check: compare the results files, and audit the disks\n  ann's client \
             received these announcements:"
        )?;
        let printed = fs::read_to_string(self.cluster.folder().join("ann.out"))?;
        let announced = printed.lines().filter(|line| line.starts_with(ANNOUNCEMENT));
        let announced: Vec<&str> = announced.collect();
        for line in &announced {
            writeln!(self.out, "    {line}")?;
        }
        let files = CLIENTS.map(|(name, _)| fs::read_to_string(self.results(name)));
        let [ann, bob, eve] = files;
        let (ann, bob, eve) = (ann?, bob?, eve?);
        for (name, other) in [("bob", &bob), ("eve", &eve)] {
            if ann != *other {
                return Err(refuted(describe_difference(&ann, name, other)));
            }
        }
        let ids: Vec<&str> = ann.lines().filter_map(|line| line.split(' ').next()).collect();
        if ids != ["1", "2", "3", "4", "5"] {
            return Err(refuted(format!(
                "expected results for polls 1 to 5, but found [{}]",
                ids.join(", ")
            )));
        }
        writeln!(self.out, "  All three results files are identical (poll, yes votes, no votes):")?;
        ann.lines().try_for_each(|line| writeln!(self.out, "    {line}"))?;
        let all: Vec<NodeId> = replicas(&self.cluster);
        self.cluster.kill_all(&all);
        self.revived = None;
        writeln!(self.out, "  Killed all nodes. Auditing their disks:")?;
        proof::audit(&self.program, &self.cluster, &[])?.print_verdict(self.out)
    }

    /// Starts a client whose output goes to a file.
    fn client(&self, name: &str, answer: &str) -> Result<ClientProcess, Error> {
        let out = self.cluster.folder().join(format!("{name}.out"));
        let out = File::options().create(true).append(true).open(out)?;
        let mut command = Command::new(&self.program);
        command.args(["poll", "client", "-f"]).arg(self.cluster.cluster_file());
        command.args(["--name", name, "--answer", answer, "--results"]).arg(self.results(name));
        command.stdin(Stdio::null()).stdout(out).stderr(Stdio::null());
        Ok(ClientProcess(command.spawn()?))
    }

    fn results(&self, name: &str) -> PathBuf {
        self.cluster.folder().join(format!("{name}.results"))
    }

    /// Runs a `poll` command, and shows it with its output.
    fn show(&mut self, line: &str) -> Result<(), Error> {
        let shown = format!("poll {line}");
        let output = self.run(line)?.success(&shown)?;
        print_command(self.out, &shown, &output)
    }

    fn run(&self, line: &str) -> Result<program::Output, Error> {
        // Quotes appear only around a poll's question, which stays one argument.
        let parts = line.split('"').enumerate();
        let mut words: Vec<String> = vec!["poll".to_owned()];
        for (at, part) in parts {
            if at % 2 == 1 {
                words.push(part.to_owned());
            } else {
                words.extend(part.split_whitespace().map(str::to_owned));
            }
        }
        words.extend(["-f", "cluster.toml", "--connect-timeout=20s"].map(str::to_owned));
        Ok(program::run(&self.program, self.cluster.folder(), words)?)
    }

    fn status(&self) -> Result<Value, Error> {
        Ok(serde_json::from_str(&self.run("status --json")?.out).unwrap_or_default())
    }

    fn primary(&self) -> Result<NodeId, Error> {
        let primary = self.status()?["primary"]["node"].as_u64();
        let primary = primary.and_then(|node| u16::try_from(node).ok());
        primary.map(NodeId).ok_or_else(|| refuted("`poll status` reported no primary"))
    }

    /// Waits until the service has a primary, and its status satisfies the condition.
    async fn wait_for_status(&self, what: &str, is_so: fn(&Value) -> bool) -> Result<(), Error> {
        let is_met = |output: &str| {
            let status: Value = serde_json::from_str(output).unwrap_or_default();
            status["primary"].is_object() && is_so(&status)
        };
        self.wait_for(what, "status --json", is_met).await
    }

    /// Repeats a command until its output satisfies the condition.
    async fn wait_for(
        &self,
        what: &str,
        line: &str,
        is_so: impl Fn(&str) -> bool,
    ) -> Result<(), Error> {
        let until = Instant::now() + WAIT_TIMEOUT;
        loop {
            let output = self.run(line)?;
            if output.ok && is_so(&output.out) {
                return Ok(());
            }
            if Instant::now() > until {
                let last = describe_output(line, &output);
                return Err(refuted(format!("timed out waiting for {what}; {last}")));
            }
            sleep(Duration::from_millis(100)).await;
        }
    }
}

impl Drop for ClientProcess {
    fn drop(&mut self) {
        let _ended_before = self.0.kill();
        let _reaped_before = self.0.wait();
    }
}

impl Revived {
    /// Finds the process that holds a replica's store.
    fn on(cluster: &LocalCluster, node: NodeId) -> Result<Revived, Error> {
        let holder = fs::read_to_string(cluster.store(node).join("lock"))?;
        let pid = holder.trim().parse().ok().and_then(Pid::from_raw);
        pid.map(Revived)
            .ok_or_else(|| refuted("the restarted node's lock file contains no process ID"))
    }
}

impl Drop for Revived {
    fn drop(&mut self) {
        let _ended_before = kill_process(self.0, Signal::KILL);
    }
}

fn has_backup(status: &Value) -> bool {
    status["backups"].get(0).is_some()
}

/// Summarizes the output of a `poll` command on one line, for a timeout error.
fn describe_output(line: &str, output: &program::Output) -> String {
    if !output.ok && !output.err.is_empty() {
        return format!("`poll {line}` failed: {}", output.err.trim_start_matches("indelible: "));
    }
    if let Ok(status @ Value::Object(_)) = serde_json::from_str::<Value>(&output.out) {
        return describe_roles(&status);
    }
    let lines: Vec<&str> = output.out.trim().lines().collect();
    if lines.is_empty() {
        return format!("`poll {line}` printed nothing");
    }
    format!("`poll {line}` last printed \"{}\"", lines.join(", "))
}

fn describe_roles(status: &Value) -> String {
    let Some(primary) = status["primary"]["node"].as_u64() else {
        return "the service reports no primary".to_owned();
    };
    match status["backups"][0]["node"].as_u64() {
        Some(backup) => format!("node {primary} is the primary and node {backup} is its backup"),
        None => format!("node {primary} is the primary and has no backup"),
    }
}

/// Describes the first line in which another client's results file differs from ann's.
fn describe_difference(ann: &str, name: &str, other: &str) -> String {
    let pairs = ann.split_inclusive('\n').zip(other.split_inclusive('\n'));
    let index = pairs.take_while(|(left, right)| left == right).count();
    let quote = |file: &str| match file.split_inclusive('\n').nth(index) {
        Some(line) if line.ends_with('\n') => format!("{:?}", line.trim_end_matches('\n')),
        Some(line) => format!("the partial line {line:?}"),
        None => "nothing".to_owned(),
    };
    format!(
        "the results files differ at line {}: ann has {}, but {name} has {} (poll ID, yes votes, \
         no votes)",
        index + 1,
        quote(ann),
        quote(other)
    )
}

/// Starts a member. The two replicas are configured to restart each other.
fn start(cluster: &mut LocalCluster, node: NodeId) -> Result<(), Error> {
    let mut flags = vec![NO_RESERVE_FLAG.to_owned()];
    if node.0 < 2 {
        let other = NodeId(1 - node.0);
        flags.push(format!("--revive={}={}", other.0, cluster.store(other).display()));
        flags.push(format!("--restart-delay={RESTART_DELAY}"));
    }
    cluster.set_flags(&flags.iter().map(String::as_str).collect::<Vec<_>>());
    Ok(cluster.start(node)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a timeout error contains raw JSON or a newline, or hides the command's own error.
    #[test]
    fn a_timeout_summarizes_the_last_output() {
        let cases = [
            ("", "", "`poll status` printed nothing"),
            ("", "indelible: no quorum", "`poll status` failed: no quorum"),
            ("ann\nbob\n", "", "`poll status` last printed \"ann, bob\""),
            (r#"{"nodes":[]}"#, "", "the service reports no primary"),
            (r#"{"primary":{"node":0}}"#, "", "node 0 is the primary and has no backup"),
            (
                r#"{"primary":{"node":0},"backups":[{"node":1}]}"#,
                "",
                "node 0 is the primary and node 1 is its backup",
            ),
        ];
        for (out, err, expected) in cases {
            let output = program::Output { ok: err.is_empty(), out: out.into(), err: err.into() };
            assert_eq!(describe_output("status", &output), expected);
        }
    }

    /// Fails if the wrong line is quoted, or if a missing or partial line looks like a whole one.
    #[test]
    fn the_first_different_result_is_quoted() {
        let cases = [
            ("1 1 1\n2 0 1\n", "\"2 0 1\""),
            ("1 1 1\n2 1 1", "the partial line \"2 1 1\""),
            ("1 1 1\n", "nothing"),
        ];
        for (bob, quoted) in cases {
            let expected = format!(
                "the results files differ at line 2: ann has \"2 1 1\", but bob has {quoted} (poll \
                 ID, yes votes, no votes)"
            );
            assert_eq!(describe_difference("1 1 1\n2 1 1\n", "bob", bob), expected);
        }
    }
}
