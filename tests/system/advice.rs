//! Tests of the commands that messages recommend: each runs as printed, in the situation in which
//! the program prints it.
//!
//! The tests fail if a recommended command lacks a flag that it needs, or does not help.

use std::fs::{self, File};
use std::process::Command;

use indelible::node::Error;
use indelible::paxos::NodeId;
use indelible::tools::local::Rig;
use libtest_mimic::{Failed, Trial};

use crate::history::{PACE, Teller};
use crate::support::{PATIENCE, Run, TestCluster, indelible, test, until};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("advice::the_commands_of_a_lost_or_damaged_store_help", lost),
        test("advice::the_commands_that_compare_and_print_stores_work", compared),
    ]
}

const VICTIM: NodeId = NodeId(2);

/// The commands between backticks of a message.
fn advised(message: &str) -> Vec<String> {
    let quoted = message.split('`').skip(1).step_by(2);
    quoted.filter(|it| it.starts_with("indelible ")).map(str::to_owned).collect()
}

/// Makes a command as printed, with the words in capitals filled in.
fn command(rig: &Rig, advice: &str) -> Command {
    let mut command = indelible("");
    for word in advice.split_whitespace().skip(1) {
        match word {
            "FILE" => drop(command.arg(rig.cluster_file())),
            "BACKUP" => drop(command.arg(rig.folder().join("last.backup"))),
            "ID" => drop(command.arg(VICTIM.0.to_string())),
            "DIR" | "STORE" => drop(command.arg(rig.store(VICTIM))),
            "STORE.." => drop(command.args((0..3).map(|node| rig.store(NodeId(node))))),
            _ => drop(command.arg(word)),
        }
    }
    command
}

/// Runs a command to its end, and fails if it fails or prints nothing.
fn follow(rig: &Rig, advice: &str) -> Result<(), Failed> {
    assert!(!command(rig, advice).run()?.success()?.is_empty(), "`{advice}` prints nothing");
    Ok(())
}

async fn lost() -> Result<(), Failed> {
    let mut rig = TestCluster::running(3, &PACE).await?;
    for damage in ["gone", "cut"] {
        rig.kill(VICTIM);
        let store = rig.store(VICTIM);
        if damage == "gone" {
            fs::remove_dir_all(&store)?;
        } else {
            File::options().write(true).open(store.join("log/db"))?.set_len(0)?;
        }
        rig.start(VICTIM)?;
        let (_, message) = rig.wait_for_exit(VICTIM).await?;
        let advice = advised(&message);
        let advice = advice.iter().find(|it| it.contains(" replace ")).ok_or(message.clone())?;
        if store.exists() {
            // The message says so, too.
            fs::rename(&store, rig.path("kept"))?;
        }
        // It goes on as the node.
        let mut node = command(&rig, advice).start()?;
        until(advice, async || {
            assert!(node.is_alive(), "`{advice}` has ended");
            Ok(rig.status(VICTIM).await.is_some_and(|status| status.votes))
        })
        .await?;
    }
    Ok(())
}

async fn compared() -> Result<(), Failed> {
    let mut rig = TestCluster::running(3, &PACE).await?;
    let mut teller = Teller::new(&rig);
    teller.say(20, 10).await?;
    rig.ready(PATIENCE).await?;
    let errors: [Error<std::io::Error>; 2] =
        [Error::Replaced(VICTIM), Error::Unadmitted { node: VICTIM, by: NodeId(0), members: 2 }];
    follow(&rig, "indelible verify -f FILE")?;
    (0..3).for_each(|node| rig.kill(NodeId(node)));
    for error in errors {
        let message = error.to_string();
        let advice = advised(&message);
        assert!(!advice.is_empty(), "{message}");
        for command in advice {
            follow(&rig, &command)?;
        }
    }
    Ok(())
}
