//! A TLS cluster as an operator runs it, and the data that its clients expect to find.
//!
//! Each machine has a directory with its store, its log and a copy of its certificate. All of them
//! share one cluster file.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use indelible::internals::tools::local::Ports;
use libtest_mimic::Failed;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::support::exit::UNAVAILABLE;
use crate::support::{Child, Run, data, entries, indelible, isolation, replace_file, until};

/// The number of addresses that a test may use.
const ADDRESSES: usize = 12;

/// The number of lines of each log that a failure quotes.
const LOG_TAIL_LINES: usize = 8;

pub(super) struct Deployment {
    /// The machines of the current members, by id.
    pub(super) members: BTreeMap<u16, Machine>,
    pub(super) name: String,
    /// The slot and text of each message that the cluster must have.
    pub(super) messages: Vec<(u64, String)>,
    /// The messages in the last backup.
    pub(super) backed_up: Vec<(u64, String)>,
    /// The highest fencing token that any cluster has granted.
    token: u64,
    ports: Ports,
    used_ports: usize,
    folder: TempDir,
}

pub(super) struct Machine {
    process: Option<Child>,
    pub(super) folder: PathBuf,
    pub(super) address: String,
    /// The name in its certificate.
    pub(super) tls_name: String,
}

impl Deployment {
    /// Creates and starts a cluster of three.
    pub(super) async fn start() -> Result<Deployment, Failed> {
        let mut deployment = Deployment {
            members: BTreeMap::new(),
            name: "room".to_owned(),
            messages: Vec::new(),
            backed_up: Vec::new(),
            token: 0,
            ports: Ports::reserve(ADDRESSES)?,
            used_ports: 0,
            folder: data()?,
        };
        for id in 0..3 {
            deployment.add_machine(id)?;
        }
        deployment.write_file()?;
        deployment.run("certs make -f cluster.toml").await?;
        deployment.run("certs client ann ops").await?;
        deployment.install_client_certificates()?;
        for id in 0..3 {
            deployment.install_certificate(id)?;
            deployment.on_machine(id, &format!("format --id={id}")).run()?.success()?;
            deployment.spawn(id, &format!("node --id={id}"))?;
        }
        deployment.update_file().await?;
        deployment.check().await?;
        Ok(deployment)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(super) fn ids(&self) -> Vec<u16> {
        self.members.keys().copied().collect()
    }

    pub(super) fn machine(&mut self, id: u16) -> &mut Machine {
        self.members.get_mut(&id).expect("a member")
    }

    pub(super) fn new_address(&mut self) -> String {
        self.used_ports += 1;
        isolation::address(self.ports.port(self.used_ports - 1))
    }

    /// Sets up an empty machine for a member with the default certificate name.
    pub(super) fn add_machine(&mut self, id: u16) -> Result<(), Failed> {
        let address = self.new_address();
        let folder = self.path(&format!("machine-{}", self.used_ports));
        fs::create_dir(&folder)?;
        let tls_name = format!("node-{id}.{}", self.name);
        self.members.insert(id, Machine { process: None, folder, address, tls_name });
        Ok(())
    }

    /// Writes the file of a new cluster with the current machines.
    pub(super) fn write_file(&self) -> Result<(), Failed> {
        let mut text = format!(
            "cluster = \"{}\"\nservice = \"all\"\nelection = \"1s\"\n[tls]\nadmins = [\"ops\"]\n",
            self.name
        );
        for (id, Machine { address, tls_name, .. }) in &self.members {
            text += &format!("[[node]]\nid = {id}\naddress = \"{address}\"\n");
            if *tls_name != format!("node-{id}.{}", self.name) {
                text += &format!("tls_name = \"{tls_name}\"\n");
            }
        }
        Ok(replace_file(self.path("cluster.toml"), text)?)
    }

    /// Writes the current members and the cluster id into the cluster file.
    pub(super) async fn update_file(&self) -> Result<(), Failed> {
        self.admin("members --write=cluster.toml --with-id").await.map(drop)
    }

    /// Copies a member's certificate to its machine.
    pub(super) fn install_certificate(&self, id: u16) -> Result<(), Failed> {
        self.copy_certificate(&format!("node-{id}"), &self.members[&id].folder.join("certs"))
    }

    pub(super) fn install_client_certificates(&self) -> Result<(), Failed> {
        self.copy_certificate("client-ann", &self.path("ann"))?;
        self.copy_certificate("client-ops", &self.path("ops"))
    }

    fn copy_certificate(&self, owner: &str, target: &Path) -> Result<(), Failed> {
        fs::create_dir_all(target)?;
        for file in entries(&self.path("certs").join(owner))? {
            fs::copy(&file, target.join(file.file_name().ok_or("a file name")?))?;
        }
        Ok(())
    }

    fn command(&self, line: &str) -> Command {
        let mut command = indelible(line);
        command.current_dir(self.folder.path()).env("INDELIBLE_BALLAST", "0");
        command
    }

    /// Returns a command with the cluster file, and with the store and certificate of a member.
    pub(super) fn on_machine(&self, id: u16, line: &str) -> Command {
        let folder = &self.members[&id].folder;
        let mut command = self.command(&format!("{line} -f cluster.toml"));
        command.env("INDELIBLE_CERTS", folder.join("certs"));
        command.arg("--store").arg(folder.join("store"));
        command
    }

    /// Starts a command that runs a member, with an empty log.
    pub(super) fn spawn(&mut self, id: u16, line: &str) -> Result<(), Failed> {
        let log = File::create(self.members[&id].folder.join("log"))?;
        let process = self.on_machine(id, line).arg("--log=info").stderr(log).start_tied()?;
        self.machine(id).process = Some(process);
        Ok(())
    }

    /// Runs a command that must succeed, and returns its output.
    pub(super) async fn run(&self, line: &str) -> Result<String, Failed> {
        self.command(line).run_async().await?.success()
    }

    /// Runs a command as the admin. Waits while the cluster is unavailable, as during an election.
    pub(super) async fn admin(&self, line: &str) -> Result<String, Failed> {
        let line = format!("{line} -f cluster.toml --certs=ops");
        let mut last_error = String::new();
        let output = until(&line, async || {
            let output = self.command(&line).run_async().await?;
            last_error.clone_from(&output.err);
            Ok((output.status != UNAVAILABLE).then_some(output))
        });
        output.await.map_err(|failed| format!("{failed:?}: {last_error}"))?.success()
    }

    /// Checks that all members answer, that the history is complete, and that a client without
    /// permissions can send a message and gets a higher fencing token than ever before.
    pub(super) async fn check(&mut self) -> Result<(), Failed> {
        self.wait_for_members().await?;
        let client = "-f cluster.toml --certs=ann";
        let lock =
            format!("lock {client} --connect-timeout=60s job -- printenv INDELIBLE_LOCK_TOKEN");
        let token: u64 = self.run(&lock).await?.trim().parse()?;
        // Above 2^53, JavaScript and many JSON parsers round numbers.
        if token <= self.token || token >= 1 << 53 {
            return Err(format!("the token is {token} after {}", self.token).into());
        }
        self.token = token;

        let text = format!("token {token}");
        let mut chat = self.command(&format!("chat {client} --wait=60s"));
        let history = chat.run_with(format!("{text}\n"))?.success()?;
        let message = |line: &str| {
            let (slot, text) = line.split_once(" ann: ")?;
            Some((slot.parse().ok()?, text.to_owned()))
        };
        let found: Vec<(u64, String)> = history.lines().filter_map(message).collect();
        let is_complete = found
            .split_last()
            .is_some_and(|((_, newest), earlier)| *newest == text && earlier == self.messages);
        if !is_complete {
            return Err(format!("expected {:?} and {text:?}:\n{history}", self.messages).into());
        }
        self.messages = found;
        Ok(())
    }

    /// Waits until `status` reports exactly the current members, all at their current addresses.
    async fn wait_for_members(&self) -> Result<(), Failed> {
        let mut last_output = String::new();
        let reported = until("all members answer", async || {
            let line = "status --json -f cluster.toml --certs=ops";
            let status = self.command(line).run_async().await?;
            last_output = format!("{}{}", status.out, status.err);
            let rows = status.json().as_array().cloned().unwrap_or_default();
            let answered = rows.iter().filter(|row| row["error"].is_null());
            let addresses = answered.map(|row| row["address"].as_str());
            let expected = self.members.values().map(|machine| Some(machine.address.as_str()));
            Ok(status.status == 0 && addresses.eq(expected))
        });
        reported.await.map_err(|failed| format!("{failed:?}: {last_output}").into())
    }

    /// Compares the logs of the members, stops them, and audits their stores.
    pub(super) async fn stop_and_audit(mut self) -> Result<(), Failed> {
        self.admin("verify").await?;
        self.update_file().await?;
        self.members.values_mut().for_each(Machine::kill);
        let stores = self.members.values().map(|machine| machine.folder.join("store"));
        self.command("audit -f cluster.toml").args(stores).run()?.success().map(drop)
    }

    /// Returns the end of each member's log.
    pub(super) fn log_tails(&self) -> String {
        let tail = |(id, machine): (&u16, &Machine)| {
            let log = machine.log();
            let lines: Vec<&str> = log.lines().collect();
            let tail = lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n");
            format!("the log of node {id}:\n{tail}")
        };
        self.members.iter().map(tail).collect::<Vec<_>>().join("\n")
    }
}

impl Machine {
    pub(super) fn process(&mut self) -> &mut Child {
        self.process.as_mut().expect("a running node")
    }

    pub(super) async fn stop(&mut self) -> Result<(), Failed> {
        self.process.take().ok_or("a running node")?.stop(Signal::TERM).await
    }

    pub(super) fn kill(&mut self) {
        self.process = None;
    }

    pub(super) fn log(&self) -> String {
        fs::read_to_string(self.folder.join("log")).unwrap_or_default()
    }

    /// Waits until the log has this text `count` times. Fails if the node exits.
    pub(super) async fn wait_for_log(&mut self, text: &str, count: usize) -> Result<(), Failed> {
        until(&format!("the node logs {text:?}"), async || {
            if !self.process().is_alive() {
                return Err("the node has exited".into());
            }
            Ok(self.log().matches(text).count() >= count)
        })
        .await
    }
}
