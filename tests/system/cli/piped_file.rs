//! Tests of a cluster file that comes from a pipe, which can be read only once.

use indelible::Cluster;
use libtest_mimic::{Failed, Trial};

use crate::support::exit::CONFIG;
use crate::support::{Output, Run, TestCluster, command, options, test};

pub(super) fn tests() -> Vec<Trial> {
    vec![test("cli::piped_file::a_piped_cluster_file_is_read_once_or_refused", piped)]
}

/// Runs a command whose cluster file is a named pipe. A second read of the pipe never ends.
async fn run(cluster: &TestCluster, line: &str) -> Result<Output, Failed> {
    command("sh", "-c")
        .arg("rm -f pipe; mkfifo pipe")
        .current_dir(cluster.folder())
        .run()?
        .success()?;
    let _writer = command("cp", "cluster.toml pipe").current_dir(cluster.folder()).start()?;
    cluster.offline(line).env("INDELIBLE_CLUSTER_FILE", "pipe").run_async().await
}

/// Fails if a command reads the pipe twice, if it creates something before it refuses the pipe, or
/// if a command that reads the file once refuses the pipe.
async fn piped() -> Result<(), Failed> {
    let mut cluster = TestCluster::plaintext(options(1), Cluster::with_all_services)?;
    cluster.up().await?;
    cluster.command("certs make --out keys").run()?.success()?;
    for line in [
        "status",
        "members",
        "chat",
        "kv put key value",
        "kv get key",
        "kv del key",
        "lock name -- true",
        "lock ls",
        "poll status",
        "retention",
        "verify",
        "backup --to room.backup",
    ] {
        run(&cluster, line).await?.success()?;
    }
    for line in [
        "format --id 0 --store new",
        "node --id 0 --init --store new",
        "join 1 --address 127.0.0.1:1 --store new",
        "replace 0 --store new",
        "restore room.backup --id 0 --store new",
        "members --write new",
        "certs make --out new",
        "certs node 1 -f pipe --out keys",
        "status --certs keys/node-0",
        "web --certs keys/node-0",
    ] {
        run(&cluster, line).await?.fails(CONFIG, "cannot be a pipe")?;
        assert!(!cluster.path("new").exists(), "{line}");
    }
    Ok(())
}
