//! Pastes the commands of "Run on three machines" in `docs/running.md` into three hosts.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use libtest_mimic::Failed;

use super::Scenario;
use super::network::Hosts;
use super::systemd::manual::{RUNNING, steps};
use crate::support::http::Http;
use crate::support::{Run, command, entries, exit, until};

pub(super) const NAME: &str = "trial::the_recipe_for_three_machines_admits_no_stranger";

/// A stand-in for ssh, which runs the command in the home directory of the named host.
const SSH: &str = r#"ssh() { (cd "../$1" && "${@:2}"); }"#;

pub(super) fn play(name: &str, data: &Path) -> Option<Scenario> {
    (name == NAME).then(|| Box::pin(recipe(data.to_owned())) as Scenario)
}

/// A host and the home directory of its user.
struct Machine {
    enter: Vec<String>,
    home: PathBuf,
}

impl Machine {
    fn shell(&self, script: &str) -> Command {
        let mut shell = command(&self.enter[0], "");
        shell.args(&self.enter[1..]).args(["bash", "-e", "-o", "pipefail", "-c"]);
        shell.arg(format!("{SSH}\n{script}")).current_dir(&self.home);
        shell.env("INDELIBLE_BALLAST", "0");
        shell
    }
}

/// Fails if a step needs a flag or a file that the page omits, if the CA's key or another node's key
/// leaves the first machine, if other machines cannot open the web UI at the address that it prints,
/// or if a host without a certificate gets any data.
async fn recipe(data: PathBuf) -> Result<(), Failed> {
    let [file, prepare, start, check, web] = steps(RUNNING, "Run on three machines");
    let hosts = Hosts::make(4)?;
    let mut machines = Vec::new();
    for place in hosts.places() {
        let home = data.join(place.address.split(':').next().ok_or("no host")?);
        fs::create_dir(&home)?;
        machines.push(Machine { enter: place.enter, home });
    }
    let (stranger, members) = machines.split_last().ok_or("no machines")?;
    fs::create_dir(members[0].home.join("trial"))?;
    fs::write(members[0].home.join("trial/cluster.toml"), &file)?;
    members[0].shell(&prepare).run()?.success()?;
    for (id, member) in members.iter().enumerate().skip(1) {
        let certs = member.home.join("trial/certs");
        let mut copied = entries(&certs)?;
        copied.sort();
        assert_eq!(copied, [certs.join("client-ann"), certs.join(format!("node-{id}"))]);
    }

    let mut nodes = Vec::new();
    for (id, member) in members.iter().enumerate() {
        let start = start.trim().replace("--id 0", &format!("--id {id}"));
        let log = File::create(member.home.join("log"))?;
        nodes.push(member.shell(&format!("exec {start}")).stderr(log).start()?);
    }
    let is_encrypted = async || {
        let status = members[0].shell("indelible status -f trial").run()?;
        Ok(status.status == 0 && status.out.contains("links: 6 of 6 encrypted"))
    };
    until("all links are encrypted", is_encrypted).await?;
    let is_command = |line: &&str| line.contains("indelible ");
    let check: Vec<_> = check.lines().filter(is_command).collect();
    for member in members {
        member.shell(&check.join("\n")).run()?.prints(0, " ann: hello\n")?;
    }
    members[1].shell("indelible kv put -f trial password hunter2").run()?.success()?;

    let [code, _, gateway, shown] = web.trim().lines().collect::<Vec<_>>()[..] else {
        return Err(format!("unexpected steps: {web}").into());
    };
    let log = data.join("web.log");
    let mut gateway = members[0].shell(&format!("{code}\nexec {gateway}"));
    nodes.push(gateway.stdout(File::create(&log)?).start()?);
    until(shown, async || Ok(fs::read_to_string(&log)?.contains(&format!("{shown}\n")))).await?;
    let page = Http::new("10.0.0.1:7080");
    until("the web UI is ready", async || Ok(page.is_ok("/readyz"))).await?;

    let flags = "--replicas 10.0.0.1:7000,10.0.0.2:7000,10.0.0.3:7000 --cluster-name trial \
                 --service all";
    for line in ["kv get password", "kv put password changed", "chat", "backup --to all.backup"] {
        let refused = stranger.shell(&format!("indelible {line} {flags}")).run()?;
        assert_eq!(refused.fails(exit::CONFIG, "requires TLS")?.out, "", "{line}");
    }
    assert_eq!(entries(&stranger.home)?, Vec::<PathBuf>::new());
    let stored = members[2].shell("indelible kv get -f trial password").run()?.success()?;
    assert_eq!(stored.trim_end(), "hunter2");

    drop(nodes);
    let [discard] = steps(RUNNING, "Discard the trial");
    for member in members {
        member.shell(&discard).run()?.success()?;
        assert_eq!(entries(&member.home)?, [member.home.join("log")]);
    }
    Ok(())
}
