//! Tests that a node without TLS stays on loopback, and that certificates are found by default.

use std::fs;
use std::future::pending;
use std::path::Path;
use std::process::{Command, Stdio};

use indelible::internals::tools::local::Ports;
use indelible::server::{self, Options, Server};
use indelible::{Client, Cluster, NodeId, Storage};
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use crate::library::kv::example::Kv;
use crate::support::exit::CONFIG;
use crate::support::need::Need;
use crate::support::{
    Child, PROGRAM, Run, TIMEOUT, command, data, http, isolation, released, test, test_if, until,
};

/// The needs of a test whose nodes listen beyond loopback, which they do only in its own network.
const OWN_NETWORK: &[Need] = &[Need::Root, Need::Network];

const TLS_TABLE: &str = "[tls]\nadmins = [\"ops\"]\n";

pub(super) fn tests() -> Vec<Trial> {
    let name = |name| format!("network::certificates::defaults::{name}");
    let with_release = [OWN_NETWORK, &[Need::Released(released::newest())]].concat();
    vec![
        test_if(&name("a_refused_node_changes_nothing"), OWN_NETWORK, refusals),
        test_if(&name("both_remedies_work_as_pasted"), OWN_NETWORK, remedies),
        test_if(&name("the_library_needs_an_opt_out"), OWN_NETWORK, library),
        test_if(&name("a_plaintext_cluster_upgrades_with_tls_off"), &with_release, upgrade),
        test(&name("certificates_are_found_beside_the_cluster_file"), search),
    ]
}

/// Writes the file of a cluster with these members, and appends `table`.
fn write_file(path: &Path, addresses: &[String], table: &str) -> Result<(), Failed> {
    let cluster = Cluster::from_addresses("room", addresses)?.with_all_services();
    Ok(fs::write(path, format!("{}\n{table}", cluster.to_toml()))?)
}

fn network_addresses(count: u16) -> Vec<String> {
    (0..count).map(|id| format!("{}:7000", isolation::host(NodeId(id)))).collect()
}

fn program_in(program: &str, directory: &Path, line: &str) -> Command {
    let mut command = command(program, line);
    command.current_dir(directory).env("INDELIBLE_BALLAST", "0");
    command
}

fn indelible_in(directory: &Path, line: &str) -> Command {
    program_in(*PROGRAM, directory, line)
}

/// Repeats a command until it succeeds, and returns its output.
async fn eventually(directory: &Path, line: &str) -> Result<String, Failed> {
    until(line, async || Ok(indelible_in(directory, line).run_async().await?.success().ok())).await
}

/// Returns the name of each entry in a directory, and the checksum of each file.
fn contents(directory: &Path) -> Result<String, Failed> {
    let script = "{ find .; find . -type f -exec cksum {} +; } | sort";
    command("sh", "-c").arg(script).current_dir(directory).run()?.success()
}

/// Fails if a command creates a store before it refuses, or if the check misses `--listen`,
/// `--address`, or a `[tls]` table on loopback.
async fn refusals() -> Result<(), Failed> {
    let data = data()?;
    let directory = data.path();
    let loopback: Vec<_> = (7000..7003).map(|port| format!("127.0.0.1:{port}")).collect();
    write_file(&directory.join("network.toml"), &network_addresses(3), "")?;
    write_file(&directory.join("loopback.toml"), &loopback, "")?;
    write_file(&directory.join("table.toml"), &loopback, "[tls]\n")?;
    let (before, own) = (contents(directory)?, isolation::address(7009));
    for (line, cause) in [
        ("node --init --id=0 -f network.toml".to_owned(), "anyone who can reach 10.1.0.1:7000"),
        ("node --init --replace-lost --id=1 -f network.toml".to_owned(), "reach 10.1.0.2:7000"),
        ("replace 2 -f network.toml".to_owned(), "reach 10.1.0.3:7000"),
        (format!("join 3 -f loopback.toml --address={own}"), "certs node 3 -f loopback.toml"),
        ("node --init --id=0 -f loopback.toml --listen=0.0.0.0:7000".to_owned(), "reach 0.0.0.0:"),
        ("node --init --id=0 -f loopback.toml --listen=[::]:7000".to_owned(), "reach [::]:7000"),
        ("node --init --id=0 -f table.toml".to_owned(), "certs/node-0 does not exist"),
        ("replace 1 -f table.toml".to_owned(), "certs/node-1 does not exist"),
    ] {
        let refused = indelible_in(directory, &line).arg("--store=store").run_async().await?;
        refused.fails(CONFIG, "cannot start without TLS")?.fails(CONFIG, cause)?;
        assert_eq!(contents(directory)?, before, "{line}");
    }
    Ok(())
}

/// Fails if a suggested command lacks a flag or a quote, or if the remedy with TLS admits plaintext.
async fn remedies() -> Result<(), Failed> {
    let data = data()?;
    let directory = data.path();
    fs::create_dir(directory.join("my room"))?;
    write_file(&directory.join("my room/cluster.toml"), &network_addresses(1), "")?;
    std::os::unix::fs::symlink("my room", directory.join("room"))?;
    let mut node = indelible_in(directory, "node --init --id 0 --store store -f");
    let refusal = node.arg("my room").run_async().await?.fails(CONFIG, "INDELIBLE_TLS=off")?.err;
    let suggested: Vec<_> = refusal.split('`').skip(1).step_by(2).collect();
    let [issue, with_tls, without_tls] = suggested[..] else { return Err(refusal.into()) };
    let paste = |line: &str| program_in("sh", directory, "-c").arg(format!("exec {line}")).start();

    assert!(paste(issue)?.ended().await?.success(), "{issue}");
    let node = paste(with_tls)?;
    eventually(directory, "status -f room --certs room/certs/node-0").await?;
    indelible_in(directory, "status -f room").run()?.fails(CONFIG, "requires TLS")?;
    node.stop(Signal::TERM).await?;

    // Without a `[tls]` table, the directory `certs` is ignored.
    node_is_refused(directory, "node --id 0 --store store -f room").await?;
    let node = paste(without_tls)?;
    eventually(directory, "status -f room").await?;
    node.stop(Signal::TERM).await
}

async fn node_is_refused(directory: &Path, line: &str) -> Result<(), Failed> {
    indelible_in(directory, line).run_async().await?.fails(CONFIG, "without TLS").map(drop)
}

/// Fails if `run_member` serves plaintext to the network, or if `Server::tls(None)` does not.
async fn library() -> Result<(), Failed> {
    let data = data()?;
    let cluster = Cluster::from_addresses("kv", &network_addresses(1))?;
    let open = || Storage::open_or_format(&data.path().join("store"), &cluster, NodeId(0));
    let refused = server::run_member(&cluster, open()?, Kv::default(), sleep(TIMEOUT));
    let refusal = refused.await.expect_err("a refusal").to_string();
    assert!(refusal.starts_with("cannot listen on 10.1.0.1:7000 without TLS"), "{refusal}");

    let storage = open()?;
    let server = Server::new(&cluster, Options::of(&storage)).tls(None);
    let client = Client::connect(&cluster);
    let query = timeout(TIMEOUT, client.query("key".into()));
    tokio::select! {
        ended = server.run(storage, Kv::default(), pending()) => Err(format!("{ended:?}").into()),
        answer = query => Ok(answer?.map(drop)?),
    }
}

/// Fails if a node without the variable starts or touches its store, or if the variable does not
/// keep a mixed cluster writable.
async fn upgrade() -> Result<(), Failed> {
    let data = data()?;
    let directory = data.path();
    write_file(&directory.join("room.toml"), &network_addresses(3), "")?;
    let line = |id| format!("node -f room.toml --id={id} --store=node-{id}");
    let mut nodes: Vec<Child> = Vec::new();
    for id in 0..3 {
        let mut node = program_in(released::newest().program, directory, &line(id));
        node.env("INDELIBLE_TLS", "off");
        nodes.push(node.arg("--init").stderr(Stdio::null()).start_tied()?);
    }
    eventually(directory, "kv put -f room.toml before old").await?;
    for id in 0..3 {
        nodes.remove(0).stop(Signal::TERM).await?;
        let store = directory.join(format!("node-{id}"));
        let before = contents(&store)?;
        node_is_refused(directory, &line(id)).await?;
        assert_eq!(contents(&store)?, before);

        let mut node = indelible_in(directory, &line(id));
        nodes.push(node.env("INDELIBLE_TLS", "off").stderr(Stdio::null()).start_tied()?);
        eventually(directory, &format!("kv put -f room.toml after-{id} new")).await?;
    }
    for (key, value) in [("before", "old"), ("after-0", "new"), ("after-2", "new")] {
        let stored = eventually(directory, &format!("kv get -f room.toml {key}")).await?;
        assert_eq!(stored.trim_end(), value);
    }
    Ok(())
}

/// Fails if the search starts in the working directory, if `certs make` omits the admin, if a client
/// guesses among several certificates or falls back to plaintext, or if `format` needs a certificate.
async fn search() -> Result<(), Failed> {
    let data = data()?;
    let directory = data.path();
    let run = |line: &str| indelible_in(directory, line).run();
    let ports = Ports::reserve(2)?;
    fs::create_dir(directory.join("room"))?;
    let address = format!("127.0.0.1:{}", ports.port(0));
    write_file(&directory.join("room/cluster.toml"), &[address], TLS_TABLE)?;
    run("format -f room --id=0 --store=store")?.success()?;
    let gateway = format!("web -f room --api=127.0.0.1:{}", ports.port(1));
    for line in ["status -f room", &gateway] {
        let refused = indelible_in(directory, line).run_async().await?;
        refused.fails(CONFIG, "no client certificate was found in room/certs")?;
    }

    run("certs make -f room --out room/certs")?.prints(0, "room/certs/client-ops")?;
    let _node = indelible_in(directory, "node -f room --id=0 --store=store").start_tied()?;
    eventually(directory, "kv put -f room key value").await?;
    let _gateway = indelible_in(directory, &gateway).stdout(Stdio::null()).start()?;
    http::wait_for(ports.port(1), "/readyz", 200).await?;
    run("status -f room --tls off")?.fails(CONFIG, "requires TLS")?;

    run("certs client ann --out room/certs")?.success()?;
    run("status -f room")?.fails(CONFIG, "room/certs/client-ann, room/certs/client-ops")?;
    run("status -f room --certs room/certs/client-ann")?.success().map(drop)
}
