//! Runs the commands of `packaging/compose.yaml`, each service in a network namespace of its own.
//!
//! As under a container engine, a name resolves only while its service runs, and a service gets
//! another address at each `up`. Folders stand for the volumes. The test fails if a command, a
//! variable, the cluster file or the image's health check is wrong, if a service needs another to
//! start first, if an old address is kept, or if an emptied volume votes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use libtest_mimic::Failed;
use rustix::process::Signal;

use super::Scenario;
use super::network::Hosts;
use crate::support::{Child, PROGRAM, Run, command, exit, until};

pub(super) const NAME: &str = "the_compose_file_is_safe_to_repeat";

const COMPOSE: &str = include_str!("../../../../packaging/compose.yaml");
const DOCKERFILE: &str = include_str!("../../../../packaging/Dockerfile");
const CLUSTER_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/compose-cluster.toml");

const SERVICES: [&str; 4] = ["page", "node2", "node0", "node1"];

pub(super) fn play(name: &str, data: &Path) -> Option<Scenario> {
    let data = data.to_owned();
    (name == NAME).then(|| Box::pin(repeat(data)) as Scenario)
}

async fn repeat(data: PathBuf) -> Result<(), Failed> {
    let mut engine = Engine::new(data)?;
    engine.up().await?;
    engine.send("first\n")?;
    engine.down().await?;
    engine.up().await?;
    assert!(engine.send("second\n")?.contains("first"));

    engine.stop("node1").await?;
    fs::remove_dir_all(engine.data.join("node1"))?;
    engine.start("node1", &words(block("  node1:"), "command:")?)?;
    let refused = engine.running.get_mut("node1").ok_or("it was started")?.ended().await?;
    assert_eq!(refused.code(), Some(exit::CONFIG), "{}", engine.log("node1"));
    assert!(!engine.is_healthy("node1")?);
    engine.start("node1", &["replace".to_owned(), "1".to_owned()])?;
    engine.wait_for_health("node1").await?;
    engine.stop("node1").await?;
    engine.up().await?;
    engine.stop("node2").await?;
    assert!(engine.send("third\n")?.contains("second"));
    Ok(())
}

/// The part of a container engine that the compose file needs.
struct Engine {
    running: BTreeMap<&'static str, Child>,
    hosts: Hosts,
    data: PathBuf,
    /// The number of times that all addresses have changed.
    shift: usize,
}

impl Engine {
    fn new(data: PathBuf) -> Result<Engine, Failed> {
        fs::write(data.join("nsswitch.conf"), "hosts: files\n")?;
        let hosts = Hosts::make(SERVICES.len() as u16)?;
        Ok(Engine { running: BTreeMap::new(), hosts, data, shift: 0 })
    }

    /// Starts the services that do not run, and waits until all are healthy.
    async fn up(&mut self) -> Result<(), Failed> {
        for service in SERVICES {
            if !self.running.contains_key(service) {
                self.start(service, &words(block(&format!("  {service}:")), "command:")?)?;
            }
        }
        for service in SERVICES {
            self.wait_for_health(service).await?;
        }
        Ok(())
    }

    async fn down(&mut self) -> Result<(), Failed> {
        for service in SERVICES {
            self.stop(service).await?;
        }
        self.shift += 1;
        Ok(())
    }

    fn start(&mut self, service: &'static str, words: &[String]) -> Result<(), Failed> {
        fs::create_dir_all(self.data.join(service))?;
        self.write_names(service)?;
        let log = File::create(self.data.join(service).with_extension("log"))?;
        // The service ends with this process.
        let mut start = self.exec(service, &["setpriv", "--pdeathsig", "KILL", PROGRAM]);
        start.args(words.iter().map(|word| self.mounted(service, word)));
        self.running.insert(service, start.stdout(log.try_clone()?).stderr(log).start()?);
        Ok(())
    }

    async fn stop(&mut self, service: &str) -> Result<(), Failed> {
        let child = self.running.remove(service).ok_or("it does not run")?;
        self.write_names("")?;
        child.stop(Signal::TERM).await
    }

    /// Lets the names of the running services, and of one that starts, resolve.
    fn write_names(&self, starting: &str) -> Result<(), Failed> {
        let is_known = |it: &&&str| **it == starting || self.running.contains_key(**it);
        let line = |service: &&str| {
            let address = &self.hosts.places()[self.host(service)].address;
            format!("{} {service}\n", address.split(':').next().unwrap_or_default())
        };
        let names: String = SERVICES.iter().filter(is_known).map(line).collect();
        Ok(fs::write(self.data.join("hosts"), names)?)
    }

    fn host(&self, service: &str) -> usize {
        let at = SERVICES.iter().position(|it| *it == service).expect("a service");
        (at + self.shift) % SERVICES.len()
    }

    /// Returns a command with the network, the names and the variables of a service.
    fn exec(&self, service: &str, words: &[&str]) -> Command {
        let enter = &self.hosts.places()[self.host(service)].enter;
        let mount = "mount --bind hosts /etc/hosts && \
                     mount --bind nsswitch.conf /etc/nsswitch.conf && exec \"$@\"";
        let mut exec = command("unshare", "--mount -- sh -c");
        exec.args([mount, "sh"]).args(enter).args(words).current_dir(&self.data);
        let of_image = DOCKERFILE.lines().filter_map(|line| line.strip_prefix("ENV "));
        exec.envs(of_image.flat_map(str::split_whitespace).filter_map(|it| it.split_once('=')));
        let own = block(if service == "page" { "  page:" } else { "x-node:" });
        for (name, value) in own.filter_map(|line| line.split_once(": ")) {
            if name.starts_with(|first: char| first.is_ascii_uppercase()) {
                exec.env(name, self.mounted(service, value.trim_matches('"')));
            }
        }
        exec.env("HOME", self.data.join(service));
        exec
    }

    /// Replaces the paths in a container by those on this machine.
    fn mounted(&self, service: &str, word: &str) -> String {
        let volume = self.data.join(service).display().to_string();
        let word = word.replace("/var/lib/indelible", &volume);
        word.replace("/etc/indelible/cluster.toml", CLUSTER_FILE)
    }

    fn is_healthy(&self, service: &str) -> Result<bool, Failed> {
        let check = words(DOCKERFILE.lines(), "HEALTHCHECK")?;
        let check: Vec<&str> = check.iter().map(String::as_str).collect();
        Ok(self.exec(service, &check).run()?.status == 0)
    }

    async fn wait_for_health(&self, service: &str) -> Result<(), Failed> {
        let healthy = until("the service is healthy", async || self.is_healthy(service)).await;
        healthy.map_err(|failed| format!("{service}: {failed:?}\n{}", self.log(service)).into())
    }

    /// Sends lines from the container of node 0, and returns the whole chat.
    fn send(&self, lines: &str) -> Result<String, Failed> {
        self.exec("node0", &[PROGRAM, "chat", "--name=ann", "--wait=60s"])
            .run_with(lines)?
            .success()
    }

    fn log(&self, service: &str) -> String {
        fs::read_to_string(self.data.join(service).with_extension("log")).unwrap_or_default()
    }
}

/// Iterates over the trimmed lines of the compose file that are indented below this heading.
fn block(heading: &str) -> impl Iterator<Item = &'static str> {
    let depth = |line: &str| line.len() - line.trim_start().len();
    let lines = COMPOSE.lines().skip_while(move |line| !line.starts_with(heading)).skip(1);
    lines.take_while(move |line| depth(line) > depth(heading)).map(str::trim)
}

/// Parses the JSON array in the line that begins with this key.
fn words<'a>(mut lines: impl Iterator<Item = &'a str>, key: &str) -> Result<Vec<String>, Failed> {
    let line = lines.find(|line| line.starts_with(key)).ok_or(format!("no line has {key}"))?;
    Ok(serde_json::from_str(&line[line.find('[').ok_or("no array")?..])?)
}
