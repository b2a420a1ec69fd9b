//! Tests of the commands that messages recommend: each runs as printed, in the situation in which
//! the program prints it.
//!
//! The tests fail if a recommended command lacks a flag that it needs, or does not help.

use std::fs::{self, File};
use std::process::Command;

use indelible::node::Error;
use indelible::paxos::NodeId;
use indelible::tools::local::LocalCluster;
use libtest_mimic::{Failed, Trial};

use crate::support::history::{ChatWriter, PACE};
use crate::support::{Run, TIMEOUT, TestCluster, indelible, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("cli::advice::commands_suggested_for_a_lost_or_corrupted_store_work", lost),
        test("cli::advice::the_commands_that_compare_and_print_stores_work", compared),
    ]
}

const VICTIM: NodeId = NodeId(2);

/// Returns the commands that a message quotes in backticks.
fn advised(message: &str) -> Vec<String> {
    let quoted = message.split('`').skip(1).step_by(2);
    quoted.filter(|it| it.starts_with("indelible ")).map(str::to_owned).collect()
}

/// Builds a command as printed, and fills in its upper-case placeholders.
fn command(cluster: &LocalCluster, advice: &str) -> Command {
    let mut command = indelible("");
    for word in advice.split_whitespace().skip(1) {
        match word {
            "FILE" => drop(command.arg(cluster.cluster_file())),
            "BACKUP" => drop(command.arg(cluster.folder().join("last.backup"))),
            "ID" => drop(command.arg(VICTIM.0.to_string())),
            "DIR" | "STORE" => drop(command.arg(cluster.store(VICTIM))),
            "STORE..." => drop(command.args((0..3).map(|node| cluster.store(NodeId(node))))),
            _ => drop(command.arg(word)),
        }
    }
    command
}

/// Runs a command to its end, and fails if it fails or prints nothing.
fn follow(cluster: &LocalCluster, advice: &str) -> Result<(), Failed> {
    assert!(!command(cluster, advice).run()?.success()?.is_empty(), "`{advice}` prints nothing");
    Ok(())
}

async fn lost() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(3, &PACE).await?;
    for damage in ["gone", "cut"] {
        cluster.kill(VICTIM);
        let store = cluster.store(VICTIM);
        if damage == "gone" {
            fs::remove_dir_all(&store)?;
        } else {
            File::options().write(true).open(store.join("log/db"))?.set_len(0)?;
        }
        cluster.start(VICTIM)?;
        let (_, message) = cluster.wait_for_exit(VICTIM).await?;
        let advice = advised(&message);
        let advice = advice.iter().find(|it| it.contains(" replace ")).ok_or(message.clone())?;
        if store.exists() {
            // The message also tells the operator to move the old store away.
            fs::rename(&store, cluster.path("kept"))?;
        }
        // The command keeps running as the node.
        let mut node = cluster.as_node(VICTIM, &mut command(&cluster, advice)).start()?;
        until(advice, async || {
            assert!(node.is_alive(), "`{advice}` has ended");
            Ok(cluster.status(VICTIM).await.is_some_and(|status| status.votes))
        })
        .await?;
    }
    Ok(())
}

async fn compared() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(3, &PACE).await?;
    let mut writer = ChatWriter::new(&cluster);
    writer.say(20, 10).await?;
    cluster.ready(TIMEOUT).await?;
    let errors: [Error<std::io::Error>; 2] =
        [Error::Replaced(VICTIM), Error::Unadmitted { node: VICTIM, by: NodeId(0), members: 2 }];
    follow(&cluster, "indelible verify -f FILE")?;
    (0..3).for_each(|node| cluster.kill(NodeId(node)));
    for error in errors {
        let message = error.to_string();
        let mut advice = advised(&message);
        // `replace` needs a running cluster, and prints no store.
        advice.retain(|command| !command.starts_with("indelible replace"));
        assert!(!advice.is_empty(), "{message}");
        for command in advice {
            follow(&cluster, &command)?;
        }
    }
    Ok(())
}
