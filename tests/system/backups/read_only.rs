//! Tests of the commands that only read a store, which may be on a disk that has failed.

use std::fs;

use indelible::NodeId;
use libtest_mimic::Failed;

use crate::support::exit::DISK;
use crate::support::history::{self, ChatWriter, PACE};
use crate::support::{Run, TestCluster, command, until};

const BACKUP: &str = "backup --from-store node-0 --to last.backup";

/// The calls that only read, unless `openat` has one of the flags below.
const READS: [&str; 14] = [
    "execve",
    "openat",
    "statx",
    "newfstatat",
    "fstat",
    "readlink",
    "fadvise64",
    "getdents64",
    "fcntl",
    "flock",
    "lseek",
    "read",
    "pread64",
    "close",
];

const WRITING_FLAGS: [&str; 4] = ["O_WRONLY", "O_RDWR", "O_CREAT", "O_TRUNC"];

/// Returns a killed node with a trimmed log, several segments, and entries after its snapshot.
async fn killed() -> Result<TestCluster, Failed> {
    let (mut cluster, node) = (TestCluster::running(1, &PACE).await?, NodeId(0));
    let mut writer = ChatWriter::new(&cluster);
    writer.say_long(40).await?;
    until("the log is trimmed", async || {
        writer.say(50, 10).await?;
        Ok(cluster.status(node).await.is_some_and(|status| status.trimmed.0 > 40))
    })
    .await?;
    writer.say(3, 10).await?;
    cluster.kill(node);
    Ok(cluster)
}

/// A read-only disk refuses each write and each sync. Fails if a command makes such a call on any
/// file of the store, or if it needs a temporary directory.
pub(super) async fn no_write_and_no_sync() -> Result<(), Failed> {
    let cluster = killed().await?;
    for line in [BACKUP, "audit node-0", "inspect node-0", "inspect --entries node-0"] {
        let mut traced = command("strace", "-f -y -s 0 -e trace=%file,%desc -o calls");
        traced.wrap(&cluster.offline(line)).env("TMPDIR", cluster.path("none"));
        traced.current_dir(cluster.folder()).run()?.success()?;
        let calls = fs::read_to_string(cluster.path("calls"))?;
        let calls: Vec<&str> = calls.lines().filter(|call| call.contains("node-0")).collect();
        assert!(calls.iter().any(|call| call.contains("node-0/archive/")), "{line}: {calls:?}");
        for call in calls.into_iter().filter(|call| !call.contains(" resumed>")) {
            let name = call.split('(').next().and_then(|it| it.rsplit(' ').next());
            let is_read = name.is_some_and(|name| READS.contains(&name));
            assert!(is_read && !WRITING_FLAGS.iter().any(|it| call.contains(it)), "{line}: {call}");
        }
    }
    Ok(())
}

/// A folder in place of a file gives an IO error, even to root. Fails if a command calls that
/// damage, or if `inspect` ends its lines there with status 0.
pub(super) async fn an_io_error_is_no_damage() -> Result<(), Failed> {
    let cluster = killed().await?;
    let store = cluster.store(NodeId(0));
    let segments = fs::read_dir(store.join("archive"))?.map(|it| Ok(it?.path()));
    let oldest = segments.collect::<Result<Vec<_>, Failed>>()?.into_iter().min();
    let snapshot = history::snapshot(&store, history::snapshots(&store)[0]);
    for file in [oldest.ok_or("no segment")?, snapshot, store.join("tail")] {
        fs::rename(&file, cluster.path("aside"))?;
        fs::create_dir(&file)?;
        for line in [BACKUP, "audit node-0", "inspect --entries node-0"] {
            let output = cluster.offline(line).run()?.fails(DISK, "")?;
            let last = output.err.lines().last().unwrap_or_default();
            assert!(
                last.contains("Is a directory") && !last.contains("corrupted"),
                "{line}: {last}"
            );
        }
        fs::remove_dir(&file)?;
        fs::rename(cluster.path("aside"), &file)?;
    }
    Ok(())
}
