//! Tests of majorities around a reconfiguration: a bare majority goes on and can change the
//! members, and a majority of outdated stores stops.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use indelible::local::ports::Ports;
use indelible::local::process::{Output, Process};
use indelible::local::rig::Rig;
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};
use tokio::process::Command;
use tokio::time::sleep;

use super::{UNAVAILABLE, indelible, told};
use crate::history::{self, PATIENCE, PROGRAM, Teller};
use crate::{replace, run};

pub(super) fn trials() -> Vec<Trial> {
    vec![
        history::trial("membership::a_member_that_missed_changes_completes_a_majority", missed),
        history::trial("membership::two_dead_members_of_five_are_removed", two_dead),
        history::trial("membership::outdated_stores_stop_at_the_first_contact", fork),
    ]
}

/// The exit status of a node whose store must not be used any more.
const DISK: i32 = 74;

/// Node 3, which joins a cluster of three.
struct Joiner {
    file: PathBuf,
    data: PathBuf,
    ports: Ports,
}

impl Joiner {
    fn new(rig: &Rig, data: &Path) -> Result<Joiner, Failed> {
        Ok(Joiner { file: rig.cluster_file(), data: data.to_owned(), ports: Ports::reserve(1)? })
    }

    fn start(&self, words: &[&str]) -> Result<Process, Failed> {
        let mut args: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        args.push(format!("--cluster-file={}", self.file.display()));
        args.push(format!("--store={}", self.data.join("joiner").display()));
        args.push(format!("--address=127.0.0.1:{}", self.ports.port(0)));
        Ok(Process::spawn(PROGRAM.as_ref(), args, Output::Nowhere, &self.data.join("joiner.log"))?)
    }

    /// Joins, and waits until the node votes.
    async fn join(&self) -> Result<Process, Failed> {
        let process = self.start(&["join", "3", "--ballast=0"])?;
        let until = Instant::now() + PATIENCE;
        loop {
            let log = fs::read_to_string(self.data.join("joiner.log"))?;
            if log.contains("this node votes from slot ") {
                return Ok(process);
            }
            assert!(Instant::now() < until, "{log}");
            sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Removes a member, and retries while the cluster is not ready for that. Returns the advice.
async fn remove(file: &Path, id: &str) -> Result<String, Failed> {
    let until = Instant::now() + PATIENCE;
    loop {
        let output = indelible(file, &["remove", id]).await?;
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        if output.status.success() {
            return Ok(said);
        }
        assert!(output.status.code() == Some(UNAVAILABLE) && Instant::now() < until, "{said}");
    }
}

/// Node 2 is down while 3 joins and 0 is removed. Then 1 dies, and 2 returns.
///
/// Fails if a node that waits for its rollback check ignores the canvass of a node that it does not
/// know.
async fn missed() -> Result<(), Failed> {
    let data = run::data()?;
    let mut rig = history::rig(3, data.path()).await?;
    Teller::new(&rig).say(1, 16).await?;
    rig.kill(NodeId(2));
    let joiner = Joiner::new(&rig, data.path())?;
    let _running = joiner.join().await?;
    remove(&rig.cluster_file(), "0").await?;
    rig.kill_all(&[NodeId(0), NodeId(1)]);
    rig.start(NodeId(2))?;
    Teller::new(&rig).say(1, 16).await
}

/// Fails if a member that has not connected since the leader started blocks the first change.
async fn two_dead() -> Result<(), Failed> {
    let data = run::data()?;
    let mut rig = history::rig(5, data.path()).await?;
    Teller::new(&rig).say(1, 16).await?;
    rig.kill_all(&[0, 1, 2, 3, 4].map(NodeId));
    (0..3).try_for_each(|id| rig.start(NodeId(id)))?;
    Teller::new(&rig).say(1, 16).await?;
    remove(&rig.cluster_file(), "3").await?;
    remove(&rig.cluster_file(), "4").await?;
    rig.kill(NodeId(0));
    Teller::new(&rig).say(1, 16).await
}

/// An old image of node 1 and the store of the removed node 0 acknowledge more lines than the
/// cluster has. Then the members 2 and 3 return.
///
/// Fails if the two go on, if a member learns their lines, or if `remove` does not advise wiping.
async fn fork() -> Result<(), Failed> {
    let data = run::data()?;
    let mut rig = history::rig(3, data.path()).await?;
    let (file, [zero, one, two]) = (rig.cluster_file(), [0, 1, 2].map(NodeId));
    Teller::new(&rig).say(1, 16).await?;
    rig.kill_all(&[zero, one]);
    let image = data.path().join("image");
    assert!(Command::new("cp").arg("-a").arg(rig.store(one)).arg(&image).status().await?.success());
    rig.start(one)?;
    let joiner = Joiner::new(&rig, data.path())?;
    let running = joiner.join().await?;
    let advice = remove(&file, "0").await?;
    assert!(advice.contains("Wipe the store of node 0"), "{advice}");
    // Nodes 2 and 3 have all slots once they have decided one without node 1.
    rig.kill(one);
    Teller::new(&rig).say(1, 16).await?;
    rig.kill(two);
    drop(running);

    fs::remove_dir_all(rig.store(one))?;
    fs::rename(&image, rig.store(one))?;
    [zero, one].into_iter().try_for_each(|node| rig.start(node))?;
    Teller::new(&rig).say(30, 32).await?;

    rig.start(two)?;
    let _running = joiner.start(&["node", "--id=3"])?;
    let (status, line) = replace::ended(&mut rig, one).await?;
    assert!(status == DISK && line.contains("`indelible replace 1 "), "{status}: {line}");
    replace::ended(&mut rig, zero).await?;
    Teller::new(&rig).say(1, 16).await?;
    let room = told(&file, &["chat", "--name", "ann"]).await?;
    assert_eq!(room.lines().count(), 3, "{room}");
    Ok(())
}
