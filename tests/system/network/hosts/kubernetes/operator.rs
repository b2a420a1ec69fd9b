//! The operator of `docs/kubernetes.md`, who edits a copy of the manifests and runs commands.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use libtest_mimic::Failed;

use super::super::image::{self, ROOT};
use super::super::network::Hosts;
use super::container::read;
use super::control_plane::{ControlPlane, get};
use super::kubelet::Kubelet;
use crate::support::http::{Answer, Http};
use crate::support::{Run, command, until};

const PAGE: &str = include_str!("../../../../../docs/kubernetes.md");

/// The most pods that run at the same time: five members, three gateways, and two for backups.
const HOSTS: u16 = 10;

/// The pause between two rounds of the kubelet, which keeps the API server's load low.
const SYNC_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the first block of commands on the page that has this text, as a script.
pub(super) fn commands(text: &str) -> Result<String, Failed> {
    // A block names its language, and is indented if it is part of a numbered step.
    let plain = |block: &str| block.trim_start_matches(char::is_alphabetic).replace("\n   ", "\n");
    let block = PAGE.split("```").skip(1).step_by(2).map(plain).find(|block| block.contains(text));
    Ok(block.ok_or("the page has no such commands")?.replace("\n$ ", "\n"))
}

pub(super) struct Operator {
    pub(super) kubelet: Kubelet,
    pub(super) plane: ControlPlane,
    data: PathBuf,
    _hosts: Hosts,
}

impl Operator {
    pub(super) async fn new(data: &Path) -> Result<Operator, Failed> {
        image::install(data)?;
        let mut copy = command("cp", "-r --parents packaging/kubernetes");
        copy.arg(data).current_dir(ROOT).run()?.success()?;
        // This comes first, because it refuses to work in the network of the machine.
        let hosts = Hosts::make(HOSTS)?;
        let plane = ControlPlane::start(data).await?;
        let kubelet = Kubelet::new(data, &hosts)?;
        Ok(Operator { kubelet, plane, data: data.to_owned(), _hosts: hosts })
    }

    /// Replaces a text in a file of `packaging/kubernetes`.
    pub(super) fn edit(&self, file: &str, old: &str, new: &str) -> Result<(), Failed> {
        let path = self.data.join("packaging/kubernetes").join(file);
        let text = fs::read_to_string(&path)?;
        assert!(text.contains(old), "{file} lacks {old:?}");
        Ok(fs::write(path, text.replace(old, new))?)
    }

    pub(super) fn enable(&self, overlay: &str) -> Result<(), Failed> {
        self.edit("kustomization.yaml", &format!("  # - {overlay}\n"), &format!("  - {overlay}\n"))
    }

    pub(super) fn disable(&self, overlay: &str) -> Result<(), Failed> {
        self.edit("kustomization.yaml", &format!("  - {overlay}\n"), &format!("  # - {overlay}\n"))
    }

    /// Runs the first block of commands on the page that has this text.
    pub(super) async fn follow(&mut self, text: &str) -> Result<String, Failed> {
        self.run(&commands(text)?).await
    }

    /// Runs a script that must succeed, and returns all its output.
    pub(super) async fn run(&mut self, script: &str) -> Result<String, Failed> {
        self.expect(0, script).await
    }

    /// Runs a script that must succeed twice, and returns its second output.
    pub(super) async fn run_twice(&mut self, script: &str) -> Result<String, Failed> {
        self.run(script).await?;
        self.run(script).await
    }

    /// Runs a script while the kubelet works. Checks its exit status, and returns all its output.
    pub(super) async fn expect(&mut self, status: i32, script: &str) -> Result<String, Failed> {
        let path = self.data.join("script.log");
        let log = File::create(&path)?;
        let mut shell = self.plane.shell(script).stdout(log.try_clone()?).stderr(log).start()?;
        let ended = until("the script ends", async || {
            tokio::time::sleep(SYNC_INTERVAL).await;
            self.kubelet.sync().await?;
            Ok(shell.try_wait()?)
        });
        let ended = ended.await;
        let output = fs::read_to_string(path)?;
        if let Ok(command) = fs::read_to_string(self.data.join("unread")) {
            return Err(format!("this command leaves its input unread: {command}").into());
        }
        match ended {
            Ok(ended) if ended.code() == Some(status) => Ok(output),
            _ => Err(format!("{script}\n{ended:?}\n{output}\n{}", self.kubelet.logs()).into()),
        }
    }

    /// Calls a port of the Service `indelible` by that name, as soon as it has a ready pod.
    pub(super) async fn call(
        &mut self,
        port: u16,
        request: &str,
        secret: &str,
        body: &str,
    ) -> Result<Answer, Failed> {
        let service = get("services/indelible")?.ok_or("no such Service")?;
        let address = until("a gateway is ready", async || {
            self.kubelet.sync().await?;
            Ok(self.kubelet.endpoint(&service, port))
        });
        let address = address.await.map_err(|it| format!("{it:?}\n{}", self.kubelet.logs()))?;
        let host = format!("Host: indelible:{port}");
        Http::new(address).with(&host).bearer(secret).fetch(request, body)
    }

    /// Appends a line through the API, and returns all lines.
    pub(super) async fn send(&mut self, line: &str) -> Result<String, Failed> {
        let secrets = read("secrets", "indelible-tokens")?.ok_or("no such Secret")?;
        let token = secrets["tokens"].split(' ').nth(1).ok_or("no token")?;
        let sent = self.call(7081, "POST /v1/lines", token, line).await?;
        assert!(sent.status < 300, "{}\n{}", sent.body, self.kubelet.logs());
        Ok(self.call(7081, "GET /v1/lines?from=0", token, "").await?.body)
    }
}
