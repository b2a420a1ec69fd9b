//! Tests that programs written against earlier releases compile and run unchanged.
//!
//! The tests fail if a name, an argument or a field that these programs use is removed or changes
//! its meaning.

use indelible::node::Pace;
use indelible::tools::local::ports::Ports;
use indelible::{Client, Cluster, NodeId, StateMachine, Storage, server};
use libtest_mimic::{Failed, Trial};

use crate::support::{TIMEOUT, TestCluster, data, history, options, test};

/// Returns one test for each released program.
pub(crate) fn tests() -> Vec<Trial> {
    vec![
        Trial::test("releases::programs::the_released_counter_runs", || finished(&counter::run())),
        Trial::test("releases::programs::the_released_lock_client_runs", || finished(&lock::run())),
        Trial::test("releases::programs::the_released_shapes_run", || finished(&shapes::run())),
        test("releases::programs::the_kv_example_of_0_2_survives_a_restart", || {
            use kv_0_2::{Kv, read, write};
            kv(
                Kv::default,
                async |it| Ok(read(it, "colour").await?),
                async |it, key, old, new| Ok(write(it, key, old, new).await?),
            )
        }),
        test("releases::programs::the_kv_example_of_0_3_survives_a_restart", || {
            use kv_0_3::{Kv, read, write};
            kv(
                Kv::default,
                async |it| Ok(read(it, "colour").await?),
                async |it, key, old, new| Ok(write(it, key, old, new).await?),
            )
        }),
        test("releases::programs::the_kv_example_of_0_4_survives_a_restart", || {
            use kv_0_4::{Kv, read, write};
            kv(
                Kv::default,
                async |it| Ok(read(it, "colour").await?),
                async |it, key, old, new| Ok(write(it, key, old, new).await?),
            )
        }),
        test("releases::programs::the_kv_example_of_0_8_survives_a_restart", || {
            use kv_0_8::{Kv, read, write};
            kv(
                Kv::default,
                async |it| Ok(read(it, "colour").await?),
                async |it, key, old, new| Ok(write(it, key, old, new).await?),
            )
        }),
        test("releases::programs::the_bank_example_of_0_8_survives_a_restart", bank),
        test("releases::programs::the_kv_client_of_0_9_runs", kv_client),
    ]
}

fn finished(outcome: &Result<(), String>) -> Result<(), Failed> {
    outcome.clone().map_err(Failed::from)
}

/// Includes a released program unchanged, as a module whose `run` calls its `main`.
macro_rules! program {
    ($name:ident, $file:literal) => {
        #[allow(deprecated, clippy::all, clippy::print_stdout, reason = "kept as it was written")]
        mod $name {
            include!($file);

            pub(super) fn run() -> Result<(), String> {
                main().map_err(|error| error.to_string())
            }
        }
    };
}

program!(counter, "../../released/0.1.0/api/counter.rs");
program!(lock, "../../released/0.1.0/api/lock.rs");
program!(shapes, "../../released/0.2.0/api/shapes.rs");
// In this file, the module comment became an ordinary comment, because `include!` rejects it.
program!(kv_client_0_9, "../../released/0.9.0/api/kv_client.rs");

#[rustfmt::skip]
#[path = "../../released/0.2.0/api/kv_example.rs"]
#[allow(dead_code, deprecated, unreachable_pub, clippy::all, reason = "kept as it was written")]
mod kv_0_2;

#[rustfmt::skip]
#[path = "../../released/0.3.0/api/kv_example.rs"]
#[allow(dead_code, deprecated, unreachable_pub, clippy::all, reason = "kept as it was written")]
pub(crate) mod kv_0_3;

// Releases 0.5.0 to 0.7.0 have the same example.
#[rustfmt::skip]
#[path = "../../released/0.4.0/api/kv_example.rs"]
#[allow(dead_code, deprecated, unreachable_pub, clippy::all, reason = "kept as it was written")]
pub(super) mod kv_0_4;

// Release 0.9.0 has the same two examples.
#[rustfmt::skip]
#[path = "../../released/0.8.0/api/kv_example.rs"]
#[allow(dead_code, deprecated, unreachable_pub, clippy::all, reason = "kept as it was written")]
mod kv_0_8;

#[rustfmt::skip]
#[path = "../../released/0.8.0/api/bank.rs"]
#[allow(unused, deprecated, unreachable_pub, clippy::all, reason = "kept as it was written")]
mod bank_0_8;

async fn kv_client() -> Result<(), Failed> {
    let mut cluster = TestCluster::plaintext(options(1), Cluster::with_all_services)?;
    cluster.up().await?;
    // The program reads the cluster file that the first argument of its process names. Each test
    // has its own process, so this test can change the working directory.
    let argument = std::env::args().nth(1).ok_or("the process of a test has arguments")?;
    std::fs::copy(cluster.cluster_file(), cluster.path(&argument))?;
    std::env::set_current_dir(cluster.folder())?;
    finished(&tokio::task::spawn_blocking(kv_client_0_9::run).await?)
}

/// Fails if the example's node no longer starts, or loses a deposit at a restart.
async fn bank() -> Result<(), Failed> {
    use bank_0_8::{Command, Query, Reply, call, read, run_node};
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
/// only compiled. Fails if a restart no longer reaches `restore` of a service of that time.
async fn kv<M: StateMachine + Send + 'static>(
    machine: fn() -> M,
    read_colour: impl AsyncFn(&Client) -> Result<String, Failed>,
    write: impl AsyncFn(&Client, &str, Option<&str>, &str) -> Result<String, Failed>,
) -> Result<(), Failed> {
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
        let node = server::run(&cluster, options, storage, machine(), stopped);
        let calls = async {
            let (client, _stops_the_node) = (Client::connect(&cluster), stop);
            assert_eq!(write(&client, "colour", Some(old), new).await?, "ok");
            assert_eq!(read_colour(&client).await?, new);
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
