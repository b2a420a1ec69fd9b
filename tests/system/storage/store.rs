//! Tests of a store and its environment: a second process, a missing right, a full disk, a failing
//! sync, and a kill while the store is created.
//!
//! The tests fail if the lock file is not locked, if an error of the system is reported as damage,
//! if `format` writes no ballast or does not mark an unfinished store, if the hook continues after
//! a failed sync, or if the store is read before it is synced and its cached pages are dropped.

use std::fs;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode, Output, Stdio};

use indelible::internals::paxos::Ballot;
use indelible::internals::storage::Identity;
use indelible::paxos::{Incarnation, NodeId, Record, Slot, Wal};
use indelible::storage::wal::{Error, Options, Store};
use libtest_mimic::{Failed, Trial};

use crate::support::need::{self, Need};
use crate::support::small_disk::SmallDisk;
use crate::support::{PROGRAM, Run, data, exit, indelible, scale};

pub(crate) fn tests() -> Vec<Trial> {
    let strace = &[Need::Program("strace")];
    vec![
        Trial::test("storage::store::another_process_is_refused", another_process),
        need::test("storage::store::a_missing_right_is_not_damage", &[Need::Root], missing_right),
        need::test("storage::store::an_unreadable_block_is_retried_and_kept", strace, unreadable),
        need::test(
            "storage::store::the_ballast_is_written_where_it_cannot_be_reserved",
            strace,
            no_reserving,
        ),
        need::test("storage::store::the_ballast_opens_a_full_disk", &[Need::Root], full_disk),
        need::test("storage::store::a_failed_sync_ends_the_process", strace, failed_syncs),
        need::test("storage::store::an_interrupted_fsync_is_repeated", strace, interrupted_syncs),
        need::test("storage::store::the_hook_is_protected", &[Need::Program("readelf")], protected),
        need::test("storage::store::a_format_killed_midway_is_done_again", strace, killed_format),
        need::test("storage::store::it_is_synced_before_it_is_read", strace, synced_before_read),
    ]
}

/// The roles of the children.
pub(crate) const ROLES: &[(&str, crate::Role)] = &[
    ("store-opener", open_once),
    ("store-committer", commit_some),
    ("store-promiser", promise_and_exit),
];

pub(super) const COMMITS: u64 = 48;

/// The role that opens a store and prints the result: `open`, or the kind and text of the error.
fn open_once(args: &[String]) -> ExitCode {
    let [path] = args else { return ExitCode::FAILURE };
    let said = match Store::open(Path::new(path)) {
        Ok(_) => "open".to_owned(),
        Err(error @ Error::Damaged { .. }) => format!("damaged: {error}"),
        Err(error @ Error::Full { .. }) => format!("full: {error}"),
        Err(error) => format!("refused: {error}"),
    };
    let printed = writeln!(std::io::stdout(), "{said}");
    if printed.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// The role that opens a store and commits to it. Prints the number of decided slots each time.
fn commit_some(args: &[String]) -> ExitCode {
    let [path] = args else { return ExitCode::FAILURE };
    let Ok(mut store) = Store::open(Path::new(path)) else { return ExitCode::from(66) };
    let Ok(state) = store.load() else { return ExitCode::from(66) };
    let from = state.mark().0;
    for mark in from + 1..=from + COMMITS {
        if store.commit(&[Record::Decided(Slot(mark))]).is_err() {
            return ExitCode::from(exit::DISK as u8);
        }
        if writeln!(std::io::stdout(), "{mark}").is_err() {
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

/// The role that commits a promise, and ends without closing the store. So the promise stays in the
/// tail.
fn promise_and_exit(args: &[String]) -> ExitCode {
    let [path] = args else { return ExitCode::FAILURE };
    let Ok(mut store) = Store::open(Path::new(path)) else { return ExitCode::from(66) };
    let ballot = Ballot { round: 1, node: NodeId(0), incarnation: Incarnation(1) };
    let promised = store.commit(&[Record::Promised(ballot)]);
    std::process::exit(if promised.is_ok() { 0 } else { exit::DISK })
}

pub(super) fn format(path: &Path, ballast_bytes: u64) -> Result<(), Failed> {
    let identity = Identity::new("test", NodeId(0), Incarnation(1));
    Ok(Store::format(path, &identity, Options { ballast_bytes })?)
}

pub(super) fn role(name: &str, store: &Path) -> Result<Command, Failed> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--role", name]).arg(store).stdin(Stdio::null());
    Ok(command)
}

pub(super) fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn another_process() -> Result<(), Failed> {
    let data = data()?;
    let path = data.path().join("store");
    format(&path, 0)?;
    let held = Store::open(&path)?;
    let second = said(&role("store-opener", &path)?.output()?);
    let expected = format!("in use by process {}", std::process::id());
    assert!(second.starts_with("refused: ") && second.contains(&expected), "{second}");
    drop(held);
    assert_eq!(said(&role("store-opener", &path)?.output()?), "open\n");
    Ok(())
}

/// A process that may not read the store must get "permission denied", not a report of damage.
fn missing_right() -> Result<(), Failed> {
    const NOBODY: u32 = 65534;
    // A process without rights must be able to reach the folder and the program, and the build's
    // folder may be closed to it.
    let data = tempfile::tempdir()?;
    let program = data.path().join("test");
    fs::copy(std::env::current_exe()?, &program)?;
    let path = data.path().join("store");
    format(&path, 0)?;
    let open_to_all = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    fs::set_permissions(data.path(), open_to_all)?;
    let mut command = Command::new(&program);
    command.args(["--role", "store-opener"]).arg(&path).uid(NOBODY).gid(NOBODY);
    let said = said(&command.current_dir("/").output()?);
    assert!(said.starts_with("refused: ") && said.contains("ermission denied"), "{said:?}");
    assert_eq!(self::said(&role("store-opener", &path)?.output()?), "open\n", "root may");
    Ok(())
}

/// The disk fails to read the log, first always and then once. sled would treat the rest of the log
/// as torn, and overwrite it. Fails if the file changes, or if a failed read is not retried.
fn unreadable() -> Result<(), Failed> {
    let data = data()?;
    let path = data.path().join("store");
    format(&path, 0)?;
    let first = role("store-committer", &path)?.output()?;
    assert!(first.status.success(), "{first:?}");
    let db = path.join("log").join("db");
    let open_with_errors = |when: &str| -> Result<String, Failed> {
        let role = role("store-opener", &path)?;
        let inject = format!("inject=pread64:error=EIO:when={when}");
        let mut strace = Command::new("strace");
        // Without `-f`, only the reads of the thread that opens the store fail.
        strace.args(["-qq", "-o", "/dev/null", "-e", "trace=pread64", "-e", &inject, "-P"]);
        Ok(said(&strace.arg(&db).arg(role.get_program()).args(role.get_args()).output()?))
    };
    let before = fs::read(&db)?;
    let refused = open_with_errors("2+")?;
    assert!(refused.starts_with("damaged: ") && refused.contains("unreadable"), "{refused}");
    assert!(fs::read(&db)? == before, "the refused start has changed the file");
    assert_eq!(open_with_errors("2")?, "open\n");
    let after = role("store-committer", &path)?.output()?;
    assert_eq!(last_number(&after), Some(2 * COMMITS), "nothing acknowledged is missing");
    Ok(())
}

/// Some file systems cannot reserve space: ext3, NFS, and file systems that run in a user process.
fn no_reserving() -> Result<(), Failed> {
    let data = data()?;
    let path = data.path().join("store");
    let store = format!("--store={}", path.display());
    let mut strace = Command::new("strace");
    strace.args(["-f", "-qq", "-o", "/dev/null", "-e", "trace=fallocate"]);
    strace.args(["-e", "inject=fallocate:error=EOPNOTSUPP", *PROGRAM]);
    strace.args(["format", "--cluster-name=room", "--peer=0=127.0.0.1:1", "--id=0", &store]);
    let made = strace.arg("--ballast=20000000").output()?;
    assert!(made.status.success(), "{made:?}");
    let held = std::os::unix::fs::MetadataExt::blocks(&fs::metadata(path.join("ballast"))?) * 512;
    assert!(held >= 20_000_000, "{held} bytes are held");
    Ok(())
}

fn full_disk() -> Result<(), Failed> {
    let disk = SmallDisk::mount(64)?;
    let path = disk.path().join("store");
    format(&path, 24 << 20)?;
    let first = role("store-committer", &path)?.output()?;
    assert!(first.status.success(), "{first:?}");
    let filler = disk.fill()?;
    let refused = said(&role("store-opener", &path)?.output()?);
    assert!(refused.starts_with("full: "), "a full disk is called so: {refused}");
    let big = fs::metadata(path.join("ballast"))?.len();
    assert_eq!(big, 24 << 20, "the ballast is still there");
    fs::remove_file(path.join("ballast"))?;
    let after = role("store-committer", &path)?.output()?;
    let found = last_number(&after).ok_or_else(|| format!("it does not open: {after:?}"))?;
    assert_eq!(found, 2 * COMMITS, "nothing acknowledged is missing");
    Ok(fs::remove_file(filler)?)
}

fn last_number(output: &Output) -> Option<u64> {
    said(output).lines().last()?.parse().ok()
}

/// The n-th sync of a thread fails. (strace counts each thread separately, and sled has several.)
/// The process must end at once, report the cause, and acknowledge nothing more. All its earlier
/// acknowledgements must still be on the disk.
fn failed_syncs() -> Result<(), Failed> {
    let data = data()?;
    let path = data.path().join("store");
    format(&path, 0)?;
    let trace = data.path().join("trace");
    let mut held = 0;
    let mut failures = 0;
    for point in (1..=COMMITS).step_by(scale::count(5, 1)) {
        let inject = format!("inject=fdatasync:error=EIO:when={point}");
        let role = role("store-committer", &path)?;
        let mut strace = Command::new("strace");
        strace.args(["-f", "-qq", "-e", "trace=fdatasync", "-e", &inject, "-o"]).arg(&trace);
        let output = strace.arg(role.get_program()).args(role.get_args()).output()?;
        let acknowledged = last_number(&output).unwrap_or(held);
        if output.status.success() {
            break;
        }
        failures += 1;
        let calls = fs::read_to_string(&trace)?;
        let later = calls.split("INJECTED").nth(1).unwrap_or_default();
        assert!(!later.contains("fdatasync("), "point {point}: it tried again:\n{calls}");
        let status = output.status.code();
        assert!(matches!(status, Some(66 | exit::DISK)), "point {point}: {output:?}");
        let mut store = Store::open(&path)?;
        let mark = store.load()?.mark().0;
        assert!(mark >= acknowledged, "point {point}: {acknowledged} acknowledged, {mark} held");
        held = mark;
    }
    eprintln!("store: a failed sync at each of {failures} points, nothing lost");
    assert!(failures >= 3, "only {failures} points in {COMMITS} commits");
    Ok(())
}

/// Fails if EINTR counts as a disk failure, or if an interrupted fsync counts as a successful one.
fn interrupted_syncs() -> Result<(), Failed> {
    let data = data()?;
    let (path, trace) = (data.path().join("store"), data.path().join("trace"));
    format(&path, 0)?;
    let role = role("store-committer", &path)?;
    let mut strace = Command::new("strace");
    strace.args(["-f", "-qq", "-P"]).arg(path.join("log/db")).arg("-o").arg(&trace);
    strace.args(["-e", "trace=fdatasync", "-e", "inject=fdatasync:error=EINTR:when=1+2"]);
    let output = strace.arg(role.get_program()).args(role.get_args()).output()?;
    assert!(output.status.success(), "{output:?}");
    let calls = fs::read_to_string(&trace)?;
    let interrupted = calls.matches("INJECTED").count();
    assert!(interrupted > 0, "{calls}");
    assert_eq!(calls.matches("= 0").count(), interrupted, "{calls}");
    Ok(())
}

/// Fails if the dynamic linker may bind sled's call to the C library. That would happen in a
/// `cdylib` that embeds this crate, which then could not open any store.
fn protected() -> Result<(), Failed> {
    let symbols = said(&Command::new("readelf").args(["-W", "--dyn-syms", *PROGRAM]).output()?);
    let hook = symbols.lines().find(|line| line.ends_with(" sync_file_range"));
    assert!(hook.is_some_and(|line| line.contains("PROTECTED")), "{hook:?}");
    Ok(())
}

/// `indelible format` is killed at each of its syncs. A second run must finish the work, and the
/// resulting store must open.
fn killed_format() -> Result<(), Failed> {
    let data = data()?;
    let (mut kills, mut unfinished) = (0, 0);
    for point in 1..100 {
        let path = data.path().join(format!("store-{point}"));
        let store = format!("--store={}", path.display());
        let flags =
            ["--cluster-name=room", "--peer=0=127.0.0.1:1", "--id=0", "--ballast=0", &store];
        let inject = format!("inject=fsync:signal=KILL:when={point}");
        let mut strace = Command::new("strace");
        strace.args(["-f", "-qq", "-o", "/dev/null", "-e", "trace=fsync", "-e", &inject]);
        if strace.args([*PROGRAM, "format"]).args(flags).output()?.status.success() {
            break;
        }
        kills += 1;
        let inspect = || indelible("inspect").arg(&path).run();
        let first = inspect()?;
        if first.status != 0 {
            // A failure shows the command, whose path names the point of the kill.
            first.fails(exit::MISSING, "`indelible format ")?;
            unfinished += 1;
            indelible("format").args(flags).run()?.success()?;
            inspect()?.success()?;
        }
    }
    eprintln!("store: format was killed {kills} times, {unfinished} of them midway");
    assert!((3..99).contains(&unfinished), "{unfinished} of {kills} kills were midway");
    Ok(())
}

/// After a failed sync the page cache may hold data that the disk never received. So each file must
/// be synced, and its cached pages dropped, before its first byte is read.
fn synced_before_read() -> Result<(), Failed> {
    let data = data()?;
    let path = data.path().join("store");
    format(&path, 0)?;
    let promised = role("store-promiser", &path)?.output()?;
    assert!(promised.status.success(), "{promised:?}");
    let trace = data.path().join("trace");
    let role = role("store-opener", &path)?;
    let mut strace = Command::new("strace");
    let calls = "trace=read,pread64,fsync,fdatasync,fadvise64";
    strace.args(["-f", "-qq", "-y", "-e", calls, "-o"]).arg(&trace);
    let output = strace.arg(role.get_program()).args(role.get_args()).output()?;
    assert_eq!(said(&output), "open\n");
    let trace = fs::read_to_string(&trace)?;
    for file in ["log/db", "log/conf", "high-water", "tail"] {
        let name = format!("{}>", path.join(file).display());
        let of = |call: &str| trace.lines().position(|l| l.contains(call) && l.contains(&name));
        let read = of("read(").into_iter().chain(of("pread64(")).min();
        let (synced, dropped) = (of("fsync("), of("fadvise64("));
        assert!(synced.is_some() && dropped.is_some(), "{file}: {synced:?}, {dropped:?}");
        assert!(synced < dropped, "{file}: dropped before it was synced");
        assert!(read.is_none_or(|read| dropped < Some(read)), "{file}: read before that");
    }
    for folder in ["", "/log", "/log/blobs"] {
        let end = format!("{}{folder}>) = 0", path.display());
        let synced = trace.lines().any(|line| line.contains("fsync(") && line.ends_with(&end));
        assert!(synced, "the folder {end:?} is not synced:\n{trace}");
    }
    Ok(())
}
