//! Tests that programs written against the previous release compile and run unchanged.
//!
//! The tests fail if a name, an argument or a field that these programs use is removed or changes
//! its meaning.

use indelible::internals::tools::local::Ports;
use indelible::{Client, Cluster, NodeId, Pace, Storage, server};
use libtest_mimic::{Failed, Trial};

use crate::support::{TIMEOUT, TestCluster, data, history, options, test};

/// Returns one test for each released program.
pub(crate) fn tests() -> Vec<Trial> {
    vec![
        test("releases::programs::the_kv_example_survives_a_restart", kv),
        test("releases::programs::the_bank_example_survives_a_restart", bank),
        test("releases::programs::the_kv_client_runs", kv_client),
    ]
}

// In this file, the module comment became an ordinary comment, because `include!` rejects it.
#[allow(clippy::all, clippy::print_stdout, reason = "kept as it was written")]
mod kv_client {
    include!("../../released/0.13.0/api/kv_client.rs");

    pub(super) fn run() -> Result<(), String> {
        main().map_err(|error| error.to_string())
    }
}

#[rustfmt::skip]
#[path = "../../released/0.13.0/api/kv_example.rs"]
#[allow(dead_code, clippy::all, reason = "kept as it was written")]
pub(crate) mod kv_example;

#[rustfmt::skip]
#[path = "../../released/0.13.0/api/bank.rs"]
#[allow(unused, clippy::all, reason = "kept as it was written")]
mod bank_example;

async fn kv_client() -> Result<(), Failed> {
    let mut cluster = TestCluster::plaintext(options(1), Cluster::with_all_services)?;
    cluster.up().await?;
    // The program reads the cluster file that the first argument of its process names. Each test
    // has its own process, so this test can change the working directory.
    let argument = std::env::args().nth(1).ok_or("the process of a test has arguments")?;
    std::fs::copy(cluster.cluster_file(), cluster.path(&argument))?;
    std::env::set_current_dir(cluster.folder())?;
    Ok(tokio::task::spawn_blocking(kv_client::run).await??)
}

/// Fails if the example's node no longer starts, or loses a deposit at a restart.
async fn bank() -> Result<(), Failed> {
    use bank_example::{Command, Query, Reply, call, read, run_node};
    let (data, ports) = (data()?, Ports::reserve(1)?);
    let cluster = Cluster::from_addresses("bank", &[format!("127.0.0.1:{}", ports.port(0))])?;
    let file = data.path().join("bank.toml");
    cluster.write(&file)?;
    let store = data.path().join("store");
    for balance in [5, 10] {
        let deposit = async {
            let client = Client::connect(&cluster);
            let command = Command::Deposit { account: "ann".into(), amount: 5 };
            call(&client, command).await.expect("a reply");
            let reply = read(&client, Query::Balance { account: "ann".into() }).await;
            assert_eq!(reply.expect("a reply"), Reply::Balance(balance));
        };
        let node = run_node(&file, &store, NodeId(0), |_, _| (), deposit);
        tokio::time::timeout(TIMEOUT, node).await??;
    }
    Ok(())
}

/// Runs the service and the client functions of the example. Its `main` has fixed ports, and is
/// only compiled. Fails if a restart no longer reaches `restore`.
async fn kv() -> Result<(), Failed> {
    use kv_example::{Kv, read, write};
    let (data, ports) = (data()?, Ports::reserve(1)?);
    let cluster = Cluster::from_addresses("kv", &[format!("127.0.0.1:{}", ports.port(0))])?;
    let store = data.path().join("0");
    // Each run compares with the value that the previous run has written.
    for (old, new) in [("", "blue"), ("blue", "green")] {
        let storage = Storage::open_or_format(&store, &cluster, NodeId(0))?;
        let pace = Pace { snapshot_slots: 2, margin_slots: 0, ..Pace::default() };
        let options = server::Options { pace, ..server::Options::of(&storage) };
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let stopped = async { stopped.await.unwrap_or_default() };
        let node = indelible::Server::new(&cluster, options).run(storage, Kv::default(), stopped);
        let calls = async {
            let (client, _stops_the_node) = (Client::connect(&cluster), stop);
            assert_eq!(write(&client, "colour", Some(old), new).await?, "ok");
            assert_eq!(read(&client, "colour").await?, new);
            // The next run must find the value in a snapshot.
            while history::snapshots(&store).len() < 2 {
                write(&client, "other", None, "key").await?;
            }
            Ok::<_, Failed>(())
        };
        let (ended, called) = tokio::join!(node, tokio::time::timeout(TIMEOUT, calls));
        ended?;
        called??;
    }
    Ok(())
}
