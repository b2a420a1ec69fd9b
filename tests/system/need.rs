//! Trials that need a tool or a right, and their result where it is missing.
//!
//! Normally such a trial is skipped, and reported as ignored with the reason. With
//! `INDELIBLE_TESTS=all`, which the continuous integration sets, the trial fails instead. There
//! nobody would notice a skip.

use std::path::Path;
use std::process::{Command, Stdio};

use libtest_mimic::{Completion, Failed, Trial};

/// The program of release 0.1.0, as built by `make released`.
pub(crate) const PROGRAM_0_1: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/target/released/indelible-ceb705f");

/// The program of release 0.2.0, likewise.
pub(crate) const PROGRAM_0_2: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/target/released/indelible-2b1fd2b");

/// The resolver rule keeps the browser from every network but the loopback. A file may read the page
/// of another file, so that a test can look into a page.
pub(crate) const BROWSER_FLAGS: [&str; 10] = [
    "--headless=new",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
    "--allow-file-access-from-files",
];

/// A requirement of a trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(dead_code, reason = "the whole vocabulary, whichever trials are built in")]
pub(crate) enum Need {
    /// A program on the PATH, or in the folders where Debian keeps programs for root.
    Program(&'static str),
    /// A program that `.ci/deps` does not install.
    Extra(&'static str),
    /// The program of a release, at this path.
    Released(&'static str),
    /// The rights of user 0.
    Root,
    /// Loop devices, to make a file system in a file.
    Loop,
    /// A container with its own process ids and its own `/proc`. If none can be created, the tests
    /// already run in a container.
    Container,
    /// Network namespaces with configurable interfaces. In a container even user 0 may lack this
    /// right.
    Network,
    /// Chromium, and the right to start it, which some containers refuse.
    Browser,
}

impl Need {
    fn missing(self) -> Option<String> {
        match self {
            Need::Program(name) | Need::Extra(name) => {
                (!on_path(name)).then(|| format!("no program `{name}`"))
            }
            Need::Released(program) => (!Path::new(program).exists())
                .then(|| "no released program: `make released` builds it".to_owned()),
            Need::Root => (!rustix::process::geteuid().is_root()).then(|| "not root".to_owned()),
            Need::Loop => {
                (!Path::new("/dev/loop-control").exists()).then(|| "no loop devices".to_owned())
            }
            Need::Container => {
                let made = container("true").stderr(Stdio::null()).status();
                let is_made = made.is_ok_and(|status| status.success());
                (!is_made).then(|| "no process namespaces".to_owned())
            }
            Need::Network => {
                let mut unshare = Command::new("unshare");
                unshare.args(["--net", "--", "ip", "link", "set", "lo", "up"]);
                let made = unshare.stderr(Stdio::null()).status();
                let is_made = made.is_ok_and(|status| status.success());
                (!is_made).then(|| "no network namespaces".to_owned())
            }
            Need::Browser => {
                let shown = page("data:text/html,here");
                let is_there = shown.is_ok_and(|page| page.contains("here"));
                (!is_there).then(|| "no browser `chromium` that starts".to_owned())
            }
        }
    }
}

/// Returns a command that runs the program as the first process of a container. The program's
/// session is outside the container.
pub(crate) fn container(program: &str) -> Command {
    let mut unshare = Command::new("unshare");
    unshare.args(["--pid", "--fork", "--mount-proc", "--", program]);
    unshare
}

/// Opens this address in Chromium, and returns the page as it is after its scripts have run.
pub(crate) fn page(address: &str) -> std::io::Result<String> {
    let profile = tempfile::tempdir()?;
    let mut browser = Command::new("timeout");
    browser.args(["60", "chromium", "--dump-dom"]).args(BROWSER_FLAGS);
    browser.arg(format!("--user-data-dir={}", profile.path().display()));
    let output = browser.arg(address).stderr(Stdio::null()).output()?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns a trial that runs only if all `needs` are met.
pub(crate) fn trial(
    name: &str,
    needs: &'static [Need],
    runner: impl FnOnce() -> Result<(), Failed> + Send + 'static,
) -> Trial {
    Trial::ignorable_test(name, move || {
        let missing: Vec<String> = needs.iter().filter_map(|need| need.missing()).collect();
        let all = std::env::var_os("INDELIBLE_TESTS").is_some_and(|tests| tests == "all");
        // A source tree without its history cannot build the released program, and containers may
        // refuse others within them, and browsers.
        let is_exempt = |need: &Need| {
            matches!(need, Need::Extra(_) | Need::Released(_) | Need::Container | Need::Browser)
        };
        let all = all && !needs.iter().any(is_exempt);
        match verdict(&missing, all)? {
            Some(ignored) => Ok(ignored),
            None => runner().map(|()| Completion::Completed),
        }
    })
}

/// Returns `None` if the trial can run. Otherwise the trial is ignored, or fails.
fn verdict(missing: &[String], all: bool) -> Result<Option<Completion>, Failed> {
    if missing.is_empty() {
        return Ok(None);
    }
    let reason = missing.join(", ");
    if all {
        return Err(Failed::from(format!("{reason}, and INDELIBLE_TESTS=all allows no skip")));
    }
    Ok(Some(Completion::ignored_with(reason)))
}

fn on_path(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let for_root = ["/usr/sbin", "/sbin"].map(Into::into);
    std::env::split_paths(&path).chain(for_root).any(|folder| folder.join(program).is_file())
}

/// Returns the trials of this module, which check that it can fail.
pub(crate) fn trials() -> Vec<Trial> {
    vec![
        Trial::test("need::a_missing_tool_is_noticed", || {
            assert_eq!(Need::Program("sh").missing(), None);
            assert!(Need::Program("no-such-program").missing().is_some());
            Ok(())
        }),
        Trial::test("need::a_skip_is_a_failure_where_all_is_asked", || {
            let missing = ["no program `x`".to_owned()];
            assert!(verdict(&missing, true).is_err());
            assert!(matches!(verdict(&missing, false), Ok(Some(Completion::Ignored { .. }))));
            assert!(matches!(verdict(&[], true), Ok(None)));
            Ok(())
        }),
    ]
}
