//! Tests of the commands that messages recommend: each runs as printed, in the situation in which
//! the program prints it.
//!
//! The tests fail if a recommended command lacks a flag that it needs, or does not help.

use std::fs::{self, File};
use std::process::{Command, Stdio};

use indelible::NodeError as Error;
use indelible::internals::tools::local::{LocalCluster, Ports};
use indelible::paxos::NodeId;
use libtest_mimic::{Failed, Trial};

use crate::support::history::{ChatWriter, PACE};
use crate::support::http::{self, Http};
use crate::support::{
    self, PROGRAM, Run, TIMEOUT, TestCluster, data, exit, indelible, test, until,
};

pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("cli::advice::commands_suggested_for_a_lost_or_corrupted_store_work", lost),
        test("cli::advice::the_commands_that_compare_and_print_stores_work", compared),
        test("cli::advice::status_suggested_by_a_gateway_works_when_pasted", gateway),
        test("cli::advice::status_suggested_by_a_client_works_when_pasted", client),
        test("cli::advice::a_lock_label_that_quotes_a_command_is_not_rewritten", label),
        Trial::test("cli::advice::advice_from_the_lock_helper_names_the_binary", helper),
    ]
}

/// A PATH without the binary under test, as after `make run`.
const BARE_PATH: &str = "/usr/bin:/bin";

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
            // The node would recover its log from the tail.
            fs::remove_file(store.join("tail"))?;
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

/// Pastes the `status` command that a message suggests into a shell without any of our variables,
/// and checks that the command reaches node 0.
fn paste_status(cluster: &TestCluster, message: &str) -> Result<(), Failed> {
    let mut quoted = message.split('`').skip(1).step_by(2);
    let advice = quoted.find(|it| it.contains("indelible status")).ok_or(message)?;
    let mut shell = support::command("sh", "-c");
    shell.arg(format!("{advice} --json --timeout 30s")).current_dir(cluster.folder());
    let output = shell.env_clear().env("PATH", BARE_PATH).run()?;
    assert!(output.json()[0]["role"].is_string(), "{output:?}");
    Ok(())
}

/// Fails if the advice lacks the binary's path, the quoted cluster file or the certificate, or if
/// an HTTP response reveals one of these paths.
async fn gateway() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(3, &[]).await?;
    fs::copy(cluster.cluster_file(), cluster.path("my team.toml"))?;
    let ports = Ports::reserve(1)?;
    let address = format!("127.0.0.1:{}", ports.port(0));
    let log = cluster.path("gateway.txt");
    let mut web = cluster.offline(&format!("web --api {address} -f"));
    web.arg("my team.toml").env("PATH", BARE_PATH);
    let _web = web.stdout(Stdio::null()).stderr(File::create(&log)?).start()?;
    http::wait_for(ports.port(0), "/readyz", 200).await?;

    cluster.kill_all(&[NodeId(1), NodeId(2)]);
    let hold = "PUT /v1/locks/job/holds/0123456789abcdef0123456789abcdef?ttl_ms=30000";
    for request in [hold, "GET /v1/kv/color", "GET /readyz"] {
        let response = Http::new(&address).fetch(request, "")?.expect(503)?;
        assert!(!response.contains("team.toml") && !response.contains(*PROGRAM), "{response}");
    }
    let logged = async || Ok(Some(fs::read_to_string(&log)?).filter(|it| it.contains(" status ")));
    paste_status(&cluster, &until("the gateway's warning", logged).await?)
}

/// Fails if the advice of a client lacks the cluster file, or the addresses that replace it.
async fn client() -> Result<(), Failed> {
    for mut cluster in [TestCluster::formatted(3)?, TestCluster::by_addresses(3)?] {
        cluster.up().await?;
        cluster.kill_all(&[NodeId(1), NodeId(2)]);
        let mut chat = cluster.command("chat --wait 1s");
        let output = chat.env("PATH", BARE_PATH).run_with("hello\n")?;
        paste_status(&cluster, &output.fails(exit::UNAVAILABLE, "no quorum")?.err)?;
    }
    Ok(())
}

/// Fails if a command in a label gets the path of the binary or the name of the helper process, or
/// if a control character in it reaches the terminal.
async fn label() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    let mut holder = cluster.command("lock job --ttl 10m");
    holder.args(["--label", "nightly `indelible backup -f FILE`\u{1b}[2J"]).run()?.success()?;
    for job in [&[][..], &["--", "true"]] {
        let output = cluster
            .command("lock job --nowait --ttl 10s")
            .args(job)
            .env("PATH", BARE_PATH)
            .run()?;
        output.fails(exit::BUSY, "nightly `indelible backup -f FILE`\\u{1b}[2J")?;
    }

    // The helper's own variables must not change the advice of a binary that the job runs.
    let variables = cluster.command("lock other").args(["--", "env"]).run()?.success()?;
    assert!(!variables.contains("INDELIBLE_HELPER_PROGRAM"), "{variables}");
    Ok(())
}

/// Fails if the helper process, which reads the cluster file, suggests running `lock-keeper`.
fn helper() -> Result<(), Failed> {
    let folder = data()?;
    let without_node_0 = "cluster = \"room\"\n[[node]]\nid = 1\naddress = \"127.0.0.1:1\"\n";
    fs::write(folder.path().join("gap.toml"), without_node_0)?;
    let mut lock = indelible("lock -f gap.toml job -- true");
    let output = lock.current_dir(&folder).env("PATH", BARE_PATH).run()?;
    output.fails(exit::CONFIG, &format!("`{PROGRAM} members --write FILE`")).map(drop)
}
