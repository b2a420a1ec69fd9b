//! Tests of backups that are written to a pipe and restored from a pipe.

use std::fs;
use std::process::Command;

use indelible::paxos::NodeId;
use libtest_mimic::Failed;

use crate::support::exit::DISK;
use crate::support::{PROGRAM, Run, TestCluster, command};

/// Returns a command that runs a line of bash in the folder of the cluster.
fn shell(cluster: &TestCluster, line: &str) -> Command {
    let mut bash = command("bash", "-o pipefail -c");
    bash.arg(format!("indelible() {{ '{PROGRAM}' \"$@\"; }}; {line}"))
        .current_dir(cluster.folder());
    bash
}

/// Fails if the summary goes into the backup, if `-` becomes a file, if a stream that ends early
/// is accepted or leaves a store, or if a restore reads its pipe twice.
pub(super) async fn write_check_and_restore() -> Result<(), Failed> {
    let mut cluster = TestCluster::running(1, &[]).await?;
    cluster.send("one\ntwo\nthree\n")?;
    for line in [
        "indelible backup -f cluster.toml --to - | gzip > room.gz",
        "gunzip < room.gz > room.backup",
        "indelible backup -f cluster.toml --to /dev/stdout > redirected",
        "mkfifo pipe; cat pipe > named & indelible backup -f cluster.toml --to pipe; wait",
    ] {
        shell(&cluster, line).run()?.success()?;
    }
    assert!(!cluster.path("-").exists());
    cluster.kill(NodeId(0));
    for line in [
        "gunzip < room.gz | indelible backup --check -",
        "indelible backup --check <(cat redirected)",
        "indelible backup --check - < named",
        "indelible backup --from-store node-0 --to - | indelible backup --check -",
    ] {
        shell(&cluster, line).run()?.prints(0, ", 3 entries, ")?;
    }

    let hall = cluster.cluster().to_toml().replace(cluster.cluster().short_name(), "hall");
    fs::write(cluster.path("hall.toml"), hall)?;
    let restore = "indelible restore - -f hall.toml --id 0 --ballast 0 --store new/store --first-slot 1000000";
    for reader in ["indelible backup --check -", restore] {
        let line = format!("head -c -1 room.backup | {reader}");
        shell(&cluster, &line).run()?.fails(DISK, "the file is truncated")?;
    }
    assert!(!cluster.path("new").exists());
    shell(&cluster, &format!("gunzip < room.gz | {restore}")).run()?.prints(0, "begins at slot")?;
    cluster.offline("inspect new/store --entries").run()?.prints(0, "three")?;
    Ok(())
}
