//! Tests with stores of earlier releases: this version opens them, reads their content, and
//! continues to write to them.
//!
//! The archive `tests/released/COMMIT/stores.tar.xz` holds clusters as the program of that commit
//! left them, and the output of that program. Each cluster has three members.
//!
//! | commit | clusters |
//! |---|---|
//! | `ceb705f`, release 0.1.0 | a room, a lock and a poll cluster |
//! | `8bf83cb`, the first with the tail | a room whose nodes were killed, with commits in the tails |
//! | `2b1fd2b`, release 0.2.0 | all three kinds; a room killed after a reconfiguration, and its backup |
//!
//! The tests fail if a record, a tail, a snapshot, an identity or a backup has a new layout under
//! the same version, or if the state of a service has an additional field.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::RwLockReadGuard;
use std::time::{Duration, Instant};

use indelible::cluster::Cluster;
use indelible::local::ports::Ports;
use libtest_mimic::{Failed, Trial};

use crate::history::PROGRAM;
use crate::need::{self, Need};
use crate::{run, scale};

pub(crate) fn trials() -> Vec<Trial> {
    let xz = &[Need::Program("xz")];
    let reader = &[Need::Program("xz"), Need::Root];
    let network = &[Need::Program("xz"), Need::Program("nsenter"), Need::Root, Need::Network];
    let mut trials = vec![
        need::trial("released::a_killed_room_goes_on", xz, || room(WITH_TAILS)),
        need::trial("released::a_reconfigured_room_goes_on", network, reconfigured),
        need::trial("released::a_backup_is_restored", xz, backup),
        Trial::test("released::all_flags_exist", flags),
    ];
    for commit in [RELEASE_0_1, RELEASE_0_2] {
        let name = |test| format!("released::{commit}::{test}");
        trials.extend([
            need::trial(&name("a_room_goes_on"), xz, move || room(commit)),
            need::trial(&name("locks_go_on"), xz, move || locks(commit)),
            need::trial(&name("polls_go_on"), xz, move || polls(commit)),
            need::trial(&name("looking_changes_nothing"), reader, move || looking(commit)),
        ]);
    }
    trials
}

/// The commit of release 0.1.0.
const RELEASE_0_1: &str = "ceb705f";

/// The first commit that writes the newest commits to the tail.
const WITH_TAILS: &str = "8bf83cb";

/// The commit of release 0.2.0.
const RELEASE_0_2: &str = "2b1fd2b";

const PATIENCE: Duration = Duration::from_secs(60);

fn room(commit: &str) -> Result<(), Failed> {
    let mut site = Site::unpack(commit, "room")?;
    site.continues_room()?;
    site.stop_and_audit()
}

/// Node 3 has joined and node 0 was removed. All lines and all lists of members are in the tails.
fn reconfigured() -> Result<(), Failed> {
    let mut site = Site::unpack(RELEASE_0_2, "moved")?;
    site.use_recorded_addresses()?;
    site.continues_room()?;
    let members = site.says("members", &[])?;
    assert!(members.ends_with("configuration 3, from slot 43 on\n"), "{members}");
    site.stop_and_audit()
}

fn backup() -> Result<(), Failed> {
    let mut site = Site::unpack(RELEASE_0_2, "moved")?;
    let backup = site.folder.path().join("moved.backup");
    let checked = text(&site.indelible("backup", &["--check"]).arg(&backup).output()?)?;
    assert!(checked.contains("moved (chat), all below slot 83, 80 entries"), "{checked}");
    site.stores().iter().try_for_each(fs::remove_dir_all)?;
    let addresses = [0, 1, 2].map(|at| format!("127.0.0.1:{}", site.ports.port(at)));
    Cluster::from_addresses("restored", &addresses)?.write(&site.cluster())?;
    site.ids = vec![0, 1, 2];
    for (id, store) in site.ids.iter().zip(site.stores()) {
        let mut restore = site.indelible("restore", &[&format!("--id={id}"), "--ballast=0"]);
        restore.arg(&backup).arg("-f").arg(site.cluster()).arg("--store").arg(store);
        text(&restore.output()?)?;
    }
    site.continues_room()?;
    site.stop_and_audit()
}

/// Each line of `flags.txt` is a command, with or without one of its flags. Fails if the command is
/// gone, or if its help no longer lists the flag.
fn flags() -> Result<(), Failed> {
    let mut commands: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for line in include_str!("../released/2b1fd2b/flags.txt").lines() {
        let (command, flag) = line.split_at(line.find("--").unwrap_or(line.len()));
        commands.entry(command.trim()).or_default().extend(flag.split_whitespace());
    }
    assert!(commands.len() > 40, "{commands:?}");
    for (command, mut flags) in commands {
        let mut program = Command::new(PROGRAM);
        let help = text(&program.args(command.split_whitespace()).arg("--help").output()?)?;
        // `lock` would take a removed subcommand for the name of a lock.
        assert!(help.contains(&format!("Usage: indelible {command}")), "{command}: {help}");
        // Descriptions name flags, too, but are indented further.
        let heads = help.lines().filter(|it| it.starts_with("  -") || it.starts_with("      --"));
        let listed: Vec<&str> = heads.flat_map(|head| head.split([' ', '['])).collect();
        flags.retain(|flag| !listed.contains(flag));
        assert!(flags.is_empty(), "`indelible {command}` lacks {flags:?}");
    }
    Ok(())
}

fn locks(commit: &str) -> Result<(), Failed> {
    let mut site = Site::unpack(commit, "vault")?;
    site.start()?;
    assert_eq!(site.says("ls", &[])?, site.printed("vault.ls")?);
    let holder = |text: &str| text.split("its session has").next().map(str::to_owned);
    assert_eq!(holder(&site.says("show", &["keep"])?), holder(&site.printed("vault.show")?));
    assert_eq!(site.says("lock", &["another", "--", "echo", "held"])?, "held\n");
    site.stop_and_audit()
}

fn polls(commit: &str) -> Result<(), Failed> {
    let mut site = Site::unpack(commit, "hall")?;
    site.start()?;
    assert_eq!(site.says("poll", &["show", "1"])?, site.printed("hall.show")?);
    let opened = site.says("poll", &["open", "Once more?"])?;
    assert_eq!(opened, "poll 3: 0 are asked\n");
    site.stop_and_audit()
}

/// Reading commands must not change a store, and must work without the right to write.
///
/// Fails if a log is opened in place, if an archive on disk is updated from its log, or if the lock
/// file is opened for writing.
fn looking(commit: &str) -> Result<(), Failed> {
    let site = Site::unpack(commit, "room")?;
    let before = site.contents()?;
    let stores = site.stores();
    let look = || -> Result<(), Failed> {
        for flags in [&[][..], &["--entries"], &["--held"], &["--json"]] {
            text(&site.indelible("inspect", flags).arg(&stores[1]).output()?)?;
        }
        text(&site.indelible("audit", &[]).args(&stores).output()?).map(drop)
    };
    look()?;
    assert!(site.contents()? == before, "a file has changed");
    let folder = site.folder.path();
    let mount = |flags: &[&str]| -> Result<(), Failed> {
        let done = Command::new("mount").args(flags).arg(folder).status()?.success();
        if done { Ok(()) } else { Err(format!("mount {flags:?}").into()) }
    };
    mount(&["--bind", &folder.display().to_string()])?;
    let looked = mount(&["-o", "remount,bind,ro"]).and_then(|()| {
        assert!(fs::write(folder.join("more"), "").is_err(), "it can be written to");
        look()
    });
    Command::new("umount").arg(folder).status()?;
    looked
}

/// One of the archived clusters, unpacked, with ports of this run.
struct Site {
    name: &'static str,
    folder: tempfile::TempDir,
    ports: Ports,
    /// The ids of the members.
    ids: Vec<u16>,
    nodes: Vec<Child>,
    /// The process that holds the network namespace, if the cluster has its own.
    network: Option<Child>,
    _beside: RwLockReadGuard<'static, ()>,
}

impl Site {
    fn unpack(commit: &str, name: &'static str) -> Result<Site, Failed> {
        let archives = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released");
        let archive = format!("{archives}/{commit}/stores.tar.xz");
        let (folder, _beside) = (run::data()?, scale::beside());
        let mut tar = Command::new("tar");
        tar.args(["-xJf", &archive, "--no-same-owner", "--wildcards"]).arg(format!("{name}*"));
        text(&tar.current_dir(folder.path()).output()?)?;
        let mut listed = fs::read_to_string(folder.path().join(format!("{name}.toml")))?;
        let ids = listed.lines().filter_map(|line| line.strip_prefix("id = ")).map(str::parse);
        let ids: Vec<u16> = ids.collect::<Result<_, _>>()?;
        let ports = Ports::reserve(ids.len())?;
        for at in 0..ids.len() {
            let begin = listed.match_indices("127.0.0.1:").nth(at).ok_or("an address")?.0;
            let port = begin + "127.0.0.1:".len();
            listed.replace_range(port..port + 5, &ports.port(at).to_string());
        }
        let site = Site { name, folder, ports, ids, nodes: Vec::new(), network: None, _beside };
        fs::write(site.cluster(), listed)?;
        Ok(site)
    }

    /// Runs all later commands in a network namespace, with the archived cluster file. The log of a
    /// reconfigured cluster holds addresses, whose ports may be in use outside.
    fn use_recorded_addresses(&mut self) -> Result<(), Failed> {
        let mut unshare = Command::new("unshare");
        unshare.args(["--net", "--", "sh", "-c", "ip link set lo up && echo && exec cat"]);
        let mut holder = unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        holder.stdout.as_mut().ok_or("no pipe")?.read_exact(&mut [0])?;
        self.network = Some(holder);
        Ok(fs::write(self.cluster(), self.printed(&format!("{}.toml", self.name))?)?)
    }

    /// Starts a room, and checks that it has the recorded lines and takes a further one.
    fn continues_room(&mut self) -> Result<(), Failed> {
        let all = self.printed(&format!("{}.all", self.name))?;
        for store in self.stores() {
            let held = text(&self.indelible("inspect", &["--entries"]).arg(&store).output()?)?;
            assert!(!held.is_empty() && all.starts_with(&held), "{store:?} holds:\n{held}");
        }
        self.start()?;
        assert_eq!(self.says("chat", &[])?, all);
        let last = all.lines().last().and_then(|line| line.split(' ').next()).ok_or("no line")?;
        let next = last.parse::<u64>()? + 1;
        assert_eq!(self.chat("and on")?, format!("{all}{next} bob: and on\n"));
        Ok(())
    }

    fn cluster(&self) -> PathBuf {
        self.folder.path().join("cluster.toml")
    }

    fn stores(&self) -> Vec<PathBuf> {
        self.ids.iter().map(|id| self.folder.path().join(format!("{}-{id}", self.name))).collect()
    }

    /// Returns a recorded output of the release.
    fn printed(&self, file: &str) -> Result<String, Failed> {
        Ok(fs::read_to_string(self.folder.path().join(file))?)
    }

    fn indelible(&self, command: &str, args: &[&str]) -> Command {
        let mut program = Command::new(PROGRAM);
        if let Some(holder) = &self.network {
            program = Command::new("nsenter");
            program.args([&format!("--target={}", holder.id()), "--net", "--", PROGRAM]);
        }
        program.arg(command).args(args).stdin(Stdio::null());
        program
    }

    /// Returns the output of a client command.
    fn says(&self, command: &str, args: &[&str]) -> Result<String, Failed> {
        let file = self.cluster().display().to_string();
        // `lock` needs the flags in front of the command that it runs, and `poll` behind its
        // subcommand.
        let at = usize::from(command == "poll");
        let (first, rest) = args.split_at(at);
        let args = [first, &["--cluster-file", &file], rest].concat();
        text(&self.indelible(command, &args).output()?)
    }

    fn chat(&self, line: &str) -> Result<String, Failed> {
        let input = self.folder.path().join("input");
        fs::write(&input, format!("{line}\n"))?;
        let file = self.cluster().display().to_string();
        let mut chat = self.indelible("chat", &["--name", "bob", "--cluster-file", &file]);
        text(&chat.stdin(fs::File::open(input)?).output()?)
    }

    fn start(&mut self) -> Result<(), Failed> {
        for (node, store) in self.ids.iter().zip(self.stores()) {
            let (id, file) = (format!("--id={node}"), self.cluster().display().to_string());
            let mut command = self.indelible("node", &[&id, "--cluster-file", &file, "--store"]);
            command.arg(store).arg(format!("--tied={}", std::process::id()));
            let log = fs::File::create(self.folder.path().join(format!("{node}.err")))?;
            self.nodes.push(command.stdin(Stdio::piped()).stderr(log).spawn()?);
        }
        let until = Instant::now() + PATIENCE;
        while !self.says("status", &[]).is_ok_and(|status| status.contains(" leader ")) {
            if Instant::now() > until {
                return Err(format!("no leader: {}", self.printed("1.err")?).into());
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    /// Ends the nodes as an operator does, and audits all stores together.
    fn stop_and_audit(mut self) -> Result<(), Failed> {
        for mut node in self.nodes.drain(..) {
            let id = rustix::process::Pid::from_child(&node);
            rustix::process::kill_process(id, rustix::process::Signal::TERM)?;
            let status = node.wait()?;
            assert!(status.success(), "a node ended with {status}");
        }
        let file = self.cluster().display().to_string();
        let stores = self.stores();
        text(&self.indelible("audit", &["--cluster-file", &file]).args(stores).output()?).map(drop)
    }

    /// Returns the path and content of every file in the stores, except the lock files.
    fn contents(&self) -> Result<Vec<(PathBuf, Vec<u8>)>, Failed> {
        let mut contents = Vec::new();
        self.stores().iter().try_for_each(|store| read(store, &mut contents))?;
        contents.sort();
        Ok(contents)
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for node in self.nodes.iter_mut().chain(&mut self.network) {
            let _ended_before = node.kill();
            let _reaped_before = node.wait();
        }
    }
}

fn read(folder: &Path, contents: &mut Vec<(PathBuf, Vec<u8>)>) -> Result<(), Failed> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            contents.push((path.clone(), Vec::new()));
            read(&path, contents)?;
        } else if !path.ends_with("lock") {
            contents.push((path.clone(), fs::read(path)?));
        }
    }
    Ok(())
}

/// Returns the standard output of a program that succeeded.
fn text(output: &Output) -> Result<String, Failed> {
    if !output.status.success() {
        return Err(format!("{output:?}").into());
    }
    Ok(String::from_utf8(output.stdout.clone())?)
}
