//! Tests of paths outside a container's volume. A tmpfs stands for such a path.

use std::fs;
use std::path::Path;

use indelible::NodeId;
use libtest_mimic::{Failed, Trial};

use crate::support::exit::CONFIG;
use crate::support::need::Need;
use crate::support::small_disk::SmallDisk;
use crate::support::{Run, TestCluster, command, entries, indelible, options, test_if};

const VARIABLE: &str = "INDELIBLE_VOLUME";
const VOLUME: &str = "/var/lib/indelible";
const OUTSIDE: &str = "is not on a persistent volume";

pub(super) fn tests() -> Vec<Trial> {
    vec![
        test_if("storage::volumes::nothing_is_created_outside_a_volume", &[Need::Root], refused),
        test_if("storage::volumes::only_a_mounted_volume_is_advised", &[Need::Root], advice),
        test_if("storage::volumes::volumes_and_existing_stores_work", &[Need::Root], allowed),
        test_if("storage::volumes::an_empty_dir_takes_no_backup", &[Need::Root], empty_dir),
    ]
}

/// Fails if a command creates a store or a backup that would vanish, or changes the membership.
async fn refused() -> Result<(), Failed> {
    let (mut cluster, memory) =
        (TestCluster::plaintext(options(3), |it| it)?, SmallDisk::mount(64)?);
    cluster.up().await?;
    cluster.command("backup --to room.backup").run()?.success()?;
    let members = cluster.command("members").run()?.success()?;
    cluster.kill(NodeId(2));
    let mut commands = Vec::from(
        [
            "backup --to",
            "backup --from-store node-2 --accept-loss --to",
            "format --id=2 --store",
            "node --id=2 --init --store",
            "node --id=2 --init --replace-lost --store",
            "join 3 --address=127.0.0.1:1 --store",
            "replace 2 --store",
            "restore room.backup --id=0 --store",
        ]
        .map(|line| {
            let mut command = cluster.offline(line);
            command.env("INDELIBLE_CLUSTER_FILE", cluster.cluster_file());
            command
        }),
    );
    commands.push(indelible("local"));
    for mut command in commands {
        command.arg(memory.path().join("new")).env(VARIABLE, VOLUME);
        command.run_async().await?.fails(CONFIG, OUTSIDE)?;
        assert!(entries(memory.path())?.is_empty(), "{command:?}");
    }
    assert_eq!(cluster.when_available("members").await?.success()?, members);
    Ok(())
}

/// Fails if the image declares an anonymous volume, which would pass the check, if a refusal advises
/// the directory that it has refused, or if it omits a volume that is mounted.
async fn advice() -> Result<(), Failed> {
    let dockerfile = include_str!("../../../packaging/Dockerfile");
    assert!(!dockerfile.lines().any(|line| line.starts_with("VOLUME")));
    let (cluster, memory) = (TestCluster::formatted(1)?, SmallDisk::mount(1)?);
    let refusal = |volume: &Path| {
        let mut backup = cluster.command("backup");
        backup.arg("--to").arg(memory.path().join("room.backup")).env(VARIABLE, volume);
        Ok::<_, Failed>(backup.run()?.fails(CONFIG, "pass --to -")?.err)
    };
    let unmounted = refusal(memory.path())?;
    assert!(unmounted.contains("Mount a volume") && !unmounted.contains("in the volume"));

    let mounted = cluster.path("mounted");
    fs::create_dir(&mounted)?;
    command("mount", "--bind").args([&mounted, &mounted]).run()?.success()?;
    let refused = refusal(&mounted);
    command("umount", "--lazy").arg(&mounted).run()?.success()?;
    assert!(refused?.contains(&format!("in the volume {}", mounted.display())));
    Ok(())
}

/// Fails if the check also stops a mounted directory, a pipe, an empty variable, an existing store
/// or the master program.
async fn allowed() -> Result<(), Failed> {
    let (mut cluster, memory) =
        (TestCluster::plaintext(options(1), |it| it)?, SmallDisk::mount(128)?);
    let node = NodeId(0);
    cluster.expect_warnings(&[OUTSIDE]);
    cluster.wipe(node)?;
    std::os::unix::fs::symlink(memory.path(), cluster.store(node))?;
    cluster.on_store(node, "format --id=0 --ballast=0").env(VARIABLE, "").run()?.success()?;
    let _node = cluster.spawn(node, cluster.node(node, "--init").env(VARIABLE, VOLUME))?;
    cluster.send("kept\n")?;
    assert!(cluster.log(node).contains(OUTSIDE));

    let backup = |target: &str| {
        cluster.command(&format!("backup --to {target}")).env(VARIABLE, VOLUME).run()?.success()
    };
    backup("/dev/null")?;
    let mounted = cluster.path("mounted");
    fs::create_dir(&mounted)?;
    command("mount", "--bind").args([&mounted, &mounted]).run()?.success()?;
    let written = backup("mounted/room.backup");
    command("umount", "--lazy").arg(&mounted).run()?.success()?;
    written?;

    let script = "start 1 1\nsendMessage 0 hello\nallClear\nprintChatLog 0\n";
    let mut master = indelible("master --data");
    master.arg(memory.path().join("master")).env(VARIABLE, VOLUME);
    master.run_with(script)?.prints(0, "0 0: hello").map(drop)
}

/// Fails if a backup is written to a pod's `emptyDir`, or if `--erase-hidden` cannot use that
/// directory for its temporary copy.
async fn empty_dir() -> Result<(), Failed> {
    let cluster = TestCluster::running(1, &[]).await?;
    cluster.send("hello\n")?;
    let source = cluster.path("volumes/kubernetes.io~empty-dir/tmp");
    let mounted = cluster.path("tmp");
    fs::create_dir_all(&source)?;
    fs::create_dir(&mounted)?;
    let backup = |flags: &str| {
        let mut backup = cluster.command(&format!("backup {flags}"));
        backup.env(VARIABLE, VOLUME).env("TMPDIR", &mounted).run()
    };
    command("mount", "--bind").args([&source, &mounted]).run()?.success()?;
    let (file, stream) = (backup("--to tmp/room.backup"), backup("--erase-hidden --to -"));
    command("umount", "--lazy").arg(&mounted).run()?.success()?;
    file?.fails(CONFIG, OUTSIDE)?.fails(CONFIG, "pass --to -")?;
    stream?.success()?;
    assert!(entries(&source)?.is_empty());
    Ok(())
}
