//! Tests of what a process inherits and passes on: limits, huge pages, and its directory.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use indelible::internals::tools::local::Ports;
use libtest_mimic::{Failed, Trial};
use rustix::process::Signal;
use rustix::thread::disable_transparent_huge_pages;
use tempfile::TempDir;

use crate::support::need::Need;
use crate::support::{
    PROGRAM, Run, TestCluster, command, data, exit, http, indelible, test, test_if, until,
};

/// The exit status for a limit of the system.
const INTERNAL: i32 = 70;

const SCRIPT: &str = "start 1 1\nsendMessage 0 hello\nallClear\nprintChatLog 0\n";

pub(super) fn tests() -> Vec<Trial> {
    let limits = &[Need::Root, Need::Program("prlimit")];
    vec![
        test_if("operations::surroundings::node_survives_the_process_limit", limits, at_limit),
        test_if("operations::surroundings::a_node_without_threads_names_the_limit", limits, start),
        test_if("operations::surroundings::tools_without_threads_name_the_limit", limits, tools),
        test("operations::surroundings::jobs_and_submissions_keep_their_huge_pages", huge_pages),
        test("operations::surroundings::the_master_works_in_a_latin1_directory", latin1),
        test_if(
            "operations::surroundings::a_file_system_without_directory_fsync_is_explained",
            &[Need::Program("strace")],
            shared_folder,
        ),
    ]
}

/// A cluster of one node that runs as its own user, because root has no process limit.
struct Limited {
    directory: TempDir,
    user: u32,
    ports: Ports,
}

impl Limited {
    fn new() -> Result<Limited, Failed> {
        // An ordinary user may be unable to reach the build directory.
        let (directory, ports) = (tempfile::tempdir_in("/tmp")?, Ports::reserve(2)?);
        let node = format!("[[node]]\nid = 0\naddress = \"127.0.0.1:{}\"\n", ports.port(0));
        fs::write(directory.path().join("room.toml"), format!("cluster = \"room\"\n{node}"))?;
        // A copy by this process could be open for writing in a forked child, and fail to run.
        command("cp", "").arg(*PROGRAM).arg(directory.path().join("indelible")).run()?.success()?;
        for name in ["", "room.toml", "indelible"] {
            fs::set_permissions(directory.path().join(name), Permissions::from_mode(0o777))?;
        }
        // The limit counts all processes of a user, so each test needs a different one.
        Ok(Limited { directory, user: fastrand::u32(20_000..60_000), ports })
    }

    fn as_user(&self, program: &str, line: &str) -> Command {
        let mut command = command(program, line);
        command.current_dir(self.directory.path()).uid(self.user).gid(self.user);
        command
    }

    /// Returns the command of the node, with this limit on processes and threads.
    fn node(&self, limit: u32) -> Result<Command, Failed> {
        let line = format!(
            "--nproc={limit} ./indelible node -f room.toml --id=0 --store=store --init --ballast=0 \
             --snapshot-every=20 --log-file=room.log --trace=trace --http=127.0.0.1:{}",
            self.ports.port(1)
        );
        let mut node = self.as_user("prlimit", &line);
        node.stderr(File::create(self.directory.path().join("node.log"))?);
        Ok(node)
    }

    fn log(&self) -> Result<String, Failed> {
        Ok(fs::read_to_string(self.directory.path().join("node.log"))?)
    }
}

/// Fails if a running node needs a new thread for its snapshots or its metrics.
async fn at_limit() -> Result<(), Failed> {
    let cluster = Limited::new()?;
    let node = cluster.node(1000)?.start_tied()?;
    http::wait_for(cluster.ports.port(1), "/readyz", 200).await?;
    cluster.as_user("prlimit", &format!("--nproc=1 --pid={}", node.id())).run()?.success()?;
    // Each round waits for a later snapshot.
    for round in 1..=4 {
        let mut chat = indelible("chat -f room.toml --name=ann");
        chat.current_dir(cluster.directory.path()).run_with("hello\n".repeat(100))?.success()?;
        until("the metrics show a snapshot", async || {
            let (_, metrics) = http::get(cluster.ports.port(1), "/metrics")?;
            let slot = metrics.lines().find_map(|it| it.strip_prefix("indelible_snapshot_slot "));
            Ok(slot.ok_or("no such metric")?.parse::<u32>()? > (round - 1) * 100)
        })
        .await?;
    }
    node.stop(Signal::TERM).await
}

/// Raises the limit until the node serves. Fails if a lack of threads at any step of the start
/// counts as a disk error, causes a panic, or leaves a store that cannot be opened.
async fn start() -> Result<(), Failed> {
    let cluster = Limited::new()?;
    for limit in 1..100 {
        let mut node = cluster.node(limit)?.start_tied()?;
        let monitoring = http::Http::new(format!("127.0.0.1:{}", cluster.ports.port(1)));
        let chat = || {
            let mut chat = indelible("chat -f room.toml --name=ann --wait=2s");
            chat.current_dir(cluster.directory.path()).run_with("hello\n")
        };
        until("the node serves or exits", async || {
            Ok(!node.is_alive() || monitoring.is_ok("/readyz") && chat()?.status == 0)
        })
        .await?;
        let Some(status) = node.try_wait()? else {
            assert!(limit > 1, "the limit has no effect");
            return Ok(());
        };
        let log = cluster.log()?;
        assert_eq!(status.code(), Some(INTERNAL), "{limit}: {log}");
        assert!(log.contains("cannot start a thread") && log.contains("ulimit -u"), "{log}");
    }
    Err("the node never starts".into())
}

/// Fails if a command panics or hangs when only some of its threads can start.
async fn tools() -> Result<(), Failed> {
    let limited = Limited::new()?;
    for (name, text) in [("COMMAND", "true"), ("one.test", "start 1 1\n"), ("one.sol", "")] {
        let path = limited.directory.path().join(name);
        fs::write(&path, text)?;
        fs::set_permissions(path, Permissions::from_mode(0o644))?;
    }
    for line in ["sim --wal --count=100000 --jobs=20", "grade one.test --busy=20"] {
        let mut tool = limited.as_user("prlimit", &format!("--nproc=6 ./indelible {line}"));
        tool.run()?.fails(INTERNAL, "cannot start a thread")?;
    }
    Ok(())
}

/// Fails if a user's program inherits the allocator's setting for huge pages, or loses that of its
/// caller.
async fn huge_pages() -> Result<(), Failed> {
    const PROBE: &str = "grep THP_enabled /proc/self/status";
    let cluster = TestCluster::running(1, &[]).await?;
    let cases = data()?;
    fs::write(cases.path().join("COMMAND"), PROBE)?;
    fs::write(cases.path().join("one.test"), "start 1 1\n")?;
    for is_disabled in [false, true] {
        let run = |mut command: Command| {
            #[allow(unsafe_code, reason = "the flag can be set only between fork and exec")]
            // SAFETY: the closure makes one system call, and does not allocate.
            unsafe {
                command.pre_exec(move || Ok(disable_transparent_huge_pages(is_disabled)?));
            }
            command.run()
        };
        let mut shell = command("sh", "-c");
        shell.arg(PROBE);
        let expected = run(shell)?.success()?;
        let mut lock = cluster.command("lock job");
        lock.args(["--", "sh", "-c", PROBE]);
        assert_eq!(run(lock)?.success()?, expected);

        fs::write(cases.path().join("one.sol"), &expected)?;
        let mut grade = indelible("grade . --limit=60s");
        grade.current_dir(cases.path());
        run(grade)?.prints(0, "1 passed")?;
    }
    Ok(())
}

/// Fails if a path reaches a server or a client with a replacement character.
async fn latin1() -> Result<(), Failed> {
    let data = data()?;
    let directory = data.path().join(OsStr::from_bytes(b"\xdcbung"));
    fs::create_dir(&directory)?;
    let mut master = indelible("master --replay=run.html");
    master.current_dir(&directory).run_with(SCRIPT)?.prints(0, "0 0: hello")?;
    assert!(fs::read_to_string(directory.join("run.html"))?.contains("hello"));
    Ok(())
}

/// strace imitates the file system. Fails if the message lacks the cause, or if a failed disk gets
/// the same advice.
async fn shared_folder() -> Result<(), Failed> {
    const CAUSE: &str = "this file system cannot fsync a directory";
    let data = data()?;
    let format = |store: &Path, errno: &str| {
        let mut strace = command("strace", "-f -qq -o /dev/null -e trace=fsync -e");
        strace.arg(format!("inject=fsync:error={errno}")).arg("-P").arg(store);
        let line = "format --replicas=127.0.0.1:1 --id=0 --ballast=0 --store";
        strace.wrap(indelible(line).arg(store)).run()
    };
    for (errno, is_unsupported) in [("EINVAL", true), ("EOPNOTSUPP", true), ("EIO", false)] {
        let error =
            format(&data.path().canonicalize()?.join(errno), errno)?.fails(exit::DISK, "")?.err;
        assert_eq!(
            error.contains(CAUSE) && error.contains("local disk"),
            is_unsupported,
            "{error}"
        );
    }
    Ok(())
}
