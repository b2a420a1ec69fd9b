//! Runs the manual's recipes for systemd under TLS, with a stand-in for `systemctl`.

mod machine;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use libtest_mimic::Failed;

use super::image::{ROOT, set_mode};
use super::network::Hosts;
use super::{Scenario, id_in};
use crate::support::need::Need;
use crate::support::{PROGRAM, Run, exit, released};
use machine::{Machine, block, commands};

const RUNNING: &str = include_str!("../../../../../docs/running.md");
const SECURITY: &str = include_str!("../../../../../docs/security.md");
const BACKUP: &str = include_str!("../../../../../docs/backup.md");
const LOCKS: &str = include_str!("../../../../../docs/locks.md");

pub(super) const NAME: &str = "systemd::the_recipes_work_as_printed";

/// The flags with which root reaches the cluster as a client.
const CLIENT: &str = "-f /etc/indelible/cluster.toml --certs certs/client-ann";

/// Returns what a scenario needs beside network namespaces.
pub(super) fn needs(name: &str) -> &'static [Need] {
    const NEEDS: &[Need] = &[
        Need::Container,
        Need::Program("useradd"),
        Need::Program("runuser"),
        Need::Program("systemd-analyze"),
    ];
    if name == NAME { NEEDS } else { &[] }
}

pub(super) fn play(name: &str, data: &Path) -> Option<Scenario> {
    let work = data.join("work");
    (name == NAME).then(|| Box::pin(async move { recipes(&work).await }) as Scenario)
}

async fn recipes(work: &Path) -> Result<(), Failed> {
    let hosts = Hosts::make(4)?;
    fs::create_dir_all(work.join("target/release"))?;
    set_mode(work, 0o700)?;
    symlink(PROGRAM, work.join("target/release/indelible"))?;
    symlink(Path::new(ROOT).join("packaging"), work.join("packaging"))?;
    fs::write(work.join("room.toml"), cluster_file("room", |_| String::new()))?;
    let named = |id| format!("tls_name = \"node-{id}.room\"\n");
    fs::write(work.join("room2.toml"), cluster_file("room2", named))?;
    let boot = |(id, place)| Machine::boot(id, &place, work);
    let machines: Vec<_> = (0..).zip(hosts.places()).map(boot).collect::<Result<_, _>>()?;

    let certs = commands(SECURITY, "certs client ann") + "\nindelible certs node 3 --out certs";
    machines[0].run(&format!("PATH=target/release:$PATH{certs}"))?;
    for machine in &machines {
        install(machine)?;
    }
    let first_id = pin(&machines[..3])?;
    say(&machines[0], "first").await?;
    folders(&machines[0]).await?;
    nightly_backup(&machines[0])?;
    one_job(&machines[0], &machines[1]).await?;
    membership(&machines).await?;
    restore(&machines).await?;
    assert_ne!(pin(&machines[..3])?, first_id);
    downgrade(&machines[2]).await?;
    empty_stores(&machines[..3]).await
}

fn cluster_file(name: &str, more: fn(u16) -> String) -> String {
    let node =
        |id| format!("[[node]]\nid = {id}\naddress = \"10.0.0.{}:7000\"\n{}", id + 1, more(id));
    let nodes: String = (0..3).map(node).collect();
    format!("cluster = \"{name}\"\nservice = \"all\"\n[tls]\nadmins = [\"ops\"]\n{nodes}")
}

/// Sets a machine up, and starts its member if that is one of the first three.
fn install(machine: &Machine) -> Result<(), Failed> {
    let steps = commands(RUNNING, "useradd --system --home-dir");
    let (setup, creation) = steps.split_at(steps.find("runuser").ok_or("no `format`")?);
    machine.run(setup)?;
    machine.run_as_member(&commands(SECURITY, "/etc/indelible/certs"))?;
    machine.run(&commands(BACKUP, "/var/backups/indelible"))?;
    if machine.id < 3 {
        machine.run_as_member(creation)?;
    }
    Ok(())
}

/// Pins the id on each machine, and returns it. Fails if a unit's settings then have any other.
fn pin(machines: &[Machine]) -> Result<String, Failed> {
    let steps = format!("{}{}", variables(), commands(RUNNING, "INDELIBLE_CLUSTER_ID=$id"));
    for machine in machines {
        machine.run(&steps)?;
    }
    let status = machines[0].run(&format!("indelible status {CLIENT}"))?;
    let id = id_in(&status)?;
    for machine in machines {
        let pinned = machine.run("grep CLUSTER_ID /etc/default/indelible")?;
        assert_eq!(pinned, format!("INDELIBLE_CLUSTER_ID={id}\n"));
    }
    Ok(id.to_owned())
}

async fn say(machine: &Machine, line: &str) -> Result<(), Failed> {
    machine.wait(&format!("echo {line} | indelible chat {CLIENT} --tail 0")).await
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
        machine.shell(&start).run()?.fails(exit::DISK, "belongs to user 0, and this process")?;
        machine.run("chown -R indelible /var/lib/indelible/0")?;
    }

    machine.run(&commands(RUNNING, "/etc/fstab"))?;
    say(machine, "moved").await?;
    machine.wait("grep 'ann: moved' /var/log/indelible/room.log").await?;
    machine.run("grep -rq moved /srv/disk/indelible/0").map(drop)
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
    let unit = block(BACKUP, "Type=oneshot");
    assert!(unit.contains("\nRestart=on-failure\n"));
    add_unit(machine, "indelible-backup", unit)?;
    let start = "systemctl start indelible-backup";
    let files = machine.run(&format!("{start}; {start}; ls /var/backups/indelible"))?;
    assert_eq!(files.lines().count(), 2, "{files}");
    let other = format!("20200101T030000.000Z-{:032}.backup", 1);
    let age = format!("cd /var/backups/indelible; touch -d '40 days ago' *.backup {other}");
    let files = machine.run(&format!("{age}; {start}; ls"))?;
    assert!(files.lines().count() == 2 && files.contains(&other), "{files}");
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

/// Returns a script that succeeds if this member follows or leads.
fn follows(id: u16) -> String {
    format!("indelible status {CLIENT} | grep -E '10.0.0.{}:7000 +(follower|leader)'", id + 1)
}

/// Fails if a command lacks the cluster file or a certificate, or leaves files that the unit's user
/// cannot open.
async fn membership(machines: &[Machine]) -> Result<(), Failed> {
    let typed = |text| format!("{}{}", variables(), commands(RUNNING, text));
    machines[0].wait(&commands(RUNNING, "export")).await?;

    machines[1].run(&typed("indelible replace 1 --store"))?;
    machines[1].wait(&follows(1)).await?;
    machines[1].run("systemctl stop indelible@1; rm -r /var/lib/indelible/1")?;
    machines[1].run(&commands(RUNNING, "INDELIBLE_REPLACE_LOST"))?;
    machines[1].logs("this member votes from now on").await?;

    machines[3].run(&typed("indelible join 3"))?;
    machines[3].wait(&follows(3)).await
}

/// Fails if the new cluster needs other certificates, or if the nightly backup ends with the old one.
async fn restore(machines: &[Machine]) -> Result<(), Failed> {
    let first = &machines[0];
    say(first, "last").await?;
    first.run("systemctl start indelible-backup")?;
    first.run("install -m 600 \"$(ls /var/backups/indelible/* | tail -n 1)\" room.backup")?;
    for machine in machines {
        machine.run_as_member("systemctl stop indelible@0")?;
    }
    let steps = format!("{}{}", variables(), commands(RUNNING, "indelible restore -"));
    let (preparation, restoration) = steps.split_at(steps.find("runuser").ok_or("no `restore`")?);
    first.run(&format!("{preparation}\nrm /var/log/indelible/room.log"))?;
    let restoration = format!("{}\n{restoration}", variables());
    let mut asking = first.shell(&restoration.replace("--first-slot 70000002", ""));
    let advice = asking.run()?.fails(exit::USAGE, "Add --first-slot ")?.err;
    let slot = advice.split("Add --first-slot ").nth(1).and_then(|rest| rest.split(' ').next());
    let slot = slot.ok_or("no suggestion")?;
    first.run(&restoration.replace("70000002", slot))?;
    for machine in &machines[1..3] {
        machine.run_as_member(&steps.replace("70000002", slot))?;
    }
    first.wait(&format!("indelible chat {CLIENT} --tail 1 < /dev/null | grep 'ann: last'")).await?;
    first.run("systemctl start indelible-backup; grep 'backup: room2,' /run/*.journal").map(drop)
}

/// Fails if release 0.5.0 refuses the way in which the id is pinned.
async fn downgrade(machine: &Machine) -> Result<(), Failed> {
    let release = released::release("0.5.0");
    if !release.is_built() {
        return Ok(());
    }
    let install = |program| format!("install -m 755 {program} /usr/bin/indelible");
    machine
        .run_as_member(&format!("{}; systemctl restart indelible@0", install(release.program)))?;
    machine.wait(&format!("{} | grep -F 0.5.0", follows(machine.id))).await?;
    machine.run(&install(PROGRAM)).map(drop)
}

/// Fails if pinned members that may create their stores found a cluster.
async fn empty_stores(machines: &[Machine]) -> Result<(), Failed> {
    for machine in machines {
        machine.run_as_member("systemctl stop indelible@0; rm -r /var/lib/indelible/0")?;
    }
    for machine in machines {
        machine.run("rm /run/*.journal; echo INDELIBLE_INIT=1 >> /etc/default/indelible")?;
        machine.run_as_member("systemctl start indelible@0")?;
    }
    for machine in machines {
        // Member 1 has `--replace-lost`, and waits.
        machine.logs(r"says that the cluster exists\|the store is not replaced yet").await?;
        machine.run_as_member("[ ! -e /var/lib/indelible/0/identity ]")?;
    }
    Ok(())
}
