//! Tests of the poll service with failing links. Each link and each member is cut off while polls
//! are opened, and healed again.
//!
//! Each member and each of the three clients runs on its own host. The first member is the primary,
//! the second its backup, and the third the witness:
//!
//! | cut off | polls | announced |
//! | --- | --- | --- |
//! | primary and backup from each other | go on | no backup; joined after the heal |
//! | the primary from all | go on | a new view; the old primary is its backup after the heal |
//! | the witness from all | go on | nothing |
//! | the backup from all | go on | no backup; joined after the heal |
//! | the backup from all, and its link to the primary heals later | go on | the same |
//! | backup and witness from all | stop | nothing, as nobody can decide it |
//! | nothing, but the primary is stopped for less than an election | go on | the true state |
//!
//! The tests fail if a witness follows a backup while the primary still reaches it, if a primary
//! does not step down without heartbeat replies from a quorum, if a backup is never dismissed or
//! joins while the primary does not receive its messages, or if an announcement is printed twice.

use std::path::{Path, PathBuf};
use std::time::Duration;

use fastrand::Rng;
use indelible::cluster::Service;
use indelible::internals::tools::local::{Options, Place};
use indelible::paxos::NodeId;
use libtest_mimic::Failed;
use tokio::time::sleep;

use super::Scenario;
use super::network::Hosts;
use crate::support::final_checks::kill_and_audit;
use crate::support::voters::{
    self, PollCommands, PollStream, Roles, Voter, check_announcements, expect, poll_client,
    wait_for_primary_and_backup,
};
use crate::support::{Run, TIMEOUT, TestCluster, exit, only, options, scale, until};

/// The number of members. The members run on the first hosts.
const MEMBERS: u16 = 3;
const PRIMARY: u16 = 0;
const BACKUP: u16 = 1;
const WITNESS: u16 = 2;

/// The names of the clients. The clients run on the other hosts.
const NAMES: [&str; 3] = ["ann", "bob", "cyd"];

/// An election timeout long enough that a busy machine causes no election: five heartbeats take two
/// seconds.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(3200);

/// The number of heartbeats for which the primary is stopped. An election timeout has eight.
const STOPPED: u32 = 7;

/// A scenario with its name.
type Case = (&'static str, fn(PathBuf) -> Scenario);

const CASES: [Case; 7] = [
    ("polls::the_link_of_primary_and_backup", |data| Box::pin(link(data))),
    ("polls::the_primary_is_cut_off_and_comes_back_as_backup", |data| Box::pin(primary(data))),
    ("polls::the_witness_is_cut_off", |data| Box::pin(witness(data))),
    ("polls::the_backup_is_cut_off", |data| Box::pin(backup(data))),
    ("polls::the_way_back_heals_late", |data| Box::pin(way_back(data))),
    ("polls::backup_and_witness_are_cut_off", |data| Box::pin(both(data))),
    ("polls::the_primary_is_stopped_for_less_than_an_election", |data| Box::pin(stopped(data))),
];

pub(super) fn names() -> impl Iterator<Item = String> {
    CASES.iter().map(|(name, _)| (*name).to_owned())
}

pub(super) fn play(name: &str, data: &Path) -> Option<Scenario> {
    let (_, play) = CASES.iter().find(|(known, _)| *known == name)?;
    Some(play(data.to_owned()))
}

/// Running members and clients.
struct PollCluster {
    voters: Vec<Voter>,
    cluster: TestCluster,
    places: Vec<Place>,
    hosts: Hosts,
    /// The length of each member's log after the setup. A member that starts before the others
    /// logs a suspension, which is not the one that a test waits for.
    log_starts: [usize; MEMBERS as usize],
    opened: u64,
    is_over: bool,
}

impl PollCluster {
    /// Starts the members and clients. The first member is primary, the second has joined it as
    /// backup, and the clients know both. The third client gives this answer to each poll.
    async fn set(data: &Path, answer: &str) -> Result<PollCluster, Failed> {
        let hosts = Hosts::make(MEMBERS + NAMES.len() as u16)?;
        let places = hosts.places();
        let members = places[..usize::from(MEMBERS)].to_vec();
        let options = Options { data: data.to_owned(), ..options(MEMBERS) };
        // With `all`, a supervisor logs nothing for the first heartbeats after the first poll.
        let shape = |cluster| voters::shape(only(Service::Poll)(cluster));
        let mut cluster = TestCluster::at(options, members, shape)?;
        cluster.expect_faults();
        cluster.set_election(ELECTION_TIMEOUT)?;
        cluster.up_in_first_view().await?;
        let roles = wait_for_primary_and_backup(&poll_client(&cluster)).await?;
        assert_eq!(roles, Roles::new(1, PRIMARY, &[BACKUP]));
        let log_starts = [PRIMARY, BACKUP, WITNESS].map(|node| cluster.log(NodeId(node)).len());
        let mut scene = PollCluster {
            voters: Vec::new(),
            cluster,
            places,
            hosts,
            log_starts,
            opened: 0,
            is_over: false,
        };
        for (at, answer) in ["yes", "no", answer].into_iter().enumerate() {
            let voter = scene.voter(at, answer)?;
            scene.voters.push(voter);
        }
        voters::joined(&poll_client(&scene.cluster), &NAMES).await?;
        scene.announced(&roles).await?;
        Ok(scene)
    }

    /// Starts a client on its host. The client dies with this process, as the nodes do.
    fn voter(&self, at: usize, answer: &str) -> Result<Voter, Failed> {
        let tied = ["setpriv", "--pdeathsig=KILL", "--"].map(str::to_owned);
        let place = &self.places[usize::from(MEMBERS) + at];
        let enter = [&tied[..], &place.enter].concat();
        let results = self.cluster.folder().join(format!("{}.results", NAMES[at]));
        let desk = PollCommands::at(&self.cluster, &enter, "3s");
        Voter::spawn(&desk, &["--name", NAMES[at], "--answer", answer], results)
    }

    fn stream(&self) -> PollStream {
        PollStream::start(&self.cluster, Rng::with_seed(scale::seed()), Duration::from_secs(1))
    }

    /// Cuts these members off from all other hosts, in both directions.
    fn cut_off(&self, members: &[u16]) -> Result<(), Failed> {
        self.hosts.cut(|from, to| members.contains(&from) || members.contains(&to))?;
        members.iter().try_for_each(|member| self.hosts.cut_tester_off(*member))
    }

    /// Opens a poll that stays open until it is closed, or until all clients have answered.
    async fn open(&mut self, question: &str) -> Result<(), Failed> {
        self.opened += 1;
        expect(&self.cluster, &["open", question], 0, ": 3 are asked").await.map(drop)
    }

    /// Checks that polls still open and close: several of the stream, and one opened here.
    async fn goes_on(&mut self, stream: &PollStream) -> Result<(), Failed> {
        stream.more(3).await?;
        self.opened += 1;
        let said =
            expect(&self.cluster, &["open", "still?", "--for=2s", "--wait"], 0, "3 are").await?;
        assert!(said.contains("% voted yes"), "{said}");
        Ok(())
    }

    /// Waits until the last announcement to each client names these roles.
    async fn announced(&self, roles: &Roles) -> Result<(), Failed> {
        for voter in &self.voters {
            voter.announces(&self.cluster, roles).await?;
        }
        Ok(())
    }

    /// Checks that exactly these roles were announced to each client, in this order.
    fn check_announced(&self, course: &[Roles]) -> Result<(), Failed> {
        for voter in &self.voters {
            assert_eq!(voter.course(&self.cluster)?, course, "{}", voter.name);
        }
        Ok(())
    }

    /// Returns what a member has logged since the setup.
    fn log(&self, node: u16) -> String {
        self.cluster.log(NodeId(node)).split_off(self.log_starts[usize::from(node)])
    }

    async fn logged(&self, node: u16, text: &str) -> Result<(), Failed> {
        until(&format!("node {node} logs {text:?}"), async || Ok(self.log(node).contains(text)))
            .await
    }

    /// Returns the roles of the members according to `poll status`. `-` stands for no answer.
    async fn roles(&self) -> Result<Vec<String>, Failed> {
        let output =
            PollCommands::here(&self.cluster).command(&["status", "--json"]).run_async().await?;
        let report = output.json();
        let nodes = report["nodes"].as_array().ok_or_else(|| format!("no nodes: {output:?}"))?;
        Ok(nodes.iter().map(|node| node["role"].as_str().unwrap_or("-").to_owned()).collect())
    }

    /// Waits until `poll status` shows these roles.
    async fn shows(&self, roles: [&str; 3]) -> Result<(), Failed> {
        until(&format!("the roles are {roles:?}"), async || Ok(self.roles().await? == roles)).await
    }

    /// Waits until one member is primary and another has joined it as backup.
    async fn settled(&self) -> Result<Roles, Failed> {
        let has_each_role = async || {
            let mut roles = self.roles().await?;
            roles.sort();
            Ok(roles == ["backup", "primary", "witness"])
        };
        until("each member has its role", has_each_role).await?;
        wait_for_primary_and_backup(&poll_client(&self.cluster)).await
    }

    /// Runs a command on this host, and checks that it reports since when there is no quorum.
    async fn is_refused(&self, enter: &[String], words: &[&str]) -> Result<String, Failed> {
        let output =
            PollCommands::at(&self.cluster, enter, "2s").command(words).run_async().await?;
        assert!(output.err.contains(" UTC"), "{output:?}");
        Ok(output.fails(exit::UNAVAILABLE, "no quorum since ")?.out)
    }

    fn heal(&self) -> Result<(), Failed> {
        assert!(self.hosts.heal()? > 0, "nothing was cut");
        Ok(())
    }

    /// Ends the test. Checks that all clients know these roles, that poll ids have no gaps, that
    /// the clients' files are right, and that the audit of the disks passes.
    async fn finish(mut self, stream: PollStream, roles: &Roles, name: &str) -> Result<(), Failed> {
        self.goes_on(&stream).await?;
        self.announced(roles).await?;
        let (streamed, _) = stream.end().await?;
        let opened = self.opened + streamed;
        let asked = voters::files_are_right(&self.cluster, &self.voters, opened).await?;
        let announcements = check_announcements(&self.cluster)?;
        eprintln!(
            "hosts: polls: {name}: {opened} polls, {asked} asked, {announcements} announcements"
        );
        self.voters.clear();
        self.cluster.ready(TIMEOUT).await?;
        kill_and_audit(&mut self.cluster)?;
        self.is_over = true;
        Ok(())
    }
}

impl Drop for PollCluster {
    fn drop(&mut self) {
        // The test has failed, and the members' logs show why.
        for node in (0..MEMBERS).filter(|_| !self.is_over) {
            eprintln!("node {node}:\n{}", self.cluster.log(NodeId(node)));
        }
    }
}

/// Both replicas reach the witness, which stays with the primary. The backup does nothing.
async fn link(data: PathBuf) -> Result<(), Failed> {
    let mut scene = PollCluster::set(&data, "random").await?;
    let stream = scene.stream();
    let pair = [PRIMARY, BACKUP];
    scene.hosts.cut(|from, to| pair.contains(&from) && pair.contains(&to))?;
    let alone = Roles::new(1, PRIMARY, &[]);
    scene.announced(&alone).await?;
    scene.logged(BACKUP, "suspended: no quorum since ").await?;
    scene.shows(["primary", "suspended", "witness"]).await?;
    scene.goes_on(&stream).await?;
    scene.shows(["primary", "suspended", "witness"]).await?;
    scene.heal()?;
    let roles = Roles::new(1, PRIMARY, &[BACKUP]);
    scene.announced(&roles).await?;
    scene.logged(BACKUP, "no longer suspended").await?;
    scene.shows(["primary", "backup", "witness"]).await?;
    scene.check_announced(&[roles.clone(), alone, roles.clone()])?;
    assert!(!scene.log(PRIMARY).contains("suspended: no quorum"), "the primary has a quorum");
    scene.finish(stream, &roles, "link").await
}

/// The backup takes over all open polls. The old primary answers nobody, and comes back as backup.
async fn primary(data: PathBuf) -> Result<(), Failed> {
    let mut scene = PollCluster::set(&data, "ask").await?;
    scene.open("until the third has answered?").await?;
    scene.open("until it is closed?").await?;
    let stream = scene.stream();
    stream.more(1).await?;
    // With an id, the primary's answer alone does not confirm the cluster. `status` still shows it.
    scene.cluster.wait_for_log(NodeId(PRIMARY), "the cluster ID is").await?;
    scene.cut_off(&[PRIMARY])?;
    let alone = Roles::new(2, BACKUP, &[]);
    scene.announced(&alone).await?;
    scene.logged(PRIMARY, "suspended: no quorum since ").await?;
    let there = scene.places[usize::from(PRIMARY)].enter.clone();
    scene.is_refused(&there, &["open", "anybody?"]).await?;
    let report = scene.is_refused(&there, &["status", "--json"]).await?;
    assert!(
        report.contains("\"role\":\"suspended\"") && !report.contains("\"primary\""),
        "{report}"
    );
    scene.goes_on(&stream).await?;
    let open = expect(&scene.cluster, &["show", "1"], 0, "2 of 3 voted").await?;
    assert!(!open.contains("closed"), "{open}");
    scene.voters[2].answer("y")?;
    scene.voters[2].prints("poll 1: 66 % voted yes (2 yes, 1 no, 0 abstained)").await?;
    expect(&scene.cluster, &["close", "2"], 0, "poll 2: 33 % voted yes (1 yes, 1 no, 1").await?;
    scene.shows(["-", "primary", "witness"]).await?;
    scene.heal()?;
    let roles = Roles::new(2, BACKUP, &[PRIMARY]);
    scene.announced(&roles).await?;
    scene.logged(PRIMARY, "no longer suspended").await?;
    // A node that wanted to become primary again would do so within this time.
    sleep(ELECTION_TIMEOUT * 2).await;
    scene.shows(["backup", "primary", "witness"]).await?;
    scene.check_announced(&[Roles::new(1, PRIMARY, &[BACKUP]), alone, roles.clone()])?;
    scene.finish(stream, &roles, "primary").await
}

/// The failure appears only in the log for the operator. No client is notified.
async fn witness(data: PathBuf) -> Result<(), Failed> {
    let mut scene = PollCluster::set(&data, "random").await?;
    let stream = scene.stream();
    scene.cut_off(&[WITNESS])?;
    scene.logged(PRIMARY, "witness node 2 has missed 5 heartbeats").await?;
    scene.goes_on(&stream).await?;
    sleep(ELECTION_TIMEOUT * 2).await;
    scene.shows(["primary", "backup", "-"]).await?;
    scene.goes_on(&stream).await?;
    scene.heal()?;
    scene.logged(PRIMARY, "witness node 2 is responding again").await?;
    scene.shows(["primary", "backup", "witness"]).await?;
    let roles = Roles::new(1, PRIMARY, &[BACKUP]);
    scene.check_announced(std::slice::from_ref(&roles))?;
    scene.finish(stream, &roles, "witness").await
}

/// The primary goes on with the witness.
async fn backup(data: PathBuf) -> Result<(), Failed> {
    let mut scene = PollCluster::set(&data, "random").await?;
    let stream = scene.stream();
    scene.cut_off(&[BACKUP])?;
    let alone = Roles::new(1, PRIMARY, &[]);
    scene.announced(&alone).await?;
    scene.logged(PRIMARY, "backup node 1 has missed 5 heartbeats").await?;
    scene.goes_on(&stream).await?;
    scene.shows(["primary", "-", "witness"]).await?;
    scene.heal()?;
    let roles = Roles::new(1, PRIMARY, &[BACKUP]);
    scene.announced(&roles).await?;
    scene.logged(PRIMARY, "backup node 1 is responding again").await?;
    scene.shows(["primary", "backup", "witness"]).await?;
    scene.check_announced(&[roles.clone(), alone, roles.clone()])?;
    scene.finish(stream, &roles, "backup").await
}

/// TCP repeats data at growing intervals. So after a heal, the backup may receive the primary's
/// messages long before the primary receives its own. The backup must not count as joined before
/// the primary receives its messages.
async fn way_back(data: PathBuf) -> Result<(), Failed> {
    let scene = PollCluster::set(&data, "random").await?;
    let stream = scene.stream();
    scene.cut_off(&[BACKUP])?;
    let alone = Roles::new(1, PRIMARY, &[]);
    scene.announced(&alone).await?;
    assert!(scene.hosts.dropped()? > 0, "nothing was cut");
    scene.hosts.heal_except(BACKUP, PRIMARY)?;
    sleep(ELECTION_TIMEOUT * 2).await;
    scene.shows(["primary", "joining", "witness"]).await?;
    scene.heal()?;
    let roles = Roles::new(1, PRIMARY, &[BACKUP]);
    scene.announced(&roles).await?;
    scene.check_announced(&[roles.clone(), alone, roles.clone()])?;
    scene.finish(stream, &roles, "way back").await
}

/// The primary alone decides nothing, and reports this to all callers.
async fn both(data: PathBuf) -> Result<(), Failed> {
    let scene = PollCluster::set(&data, "random").await?;
    let stream = scene.stream();
    stream.more(1).await?;
    scene.cut_off(&[BACKUP, WITNESS])?;
    scene.logged(PRIMARY, "suspended: no quorum since ").await?;
    scene.is_refused(&[], &["open", "anybody?"]).await?;
    let report = scene.is_refused(&[], &["status", "--json"]).await?;
    assert!(
        report.contains("\"role\":\"suspended\"") && !report.contains("\"primary\""),
        "{report}"
    );
    for voter in &scene.voters {
        voter.prints("no quorum since ").await?;
        voter.prints(" UTC (reported by node 0); retrying").await?;
    }
    scene.heal()?;
    stream.more(1).await?;
    let roles = scene.settled().await?;
    scene.finish(stream, &roles, "backup and witness").await
}

/// The old primary may stay or be replaced, depending on milliseconds. In both cases there must be
/// one primary.
async fn stopped(data: PathBuf) -> Result<(), Failed> {
    let mut scene = PollCluster::set(&data, "random").await?;
    let stream = scene.stream();
    stream.more(1).await?;
    scene.cluster.stop(NodeId(PRIMARY));
    sleep(ELECTION_TIMEOUT / 8 * STOPPED).await;
    scene.cluster.resume(NodeId(PRIMARY));
    scene.goes_on(&stream).await?;
    sleep(ELECTION_TIMEOUT * 2).await;
    let roles = scene.settled().await?;
    scene.finish(stream, &roles, "stopped").await
}
