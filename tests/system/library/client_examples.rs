//! Runs the examples in the clients' rustdoc against `indelible local`. The documentation tests only
//! compile them.

use std::error::Error;
use std::fs;
use std::path::Path;
use std::time::Duration;

use indelible::internals::tools::local::Ports;
use indelible::services::kv::{Condition, KvClient};
use indelible::services::lock::Ask;
use indelible::services::lock::client::{LockClient, Outcome, Terms, Want};
use indelible::{Cluster, NodeId, Slot, Storage};
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;

use crate::cli::local_command::start_with;
use crate::support::{Run, command, data, indelible, test, until};

const FILE: &str = "team/cluster.toml";

pub(super) fn tests() -> Vec<Trial> {
    vec![
        Trial::test("library::client_examples::every_example_is_copied_here", are_copied),
        test("library::client_examples::the_examples_run_against_local", run_examples),
    ]
}

/// Fails if an example that rustdoc does not run differs from its copy in this file, or has none.
fn are_copied() -> Result<(), Failed> {
    let bare = |line: &str| -> String {
        line.split("//").take(1).flat_map(str::split_whitespace).collect()
    };
    let copies: String = include_str!("client_examples.rs").lines().map(bare).collect();
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut search = command("grep", "-rlF no_run src/client src/services");
    let files = search.current_dir(root).run()?.success()?;
    assert!(files.lines().count() >= 2, "{files}");
    for file in files.lines() {
        for rest in fs::read_to_string(root.join(file))?.split("```no_run\n").skip(1) {
            let lines = rest.lines().filter_map(|line| line.trim_start().strip_prefix("///"));
            let lines = lines.map(str::trim).take_while(|line| *line != "```");
            let shown = lines.filter(|line| !line.starts_with("# ") && !line.starts_with("use "));
            let example: String = shown.map(bare).collect();
            assert!(!example.is_empty() && copies.contains(&example), "{file}: {example}");
        }
    }
    Ok(())
}

async fn kv_example() -> Result<(), Box<dyn Error>> {
    let cluster = Cluster::read("team/cluster.toml".as_ref())?;
    let client = KvClient::open(&cluster, Duration::from_secs(15))?;
    client.put("color", "blue").await?;
    if let Some(color) = client.get("color").await? {
        client.put_if("color", "green", Condition::LastSlot(color.slot)).await?;
    }
    client.close().await;
    Ok(())
}

async fn run_exclusively(
    cluster: &Cluster,
    write_report: impl AsyncFnOnce(Slot),
) -> Result<(), Box<dyn std::error::Error>> {
    let mut client = LockClient::open(cluster, Terms::default());
    let outcome = client.lock(&["report".into()], Want::Queue(None)).await?;
    let Outcome::Granted(mut tokens) = outcome else {
        return Err(format!("the lock was not granted: {outcome:?}").into());
    };
    let (name, token) = tokens.remove(0);
    write_report(token).await;
    client.ask(&Ask::Unlock { name, token: Some(token), session: None }).await?;
    client.end().await?;
    Ok(())
}

/// Fails if `Cluster::read` rejects the file that `local` writes, or if clients or `open_or_format`
/// ignore the ID in a file.
async fn run_examples() -> Result<(), Failed> {
    let (folder, ports) = (data()?, Ports::reserve(1)?);
    // Each test has its own process.
    std::env::set_current_dir(folder.path())?;
    let line = format!("indelible local team --members 1 --service all --port {}", ports.port(0));
    let (local, _, _lines) = start_with(folder.path(), &line)?;
    let pinned = async || Ok(Cluster::read_with_id(FILE.as_ref())?.1.is_some());
    until("the file has the ID", pinned).await?;

    kv_example().await?;
    let color = || indelible("kv get -f team color").run()?.success();
    assert_eq!(color()?.trim_end(), "green");
    let cluster = Cluster::read(FILE.as_ref())?;
    let mut tokens = Vec::new();
    for _ in 0..2 {
        run_exclusively(&cluster, async |token| tokens.push(token)).await?;
    }
    assert!(tokens[0] < tokens[1], "{tokens:?}");

    fs::write("twin.toml", format!("cluster_id = \"{:032x}\"\n{}", 7, cluster.to_toml()))?;
    let twin = Cluster::read("twin.toml".as_ref())?;
    let client = KvClient::open(&twin, Duration::from_secs(2))?;
    assert!(client.put("color", "red").await.is_err());
    assert_eq!(color()?.trim_end(), "green");

    local.stop(Signal::INT).await?;
    let open = |cluster| Storage::open_or_format("team/node-0".as_ref(), cluster, NodeId(0));
    let error = open(&twin).expect_err("the store has a different ID").to_string();
    assert!(error.contains("belongs to the cluster with ID"), "{error}");
    open(&Cluster::read(FILE.as_ref())?)?;
    Ok(())
}
