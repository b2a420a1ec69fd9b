//! Watches the free space on the store's disk from a thread of its own: informs the node when the
//! disk is almost full, and restores a deleted ballast when there is room.

use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use super::event_loop::jobs::{Job, JobQueue};
use crate::node::NodeInput;
use crate::node::free_space::{FreeSpace, Gauge, MIN_FREE_BYTES_LEAST};
use crate::storage::archive::DiskArchive;
use crate::storage::disk::ballast::Ballast;
use crate::storage::disk::space::Space;
use crate::threads;

const LOG_TARGET: &str = "indelible::server::disk_space";

/// The bounds of the interval between two checks, in milliseconds.
const INTERVAL_MS: (u64, u64) = (20, 1000);

/// The highest expected rate at which a disk fills. The rate shortens the interval between checks.
const BYTES_PER_MS: u64 = 1 << 20;

/// Keeps the thread running until this value is dropped.
pub(super) struct Running {
    _stop: Sender<()>,
}

struct SpaceWatch {
    store: PathBuf,
    free_space: FreeSpace,
    measured_at: Instant,
    ballast: Option<Ballast>,
    /// Whether the log says that the ballast is missing.
    is_missing_logged: bool,
}

/// Starts the thread for the store in this folder.
pub(super) fn start(store: PathBuf, min_free: Option<u64>, jobs: JobQueue) -> io::Result<Running> {
    let (stop, stopped) = channel();
    threads::spawn("space", move || {
        let ballast = Ballast::of_store(&store);
        let mut watch = SpaceWatch {
            store,
            free_space: FreeSpace::new(min_free),
            measured_at: Instant::now(),
            ballast,
            is_missing_logged: false,
        };
        while stopped.recv_timeout(watch.check(&jobs)) == Err(RecvTimeoutError::Timeout) {}
    })?;
    Ok(Running { _stop: stop })
}

impl SpaceWatch {
    /// Measures the space once, and returns the time until the next check.
    fn check(&mut self, jobs: &JobQueue) -> Duration {
        let Some(space) = Space::of(&self.store) else {
            return Duration::from_millis(INTERVAL_MS.1);
        };
        let elapsed = std::mem::replace(&mut self.measured_at, Instant::now()).elapsed();
        let snapshot_bytes = DiskArchive::next_snapshot_bytes(&self.store);
        let before = self.free_space.clone();
        self.free_space.record(space, snapshot_bytes, elapsed.as_millis() as u64);
        let is_short = self.free_space.is_short();
        if is_short != before.is_short() {
            // An error means that the node is stopping.
            let _ = jobs.push_now(Job::Input(NodeInput::Space { is_short }));
        }
        let bytes = self.free_space.bytes();
        self.log_change(before.bytes(), bytes, "MiB", 1 << 20);
        self.log_change(before.inodes(), self.free_space.inodes(), "inodes", 1);
        // An operator deletes the ballast to get room, which its return must not take away again.
        let spare = bytes.minimum.max(MIN_FREE_BYTES_LEAST);
        self.restore_ballast(bytes.free, spare.saturating_add(spare / 2));
        let until_short_ms = bytes.free.saturating_sub(bytes.minimum) / BYTES_PER_MS;
        Duration::from_millis(until_short_ms.clamp(INTERVAL_MS.0, INTERVAL_MS.1))
    }

    /// Logs the beginning or the end of a shortage, in a unit of this size.
    fn log_change(&self, before: Gauge, now: Gauge, unit: &str, unit_size: u64) {
        if before.is_short() == now.is_short() {
            return;
        }
        let store = self.store.display();
        let free = now.free / unit_size;
        if now.is_short() {
            tracing::warn!(
                target: LOG_TARGET,
                "{store}: the disk is almost full: {free} {unit} free, below the minimum of {} \
                 {unit}. This node may exit if the disk fills up. Increase free space to at least \
                 {} {unit}",
                now.minimum / unit_size,
                now.mark().div_ceil(unit_size)
            );
        } else {
            tracing::warn!(
                target: LOG_TARGET,
                "{store}: the disk is no longer almost full: {free} {unit} free"
            );
        }
    }

    /// Restores a missing or sparse ballast if that leaves `spare` bytes free.
    fn restore_ballast(&mut self, free: u64, spare: u64) {
        let Some(ballast) = &mut self.ballast else { return };
        let Some(defect) = ballast.defect() else { return };
        let path = ballast.path.display().to_string();
        let needed = ballast.bytes.saturating_add(spare);
        // The room that a dropped history has left is meant for the one that is arriving.
        if free < needed || DiskArchive::awaits_snapshot(&self.store) {
            if !std::mem::replace(&mut self.is_missing_logged, true) {
                tracing::warn!(
                    target: LOG_TARGET,
                    "ballast file {path} is {defect}, so no disk space is reserved for \
                     emergencies. The file will be recreated when {} MiB are free",
                    needed.div_ceil(1 << 20)
                );
            }
            return;
        }
        self.is_missing_logged = false;
        match ballast.restore() {
            Ok(()) => tracing::warn!(
                target: LOG_TARGET,
                "recreated the {defect} ballast file {path}, which reserves disk space for the \
                 store"
            ),
            Err(error) => {
                tracing::warn!(
                    target: LOG_TARGET,
                    "ballast file {path} is {defect}, so the store has no reserved disk space. \
                     The file cannot be recreated until the node restarts: {error}"
                );
                self.ballast = None;
            }
        }
    }
}
