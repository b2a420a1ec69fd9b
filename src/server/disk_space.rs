//! Watches the free space on the store's disk from a thread of its own: informs the node when the
//! disk is almost full, and restores a deleted ballast when there is room.

use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

use super::event_loop::jobs::{Job, JobQueue};
use crate::storage::archive::DiskArchive;
use crate::storage::disk::ballast::Ballast;
use crate::storage::disk::space::Space;

const LOG_TARGET: &str = "indelible::server::disk_space";

/// The bounds of the default for the minimum of free space, which is a quarter of the disk. The
/// lower bound is the growth of the log after the last line, and the upper one covers a log at its
/// limit, the snapshots, and the lines that arrive between two checks.
const MIN_FREE_BYTES: (u64, u64) = (24 << 20, 256 << 20);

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
    /// The configured minimum of free space.
    min_free: Option<u64>,
    ballast: Option<Ballast>,
    is_short: bool,
    /// The least free space since the disk is almost full.
    least_free: u64,
    /// Whether the log says that the ballast is missing.
    is_missing_logged: bool,
}

/// Starts the thread for the store in this folder.
pub(super) fn start(store: PathBuf, min_free: Option<u64>, jobs: JobQueue) -> io::Result<Running> {
    let (stop, stopped) = channel();
    std::thread::Builder::new().name("space".to_owned()).spawn(move || {
        let ballast = Ballast::of_store(&store);
        let mut watch = SpaceWatch {
            store,
            min_free,
            ballast,
            is_short: false,
            least_free: 0,
            is_missing_logged: false,
        };
        while stopped.recv_timeout(watch.check(&jobs)) == Err(RecvTimeoutError::Timeout) {}
    })?;
    Ok(Running { _stop: stop })
}

impl SpaceWatch {
    /// Measures the space once, and returns the time until the next check.
    fn check(&mut self, jobs: &JobQueue) -> Duration {
        let Some(Space { free, total }) = Space::of(&self.store) else {
            return Duration::from_millis(INTERVAL_MS.1);
        };
        let min_free = self.min_free.unwrap_or_else(|| default_min_free(total));
        // The way back needs a clear gain, or a disk near the limit would change state often.
        self.least_free = if self.is_short { self.least_free.min(free) } else { free };
        let gained = self.least_free.saturating_add(min_free / 8);
        let mark = if self.is_short { min_free.max(gained) } else { min_free };
        if self.is_short != (free < mark) {
            self.is_short = !self.is_short;
            // An error means that the node is stopping.
            let _ = jobs.push_now(Job::Space { is_short: self.is_short });
            self.log(free, min_free);
        }
        // An operator deletes the ballast to get room, which its return must not take away again.
        let spare = min_free.max(MIN_FREE_BYTES.0);
        self.restore_ballast(free, spare.saturating_add(spare / 2));
        let until_short_ms = free.saturating_sub(min_free) / BYTES_PER_MS;
        Duration::from_millis(until_short_ms.clamp(INTERVAL_MS.0, INTERVAL_MS.1))
    }

    fn log(&self, free: u64, min_free: u64) {
        let (store, free, min_free) = (self.store.display(), free >> 20, min_free >> 20);
        if self.is_short {
            tracing::warn!(
                target: LOG_TARGET,
                "{store}: the disk is almost full: {free} MiB are free, and the minimum is \
                 {min_free} MiB. Free some space, or this node may exit"
            );
        } else {
            tracing::warn!(target: LOG_TARGET, "{store}: the disk has {free} MiB free again");
        }
    }

    /// Restores a missing ballast if that leaves `spare` bytes free.
    fn restore_ballast(&mut self, free: u64, spare: u64) {
        let Some(ballast) = self.ballast.as_ref().filter(|it| it.is_missing()) else { return };
        let (path, needed) = (ballast.path.display(), ballast.bytes.saturating_add(spare));
        // The room that a dropped history has left is meant for the one that is arriving.
        if free < needed || DiskArchive::awaits_snapshot(&self.store) {
            if !std::mem::replace(&mut self.is_missing_logged, true) {
                tracing::warn!(
                    target: LOG_TARGET,
                    "{path} is missing, so the store has no reserve for a full disk. The file \
                     returns when {} MiB are free",
                    needed.div_ceil(1 << 20)
                );
            }
            return;
        }
        self.is_missing_logged = false;
        match ballast.restore() {
            Ok(()) => tracing::warn!(target: LOG_TARGET, "{path} was missing, and is restored"),
            Err(error) => {
                tracing::warn!(
                    target: LOG_TARGET,
                    "{path} is missing, and cannot be restored before the next start: {error}"
                );
                self.ballast = None;
            }
        }
    }
}

fn default_min_free(total: u64) -> u64 {
    (total / 4).clamp(MIN_FREE_BYTES.0, MIN_FREE_BYTES.1).min(total / 2)
}
