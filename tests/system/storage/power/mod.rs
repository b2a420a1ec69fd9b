//! Tests of power cuts: records acknowledged before the cut must exist after it.
//!
//! A child process writes to a file system on a loop device, and reports on a pipe what it has
//! acknowledged. Then the power of that file system is cut, the process is killed, the file system
//! is mounted again, and the log is read. **Only acknowledgements from before the beginning of the
//! cut count**: a process that still runs during the cut can see its last sync succeed.
//!
//! Two controls check the test itself. A log that writes without a sync must lose something. A log
//! that appends and calls `fdatasync` must lose nothing. The test fails if the hook of `disk`
//! returns without a sync.

mod shutdown_ioctl;

use std::fs::{self, File, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use indelible::internals::storage::{ClusterFacts, CommitMode, Identity};
use indelible::paxos::{AcceptorState, Incarnation, NodeId, Record, Slot, Wal};
use indelible::storage::wal::{Options, Store};
use libtest_mimic::{Failed, Trial};

use crate::support::need::{self, Need};
use crate::support::records::{self, ballot};
use crate::support::{Child, Run as _, scale};

/// The tools and rights that the tests need.
const NEEDS: &[Need] = &[
    Need::Root,
    Need::Loop,
    Need::Program("losetup"),
    Need::Program("mount"),
    Need::Program("mkfs.ext4"),
];

pub(crate) fn tests() -> Vec<Trial> {
    let mut tests = vec![
        need::test("storage::power::nothing_acknowledged_is_lost_on_ext4", NEEDS, || {
            cut_often("ext4", "store-writer", scale::cuts())
        }),
        need::test(
            "storage::power::nothing_acknowledged_is_lost_with_commits_in_sled",
            NEEDS,
            || cut_often("ext4", "sled-writer", scale::cuts() / 2),
        ),
        need::test(
            "storage::power::a_store_that_has_just_joined_loses_nothing",
            NEEDS,
            first_lives,
        ),
        need::test("storage::power::the_control_that_syncs_loses_nothing", NEEDS, || {
            cut_often("ext4", "synced-writer", scale::cuts() / 4)
        }),
        need::test("storage::power::the_control_without_a_sync_loses_something", NEEDS, control),
    ];
    if scale::soak() {
        let needs: &[Need] = &[Need::Root, Need::Loop, Need::Program("mkfs.xfs")];
        tests.push(need::test(
            "storage::power::nothing_acknowledged_is_lost_on_xfs",
            needs,
            || cut_often("xfs", "store-writer", scale::cuts()),
        ));
    }
    tests
}

/// The roles of the children.
pub(crate) const ROLES: &[(&str, crate::Role)] = &[
    ("store-writer", |args| write_to(args, |path| Box::new(StoreLog::open(path)))),
    ("sled-writer", |args| write_to(args, |path| Box::new(StoreLog::open(path).in_sled()))),
    ("joined-writer", |args| write_to(args, |path| Box::new(StoreLog::join(path)))),
    ("synced-writer", |args| write_to(args, |path| Box::new(FileLog::open(path, true)))),
    ("unsynced-writer", |args| write_to(args, |path| Box::new(FileLog::open(path, false)))),
];

/// A log of numbers that can report how many it holds.
trait Log {
    fn append(&mut self, number: u64);
    fn held(&mut self) -> u64;
}

/// A store that is trimmed during the test. So a fast disk does not fill up, and cuts also hit
/// space that is used again.
struct StoreLog {
    store: Store,
}

/// The number of acceptances that a trim leaves. They take more room than the tail has, so cuts
/// also hit the moves to sled.
const RETAINED: u64 = 1000;

/// The number of acceptances between two trims.
const TRIM_INTERVAL: u64 = 50;

impl StoreLog {
    fn open(folder: &Path) -> StoreLog {
        let path = folder.join("store");
        if !path.exists() {
            let identity = Identity::new("power", NodeId(0), Incarnation(1));
            Store::format(&path, &identity, Options { ballast_bytes: 0 }).expect("formatted");
        }
        let store = Store::open(&path).expect("a store opens after a power cut");
        StoreLog { store }
    }

    fn in_sled(mut self) -> StoreLog {
        self.store.set_commit_mode(CommitMode::Sled).expect("the tail is moved");
        self
    }

    fn join(folder: &Path) -> StoreLog {
        let identity = Identity::new("power", NodeId(0), Incarnation(1));
        let (facts, options) = (ClusterFacts::default(), Options { ballast_bytes: 0 });
        let store = Store::format_into(&facts, &folder.join("store"), &identity, options);
        StoreLog { store: store.expect("formatted") }
    }
}

impl Log for StoreLog {
    fn append(&mut self, number: u64) {
        let mut records = vec![accepted(number)];
        if number > RETAINED && number.is_multiple_of(TRIM_INTERVAL) {
            records.extend(trimmed(number - RETAINED));
        }
        self.store.commit(&records).expect("committed");
    }

    fn held(&mut self) -> u64 {
        let state: AcceptorState = self.store.load().expect("loads");
        let slots: Vec<u64> = state.votes(Slot(0)).map(|(slot, _)| slot.0).collect();
        assert!(slots.iter().copied().eq(state.trimmed().0..state.end().0), "no gap");
        state.end().0
    }
}

fn trimmed(below: u64) -> Vec<Record> {
    AcceptorState::replay([Record::Promised(ballot())]).trim(Slot(below))
}

/// Returns an acceptance that is large enough to make files grow and segments fill.
fn accepted(number: u64) -> Record {
    records::accepted(number..number + 1, 20_000)
}

/// The log of the controls: a plain file with appended lines.
struct FileLog {
    file: File,
    path: PathBuf,
    syncs: bool,
}

impl FileLog {
    fn open(folder: &Path, syncs: bool) -> FileLog {
        let path = folder.join("plain");
        let fresh = !path.exists();
        let file = OpenOptions::new().create(true).append(true).open(&path).expect("opens");
        if fresh {
            file.sync_all().expect("synced");
            File::open(folder).and_then(|folder| folder.sync_all()).expect("synced");
        }
        FileLog { file, path, syncs }
    }
}

impl Log for FileLog {
    fn append(&mut self, number: u64) {
        let line = format!("{number:08}{}\n", "x".repeat(2000));
        self.file.write_all(line.as_bytes()).expect("written");
        if self.syncs {
            self.file.sync_data().expect("synced");
        }
    }

    fn held(&mut self) -> u64 {
        let text = fs::read(&self.path).expect("read");
        let numbers = text.split(|byte| *byte == b'\n').map(|line| {
            line.get(..8).filter(|_| line.len() == 2008).and_then(|n| str::from_utf8(n).ok())
        });
        let numbers = numbers.map_while(|number| number.and_then(|n| n.parse::<u64>().ok()));
        numbers.zip(0..).take_while(|(found, expected)| found == expected).count() as u64
    }
}

/// Runs a child: reports the number of records it has found, then writes and acknowledges until it
/// is killed.
fn write_to(args: &[String], open: impl FnOnce(&Path) -> Box<dyn Log>) -> ExitCode {
    let [folder] = args else { return ExitCode::FAILURE };
    let mut log = open(Path::new(folder));
    let mut next = log.held();
    let mut out = std::io::stdout();
    loop {
        writeln!(out, "{next}").expect("somebody listens");
        log.append(next);
        next += 1;
    }
}

fn cut_often(kind: &str, role: &str, cuts: u32) -> Result<(), Failed> {
    let mut disk = LoopDisk::make(kind)?;
    let mut held = 0;
    for cut in 0..cuts.max(3) {
        let (found, acknowledged) = one_cut(&mut disk, role, cut)?;
        if found < held {
            return Err(format!("cut {cut}: {held} were acknowledged, {found} are held").into());
        }
        held = acknowledged;
    }
    let (found, _) = one_cut(&mut disk, role, 0)?;
    if found < held {
        return Err(format!("the last cut: {held} were acknowledged, {found} are held").into());
    }
    eprintln!("power: {role} on {kind}: {cuts} cuts, {held} acknowledged, none lost");
    Ok(())
}

/// A joining node writes to a store that it has never closed. Fails if a file of that store becomes
/// durable only at the next start.
fn first_lives() -> Result<(), Failed> {
    for cut in 0..scale::cuts() / 4 {
        let mut disk = LoopDisk::make("ext4")?;
        let (_, acknowledged) = one_cut(&mut disk, "joined-writer", cut)?;
        assert!(fs::metadata(disk.mount.join("store/log/conf"))?.len() > 0, "sled's settings");
        let (found, _) = one_cut(&mut disk, "store-writer", 0)?;
        assert!(found >= acknowledged, "cut {cut}: {acknowledged} acknowledged, {found} held");
    }
    Ok(())
}

fn control() -> Result<(), Failed> {
    let mut disk = LoopDisk::make("ext4")?;
    let (_, acknowledged) = one_cut(&mut disk, "unsynced-writer", 0)?;
    let (found, _) = one_cut(&mut disk, "unsynced-writer", 0)?;
    if found >= acknowledged {
        return Err("a log without a sync lost nothing: the cut cuts nothing".into());
    }
    eprintln!("power: the control without a sync: {acknowledged} acknowledged, {found} held");
    Ok(())
}

/// Starts a writer, cuts the power, kills the writer, and mounts the file system again. Returns the
/// number of records that the writer found at its start, and the number acknowledged before the
/// cut.
fn one_cut(disk: &mut LoopDisk, role: &str, cut: u32) -> Result<(u64, u64), Failed> {
    let mut writer = Writer::start(role, &disk.mount)?;
    let found = writer.wait_for_first()?;
    std::thread::sleep(Duration::from_millis(40 + u64::from(cut * 37 % 160)));
    // The last reported number is still being written. All numbers below it are acknowledged.
    let acknowledged = writer.said.load(Ordering::Acquire);
    shutdown_ioctl::cut(&disk.mount)?;
    writer.kill();
    disk.mount_again()?;
    Ok((found, acknowledged))
}

struct Writer {
    child: Child,
    /// The first report: the number of records that the writer found.
    first: Arc<OnceLock<u64>>,
    /// The latest report.
    said: Arc<AtomicU64>,
}

impl Writer {
    fn start(role: &str, folder: &Path) -> Result<Writer, Failed> {
        let mut child = Command::new(std::env::current_exe()?)
            .args(["--role", role])
            .arg(folder)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .start()?;
        let (first, said) = (Arc::new(OnceLock::new()), Arc::new(AtomicU64::new(0)));
        let lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        let (found, latest) = (Arc::clone(&first), Arc::clone(&said));
        std::thread::spawn(move || {
            for number in lines.map_while(Result::ok).filter_map(|line| line.parse().ok()) {
                found.get_or_init(|| number);
                latest.store(number, Ordering::Release);
            }
        });
        Ok(Writer { child, first, said })
    }

    /// Waits until the writer has acknowledged a record, and returns its first report.
    fn wait_for_first(&mut self) -> Result<u64, Failed> {
        let until = Instant::now() + Duration::from_secs(20);
        while Instant::now() < until && self.child.try_wait()?.is_none() {
            match self.first.get() {
                Some(&first) if self.said.load(Ordering::Acquire) > first => return Ok(first),
                _ => std::thread::sleep(Duration::from_millis(1)),
            }
        }
        self.kill();
        let mut said = String::new();
        if let Some(mut stderr) = self.child.stderr.take() {
            std::io::Read::read_to_string(&mut stderr, &mut said)?;
        }
        Err(format!("the writer does not start: {said}").into())
    }

    fn kill(&mut self) {
        // The writer may have ended by itself after the cut.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A file system in a file. Dropping this value unmounts and removes it.
struct LoopDisk {
    kind: String,
    device: String,
    mount: PathBuf,
    _folder: tempfile::TempDir,
}

impl LoopDisk {
    fn make(kind: &str) -> Result<LoopDisk, Failed> {
        let folder = tempfile::Builder::new().prefix("indelible-power-").tempdir()?;
        let image = folder.path().join("image");
        File::create(&image)?.set_len(320 << 20)?;
        let flags: &[&str] = if kind == "xfs" { &["-q"] } else { &["-q", "-F"] };
        let mkfs = format!("mkfs.{kind}");
        command(&mkfs, &[flags, &[path(&image)]].concat())?;
        let device = command("losetup", &["-f", "--show", path(&image)])?;
        let mount = folder.path().join("mount");
        fs::create_dir(&mount)?;
        let device = device.trim().to_owned();
        let disk = LoopDisk { kind: kind.to_owned(), device, mount, _folder: folder };
        disk.mount()?;
        Ok(disk)
    }

    fn mount(&self) -> Result<(), Failed> {
        command("mount", &["-t", &self.kind, &self.device, path(&self.mount)]).map(drop)
    }

    fn mount_again(&mut self) -> Result<(), Failed> {
        // The killed writer may keep the mount busy for a moment.
        let until = Instant::now() + Duration::from_secs(30);
        while let Err(error) = command("umount", &[path(&self.mount)]) {
            if Instant::now() > until {
                return Err(error);
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        // Another test's `unshare --mount` may hold a copy of the mount, and a new mount would then
        // share its shut-down file system. Removing the mount point detaches all such copies.
        std::fs::remove_dir(&self.mount)?;
        std::fs::create_dir(&self.mount)?;
        self.mount()
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        // Errors are ignored, because the mount or the device may already be gone.
        let _ = command("umount", &["-l", path(&self.mount)]);
        let _ = command("losetup", &["-d", &self.device]);
    }
}

fn command(program: &str, args: &[&str]) -> Result<String, Failed> {
    Command::new(program).args(args).run()?.success()
}

fn path(path: &Path) -> &str {
    path.to_str().expect("a temporary folder has a plain name")
}
