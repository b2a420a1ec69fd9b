//! The part of a container engine that the compose file needs. Compose itself reads that file.
//!
//! A container has a network namespace, a new root with its mounts, and the user, capabilities and
//! variables of its service. A name resolves only while its service runs, and a service gets
//! another address at each `up`. Folders stand for the volumes.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use libtest_mimic::Failed;
use rustix::process::Signal;
use serde_json::Value;

use super::super::image::{self, DOCKERFILE, ROOT, USER};
use super::super::network::Hosts;
use crate::support::need;
use crate::support::{Child, PROGRAM, Run, command, released, until};

pub(super) const PAGE: &str = include_str!("../../../../../docs/containers.md");

/// The user who owns the checkout.
pub(super) const OWNER: u32 = 1234;

/// The services of `up`, in an order in which each starts before some that it needs.
pub(super) const SERVICES: [&str; 4] = ["page", "node2", "node0", "node1"];

pub(super) struct Engine {
    pub(super) running: BTreeMap<&'static str, Child>,
    /// The services, as `docker compose config` prints them.
    pub(super) services: Value,
    hosts: Hosts,
    data: PathBuf,
    /// The number of times that all addresses have changed.
    shift: usize,
}

impl Engine {
    /// Creates the programs of the image, and a checkout of another user with umask 077.
    pub(super) fn new(data: PathBuf) -> Result<Engine, Failed> {
        let previous = released::newest();
        let old = if previous.is_built() { previous.program } else { *PROGRAM };
        image::install(&data)?;
        image::add_program(&data, old.as_ref(), "indelible-old")?;
        fs::create_dir(data.join("packaging"))?;
        fs::copy(format!("{ROOT}/packaging/compose.yaml"), data.join("packaging/compose.yaml"))?;
        give(&data.join("packaging"), OWNER)?;
        let hosts = Hosts::make(SERVICES.len() as u16 + 1)?;
        let (running, services) = (BTreeMap::new(), Value::Null);
        let mut engine = Engine { running, services, hosts, data, shift: 0 };
        engine.read_services()?;
        Ok(engine)
    }

    /// Writes the file `.env`, and reads the services of all profiles.
    pub(super) fn set_env(&mut self, text: &str) -> Result<(), Failed> {
        fs::write(self.file(".env"), text)?;
        self.read_services()
    }

    fn read_services(&mut self) -> Result<(), Failed> {
        let mut config = need::compose("--profile * config --format json").ok_or("no Compose")?;
        let config = config.current_dir(self.file("")).run()?.success()?;
        self.services = serde_json::from_str::<Value>(&config)?["services"].take();
        Ok(())
    }

    /// Returns the path of a file beside the compose file.
    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.data.join("packaging").join(name)
    }

    pub(super) fn volume(&self, name: &str) -> PathBuf {
        self.data.join(name)
    }

    /// Runs the first block of commands on the page that has this text, and returns their output.
    pub(super) async fn follow(&mut self, text: &str) -> Result<String, Failed> {
        let block = PAGE.split("```").skip(1).step_by(2).find(|block| block.contains(text));
        let lines = block.ok_or("the page has no such commands")?.lines();
        let mut output = String::new();
        for line in lines.filter_map(|line| line.trim_start().strip_prefix("$ docker compose ")) {
            match (line, line.strip_prefix("run --rm ")) {
                ("up -d --wait", _) => self.apply().await?,
                ("down", _) => self.down().await?,
                (_, Some(call)) => {
                    let (service, arguments) = call.split_once(' ').unwrap_or((call, ""));
                    output += &self.run(service, arguments)?.run()?.success()?;
                }
                (_, None) => return Err(format!("this engine cannot run {line:?}").into()),
            }
        }
        Ok(output)
    }

    /// Like [`Engine::up`], but first reads `.env`, and stops the services that it has changed.
    async fn apply(&mut self) -> Result<(), Failed> {
        let before = self.services.take();
        self.read_services()?;
        for service in SERVICES {
            if self.running.contains_key(service) && self.services[service] != before[service] {
                self.stop(service).await?;
            }
        }
        self.up().await
    }

    /// Starts the services that do not run, and waits until all are healthy.
    pub(super) async fn up(&mut self) -> Result<(), Failed> {
        for service in SERVICES {
            if !self.running.contains_key(service) {
                self.start(service, "")?;
            }
        }
        for service in SERVICES {
            self.wait_for_health(service, true).await?;
        }
        Ok(())
    }

    pub(super) async fn down(&mut self) -> Result<(), Failed> {
        while let Some(&service) = self.running.keys().next() {
            self.stop(service).await?;
        }
        self.shift += 1;
        Ok(())
    }

    /// Starts [`Engine::run`] in the background.
    pub(super) fn start(&mut self, service: &'static str, line: &str) -> Result<(), Failed> {
        self.write_names(service)?;
        let log = File::create(self.data.join(service).with_extension("log"))?;
        let child = self.run(service, line)?.stdout(log.try_clone()?).stderr(log).start()?;
        self.running.insert(service, child);
        Ok(())
    }

    pub(super) async fn stop(&mut self, service: &str) -> Result<(), Failed> {
        let child = self.running.remove(service).ok_or("it does not run")?;
        self.write_names("")?;
        child.stop(Signal::TERM).await
    }

    /// Returns `docker compose run SERVICE LINE`. An empty line means the service's own command.
    pub(super) fn run(&self, service: &str, line: &str) -> Result<Command, Failed> {
        let of = &self.services[service];
        let line = if line.is_empty() { words(&of["command"]).join(" ") } else { line.to_owned() };
        let program = of["entrypoint"][0].as_str().unwrap_or("indelible");
        self.exec(service, &format!("{program} {line}"))
    }

    /// Returns `docker compose exec SERVICE LINE`. The command ends with this process.
    pub(super) fn exec(&self, service: &str, line: &str) -> Result<Command, Failed> {
        let of = &self.services[service];
        let enter = &self.hosts.places()[self.host(service)].enter;
        let mut exec = command("unshare", "--mount --");
        exec.args(enter).args(["sh", image::CONTAINER]);
        exec.arg(&self.data).arg(of["working_dir"].as_str().unwrap_or(image::WORKDIR));
        for mount in of["volumes"].as_array().into_iter().flatten() {
            let (source, target) = (self.volume(text(&mount["source"])), text(&mount["target"]));
            // A new volume belongs to root, unless the image has its mount point.
            if fs::create_dir(&source).is_ok() && target == "/var/lib/indelible" {
                give(&source, USER)?;
            }
            exec.arg(format!("{}:{target}", source.display()));
        }
        let user = if of["user"] == "0:0" { 0 } else { USER };
        let added = words(&of["cap_add"]).into_iter().map(|it| format!(",+{}", it.to_lowercase()));
        let limits = format!(
            "-- setpriv --reuid={user} --regid={user} --clear-groups --inh-caps=-all \
             --bounding-set=-all{} --pdeathsig=KILL",
            added.collect::<String>()
        );
        exec.args(limits.split(' ')).args(line.split_whitespace());
        exec.envs(image::variables()).env_remove("TMPDIR");
        let variables = of["environment"].as_object().into_iter().flatten();
        exec.envs(variables.filter_map(|(name, value)| Some((name, value.as_str()?))));
        Ok(exec)
    }

    /// Lets the names of the running services, and of one that starts, resolve.
    fn write_names(&self, starting: &str) -> Result<(), Failed> {
        let is_known = |it: &&&str| **it == starting || self.running.contains_key(**it);
        let line = |service: &&str| format!("{} {service}\n", self.address(service));
        let names: String = SERVICES.iter().filter(is_known).map(line).collect();
        Ok(fs::write(self.data.join("hosts"), names)?)
    }

    /// Returns the IP address of a service.
    pub(super) fn address(&self, service: &str) -> String {
        let address = &self.hosts.places()[self.host(service)].address;
        address.split(':').next().unwrap_or_default().to_owned()
    }

    /// Returns the host of a service. The services that start on request share the last host.
    fn host(&self, service: &str) -> usize {
        let at = SERVICES.iter().position(|it| *it == service);
        at.map_or(SERVICES.len(), |at| (at + self.shift) % SERVICES.len())
    }

    /// Waits until the image's health check has this result.
    pub(super) async fn wait_for_health(&self, service: &str, wanted: bool) -> Result<(), Failed> {
        let line = DOCKERFILE.lines().find(|line| line.starts_with("HEALTHCHECK"));
        let check = line.and_then(|line| line.split_once("CMD ")).ok_or("no health check")?.1;
        let check = words(&serde_json::from_str(check)?).join(" ");
        let has_result = async || Ok((self.exec(service, &check)?.run()?.status == 0) == wanted);
        let waited = until(&format!("healthy is {wanted}"), has_result).await;
        waited.map_err(|failed| format!("{service}: {failed:?}\n{}", self.log(service)).into())
    }

    pub(super) fn log(&self, service: &str) -> String {
        fs::read_to_string(self.data.join(service).with_extension("log")).unwrap_or_default()
    }
}

/// Makes a file or folder private to a user.
pub(super) fn give(path: &Path, user: u32) -> Result<(), Failed> {
    chown(path, Some(user), Some(user))?;
    Ok(fs::set_permissions(path, Permissions::from_mode(0o700))?)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn words(list: &Value) -> Vec<String> {
    list.as_array().into_iter().flatten().map(|word| text(word).to_owned()).collect()
}
