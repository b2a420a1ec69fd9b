//! Runs the manual's recipes for systemd under TLS, with a stand-in for `systemctl`.
//!
//! `deployment` follows the manual in order. This file repeats single recipes, and makes mistakes.

pub(super) mod deployment;
mod machine;
pub(super) mod manual;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use libtest_mimic::Failed;

use super::image::{ROOT, set_mode};
use super::network::Hosts;
use super::{Scenario, id_in};
use crate::support::need::Need;
use crate::support::{PROGRAM, Run, exit};
use machine::Machine;
use manual::{DEPLOY, LOCKS, RECOVERY, RUNNING, block, commands};

pub(super) const NAME: &str = "systemd::the_recipes_work_as_printed";

/// The flags with which root reaches the cluster as a client.
const CLIENT: &str = "-f /etc/indelible/cluster.toml --certs certs/client-ann";

/// Returns what a scenario needs beside network namespaces.
pub(super) fn needs(name: &str) -> Vec<Need> {
    const NEEDS: &[Need] = &[
        Need::Container,
        Need::Program("useradd"),
        Need::Program("runuser"),
        Need::Program("systemd-analyze"),
        Need::Program("curl"),
        Need::Program("openssl"),
    ];
    match name {
        NAME | deployment::NAME => NEEDS.to_vec(),
        _ => Vec::new(),
    }
}

pub(super) fn play(name: &str, data: &Path) -> Option<Scenario> {
    let data = data.to_owned();
    match name {
        NAME => Some(Box::pin(async move { recipes(&data.join("work")).await })),
        deployment::NAME => Some(Box::pin(async move { deployment::run(&data).await })),
        _ => None,
    }
}

/// Makes a directory look like a clone of the repository after `make`.
fn link_repository(directory: &Path) -> Result<(), Failed> {
    fs::create_dir_all(directory.join("target/release"))?;
    symlink(*PROGRAM, directory.join("target/release/indelible"))?;
    Ok(symlink(Path::new(ROOT).join("packaging"), directory.join("packaging"))?)
}

/// Installs a cluster of three members, and prepares each further host as a spare machine.
fn set_up(hosts: &Hosts, work: &Path) -> Result<Vec<Machine>, Failed> {
    link_repository(work)?;
    set_mode(work, 0o700)?;
    fs::write(work.join("room.toml"), cluster_file("room", |_| String::new()))?;
    let named = |id| format!("tls_name = \"node-{id}.room\"\n");
    fs::write(work.join("room2.toml"), cluster_file("room2", named))?;
    let boot = |(id, place)| Machine::boot(id, &place, work);
    let machines: Vec<_> = (0..).zip(hosts.places()).map(boot).collect::<Result<_, _>>()?;

    machines[0].run(
        "mkdir setup; ln -sr target/release/indelible packaging/*.service setup
         setup/indelible certs make -f room.toml
         setup/indelible certs client ann ops
         setup/indelible certs node 3
         ln -s certs/* .",
    )?;
    for machine in &machines {
        install(machine)?;
    }
    Ok(machines)
}

async fn recipes(work: &Path) -> Result<(), Failed> {
    let hosts = Hosts::make(4)?;
    let machines = set_up(&hosts, work)?;
    let first_id = pin(&machines[..3])?;
    say(&machines[0], "first").await?;
    changes_nothing(&machines[0], &INSTALLATION.map(|text| block(DEPLOY, text)).concat())?;
    other_id(&machines, &first_id)?;
    log_level(&machines[2]).await?;
    folders(&machines[0]).await?;
    nightly_backup(&machines[0])?;
    one_job(&machines[0], &machines[1]).await?;
    membership(&machines).await?;
    restore(&machines, &first_id).await?;
    other_disk(&machines[1]).await?;
    empty_stores(&machines[..3]).await
}

fn cluster_file(name: &str, more: fn(u16) -> String) -> String {
    let node =
        |id| format!("[[node]]\nid = {id}\naddress = \"10.0.0.{}:7000\"\n{}", id + 1, more(id));
    let nodes: String = (0..3).map(node).collect();
    format!("cluster = \"{name}\"\nservice = \"all\"\n[tls]\nadmins = [\"ops\"]\n{nodes}")
}

/// Identifies the blocks that set up a member. The last one creates the store and starts the node.
const INSTALLATION: [&str; 5] =
    ["export ID=", "useradd", "install -D", "Type=oneshot", "indelible format"];

/// Sets a machine up, and starts its member if that is one of the first three.
fn install(machine: &Machine) -> Result<(), Failed> {
    let [setup @ .., start] = INSTALLATION.map(|text| block(DEPLOY, text));
    let start = if machine.id < 3 { start } else { "" };
    machine.run_as_member(&(setup.concat() + start)).map(drop)
}

fn pin_commands() -> String {
    variables() + block(DEPLOY, "--with-id")
}

/// Pins the id on each machine, and returns it. Fails if a cluster file then has any other.
fn pin(machines: &[Machine]) -> Result<String, Failed> {
    let steps = pin_commands();
    for machine in machines {
        machine.run(&steps)?;
        changes_nothing(machine, &steps)?;
    }
    let status = machines[0].run(&format!("indelible status {CLIENT}"))?;
    let id = id_in(&status)?;
    for machine in machines {
        let pinned = machine.run("grep cluster_id /etc/indelible/cluster.toml")?;
        assert_eq!(pinned, format!("cluster_id = \"{id}\"\n"));
    }
    Ok(id.to_owned())
}

/// Pastes commands, and fails if that moves or creates a store, or changes the cluster file.
fn changes_nothing(machine: &Machine, steps: &str) -> Result<(), Failed> {
    let state = "cat /etc/indelible/cluster.toml
        shopt -s globstar nullglob; cksum /var/lib/indelible/**/identity /srv/**/identity";
    let before = machine.run(state)?;
    let said = machine.paste(steps)?;
    assert_eq!(machine.run(state)?, before, "{steps}\n{said}");
    Ok(())
}

/// Gives the spare machine the pin of another cluster. Fails if a recipe ignores or replaces it, or
/// if a member does not name it.
fn other_id(machines: &[Machine], id: &str) -> Result<(), Failed> {
    const NAMED: &str = "is set by `cluster_id` in the cluster file";
    let spare = &machines[3];
    machines[0].run("cp /etc/indelible/cluster.toml pinned.toml")?;
    spare.run(&format!("sed s/{id}/{:032}/ pinned.toml > /etc/indelible/cluster.toml", 1))?;
    changes_nothing(spare, &pin_commands())?;
    spare.shell(&typed(RUNNING, "indelible join 3")).run()?.prints(1, NAMED)?;
    assert_eq!(spare.paste("systemctl start indelible-backup; ls /var/backups/indelible")?, "");
    let replace = "indelible replace 1 --store /srv/1 --address 10.0.0.4:7000 --certs certs/node-1";
    spare.run(&format!("{}; interrupt '{NAMED}' {replace}", variables()))?;
    spare.run("cat pinned.toml > /etc/indelible/cluster.toml").map(drop)
}

async fn say(machine: &Machine, line: &str) -> Result<(), Failed> {
    machine.wait(&format!("echo {line} | indelible chat {CLIENT} --tail 0")).await
}

/// Fails if the journal lacks a node's recovery, or if the unit overrides the operator's log level.
async fn log_level(machine: &Machine) -> Result<(), Failed> {
    machine.logs("recovered").await?;
    machine.run_as_member(
        "systemctl stop indelible@0; rm /run/indelible@0.journal
         echo INDELIBLE_LOG=warn >> /etc/default/indelible; systemctl start indelible@0",
    )?;
    machine.wait(&follows(machine.id)).await?;
    machine.run("! grep recovered /run/*.journal").map(drop)
}

/// Fails if the sandbox forbids the log file, if a warning or an error has no priority, if the store
/// moves with the variable, or if the disk is blamed for a sandbox or an owner.
async fn folders(machine: &Machine) -> Result<(), Failed> {
    machine.run("echo INDELIBLE_STORE=/srv/disk/0 >> /etc/default/indelible")?;
    machine.run(&commands(RUNNING, "INDELIBLE_LOG_FILE"))?;
    machine.logs("^<4>.* INDELIBLE_STORE=/srv/disk/0 is ignored").await?;
    machine.wait("grep 'ann: first' /var/log/indelible/room.log").await?;

    machine.run(
        "systemctl stop indelible@0
         mv /var/lib/indelible/0 /srv/disk/0
         ln -s /srv/disk/0 /var/lib/indelible/0
         systemctl start indelible@0",
    )?;
    machine.logs("^<3>indelible: .* add ReadWritePaths=/srv/disk/0 ").await?;
    machine.run("rm /var/lib/indelible/0; mv /srv/disk/0 /var/lib/indelible")?;
    for change in ["chown root 0/lock", "chown root 0/log/db", "chown -R root 0; chmod 700 0"] {
        let start = format!(
            "{}; cd /var/lib/indelible; {change}
             runuser -u indelible -- indelible node --id 0 --store /var/lib/indelible/0",
            variables()
        );
        machine.shell(&start).run()?.fails(exit::DISK, "is owned by user 0, but this process")?;
        machine.run("chown -R indelible /var/lib/indelible/0")?;
    }

    machine.run("systemctl start indelible@0")?;
    say(machine, "back").await?;
    machine.wait("grep 'ann: back' /var/log/indelible/room.log").await
}

/// Moves the store of member 1, which has `--replace-lost`. Fails if the store moves, or the node
/// runs, while the disk is not mounted, or if a node without a log file needs that folder.
async fn other_disk(machine: &Machine) -> Result<(), Failed> {
    const MOUNT: &str = "mkdir -p /srv/device; mount --bind /srv/device /srv/disk";
    let steps = commands(RUNNING, "disk.conf");
    changes_nothing(machine, &steps)?;
    machine.run_as_member(&format!("{MOUNT}{steps}"))?;
    changes_nothing(machine, &steps)?;
    machine.run("systemctl stop indelible@1; umount /srv/disk; systemctl start indelible@1")?;
    machine.logs("^mount: /srv/disk/indelible").await?;
    machine.run(&format!("{MOUNT}; systemctl restart indelible@1"))?;
    say(machine, "moved").await?;
    machine.wait("grep -rq moved /srv/disk/indelible/1").await?;
    assert!(!machine.run("cat /etc/systemd/system/indelible@.service")?.contains("LogsDirectory="));
    machine.run("[ ! -e /var/lib/indelible/1 ]").map(drop)
}

/// Installs a unit of the manual, and checks it with the real systemd.
fn add_unit(machine: &Machine, name: &str, text: &str) -> Result<(), Failed> {
    let file = format!("/etc/systemd/system/{name}.service");
    machine.shell(&format!("cat > {file}")).run_with(text)?.success()?;
    assert_eq!(machine.run(&format!("systemd-analyze verify --man=no {file} 2>&1"))?, "");
    Ok(())
}

/// Fails if a second backup of a day has the name of the first, if a failed one is not retried, or
/// if old backups stay although they are of this cluster, or go although they are of another.
fn nightly_backup(machine: &Machine) -> Result<(), Failed> {
    let unit = machine.run("cat /etc/systemd/system/indelible-backup.service")?;
    assert!(unit.contains("\nRestart=on-failure\n"));
    add_unit(machine, "indelible-backup", &unit)?;
    let start = "systemctl start indelible-backup";
    let files = machine.run(&format!("{start}; {start}; ls /var/backups/indelible"))?;
    assert_eq!(files.lines().count(), 2, "{files}");
    let other = format!("20200101T030000.000Z-{:032}.backup", 1);
    let age = format!("cd /var/backups/indelible; touch -d '40 days ago' *.backup {other}");
    let files = machine.run(&format!("{age}; {start}; ls"))?;
    assert!(files.lines().count() == 2 && files.contains(&other), "{files}");

    // At boot, the members may start between the two commands of the unit.
    add_unit(machine, "early", &unit.replace("indelible status", "false"))?;
    assert_eq!(machine.paste("systemctl start early; ls /var/backups/indelible")?, files);
    Ok(())
}

/// Fails if the host without the lock fails, or runs the job although that is over.
async fn one_job(winner: &Machine, loser: &Machine) -> Result<(), Failed> {
    for machine in [winner, loser] {
        machine
            .run("echo 'echo ran >> /run/reports' | install /dev/stdin /usr/local/bin/report")?;
        add_unit(machine, "nightly", block(LOCKS, "Type=oneshot"))?;
    }
    winner.run("systemctl start nightly &> /dev/null &")?;
    winner.wait("grep ran /run/reports").await?;
    loser.run("systemctl start nightly; [ ! -e /run/reports ]")?;
    winner.run("systemctl stop nightly").map(drop)
}

/// Returns the command that gives a shell the unit's variables.
fn variables() -> String {
    commands(RUNNING, "export").lines().take(2).collect()
}

/// Returns the commands of a block, for a shell with the unit's variables.
fn typed(page: &str, text: &str) -> String {
    format!("{}{}", variables(), commands(page, text))
}

/// Returns a script that succeeds if this member follows or leads.
fn follows(id: u16) -> String {
    format!("indelible status {CLIENT} | grep -E '10.0.0.{}:7000 +(follower|leader)'", id + 1)
}

/// Fails if a command lacks the cluster file or a certificate, or leaves files that the unit's user
/// cannot open.
async fn membership(machines: &[Machine]) -> Result<(), Failed> {
    machines[0].wait(&commands(RUNNING, "export")).await?;

    let replace = typed(RECOVERY, "indelible replace 1 --store");
    machines[1].run(&replace)?;
    changes_nothing(
        &machines[1],
        &replace
            .replace("caught up; this node is now a voting member", "resuming with the store in"),
    )?;
    machines[1].wait(&follows(1)).await?;
    machines[1].run("systemctl stop indelible@1; rm -r /var/lib/indelible/1")?;
    machines[1].run(&commands(RECOVERY, "INDELIBLE_REPLACE_LOST"))?;
    machines[1].logs("caught up; this node is now a voting member").await?;

    machines[3].run(&typed(RUNNING, "indelible join 3"))?;
    machines[3].wait(&follows(3)).await?;
    changes_nothing(&machines[3], &typed(RUNNING, "indelible join 3"))
}

/// Fails if the new cluster needs other certificates, if the nightly backup ends with the old one,
/// if the page prints a first slot, or if a leftover pin gets any advice but to remove it.
async fn restore(machines: &[Machine], former_id: &str) -> Result<(), Failed> {
    let first = &machines[0];
    say(first, "last").await?;
    first.run("systemctl start indelible-backup")?;
    first.run("install -m 600 \"$(ls /var/backups/indelible/* | tail -n 1)\" room.backup")?;
    for machine in machines {
        machine.run_as_member("systemctl stop indelible@0")?;
    }
    first.run("rm /var/log/indelible/room.log")?;
    let (preparation, asking) = (typed(RUNNING, "0.former"), typed(RUNNING, "indelible restore -"));
    for machine in &machines[..3] {
        machine.run_as_member(&preparation)?;
        changes_nothing(machine, &preparation)?;
    }
    let advice = first.shell(&asking).run()?.fails(exit::USAGE, "Add --first-slot ")?.err;
    let restoration = asking.replace(" < ", &format!(" {} < ", suggested_flag(&advice)?));
    first.run(&format!("echo INDELIBLE_CLUSTER_ID={former_id} >> /etc/default/indelible"))?;
    for machine in &machines[..3] {
        machine.run_as_member(&restoration)?;
    }
    first.logs("was just restored, [^.]*. Remove [^.]*INDELIBLE_CLUSTER_ID[^.]*$").await?;
    first.run("sed -i /CLUSTER_ID/d /etc/default/indelible; systemctl restart indelible@0")?;
    assert_ne!(pin(&machines[..3])?, former_id);
    first.run("rm -r /var/lib/indelible/0.former")?;
    changes_nothing(first, &format!("{preparation}\n{restoration}"))?;
    first.wait(&format!("indelible chat {CLIENT} --tail 1 < /dev/null | grep 'ann: last'")).await?;
    first.run("systemctl start indelible-backup; grep 'backup: room2,' /run/*.journal").map(drop)
}

/// Returns the `--first-slot` flag that an error of `restore` suggests.
fn suggested_flag(advice: &str) -> Result<String, Failed> {
    let slot = advice.split("Add --first-slot ").nth(1).and_then(|rest| rest.split(' ').next());
    Ok(format!("--first-slot {}", slot.ok_or(advice)?))
}

/// Fails if pinned members that may create their stores found a cluster.
async fn empty_stores(machines: &[Machine]) -> Result<(), Failed> {
    for machine in machines {
        machine
            .run_as_member("systemctl stop indelible@0; rm -rf /{var/lib,srv/disk}/indelible/0")?;
    }
    for machine in machines {
        machine.run("rm /run/*.journal; echo INDELIBLE_INIT=1 >> /etc/default/indelible")?;
        machine.run_as_member("systemctl start indelible@0")?;
    }
    for machine in machines {
        // Member 1 has `--replace-lost`, and waits.
        machine
            .logs("`cluster_id` in the cluster file indicates that the cluster already exists")
            .await?;
        machine.run_as_member(
            "[[ ! -e /var/lib/indelible/0/identity && ! -e /srv/disk/indelible/0/identity ]]",
        )?;
    }
    Ok(())
}
