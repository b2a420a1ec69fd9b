//! Tests of the commands that show and change the members: what they print and refuse, and whether
//! other commands find the members although their cluster file is old.

mod majorities;

use std::fs;
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use indelible::local::ports::Ports;
use indelible::local::process::{Output as To, Process};
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::history::{self, PATIENCE, PROGRAM};
use crate::{replace, run};

pub(crate) fn trials() -> Vec<Trial> {
    let commands = vec![
        history::trial("membership::a_leader_is_removed_by_command", remove_leader),
        history::trial("membership::a_node_joins_by_command_and_goes_on", join),
        history::trial("membership::what_cannot_be_removed_stays", refusals),
    ];
    commands.into_iter().chain(majorities::trials()).collect()
}

const USAGE: i32 = 64;

const UNAVAILABLE: i32 = 69;

const CONFIG: i32 = 78;

/// Runs a command on this cluster file.
async fn indelible(file: &Path, words: &[&str]) -> Result<Output, Failed> {
    let mut command = Command::new(PROGRAM);
    command.arg(words[0]).arg("-f").arg(file).args(&words[1..]);
    let running = command.stdin(Stdio::null()).kill_on_drop(true).output();
    Ok(timeout(PATIENCE, running).await??)
}

/// Runs a command that must succeed, and returns its output.
async fn told(file: &Path, words: &[&str]) -> Result<String, Failed> {
    let output = indelible(file, words).await?;
    let why = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{words:?}: {}: {why}", output.status);
    Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned())
}

/// Runs a command that must fail, and returns its exit status and the reason.
async fn refused(file: &Path, words: &[&str]) -> Result<(i32, String), Failed> {
    let output = indelible(file, words).await?;
    let why = String::from_utf8_lossy(&output.stderr).trim_end().replace("indelible: ", "");
    Ok((output.status.code().ok_or("killed")?, why))
}

/// Removes the leader. The old cluster file must do for all commands afterwards.
///
/// Fails if the command names no leader of the later members, if the removed node goes on, if the
/// written file loses a comment, or if a command goes by the old file.
async fn remove_leader() -> Result<(), Failed> {
    let data = run::data()?;
    let mut rig = history::rig(3, data.path()).await?;
    let old = data.path().join("old.toml");
    fs::write(&old, format!("# by hand\n{}", fs::read_to_string(rig.cluster_file())?))?;
    let table = told(&old, &["members"]).await?;
    assert!(table.ends_with("the members have never changed"), "{table}");
    let NodeId(leader) = rig.leader().await.ok_or("nobody leads")?;
    let rest: Vec<u16> = (0..3).filter(|id| *id != leader).collect();
    let id = leader.to_string();

    let lines = told(&old, &["remove", &id]).await?;
    let lines: Vec<&str> = lines.lines().collect();
    let [removed, leads] = lines[..] else { return Err(format!("{lines:?}").into()) };
    let (begins, ends) = (
        format!("node {id} is no member from slot "),
        format!(" on: members {}, {}", rest[0], rest[1]),
    );
    assert!(removed.starts_with(&begins) && removed.ends_with(&ends), "{removed}");
    let ends = format!(". Machine {id} may be switched off");
    assert!(leads.contains(" leads in view 1:") && leads.ends_with(&ends), "{leads}");
    let again = told(&old, &["remove", &id]).await?;
    assert!(again.contains("is no member any more") && again.ends_with(&ends), "{again}");
    let (status, line) = replace::ended(&mut rig, NodeId(leader)).await?;
    assert_eq!(status, CONFIG, "{line}");

    let table = told(&old, &["members"]).await?;
    assert!(table.contains("configuration 1, from slot ") && table.contains("--write"), "{table}");
    let status = told(&old, &["status"]).await?;
    assert!(!status.contains("no answer") && status.lines().count() == 3, "{status}");
    told(&old, &["handover"]).await?;
    told(&old, &["verify"]).await?;
    let written = told(&old, &["members", "--write", &old.display().to_string()]).await?;
    assert!(
        written.ends_with(&format!("has the members {}, {} now", rest[0], rest[1])),
        "{written}"
    );
    let text = fs::read_to_string(&old)?;
    assert!(text.starts_with("# by hand\n") && text.contains("\nconfiguration = 1\n"), "{text}");
    let table = told(&old, &["members"]).await?;
    assert!(!table.contains("--write"), "{table}");
    told(&old, &["chat", "--name", "ann"]).await?;
    Ok(())
}

/// Fails if a join that cannot work leaves a store or a learner behind, if a node does not go on
/// after it was killed, or if a removed one does.
async fn join() -> Result<(), Failed> {
    let data = run::data()?;
    let rig = history::rig(3, data.path()).await?;
    let (file, ports, store) = (rig.cluster_file(), Ports::reserve(1)?, data.path().join("new"));
    let (address, path) = (format!("127.0.0.1:{}", ports.port(0)), store.display().to_string());
    let taken = &rig.cluster().nodes[1].address;
    let cases = [
        ("4", &*address, USAGE, "the next id is 3, not 4. Ids are never used again"),
        ("1", &*address, USAGE, "node 1 is a member already. If its disk is lost, "),
        ("3", taken, UNAVAILABLE, "is in use"),
    ];
    for (id, address, status, expected) in cases {
        let words = ["join", id, "--store", &path, "--address", address];
        let (code, why) = refused(&file, &words).await?;
        assert!(code == status && why.contains(expected), "{code}: {why}");
    }
    let (code, why) = refused(&file, &["join", "3", "--store", &path]).await?;
    assert!(code == USAGE && why.ends_with("Give --address HOST:PORT"), "{code}: {why}");
    assert!(!store.exists() && told(&file, &["members"]).await?.ends_with("never changed"));

    let words = ["join", "3", "--store", &path, "--address", &address, "--ballast=0"];
    let log = data.path().join("new.log");
    let mut node = None;
    for _ in 0..2 {
        drop(node.take());
        let listed = file.display().to_string();
        let args = words.iter().copied().chain(["-f", &listed]).map(str::to_owned);
        node = Some(Process::spawn(PROGRAM.as_ref(), args, To::Nowhere, &log)?);
        let joined = |table: &str| {
            let row = table.lines().find(|line| line.contains(&address));
            row.is_some_and(|row| row.contains("follower") || row.contains("leader"))
        };
        let until = Instant::now() + PATIENCE;
        while !joined(&told(&file, &["status"]).await?) {
            assert!(Instant::now() < until, "{}", fs::read_to_string(&log)?);
            sleep(Duration::from_millis(50)).await;
        }
    }
    let lines = told(&file, &["remove", "3"]).await?;
    assert!(lines.ends_with("Machine 3 may be switched off"), "{lines}");
    drop(node);
    let (code, why) = refused(&file, &words).await?;
    assert!(code == CONFIG && why.contains("node 3 was removed in slot "), "{code}: {why}");
    Ok(())
}

/// Fails if one of these changes the members, has another status, or leaves the reader without
/// advice.
async fn refusals() -> Result<(), Failed> {
    let data = run::data()?;
    let mut rig = history::rig(3, data.path()).await?;
    let file = rig.cluster_file();
    let (status, why) = refused(&file, &["remove", "7"]).await?;
    assert_eq!((status, &*why), (USAGE, "node 7 is no member: members 0, 1, 2"));
    let NodeId(leader) = rig.leader().await.ok_or("nobody leads")?;
    let [dead, other] = [1, 2].map(|step| (leader + step) % 3);
    rig.kill(NodeId(dead));
    sleep(Duration::from_secs(1)).await;
    let (status, why) = refused(&file, &["remove", &other.to_string()]).await?;
    assert_eq!(status, UNAVAILABLE, "{why}");
    let expected = format!("node {dead} does not answer. Start it first, or bring it back with");
    assert!(why.contains(&expected), "{why}");
    rig.kill(NodeId(other));
    sleep(Duration::from_secs(1)).await;
    let (status, why) = refused(&file, &["members", "--write", "new.toml"]).await?;
    assert_eq!(status, UNAVAILABLE, "{why}");
    assert!(why.starts_with("no quorum: 1 of 3 members answered. "), "{why}");
    rig.start_all()?;
    rig.ready(PATIENCE).await?;
    let table = told(&file, &["members"]).await?;
    assert!(table.ends_with("the members have never changed"), "{table}");
    Ok(())
}
