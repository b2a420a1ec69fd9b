//! Starts threads, with an error that names the process limit.
//!
//! The system reports that limit only as "Resource temporarily unavailable". `thread::spawn` and
//! tokio's `spawn_blocking` panic instead of returning it.

use std::io;
use std::thread::{Builder, JoinHandle, Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

/// The longest wait for the kernel to remove a thread that has ended.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
#[error(
    "cannot start a thread: {0}. Check the limits on processes and memory: `ulimit -u`, TasksMax \
     in systemd, or the PID limit of the container"
)]
struct NotStarted(io::Error);

fn explain(error: io::Error) -> io::Error {
    io::Error::other(NotStarted(error))
}

/// Whether this error means that a thread could not be started.
#[cfg(feature = "cli")]
pub(crate) fn is_start_error(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<NotStarted>())
}

/// Starts a thread with this name.
pub(crate) fn spawn<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    Builder::new().name(name.to_owned()).spawn(work).map_err(explain)
}

/// Like [`spawn`], within a scope.
pub(crate) fn spawn_scoped<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    name: &str,
    work: impl FnOnce() -> T + Send + 'scope,
) -> io::Result<ScopedJoinHandle<'scope, T>> {
    Builder::new().name(name.to_owned()).spawn_scoped(scope, work).map_err(explain)
}

/// Like [`spawn`], for a result that a task awaits. The receiver fails if `work` panics.
pub(crate) fn spawn_awaited<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<oneshot::Receiver<T>> {
    let (sender, result) = oneshot::channel();
    // A send error means that the task no longer waits.
    spawn(name, move || drop(sender.send(work())))?;
    Ok(result)
}

/// Checks that a thread can be started, and leaves its place under the limit to the next thread.
pub(crate) fn check_limit() -> io::Result<()> {
    let probe = spawn("probe", || std::fs::canonicalize("/proc/thread-self"))?;
    // A joined thread counts toward the limit until the kernel has removed it, a moment later.
    if let Ok(Ok(entry)) = probe.join() {
        let deadline = Instant::now() + REMOVAL_TIMEOUT;
        while entry.exists() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_micros(100));
        }
    }
    Ok(())
}
