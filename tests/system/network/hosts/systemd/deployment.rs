//! Follows `docs/deploy.md` from top to bottom, and then the recovery procedures on that cluster.
//!
//! Each machine has only the files that the manual copies to it. No systemd runs: the stand-in for
//! `systemctl` runs each unit's own command with its user and environment.

use std::fs;
use std::path::Path;

use libtest_mimic::Failed;

use super::machine::Machine;
use super::manual::{BACKUP, DEPLOY, RECOVERY, RUNNING, block, blocks, section, steps};
use super::{link_repository, suggested_flag, variables};
use crate::network::hosts::image::set_mode;
use crate::network::hosts::network::Hosts;

pub(in crate::network::hosts) const NAME: &str =
    "systemd::deployed_cluster_survives_replacement_and_restore";

/// The value that the page writes.
const VALUE: &str = "blue";

/// Fails if a step needs a file, variable or permission that no earlier step has provided.
pub(super) async fn run(data: &Path) -> Result<(), Failed> {
    let hosts = Hosts::make(5)?;
    let boot = |host: u16| {
        let home = data.join(format!("home-{host}"));
        fs::create_dir(&home)?;
        set_mode(&home, 0o700)?;
        Machine::boot(host, &hosts.places()[usize::from(host)], &home)
    };
    let mut site = Site { workstation: boot(4)?, members: [boot(0)?, boot(1)?, boot(2)?] };
    link_repository(&data.join("home-4"))?;

    let output = site.follow(DEPLOY, &site.members)?;
    assert_eq!(output.matches(VALUE).count(), 3, "{output}");
    assert!(output.contains(".backup: room (all), all below slot"), "{output}");
    let first_id = site.pinned_id()?;
    for member in &site.members {
        assert_eq!(member.run("ls -A; find /etc -name ca.key")?, "", "secrets were left behind");
    }

    // Dropping the old machine kills all of its processes.
    site.members[1] = boot(3)?;
    site.members[1].id = 1;
    site.replace_machine().await?;
    assert_eq!(site.pinned_id()?, first_id);

    site.delete_key().await?;
    site.restore()?;
    site.check_value().await?;
    assert_ne!(site.pinned_id()?, first_id);

    site.delete_key().await?;
    site.recover_key()?;
    site.check_value().await
}

struct Site {
    workstation: Machine,
    members: [Machine; 3],
}

impl Site {
    /// Runs every block of commands where its first line says, and returns the output.
    fn follow(&self, text: &str, members: &[Machine]) -> Result<String, Failed> {
        let mut output = String::new();
        for block in blocks(text).filter(|block| !block.starts_with("text\n")) {
            let parts = block.strip_prefix("sh\n# On ").and_then(|rest| rest.split_once('\n'));
            let (machines, script) = match parts {
                Some(("the workstation", script)) => {
                    (std::slice::from_ref(&self.workstation), script)
                }
                Some(("the first member", script)) => (&members[..1], script),
                Some(("each member", script)) => (members, script),
                _ => return Err(format!("this block names no machine: {block}").into()),
            };
            for machine in machines {
                let script = script.replace("export ID=0", &format!("export ID={}", machine.id));
                output += &machine.run_in_session(&script)?;
            }
        }
        Ok(output)
    }

    /// Returns the `cluster_id` line. Fails unless every machine has the same one.
    fn pinned_id(&self) -> Result<String, Failed> {
        let pinned = self.workstation.run_in_session("grep ^cluster_id room.toml")?;
        for member in &self.members {
            assert_eq!(member.run("grep ^cluster_id /etc/indelible/cluster.toml")?, pinned);
        }
        Ok(pinned)
    }

    /// Waits until every gateway returns the value.
    async fn check_value(&self) -> Result<(), Failed> {
        for member in &self.members {
            member.wait(&format!("{} | grep -F '{VALUE}'", read_command())).await?;
        }
        Ok(())
    }

    async fn delete_key(&self) -> Result<(), Failed> {
        self.members[0].run(&format!("{} -X DELETE", read_command()))?;
        self.members[0].wait(&format!("{} --no-fail | grep no_key", read_command())).await
    }

    /// Fails if any machine keeps the old address, or if the new member does not vote after a
    /// restart.
    async fn replace_machine(&self) -> Result<(), Failed> {
        let [copy, replace, update] = steps(RECOVERY, "A lost machine");
        let [_, new, third] = &self.members;
        let follow = |heading| self.follow(section(DEPLOY, heading), std::slice::from_ref(new));
        self.workstation.run_in_session(&copy)?;
        follow("Install Indelible")?;
        new.run_in_session(&replace)?;
        self.workstation.run_in_session(&update)?;
        follow("Start the gateways")?;
        follow("Schedule backups")?;
        for member in &self.members {
            member.run("grep -F 10.0.0.4:7000 /etc/indelible/cluster.toml")?;
        }

        // Without the third member, every read needs the new one.
        third.run("systemctl stop indelible@2")?;
        new.run("systemctl restart indelible@1")?;
        self.check_value().await?;
        third.run("systemctl start indelible@2").map(drop)
    }

    /// Fails if the restored cluster rejects a certificate, or if an old store is overwritten.
    fn restore(&self) -> Result<(), Failed> {
        let steps = steps::<6>(RUNNING, "A restore with systemd");
        let [file, copy, stop, set_aside, restore, resume] =
            steps.map(|step| step.replace("10.0.0.2", "10.0.0.4"));
        let on_members = |script: &str| {
            let script = format!("{}\n{script}", variables());
            self.members.iter().try_for_each(|member| member.run_as_member(&script).map(drop))
        };
        self.workstation.run_in_session(&format!("echo '{file}' > room2.toml\n{copy}"))?;
        on_members(&stop)?;
        on_members(&set_aside)?;
        let flag = suggested_flag(&self.members[0].paste(&(variables() + &restore))?)?;
        on_members(&restore.replace(" < ", &format!(" {flag} < ")))?;
        self.follow(section(DEPLOY, "Pin the cluster ID"), &self.members)?;
        on_members(&resume)?;
        on_members("grep 'backup: room2,' /run/*.journal; ls /var/lib/indelible/0.former/identity")
    }

    /// Fails if a temporary cluster cannot serve the key, or the real one rejects the write.
    fn recover_key(&self) -> Result<(), Failed> {
        let [file, restore, read, write] = steps(BACKUP, "Recover deleted keys");
        let run = |script: &str| self.workstation.run_in_session(script);
        let restore = restore.trim();
        let advice = run(&format!("echo '{file}' > scratch.toml; ! {restore} 2>&1"))?;
        run(&format!("{restore} {}", suggested_flag(&advice)?))?;
        run(&read)?;
        run(&write).map(drop)
    }
}

fn read_command() -> &'static str {
    block(DEPLOY, r"-w '\n'").trim_end()
}
