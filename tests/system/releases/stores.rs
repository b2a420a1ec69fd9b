//! Tests with stores of earlier releases: this version opens them, reads their content, and
//! continues to write to them.
//!
//! The archive `tests/released/VERSION/stores.tar.xz` holds clusters as the program of that version
//! left them, and the output of that program. Each cluster has three members.
//!
//! | version | clusters |
//! |---|---|
//! | 0.1.0 | a room, a lock and a poll cluster |
//! | `first-tail`, between 0.1.0 and 0.2.0 | a killed room, with commits in the tails |
//! | 0.2.0 | all three; a room killed after a reconfiguration, its backup |
//! | from 0.3.0 on | the same; in `team.tar.xz`, an `all` cluster (`api::released`) |
//!
//! `0.7.0/write-trailing-marks` describes the clusters in `trailing-marks.tar.xz`.
//!
//! The tests fail if a record, a tail, a snapshot, an identity or a backup has a new layout under
//! the same version, or if the state of a service has an additional field.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use indelible::cluster::Cluster;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;

use crate::support::need::Need;
use crate::support::released::{self, checksums, unpack_archive};
use crate::support::{
    Child, Run, TestCluster, command, indelible, options, replace_file, test_if, until,
};

pub(crate) fn tests() -> Vec<Trial> {
    let xz = &[Need::Program("xz")];
    let reader = &[Need::Program("xz"), Need::Root];
    let network = &[Need::Program("xz"), Need::Program("nsenter"), Need::Root, Need::Network];
    let mut tests = vec![
        test_if("releases::stores::killed_chat_cluster_resumes", xz, || room(WITH_TAILS)),
        Trial::test("releases::stores::all_flags_exist", flags),
    ];
    for release in released::all() {
        let version = release.version;
        let name = |test| format!("releases::stores::of_{}::{test}", release.label());
        tests.extend([
            test_if(&name("chat_cluster_resumes"), xz, move || room(version)),
            test_if(&name("lock_cluster_resumes"), xz, move || locks(version)),
            test_if(&name("poll_cluster_resumes"), xz, move || polls(version)),
            test_if(&name("reading_modifies_no_file"), reader, move || read_only(version)),
        ]);
        // The first release had neither membership changes nor backups.
        if version != "0.1.0" {
            tests.extend([
                test_if(&name("reconfigured_cluster_resumes"), network, move || {
                    reconfigured(version)
                }),
                test_if(&name("a_backup_is_restored"), xz, move || backup(version)),
            ]);
        }
    }
    for cluster in ["single", "three", "restored", "truncated"] {
        let name = format!("releases::stores::trailing_marks_lose_nothing::{cluster}");
        tests.push(test_if(&name, xz, move || trailing_marks(cluster)));
    }
    tests
}

/// The fixtures of commit `8bf83cb`, the first that writes the newest commits to the tail.
const WITH_TAILS: &str = "first-tail";

async fn room(version: &str) -> Result<(), Failed> {
    let mut fixture = Fixture::unpack(version, "room")?;
    fixture.continues_room().await?;
    fixture.stop_and_audit().await
}

/// Release 0.7.0 was killed on all members when their snapshots were ahead of their decided marks.
/// Fails if the members wait for a peer that knows more, or lose or repeat an acknowledged message.
async fn trailing_marks(name: &'static str) -> Result<(), Failed> {
    let mut fixture = Fixture::unpack_from("0.7.0", "trailing-marks", name)?;
    let audit = fixture.command("audit --json").args(fixture.stores()).run()?.success()?;
    let audit: serde_json::Value = serde_json::from_str(&audit)?;
    for store in audit["stores"].as_array().ok_or("the audit lists no stores")? {
        assert!(store["decided"].as_u64() < store["applied"].as_u64(), "{store}");
    }
    fixture.start().await?;
    let acknowledged = fixture.recorded("all")?;
    let printed = fixture.command("chat --name bob").run_with("upgraded\n")?.success()?;
    let added = printed.strip_prefix(&acknowledged).and_then(|line| line.split_once(' '));
    assert_eq!(added.map(|(_slot, message)| message), Some("bob: upgraded\n"), "{printed}");
    fixture.stop_and_audit().await
}

/// Node 3 has joined and node 0 was removed. All lines and all lists of members are in the tails.
async fn reconfigured(version: &str) -> Result<(), Failed> {
    let mut fixture = Fixture::unpack(version, "moved")?;
    fixture.use_recorded_addresses()?;
    fixture.continues_room().await?;
    let members = fixture.output("members")?;
    assert!(members.ends_with("configuration 3, from slot 43 on\n"), "{members}");
    fixture.stop_and_audit().await
}

async fn backup(version: &str) -> Result<(), Failed> {
    let mut fixture = Fixture::unpack(version, "moved")?;
    let (cluster, checked) = (&fixture.cluster, "moved (chat), all below slot 83, 80 entries");
    cluster.offline("backup --check moved.backup").run()?.prints(0, checked)?;
    fixture.stores().iter().try_for_each(fs::remove_dir_all)?;
    Cluster { name: "restored".to_owned(), ..cluster.cluster().clone() }
        .write(&cluster.cluster_file())?;
    fixture.ids = vec![0, 1, 2];
    for id in &fixture.ids {
        fixture
            .output(&format!("restore moved.backup --id={id} --ballast=0 --store=moved-{id}"))?;
    }
    fixture.continues_room().await?;
    fixture.stop_and_audit().await
}

/// Each line of `flags.txt` is a command, with or without one of its flags. Fails if the command is
/// gone, or if its help no longer lists the flag.
fn flags() -> Result<(), Failed> {
    let mut commands: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let listed = fs::read_to_string(released::newest().fixture("flags.txt"))?;
    for line in listed.lines() {
        let (command, flag) = line.split_at(line.find("--").unwrap_or(line.len()));
        commands.entry(command.trim()).or_default().extend(flag.split_whitespace());
    }
    assert!(commands.len() > 40, "{commands:?}");
    for (command, mut flags) in commands {
        let help = indelible(command).arg("--help").run()?.success()?;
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

async fn locks(version: &str) -> Result<(), Failed> {
    let mut fixture = Fixture::unpack(version, "vault")?;
    fixture.start_majority_first().await?;
    assert_eq!(fixture.output("lock ls")?, fixture.recorded("ls")?);
    let holder = |text: &str| text.split("its session has").next().map(str::to_owned);
    assert_eq!(holder(&fixture.output("lock show keep")?), holder(&fixture.recorded("show")?));
    let held = fixture.command("lock another").args(["--", "echo", "held"]).run()?;
    assert_eq!(held.success()?, "held\n");
    fixture.stop_and_audit().await
}

async fn polls(version: &str) -> Result<(), Failed> {
    let mut fixture = Fixture::unpack(version, "hall")?;
    fixture.start_majority_first().await?;
    assert_eq!(fixture.output("poll show 1")?, fixture.recorded("show")?);
    let opened = fixture.command("poll open").arg("Once more?").run()?;
    assert_eq!(opened.success()?, "poll 3: 0 are asked\n");
    fixture.stop_and_audit().await
}

/// Reading commands must not change a store, and must work without the right to write.
///
/// Fails if a log is opened in place, if an archive on disk is updated from its log, or if the lock
/// file is opened for writing.
async fn read_only(version: &str) -> Result<(), Failed> {
    let fixture = Fixture::unpack(version, "room")?;
    let (cluster, stores) = (&fixture.cluster, fixture.stores());
    let contents = || {
        let mut all = checksums(&stores)?;
        all.retain(|path, _| !path.ends_with("lock"));
        Ok::<_, Failed>(all)
    };
    let before = contents()?;
    let read_stores = || {
        for flag in ["", "--entries", "--held", "--json"] {
            cluster.offline(&format!("inspect room-1 {flag}")).run()?.success()?;
        }
        cluster.offline("audit").args(&stores).run()?.success()
    };
    read_stores()?;
    assert!(contents()? == before, "a file has changed");
    let folder = cluster.folder();
    command("mount", "--bind").args([folder, folder]).run()?.success()?;
    let result =
        command("mount", "-o remount,bind,ro").arg(folder).run()?.success().and_then(|_| {
            assert!(fs::write(folder.join("more"), "").is_err(), "it can be written to");
            read_stores()
        });
    command("umount", "--lazy").arg(folder).run()?;
    result.map(drop)
}

/// One of the archived clusters. It takes the folder and the ports of a new cluster.
struct Fixture {
    name: &'static str,
    /// The ids of the members.
    ids: Vec<u16>,
    nodes: Vec<Child>,
    /// The process that holds the network namespace, if the cluster has its own.
    network: Option<Child>,
    cluster: TestCluster,
}

impl Fixture {
    fn unpack(version: &str, name: &'static str) -> Result<Fixture, Failed> {
        Fixture::unpack_from(version, "stores", name)
    }

    fn unpack_from(version: &str, archive: &str, name: &'static str) -> Result<Fixture, Failed> {
        let cluster = TestCluster::plaintext(options(3), |it| it)?;
        unpack_archive(version, archive, name, cluster.folder())?;
        let mut listed = fs::read_to_string(cluster.path(&format!("{name}.toml")))?;
        let ids = listed.lines().filter_map(|line| line.strip_prefix("id = ")).map(str::parse);
        let ids: Vec<u16> = ids.collect::<Result<_, _>>()?;
        // All ports have five digits.
        for (at, member) in cluster.cluster().nodes.iter().take(ids.len()).enumerate() {
            let begin = listed.match_indices("127.0.0.1:").nth(at).ok_or("an address")?.0;
            listed.replace_range(begin..begin + member.address.len(), &member.address);
        }
        replace_file(cluster.cluster_file(), listed)?;
        Ok(Fixture { name, ids, nodes: Vec::new(), network: None, cluster })
    }

    /// Runs all later commands in a network namespace, with the archived cluster file. The log of a
    /// reconfigured cluster holds addresses, whose ports may be in use outside.
    fn use_recorded_addresses(&mut self) -> Result<(), Failed> {
        let mut unshare = command("unshare", "--net -- sh -c");
        unshare.arg("ip link set lo up && echo && exec cat");
        let mut holder = unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).start()?;
        holder.stdout.as_mut().ok_or("no pipe")?.read_exact(&mut [0])?;
        self.network = Some(holder);
        Ok(replace_file(self.cluster.cluster_file(), self.recorded("toml")?)?)
    }

    /// Starts a room, and checks that it has the recorded lines and takes a further one.
    async fn continues_room(&mut self) -> Result<(), Failed> {
        let all = self.recorded("all")?;
        for store in self.stores() {
            let held = indelible("inspect --entries").arg(&store).run()?.success()?;
            assert!(!held.is_empty() && all.starts_with(&held), "{store:?} holds:\n{held}");
        }
        self.start().await?;
        assert_eq!(self.output("chat")?, all);
        let last = all.lines().last().and_then(|line| line.split(' ').next()).ok_or("no line")?;
        let next = last.parse::<u64>()? + 1;
        let printed = self.command("chat --name bob").run_with("and on\n")?.success()?;
        assert_eq!(printed, format!("{all}{next} bob: and on\n"));
        Ok(())
    }

    fn stores(&self) -> Vec<PathBuf> {
        self.ids.iter().map(|id| self.cluster.path(&format!("{}-{id}", self.name))).collect()
    }

    /// Returns the file with this extension that the release has written or printed.
    fn recorded(&self, extension: &str) -> Result<String, Failed> {
        Ok(fs::read_to_string(self.cluster.path(self.name).with_extension(extension))?)
    }

    fn command(&self, line: &str) -> Command {
        let Some(holder) = &self.network else { return self.cluster.command(line) };
        let mut nsenter = command("nsenter", &format!("--target={} --net --", holder.id()));
        nsenter.wrap(&self.cluster.command(line));
        nsenter
    }

    /// Returns the output of a command that must succeed.
    fn output(&self, line: &str) -> Result<String, Failed> {
        self.command(line).run()?.success()
    }

    /// Like [`Fixture::start`]. Fails if version 2 of the service waits for the last member.
    async fn start_majority_first(&mut self) -> Result<(), Failed> {
        self.start_first(2)?;
        let line = "service version 2 is active";
        until(line, async || Ok(self.command("status").run()?.out.contains(line))).await?;
        self.start().await?;
        // A node that is still starting would die of the SIGTERM that ends the test.
        let all_respond =
            async || Ok(self.output("status").is_ok_and(|it| !it.contains("no answer")));
        until("the last member responds", all_respond).await
    }

    /// Starts members until this number of them is running.
    fn start_first(&mut self, count: usize) -> Result<(), Failed> {
        for id in &self.ids[self.nodes.len()..count] {
            let mut node = self.command(&format!("node --id={id} --store={}-{id}", self.name));
            self.nodes.push(self.cluster.spawn(NodeId(*id), &mut node)?);
        }
        Ok(())
    }

    async fn start(&mut self) -> Result<(), Failed> {
        self.start_first(self.ids.len())?;
        let leads = async || Ok(self.output("status").is_ok_and(|it| it.contains(" leader ")));
        until("a node leads", leads)
            .await
            .map_err(|failed| self.cluster.with_log(NodeId(1), &failed))
    }

    /// Ends the nodes as an operator does, and audits all stores together.
    async fn stop_and_audit(mut self) -> Result<(), Failed> {
        for node in self.nodes.drain(..) {
            node.stop(Signal::TERM).await?;
        }
        self.command("audit").args(self.stores()).run()?.success().map(drop)
    }
}
