//! Tests of the script with which the nightly Job of Kubernetes rotates its backups.

use std::fs;
use std::path::Path;

use libtest_mimic::Failed;

use crate::support::exit::CONFIG;
use crate::support::{Output, PROGRAM, Run, TestCluster, command, entries};

/// Runs the script in the cluster's folder `backups`, for one generation.
fn rotate(cluster: &TestCluster) -> Result<Output, Failed> {
    let script =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/kubernetes/backup/rotate.sh");
    let programs = Path::new(*PROGRAM).parent().ok_or("no folder")?;
    let mut shell = command("sh", "");
    shell.arg(script).current_dir(cluster.path("backups")).env("GENERATIONS", "1");
    shell.env("PATH", format!("{}:/usr/bin:/bin", programs.display()));
    shell.env("INDELIBLE_REPLICAS", cluster.address(indelible::NodeId(0))).run()
}

/// Returns the number of backups with this cluster id.
fn generations(cluster: &TestCluster, id: &str) -> Result<usize, Failed> {
    let files = entries(&cluster.path("backups"))?;
    Ok(files.iter().filter(|file| file.to_string_lossy().contains(id)).count())
}

/// Fails if the backups of an empty cluster replace those of the lost one or become `latest`, if
/// `backup --check` shows no difference, or if a cluster's own old backups stay.
pub(super) async fn founded_again() -> Result<(), Failed> {
    let mut cluster = TestCluster::by_addresses(1)?;
    cluster.up().await?;
    cluster.send("real\n")?;
    let lost = cluster.wait_for_id().await?;
    fs::create_dir(cluster.path("backups"))?;
    rotate(&cluster)?.success()?;

    cluster.create_again().await?;
    let new = cluster.wait_for_id().await?;
    for _ in 0..2 {
        let output = rotate(&cluster)?.fails(CONFIG, "was not updated")?;
        assert!(output.out.contains("first entry: none"), "{output:?}");
    }
    cluster.offline("backup --check backups/latest").run()?.prints(0, "first entry: slot ")?;

    fs::remove_file(cluster.path("backups/latest"))?;
    rotate(&cluster)?.success()?;
    assert_eq!((generations(&cluster, &lost)?, generations(&cluster, &new)?), (1, 1));
    Ok(())
}
