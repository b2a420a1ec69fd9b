//! Helpers that several subjects share. Most tests need only these:
//!
//! - [`test`] and [`test_if`] make a test of an async function.
//! - [`until`] waits for a condition.
//! - [`indelible`] makes a command, and [`Run`] runs it.
//! - [`TestCluster`] is a cluster of processes in a temporary folder, with mutual TLS and all services.

pub(crate) mod authority;
pub(crate) mod browser;
pub(crate) mod certificates;
pub(crate) mod checkers;
pub(crate) mod cluster;
pub(crate) mod control_groups;
pub(crate) mod corruption;
pub(crate) mod cpu_limit;
pub(crate) mod durations;
pub(crate) mod faults;
pub(crate) mod final_checks;
pub(crate) mod gateway;
pub(crate) mod history;
mod home;
pub(crate) mod http;
pub(crate) mod isolation;
pub(crate) mod master;
pub(crate) mod need;
pub(crate) mod nginx;
pub(crate) mod processes;
mod program;
pub(crate) mod records;
pub(crate) mod released;
pub(crate) mod scale;
pub(crate) mod simulated_page;
pub(crate) mod small_disk;
pub(crate) mod strace;
pub(crate) mod throttle;
pub(crate) mod tier;
pub(crate) mod voters;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use indelible::internals::tools::local::Pause;
use libtest_mimic::{Failed, Trial};
use tokio::runtime::Runtime;
use tokio::task::LocalSet;

pub(crate) use self::cluster::{TestCluster, health, only, options};
use self::need::Need;
pub(crate) use self::program::{Child, Output, PROGRAM, Run, command, exit, indelible};

/// The timeout of each wait. The value is generous, because the machine may be busy.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// A runtime for connections that must stay responsive while a test blocks its own thread.
pub(crate) static BACKGROUND: LazyLock<Runtime> =
    LazyLock::new(|| Runtime::new().expect("a runtime"));

/// Returns a test that runs on one thread. The kernel kills a node when the thread that started it
/// ends.
pub(crate) fn test(
    name: &str,
    body: impl AsyncFnOnce() -> Result<(), Failed> + Send + 'static,
) -> Trial {
    test_if(name, &[], body)
}

/// Like [`test`], but the test runs only if all `needs` are met.
pub(crate) fn test_if(
    name: &str,
    needs: &[Need],
    body: impl AsyncFnOnce() -> Result<(), Failed> + Send + 'static,
) -> Trial {
    need::test(name, needs, move || block_on(body()))
}

/// Runs a future on this thread, inside a `LocalSet`.
pub(crate) fn block_on<T>(future: impl Future<Output = Result<T, Failed>>) -> Result<T, Failed> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(LocalSet::new().run_until(future))
}

/// Repeats a check until it returns `true` or `Some`. An error of the check ends the wait.
pub(crate) async fn until<C: Condition>(
    what: &str,
    mut check: impl AsyncFnMut() -> Result<C, Failed>,
) -> Result<C::Value, Failed> {
    let (start, mut pause) = (Instant::now(), Pause::default());
    loop {
        let began = Instant::now();
        if let Some(value) = check().await?.value() {
            return Ok(value);
        }
        if start.elapsed() > TIMEOUT {
            return Err(format!("not within {TIMEOUT:?}: {what}").into());
        }
        pause.wait_after(began.elapsed().min(Duration::from_millis(100))).await;
    }
}

/// The result of a check of [`until`].
pub(crate) trait Condition {
    type Value;

    fn value(self) -> Option<Self::Value>;
}

impl Condition for bool {
    type Value = ();

    fn value(self) -> Option<()> {
        self.then_some(())
    }
}

impl<T> Condition for Option<T> {
    type Value = T;

    fn value(self) -> Option<T> {
        self
    }
}

/// Creates a folder on a real disk. Dropping it removes the folder with its content.
pub(crate) fn data() -> Result<tempfile::TempDir, Failed> {
    Ok(tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?)
}

/// Writes a file that running processes reload. After `fs::write`, they may find it empty.
pub(crate) fn replace_file(path: impl AsRef<Path>, text: impl AsRef<[u8]>) -> std::io::Result<()> {
    let new = path.as_ref().with_extension("new");
    fs::write(&new, text)?;
    fs::rename(new, path)
}

pub(crate) fn entries(folder: &Path) -> Result<Vec<PathBuf>, Failed> {
    fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect()
}
