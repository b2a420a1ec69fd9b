//! A cluster of `all` under TLS goes from release 0.5.0 or later to this program, and back again.
//!
//! This program adds no stored format and no service version. So the release must find all that
//! this program has written: in snapshots, in the log, in a state transfer and in a backup.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::Path;

use indelible::paxos::NodeId;
use indelible::tools::local::Options;
use libtest_mimic::{Failed, Trial};

use super::every_service::{FILLER, Users};
use crate::support::need::Need;
use crate::support::released::{self, Release, command_on};
use crate::support::{PROGRAM, Run, TestCluster, entries, history, options, test_if, until};

const NODES: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

/// A limit on the age makes the leader write time checks, which snapshots hold, too.
const POLICY: &str = "--max-age 90d --max-bytes 10GB";

pub(super) fn tests() -> Vec<Trial> {
    let to = |release: &'static Release| {
        let name = format!("releases::way_back::to_{}_after_using_every_service", release.label());
        test_if(&name, &[Need::Released(release)], move || there_and_back(release))
    };
    released::since("0.5.0").iter().map(to).collect()
}

/// Fails if this program activates a new version of a service, proposes a new command, or adds a
/// field to a snapshot, a record to the log, or a file to the store.
async fn there_and_back(release: &Release) -> Result<(), Failed> {
    let (old, new) = (release.program, *PROGRAM);
    let mut cluster = start(old).await?;
    let id = cluster.wait_for_id().await?;
    let mut users = Users::begin(&cluster, old).await?;
    users.visit(&cluster, old).await?;
    // A gateway may be upgraded before its members, and may go back after them.
    users.visit(&cluster, new).await?;
    trim_logs(&mut cluster).await?;
    let released_files = file_names(&cluster)?;

    for node in NODES {
        cluster.shut_down(node).await?;
        start_with(&mut cluster, node, new).await?;
    }
    users.visit(&cluster, old).await?;
    users.visit(&cluster, new).await?;
    for order in [POLICY, &format!("--before={}", users.first_slot)] {
        cluster.when_available(&format!("retention {order}")).await?.success()?;
    }
    trim_logs(&mut cluster).await?;
    // The newest commands are in no snapshot, so the release has to apply them.
    users.visit(&cluster, new).await?;
    cluster.when_available("backup --to=new.backup").await?.success()?;
    assert_eq!(file_names(&cluster)?, released_files, "the files of a store");

    // The members go back in three ways: with an empty store, after a kill, and after a clean stop.
    let [replaced, killed, stopped] = NODES;
    cluster.shut_down(replaced).await?;
    cluster.wipe(replaced)?;
    cluster.set_program_of(replaced, Path::new(old));
    cluster.replace(replaced)?;
    cluster.wait_for_vote(replaced).await?;
    let transferred =
        released::wording(old, "the transfer of a snapshot has ended", "snapshot transfer ended");
    cluster.wait_for_log(replaced, transferred).await?;
    cluster.kill(killed);
    start_with(&mut cluster, killed, old).await?;
    cluster.shut_down(stopped).await?;
    start_with(&mut cluster, stopped, old).await?;

    users.visit(&cluster, old).await?;
    users.finish(&cluster, old).await?;
    assert_eq!(cluster.wait_for_id().await?, id);
    let run = async |line| command_on(old, &cluster, line).run_async().await;
    run("retention").await?.prints(0, POLICY)?;
    run("verify").await?.prints(0, "identical")?;
    run("backup --check=new.backup").await?.success()?;
    for node in NODES {
        cluster.shut_down(node).await?;
    }
    command_on(old, &cluster, "audit node-0 node-1 node-2").run()?.success().map(drop)
}

/// Starts a cluster of a released program, on stores that it has formatted.
async fn start(program: &str) -> Result<TestCluster, Failed> {
    let options = Options { program: program.into(), ..options(3) };
    let mut cluster = TestCluster::new(options, |cluster| cluster)?;
    // Some callers of 0.5.0 do not bind their client id to their certificate.
    cluster.expect_warnings(&["did not begin this session", "does not own this session"]);
    for node in NODES {
        cluster.wipe(node)?;
        let format = format!("format --id={0} --store=node-{0} --ballast=0", node.0);
        command_on(program, &cluster, &format).run()?.success()?;
    }
    // For that reason, 0.5.0 settles its id reliably only in plaintext.
    cluster.set_flags(&["--tls=off"]);
    cluster.start_all()?;
    let settled = released::wording(program, "the id of this cluster is", "the cluster ID is");
    for node in NODES {
        cluster.wait_for_log(node, settled).await?;
    }
    for node in NODES {
        cluster.shut_down(node).await?;
    }
    cluster.set_flags(&history::PACE);
    cluster.up().await?;
    Ok(cluster)
}

async fn start_with(cluster: &mut TestCluster, node: NodeId, program: &str) -> Result<(), Failed> {
    cluster.set_program_of(node, Path::new(program));
    cluster.up().await
}

/// Adds lines until no log holds the commands so far. Their effects are then only in snapshots.
async fn trim_logs(cluster: &mut TestCluster) -> Result<(), Failed> {
    let end = history::end(cluster).await;
    until("the logs are trimmed", async || {
        let mut chat = cluster.command(&format!("chat --name={FILLER}"));
        chat.run_with("more\n".repeat(25))?.success()?;
        let statuses = cluster.statuses().await;
        Ok(statuses.iter().all(|it| it.as_ref().is_some_and(|it| it.trimmed >= end)))
    })
    .await
}

/// Returns the names at the top of the stores. A release would ignore a new file in silence.
fn file_names(cluster: &TestCluster) -> Result<BTreeSet<OsString>, Failed> {
    let mut names = BTreeSet::new();
    for node in NODES {
        let paths = entries(&cluster.store(node))?;
        names.extend(paths.iter().filter_map(|path| path.file_name()).map(OsString::from));
    }
    names.retain(|name| !name.to_string_lossy().starts_with(".tmp"));
    Ok(names)
}
